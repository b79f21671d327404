//! Tasks of one process, each with its own lock.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::competitor::Kind;
use crate::contention::{self, Locks};
use crate::lock_client::LockClient;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::test_store::TestStore;

const TASKS: usize = 32;

pub async fn run(run: &mut Run) {
    let kinds = [Kind::Leaselock, Kind::Naive, Kind::Baseline];
    let competitors = run.competitors(&kinds, &TestStore::all());
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("many_locks");
            let outcome = match competitor.open(TTL).await {
                Ok(client) => measure(&client, TASKS, &name, run.plan.window).await,
                Err(error) => Err(error),
            };
            run.record("many_locks", &format!("{TASKS} tasks"), &competitor, round, outcome);
        }
    }
}

pub async fn measure(
    client: &Arc<dyn LockClient>,
    tasks: usize,
    prefix: &str,
    length: Duration,
) -> Result<Outcome> {
    contention::warm_up(&**client, tasks, prefix).await?;
    let figures = contention::tasks(client, tasks, Locks::PerTask(prefix), length).await?;
    Ok(Outcome { figures, samples: Vec::new() })
}

//! Tasks of one process that contend for the same lock.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::competitor::Kind;
use crate::contention::{self, Locks};
use crate::lock_client::LockClient;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::test_store::TestStore;

const TASKS: usize = 8;

pub async fn run(run: &mut Run) {
    let competitors = run.competitors(&[Kind::Leaselock, Kind::Naive], &TestStore::all());
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("one_lock");
            let outcome = match competitor.open(TTL).await {
                Ok(client) => measure(&client, TASKS, &name, run.plan.contention_window).await,
                Err(error) => Err(error),
            };
            run.record("one_lock", &format!("{TASKS} tasks"), &competitor, round, outcome);
        }
    }
}

pub async fn measure(
    client: &Arc<dyn LockClient>,
    tasks: usize,
    name: &str,
    length: Duration,
) -> Result<Outcome> {
    contention::warm_up(&**client, tasks, name).await?;
    let figures = contention::tasks(client, tasks, Locks::Shared(name), length).await?;
    Ok(Outcome { figures, samples: Vec::new() })
}

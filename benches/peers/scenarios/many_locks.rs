//! Measures tasks in one process that each use their own lock.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::contention::{self, Locks};
use crate::lock_client::LockClient;
use crate::run::{Outcome, Run, TTL, rotated};

const TASKS: usize = 32;

pub async fn run(run: &mut Run) {
    let competitors = run.competitors();
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("many_locks");
            let outcome = match competitor.open(TTL).await {
                Ok(client) => measure(&client, &name, run.plan.window).await,
                Err(error) => Err(error),
            };
            run.record("many_locks", &format!("{TASKS} tasks"), &competitor, round, outcome);
        }
    }
}

async fn measure(client: &Arc<dyn LockClient>, prefix: &str, length: Duration) -> Result<Outcome> {
    contention::warm_up(&**client, TASKS, prefix).await?;
    let figures = contention::tasks(client, TASKS, Locks::PerTask(prefix), length).await?;
    Ok(Outcome { figures, samples: Vec::new() })
}

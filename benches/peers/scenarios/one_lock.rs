//! Measures tasks in one process that contend for the same lock.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::contention::{self, Locks};
use crate::lock_client::LockClient;
use crate::run::{Outcome, Run, TTL, rotated};

const TASKS: usize = 8;

pub async fn run(run: &mut Run) {
    let competitors = run.competitors();
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("one_lock");
            let outcome = match competitor.open(TTL).await {
                Ok(client) => measure(&client, &name, run.plan.contention_window).await,
                Err(error) => Err(error),
            };
            run.record("one_lock", &format!("{TASKS} tasks"), &competitor, round, outcome);
        }
    }
}

async fn measure(client: &Arc<dyn LockClient>, name: &str, length: Duration) -> Result<Outcome> {
    contention::warm_up(&**client, TASKS, name).await?;
    let figures = contention::tasks(client, TASKS, Locks::Shared(name), length).await?;
    Ok(Outcome { figures, samples: Vec::new() })
}

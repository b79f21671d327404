//! Measures the library's own overhead: tasks in one process take turns with a lock in an in-memory
//! store.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use leaselock::Lock;

use crate::clock::{self, Nanos};
use crate::competitor::{Competitor, Kind};
use crate::results::Figures;
use crate::run::Run;
use crate::statistics::jain;
use crate::test_store::TestStore;
use crate::worker::{Command, Worker};

const CASES: [(usize, &str); 3] = [(1, "1 task"), (8, "8 tasks"), (1000, "1,000 tasks")];

pub async fn run(run: &mut Run) {
    let competitor = Competitor::on(Kind::Leaselock, &TestStore::Memory);
    if !run.includes(&competitor) {
        return;
    }
    for round in 0..run.plan.rounds {
        for (tasks, case) in CASES {
            let command = Command::TakeTurns { tasks, length: run.plan.window };
            let outcomes = Worker::measure(&competitor, &command).await;
            run.record_all("in_memory", &[case.to_owned()], &competitor, round, outcomes);
        }
    }
}

/// Runs the measurement inside the worker process. This call blocks, because it starts its own
/// two-thread runtime.
#[tokio::main(worker_threads = 2)]
pub async fn measure(tasks: usize, length: Duration) -> Result<Figures> {
    let store = leaselock::open("memory:///").await?;
    let (began, end) = (clock::now(), clock::after(length));
    let running = (0..tasks).map(|_| tokio::spawn(take_turns(store.lock("turns"), end)));
    let turns: Vec<f64> = try_join_all(running).await?.into_iter().collect::<Result<_>>()?;
    let rate = turns.iter().sum::<f64>() / clock::since(began).as_secs_f64();
    Ok(Figures::from([("rate_per_s".to_owned(), rate), ("jain".to_owned(), jain(&turns))]))
}

async fn take_turns(lock: Lock, end: Nanos) -> Result<f64> {
    let mut turns = 0.0;
    while clock::now() < end {
        let guard = lock.acquire().await?;
        ensure!(guard.is_held(), "a new guard does not hold its lock");
        guard.release().await?;
        turns += 1.0;
    }
    Ok(turns)
}

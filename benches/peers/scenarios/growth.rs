//! Rates with a growing number of contenders.

use std::time::Duration;

use anyhow::Result;

use super::{many_locks, one_lock, processes};
use crate::competitor::{Competitor, Kind};
use crate::run::{Outcome, Run, TTL, rotated};
use crate::test_store::TestStore;

pub async fn run(run: &mut Run) {
    let stores = [TestStore::Memory, TestStore::File, TestStore::Emulator("ministack".to_owned())];
    let competitors = run.competitors(&[Kind::Leaselock], &stores);
    let length = run.plan.growth_window;
    for (round, size) in run.plan.sizes.clone().into_iter().enumerate() {
        for competitor in rotated(&competitors, round) {
            let name = run.name("growth");
            let outcome = lock_per_task(&competitor, size, &name, length).await;
            run.record("growth", &format!("{size} tasks, {size} locks"), &competitor, 0, outcome);
            let name = run.name("growth");
            let outcome = shared_lock(&competitor, size, &name, length).await;
            run.record("growth", &format!("{size} tasks, 1 lock"), &competitor, 0, outcome);
        }
    }
}

pub async fn run_processes(run: &mut Run) {
    let stores = [TestStore::File, TestStore::Emulator("ministack".to_owned())];
    let competitors = run.competitors(&[Kind::Leaselock], &stores);
    let length = run.plan.growth_window;
    for (round, size) in run.plan.sizes.clone().into_iter().enumerate() {
        let case = format!("{size} processes, 1 lock");
        for competitor in rotated(&competitors, round) {
            let name = run.name("growth_processes");
            let outcome = among_processes(&competitor, size, name, length).await;
            run.record("growth_processes", &case, &competitor, 0, outcome);
        }
    }
}

async fn lock_per_task(
    competitor: &Competitor,
    size: usize,
    name: &str,
    length: Duration,
) -> Result<Outcome> {
    many_locks::measure(&competitor.open(TTL).await?, size, name, length).await
}

async fn shared_lock(
    competitor: &Competitor,
    size: usize,
    name: &str,
    length: Duration,
) -> Result<Outcome> {
    one_lock::measure(&competitor.open(TTL).await?, size, name, length).await
}

async fn among_processes(
    competitor: &Competitor,
    size: usize,
    name: String,
    length: Duration,
) -> Result<Outcome> {
    let outcomes = processes::measure(competitor, size, &[(Duration::ZERO, name)], length).await?;
    Ok(outcomes.into_iter().next().unwrap_or_default())
}

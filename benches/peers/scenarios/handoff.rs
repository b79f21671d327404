//! The time from just before one process releases the lock until a waiting process has acquired it.

use std::time::Duration;

use anyhow::Result;

use crate::competitor::{Competitor, Kind};
use crate::plan::HoldTime;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::test_store::TestStore;
use crate::worker::{Command, Worker};

pub async fn run(run: &mut Run) {
    let kinds = [Kind::Leaselock, Kind::OneMachine, Kind::Naive];
    let mut competitors = run.competitors(&kinds, &TestStore::all());
    competitors.retain(Competitor::is_measured_between_processes);
    let handoffs = run.plan.handoffs.clone();
    let cases: Vec<_> = handoffs.iter().map(|(hold_time, _)| hold_time.to_string()).collect();
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("handoff");
            let outcomes = measure(&competitor, &name, &handoffs).await;
            run.record_all("handoff", &cases, &competitor, round, outcomes);
        }
    }
}

pub async fn measure(
    competitor: &Competitor,
    name: &str,
    handoffs: &[(HoldTime, usize)],
) -> Result<Vec<Outcome>> {
    let mut holder = Worker::start(competitor, TTL).await?;
    let mut waiter = Worker::start(competitor, TTL).await?;
    holder.send(&Command::Lock { name: name.to_owned() }).await?;
    holder.locked().await?;
    let mut outcomes = Vec::new();
    for (hold_time, count) in handoffs {
        let mut samples = Vec::new();
        for _ in 0..*count {
            samples.push(hand_off(&mut holder, &mut waiter, name, hold_time.draw()).await?);
            std::mem::swap(&mut holder, &mut waiter);
        }
        outcomes.push(Outcome { samples, ..Outcome::default() });
    }
    holder.unlock().await?;
    tokio::try_join!(holder.end(), waiter.end())?;
    Ok(outcomes)
}

/// Returns milliseconds. The waiter begins to wait at the start of `hold`.
async fn hand_off(
    holder: &mut Worker,
    waiter: &mut Worker,
    name: &str,
    hold: Duration,
) -> Result<f64> {
    waiter.send(&Command::Lock { name: name.to_owned() }).await?;
    tokio::time::sleep(hold).await;
    let (released, acquired) = tokio::try_join!(holder.unlock(), waiter.locked())?;
    Ok((acquired - released) as f64 / 1e6)
}

//! Measures the time from just before one process releases a lock until a waiting process acquires
//! it.

use std::time::Duration;

use anyhow::Result;

use crate::competitor::Competitor;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::worker::{Command, Worker};

/// The mean hold time before each hand-off.
const HOLD: Duration = Duration::from_millis(200);

pub async fn run(run: &mut Run) {
    let competitors = run.competitors();
    let case = format!("about {} ms", HOLD.as_millis());
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("handoff");
            let outcome = measure(&competitor, &name, run.plan.handoffs).await;
            run.record("handoff", &case, &competitor, round, outcome);
        }
    }
}

pub async fn measure(competitor: &Competitor, name: &str, handoffs: usize) -> Result<Outcome> {
    let mut holder = Worker::start(competitor, TTL).await?;
    let mut waiter = Worker::start(competitor, TTL).await?;
    holder.send(&Command::Lock { name: name.to_owned() }).await?;
    holder.locked().await?;
    let mut samples = Vec::new();
    for _ in 0..handoffs {
        // Add jitter, or the hold time could line up with a waiter's fixed polling interval.
        let hold = HOLD.mul_f64(0.75 + 0.5 * fastrand::f64());
        samples.push(hand_off(&mut holder, &mut waiter, name, hold).await?);
        std::mem::swap(&mut holder, &mut waiter);
    }
    holder.unlock().await?;
    tokio::try_join!(holder.end(), waiter.end())?;
    Ok(Outcome { samples, ..Outcome::default() })
}

/// Times one hand-off, in milliseconds. The waiter starts waiting `hold` before the release.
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

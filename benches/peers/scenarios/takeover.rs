//! Measures the time from a holder's death until the next process acquires the lock.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;

use crate::competitor::{Competitor, Kind};
use crate::run::{Outcome, Run};
use crate::worker::{Command, Worker};

/// ZooKeeper raises this to 4 s, because its minimum session timeout is two ticks of 2 s.
const TTL: Duration = Duration::from_secs(3);

pub async fn run(run: &mut Run) {
    let mut competitors = run.competitors();
    // The naive lock never expires.
    competitors.retain(|competitor| competitor.kind != Kind::Naive);
    for round in 0..run.plan.takeovers {
        let names: Vec<_> = competitors.iter().map(|_| run.name("takeover")).collect();
        // Run these concurrently, since they take seconds and spend that time waiting.
        let takeovers = competitors.iter().zip(&names).map(|(one, name)| measure(one, name));
        for (competitor, outcome) in competitors.iter().zip(join_all(takeovers).await) {
            run.record("takeover", "from the kill", competitor, round, outcome);
        }
    }
}

async fn measure(competitor: &Competitor, name: &str) -> Result<Outcome> {
    let lock = Command::Lock { name: name.to_owned() };
    let mut holder = Worker::start(competitor, TTL).await?;
    holder.send(&lock).await?;
    holder.locked().await?;
    let mut successor = Worker::start(competitor, TTL).await?;
    successor.send(&lock).await?;

    // Kill the holder at a random time, independent of its renewal schedule.
    let alive = TTL.mul_f64(0.3 + 0.5 * fastrand::f64());
    tokio::time::sleep(alive).await;
    let killed = holder.kill()?;
    let acquired = successor.locked().await?;

    successor.unlock().await?;
    successor.end().await?;
    let millis = acquired.saturating_sub(killed) as f64 / 1e6;
    Ok(Outcome { samples: vec![millis], ..Outcome::default() })
}

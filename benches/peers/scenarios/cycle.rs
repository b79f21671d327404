//! Measures uncontended acquire/release cycles. *Warm* cycles reuse a lock that this process has
//! used before, and *cold* cycles use a new lock each time.

use std::sync::Arc;

use anyhow::Result;

use crate::clock;
use crate::competitor::{Competitor, Kind};
use crate::lock_client::LockClient;
use crate::results::Figures;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::statistics::percentile;
use crate::test_store::TestStore;

pub async fn run(run: &mut Run) {
    let mut competitors = run.competitors();
    let baselines = TestStore::shared().into_iter().map(|it| Competitor::on(Kind::Baseline, &it));
    competitors.extend(baselines.filter(|baseline| run.includes(baseline)));
    let (warm, cold) = (run.plan.warm_cycles, run.plan.cold_cycles);
    let mut open = Vec::new();
    for competitor in competitors {
        match open_and_check(&competitor).await {
            Ok(client) => open.push((competitor, client)),
            Err(error) => run.record("cycle", "warm", &competitor, 0, Err(error)),
        }
    }
    for round in 0..run.plan.rounds {
        for (competitor, client) in rotated(&open, round) {
            let name = run.name("cycle");
            let outcome = cycles(&*client, std::iter::repeat_n(name.clone(), warm)).await;
            run.record("cycle", "warm", &competitor, round, outcome);
            let names = (0..cold).map(|number| format!("{name}-{number}"));
            let outcome = cycles(&*client, names).await;
            run.record("cycle", "cold", &competitor, round, outcome);
        }
    }
}

/// Connects and runs one cycle, because leaselock runs the store check before its first
/// acquisition.
pub async fn open_and_check(competitor: &Competitor) -> Result<Arc<dyn LockClient>> {
    let client = competitor.open(TTL).await?;
    client.lock(&format!("ready/{}", fastrand::u64(..))).await?.unlock().await?;
    Ok(client)
}

/// Acquires and releases each lock in `names`. If the names are all the same, the first cycle is a
/// warm-up and isn't counted.
pub async fn cycles(
    client: &dyn LockClient,
    names: impl Iterator<Item = String>,
) -> Result<Outcome> {
    let mut micros = Vec::new();
    let mut last = None;
    let mut before = client.requests();
    let mut names = names.peekable();
    while let Some(name) = names.next() {
        let is_warm_up = last.is_none() && names.peek() == Some(&name);
        let began = clock::now();
        client.lock(&name).await?.unlock().await?;
        if is_warm_up {
            before = client.requests();
        } else {
            micros.push(clock::since(began).as_secs_f64() * 1e6);
        }
        last = Some(name);
    }
    let mut figures = Figures::from([
        ("p50_us".to_owned(), percentile(&micros, 0.5)),
        ("p99_us".to_owned(), percentile(&micros, 0.99)),
    ]);
    if let (Some(now), Some(before)) = (client.requests(), before) {
        now.since(&before).add_to(&mut figures, micros.len());
    }
    Ok(Outcome { figures, samples: Vec::new() })
}

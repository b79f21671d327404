//! Repeats the main scenarios on a store with cloud-like latency.

use anyhow::Result;

use super::{cycle, handoff};
use crate::clock;
use crate::competitor::{Competitor, Kind};
use crate::results::Figures;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::statistics::percentile;
use crate::test_store::TestStore;

/// Added latencies, in milliseconds. `benches/run.sh` starts a proxy for each.
const DELAYS: [&str; 3] = ["0", "10", "50"];

pub async fn run(run: &mut Run) {
    let stores = DELAYS.map(|delay| TestStore::Delayed(delay.to_owned()));
    for round in 0..run.plan.latency_rounds {
        for store in rotated(&stores, round) {
            let leaselock = Competitor::on(Kind::Leaselock, &store);
            if run.includes(&leaselock)
                && let Err(error) = measure(run, &leaselock, round).await
            {
                run.record("latency", "warm", &leaselock, round, Err(error));
            }
            let naive = Competitor::on(Kind::Naive, &store);
            if run.includes(&naive) {
                let name = run.name("latency");
                run.record("latency", "first", &naive, round, first_cycles(&naive, &name).await);
            }
        }
    }
}

async fn measure(run: &mut Run, competitor: &Competitor, round: usize) -> Result<()> {
    let cycles = run.plan.latency_cycles;
    let client = cycle::open_and_check(competitor).await?;
    let name = run.name("latency");
    let warm = cycle::cycles(&*client, std::iter::repeat_n(name.clone(), cycles)).await;
    run.record("latency", "warm", competitor, round, warm);
    run.record("latency", "first", competitor, round, first_cycles(competitor, &name).await);
    let names = (0..cycles).map(|number| format!("{name}-{number}"));
    run.record("latency", "cold", competitor, round, cycle::cycles(&*client, names).await);

    let name = run.name("latency");
    let outcome = handoff::measure(competitor, &name, run.plan.latency_handoffs).await;
    run.record("latency", "hand-off", competitor, round, outcome);
    Ok(())
}

/// Reopens the store for each cycle, as a cron job would. Store handles don't share connections or
/// cached state.
async fn first_cycles(competitor: &Competitor, name: &str) -> Result<Outcome> {
    let mut micros = Vec::new();
    for _ in 0..9 {
        let began = clock::now();
        let client = competitor.open(TTL).await?;
        client.lock(name).await?.unlock().await?;
        micros.push(clock::since(began).as_secs_f64() * 1e6);
    }
    let figures = Figures::from([("p50_us".to_owned(), percentile(&micros, 0.5))]);
    Ok(Outcome { figures, samples: Vec::new() })
}

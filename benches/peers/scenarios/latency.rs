//! The main scenarios again, on a store as distant as a cloud.

use std::time::Duration;

use anyhow::Result;

use super::{cycle, handoff, many_locks, one_lock};
use crate::clock;
use crate::competitor::{Competitor, Kind};
use crate::plan::HoldTime;
use crate::results::Figures;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::statistics::percentile;
use crate::test_store::TestStore;

/// Milliseconds. `benches/run.sh` starts a proxy for each.
const DELAYS: [&str; 3] = ["0", "10", "50"];
const LOCKS: usize = 32;
const CONTENDERS: usize = 8;
const HOLD_TIME: HoldTime = HoldTime::About(Duration::from_millis(200));

pub async fn run(run: &mut Run) {
    let kinds = [Kind::Leaselock, Kind::Naive, Kind::Baseline];
    let mut competitors =
        run.competitors(&kinds, &DELAYS.map(|delay| TestStore::Delayed(delay.to_owned())));
    competitors.retain(|competitor| competitor.store.is_some());
    for round in 0..run.plan.latency_rounds {
        for competitor in rotated(&competitors, round) {
            if let Err(error) = in_this_process(run, &competitor, round).await {
                run.record("latency", "warm", &competitor, round, Err(error));
            }
            if competitor.kind != Kind::Baseline {
                let name = run.name("latency");
                let handoffs = [(HOLD_TIME, run.plan.latency_handoffs)];
                let outcomes = handoff::measure(&competitor, &name, &handoffs).await;
                run.record_all("latency", &["hand-off".to_owned()], &competitor, round, outcomes);
            }
        }
    }
}

async fn in_this_process(run: &mut Run, competitor: &Competitor, round: usize) -> Result<()> {
    let (cycles, length) = (run.plan.latency_cycles, run.plan.latency_window);
    let client = cycle::open_and_check(competitor).await?;
    let name = run.name("latency");
    let warm = cycle::cycles(&*client, std::iter::repeat_n(name.clone(), cycles)).await;
    run.record("latency", "warm", competitor, round, warm);
    if competitor.kind != Kind::Baseline {
        run.record("latency", "first", competitor, round, first_cycles(competitor, &name).await);
    }
    let names = (0..cycles).map(|number| format!("{name}-{number}"));
    run.record("latency", "cold", competitor, round, cycle::cycles(&*client, names).await);
    let name = run.name("latency");
    let outcome = many_locks::measure(&client, LOCKS, &name, length).await;
    run.record("latency", "32 locks", competitor, round, outcome);
    if competitor.kind != Kind::Baseline {
        let name = run.name("latency");
        let outcome = one_lock::measure(&client, CONTENDERS, &name, length).await;
        run.record("latency", "8 tasks", competitor, round, outcome);
    }
    Ok(())
}

/// Opens the store for each cycle, like a cron job. Handles share no connections and no knowledge.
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

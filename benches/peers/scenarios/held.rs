//! Measures the cost of holding ten thousand locks in one process.

use anyhow::{Result, bail};

use crate::competitor::{Competitor, Kind};
use crate::footprint::{Footprint, HeldBy};
use crate::plan::Plan;
use crate::results::Figures;
use crate::run::{Outcome, Run, TTL};
use crate::test_store::TestStore;
use crate::worker::{Command, Reply, Worker};

pub async fn run(run: &mut Run) {
    let competitor = Competitor::on(Kind::Leaselock, &TestStore::Memory);
    if !run.includes(&competitor) {
        return;
    }
    // These can run concurrently, because we're measuring memory and request counts, not speed.
    let measured = tokio::try_join!(
        measure(&competitor, HeldBy::Leases, &run.plan),
        measure(&competitor, HeldBy::Records, &run.plan),
    );
    let outcome =
        measured.map(|(leases, records)| figures(leases, records.bytes, run.plan.held_locks));
    run.record("held", "leases", &competitor, 0, outcome);
}

async fn measure(competitor: &Competitor, held_by: HeldBy, plan: &Plan) -> Result<Footprint> {
    let mut worker = Worker::start(competitor, TTL).await?;
    let (count, length) = (plan.held_locks, plan.footprint_window);
    worker.send(&Command::HoldMany { held_by, count, length }).await?;
    match worker.reply().await? {
        Reply::HeldMany(footprint) => Ok(footprint),
        other => bail!("expected a footprint, not {other:?}"),
    }
}

fn figures(footprint: Footprint, records: f64, count: usize) -> Outcome {
    let figures = Figures::from([
        ("bytes_each".to_owned(), (footprint.bytes - records) / count as f64),
        ("requests_per_s".to_owned(), footprint.requests_per_second),
        ("acquired_per_s".to_owned(), count as f64 / footprint.seconds),
    ]);
    Outcome { figures, samples: Vec::new() }
}

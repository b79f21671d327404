//! Measures processes that contend for one lock on a high-latency store.

use std::time::Duration;

use super::processes;
use crate::competitor::{Competitor, Kind};
use crate::run::Run;
use crate::test_store::TestStore;

const KINDS: [Kind; 4] = [Kind::Leaselock, Kind::Fair, Kind::Naive, Kind::Baton];

/// A high-latency store.
struct Cloud {
    name: &'static str,
    /// The name that `benches/run.sh` gives this store's proxy.
    proxy: &'static str,
    /// How long to measure this store, as a multiple of `Plan::cloud_window`.
    windows: u32,
    kinds: &'static [Kind],
}

const CLOUDS: [Cloud; 2] = [
    Cloud { name: "S3", proxy: "s3", windows: 1, kinds: &KINDS },
    // A turn takes a second, so a steady rate needs minutes. The store's limit is the baseline.
    Cloud { name: "GCS", proxy: "gcs", windows: 9, kinds: &[Kind::Leaselock] },
];

pub async fn run(run: &mut Run) {
    for Cloud { name, proxy, windows, kinds } in CLOUDS {
        let store = TestStore::Delayed(proxy.to_owned());
        let case = format!("{name}, held 0 ms");
        for &kind in kinds {
            let competitor = Competitor::on(kind, &store);
            if !run.includes(&competitor) {
                continue;
            }
            let name = run.name("contention");
            let length = run.plan.cloud_window * windows;
            let outcome = processes::measure(&competitor, &name, Duration::ZERO, length).await;
            run.record("contention", &case, &competitor, 0, outcome);
        }
    }
}

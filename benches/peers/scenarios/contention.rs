//! Processes that contend for one lock on a high-latency store.

use std::time::Duration;

use super::processes;
use crate::competitor::{Competitor, Kind};
use crate::run::Run;
use crate::test_store::TestStore;

const PROCESSES: usize = 8;
const KINDS: [Kind; 5] = [Kind::Leaselock, Kind::Fair, Kind::Before, Kind::Naive, Kind::Baton];

/// A high-latency store.
struct Cloud {
    name: &'static str,
    /// The name of its proxy in `benches/run.sh`.
    proxy: &'static str,
    /// How many times the usual window it needs.
    windows: u32,
}

const CLOUDS: [Cloud; 3] = [
    Cloud { name: "50 ms", proxy: "50", windows: 1 },
    Cloud { name: "S3", proxy: "s3", windows: 1 },
    Cloud { name: "GCS", proxy: "gcs", windows: 3 },
];

pub async fn run(run: &mut Run) {
    for Cloud { name, proxy, windows } in CLOUDS {
        let store = TestStore::Delayed(proxy.to_owned());
        let cases = [format!("{name}, held 0 ms")];
        for kind in KINDS {
            let competitor = Competitor::on(kind, &store);
            if !run.includes(&competitor) {
                continue;
            }
            let holds = [(Duration::ZERO, run.name("contention"))];
            let length = run.plan.cloud_window * windows;
            let outcomes = processes::measure(&competitor, PROCESSES, &holds, length).await;
            run.record_all("contention", &cases, &competitor, 0, outcomes);
        }
    }
}

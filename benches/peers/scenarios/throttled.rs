//! Measures processes that contend for one lock on a high-latency store, where rejected writes also
//! count towards the write rate limit.

use std::time::Duration;

use super::processes;
use crate::competitor::{Competitor, Kind};
use crate::run::Run;
use crate::test_store::TestStore;

pub async fn run(run: &mut Run) {
    let store = TestStore::Delayed("strict".to_owned());
    for kind in [Kind::Leaselock, Kind::Baton] {
        let competitor = Competitor::on(kind, &store);
        if run.includes(&competitor) {
            let name = run.name("throttled");
            let length = run.plan.cloud_window;
            let outcome = processes::measure(&competitor, &name, Duration::ZERO, length).await;
            run.record("throttled", "strict S3, held 0 ms", &competitor, 0, outcome);
        }
    }
}

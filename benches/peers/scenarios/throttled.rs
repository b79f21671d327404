//! Processes that contend for one lock on a high-latency store whose write limit also counts
//! refused writes.

use std::time::Duration;

use super::processes;
use crate::competitor::{Competitor, Kind};
use crate::run::Run;
use crate::test_store::TestStore;

const PROCESSES: usize = 8;

pub async fn run(run: &mut Run) {
    let store = TestStore::Delayed("strict".to_owned());
    let cases = ["strict S3, held 0 ms".to_owned()];
    for kind in [Kind::Leaselock, Kind::Before, Kind::Baton] {
        let competitor = Competitor::on(kind, &store);
        if run.includes(&competitor) {
            let holds = [(Duration::ZERO, run.name("throttled"))];
            let length = run.plan.cloud_window;
            let outcomes = processes::measure(&competitor, PROCESSES, &holds, length).await;
            run.record_all("throttled", &cases, &competitor, 0, outcomes);
        }
    }
}

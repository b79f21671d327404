//! Properties that must hold for every record, all evidence and every pair of clocks.
//!
//! proptest stores failing cases in `*.regressions` beside the property's file, and tries them first.

#[allow(dead_code, unreachable_pub, reason = "the fuzz targets' own library")]
#[path = "../../verify/fuzz/src/lib.rs"]
mod checks;

mod decisions;
mod generators;
mod quorum;
mod record;
mod rewrite;
mod timing;

use proptest::test_runner::{Config, FileFailurePersistence};

/// Runs `cases` random cases, which are new in each run.
fn cases(cases: u32) -> Config {
    let beside = FileFailurePersistence::WithSource("regressions");
    Config { cases, failure_persistence: Some(Box::new(beside)), ..Config::default() }
}

//! Properties that must hold for any record, any evidence and any pair of clocks.
//!
//! proptest saves failing cases in a `*.regressions` file next to the property's source file, and
//! replays them first.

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

/// Returns a config that runs `cases` random cases, freshly generated on each run.
fn cases(cases: u32) -> Config {
    let beside = FileFailurePersistence::WithSource("regressions");
    Config { cases, failure_persistence: Some(Box::new(beside)), ..Config::default() }
}

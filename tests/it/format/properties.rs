//! Properties that must hold for every record, all evidence and every pair of clocks.
//!
//! proptest stores failing cases in `*.regressions` beside the property's file, and tries them first.

mod decisions;
mod generators;
mod quorum;
mod record;
mod rewrite;
mod timing;

use proptest::test_runner::{Config, FileFailurePersistence};

/// Runs `cases` random cases in `./test verify`, and a quarter of them otherwise.
fn cases(cases: u32) -> Config {
    let all = std::env::var_os("LEASELOCK_TESTS").is_some_and(|tests| tests == "long");
    let cases = if all { cases } else { cases / 4 };
    let beside = FileFailurePersistence::WithSource("regressions");
    Config { cases, failure_persistence: Some(Box::new(beside)), ..Config::default() }
}

//! Tests the simulation itself: runs repeat, mutants are found, and interesting events occur. The
//! long run is `cargo sim --seeds 100000`.

use std::process::Command;

use leaselock_sim::{Counts, Mutant, Options, Outcome, draw, missing, run, seeded_runtime, shrink};
use tokio::sync::{mpsc, watch};

/// Seeds that once showed a fault of the library or the checker. 10,108: a loss was reported late. 259: the
/// store's time was carried forward too long. …600,000,094: an admitted waiter never polled. …600,009,161: a
/// holder waited for itself. 63,011,619: a throttled renewal before a release was repeated without a pause.
/// 63,007,858 and 63,008,397: the checker overlooked that the stores of an overdue quorum had been pruned.
/// 63,038,936: a ticket whose deletion was denied held up the queue until it expired. 12 and 126: an old
/// listing reset the count of unlisted turns. 505: a release made its process forget a priority ticket. 1,609:
/// without times, a dead ticket that had gone ahead of a waiter was timed too late. The checker overlooked a
/// task that waits behind a guard which has not noticed a forced break (64,043,408), a group's ticket that
/// could be neither deleted nor closed (65,003,917), and the timeout of a write that was applied (65,010,317).
/// 1,127: the ticket of one among several holders was read too rarely. 66,009,254: a call that does not wait
/// chased a fast queue. 66,009,610: as 1,609, on a store that tells no time at all. 68,002,653: writes were
/// paced hours after an outage. 68,003,567: a first waiter that gave up hid those behind it. 68,018,782: a
/// caller failed by an earlier one's listing. 68,027,243: a waiter that gave up removed another's sign with the
/// same time in a loop. 68,028,245: the checker overlooked a process that waits for another's check of the
/// store. 68,073,284: a break gave up while its priority ticket waited for that check. 68,081,509: a lost
/// request passed for proof that updates create no objects, so an ended ticket was deleted, and a late renewal
/// brought it back. 69,043,286: the removal of an admitted waiter that had left lost every race, and held up
/// the later calls of its process. 69,062,782: the checker overlooked an id that a call gave up during a long
/// outage, before it succeeded under another. 69,094,932: and that the ticket of a lost lease is admitted again
/// if a person deletes the record. 69,114,543: and that a forced break empties the queue even if a waiter gets
/// the free lock before its write. 6: `forget` hid from a plain holder of a key how the hold before had ended.
/// 74,001,510: the checker overlooked the sign of a call that had waited for the work of a key, and was still
/// removing that. 75,103,969 and 75,112,787: `lost()` of an overdue lease completed up to a second after its
/// maximum hold. 75,104,993: a process that only wrote a key judged its retention by an old time of the store.
/// 75,213,983: the checker took a new entry for the guard's own, which a person had deleted with the record.
/// 57,825: after a long pause, a call with a slow clock took the present period for one in the future.
const REGRESSIONS: &[u64] = &[
    57_825,
    75_213_983,
    75_103_969,
    75_104_993,
    75_112_787,
    6,
    74_001_510,
    12,
    126,
    505,
    1_127,
    1_609,
    64_001_039,
    64_001_636,
    64_001_767,
    64_010_702,
    64_012_438,
    64_014_978,
    64_043_408,
    65_003_917,
    65_010_317,
    66_009_254,
    66_009_610,
    68_002_653,
    68_003_567,
    68_018_782,
    68_027_243,
    68_028_245,
    68_073_284,
    68_081_509,
    69_043_286,
    69_062_782,
    69_094_932,
    69_114_543,
    63_011_619,
    63_007_858,
    63_008_397,
    63_038_936,
    12_270_800_060_844,
    12_270_800_000_483,
    12_270_700_043_882,
    12_270_700_049_797,
    12_270_600_000_094,
    12_270_600_009_161,
    12_310_013_701,
    12_280_048_960,
    12_280_027_565,
    12_280_019_852,
    12_250_031_962,
    7_340_000_659,
    7_340_005_333,
    7_340_005_821,
    10_000_003_819,
    9_900_027_872,
    9_600_002_096,
    9_200_000_197,
    9_200_007_160,
    9_400_015_587,
    9_300_005_960,
    1802,
    3476,
    259,
    10_108,
];

/// Events that often do not happen in the first 300 seeds.
const RARE: &[&str] = &[
    "losses: Denied",
    "claims fenced out",
    "overdue leases under tickets held again",
    "overdue quorums held again",
    "pruners kept: payload",
    "pruners kept: result_forever",
    "results recorded after a hold without work",
    "results refused after their period",
];

fn first_violation(seeds: u64, options: &Options) -> Option<Outcome> {
    (0..seeds).map(|seed| run(seed, options)).find(|outcome| outcome.violation.is_some())
}

fn assert_kept(outcome: &Outcome) {
    let violation = outcome.violation.as_ref().map(ToString::to_string);
    assert_eq!(violation, None, "seed {}", outcome.seed);
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn everything_that_matters_happens_and_every_promise_is_kept() {
    let mut counts = Counts::default();
    for seed in 0..1000 {
        let outcome = run(seed, &Options::default());
        assert_kept(&outcome);
        counts.merge(outcome.counts);
    }
    // Rarer events need the 5,000 seeds of the command.
    let mut missing = missing(&counts);
    missing.retain(|event| !RARE.contains(event));
    assert!(missing.len() <= 3, "never happened: {missing:?}");
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn faults_found_once_stay_mended() {
    for seed in REGRESSIONS {
        assert_kept(&run(*seed, &Options::default()));
    }
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn a_seed_repeats_in_any_order_and_with_a_timeline() {
    let trace = |seed, timeline| run(seed, &Options { timeline, ..Options::default() }).trace;
    let forwards: Vec<_> = (0..40).map(|seed| trace(seed, false)).collect();
    let mut backwards: Vec<_> = (0..40).rev().map(|seed| trace(seed, true)).collect();
    backwards.reverse();
    assert_eq!(forwards, backwards);
}

/// The order in which a process's runtime wakes 32 tasks that wait at one `watch` channel.
fn order_of_waking(seed: u64) -> Vec<usize> {
    let runtime = seeded_runtime(seed).build().expect("needs nothing from the system");
    runtime.block_on(async {
        let (wake, woken) = watch::channel(());
        let (report, mut reports) = mpsc::unbounded_channel();
        for task in 0..32 {
            let (mut woken, report) = (woken.clone(), report.clone());
            tokio::spawn(async move {
                woken.changed().await.expect("the sender lives");
                report.send(task).expect("the receiver lives");
            });
        }
        drop(report);

        // Tasks start in their order, so all the others are waiting when this one runs.
        let waker = tokio::spawn(async move { wake.send_replace(()) });
        waker.await.expect("does not panic");

        let mut order = Vec::new();
        while let Some(task) = reports.recv().await {
            order.push(task);
        }
        order
    })
}

/// A shutdown wakes several tasks in this way. Their order changes a run only for a rare seed, and for
/// another one after each change to the library, so a comparison of whole runs could not fail.
#[test]
#[ignore = "needs a seeded tokio: ./test simulation-tests"]
fn the_seed_decides_in_which_order_tokio_wakes_tasks() {
    assert_eq!(order_of_waking(1), order_of_waking(1));
    assert_ne!(order_of_waking(1), order_of_waking(2));
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn a_seed_repeats_in_another_process() {
    for seed in [3, 11] {
        let picture =
            std::env::temp_dir().join(format!("leaselock-sim-{}.svg", std::process::id()));
        let output = Command::new(env!("CARGO_BIN_EXE_leaselock-sim"))
            .args(["--seed", &seed.to_string(), "--svg"])
            .arg(&picture)
            .output()
            .expect("starts");
        std::fs::remove_file(&picture).expect("was drawn");
        let text = String::from_utf8_lossy(&output.stdout);
        let trace = format!("trace {:016x}", run(seed, &Options::default()).trace);
        assert!(text.contains(&trace), "{trace}");
    }
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn clocks_beyond_the_promised_margin_are_found_out() {
    let options = Options { rates_beyond: true, ..Options::default() };
    let outcome = first_violation(2000, &options).expect("17 % is too much");
    let promise = outcome.violation.expect("was asked for").promise;
    assert!(promise.contains("guard"), "{promise}");
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn stores_that_are_none_are_found_out() {
    for mutant in [Mutant::ReusedEtag, Mutant::IgnoredIfMatch, Mutant::PlainDelete] {
        let options = Options { mutant: Some(mutant), ..Options::default() };
        assert!(first_violation(2000, &options).is_some(), "{mutant:?}");
    }
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn a_schedule_is_shrunk_and_what_is_left_still_fails() {
    let options = Options { mutant: Some(Mutant::ReusedEtag), ..Options::default() };
    let failed = first_violation(2000, &options).expect("fails");
    let shrunk = shrink(&failed, &options);
    assert!(shrunk.keep.len() <= failed.faults.len());
    let again = run(failed.seed, &Options { keep: Some(shrunk.keep), ..options });
    let promise = |outcome: &Outcome| outcome.violation.as_ref().map(|violation| violation.promise);
    assert_eq!(promise(&again), promise(&failed));
    let picture = draw(&shrunk.outcome.timeline.expect("is kept"));
    assert!(picture.starts_with("<svg") && picture.ends_with("</svg>\n"));
}

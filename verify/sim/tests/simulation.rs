//! Tests the simulation itself: runs are reproducible, mutants are caught, and interesting events
//! occur. For the long run, use `./test simulation`.

use std::process::Command;

use leaselock_sim::{Counts, Mutant, Options, Outcome, draw, missing, run, seeded_runtime, shrink};
use tokio::sync::{mpsc, watch};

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
    for seed in 0..1500 {
        let outcome = run(seed, &Options { only_each: seed >= 1000, ..Options::default() });
        assert_kept(&outcome);
        counts.merge(outcome.counts);
    }
    // Rarer events need the 5,000 seeds that the `leaselock-sim` program runs.
    let mut missing = missing(&counts, &Options::default());
    missing.retain(|event| !RARE.contains(event));
    assert!(missing.len() <= 3, "never happened: {missing:?}");
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn outputs_named_by_cursor_have_each_row_once_whatever_happens_to_their_job() {
    let options = Options { only_cursors: true, ..Options::default() };
    let mut counts = Counts::default();
    for seed in 0..500 {
        let outcome = run(seed, &options);
        assert_kept(&outcome);
        counts.merge(outcome.counts);
    }
    assert_eq!(missing(&counts, &options), [""; 0]);
}

#[test]
#[ignore = "slow without optimisation: ./test simulation-tests"]
fn a_seed_repeats_in_any_order_and_with_a_timeline() {
    let trace = |seed, timeline| {
        run(seed, &Options { timeline, only_each: seed >= 40, ..Options::default() }).trace
    };
    let forwards: Vec<_> = (0..80).map(|seed| trace(seed, false)).collect();
    let mut backwards: Vec<_> = (0..80).rev().map(|seed| trace(seed, true)).collect();
    backwards.reverse();
    assert_eq!(forwards, backwards);
}

/// Returns the order in which a process's runtime wakes 32 tasks waiting on one `watch` channel.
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

        // Tasks start in spawn order, so all the others are waiting by the time this one runs.
        let waker = tokio::spawn(async move { wake.send_replace(()) });
        waker.await.expect("does not panic");

        let mut order = Vec::new();
        while let Some(task) = reports.recv().await {
            order.push(task);
        }
        order
    })
}

/// A shutdown wakes several tasks through a `watch` channel. We test their order directly, because
/// comparing whole runs wouldn't catch a regression: the order affects only rare seeds, and which
/// ones changes with every change to the library.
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

/// Records contain their writer's pid, which must not affect the course of a run.
#[test]
#[ignore = "needs the build of ./test simulation-tests"]
fn seeds_with_batches_repeat_in_another_process() {
    let digest = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_leaselock-sim"));
        let output = command.args(["--only-each", "--seeds", "100"]).output().expect("starts");
        let text = String::from_utf8_lossy(&output.stdout);
        let (_, rest) = text.split_once("digest ").expect("prints a summary");
        rest.lines().next().expect("has a digest").to_owned()
    };
    assert_eq!(digest(), digest());
}

//! Tests that the checker detects a lock that breaks its guarantees.

use std::process::Command;

/// Runs chaos on a directory store with the given mutant, and returns its output.
fn run_with_mutant(kind: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leaselock-chaos"));
    // The test stops at the first overlap, but on a busy host we've seen 90 seconds pass without
    // one.
    command.args(["--store", "file", "--seconds", "300", "--mutant", kind]);
    let output = command.output().expect("starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}{error}");
    text
}

#[track_caller]
fn overlaps(text: &str) {
    assert!(text.contains("was inside, alive and guarded"), "{text}");
}

#[test]
#[ignore = "slow"]
fn workers_without_a_lock_overlap() {
    overlaps(&run_with_mutant("no-lock"));
}

#[test]
#[ignore = "slow"]
fn workers_without_a_watchdog_overlap() {
    overlaps(&run_with_mutant("no-watchdog"));
}

#[test]
#[ignore = "slow"]
fn workers_with_too_different_clocks_overlap() {
    overlaps(&run_with_mutant("clocks"));
}

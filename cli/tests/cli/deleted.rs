//! Tests that a holder notices within one renewal that its record was deleted or replaced.

use std::fs;
use std::thread;
use std::time::Duration;

use crate::support::{
    KINDS, Running, Sandbox, assert_code, boot, line_of, lives, pid_in, stderr, wait_until,
};

/// With this TTL, the first renewal happens within 6.6 s, and the second no earlier than 10.8 s.
const TTL: &str = "18s";
/// Long enough for one renewal plus a host stall, but not for two renewals.
const ONE_RENEWAL: Duration = Duration::from_millis(10_800);
const JOB: &str = "echo $$ > pid; exec sleep 1000";

fn start(sandbox: &Sandbox, command: &str, kind: &[&str], script: &str) -> Running {
    let words = [&[command, "--ttl", TTL], kind, &["a", "--", "sh", "-c", script]];
    Running::start(&mut sandbox.leaselock(&words.concat()))
}

/// Waits for the job to start, corrupts its record, and checks that it's stopped after one renewal.
#[track_caller]
fn assert_noticed(sandbox: &Sandbox, kind: &[&str], corrupt: impl FnOnce()) {
    let job = pid_in(&sandbox.file("pid"));
    corrupt();
    let corrupted_at = boot();

    wait_until("the end of the job", || {
        assert!(boot() - corrupted_at < ONE_RENEWAL, "{kind:?}: the job still runs");
        !lives(job)
    });
}

/// Runs `check` for each kind of lock. They run in parallel, because each waits for a renewal.
fn for_each_kind(check: fn(&[&str])) {
    thread::scope(|scope| {
        for kind in KINDS.into_iter().chain([&["--shared"][..]]) {
            scope.spawn(move || check(kind));
        }
    });
}

#[test]
fn run_notices_a_deleted_record() {
    for_each_kind(|kind| {
        let sandbox = Sandbox::new();
        let run = start(&sandbox, "run", kind, JOB);
        assert_noticed(&sandbox, kind, || sandbox.record("a").remove());

        let output = run.output();
        assert_code(&output, 120);
        assert!(stderr(&output).contains("its record was deleted"), "{}", stderr(&output));
    });
}

#[test]
fn run_notices_a_record_that_another_one_has_replaced() {
    for_each_kind(|kind| {
        let (sandbox, other) = (Sandbox::new(), Sandbox::new());
        assert_code(&start(&other, "run", kind, "true").output(), 0);
        let foreign = other.record("a").text();

        let run = start(&sandbox, "run", kind, JOB);
        assert_noticed(&sandbox, kind, || sandbox.record("a").write(foreign));
        assert_code(&run.output(), 120);
    });
}

#[test]
fn holder_from_a_queue_notices_a_deleted_record() {
    let sandbox = Sandbox::new();
    let first = start(&sandbox, "run", &[], "echo > held; until [ -e go ]; do sleep 0.1; done");
    line_of(&sandbox.file("held"));
    let second = start(&sandbox, "run", &["--fair"], JOB);
    sandbox.wait_for_waiters("a", 1);
    fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&first.output(), 0);

    assert_noticed(&sandbox, &["--fair"], || sandbox.record("a").remove());
    assert_code(&second.output(), 120);
}

#[test]
fn quorum_notices_deleted_records() {
    let sandboxes = [Sandbox::new(), Sandbox::new(), Sandbox::new()];
    let stores: Vec<_> = sandboxes.iter().flat_map(|it| ["--store", &it.url]).collect();
    let run = start(&sandboxes[0], "run", &stores, JOB);
    wait_until("all members", || sandboxes.iter().all(|it| it.state("a") == "held"));

    assert_noticed(&sandboxes[0], &stores, || {
        for sandbox in &sandboxes {
            sandbox.record("a").remove();
        }
    });
    assert_code(&run.output(), 120);
}

#[test]
fn leader_notices_a_deleted_record() {
    let sandbox = Sandbox::new();
    let _leader = start(&sandbox, "elect", &[], JOB);
    assert_noticed(&sandbox, &[], || sandbox.record("a").remove());
}

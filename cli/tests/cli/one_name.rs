//! Tests how a plain `run` or `acquire` affects a scheduled job of the same name. Keys and locks
//! share a namespace.

use std::process::Stdio;

use crate::schema::Schema;
use crate::support::{Sandbox, assert_code, stderr, stdout, unfolded, wait_until};

/// Returns the job's arguments, as in a crontab. The period is ten years, so that it doesn't end
/// during a test.
fn scheduled<'a>(options: &[&'a str], program: &'a str) -> Vec<&'a str> {
    [&["run", "--once-per", "3650d", "--timezone", "UTC"], options, &["etl", "--", program]]
        .concat()
}

const STATUS: &[&str] = &["status", "etl"];

#[test]
fn run_by_hand_waits_for_the_job_and_does_not_silence_its_alert() {
    let sandbox = Sandbox::new();
    let mut job = sandbox.leaselock(&scheduled(&[], "cat"));
    let mut job = job.stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the job runs", || sandbox.state("etl") == "held");
    assert_code(&sandbox.output(&["run", "--no-wait", "etl", "--", "true"]), 75);
    drop(job.stdin.take());
    assert!(job.wait().unwrap().success());

    assert_code(&sandbox.output(&["forget", "--force", "etl"]), 0);
    assert_code(&sandbox.output(&scheduled(&[], "false")), 1);
    assert_code(&sandbox.output(&["run", "etl", "--", "true"]), 0);

    assert_code(&sandbox.output(STATUS), 1);
    let history = unfolded(&sandbox.output(&["history", "etl"]));
    assert!(history.contains("failed") && history.ends_with("(plain hold)\n"), "{history}");
    assert_code(&sandbox.output(&scheduled(&["--max-attempts", "2"], "true")), 0);
    assert_code(&sandbox.output(STATUS), 0);
}

#[test]
fn acquire_pauses_a_job_that_has_never_run() {
    let sandbox = Sandbox::new();
    let pause = ["acquire", "--ttl", "8h", "--note", "maintenance", "--handle", "pause", "etl"];
    assert_code(&sandbox.output(&pause), 0);

    let held_back = sandbox.output(&scheduled(&["--no-wait"], "true"));

    assert_code(&held_back, 75);
    assert!(stderr(&held_back).contains("maintenance"), "{}", stderr(&held_back));
    let verdict = stdout(&sandbox.output(STATUS));
    assert!(verdict.contains("paused") && verdict.contains("maintenance"), "{verdict}");
    let listed = unfolded(&sandbox.output(&["ls"]));
    assert!(listed.contains("[once, plain hold]"), "{listed}");
    Schema::read().check("lock", &sandbox.show("etl"));

    assert_code(&sandbox.output(&["renew", "--handle", "pause"]), 0);
    assert_code(&sandbox.output(&["release", "--handle", "pause"]), 0);
    assert_code(&sandbox.output(STATUS), 1);
    assert_code(&sandbox.output(&scheduled(&["--max-attempts", "1"], "true")), 0);
}

#[test]
fn pause_hides_no_failure_and_its_break_erases_no_success() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&scheduled(&[], "false")), 1);
    assert_code(&sandbox.output(&["acquire", "--ttl", "8h", "--handle", "first", "etl"]), 0);
    assert!(unfolded(&sandbox.output(&["ls", "--failed"])).contains("etl"));
    assert_code(&sandbox.output(&["release", "--handle", "first"]), 0);

    assert_code(&sandbox.output(&scheduled(&[], "true")), 0);
    assert_code(&sandbox.output(&["acquire", "--ttl", "8h", "--handle", "second", "etl"]), 0);
    assert_code(&sandbox.output(&scheduled(&["--no-wait"], "false")), 0);
    assert_code(&sandbox.output(&["break", "--force", "--now", "etl"]), 0);

    assert_eq!(sandbox.state("etl"), "done");
}

#[test]
fn failed_run_by_hand_is_no_failure_of_the_job() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&scheduled(&[], "true")), 0);
    assert_code(&sandbox.output(&["run", "etl", "--", "false"]), 1);

    let totals = stderr(&sandbox.output(&["history", "--since", "1h"]));

    assert!(totals.contains("1 succeeded, 0 went wrong"), "{totals}");
}

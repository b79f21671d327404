//! Tests for `--dead-if`, which runs a user's command to check whether the holder is dead.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{
    KINDS, Running, Sandbox, assert_code, line_of, lives, pid_in, stderr, stdout, unfolded,
    wait_for, wait_until,
};

/// A check that prints `gone` but never exits. Its child ignores SIGTERM.
const HANGS: &str = "echo gone; trap '' TERM; sleep 1000 & echo $! > child; wait";

/// Returns a store in which `x` is held for a day.
fn held() -> Sandbox {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["acquire", "--ttl", "24h", "x"]), 0);
    sandbox
}

fn crash(sandbox: &Sandbox, options: &[&str]) {
    let work = ["x", "--", "sh", "-c", "echo $LEASELOCK_TOKEN > token; exec sleep 1000"];
    let holder =
        Running::start(sandbox.leaselock(&["run", "--ttl", "24h"]).args(options).args(work));
    line_of(&sandbox.file("token"));
    holder.kill_with_watchdog();
}

#[test]
fn run_takes_each_kind_of_lock_from_a_dead_holder() {
    for kind in KINDS {
        let sandbox = Sandbox::new();
        crash(&sandbox, kind);
        let next = [&["run", "--dead-if", "echo gone"], kind, &["x", "--", "true"]].concat();
        assert_code(&sandbox.output(&next), 0);
    }
}

#[test]
fn check_reads_the_holder_and_the_history_names_the_waiter() {
    let (sandbox, note) = (Sandbox::new(), r#"'a' "b" \n $HOME %s"#);
    crash(&sandbox, &["--owner", "first", "--note", note]);
    let check = "cat > holder; printf gone";
    let next = sandbox.output(&["elect", "--owner", "next", "--dead-if", check, "x", "--", "true"]);
    assert_code(&next, 0);
    assert_eq!(stdout(&next), "");
    let holder: Value = serde_json::from_str(&line_of(&sandbox.file("holder"))).unwrap();
    assert_eq!(holder["owner"]["label"], "first");
    assert_eq!(holder["owner"]["note"], note);
    assert_eq!(holder["token"].to_string(), line_of(&sandbox.file("token")));
    let history = unfolded(&sandbox.output(&["history", "x"]));
    assert!(history.contains("(by next on ") && history.contains(": found dead)"), "{history}");
}

#[test]
fn only_gone_with_exit_code_0_frees_the_lock() {
    let sandbox = held();
    let acquire =
        |check| sandbox.output(&["acquire", "-n", "--ttl", "1h", "--dead-if", check, "x"]);
    for check in [
        "true",
        "echo gone; exit 1",
        "echo gone; exit 10",
        "echo gone; kill -9 $$",
        "echo gone; kill -9 0",
        "echo not gone",
        "echo gone; echo or not",
        "echo gone >&2",
        "yes gone",
    ] {
        assert_eq!(acquire(check).status.code(), Some(75), "{check}");
    }
    assert!(stderr(&acquire("no-such-program")).contains("no-such-program"));
    assert_code(&acquire("echo gone"), 0);
}

#[test]
fn waiter_asks_until_the_holder_is_gone() {
    let sandbox = held();
    let check = "cat answer; echo gone > answer";
    fs::write(sandbox.file("answer"), "running\n").unwrap();
    assert_code(&sandbox.output(&["run", "--dead-if", check, "x", "--", "true"]), 0);
}

#[test]
fn check_that_hangs_ends_with_a_signal_to_the_waiter() {
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let sandbox = held();
        let arguments = ["run", "-n", "--dead-if", HANGS, "x", "--", "true"];
        let waiter = Running::start(&mut sandbox.leaselock(&arguments));
        let child = pid_in(&sandbox.file("child"));
        waiter.signal(signal);
        assert_eq!(waiter.output().status.code(), (signal == Signal::SIGTERM).then_some(143));
        wait_until("the end of the check", || !lives(child));
        assert_eq!(sandbox.state("x"), "held");
    }
}

#[test]
fn check_that_hangs_ends_with_the_wait() {
    let sandbox = held();
    // Retry, because on a busy host the wait can time out before the check has run at all.
    wait_for("a question", || {
        let arguments = ["run", "--wait", "1s", "--dead-if", HANGS, "x", "--", "true"];
        assert_code(&sandbox.output(&arguments), 75);
        fs::read_to_string(sandbox.file("child")).ok().filter(|text| text.ends_with('\n'))
    });
    let child = pid_in(&sandbox.file("child"));
    wait_until("the end of the check", || !lives(child));
}

#[test]
fn example_of_the_help_is_one_line() {
    let help = stdout(&Sandbox::new().output(&["run", "--help"]));
    let example = r#"--owner "$JOB" --dead-if './job-has-ended && echo gone'"#;
    assert!(help.lines().any(|line| line.trim() == example), "{help}");
}

#[test]
fn quorums_refuse_the_option() {
    let [a, b, c] = [(); 3].map(|()| Sandbox::new());
    let quorum = ["--store", &a.url, "--store", &b.url, "--store", &c.url];
    let output =
        a.output(&[&["run", "--dead-if", "true"], &quorum[..], &["x", "--", "true"]].concat());
    assert_code(&output, 64);
    assert!(stderr(&output).contains("a check for dead holders"));
}

#[test]
fn renewal_by_another_job_puts_that_job_in_the_record() {
    let sandbox = Sandbox::new();
    let acquire = ["acquire", "--ttl", "1h", "--owner", "job-1", "--handle", "lease", "x"];
    assert_code(&sandbox.output(&acquire), 0);

    let mut renew = sandbox.leaselock(&["renew", "--handle", "lease"]);
    assert_code(&Running::start(renew.env("LEASELOCK_OWNER", "job-2")).output(), 0);
    let check = "grep -q job-1 && echo gone";
    assert_code(&sandbox.output(&["run", "-n", "--dead-if", check, "x", "--", "true"]), 75);
    assert_eq!(sandbox.show("x")["holders"][0]["owner"]["label"], "job-2");

    let renew = ["renew", "--handle", "lease", "--owner", "job-3", "--note", "the last step"];
    assert_code(&sandbox.output(&renew), 0);
    let owner = &sandbox.show("x")["holders"][0]["owner"];
    assert_eq!(owner["label"], "job-3");
    assert_eq!(owner["note"], "the last step");
}

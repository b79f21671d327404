//! `latch` and `barrier`.

use std::process::{Command, Output};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{Running, Sandbox, assert_code, boot, stderr, stdout, wait_until};

fn arrive(sandbox: &Sandbox, member: &str) -> Output {
    sandbox.output(&["latch", "arrive", "merge", "--needed", "3", "--member", member, "--json"])
}

#[track_caller]
fn json(output: &Output) -> Value {
    serde_json::from_str(&stdout(output)).unwrap_or_else(|error| panic!("{error} in {output:?}"))
}

#[test]
fn latch_opens_with_its_last_member() {
    let sandbox = Sandbox::new();
    let waiting = ["latch", "wait", "merge", "--needed", "3"];
    let waiting = Running::start(&mut sandbox.leaselock(&waiting));
    for (member, arrived) in [("a", 1), ("b", 2), ("a", 2), ("b", 2)] {
        let output = arrive(&sandbox, member);
        assert_code(&output, 0);
        assert_eq!(json(&output)["arrived"], arrived);
    }
    assert_eq!(sandbox.stored().iter().filter(|key| key.contains("arrivals/")).count(), 2);
    let before = boot();
    let late = ["latch", "wait", "merge", "--needed", "3", "--wait", "300ms"];
    let late = sandbox.output(&late);
    assert_code(&late, 75);
    assert!(boot() - before >= Duration::from_millis(300));
    assert_eq!(stdout(&late), "merge: 2 of 3 have arrived\n");
    assert_eq!(json(&arrive(&sandbox, "c"))["open"], true);
    let opened = waiting.output();
    assert_code(&opened, 0);
    assert_eq!(stdout(&opened), "merge: 3 of 3 have arrived\n");
    assert_eq!(json(&arrive(&sandbox, "d"))["arrived"], 3);
    let stored = sandbox.stored();
    assert!(!stored.iter().any(|key| key.contains("arrivals/")), "it cleans up: {stored:?}");
    let quiet = sandbox.output(&["latch", "wait", "merge", "--needed", "3", "-q", "--wait", "0s"]);
    assert_code(&quiet, 0);
    assert_eq!(stdout(&quiet), "");
}

#[test]
fn latch_is_shown() {
    let sandbox = Sandbox::new();
    let nothing = sandbox.output(&["latch", "show", "merge"]);
    assert!(stdout(&nothing).contains("arrived     0 of 1"), "{}", stdout(&nothing));
    for member in ["shard-1", "sh\u{9b}ard", "shard-2"] {
        let code = if member.contains('\u{9b}') { 64 } else { 0 };
        assert_code(&arrive(&sandbox, member), code);
    }
    let text = stdout(&sandbox.output(&["latch", "show", "merge"]));
    for part in ["latch       merge", "arrived     2 of 3", "shard-1", "shard-2"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert_code(&arrive(&sandbox, "shard-3"), 0);
    let text = stdout(&sandbox.output(&["latch", "show", "merge"]));
    assert!(text.contains("3 of 3: open"), "{text}");
    let shown = json(&sandbox.output(&["latch", "show", "merge", "--json"]));
    assert_eq!((&shown["open"], &shown["members"][0]["member"]), (&true.into(), &"shard-1".into()));
}

#[test]
fn barrier_works_round_after_round() {
    let sandbox = Sandbox::new();
    let wait = |member: &str, more: &[&str]| {
        let mut arguments = vec!["barrier", "wait", "b", "--parties", "2", "--json", "--member"];
        arguments.push(member);
        arguments.extend(more);
        Running::start(&mut sandbox.leaselock(&arguments))
    };
    for round in ["--round=0", "--round=1"] {
        for member in [wait("a", &[round]), wait("b", &[round])] {
            let output = member.output();
            assert_code(&output, 0);
            assert_eq!(json(&output)["open"], true);
        }
    }
    assert_code(&wait("a", &["--round=0"]).output(), 0);
    let late = wait("a", &["--round=2", "--wait", "100ms"]).output();
    assert_code(&late, 75);
    assert_eq!(json(&late)["arrived"], 1);
}

#[test]
fn wrong_members_and_kinds_are_refused() {
    let sandbox = Sandbox::new();
    assert_code(&arrive(&sandbox, "a"), 0);
    let four = sandbox.output(&["latch", "arrive", "merge", "--needed", "4", "--member", "b"]);
    assert_code(&four, 64);
    assert!(stderr(&four).contains("waits for 3 members, not for 4"), "{}", stderr(&four));
    assert_code(&sandbox.output(&["run", "lock", "--", "true"]), 0);
    assert_code(&sandbox.output(&["latch", "wait", "lock", "--needed", "3"]), 64);
    for arguments in [
        &["latch", "arrive", "x", "--needed", "3"][..],
        &["latch", "arrive", "x", "--member", "a"],
        &["latch", "arrive", "x", "--needed", "0", "--member", "a"],
        &["latch", "arrive", "x", "--needed", "3", "--member", ""],
        &["barrier", "wait", "x", "--parties", "2", "--member", "a"],
    ] {
        assert_code(&sandbox.output(arguments), 64);
    }
    // Other commands accept its record.
    assert_eq!(sandbox.state("merge"), "free");
    let listed = stdout(&sandbox.output(&["ls", "--all"]));
    assert!(listed.contains("merge"), "{listed}");
    let broken = sandbox.output(&["break", "merge", "--force"]);
    assert_code(&broken, 1);
    assert!(stderr(&broken).contains("it is a latch, which nobody holds"), "{}", stderr(&broken));
}

#[test]
fn signal_ends_a_wait_but_the_arrival_stays() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let sandbox = Sandbox::new();
        let wait = ["barrier", "wait", "b", "--parties", "2", "--round=0", "--member", "a"];
        // A background job of a shell ignores INT, and the command would keep that.
        let direct = sandbox.leaselock(&wait);
        let mut command = Command::new("env");
        command.arg("--default-signal=INT,HUP").arg(direct.get_program()).args(direct.get_args());
        command.env("LEASELOCK_STORE", &sandbox.url).current_dir(sandbox.files());
        let waiting = Running::start(&mut command);
        let arrived = || json(&sandbox.output(&["latch", "show", "b/0", "--json"]))["arrived"] == 1;
        wait_until("the arrival", arrived);
        waiting.signal(signal);
        assert_code(&waiting.output(), 128 + signal as i32);
        assert!(arrived());
    }
}

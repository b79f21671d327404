//! Tests for daemons, the helper processes that programs leave outside their session. They're
//! stopped, but don't count as unfinished work.

use std::fs;
use std::process::Output;

use nix::sys::signal::{Signal, kill};

use crate::support::{Sandbox, assert_code, finish, lives, pid_in, require, stderr, stdout};

/// Runs `script` under `--once`, and checks that its success is recorded. The grace period is long
/// because, on a busy host, a new daemon may take a while to leave the session.
#[track_caller]
fn succeeds(sandbox: &Sandbox, options: &[&str], script: &str) -> Output {
    let once = ["run", "--once", "--ttl=3m", "--kill-grace=1m"];
    let output = sandbox.output(&[&once, options, &["a", "--", "sh", "-c", script]].concat());
    assert_code(&output, 0);
    assert_eq!(sandbox.state("a"), "done");
    output
}

#[test]
fn daemon_is_stopped_without_a_say_in_the_outcome() {
    for daemon in [
        "setsid sleep 1000",
        "(sleep 0.3; exec setsid sleep 1000)",
        // This daemon leaves a child in the session, and never reaps it.
        "(true & exec setsid sleep 1000)",
    ] {
        let sandbox = Sandbox::new();

        let output = succeeds(&sandbox, &[], &format!("{daemon} >/dev/null 2>&1 & echo $! > pid"));

        assert!(!lives(pid_in(&sandbox.file("pid"))), "{daemon}");
        assert!(stderr(&output).contains("left in the background"), "{output:?}");
    }
}

#[test]
fn daemon_that_may_run_on_has_no_say_either() {
    let sandbox = Sandbox::new();
    let script = "(sleep 0.3; exec setsid sleep 60) >/dev/null 2>&1 & echo $! > pid";

    succeeds(&sandbox, &["--on-lost=warn"], script);

    let daemon = pid_in(&sandbox.file("pid"));
    assert!(lives(daemon));
    kill(daemon, Signal::SIGKILL).unwrap();
}

#[test]
fn work_in_another_process_group_may_finish_within_the_grace() {
    let sandbox = Sandbox::new();
    let script = "timeout 60 sh -c 'touch began; sleep 0.5; touch ended' &
        until [ -e began ]; do sleep 0.1; done";

    succeeds(&sandbox, &[], script);

    assert!(sandbox.file("ended").exists());
}

#[test]
#[ignore = "needs gpg"]
fn agent_of_gpg_does_not_undo_a_success() {
    require("gpg");
    require("gpg-agent");
    let sandbox = Sandbox::new();
    let script = "mkdir -m 700 keys; echo text > plain
        gpg --homedir keys --batch --passphrase secret --symmetric plain";

    let output = succeeds(&sandbox, &[], script);

    assert!(stderr(&output).contains("in the background: gpg-agent"), "{output:?}");
}

/// Since git 2.47, every commit leaves a maintenance process behind, usually briefly. Older
/// versions do so only if maintenance is needed, so the test's hook makes sure that a process is
/// always left.
#[test]
#[ignore = "needs git"]
fn each_item_is_committed_once() {
    require("git");
    let sandbox = Sandbox::new();
    let settings = "[user]\nname = Ana\nemail = ana@example.com\n";
    fs::write(sandbox.file("settings"), settings).unwrap();
    let script = r#"git init -q notes && cd notes && mkdir -p .git/hooks || exit
        printf '#!/bin/sh\nsetsid sleep 60 >/dev/null 2>&1 &' > .git/hooks/post-commit
        chmod +x .git/hooks/post-commit
        seq 5 | "$0" each --max-attempts 3 notes -- git commit -q --allow-empty -m 'item {}' &&
            git rev-list --count HEAD"#;
    let leaselock = env!("CARGO_BIN_EXE_leaselock");
    let mut command = sandbox.leaselock(&["run", "batch", "--", "sh", "-c", script, leaselock]);
    command.env("GIT_CONFIG_GLOBAL", sandbox.file("settings")).env("GIT_CONFIG_NOSYSTEM", "1");

    let output = finish(&mut command);

    assert_code(&output, 0);
    assert_eq!(stdout(&output), "5\n");
}

#[test]
fn setsid_as_the_program_is_refused_unless_it_waits() {
    for call in [&["run"][..], &["run", "--once"], &["elect"], &["each"]] {
        let sandbox = Sandbox::new();
        fs::write(sandbox.file("items"), "item\n").unwrap();
        let run = |setsid: &[&str]| {
            let words = [call, &["a", "--"], setsid, &["sh", "-c", "touch ran"]].concat();
            finish(sandbox.leaselock(&words).stdin(fs::File::open(sandbox.file("items")).unwrap()))
        };

        assert_code(&run(&["setsid"]), 64);
        assert!(sandbox.stored().is_empty(), "{call:?}");

        assert_code(&run(&["setsid", "-fw"]), 0);
        assert!(sandbox.file("ran").exists(), "{call:?}");
    }
}

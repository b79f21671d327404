//! Tests the shell pattern that `docs/concepts/work.md` recommends.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::support::{Running, Sandbox, assert_code, finish, lives, pid_in, under};

const PAGE: &str = include_str!("../../../docs/concepts/work.md");

const FAILS: &str = "echo half; exit 3";
const SUCCEEDS: &str = "echo rows";
/// Keeps running until the sandbox is removed.
const WORKS_ON: &str = "echo $$ >pid; while [ -e pid ]; do sleep 0.05; done";

fn pattern() -> &'static str {
    PAGE.lines().find(|line| line.starts_with("leaselock run")).expect("the page has it")
}

/// Returns a shell command that runs `line`, after installing the script `dump` as `./dump`.
fn shell(sandbox: &Sandbox, line: &str, dump: &str) -> Command {
    fs::write(sandbox.file("dump"), format!("#!/bin/sh\n{dump}\n")).unwrap();
    fs::set_permissions(sandbox.file("dump"), Permissions::from_mode(0o755)).unwrap();
    // `under` appends the path of the `leaselock` binary, which becomes `$0`.
    under(sandbox, &["bash", "-c", &format!("PATH=${{0%/*}}:$PATH; exec {line}")], &[])
}

fn size_of_dump(sandbox: &Sandbox) -> Option<u64> {
    fs::metadata(sandbox.file("dump.gz")).ok().map(|file| file.len())
}

#[test]
fn failed_dump_is_repeated_and_a_finished_one_is_kept() {
    let sandbox = Sandbox::new();

    assert_code(&finish(&mut shell(&sandbox, pattern(), FAILS)), 3);
    assert_eq!(size_of_dump(&sandbox), None);

    for dump in [SUCCEEDS, FAILS] {
        assert_code(&finish(&mut shell(&sandbox, pattern(), dump)), 0);
        assert!(size_of_dump(&sandbox) > Some(0));
    }
}

#[test]
fn dump_ends_with_a_caller_that_gives_up() {
    let sandbox = Sandbox::new();
    let caller = Running::start(&mut shell(&sandbox, pattern(), WORKS_ON));
    let dump = pid_in(&sandbox.file("pid"));

    caller.signal(Signal::SIGTERM);

    assert!(!caller.output().status.success());
    assert!(!lives(dump));
    assert_code(&finish(&mut shell(&sandbox, pattern(), FAILS)), 3);
}

#[test]
fn control_with_a_plain_shell_records_a_failed_dump_as_done() {
    let sandbox = Sandbox::new();
    let line = pattern().replace("bash -euo pipefail -c", "sh -c");

    assert_code(&finish(&mut shell(&sandbox, &line, FAILS)), 0);
    assert!(sandbox.show("dump")["done"].is_object());
}

#[test]
fn control_with_the_file_outside_the_quotes_empties_it() {
    let sandbox = Sandbox::new();
    let line = pattern().replace(" >draft; mv draft dump.gz'", "' >dump.gz");

    assert_code(&finish(&mut shell(&sandbox, &line, SUCCEEDS)), 0);
    assert!(size_of_dump(&sandbox) > Some(0));
    assert_code(&finish(&mut shell(&sandbox, &line, SUCCEEDS)), 0);
    assert_eq!(size_of_dump(&sandbox), Some(0));
}

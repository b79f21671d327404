//! Tests for running the CLI without a store, with `local`, and with a store in memory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::support::{Sandbox, assert_code, finish, report, stderr, stdout, unfolded};

/// The local store's path within a home directory.
const LOCAL: &str = ".local/state/leaselock/locks";

/// One call of each command that needs a store.
const COMMANDS: [&[&str]; 21] = [
    &["run", "a", "--", "touch", "ran"],
    &["run", "--once", "a", "--", "touch", "ran"],
    &["run", "--once-per", "1h", "a", "--", "touch", "ran"],
    &["elect", "a", "--", "touch", "ran"],
    &["each", "a", "--", "touch", "ran"],
    &["hold", "a"],
    &["hold", "--once", "a"],
    &["acquire", "--ttl", "1m", "a"],
    &["renew", "--holder", HOLDER, "a"],
    &["release", "--holder", HOLDER, "a"],
    &["ls"],
    &["show", "a"],
    &["history", "a"],
    &["status"],
    &["retire", "a"],
    &["break", "--force", "a"],
    &["forget", "--force", "a"],
    &["resize", "a", "2"],
    &["prune"],
    &["init"],
    &["doctor"],
];
const HOLDER: &str = "0123456789abcdef0123456789abcdef";

fn without_a_store(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    let mut command = sandbox.leaselock(arguments);
    command.env_remove("LEASELOCK_STORE").env("LEASELOCK_TEST_HOME", sandbox.files());
    command
}

fn on_local(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    without_a_store(sandbox, &[&["--store", "local"], arguments].concat())
}

/// Checks that every command exits with 78 under these global `options`, and does nothing.
fn assert_all_are_refused(options: &[&str]) {
    let sandbox = Sandbox::new();
    for arguments in COMMANDS {
        let output = finish(&mut without_a_store(&sandbox, &[options, arguments].concat()));
        assert_code(&output, 78);
        assert_eq!(stdout(&output), "", "{arguments:?}");
        assert!(stderr(&output).contains("s3://BUCKET"), "{output:?}");
    }
    assert!(!sandbox.file(".local").exists() && !sandbox.file("ran").exists());
}

#[test]
fn no_command_runs_without_a_store() {
    assert_all_are_refused(&["-q"]);
    assert_all_are_refused(&["--store", ""]);
}

#[test]
fn no_command_runs_on_a_store_in_memory() {
    assert_all_are_refused(&["--store", "memory:///"]);
    assert_all_are_refused(&["--store", "MEMORY:"]);
    assert_all_are_refused(&["--store=file:///a", "--store=memory:///b", "--store=file:///c"]);
}

#[test]
fn hint_offers_a_bucket_and_then_the_local_store() {
    let sandbox = Sandbox::new();
    let mut command = without_a_store(&sandbox, &["run", "--json", "a", "--", "true"]);
    let output = finish(command.env("LEASELOCK_STORE", ""));

    assert_eq!(report(&output)["exit_code"], 78);
    let message = stderr(&output);
    assert!(message.find("s3://").unwrap() < message.find("`local`").unwrap(), "{message}");
}

#[test]
fn config_shows_a_store_that_other_commands_refuse() {
    let sandbox = Sandbox::new();
    for (store, shown) in [("", "none"), ("memory:///", "memory:///"), ("local", "local")] {
        let arguments = ["config", "--store", store];
        let output = finish(&mut without_a_store(&sandbox, &arguments));
        assert_code(&output, 0);
        let table = unfolded(&output);
        let first_row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().take(2).collect();
        assert_eq!(first_row, ["store", shown]);
    }
}

#[test]
fn local_store_cannot_be_part_of_a_quorum() {
    let (sandbox, other) = (Sandbox::new(), Sandbox::new());
    let arguments = ["--store", &sandbox.url, "--store", &other.url, "run", "a", "--", "true"];
    assert_code(&finish(&mut on_local(&sandbox, &arguments)), 64);
    assert!(sandbox.stored().is_empty() && !sandbox.file(".local").exists());
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn local_store_needs_no_init_and_reaches_the_child_as_a_url() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$LEASELOCK_STORE"; "$0" run b -- echo nested"#;
    let arguments = ["run", "a", "--", "sh", "-c", script, env!("CARGO_BIN_EXE_leaselock")];
    let mut command = without_a_store(&sandbox, &arguments);
    // A cloud's options don't apply to a directory, for us or for the child.
    command.env("LEASELOCK_STORE", "local").env("LEASELOCK_STORE_OPTIONS", "aws_region=eu-west-1");

    let output = finish(&mut command);

    assert_code(&output, 0);
    let directory = sandbox.file(LOCAL);
    assert_eq!(stdout(&output), format!("file://{}\nnested\n", directory.display()));
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn local_store_has_the_records_of_its_directory() {
    let sandbox = Sandbox::new();
    let url = format!("file://{}", sandbox.file(LOCAL).display());
    assert_eq!(stdout(&finish(&mut on_local(&sandbox, &["init"]))), format!("{url}\n"));
    assert_code(&sandbox.output(&["--store", &url, "run", "--once", "a", "--", "true"]), 0);

    assert_code(&finish(&mut on_local(&sandbox, &["run", "--once", "a", "--", "false"])), 0);
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn variables_do_not_move_the_local_store() {
    let sandbox = Sandbox::new();
    assert_code(&finish(&mut on_local(&sandbox, &["acquire", "--ttl", "1h", "a"])), 0);
    for variable in ["HOME", "XDG_STATE_HOME", "XDG_DATA_HOME", "USER", "SUDO_USER"] {
        let mut second = on_local(&sandbox, &["run", "-n", "a", "--", "true"]);
        assert_code(&finish(second.env(variable, sandbox.directory())), 75);
    }
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn user_without_a_usable_home_has_no_local_store() {
    let sandbox = Sandbox::new();
    for home in [sandbox.file("missing"), "/dev/null".into(), "/proc".into(), ".".into()] {
        let mut command = on_local(&sandbox, &["run", "a", "--", "true"]);
        let output = finish(command.env("LEASELOCK_TEST_HOME", home).env("HOME", sandbox.files()));
        assert_code(&output, 78);
    }
}

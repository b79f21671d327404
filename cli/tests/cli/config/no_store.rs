//! Tests for running the CLI with no store configured.

use std::process::Command;

use crate::support::{Sandbox, assert_code, finish, report, stderr, stdout, unfolded};

fn without_a_store(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    let mut command = sandbox.leaselock(arguments);
    command.env_remove("LEASELOCK_STORE").env("LEASELOCK_TEST_HOME", sandbox.files());
    command
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn variables_do_not_move_the_default_store() {
    let sandbox = Sandbox::new();
    assert_code(&finish(&mut without_a_store(&sandbox, &["acquire", "--ttl", "1h", "a"])), 0);
    assert!(sandbox.file(".local/state/leaselock/locks/a.lock#").exists());
    for variable in ["HOME", "XDG_STATE_HOME", "XDG_DATA_HOME", "USER", "SUDO_USER"] {
        let mut second = without_a_store(&sandbox, &["run", "-n", "a", "--", "true"]);
        assert_code(&finish(second.env(variable, sandbox.directory())), 75);
    }
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn user_without_a_usable_home_has_no_default_store() {
    let sandbox = Sandbox::new();
    for home in [sandbox.file("missing"), "/dev/null".into(), "/proc".into(), ".".into()] {
        let mut command = without_a_store(&sandbox, &["run", "a", "--", "true"]);
        let output = finish(command.env("LEASELOCK_TEST_HOME", home).env("HOME", sandbox.files()));
        assert_code(&output, 78);
        assert!(stderr(&output).contains("hint: set --store"), "{}", stderr(&output));
    }
}

/// Without the message, two hosts could silently use different locks.
#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn missing_store_causes_one_message() {
    const LOCAL: &str = "locks are local to this user on this machine";
    let sandbox = Sandbox::new();
    let without = |arguments: &[&str]| without_a_store(&sandbox, arguments);
    let again = format!("\"{}\" run b -- echo done", env!("CARGO_BIN_EXE_leaselock"));
    let output = finish(&mut without(&["run", "--json", "a", "--", "sh", "-c", &again]));
    assert_code(&output, 0);
    assert_eq!(stdout(&output), "done\n");
    assert_eq!(stderr(&output).matches(LOCAL).count(), 1, "{}", stderr(&output));
    // The JSON report must still be the last line.
    assert_eq!(report(&output)["outcome"], "completed");
    // Warn even with `-q`: it's common under cron, which is also where the variable gets lost.
    assert!(stderr(&finish(&mut without(&["-q", "run", "a", "--", "true"]))).contains(LOCAL));
    assert!(!stderr(&sandbox.output(&["run", "a", "--", "true"])).contains(LOCAL));

    let printed = unfolded(&finish(&mut without(&["config"])));
    assert!(printed.contains("default: local to this user on this machine"), "{printed}");
}

/// The output of `hold` is read only by a program, so a warning would go unnoticed.
#[test]
fn hold_refuses_the_default_store() {
    let sandbox = Sandbox::new();
    for arguments in [&["hold", "a"][..], &["hold", "--once", "a"]] {
        let output = finish(&mut without_a_store(&sandbox, arguments));
        assert_code(&output, 78);
        assert_eq!(stdout(&output), "");
        let message = stderr(&output);
        assert!(message.contains("hint: set --store or LEASELOCK_STORE"), "{message}");
    }
    assert!(!sandbox.file(".local").exists());
}

#[test]
fn require_store_fails_without_a_store() {
    let sandbox = Sandbox::new();
    let without = |arguments: &[&str]| without_a_store(&sandbox, arguments);
    let commands = [
        &["run", "a", "--", "touch", "ran"][..],
        &["elect", "a", "--", "touch", "ran"],
        &["acquire", "--ttl", "1m", "a"],
        &["ls"],
    ];
    for arguments in commands {
        let by_option = [&["--require-store"], arguments].concat();
        let mut by_variable = without(arguments);
        by_variable.env("LEASELOCK_REQUIRE_STORE", "1");
        for mut command in [without(&by_option), by_variable] {
            let output = finish(&mut command);
            assert_code(&output, 78);
            let message = stderr(&output);
            assert!(
                message.contains("no store is set") && message.contains("LEASELOCK_STORE"),
                "{message}"
            );
        }
    }
    assert!(!sandbox.file(".local").exists() && !sandbox.file("ran").exists());
    assert_code(&sandbox.output(&["--require-store", "run", "a", "--", "true"]), 0);
    let printed = unfolded(&finish(&mut without(&["config", "--require-store"])));
    assert!(printed.contains("none, but require-store needs one"), "{printed}");
}

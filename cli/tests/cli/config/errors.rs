//! Tests for errors in config files and environment variables.

use super::{Home, setting};
use crate::support::{assert_code, finish, stderr};

#[test]
fn wrong_file_is_78_and_the_message_has_its_line() {
    let home = Home::new();
    for (text, message) in [
        (
            "\ntll = '5s'",
            ["leaselock.toml:2: there is no key \"tll\"", "keys are store, store-options"],
        ),
        ("store_options = {}", [":1: there is no key", "keys are store, store-options"]),
        ("kill_grace = '1s'", [":1: there is no key", "keys are store, store-options"]),
        ("zzz = 1", [":1: there is no key", "keys are store, store-options, no-check, ttl"]),
        ("\n\naws_region = 'r'", [":3: there is no key", "keys are store, store-options"]),
        ("[profiles.ci]", [":1: there is no key", "keys are store, store-options"]),
        ("[profile.ci]\n\nprofile = 1", [":3: there is no key", "keys are store"]),
        ("[profile.ci]\nwiat = '1s'", [":2: there is no key", "keys are store, store-options"]),
        ("ttl = 30", [":1: ttl = \"30\"", "such as 30s"]),
        ("ttl = '30'", [":1: ttl = \"30\"", "such as 30s"]),
        ("ttl = '999ms'", [":1: ttl = \"999ms\"", "1s to 24h"]),
        ("wait = 'soon'", [":1: wait = \"soon\"", "such as 30s"]),
        ("no-check = 'maybe'", [":1: no-check = ", "true or false"]),
        ("store = ''", [":1: store must be", "a URL or an array"]),
        ("store = []", [":1: store must be", "a URL or an array"]),
        ("store = [\n'file:///a',\n1]", [":3: store must be", "a URL"]),
        ("on-lost = 'trem'", [":1: on-lost = \"trem\"", "term, kill, warn"]),
        ("owner = []", [":1: expected", "a quoted string"]),
        ("store-options = 'a=b'", [":1: expected a table", "[store-options]"]),
        ("store-options.a = 1.5", [":1: expected", "a quoted string"]),
        ("profile = 'ci'", [":1: expected a table", "[profile.ci]"]),
        ("profile.ci = 'ci'", [":1: expected a table", "[profile.ci]"]),
        ("ttl = '1s'\nttl = '2s'", [":2: invalid TOML", "duplicate key"]),
        ("a\n", [":1: invalid TOML", "toml.io"]),
    ] {
        home.write(text);
        let store = home.store();
        let output = home.output(&["run", "--store", &store, "etl", "--", "touch", "ran"]);
        assert_code(&output, 78);
        let printed = stderr(&output);
        assert!(message.iter().all(|message| printed.contains(message)), "{text}: {printed}");
    }
    assert!(home.has_no_locks(), "nothing is written to any store");
    assert!(!home.project().join("ran").exists());
}

#[test]
fn file_that_is_too_large_is_78() {
    let home = Home::new();
    home.write(&"# long\n".repeat(10_000));
    let output = home.output(&["ls"]);
    assert_code(&output, 78);
    assert!(stderr(&output).contains("leaselock.toml: it is larger than 64 KiB"));
}

#[test]
fn wrong_variable_is_78_and_named() {
    let home = Home::new();
    for (variable, value, message) in [
        ("LEASELOCK_TTL", "30", "such as 30s"),
        ("LEASELOCK_TTL", "25h", "1s to 24h"),
        ("LEASELOCK_WAIT", "soon", "such as 30s"),
        ("LEASELOCK_ON_LOST", "trem", "term, kill, warn"),
        ("LEASELOCK_NO_CHECK", "maybe", "true or false"),
        ("LEASELOCK_STORE_OPTIONS", "aws_region", "KEY=VALUE"),
    ] {
        let output = finish(home.leaselock(&["ls"]).env(variable, value));
        assert_code(&output, 78);
        let printed = stderr(&output);
        assert!(printed.contains(variable) && printed.contains(message), "{printed}");
        assert!(printed.contains("hint:"), "{printed}");
    }
}

#[test]
fn unknown_profile_is_78_and_the_hint_lists_all_profiles() {
    let home = Home::new();
    let unknown = |arguments: &[&str]| {
        let output = home.output(arguments);
        assert_code(&output, 78);
        stderr(&output)
    };
    let printed = unknown(&["--profile", "ci", "ls"]);
    assert!(printed.contains("leaselock.toml does not exist"), "{printed}");
    assert!(printed.contains("no section [profile.ci]"), "{printed}");
    assert!(printed.contains("hint: for an AWS profile, set AWS_PROFILE"), "{printed}");
    home.write("[profile.ci]\n[profile.laptop]\nttl = '7s'");
    let printed = unknown(&["--profile", "x", "ls"]);
    assert!(printed.contains("leaselock.toml has no section [profile.x]"), "{printed}");
    assert!(printed.contains("choose one of ci, laptop; for an AWS profile"), "{printed}");
    let printed = unknown(&["--profile", "ci", "--config", "", "ls"]);
    assert!(printed.contains("no config file is in use"), "{printed}");
    // The option overrides the environment variable.
    let mut command = home.leaselock(&["--profile", "laptop"]);
    assert_eq!(setting(command.env("LEASELOCK_PROFILE", "x"), "ttl")[0], "7s");
}

#[test]
fn commands_without_settings_ignore_a_wrong_file() {
    let home = Home::new();
    home.write("nonsense");
    assert_code(&home.output(&["ls"]), 78);
    for arguments in [&["man", "run"][..], &["completions", "bash"]] {
        assert_code(&home.output(arguments), 0);
    }
    assert_code(&home.output(&["ls", "--help"]), 0);
}

#[test]
fn error_of_a_store_has_the_source_of_its_url() {
    let home = Home::new();
    let file = home.write("ttl = '5s'\nstore = 's4://b'");
    let output = home.output(&["ls"]);
    assert_code(&output, 64);
    let printed = stderr(&output);
    assert!(printed.contains(&format!("the store is set by {}:2", file.display())), "{printed}");
    let output = home.output(&["ls", "--store", "s4://c"]);
    assert!(!stderr(&output).contains("leaselock.toml"), "{}", stderr(&output));
}

#[test]
fn unknown_store_option_is_quoted_as_it_was_written() {
    let arguments = ["--store", "s3://locks", "--store-option", "AWS_Regoin=r", "ls"];
    let output = Home::new().output(&arguments);
    assert_code(&output, 64);
    assert!(stderr(&output).contains("unknown store option: \"AWS_Regoin\""), "{output:?}");
}

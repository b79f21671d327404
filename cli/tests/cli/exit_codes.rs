//! Tests for the exit codes that the manual documents.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use crate::support::{
    Running, Sandbox, assert_code, boot, finish, report, stderr, under, wait_until,
};

/// Holds `lock` until the test removes the file `held`.
fn holder(sandbox: &Sandbox, lock: &str) -> Running {
    let script = "touch held; while [ -e held ]; do sleep 0.1; done";
    let running = Running::start(&mut sandbox.leaselock(&["run", lock, "--", "sh", "-c", script]));
    wait_until("the holder", || sandbox.file("held").exists());
    running
}

#[test]
fn exit_code_of_cmd_is_returned() {
    let sandbox = Sandbox::new();
    for (script, code) in [("true", 0), ("exit 7", 7), ("kill -9 $$", 137), ("kill -TERM $$", 143)]
    {
        assert_code(&sandbox.output(&["run", "a", "--", "sh", "-c", script]), code);
    }
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn busy_is_75_or_the_configured_code() {
    let sandbox = Sandbox::new();
    let held = holder(&sandbox, "a");
    let busy = sandbox.output(&["run", "-n", "--json", "a", "--", "touch", "ran"]);
    assert_code(&busy, 75);
    assert_eq!(report(&busy)["outcome"], "busy");
    assert!(stderr(&busy).contains("a is held by"), "{}", stderr(&busy));
    assert_code(&sandbox.output(&["run", "-n", "-E", "9", "a", "--", "touch", "ran"]), 9);
    let quiet = sandbox.output(&["run", "-n", "-q", "a", "--", "touch", "ran"]);
    assert_code(&quiet, 75);
    assert_eq!(stderr(&quiet), "");
    let skipped = sandbox.output(&["run", "--skip-if-busy", "--json", "a", "--", "touch", "ran"]);
    assert_code(&skipped, 0);
    assert_eq!(report(&skipped)["outcome"], "skipped");
    let before = boot();
    let late = sandbox.output(&["run", "-w", "400ms", "--json", "a", "--", "touch", "ran"]);
    assert_code(&late, 75);
    assert_eq!(report(&late)["outcome"], "timed_out");
    assert!(boot() - before >= Duration::from_millis(400));
    assert!(!sandbox.file("ran").exists());
    fs::remove_file(sandbox.file("held")).unwrap();
    assert_code(&held.output(), 0);
}

#[test]
fn wait_ends_after_the_release() {
    let sandbox = Sandbox::new();
    let held = holder(&sandbox, "a");
    let starter = ["sh", "-c", "exec \"$@\" 2> message", "sh"];
    let run = ["run", "--json", "a", "--", "true"];
    let waiting = Running::start(&mut under(&sandbox, &starter, &run));
    let message = || fs::read_to_string(sandbox.file("message")).unwrap_or_default();
    wait_until("a word", || message().contains("waiting: a is held by"));
    fs::remove_file(sandbox.file("held")).unwrap();
    assert_code(&waiting.output(), 0);
    let report: serde_json::Value =
        serde_json::from_str(message().lines().last().unwrap()).unwrap();
    assert_eq!(report["outcome"], "completed");
    assert!(report["waited_ms"].as_u64().unwrap() >= 500, "{report}");
    assert_code(&held.output(), 0);
}

#[test]
fn usage_errors_are_64_and_write_nothing() {
    let sandbox = Sandbox::new();
    let long = "x".repeat(600);
    let commands: &[&[&str]] = &[
        &["run", "../a", "--", "true"],
        &["run", "", "--", "true"],
        &["run", "/a", "--", "true"],
        &["run", &long, "--", "true"],
        &["run", "--ttl", "10ms", "a", "--", "true"],
        &["run", "--ttl", "25h", "a", "--", "true"],
        &["run", "--ttl", "30", "a", "--", "true"],
        &["run", "--kill-grace", "11s", "a", "--", "true"],
        &["run", "-n", "-w", "3s", "a", "--", "true"],
        &["run", "a", "true"],
        &["run", "a"],
        &["run", "a", "--"],
        &["run", "-E", "256", "a", "--", "true"],
        &["run", "--shared", "--exclusive", "a", "--", "true"],
        &["run", "--shared", "--limit", "2", "a", "--", "true"],
        &["run", "--exclusive", "--once", "a", "--", "true"],
        &["run", "--once", "--fair", "a", "--", "true"],
        &["run", "--permits", "2", "a", "--", "true"],
        &["run", "--permits", "2", "--shared", "a", "--", "true"],
        &["run", "--permits", "2", "--once", "a", "--", "true"],
        &["run", "--retention", "2s", "--shared", "a", "--", "true"],
        &["run", "--limit", "2", "--permits", "3", "a", "--", "true"],
        &["run", "--limit", "2", "--permits", "0", "a", "--", "true"],
        &["run", "--limit", "0", "a", "--", "true"],
        &["run", "--limit", "70000", "a", "--", "true"],
        &["frobnicate"],
        &["break", "a"],
        &["break", "a", "--expect-token", "three"],
        &["show", "../a"],
        &["ls", "--store-option", "novalue"],
        &["ls", "--store", "nonsense"],
        &["ls", "--store", "ftp://host/x"],
        &["ls", "--store", "s3://bucket/x", "--store-option", "no_such_option=1"],
    ];
    for arguments in commands {
        let output = sandbox.output(arguments);
        assert_eq!(output.status.code(), Some(64), "{arguments:?}: {}", stderr(&output));
        assert!(!output.stderr.is_empty());
    }
    assert_eq!(sandbox.stored(), Vec::<std::path::PathBuf>::new());
}

#[test]
fn unreachable_store_is_69() {
    let sandbox = Sandbox::new();
    let url = "s3://locks/x?aws_endpoint=http://127.0.0.1:1&aws_allow_http=true&aws_region=x\
               &aws_access_key_id=a&aws_secret_access_key=HUSH";
    let arguments = ["run", "-n", "--store", url, "--ttl", "1s", "a", "--", "true"];
    let output = sandbox.output(&arguments);
    assert_code(&output, 69);
    let text = stderr(&output);
    assert!(text.starts_with("leaselock: ") && text.contains("hint: "), "{text}");
    assert!(!text.contains("HUSH"), "{text}");
}

#[test]
fn errors_have_no_secrets() {
    let sandbox = Sandbox::new();
    for url in [
        "s3://bucket/x?aws_secret_access_key=HUSH&no_such_option=1",
        "nonsense://bucket/x?aws_secret_access_key=HUSH",
        "nonsense?aws_secret_access_key=HUSH",
    ] {
        let output = finish(sandbox.leaselock(&["ls", "-vv"]).env("LEASELOCK_STORE", url));
        assert_code(&output, 64);
        assert!(!stderr(&output).contains("HUSH"), "{}", stderr(&output));
        let help = finish(sandbox.leaselock(&["--help"]).env("LEASELOCK_STORE", url));
        assert_code(&help, 0);
        assert!(!String::from_utf8_lossy(&help.stdout).contains("HUSH"));
    }
}

#[test]
fn unreadable_record_is_78_and_unchanged() {
    let sandbox = Sandbox::new();
    let record = sandbox.record("a");
    for (text, advice) in [
        ("not a record", "break --force a`"),
        ("", "break --force a`"),
        ("{\"format\": 99}", "update leaselock"),
    ] {
        record.write(text);
        let output = sandbox.output(&["run", "a", "--", "touch", "ran"]);
        assert_code(&output, 78);
        assert!(stderr(&output).contains(advice), "{}", stderr(&output));
        assert_eq!(record.text(), text);
        assert!(!sandbox.file("ran").exists());
    }
}

#[test]
fn obstacle_in_the_place_of_a_record_is_78() {
    let sandbox = Sandbox::new();
    nix::unistd::mkfifo(&sandbox.directory().join("pipe.lock#"), nix::sys::stat::Mode::S_IRUSR)
        .unwrap();
    fs::write(sandbox.directory().join("file.lock"), "of the time before the first release")
        .unwrap();
    for lock in ["pipe", "file"] {
        let output = sandbox.output(&["run", lock, "--", "touch", "ran"]);
        assert_code(&output, 78);
        let text = stderr(&output);
        assert!(text.contains("is in the way") && text.contains("move that path"), "{text}");
        assert!(!text.contains("waiting"), "{text}");
        assert!(!sandbox.file("ran").exists());
    }
}

#[test]
fn missing_cmd_is_127_and_a_plain_file_126() {
    let sandbox = Sandbox::new();
    let plain = sandbox.file("plain");
    fs::write(&plain, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&plain, fs::Permissions::from_mode(0o644)).unwrap();
    let output = sandbox.output(&["run", "--json", "a", "--", "no-such-command-anywhere"]);
    assert_code(&output, 127);
    assert_eq!(report(&output)["outcome"], "not_started");
    assert_code(&sandbox.output(&["run", "a", "--", "./plain"]), 126);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn man_pages_have_the_exit_codes() {
    let sandbox = Sandbox::new();
    for arguments in [&["man"][..], &["man", "run"]] {
        let output = sandbox.output(arguments);
        assert_code(&output, 0);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        for code in [75, 120, 121, 64, 69, 77, 78, 126] {
            assert!(text.contains(&format!(".TP\n{code}")), "{code} is not in {arguments:?}");
        }
    }
}

#[test]
fn help_and_version_exit_with_0() {
    let sandbox = Sandbox::new();
    for arguments in [&["--version"][..], &["run", "-V"], &["run", "-h"], &["help", "run"]] {
        assert_code(&sandbox.output(arguments), 0);
    }
}

/// The directory may be on a share that isn't mounted, while other hosts take locks in the real
/// one.
#[test]
fn missing_directory_is_78_until_init() {
    let sandbox = Sandbox::new();
    let root = sandbox.file("share/locks");
    let url = format!("file://{}", root.display());
    let run = ["--store", &url, "run", "a", "--", "true"];
    let output = sandbox.output(&run);
    assert_code(&output, 78);
    let printed = stderr(&output);
    assert!(printed.contains("there is no directory") && printed.contains("' init`"), "{printed}");
    assert!(!root.exists());
    assert_code(&sandbox.output(&["--store", &url, "init"]), 0);
    assert_code(&sandbox.output(&run), 0);
    let refused = sandbox.output(&["--store", "s3://bucket", "init"]);
    assert_code(&refused, 64);
}

/// Otherwise, a user who forgot `--once` would run the work every time.
#[test]
fn option_that_needs_another_is_refused_without_it_beside_any_third() {
    let sandbox = Sandbox::new();
    let refuses = |line: String, needed: &str| {
        let output = sandbox.output(&line.split_whitespace().collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(64), "{line}");
        assert!(stderr(&output).contains(needed), "{line}: {}", stderr(&output));
    };
    for third in ["", "--fair", "--shared", "--max-hold 2s"] {
        refuses(format!("run --retention 1h {third} a -- true"), "--once");
        refuses(format!("run --fingerprint f {third} a -- true"), "--once");
        refuses(format!("run --trust-key {third} a -- true"), "--once");
        refuses(format!("run --permits 2 {third} a -- true"), "--limit");
    }
    for third in ["", "--fair", "--shared", "--limit 2"] {
        refuses(format!("hold --retention 1h {third} a"), "--once");
        refuses(format!("hold --fingerprint f {third} a"), "--once");
    }
}

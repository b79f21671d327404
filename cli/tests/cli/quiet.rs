//! Tests that a job that is stopped or loses its lock prints one line even with `-q`, because cron
//! sends mail only if there is output.

use std::fs;
use std::process::Output;
use std::thread;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use leaselock_test_support::timing::{BEYOND_STALL_ARG, SHORT_TTL_ARG};
use nix::sys::signal::{Signal, kill};

use crate::support::{
    KINDS, Running, Sandbox, assert_code, line_of, lives, pid_in, stderr, under, wait_until,
    watchdog_of,
};

const FOREVER: &str = "exec sleep 1000";

/// Starts `script` under the lock `a`, and waits until it's running.
fn start(sandbox: &Sandbox, options: &[&str], script: &str) -> Running {
    let script = format!("echo $$ > pid; {script}");
    let words = [&["-q", "run"], options, &["a", "--", "sh", "-c", &script]];
    let running = Running::start(&mut sandbox.leaselock(&words.concat()));
    line_of(&sandbox.file("pid"));
    running
}

#[track_caller]
fn assert_one_line(output: &Output, cause: &str) {
    let text = stderr(output);
    assert_eq!(text.lines().count(), 1, "{text:?}");
    assert!(text.starts_with("leaselock: a") && text.contains(cause), "{text}");
}

#[test]
fn max_hold_is_named_in_the_line_and_in_the_history() {
    // The reason is recorded only if the release happens between SIGTERM and the end of the hold.
    // The grace period sets the length of that window, so it must outlast a host stall.
    let (limit, grace) = ("12s", "--kill-grace=4s");
    let check = |kind: &[&str]| {
        let sandbox = Sandbox::new();
        let output =
            start(&sandbox, &[kind, &["--max-hold", limit, grace]].concat(), FOREVER).output();
        assert_code(&output, 120);
        assert_one_line(&output, &format!("--max-hold {limit}"));

        let past = &sandbox.show("a")["history"][0];
        assert_eq!(
            past["reason"],
            format!("stopped by --max-hold {limit}, killed by SIGTERM"),
            "{kind:?}"
        );
        assert_eq!(past["ended"], "interrupted");
    };
    let others = [Sandbox::new(), Sandbox::new()];
    thread::scope(|scope| {
        for kind in KINDS {
            scope.spawn(move || check(kind));
        }

        let sandbox = Sandbox::new();
        let mut options = vec!["--max-hold", limit, grace, "--store", &sandbox.url];
        options.extend(others.iter().flat_map(|other| ["--store", &other.url]));
        assert_one_line(&start(&sandbox, &options, FOREVER).output(), "--max-hold");
        let is_named = |store: &&Sandbox| store.show("a").to_string().contains("--max-hold");
        assert!(others.iter().chain([&sandbox]).filter(is_named).count() >= 2);
    });
}

#[test]
fn break_is_named() {
    let sandbox = Sandbox::new();
    let run = start(&sandbox, &["--ttl", SHORT_TTL_ARG], FOREVER);
    assert_code(&sandbox.output(&["break", "a", "--force", "--reason", "stuck"]), 0);

    let output = run.output();
    assert_code(&output, 120);
    assert_one_line(&output, "stuck");
}

#[test]
fn outage_is_named() {
    for pause in ["0s", "1s"] {
        let sandbox = Sandbox::new();
        let run = start(&sandbox, &["--ttl", SHORT_TTL_ARG, "--max-pause", pause], FOREVER);
        let _outage = sandbox.outage();

        let output = run.output();
        assert_code(&output, 120);
        assert_one_line(&output, "Not a directory");
    }
}

#[test]
fn loss_that_only_the_release_finds_is_named() {
    let sandbox = Sandbox::new();
    let run = start(&sandbox, &["--ttl", "1h"], "until [ -e go ]; do sleep 0.1; done");
    sandbox.record("a").remove();
    fs::write(sandbox.file("go"), "").unwrap();

    let output = run.output();
    assert_code(&output, 121);
    assert_one_line(&output, "its record was deleted");
}

#[test]
fn loss_that_stops_nothing_is_named_once() {
    let sandbox = Sandbox::new();
    let script = "until [ -s log ]; do sleep 0.1; done";
    let options = ["--on-lost", "warn", "--max-hold", BEYOND_STALL_ARG];
    let words = [&["-q", "run"][..], &options, &["a", "--", "sh", "-c", script]].concat();

    let mut output =
        Running::logging_to(&mut sandbox.leaselock(&words), &sandbox.file("log")).output();
    output.stderr = fs::read(sandbox.file("log")).unwrap();
    assert_code(&output, 121);
    assert_one_line(&output, "--max-hold");
}

#[test]
fn death_of_the_watchdog_is_named() {
    let sandbox = Sandbox::new();
    let run = start(&sandbox, &[], FOREVER);
    kill(watchdog_of(run.pid()), Signal::SIGKILL).unwrap();

    let output = run.output();
    assert_code(&output, 120);
    assert_one_line(&output, "the watchdog is dead");
}

#[test]
fn watchdog_names_the_death_of_leaselock() {
    let sandbox = Sandbox::new();
    let run = start(&sandbox, &[], FOREVER);
    run.signal(Signal::SIGKILL);
    assert_one_line(&run.output(), "leaselock was killed");
}

#[test]
fn leader_names_each_loss() {
    let sandbox = Sandbox::new();
    let script = "[ -e pid ] && exit; echo $$ > pid; exec sleep 1000";
    let words = ["-q", "elect", "--ttl", SHORT_TTL_ARG, "a", "--", "sh", "-c", script];
    let leader = Running::start(&mut sandbox.leaselock(&words));
    let job = pid_in(&sandbox.file("pid"));
    assert_code(&sandbox.output(&["break", "a", "--force", "--reason", "stuck"]), 0);
    wait_until("the end of the first term", || !lives(job));

    let output = leader.output();
    assert_code(&output, 0);
    assert_one_line(&output, "stuck");
}

#[test]
#[ignore = "needs an emulator"]
fn refused_release_is_named() {
    let job = "echo > ready; until [ -e go ]; do sleep 0.1; done";
    for call in [
        r#""$0" run a -- sh -c "$1""#,
        r#""$0" run --once a -- sh -c "$1; exit 3""#,
        r#""$0" elect a -- sh -c "$1""#,
        r#"echo x | "$0" each --max-failures=1 a -- sh -c "$1; exit 3""#,
        r#"{ until [ -s events ]; do sleep 0.1; done; sh -c "$1"; echo release; } |
            "$0" hold a > events"#,
    ] {
        let sandbox = Sandbox::new();
        let url = Backend::Minio.fresh_url();
        let (proxy, proxied_url) = url.proxied();
        proxy.serve_copies();
        let script = call.replace(r#""$0""#, r#""$0" -q --no-check"#);
        let mut command = under(&sandbox, &["sh", "-c", &script], &[job]);
        command.env("LEASELOCK_STORE", proxied_url).env("LEASELOCK_TTL", "1h");
        let running = Running::start(&mut command);
        line_of(&sandbox.file("ready"));

        proxy.on_all_puts(Fault::Code(403, "AccessDenied"));
        fs::write(sandbox.file("go"), "").unwrap();

        let messages = stderr(&running.output());
        assert!(messages.contains("refused the release"), "{call}: {messages}");
    }
}

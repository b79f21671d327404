//! Tests for `elect`: only one CMD runs at a time, and a leader campaigns again after losing its
//! lease.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Entry;
use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::sys::signal::{Signal, kill};

use crate::support::{
    Running, Sandbox, assert_code, boot, leaselock, lives, pid_in, report, stderr, stdout,
    wait_for, wait_until, watchdog_of,
};

/// A CMD that records its term and pid, then runs forever.
const LEAD: &str = "echo $$ > pid.$LEASELOCK_TERM; echo $LEASELOCK_TERM >> terms
while :; do sleep 0.1; done";

fn elect(sandbox: &Sandbox, options: &[&str], script: &str) -> Running {
    let mut arguments = vec!["elect", "--json"];
    arguments.extend(options);
    arguments.extend(["a", "--", "sh", "-c", script]);
    // Reset the signal handlers: a shell's background job ignores SIGINT, and the CLI would inherit
    // that.
    let mut command = Command::new("env");
    let direct = sandbox.leaselock(&arguments);
    command.arg("--default-signal=INT,QUIT,HUP").arg(direct.get_program()).args(direct.get_args());
    command.env("LEASELOCK_STORE", &sandbox.url).env("TMPDIR", sandbox.files());
    Running::start(command.current_dir(sandbox.files()))
}

/// Waits for the `number`th run of CMD, counting from 0, and returns its term.
#[track_caller]
fn term(sandbox: &Sandbox, number: usize) -> u64 {
    wait_for("a term", || {
        let terms = fs::read_to_string(sandbox.file("terms")).ok()?;
        let (terms, _) = terms.rsplit_once('\n')?;
        terms.lines().nth(number)?.parse().ok()
    })
}

fn leader(sandbox: &Sandbox, term: u64) -> nix::unistd::Pid {
    pid_in(&sandbox.file(&format!("pid.{term}")))
}

#[test]
fn leader_runs_cmd_and_returns_its_exit_code() {
    for (end, code) in [("exit 0", 0), ("exit 7", 7), ("exit 120", 120), ("kill -9 $$", 137)] {
        let sandbox = Sandbox::new();
        let script = format!("echo $LEASELOCK_NAME $LEASELOCK_TERM $LEASELOCK_TOKEN; {end}");
        let output = elect(&sandbox, &["--owner", "worker-7"], &script).output();
        assert_code(&output, code);
        let report = report(&output);
        assert_eq!((&report["outcome"], &report["exit_code"]), (&"completed".into(), &code.into()));
        let token = report["token"].to_string();
        assert_eq!(stdout(&output).trim(), format!("a {token} {token}"));
        let shown = sandbox.show("a");
        assert_eq!(shown["state"], "free");
        assert_eq!(shown["history"][0]["owner"]["label"], "worker-7");
    }
}

#[test]
fn restarted_leader_leaves_the_lock_to_others_after_a_failure() {
    let sandbox = Sandbox::new();
    let started = boot();
    assert_code(&elect(&sandbox, &[], "exit 7").output(), 7);

    assert_code(&elect(&sandbox, &[], "true").output(), 0);

    assert!(boot() - started >= Duration::from_secs(5), "waits for one polling interval");
}

#[test]
fn run_sets_no_term() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["run", "a", "--", "sh", "-c", "echo ${LEASELOCK_TERM-none}"]);
    assert_code(&output, 0);
    assert_eq!(stdout(&output), "none\n");
}

#[test]
fn candidate_takes_over_after_the_leader_is_killed() {
    let sandbox = Sandbox::new();
    let first = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], LEAD);
    let before = term(&sandbox, 0);
    let old = leader(&sandbox, before);
    let second = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], LEAD);
    first.signal(Signal::SIGKILL);
    let after = term(&sandbox, 1);
    assert!(!lives(old), "the first CMD is gone before the second runs");
    assert!(after > before);
    assert!(lives(leader(&sandbox, after)));
    second.signal(Signal::SIGTERM);
    let output = second.output();
    assert_code(&output, 143);
    let report = report(&output);
    assert_eq!((&report["outcome"], &report["token"]), (&"completed".into(), &after.into()));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn broken_leader_stops_cmd_and_campaigns_again() {
    for on_lost in ["term", "kill"] {
        let sandbox = Sandbox::new();
        // CMD ignores SIGTERM, so once the supervisor has died, only the watchdog can end it.
        let deaf = format!("trap '' TERM; {LEAD}");
        let candidate = elect(&sandbox, &["--ttl", SHORT_TTL_ARG, "--on-lost", on_lost], &deaf);
        let first = term(&sandbox, 0);
        let watchdog = watchdog_of(candidate.pid());
        let old = leader(&sandbox, first);
        // Start another holder in between, so that the candidate has to wait.
        let script = "echo > between; while ! [ -e go ]; do sleep 0.1; done";
        let expected = first.to_string();
        let put_out = ["break", "a", "--expect-token", &expected, "--reason", "stuck"];
        assert_code(&sandbox.output(&put_out), 0);
        let other = Running::start(&mut sandbox.leaselock(&["run", "a", "--", "sh", "-c", script]));
        wait_until("the end of the first CMD", || !lives(old));
        // Either the other holder or the re-campaigning candidate may get the lock first.
        let between = || sandbox.file("between").exists();
        wait_until("another leader", || {
            between() || sandbox.show("a")["token"].as_u64().is_some_and(|token| token > first)
        });
        fs::write(sandbox.file("go"), "").unwrap();
        let second = term(&sandbox, 1);
        assert!(second > first);
        assert!(lives(leader(&sandbox, second)));
        // The original watchdog also watches the new CMD.
        assert_eq!(watchdog_of(candidate.pid()), watchdog);
        let new = leader(&sandbox, second);
        candidate.signal(Signal::SIGKILL);
        wait_until("the end of the second CMD", || !lives(new));
        drop(candidate);
        assert_code(&other.output(), 0);
    }
}

#[test]
fn loss_is_reported_and_a_later_exit_code_returned() {
    let sandbox = Sandbox::new();
    let script = "echo $LEASELOCK_TERM >> terms
        [ $(wc -l < terms) = 2 ] && exit 5; while :; do sleep 0.1; done";
    let candidate = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], script);
    let first = term(&sandbox, 0);
    assert_code(&sandbox.output(&["break", "a", "--force", "--reason", "stuck"]), 0);
    let output = candidate.output();
    assert_code(&output, 5);
    let text = stderr(&output);
    assert!(text.contains("stuck") && text.contains("campaigning again"), "{text}");
    let report = report(&output);
    let second = report["token"].as_u64().unwrap();
    assert!(report["outcome"] == "completed" && second > first, "{report}");
    let history = sandbox.show("a")["history"].clone();
    assert_eq!((&history[0]["ended"], &history[1]["ended"]), (&"broken".into(), &"failed".into()));
}

#[test]
fn frozen_leader_is_replaced_and_campaigns_again() {
    let sandbox = Sandbox::new();
    let frozen = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], LEAD);
    let first = term(&sandbox, 0);
    let old = leader(&sandbox, first);
    frozen.signal(Signal::SIGSTOP);
    wait_until("the end of its CMD, by the watchdog", || !lives(old));
    let other = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], LEAD);
    let second = term(&sandbox, 1);
    frozen.signal(Signal::SIGCONT);
    other.signal(Signal::SIGTERM);
    assert_code(&other.output(), 143);
    let third = term(&sandbox, 2);
    assert!(first < second && second < third);
    frozen.signal(Signal::SIGTERM);
    let output = frozen.output();
    assert_code(&output, 143);
    assert_eq!(report(&output)["token"].as_u64(), Some(third));
}

/// Takes over 30 s, because that's how long a single acquisition tolerates an outage.
#[test]
#[ignore = "slow"]
fn campaign_outlasts_a_long_outage() {
    let sandbox = Sandbox::new();
    let leading = elect(&sandbox, &["--ttl", "1h"], LEAD);
    let first = term(&sandbox, 0);
    let log = sandbox.file("log");
    let mut command = sandbox.leaselock(&["elect", "a", "--", "sh", "-c", "echo $LEASELOCK_TERM"]);
    let candidate = Running::logging_to(&mut command, &log);
    let has_logged = |text: &str| fs::read_to_string(&log).unwrap().contains(text);
    wait_until("an answer of the store", || has_logged("is held by"));

    let outage = sandbox.outage();
    wait_until("the warning", || has_logged("still campaigning"));
    drop(outage);
    leading.signal(Signal::SIGTERM);

    let output = candidate.output();
    assert_code(&output, 0);
    assert!(stdout(&output).trim().parse::<u64>().unwrap() > first);
}

#[test]
fn signal_ends_a_campaign() {
    for (signal, code) in [(Signal::SIGINT, 130), (Signal::SIGTERM, 143), (Signal::SIGHUP, 129)] {
        let sandbox = Sandbox::new();
        let leading = elect(&sandbox, &[], LEAD);
        term(&sandbox, 0);
        let waiting = elect(&sandbox, &[], LEAD);
        waiting.listens();
        waiting.signal(signal);
        let output = waiting.output();
        assert_code(&output, code);
        let printed = report(&output);
        assert_eq!((&printed["outcome"], &printed["token"]), (&"interrupted".into(), &().into()));
        assert_eq!(sandbox.state("a"), "held");
        leading.signal(Signal::SIGTERM);
        assert_code(&leading.output(), 143);
        assert_eq!(fs::read_to_string(sandbox.file("terms")).unwrap().lines().count(), 1);
    }
}

#[test]
fn term_prevents_another_campaign() {
    let sandbox = Sandbox::new();
    let deaf = format!("trap '' TERM; {LEAD}");
    let candidate = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], &deaf);
    let child = leader(&sandbox, term(&sandbox, 0));
    candidate.signal(Signal::SIGTERM);
    assert_code(&sandbox.output(&["break", "a", "--force"]), 0);
    let output = candidate.output();
    assert_code(&output, 120);
    assert_eq!(report(&output)["outcome"], "lost");
    assert!(!lives(child));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn dead_watchdog_prevents_another_campaign() {
    let sandbox = Sandbox::new();
    let candidate = elect(&sandbox, &["--ttl", SHORT_TTL_ARG], LEAD);
    let first = term(&sandbox, 0);
    kill(watchdog_of(candidate.pid()), Signal::SIGKILL).unwrap();
    let output = candidate.output();
    assert_code(&output, 120);
    assert!(stderr(&output).contains("not campaigning again"), "{}", stderr(&output));
    let printed = report(&output);
    assert_eq!((&printed["outcome"], &printed["token"]), (&"lost".into(), &first.into()));
    assert_eq!(sandbox.show("a")["token"], first, "there was no second election");
}

#[test]
fn failed_start_ends_the_election() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["elect", "--json", "a", "--", "./no-such-command"]);
    assert_code(&output, 127);
    assert_eq!(report(&output)["outcome"], "not_started");
    assert_eq!(sandbox.state("a"), "free");
    assert_code(&sandbox.output(&["elect", "--kill-grace", "20s", "a", "--", "true"]), 64);
    assert_code(&sandbox.output(&["elect", "a"]), 64);
}

/// A standby may wait for months, and renewing a ticket (a place in the queue) would cost several
/// times as much as polling.
#[test]
fn standby_takes_no_ticket() {
    let sandbox = Sandbox::new();
    let _leader = elect(&sandbox, &["--ttl", "1h"], LEAD);
    term(&sandbox, 0);
    let _standby = elect(&sandbox, &["--ttl", "2s"], LEAD);

    // A waiter sets `wanted_since` after half its TTL. If it were going to take a ticket, it would
    // have done so by then.
    wait_until("wanted_since is set", || sandbox.record("a").text().contains("wanted_since"));

    assert_eq!(sandbox.show("a")["waiters"], serde_json::json!([]));
}

/// `docs/internals/performance.md` counts only polls in the cost of a standby.
#[test]
#[ignore = "slow, and needs an emulator"]
fn standby_only_reads_the_record_and_ever_more_rarely() {
    // Use MinIO: the standby's requests time out after 0.5 s, and ministack can take that long
    // while other tests run store checks on it.
    let url = Backend::Minio.fresh_url();
    let (proxy, proxied_url) = url.proxied();
    let sandbox = Sandbox::new();
    let start = |url: &str, ttl| {
        let arguments = ["elect", "--ttl", ttl, "a", "--", "sh", "-c", LEAD];
        Running::start(leaselock(url, sandbox.files()).args(arguments))
    };
    let _leader = start(url.as_str(), "1h");
    term(&sandbox, 0);

    // With this TTL, a ticket would be renewed about once a second.
    let _standby = start(&proxied_url, "3s");
    let is_write = |entry: &Entry| entry.method == "PUT" && entry.path.ends_with("/a.lock");
    let is_poll = |entry: &Entry| entry.method == "GET" && entry.path.ends_with("/a.lock");
    // On a busy host, the write of `wanted_since` can time out and be retried.
    wait_until("a write of wanted_since, and polls after it", || {
        let log = proxy.log();
        log.iter().any(is_write) && log.iter().rev().take(3).all(is_poll)
    });
    // That write is timed from the standby's start, but the poll interval grows with the time since
    // the first response. If that response was late, polling has only just begun, so give the
    // interval time to grow.
    thread::sleep(Duration::from_millis(1500));
    let began = boot();
    proxy.clear_log();
    wait_until("twenty more requests", || proxy.log().len() >= 20);

    let log = proxy.log();
    // Apart from polling, the standby lists the queue once, for the message that says why it waits.
    let others: Vec<_> = log.iter().filter(|entry| !is_poll(entry)).collect();
    assert!(others.len() <= 1 && others.iter().all(|entry| entry.method == "GET"), "{log:?}");
    // The standby had already polled for at least 1.5 s, and each interval adds at least 3/64 to
    // that time.
    assert!(boot() - began >= Duration::from_millis(1500), "{:?}", boot() - began);
}

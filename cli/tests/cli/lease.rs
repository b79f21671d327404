//! Tests that CMD never outlives the lease.

use std::time::{Duration, UNIX_EPOCH};

use leaselock_test_support::timing::{SHORT_TTL, SHORT_TTL_ARG};
use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};

use crate::support::{
    KINDS, Running, Sandbox, assert_code, boot, heart, is_stopped, last_beat, line_of, lives,
    pid_in, report, stderr, stdout, wait_until, watchdog_of,
};

/// Runs [`heart`] under the lock `a`. Pausing is disabled, so it's terminated when the lease ends.
fn beating(sandbox: &Sandbox, options: &[&str], before: &str) -> Running {
    let script = format!("{before}\n{}", heart());
    let mut arguments = vec!["run", "--json", "--max-pause", "0s"];
    arguments.extend(options);
    arguments.extend(["a", "--", "sh", "-c", &script]);
    let running = Running::start(&mut sandbox.leaselock(&arguments));
    line_of(&sandbox.file("beat"));
    running
}

/// Waits for a renewal, and returns the lease's new deadline on the boot clock.
fn quiet_deadline(sandbox: &Sandbox) -> Duration {
    let current = || sandbox.show("a")["holders"][0].clone();
    let before = current()["renewals"].as_u64();
    wait_until("a renewal", || current()["renewals"].as_u64() > before);

    let holder = current();
    let renewed_at = humantime::parse_rfc3339(holder["renewed_at"].as_str().unwrap()).unwrap();
    let trusted_for = Duration::from_millis(holder["ttl_ms"].as_u64().unwrap()).mul_f64(0.9);
    let now = Duration::from(clock_gettime(ClockId::CLOCK_REALTIME).unwrap());
    boot() + renewed_at.duration_since(UNIX_EPOCH).unwrap() + trusted_for - now
}

/// Acquires the lock as the next holder, and returns when that happened on the boot clock.
fn enter(sandbox: &Sandbox) -> Duration {
    let script = "cut -d' ' -f1 /proc/uptime > entered";
    let output = sandbox.output(&["run", "-q", "-w", "60s", "a", "--", "sh", "-c", script]);
    assert_code(&output, 0);
    Duration::from_secs_f64(line_of(&sandbox.file("entered")).parse().unwrap())
}

#[test]
fn renewal_extends_the_lease() {
    let sandbox = Sandbox::new();
    let longer = SHORT_TTL + Duration::from_secs(1);
    let output = sandbox.output(&[
        "run",
        "--ttl",
        SHORT_TTL_ARG,
        "--json",
        "a",
        "--",
        "sleep",
        &longer.as_secs().to_string(),
    ]);
    assert_code(&output, 0);
    assert!(report(&output)["held_ms"].as_u64().unwrap() >= longer.as_secs() * 1_000);
}

#[test]
fn whole_group_ends_after_the_wrapper_is_killed() {
    let sandbox = Sandbox::new();
    let stubborn = "sh -c 'trap \"\" TERM; while :; do sleep 0.1; done' & echo $! > grandchild";
    let run = beating(&sandbox, &["--ttl", SHORT_TTL_ARG], stubborn);
    let (child, grandchild) = (pid_in(&sandbox.file("pid")), pid_in(&sandbox.file("grandchild")));
    let watchdog = watchdog_of(run.pid());
    let end = quiet_deadline(&sandbox);
    run.signal(Signal::SIGKILL);
    wait_until("the child's end", || !lives(child));
    wait_until("the grandchild's end", || !lives(grandchild));
    assert!(boot() < end, "dead {:?} after the lease's end", boot() - end);
    wait_until("the watchdog's end", || !lives(watchdog));
    drop(run);
    let last = last_beat(&sandbox);
    assert!(enter(&sandbox) > last);
}

#[test]
fn child_that_ignores_term_is_killed_in_time() {
    let sandbox = Sandbox::new();
    let run = beating(&sandbox, &["--ttl", SHORT_TTL_ARG], "trap '' TERM");
    let child = pid_in(&sandbox.file("pid"));
    let end = quiet_deadline(&sandbox);
    run.signal(Signal::SIGKILL);
    wait_until("the child's end", || !lives(child));
    assert!(boot() < end);
}

#[test]
fn cmd_of_a_frozen_wrapper_ends_within_the_lease() {
    let sandbox = Sandbox::new();
    // With this TTL, SIGTERM is sent 3 s before the lease ends, which allows for a host stall.
    let run = beating(&sandbox, &["--ttl", "15s"], "");
    let child = pid_in(&sandbox.file("pid"));
    let end = quiet_deadline(&sandbox);
    run.signal(Signal::SIGSTOP);
    assert!(boot() < end, "this machine is too slow for this test");
    wait_until("the child's end", || !lives(child));
    assert!(boot() < end, "dead {:?} after the lease's end", boot() - end);
    let last = last_beat(&sandbox);
    assert!(enter(&sandbox) > last, "the next holder acquires while the wrapper is frozen");
    run.signal(Signal::SIGCONT);
    let output = run.output();
    assert_code(&output, 120);
    assert_eq!(report(&output)["outcome"], "lost");
    assert!(stderr(&output).contains("leaselock: a: "), "it tells why: {}", stderr(&output));
}

#[test]
fn frozen_cmd_is_killed_before_it_continues() {
    for wrapper_first in [true, false] {
        let sandbox = Sandbox::new();
        let run = beating(&sandbox, &["--ttl", SHORT_TTL_ARG], "");
        let (wrapper, child) = (run.pid(), pid_in(&sandbox.file("pid")));
        let watchdog = watchdog_of(wrapper);
        for pid in [wrapper, watchdog, child] {
            kill(pid, Signal::SIGSTOP).unwrap();
            wait_until("the stop", || pid == child || is_stopped(pid));
        }
        let entered = enter(&sandbox);
        // Read this only after the next holder has run, because a final write may have been in
        // flight.
        let last = last_beat(&sandbox);
        assert!(entered > last);
        assert!(lives(child));
        kill(if wrapper_first { wrapper } else { watchdog }, Signal::SIGCONT).unwrap();
        wait_until("the child's end", || !lives(child));
        assert_eq!(last_beat(&sandbox), last, "CMD was killed before it continued");
        // Resume whichever process is still stopped.
        let _ = kill(watchdog, Signal::SIGCONT);
        run.signal(Signal::SIGCONT);
        assert_code(&run.output(), 120);
    }
}

#[test]
fn broken_lease_stops_the_child() {
    for (script, lost) in [("", "term"), ("trap '' TERM", "term"), ("trap '' TERM", "kill")] {
        let sandbox = Sandbox::new();
        let options = ["--ttl", SHORT_TTL_ARG, "--on-lost", lost];
        let run = beating(&sandbox, &options, script);
        let child = pid_in(&sandbox.file("pid"));
        assert_code(&sandbox.output(&["break", "a", "--force", "--reason", "stuck"]), 0);
        let output = run.output();
        assert_code(&output, 120);
        assert!(!lives(child));
        assert_eq!(report(&output)["outcome"], "lost");
        assert!(stderr(&output).contains("stuck"), "{}", stderr(&output));
    }
}

#[test]
fn waiting_command_starts_only_after_the_broken_one_has_ended() {
    let check = |kind: &[&str]| {
        let sandbox = Sandbox::new();
        let run = |script| {
            let words = [
                &["run", "--ttl", "18s", "--kill-grace", "5s"],
                kind,
                &["a", "--", "sh", "-c", script],
            ];
            Running::start(&mut sandbox.leaselock(&words.concat()))
        };
        let first = run(
            "trap 'sleep 1; touch ended; exit' TERM; echo > began; while :; do sleep 0.1; done",
        );
        line_of(&sandbox.file("began"));
        let broken = sandbox.output(&["break", "a", "--force"]);
        assert_code(&run("test -e ended").output(), 0);
        assert_code(&first.output(), 120);
        assert!(stdout(&broken).contains("must stop"), "{kind:?}: {}", stdout(&broken));
    };
    std::thread::scope(|scope| KINDS.map(|kind| scope.spawn(move || check(kind))).map(drop));
}

#[test]
fn broken_lease_only_warns_with_warn() {
    let sandbox = Sandbox::new();
    let script = heart();
    let run = ["run", "--ttl", SHORT_TTL_ARG, "--on-lost=warn", "a", "--", "sh", "-c", &script];
    let log = sandbox.file("log");
    let run = Running::logging_to(&mut sandbox.leaselock(&run), &log);
    let child = pid_in(&sandbox.file("pid"));
    assert_code(&sandbox.output(&["break", "a", "--force"]), 0);
    wait_until("the warning", || line_of(&log).contains("keeps running"));
    assert!(lives(child));
    run.signal(Signal::SIGTERM);
    assert_code(&run.output(), 121);
}

#[test]
fn late_loss_of_the_lock_is_121() {
    let sandbox = Sandbox::new();
    let leaselock = env!("CARGO_BIN_EXE_leaselock");
    let script = format!("{leaselock} break a --force >/dev/null");
    let output = sandbox.output(&["run", "--json", "a", "--", "sh", "-c", &script]);
    assert_code(&output, 121);
    assert_eq!(report(&output)["outcome"], "overrun");
}

#[test]
fn deleted_record_stops_the_child() {
    let sandbox = Sandbox::new();
    let run = beating(&sandbox, &["--ttl", SHORT_TTL_ARG], "");
    sandbox.record("a").remove();
    assert_code(&run.output(), 120);
}

#[test]
fn frozen_watchdog_does_not_prevent_the_end() {
    let sandbox = Sandbox::new();
    let run = beating(&sandbox, &["--ttl", SHORT_TTL_ARG], "");
    kill(watchdog_of(run.pid()), Signal::SIGSTOP).unwrap();
    run.signal(Signal::SIGTERM);
    assert_code(&run.output(), 143);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn loss_is_reported_with_the_cause_of_failed_renewals() {
    let sandbox = Sandbox::new();
    let run = beating(&sandbox, &["--ttl", SHORT_TTL_ARG], "");
    let _outage = sandbox.outage();
    let output = run.output();
    assert_code(&output, 120);
    let message = stderr(&output);
    for line in ["at risk", "stopping the command"] {
        let line =
            message.lines().find(|it| it.contains(line)).unwrap_or_else(|| panic!("{message}"));
        assert!(line.contains("Not a directory"), "{message}");
    }
}

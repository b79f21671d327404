//! Tests for what blocks a job, and for the checks of named locks and elections.

use std::fs;

use nix::sys::signal::{Signal, kill};
use serde_json::Value;

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, line_of, pid_in, stdout, unfolded, wait_for, wait_until,
};

/// Starts a command that holds a lock until the file `go` exists.
fn hold(sandbox: &Sandbox, owner: &str, what: &[&str]) -> Running {
    let script = format!("echo > {owner}; until [ -e go ]; do sleep 0.1; done");
    let words = [what, &["--owner", owner, "--", "sh", "-c", &script]].concat();
    let running = Running::start(&mut sandbox.leaselock(&words));
    line_of(&sandbox.file(owner));
    running
}

/// Starts the scheduled job `nightly`, which runs a nested command and then goes on forever.
fn start_job(sandbox: &Sandbox, nested: &str) -> Running {
    let script = format!(r#""$0" {nested} & echo $! > nested; wait; echo > after; exec sleep 600"#);
    let job = ["run", "--once-per", "3650d", "--timezone", "UTC", "nightly", "--", "sh", "-c"];
    let mut command = sandbox.leaselock(&job);
    Running::start(command.args([&script, env!("CARGO_BIN_EXE_leaselock")]))
}

fn job(sandbox: &Sandbox) -> Value {
    serde_json::from_slice(&sandbox.output(&["status", "--json"]).stdout).unwrap_or_default()
}

fn waiting_job(sandbox: &Sandbox) -> Value {
    wait_for("the wait", || Some(job(sandbox)).filter(|job| job["waiting_for"][0].is_object()))
}

#[test]
fn job_is_shown_as_waiting_until_it_gets_the_lock() {
    let sandbox = Sandbox::new();
    let holder = hold(&sandbox, "hang.py", &["run", "tables/orders"]);
    // With this TTL, the waiter takes no ticket during the test.
    let _job =
        start_job(&sandbox, "run --ttl 1h tables/orders -- sh -c 'echo >in; exec sleep 600'");

    let waiting = waiting_job(&sandbox);
    Schema::read().check("verdict", &waiting);
    assert_eq!((&waiting["health"], &waiting["ok"]), (&"running".into(), &true.into()));
    let wait = &waiting["waiting_for"][0];
    assert_eq!(wait["name"], "tables/orders");
    assert_eq!(wait["holders"][0]["owner"]["pid"], holder.pid().as_raw());
    let output = sandbox.output(&["status"]);
    assert_code(&output, 0);
    let table = unfolded(&output);
    for part in ["nightly  waiting", "tables/orders", "hang.py"] {
        assert!(table.contains(part), "{table}");
    }
    assert!(!stdout(&sandbox.output(&["ls", "--all"])).contains("=waiting"));

    fs::write(sandbox.file("go"), "").unwrap();
    line_of(&sandbox.file("in"));
    assert_eq!(job(&sandbox)["waiting_for"], Value::Array(Vec::new()));
}

#[test]
fn ls_names_the_job_of_a_waiter_and_an_interrupted_wait_is_gone() {
    let sandbox = Sandbox::new();
    let _holder = hold(&sandbox, "ana", &["run", "--fair", "orders"]);
    let _job = start_job(&sandbox, "run --fair orders -- true");
    waiting_job(&sandbox);
    let other = ["run", "--fair", "orders", "--", "true"];
    let _other = Running::start(&mut sandbox.leaselock(&other));
    sandbox.wait_for_waiters("orders", 2);

    let table = unfolded(&sandbox.output(&["ls", "--waiters"]));
    assert_eq!(table.matches("nightly").count(), 1, "{table}");
    let lock = sandbox.output(&["ls", "--waiters", "--json"]);
    let lock: Value = serde_json::from_slice(&lock.stdout).unwrap();
    Schema::read().check("lock", &lock);
    assert_eq!(lock["jobs"][lock["waiters"][0]["id"].as_str().unwrap()], "nightly");

    kill(pid_in(&sandbox.file("nested")), Signal::SIGTERM).unwrap();
    line_of(&sandbox.file("after"));
    assert_eq!(job(&sandbox)["waiting_for"], Value::Array(Vec::new()));
}

#[test]
fn watchdog_ends_the_wait_of_a_killed_command() {
    let sandbox = Sandbox::new();
    let _holder = hold(&sandbox, "ana", &["run", "orders"]);
    let _job = start_job(&sandbox, "run orders -- true");
    waiting_job(&sandbox);

    kill(pid_in(&sandbox.file("nested")), Signal::SIGKILL).unwrap();

    // A lease that merely expired would leave the record `expired` instead.
    wait_until("the withdrawal", || sandbox.state("=jobs/nightly/=waiting/0") == "free");
    assert_eq!(job(&sandbox)["waiting_for"], Value::Array(Vec::new()));
}

/// Runs a check in all three formats, and returns its gauges.
#[track_caller]
fn assert_health(sandbox: &Sandbox, check: &[&str], health: &str, code: i32) -> String {
    let run = |option| sandbox.output(&[&["status", option], check].concat());
    let (table, json, gauges) = (run("-q"), run("--json"), run("--prometheus"));

    assert_code(&table, code);
    assert_eq!(stdout(&table).contains(health), code != 0, "{}", stdout(&table));
    assert_eq!(stdout(&table).is_empty(), code == 0);
    assert_code(&json, code);
    let line: Value = serde_json::from_slice(&json.stdout).unwrap();
    Schema::read().check("lock verdict", &line);
    assert_eq!(line["health"], health);
    assert_code(&gauges, 0);
    assert!(!stdout(&gauges).contains("leaselock_check_jobs"));
    stdout(&gauges)
}

fn gauge(gauges: &str, name: &str) -> Option<f64> {
    let line =
        gauges.lines().find(|line| line.starts_with(&format!("leaselock_check_{name}{{")))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn lock_that_is_held_too_long_needs_attention_until_it_is_released() {
    let sandbox = Sandbox::new();
    let (long, short) = (["--held-at-most", "day=7=2h"], ["--held-at-most", "day=7=1ms"]);
    assert_eq!(gauge(&assert_health(&sandbox, &long, "absent", 1), "held_seconds"), None);

    let holder = hold(&sandbox, "ana", &["run", "day=7"]);
    let gauges = assert_health(&sandbox, &long, "held", 0);
    assert_eq!(gauge(&gauges, "held_at_most_seconds"), Some(7200.0));
    wait_until("a millisecond", || {
        !sandbox.output(&["status", short[0], short[1]]).status.success()
    });
    assert!(gauge(&assert_health(&sandbox, &short, "overdue", 1), "held_seconds") > Some(0.001));
    assert_health(&sandbox, &[short, long].concat(), "overdue", 1);
    // The node exporter would drop one of two series with the same labels.
    let series = |limit: [&str; 2]| {
        let text = stdout(&sandbox.output(&["status", "--prometheus", limit[0], limit[1]]));
        text.lines().last().unwrap().rsplit_once(' ').unwrap().0.to_owned()
    };
    assert_ne!(series(short), series(long));

    fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&holder.output(), 0);
    assert_eq!(gauge(&assert_health(&sandbox, &short, "free", 0), "held_seconds"), Some(0.0));
    for mistake in ["2h", "a", "a=", "=2h", "a=0s"] {
        assert_code(&sandbox.output(&["status", "--held-at-most", mistake]), 64);
    }
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn age_of_a_hold_does_not_depend_on_the_clock_of_its_holder() {
    let sandbox = Sandbox::new();
    for (lock, clock) in [("ahead", "7200000 0"), ("behind", "-7200000 0")] {
        let mut acquire = sandbox.leaselock(&["acquire", "--ttl", "1h", lock]);
        assert_code(&Running::start(acquire.env("LEASELOCK_TEST_CLOCK", clock)).output(), 0);
    }

    assert_health(&sandbox, &["--held-at-most", "behind=1h"], "held", 0);
    let check = ["status", "--held-at-most", "ahead=1ms"];
    wait_until("a millisecond", || stdout(&sandbox.output(&check)).contains("overdue"));
}

#[test]
fn election_needs_attention_without_a_leader() {
    let sandbox = Sandbox::new();
    let check = ["--has-leader", "svc"];
    let leader = hold(&sandbox, "ana", &["elect", "svc"]);
    assert_eq!(gauge(&assert_health(&sandbox, &check, "held", 0), "has_leader"), Some(1.0));

    leader.signal(Signal::SIGTERM);
    leader.output();
    assert_eq!(gauge(&assert_health(&sandbox, &check, "leaderless", 1), "has_leader"), Some(0.0));
}

#[test]
fn show_gives_the_time_left_for_every_holder_of_a_full_semaphore() {
    let sandbox = Sandbox::new();
    let owners = ["a", "b", "c", "d", "e", "f"];
    let _holders = owners.map(|owner| hold(&sandbox, owner, &["run", "--limit", "6", "api"]));

    let shown = stdout(&sandbox.output(&["show", "api"]));

    assert!(shown.contains("\n  ticket "), "{shown}");
    assert_eq!(shown.matches("\n  left ").count(), owners.len(), "{shown}");
    for holder in sandbox.show("api")["holders"].as_array().unwrap() {
        assert!((1..=30_000).contains(&holder["remaining_ms"].as_u64().unwrap()), "{holder}");
    }
}

#[test]
fn broken_holder_is_shown_until_it_stops() {
    let sandbox = Sandbox::new();
    // With this TTL, the holder doesn't learn of the break during the test.
    let job = ["run", "--ttl", "1h", "--once-per", "3650d", "--timezone", "UTC", "nightly"];
    let _job = hold(&sandbox, "job", &job);
    assert_code(&sandbox.output(&["acquire", "--ttl", "1h", "orders"]), 0);
    let broken_rows = || {
        let output = sandbox.output(&["status", "", "--held-at-most", "orders=1h", "--json"]);
        let rows = stdout(&output);
        let rows = rows.lines().map(|row| serde_json::from_str::<Value>(row).unwrap());
        rows.filter(|row| row["why"].as_str().unwrap().contains("broken")).count()
    };
    assert_eq!(broken_rows(), 0);

    for name in ["nightly", "orders"] {
        assert_code(&sandbox.output(&["break", "--force", name]), 0);
    }
    assert_eq!(broken_rows(), 2);
}

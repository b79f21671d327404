//! `--metrics`. `tests/interop/metrics.py` gives the file to Prometheus.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};

use nix::sys::signal::Signal;
use rustix::fs::{FlockOperation, flock};

use crate::support::{
    KINDS, Running, Sandbox, assert_code, finish, line_of, report, stderr, under, wait_until,
};

const RUN: [&str; 3] = ["run", "--metrics", "m.prom"];

fn start(sandbox: &Sandbox, options: &[&str], script: &str) -> Running {
    let mut command = sandbox.leaselock(&RUN);
    command.env("PROGRAM", env!("CARGO_BIN_EXE_leaselock"));
    Running::start(command.args(options).args(["--", "sh", "-c", script]))
}

#[track_caller]
fn counter(sandbox: &Sandbox, name: &str, lock: &str) -> f64 {
    let text = line_of(&sandbox.file("m.prom"));
    let series = format!("leaselock_command_{name}_total{{lock=\"{lock}\"}} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&series));
    value.unwrap_or_else(|| panic!("no {series}in {text}")).parse().unwrap()
}

#[test]
fn runs_and_locks_share_one_file() {
    let sandbox = Sandbox::new();
    let runs = ["a", "b", "c", "d"].repeat(3).into_iter();
    let runs: Vec<_> = runs.map(|lock| start(&sandbox, &[lock], "sleep 0.1; exit 120")).collect();
    runs.into_iter().for_each(|run| assert_code(&run.output(), 120));
    for lock in ["a", "b", "c", "d"] {
        let of = |name| counter(&sandbox, name, lock);
        assert_eq!(["acquired", "busy", "lost", "errors"].map(of), [3.0, 0.0, 0.0, 0.0]);
        assert!(of("hold_seconds") >= 0.3 && of("wait_seconds") > 0.0);
    }
    let requests = r#"leaselock_store_requests_total{lock="a",kind="update",outcome="ok"} "#;
    assert!(line_of(&sandbox.file("m.prom")).contains(requests));
}

#[test]
fn each_kind_of_lock_counts_once() {
    for kind in KINDS {
        let sandbox = Sandbox::new();
        assert_code(&start(&sandbox, &[kind, &["a"]].concat(), "true").output(), 0);
        let lock = if kind == ["b"] { "a, b" } else { "a" };
        assert_eq!(["acquired", "lost"].map(|name| counter(&sandbox, name, lock)), [1.0, 0.0]);
    }
}

#[test]
fn losses_busy_locks_and_errors_are_counted() {
    let sandbox = Sandbox::new();
    let broken = start(&sandbox, &["--ttl", "1h", "a"], "\"$PROGRAM\" break --force --now a");
    assert_code(&broken.output(), 121);
    let mut acquire = sandbox.leaselock(&["acquire", "--ttl", "1h", "a"]);
    assert_code(&finish(acquire.env("LEASELOCK_METRICS", "m.prom")), 0);
    assert_code(&start(&sandbox, &["-n", "a"], "true").output(), 75);
    assert_code(&start(&sandbox, &["--shared", "a"], "true").output(), 64);
    let counts = ["acquired", "busy", "lost", "errors"].map(|name| counter(&sandbox, name, "a"));
    assert_eq!(counts, [2.0, 1.0, 1.0, 1.0]);
}

#[test]
fn watchdog_counts_a_crash() {
    let sandbox = Sandbox::new();
    let run = start(&sandbox, &["a"], "echo >started; exec sleep 1000");
    line_of(&sandbox.file("started"));
    run.signal(Signal::SIGKILL);
    wait_until("the count", || counter(&sandbox, "lost", "a") == 1.0);
}

#[test]
fn update_replaces_the_file_with_one_that_the_exporter_can_read() {
    let sandbox = Sandbox::new();
    let old = File::create(sandbox.file("m.prom")).unwrap();
    let mut run = under(&sandbox, &["sh", "-c", "umask 077; exec \"$@\"", "sh"], &RUN);
    assert_code(&finish(run.args(["a", "--", "true"])), 0);
    assert_eq!(old.metadata().unwrap().len(), 0);
    assert_eq!(fs::metadata(sandbox.file("m.prom")).unwrap().permissions().mode() & 0o777, 0o644);
}

#[test]
fn unusable_file_stays_as_it_is_and_stops_no_job() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.file("foreign"), "backups_total 1\n").unwrap();
    symlink("target", sandbox.file("link")).unwrap();
    fs::create_dir(sandbox.file("locked")).unwrap();
    let locked = File::open(sandbox.file("locked")).unwrap();
    flock(&locked, FlockOperation::LockExclusive).unwrap();
    for file in ["missing/m.prom", "foreign", "link", "locked/m.prom"] {
        let output = sandbox.output(&["run", "--json", "--metrics", file, "a", "--", "true"]);
        assert_code(&output, 0);
        assert_eq!(report(&output)["outcome"], "completed");
        assert_eq!(stderr(&output).matches("cannot write metrics").count(), 1, "{file}");
    }
    assert_eq!(line_of(&sandbox.file("foreign")), "backups_total 1");
    assert!(sandbox.file("link").is_symlink() && !sandbox.file("target").exists());
}

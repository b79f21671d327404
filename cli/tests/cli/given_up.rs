//! Tests that a key or item whose command left work in its session is given up, not repeated.

use std::fs;
use std::process::Output;

use nix::sys::signal::Signal;

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, finish, lives, pid_in, report, stderr, stdout, wait_for,
    wait_until,
};

/// Exits with 0 before its background work.
const LEAVES_WORK: &str = "echo $$ >> runs; tail -f /dev/null >/dev/null 2>&1 &";
const FINISHES: &str = "echo $$ >> runs";

/// Runs `script` under `call`, with the single item `x` on stdin.
fn run(sandbox: &Sandbox, call: &str, script: &str) -> Output {
    fs::write(sandbox.file("items"), "x\n").unwrap();
    let mut command = sandbox.leaselock(&call.split(' ').collect::<Vec<_>>());
    command.args(["--kill-grace=10ms", "a", "--", "sh", "-c", script]);
    finish(command.stdin(fs::File::open(sandbox.file("items")).unwrap()))
}

fn runs(sandbox: &Sandbox) -> usize {
    fs::read_to_string(sandbox.file("runs")).unwrap().lines().count()
}

/// Returns the option that the last hint in `output` recommends.
fn hinted_limit(output: &Output) -> String {
    let text = stderr(output);
    let (_, limit) = text.rsplit_once("--max-attempts ").expect(&text);
    format!("--max-attempts={}", limit.lines().next().unwrap())
}

#[test]
fn work_is_not_repeated_until_forget_or_the_hinted_limit() {
    for (call, key, first_code) in [
        ("run --once", "a", 122),
        ("run --once-per=3650d --timezone=UTC", "a", 122),
        ("each", "a/x", 123),
        ("each --jobs=2", "a/x", 123),
    ] {
        let sandbox = Sandbox::new();
        assert_code(&run(&sandbox, call, LEAVES_WORK), first_code);
        let record = sandbox.record(key).text();

        let refused = run(&sandbox, call, FINISHES);
        assert_code(&refused, 123);
        assert_eq!((runs(&sandbox), sandbox.record(key).text()), (1, record), "{call}");

        let with_limit = format!("{call} {}", hinted_limit(&refused));
        assert_code(&run(&sandbox, &with_limit, LEAVES_WORK), first_code);
        assert_code(&run(&sandbox, call, FINISHES), 123);
        assert_eq!(runs(&sandbox), 2, "{call}");

        assert_code(&sandbox.output(&["forget", "--force", key]), 0);
        assert_code(&run(&sandbox, call, FINISHES), 0);
        assert_eq!(runs(&sandbox), 3, "{call}");
    }
}

#[test]
fn work_runs_again_in_the_next_period_or_after_the_retention() {
    for call in
        ["run --once-per=2s --timezone=UTC", "run --once --retention=1s", "each --retention=1s"]
    {
        let sandbox = Sandbox::new();
        // A busy host may start the call too late for its period.
        wait_until("the first run", || run(&sandbox, call, LEAVES_WORK).status.code() != Some(75));
        assert_eq!(runs(&sandbox), 1, "{call}");

        wait_for("the next run", || run(&sandbox, call, FINISHES).status.success().then_some(()));

        assert_eq!(runs(&sandbox), 2, "{call}");
    }
}

#[test]
fn batch_reports_a_given_up_item_and_leaves_it_out_of_a_dry_run() {
    let sandbox = Sandbox::new();

    let output = run(&sandbox, "each --json", LEAVES_WORK);

    let failure = &report(&output)["failures"][0];
    Schema::read().check("failure", failure);
    assert_eq!((&failure["permanent"], &failure["attempts"]), (&true.into(), &1.into()));
    assert_eq!(hinted_limit(&output), "--max-attempts=2");
    assert_eq!(stdout(&run(&sandbox, "each --dry-run", FINISHES)), "");
    assert_ne!(stdout(&run(&sandbox, "each --dry-run --max-attempts=2", FINISHES)), "");
}

#[test]
fn plain_lock_and_failure_that_leave_work_run_again() {
    for (call, end, code) in [("run", "", 122), ("run --once", "exit 3", 3)] {
        let sandbox = Sandbox::new();
        assert_code(&run(&sandbox, call, &format!("{LEAVES_WORK} {end}")), code);

        assert_code(&run(&sandbox, "run --once", FINISHES), 0);

        assert_eq!(runs(&sandbox), 2, "{call}");
    }
}

#[test]
fn work_that_a_signal_or_max_hold_has_cut_short_runs_again() {
    let sandbox = Sandbox::new();
    let script = format!("trap 'exit 0' TERM; {LEAVES_WORK} echo $! > work; wait");
    let call = ["run", "--once", "--kill-grace=10ms", "a", "--", "sh", "-c", &script];
    let running = Running::start(&mut sandbox.leaselock(&call));
    let work = pid_in(&sandbox.file("work"));
    running.signal(Signal::SIGTERM);
    assert_code(&running.output(), 122);
    assert!(!lives(work));

    assert_code(&run(&sandbox, "run --once --max-hold=1s", &script), 120);

    assert_code(&run(&sandbox, "run --once", FINISHES), 0);
}

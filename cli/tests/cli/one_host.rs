//! Tests that the record names the right holder after several runs on one host have waited for each
//! other.

use std::fs;

use serde_json::Value;

use crate::support::{Running, Sandbox, assert_code, line_of, wait_until};

/// Starts a run that writes its token to the file `name`, and runs until the file `name.done`
/// exists.
fn start(sandbox: &Sandbox, name: &str) -> Running {
    let work = "echo $LEASELOCK_TOKEN > $0; until [ -e $0.done ]; do sleep 0.1; done";
    let options = ["run", "--no-check", "--ttl", "1h", "--owner", "job"];
    let mut command = sandbox.leaselock(&options);
    command.args(["x", "--", "sh", "-c", work, name]);
    Running::logging_to(&mut command, &sandbox.file(&format!("{name}.log")))
}

fn end(sandbox: &Sandbox, name: &str, run: Running) {
    fs::write(sandbox.file(&format!("{name}.done")), "").unwrap();
    assert_code(&run.output(), 0);
}

fn holder(sandbox: &Sandbox) -> Value {
    sandbox.show("x")["holders"][0].clone()
}

/// Passes the lock through three runs in turn, and returns the third once it holds the lock.
fn third_run(sandbox: &Sandbox) -> Running {
    let first = start(sandbox, "first");
    line_of(&sandbox.file("first"));
    let second = start(sandbox, "second");
    wait_until_it_waits(sandbox, "second");
    end(sandbox, "first", first);
    line_of(&sandbox.file("second"));
    let third = start(sandbox, "third");
    wait_until_it_waits(sandbox, "third");
    end(sandbox, "second", second);
    line_of(&sandbox.file("third"));
    third
}

fn wait_until_it_waits(sandbox: &Sandbox, name: &str) {
    let log = sandbox.file(&format!("{name}.log"));
    wait_until("the run waits", || fs::read_to_string(&log).unwrap().contains("waiting: "));
}

#[test]
fn the_record_names_the_run_that_holds_the_lock() {
    let sandbox = Sandbox::new();
    let run = third_run(&sandbox);
    let token = line_of(&sandbox.file("third"));
    assert_eq!(holder(&sandbox)["owner"]["pid"], run.pid().as_raw());
    assert_eq!(holder(&sandbox)["token"].to_string(), token);

    run.kill_with_watchdog();
    assert_code(&sandbox.output(&["break", "--now", "--expect-token", &token, "x"]), 0);
    assert_eq!(sandbox.state("x"), "free");
}

#[test]
fn dead_if_frees_the_lock_of_a_run_that_has_waited() {
    let sandbox = Sandbox::new();
    third_run(&sandbox).kill_with_watchdog();
    assert_code(&sandbox.output(&["run", "-n", "--dead-if", "echo gone", "x", "--", "true"]), 0);
}

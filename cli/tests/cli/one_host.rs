//! Several runs on one host: whom the record names, and that waiters can be woken.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::process::Command;

use serde_json::Value;

use crate::support::{KINDS, Running, Sandbox, assert_code, line_of, wait_for};

/// Starts a run that writes its token into the file `name`, and works until the file `name.done` exists.
fn start(command: &mut Command, name: &str) -> Running {
    let work = "echo $LEASELOCK_TOKEN > $0; until [ -e $0.done ]; do sleep 0.1; done";
    let options = ["run", "--no-check", "--ttl", "1h", "--owner", "job"];
    Running::start(command.args(options).args(["x", "--", "sh", "-c", work, name]))
}

fn end(sandbox: &Sandbox, name: &str, run: Running) {
    fs::write(sandbox.file(&format!("{name}.done")), "").unwrap();
    assert_code(&run.output(), 0);
}

fn holder(sandbox: &Sandbox) -> Value {
    sandbox.show("x")["holders"][0].clone()
}

/// Lets three runs take turns, and returns the third one once it has the lock.
fn third_run(sandbox: &Sandbox) -> Running {
    let start = |name| start(&mut sandbox.leaselock(&[]), name);
    let first = start("first");
    line_of(&sandbox.file("first"));
    let second = start("second");
    wait_until_it_waits(&second);
    end(sandbox, "first", first);
    line_of(&sandbox.file("second"));
    let third = start("third");
    wait_until_it_waits(&third);
    end(sandbox, "second", second);
    line_of(&sandbox.file("third"));
    third
}

/// A run that waits has a kernel lock on its wake-up pipe.
fn wait_until_it_waits(run: &Running) {
    let pid = format!(" {} ", run.pid());
    wait_for("the run waits", || fs::read_to_string("/proc/locks").ok()?.find(&pid));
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

/// `tests/it/primitives/wake_up_pipe.rs` shows that a wake-up pipe wakes its waiters. Some kinds of lock
/// cannot be made to poll rarely enough.
#[test]
fn a_waiter_of_each_kind_listens_on_a_wake_up_pipe() {
    let of_run = KINDS.into_iter().filter(|kind| !kind.contains(&"--shards"));
    for kind in of_run.map(|kind| [&["run"], kind].concat()).chain([vec!["elect"]]) {
        let sandbox = Sandbox::new();
        let arguments =
            [&kind[..], &["x", "--", "sh", "-c", "echo > held; exec sleep 600"]].concat();
        let _holder = Running::start(&mut sandbox.leaselock(&arguments));
        line_of(&sandbox.file("held"));

        let waiter = Running::start(&mut sandbox.leaselock(&arguments));
        wait_until_it_waits(&waiter);
        for entry in fs::read_dir(sandbox.host_folder()).unwrap() {
            assert!(entry.unwrap().file_type().unwrap().is_fifo(), "{kind:?}");
        }
    }
}

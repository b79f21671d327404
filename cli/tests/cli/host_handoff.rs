//! Several runs on one host: whom the record names, without and with the hand-off between
//! processes.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::process::Command;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::test_store::TestStore;
use serde_json::Value;

use crate::support::{
    KINDS, Running, Sandbox, assert_code, finish, leaselock, line_of, stderr, wait_for,
};

const SWITCH: &str = "LEASELOCK_HOST_HANDOFF";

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

/// Waits until the host's folder has `count` queues, in which processes wait for a hand-off.
fn wait_for_lines(sandbox: &Sandbox, count: usize) {
    wait_for("a line for each store", || {
        let entries = fs::read_dir(sandbox.host_folder()).ok()?.flatten();
        // A new line has the id of its process as its extension, until it is complete.
        let is_line =
            |entry: &fs::DirEntry| entry.path().extension().is_some_and(|it| it.len() == 16);
        (entries.filter(is_line).count() == count).then_some(())
    });
}

fn holder(sandbox: &Sandbox) -> Value {
    sandbox.show("x")["holders"][0].clone()
}

/// Lets three runs take turns, and returns the third one once it has the lock.
fn third_run(sandbox: &Sandbox, variables: &[(&str, &str)]) -> Running {
    let start = |name| start(sandbox.leaselock(&[]).envs(variables.iter().copied()), name);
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

/// A run that waits has a kernel lock: on its wake-up pipe, or on a file of its queue.
fn wait_until_it_waits(run: &Running) {
    let pid = format!(" {} ", run.pid());
    wait_for("the run waits", || fs::read_to_string("/proc/locks").ok()?.find(&pid));
}

#[test]
fn by_default_the_record_names_the_run_that_holds_the_lock() {
    let sandbox = Sandbox::new();
    let run = third_run(&sandbox, &[]);
    let token = line_of(&sandbox.file("third"));
    assert_eq!(holder(&sandbox)["owner"]["pid"], run.pid().as_raw());
    assert_eq!(holder(&sandbox)["token"].to_string(), token);

    run.kill_with_watchdog();
    assert_code(&sandbox.output(&["break", "--now", "--expect-token", &token, "x"]), 0);
    assert_eq!(sandbox.state("x"), "free");
}

#[test]
fn by_default_dead_if_frees_the_lock_of_a_run_that_has_waited() {
    let sandbox = Sandbox::new();
    third_run(&sandbox, &[]).kill_with_watchdog();
    assert_code(&sandbox.output(&["run", "-n", "--dead-if", "echo gone", "x", "--", "true"]), 0);
}

#[test]
fn lease_that_processes_may_hand_off_is_not_freed_for_the_death_of_one() {
    let sandbox = Sandbox::new();
    let run = third_run(&sandbox, &[(SWITCH, "true")]);
    let token = line_of(&sandbox.file("third"));
    assert_eq!(holder(&sandbox)["owner"]["pid"], Value::Null);

    let refused = sandbox.output(&["break", "--now", "--expect-token", &token, "x"]);
    assert!(!refused.status.success() && stderr(&refused).contains("handed off"), "{refused:?}");
    assert_code(&sandbox.output(&["run", "-n", "--dead-if", "echo gone", "x", "--", "true"]), 75);
    end(&sandbox, "third", run);
}

/// `tests/it/wake_up_pipe.rs` shows that a wake-up pipe wakes its waiters. Some kinds of lock
/// cannot be made to poll rarely enough.
#[test]
fn by_default_a_waiter_of_each_kind_listens_on_a_wake_up_pipe() {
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

#[test]
fn switch_with_an_unknown_value_is_refused() {
    let sandbox = Sandbox::new();
    let output = finish(sandbox.leaselock(&["run", "x", "--", "true"]).env(SWITCH, "maybe"));
    assert!(!output.status.success() && stderr(&output).contains(SWITCH), "{output:?}");
}

/// Two servers have a bucket of one name, and a variable chooses the server. The second bucket is a copy of the first.
#[test]
fn lease_is_not_handed_to_a_run_on_a_copy_of_the_store() {
    let Some(original) = TestStore::on(Backend::Minio) else { return };
    let Some(copy) = TestStore::on(Backend::Ministack) else { return };
    let sandbox = Sandbox::new();
    let (url, _) = original.url().unwrap().as_str().split_once('?').unwrap();
    let on = |server: &TestStore| {
        let mut command = leaselock(url, sandbox.files());
        let (_, options) = server.url().unwrap().as_str().split_once('?').unwrap();
        for (name, value) in url::form_urlencoded::parse(options.as_bytes()) {
            command.env(name.to_uppercase(), &*value);
        }
        command.env(SWITCH, "true");
        command
    };

    let holder = start(&mut on(&original), "holder");
    line_of(&sandbox.file("holder"));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        original.copy_to(&copy, "x.lock").await;
    });

    let next = start(&mut on(&original), "next");
    wait_for_lines(&sandbox, 1);
    let _stranger = start(&mut on(&copy), "stranger");
    wait_for_lines(&sandbox, 2);

    end(&sandbox, "holder", holder);
    end(&sandbox, "next", next);
    assert!(!sandbox.file("stranger").exists(), "the lock of its own store is still held");
}

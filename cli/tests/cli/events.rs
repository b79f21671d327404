//! Tests what `-v` logs about a lock.

use std::fs;

use nix::sys::signal::Signal;

use crate::support::{Running, Sandbox, assert_code, stderr, wait_until};

/// Returns each lock event in `log` as `EVENT lock=NAME`.
fn events(log: &str) -> Vec<String> {
    let event = |line: &str| {
        let (name, rest) = line.split_once("leaselock::events::")?.1.split_once(':')?;
        Some(format!("{name} {}", rest.split(' ').find(|word| word.starts_with("lock="))?))
    };
    log.lines().filter_map(event).collect()
}

#[test]
fn waiter_with_a_ticket_logs_no_acquisition_until_it_has_the_lock() {
    let sandbox = Sandbox::new();
    let holder = Running::start(&mut sandbox.leaselock(&["run", "a", "--", "sleep", "600"]));
    wait_until("the lock is held", || sandbox.state("a") == "held");
    let path = sandbox.file("log");
    let mut waiter = sandbox.leaselock(&["-v", "run", "--fair", "a", "--", "true"]);
    let waiter = Running::logging_to(&mut waiter, &path);
    let log = || fs::read_to_string(&path).unwrap();

    sandbox.wait_for_waiters("a", 1);
    wait_until("the wait is logged", || !events(&log()).is_empty());
    assert!(!log().contains("acquired"), "{}", log());

    holder.signal(Signal::SIGTERM);
    holder.output();
    assert_code(&waiter.output(), 0);
    assert_eq!(events(&log()), ["waiting lock=a", "acquired lock=a", "released lock=a"]);
}

#[test]
fn batch_logs_only_its_items() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.file("list"), "x\n").unwrap();
    let mut each = sandbox.leaselock(&["-v", "each", "e", "--", "true"]);

    let output = each.stdin(fs::File::open(sandbox.file("list")).unwrap()).output().unwrap();

    assert_code(&output, 0);
    assert_eq!(events(&stderr(&output)), ["acquired lock=e/x", "released lock=e/x"]);
    assert!(!stderr(&output).contains("=batch"), "{}", stderr(&output));
}

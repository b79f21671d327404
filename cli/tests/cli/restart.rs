//! Tests that after `run` crashes, the next process gets the lock as soon as the work has ended.
//! The TTL is one hour, so no lease expires during a test.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::support::{
    KINDS, Running, Sandbox, assert_code, finish, line_of, lives, pid_in, require, require_root,
    stderr, stdout, under, wait_until, watchdog_of,
};

const WORK: &str = "echo $$ > pid; exec sleep 600";

fn run(sandbox: &Sandbox, options: &[&str], script: &str) -> Command {
    let all = [&["run", "--ttl", "1h"], options, &["a", "--", "sh", "-c", script]].concat();
    sandbox.leaselock(&all)
}

fn start(sandbox: &Sandbox, options: &[&str], script: &str) -> Running {
    let running = Running::start(&mut run(sandbox, options, script));
    pid_in(&sandbox.file("pid"));
    running
}

/// Kills the `leaselock` process, and waits for its watchdog to exit.
fn crash(running: Running) {
    let watchdog = watchdog_of(running.pid());
    drop(running);
    wait_until("the watchdog's end", || !lives(watchdog));
}

#[test]
fn any_host_gets_the_lock_of_a_crashed_run() {
    for options in KINDS {
        let sandbox = Sandbox::new();
        crash(start(&sandbox, options, WORK));
        let tickets = sandbox.stored().into_iter().filter(|key| key.ends_with(".ticket"));
        assert_eq!(tickets.count(), 0, "{options:?}");
        let again = [&["--wait", "20s"], options].concat();
        let output = finish(&mut run(&sandbox, &again, "echo $LEASELOCK_PREVIOUS"));
        assert_code(&output, 0);
        assert_eq!(stdout(&output), "expired\n", "{options:?}");
    }
}

#[test]
fn crash_frees_a_quorum() {
    let members = [Sandbox::new(), Sandbox::new(), Sandbox::new()];
    let stores: Vec<_> = members.iter().flat_map(|member| ["--store", &member.url]).collect();
    crash(start(&members[0], &stores, WORK));
    assert_code(&finish(&mut run(&members[0], &[&stores[..], &["-w", "20s"]].concat(), "")), 0);
}

/// The third run had to wait, so its lease may be that of its queue ticket.
#[test]
fn crash_after_a_wait_frees_the_lock() {
    let sandbox = Sandbox::new();
    let script = "mkdir first || mkdir second || { echo $$ > pid; exec sleep 600; }; sleep 0.2";
    let arguments = ["run", "--ttl", "1h", "a", "--", "sh", "-c", script];
    let start = |arguments: &[&str]| Running::start(&mut sandbox.leaselock(arguments));
    let runs = [(); 3].map(|()| start(&arguments));
    pid_in(&sandbox.file("pid"));
    let waiter = start(&["run", "--ttl", "1h", "a", "--", "true"]);
    drop(runs);
    assert_code(&waiter.output(), 0);
}

#[test]
fn lock_is_busy_until_the_last_process_has_ended() {
    let sandbox = Sandbox::new();
    let daemon = "trap 'echo > asked' TERM; echo $$ > pid; until [ -e done ]; do sleep 0.1; done";
    fs::write(sandbox.file("daemon"), daemon).unwrap();
    let script = "(setsid env -i sh daemon >/dev/null 2>&1 &); exec sleep 600";
    let running = start(&sandbox, &["--kill-grace", "1m"], script);
    running.signal(Signal::SIGKILL);
    line_of(&sandbox.file("asked"));
    assert_code(&finish(&mut run(&sandbox, &["-n"], "")), 75);
    fs::write(sandbox.file("done"), "").unwrap();
    assert_code(&finish(&mut run(&sandbox, &["-w", "20s"], "")), 0);
}

#[test]
fn daemon_that_inherits_nothing_ends_before_the_next_run() {
    check_daemon_of("prlimit --rttime=unlimited env -i sh");
}

/// `su` and `runuser` reset resource limits and environment variables.
#[test]
#[ignore = "needs root"]
fn daemon_of_another_user_ends_before_the_next_run() {
    require_root();
    check_daemon_of("su nobody -s /bin/sh");
    check_daemon_of("/usr/sbin/runuser -u nobody -- sh");
}

/// Checks that a daemon started by `shell` is gone before the next run. The crash happens
/// immediately, so no earlier scan of the tree can have seen the daemon.
fn check_daemon_of(shell: &str) {
    for victim in ["$PPID", "$(ps -o ppid= -p $PPID)"] {
        let sandbox = Sandbox::new();
        let script = format!(
            "{shell} -c 'setsid sleep 60 >/dev/null 2>&1 & echo $!' > pid
                [ $(cat /proc/$PPID/comm) = lease-watchdog ] && kill -9 {victim} || kill -9 $PPID
                exec sleep 60"
        );
        let _crashing = start(&sandbox, &[], &script);
        let next = "! [ -e /proc/$(cat pid) ] && echo $LEASELOCK_PREVIOUS";
        let output = finish(&mut run(&sandbox, &["-w", "20s"], next));
        assert_eq!(stdout(&output), "expired\n", "{shell}, {victim}: {}", stderr(&output));
    }
}

#[test]
fn pkill_finds_only_the_wrapper() {
    let sandbox = Sandbox::new();
    let running = start(&sandbox, &[], WORK);
    for options in [&["leaselock"][..], &["-f", "leaselock"], &["-f", "sleep 600"]] {
        let found = stdout(&finish(Command::new("pgrep").args(options)));
        let finds = |pid: nix::unistd::Pid| found.lines().any(|line| line == pid.to_string());
        assert!(finds(running.pid()) && !finds(watchdog_of(running.pid())), "{options:?}");
    }
}

#[test]
#[ignore = "needs strace"]
fn run_does_not_list_the_processes_of_the_host() {
    require("strace");
    let sandbox = Sandbox::new();
    let strace = ["strace", "-f", "-o", "calls", "-e", "trace=openat"];
    let run = ["run", "a", "--", "sh", "-c", "setsid sleep 1 & sleep 0.3"];
    assert_code(&finish(&mut under(&sandbox, &strace, &run)), 0);
    let calls = fs::read_to_string(sandbox.file("calls")).unwrap();
    assert!(calls.contains("/children\"") && !calls.contains("\"/proc\""), "{calls}");
}

#[test]
fn lock_waits_for_its_lease_without_a_witness() {
    let sandbox = Sandbox::new();
    start(&sandbox, &[], WORK).kill_with_watchdog();
    let cmd = pid_in(&sandbox.file("pid"));
    wait_until("the end of CMD", || !lives(cmd));
    assert_code(&finish(&mut run(&sandbox, &["-n"], "")), 75);
}

#[test]
fn crash_does_not_free_the_lock_of_work_that_goes_on() {
    let sandbox = Sandbox::new();
    let work = "echo $$ > pid; while [ -e pid ]; do sleep 0.1; done";
    crash(start(&sandbox, &["--on-lost", "warn"], work));
    assert_code(&finish(&mut run(&sandbox, &["-n"], "")), 75);
}

//! Tests `leaselock` as a container's first process (pid 1) and as a subreaper. In both roles it
//! adopts orphans.

#![allow(unsafe_code, reason = "only what is to become `leaselock` itself can make it a subreaper")]

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{
    Running, Sandbox, assert_code, children_of, finish, line_of, lives, pid_in, report, stderr,
    under, wait_for, wait_until, watchdog_of,
};

/// Creates twenty orphans that exit immediately, and waits until all of them are reaped.
const ORPHANS: &str = "\
for i in $(seq 20); do sh -c 'sleep 0.01 & echo $! >> orphans'; done
for i in $(seq 1000); do
    [ $i -lt 1000 ] || exit 99
    left=no
    for pid in $(cat orphans); do [ -e /proc/$pid ] && left=yes; done
    [ $left = no ] && exit 5
    sleep 0.02
done";

/// Returns a command prefix that makes `leaselock` the first process of a new PID namespace.
///
/// The host may forbid this, as containers often do. The subreaper tests cover the same code.
pub(crate) fn first_process() -> &'static [&'static str] {
    let ways: [&[&str]; 2] = [
        &["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"],
        &["unshare", "-Ur", "--pid", "--fork", "--mount-proc", "--kill-child"],
    ];
    let found = ways.into_iter().find(|way| {
        let mut command = Command::new(way[0]);
        command.args(&way[1..]).arg("true").stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    });
    found.expect("this test needs a PID namespace, which this host does not allow")
}

/// Makes `command` run as a subreaper.
fn adopting(mut command: Command) -> Command {
    // SAFETY: the closure runs between fork and exec, and makes a single system call, which neither
    // allocates nor takes a lock.
    unsafe { command.pre_exec(|| Ok(prctl::set_child_subreaper(true)?)) };
    command
}

/// Waits for `starter` to spawn `leaselock`, and returns its pid.
fn inside(starter: &Running) -> Pid {
    wait_for("the command", || {
        let found = children_of(starter.pid()).into_iter();
        found.map(|(pid, _)| pid).find(|pid| {
            fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it == "leaselock\n")
        })
    })
}

#[test]
#[ignore = "needs a PID namespace"]
fn first_process_reaps_orphans_and_keeps_the_exit_code() {
    let starter = first_process();
    let sandbox = Sandbox::new();
    let run = ["run", "--json", "a", "--", "sh", "-c", ORPHANS];
    let output = finish(&mut under(&sandbox, starter, &run));
    assert_code(&output, 5);
    assert_eq!(report(&output)["outcome"], "completed");
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn subreaper_reaps_orphans_and_keeps_the_exit_code() {
    let sandbox = Sandbox::new();
    let run = ["run", "--json", "a", "--", "sh", "-c", ORPHANS];
    let output = finish(&mut adopting(sandbox.leaselock(&run)));
    assert_code(&output, 5);
    assert_eq!(report(&output)["outcome"], "completed");
}

#[test]
fn waiting_subreaper_reaps_orphans() {
    let sandbox = Sandbox::new();
    let script = "echo > held; while ! [ -e done ]; do sleep 0.1; done";
    let holder = ["run", "a", "--", "sh", "-c", script];
    let holder = Running::start(&mut sandbox.leaselock(&holder));
    line_of(&sandbox.file("held"));
    // After `exec`, the shell's children become children of `leaselock`.
    let start = "sleep 0.2 & sleep 0.4 & sleep 0.01 & exec \"$@\"";
    let waiting = ["run", "a", "--", "sh", "-c", "exit 5"];
    let command = under(&sandbox, &["sh", "-c", start, "sh"], &waiting);
    let waiting = Running::start(&mut adopting(command));
    let watchdog = watchdog_of(waiting.pid());
    wait_until("nobody but the watchdog", || children_of(waiting.pid()) == [(watchdog, 'S')]);
    fs::write(sandbox.file("done"), "").unwrap();
    assert_code(&holder.output(), 0);
    assert_code(&waiting.output(), 5);
}

#[test]
fn dead_watchdog_ends_only_the_processes_of_cmd() {
    let sandbox = Sandbox::new();
    let start = "sleep 60 >/dev/null 2>&1 & echo $! > stranger; exec \"$@\"";
    let script = "(setsid sleep 60 & echo $! > daemon); kill -9 $PPID; exec sleep 60";
    let run = ["run", "a", "--", "sh", "-c", script];
    let output = finish(&mut adopting(under(&sandbox, &["sh", "-c", start, "sh"], &run)));
    let [stranger, daemon] = ["stranger", "daemon"].map(|name| pid_in(&sandbox.file(name)));
    assert!(lives(stranger) && !lives(daemon));
    kill(stranger, Signal::SIGKILL).unwrap();
    assert_code(&output, 120);
    assert!(stderr(&output).contains("watchdog"), "{}", stderr(&output));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn subreaper_ends_background_processes() {
    let sandbox = Sandbox::new();
    let script = "(trap '' TERM; while :; do sleep 0.1; done) & echo $! > pid; exit 5";
    let run = ["run", "--kill-grace", "200ms", "a", "--", "sh", "-c", script];
    let output = finish(&mut adopting(sandbox.leaselock(&run)));
    assert_code(&output, 5);
    assert!(!lives(pid_in(&sandbox.file("pid"))));
    assert!(!stderr(&output).contains("cannot stop"), "{}", stderr(&output));
}

#[test]
#[ignore = "needs a PID namespace"]
fn first_process_handles_term_while_it_holds_and_waits() {
    let starter = first_process();
    let sandbox = Sandbox::new();
    let script = "trap 'echo > end; exit 3' TERM; echo > ready; while :; do sleep 0.1; done";
    let holder = ["run", "a", "--", "sh", "-c", script];
    let holder = Running::start(&mut under(&sandbox, starter, &holder));
    line_of(&sandbox.file("ready"));
    let waiting =
        Running::start(&mut under(&sandbox, starter, &["run", "--fair", "a", "--", "true"]));
    sandbox.wait_for_waiters("a", 1);
    kill(inside(&waiting), Signal::SIGTERM).unwrap();
    assert_code(&waiting.output(), 143);
    kill(inside(&holder), Signal::SIGTERM).unwrap();
    assert_code(&holder.output(), 3);
    assert!(sandbox.file("end").exists());
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
#[ignore = "needs a PID namespace"]
fn all_processes_die_with_the_first_process() {
    let starter = first_process();
    let sandbox = Sandbox::new();
    let script = "setsid sh -c 'trap \"\" TERM HUP; echo > ready; while :; do sleep 0.1; done'";
    let run = ["run", "a", "--", "sh", "-c", script];
    let run = Running::start(&mut under(&sandbox, starter, &run));
    line_of(&sandbox.file("ready"));
    let first = inside(&run);
    let children: Vec<_> = children_of(first).into_iter().map(|(pid, _)| pid).collect();
    kill(first, Signal::SIGKILL).unwrap();
    for pid in children {
        wait_until("the end of all", || !lives(pid));
    }
    run.output();
}

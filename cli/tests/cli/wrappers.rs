//! Tests for `leaselock run` under `timeout`, `nohup`, `xargs`, `make`, cron and a service manager,
//! and in unusual environments.

use std::assert_matches;
use std::fs;
use std::process::Output;

use leaselock_test_support::timing::BEYOND_STALL_ARG;
use nix::sys::signal::{Signal, kill};

use crate::support::{
    Running, Sandbox, assert_code, finish, line_of, lives, pid_in, require, stderr, stdout, under,
    wait_until, watchdog_of,
};

/// A CMD that loops forever, with shorter sleeps than in other tests. A trap runs only after the
/// current `sleep`, and some tests need it to run within the one second in which a repeated signal
/// counts as a duplicate.
const ENDLESS: &str = "echo > ready; while :; do sleep 0.02; done";

/// Restores default signal handling and detaches from the terminal. The tests may have been started
/// with signals ignored, or at a terminal.
const USUAL: [&str; 3] = ["setsid", "env", "--default-signal=INT,QUIT,HUP,TERM"];

#[test]
fn timeout_ends_cmd_and_the_lock_is_free() {
    for options in
        [&["timeout", BEYOND_STALL_ARG][..], &["timeout", "--foreground", BEYOND_STALL_ARG]]
    {
        let sandbox = Sandbox::new();
        let script = format!("trap 'echo > end; exit 3' TERM; {ENDLESS}");
        let output = finish(&mut under(
            &sandbox,
            options,
            &["run", "--json", "a", "--", "sh", "-c", &script],
        ));
        assert_code(&output, 124);
        assert!(!stderr(&output).contains("confirm"), "{}", stderr(&output));
        assert_eq!(sandbox.state("a"), "free");
    }
}

/// `timeout` signals its command and then its whole process group, so the signal arrives twice. A
/// service manager or a terminal may do the same.
#[test]
fn two_quick_requests_to_end_count_as_one() {
    let sandbox = Sandbox::new();
    let script = format!(
        "w=$(ps -o ppid= -p $PPID); trap 'kill -STOP $w; kill -TERM $w; exit 3' TERM; echo $$ > pid; {ENDLESS}"
    );
    let run =
        Running::start(&mut under(&sandbox, &USUAL, &["run", "a", "--", "sh", "-c", &script]));
    line_of(&sandbox.file("ready"));
    run.signal(Signal::SIGTERM);
    let child = pid_in(&sandbox.file("pid"));
    wait_until("the child's end", || !lives(child));
    run.signal(Signal::SIGCONT);
    let output = run.output();
    assert_code(&output, 3);
    assert!(!stderr(&output).contains("confirm"), "{}", stderr(&output));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn two_quick_signals_end_a_wait_and_delete_its_ticket() {
    let sandbox = Sandbox::new();
    let held = ["run", "--fair", "a", "--", "sh", "-c", ENDLESS];
    let holder = Running::start(&mut sandbox.leaselock(&held));
    line_of(&sandbox.file("ready"));
    let waiting = ["run", "--fair", "a", "--", "true"];
    let waiting = Running::start(&mut under(&sandbox, &USUAL, &waiting));
    let waiters = || sandbox.show("a")["waiters"].as_array().unwrap().len();
    wait_until("a ticket", || waiters() == 1);
    waiting.signal(Signal::SIGSTOP);
    waiting.signal(Signal::SIGINT);
    waiting.signal(Signal::SIGTERM);
    waiting.signal(Signal::SIGCONT);
    // The exit code comes from whichever signal is handled first.
    let output = waiting.output();
    assert_matches!(output.status.code(), Some(130 | 143), "{}", stderr(&output));
    holder.signal(Signal::SIGTERM);
    holder.output();
    // If the waiter had left its ticket, that would block the lock for three times this timeout.
    assert_code(&sandbox.output(&["run", "-w", "10s", "--fair", "a", "--", "true"]), 0);
}

/// By default, systemd stops a service by sending SIGTERM to all its processes.
#[test]
fn cmd_cleans_up_under_the_lock_after_term_to_all_processes() {
    let sandbox = Sandbox::new();
    let script = format!(
        "sh -c 'echo $$ > grandchild; while :; do sleep 0.1; done' & echo $$ > pid
        trap 'echo > printed; while ! [ -e done ]; do sleep 0.1; done; exit 3' TERM; {ENDLESS}"
    );
    let run =
        Running::start(&mut under(&sandbox, &USUAL, &["run", "a", "--", "sh", "-c", &script]));
    line_of(&sandbox.file("ready"));
    let [child, grandchild] = ["pid", "grandchild"].map(|name| pid_in(&sandbox.file(name)));
    let watchdog = watchdog_of(run.pid());
    for pid in [run.pid(), watchdog, child, grandchild] {
        // A process may already have exited because of the signal to another.
        let _ = kill(pid, Signal::SIGTERM);
    }
    line_of(&sandbox.file("printed"));
    assert_code(&sandbox.output(&["run", "-qn", "a", "--", "true"]), 75);
    assert!(lives(watchdog), "the watchdog must stay until the end");
    fs::write(sandbox.file("done"), "").unwrap();
    assert_code(&run.output(), 3);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn nohup_survives_the_terminal() {
    let sandbox = Sandbox::new();
    let script = "echo > ready; while ! [ -e done ]; do sleep 0.1; done";
    let run = ["run", "a", "--", "sh", "-c", script];
    let run = Running::start(&mut under(&sandbox, &["nohup"], &run));
    line_of(&sandbox.file("ready"));
    run.signal(Signal::SIGHUP);
    // If SIGHUP had reached CMD, CMD would die of that instead of SIGUSR1.
    run.signal(Signal::SIGUSR1);
    let output = run.output();
    assert_code(&output, 128 + Signal::SIGUSR1 as i32);
    assert_eq!(sandbox.state("a"), "free");
}

/// Uses `xargs` to run `script` under `leaselock run OPTIONS a` eight times in parallel.
fn by_xargs(sandbox: &Sandbox, options: &[&str], script: &str) -> Output {
    let mut arguments = vec!["run", "-q"];
    arguments.extend(options);
    arguments.extend(["a", "--", "sh", "-c", script, "sh"]);
    fs::write(sandbox.file("words"), "1 2 3 4 5 6 7 8\n").unwrap();
    let mut command = under(sandbox, &["xargs", "-P8", "-n1"], &arguments);
    finish(command.stdin(fs::File::open(sandbox.file("words")).unwrap()))
}

#[test]
fn xargs_runs_one_cmd_at_a_time() {
    let sandbox = Sandbox::new();
    let script = "mkdir inside || exit 9; sleep 0.02; rmdir inside; echo $1 >> log";
    assert_code(&by_xargs(&sandbox, &[], script), 0);
    let log = fs::read_to_string(sandbox.file("log")).unwrap();
    let mut words: Vec<_> = log.lines().collect();
    words.sort_unstable();
    assert_eq!(words, ["1", "2", "3", "4", "5", "6", "7", "8"]);
}

#[test]
fn busy_lock_does_not_stop_xargs() {
    let sandbox = Sandbox::new();
    let holder = Running::start(&mut sandbox.leaselock(&["run", "a", "--", "sh", "-c", ENDLESS]));
    line_of(&sandbox.file("ready"));
    // `xargs` exits with 123 if it ran every command and some of them failed.
    assert_code(&by_xargs(&sandbox, &["-n"], "true"), 123);
    holder.signal(Signal::SIGTERM);
    holder.output();
    let output = by_xargs(&sandbox, &[], "echo >> log; exit 255");
    assert_code(&output, 124);
    let other = Sandbox::new();
    assert_code(&by_xargs(&other, &[], "echo >> log; exit 254"), 123);
    assert_eq!(fs::read_to_string(other.file("log")).unwrap().lines().count(), 8);
}

#[test]
#[ignore = "needs make"]
fn inner_make_shares_the_jobserver() {
    require("make");
    let sandbox = Sandbox::new();
    let outer = "all:\n\t+$(LEASELOCK) run a -- $(MAKE) -f inner.mk\n";
    // Each job waits for the other one, so they must run in parallel.
    let meet = |own: &str, other: &str| {
        format!(
            "{own}:\n\t@touch {own}.up; for i in $$(seq 500); do \
             [ -e {other}.up ] && exit 0; sleep 0.02; done; exit 1\n"
        )
    };
    let inner = format!("both: one two\n{}{}", meet("one", "two"), meet("two", "one"));
    fs::write(sandbox.file("outer.mk"), outer).unwrap();
    fs::write(sandbox.file("inner.mk"), inner).unwrap();
    let start = "unset MAKEFLAGS MAKELEVEL; exec make -j8 -f outer.mk LEASELOCK=\"$1\"";
    let mut make = under(&sandbox, &["sh", "-c", start, "sh"], &[]);
    let output = finish(&mut make);
    assert_code(&output, 0);
    assert!(!stderr(&output).contains("jobserver"), "{}", stderr(&output));
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "would write into the real home")]
fn environment_of_cron_is_enough() {
    let sandbox = Sandbox::new();
    let home = format!("LEASELOCK_TEST_HOME={}", sandbox.files().display());
    let bare = ["SHELL=/bin/sh", "PATH=/usr/bin:/bin", "LOGNAME=crony"];
    let script = "echo $LEASELOCK_STORE; ls / | head -n 1 >&2";
    let mut starter = vec!["setsid", "--wait", "env", "-i", &home];
    starter.extend(bare);
    let command =
        ["run", "-q", "--store", "local", "--owner", "job", "nightly", "--", "sh", "-c", script];
    let output = finish(&mut under(&sandbox, &starter, &command));
    assert_code(&output, 0);
    let store = stdout(&output);
    assert!(store.contains(sandbox.files().to_str().unwrap()), "below the home directory: {store}");
    let messages = stderr(&output);
    assert!(!messages.contains("leaselock:"), "{messages}");

    let store = format!("LEASELOCK_STORE={}", sandbox.url);
    let mut starter = vec!["setsid", "--wait", "env", "-i", &store];
    starter.extend(bare);
    let output = finish(&mut under(&sandbox, &starter, &["run", "-q", "nightly", "--", "true"]));
    assert_code(&output, 0);
    assert_eq!(stderr(&output), "");
    assert_eq!(sandbox.show("nightly")["history"][0]["owner"]["label"], "crony");
}

#[test]
fn closed_streams_become_dev_null() {
    let sandbox = Sandbox::new();
    let start = "exec \"$@\" <&- >&- 2>&-";
    let script = "find /proc/$$/fd -name '[012]' -fprintf streams '%f %l\\n'
        echo into the void; echo >&2; read line; echo > end";
    let run = ["run", "--json", "-v", "a", "--", "sh", "-c", script];
    assert_code(&finish(&mut under(&sandbox, &["sh", "-c", start, "sh"], &run)), 0);
    assert!(sandbox.file("end").exists());
    let streams = fs::read_to_string(sandbox.file("streams")).unwrap();
    assert_eq!(streams, "0 /dev/null\n1 /dev/null\n2 /dev/null\n");
}

#[test]
fn closed_pipe_does_not_end_leaselock() {
    let sandbox = Sandbox::new();
    let start = "(\"$@\"; echo $? > code) 2>&1 | head -n 1";
    let run = ["run", "--json", "a", "--", "yes"];
    let output = finish(&mut under(&sandbox, &["sh", "-c", start, "sh"], &run));
    assert_eq!(stdout(&output), "y\n");
    assert_eq!(line_of(&sandbox.file("code")), (128 + Signal::SIGPIPE as i32).to_string());
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn current_directory_may_be_read_only_or_deleted() {
    let sandbox = Sandbox::new();
    let mut command = sandbox.leaselock(&["run", "-q", "a", "--", "pwd"]);
    let output = finish(command.current_dir("/proc"));
    assert_code(&output, 0);
    assert_eq!((stdout(&output).as_str(), stderr(&output).as_str()), ("/proc\n", ""));
    fs::create_dir(sandbox.file("gone")).unwrap();
    let start = "cd gone; rmdir ../gone; exec \"$@\"";
    let run = ["run", "-q", "a", "--", "true"];
    let output = finish(&mut under(&sandbox, &["sh", "-c", start, "sh"], &run));
    assert_code(&output, 0);
    assert_eq!(stderr(&output), "");
}

#[test]
fn blocked_and_ignored_signals_of_the_parent_do_no_harm() {
    for how in ["--block-signal", "--ignore-signal=CHLD"] {
        let sandbox = Sandbox::new();
        let run = ["run", "a", "--", "sh", "-c", "sleep 0.05; exit 5"];
        assert_code(&finish(&mut under(&sandbox, &["env", how], &run)), 5);
    }
    let sandbox = Sandbox::new();
    let run = ["run", "a", "--", "sh", "-c", ENDLESS];
    let run = Running::start(&mut under(&sandbox, &["env", "--block-signal=TERM"], &run));
    line_of(&sandbox.file("ready"));
    run.signal(Signal::SIGTERM);
    assert_code(&run.output(), 143);
}

//! Tests that, after a suspend or an outage, CMD is paused until the store says whether the lock is
//! still held.

use std::fs;
use std::os::unix::fs::symlink;

use leaselock_test_support::timing::{BEYOND_STALL_ARG, SHORT_TTL, SHORT_TTL_ARG};
use nix::sys::signal::{Signal, kill};

use crate::support::{
    KINDS, Running, Sandbox, assert_code, boot, is_stopped, line_of, lives, pid_in, report,
    require_root, stderr, wait_until, watchdog_of,
};

/// Starts a daemon, then waits for a line on the FIFO `go` without spawning a child. Creates the
/// file `ran` when it's resumed. Stops the daemon at the end, or it would keep our pipes open.
const WORK: &str = "\
mkfifo go; echo $LEASELOCK_TOKEN > token
(setsid sleep 600 & echo $! > daemon); trap 'echo > ran' CONT
exec 3<> go; echo $$ > pid; until read line <&3; do :; done; kill $(cat daemon)";

fn start(sandbox: &Sandbox, options: &[&str]) -> Running {
    let all = [&["run", "--json", "--ttl", SHORT_TTL_ARG], options, &["a", "--", "sh", "-c", WORK]]
        .concat();
    let running = Running::start(&mut sandbox.leaselock(&all));
    pid_in(&sandbox.file("pid"));
    running
}

/// Waits until a lease that's no longer being renewed has ended, and the whole tree is stopped.
fn wait_for_pause(sandbox: &Sandbox) {
    let latest_end = boot() + SHORT_TTL.mul_f64(0.9);
    wait_until("the lease's end", || boot() > latest_end);
    wait_until_stopped(sandbox);
}

fn wait_until_stopped(sandbox: &Sandbox) {
    for name in ["pid", "daemon"] {
        wait_until("the pause", || is_stopped(pid_in(&sandbox.file(name))));
    }
    let _ = fs::remove_file(sandbox.file("ran"));
}

fn assert_completes(sandbox: &Sandbox, run: Running) {
    line_of(&sandbox.file("ran"));
    wait_until("the daemon", || !is_stopped(pid_in(&sandbox.file("daemon"))));
    fs::write(sandbox.file("go"), "\n").unwrap();
    let output = run.output();
    assert_code(&output, 0);
    assert_eq!(report(&output)["outcome"], "completed");
    assert!(stderr(&output).contains("the command continues"), "{}", stderr(&output));
}

fn assert_never_continues(sandbox: &Sandbox, run: Running) {
    assert_code(&run.output(), 120);
    assert!(!sandbox.file("ran").exists());
    assert!(!lives(pid_in(&sandbox.file("pid"))) && !lives(pid_in(&sandbox.file("daemon"))));
}

fn with_every_kind(test: impl Fn(&Sandbox, &[&str]) + Sync) {
    let members = [Sandbox::new(), Sandbox::new(), Sandbox::new()];
    let quorum: Vec<_> = members.iter().flat_map(|member| ["--store", &member.url]).collect();
    std::thread::scope(|scope| {
        for kind in KINDS.into_iter().chain([&quorum[..]]) {
            let thread = std::thread::Builder::new().name(format!("{kind:?}"));
            thread.spawn_scoped(scope, || test(&Sandbox::new(), kind)).unwrap();
        }
    });
}

#[test]
fn job_continues_after_a_sleep_if_nobody_took_the_lock() {
    with_every_kind(|sandbox, kind| {
        let run = start(sandbox, kind);
        run.signal(Signal::SIGSTOP);
        wait_for_pause(sandbox);
        run.signal(Signal::SIGCONT);
        assert_completes(sandbox, run);
    });
}

/// Simulates a suspend that only the wall clock counts, with no renewal afterwards.
#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn job_does_not_continue_because_the_wall_clock_is_set_back() {
    let sandbox = Sandbox::new();
    let set_wall_clock = |ahead_ms: u32| {
        fs::write(sandbox.file("next"), format!("{ahead_ms} 0")).unwrap();
        fs::rename(sandbox.file("next"), sandbox.file("clock")).unwrap();
    };
    set_wall_clock(0);
    let options = ["run", "--ttl=10m", "--max-pause=3s", "a", "--", "sh", "-c", WORK];
    let mut command = sandbox.leaselock(&options);
    let run = Running::start(command.env("LEASELOCK_TEST_CLOCK", sandbox.file("clock")));
    let child = pid_in(&sandbox.file("pid"));
    run.signal(Signal::SIGSTOP);

    set_wall_clock(3_600_000);
    wait_until("the pause", || is_stopped(child) || !lives(child));
    set_wall_clock(0);

    wait_until("the end of the pause", || !lives(child) || sandbox.file("ran").exists());
    run.signal(Signal::SIGCONT);
    assert!(!sandbox.file("ran").exists());
    assert_never_continues(&sandbox, run);
}

#[test]
fn job_never_continues_after_another_holder() {
    with_every_kind(|sandbox, kind| {
        let run = start(sandbox, kind);
        run.signal(Signal::SIGSTOP);
        wait_for_pause(sandbox);
        let other = [&["run", "--ttl", SHORT_TTL_ARG], kind, &["a", "--", "true"]].concat();
        assert_code(&sandbox.output(&other), 0);
        run.signal(Signal::SIGCONT);
        assert_never_continues(sandbox, run);
    });
}

#[test]
fn job_never_continues_after_a_break() {
    for kind in [&[][..], &["--fair"]] {
        let sandbox = Sandbox::new();
        let run = start(&sandbox, kind);
        run.signal(Signal::SIGSTOP);
        wait_for_pause(&sandbox);
        assert_code(&sandbox.output(&["break", "a", "--force"]), 0);
        run.signal(Signal::SIGCONT);
        assert_never_continues(&sandbox, run);
    }
}

/// When a laptop wakes, its processes resume some time before its network does.
#[test]
fn job_keeps_its_token_over_a_sleep_and_an_outage() {
    let sandbox = Sandbox::new();
    let run = start(&sandbox, &[]);
    let all = ["pid", "daemon"].map(|name| pid_in(&sandbox.file(name)));
    let all = [run.pid(), watchdog_of(run.pid()), all[0], all[1]];
    for pid in all {
        kill(pid, Signal::SIGSTOP).unwrap();
        wait_until("the stop", || is_stopped(pid));
    }
    let outage = sandbox.outage();
    wait_for_pause(&sandbox);
    all.into_iter().rev().for_each(|pid| kill(pid, Signal::SIGCONT).unwrap());
    wait_until_stopped(&sandbox);
    drop(outage);
    assert_completes(&sandbox, run);
    let history = &sandbox.show("a")["history"];
    assert_eq!(history.as_array().unwrap().len(), 1);
    assert_eq!(history[0]["token"].to_string(), line_of(&sandbox.file("token")));
}

#[test]
fn pause_ends_at_its_limit_and_on_request() {
    for limit in [BEYOND_STALL_ARG, "1h"] {
        let sandbox = Sandbox::new();
        let run = start(&sandbox, &["--max-pause", limit]);
        let _outage = sandbox.outage();
        wait_for_pause(&sandbox);
        if limit == "1h" {
            run.signal(Signal::SIGTERM);
        }
        assert_never_continues(&sandbox, run);
    }
}

/// Pausing a client such as `docker run` would leave its container running.
#[test]
fn program_that_must_not_be_paused_gets_term_instead() {
    for program in ["./docker", "./script"] {
        let sandbox = Sandbox::new();
        let client = "trap 'echo > asked; exit' TERM; echo > ready; sleep 600 & wait";
        fs::write(sandbox.file("run"), client).unwrap();
        symlink("/bin/sh", sandbox.file(program)).unwrap();
        // The grace period outlasts a host stall, so that the trap runs before SIGKILL.
        let run =
            ["run", "--ttl=12s", "--kill-grace=4s", "--max-pause=1h", "a", "--", program, "run"];
        let run = Running::start(&mut sandbox.leaselock(&run));
        line_of(&sandbox.file("ready"));
        let _outage = sandbox.outage();
        assert_code(&run.output(), 120);
        assert!(sandbox.file("asked").exists());
    }
}

#[test]
fn inner_job_continues_only_under_its_own_lease() {
    for is_taken in [false, true] {
        let sandbox = Sandbox::new();
        let inner = env!("CARGO_BIN_EXE_leaselock");
        let run = start(&sandbox, &["outer", "--", inner, "run", "--ttl", SHORT_TTL_ARG]);
        run.signal(Signal::SIGSTOP);
        // The inner lease keeps being renewed until the outer watchdog pauses its holder.
        wait_until_stopped(&sandbox);
        wait_for_pause(&sandbox);
        if is_taken {
            assert_code(&sandbox.output(&["run", "a", "--", "true"]), 0);
        }
        run.signal(Signal::SIGCONT);
        if is_taken {
            assert_never_continues(&sandbox, run)
        } else {
            assert_completes(&sandbox, run)
        }
    }
}

/// Some parent processes stop themselves, or move on to their next command, when they see their
/// child stop.
#[test]
fn parents_that_watch_their_children_continue_too() {
    check_pause_below("bash -mc 'sh work; exit $?'");
}

#[test]
#[ignore = "needs root"]
fn su_continues_too() {
    require_root();
    check_pause_below("su -c 'sh work'");
}

fn check_pause_below(parent: &str) {
    let sandbox = Sandbox::new();
    fs::write(sandbox.file("work"), WORK).unwrap();
    let script = format!("sleep 600 & kill -STOP $!; echo $! > stopped; {parent} && kill -9 $!");
    let run = ["run", "--json", "--ttl", SHORT_TTL_ARG, "a", "--", "sh", "-c", &script];
    let run = Running::start(&mut sandbox.leaselock(&run));
    pid_in(&sandbox.file("pid"));
    run.signal(Signal::SIGSTOP);
    wait_for_pause(&sandbox);
    run.signal(Signal::SIGCONT);
    line_of(&sandbox.file("ran"));
    assert!(is_stopped(pid_in(&sandbox.file("stopped"))), "CMD has stopped it on purpose");
    assert_completes(&sandbox, run);
}

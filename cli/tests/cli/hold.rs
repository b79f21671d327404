//! Tests for `leaselock hold`. Each test plays the program at the other end of its pipes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread;
use std::time::{Duration, SystemTime};

use leaselock_test_support::timing::{SHORT_TTL, SHORT_TTL_ARG, STALL_PROOF_TTL};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::SndBuf;
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::schema::Schema;
use crate::support::{
    PATIENCE, Sandbox, assert_code, boot, is_stopped, line_of, stdout, under, wait_for, wait_until,
};

const KINDS: [&[&str]; 5] = [&[], &["--fair"], &["--exclusive"], &["--limit", "1"], &["b"]];
const ONCE: &[&str] = &["--once"];

struct Hold {
    child: Child,
    input: Option<ChildStdin>,
    /// A socket rather than a pipe, because sockets support read timeouts.
    output: Option<BufReader<UnixStream>>,
}

impl Hold {
    /// Starts `hold` for the lock `a`. Unless `options` has `--ttl`, the lease outlasts the test.
    fn start(sandbox: &Sandbox, options: &[&str]) -> Self {
        Self::spawn(sandbox, sandbox.leaselock(&["hold", "a"]).args(options))
    }

    /// Like `start`, but `hold` handles SIGINT and SIGQUIT even if the tests run as a background
    /// job, which ignores both.
    fn start_with_default_signals(sandbox: &Sandbox, options: &[&str]) -> Self {
        let mut command = under(sandbox, &["env", "--default-signal"], &["hold", "a"]);
        Self::spawn(sandbox, command.args(options))
    }

    fn spawn(sandbox: &Sandbox, command: &mut Command) -> Self {
        let (ours, its) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(PATIENCE)).unwrap();
        command.env("LEASELOCK_TTL", "1h");
        command.stderr(File::create(sandbox.file("log")).unwrap());
        let mut child = command.stdin(Stdio::piped()).stdout(OwnedFd::from(its)).spawn().unwrap();
        Self { input: child.stdin.take(), output: Some(BufReader::new(ours)), child }
    }

    fn held(sandbox: &Sandbox, options: &[&str]) -> Self {
        let mut hold = Self::start(sandbox, options);
        hold.expect("held");
        hold
    }

    fn write(&mut self, text: impl AsRef<[u8]>) {
        self.input.as_ref().unwrap().write_all(text.as_ref()).unwrap();
    }

    /// Returns the next event, which must be `name`. Skips events that depend on the host's speed.
    #[track_caller]
    fn expect(&mut self, name: &str) -> Value {
        loop {
            let line = self.output.as_mut().unwrap().lines().next();
            let line = line.unwrap_or_else(|| panic!("the output closed before {name}")).unwrap();
            let event: Value = serde_json::from_str(&line).unwrap();
            Schema::read().check("event", &event);
            match event["event"].as_str().unwrap() {
                found if found == name => return event,
                "at_risk" | "recovered" | "wanted" => {}
                _ => panic!("expected {name}, found {event}"),
            }
        }
    }

    /// Repeatedly calls `action` and confirms the lock, until the debounce period is over. A new
    /// signal then no longer counts as a duplicate of one sent at the start.
    fn confirm_past_the_debounce(&mut self, action: impl Fn()) {
        let start = boot();
        wait_until("the end of the debounce", || {
            action();
            self.write("confirm\n");
            self.expect("confirmed");
            boot() > start + Duration::from_secs(2)
        });
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().try_into().unwrap())
    }

    fn code(&mut self) -> i32 {
        wait_for("the exit", || self.child.try_wait().unwrap()).code().unwrap()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[track_caller]
fn assert_busy(sandbox: &Sandbox, kind: &[&str]) {
    let mut rival = Hold::start(sandbox, &[kind, &["-n"]].concat());
    assert_eq!(rival.code(), 75, "{kind:?}");
    assert!(rival.expect("busy")["owner"].is_object());
    assert!(rival.output.take().unwrap().lines().next().is_none());
}

fn await_waiters(sandbox: &Sandbox, count: usize) {
    let waiters = || sandbox.show("a")["waiters"].as_array().unwrap().len();
    wait_until("the queue", || waiters() == count);
}

#[test]
fn release_frees_each_kind_of_lock() {
    for kind in KINDS {
        let sandbox = Sandbox::new();
        let mut hold = Hold::start(&sandbox, kind);
        let held = hold.expect("held");
        let token = if kind == ["b"] { &held["tokens"]["a"] } else { &held["token"] };
        assert_eq!(*token, sandbox.show("a")["holders"][0]["token"]);
        assert_busy(&sandbox, kind);
        hold.write("confirm\r\nrelease\n");
        hold.expect("confirmed");
        hold.expect("released");
        assert_eq!(hold.code(), 0);
        assert_eq!(Hold::start(&sandbox, kind).expect("held")["previous"], "released");
    }
}

#[test]
fn closed_input_frees_nothing() {
    for kind in KINDS {
        let sandbox = Sandbox::new();
        let mut hold = Hold::held(&sandbox, kind);
        hold.input = None;
        assert_eq!(hold.expect("lost")["reason"], "abandoned");
        assert_eq!(hold.code(), 120);
        assert_busy(&sandbox, kind);
    }
}

#[test]
fn quorum_is_freed_only_by_release() {
    let sandboxes = [Sandbox::new(), Sandbox::new(), Sandbox::new()];
    let stores: Vec<_> = sandboxes.iter().flat_map(|it| ["--store", &it.url]).collect();
    for (lines, code) in [("confirm\nrelease\n", 0), ("confirm\n", 120)] {
        let mut hold = Hold::held(&sandboxes[0], &stores);
        hold.write(lines);
        hold.input = None;
        hold.expect("confirmed");
        assert_eq!(hold.code(), code);
    }
    assert_busy(&sandboxes[0], &stores);
}

#[test]
fn closed_output_ends_the_renewals_and_frees_nothing() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    hold.output = None;
    assert_eq!(hold.code(), 120);
    assert_busy(&sandbox, &[]);
}

#[test]
fn program_may_exit_right_after_release() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    kill(hold.pid(), Signal::SIGSTOP).unwrap();
    wait_until("the stop", || is_stopped(hold.pid()));
    hold.write("confirm\nconfirm\nrelease\n");
    (hold.input, hold.output) = (None, None);
    kill(hold.pid(), Signal::SIGCONT).unwrap();
    assert_eq!(hold.code(), 0);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn unread_output_does_not_prevent_the_release() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    // Send enough lines for the responses to overflow the socket's buffer.
    let lines = getsockopt(hold.output.as_ref().unwrap().get_ref(), SndBuf).unwrap() / 50;
    hold.write("?\n".repeat(lines) + "release\n");
    assert_eq!(hold.code(), 0);
    assert_eq!(sandbox.state("a"), "free");
    assert!(hold.output.take().unwrap().lines().count() < lines);
}

#[test]
fn unknown_line_gets_one_error_and_frees_nothing() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    let (tail, head) = ("x".repeat(100) + "release", format!("{:200}x", "release"));
    for line in [b"release a", &b"\xff"[..], tail.as_bytes(), head.as_bytes()] {
        hold.write([line, b"\n\nconfirm\n"].concat());
        hold.expect("error");
        hold.expect("confirmed");
    }
}

#[test]
fn waiter_leaves_the_queue_with_its_program() {
    let sandbox = Sandbox::new();
    let _holder = Hold::held(&sandbox, &["--fair"]);
    for end in ["input", "output", "line", "unknown line", "signal"] {
        let mut waiter = Hold::start(&sandbox, &["--fair"]);
        await_waiters(&sandbox, 1);
        match end {
            "input" => waiter.input = None,
            "output" => waiter.output = None,
            "line" => waiter.write("release\n"),
            "unknown line" => waiter.write("?\n"),
            _ => kill(waiter.pid(), Signal::SIGTERM).unwrap(),
        }
        assert_eq!(waiter.code(), if end == "signal" { 143 } else { 75 });
        await_waiters(&sandbox, 0);
    }
}

#[test]
fn first_signal_lets_the_program_release() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let sandbox = Sandbox::new();
        let mut hold = Hold::held(&sandbox, &[]);
        kill(hold.pid(), signal).unwrap();
        hold.write("confirm\n");
        hold.expect("confirmed");
        hold.write("release\n");
        assert_eq!(hold.code(), 0);
    }
}

#[test]
fn repeated_signal_frees_nothing() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    wait_for("the exit", || {
        kill(hold.pid(), Signal::SIGTERM).unwrap();
        hold.child.try_wait().unwrap()
    });
    assert!(line_of(&sandbox.file("log")).contains("SIGTERM: still waiting"));
    assert_eq!(hold.expect("lost")["reason"], "abandoned");
    assert_busy(&sandbox, &[]);
}

/// A JVM responds to SIGQUIT with a thread dump, and keeps running.
#[test]
fn repeated_sigquit_keeps_the_lock() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::start_with_default_signals(&sandbox, &[]);
    hold.expect("held");
    let pid = hold.pid();
    hold.confirm_past_the_debounce(|| kill(pid, Signal::SIGQUIT).unwrap());

    // SIGQUIT must not interrupt the release either.
    hold.write("release\n");
    wait_for("the exit", || {
        kill(pid, Signal::SIGQUIT).unwrap();
        hold.child.try_wait().unwrap()
    });
    assert_eq!(hold.expect("released"), json!({ "event": "released" }));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn sigquit_does_not_count_as_the_first_signal() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let sandbox = Sandbox::new();
        let mut hold = Hold::start_with_default_signals(&sandbox, &[]);
        hold.expect("held");
        for harmless in [Signal::SIGQUIT, signal] {
            kill(hold.pid(), harmless).unwrap();
            hold.confirm_past_the_debounce(|| ());
        }

        wait_for("the exit", || {
            kill(hold.pid(), signal).unwrap();
            hold.child.try_wait().unwrap()
        });
        assert_eq!(hold.expect("lost")["reason"], "abandoned");
        assert_eq!(hold.code(), 120);
    }
}

#[test]
fn sigquit_ends_a_wait() {
    let sandbox = Sandbox::new();
    let _holder = Hold::held(&sandbox, &["--fair"]);
    let mut waiter = Hold::start_with_default_signals(&sandbox, &["--fair"]);
    await_waiters(&sandbox, 1);
    kill(waiter.pid(), Signal::SIGQUIT).unwrap();
    assert_eq!(waiter.code(), 131);
    await_waiters(&sandbox, 0);
}

#[test]
fn broken_lease_is_lost_but_not_freed() {
    for kind in KINDS {
        let sandbox = Sandbox::new();
        let mut hold = Hold::held(&sandbox, kind);
        assert_code(&sandbox.output(&["break", "--force", "a"]), 0);
        hold.write("confirm\n");
        assert_eq!(hold.expect("lost")["reason"], "broken");
        assert_busy(&sandbox, kind);
        hold.input = None;
        assert_eq!(hold.code(), 120);
        assert_busy(&sandbox, kind);
    }
}

#[test]
fn broken_lease_is_freed_by_release() {
    let stores = [Sandbox::new(), Sandbox::new(), Sandbox::new()];
    let quorum: Vec<_> = stores.iter().flat_map(|it| ["--store", &it.url]).collect();
    for kind in KINDS.into_iter().chain([&quorum[..]]) {
        let sandbox = Sandbox::new();
        let mut hold = Hold::held(&sandbox, kind);
        let members = if kind == quorum { &stores[..] } else { std::slice::from_ref(&sandbox) };
        for member in members {
            wait_until("its record", || member.state("a") == "held");
            assert_code(&member.output(&["break", "--force", "a"]), 0);
        }
        hold.write("confirm\n");
        assert_eq!(hold.expect("lost")["reason"], "broken");

        hold.expect("unconfirmed");
        hold.write("release\n");
        hold.expect("released");
        assert_eq!(hold.code(), 120);
        Hold::held(&sandbox, &[kind, &["-w", "30s"]].concat());
    }
}

#[test]
fn broken_hold_ends_with_its_lease() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &["--ttl", SHORT_TTL_ARG]);
    assert_code(&sandbox.output(&["break", "--force", "a"]), 0);
    assert_eq!(hold.expect("lost")["reason"], "broken");
    assert_eq!(hold.code(), 120);
}

#[test]
fn other_locks_are_freed_after_the_loss_of_one() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &["b"]);
    sandbox.record("a").remove();
    hold.write("confirm\n");
    hold.expect("lost");

    hold.write("release\n");
    assert_eq!(hold.code(), 120);
    assert_eq!(sandbox.state("b"), "free");
}

#[test]
fn deleted_record_is_a_loss_even_after_a_waiter_was_reported() {
    let check = |kind: &[&str]| {
        let sandbox = Sandbox::new();
        let options = [kind, &["--ttl", SHORT_TTL_ARG]].concat();
        let mut hold = Hold::held(&sandbox, &options);
        // Until it has reported a waiter, `hold` reads the record anyway, to look for one.
        let mut waiter = Hold::start(&sandbox, &options);
        hold.expect("wanted");
        waiter.input = None;
        assert_eq!(waiter.code(), 75);

        sandbox.record("a").remove();
        assert_eq!(hold.expect("lost")["reason"], "record_deleted", "{kind:?}");
    };
    thread::scope(|scope| {
        for kind in KINDS.into_iter().chain([ONCE]) {
            scope.spawn(move || check(kind));
        }
    });
}

#[test]
fn pause_beyond_the_lease_is_a_loss() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &["--ttl", SHORT_TTL_ARG]);
    kill(hold.pid(), Signal::SIGSTOP).unwrap();
    wait_until("the expiry", || sandbox.state("a") == "expired");
    hold.write("confirm\n");
    kill(hold.pid(), Signal::SIGCONT).unwrap();
    hold.expect("lost");
    assert_eq!(hold.code(), 120);
}

#[test]
fn store_that_fails_confirms_nothing() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    let outage = sandbox.outage();
    hold.write("confirm\n");
    hold.expect("unconfirmed");
    drop(outage);
    hold.write("confirm\n");
    hold.expect("confirmed");
}

#[test]
#[ignore = "slow"]
fn outage_is_reported_until_the_lease_recovers() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &["--ttl", "20s"]);
    let outage = sandbox.outage();
    hold.expect("at_risk");
    drop(outage);
    hold.expect("recovered");
}

#[test]
fn dead_if_frees_the_lock_of_a_crashed_program() {
    let sandbox = Sandbox::new();
    drop(Hold::held(&sandbox, &[]));
    assert_busy(&sandbox, &[]);
    Hold::held(&sandbox, &["--dead-if", "echo gone"]);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a deadline is a time of the wall clock")]
fn deadlines_move_with_each_renewal() {
    let deadline = |event: Value| humantime::parse_rfc3339(event["deadline"].as_str().unwrap());
    for kind in [&[], ONCE] {
        let sandbox = Sandbox::new();
        let started = SystemTime::now();
        let options = [kind, &["--deadlines", "--ttl", SHORT_TTL_ARG]].concat();
        let mut hold = Hold::start(&sandbox, &options);

        let first = deadline(hold.expect("held")).unwrap();
        assert!(started + SHORT_TTL / 2 < first && first < SystemTime::now() + SHORT_TTL);
        assert!(first < deadline(hold.expect("renewed")).unwrap());
    }
}

/// Runs `hold --once` on a finished key, and returns its `done` event.
#[track_caller]
fn done(sandbox: &Sandbox) -> Value {
    let mut next = Hold::start(sandbox, &["--once", "-n"]);
    let done = next.expect("done");
    assert_eq!(next.code(), 0);
    done
}

#[test]
fn finished_work_gives_its_result_to_later_callers() {
    let large = json!({ "receipt": "é".repeat(30_000), "amount": 9.99, "id": u64::MAX });
    for (line, result) in [(format!("finish {large}\n"), large), ("finish\n".into(), Value::Null)] {
        let sandbox = Sandbox::new();
        let mut first = Hold::held(&sandbox, ONCE);
        assert_busy(&sandbox, ONCE);
        first.write(format!("confirm\n{line}"));
        first.expect("confirmed");
        assert_eq!(first.expect("finished")["result_missing"], false);
        assert_eq!(first.code(), 0);

        let done = done(&sandbox);
        assert_eq!((&done["result"], &done["result_missing"]), (&result, &false.into()));
    }
}

#[test]
fn result_comes_back_as_it_was_written() {
    let result = r#"{"rows":7,"bytes":[{"z":-0,"a":1.50}],"id":123456789012345678901234567890}"#;
    let sandbox = Sandbox::new();
    let mut first = Hold::held(&sandbox, ONCE);
    first.write(format!("finish {}\n", result.replace(',', ", ")));
    assert_eq!(first.expect("finished")["result_missing"], false);

    let mut next = Hold::start(&sandbox, ONCE);
    let done = next.output.as_mut().unwrap().lines().next().unwrap().unwrap();
    assert!(done.contains(result), "{done}");
}

#[test]
fn result_that_cannot_be_stored_still_records_the_success() {
    let text = |bytes| format!("finish \"{}\"\n", "x".repeat(bytes)).into_bytes();
    let lines = [
        b"finish {\"amount\": NaN}\n".to_vec(),
        b"finish undefined\n".to_vec(),
        b"finish \"\xff\"\n".to_vec(),
        // Readers of the record would reject these results.
        b"finish [1e400]\n".to_vec(),
        b"finish \"\\ud800\"\n".to_vec(),
        text(70_000),
        text(2_000_000),
        // These lines are truncated, as if the program had died while writing them.
        b"finish {\"amo".to_vec(),
        b"finish 12".to_vec(),
    ];
    for line in lines {
        let sandbox = Sandbox::new();
        let mut first = Hold::held(&sandbox, ONCE);
        first.write(&line);
        first.input = None;
        let finished = first.expect("finished");
        assert_eq!(finished["result_missing"], true, "{finished}");
        assert!(finished["message"].is_string());
        assert_eq!(first.code(), 0);

        assert_eq!(done(&sandbox)["result_missing"], true);
        let shown = sandbox.output(&["show", "a"]);
        assert!(stdout(&shown).contains("result    missing"), "{}", stdout(&shown));
        Schema::read().check("lock", &sandbox.show("a"));
    }
}

#[test]
fn failed_work_runs_again() {
    let sandbox = Sandbox::new();
    let long = format!("fail {}\n", "é".repeat(5_000));
    for line in ["fail card declined\n", "fail\n", "release\n", &long] {
        let mut hold = Hold::held(&sandbox, &["--once", "-n"]);
        hold.write(line);
        hold.expect("released");
        assert_eq!(hold.code(), 0);
    }

    let history = &sandbox.show("a")["history"];
    assert_eq!(history[0]["reason"], "card declined");
    assert!(history.as_array().unwrap().iter().all(|past| past["ended"] == "failed"), "{history}");
}

#[test]
fn duplicate_that_gives_up_leaves_the_work_running() {
    let sandbox = Sandbox::new();
    let mut first = Hold::held(&sandbox, &["--once", "--owner", "checkout"]);

    let mut timed_out = Hold::start(&sandbox, &["--once", "--quiet", "--wait", "100ms"]);
    let busy = timed_out.expect("busy");
    assert_eq!(busy["owner"]["label"], "checkout");
    assert!(busy["message"].as_str().unwrap().contains("a is held by checkout"), "{busy}");

    let mut cancelled = Hold::start(&sandbox, ONCE);
    cancelled.write("fail the caller gave up\n");
    assert_eq!(cancelled.code(), 75);

    let mut patient = Hold::start(&sandbox, ONCE);
    first.write("finish 7\n");
    first.expect("finished");
    assert_eq!(patient.expect("done")["result"], 7);
}

#[test]
fn broken_run_is_reported_unasked_and_freed_by_its_failure() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &["--once", "--ttl", &format!("{STALL_PROOF_TTL:?}")]);
    assert_code(&sandbox.output(&["break", "--force", "a"]), 0);
    assert_eq!(hold.expect("lost")["reason"], "broken");

    hold.write("fail the lease was lost\n");
    hold.expect("released");
    assert_eq!(hold.code(), 120);
    assert_eq!(Hold::start(&sandbox, &["--once", "-n"]).expect("held")["previous"], "broken");
}

#[test]
fn end_of_input_records_nothing() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &["--once", "--ttl", SHORT_TTL_ARG]);
    hold.input = None;
    assert_eq!(hold.expect("lost")["reason"], "abandoned");
    assert_eq!(hold.code(), 120);
    assert_eq!(Hold::start(&sandbox, ONCE).expect("held")["previous"], "expired");
}

#[test]
fn success_after_a_loss_is_recorded_if_the_key_is_still_free() {
    for cause in ["broken", "record_deleted"] {
        let sandbox = Sandbox::new();
        let mut hold = Hold::held(&sandbox, ONCE);
        match cause {
            "broken" => assert_code(&sandbox.output(&["break", "--force", "a"]), 0),
            _ => sandbox.record("a").remove(),
        }
        hold.write("confirm\n");
        assert_eq!(hold.expect("lost")["reason"], cause);
        hold.expect("unconfirmed");

        hold.write("finish 7\n");
        hold.expect("finished");
        assert_eq!(done(&sandbox)["result"], 7);
    }
}

#[test]
fn late_success_does_not_replace_that_of_another_run() {
    let sandbox = Sandbox::new();
    let mut late = Hold::held(&sandbox, ONCE);
    assert_code(&sandbox.output(&["break", "--now", "--force", "a"]), 0);
    let mut next = Hold::held(&sandbox, ONCE);
    next.write("finish 2\n");
    assert_eq!(next.code(), 0);

    late.write("finish 1\n");
    late.expect("unrecorded");
    assert_eq!(late.code(), 120);
    assert_eq!(done(&sandbox)["result"], 2);
}

#[test]
fn lock_has_no_result() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    hold.write("finish 1\nconfirm\n");
    hold.expect("error");
    hold.expect("confirmed");
}

#[test]
fn lock_tells_its_next_holder_of_a_failure_or_an_interruption() {
    let sandbox = Sandbox::new();
    let mut hold = Hold::held(&sandbox, &[]);
    for (line, ended) in [("fail no disk\n", "failed"), ("interrupt no disk\n", "interrupted")] {
        hold.write(line);
        hold.expect("released");

        hold = Hold::start(&sandbox, &[]);
        let held = hold.expect("held");
        assert_eq!(held["previous"], ended);
        assert_eq!(held["previous_reason"], "no disk");
    }
}

#[test]
fn key_with_another_fingerprint_gives_no_result() {
    let sandbox = Sandbox::new();
    let mut first = Hold::held(&sandbox, &["--once", "--fingerprint", "9.99"]);
    first.write("finish 1\n");
    assert_eq!(first.code(), 0);

    Hold::start(&sandbox, &["--once", "--fingerprint", "9.99"]).expect("done");
    let mut other = Hold::start(&sandbox, &["--once", "--fingerprint", "99.9"]);
    assert_eq!(other.code(), 65);
    assert!(fs::read_to_string(sandbox.file("log")).unwrap().contains("another request"));
    assert!(other.output.take().unwrap().lines().next().is_none());
}

//! Tests for `run`, `break` and `forget` at a terminal.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use nix::pty::openpty;

use nix::sys::signal::Signal;

use crate::support::{
    Running, Sandbox, assert_code, line_of, lives, pid_in, stderr, wait_until,
    without_configuration,
};

const LEASELOCK: &str = env!("CARGO_BIN_EXE_leaselock");
const CONTROL_C: &[u8] = b"\x03";
const CONTROL_BACKSLASH: &[u8] = b"\x1c";

/// A job that exits with 0 when it's interrupted.
const POLITE: &str = "trap 'exit 0' INT QUIT; echo > ready; while :; do sleep 0.1; done";

/// Runs the CLI in a new pseudo-terminal. Also returns the terminal's master side.
pub(crate) fn at_terminal(sandbox: &Sandbox, arguments: &[&str]) -> (Running, File) {
    at_terminal_under(sandbox, &[], arguments)
}

/// Like [`at_terminal`], but prefixes the command with `starter`.
fn at_terminal_under(sandbox: &Sandbox, starter: &[&str], arguments: &[&str]) -> (Running, File) {
    let pty = openpty(None, None).unwrap();
    // Send stdout to a file. With a pipe, the CLI would assume that another program shares its job.
    let start = "exec setsid --ctty --wait env --default-signal=INT,QUIT \"$@\" > out 2>&0";
    let mut command = Command::new("sh");
    command.args(["-c", start, "sh"]).args(starter).arg(LEASELOCK).args(arguments);
    without_configuration(&mut command);
    command.env("LEASELOCK_STORE", &sandbox.url);
    command.current_dir(sandbox.files()).stdin(Stdio::from(pty.slave));
    (Running::start(&mut command), File::from(pty.master))
}

#[test]
fn cmd_gets_the_terminal_and_its_keys() {
    let sandbox = Sandbox::new();
    let script = "ps -o pgid=,tpgid= -p $$ > groups; read line; echo $line > line; echo > ready
        while :; do sleep 0.1; done";
    let (run, mut keyboard) = at_terminal(&sandbox, &["run", "a", "--", "sh", "-c", script]);
    let groups = line_of(&sandbox.file("groups"));
    let groups: Vec<_> = groups.split_whitespace().collect();
    assert_eq!(groups[0], groups[1], "the child is in the foreground");
    keyboard.write_all(b"typed\n").unwrap();
    line_of(&sandbox.file("ready"));
    assert_eq!(line_of(&sandbox.file("line")), "typed");
    // Type ^C.
    keyboard.write_all(b"\x03").unwrap();
    // CMD died of SIGINT, so the CLI does too. A shell would report 130, and break out of its loop.
    assert_eq!(run.output().status.signal(), Some(2));
    assert_eq!(sandbox.state("a"), "free");
}

/// Presses `key` once the job has written the file `ready`, and returns the exit code.
fn interrupt(sandbox: &Sandbox, (run, mut keyboard): (Running, File), key: &[u8]) -> Option<i32> {
    line_of(&sandbox.file("ready"));
    keyboard.write_all(key).unwrap();
    run.output().status.code()
}

#[track_caller]
fn assert_interrupted(sandbox: &Sandbox, lock: &str) {
    let shown = sandbox.show(lock);
    assert_eq!(shown["history"][0]["ended"], "interrupted", "{shown}");
}

#[test]
fn job_that_answers_a_key_with_0_is_not_done() {
    for once in [&["--once"][..], &["--once-per=@yearly", "--timezone=UTC"]] {
        for key in [CONTROL_C, CONTROL_BACKSLASH] {
            let sandbox = Sandbox::new();
            let call = |script| [&["run"], once, &["a", "--", "sh", "-c", script]].concat();

            let code = interrupt(&sandbox, at_terminal(&sandbox, &call(POLITE)), key);

            assert_eq!(code, Some(122), "{once:?}, {key:?}");
            assert_interrupted(&sandbox, "a");
            assert_code(&sandbox.output(&call("exit 7")), 7);
        }
    }
}

#[test]
fn control_c_is_remembered_although_a_daemon_has_to_be_killed() {
    let sandbox = Sandbox::new();
    let daemon = "setsid sh -c 'trap \"\" TERM; echo $$ > up; exec sleep 1000' >/dev/null 2>&1 &";
    let script = format!("{daemon} until [ -e up ]; do sleep 0.1; done; {POLITE}");
    let call = ["run", "--once", "--kill-grace=0s", "a", "--", "sh", "-c", &script];

    assert_eq!(interrupt(&sandbox, at_terminal(&sandbox, &call), CONTROL_C), Some(122));
    assert_interrupted(&sandbox, "a");
    assert!(!lives(pid_in(&sandbox.file("up"))));
}

#[test]
fn control_c_stops_a_job_under_setsid_wait() {
    let sandbox = Sandbox::new();
    let job = "echo $$ > pid; echo > ready; exec sleep 1000";
    let call = ["run", "--once", "a", "--", "setsid", "--wait", "sh", "-c", job];

    assert_eq!(interrupt(&sandbox, at_terminal(&sandbox, &call), CONTROL_C), None);

    assert!(!lives(pid_in(&sandbox.file("pid"))));
    assert_interrupted(&sandbox, "a");
}

#[test]
fn plain_job_that_answers_control_c_with_0_keeps_its_exit_code() {
    let sandbox = Sandbox::new();
    let run = at_terminal(&sandbox, &["run", "a", "--", "sh", "-c", POLITE]);

    assert_eq!(interrupt(&sandbox, run, CONTROL_C), Some(0));
    assert_interrupted(&sandbox, "a");
}

#[test]
fn job_may_declare_itself_done_despite_control_c() {
    let sandbox = Sandbox::new();
    let script = format!(r#"touch "$LEASELOCK_DONE_FILE"; {POLITE}"#);
    let run = at_terminal(&sandbox, &["run", "--once", "a", "--", "sh", "-c", &script]);

    assert_eq!(interrupt(&sandbox, run, CONTROL_C), Some(0));
    assert_eq!(sandbox.state("a"), "done");
}

#[test]
fn inner_job_that_declares_itself_done_lets_the_outer_script_go_on() {
    let sandbox = Sandbox::new();
    let script = format!(r#"touch "$LEASELOCK_DONE_FILE"; {POLITE}"#);
    let outer = ["run", "--once", "a", "--", "sh", "-c", "\"$@\" && touch next-step", "sh"];
    let inner = [LEASELOCK, "run", "--once", "b", "--", "sh", "-c", &script];

    let run = at_terminal(&sandbox, &[&outer[..], &inner].concat());

    assert_eq!(interrupt(&sandbox, run, CONTROL_C), Some(0));
    assert!(sandbox.file("next-step").exists());
}

#[test]
fn undisturbed_job_at_a_terminal_is_done() {
    let sandbox = Sandbox::new();
    let script = "pgrep -g $$ -x lease-witness > witness";

    let (run, _keyboard) =
        at_terminal(&sandbox, &["run", "--once", "--kill-grace=0s", "a", "--", "sh", "-c", script]);

    assert_code(&run.output(), 0);
    assert_eq!(sandbox.state("a"), "done");
    assert!(!lives(pid_in(&sandbox.file("witness"))));
}

/// With stdin redirected, the job gets the terminal only when it prompts.
#[test]
fn control_c_after_a_prompt_is_no_success_and_stops_a_batch() {
    let script = format!("echo $LEASELOCK_NAME >> runs; read answer < /dev/tty; {POLITE}");
    for (call, code) in [(&["run", "--once"][..], Some(122)), (&["each"], None)] {
        let sandbox = Sandbox::new();
        fs::write(sandbox.file("items"), "x\ny\n").unwrap();
        let starter = ["sh", "-c", "exec \"$@\" < items", "sh"];
        let call = [call, &["a", "--", "sh", "-c", &script]].concat();
        let (run, mut keyboard) = at_terminal_under(&sandbox, &starter, &call);
        keyboard.write_all(b"yes\n").unwrap();

        // `each` dies of SIGINT, and so has no exit code.
        assert_eq!(interrupt(&sandbox, (run, keyboard), CONTROL_C), code, "{call:?}");

        let runs = line_of(&sandbox.file("runs"));
        assert_eq!(runs.lines().count(), 1, "{runs}");
        assert_interrupted(&sandbox, &runs);
    }
}

#[test]
fn control_c_in_an_inner_run_is_no_success_of_the_outer_key() {
    // The script in between ignores both the signal and the inner exit code.
    for between in [&[][..], &["sh", "-c", "trap : INT; \"$@\"; true", "sh"]] {
        let sandbox = Sandbox::new();
        let inner = [LEASELOCK, "run", "b", "--", "sh", "-c", POLITE];
        let call = [&["run", "--once", "a", "--"], between, &inner].concat();

        let code = interrupt(&sandbox, at_terminal(&sandbox, &call), CONTROL_C);

        assert_eq!(code, Some(122), "{between:?}");
        assert_interrupted(&sandbox, "a");
        assert_interrupted(&sandbox, "b");
    }
}

#[test]
fn control_c_that_ends_only_background_work_is_no_success() {
    let sandbox = Sandbox::new();
    let script =
        "echo $$ > pid; env --default-signal=INT sh -c 'echo > ready; exec tail -f /dev/null' &";
    let call = ["run", "--once", "--ttl=3m", "--kill-grace=1m", "a", "--", "sh", "-c", script];
    let run = at_terminal(&sandbox, &call);
    let child = pid_in(&sandbox.file("pid"));
    wait_until("the child's end", || !lives(child));

    assert_eq!(interrupt(&sandbox, run, CONTROL_C), Some(122));
    assert_interrupted(&sandbox, "a");
}

#[test]
fn ignored_control_c_does_not_prevent_a_success() {
    let sandbox = Sandbox::new();
    let call = ["run", "--once", "a", "--", "sh", "-c", "echo > ready; read line"];
    let (run, mut keyboard) = at_terminal_under(&sandbox, &["env", "--ignore-signal=INT"], &call);
    line_of(&sandbox.file("ready"));
    keyboard.write_all(CONTROL_C).unwrap();
    shown(&mut keyboard, "^C");

    keyboard.write_all(b"go on\n").unwrap();

    assert_code(&run.output(), 0);
    assert_eq!(sandbox.state("a"), "done");
}

/// Reads from the terminal until `end` appears, and returns everything read.
pub(crate) fn shown(terminal: &mut File, end: &str) -> String {
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains(end) {
        let mut more = [0; 256];
        let read = terminal.read(&mut more).unwrap();
        text.extend_from_slice(&more[..read]);
    }
    // The last read may end inside a character.
    String::from_utf8_lossy(&text).into_owned()
}

#[test]
fn break_shows_the_holder_and_asks() {
    let sandbox = Sandbox::new();
    let script = "echo > ready; sleep 1000";
    let options = ["run", "--owner", "crew", "--note", "why", "a", "--", "sh", "-c", script];
    let held = Running::start(&mut sandbox.leaselock(&options));
    line_of(&sandbox.file("ready"));
    for (answer, code, state) in [("\n", 1, "held"), ("n\n", 1, "held"), ("y\n", 0, "free")] {
        let (asking, mut terminal) =
            at_terminal(&sandbox, &["break", "--now", "a", "--reason", "stuck"]);
        let text = shown(&mut terminal, "[y/N]");
        assert!(text.contains("Break the lock of crew (") && text.contains("why"), "{text}");
        terminal.write_all(answer.as_bytes()).unwrap();
        assert_eq!(asking.output().status.code(), Some(code), "{answer:?}");
        assert_eq!(sandbox.state("a"), state);
    }
    assert_eq!(sandbox.show("a")["history"][0]["reason"], "stuck");
    let nobody = at_terminal(&sandbox, &["break", "a"]).0.output();
    assert_eq!(nobody.status.code(), Some(1));
    held.signal(Signal::SIGTERM);
    held.output();
}

#[test]
fn break_without_a_terminal_is_64() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["break", "a"]);
    assert_code(&output, 64);
    let printed = stderr(&output);
    assert!(printed.contains("--expect-token") && printed.contains("--force"), "{printed}");
    assert!(sandbox.stored().is_empty());
}

#[test]
fn forget_describes_a_past_crash_as_status_does() {
    let sandbox = Sandbox::new();
    let job = ["run", "--once", "a", "--", "sh", "-c", "echo > ready; exec sleep 1000"];
    let running = Running::start(&mut sandbox.leaselock(&job));
    line_of(&sandbox.file("ready"));
    running.signal(nix::sys::signal::Signal::SIGKILL);
    // This waits until the key is freed, because the watchdog keeps the pipes open until then.
    running.output();

    let (_asking, mut terminal) = at_terminal(&sandbox, &["forget", "a"]);

    let text = shown(&mut terminal, "Forget the failed attempts?");
    assert!(text.contains("died or was cut off"), "{text}");
}

#[test]
fn forget_asks_at_a_terminal_and_break_does_not_offer_it() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "--once", "--owner", "payroll", "a", "--", "true"]), 0);
    let (refusing, mut terminal) = at_terminal(&sandbox, &["break", "a"]);
    // `break` shouldn't prompt. If it does, this answer erases the success and ends the output, so
    // that the test fails instead of hanging.
    terminal.write_all(b"y\n").unwrap();
    shown(&mut terminal, "`leaselock forget");
    assert_eq!(refusing.output().status.code(), Some(1));

    for (answer, code, state) in [("\n", 1, "done"), ("y\n", 0, "free")] {
        let (asking, mut terminal) = at_terminal(&sandbox, &["forget", "a"]);
        let text = shown(&mut terminal, "[y/N]");
        assert!(text.contains("payroll"), "{text}");
        terminal.write_all(answer.as_bytes()).unwrap();
        assert_eq!(asking.output().status.code(), Some(code), "{answer:?}");
        assert_eq!(sandbox.state("a"), state);
    }
}

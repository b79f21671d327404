//! Tests for `run`, `break` and `forget` at a terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use nix::pty::openpty;

use nix::sys::signal::Signal;

use crate::support::{Running, Sandbox, assert_code, line_of, stderr, without_configuration};

/// Runs the CLI in a new pseudo-terminal. Also returns the terminal's master side.
pub(crate) fn at_terminal(sandbox: &Sandbox, arguments: &[&str]) -> (Running, File) {
    let pty = openpty(None, None).unwrap();
    // Send stdout to a file. With a pipe, the CLI would assume that another program shares its job.
    let start = "exec setsid --ctty --wait \"$@\" > out 2>&0";
    let mut command = Command::new("sh");
    command.args(["-c", start, "sh", env!("CARGO_BIN_EXE_leaselock")]).args(arguments);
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

/// Reads from the terminal until `end` appears, and returns everything read.
fn shown(terminal: &mut File, end: &str) -> String {
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains(end) {
        let mut more = [0; 256];
        let read = terminal.read(&mut more).unwrap();
        text.extend_from_slice(&more[..read]);
    }
    String::from_utf8(text).unwrap()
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

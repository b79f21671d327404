//! Tests for the messages shown while waiting for a lock.

use std::fs::File;
use std::io::Read;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};

use crate::screen::{Terminal, hold};
use crate::support::{
    Running, Sandbox, assert_code, line_of, lives, pid_in, stderr, stdout, wait_until,
};
use crate::terminal::at_terminal;

const SITUATION: &str = "waiting: a is held by crew (";

fn held(sandbox: &Sandbox) -> Running {
    hold(sandbox, "a", &["--owner", "crew"])
}

fn end(holder: Running) {
    holder.signal(Signal::SIGTERM);
    holder.output();
}

#[test]
#[ignore = "needs tmux"]
fn spinner_disappears_after_the_wait() {
    for environment in ["", "NO_COLOR=1 "] {
        let sandbox = Sandbox::new();
        let terminal = Terminal::open(&sandbox);
        let holder = held(&sandbox);
        terminal.run(&format!("{environment}leaselock run a -- true"));
        let line = || {
            let screen = terminal.wait_to_see(SITUATION);
            screen.lines().find(|line| line.contains(SITUATION)).unwrap().to_owned()
        };
        let first = line();
        wait_until("another line", || line() != first);
        wait_until("what is left", || line().contains("left unless renewed"));
        // There is no colour, with or without `NO_COLOR`.
        let screen = stdout(&terminal.tmux(&["capture-pane", "-p", "-e"]));
        assert!(!screen.contains("\u{1b}[3"), "{screen:?}");
        end(holder);
        let screen = terminal.assert_as_before(0);
        assert!(!screen.contains("waiting"), "{screen}");
    }
}

#[test]
#[ignore = "needs tmux"]
fn signal_clears_the_spinner() {
    for signal in [Signal::SIGTERM, Signal::SIGHUP] {
        let sandbox = Sandbox::new();
        let terminal = Terminal::open(&sandbox);
        let holder = held(&sandbox);
        terminal.run("sh -c 'echo $$ > pid; exec leaselock run a -- true'");
        terminal.wait_to_see(SITUATION);
        kill(pid_in(&sandbox.file("pid")), signal).unwrap();
        let screen = terminal.assert_as_before(128 + signal as i32);
        assert!(!screen.contains("waiting"), "{screen}");
        end(holder);
    }
}

#[test]
#[ignore = "needs tmux"]
fn control_c_clears_the_spinner() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    let holder = held(&sandbox);
    terminal.run("sh -c 'echo $$ > pid; exec leaselock run a -- true'");
    terminal.wait_to_see(SITUATION);
    terminal.press("C-c");
    let waiting = pid_in(&sandbox.file("pid"));
    wait_until("its end", || !lives(waiting));
    // ^C made the shell drop the rest of the command line, so type it again.
    terminal.type_in("echo code $?; stty -a > after; echo > ended");
    terminal.press("Enter");
    let screen = terminal.assert_as_before(130);
    assert!(!screen.contains("waiting"), "{screen}");
    end(holder);
}

#[test]
#[ignore = "needs tmux"]
fn background_job_prints_lines_instead_of_a_spinner() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    let holder = held(&sandbox);
    terminal.type_in(&format!("{} run a -- true &", env!("CARGO_BIN_EXE_leaselock")));
    terminal.press("Enter");
    let screen = terminal.wait_to_see(SITUATION);
    assert!(screen.contains(&format!("leaselock: {SITUATION}")), "a line, not a spinner: {screen}");
    end(holder);
    terminal.type_in("wait; echo > ended");
    terminal.press("Enter");
    line_of(&sandbox.file("ended"));
}

#[test]
#[ignore = "needs tmux"]
fn dumb_terminal_gets_lines_instead_of_a_spinner() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    let holder = held(&sandbox);
    terminal.run("TERM=dumb leaselock run a -- true");
    terminal.wait_to_see(&format!("leaselock: {SITUATION}"));
    end(holder);
    terminal.assert_as_before(0);
}

#[test]
#[ignore = "needs tmux"]
fn closed_terminal_ends_the_wait() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    let holder = held(&sandbox);
    terminal.run("sh -c 'echo $$ > pid; exec leaselock run --fair a -- true'");
    terminal.wait_to_see(SITUATION);
    drop(terminal);
    let waiting = pid_in(&sandbox.file("pid"));
    wait_until("its end", || !lives(waiting));
    end(holder);
    // If the waiter had left its ticket, that would block the lock for three times this timeout.
    assert_code(&sandbox.output(&["run", "-w", "10s", "--fair", "a", "--", "true"]), 0);
}

#[test]
fn quiet_wait_prints_nothing() {
    let sandbox = Sandbox::new();
    let holder = held(&sandbox);
    let quiet = ["run", "-q", "--fair", "a", "--", "true"];
    let loud = ["run", "--fair", "a", "--", "true"];
    let (quiet_there, mut shown) = at_terminal(&sandbox, &quiet);
    sandbox.wait_for_waiters("a", 1);
    let quiet_here = Running::start(&mut sandbox.leaselock(&quiet));
    sandbox.wait_for_waiters("a", 2);
    // This waiter starts last, so once it has printed a message, the quiet ones have had time to do
    // so too.
    let messages = File::create(sandbox.file("messages")).unwrap();
    let mut command = sandbox.leaselock(&loud);
    let mut loud_here = command.stderr(Stdio::from(messages)).spawn().unwrap();
    let messages = line_of(&sandbox.file("messages"));
    assert!(messages.contains(SITUATION), "{messages}");
    sandbox.wait_for_waiters("a", 3);
    end(holder);
    assert_code(&quiet_there.output(), 0);
    let output = quiet_here.output();
    assert_code(&output, 0);
    assert_eq!(stderr(&output), "");
    assert!(loud_here.wait().unwrap().success());
    let mut text = Vec::new();
    // Ignore the error that ends the read once the terminal's other side is closed.
    let _ = shown.read_to_end(&mut text);
    assert_eq!(String::from_utf8_lossy(&text), "");
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn wait_without_a_terminal_prints_a_line_a_minute() {
    let sandbox = Sandbox::new();
    let holder = hold(&sandbox, "a", &["--owner", "crew", "--ttl", "1h"]);
    let begun = crate::support::boot();
    let messages = File::create(sandbox.file("messages")).unwrap();
    // The waiter's clock advances a minute every second, so with a short TTL a host stall would
    // look like a long outage.
    let mut command = sandbox.leaselock(&["run", "--ttl", "1h", "a", "--", "true"]);
    command.env("LEASELOCK_TEST_CLOCK", "0 59000000").stderr(Stdio::from(messages));
    let mut waiting = command.spawn().unwrap();
    wait_until("three lines", || {
        let messages = std::fs::read_to_string(sandbox.file("messages")).unwrap();
        messages.lines().filter(|line| line.contains(SITUATION)).count() >= 3
    });
    assert!(crate::support::boot() - begun >= std::time::Duration::from_secs(2));
    kill(nix::unistd::Pid::from_raw(waiting.id().cast_signed()), Signal::SIGTERM).unwrap();
    assert_eq!(waiting.wait().unwrap().code(), Some(143));
    end(holder);
}

//! Tests for `run` at an interactive shell prompt, in a real terminal provided by tmux.

use std::fs;

use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::sys::signal::Signal;

use crate::screen::{Terminal, hold};
use crate::support::{Sandbox, assert_code, line_of, lives, pid_in, wait_until};

const LEASELOCK: &str = env!("CARGO_BIN_EXE_leaselock");

/// Types a command that runs `script` under the lock `a`. `words` is the text to type before and
/// after it.
fn type_run(
    terminal: &Terminal<'_>,
    sandbox: &Sandbox,
    words: [&str; 2],
    options: &str,
    script: &str,
) {
    fs::write(sandbox.file("cmd"), script).unwrap();
    let [before, after] = words;
    terminal.type_in(&format!("{before}$LL run {options} a -- sh cmd{after}"));
    terminal.press("Enter");
}

fn open(sandbox: &Sandbox) -> Terminal<'_> {
    let terminal = Terminal::open(sandbox);
    terminal.type_in(&format!("LL={LEASELOCK}"));
    terminal.press("Enter");
    terminal
}

/// Checks the exit code of the shell's last command.
fn assert_ended(terminal: &Terminal<'_>, sandbox: &Sandbox, code: i32) {
    terminal.type_in("echo $? > code");
    terminal.press("Enter");
    assert_eq!(line_of(&sandbox.file("code")), code.to_string());
}

/// A CMD that logs SIGINT and SIGQUIT, and exits after SIGQUIT.
const NOTES: &str = "trap 'echo int >> log' INT; trap 'echo quit >> log; exit 3' QUIT
    echo $$ > pid; echo > ready; while :; do sleep 0.1; done";

/// Checks that ^C reaches CMD exactly once. A duplicate SIGINT would show in the log before the
/// SIGQUIT that follows.
fn is_told_once(words: [&str; 2], code: i32) {
    let sandbox = Sandbox::new();
    let terminal = open(&sandbox);
    type_run(&terminal, &sandbox, words, "", NOTES);
    line_of(&sandbox.file("ready"));
    terminal.press("C-c");
    assert_eq!(line_of(&sandbox.file("log")), "int");
    assert_code(&sandbox.output(&["run", "-qn", "a", "--", "true"]), 75);
    terminal.press("C-\\");
    let child = pid_in(&sandbox.file("pid"));
    wait_until("its end", || !lives(child));
    assert_ended(&terminal, &sandbox, code);
    assert_eq!(fs::read_to_string(sandbox.file("log")).unwrap(), "int\nquit\n");
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn control_c_reaches_cmd_once_and_the_lock_is_held_until_its_end() {
    is_told_once(["", ""], 3);
    // With stdin redirected, the shell's job keeps the terminal, and `leaselock` forwards the
    // signal.
    is_told_once(["", " < /dev/null"], 3);
}

#[test]
#[ignore = "needs tmux"]
fn control_c_ends_a_loop() {
    for (words, script) in [
        (["", ""], "echo > ready; exec sleep 1000"),
        (["", " < /dev/null"], "echo > ready; exec sleep 1000"),
    ] {
        let sandbox = Sandbox::new();
        let terminal = open(&sandbox);
        let start = format!("for i in 1 2 3; do echo $i >> rounds; {}", words[0]);
        let end = format!("{}; done", words[1]);
        type_run(&terminal, &sandbox, [&start, &end], "", script);
        line_of(&sandbox.file("ready"));
        terminal.press("C-c");
        assert_ended(&terminal, &sandbox, 130);
        assert_eq!(fs::read_to_string(sandbox.file("rounds")).unwrap(), "1\n", "{words:?}");
        assert_eq!(sandbox.state("a"), "free");
    }
}

#[test]
#[ignore = "needs tmux"]
fn control_c_ends_a_loop_during_a_wait() {
    let sandbox = Sandbox::new();
    let terminal = open(&sandbox);
    let held = hold(&sandbox, "a", &[]);
    let start = "for i in 1 2 3; do echo $i >> rounds; ";
    type_run(&terminal, &sandbox, [start, "; done"], "--fair", "true");
    sandbox.wait_for_waiters("a", 1);
    terminal.press("C-c");
    assert_ended(&terminal, &sandbox, 130);
    assert_eq!(fs::read_to_string(sandbox.file("rounds")).unwrap(), "1\n");
    held.signal(Signal::SIGTERM);
    held.output();
    assert_code(&sandbox.output(&["run", "-w", "10s", "--fair", "a", "--", "true"]), 0);
}

#[test]
#[ignore = "needs tmux"]
fn control_c_ends_a_script() {
    for input in ["", " < /dev/null"] {
        let sandbox = Sandbox::new();
        let terminal = open(&sandbox);
        // bash would carry on with the script if `leaselock` handled SIGINT and exited normally.
        let script = format!(
            "{LEASELOCK} run a -- sh -c 'echo > ready; exec sleep 1000'{input}; echo > went-on"
        );
        fs::write(sandbox.file("script"), script).unwrap();
        terminal.type_in("bash script");
        terminal.press("Enter");
        line_of(&sandbox.file("ready"));
        terminal.press("C-c");
        assert_ended(&terminal, &sandbox, 130);
        assert!(!sandbox.file("went-on").exists(), "{input:?}");
    }
}

/// A CMD that reads one line, while continuously appending to the file `beats`.
const READS: &str = "echo $$ > pid; (while :; do echo >> beats; sleep 0.02; done) &
    read line; echo $line > line; exit 3";

fn is_stopped(sandbox: &Sandbox) -> bool {
    let child = pid_in(&sandbox.file("pid"));
    crate::support::is_stopped(child)
}

#[test]
#[ignore = "needs tmux"]
fn control_z_stops_both_and_fg_continues_both() {
    let sandbox = Sandbox::new();
    let terminal = open(&sandbox);
    type_run(&terminal, &sandbox, ["", ""], "--ttl 30s", READS);
    line_of(&sandbox.file("beats"));
    for round in 0..2 {
        terminal.press("C-z");
        terminal.wait_to_see("Stopped");
        wait_until("the child's stop", || is_stopped(&sandbox));
        let beats = fs::metadata(sandbox.file("beats")).unwrap().len();
        // The shell has the terminal back.
        terminal.type_in(&format!("clear; echo > prompt-{round}"));
        terminal.press("Enter");
        line_of(&sandbox.file(&format!("prompt-{round}")));
        assert_eq!(fs::metadata(sandbox.file("beats")).unwrap().len(), beats);
        assert_code(&sandbox.output(&["run", "-qn", "a", "--", "true"]), 75);
        terminal.type_in("fg");
        terminal.press("Enter");
        wait_until("a beat", || fs::metadata(sandbox.file("beats")).unwrap().len() > beats);
    }
    // CMD has the terminal again.
    terminal.type_in("typed");
    terminal.press("Enter");
    assert_eq!(line_of(&sandbox.file("line")), "typed");
    assert_ended(&terminal, &sandbox, 3);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
#[ignore = "needs tmux"]
fn cmd_stopped_for_too_long_does_not_continue_after_the_next_holder() {
    let sandbox = Sandbox::new();
    let terminal = open(&sandbox);
    type_run(&terminal, &sandbox, ["", ""], &format!("--ttl {SHORT_TTL_ARG}"), READS);
    line_of(&sandbox.file("beats"));
    terminal.press("C-z");
    terminal.wait_to_see("Stopped");
    assert!(terminal.screen().contains("is not renewed while leaselock"));
    // The next holder fails if `beats` grows while it holds the lock.
    let script = "beats=$(wc -c < beats); sleep 0.2; [ $(wc -c < beats) = $beats ]";
    assert_code(&sandbox.output(&["run", "-q", "-w", "60s", "a", "--", "sh", "-c", script]), 0);
    let beats = std::fs::read(sandbox.file("beats")).unwrap();
    terminal.type_in("fg");
    terminal.press("Enter");
    assert_ended(&terminal, &sandbox, 120);
    assert!(!lives(pid_in(&sandbox.file("pid"))));
    assert_eq!(std::fs::read(sandbox.file("beats")).unwrap(), beats);
    terminal.wait_to_see("was lost");
}

#[test]
#[ignore = "needs tmux"]
fn background_cmd_gets_the_terminal_after_fg() {
    let sandbox = Sandbox::new();
    let terminal = open(&sandbox);
    type_run(&terminal, &sandbox, ["", " &"], "", READS);
    line_of(&sandbox.file("pid"));
    wait_until("the child's stop", || is_stopped(&sandbox));
    terminal.type_in("fg");
    terminal.press("Enter");
    wait_until("it to go on", || !is_stopped(&sandbox));
    terminal.type_in("typed");
    terminal.press("Enter");
    assert_eq!(line_of(&sandbox.file("line")), "typed");
    assert_ended(&terminal, &sandbox, 3);
}

#[test]
#[ignore = "needs tmux"]
fn closed_terminal_ends_cmd_and_releases_the_lock() {
    for stopped in [false, true] {
        let sandbox = Sandbox::new();
        let terminal = open(&sandbox);
        type_run(&terminal, &sandbox, ["", ""], "", READS);
        line_of(&sandbox.file("beats"));
        if stopped {
            terminal.press("C-z");
            terminal.wait_to_see("Stopped");
        }
        drop(terminal);
        let child = pid_in(&sandbox.file("pid"));
        wait_until("the child's end", || !lives(child));
        wait_until("the release", || sandbox.state("a") == "free");
        // The child may see EOF on stdin, and exit with 3, before SIGHUP reaches it.
        let ended = &sandbox.show("a")["history"][0]["ended"];
        assert!(ended == "interrupted" || ended == "failed", "{ended}, stopped: {stopped}");
    }
}

#[test]
#[ignore = "needs tmux"]
fn job_that_answers_a_hangup_with_0_is_not_done() {
    for (before, script) in [
        ("", "trap 'exit 0' HUP; echo > ready; while :; do sleep 0.1; done"),
        // This shell survives the hangup, so the job gets no SIGHUP. Its input just ends.
        ("trap : HUP; ", "echo > ready; read line; exit 0"),
    ] {
        let sandbox = Sandbox::new();
        let terminal = open(&sandbox);
        type_run(&terminal, &sandbox, [before, ""], "--once", script);
        line_of(&sandbox.file("ready"));

        drop(terminal);

        wait_until("the release", || sandbox.state("a") != "held");
        assert_eq!(sandbox.show("a")["history"][0]["ended"], "interrupted", "{script}");
    }
}

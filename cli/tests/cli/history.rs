//! Tests for `history`, `completions` and `man`.

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{Running, Sandbox, assert_code, line_of, stderr, stdout, unfolded};

/// Sets up a lock with three holds: one released, one broken, and one that's still running.
fn with_a_past() -> (Sandbox, Running) {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "--owner", "first", "a", "--", "true"]), 0);
    let held_by = |owner: &str, ready: &str| {
        let script = "echo > $0; sleep 1000";
        let options = ["run", "--owner", owner, "a", "--", "sh", "-c", script, ready];
        let held = Running::start(&mut sandbox.leaselock(&options));
        line_of(&sandbox.file(ready));
        held
    };
    let second = held_by("second", "one");
    let why = "stuck\u{1b}[2J since noon";
    assert_code(&sandbox.output(&["break", "a", "--force", "--reason", why]), 0);
    assert_code(&second.output(), 120);
    let third = held_by("third", "two");
    (sandbox, third)
}

fn end(held: Running) {
    held.signal(Signal::SIGTERM);
    held.output();
}

#[test]
fn history_lists_holders_and_ends() {
    let (sandbox, held) = with_a_past();
    let output = sandbox.output(&["history", "a"]);
    assert_code(&output, 0);
    let text = unfolded(&output);
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 4, "{text}");
    assert!(lines[0].starts_with("FROM"), "{text}");
    for (line, how, who) in
        [(1, "succeeded", "first ("), (2, "broken", "second ("), (3, "held", "third (")]
    {
        assert!(lines[line].contains(how) && lines[line].contains(who), "{text}");
    }
    assert!(lines[2].contains("stuck\u{fffd}[2J since noon"), "{text}");
    end(held);
}

#[test]
fn json_matches_show() {
    let (sandbox, held) = with_a_past();
    let output = sandbox.output(&["history", "a", "--json"]);
    assert_code(&output, 0);
    let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
    let shown = sandbox.show("a");
    assert_eq!(printed["history"], shown["history"]);
    assert_eq!(printed["holders"][0]["token"], shown["holders"][0]["token"]);
    assert_eq!((&printed["name"], &printed["state"]), (&shown["name"], &shown["state"]));
    end(held);
}

#[test]
fn new_lock_has_no_history_and_an_unreadable_one_is_78() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["history", "new"]);
    assert_code(&output, 0);
    assert_eq!(stdout(&output), "new has no history\n");
    sandbox.record("odd").write("not a record");
    let output = sandbox.output(&["history", "odd"]);
    assert_code(&output, 78);
    assert!(stderr(&output).contains("odd"), "{}", stderr(&output));
}

#[test]
fn completions_and_manual_pages_know_every_command() {
    let sandbox = Sandbox::new();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = sandbox.output(&["completions", shell]);
        assert_code(&output, 0);
        assert!(stdout(&output).contains("history"), "{shell}");
    }
    assert_code(&sandbox.output(&["completions", "cmd.exe"]), 64);
    let output = sandbox.output(&["man"]);
    assert_code(&output, 0);
    assert!(stdout(&output).starts_with(".ie"), "roff: {}", stdout(&output));
    assert!(stdout(&output).contains("leaselock\\-history"), "{}", stdout(&output));
    let output = sandbox.output(&["man", "status"]);
    assert_code(&output, 0);
    assert!(stdout(&output).contains("\\-\\-succeeded"), "{}", stdout(&output));
    // The man page includes what `-h` leaves out.
    let page = stdout(&sandbox.output(&["man", "run"]));
    for text in ["Exit with N instead of 75", "Skip the store check", ".SH \"EXIT CODES\""] {
        assert!(page.contains(text), "{text} is not in {page}");
    }
    // It also includes the manual's passages, without their Markdown.
    for text in [".SH SIGNALS", "LEASELOCK_TOKEN", "mpirun"] {
        assert!(page.contains(text), "{text} is not in {page}");
    }
    for markup in ["](", "**", "```", "<!", "\n| ", "\n#"] {
        assert!(!page.contains(markup), "{markup} is in {page}");
    }
    assert!(stdout(&sandbox.output(&["man", "each"])).contains("spreadsheet"));
    let output = sandbox.output(&["man", "walk"]);
    assert_code(&output, 64);
    assert!(stderr(&output).contains("walk"), "{}", stderr(&output));
}

//! `watch` in a real terminal from tmux.

use std::fs;

use leaselock_test_support::load::fitted_text;
use nix::sys::signal::{Signal, kill};

use crate::screen::{Terminal, hold};
use crate::support::{Running, Sandbox, assert_code, pid_in, stderr, stdout, wait_for};

/// A free lock, a held lock with a queue, and a lock whose holder was killed.
fn sample(sandbox: &Sandbox) -> Vec<Running> {
    assert_code(&sandbox.output(&["run", "etl/free", "--", "true"]), 0);
    let held = hold(sandbox, "etl/held", &["--fair", "--owner", "crew\u{1b}[2J", "--note", "why"]);
    let mut waiting = sandbox.leaselock(&["run", "--fair", "etl/held", "--", "true"]);
    let waiting = Running::start(&mut waiting);
    let vanished = hold(sandbox, "etl/stale", &["--ttl", fitted_text(1), "--owner", "bob"]);
    vanished.kill_with_watchdog();
    wait_for("a waiter", || {
        sandbox.show("etl/held")["waiters"].as_array().filter(|waiters| waiters.len() == 1).cloned()
    });
    wait_for("an expired lease", || Some(sandbox.state("etl/stale")).filter(|it| it == "expired"));
    vec![held, waiting]
}

#[test]
fn watch_shows_and_breaks_locks_and_restores_the_terminal() {
    let sandbox = Sandbox::new();
    let Some(terminal) = Terminal::open(&sandbox) else { return };
    let _running = sample(&sandbox);
    let victim = hold(&sandbox, "etl/victim", &["--owner", "crew\u{1b}[2J"]);
    terminal.run("leaselock watch --every 500ms etl/");
    terminal.wait_to_see("etl/victim     held");
    assert!(terminal.row("etl/free").contains("free"));
    let held = terminal.row("etl/held");
    assert!(held.contains("crew\u{fffd}[2J") && held.contains("1     ▶"), "who waits: {held}");
    assert!(terminal.row("etl/victim").contains('█'), "what is left");
    assert!(terminal.row("etl/stale").contains("expired"));
    wait_for("requests", || {
        let screen = terminal.screen();
        let footer = screen.lines().find(|line| line.contains("requests in"))?.to_owned();
        let count: u64 = footer.split(' ').next()?.parse().ok()?;
        (count > 4).then_some(())
    });

    // Tiny sizes work too.
    for (width, height) in [("9", "2"), ("30", "6"), ("80", "24")] {
        assert_code(&terminal.tmux(&["resize-window", "-x", width, "-y", height]), 0);
        wait_for("rows", || terminal.screen().contains("etl/").then_some(()));
    }

    terminal.press("/");
    terminal.type_in("victim");
    wait_for("the filter", || (!terminal.screen().contains("etl/held")).then_some(()));
    terminal.press("Enter");
    terminal.press("Enter");
    terminal.wait_to_see("the highest issued");
    terminal.press("Escape");
    wait_for("the list", || terminal.screen().contains("QUEUE").then_some(()));
    terminal.press("b");
    let question = terminal.wait_to_see("Release etl/victim by force?");
    assert!(question.contains("crew\u{fffd}[2J ("), "who is asked about: {question}");
    terminal.press("n");
    wait_for("no question", || (!terminal.screen().contains("by force?")).then_some(()));
    assert_eq!(sandbox.state("etl/victim"), "held");
    terminal.press("b");
    terminal.wait_to_see("by force?");
    terminal.press("y");
    terminal.wait_to_see("must stop");
    wait_for("its end", || (sandbox.state("etl/victim") == "free").then_some(()));
    let shown = sandbox.show("etl/victim");
    assert_eq!(shown["state"], "free");
    assert_eq!(shown["history"][0]["ended"], "broken");
    wait_for("the row", || terminal.row("etl/victim").contains("free").then_some(()));
    // Esc clears the filter, and does not quit.
    terminal.press("Escape");
    terminal.wait_to_see("etl/held");
    terminal.press("q");
    terminal.assert_as_before(0);
    victim.signal(Signal::SIGTERM);
    victim.output();
}

#[test]
fn signal_restores_the_terminal() {
    for (signal, code) in [(Signal::SIGTERM, 143), (Signal::SIGHUP, 129)] {
        let sandbox = Sandbox::new();
        let Some(terminal) = Terminal::open(&sandbox) else { return };
        terminal.run("sh -c 'echo $$ > pid; exec leaselock watch'");
        terminal.wait_to_see("there are no locks here");
        kill(pid_in(&sandbox.file("pid")), signal).unwrap();
        terminal.assert_as_before(code);
    }
}

#[test]
fn control_c_and_errors_restore_the_terminal() {
    let sandbox = Sandbox::new();
    let Some(terminal) = Terminal::open(&sandbox) else { return };
    terminal.run("leaselock watch");
    terminal.wait_to_see("there are no locks here");
    terminal.press("C-c");
    terminal.assert_as_before(0);
    fs::remove_file(sandbox.file("ended")).unwrap();
    // No server listens there.
    let store = "s3://b?aws_endpoint=http://127.0.0.1:9&aws_allow_http=true&aws_access_key_id=a\
        &aws_secret_access_key=b&aws_region=c";
    terminal.run(&format!("leaselock watch --store '{store}'"));
    let screen = terminal.assert_as_before(69);
    assert!(screen.contains("hint: is the store running"), "{screen}");
}

#[test]
fn control_z_restores_the_terminal_until_fg() {
    let sandbox = Sandbox::new();
    let Some(terminal) = Terminal::open(&sandbox) else { return };
    let enter = |line: &str| {
        terminal.type_in(line);
        terminal.press("Enter");
    };
    enter("stty -a > before");
    enter(&format!("{} watch", env!("CARGO_BIN_EXE_leaselock")));
    for round in 0..2 {
        terminal.wait_to_see("there are no locks here");
        terminal.press("C-z");
        terminal.wait_to_see("Stopped");
        enter(&format!("stty -a > after; echo > ended; echo code {round}"));
        terminal.assert_as_before(round);
        fs::remove_file(sandbox.file("ended")).unwrap();
        enter("clear; echo 'stty -a > before'; fg");
    }
    terminal.wait_to_see("there are no locks here");
    terminal.press("q");
    enter("echo code $?; stty -a > after; echo > ended");
    terminal.assert_as_before(0);
}

#[test]
fn no_color_is_respected() {
    for (variable, expected) in [("", true), ("NO_COLOR=1 ", false)] {
        let sandbox = Sandbox::new();
        let Some(terminal) = Terminal::open(&sandbox) else { return };
        let _held = hold(&sandbox, "a", &[]);
        terminal.run(&format!("{variable}leaselock watch"));
        terminal.wait_to_see("▶");
        let screen = stdout(&terminal.tmux(&["capture-pane", "-p", "-e"]));
        let colours = screen.split("\u{1b}[").skip(1).flat_map(|part| {
            let numbers = part.split('m').next().unwrap_or_default().split(';');
            numbers.filter_map(|number| number.parse::<u8>().ok()).collect::<Vec<_>>()
        });
        let is_coloured = colours.into_iter().any(|number| matches!(number, 30..=38 | 90..=97));
        assert_eq!(is_coloured, expected, "{screen:?}");
        terminal.press("q");
        terminal.assert_as_before(0);
    }
}

#[test]
fn watch_without_a_terminal_suggests_ls() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["watch"]);
    assert_code(&output, 64);
    assert!(stderr(&output).contains("leaselock ls"), "{}", stderr(&output));
    let output = sandbox.output(&["watch", "--every", "499ms"]);
    assert_code(&output, 64);
    let message = stderr(&output);
    assert!(message.contains("499ms") && message.contains("500ms"), "{message}");
}

//! Tests for when nothing reads stderr. Messages may be lost, but the work must not be affected.

use std::fs;
use std::io::Write;

use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::Signal;

use crate::screen::{Terminal, hold};
use crate::support::{Running, Sandbox, assert_code, line_of, under, wait_until};
use crate::terminal::at_terminal;

/// A script that exits once the lock `a` has been renewed twice.
pub(crate) const RENEWED: &str = concat!(
    "until '",
    env!("CARGO_BIN_EXE_leaselock"),
    r#"' show --json a | grep -q '"renewals": *[2-9]'; do sleep 0.5; done; echo > renewed"#
);

#[test]
fn full_pipe_stops_neither_cmd_nor_term_nor_the_release() {
    let sandbox = Sandbox::new();
    let (_reader, mut pipe) = std::io::pipe().unwrap();
    let size = fcntl(&pipe, FcntlArg::F_GETPIPE_SZ).unwrap();
    pipe.write_all(&vec![0; size.try_into().unwrap()]).unwrap();
    let script = format!("{RENEWED}; exec sleep 600");
    let run = ["run", "-vvv", "--json", "--ttl", SHORT_TTL_ARG, "a", "--", "sh", "-c", &script];
    let mut run = under(&sandbox, &["sh", "-c", "exec \"$@\" 2>&0", "sh"], &run);
    let run = Running::start(run.stdin(pipe));
    line_of(&sandbox.file("renewed"));
    run.signal(Signal::SIGTERM);
    assert_code(&run.output(), 143);
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn control_s_during_the_wait_does_not_keep_the_lock() {
    let sandbox = Sandbox::new();
    let holder = hold(&sandbox, "a", &[]);
    let (run, mut keyboard) =
        at_terminal(&sandbox, &["run", "--ttl", SHORT_TTL_ARG, "a", "--", "true"]);
    keyboard.write_all(b"\x13").unwrap();
    // A waiter sets `wanted_since` after its first message, so this shows that it got past the
    // write.
    wait_until("a long wait", || sandbox.record("a").text().contains("wanted_since"));
    holder.signal(Signal::SIGTERM);
    assert_code(&run.output(), 0);
}

/// CMD has the terminal, so `leaselock` writes its warning about `docker run` from the background.
#[test]
#[ignore = "needs tmux"]
fn tostop_does_not_stop_the_renewals() {
    let sandbox = Sandbox::new();
    let terminal = Terminal::open(&sandbox);
    fs::write(sandbox.file("run"), RENEWED).unwrap();
    terminal.run(&format!(
        "stty tostop; ln -s /bin/sh docker; leaselock run --ttl {SHORT_TTL_ARG} a -- ./docker run"
    ));
    terminal.wait_to_see("through a service");
    line_of(&sandbox.file("renewed"));
}

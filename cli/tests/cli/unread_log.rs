//! Nobody reads stderr. A message may be lost, never the work.

use std::fs;
use std::io::Write;

use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::Signal;

use crate::screen::{Terminal, hold};
use crate::support::{Running, Sandbox, assert_code, finish, line_of, require, under, wait_until};
use crate::terminal::at_terminal;

/// Ends after two renewals.
pub(crate) const RENEWED: &str = "for i in 1 2; do
    last=$(cat $LEASELOCK_STATUS_FILE)
    while [ \"$last\" = \"$(cat $LEASELOCK_STATUS_FILE)\" ]; do sleep 0.1; done
done; echo > renewed";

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
    // A waiter sets the waiter hint after its first message.
    wait_until("a long wait", || sandbox.record("a").text().contains("wanted_since"));
    holder.signal(Signal::SIGTERM);
    assert_code(&run.output(), 0);
}

/// CMD has the terminal, so `leaselock` writes from the background: its warning of `docker run`.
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

/// Each update of the status file by the main thread would hang, as on a share that does not answer.
#[test]
#[ignore = "needs strace"]
fn hanging_status_file_does_not_keep_the_lock() {
    require("strace");
    let sandbox = Sandbox::new();
    let strace = ["strace", "-o", "calls", "-e", "inject=/^rename:delay_enter=100s:when=2+"];
    let run = ["run", "--ttl", SHORT_TTL_ARG, "a", "--", "sh", "-c", RENEWED];
    assert_code(&finish(&mut under(&sandbox, &strace, &run)), 0);
    assert_eq!(sandbox.state("a"), "free");
}

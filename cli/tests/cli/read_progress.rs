//! Tests the spinner shown by subcommands that read many records before printing anything.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use nix::pty::openpty;

use crate::support::{Sandbox, assert_code, finish, leaselock};

#[test]
#[ignore = "needs an emulator"]
fn terminal_shows_a_count_that_is_erased_at_the_end() {
    let sandbox = Sandbox::new();
    let url = Backend::Ministack.fresh_url();
    let (proxy, proxied_url) = url.proxied();
    fs::write(sandbox.file("items"), "fast\nslow\n").unwrap();
    let command = |line: &str| {
        let mut command = leaselock(&proxied_url, sandbox.files());
        command.args(line.split(' ')).stdin(File::open(sandbox.file("items")).unwrap());
        command
    };
    assert_code(&finish(&mut command("--no-check each job -- true")), 0);

    for line in ["history --since 1d", "history job/", "show job", "each --dry-run job -- true"] {
        proxy.plan(|request| {
            if request.path.ends_with("/slow.lock") { Fault::CommitThenHold } else { Fault::Pass }
        });
        let pty = openpty(None, None).unwrap();
        let mut child = command(line)
            .env("TERM", "xterm")
            .stdout(Stdio::null())
            .stderr(Stdio::from(pty.slave))
            .spawn()
            .unwrap();
        let mut terminal = BufReader::new(File::from(pty.master));

        // This can't hang if the spinner is missing: the CLI eventually gives up on the slow read
        // and exits, which closes the terminal.
        let mut frames = terminal.by_ref().split(b'\r').map_while(Result::ok);
        let has_count = frames.any(|frame| {
            let frame = String::from_utf8_lossy(&frame);
            frame.contains(" records read") && !frame.contains(" 0 records")
        });
        proxy.pass();
        proxy.release_responses();

        // Ignore the error, which is how Linux reports a closed terminal.
        let mut rest = Vec::new();
        let _ = terminal.read_to_end(&mut rest);
        assert!(child.wait().unwrap().success() && has_count, "{line}");

        let rest = String::from_utf8_lossy(&rest);
        let (_, after_erasure) = rest.rsplit_once("\x1b[2K").unwrap();
        assert!(!after_erasure.contains("records read"), "{line}: {rest:?}");
    }
}

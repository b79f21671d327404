//! Tests for the branches that the CLI takes on macOS, whose limits `like_macos.c` imitates.

use std::process::Command;

use nix::sys::signal::{Signal, kill};

use crate::support::{Sandbox, assert_code, finish, lives, pid_in, stderr};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/interop/like_macos.c");

fn new_mac() -> Sandbox {
    let sandbox = Sandbox::new();
    let options = ["-shared", "-fPIC", SOURCE, "-o"];
    assert_code(&finish(Command::new("cc").args(options).arg(sandbox.file("macos.so"))), 0);
    sandbox
}

fn leaselock(mac: &Sandbox, arguments: &[&str]) -> Command {
    let mut command = mac.leaselock(arguments);
    command.env("LD_PRELOAD", mac.file("macos.so"));
    command
}

#[test]
fn records_and_handles_are_written_on_a_share_that_refuses_a_full_sync() {
    let mac = new_mac();
    // This makes the record too long for a link, so that its file is synced too.
    let note = "n".repeat(1000);
    for arguments in [
        &["run", "--note", &note, "a", "--", "true"][..],
        &["acquire", "--ttl", "10m", "--handle", "handle", "a"],
        &["release", "--handle", "handle"],
    ] {
        assert_code(&finish(leaselock(&mac, arguments).env("LIKE_MACOS_SMB", "1")), 0);
    }
    assert_eq!(mac.state("a"), "free");
}

#[test]
fn hint_about_a_helper_works_without_setsid() {
    const HELPER: &str = "sleep 60 >/dev/null 2>&1 & echo $! > helper";
    let mac = new_mac();
    let run = |key, script| {
        let call = ["run", "--once", "--kill-grace", "100ms", key, "--", "sh", "-c", script];
        finish(&mut leaselock(&mac, &call))
    };

    let refused = run("a", HELPER);
    assert_code(&refused, 122);
    let text = stderr(&refused);
    assert!(!text.contains("setsid"), "{text}");

    let advice = text.split('`').find(|part| part.contains("HELPER &")).expect("has a command");
    let script = advice.replace("HELPER &", HELPER);
    assert_code(&run("b", &script), 0);
    let helper = pid_in(&mac.file("helper"));
    assert!(lives(helper));
    kill(helper, Signal::SIGKILL).unwrap();
}

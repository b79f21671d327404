//! Where `LEASELOCK_DONE_FILE` is, and what happens if there is no place for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use nix::sys::signal::Signal;

use crate::container::first_process;
use crate::support::{
    Running, Sandbox, assert_code, finish, line_of, stderr, stdout, under, wait_until,
};

#[test]
fn directory_is_private_and_falls_back_to_tmp() {
    for tmpdir in ["/nonexistent", "/proc", "", "."] {
        let sandbox = Sandbox::new();
        let script =
            r#"cd /; touch "$LEASELOCK_DONE_FILE"; stat -c '%a %n' "${LEASELOCK_DONE_FILE%/*}""#;
        let mut command = sandbox.leaselock(&["run", "--once", "a", "--", "sh", "-c", script]);

        let output = finish(command.env("TMPDIR", tmpdir).env("XDG_RUNTIME_DIR", sandbox.files()));

        assert_eq!(stderr(&output), "", "{tmpdir:?}");
        let text = stdout(&output);
        let directory = Path::new(text.trim().strip_prefix("700 ").expect(&text));
        assert_eq!(directory.parent(), Some(Path::new("/tmp")));
        assert!(!directory.exists());
    }
}

#[test]
fn watchdog_removes_the_directory_after_a_crash() {
    let sandbox = Sandbox::new();
    let script =
        r#"touch "$LEASELOCK_DONE_FILE"; echo "$LEASELOCK_DONE_FILE" > path; exec sleep 600"#;
    let run =
        Running::start(&mut sandbox.leaselock(&["run", "--once", "a", "--", "sh", "-c", script]));
    let file = PathBuf::from(line_of(&sandbox.file("path")));
    assert!(file.exists() && file.starts_with(sandbox.files()), "{file:?}");

    run.signal(Signal::SIGKILL);

    wait_until("the removal", || !file.parent().unwrap().exists());
}

/// Runs the command with nine items on stdin, in a container in which `folders` are read-only.
fn with_read_only(sandbox: &Sandbox, folders: &str, arguments: &[&str]) -> Output {
    // The store may be below one of the folders, and stays writable as a mount of its own.
    let setup = format!(
        r#"set -e; mount --bind "$0" "$0"
        for folder in {folders}; do mount --rbind $folder $folder; mount -o remount,bind,ro $folder; done
        unset TMPDIR XDG_RUNTIME_DIR; seq 9 | "$@""#
    );
    let store = sandbox.directory().to_str().unwrap();
    finish(&mut under(
        sandbox,
        &[first_process(), &["sh", "-c", &setup, store]].concat(),
        arguments,
    ))
}

#[test]
#[ignore = "needs a PID namespace"]
fn no_documented_form_fails_after_its_payment() {
    let sandbox = Sandbox::new();
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/tools/once.md");
    let unfinished = ["run", "--once", "--kill-grace=10ms", "a", "--", "sh", "-c", "sleep 600 &"];
    for (text, program) in [
        (fs::read_to_string(page).unwrap(), "./pay.sh"),
        (stdout(&sandbox.output(&["run", "--help"])), "./pay"),
        (stderr(&sandbox.output(&unfinished)), "CMD"),
    ] {
        let line = text.lines().find(|line| line.contains("touch \"$LEASELOCK_DONE_FILE"));
        let script = line.expect(&text).split('\'').nth(1).unwrap().replace(program, "echo paid");
        let run = ["run", "--once", "a", "--", "sh", "-c", &script];
        let sandbox = Sandbox::new();

        let refused = with_read_only(&sandbox, "/tmp /dev/shm", &run);
        assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");

        let paid = with_read_only(&sandbox, "/tmp", &run);
        assert_code(&paid, 0);
        assert_eq!(stdout(&paid), "paid\n");
    }
}

#[test]
#[ignore = "needs a PID namespace"]
fn missing_folder_is_reported_once_in_a_call_that_could_use_it() {
    for (call, warnings) in [("run", 0), ("run --once", 1), ("each", 1), ("each --jobs 3", 1)] {
        let line = format!("-q {call} a -- true");
        let arguments: Vec<_> = line.split(' ').collect();

        let output = with_read_only(&Sandbox::new(), "/tmp /dev/shm", &arguments);

        assert_code(&output, 0);
        assert_eq!(
            stderr(&output).matches("no LEASELOCK_DONE_FILE").count(),
            warnings,
            "{output:?}"
        );
    }
}

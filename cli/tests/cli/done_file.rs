//! Tests where `LEASELOCK_DONE_FILE` is placed, and what happens if no location is available.

use std::fs;
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Output;

use nix::sys::signal::Signal;

use crate::container::first_process;
use crate::support::{
    Running, Sandbox, assert_code, finish, line_of, require_root, stderr, stderr_without_progress,
    stdout, under, wait_until,
};

#[test]
fn directory_is_private_and_falls_back_to_tmp() {
    for tmpdir in ["/nonexistent", "/proc", "", "."] {
        let sandbox = Sandbox::new();
        let script =
            r#"cd /; touch "$LEASELOCK_DONE_FILE"; stat -c '%a %n' "${LEASELOCK_DONE_FILE%/*}""#;
        let mut command = sandbox.leaselock(&["run", "--once", "a", "--", "sh", "-c", script]);

        let output = finish(command.env("TMPDIR", tmpdir).env("XDG_RUNTIME_DIR", sandbox.files()));

        assert_eq!(stderr_without_progress(&output), "", "{tmpdir:?}");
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

/// Checks that the watchdog's cleanup after a crash spares files that aren't ours. `occupy` creates
/// a decoy with the name of the run's done-file directory, in a candidate location that the run
/// didn't use.
fn assert_crash_spares(occupy: impl FnOnce(&Path)) {
    let sandbox = Sandbox::new();
    let unused = sandbox.file("unused");
    fs::create_dir(&unused).unwrap();
    let script = r#"echo "${LEASELOCK_DONE_FILE%/*}" > path; exec sleep 600"#;
    let mut command = sandbox.leaselock(&["run", "--once", "a", "--", "sh", "-c", script]);
    let run = Running::start(command.env("XDG_RUNTIME_DIR", &unused));
    let used = PathBuf::from(line_of(&sandbox.file("path")));
    let foreign = unused.join(used.file_name().unwrap());
    occupy(&foreign);
    fs::write(foreign.join("done"), "").unwrap();

    run.signal(Signal::SIGKILL);

    // This waits for the cleanup, because the watchdog frees the key only afterwards.
    assert_code(&sandbox.output(&["run", "--once", "a", "--", "true"]), 0);
    assert!(!used.exists());
    assert!(foreign.join("done").exists());
}

#[test]
fn watchdog_deletes_nothing_through_a_link() {
    assert_crash_spares(|path| symlink(".", path).unwrap());
}

#[test]
#[ignore = "needs root"]
fn watchdog_deletes_no_file_in_the_directory_of_another_user() {
    require_root();
    assert_crash_spares(|path| {
        fs::create_dir(path).unwrap();
        chown(path, Some(65534), None).unwrap();
    });
}

const REMOVE_DIRECTORY: &str = r#"rmdir "${LEASELOCK_DONE_FILE%/*}""#;

/// Returns the page that documents the done file.
fn page() -> String {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/concepts/finished.md");
    fs::read_to_string(page).unwrap()
}

/// Extracts the script that `text` recommends, and substitutes `work` for its program.
fn recommended(text: &str, work: &str) -> String {
    let line = text.lines().find(|line| line.contains("touch \"$LEASELOCK_DONE_FILE"));
    let script = line.expect(text).split('\'').nth(1).unwrap();
    assert!(script.contains("./pay.sh"), "{script}");
    script.replace("./pay.sh", &format!("{{ {work}; }}"))
}

/// Runs `script` through `starter` twice under the same key, and returns the combined stdout.
fn call_twice(starter: &[&str], script: &str) -> String {
    let sandbox = Sandbox::new();
    let run = [&["run", "--once", "--kill-grace=10ms", "a", "--"], starter, &["sh", "-c", script]]
        .concat();
    let first = stdout(&sandbox.output(&run));
    let second = stdout(&sandbox.output(&run));
    first + &second
}

#[test]
fn documented_form_fails_only_if_its_work_does() {
    let text = page();
    let pay = recommended(&text, "echo paid");
    assert_eq!(call_twice(&["env", "LEASELOCK_DONE_FILE="], &pay), "paid\n");

    let cleaned = recommended(&text, &format!("echo paid; {REMOVE_DIRECTORY}"));
    assert_eq!(call_twice(&[], &cleaned), "paid\n");

    let failing = recommended(&text, "echo declined; false");
    assert_eq!(call_twice(&[], &failing), "declined\ndeclined\n");
}

#[test]
#[ignore = "needs root"]
fn no_documented_form_pays_twice_as_another_user() {
    require_root();
    let other_user = ["setpriv", "--reuid=65534", "--clear-groups"];
    let text = page();
    assert_eq!(call_twice(&other_user, &recommended(&text, "echo paid")), "paid\n");
}

/// Runs the CLI with nine items on stdin, in a container where `folders` are read-only.
fn with_read_only(sandbox: &Sandbox, folders: &str, arguments: &[&str]) -> Output {
    // The store may be inside one of `folders`, so give it its own mount to keep it writable.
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
fn directory_falls_back_to_shared_memory() {
    let script = r#"touch "$LEASELOCK_DONE_FILE"; exit 1"#;
    let sandbox = Sandbox::new();

    with_read_only(&sandbox, "/tmp", &["run", "--once", "a", "--", "sh", "-c", script]);

    assert_code(&sandbox.output(&["run", "--once", "a", "--", "false"]), 0);
}

#[test]
#[ignore = "needs a PID namespace"]
fn scheduled_job_starts_without_a_folder_only_if_it_has_no_cursor() {
    for (cursor, code, printed) in [("", 0, "ran\n"), ("100", 78, "")] {
        let sandbox = Sandbox::new();
        let job = |script| ["run", "--once-per", "1s", "a", "--", "sh", "-c", script];
        let load = format!("echo {cursor} > $LEASELOCK_CURSOR_FILE");
        assert_code(&sandbox.output(&job(&load)), 0);
        wait_until("the next period", || !sandbox.output(&job("false")).status.success());

        let output = with_read_only(&sandbox, "/tmp /dev/shm", &job("echo ran"));

        assert_code(&output, code);
        assert_eq!(stdout(&output), printed);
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

//! Tests for CMD's environment, and for the background processes that it leaves behind.

use std::fs;
use std::process::Stdio;

use crate::support::{
    Sandbox, assert_code, finish, lives, pid_in, report, stderr, stderr_without_progress, stdout,
    wait_until, without_configuration,
};

#[test]
fn environment_has_the_lock_and_its_token() {
    let sandbox = Sandbox::new();
    let script = "echo $LEASELOCK_NAME; echo $LEASELOCK_TOKEN; echo $LEASELOCK_HOLDER; \
                  echo $LEASELOCK_STORE; ";
    let output = sandbox.output(&["run", "--json", "etl/nightly", "--", "sh", "-c", script]);
    assert_code(&output, 0);
    let text = stdout(&output);
    let lines: Vec<_> = text.lines().collect();
    let [name, token, holder, store] = lines[..] else { panic!("{text}") };
    assert_eq!(name, "etl/nightly");
    assert_eq!(token, report(&output)["token"].to_string());
    assert_eq!(holder.len(), 36, "{holder} is a UUID");
    assert_eq!(store.trim_end_matches('/'), sandbox.url);
}

#[test]
fn cmd_gets_the_standard_streams() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.file("in"), "from stdin").unwrap();
    let stdin = fs::File::open(sandbox.file("in")).unwrap();
    let script = "cat; echo to stderr >&2";
    let mut command = sandbox.leaselock(&["run", "a", "--", "sh", "-c", script]);
    let output = finish(command.stdin(Stdio::from(stdin)));
    assert_code(&output, 0);
    assert_eq!(stdout(&output), "from stdin");
    assert_eq!(stderr_without_progress(&output), "to stderr\n");
}

#[test]
fn cmd_has_its_own_group_and_no_blocked_signals() {
    let sandbox = Sandbox::new();
    let script = "ps -o pgid= -p $$ | tr -d ' '; echo $$; grep ^Sig[BI] /proc/self/status";
    let output = sandbox.output(&["run", "a", "--", "sh", "-c", script]);
    let text = stdout(&output);
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines[0], lines[1], "{text}");
    assert!(lines[2].ends_with("\t0000000000000000"), "nothing is blocked: {text}");
}

#[test]
fn signals_that_nohup_ignores_stay_ignored() {
    let sandbox = Sandbox::new();
    let script = "trap '' HUP; exec \"$@\"";
    let mut command = std::process::Command::new("sh");
    without_configuration(&mut command);
    command.args(["-c", script, "sh", env!("CARGO_BIN_EXE_leaselock"), "run", "a", "--"]);
    command.args(["grep", "^SigIgn", "/proc/self/status"]).env("LEASELOCK_STORE", &sandbox.url);
    let output = finish(&mut command);
    let text = stdout(&output);
    let ignored = u64::from_str_radix(text.trim().rsplit('\t').next().unwrap(), 16).unwrap();
    assert_eq!(ignored & 1, 1, "HUP: {text}");
}

#[test]
fn background_processes_end_before_the_release() {
    let sandbox = Sandbox::new();
    let script = "(trap '' TERM; while :; do sleep 0.1; done) & echo $! > stubborn
        sleep 1000 & echo $! > meek
        exit 5";
    let output = sandbox.output(&["run", "--kill-grace", "200ms", "a", "--", "sh", "-c", script]);
    assert_code(&output, 5);
    assert!(!lives(pid_in(&sandbox.file("meek"))));
    assert!(!lives(pid_in(&sandbox.file("stubborn"))));
    assert!(stderr(&output).contains("in the background"), "{}", stderr(&output));
    assert_eq!(sandbox.state("a"), "free");
}

#[test]
fn background_processes_run_on_with_warn() {
    let sandbox = Sandbox::new();
    for starter in ["", "setsid"] {
        let script = format!("{starter} tail -f /dev/null >/dev/null 2>&1 & echo $! > pid");
        let run = ["run", "--on-lost=warn", "--kill-grace=100ms", "a", "--", "sh", "-c", &script];
        assert_code(&sandbox.output(&run), 0);
        let left = pid_in(&sandbox.file("pid"));
        assert!(lives(left));
        nix::sys::signal::kill(left, nix::sys::signal::Signal::SIGKILL).unwrap();
    }
}

#[test]
fn watchdog_ends_and_the_done_file_is_deleted() {
    let sandbox = Sandbox::new();
    let script = r#"echo $PPID > watchdog; touch "$LEASELOCK_DONE_FILE""#;
    let output = sandbox.output(&["run", "--once", "a", "--", "sh", "-c", script]);
    assert_code(&output, 0);
    let watchdog = pid_in(&sandbox.file("watchdog"));
    wait_until("the watchdog's end", || !lives(watchdog));
    let left: Vec<_> = fs::read_dir(sandbox.files())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn max_hold_that_ends_before_cmd_can_start_fails_the_call() {
    let sandbox = Sandbox::new();
    let calls = ["run --wait 3s a", "run b c", "run --once --wait 3s d"];
    for call in calls {
        let line = format!("{call} --max-hold 1ms -- sleep 1000");
        assert_code(&sandbox.output(&line.split(' ').collect::<Vec<_>>()), 120);
    }
}

#[test]
fn max_hold_stops_cmd() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["run", "--max-hold", "1s", "a", "--", "sleep", "1000"]);
    assert_code(&output, 120);
}

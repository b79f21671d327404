//! `run --once`.

use std::fs;
use std::process::Output;

use leaselock_test_support::load::fitted_text;
use nix::sys::signal::Signal;

use crate::support::{
    Running, Sandbox, assert_code, line_of, lives, pid_in, report, stderr, stdout, wait_for,
};

/// Adds a line each time it runs.
const JOB: &str = "echo ran >> runs";

fn once(sandbox: &Sandbox, options: &[&str], script: &str) -> Running {
    let mut arguments = vec!["run", "--once", "--json", "--ttl", fitted_text(2)];
    arguments.extend(options);
    arguments.extend(["a", "--", "sh", "-c", script]);
    Running::start(&mut sandbox.leaselock(&arguments))
}

fn run_once(sandbox: &Sandbox, options: &[&str], script: &str) -> Output {
    once(sandbox, options, script).output()
}

#[track_caller]
fn assert_ended(output: &Output, outcome: &str, code: i32) {
    assert_code(output, code);
    assert_eq!(report(output)["outcome"], outcome);
}

fn runs(sandbox: &Sandbox) -> usize {
    fs::read_to_string(sandbox.file("runs")).map_or(0, |text| text.lines().count())
}

#[test]
fn successful_command_is_not_run_again() {
    let sandbox = Sandbox::new();
    assert_ended(&run_once(&sandbox, &["--owner", "payroll"], JOB), "completed", 0);
    let again = run_once(&sandbox, &[], JOB);
    assert_ended(&again, "already_done", 0);
    assert_eq!(report(&again)["token"], serde_json::Value::Null);
    let text = stderr(&again);
    assert!(text.contains("a: not run again: payroll ("), "{text}");
    let quiet = sandbox.output(&["run", "--once", "-q", "a", "--", "sh", "-c", JOB]);
    assert_code(&quiet, 0);
    assert_eq!(stderr(&quiet), "");
    assert_eq!(runs(&sandbox), 1);
    let record = sandbox.object("a.once").text();
    assert!(record.contains("\"result\":{\"exit_code\":0}"), "{record}");
    // The lock of the same name is independent.
    assert_eq!(stdout(&sandbox.output(&["ls", "--json"])), "");
    assert_code(&sandbox.output(&["run", "a", "--", "sh", "-c", JOB]), 0);
    assert_eq!(runs(&sandbox), 2);
}

/// For example, a payment must not be repeated because `gpg` has left its agent running.
#[test]
fn background_process_does_not_undo_the_success() {
    let sandbox = Sandbox::new();
    let script = format!("{JOB}; setsid sleep 1000 >/dev/null 2>&1 &");
    let output = run_once(&sandbox, &[], &script);
    assert_ended(&output, "completed", 0);
    // The process may still be `sh` or `setsid`.
    assert!(stderr(&output).contains("left in the background: s"), "{}", stderr(&output));
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
    assert_eq!(runs(&sandbox), 1);
}

#[test]
fn failed_command_may_be_run_again() {
    let sandbox = Sandbox::new();
    for (script, code) in [("exit 7", 7), ("kill -TERM $$", 143), ("kill -9 $$", 137)] {
        let script = format!("{JOB}; {script}");
        assert_ended(&run_once(&sandbox, &[], &script), "completed", code);
    }
    let unknown = sandbox.output(&["run", "--once", "a", "--", "no-such-command-anywhere"]);
    assert_code(&unknown, 127);
    assert_ended(&run_once(&sandbox, &["-n"], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 4);
}

#[test]
fn one_of_several_commands_runs() {
    let sandbox = Sandbox::new();
    let script = format!("{JOB}; sleep 0.5");
    let all: Vec<_> = (0..4).map(|_| once(&sandbox, &[], &script)).collect();
    let mut outcomes: Vec<_> = all
        .into_iter()
        .map(|running| {
            let output = running.output();
            assert_code(&output, 0);
            report(&output)["outcome"].as_str().unwrap().to_owned()
        })
        .collect();
    outcomes.sort();
    assert_eq!(outcomes, ["already_done", "already_done", "already_done", "completed"]);
    assert_eq!(runs(&sandbox), 1);
}

#[test]
fn running_key_counts_as_busy() {
    let sandbox = Sandbox::new();
    let script = format!("{JOB}; while [ ! -e go ]; do sleep 0.02; done");
    let running = once(&sandbox, &[], &script);
    line_of(&sandbox.file("runs"));
    let busy = run_once(&sandbox, &["-n"], JOB);
    assert_ended(&busy, "busy", 75);
    assert!(stderr(&busy).contains("a is held by"), "{}", stderr(&busy));
    assert_ended(&run_once(&sandbox, &["-w", "300ms"], JOB), "timed_out", 75);
    assert_ended(&run_once(&sandbox, &["--skip-if-busy"], JOB), "skipped", 0);
    fs::write(sandbox.file("go"), "").unwrap();
    assert_ended(&running.output(), "completed", 0);
    assert_eq!(runs(&sandbox), 1);
}

#[test]
fn lost_run_is_stopped_and_not_recorded() {
    let sandbox = Sandbox::new();
    // Its exit code is 0 only because it was printed to end.
    let script = format!("trap 'exit 0' TERM; {JOB}; while :; do sleep 0.02; done");
    let lost = run_once(&sandbox, &["--max-hold", fitted_text(1)], &script);
    assert_ended(&lost, "lost", 120);
    assert_ended(&run_once(&sandbox, &[], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 2);
}

#[test]
fn another_process_takes_over_after_a_crash() {
    let sandbox = Sandbox::new();
    let script = format!("echo $$ > pid; {JOB}; while :; do sleep 0.02; done");
    let running = once(&sandbox, &[], &script);
    let child = pid_in(&sandbox.file("pid"));
    line_of(&sandbox.file("runs"));
    running.signal(Signal::SIGKILL);
    let second = run_once(&sandbox, &[], JOB);
    assert_ended(&second, "completed", 0);
    wait_for("the child's end", || (!lives(child)).then_some(()));
    assert_eq!(runs(&sandbox), 2);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn command_runs_again_after_its_retention() {
    let sandbox = Sandbox::new();
    assert_ended(&run_once(&sandbox, &["--retention", "1s"], JOB), "completed", 0);
    wait_for("another run", || {
        let output = run_once(&sandbox, &["--retention", "1h"], JOB);
        (report(&output)["outcome"] == "completed").then_some(())
    });
    assert_eq!(runs(&sandbox), 2);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
    for arguments in [
        &["run", "--retention", "1h", "a", "--", "true"][..],
        &["run", "--once", "--retention", "10ms", "a", "--", "true"],
        &["run", "--once", "b.once/a", "--", "true"],
    ] {
        assert_code(&sandbox.output(arguments), 64);
    }
}

#[test]
fn success_can_be_shown_and_forgotten() {
    let sandbox = Sandbox::new();
    let options = ["--owner", "payroll", "--retention", "30days"];
    assert_ended(&run_once(&sandbox, &options, JOB), "completed", 0);
    let text = stdout(&sandbox.output(&["show", "--once", "a"]));
    for part in ["done", "payroll", "{\"exit_code\":0}", "  kept      30days", "finished"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    let shown = sandbox.output(&["show", "--once", "a", "--json"]);
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["state"], "done");
    assert_eq!(shown["done"]["result"]["exit_code"], 0);
    assert_eq!(sandbox.state("a"), "absent", "there is no lock of that name");
    assert_code(&sandbox.output(&["break", "a", "--force"]), 1);
    assert_code(&sandbox.output(&["break", "--once", "a", "--expect-token", "7"]), 1);
    let token = shown["done"]["token"].to_string();
    let broken = sandbox.output(&["break", "--once", "a", "--expect-token", &token]);
    assert_code(&broken, 0);
    assert!(stdout(&broken).contains("a: it may be run again"), "{}", stdout(&broken));
    assert_ended(&run_once(&sandbox, &[], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 2);
}

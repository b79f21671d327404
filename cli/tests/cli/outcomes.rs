//! Tests what the history records, and what the next job is told, after a job fails or is stopped.

use nix::sys::signal::Signal;

use crate::support::{
    KINDS, Running, Sandbox, assert_code, line_of, report, stderr, stdout, unfolded,
};

/// A job that exits with 0 when it's signalled to stop.
const POLITE: &str = "trap 'exit 0' TERM HUP; echo $$ > pid; while :; do sleep 0.05; done";

/// Runs another job under the lock `a`, and returns what its environment says about the previous
/// hold.
fn next_is_told(sandbox: &Sandbox, options: &[&str]) -> String {
    let script = r#"echo "$LEASELOCK_PREVIOUS: ${LEASELOCK_PREVIOUS_REASON-}""#;
    let output = sandbox.output(&[&["run"], options, &["a", "--", "sh", "-c", script]].concat());
    assert_code(&output, 0);
    stdout(&output).trim().to_owned()
}

fn start_polite(sandbox: &Sandbox, words: &[&str]) -> Running {
    let words = [words, &["a", "--", "sh", "-c", POLITE]].concat();
    let running = Running::start(&mut sandbox.leaselock(&words));
    line_of(&sandbox.file("pid"));
    running
}

#[test]
fn next_job_of_every_kind_learns_of_an_exit_code_or_a_signal() {
    for kind in KINDS {
        for (script, told) in
            [("exit 3", "failed: exit 3"), ("kill -9 $$", "failed: killed by SIGKILL")]
        {
            let sandbox = Sandbox::new();
            sandbox.output(&[&["run"], kind, &["a", "--", "sh", "-c", script]].concat());

            assert_eq!(next_is_told(&sandbox, kind), told, "{kind:?}");
            if kind != ["--once"] {
                assert_eq!(next_is_told(&sandbox, kind), "released:", "{kind:?}");
            }
        }
    }
}

#[test]
fn job_that_answers_a_signal_with_0_was_interrupted() {
    for (subcommand, signal) in [("run", Signal::SIGHUP), ("elect", Signal::SIGTERM)] {
        let sandbox = Sandbox::new();
        let running = start_polite(&sandbox, &[subcommand, "--json"]);

        running.signal(signal);
        let output = running.output();

        assert_code(&output, 0);
        assert_eq!(report(&output)["ended"], "interrupted");
        assert_eq!(
            next_is_told(&sandbox, &[]),
            format!("interrupted: stopped by {signal}, exit 0")
        );
    }
}

#[test]
fn job_whose_work_in_the_background_is_stopped_was_interrupted() {
    let sandbox = Sandbox::new();
    sandbox.output(&["run", "--kill-grace=100ms", "a", "--", "sh", "-c", "tail -f /dev/null &"]);

    let told = next_is_told(&sandbox, &[]);

    assert_eq!(told, "interrupted: it left processes running, exit 0");
}

/// Leaves a `tail` in the session and a `sleep` outside it. Waits until both have their names.
const LEAVES_WORK: &str = r#"tail -f /dev/null & work=$!; setsid sleep 1000 & daemon=$!
    until [ "$(cat /proc/$work/comm /proc/$daemon/comm | xargs)" = 'tail sleep' ]
    do sleep 0.1; done
    "#;

#[test]
fn job_whose_work_in_the_background_is_stopped_is_no_success() {
    for subcommand in ["run", "elect"] {
        let sandbox = Sandbox::new();
        let script = format!("{LEAVES_WORK} echo ${{LEASELOCK_DONE_FILE-unset}}");
        let call =
            ["-q", subcommand, "--json", "--kill-grace=100ms", "a", "--", "sh", "-c", &script];

        let output = sandbox.output(&call);

        assert_code(&output, 122);
        assert_eq!(report(&output)["outcome"], "unfinished");
        assert_eq!(stdout(&output), "unset\n");
        let messages = stderr(&output);
        let hint = messages.lines().find(|line| line.contains("hint:")).unwrap();
        assert!(hint.contains("tail") && !hint.contains("sleep"), "{hint}");
        assert!(!messages.contains("LEASELOCK_DONE_FILE"), "{messages}");
    }
}

#[test]
fn service_with_workers_may_answer_term_with_0() {
    let sandbox = Sandbox::new();
    let script = format!("{LEAVES_WORK} {POLITE}");
    let call = ["run", "--kill-grace=100ms", "a", "--", "sh", "-c", &script];
    let running = Running::start(&mut sandbox.leaselock(&call));
    line_of(&sandbox.file("pid"));

    running.signal(Signal::SIGTERM);

    assert_code(&running.output(), 0);
}

#[test]
fn inner_job_may_leave_work_once_it_has_declared_the_outer_key_done() {
    let sandbox = Sandbox::new();
    let outer = ["run", "--once", "key", "--", env!("CARGO_BIN_EXE_leaselock")];
    let script = format!(r#"{LEAVES_WORK} touch "$LEASELOCK_DONE_FILE""#);
    let inner = ["run", "--kill-grace=100ms", "a", "--", "sh", "-c", &script];

    assert_code(&sandbox.output(&[&outer[..], &inner].concat()), 0);
}

#[test]
fn job_that_cannot_start_has_failed() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "a", "--", "./missing"]), 127);
    assert_eq!(next_is_told(&sandbox, &[]), "failed: cannot start ./missing: exit 127");

    std::fs::create_dir(sandbox.file("my app")).unwrap();
    for (word, kept) in [
        ("PASSWORD=hush", "PASSWORD..."),
        ("KEY=hu/sh=", "KEY..."),
        ("curl -u hush http://a/b", "curl..."),
        ("http://a/b?key=hush", "http://a/b?key..."),
        ("./login ana/hush", "./login..."),
        ("./my app/x hush", "./my app/x..."),
        ("./my app/x", "./my app/x"),
        ("./data/dt=1/x", "./data/dt=1/x"),
    ] {
        assert_code(&sandbox.output(&["run", "a", "--", word]), 127);
        assert_eq!(next_is_told(&sandbox, &[]), format!("failed: cannot start {kept}: exit 127"));
    }
}

#[test]
fn failure_shows_in_the_history() {
    let sandbox = Sandbox::new();
    let job = ["run", "a", "--", "sh", "-c", "exit 3"];
    assert_code(&sandbox.output(&job), 3);

    let history = unfolded(&sandbox.output(&["history", "a"]));
    assert!(history.contains(" failed ") && history.contains("(exit 3)"), "{history}");
    let shown = stdout(&sandbox.output(&["show", "a"]));
    assert!(shown.contains("failed") && shown.contains("exit 3"), "{shown}");
}

#[test]
fn release_of_a_handle_can_report_a_failure_to_the_next_acquire() {
    let sandbox = Sandbox::new();
    let acquire = || {
        let output = sandbox.output(&["acquire", "--json", "--ttl=1h", "--handle=h", "a"]);
        assert_code(&output, 0);
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    acquire();

    for (option, ended) in [("--failed", "failed"), ("--interrupted", "interrupted")] {
        assert_code(&sandbox.output(&["release", "--handle=h", option, "in step 2"]), 0);
        let next = acquire();
        assert_eq!(next["previous"], ended);
        assert_eq!(next["previous_reason"], "in step 2");
    }
}

//! Tests for `run --once`.

use std::fs;
use std::process::Output;

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use leaselock_test_support::timing::{BEYOND_STALL, BEYOND_STALL_ARG};
use nix::sys::signal::{Signal, kill};

use crate::schema::Schema;
use crate::support::{
    Outage, Running, Sandbox, assert_code, boot, line_of, lives, pid_in, report, stderr, stdout,
    unfolded, wait_until, watchdog_of,
};

/// A job that appends a line to the file `runs` each time it runs.
const JOB: &str = "echo ran >> runs";

fn once(sandbox: &Sandbox, options: &[&str], script: &str) -> Running {
    let mut arguments = vec!["run", "--once", "--json"];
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
    let record = sandbox.object("a.lock").text();
    assert!(record.contains("\"result\":{\"exit_code\":0}"), "{record}");
    // The success doesn't apply to a plain `run` of the same name.
    assert_eq!(stdout(&sandbox.output(&["ls", "--json"])), "");
    assert_code(&sandbox.output(&["run", "a", "--", "sh", "-c", JOB]), 0);
    assert_eq!(runs(&sandbox), 2);
}

/// The command by which a job declares its work complete.
const SAY_DONE: &str = r#"touch "$LEASELOCK_DONE_FILE""#;

#[test]
fn job_that_leaves_work_in_the_background_is_not_done() {
    for (options, background) in [
        (&["--kill-grace", "100ms"][..], "tail -f /dev/null"),
        // `timeout` leaves the process group, but stays in the session.
        (&["--kill-grace", "1s"], "timeout 60 sleep 1000"),
        (&["--kill-grace", "1s"], "setsid --fork --wait sleep 1000"),
        (
            &["--kill-grace", "100ms", "--on-lost", "warn"],
            "(while [ -e runs ]; do sleep 0.1; done)",
        ),
    ] {
        let sandbox = Sandbox::new();
        let output = run_once(&sandbox, options, &format!("{JOB}; {background} >/dev/null 2>&1 &"));
        assert_ended(&output, "unfinished", 122);
        assert!(stderr(&output).contains("setsid --wait"), "{}", stderr(&output));
        assert_code(&run_once(&sandbox, &["-n"], JOB), 123);
        assert_eq!(runs(&sandbox), 1);
    }
}

#[test]
fn background_process_does_not_undo_a_success_that_the_job_has_declared() {
    let sandbox = Sandbox::new();
    let script = format!("{JOB}; {SAY_DONE}; tail -f /dev/null >/dev/null 2>&1 &");
    let output = run_once(&sandbox, &["--kill-grace", "100ms"], &script);
    assert_ended(&output, "completed", 0);
    assert!(stderr(&output).contains("left in the background: "), "{}", stderr(&output));
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
    assert_eq!(runs(&sandbox), 1);
}

/// Returns a job that runs `handler` when it's signalled to stop.
fn job_that_handles_signals(handler: &str) -> String {
    format!("trap '{handler}' TERM INT HUP QUIT USR1 USR2; {JOB}; while :; do sleep 0.1; done")
}

#[test]
fn job_that_answers_a_request_to_stop_with_0_is_not_done() {
    use Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
    for signal in [SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2] {
        let sandbox = Sandbox::new();
        let running = once(&sandbox, &["-q"], &job_that_handles_signals("exit 0"));
        line_of(&sandbox.file("runs"));
        running.signal(signal);

        let output = running.output();
        assert_ended(&output, "unfinished", 122);
        assert!(stderr(&output).contains("not a success"), "{signal}: {}", stderr(&output));
        assert_ended(&run_once(&sandbox, &["-n"], JOB), "completed", 0);
    }
}

#[test]
fn job_that_says_it_is_done_is_recorded_however_it_ends() {
    for (end, code) in [("exit 0", 0), ("exit 3", 3), ("kill -9 $$", 137)] {
        let sandbox = Sandbox::new();
        let running = once(&sandbox, &[], &job_that_handles_signals(&format!("{SAY_DONE}; {end}")));
        line_of(&sandbox.file("runs"));
        running.signal(Signal::SIGTERM);

        let output = running.output();
        assert_ended(&output, "completed", code);
        Schema::read().check("report", &report(&output));
        assert_eq!(report(&output)["recorded"], true);
        assert_eq!(stderr(&output).contains("success is recorded"), code != 0);
        assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
    }
}

#[test]
fn job_that_finishes_in_spite_of_a_break_can_say_so() {
    let sandbox = Sandbox::new();
    let script = job_that_handles_signals(&format!("{SAY_DONE}; exit 0"));
    let running = once(&sandbox, &["--ttl", BEYOND_STALL_ARG], &script);
    line_of(&sandbox.file("runs"));
    assert_code(&sandbox.output(&["break", "--force", "a"]), 0);

    assert_ended(&running.output(), "completed", 0);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn job_that_said_it_is_done_is_recorded_after_the_death_of_the_watchdog() {
    let sandbox = Sandbox::new();
    let running = once(&sandbox, &[], &format!("{SAY_DONE}; {JOB}; exec sleep 1000"));
    line_of(&sandbox.file("runs"));
    kill(watchdog_of(running.pid()), Signal::SIGKILL).unwrap();

    let output = running.output();
    assert_ended(&output, "lost", 120);
    assert_eq!(report(&output)["recorded"], true);
    assert!(stderr(&output).contains("success is recorded"), "{}", stderr(&output));
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn killed_command_records_nothing_even_if_the_job_said_it_is_done() {
    let sandbox = Sandbox::new();
    let running = once(&sandbox, &[], &format!("{SAY_DONE}; {JOB}; exec sleep 1000"));
    line_of(&sandbox.file("runs"));
    running.signal(Signal::SIGKILL);

    // This waits until the key is freed, because the watchdog keeps the pipes open until then.
    running.output();
    assert_ended(&run_once(&sandbox, &["-n"], JOB), "completed", 0);
}

#[test]
fn inner_run_does_not_hide_unfinished_work() {
    let leaselock = env!("CARGO_BIN_EXE_leaselock");
    for (declaration, code, next) in [("true", 122, "completed"), (SAY_DONE, 0, "already_done")] {
        let sandbox = Sandbox::new();
        let job = format!("{declaration}; tail -f /dev/null >/dev/null 2>&1 &");
        let inner = format!("{leaselock} run --kill-grace 100ms inner -- sh -c '{job}'");
        let output = run_once(&sandbox, &[], &inner);
        assert_code(&output, code);
        assert_ended(&run_once(&sandbox, &[], JOB), next, 0);
    }
}

#[test]
fn signal_to_an_inner_run_alone_is_not_hidden() {
    let leaselock = env!("CARGO_BIN_EXE_leaselock");
    for signal in [Signal::SIGTERM, Signal::SIGUSR1] {
        let sandbox = Sandbox::new();
        fs::write(sandbox.file("job"), job_that_handles_signals("exit 0")).unwrap();
        let script = format!("echo $$ > inner; exec {leaselock} run inner -- sh job");
        let running = once(&sandbox, &[], &script);
        line_of(&sandbox.file("runs"));
        kill(pid_in(&sandbox.file("inner")), signal).unwrap();

        assert_code(&running.output(), 122);
        assert_ended(&run_once(&sandbox, &[], JOB), "completed", 0);
    }
}

#[test]
fn job_under_an_inner_lock_speaks_for_the_outer_key() {
    let sandbox = Sandbox::new();
    let leaselock = env!("CARGO_BIN_EXE_leaselock");
    let script = format!("{leaselock} run inner -- sh -c '{SAY_DONE}; exit 3'");
    assert_ended(&run_once(&sandbox, &[], &script), "completed", 3);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

/// Lets a job succeed during a store outage. Returns once the CLI has reported that the success
/// isn't recorded yet.
fn succeed_during_outage<'a>(sandbox: &'a Sandbox, options: &[&str]) -> (Running, Outage<'a>) {
    let script = format!("{JOB}; until [ -e go ]; do sleep 0.1; done");
    let words = [&["run", "--once"], options, &["a", "--", "sh", "-c", &script]].concat();
    let running = Running::logging_to(&mut sandbox.leaselock(&words), &sandbox.file("log"));
    line_of(&sandbox.file("runs"));
    let outage = sandbox.outage();
    go(sandbox);
    wait_for_log(sandbox, "not recorded yet");
    (running, outage)
}

fn wait_for_log(sandbox: &Sandbox, text: &str) {
    wait_until(text, || fs::read_to_string(sandbox.file("log")).unwrap().contains(text));
}

#[test]
fn success_is_recorded_after_an_outage_longer_than_the_lease_and_one_signal() {
    let sandbox = Sandbox::new();
    let (running, outage) = succeed_during_outage(&sandbox, &["--ttl", BEYOND_STALL_ARG]);
    let lease_end = boot() + BEYOND_STALL;
    running.signal(Signal::SIGTERM);
    wait_for_log(&sandbox, "another signal");
    wait_until("the end of the lease", || boot() > lease_end);
    drop(outage);

    assert_code(&running.output(), 0);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn command_that_cannot_record_a_success_says_that_the_work_may_be_repeated() {
    let sandbox = Sandbox::new();
    let options = ["--ttl", BEYOND_STALL_ARG, "--max-pause", "1s"];
    let (running, outage) = succeed_during_outage(&sandbox, &options);
    assert_code(&running.output(), 69);
    wait_for_log(&sandbox, "hint: the next call may run the work again");
    drop(outage);

    assert_ended(&run_once(&sandbox, &[], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 2);
}

#[test]
#[ignore = "needs an emulator"]
fn refusal_of_a_success_is_explained_while_a_repair_still_helps() {
    let (proxy, url) = Backend::Ministack.fresh_url().proxied();
    let sandbox = Sandbox::new();
    let script = format!("{JOB}; until [ -e go ]; do sleep 0.1; done");
    let words =
        ["-q", "--no-check", "--store", &url, "run", "--once", "a", "--", "sh", "-c", &script];
    let running = Running::logging_to(&mut sandbox.leaselock(&words), &sandbox.file("log"));
    line_of(&sandbox.file("runs"));

    proxy.on_all_puts(Fault::Code(412, "LeaseIdMissing"));
    go(&sandbox);
    wait_for_log(&sandbox, "az storage blob lease break");
    proxy.pass();

    assert_code(&running.output(), 0);
    assert_code(&sandbox.output(&words), 0);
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
    let script = format!("{JOB}; while [ ! -e go ]; do sleep 0.1; done");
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
    // The job exits with 0 only because it was told to stop.
    let script = format!("trap 'exit 0' TERM; {JOB}; while :; do sleep 0.1; done");
    let lost = run_once(&sandbox, &["--max-hold", BEYOND_STALL_ARG], &script);
    assert_ended(&lost, "lost", 120);
    assert_ended(&run_once(&sandbox, &[], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 2);
}

#[test]
fn another_process_takes_over_after_a_crash() {
    let sandbox = Sandbox::new();
    let script = format!("echo $$ > pid; {JOB}; while :; do sleep 0.1; done");
    let running = once(&sandbox, &[], &script);
    let child = pid_in(&sandbox.file("pid"));
    line_of(&sandbox.file("runs"));
    running.signal(Signal::SIGKILL);
    let second = run_once(&sandbox, &[], JOB);
    assert_ended(&second, "completed", 0);
    wait_until("the child's end", || !lives(child));
    assert_eq!(runs(&sandbox), 2);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn command_runs_again_after_its_retention() {
    let sandbox = Sandbox::new();
    assert_ended(&run_once(&sandbox, &["--retention", "1s"], JOB), "completed", 0);
    wait_until("another run", || {
        let output = run_once(&sandbox, &["--retention", "1h"], JOB);
        report(&output)["outcome"] == "completed"
    });
    assert_eq!(runs(&sandbox), 2);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
    for arguments in [
        &["run", "--retention", "1h", "a", "--", "true"][..],
        &["run", "--once", "--retention", "10ms", "a", "--", "true"],
        &["run", "--once", "b.lock/a", "--", "true"],
    ] {
        assert_code(&sandbox.output(arguments), 64);
    }
}

#[test]
fn success_can_be_shown_and_forgotten() {
    let sandbox = Sandbox::new();
    let options = ["--owner", "payroll", "--retention", "30days"];
    assert_ended(&run_once(&sandbox, &options, JOB), "completed", 0);
    let text = stdout(&sandbox.output(&["show", "a"]));
    for part in ["\nsuccess ", "payroll", "{\"exit_code\":0}", "  kept      30days", "succeeded"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    let shown = sandbox.output(&["show", "a", "--json"]);
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["state"], "done");
    assert_eq!(shown["done"]["result"]["exit_code"], 0);
    assert_eq!(sandbox.show("a"), shown, "there is no lock of that name");
    assert_code(&sandbox.output(&["break", "a", "--force"]), 1);
    assert_code(&sandbox.output(&["forget", "a"]), 64);
    assert_code(&sandbox.output(&["forget", "a", "--expect-token", "7"]), 1);

    let token = shown["done"]["token"].to_string();
    let forgotten =
        sandbox.output(&["forget", "a", "--expect-token", &token, "--reason", "refund"]);
    assert_code(&forgotten, 0);
    assert!(stdout(&forgotten).contains("it may be run again"), "{}", stdout(&forgotten));
    let history = unfolded(&sandbox.output(&["history", "a"]));
    assert!(history.contains("forgotten") && history.contains("refund"), "{history}");
    assert_ended(&run_once(&sandbox, &[], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 2);
}

#[test]
fn key_is_given_up_after_its_attempts_until_it_is_forgotten() {
    let sandbox = Sandbox::new();
    let script = r#"echo "$LEASELOCK_ATTEMPT $LEASELOCK_PREVIOUS" >> runs; exit 3"#;
    let limit = ["--max-attempts", "2"];
    assert_code(&run_once(&sandbox, &limit, script), 3);
    assert_code(&run_once(&sandbox, &limit, script), 3);

    let refused = run_once(&sandbox, &["--max-attempts", "2", "-q", "--skip-if-busy"], script);
    assert_code(&refused, 123);
    for part in [r#"gave up on "a": 2 attempts"#, "exit 3", "leaselock forget"] {
        assert!(stderr(&refused).contains(part), "{part} is not in {}", stderr(&refused));
    }
    let text = stdout(&sandbox.output(&["show", "a"]));
    assert!(text.contains("2 failed attempts (last: exit 3)"), "{text}");
    Schema::read().check("lock", &sandbox.show("a"));

    let forgotten = stdout(&sandbox.output(&["forget", "a", "--force"]));
    assert!(forgotten.contains("2 failed attempts are forgotten"), "{forgotten}");
    assert_code(&run_once(&sandbox, &limit, script), 3);
    assert_eq!(fs::read_to_string(sandbox.file("runs")).unwrap(), "1 none\n2 failed\n1 failed\n");
}

#[test]
fn key_is_busy_until_it_may_be_retried() {
    let sandbox = Sandbox::new();
    assert_code(&run_once(&sandbox, &[], "exit 3"), 3);

    let early = run_once(&sandbox, &["--retry-after", "1h", "-n"], JOB);
    assert_ended(&early, "busy", 75);
    assert!(stderr(&early).contains("(last: exit 3); the next may begin in"), "{}", stderr(&early));
    assert_ended(&run_once(&sandbox, &["--retry-after", "200ms"], JOB), "completed", 0);
    assert_eq!(runs(&sandbox), 1);
}

#[test]
fn limits_on_attempts_need_once_and_allow_at_least_one() {
    let sandbox = Sandbox::new();
    for options in ["--max-attempts 3", "--retry-after 1m", "--once --max-attempts 0"] {
        let line = format!("run {options} a -- true");
        assert_code(&sandbox.output(&line.split(' ').collect::<Vec<_>>()), 64);
    }
}

#[test]
fn failed_keys_are_listed_with_totals() {
    let sandbox = Sandbox::new();
    for (key, program) in [("good/1", "true"), ("good/2", "true"), ("bad", "false")] {
        sandbox.output(&["run", "--once", key, "--", program]);
    }
    sandbox.output(&["run", "lock", "--", "false"]);

    let listed = sandbox.output(&["ls", "--failed"]);
    let table = unfolded(&listed);
    let [_heading, row] = table.lines().collect::<Vec<_>>()[..] else { panic!("{table}") };
    assert!(row.starts_with("bad   failed"), "{row}");
    assert!(row.ends_with("[once, 1 failed attempt (last: exit 1)]"), "{row}");
    assert_eq!(stderr(&listed), "leaselock: 3 keys: 1 failed, 2 succeeded\n");

    let plain = stderr(&sandbox.output(&["ls"]));
    assert!(plain.contains("2 --once keys, 1 failed key"), "{plain}");
}

/// Starts a job that succeeds once the file `go` exists, and waits until it's running. Its lease
/// outlasts the test.
fn hanging(sandbox: &Sandbox) -> Running {
    let script = format!("{JOB}; until [ -e go ]; do sleep 0.1; done");
    let words = ["run", "--once", "--json", "--ttl", "1h", "a", "--", "/bin/sh", "-c", &script];
    let running = Running::start(&mut sandbox.leaselock(&words));
    line_of(&sandbox.file("runs"));
    running
}

fn go(sandbox: &Sandbox) {
    fs::write(sandbox.file("go"), "").unwrap();
}

#[test]
fn break_that_comes_too_late_keeps_the_success() {
    let sandbox = Sandbox::new();
    let running = hanging(&sandbox);
    let shown = sandbox.output(&["show", "--json", "a"]);
    let shown: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap();
    let token = shown["holders"][0]["token"].to_string();
    go(&sandbox);
    assert_ended(&running.output(), "completed", 0);

    for sure in [&["--expect-token", &token][..], &["--force"], &["--force", "--now"]] {
        let refused = sandbox.output(&[&["break", "a"], sure].concat());
        assert_code(&refused, 1);
        assert!(stderr(&refused).contains("`leaselock forget"), "{}", stderr(&refused));
    }
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn forget_does_not_stop_a_run() {
    let sandbox = Sandbox::new();
    let running = hanging(&sandbox);
    let refused = sandbox.output(&["forget", "a", "--force"]);
    assert_code(&refused, 1);
    assert!(stderr(&refused).contains("`leaselock break a`"), "{}", stderr(&refused));
    go(&sandbox);
    assert_ended(&running.output(), "completed", 0);
}

#[test]
fn job_that_succeeds_before_it_hears_of_its_loss_is_done() {
    for cause in ["break", "break --now", "deletion"] {
        let sandbox = Sandbox::new();
        let running = hanging(&sandbox);
        if cause == "deletion" {
            sandbox.object("a.lock").remove();
        } else {
            let words: Vec<_> = cause.split(' ').chain(["--force", "a"]).collect();
            assert_code(&sandbox.output(&words), 0);
        }
        go(&sandbox);
        running.output();

        assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
        assert_eq!(runs(&sandbox), 1, "{cause}");
    }
}

#[test]
fn job_that_succeeds_after_its_lease_has_ended_is_done() {
    let sandbox = Sandbox::new();
    let script = format!("{JOB}; sleep {}", BEYOND_STALL.as_secs() + 1);
    let options = ["--on-lost", "warn", "--max-hold", BEYOND_STALL_ARG];
    assert_ended(&run_once(&sandbox, &options, &script), "overrun", 121);
    assert_ended(&run_once(&sandbox, &[], JOB), "already_done", 0);
}

#[test]
fn all_commands_agree_about_a_running_key() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "lock", "--", "true"]), 0);
    assert_code(&sandbox.output(&["run", "--once", "yesterday", "--", "true"]), 0);
    let _running = hanging(&sandbox);

    let listed = unfolded(&sandbox.output(&["ls"]));
    assert!(listed.lines().any(|row| row.contains(" held ") && row.contains("[once]")), "{listed}");
    assert!(!listed.contains("yesterday"), "{listed}");
    let listed = stdout(&sandbox.output(&["ls", "--json"]));
    assert!(listed.contains("\"kind\":\"once\""), "{listed}");

    let shown = sandbox.show("a");
    assert_eq!((&shown["state"], &shown["kind"]), (&"held".into(), &"once".into()));
    for words in [&["show", "a"][..], &["history", "a"], &["history", "--json", "a"]] {
        let text = stdout(&sandbox.output(words));
        assert!(text.contains("held"), "{words:?}: {text}");
    }

    let token = shown["holders"][0]["token"].to_string();
    assert_code(&sandbox.output(&["run", "--no-wait", "a", "--", "true"]), 75);
    assert_code(&sandbox.output(&["break", "a", "--expect-token", &token]), 0);
}

#[test]
fn show_names_the_program_without_its_arguments() {
    let sandbox = Sandbox::new();
    let _running = hanging(&sandbox);
    let text = stdout(&sandbox.output(&["show", "a"]));
    assert!(text.contains("  note      sh\n") && !text.contains("sleep"), "{text}");

    let _lock = crate::screen::hold(&sandbox, "b", &[]);
    assert_eq!(sandbox.show("b")["holders"][0]["owner"]["note"], "sh");
}

#[test]
fn history_says_why_a_run_failed() {
    let sandbox = Sandbox::new();
    run_once(&sandbox, &[], "exit 3");
    run_once(&sandbox, &[], "kill -9 $$");
    sandbox.output(&["run", "--once", "a", "--", "no-such-command-anywhere"]);

    let text = unfolded(&sandbox.output(&["history", "a"]));
    let rows: Vec<_> = text.lines().skip(1).collect();
    assert_eq!(rows.len(), 3, "{text}");
    for (row, reason) in rows.iter().zip(["exit 3", "SIGKILL", "exit 127"]) {
        assert!(row.contains("failed") && row.contains(reason), "{text}");
    }
}

#[test]
fn same_key_for_other_work_is_65() {
    let sandbox = Sandbox::new();
    assert_ended(&run_once(&sandbox, &["--fingerprint", "9.99"], JOB), "completed", 0);
    assert_ended(&run_once(&sandbox, &["--fingerprint", "9.99"], JOB), "already_done", 0);
    let other = run_once(&sandbox, &["--fingerprint", "99.9"], JOB);
    assert_ended(&other, "failed", 65);
    assert!(stderr(&other).contains("fingerprint"), "{}", stderr(&other));
    assert_eq!(runs(&sandbox), 1);

    for options in [&[][..], &["--shared"], &["--limit", "2"]] {
        let words = [&["run", "--fingerprint", "x"], options, &["a", "--", "true"]];
        assert_code(&sandbox.output(&words.concat()), 64);
    }
}

#[test]
fn unset_variable_in_a_key_is_refused() {
    let sandbox = Sandbox::new();
    for key in ["", "pay/", "/pay", "pay//refund"] {
        for words in [&["run", "--once", key, "--", "sh", "-c", JOB][..], &["hold", "--once", key]]
        {
            let (input, _open) = std::io::pipe().unwrap();
            let refused = Running::start(sandbox.leaselock(words).stdin(input)).output();
            assert_code(&refused, 64);
            assert!(stderr(&refused).contains("variable"), "{}", stderr(&refused));
        }
    }
    assert_code(&sandbox.output(&["run", "--once", "--fingerprint", "", "a", "--", "true"]), 64);
    assert_code(&sandbox.output(&["escape", ""]), 64);
    assert_eq!(runs(&sandbox), 0);
}

#[test]
fn key_from_a_missing_value_is_refused_unless_it_is_trusted() {
    let sandbox = Sandbox::new();
    for key in ["pay/undefined", "pay/null", "pay/[object Object]", "pay/None"] {
        for words in [&["run", "--once", key, "--", "sh", "-c", JOB][..], &["hold", "--once", key]]
        {
            let (input, _open) = std::io::pipe().unwrap();
            let refused = Running::start(sandbox.leaselock(words).stdin(input)).output();
            assert_code(&refused, 64);
            assert!(stderr(&refused).contains("--trust-key"), "{}", stderr(&refused));
        }
    }
    assert_eq!(runs(&sandbox), 0);

    let trusted = ["run", "--once", "--trust-key", "7-not-null", "--", "sh", "-c", JOB];
    assert_code(&sandbox.output(&trusted), 0);
    assert_eq!(runs(&sandbox), 1);
}

#[test]
fn escaped_text_is_one_part_of_a_key() {
    let sandbox = Sandbox::new();
    for text in ["ana@example.com", "https://example.com/a//b", "..", " a\n", "-q", "a.lock"] {
        let escaped = sandbox.output(&["escape", "--", text]);
        assert_code(&escaped, 0);
        let key = format!("users/{}/pay", stdout(&escaped).strip_suffix('\n').unwrap());
        assert_eq!(key.split('/').count(), 3, "{key}");
        assert_code(&sandbox.output(&["run", "--once", &key, "--", "sh", "-c", JOB]), 0);
    }
    assert_eq!(runs(&sandbox), 6);
}

//! Tests for `run --once-per`. Early and late calls are covered by the library's tests, in virtual
//! time.

use std::io::{BufRead, BufReader, Write};
use std::process::{Output, Stdio};
use std::time::SystemTime;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, finish, line_of, stderr, stderr_without_progress, stdout,
    wait_until,
};

/// Ten years, so that no period ends during a test.
const DECADE: &str = "3650d";
const IN_UTC: [&str; 3] = [DECADE, "--timezone", "UTC"];

/// A job that prints its period variables.
const JOB: &str = "echo $LEASELOCK_PERIOD $LEASELOCK_PERIOD_END $LEASELOCK_MISSED_PERIODS";

fn arguments<'a>(options: &[&'a str], script: &'a str) -> Vec<&'a str> {
    [&["-q", "run", "--once-per"], options, &["a", "--", "sh", "-c", script]].concat()
}

fn run(sandbox: &Sandbox, options: &[&str], script: &str) -> Output {
    sandbox.output(&arguments(options, script))
}

#[test]
fn job_is_told_its_period_and_runs_once_in_it() {
    let sandbox = Sandbox::new();
    let options = [DECADE, "--timezone", "Asia/Kolkata"];

    let first = run(&sandbox, &options, JOB);
    let second = run(&sandbox, &options, JOB);

    let told = stdout(&first);
    let [start, end, "0"] = told.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{told:?} {}", stderr(&first))
    };
    assert!(start < end && [start, end].iter().all(|time| time.ends_with("T00:00:00+05:30")));
    assert_code(&second, 0);
    assert_eq!(
        [stdout(&second), stderr_without_progress(&second), stderr_without_progress(&first)],
        ["", "", ""]
    );

    Schema::read().check("lock", &sandbox.show("a"));
    let shown = stdout(&sandbox.output(&["show", "a"]));
    assert!(shown.contains("  schedule  3650d (Asia/Kolkata)\n"), "{shown}");
    assert!(shown.contains("for its period"), "{shown}");
}

#[test]
fn call_that_is_skipped_for_another_schedule_says_so_whoever_began_the_period() {
    // A different spelling with the same firing times.
    let other = ["87600h", "--timezone", "UTC"];
    for first in [IN_UTC, other] {
        let sandbox = Sandbox::new();
        assert_code(&run(&sandbox, &first, "exit 1"), 1);
        let success = run(&sandbox, &other, "true");
        assert_code(&success, 0);
        assert_eq!(stderr(&success).contains("the schedule has changed"), first != other);

        let skipped = run(&sandbox, &IN_UTC, "exit 1");

        assert_code(&skipped, 0);
        let said = stderr(&skipped);
        assert!(said.contains(r#"under another schedule, "87600h""#), "{said}");
        assert!(said.contains("use the same schedule and time zone"), "{said}");
        assert_eq!(stderr_without_progress(&run(&sandbox, &other, "exit 1")), "");
    }
}

#[test]
fn moved_schedule_is_78_whatever_the_options_until_the_command_in_its_hint_is_run() {
    let sandbox = Sandbox::new();
    let run_in = |zone: &str, options: &[&str]| {
        let schedule = ["-q", "run", "--once-per", DECADE, "--timezone", zone];
        sandbox.output(&[&schedule, options, &["ana's bill", "--", "echo", "ran"]].concat())
    };
    assert_eq!(stdout(&run_in("Europe/Berlin", &[])), "ran\n");

    for options in [&[][..], &["--skip-if-busy"], &["-n", "-E", "0"]] {
        let refused = run_in("UTC", options);
        assert_code(&refused, 78);
        assert_eq!(stdout(&refused), "");
    }

    let said = stderr(&run_in("UTC", &[]));
    assert!(said.contains(r#""3650d""#) && said.contains(r#""3650d (Europe/Berlin)""#), "{said}");
    let (_, hint) = said.split_once("`leaselock ").unwrap();
    let (forget, _) = hint.split_once('`').unwrap();
    let script = format!("{} {forget}", env!("CARGO_BIN_EXE_leaselock"));
    // `run` passes the store on to the shell.
    assert_code(&sandbox.output(&["run", "shell", "--", "sh", "-c", &script]), 0);
    assert_eq!(stdout(&run_in("UTC", &[])), "ran\n");
}

#[test]
fn run_that_is_killed_in_the_next_period_gives_that_no_success() {
    let sandbox = Sandbox::new();
    let script = r#"touch "$LEASELOCK_DONE_FILE"; date -d $LEASELOCK_PERIOD_END +%s > end
        exec sleep 1000"#;
    let options = ["5s", "--timezone", "UTC"];
    let running = Running::start(&mut sandbox.leaselock(&arguments(&options, script)));
    let end: u64 = line_of(&sandbox.file("end")).parse().unwrap();
    wait_until("the next period", || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() > end);

    running.signal(Signal::SIGKILL);

    // This waits until the key is freed, because the watchdog keeps the pipes open until then.
    running.output();
    assert_eq!(sandbox.state("a"), "failed");
}

#[test]
fn show_spells_a_period_as_the_job_has_got_it() {
    for zone in ["UTC", "Europe/Berlin", "Asia/Kathmandu"] {
        let sandbox = Sandbox::new();
        let script = "echo period $LEASELOCK_PERIOD to $LEASELOCK_PERIOD_END";
        let got = stdout(&run(&sandbox, &[DECADE, "--timezone", zone], script));

        let shown = stdout(&sandbox.output(&["show", "a"]));
        let line = shown.lines().find(|line| line.starts_with("period")).unwrap();
        assert!(line.split_whitespace().eq(got.split_whitespace()), "{got}{shown}");
    }
}

#[test]
fn hosts_with_different_zone_rules_share_one_period_and_its_spelling() {
    // These periods start in the winters of 2026, 2034 and 2041, when the newer zone rules put the
    // start an hour earlier.
    let options = ["2600d", "--timezone", "America/Vancouver"];
    for (first, second, offset) in [("2026f", "2025b", "-07:00"), ("2025b", "2026f", "-08:00")] {
        let sandbox = Sandbox::new();
        let on = |release: &str, arguments: &[&str]| {
            let rules = format!("{}/../tests/zones/{release}", env!("CARGO_MANIFEST_DIR"));
            finish(sandbox.leaselock(arguments).env("TZDIR", rules))
        };

        let failed = on(first, &arguments(&options, &format!("{JOB}; exit 3")));
        let retried = on(second, &arguments(&options, JOB));
        let skipped = on(second, &arguments(&options, JOB));

        let told = stdout(&failed);
        let (start, _) = told.split_once(' ').unwrap();
        assert!(start.ends_with(&format!("T00:00:00{offset}")), "{told}");
        assert_eq!(stdout(&retried), told);
        assert_code(&skipped, 0);
        assert_eq!(stdout(&skipped), "");
        let warning = format!("the period of {start} was started under different time zone rules");
        let warnings = [&failed, &retried, &skipped].map(|it| stderr(it).matches(&warning).count());
        assert_eq!(warnings, [0, 1, 1]);
        assert!(stdout(&on(second, &["show", "a"])).contains(start));
        assert_code(&on(second, &["status"]), 0);
    }
}

#[test]
fn no_option_hides_a_period_that_other_zone_rules_would_skip() {
    let sandbox = Sandbox::new();
    let script = r#"date -u -d "$LEASELOCK_PERIOD - 1 second" +%FT%TZ; date -u +%FT%TZ"#;
    let times = stdout(&run(&sandbox, &IN_UTC, script));
    let (earlier_start, now) = times.trim().split_once('\n').unwrap();
    // Pretend that another host's zone rules started the period earlier, and that it has just
    // ended.
    let record = sandbox.object("a.lock");
    let mut json: Value = serde_json::from_str(&record.text()).unwrap();
    json["period"]["start"] = earlier_start.into();
    json["period"]["end"] = now.into();
    record.write(json.to_string());

    for options in [&[][..], &["--skip-if-busy"], &["-n", "-E", "0"]] {
        let output = run(&sandbox, &[&IN_UTC, options].concat(), JOB);

        assert_code(&output, 78);
        assert!(stderr(&output).contains("same release of the time zone database"));
        assert!(stderr(&output).contains("on a host that has the scheduler's rules"));
        assert_eq!(stdout(&output), "");
    }
}

#[test]
fn missed_periods_and_a_changed_schedule_are_reported_even_with_quiet() {
    let sandbox = Sandbox::new();
    assert_code(&run(&sandbox, &IN_UTC, "exit 3"), 3);
    // Pretend that the failure happened under another schedule, in a period that ended in 1970.
    let record = sandbox.object("a.lock");
    let mut json: Value = serde_json::from_str(&record.text()).unwrap();
    json["period"]["start"] = "1970-01-01T00:00:00Z".into();
    json["period"]["end"] = "1970-01-02T00:00:00Z".into();
    json["period"]["schedule"] = "@daily".into();
    record.write(json.to_string());

    let output = run(&sandbox, &IN_UTC, "echo $LEASELOCK_MISSED_PERIODS");

    let missed: u32 = stdout(&output).trim().parse().unwrap();
    let text = stderr(&output);
    assert!(missed >= 5, "{missed}");
    assert!(text.contains(&format!("leaselock: a: no success in the {missed} periods")), "{text}");
    assert!(text.contains(r#"a: the schedule has changed from "@daily" to "3650d""#), "{text}");
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn host_whose_clock_names_another_period_fails_and_leaves_the_record_alone() {
    let sandbox = Sandbox::new();
    for years in [20_i64, -20] {
        let mut wrong = sandbox.leaselock(&arguments(&IN_UTC, JOB));
        wrong.env("LEASELOCK_TEST_CLOCK", format!("{} 0", years * 365 * 24 * 3_600_000));

        let output = finish(&mut wrong);

        assert_code(&output, 78);
        assert_eq!(stdout(&output), "");
        assert!(stderr(&output).contains("the clocks disagree"), "{}", stderr(&output));
    }
    assert_ne!(stdout(&run(&sandbox, &IN_UTC, JOB)), "");
}

#[test]
fn call_behind_a_hung_run_ends_with_its_period_and_names_the_run_even_with_quiet() {
    let sandbox = Sandbox::new();
    let options = ["1s", "--owner", "the hung run"];
    let _hung = Running::start(&mut sandbox.leaselock(&arguments(&options, "exec sleep 600")));
    wait_until("the run", || sandbox.state("a") == "held");

    for (options, code) in [(&["1s"][..], 75), (&["1s", "--wait", "1h", "-E", "9"], 9)] {
        let output = run(&sandbox, options, JOB);

        assert_code(&output, code);
        let text = stderr(&output);
        assert!(text.contains("is over: a is held by") && text.contains("the hung run"), "{text}");
    }
}

#[test]
fn call_behind_a_pause_ends_with_its_period_and_shows_the_note() {
    let sandbox = Sandbox::new();
    let handle = sandbox.file("pause.json");
    let mut pause = sandbox.leaselock(&["acquire", "--ttl", "8h", "--note", "maintenance", "a"]);
    assert_code(&finish(pause.arg("--handle").arg(handle)), 0);

    let output = run(&sandbox, &["1s"], JOB);

    assert_code(&output, 75);
    assert!(stderr(&output).contains("with the note \"maintenance\""), "{}", stderr(&output));
}

#[test]
fn single_attempt_is_not_repeated_until_it_is_forgotten() {
    let sandbox = Sandbox::new();
    let options = [DECADE, "--timezone", "UTC", "--max-attempts", "1"];
    assert_code(&run(&sandbox, &options, "exit 3"), 3);

    let refused = run(&sandbox, &options, JOB);
    assert_code(&refused, 123);
    assert_eq!(stdout(&refused), "");

    assert_code(&sandbox.output(&["forget", "a", "--force"]), 0);
    assert_ne!(stdout(&run(&sandbox, &options, JOB)), "");
}

#[test]
fn wrong_options_are_refused_before_anything_is_stored() {
    let sandbox = Sandbox::new();
    for (options, word) in [
        (&["61 * * * *"][..], "61"),
        (&["@daily"], "--timezone"),
        (&["*/5 9-23 * * *"], "--timezone"),
        (&["0 0 1 * * *"], "write '0 1 * * *'"),
        (&["@daily", "--timezone", "Europe/Atlantis"], "Atlantis"),
        (&["5m", "--retention", "1d"], "--retention"),
        (&["5m", "--shared"], "--shared"),
        (&["5m", "b"], "--once-per works with one LOCK"),
    ] {
        let output = run(&sandbox, options, JOB);
        assert_code(&output, 64);
        assert!(stderr(&output).contains(word), "{}", stderr(&output));
    }
    assert_code(&sandbox.output(&["run", "--timezone", "UTC", "a", "--", "true"]), 64);
    assert_eq!(sandbox.stored(), [""; 0]);
}

#[test]
fn hold_tells_the_period_in_its_event() {
    let sandbox = Sandbox::new();
    let mut command = sandbox.leaselock(&["hold", "--once-per", DECADE, "--timezone", "UTC", "a"]);
    let mut hold = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(hold.stdout.take().unwrap()).lines();

    let held: Value = serde_json::from_str(&events.next().unwrap().unwrap()).unwrap();
    writeln!(hold.stdin.as_mut().unwrap(), "finish").unwrap();

    assert!(hold.wait().unwrap().success());
    Schema::read().check("event", &held);
    assert!(held["period"].as_str().unwrap().ends_with("T00:00:00+00:00"), "{held}");
    assert_eq!(stdout(&run(&sandbox, &IN_UTC, JOB)), "");
}

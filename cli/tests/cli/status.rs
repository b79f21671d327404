//! Tests for `status`, `history --since`, and how `ls` shows waiters.

use std::fs;

use leaselock_test_support::timing::SHORT_TTL_ARG;
use serde_json::Value;

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, line_of, stderr, stdout, unfolded, wait_until,
};
use crate::terminal::{at_terminal, shown};

fn run(sandbox: &Sandbox, what: &[&str], code: i32) {
    let script = format!("exit {code}");
    assert_code(&sandbox.output(&[&["run"], what, &["--", "sh", "-c", &script]].concat()), code);
}

/// Runs a command with `--json`, checks its output against `object` on the reference page, and
/// returns it.
#[track_caller]
fn json(sandbox: &Sandbox, object: &str, arguments: &[&str]) -> Value {
    let output = sandbox.output(&[arguments, &["--json"]].concat());
    let value = serde_json::from_slice(&output.stdout);
    let value = value.unwrap_or_else(|_| panic!("{}", stderr(&output)));
    Schema::read().check(object, &value);
    value
}

#[test]
fn status_fails_until_a_lock_or_a_key_has_succeeded() {
    for kind in [&[][..], &["--once"]] {
        let sandbox = Sandbox::new();
        let check = ["status", "job", "--succeeded-within", "26h"];
        let assert_says = |code, words: &str| {
            let output = sandbox.output(&check);
            assert_code(&output, code);
            assert!(stdout(&output).contains(words), "{}", stdout(&output));
            assert_eq!(json(&sandbox, "verdict", &check)["ok"], code == 0);
        };

        assert_says(1, "has never started");
        run(&sandbox, &[kind, &["job"]].concat(), 3);
        assert_says(1, "exit 3 on ");
        run(&sandbox, &[kind, &["job"]].concat(), 0);
        assert_says(0, "job  ok ");
        assert_eq!(stdout(&sandbox.output(&[&check[..], &["-q"]].concat())), "");

        let too_old = || sandbox.output(&["-q", "status", "job", "--succeeded-within", "1ms"]);
        wait_until("a millisecond", || !too_old().status.success());
        assert!(stdout(&too_old()).contains("has not succeeded within 1ms"));
    }
}

#[test]
fn status_that_cannot_tell_has_another_code_than_a_late_job() {
    let sandbox = Sandbox::new();
    let missing = format!("--store={}/missing", sandbox.url);
    assert_code(&sandbox.output(&[&missing, "status", "job", "--succeeded-within", "1h"]), 78);
    assert_code(&sandbox.output(&["status", "other", "--succeeded-within", "0s"]), 64);
    run(&sandbox, &["other"], 0);
    let without_age = sandbox.output(&["status", "other"]);
    assert_code(&without_age, 64);
    assert!(stderr(&without_age).contains("--succeeded-within"), "{}", stderr(&without_age));
}

/// Runs the scheduled job `name`, with a period that doesn't end during the test.
fn run_scheduled(sandbox: &Sandbox, name: &str, code: i32) {
    run(sandbox, &["--once-per", "3650d", "--timezone", "UTC", name], code);
}

#[test]
fn status_lists_what_needs_attention_first_until_it_is_retired() {
    let sandbox = Sandbox::new();
    run_scheduled(&sandbox, "backup", 0);
    run_scheduled(&sandbox, "report", 3);
    run(&sandbox, &["--once", "payments/42"], 1);

    let output = sandbox.output(&["status"]);

    assert_code(&output, 1);
    let table = stdout(&output);
    let starts: Vec<_> = table.lines().filter(|line| !line.starts_with(' ')).collect();
    assert_eq!(starts.len(), 4, "{table}");
    assert_eq!(starts[0], "JOB     STATE    PERIODS  LAST SUCCESS  WHY");
    assert!(starts[1].starts_with("report  failing  x        -"), "{table}");
    assert!(starts[2].starts_with("backup  ok       +  "), "{table}");
    assert!(starts[3].starts_with("1 of 2 needs attention"), "{table}");
    assert!(!stdout(&sandbox.output(&["-q", "status"])).contains("backup"));
    for line in stdout(&sandbox.output(&["status", "--json"])).lines() {
        Schema::read().check("verdict", &serde_json::from_str(line).unwrap());
    }

    assert_code(&sandbox.output(&["retire", "report"]), 0);
    assert_code(&sandbox.output(&["status"]), 0);
    assert_code(&sandbox.output(&["retire", "payments/42"]), 1);
    for listing in [&["ls", "--all"][..], &["ls", "--names"], &["history", "--since", "1h"]] {
        let printed = stdout(&sandbox.output(listing));
        assert!(printed.contains("backup") && !printed.contains("=jobs"), "{printed}");
    }
}

#[test]
fn status_that_finds_no_job_fails_and_says_where_it_has_looked() {
    let sandbox = Sandbox::new();
    for option in ["-q", "--json", "--html"] {
        let output = sandbox.output(&["status", option]);
        assert_code(&output, 1);
        assert!(
            stderr(&output).contains("no scheduled job is listed in file:"),
            "{}",
            stderr(&output)
        );
        assert!(!stdout(&output).contains("none needs attention"), "{}", stdout(&output));
    }
}

#[test]
fn status_and_forget_describe_a_crash_alike() {
    let sandbox = Sandbox::new();
    let job =
        ["run", "--once-per", "3650d", "--timezone", "UTC", "--ttl", SHORT_TTL_ARG, "job", "--"];
    let script = ["sh", "-c", "echo >begun; exec sleep 60"];
    let running = Running::start(&mut sandbox.leaselock(&[&job[..], &script].concat()));
    line_of(&sandbox.file("begun"));
    running.kill_with_watchdog();
    wait_until("the expiry", || {
        unfolded(&sandbox.output(&["status"])).contains("died or was cut off")
    });

    let (_asking, mut terminal) = at_terminal(&sandbox, &["forget", "job"]);

    let text = shown(&mut terminal, "[y/N]");
    assert!(text.contains("died or was cut off"), "{text}");
}

#[test]
fn status_fits_80_columns_and_passes_no_escape_sequence() {
    let sandbox = Sandbox::new();
    let name = "analytics/warehouse/nightly-rebuild-of-all-tables";
    run_scheduled(&sandbox, name, 0);
    let note = format!("\u{1b}[2J{}the end", "a long note ".repeat(20));
    let pause = ["acquire", "--ttl", "1h", "--note", &note, "--handle", "pause", name];
    assert_code(&sandbox.output(&pause), 0);

    let table = stdout(&sandbox.output(&["status"]));

    assert!(table.contains(name) && table.contains("paused") && table.contains("end"), "{table}");
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    assert!(!table.contains('\u{1b}'), "{table}");
}

#[test]
fn history_shows_the_failures_of_the_night() {
    let sandbox = Sandbox::new();
    run(&sandbox, &["etl/good"], 0);
    run(&sandbox, &["etl/bad"], 3);
    run(&sandbox, &["--once", "etl/key"], 4);
    run(&sandbox, &["etl/often"], 5);
    for _ in 0..16 {
        run(&sandbox, &["etl/often"], 0);
    }
    run(&sandbox, &["other"], 6);
    assert_code(&sandbox.output(&["acquire", "--ttl", "1h", "etl/now"]), 0);

    let output = sandbox.output(&["history", "--since", "12h", "etl/"]);
    assert_code(&output, 0);
    let (text, notes) = (unfolded(&output), stderr(&output));
    let failures: Vec<_> = text.lines().filter(|line| line.contains(" failed ")).collect();
    assert_eq!(failures.len(), 3, "{text}");
    for (line, (name, code)) in failures.iter().zip([("bad", 3), ("key", 4), ("often", 5)]) {
        assert!(line.contains(name) && line.ends_with(&format!("(exit {code})")), "{text}");
    }
    assert!(notes.contains("etl/often: the history is only complete since "), "{notes}");
    assert!(notes.contains("16 succeeded, 3 went wrong, 1 running"), "{notes}");

    let all = json(&sandbox, "histories", &["history", "--since", "12h"]);
    assert_eq!(
        ["ended", "current", "incomplete"].map(|it| all[it].as_array().unwrap().len()),
        [20, 1, 1]
    );
    assert_code(&sandbox.output(&["history"]), 64);
}

#[test]
fn ls_shows_who_waits_for_whom() {
    let sandbox = Sandbox::new();
    let start = |owner: &str, name: &str| {
        let script = format!("echo > {owner}; until [ -e go ]; do sleep 0.1; done");
        let words = ["run", "--fair", "--owner", owner, name, "--", "sh", "-c", &script];
        Running::start(&mut sandbox.leaselock(&words))
    };
    let holders = [start("ana", "etl/wanted"), start("eve", "etl/alone")];
    line_of(&sandbox.file("ana"));
    line_of(&sandbox.file("eve"));
    assert!(stderr(&sandbox.output(&["ls", "--waiters"])).contains("no waiters are in a queue"));

    let waiter = start("ben", "etl/wanted");
    sandbox.wait_for_waiters("etl/wanted", 1);
    // The output parses as a single object only if the lock without waiters is left out.
    let lock = json(&sandbox, "lock", &["ls", "--waiters", "etl/"]);
    assert_eq!(lock["name"], "etl/wanted");
    assert_eq!(lock["waiters"][0]["owner"]["pid"], waiter.pid().as_raw());
    let table = unfolded(&sandbox.output(&["ls", "--waiters"]));
    let [_heading, row] = table.lines().collect::<Vec<_>>()[..] else { panic!("{table}") };
    let (_, after_waiter) = row.split_once(" ben (").unwrap();
    assert!(row.starts_with("etl/wanted ") && after_waiter.contains(" ana ("), "{table}");
    assert_eq!(unfolded(&sandbox.output(&["ls", "--waiters", "other/"])), "");

    fs::write(sandbox.file("go"), "").unwrap();
    for run in holders.into_iter().chain([waiter]) {
        assert_code(&run.output(), 0);
    }
    assert_eq!(stdout(&sandbox.output(&["ls", "--waiters", "--json"])), "");
}

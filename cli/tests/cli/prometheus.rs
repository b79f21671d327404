//! Tests for `status --prometheus`. `tests/interop/test_metrics.py` tests the alerts that are based
//! on its output.

use std::time::UNIX_EPOCH;

use crate::support::{Sandbox, assert_code, stdout};

/// Returns the value of the first series that starts with `leaselock_check_` followed by `series`.
#[track_caller]
fn gauge(sandbox: &Sandbox, arguments: &[&str], series: &str) -> f64 {
    let output = sandbox.output(&[&["-q", "status", "--prometheus"], arguments].concat());
    assert_code(&output, 0);
    let text = stdout(&output);
    let line = text.lines().find(|line| line.starts_with(&format!("leaselock_check_{series}")));
    let (_, value) = line.expect(&text).rsplit_once(' ').unwrap();
    value.parse().unwrap()
}

#[test]
fn gauges_have_the_last_success_and_its_limit() {
    let sandbox = Sandbox::new();
    let gauge = |series| gauge(&sandbox, &["job", "--succeeded-within=1h"], series);
    let last_success = r#"last_success_timestamp_seconds{lock="job","#;
    assert_eq!(gauge(last_success), 0.0);
    assert_eq!(gauge("jobs"), 0.0);

    assert_code(&sandbox.output(&["run", "job", "--", "true"]), 0);

    let ended = humantime::parse_rfc3339(sandbox.show("job")["history"][0]["to"].as_str().unwrap());
    let ended = ended.unwrap().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    assert!((gauge(last_success) - ended).abs() < 1.0);
    assert_eq!(gauge(r#"succeeded_within_seconds{lock="job","#), 3600.0);
    assert!(gauge("timestamp_seconds") > ended - 1.0);
}

#[test]
fn only_a_store_that_cannot_be_read_fails_the_call() {
    let sandbox = Sandbox::new();
    assert_eq!(gauge(&sandbox, &[], "jobs"), 0.0);

    let failing = ["run", "--once-per=3650d", "--timezone=UTC", "job", "--", "false"];
    assert_code(&sandbox.output(&failing), 1);
    assert_eq!(gauge(&sandbox, &[], "jobs"), 1.0);
    assert_eq!(gauge(&sandbox, &[], r#"succeeded_within_seconds{lock="job","#), 0.0);

    let missing = format!("--store={}/missing", sandbox.url);
    let output = sandbox.output(&[&missing, "status", "--prometheus"]);
    assert_code(&output, 78);
    assert_eq!(stdout(&output), "");
}

#[test]
fn named_job_with_an_unreadable_record_hides_no_other() {
    let sandbox = Sandbox::new();
    sandbox.record("bad").write("{");
    assert_code(&sandbox.output(&["run", "good", "--", "true"]), 0);

    let gauge = |series| gauge(&sandbox, &["bad", "good", "--succeeded-within=1h"], series);

    assert_eq!(gauge(r#"succeeded_within_seconds{lock="bad","#), 0.0);
    assert_eq!(gauge(r#"succeeded_within_seconds{lock="good","#), 3600.0);
    assert_code(&sandbox.output(&["status", "bad"]), 1);
}

#[test]
fn long_list_of_names_gets_a_short_label_of_its_own() {
    let sandbox = Sandbox::new();
    let label = |count: usize| {
        let locks: Vec<_> = (0..count).map(|n| format!("--held-at-most=tables/{n}=2h")).collect();
        let mut arguments = vec!["-q", "status", "--prometheus"];
        arguments.extend(locks.iter().map(String::as_str));
        let text = stdout(&sandbox.output(&arguments));
        let (_, label) = text.rsplit_once("names=\"").expect(&text);
        label.split('"').next().unwrap().to_owned()
    };
    assert_eq!(label(2), "--held-at-most tables/0=7200s --held-at-most tables/1=7200s");

    let long = label(50);
    assert!(long.starts_with("--held-at-most tables/0=") && long.len() < 64, "{long}");
    assert_eq!(long, label(50));
    assert_ne!(long, label(51));
}

//! Tests that the key, which a job sends to its payment provider, tells different work apart.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use serde_json::Value;

use crate::support::{Sandbox, assert_code, stdout};

/// Ten years, so that no period ends during a test.
const DECADE: [&str; 4] = ["--once-per", "3650d", "--timezone", "UTC"];

/// Returns the key of the job `billing` in the current period. Periods count from the epoch.
fn billing_key() -> String {
    let length = 3650 * 24 * 3600;
    format!("billing@{}", UNIX_EPOCH.elapsed().unwrap().as_secs() / length * length)
}

#[test]
fn each_once_sets_its_own_key_and_a_plain_run_passes_it_on() {
    let script = r#"
        printenv LEASELOCK_KEY
        "$0" -q run plain -- printenv LEASELOCK_KEY
        "$0" -q run --once pay/7 -- printenv LEASELOCK_KEY
        echo a.csv | "$0" -q each load -- sh -c 'printenv LEASELOCK_KEY'
    "#;
    let job = ["billing", "--", "sh", "-ec", script, env!("CARGO_BIN_EXE_leaselock")];

    let output = Sandbox::new().output(&[&["run"], &DECADE[..], &job].concat());

    assert_code(&output, 0);
    assert_eq!(stdout(&output), format!("{0}\n{0}\npay/7\nload/a.csv\n", billing_key()));
}

#[test]
fn plain_run_has_no_key() {
    assert_code(&Sandbox::new().output(&["run", "a", "--", "printenv", "LEASELOCK_KEY"]), 1);
}

#[test]
fn hold_reports_the_same_key() {
    let sandbox = Sandbox::new();
    let mut hold = sandbox.leaselock(&[&["hold"], &DECADE[..], &["billing"]].concat());
    let mut hold = hold.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

    let line = BufReader::new(hold.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    hold.wait().unwrap();

    assert_eq!(serde_json::from_str::<Value>(&line).unwrap()["key"], billing_key());
}

#[test]
fn key_with_an_unfilled_placeholder_is_refused_unless_it_is_trusted() {
    let sandbox = Sandbox::new();
    let key = "pay/${order}";
    assert_code(&sandbox.output(&["run", "--once", key, "--", "true"]), 64);
    assert_code(&sandbox.output(&["each", key, "--", "true"]), 64);
    assert!(sandbox.stored().is_empty());

    assert_code(&sandbox.output(&["run", "--once", "--trust-key", key, "--", "true"]), 0);
    assert_eq!(sandbox.state(key), "done");
    assert_code(&sandbox.output(&["forget", "--force", key]), 0);
}

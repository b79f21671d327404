//! What CMD learns of the hold before it, and of processes that wait.

use leaselock_test_support::timing::SHORT_TTL_ARG;

use crate::support::{Running, Sandbox, assert_code, line_of, report, stderr, stdout};

const PREVIOUS: &str =
    "echo $LEASELOCK_PREVIOUS $LEASELOCK_PREVIOUS_TOKEN $LEASELOCK_PREVIOUS_OWNER";

#[test]
fn environment_says_how_the_last_hold_ended() {
    let sandbox = Sandbox::new();
    let run =
        || sandbox.output(&["run", "--json", "--owner", "me", "a", "--", "sh", "-c", PREVIOUS]);
    let first = run();
    assert_eq!(stdout(&first), "none\n");
    let second = stdout(&run());
    let expected = format!("released {} me", report(&first)["token"]);
    assert!(second.starts_with(&expected), "{second} instead of {expected}");
    // This run ends with its lease, not with a release.
    let script = "kill -9 $PPID; sleep 60";
    sandbox.output(&["run", "--ttl", SHORT_TTL_ARG, "a", "--", "sh", "-c", script]);
    let after = sandbox.output(&["run", "--wait", "60s", "a", "--", "sh", "-c", PREVIOUS]);
    assert!(stdout(&after).starts_with("expired "), "{}{}", stdout(&after), stderr(&after));
}

#[test]
fn status_file_says_that_another_process_waits() {
    let script = r#"echo > started
        until grep -Eq '"wanted_since": ?"' "$LEASELOCK_STATUS_FILE"; do sleep 0.1; done"#;
    for kind in [&["--ttl", SHORT_TTL_ARG][..], &["--ttl", SHORT_TTL_ARG, "--fair"]] {
        let sandbox = Sandbox::new();
        let holding = [&["run"], kind, &["a", "--", "sh", "-c", script]].concat();
        let holder = Running::start(&mut sandbox.leaselock(&holding));
        line_of(&sandbox.file("started"));
        assert_eq!(sandbox.state("a"), "held");

        let waiting = [&["run", "--wait", "30s"], kind, &["a", "--", "true"]].concat();
        assert_code(&sandbox.output(&waiting), 0);
        assert_code(&holder.output(), 0);
    }
}

//! Tests what CMD's environment says about the previous hold.

use leaselock_test_support::timing::SHORT_TTL_ARG;

use crate::support::{Sandbox, report, stderr, stdout};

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
    // This run kills its watchdog, so its hold is recorded as expired rather than released.
    let script = "kill -9 $PPID; sleep 60";
    sandbox.output(&["run", "--ttl", SHORT_TTL_ARG, "a", "--", "sh", "-c", script]);
    let after = sandbox.output(&["run", "--wait", "60s", "a", "--", "sh", "-c", PREVIOUS]);
    assert!(stdout(&after).starts_with("expired "), "{}{}", stdout(&after), stderr(&after));
}

//! What CMD learns of the hold before it, and of processes that wait.

use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::sys::signal::Signal;

use crate::support::{Running, Sandbox, assert_code, line_of, report, stderr, stdout, wait_until};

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
fn cmd_ends_politely_when_another_process_waits() {
    let sandbox = Sandbox::new();
    for kind in [&["--ttl", SHORT_TTL_ARG][..], &["--ttl", SHORT_TTL_ARG, "--fair"]] {
        let script = "trap 'echo polite; exit 3' TERM; echo > started; while :; do sleep 0.1; done";
        let mut arguments = vec!["run", "--yield-after", "100ms"];
        arguments.extend(kind);
        arguments.extend(["a", "--", "sh", "-c", script]);
        let long = Running::start(&mut sandbox.leaselock(&arguments));
        line_of(&sandbox.file("started"));
        let mut arguments = vec!["run", "--wait", "30s"];
        arguments.extend(kind);
        arguments.extend(["a", "--", "true"]);
        assert_code(&sandbox.output(&arguments), 0);
        let output = long.output();
        assert_code(&output, 3);
        assert_eq!(stdout(&output), "polite\n");
        assert!(stderr(&output).contains("another process waits"), "{}", stderr(&output));
        std::fs::remove_file(sandbox.file("started")).unwrap();
    }
}

#[test]
fn cmd_starts_again_when_its_shards_change() {
    let sandbox = Sandbox::new();
    let worker = |number: u32| {
        // The last line of each file has the current shards.
        let script = format!(
            "echo $LEASELOCK_SHARDS $(echo \"$LEASELOCK_TOKENS\" | wc -l) >> of-{number}
             trap exit TERM; while :; do sleep 0.1; done"
        );
        let arguments =
            ["run", "--ttl", SHORT_TTL_ARG, "--shards", "4", "a", "--", "sh", "-c", &script];
        Running::start(&mut sandbox.leaselock(&arguments))
    };
    let shown = |number: u32, shards: &str| {
        wait_until(&format!("shards {shards} of {number}"), || {
            let text = std::fs::read_to_string(sandbox.file(&format!("of-{number}")));
            text.is_ok_and(|text| text.lines().last() == Some(shards))
        });
    };
    let first = worker(1);
    shown(1, "0 1 2 3 4");
    let second = worker(2);
    shown(1, "0 1 2");
    shown(2, "2 3 2");
    first.signal(Signal::SIGTERM);
    shown(2, "0 1 2 3 4");
    first.output();
    second.signal(Signal::SIGTERM);
    second.output();
}

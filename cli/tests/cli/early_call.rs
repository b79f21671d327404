//! Tests what a `run --once-per` that arrives just before its scheduled time says.

use std::fs;

use nix::sys::signal::Signal;
use nix::time::{ClockId, clock_gettime};

use crate::support::{Running, Sandbox, assert_code, wait_for};

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn early_call_says_that_it_waits_for_the_scheduled_time() {
    let now = || clock_gettime(ClockId::CLOCK_REALTIME).unwrap().tv_sec();
    for has_succeeded_before in [false, true] {
        let sandbox = Sandbox::new();
        // A daily job that is due in three to four minutes.
        let due = (now() / 60 + 4) * 60;
        let (hour, minute) = (due / 3600 % 24, due / 60 % 60);
        let schedule = format!("{minute} {hour} * * *");
        let run = ["run", "--once-per", &schedule, "--timezone", "UTC", "a", "--", "true"];
        if has_succeeded_before {
            assert_code(&sandbox.output(&run), 0);
        }

        let mut early = sandbox.leaselock(&run);
        early.env("LEASELOCK_TEST_CLOCK", format!("{} 0", (due - 30 - now()) * 1000));
        let log = sandbox.file("log");
        let early = Running::logging_to(&mut early, &log);
        let line = wait_for("the scheduled time is named", || {
            let text = fs::read_to_string(&log).unwrap();
            text.lines().find(|line| line.contains("scheduled time")).map(str::to_owned)
        });

        assert!(line.contains(&format!("T{hour:02}:{minute:02}:00")), "{line}");
        early.signal(Signal::SIGTERM);
        early.output();
    }
}

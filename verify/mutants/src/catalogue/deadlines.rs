//! Mutants of how a call ends in time, and after a panic.

use super::Mutant;
use crate::check::Check::Rust;
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "blocked-caller-starts-late",
        mistake: "a caller that was blocked starts its work although there's no time for it",
        caught_by: Rust(
            "it",
            "primitives::deadline::keys::guard_that_arrives_while_the_caller_is_blocked_is_given_back",
        ),
        edits: &[replace("src/lease/time_limit.rs", "if «self.is_too_late()»", "false")],
    },
    Mutant {
        name: "late-call-stays-in-queue",
        mistake: "a frozen function's ticket blocks the waiters behind it",
        caught_by: Rust(
            "it",
            "primitives::deadline::keys::wait_ends_at_the_last_start_and_leaves_the_queue",
        ),
        edits: &[skip("src/driver/target.rs", "limit.flush().await")],
    },
    Mutant {
        name: "failed-work-leaves-inner-lock",
        mistake: "a function is frozen before it has released the locks that its work dropped",
        caught_by: Rust(
            "it",
            "primitives::deadline::keys::failed_work_waits_for_the_guards_that_it_dropped",
        ),
        edits: &[skip("src/lease/guard.rs", "limit.flush().await")],
    },
    Mutant {
        name: "release-outwaits-deadline",
        mistake: "a function is killed, and forgets an inner payment, for the sake of a release",
        caught_by: Rust(
            "it",
            "primitives::deadline::keys::job_around_an_unconfirmed_payment_returns_in_time",
        ),
        edits: &[replace("src/lease/time_limit.rs", "if «has_outlived_deadline»", "true")],
    },
    Mutant {
        name: "item-has-no-deadline",
        mistake: "a function is killed while it retries an item's success",
        caught_by: Rust(
            "it",
            "primitives::deadline::combined::success_of_an_item_is_awaited_only_until_the_deadline",
        ),
        edits: &[replace("src/each/call.rs", "self.limit.clone()", "TimeLimit::default()")],
    },
    Mutant {
        name: "deadline-hides-failure",
        mistake: "a batch reports only the lack of time, although an item has failed",
        caught_by: Rust(
            "it",
            "primitives::deadline::batches::late_failure_wins_over_the_lack_of_time",
        ),
        edits: &[replace("src/each/batch.rs", "!report.failures.is_empty()", "false")],
    },
    Mutant {
        name: "late-survey-is-cancelled",
        mistake: "short invocations begin the same survey forever",
        caught_by: Rust(
            "it",
            "primitives::deadline::batches::survey_that_outlasts_an_invocation_is_continued",
        ),
        edits: &[replace("src/lease/time_limit.rs", "times.work_end", "times.return_by")],
    },
    Mutant {
        name: "batch-goes-on-after-panic",
        mistake: "one poisoned mutex uses up the attempts of all items",
        caught_by: Rust(
            "it",
            "primitives::each::stops::poisoned_mutex_fails_only_running_items_and_its_cause_is_resumed",
        ),
        edits: &[skip("src/each/work.rs", "batch.call().halt()")],
    },
];

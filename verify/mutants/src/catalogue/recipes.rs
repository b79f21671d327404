//! Mistakes in batches, elections and the status of jobs.

use super::Mutant;
use crate::check::Check::Rust;
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Undoes b2898d99.
    Mutant {
        name: "survey-believes-expired-result",
        mistake: "items never run again after their retention if responses have no date",
        caught_by: Rust("it", "primitives::each::items_run_again_after_their_retention"),
        edits: &[replace("src/recipes/each/survey.rs", "!may_have_expired", "true")],
    },
    // Undoes 99f67c7c.
    Mutant {
        name: "campaign-ends-in-outage",
        mistake: "all candidates give up during an outage, so nobody leads after it",
        caught_by: Rust("it", "primitives::election::campaign_outlasts_an_outage_of_any_length"),
        edits: &[replace("src/recipes/election/mod.rs", "!self.store.has_answered()", "true")],
    },
    // Undoes 3fb1f1bd.
    Mutant {
        name: "future-period-is-all-clear",
        mistake: "a job looks healthy although a period in the future keeps it from running",
        caught_by: Rust(
            "it",
            "primitives::periods::status::success_in_a_period_of_the_future_is_no_all_clear",
        ),
        edits: &[replace(
            "src/recipes/status/judge.rs",
            "between(now, recorded.start) > MAX_LEAD",
            "false",
        )],
    },
    // Undoes f5063940.
    Mutant {
        name: "crashed-job-looks-running",
        mistake: "a job that has crashed counts as running if responses have no date",
        caught_by: Rust(
            "it",
            "primitives::periods::status::crash_alarms_before_anybody_has_taken_over",
        ),
        edits: &[skip("src/recipes/status/mod.rs", "info.state = LockState::Expired")],
    },
];

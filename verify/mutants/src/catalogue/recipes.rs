//! Mistakes in batches, elections and the status of jobs.

use super::Mutant;
use crate::check::Check::{Rust, SimulationOfEach};
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Undoes b2898d99.
    Mutant {
        name: "survey-believes-expired-result",
        mistake: "items never run again after their retention if responses have no date",
        caught_by: Rust("it", "primitives::each::items_run_again_after_their_retention"),
        edits: &[replace("src/recipes/each/survey.rs", "!may_have_expired", "true")],
    },
    Mutant {
        name: "batch-outlives-its-end",
        mistake: "a worker goes on after the end of its batch, whose successes then expire",
        caught_by: Rust(
            "it",
            "primitives::each::groups::worker_starts_no_item_after_the_end_of_its_batch",
        ),
        edits: &[replace(
            "src/recipes/each/batch.rs",
            "known.time_left / 2",
            "known.time_left * 2",
        )],
    },
    Mutant {
        name: "batch-ends-by-first-host",
        mistake: "the end of a batch comes from the clock of its first worker",
        caught_by: Rust(
            "it",
            "primitives::each::groups::wrong_clock_does_not_let_a_pruned_batch_run_again",
        ),
        edits: &[replace("src/recipes/each/record.rs", "info.last_modified", "None")],
    },
    Mutant {
        name: "pruned-group-run-again",
        mistake: "a worker whose clock is behind runs a group after the end of its batch",
        caught_by: Rust(
            "it",
            "primitives::each::groups::wrong_clock_does_not_let_a_pruned_batch_run_again",
        ),
        edits: &[replace("src/recipes/each/end.rs", "WallTime::from(time) >= end", "false")],
    },
    Mutant {
        name: "cancelled-check-costs-attempt",
        mistake: "a claim that is cancelled during the check of its date counts as an attempt",
        caught_by: Rust(
            "it",
            "primitives::each::groups::cancelled_calls_of_next_lose_no_item_and_book_no_attempt_twice",
        ),
        edits: &[replace("src/recipes/each/batch.rs", "drop(run.release_unused())", "drop(run)")],
    },
    Mutant {
        name: "stale-key-counted",
        mistake: "an item that has succeeded in its group is also shown as failed",
        caught_by: Rust(
            "it",
            "primitives::each::groups::worker_that_has_lost_its_group_leaves_the_success_of_another_alone",
        ),
        edits: &[replace(
            "src/recipes/each/inspect.rs",
            "!succeeded.contains(&digest_of(&failure.key[folder.len()..]))",
            "true",
        )],
    },
    Mutant {
        name: "dead-group-left",
        mistake: "a worker that does not wait leaves a group whose holder has died",
        caught_by: Rust(
            "it",
            "primitives::each::no_wait::item_whose_holder_has_died_meanwhile_is_not_left",
        ),
        edits: &[replace(
            "src/recipes/each/batch.rs",
            "has_held_groups && self.are_groups_stale",
            "false",
        )],
    },
    Mutant {
        name: "late-failure-erases-success",
        mistake: "a worker that has lost its group forgets the success of its item, which runs again",
        caught_by: SimulationOfEach,
        edits: &[replace(
            "src/recipes/each/groups/turn.rs",
            "Ok(Start::Done(_)) => «None»",
            "once.forget(leaselock::once::Forget::force()).await?; return Ok(None)",
        )],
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
    Mutant {
        name: "no-job-is-all-clear",
        mistake: "a monitor with a mistyped address stays calm for ever",
        caught_by: Rust("it", "primitives::periods::status::store_without_jobs_is_no_all_clear"),
        edits: &[replace("src/recipes/status/mod.rs", "!jobs.is_empty()", "true")],
    },
    Mutant {
        name: "late-at-its-success",
        mistake: "a job is late for a firing that came during its own run",
        caught_by: Rust("it", "primitives::periods::month::monitor_is_right_for_a_night"),
        edits: &[replace(
            "src/recipes/status/periods.rs",
            "period_end.max(after_success)",
            "period_end",
        )],
    },
    Mutant {
        name: "retry-after-long-run-alarms",
        mistake: "a firing that came during a run counts as a period that has failed",
        caught_by: Rust(
            "it",
            "primitives::periods::status::firing_during_a_run_that_succeeds_is_not_owed",
        ),
        edits: &[replace(
            "src/recipes/status/judge.rs",
            "next_due < recorded.start",
            "recorded.missed > 0",
        )],
    },
    Mutant {
        name: "each-call-renews-grace",
        mistake: "a job that has never run looks well after each call",
        caught_by: Rust(
            "it",
            "primitives::periods::status::calls_that_never_run_the_job_do_not_renew_its_grace",
        ),
        edits: &[replace(
            "src/recipes/status/periods.rs",
            "first_missed.max(after_success)",
            "self.recorded.start",
        )],
    },
    Mutant {
        name: "failure-overrides-age",
        mistake: "a frequent job cannot fail once without an alarm",
        caught_by: Rust(
            "it",
            "primitives::periods::status::age_alone_decides_about_a_scheduled_job",
        ),
        edits: &[replace(
            "src/recipes/status/judge.rs",
            "age <= within",
            "age <= within && open_failure(info).is_none()",
        )],
    },
    Mutant {
        name: "only-last-host-is-named",
        mistake: "a fault of all hosts looks like that of one",
        caught_by: Rust(
            "it",
            "primitives::periods::status::reason_names_all_hosts_that_have_failed_in_the_period",
        ),
        edits: &[replace(
            "src/recipes/status/periods.rs",
            "time_of(run) >= since",
            "run.token == last.token",
        )],
    },
    Mutant {
        name: "reader-fails-at-first-error",
        mistake: "a single 503 raises the alarm",
        caught_by: Rust("it", "faults::readers::errors_at_any_request_change_no_answer"),
        edits: &[replace("src/storage/transport/patience.rs", "!has_time", "true")],
    },
    Mutant {
        name: "broken-listing-looks-complete",
        mistake: "a stream that has ended with its error is asked again, and has no more jobs",
        caught_by: Rust(
            "it",
            "faults::readers::long_listing_bears_an_outage_once_and_never_ends_early_in_silence",
        ),
        edits: &[replace("src/storage/transport/mod.rs", "self.pages.can_repeat()", "true")],
    },
    Mutant {
        name: "shared-name-skips-in-silence",
        mistake: "two jobs with one name take each other's success for their own",
        caught_by: Rust(
            "cli",
            "periods::call_that_is_skipped_for_another_schedule_says_so_whoever_began_the_period",
        ),
        edits: &[skip("src/primitives/once/periods.rs", "self.warn_of_other_schedule(done)")],
    },
];

//! Mutants of the primitives that are built on locks: batches, elections and job status.

use super::Mutant;
use crate::check::Check::{Rust, SimulationOfEach};
use crate::edit::{insert, replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Reintroduces the bug fixed in b2898d99.
    Mutant {
        name: "survey-believes-expired-result",
        mistake: "items never run again after their retention if responses have no date",
        caught_by: Rust("it", "primitives::each::items_run_again_after_their_retention"),
        edits: &[replace("src/each/summary.rs", "now < expires_at", "true")],
    },
    Mutant {
        name: "survey-ignores-retention",
        mistake: "items never run again once a survey has found them done",
        caught_by: Rust(
            "it",
            "primitives::each::rerun::surveyed_items_run_again_after_their_own_retention",
        ),
        edits: &[replace("src/each/record.rs", "summary.has_expired(now)", "false")],
    },
    Mutant {
        name: "survey-ignores-versions",
        mistake: "a forgotten item is skipped although the listing is current",
        caught_by: SimulationOfEach,
        edits: &[replace(
            "src/each/survey.rs",
            "ListedRecord::new(index, &name, &etag, last_modified)",
            r#"ListedRecord::new(index, &name, "", None)"#,
        )],
    },
    Mutant {
        name: "survey-skips-failed-items",
        mistake: "all items of an unchanged segment count as done, also those that have never succeeded",
        caught_by: SimulationOfEach,
        edits: &[replace("src/each/segments.rs", "summary.is_done(position)", "true")],
    },
    Mutant {
        name: "survey-believes-stale-read",
        mistake: "after one stale read, a forgotten item is skipped for good",
        caught_by: Rust(
            "it",
            "primitives::each::rerun::read_that_is_older_than_the_listing_hides_a_forget_only_while_it_lasts",
        ),
        edits: &[replace("src/each/survey.rs", "listed.is_newer_than(time)", "false")],
    },
    Mutant {
        name: "survey-needs-no-etags",
        mistake: "a forgotten item is skipped for good if listings have only names",
        caught_by: Rust(
            "it",
            "primitives::each::rerun::forgotten_item_runs_again_if_listings_have_no_versions",
        ),
        edits: &[replace("src/each/survey.rs", "!etag.is_empty()", "true")],
    },
    Mutant {
        name: "survey-shares-without-listing",
        mistake: "a forgotten item is skipped for good, because the reads after an abandoned listing became summaries",
        caught_by: SimulationOfEach,
        edits: &[insert(
            "src/each/survey.rs",
            "self.last_listing = LastListing::Abandoned;",
            r#"use crate::each::segments::ListedRecord;
            let unlisted = |index| ListedRecord::new(index, self.items.text(index), "", None);
            let records = self.items.indices().map(unlisted).collect();
            self.last_listing = LastListing::WithVersions(Listing::new(records, 0));
            let writes = vec![Some(ListedWrite::MIN); self.items.len()];
            return Ok(ListOutcome::Complete { writes, names: 0 });"#,
        )],
    },
    Mutant {
        name: "conclusion-ignores-versions",
        mistake: "an item that is forgotten before a call's last listing is skipped for good",
        caught_by: Rust(
            "it",
            "primitives::each::summaries::memory::item_that_is_forgotten_before_the_last_listing_runs_again",
        ),
        edits: &[replace("src/each/successes.rs", "success.etag != hash(etag)", "false")],
    },
    Mutant {
        name: "survey-hides-holder",
        mistake: "`ls` misses a plain hold on a done item",
        caught_by: Rust(
            "it",
            "primitives::each::summaries::survey_does_not_hide_a_holder_that_never_writes_again",
        ),
        edits: &[replace("src/each/survey.rs", "if «is_idle» {", "true")],
    },
    Mutant {
        name: "ls-trusts-older-summaries",
        mistake: "`ls` misses a holder that an older client's summary calls done",
        caught_by: Rust(
            "it",
            "primitives::each::summaries::summaries_without_a_count_cost_one_reread",
        ),
        edits: &[replace("src/each/summary.rs", ".take(«count»)", "count.max(usize::MAX)")],
    },
    Mutant {
        name: "survey-lists-after-other-shard",
        mistake: "in a rerun with nothing new, the largest shard lists again after each other survey",
        caught_by: Rust(
            "it",
            "primitives::each::tail::first_rerun_lists_once_per_worker_however_the_list_is_sharded",
        ),
        edits: &[replace("src/each/survey.rs", "if «self.has_tried_item» {", "true")],
    },
    Mutant {
        name: "survey-lists-after-interruption",
        mistake: "in a rerun with nothing new, workers list again after an interrupted survey",
        caught_by: Rust(
            "it",
            "primitives::each::tail::rerun_lists_once_per_worker_although_the_survey_is_interrupted",
        ),
        edits: &[replace(
            "src/each/survey.rs",
            "*before != notes.summaries",
            "*before == notes.summaries",
        )],
    },
    Mutant {
        name: "survey-lists-beside-dead-surveyor",
        mistake: "a worker lists again at every poll while a dead surveyor's lease runs out",
        caught_by: Rust(
            "it",
            "primitives::each::tail::worker_with_a_new_item_does_not_list_while_it_waits_for_a_killed_surveyor",
        ),
        edits: &[replace("src/each/survey.rs", "&& «info.holders.is_empty()»", "true")],
    },
    Mutant {
        name: "survey-lists-in-every-shard",
        mistake: "shards with new items list again after each other shard's survey",
        caught_by: Rust(
            "it",
            "primitives::each::tail::shards_with_new_items_do_not_list_again_after_each_other_survey",
        ),
        edits: &[replace("src/each/survey.rs", "foreign_names <= self.items.len()", "true")],
    },
    Mutant {
        name: "survey-settles-busy-items",
        mistake: "after a survey, a worker takes the items that others were running for done",
        caught_by: SimulationOfEach,
        edits: &[replace(
            "src/each/agenda.rs",
            "self.busy.retain(|&index| «!is_done(index)»)",
            "false",
        )],
    },
    Mutant {
        name: "early-claim-waits-for-ever",
        mistake: "a slow success uses up the time of the next item",
        caught_by: Rust(
            "it",
            "primitives::each::early_claim::slow_success_delays_the_next_work_and_uses_up_none_of_its_time",
        ),
        edits: &[replace(
            "src/each/early_claim.rs",
            "LONGEST_WAIT.min(max_hold / MAX_HOLD_DIVISOR)",
            "LONGEST_WAIT.max(max_hold / MAX_HOLD_DIVISOR * 1000)",
        )],
    },
    Mutant {
        name: "early-claim-is-charged",
        mistake: "an item that was claimed early loses an attempt although its work never began",
        caught_by: Rust("it", "primitives::each::early_claim::dropped_slot_releases_its_claim"),
        edits: &[insert("src/each/call.rs", "let (call, index, release) =", "return drop(run);")],
    },
    Mutant {
        name: "early-claim-starts-after-halt",
        mistake: "an item starts after the call has reached its failure limit",
        caught_by: Rust(
            "it",
            "primitives::each::early_claim::call_that_halts_has_released_its_claims_when_it_returns",
        ),
        edits: &[replace("src/each/call.rs", "«!must_halt» && run.guard()", "(must_halt || true)")],
    },
    Mutant {
        name: "start-claims-early",
        mistake: "a caller that stops between items leaves a claim on the next one",
        caught_by: Rust(
            "it",
            "primitives::each::speed::stopping_between_items_leaves_the_next_one_untouched",
        ),
        edits: &[replace("src/each/mod.rs", "items, 1)?, «false»)", "true")],
    },
    Mutant {
        name: "polling-has-no-cap",
        mistake: "the reads of idle calls grow with the square of the fleet",
        caught_by: Rust(
            "it",
            "primitives::each::scenes::idle_calls_poll_many_items_slowly_and_from_different_starts",
        ),
        edits: &[replace("src/each/pace.rs", "open.clamp(1, «MOST_PER_PASS»)", "usize::MAX")],
    },
    Mutant {
        name: "broken-call-uses-up-items",
        mistake: "a call that breaks after one success uses up the items that a busy, healthy call would finish",
        caught_by: Rust(
            "it",
            "primitives::each::blame::call_that_breaks_after_a_success_uses_up_no_item_beside_a_long_one",
        ),
        edits: &[replace(
            "src/each/blame.rs",
            "attempts > u32::from(own_attempts)",
            "attempts > 0",
        )],
    },
    Mutant {
        name: "read-ahead-never-expires",
        mistake: "an item that was read ahead counts as done long after a forget",
        caught_by: Rust("it", "primitives::each::speed::old_read_ahead_does_not_hide_a_forget"),
        edits: &[replace("src/once/seen.rs", "< «REUSE_WINDOW»", "Duration::MAX")],
    },
    Mutant {
        name: "deadly-item-runs-in-company",
        mistake: "an item that kills its whole call uses up the attempts of its neighbours",
        caught_by: Rust(
            "it",
            "primitives::each::blame::item_that_kills_a_whole_call_takes_no_other_with_it",
        ),
        edits: &[replace(
            "src/each/blame.rs",
            "is_last && has_crashed && self.is_concurrent",
            "false",
        )],
    },
    Mutant {
        name: "progress-costs-too-much",
        mistake: "estimating a batch's progress adds more than 5 % to a worker's requests",
        caught_by: Rust("it", "primitives::each::watching::estimate_covers_all_workers_cheaply"),
        edits: &[replace("src/each/estimate.rs", "requests / REQUESTS_PER_OWN", "requests")],
    },
    Mutant {
        name: "dead-holder-left",
        mistake: "a worker that does not wait leaves an item whose holder has died",
        caught_by: Rust(
            "it",
            "primitives::each::no_wait::item_whose_holder_has_died_meanwhile_is_not_left",
        ),
        edits: &[replace("src/each/agenda.rs", "self.held_in_a_row < self.busy.len()", "false")],
    },
    Mutant {
        name: "lost-item-handed-out",
        mistake: "a worker begins an item whose lease was lost during a slow start",
        caught_by: Rust("it", "primitives::each::slow_start_hands_out_no_lost_lease"),
        edits: &[
            replace("src/each/call.rs", "run.guard().check()", "Ok::<(), Error>(())"),
            replace("src/each/call.rs", "&& «run.guard().is_held()»", "true"),
        ],
    },
    // Reintroduces the bug fixed in 99f67c7c.
    Mutant {
        name: "campaign-ends-in-outage",
        mistake: "all candidates give up during an outage, so nobody leads after it",
        caught_by: Rust("it", "primitives::election::campaign_outlasts_an_outage_of_any_length"),
        edits: &[replace("src/election/mod.rs", "!self.store.has_responded()", "true")],
    },
    // Reintroduces the bug fixed in 3fb1f1bd.
    Mutant {
        name: "future-period-is-all-clear",
        mistake: "a job looks healthy although a period in the future keeps it from running",
        caught_by: Rust(
            "it",
            "primitives::periods::status::success_in_a_period_of_the_future_is_no_all_clear",
        ),
        edits: &[replace(
            "src/status/judge.rs",
            "between(now, recorded.start) > MAX_LEAD",
            "false",
        )],
    },
    // Reintroduces the bug fixed in f5063940.
    Mutant {
        name: "crashed-job-looks-running",
        mistake: "a job that has crashed counts as running if responses have no date",
        caught_by: Rust(
            "it",
            "primitives::periods::status::crash_alarms_before_anybody_has_taken_over",
        ),
        edits: &[skip("src/status/mod.rs", "info.state = LockState::Expired")],
    },
    Mutant {
        name: "no-job-is-all-clear",
        mistake: "a monitor with a mistyped address stays calm for ever",
        caught_by: Rust("it", "primitives::periods::status::store_without_jobs_is_no_all_clear"),
        edits: &[replace("src/status/mod.rs", "!jobs.is_empty()", "true")],
    },
    Mutant {
        name: "wait-of-an-earlier-run",
        mistake: "a job is shown as waiting because of a process that an earlier run left behind",
        caught_by: Rust("it", "primitives::periods::blockers::wait_of_an_earlier_run_is_not_shown"),
        edits: &[replace(
            "src/status/waits.rs",
            "announcement.wanted.token == token",
            "announcement.wanted.token <= token",
        )],
    },
    Mutant {
        name: "late-at-its-success",
        mistake: "a job is late for a firing that came during its own run",
        caught_by: Rust("it", "primitives::periods::month::monitor_is_right_for_a_night"),
        edits: &[replace(
            "src/status/periods.rs",
            "self.period_end()?.max(after_success)",
            "self.period_end()?",
        )],
    },
    Mutant {
        name: "monitor-goes-by-own-zone-rules",
        mistake: "a monitor with other rules for the zone calls a healthy job late",
        caught_by: Rust(
            "it",
            "primitives::periods::zones::monitor_with_other_rules_expects_the_job_at_the_recorded_end",
        ),
        edits: &[replace(
            "src/status/periods.rs",
            "latest_schedule(self.info, self.recorded) == self.recorded.schedule",
            "false",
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
            "src/status/judge.rs",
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
            "src/status/periods.rs",
            "self.first_missed()?.max(after_success)",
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
            "src/status/judge.rs",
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
            "src/status/periods.rs",
            "time_of(run) >= since",
            "run.token == last.token",
        )],
    },
    Mutant {
        name: "reader-fails-at-first-error",
        mistake: "a single 503 raises the alarm",
        caught_by: Rust("it", "faults::readers::errors_at_any_request_change_no_answer"),
        edits: &[replace("crates/io/src/transport/retry.rs", "!has_time", "true")],
    },
    Mutant {
        name: "broken-listing-looks-complete",
        mistake: "a stream that has ended with its error is asked again, and has no more jobs",
        caught_by: Rust(
            "it",
            "faults::readers::long_listing_tolerates_an_outage_once_and_never_ends_early_in_silence",
        ),
        edits: &[replace("crates/io/src/transport/listing.rs", "self.pages.can_repeat()", "true")],
    },
    Mutant {
        name: "shared-name-skips-in-silence",
        mistake: "two jobs with one name take each other's success for their own",
        caught_by: Rust(
            "cli",
            "periods::call_that_is_skipped_for_another_schedule_says_so_whoever_began_the_period",
        ),
        edits: &[skip("src/once/periods.rs", "self.warn_of_other_schedule(done)")],
    },
];

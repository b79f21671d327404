//! Mutants of the code that acquires, renews and releases leases.

use super::Mutant;
use crate::check::Check::{Rust, Simulation};
use crate::edit::{declare, insert, replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "subscriber-runs-on-the-renewal-thread",
        mistake: "an event is emitted where it arises, so a slow subscriber delays renewals",
        caught_by: Rust("events", "lease_is_renewed_while_the_subscriber_is_blocked"),
        edits: &[replace(
            "crates/io/src/runtime/log_queue.rs",
            "queue.state.lock().events.push_back(Box::new(emit))",
            "emit()",
        )],
    },
    Mutant {
        name: "resumed-from-response",
        mistake: "a resumed lease starts at the response to its renewal",
        caught_by: Rust(
            "it",
            "primitives::detached::resumed_lease_is_measured_from_before_its_write",
        ),
        edits: &[replace(
            "src/lock/detached.rs",
            "resume(config, entry, «sent»)",
            "client.store.clock.now()",
        )],
    },
    Mutant {
        name: "releases-any-holder",
        mistake: "the release of a detached lease ends the lease of any current holder",
        caught_by: Simulation,
        edits: &[replace(
            "src/lock/detached.rs",
            "lock::release(current, OwnEntry::from_record(current, «holder»)",
            "current.holders.first().map_or(holder, |entry| entry.id)",
        )],
    },
    Mutant {
        name: "deadline-from-response",
        mistake: "a lease starts at the response to its write",
        caught_by: Simulation,
        edits: &[
            declare(
                "crates/proto/src/machine/mod.rs",
                "Some(«write») = self.in_flight.on_write_finished()",
                "mut",
            ),
            insert(
                "crates/proto/src/machine/mod.rs",
                "match write.source {\n            WriteSource::Leases => self.on_leases_write_finished",
                "if write.source != WriteSource::Update { write.start.at = cx.now; }",
            ),
        ],
    },
    Mutant {
        name: "no-contender-margin",
        mistake: "a contender waits no longer than the TTL",
        caught_by: Rust(
            "it",
            "faults::takeover::waiter_takes_over_as_soon_as_the_unchanged_lease_expires",
        ),
        edits: &[replace(
            "crates/proto/src/protocol/expiry/mod.rs",
            "ttl + ttl / 50 + Duration::from_millis(50)",
            "ttl",
        )],
    },
    Mutant {
        name: "no-holder-margin",
        mistake: "a holder trusts its lease for the whole TTL",
        caught_by: Simulation,
        edits: &[replace("crates/proto/src/protocol/expiry/mod.rs", "ttl / 10 * 9", "ttl")],
    },
    Mutant {
        name: "timer-from-send",
        mistake: "a contender's timer starts when it sends the read",
        caught_by: Rust(
            "it",
            "faults::takeover::contender_times_a_lease_from_the_response_to_its_read",
        ),
        edits: &[
            declare(
                "src/storage/records/store.rs",
                "let if_none_match = cached.and_then(Version::e_tag);",
                "let mut sent = None;",
            ),
            insert(
                "src/storage/records/store.rs",
                "let result = self.transport.get_hedged(key, if_none_match",
                "sent = Some(self.clock.now().boot);",
            ),
            replace(
                "src/storage/records/store.rs",
                "let received = «self.clock.now().boot»;\n\n        match result",
                "sent.unwrap()",
            ),
        ],
    },
    Mutant {
        name: "timer-not-reset",
        mistake: "a renewal does not restart a contender's timer",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/protocol/expiry/mod.rs",
            "renewals: «entry.renewals»",
            "0",
        )],
    },
    Mutant {
        name: "trusted-until-release-acknowledged",
        mistake: "a holder trusts its lease until the store acknowledges the release",
        caught_by: Simulation,
        edits: &[replace(
            "src/lease/guard.rs",
            "self.release_as(ReleaseKind::Release).boxed()",
            "if self.is_held() {
                let (reply_to, reply) = oneshot::channel();
                let command = GuardCommand::Release(ReleaseKind::Release, Some(reply_to));
                Arc::clone(&self.backend).submit(command, Spawn::Inline);
                reply.map(|reply| reply.unwrap_or(Ok(ReleaseOutcome::Unconfirmed))).boxed()
            } else {
                self.release_as(ReleaseKind::Release).boxed()
            }",
        )],
    },
    Mutant {
        name: "unclear-write-ignored",
        mistake: "an abandoned acquisition does not undo its unclear write",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/machine/cleanup.rs",
            "is_in_record || «in_flight.has_ambiguous_write()»",
            "false",
        )],
    },
    Mutant {
        name: "late-response-revives",
        mistake: "a late response to a renewal revives a lost lease",
        caught_by: Rust(
            "it",
            "faults::deadlines::answer_after_the_deadline_does_not_revive_the_lease",
        ),
        edits: &[replace(
            "src/lease/state/lease_state.rs",
            "let has_ended = «!inner.phase.is_live()»",
            "inner.phase == LeasePhase::Released",
        )],
    },
    Mutant {
        name: "overdue-is-held",
        mistake: "an overdue lease counts as held",
        caught_by: Simulation,
        edits: &[replace(
            "src/lease/state/lease_state.rs",
            "|inner| «inner.phase_for_work().is_held()»)",
            "inner.phase_for_work().is_live()",
        )],
    },
    Mutant {
        name: "wall-clock-revives",
        mistake: "a wall clock that is set back makes an overdue lease held",
        caught_by: Rust(
            "it",
            "faults::late_renewals::\
             wall_clock_that_is_set_back_does_not_make_an_overdue_lease_held",
        ),
        edits: &[replace(
            "src/lease/state/lease_state.rs",
            "ValiditySource::OwnRenewals => «inner.phase == LeasePhase::Overdue»",
            "false",
        )],
    },
    Mutant {
        name: "old-renewal-revives",
        mistake: "a renewal from before a pause counts after the wall clock was set back",
        caught_by: Rust(
            "it",
            "faults::late_renewals::\
             answer_from_before_a_pause_does_not_count_after_the_wall_clock_was_set_back",
        ),
        edits: &[replace("src/lease/state/overdue.rs", "sent.boot > after", "sent.boot <= after")],
    },
    Mutant {
        name: "work-polled-after-suspend",
        mistake: "work runs after a suspend until the library's timer has fired",
        caught_by: Rust(
            "it",
            "faults::pause::work_gets_no_step_after_a_suspend_that_no_timer_has_noticed",
        ),
        edits: &[replace(
            "src/lease/state/watch.rs",
            "answer(«this.phase()»).map_or(",
            "this.last_status().phase",
        )],
    },
    Mutant {
        name: "extended-without-response",
        mistake: "a renewal without a response extends the lease",
        caught_by: Simulation,
        edits: &[insert(
            "crates/proto/src/machine/leases/mod.rs",
            "let Some(error) = error else { continue };",
            "if let WriteOutcome::Unknown(_) = outcome {
                outbox.emit(Event::Renewed(lease.guard(), cx.now));
            }",
        )],
    },
    Mutant {
        name: "first-write-forgotten",
        mistake: "a contender forgets the time of its first write when a later one is refused",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/machine/acquire/pending.rs",
            "if «!self.may_be_in_record()» {\n            self.presence",
            "true",
        )],
    },
    Mutant {
        name: "id-kept",
        mistake: "an acquisition keeps its id although it may have been removed from the record",
        caught_by: Simulation,
        edits: &[skip(
            "crates/proto/src/machine/acquire/pending.rs",
            "self.request.id = self.id().next_incarnation(cx.env.rng().bits())",
        )],
    },
    Mutant {
        name: "confirm-believes-itself",
        mistake: "a holder confirms its lock although the record has another holder or none",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/machine/leases/held.rs",
            "LeaseOp::Confirm => «snapshot.was_requested_after(pending.id)»",
            "true",
        )],
    },
    Mutant {
        name: "previous-is-the-first",
        mistake: "a holder takes the oldest hold on record for the last one",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/record/document.rs",
            "self.history.iter().rfind(|hold| hold.concerns_next_writer())",
            "self.history.iter().find(|hold| hold.concerns_next_writer())",
        )],
    },
    Mutant {
        name: "shutdown-releases-under-work",
        mistake: "a shutdown releases a lock whose work is still running",
        caught_by: Rust(
            "it",
            "faults::shutdown_during_work::blocking_work_keeps_its_lock_until_it_returns",
        ),
        edits: &[replace("src/lease/state/running_work.rs", "self.count > 0", "false")],
    },
    Mutant {
        name: "reader-hides-failure",
        mistake: "a reader hides a writer's failure from the next writer",
        caught_by: Rust(
            "it",
            "primitives::previous_writer::failure_reaches_the_next_writer_and_no_later_one",
        ),
        edits: &[replace("crates/proto/src/record/history.rs", "!self.is_reader", "true")],
    },
    Mutant {
        name: "failed-leader-leads-again",
        mistake: "a leader whose term failed wins the next one ahead of the standbys",
        caught_by: Rust(
            "it",
            "primitives::failing_leader::standby_wins_after_a_failed_term_even_if_the_leader_restarts",
        ),
        edits: &[replace(
            "src/election/mod.rs",
            "options.is_candidate = true",
            "options.is_candidate = false",
        )],
    },
];

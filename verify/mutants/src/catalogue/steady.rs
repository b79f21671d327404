//! Mutants that only show up under sustained load, when many tasks in one process keep using a
//! lock.

use super::Mutant;
use crate::check::Check::{Simulation, Unit};
use crate::edit::{insert, replace, skip};

const MACHINE: &str = "crates/proto/src/machine/mod.rs";
const ACQUIRERS: &str = "crates/proto/src/machine/acquire/mod.rs";
const DECIDE: &str = "crates/proto/src/machine/acquire/decide/mod.rs";
const PROTO: &str = "crates/proto/src/lib.rs";
const TURN: &str = "crates/proto/src/machine/acquire/decide/turn.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "releases-always-first",
        mistake: "steady releases keep out the other callers of their process",
        caught_by: Simulation,
        edits: &[skip(MACHINE, "self.lease_yield = LeaseYield::FirstRound")],
    },
    Mutant {
        name: "no-second-round",
        mistake: "a full semaphore turns nobody away while its holders keep releasing",
        caught_by: Simulation,
        edits: &[replace(MACHINE, "lease_yield.after_unfinished_round()", "LeaseYield::Over")],
    },
    Mutant {
        name: "endless-rounds",
        mistake: "steady callers keep the releases of their process waiting",
        caught_by: Unit(PROTO, "machine::tests::steady_callers_do_not_keep_a_release_waiting"),
        edits: &[replace(
            "crates/proto/src/machine/lease_yield.rs",
            "Self::Over => «Self::Over»",
            "self",
        )],
    },
    Mutant {
        name: "turn-before-renewal",
        mistake: "a renewal that is due waits for the write of a caller",
        caught_by: Unit(
            PROTO,
            "machine::tests::renewal_that_is_due_goes_before_the_turn_of_a_caller",
        ),
        edits: &[replace(MACHINE, "self.leases.poll_renewal_is_due(cx)", "false")],
    },
    Mutant {
        name: "turn-despite-slow-writes",
        mistake: "callers get a turn although writes are so slow that the leases need them all",
        caught_by: Unit(
            PROTO,
            "machine::tests::callers_get_no_turn_while_writes_are_too_slow_for_the_leases",
        ),
        edits: &[replace(
            "crates/proto/src/machine/leases/mod.rs",
            "self.leases.iter().all(has_time)",
            "true",
        )],
    },
    Mutant {
        name: "turns-beside-other-processes",
        mistake: "a process writes without a pause, so that the callers of another hear \"busy\"",
        caught_by: Unit(PROTO, "machine::tests::turns_are_rare_for_a_while_after_a_lost_race"),
        edits: &[replace(MACHINE, "self.yield_limiter.is_yield_due(cx.now.boot)", "true")],
    },
    Mutant {
        name: "priority-outlasts-its-write",
        mistake: "callers keep the priority ticket of their process open, and wait for it",
        caught_by: Unit(
            PROTO,
            "machine::tests::priority_ticket_is_given_up_once_the_release_needs_no_write_any_more",
        ),
        edits: &[replace(MACHINE, "self.poll_has_entry_to_write(cx)", "self.has_participants()")],
    },
    Mutant {
        name: "busy-before-release",
        mistake: "a caller is told that the lock is busy while a release of its process waits",
        caught_by: Unit(
            PROTO,
            "machine::tests::caller_gets_a_permit_that_was_released_just_before_its_deadline",
        ),
        edits: &[replace(DECIDE, "if «self.view.expects_release» &&", "false")],
    },
    Mutant {
        name: "permit-before-release",
        mistake: "a task that drops its permit and asks again occupies two for a moment",
        caught_by: Unit(
            PROTO,
            "machine::tests::permit_overtakes_later_releases_but_not_earlier_ones",
        ),
        edits: &[replace(DECIDE, "self.would_overtake_a_release()", "false")],
    },
    Mutant {
        name: "departed-crowd-counts",
        mistake: "permits of jobs that have ended make a single attempt yield to an earlier waiter",
        caught_by: Unit(
            PROTO,
            "machine::tests::permits_of_a_crowd_that_has_left_do_not_make_a_single_attempt_busy",
        ),
        edits: &[replace(TURN, "without_entries_under(record, «&unlisted»)", "&unlisted[..0]")],
    },
    Mutant {
        name: "departed-rest-of-crowd-counts",
        mistake: "the entries of a crowd's last few holders make a single attempt yield",
        caught_by: Unit(
            PROTO,
            "machine::tests::last_entries_of_a_crowd_that_has_left_do_not_make_a_single_attempt_busy",
        ),
        edits: &[replace(TURN, "entry.was_in_crowd", "false")],
    },
    Mutant {
        name: "departed-crowd-read-first",
        mistake: "a reader behind a waiting writer reads the ticket of every departed holder",
        caught_by: Unit(
            PROTO,
            "machine::tests::reader_behind_a_waiting_writer_reads_no_tickets_of_a_crowd_that_has_left",
        ),
        edits: &[insert(
            TURN,
            "let remaining = without_entries_under(",
            "if !unlisted.is_empty() { return Some(self.check_tickets(unlisted, cx)); }",
        )],
    },
    Mutant {
        name: "backoff-outlasts-timeouts",
        mistake: "in a brief outage, the shared backoff fails callers long before their timeouts",
        caught_by: Unit(
            PROTO,
            "machine::tests::backoff_of_others_does_not_fail_a_caller_long_before_its_timeout",
        ),
        edits: &[replace(ACQUIRERS, "self.pending.iter().any(ends_during_backoff)", "false")],
    },
    Mutant {
        name: "hurried-while-throttled",
        mistake: "callers with a timeout retry sooner although the store throttles",
        caught_by: Unit(
            PROTO,
            "machine::tests::backoff_is_not_shortened_while_the_store_throttles",
        ),
        edits: &[replace(ACQUIRERS, "if !«is_throttled(error)» &&", "false")],
    },
];

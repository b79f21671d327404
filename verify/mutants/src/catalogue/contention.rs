//! Mutants that make "busy" a guess, or let one waiter needlessly hold up another.

use super::Mutant;
use crate::check::Check::{Rust, Unit};
use crate::edit::{replace, skip};

const DECIDE: &str = "crates/proto/src/machine/acquire/decide/mod.rs";
const PENDING: &str = "crates/proto/src/machine/acquire/pending.rs";
const PROTO: &str = "crates/proto/src/lib.rs";
const TURN: &str = "crates/proto/src/machine/acquire/decide/turn.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "lost-races-are-busy",
        mistake: "a call that only lost races is told that the lock is busy",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::attempt_that_only_loses_races_is_contended",
        ),
        edits: &[replace(PENDING, "let is_contended = «!self.has_seen_busy»", "false")],
    },
    Mutant {
        name: "pause-is-busy",
        mistake: "a call that only paused for a priority ticket is told that the lock is busy",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::pause_for_a_priority_ticket_is_contended",
        ),
        edits: &[replace(TURN, "let is_contended = «earlier.has_priority()»", "false")],
    },
    Mutant {
        name: "paused-task-is-busy",
        mistake: "a reader is refused behind a paused reader of its own process",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::paused_task_makes_the_lock_busy_only_for_one_that_cannot_share_with_it",
        ),
        edits: &[replace(TURN, "!self.fits_with_earlier", "true")],
    },
    Mutant {
        name: "busy-lock-forgotten",
        mistake: "a timeout forgets that it saw the lock held",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::timeout_that_saw_the_lock_held_is_busy_although_it_ends_in_lost_races",
        ),
        edits: &[skip(DECIDE, "self.acquire.on_busy_seen()")],
    },
    Mutant {
        name: "refusal-pauses",
        mistake: "a reader behind a waiting writer pauses before it's refused",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::waiting_writer_behind_a_priority_ticket_makes_the_lock_busy_at_once",
        ),
        edits: &[replace(TURN, "waiter.or(priority)", "priority.or(waiter)")],
    },
    Mutant {
        name: "starved-never-pauses",
        mistake: "a starved process writes during a holder's older priority ticket",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::starved_reader_pauses_only_for_older_priority_tickets",
        ),
        edits: &[replace(TURN, "PriorityRank::of(ticket) < own", "false")],
    },
    Mutant {
        name: "starved-always-pauses",
        mistake: "two starved processes wait for each other",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::starved_reader_pauses_only_for_older_priority_tickets",
        ),
        edits: &[replace(TURN, "self.view.priority", "None::<PriorityRank>")],
    },
    Mutant {
        name: "one-more-attempt",
        mistake: "a call that keeps losing races gives up after its second attempt",
        caught_by: Rust("it", "primitives::contention::call_that_only_loses_races_keeps_trying"),
        edits: &[replace("src/driver/contention.rs", "!outcome.is_contended()", "true")],
    },
    Mutant {
        name: "attempt-after-timeout",
        mistake: "a call that loses races writes again after its timeout",
        caught_by: Unit(
            PROTO,
            "machine::tests::contention::no_write_follows_a_lost_race_after_the_deadline",
        ),
        edits: &[replace(PENDING, "Wait::Until(_) => «was_attempt»", "self.conflicts > 20")],
    },
    Mutant {
        name: "guess-is-an-attempt",
        mistake: "a short timeout misses a free lock, because its first write was a wrong guess",
        caught_by: Rust(
            "it",
            "primitives::contention::shortest_timeout_gets_a_free_lock_after_a_wrong_guess",
        ),
        edits: &[replace(
            PENDING,
            "let was_attempt = «snapshot.was_requested_after(self.started_op)»",
            "true",
        )],
    },
    Mutant {
        name: "outsider-removes-nobody",
        mistake: "a waiter outside the queue leaves a dead holder to a newcomer",
        caught_by: Rust(
            "it",
            "primitives::contention::waiter_outside_the_queue_removes_a_dead_holder_for_a_newcomer_ahead_of_it",
        ),
        edits: &[replace(TURN, "self.remove_expired(record, earlier, cx)", "None")],
    },
];

//! Mutants of the waiter queue and its tickets.

use super::Mutant;
use crate::check::Check::{Rust, Simulation, Unit};
use crate::edit::{declare, insert, replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "ticket-not-ended",
        mistake: "a contender takes over a lease under an expired ticket without ending the ticket",
        caught_by: Simulation,
        edits: &[replace(
            "src/driver/ticket_probe.rs",
            "record.replace(&snapshot, ended, update).await?",
            "true",
        )],
    },
    Mutant {
        name: "lost-ticket-kept",
        mistake: "a waiter that has lost its ticket takes no new one",
        caught_by: Rust(
            "it",
            "primitives::contention::\
             waiter_that_lost_its_ticket_takes_a_new_one_for_the_same_place",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/pending.rs",
            "«is_lost(ticket)» || does_without",
            "false",
        )],
    },
    Mutant {
        name: "lease-under-ticket-by-time",
        mistake: "a lease under a ticket expires by the time since its acquisition",
        caught_by: Unit(
            "crates/proto/src/lib.rs",
            "protocol::admission::tests::\
             entry_under_a_live_ticket_does_not_expire_by_the_stores_clock",
        ),
        edits: &[replace(
            "crates/proto/src/protocol/admission/mod.rs",
            "if «entry.own_ttl().is_some()» {",
            "true",
        )],
    },
    Mutant {
        name: "break-without-ticket",
        mistake: "a break of a lease under a ticket does not tell the ticket",
        caught_by: Rust("it", "primitives::breaks::other_holders_under_the_ticket_stay_held"),
        edits: &[replace(
            "src/admin/break_lease/operation.rs",
            "ticket::add_breaks(open, breaks)",
            "ticket::add_breaks(open, &breaks[..0])",
        )],
    },
    Mutant {
        name: "break-frees-unrenewed-lease",
        mistake: "a plain break frees a lock at once if its holder has never renewed",
        caught_by: Rust(
            "it",
            "primitives::breaks::lease_that_nothing_renews_keeps_the_lock_until_its_time_is_over",
        ),
        edits: &[replace(
            "src/admin/break_lease/operation.rs",
            "«remove_all» || is_ticket_over",
            "remove_all || !entry.is_renewed()",
        )],
    },
    Mutant {
        name: "ticket-loss-unreported",
        mistake: "a guard does not report the loss of its ticket",
        caught_by: Rust(
            "it",
            "faults::ticket_holders::guard_is_lost_with_its_ticket_before_the_deadline",
        ),
        edits: &[replace(
            "src/lease/state/lease_state.rs",
            "LeasePhase::Lost(reason) => «Some(reason.clone())»,",
            "None",
        )],
    },
    Mutant {
        name: "ticket-loss-hidden-by-change",
        mistake: "a watcher misses the loss of the ticket just before another change",
        caught_by: Unit(
            "src/lib.rs",
            "lease::state::watch::tests::\
             loss_of_the_ticket_is_reported_even_together_with_another_change",
        ),
        edits: &[skip("src/lease/state/watch.rs", "«state.refresh()»;\n        self.seen =")],
    },
    Mutant {
        name: "release-without-token",
        mistake: "a release grants the lock to the next waiter under the old token",
        caught_by: Simulation,
        edits: &[skip(
            "crates/proto/src/protocol/admission/queue.rs",
            "record.token = record.token.next()",
        )],
    },
    Mutant {
        name: "readers-pass-writers",
        mistake: "readers overtake waiting writers",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/machine/acquire/decide/turn.rs",
            "self.acquire.request().access.queue || self.queue.is_usable(cx.now.boot)",
            "let request = self.acquire.request();
            let is_reader = request.kind == Kind::RwLock && request.access.mode == Mode::Shared;
            !is_reader && (request.access.queue || self.queue.is_usable(cx.now.boot))",
        )],
    },
    Mutant {
        name: "dead-waiters-kept",
        mistake: "a waiter with an expired ticket keeps its place in the queue",
        caught_by: Rust(
            "it",
            "primitives::crowds::\
             dead_waiters_cost_one_ttl_together_and_their_tickets_are_deleted",
        ),
        edits: &[
            replace(
                "crates/proto/src/protocol/admission/queue.rs",
                "self.time_left() == Some(Duration::ZERO)",
                "false",
            ),
            skip(
                "crates/proto/src/machine/mod.rs",
                "TicketState::Ended => «self.queue.on_dead_ticket(ticket)»",
            ),
        ],
    },
    Mutant {
        name: "ticket-left",
        mistake: "a cancelled waiter leaves its ticket in the queue",
        caught_by: Rust(
            "it",
            "primitives::crowds::\
             queue_goes_on_after_a_stale_listing_has_admitted_a_waiter_that_left",
        ),
        edits: &[replace(
            "crates/proto/src/machine/queueing/tickets.rs",
            "must_expire: «false»,",
            "true",
        )],
    },
    Mutant {
        name: "admitted-lease-from-read",
        mistake: "an admitted waiter counts its lease from the read that showed its entry",
        caught_by: Rust(
            "it",
            "primitives::contention::\
             lease_from_the_queue_is_measured_from_its_ticket_and_leaves_it_with_a_renewal",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/pending.rs",
            "if is_older { renewed } else { self.snapshot_requested }",
            "cx.now",
        )],
    },
    Mutant {
        name: "renewal-stays-under-ticket",
        mistake: "the first renewal leaves an entry under its ticket",
        caught_by: Rust(
            "it",
            "primitives::contention::\
             lease_from_the_queue_is_measured_from_its_ticket_and_leaves_it_with_a_renewal",
        ),
        edits: &[skip("crates/proto/src/machine/leases/held.rs", "renewal.leaves_ticket = true")],
    },
    Mutant {
        name: "dead-ticket-left",
        mistake: "a writer passes over the ticket of a dead waiter, but does not delete it",
        caught_by: Rust(
            "it",
            "primitives::crowds::\
             dead_waiters_cost_one_ttl_together_and_their_tickets_are_deleted",
        ),
        edits: &[replace(
            "src/driver/tickets.rs",
            "store.delete_ended_ticket(record.key(), version, timeout).await",
            "Ok(())",
        )],
    },
    Mutant {
        name: "listing-proves-end",
        mistake: "a holder whose ticket a listing does not show counts as gone, without a read",
        caught_by: Simulation,
        edits: &[
            declare(
                "crates/proto/src/machine/acquire/decide/turn.rs",
                "let mut assume_alive =",
                "let mut assume_gone = Vec::new();",
            ),
            insert(
                "crates/proto/src/machine/acquire/decide/turn.rs",
                "if is_crowded(record)\n            && let Some((listing, received))",
                "if let Some(listing) = self.queue.listing() {
                    for ticket in record.holders.iter().filter_map(HolderEntry::ticket_id) {
                        if listing.all().all(|listed| listed.ticket.id != ticket) {
                            assume_gone.push(ticket);
                        }
                    }
                }",
            ),
            insert(
                "crates/proto/src/machine/acquire/decide/turn.rs",
                "statuses\n    }",
                "for id in assume_gone { statuses.entry(id).or_insert(TicketStatus::Closed); }",
            ),
        ],
    },
    Mutant {
        name: "shared-ticket-deleted-early",
        mistake: "a task releases by deleting a ticket under which other tasks still work",
        caught_by: Simulation,
        edits: &[replace("crates/proto/src/machine/leases/mod.rs", "!are_all_ready", "false")],
    },
    Mutant {
        name: "broken-ticket-deleted",
        mistake: "a broken holder deletes its ticket before its work has stopped",
        caught_by: Rust(
            "it",
            "primitives::crowds::\
             next_waiter_follows_a_broken_holder_from_the_queue_only_after_it_has_stopped",
        ),
        edits: &[skip(
            "crates/proto/src/machine/queueing/tickets.rs",
            "TicketEnd::Lost => «own.must_expire = true»",
        )],
    },
    Mutant {
        name: "unused-entry-counts-as-hold",
        mistake: "the entry of a waiter that had left is recorded as a released hold",
        caught_by: Rust(
            "it",
            "primitives::crowds::\
             queue_goes_on_after_a_stale_listing_has_admitted_a_waiter_that_left",
        ),
        edits: &[replace(
            "crates/proto/src/protocol/admission/mod.rs",
            "else { «EndReason::Abandoned» }",
            "EndReason::Released",
        )],
    },
    Mutant {
        name: "waiters-admitted-without-room",
        mistake: "a write admits all shared waiters, even beyond a semaphore's limit",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/protocol/admission/queue.rs",
            "let must_wait = «!record.has_capacity(ticket.mode, ticket.permits)»",
            "!record.has_capacity(ticket.mode, ticket.permits) && record.kind != Kind::Semaphore",
        )],
    },
    Mutant {
        name: "last-waiter-first",
        mistake: "waiters are admitted in the reverse order of their arrival",
        caught_by: Rust(
            "it",
            "primitives::crowds::crowd_gets_a_plain_lock_in_the_order_of_arrival",
        ),
        edits: &[replace(
            "crates/proto/src/protocol/admission/queue.rs",
            "in «listing.waiting()» {",
            "&*Vec::leak(listing.waiting().iter().rev().cloned().collect())",
        )],
    },
    Mutant {
        name: "slow-creation-used",
        mistake: "a waiter uses a ticket whose creation has taken half of its TTL",
        caught_by: Rust("it", "primitives::contention::ticket_whose_creation_was_slow_is_replaced"),
        edits: &[replace("src/driver/tickets.rs", "!is_in_time", "false")],
    },
    Mutant {
        name: "busy-record-never-listed",
        mistake: "nobody looks for a waiter that is too slow to set wanted_since",
        caught_by: Rust(
            "it",
            "faults::distances::distant_waiter_is_served_beside_a_busy_neighbour",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/decide/turn.rs",
            "|turns| «turns >= MAX_UNLISTED_TURNS»",
            "turns > MAX_UNLISTED_TURNS",
        )],
    },
    Mutant {
        name: "priority-never-taken",
        mistake: "a holder that keeps losing races asks nobody to pause",
        caught_by: Rust(
            "it",
            "faults::distances::\
             distant_shared_holder_keeps_its_lease_and_leaves_the_neighbour_most_of_its_turns",
        ),
        edits: &[replace(
            "crates/proto/src/machine/queueing/priority.rs",
            "!has_tried_enough",
            "true",
        )],
    },
    Mutant {
        name: "last-attempt-repeated",
        mistake: "a call whose wait is over writes again after each lost race",
        caught_by: Rust(
            "it",
            "faults::distances::call_whose_wait_is_over_returns_after_a_few_round_trips",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/pending.rs",
            "Wait::Try => «was_busy || self.conflicts >= MAX_CONFLICTS»",
            "false",
        )],
    },
    Mutant {
        name: "only-first-waiter-takes-over",
        mistake: "a waiter that is not the first leaves an expired entry alone",
        caught_by: Rust(
            "it",
            "faults::distances::dead_holder_is_removed_although_newcomers_keep_going_first",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/decide/watch.rs",
            "«in_its_way».and_then(",
            "None",
        )],
    },
    Mutant {
        name: "dead-tickets-timed-in-turn",
        mistake: "a waiter times only the ticket before its own, although listings have no times",
        caught_by: Rust(
            "it",
            "faults::distances::dead_waiters_expire_side_by_side_where_listings_have_no_times",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/decide/watch.rs",
            "predecessor.age.is_none()",
            "false",
        )],
    },
    Mutant {
        name: "holders-timed-only-for-the-first-waiter",
        mistake: "a waiter doesn't time the tickets of holders that block it but not the first waiter",
        caught_by: Rust(
            "it",
            "faults::distances::admitted_dead_waiter_expires_beside_a_dead_first_waiter_that_fits",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/decide/watch.rs",
            "(in_its_way.is_some() || «lacks_ages»)",
            "false",
        )],
    },
    Mutant {
        name: "empty-listing-kept",
        mistake: "a waiter keeps relying on a listing that doesn't even show its own ticket",
        caught_by: Rust(
            "it",
            "faults::distances::dead_waiter_that_a_stale_listing_hid_expires_beside_the_holder",
        ),
        edits: &[replace(
            "crates/proto/src/machine/queueing/queue.rs",
            "(«is_empty» || lacks_ages)",
            "false",
        )],
    },
    Mutant {
        name: "listing-awaited-for-ever",
        mistake: "a fair waiter leaves a lock free until a listing has succeeded",
        caught_by: Rust(
            "it",
            "faults::distances::fair_waiter_gets_a_free_lock_whatever_becomes_of_its_listings",
        ),
        edits: &[replace(
            "crates/proto/src/machine/acquire/decide/turn.rs",
            "if «self.queue.poll_is_overdue(cx)» { None }",
            "false",
        )],
    },
    Mutant {
        name: "ticket-before-the-listings",
        mistake: "a waiter dates its ticket before the start of the listings",
        caught_by: Rust(
            "it",
            "faults::distances::\
             listings_start_behind_old_tickets_and_a_waiter_from_before_that_is_still_served",
        ),
        edits: &[
            replace("crates/proto/src/machine/queueing/waiter.rs", "since.max(start)", "since"),
            replace(
                "crates/proto/src/machine/acquire/pending.rs",
                "&& «is_below_start(ticket, record)»",
                "false",
            ),
        ],
    },
    Mutant {
        name: "guard-before-extension",
        mistake: "a holder in a crowd relies on the short TTL of a waiting ticket",
        caught_by: Rust(
            "it",
            "faults::dead_tickets::no_guard_is_made_before_the_extension_is_acknowledged",
        ),
        edits: &[replace(
            "crates/proto/src/machine/queueing/tickets.rs",
            "has_full_ttl: «ticket.waiting_ttl() == ticket.ttl»",
            "true",
        )],
    },
    Mutant {
        name: "extension-not-written",
        mistake: "the owner of a ticket goes by a longer TTL than the ticket states",
        caught_by: Rust(
            "it",
            "faults::dead_tickets::crowd_has_its_whole_ttl_without_writing_the_record",
        ),
        edits: &[skip("crates/proto/src/protocol/lock.rs", "entry.ttl = entry.ttl.max(ttl)")],
    },
    Mutant {
        name: "limit-under-ticket-ignored",
        mistake: "a lease under a ticket stays on record after its own time limit",
        caught_by: Rust(
            "it",
            "faults::ticket_holders::lock_under_a_ticket_is_released_at_its_maximum_hold",
        ),
        edits: &[replace(
            "src/lease/state/lease_state.rs",
            "|| «self.config.max_hold.is_some()»)",
            "false",
        )],
    },
    Mutant {
        name: "wanted-forever",
        mistake: "a waiter of the last holder counts as one of the next holder",
        caught_by: Simulation,
        edits: &[skip(
            "crates/proto/src/protocol/admission/queue.rs",
            "record.wanted_since = None",
        )],
    },
    Mutant {
        name: "wanted-by-itself",
        mistake: "a holder that may not list mistakes its own earlier wait for another waiter",
        caught_by: Rust(
            "it",
            "primitives::crowds::waiter_that_may_not_list_does_not_leave_wanted_since_behind",
        ),
        edits: &[skip(
            "crates/proto/src/machine/acquire/decide/mod.rs",
            "record.wanted_since = None",
        )],
    },
];

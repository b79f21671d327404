//! Lets a process write a record that others change faster than it can (hazard H70).
//!
//! A compare-and-swap only succeeds if the record stays as it is for a whole round trip. Beside a
//! neighbour that is nearer to the store and takes the lock again and again, a distant process never
//! gets that long. A contender then waits in the queue, and others write its entry. But nobody can
//! write a renewal, a release or a break for it.
//!
//! So a process whose writes keep conflicting takes a *priority ticket*, which is an object of its own
//! and needs no race. Others find it because a busy record is listed every few turns, and they acquire
//! and admit nothing while it is there. The record falls quiet, the write succeeds, and the ticket is
//! deleted. It is never admitted, so a mistake here only costs time.

use std::time::Duration;

use crate::machine::context::Context;
use crate::machine::io::Event;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::tickets::OwnTickets;
use crate::machine::queueing::waiter::ticket_time;
use crate::machine::retry::MAX_CONFLICTS;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::queue::{CONFLICTS_BEFORE_PRIORITY, is_below_start};
use crate::record::{MIN_TTL, Ticket};
use crate::types::holder::HolderId;
use crate::types::time::BootTime;

/// A streak of conflicts is over if no other follows for this long, because the writer has given up or
/// the store is down. It outlasts the longest backoff, and the reads between two attempts of a break.
const LONGEST_GAP: Duration = Duration::from_secs(3);

/// The longest TTL of a priority ticket. If its owner dies, nobody acquires the lock for that long.
const LONGEST_TTL: Duration = Duration::from_secs(10);

/// On a slow store, both times above are at least this many round trips.
const ROUND_TRIPS: u32 = 20;

/// Whose write has conflicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Writer {
    /// A holder, or an acquisition that has yet to activate or remove its entry.
    Holder,
    /// An update, such as a break. Its caller may read other objects before it comes back.
    Operator,
}

/// The streak of conflicts of one record, and the priority ticket that it has led to.
#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Priority {
    streak: Option<Box<ConflictStreak>>,
    /// Replies that wait for the deletion of a priority ticket. A program may exit right after its
    /// release or its break, and the ticket would then hold up everybody until it expires.
    withheld: Vec<(HolderId, Event)>,
}

#[derive(Clone, Debug)]
struct ConflictStreak {
    conflicts: u32,
    began: BootTime,
    /// When it is over, unless there is another conflict.
    ends: BootTime,
    writer: Writer,
    ticket: Option<Ticket>,
}

impl Priority {
    /// Whether `id` is our priority ticket, and is still needed.
    pub(in crate::machine) fn uses_ticket(&self, id: HolderId) -> bool {
        self.ticket_id() == Some(id)
    }

    /// Whether we have asked for a priority ticket, and its creation has no response yet.
    pub(in crate::machine) fn is_opening(&self, tickets: &OwnTickets) -> bool {
        self.ticket_id().is_some_and(|id| tickets.is_opening(id))
    }

    fn ticket_id(&self) -> Option<HolderId> {
        Some(self.streak.as_ref()?.ticket.as_ref()?.id)
    }

    /// Counts a conflict of a write that was sent at `sent`.
    pub(in crate::machine) fn on_conflict(
        &mut self,
        writer: Writer,
        sent: BootTime,
        cx: &Context<'_>,
    ) {
        let ends = cx.after(at_least_round_trips(LONGEST_GAP, cx));
        let new =
            || Box::new(ConflictStreak { conflicts: 0, began: sent, ends, writer, ticket: None });
        let streak = self.streak.get_or_insert_with(new);
        streak.conflicts += 1;
        streak.ends = ends;
        streak.writer = writer;
    }

    /// Takes a priority ticket if it is time for one. `ttl` is the shortest among those who write.
    pub(in crate::machine) fn open_if_due(
        &mut self,
        ttl: Duration,
        snapshot: &Snapshot,
        tickets: &mut OwnTickets,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        let Some(streak) = &mut self.streak else { return };

        // Holders at equal distances lose a few races too, and soon win one. They should not stop
        // everybody for that, so a holder first spends a small part of its lease on trying.
        let has_tried_enough = streak.writer == Writer::Operator
            || streak.conflicts >= MAX_CONFLICTS
            || cx.now.boot.since(streak.began) >= ttl / 30;
        if streak.ticket.is_some()
            || streak.conflicts < CONFLICTS_BEFORE_PRIORITY
            || !has_tried_enough
        {
            return;
        }

        let id = HolderId::from_random(cx.env.rng().bits());
        let ttl = ttl.clamp(MIN_TTL, at_least_round_trips(LONGEST_TTL, cx));
        let ticket = Ticket::with_priority(ticket_time(cx.now.wall, snapshot, cx), id, ttl);
        streak.ticket = Some(ticket.clone());
        tickets.open(ticket, outbox);
    }

    /// Ends the streak, because a write has been applied. Call this after that write's callers have
    /// been answered, so that those who may now exit can be made to wait for the ticket's deletion.
    pub(in crate::machine) fn on_write_applied(&mut self, outbox: &mut Outbox) {
        if let Some(id) = self.ticket_id() {
            self.withheld.extend(outbox.take_final_replies().into_iter().map(|reply| (id, reply)));
        }
        self.streak = None;
    }

    /// Ends the streak if nobody is going to write any more, or if its ticket has become useless.
    ///
    /// A holder's streak can end without an applied write, as when its leases are released by the deletion
    /// of their ticket. Acquisitions must not keep it going then, because they wait for that very ticket,
    /// and the lock would stand still until the streak times out.
    pub(in crate::machine) fn advance(
        &mut self,
        has_entry_to_write: bool,
        snapshot: &Snapshot,
        tickets: &OwnTickets,
        cx: &mut Context<'_>,
    ) {
        let Some(streak) = &self.streak else { return };
        let is_over = match &streak.ticket {
            // Without a ticket nothing has to happen at the end, so it needs no timer.
            None => cx.now.boot >= streak.ends,
            Some(ticket) => {
                let is_lost = !tickets.is_opening(ticket.id) && !tickets.is_usable(ticket.id, cx);
                let is_unseen = snapshot.record().is_some_and(|it| is_below_start(ticket, it));
                is_lost || is_unseen || cx.poll_deadline(streak.ends)
            }
        };
        if is_over || (streak.writer == Writer::Holder && !has_entry_to_write) {
            self.streak = None;
        }
    }

    /// Sends the replies that have waited for the ticket `id` to go.
    pub(in crate::machine) fn on_ticket_closed(&mut self, id: HolderId, outbox: &mut Outbox) {
        for (_, reply) in self.withheld.extract_if(.., |(ticket, _)| *ticket == id) {
            outbox.emit(reply);
        }
    }
}

/// `time`, or longer on a slow store.
fn at_least_round_trips(time: Duration, cx: &Context<'_>) -> Duration {
    time.max(cx.env.store().round_trip.saturating_mul(ROUND_TRIPS))
}

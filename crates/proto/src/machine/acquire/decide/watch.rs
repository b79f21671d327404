//! Detects dead holders and dead waiters on behalf of a waiter whose turn hasn't come yet.
//!
//! Normally the first waiter takes over from a dead holder. But the first waiter may be dead too.
//! Or it may have just arrived, and need a whole TTL to prove an expiry that we can prove already.
//! If newcomers kept arriving, nobody would ever get the lock.
//!
//! So all waiters concurrently time the holders and the tickets (places in the queue) ahead of
//! them, and any waiter that can prove an expiry acts on it. Nothing here acquires the lock.

use std::borrow::Cow;
use std::time::Duration;

use super::turn::grace;
use super::{Decider, Next};
use crate::lease::RENEWALS_PER_TTL;
use crate::machine::batch::Mutation;
use crate::machine::context::Context;
use crate::protocol::admission::queue::MAX_OWN_LEASES;
use crate::protocol::admission::without_expired;
use crate::protocol::expiry::{TicketStatuses, takeover_delay};
use crate::record::{HolderEntry, Record, Ticket};
use crate::types::time::BootTime;

/// We check on a priority ticket once the queue has stalled for [`grace`] divided by this. The
/// ticket's owner needs only a few round trips, and blocks the whole queue.
const PRIORITY_GRACE_DIVISOR: u32 = 8;

/// If listings have no ages, we check the tickets ahead of us this many times per TTL, using the
/// shortest of their TTLs.
const CHECKS_PER_TTL_WITHOUT_AGES: u32 = 4;

impl Decider<'_> {
    /// Returns the step, if any, that the waiter with `ticket` must take to keep the queue moving.
    /// `head` is the first ticket in the queue. The write batch must be empty.
    pub(super) fn watch(
        &mut self,
        ticket: &Ticket,
        head: &Ticket,
        cx: &mut Context<'_>,
    ) -> Option<Next> {
        let in_its_way =
            self.view.snapshot.record().filter(|record| self.is_blocked_by_holders(record, head));

        if let Some(next) = in_its_way.and_then(|record| self.remove_expired(record, head, cx)) {
            return Some(next);
        }
        self.watch_tickets(ticket, in_its_way, cx)
    }

    /// Whether the first ticket, `head`, is blocked by holders in `record` that may be alive.
    ///
    /// Entries whose tickets have ended don't count. They stay until the first waiter removes them,
    /// so if we blamed them for the stalled queue, we would never suspect that the first waiter is
    /// dead too.
    fn is_blocked_by_holders(&self, record: &Record, head: &Ticket) -> bool {
        let has_ended = |entry: &HolderEntry| {
            entry.ticket_id().is_some_and(|id| self.ticket_cache.has_ended(id))
        };
        let mut alive = Cow::Borrowed(record);
        if record.holders.iter().any(has_ended) {
            alive.to_mut().holders.retain(|entry| !has_ended(entry));
        }

        // Even a free lock lacks capacity for a ticket that wants more permits than the current
        // limit.
        let has_capacity = head.has_priority() || alive.has_capacity(head.mode, head.permits);
        !alive.holders.is_empty() && !has_capacity
    }

    /// Removes holders whose own leases have expired, if the first waiter (`head`) has failed to.
    pub(super) fn remove_expired(
        &mut self,
        record: &Record,
        head: &Ticket,
        cx: &mut Context<'_>,
    ) -> Option<Next> {
        let snapshot = self.view.snapshot;
        let expiry_of = |entry: &HolderEntry| -> Option<BootTime> {
            Some(snapshot.unchanged_since(entry)?.plus(takeover_delay(entry.own_ttl()?)))
        };

        // Give the first waiter a head start, or every waiter would write at once after a crash.
        let due = record.holders.iter().filter_map(expiry_of).min()?.plus(grace(cx));
        if !cx.poll_deadline(due) {
            return None;
        }
        if snapshot.last_seen() < due {
            return Some(self.read());
        }

        let no_tickets = TicketStatuses::new();
        let (mut record, rule) =
            without_expired(record, &snapshot.evidence(cx.now, None, &no_tickets))?;
        // The first waiter may have died before setting `wanted_since`. Set it now, or newcomers
        // would overtake the whole queue.
        if !head.has_priority() {
            record.wanted_since.get_or_insert(head.since);
        }

        let request = self.acquire.request();
        let deadline = cx.after(request.config.request_timeout);
        self.batch.push(record.into(), request.id, Mutation::RemoveExpired, deadline);
        self.batch.on_takeover(rule);
        Some(Next::Batched)
    }

    /// Reads the tickets ahead of us when a check is due, which also ends any that have expired.
    /// `in_its_way` is the record, if its holders block the first waiter.
    ///
    /// While the queue is moving, the waiters at the front deal with dead tickets. When it stalls,
    /// each waiter watches its predecessor, as in ZooKeeper. If the predecessor has ended, the ages
    /// in a new listing show which other waiters are dead.
    ///
    /// If listings have no ages, dead tickets would expire one after another. In that case we
    /// continuously time every ticket ahead of us. We also time the holders' tickets even if they
    /// don't block the first waiter, because they may still block us once that waiter has expired.
    fn watch_tickets(
        &mut self,
        ticket: &Ticket,
        in_its_way: Option<&Record>,
        cx: &mut Context<'_>,
    ) -> Option<Next> {
        let (predecessor, earlier) = self.queue.listing()?.ahead_of(ticket.place()).split_last()?;
        let lacks_ages = predecessor.age.is_none();
        let ahead = if lacks_ages { earlier } else { &[] };
        let tickets = ahead.iter().chain([predecessor]).map(|listed| &listed.ticket);
        let mut watched: Vec<_> = tickets.cloned().collect();
        let shortest_ttl = watched.iter().map(|it| it.ttl).min()?.min(Ticket::MAX_WAITING_TTL);

        let listed_for = cx.now.boot.since(self.queue.listed_at()?);
        let may_look_expired = predecessor.time_left().is_some_and(|left| listed_for >= left);

        let stalled_after = match in_its_way {
            _ if predecessor.ticket.has_priority() => grace(cx) / PRIORITY_GRACE_DIVISOR,
            Some(record) => {
                let usual = predecessor.ticket.waiting_ttl() / RENEWALS_PER_TTL;
                self.until_first_watch(record, cx).map_or(usual, |time| time.min(usual))
            }
            None => grace(cx),
        };
        if let Some(record) = self.view.snapshot.record()
            && (in_its_way.is_some() || lacks_ages)
        {
            watched.extend(self.tickets_of(record, cx));
        }

        let (waiter, _) = self.acquire.waiter_mut();
        let expiries = watched.iter().filter_map(|it| self.ticket_cache.expiry_of(it.id));
        if let Some(until) = expiries.filter(|until| cx.now.boot < *until).min() {
            waiter.on_watched(until);
        }

        let unmoved_since = self.queue.unmoved_since(cx.now.boot);
        let watching_since = if lacks_ages { BootTime::default() } else { unmoved_since };
        let check_interval = shortest_ttl / CHECKS_PER_TTL_WITHOUT_AGES;
        let is_due = waiter.has_queue_stalled(unmoved_since, stalled_after, self.view.snapshot)
            || (lacks_ages && waiter.poll_watch_is_older(check_interval, self.view.snapshot, cx))
            || waiter.poll_watched_expiry(watching_since, cx);
        if !is_due {
            return None;
        }
        waiter.on_watch_begun(cx.now.boot);

        // Without the store's clock, ending a ticket that we just started watching takes a whole
        // TTL. Skipping the ticket only requires a listing that shows its age.
        if in_its_way.is_none() && may_look_expired {
            self.list(cx);
        }
        Some(self.query_tickets(watched))
    }

    /// Returns how long after the queue last moved to make our first check, if the holder in
    /// `record` was admitted from the queue.
    ///
    /// That holder may have left before it was admitted. If the waiters ahead of us have left too,
    /// nobody would notice. That's likelier the fewer there are, so we check sooner near the front.
    fn until_first_watch(&self, record: &Record, cx: &Context<'_>) -> Option<Duration> {
        self.holder_from_queue(record)?;
        let waiter = self.acquire.waiter();
        if waiter.has_watched_since(self.queue.unmoved_since(cx.now.boot)) {
            return None;
        }
        Some(grace(cx).saturating_mul(waiter.estimate()?.ahead.max(1)))
    }

    /// Returns the tickets of the oldest holders in other processes that may be alive. The number
    /// is capped, because a crowd can have hundreds of tickets, too many for every waiter to read.
    fn tickets_of(&self, record: &Record, cx: &Context<'_>) -> Vec<Ticket> {
        let mut tickets: Vec<Ticket> = Vec::new();
        for entry in &record.holders {
            let Some(ticket) = &entry.ticket else { continue };
            let is_known = self.ticket_cache.has_ended(ticket.id)
                || cx.is_ticket_held(ticket.id)
                || tickets.iter().any(|other| other.id == ticket.id);
            if !is_known {
                tickets.push(ticket.clone());
            }
            if tickets.len() == MAX_OWN_LEASES {
                break;
            }
        }
        tickets
    }
}

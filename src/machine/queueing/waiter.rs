//! How one acquisition waits while another process holds the lock. Nothing here affects who may
//! hold the lock, only the order of the waiters and their delay.
//!
//! A waiter begins by polling. That is cheap but unfair, since the last holder knows of its release
//! first and tends to win again. So a waiter that keeps losing takes a *ticket*, a place in the
//! record's queue, which a release turns into an entry. A fair lock always does.
//!
//! On a busy record, writing the ticket would itself conflict again and again. The waiter then
//! publishes a *ticket object*, a separate object that holders copy into the record when they
//! release.
//!
//! ```text
//!  polling ── lost races, or a long wait behind a queue ──► wants a ticket ──► ticket in the record
//!     │                                                         │                  ▲
//!     │ a long wait without a queue                 busy record ▼                  │ a holder copies it,
//!     ▼                                                   ticket object ───────────┘ or we are skipped
//!  sends a hint, so that newcomers yield                                             and write it ourselves
//! ```

use std::time::Duration;

use crate::machine::cleanup::Traces;
use crate::machine::context::Context;
use crate::machine::io::{AcquireRequest, Event, Wait};
use crate::machine::outbox::Outbox;
use crate::machine::queueing::contention::Contention;
use crate::machine::queueing::listing::Listing;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::ListedTickets;
use crate::record::{HolderEntry, Kind, MAX_WAITERS, Record, hold_times};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// How long a newcomer leaves a free lock to a waiter that has sent a hint. This is the longest
/// usual delay between that waiter's polls.
const HINT_YIELD_TIME: Duration = Duration::from_secs(5);

/// How long we leave a free lock to a process that is ahead of us in this host's queue: one second
/// or four round trips, whichever is longer. The wait is bounded because that process may be
/// frozen.
const MIN_HOST_YIELD_TIME: Duration = Duration::from_secs(1);
const HOST_YIELD_ROUND_TRIPS: u32 = 4;

/// A hold of fewer round trips is short: the record then changes so often that a write of a ticket
/// would probably conflict.
const SHORT_HOLD_ROUND_TRIPS: u32 = 10;

/// Holders are expected to copy ticket objects into the record. Each holder that does not adds to
/// the waiter's score: 3, or 1 in a long queue, where holders list objects only occasionally. At
/// this score the waiter writes its ticket itself. That is three holders of a short queue. Sooner
/// would bring back the conflicts that objects avoid, and later would prolong the wait if the
/// object has been lost.
const MAX_SKIP_SCORE: u32 = 9;
/// If its own writes then fail this often too, the acquisition starts again under a new id.
const MAX_LOST_RACES: u32 = 9;

/// With more waiters than this the queue is not about to run dry, so only one holder in
/// [`LONG_QUEUE_LIST_ONE_IN`] lists the ticket objects.
const LONG_QUEUE: usize = 6;
const LONG_QUEUE_LIST_ONE_IN: u64 = 8;
/// With short holds, a waiter that has this many ahead of it may be the holder by its next poll.
const NEAR_THE_FRONT: usize = 3;

#[derive(Clone, Debug)]
pub(in crate::machine) struct Waiter {
    ticket: TicketPolicy,
    object: TicketObject,
    /// The ticket objects of others, for our own release.
    listing: Listing,
    lost_races: u32,
    /// The last holder in another process that we have seen.
    remote_holder: Option<HolderId>,
    /// When we last told the holder that we are waiting.
    hint_sent_at: Option<BootTime>,
    /// When we were admitted by our own clock, if the admitting process has a different time.
    corrected_acquired_at: Option<WallTime>,
    /// Set while another process of this host is ahead of us. We send nothing before this time.
    behind_on_host_until: Option<BootTime>,
}

/// Whether a waiter wants a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TicketPolicy {
    /// It does not wait, or it is not a simple lock.
    Never,
    /// It polls, and may decide for a ticket from this time on.
    Allowed { from: BootTime },
    /// It has decided for one.
    Chosen,
    /// The caller has asked for a fair lock.
    Required,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TicketObject {
    None,
    /// It exists, and no holder has copied it yet. See [`MAX_SKIP_SCORE`].
    Published {
        skip_score: u32,
    },
    /// We have given it up, but somebody may have listed it before.
    Withdrawn,
}

impl Waiter {
    pub(in crate::machine) fn new(request: &AcquireRequest) -> Self {
        // A caller may ask for the queue. Otherwise only a simple lock takes a ticket on its own
        // initiative: one that is exclusive, not under the caller's session, and not in a quorum.
        // A quorum's member must not, because the release that admitted it would choose its token.
        // Under the caller's session a ticket would do no harm, but we leave that choice to the
        // caller. And a caller that does not wait would only have to remove its ticket again.
        let ticket = if request.access.queue {
            TicketPolicy::Required
        } else if request.is_simple_lock() && request.wait != Wait::Try {
            TicketPolicy::Allowed { from: BootTime::default() }
        } else {
            TicketPolicy::Never
        };
        Self {
            ticket,
            object: TicketObject::None,
            listing: Listing::NotStarted,
            lost_races: 0,
            remote_holder: None,
            hint_sent_at: None,
            corrected_acquired_at: None,
            behind_on_host_until: None,
        }
    }

    /// What the lease that follows this wait takes over: the listing, and the corrected start.
    pub(in crate::machine) fn finish(self) -> (Listing, Option<WallTime>) {
        (self.listing, self.corrected_acquired_at)
    }

    /// What a cleanup has to undo if the acquisition is abandoned. A ticket object counts even
    /// after we have withdrawn it, because a holder may have listed it before, and may still copy
    /// it into the record.
    pub(in crate::machine) fn traces(&self) -> Traces {
        Traces {
            sent_waiter_hint: self.hint_sent_at.is_some(),
            had_ticket_object: self.object != TicketObject::None,
        }
    }

    // Tickets

    /// Whether it waits in the record's queue, or is on its way there, rather than racing for the
    /// free lock. It then needs a session, by which others can tell whether it is alive.
    pub(in crate::machine) fn wants_ticket(&self) -> bool {
        matches!(self.ticket, TicketPolicy::Chosen | TicketPolicy::Required)
    }

    /// Whether it has to write its ticket into the record itself, and cannot leave that to a
    /// holder.
    pub(in crate::machine) fn writes_own_ticket(&self) -> bool {
        match self.object {
            // A holder will probably still copy the object in, and our write would only cause
            // conflicts.
            TicketObject::Published { skip_score } if skip_score < MAX_SKIP_SCORE => false,
            // There is no object, or we have given up on it. Without a write we would never be
            // queued.
            _ => self.wants_ticket(),
        }
    }

    /// Goes back to polling, because the session for a ticket could not be opened. It may try again
    /// from `retry_at` on, since a busy queue would never let it in without a ticket.
    pub(in crate::machine) fn postpone_ticket(&mut self, retry_at: BootTime) {
        debug_assert!(self.ticket != TicketPolicy::Required, "a fair lock cannot do without");
        self.ticket = TicketPolicy::Allowed { from: retry_at };
    }

    /// Takes a record in which the lock is busy. Returns whether that has changed how the
    /// acquisition waits, so that it has to decide again.
    pub(super) fn on_busy(
        &mut self,
        request: &AcquireRequest,
        snapshot: &Snapshot,
        remote_holder: Option<HolderId>,
        contention: &mut Contention,
        now: BootTime,
    ) -> bool {
        let queue_length = snapshot.record().map_or(0, |record| record.waiters.len());
        let was_overtaken = self.on_holder_seen(remote_holder, queue_length);

        // There is no choice to make: we have decided for a ticket, may never take one, or are
        // pausing after a session could not be opened.
        if !matches!(self.ticket, TicketPolicy::Allowed { from } if now >= from) {
            // The new holder may have been the one that used up our patience with the ticket
            // object. We then decide again, so as to write the ticket ourselves now and not a poll
            // later. We do so only when the holder has changed: if the ticket cannot be written, as
            // when the queue is full, we would otherwise come back here in an endless loop.
            return was_overtaken && self.has_ticket_object() && self.writes_own_ticket();
        }

        // Queueing before we starve needs the caller's consent. It is pointless behind a holder of
        // this process, whose release we learn of at once. And a ticket would overtake the
        // processes that are ahead of us on this host.
        let may_queue_early = request.config.queue_on_contention
            && remote_holder.is_some()
            && !self.is_behind_on_host();
        // The lock has changed hands without us, so polling is losing against others.
        if may_queue_early && was_overtaken {
            contention.on_sign(now);
        }

        // While there is a queue, each release admits its head and the lock is never free. So after
        // a while every waiter has to join it, even without its caller's consent, or it would
        // starve.
        let would_starve =
            queue_length > 0 && has_waited_long(request, snapshot, request.since.boot);

        let joins_queue = (may_queue_early && contention.is_recent(now)) || would_starve;
        if joins_queue {
            self.ticket = TicketPolicy::Chosen;
        }
        joins_queue
    }

    /// Remembers the current holder. Returns whether it has followed another one while we waited.
    fn on_holder_seen(&mut self, holder: Option<HolderId>, queue_length: usize) -> bool {
        // No other process holds the lock. We keep the last one, to recognise the next as a change.
        let Some(holder) = holder else { return false };
        let has_changed = self.remote_holder.is_some_and(|before| before != holder);
        self.remote_holder = Some(holder);

        // Each release that has not copied in our object counts towards `MAX_SKIP_SCORE`. Counting
        // every poll instead would make us give up on the object during one long hold.
        if has_changed && let TicketObject::Published { skip_score } = &mut self.object {
            *skip_score += match queue_length {
                // There was no room for our ticket, so nobody has skipped it.
                MAX_WAITERS.. => 0,
                LONG_QUEUE.. => 1,
                _ => 3,
            };
        }
        has_changed
    }

    /// Counts a write of ours that another process has beaten. One lost race is bad luck, but after
    /// the second we take a ticket, if the caller's options allow that.
    pub(super) fn on_race_lost(
        &mut self,
        request: &AcquireRequest,
        contention: &mut Contention,
        now: BootTime,
    ) {
        self.lost_races += 1;
        // A listing for this attempt would be out of date by the time we get the lock.
        self.listing = Listing::NotStarted;

        // `Chosen` stays so, and only renews the sign of contention. A fair lock queues in any
        // case.
        let may_queue = match self.ticket {
            TicketPolicy::Allowed { from } => now >= from,
            TicketPolicy::Chosen => true,
            TicketPolicy::Never | TicketPolicy::Required => false,
        };
        if self.lost_races > 1 && may_queue && request.config.queue_on_contention {
            self.ticket = TicketPolicy::Chosen;
            contention.on_sign(now);
        }
    }

    /// Goes back to relying on the ticket object after a write has failed. The store may be
    /// limiting the writes of the record, and the holder needs them more than we do. The failure
    /// also counts as a lost race, so that an object which nobody picks up still leads to a restart
    /// in the end.
    pub(in crate::machine) fn on_write_failed(&mut self) {
        if self.has_ticket_object() {
            self.object = TicketObject::Published { skip_score: 0 };
            self.lost_races += 1;
        }
    }

    /// Takes our `entry`, if another process has just made it from our ticket.
    ///
    /// That happened between the response at `previous_read` and now. If its time says otherwise,
    /// that process has a different clock, and we estimate the time by ours.
    pub(in crate::machine) fn on_entry_seen(
        &mut self,
        entry: &HolderEntry,
        previous_read: BootTime,
        cx: &Context<'_>,
    ) {
        // Any other entry was written by us, or has been renewed since we first saw it.
        let comes_from_ticket = entry.session.is_some() && entry.renewals == 0;
        if !comes_from_ticket {
            return;
        }

        // Our release writes the corrected time to the history. Otherwise the length of our hold
        // would mix two clocks, and mislead the waiters that plan their polls by it. The window
        // allows for the travel of that process's write and of the response.
        let store = cx.env.store();
        let travel_time = store.write_time.max(store.round_trip);
        let earliest = cx.now.wall.minus(cx.now.boot.since(previous_read) + travel_time * 2);
        let is_plausible = (earliest..=cx.now.wall).contains(&entry.acquired_at);
        self.corrected_acquired_at =
            if is_plausible { None } else { Some(cx.now.wall.minus(travel_time)) };
    }

    /// Forgets what belonged to the old id, when the acquisition continues under a new one. The new
    /// id may publish a ticket object of its own, and needs its own listing, because responses are
    /// addressed by id. Its choice of a ticket and its lost races stay, since it is the same wait.
    pub(in crate::machine) fn on_new_id(&mut self) {
        debug_assert!(!self.has_ticket_object(), "an object would keep the old id alive");
        self.object = TicketObject::None;
        self.listing = Listing::NotStarted;
        self.corrected_acquired_at = None;
    }

    // Ticket objects

    /// Whether our ticket is published as an object that we have neither withdrawn nor seen in the
    /// record. A holder may then copy it in at any moment.
    pub(in crate::machine) fn has_ticket_object(&self) -> bool {
        matches!(self.object, TicketObject::Published { .. })
    }

    /// Whether no holder has picked up the ticket object, and our own writes keep failing too. The
    /// object may be lost, or holders may be ignoring it. The acquisition then starts again under a
    /// new id, where it might otherwise wait for ever.
    pub(in crate::machine) fn has_stale_ticket_object(&self) -> bool {
        self.has_ticket_object() && self.lost_races >= MAX_LOST_RACES
    }

    /// Whether a ticket object is better than a write of the record, because that would probably
    /// conflict. Each id gets one object at most, since holders ignore an id that they have seen. A
    /// conflict is likely if we have lost two races already, or if holders change every few round
    /// trips.
    pub(in crate::machine) fn prefers_ticket_object(
        &self,
        record: &Record,
        cx: &Context<'_>,
    ) -> bool {
        self.object == TicketObject::None && (self.lost_races > 1 || has_short_holds(record, cx))
    }

    /// Notes that the object is being created. Lost races are counted anew, because from here on
    /// they measure whether the object has gone stale, and those that led to it must not count.
    pub(super) fn on_ticket_object_published(&mut self) {
        self.object = TicketObject::Published { skip_score: 0 };
        self.lost_races = 0;
    }

    /// Has the driver delete the ticket object of `id`, if there is one. We do that when the ticket
    /// has reached the record, when the acquisition ends or changes its id, and when the object
    /// could not be created. `Withdrawn` keeps this id from publishing another.
    pub(in crate::machine) fn withdraw_ticket_object(&mut self, id: HolderId, outbox: &mut Outbox) {
        if self.has_ticket_object() {
            self.object = TicketObject::Withdrawn;
            outbox.emit(Event::TicketUsed(id));
        }
    }

    /// Whether it is our turn to list the ticket objects, which our release will copy into the
    /// record. Listing while we still wait keeps that request out of the hold.
    pub(super) fn should_list(
        &self,
        request: &AcquireRequest,
        record: &Record,
        cx: &Context<'_>,
    ) -> bool {
        // Only plain locks have ticket objects, and one listing is enough for one release.
        if request.kind != Kind::Lock || !matches!(self.listing, Listing::NotStarted) {
            return false;
        }

        match record.waiters.iter().position(|ticket| ticket.id == request.id) {
            // We have no ticket in the record. If we have an entry, our turn came before we saw
            // ourselves first. Having come by an object, we expect other objects, and with an empty
            // queue nobody else would list them.
            None => {
                let came_by_object = self.object != TicketObject::None;
                came_by_object && record.waiters.is_empty() && record.entry(request.id).is_some()
            }
            // A short queue may run dry, so everybody lists, but only when first, or the listing
            // would be too old by its release.
            Some(ahead) if record.waiters.len() <= LONG_QUEUE => ahead == 0,
            Some(ahead) => {
                // Short holds follow each other faster than polls, so many waiters never see
                // themselves first. If too few of them list, the queue runs dry, and all owners of
                // ticket objects race for the lock.
                let is_near =
                    ahead == 0 || (ahead <= NEAR_THE_FRONT && has_short_holds(record, cx));
                // This number differs from waiter to waiter, and stays the same as the queue moves.
                // It picks one in eight without any agreement, and saves the others the request.
                let token_before_ours = record.token.get() + ahead as u64;
                is_near && token_before_ours.is_multiple_of(LONG_QUEUE_LIST_ONE_IN)
            }
        }
    }

    /// Notes that our listing of ticket objects is on its way, so that `should_list` asks for no
    /// second one and its response is accepted.
    pub(super) fn on_listing_sent(&mut self) {
        self.listing = Listing::InFlight;
    }

    /// Keeps the ticket objects of others for our release, unless a lost race or a new id has
    /// called the listing off meanwhile.
    pub(in crate::machine) fn on_tickets_listed(&mut self, tickets: ListedTickets) {
        self.listing.on_listed(tickets);
    }

    // Hints, and yielding to earlier waiters

    /// Whether to tell the holder that we are waiting. A hint costs a write, so only a long wait is
    /// worth one, and we repeat it no more often than that.
    pub(in crate::machine) fn should_send_hint(
        &self,
        request: &AcquireRequest,
        snapshot: &Snapshot,
    ) -> bool {
        let is_long_ago = |since| has_waited_long(request, snapshot, since);
        is_long_ago(request.since.boot) && self.hint_sent_at.is_none_or(is_long_ago)
    }

    /// Notes that a hint is about to be written. It counts whether or not that write succeeds: we
    /// send no other for half a TTL, and a cleanup looks for it if we give up.
    pub(in crate::machine) fn on_hint_sent(&mut self, now: BootTime) {
        self.hint_sent_at = Some(now);
    }

    /// Until when we should leave a free lock to somebody who has waited longer, if at all.
    pub(in crate::machine) fn yield_until(
        &self,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> Option<BootTime> {
        let record = snapshot.record()?;
        // We are taking over from an expired holder, or joining others. There was no release after
        // which an earlier waiter would need time to notice.
        if !record.holders.is_empty() {
            return None;
        }
        // It is the turn of the process ahead of us on this host, unless that turns out to be
        // frozen.
        if self.is_behind_on_host() {
            return Some(snapshot.first_seen().plus(host_yield_time(cx)));
        }

        // Only a newcomer yields to a hint. If we have waited ourselves, the hint may be our own,
        // and two waiters must not yield to each other.
        let is_newcomer = self.remote_holder.is_none() && self.hint_sent_at.is_none();
        if record.wanted_since.is_none() || !is_newcomer {
            return None;
        }

        // The time runs from the release, so that the hint of a waiter that has died delays nobody
        // who comes much later. Without a history we cannot date the release, and do not yield.
        let first_seen = cx.now.wall.minus(cx.now.boot.since(snapshot.first_seen()));
        let free_for = first_seen.since(record.history.last()?.to);
        Some(snapshot.first_seen().plus(HINT_YIELD_TIME.saturating_sub(free_for)))
    }

    /// Whether another process of this host is ahead of us, and contends at the store for both.
    /// That stays so after `behind_on_host_until` has passed. It is never so without hand-off
    /// between processes.
    pub(in crate::machine) fn is_behind_on_host(&self) -> bool {
        self.behind_on_host_until.is_some()
    }

    /// Until when we send nothing because of that process. `None` if no process is ahead of us.
    pub(in crate::machine) fn behind_on_host_until(&self) -> Option<BootTime> {
        self.behind_on_host_until
    }

    /// Notes whether another process of this host is ahead of us, and contends for us all. It may
    /// be frozen, so after a while we go to the store as well. That is after three yield times, a
    /// judgment between needless requests and the delay behind a frozen process.
    pub(in crate::machine) fn set_behind_on_host(&mut self, is_behind: bool, cx: &Context<'_>) {
        self.behind_on_host_until = is_behind.then(|| cx.after(host_yield_time(cx) * 3));
    }
}

/// Whether half a TTL lies between `since` and the last response.
///
/// We measure up to that response and not up to now, so the answer only changes right after a poll.
/// Only then does the write that follows have a chance on a busy record.
fn has_waited_long(request: &AcquireRequest, snapshot: &Snapshot, since: BootTime) -> bool {
    snapshot.last_seen().since(since) >= request.config.ttl / 2
}

/// Whether the median hold in the history is short. See [`SHORT_HOLD_ROUND_TRIPS`]. Without a
/// history we assume that it is not.
fn has_short_holds(record: &Record, cx: &Context<'_>) -> bool {
    let sorted_times = hold_times(&record.history);
    let short = cx.env.store().round_trip * SHORT_HOLD_ROUND_TRIPS;
    sorted_times.get(sorted_times.len() / 2).is_some_and(|median| *median < short)
}

/// See [`MIN_HOST_YIELD_TIME`].
pub(super) fn host_yield_time(cx: &Context<'_>) -> Duration {
    MIN_HOST_YIELD_TIME.max(cx.env.store().round_trip.saturating_mul(HOST_YIELD_ROUND_TRIPS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, id, request};

    #[test]
    fn second_lost_race_makes_a_waiter_take_a_ticket() {
        let request = request(1, Wait::Forever);
        let mut waiter = Waiter::new(&request);
        let mut contention = Contention::default();

        waiter.on_race_lost(&request, &mut contention, START.boot);
        assert!(!waiter.wants_ticket());

        waiter.on_race_lost(&request, &mut contention, START.boot);
        assert!(waiter.wants_ticket());
        assert!(contention.is_recent(START.boot));
    }

    #[test]
    fn waiter_writes_its_ticket_itself_after_three_holders_have_skipped_its_object() {
        let mut waiter = Waiter::new(&request(1, Wait::Forever));
        waiter.ticket = TicketPolicy::Chosen;
        waiter.on_ticket_object_published();

        for holder in 10..13 {
            waiter.on_holder_seen(Some(id(holder)), 0);
            assert!(!waiter.writes_own_ticket());
        }
        waiter.on_holder_seen(Some(id(13)), 0);

        assert!(waiter.writes_own_ticket());
    }
}

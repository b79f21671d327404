//! Decides whether it's an acquisition's turn in the queue, and which requests it needs to find
//! out.
//!
//! A *ticket* is a waiter's place in the queue. It's also a lease, so an entry can be held *under*
//! a ticket instead of having a lease of its own. That's how holders stay alive in a *crowd*, a
//! record with more than `MAX_OWN_LEASES` holders. See "Vocabulary" in `ARCHITECTURE.md`.
//!
//! This module can only delay an acquisition, or choose the ticket that its entry is written under.
//! The protocol decides afterwards whether the lock has capacity, and a listing never counts as
//! proof that a holder is gone.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{Decider, Earlier, Next};
use crate::machine::batch::Mutation;
use crate::machine::context::{Context, NEVER};
use crate::machine::io::{Query, Role, TicketLiveness, TicketState};
use crate::machine::queueing::{PriorityRank, WaitEstimate, Waiter, longest_pause_with};
use crate::protocol::admission::queue::{
    CONFLICTS_BEFORE_PRIORITY, ListedTicket, MAX_OWN_LEASES, MAX_UNLISTED_TURNS, first_overtaken,
    hold_under, is_crowded, ticket_ttl, use_turn,
};
use crate::protocol::expiry::{Expiry, TicketStatus, TicketStatuses};
use crate::protocol::lock;
use crate::record::{HolderEntry, Kind, Mode, Record, Ticket};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// How long we assume that a waiter is alive and will act, after it is admitted or could be.
///
/// This lets a queue of short holds advance without extra requests. If the waiter has left, the
/// lock stalls for this long before we notice.
const GRACE: Duration = Duration::from_secs(1);

/// On a slow store, [`GRACE`] is raised to this many round trips. Even a turn that does no work
/// would otherwise outlast it, and the next waiter's write would conflict with every release.
const GRACE_ROUND_TRIPS: u32 = 5;

/// We wait this many times [`grace`] for a priority ticket to disappear. It usually disappears too
/// soon to justify a ticket of our own, or the end of a last attempt.
const PRIORITY_WAIT_GRACES: u32 = 2;

/// With at most this many tickets ahead, a waiter's turn may come before its next poll.
const NEAR_THE_FRONT: usize = 3;

/// A record is *quiet* after this long without a change. A waiter can then set `wanted_since`
/// without being starved by other writes.
const QUIET: Duration = Duration::from_secs(2);

/// Returns [`GRACE`], or longer on a slow store.
pub(super) fn grace(cx: &Context<'_>) -> Duration {
    GRACE.max(cx.env.store().round_trip.saturating_mul(GRACE_ROUND_TRIPS))
}

/// Returns `record` without the entries that are held under any of `tickets`.
fn without_entries_under<'r>(record: &'r Record, tickets: &[Ticket]) -> Cow<'r, Record> {
    if tickets.is_empty() {
        return Cow::Borrowed(record);
    }
    let ids: BTreeSet<_> = tickets.iter().map(|ticket| ticket.id).collect();
    let mut record = record.clone();
    record.holders.retain(|entry| entry.ticket_id().is_none_or(|id| !ids.contains(&id)));
    Cow::Owned(record)
}

// Waiting in the queue.
impl Decider<'_> {
    /// Returns the next step if it isn't this acquisition's turn yet, or `None` if it may try to
    /// acquire.
    pub(super) fn wait_for_turn(
        &mut self,
        is_last_attempt: bool,
        cx: &mut Context<'_>,
    ) -> Option<Next> {
        // Skip the queue if the record has the wrong kind or limit, or already contains our entry.
        // The protocol handles those cases.
        let request = self.acquire.request();
        let is_settled = |record: &Record| {
            !request.may_hold(record.kind)
                || !record.accepts_limit(request.access.limit, request.access.permits)
                || (self.acquire.may_be_in_record() && record.entry(request.id).is_some())
        };
        if !request.is_for_queue() || self.batch.current(self.view.snapshot).is_some_and(is_settled)
        {
            return None;
        }

        // An acquisition with a ticket ignores `earlier` and follows only the listing. Otherwise it
        // could deadlock with an earlier task whose ticket is behind its own.
        if self.acquire.ticket_id().is_none() {
            match (self.earlier, is_last_attempt) {
                (Earlier::Blocked, true)
                    if !self.fits_with_earlier || self.is_behind_blocked_waiter(cx) =>
                {
                    return Some(self.report_busy(NEVER));
                }
                (Earlier::Blocked | Earlier::Undecided, false) => return Some(Next::Sleep),
                // An earlier acquisition may be blocked only because it awaits its admission, or
                // pauses for a priority ticket. That doesn't make the lock busy.
                (Earlier::Blocked | Earlier::Undecided, true) | (Earlier::Nobody, _) => {}
            }
        }
        // A last attempt can't wait for its turn, but `yield_to_queue` stops it from overtaking.
        if is_last_attempt {
            return None;
        }

        match self.acquire.waiter().ticket().cloned() {
            Some(ticket) if self.tickets.is_opening(ticket.id) => Some(self.await_queue()),
            Some(ticket) if self.acquire.waiter().has_joined() => {
                self.wait_with_ticket(&ticket, cx)
            }
            // We took this ticket only to hold the lock under it, and know of no other waiter.
            Some(_) => None,
            None if self.needs_ticket(cx) => Some(self.open_ticket(cx)),
            None => None,
        }
    }

    /// Whether we know, without another listing, of a waiter ahead that the lock has no capacity
    /// for.
    pub(super) fn is_behind_blocked_waiter(&self, cx: &Context<'_>) -> bool {
        let Some((record, listing)) = self.view.snapshot.record().zip(self.queue.listing()) else {
            return false;
        };
        // A waiter in an older listing may have left, unless the record still says that it waits.
        let is_recent = self.queue.recent_listing(self.acquire.started_op(), cx.now.boot).is_some();
        listing.ahead_of(self.place(cx)).iter().any(|ListedTicket { ticket, .. }| {
            !ticket.has_priority()
                && (is_recent || record.wanted_since == Some(ticket.since))
                && !record.has_capacity(ticket.mode, ticket.permits)
        })
    }

    /// Whether an acquisition that has no ticket must take one before continuing.
    fn needs_ticket(&mut self, cx: &Context<'_>) -> bool {
        if !self.may_use_queue(cx) {
            self.acquire.waiter_mut().0.leave();
            return false;
        }
        // The acquisition may fit into the current write batch. If not, it decides again
        // afterwards.
        if !self.batch.is_empty() {
            return false;
        }

        let snapshot = self.view.snapshot;
        let access = self.acquire.request().access;
        let has_capacity =
            snapshot.record().is_none_or(|it| it.has_capacity(access.mode, access.permits));

        // A recent listing shows nobody ahead, for example because another of our tasks made way.
        let place = self.place(cx);
        let listing = self.queue.recent_listing(self.acquire.started_op(), cx.now.boot);
        if has_capacity && listing.is_some_and(|listing| listing.ahead_of(place).is_empty()) {
            return false;
        }

        let is_blocked_by_others =
            !has_capacity && self.view.leases.remote_holder(snapshot).is_some();
        let has_reason = snapshot.record().is_some_and(|record| {
            self.shows_queue(record) || self.must_queue_for_crowd(record, cx)
        }) || (access.queue && is_blocked_by_others);

        let (waiter, request) = self.acquire.waiter_mut();
        if has_reason {
            waiter.join(request);
        }
        waiter.has_joined()
    }

    /// Whether `record` suggests that other processes have tickets.
    ///
    /// A holder that just came from the queue also counts, because the waiters behind it haven't
    /// set `wanted_since` yet.
    fn shows_queue(&self, record: &Record) -> bool {
        record.wanted_since.is_some() || self.holder_from_queue(record).is_some()
    }

    /// Returns the exclusive holder, if its entry is under another process's ticket.
    pub(super) fn holder_from_queue<'r>(&self, record: &'r Record) -> Option<&'r HolderEntry> {
        let holder = record.holders.first()?;
        let is_ours = self.tickets.contains(holder.ticket_id()?);
        if holder.mode == Mode::Exclusive && !is_ours { Some(holder) } else { None }
    }

    /// Returns the end of the grace period of a holder that came from the queue, or `None` if no
    /// grace period is running. See [`GRACE`].
    fn grace_until(&self, record: &Record, cx: &Context<'_>) -> Option<BootTime> {
        self.holder_from_queue(record)?;
        let until = self.queue.unmoved_since(cx.now.boot).plus(grace(cx));
        if cx.now.boot < until { Some(until) } else { None }
    }

    /// Whether we would be one of many processes trying to join the holders of `record`. Such a
    /// holder needs a ticket anyway, and queueing saves it from competing for the record.
    fn must_queue_for_crowd(&self, record: &Record, cx: &Context<'_>) -> bool {
        let request = self.acquire.request();
        request.access.mode == Mode::Shared
            && record.holders.len() >= MAX_OWN_LEASES
            && self.view.leases.remote_holder(self.view.snapshot).is_some()
            && self.tickets.find_shared(record, request.config.ttl, cx).is_none()
    }

    /// Called when the lock is busy. Joins the queue if another waiter has overtaken us, or if
    /// we've been polling for a long time. Returns whether we just joined.
    pub(super) fn join_if_losing(&mut self, cx: &Context<'_>) -> bool {
        let snapshot = self.view.snapshot;
        let remote_holder = self.view.leases.remote_holder(snapshot);
        let may_use_queue = self.may_use_queue(cx);

        let (waiter, request) = self.acquire.waiter_mut();
        let was_overtaken = waiter.on_holder_seen(remote_holder);
        let is_losing = was_overtaken || Waiter::has_waited_long(request, snapshot);
        is_losing && may_use_queue && waiter.join(request)
    }

    /// Opens a ticket and waits for its creation.
    fn open_ticket(&mut self, cx: &Context<'_>) -> Next {
        // A ticket is a lease, so it needs a store that honours conditions (hazard H14).
        if !cx.env.store().is_verified {
            return self.query(Query::CheckStore);
        }

        let (since, _) = self.place(cx);
        let (waiter, request) = self.acquire.waiter_mut();
        let (access, config) = (request.access, &request.config);
        let id = HolderId::from_random(cx.env.rng().bits());
        let ttl = ticket_ttl(access.mode, config.ttl);
        let ticket = Ticket::new(since, id, ttl, access.mode, access.permits, &config.owner);

        waiter.set_ticket(Some(ticket.clone()));
        self.tickets.open(ticket, self.outbox);
        self.await_queue()
    }

    /// Returns the next step for a waiter whose `ticket` is in the queue, or `None` if it's first.
    fn wait_with_ticket(&mut self, ticket: &Ticket, cx: &mut Context<'_>) -> Option<Next> {
        let snapshot = self.view.snapshot;
        let record = snapshot.record();
        if self.queue.listing().is_none()
            && let Some(next) = self.await_listing(cx)
        {
            return Some(next);
        }

        // A ticket that is created after ours can still sort ahead of it. If listings have no ages,
        // we must time that ticket ourselves. List periodically, so that we start timing before our
        // turn. Do the same after an empty listing: it lacks even our own ticket, so it's stale and
        // may be hiding a dead waiter.
        if let Some(listed_at) = self.queue.listed_without_ages()
            && snapshot.last_seen().since(listed_at) >= longest_pause_with(ticket)
        {
            self.list(cx);
        }

        // `wanted_since` shows how far the queue has advanced. Earlier tickets have probably left,
        // so the wait estimate ignores them. They may only have been skipped, though, so we don't
        // overtake them until a new listing shows that they're gone.
        let ahead = self.queue.listing().map_or(&[][..], |it| it.ahead_of(ticket.place()));
        let first = record.and_then(|record| record.wanted_since);
        let passed = ahead.partition_point(|listed| Some(listed.ticket.place().0) < first);
        let still_ahead = &ahead[passed..];

        let unmoved_since = self.queue.unmoved_since(cx.now.boot);
        let estimate = WaitEstimate::new(
            record,
            ticket,
            still_ahead,
            unmoved_since,
            cx.env.store().write_time,
        );
        let is_near = still_ahead.len() <= NEAR_THE_FRONT;
        let may_be_first = is_near && (still_ahead.is_empty() || first.is_none());
        let head = ahead.first().map(|listed| listed.ticket.clone());

        self.acquire.waiter_mut().0.set_estimate(estimate);
        if is_near {
            self.list_for_release(ticket, estimate, cx);
        }
        let Some(head) = head else {
            // Nobody is ahead of us.
            return None;
        };

        // The record's change may mean that the waiters ahead of us have given up.
        let is_in_grace = record.is_some_and(|record| self.grace_until(record, cx).is_some());
        if may_be_first && !is_in_grace && self.queue.has_record_changed(snapshot) {
            self.list(cx);
        }

        if self.batch.is_empty()
            && let Some(next) = self.watch(ticket, &head, cx)
        {
            return Some(next);
        }

        self.acquire.on_store_responded();
        Some(if self.batch.is_empty() { Next::Blocked(NEVER) } else { Next::Sleep })
    }

    /// Lists the queue shortly before our turn, if the listing should still be recent when we
    /// release. With holds that short, listing at release time would slow the queue considerably.
    fn list_for_release(&mut self, ticket: &Ticket, estimate: WaitEstimate, cx: &mut Context<'_>) {
        // Double the estimate, because it's only a lower bound and excludes our own hold.
        let until_release = estimate.least_wait * 2;
        let is_useful = ticket.mode == Mode::Exclusive
            && self.queue.would_listing_last(until_release)
            && !self.queue.will_know_successor(ticket, until_release, cx.now.boot)
            // Until the queue has moved, a new listing would add little to our first one.
            && self.queue.has_moved(self.view.snapshot);
        if is_useful && self.acquire.waiter_mut().0.begin_listing_ahead() {
            self.list(cx);
        }
    }

    /// Sets `wanted_since` in `record`, unless it already shows that we're waiting. Called for the
    /// first waiter, and for waiters without a ticket.
    ///
    /// `wanted_since` grants nothing, so this write needs only the short store check that the
    /// driver ensures before every write.
    pub(super) fn set_wanted_since(&mut self, record: &Record, cx: &Context<'_>) {
        // A holder that just came from the queue lists it anyway, and our write would only conflict
        // with that holder's release.
        if self.grace_until(record, cx).is_some() {
            return;
        }
        let (since, _) = self.place(cx);
        let (waiter, request) = self.acquire.waiter_mut();
        if waiter.may_set_wanted_since(request, self.view.snapshot, self.polled_at)
            && let Some(wanted) = lock::set_wanted_since(record, since)
        {
            waiter.on_setting_wanted_since(since, cx.now.boot);
            let deadline = cx.after(request.config.request_timeout);
            self.batch.push(wanted.into(), request.id, Mutation::SetWantedSince, deadline);
        }
    }
}

// Taking the lock.
impl Decider<'_> {
    /// Called when the lock has capacity and `record` contains our entry. If writing `record` could
    /// overtake an earlier waiter, returns the step to take instead.
    pub(super) fn yield_to_queue(
        &mut self,
        record: &Record,
        is_last_attempt: bool,
        cx: &mut Context<'_>,
    ) -> Option<Next> {
        let snapshot = self.view.snapshot;
        if !record.kind.has_queue() || !self.may_use_queue(cx) {
            return None;
        }

        let expects_waiters = self.acquire.waiter().has_joined()
            || self.queue.has_seen_waiters()
            || snapshot.record().is_some_and(|before| {
                self.shows_queue(before) || self.must_queue_for_crowd(before, cx)
            });
        let is_listing_due =
            self.unlisted_turns(cx).is_some_and(|turns| turns >= MAX_UNLISTED_TURNS);
        if !expects_waiters && !is_listing_due {
            return None;
        }
        let Some(listing) = self.queue.recent_listing(self.acquire.started_op(), cx.now.boot)
        else {
            // Nothing suggests a waiter, so don't wait while a failed listing is retried.
            if !expects_waiters && self.queue.has_listing_failed() {
                self.list(cx);
                return None;
            }
            return self.await_listing(cx);
        };

        let ahead = listing.ahead_of(self.place(cx));
        // Holders that have left a crowd don't take capacity from the waiters ahead. Assume for now
        // that the unlisted ones have left: their tickets are read below, before any write. Reading
        // them first would waste those requests on a caller that has to yield anyway.
        let unlisted = self.unlisted_crowd_tickets(record, is_last_attempt, cx);
        let remaining = without_entries_under(record, &unlisted);
        if let Some(earlier) = self.first_in_the_way(&remaining, ahead, is_last_attempt) {
            // Assume that a ticket which appeared during a last attempt is alive. By the time we
            // read it, it might have had its turn, and a distant caller could chase a fast queue
            // forever.
            let (waiter, _) = self.acquire.waiter_mut();
            let is_new = is_last_attempt && !waiter.on_tickets_ahead(ahead).contains(&earlier.id);
            // Read the waiter's ticket. We may be its only watcher, and some stores list no ages.
            if !is_new && !self.ticket_cache.contains(earlier.id) {
                return Some(self.query_tickets(vec![earlier.clone()]));
            }
            if !self.batch.is_empty() {
                return Some(Next::Sleep);
            }
            if earlier.has_priority() && !self.acquire.request().wait.has_timed_out(cx.now.boot) {
                let pause = grace(cx) * PRIORITY_WAIT_GRACES;
                let until = self.acquire.waiter_mut().0.on_paused(cx.now.boot).plus(pause);
                if cx.now.boot < until {
                    return Some(Next::Blocked(until));
                }
            }
            if is_last_attempt {
                let is_contended = earlier.has_priority() && !self.acquire.has_seen_busy();
                return Some(self.give_up(NEVER, is_contended));
            }
            let earlier = earlier.clone();
            return Some(self.wait_behind(&earlier, cx));
        }

        // Holders in a crowd leave their entries behind when they release. Remove those entries
        // even though we don't need the capacity, or the record would keep growing.
        if !unlisted.is_empty() {
            return Some(self.check_tickets(unlisted, cx));
        }
        None
    }

    /// Returns a ticket from `ahead` that forbids writing `record`, which contains our entry.
    fn first_in_the_way<'t>(
        &self,
        record: &Record,
        ahead: &'t [ListedTicket],
        is_last_attempt: bool,
    ) -> Option<&'t Ticket> {
        // Priority tickets sort first.
        let (priority, waiters) =
            ahead.split_at(ahead.partition_point(|listed| listed.ticket.has_priority()));
        let outranks_us =
            |ticket: &&Ticket| self.view.priority.is_none_or(|own| PriorityRank::of(ticket) < own);
        let priority = priority.iter().map(|listed| &listed.ticket).find(outranks_us);
        let waiter = first_overtaken(record, waiters);
        // Only a waiter makes the lock busy. A last attempt that has that answer needn't pause.
        if is_last_attempt { waiter.or(priority) } else { priority.or(waiter) }
    }

    /// Returns the next step for a waiter that could take the lock, but must let `earlier` go
    /// first. The write batch must be empty.
    fn wait_behind(&mut self, earlier: &Ticket, cx: &mut Context<'_>) -> Next {
        let (waiter, request) = self.acquire.waiter_mut();
        if waiter.join(request) {
            return Next::Retry;
        }
        // Even a waiter that stays out of the queue may have watched a dead holder for longer than
        // `earlier`, which would need up to a whole TTL to prove the same expiry.
        if cx.env.store().is_verified
            && let Some(record) = self.view.snapshot.record()
            && let Some(next) = self.remove_expired(record, earlier, cx)
        {
            return next;
        }
        Next::Blocked(NEVER)
    }

    /// Returns the tickets of a crowd's holders that neither the current listing nor a read has
    /// accounted for. Returns none without a current listing.
    fn unlisted_crowd_tickets(
        &self,
        record: &Record,
        is_last_attempt: bool,
        cx: &Context<'_>,
    ) -> Vec<Ticket> {
        let Some((listing, _)) = self.queue.current_listing() else { return Vec::new() };
        let statuses = self.ticket_statuses(is_last_attempt, cx);
        let is_listed = |id| listing.all().any(|listed| listed.ticket.id == id);

        let mut unlisted = Vec::new();
        for entry in &record.holders {
            let Some(ticket) = &entry.ticket else { continue };
            // The last few holders of a crowd leave their entries behind too. By then the record is
            // no longer crowded, so `statuses` doesn't include the listing.
            let may_have_left = is_crowded(record) || (entry.was_in_crowd && !is_listed(ticket.id));
            if may_have_left && !statuses.contains_key(&ticket.id) {
                unlisted.push(ticket.clone());
            }
        }
        unlisted.dedup();
        unlisted
    }

    /// Puts our new entry in `record` under a ticket if it joins a crowd. If we have a ticket of
    /// our own, also marks the entry as that ticket's turn.
    ///
    /// Returns the step that has to happen first, if any.
    pub(super) fn tie_to_ticket(&mut self, record: &mut Record, cx: &Context<'_>) -> Option<Next> {
        let request = self.acquire.request();
        let id = request.id;
        let own = self.acquire.waiter().ticket();

        if self.joins_crowd(record) {
            let Some(ticket) = own.or(self.tickets.find_shared(record, request.config.ttl, cx))
            else {
                // We can share another task's ticket once that task holds the lock.
                if self.tickets.is_any_opening() || !self.batch.is_empty() {
                    return Some(self.await_queue());
                }
                return Some(self.open_ticket(cx));
            };
            // An entry under a ticket that doesn't exist yet would look released.
            if self.tickets.is_opening(ticket.id) {
                return Some(self.await_queue());
            }
            let ticket = ticket.clone();
            self.acquire.on_put_under_ticket(ticket.id);
            hold_under(record, id, ticket);
        } else if self.needs_admission(cx) {
            return Some(self.open_ticket(cx));
        }

        if let Some(ticket) = self.acquire.ticket_id() {
            // Wait for the ticket's creation. If that failed, we would forget the ticket and no
            // longer recognise the entry.
            if self.tickets.is_opening(ticket) {
                return Some(self.await_queue());
            }
            use_turn(record, id, ticket);
        }
        None
    }

    /// Whether a reader or a request for permits keeps conflicting although the lock has capacity,
    /// and isn't waiting in the queue. If it takes a ticket, the processes that win will admit it.
    fn needs_admission(&self, cx: &Context<'_>) -> bool {
        self.acquire.request().access.mode == Mode::Shared
            && self.acquire.conflicts() >= CONFLICTS_BEFORE_PRIORITY
            && self.acquire.ticket_id().is_none()
            && self.batch.is_empty()
            && self.queue.is_usable(cx.now.boot)
    }

    /// Whether `record`, which contains our entry, is crowded or about to be.
    fn joins_crowd(&self, record: &Record) -> bool {
        if self.acquire.request().access.mode != Mode::Shared {
            return false;
        }

        let is_other = |listed: &&ListedTicket| !self.tickets.contains(listed.ticket.id);
        let listed =
            self.queue.listing().map_or(0, |it| it.waiting().iter().filter(is_other).count());
        let mut expected = record.holders.len() + self.later + listed;
        if record.kind == Kind::Semaphore {
            expected = expected.min(record.limit as usize);
        }
        expected > MAX_OWN_LEASES
    }

    /// Returns how many acquisitions have skipped listing the queue since the record was last
    /// quiet. Returns `None` if the record is quiet now, or if this acquisition has no queue to
    /// list.
    fn unlisted_turns(&self, cx: &Context<'_>) -> Option<u32> {
        let request = self.acquire.request();
        if !request.is_for_queue() || request.role != Role::Single {
            return None;
        }

        // Don't use our wall clock: if it were ahead, every record would look quiet.
        let snapshot = self.view.snapshot;
        let by_us = cx.now.boot.since(snapshot.first_seen());
        let by_store = match (snapshot.store_time(), snapshot.last_modified()) {
            (Some(now), Some(written)) => now.at_least.since(written.plus(cx.env.store().margin)),
            _ => Duration::ZERO,
        };
        if by_us.max(by_store) < QUIET { Some(snapshot.record()?.unlisted_turns) } else { None }
    }

    /// Returns the `unlisted_turns` count to write along with this acquisition's entry.
    pub(super) fn unlisted_turns_with_ours(&self, cx: &Context<'_>) -> u32 {
        // A waiter's listing may be many turns old, and miss a ticket that has since been skipped.
        let has_listed =
            self.queue.recent_listing(self.acquire.started_op(), cx.now.boot).is_some()
                && !self.queue.has_moved(self.view.snapshot);
        match self.unlisted_turns(cx) {
            // If we can't list, the count stays at its limit until a process that can list sees it.
            Some(turns) if !has_listed => turns.saturating_add(1).min(MAX_UNLISTED_TURNS),
            _ => 0,
        }
    }
}

// Checking which holders are still alive.
impl Decider<'_> {
    /// Returns the known statuses of the holders' tickets, plus the tickets that we assume are
    /// alive without reading them. A wrong assumption only makes us wait longer.
    pub(super) fn ticket_statuses(
        &self,
        is_last_attempt: bool,
        cx: &Context<'_>,
    ) -> TicketStatuses {
        let mut statuses = self.ticket_cache.statuses(self.view.snapshot);
        let Some(record) = self.batch.current(self.view.snapshot) else { return statuses };
        let mut assume_alive = |id, until| {
            if cx.now.boot < until {
                statuses.entry(id).or_insert(TicketStatus::Open(Expiry::AliveUntil(until)));
            }
        };

        // Our own tickets need no expiry time, because closing one triggers a new decision.
        for ticket in record.holders.iter().filter_map(HolderEntry::ticket_id) {
            if self.tickets.contains(ticket) {
                assume_alive(ticket, NEVER);
            }
        }

        // A caller that is about to give up must not get "busy" based on a guess.
        if !is_last_attempt
            && let Some(until) = self.grace_until(record, cx)
            && let Some(ticket) = record.holders.first().and_then(HolderEntry::ticket_id)
        {
            assume_alive(ticket, until);
        }

        // In a crowd, one listing replaces a read of every active holder's ticket.
        if is_crowded(record)
            && let Some((listing, received)) = self.queue.current_listing()
        {
            // A waiter that died before it was admitted never extended its ticket, and must not
            // block us for a holder's full TTL. Only a read can tell whether a ticket was extended.
            let access = self.acquire.request().access;
            let has_capacity = record.has_capacity(access.mode, access.permits);
            for listed in listing.all() {
                let time_left = if has_capacity || self.ticket_cache.is_extended(listed.ticket.id) {
                    listed.time_left_if_extended()
                } else {
                    listed.time_left()
                };
                if let Some(time_left) = time_left {
                    assume_alive(listed.ticket.id, received.plus(time_left));
                }
            }
        }
        statuses
    }

    /// Finds out whether `tickets` are alive, because the decision depends on them. Reads their
    /// records only if necessary.
    pub(super) fn check_tickets(&mut self, tickets: Vec<Ticket>, cx: &mut Context<'_>) -> Next {
        // We know without a read that our own tickets are alive. The exception is an overdue one:
        // another process may have ended it, so it's looked up like any other ticket.
        for ticket in &tickets {
            if let Some(until) = cx.env.ticket_end(ticket.id)
                && cx.now.boot < until
            {
                self.ticket_cache.insert(
                    ticket.id,
                    TicketState::Open(TicketLiveness { until, renewed_by: until }),
                );
                return Next::Retry;
            }
        }

        // With no record, the tickets must come from the write batch, which the machine sends
        // first.
        if self.view.snapshot.record().is_none() {
            return self.read();
        }
        let may_list = self.queue.is_usable(cx.now.boot) && self.queue.current_listing().is_none();
        if tickets.len() > MAX_OWN_LEASES
            && may_list
            && let Some(next) = self.await_listing(cx)
        {
            return next;
        }

        self.query_tickets(tickets)
    }

    pub(super) fn query_tickets(&self, tickets: Vec<Ticket>) -> Next {
        let store_clock = self.acquire.request().config.store_clock;
        self.query(Query::CheckTickets { tickets, store_clock })
    }
}

// Shared helpers.
impl Decider<'_> {
    /// Whether this acquisition uses tickets and listings. A fair one must, even while they're
    /// failing.
    pub(super) fn may_use_queue(&self, cx: &Context<'_>) -> bool {
        self.acquire.request().access.queue || self.queue.is_usable(cx.now.boot)
    }

    /// Returns the acquisition's place in the queue, or the place it would get with a ticket.
    fn place(&self, cx: &Context<'_>) -> (WallTime, HolderId) {
        let waiter = self.acquire.waiter();
        match waiter.ticket() {
            Some(ticket) => ticket.place(),
            None => {
                (waiter.next_since(self.acquire.request(), self.view.snapshot, cx), HolderId::LAST)
            }
        }
    }

    /// Requests a listing without waiting for it.
    pub(super) fn list(&mut self, cx: &mut Context<'_>) {
        let timeout = self.acquire.request().config.request_allowance();
        self.queue.list(self.view.snapshot, timeout, self.outbox, cx);
    }

    /// Requests a listing and sleeps until it arrives. Returns `None` if the listing is overdue, in
    /// which case we continue without it.
    fn await_listing(&mut self, cx: &mut Context<'_>) -> Option<Next> {
        self.list(cx);
        if self.queue.poll_is_overdue(cx) { None } else { Some(self.await_queue()) }
    }

    /// Whether we have no recent listing and the one we requested is overdue.
    pub(super) fn lacks_listing(&self, cx: &mut Context<'_>) -> bool {
        self.queue.recent_listing(self.acquire.started_op(), cx.now.boot).is_none()
            && self.queue.poll_is_overdue(cx)
    }

    /// Sleeps until a listing or a ticket's creation completes.
    fn await_queue(&mut self) -> Next {
        self.acquire.waiter_mut().0.set_awaits_queue(true);
        Next::Sleep
    }
}

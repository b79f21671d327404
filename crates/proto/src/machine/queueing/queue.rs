//! This process's view of one lock's queue, and when to list it again.
//!
//! The queue is a folder of *tickets*, one per waiter. A write *admits* waiters from a listing by
//! adding them to the record as holders.
//!
//! A listing costs as much as a write, so we list sparingly. A waiter lists once to find its place,
//! and then follows the queue's progress in the record. It lists again shortly before its turn, so
//! that its release can admit the next waiter without delay. A lock without waiters isn't listed at
//! all, unless it is so busy that a waiter might be unable to set `wanted_since`.
//!
//! A listing only decides the order of waiters, so we can do without one. If it is slow or keeps
//! failing, it becomes *overdue*, and decisions go ahead without it.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::machine::context::Context;
use crate::machine::io::Action;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::queue::{ListedTicket, Listing, admit_waiters, move_start};
use crate::record::{Mode, Record, Ticket};
use crate::storage::USUAL_REQUEST;
use crate::types::backoff::RETRYING;
use crate::types::error::Error;
use crate::types::holder::{HolderId, Nonce};
use crate::types::time::{BootTime, WallTime};
use crate::types::token::FencingToken;

/// How long a listing counts as recent, so that we may admit waiters from it.
///
/// If this were longer, we would admit more waiters that have since given up, and each of those
/// briefly stalls the queue. If it were shorter, a listing made just before our turn wouldn't last
/// until our release.
const LISTING_LIFETIME: Duration = Duration::from_secs(2);

/// On a slow store, `LISTING_LIFETIME` is raised to this many round trips. Otherwise a listing
/// could never last for two turns, and every release would have to wait for a new one.
const LISTING_LIFETIME_ROUND_TRIPS: u32 = 10;

/// The longest that a release waits for a listing. Without one it admits no waiters, which only
/// means that the first waiter has to write the record itself.
const MAX_RELEASE_DELAY: Duration = Duration::from_secs(1);

/// After this many consecutive failures, or one permanent error, non-fair waiters stop using the
/// queue for [`UNUSABLE_FOR`]. This lets a plain lock work without list permission.
const MAX_FAILURES: u32 = 4;
const UNUSABLE_FOR: Duration = Duration::from_secs(60);

/// The maximum number of dead tickets to remove per write, since a shutdown waits for the removals.
/// Later writers remove the rest.
const MAX_REMOVALS: usize = 32;

#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Queue {
    listed: Option<Box<Listed>>,
    in_flight: Option<Request>,
    /// When the requested listing becomes overdue. Retries don't move this.
    overdue_at: Option<BootTime>,
    /// When a failed listing may be retried.
    retry_at: Option<BootTime>,
    retries: u32,
    /// The store's round-trip time when the last listing arrived.
    round_trip: Duration,
    /// The version of the record that we knew when we last requested a listing.
    requested_at_version: Option<Nonce>,
    /// Whether the last listing showed a waiter. This outlives the listing itself.
    has_seen_waiters: bool,
    /// The record's token counter, and when we first saw it at that value.
    progress: Option<(FencingToken, BootTime)>,
    /// Tickets that we know to have ended, but that a listing may still show.
    ended: BTreeSet<HolderId>,
    /// Tickets that look expired and that we have already tried to remove. Their waiters may still
    /// be alive, if a renewal was slow or the store's clock was set forward.
    suspected: BTreeSet<HolderId>,
    /// Tickets whose owners are dead or appear to be. We try to remove each one once the record has
    /// no entry under it.
    dead: Vec<Ticket>,
    /// Set while a release waits for a listing.
    release_wait: Option<ReleaseWait>,
    failures: u32,
    unusable_until: BootTime,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    /// An id issued when the listing was requested, which orders it relative to operations.
    op: OpId,
    /// The record's token counter when the request was sent.
    seen_token: FencingToken,
    sent: BootTime,
}

#[derive(Clone, Debug)]
struct Listed {
    listing: Listing,
    request: Request,
    received: BootTime,
    /// Whether the listing arrived after the last poll.
    is_current: bool,
}

#[derive(Clone, Copy, Debug)]
struct ReleaseWait {
    /// An id issued when the release became due, which orders it relative to listings.
    began: OpId,
    deadline: BootTime,
}

// Accessors.
impl Queue {
    /// Returns the latest listing, however old it is.
    pub(in crate::machine) fn listing(&self) -> Option<&Listing> {
        self.listed.as_ref().map(|listed| &listed.listing)
    }

    /// Returns the listing if it was requested after `op` and is recent enough to admit waiters
    /// from.
    pub(in crate::machine) fn recent_listing(&self, op: OpId, now: BootTime) -> Option<&Listing> {
        let listed = self.listed.as_ref()?;
        let is_recent =
            listed.request.op > op && self.would_listing_last(now.since(listed.received));
        if is_recent { Some(&listed.listing) } else { None }
    }

    /// Returns the listing and its arrival time, if it arrived after the last poll.
    pub(in crate::machine) fn current_listing(&self) -> Option<(&Listing, BootTime)> {
        let listed = self.listed.as_ref()?;
        if listed.is_current { Some((&listed.listing, listed.received)) } else { None }
    }

    /// Whether the listing shows a waiter behind `ticket`, and will still be recent after `delay`.
    pub(in crate::machine) fn will_know_successor(
        &self,
        ticket: &Ticket,
        delay: Duration,
        now: BootTime,
    ) -> bool {
        let listing = self.recent_listing(OpId::default(), now.plus(delay));
        let last = listing.and_then(|listing| listing.waiting().last());
        last.is_some_and(|last| last.ticket.place() > ticket.place())
    }

    /// Whether a listing made now would still be recent after `delay`.
    pub(in crate::machine) fn would_listing_last(&self, delay: Duration) -> bool {
        delay < LISTING_LIFETIME.max(self.round_trip.saturating_mul(LISTING_LIFETIME_ROUND_TRIPS))
    }

    /// When the latest listing arrived.
    pub(in crate::machine) fn listed_at(&self) -> Option<BootTime> {
        Some(self.listed.as_ref()?.received)
    }

    /// Returns when the latest listing arrived, if at least one of its tickets has no age, or if
    /// it's empty. An empty listing doesn't tell us whether the store lists ages.
    pub(in crate::machine) fn listed_without_ages(&self) -> Option<BootTime> {
        let listed = self.listed.as_ref()?;
        let is_empty = listed.listing.all().next().is_none();
        let lacks_ages = listed.listing.all().any(|ticket| ticket.age.is_none());
        (is_empty || lacks_ages).then_some(listed.received)
    }

    /// Whether the record has changed since we last requested a listing.
    pub(in crate::machine) fn has_record_changed(&self, snapshot: &Snapshot) -> bool {
        self.requested_at_version != snapshot.record().map(|record| record.nonce)
    }

    /// Whether the lock has gained a new holder since we requested the latest listing.
    pub(in crate::machine) fn has_moved(&self, snapshot: &Snapshot) -> bool {
        let Some(listed) = &self.listed else { return false };
        snapshot.record().is_some_and(|record| record.token != listed.request.seen_token)
    }

    /// Returns when we last saw the lock gain a new holder.
    pub(in crate::machine) fn unmoved_since(&self, now: BootTime) -> BootTime {
        self.progress.map_or(now, |(_, since)| since)
    }

    /// Whether the last listing showed a waiter. This can be true even if `wanted_since` isn't set.
    pub(in crate::machine) fn has_seen_waiters(&self) -> bool {
        self.has_seen_waiters
    }

    /// Whether the requested listing has failed at least once.
    pub(in crate::machine) fn has_listing_failed(&self) -> bool {
        self.retries > 0
    }

    /// Returns `false` for a while after listings or ticket creations have failed. See
    /// [`MAX_FAILURES`].
    pub(in crate::machine) fn is_usable(&self, now: BootTime) -> bool {
        now >= self.unusable_until
    }
}

// Listings.
impl Queue {
    /// Asks the driver to list the queue, unless a listing is in flight or we are backing off after
    /// a failure. The listing becomes overdue if it hasn't succeeded within `timeout`.
    pub(in crate::machine) fn list(
        &mut self,
        snapshot: &Snapshot,
        timeout: Duration,
        outbox: &mut Outbox,
        cx: &mut Context<'_>,
    ) {
        if self.in_flight.is_some() || self.retry_at.is_some_and(|at| !cx.poll_deadline(at)) {
            return;
        }
        // An old failure that was never retried says nothing about the store now, so start afresh.
        let is_retry = self.retry_at.take().is_some_and(|at| cx.now.boot.since(at) < timeout);
        if !is_retry {
            self.overdue_at = Some(cx.after(timeout));
            self.retries = 0;
        }

        let record = snapshot.record();
        let seen_token = record.map_or(FencingToken::ZERO, |record| record.token);
        self.in_flight = Some(Request { op: outbox.next_op(), seen_token, sent: cx.now.boot });
        self.requested_at_version = record.map(|record| record.nonce);
        let from = record.and_then(|record| record.queue_from);
        let store_time = snapshot.store_time();
        outbox.push_background_action(Action::ListTickets { store_time, from });
    }

    /// Returns whether the requested listing is overdue, so that we should go on without it. If
    /// not, sets the timer.
    pub(in crate::machine) fn poll_is_overdue(&self, cx: &mut Context<'_>) -> bool {
        self.overdue_at.is_some_and(|at| cx.poll_deadline(at))
    }

    /// Records the store's round-trip time, which determines how long a listing stays recent.
    pub(in crate::machine) fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Handles a successful listing.
    pub(in crate::machine) fn on_listed(
        &mut self,
        mut tickets: Vec<ListedTicket>,
        snapshot: &Snapshot,
        now: BootTime,
    ) {
        // Defensive: the driver responds to each listing exactly once.
        let Some(request) = self.in_flight.take() else { return };
        self.failures = 0;
        self.overdue_at = None;
        self.retries = 0;

        // Filter out ended tickets, and remember them only while listings still show them.
        let ended = std::mem::take(&mut self.ended);
        let shown = tickets.extract_if(.., |listed| ended.contains(&listed.ticket.id));
        self.ended = shown.map(|listed| listed.ticket.id).collect();

        // Filter out suspected tickets, so that later writes don't keep trying to remove them. One
        // that has since been renewed must rejoin the queue, or we would never admit it (hazard
        // H33).
        let suspected = std::mem::take(&mut self.suspected);
        let is_still_suspected = |listed: &mut ListedTicket| {
            suspected.contains(&listed.ticket.id) && listed.looks_expired()
        };
        let shown = tickets.extract_if(.., is_still_suspected);
        self.suspected = shown.map(|listed| listed.ticket.id).collect();

        // A silent holder may have died and left a priority ticket. Ignore priority tickets of
        // unknown age, because timing their expiry from now would delay the takeover.
        if self.has_silent_holder(snapshot, now) {
            tickets.retain(|listed| !listed.ticket.has_priority() || listed.age.is_some());
        }

        let mut listing = Listing::new(tickets, request.seen_token);
        if let Some(record) = snapshot.record() {
            listing.compare_with(record);
        }
        self.has_seen_waiters = !listing.waiting().is_empty();
        self.listed = Some(Box::new(Listed { listing, request, received: now, is_current: true }));
    }

    /// Whether some holder that should renew its entry hasn't been seen to do so for a whole TTL.
    fn has_silent_holder(&self, snapshot: &Snapshot, now: BootTime) -> bool {
        snapshot.record().into_iter().flat_map(|record| &record.holders).any(|entry| {
            // An exclusive holder's first renewal moves its entry off the ticket, so this one
            // hasn't renewed since it became the holder.
            let since = if entry.mode == Mode::Exclusive && entry.ticket.is_some() {
                Some(self.unmoved_since(now))
            } else {
                snapshot.unchanged_since(entry)
            };
            since.is_some_and(|since| now.since(since) >= entry.ttl)
        })
    }

    /// Handles a failed listing. A release that was waiting for it goes ahead without. Returns the
    /// id that was issued when the listing was requested.
    pub(in crate::machine) fn on_listing_failed(
        &mut self,
        error: &Error,
        cx: &Context<'_>,
    ) -> Option<OpId> {
        let request = self.in_flight.take();
        if let Some(wait) = &mut self.release_wait {
            wait.deadline = cx.now.boot;
        }

        let range = RETRYING.at_least(cx.env.store().round_trip);
        self.retry_at = Some(cx.after(range.pause(self.retries, cx.env.rng())));
        self.retries = self.retries.saturating_add(1);
        self.on_failure(error, cx.now.boot);
        request.map(|request| request.op)
    }

    /// Counts a failed listing or ticket creation.
    pub(in crate::machine) fn on_failure(&mut self, error: &Error, now: BootTime) {
        self.failures += 1;
        if self.failures >= MAX_FAILURES || !error.is_transient() {
            self.failures = 0;
            self.unusable_until = now.plus(UNUSABLE_FOR);
        }
    }

    /// Drops the listing, so that the next decision that needs one requests a new one.
    pub(in crate::machine) fn discard_listing(&mut self) {
        self.listed = None;
    }

    /// Called when the acquisitions read the record again. The listing is then no longer current:
    /// holders may since have deleted their tickets, and only a new listing can show that.
    pub(in crate::machine) fn on_poll(&mut self) {
        if let Some(listed) = &mut self.listed {
            listed.is_current = false;
        }
    }

    /// Tracks the queue's progress from a new snapshot.
    pub(in crate::machine) fn on_snapshot(&mut self, snapshot: &Snapshot, now: BootTime) {
        // Each admission uses a token, so the queue hasn't moved unless the counter has.
        let token = snapshot.record().map_or(FencingToken::ZERO, |record| record.token);
        if self.progress.is_some_and(|(seen, _)| seen == token) {
            return;
        }
        self.progress = Some((token, now));
        if let (Some(listed), Some(record)) = (&mut self.listed, snapshot.record()) {
            listed.listing.compare_with(record);
        }
    }

    /// Records that the ticket `id` has ended, so that we neither wait behind it nor admit it.
    pub(in crate::machine) fn on_ticket_ended(&mut self, id: HolderId) {
        self.ended.insert(id);
        self.forget_listed(id);
    }

    /// Removes the ticket `id` from the latest listing.
    fn forget_listed(&mut self, id: HolderId) {
        if let Some(listed) = &mut self.listed {
            listed.listing.forget(id);
        }
    }

    /// Frees memory once this process neither holds the lock nor waits for it.
    pub(in crate::machine) fn on_idle(&mut self) {
        self.listed = None;
        self.ended.clear();
        self.suspected.clear();
        self.dead = Vec::new();
        self.release_wait = None;
    }
}

// Admitting waiters, and removing dead ones.
impl Queue {
    /// Returns whether a release has to wait for a listing. If so, requests one and sets the timer.
    pub(in crate::machine) fn poll_release_waits(
        &mut self,
        snapshot: &Snapshot,
        timeout: Duration,
        outbox: &mut Outbox,
        cx: &mut Context<'_>,
    ) -> bool {
        let wait = *self.release_wait.get_or_insert_with(|| ReleaseWait {
            began: outbox.next_op(),
            deadline: cx.after(timeout.min(MAX_RELEASE_DELAY)),
        });

        // Any recent listing that shows a waiter will do, since later arrivals can only be behind
        // that waiter. To conclude that the queue is empty, we need a listing newer than the
        // release.
        let now = cx.now.boot;
        let knows_next = self
            .recent_listing(OpId::default(), now)
            .is_some_and(|listing| !listing.waiting().is_empty());
        let is_up_to_date = self.recent_listing(wait.began, now).is_some();
        if knows_next || is_up_to_date || cx.poll_deadline(wait.deadline) {
            return false;
        }
        self.list(snapshot, timeout.min(USUAL_REQUEST), outbox, cx);
        true
    }

    /// Called when no release is waiting for a listing any more.
    pub(in crate::machine) fn end_release_wait(&mut self) {
        self.release_wait = None;
    }

    /// Advances `queue_from` in `record`, which is about to be written, so that later listings skip
    /// old tickets.
    pub(in crate::machine) fn move_start(
        &self,
        record: &mut Record,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) {
        // If the store answers reads but not the listing, the listing may never get through the
        // delete markers of old tickets. In that case, skip everything before the waiter in
        // `wanted_since`. Skipped waiters take new tickets and lose their order, so wait for
        // `USUAL_REQUEST` first, even if a short TTL makes the listing overdue sooner.
        let is_stuck =
            self.in_flight.is_some_and(|it| snapshot.last_seen().since(it.sent) >= USUAL_REQUEST);
        let first = match self.recent_listing(OpId::default(), cx.now.boot) {
            Some(listing) => listing.all().map(|listed| listed.ticket.since).min(),
            None if is_stuck => {
                let since = snapshot.record().and_then(|record| record.wanted_since);
                since.or(Some(WallTime::from_micros(i64::MAX)))
            }
            None => None,
        };

        // Use only the store's clock, since ours could be a year ahead.
        let now = snapshot.store_time().map(|time| time.at_least).or(snapshot.last_modified());
        if let (Some(first), Some(now)) = (first, now) {
            move_start(record, first, now);
        }
    }

    /// Admits the waiters whose turn has come into `record`, which is about to be written. Admits
    /// none without a recent listing. See [`admit_waiters`] for `unlisted`.
    pub(in crate::machine) fn admit(
        &mut self,
        record: &mut Record,
        unlisted: Option<WallTime>,
        cx: &Context<'_>,
    ) {
        // This write consumes what the last listing showed. If the flag stayed set and listings
        // kept failing, every later write would wait for one.
        self.has_seen_waiters = false;
        let Some(listing) = self.recent_listing(OpId::default(), cx.now.boot) else { return };
        admit_waiters(record, listing, unlisted, cx.now.wall);
        // A priority ticket doesn't set `wanted_since`, so only `has_seen_waiters` makes our next
        // acquisition look for it.
        let is_paused = listing.waiting().first().is_some_and(|first| first.ticket.has_priority());

        // Only processes that write the record remove expired tickets, or all waiters would try to
        // remove the same ones. Start with the newest, because on some stores old tickets have to
        // be left in place.
        let mut expired: Vec<_> = listing.all().filter(|it| it.looks_dead(record)).collect();
        expired.sort_by_key(|listed| listed.age);
        let expired: Vec<_> =
            expired.into_iter().take(MAX_REMOVALS).map(|listed| listed.ticket.clone()).collect();
        for ticket in expired {
            self.suspected.insert(ticket.id);
            self.forget_listed(ticket.id);
            self.plan_removal(ticket);
        }
        self.has_seen_waiters = is_paused;
    }

    /// Records that the owner of `ticket` has died, and schedules the ticket for removal.
    pub(in crate::machine) fn on_dead_ticket(&mut self, ticket: Ticket) {
        self.on_ticket_ended(ticket.id);
        self.plan_removal(ticket);
    }

    /// Queues `ticket` for [`Self::remove_dead`]. A suspicion is enough, because the driver reads
    /// the ticket first and leaves it alone if it is alive.
    fn plan_removal(&mut self, ticket: Ticket) {
        if !self.dead.contains(&ticket) {
            self.dead.push(ticket);
        }
    }

    /// Asks the driver to remove the dead tickets that have no entry under them in the snapshot.
    ///
    /// A ticket with an entry has to stay for now. Otherwise the process that removes the entry
    /// couldn't tell that its holder crashed, and would record an orderly end.
    pub(in crate::machine) fn remove_dead(
        &mut self,
        snapshot: &Snapshot,
        timeout: Duration,
        outbox: &mut Outbox,
    ) {
        if self.dead.is_empty() || snapshot.is_unknown() {
            return;
        }
        let holders = snapshot.record().into_iter().flat_map(|record| &record.holders);
        let in_use: BTreeSet<_> = holders.filter_map(|entry| entry.ticket_id()).collect();
        let unused: Vec<_> =
            self.dead.extract_if(.., |ticket| !in_use.contains(&ticket.id)).collect();
        if !unused.is_empty() {
            outbox.push_background_action(Action::RemoveTickets(unused, timeout));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::machine::testing::{START, TTL, TestEnv, found, later, token, unavailable};
    use crate::protocol::testing::{admitted, listed, without_first_holder, writer};
    use crate::record::Kind;
    use crate::types::error::ErrorKind;

    fn free() -> Record {
        Record::free(Kind::Lock, 1, token(0))
    }

    fn snapshot_of(record: Record) -> Snapshot {
        let mut snapshot = Snapshot::default().after_read(found(record, 1));
        snapshot.set_position(OpId::FIRST, OpId::FIRST);
        snapshot
    }

    /// Completes a listing at `START` that shows `tickets`.
    fn list(queue: &mut Queue, tickets: &[Ticket], outbox: &mut Outbox) {
        let snapshot = snapshot_of(free());
        queue.list(&snapshot, TTL, outbox, &mut Context::new(START, &mut TestEnv::new()));
        assert_matches!(outbox.pop_background_action(), Some(Action::ListTickets { .. }));
        queue.on_listed(listed(tickets), &snapshot, START.boot);
    }

    fn release_waits(queue: &mut Queue, outbox: &mut Outbox, after: Duration) -> bool {
        let mut env = TestEnv::new();
        let mut cx = Context::new(later(after), &mut env);
        queue.poll_release_waits(&snapshot_of(free()), TTL, outbox, &mut cx)
    }

    #[test]
    fn old_listing_admits_nobody() {
        let mut queue = Queue::default();
        list(&mut queue, &[writer(1)], &mut Outbox::default());

        for (age, holders) in [(LISTING_LIFETIME / 2, 1), (LISTING_LIFETIME, 0)] {
            let mut record = free();
            queue.admit(&mut record, None, &Context::new(later(age), &mut TestEnv::new()));
            assert_eq!(record.holders.len(), holders);
        }
    }

    #[test]
    fn priority_ticket_without_an_age_does_not_delay_a_takeover() {
        let snapshot = snapshot_of(admitted(&free(), &[writer(2)]));
        for (silence, waiting) in [(writer(2).ttl / 2, 1), (writer(2).ttl, 0)] {
            let (mut queue, mut env, now) = (Queue::default(), TestEnv::new(), later(silence));
            queue.on_snapshot(&snapshot, START.boot);
            queue.list(&snapshot, TTL, &mut Outbox::default(), &mut Context::new(now, &mut env));

            let ticket = Ticket::with_priority(START.wall, writer(1).id, TTL);
            queue.on_listed(vec![ListedTicket { ticket, age: None }], &snapshot, now.boot);

            assert_eq!(queue.listing().unwrap().waiting().len(), waiting);
        }
    }

    #[test]
    fn ended_ticket_is_left_out_for_as_long_as_listings_show_it() {
        let mut queue = Queue::default();
        let mut outbox = Outbox::default();
        queue.on_ticket_ended(writer(1).id);

        list(&mut queue, &[writer(1), writer(2)], &mut outbox);
        assert_eq!(queue.listing().unwrap().waiting(), listed(&[writer(2)]));

        list(&mut queue, &[writer(2)], &mut outbox);
        assert!(queue.ended.is_empty());
    }

    #[test]
    fn ticket_that_only_looked_expired_waits_again_once_it_is_renewed() {
        let mut queue = Queue::default();
        let mut outbox = Outbox::default();
        let snapshot = snapshot_of(free());
        // Returns how many tickets a write admits, and whether it triggers a removal of dead ones.
        let mut write_after_listing = |age| {
            queue.list(&snapshot, TTL, &mut outbox, &mut Context::new(START, &mut TestEnv::new()));
            outbox.pop_background_action().expect("lists");
            let ticket = ListedTicket { ticket: writer(1), age: Some(age) };
            queue.on_listed(vec![ticket], &snapshot, START.boot);

            let mut record = free();
            queue.admit(&mut record, None, &Context::new(START, &mut TestEnv::new()));
            queue.remove_dead(&snapshot, TTL, &mut outbox);
            (record.holders.len(), outbox.pop_background_action().is_some())
        };

        let expired = writer(1).ttl * 2;
        assert_eq!(write_after_listing(expired), (0, true));
        assert_eq!(write_after_listing(expired), (0, false), "one attempt to remove it is enough");
        assert_eq!(write_after_listing(Duration::ZERO), (1, false));
    }

    #[test]
    fn release_trusts_an_earlier_listing_only_if_that_shows_a_waiter() {
        for (tickets, waits) in [(vec![writer(1)], false), (vec![], true)] {
            let mut queue = Queue::default();
            let mut outbox = Outbox::default();
            list(&mut queue, &tickets, &mut outbox);
            assert_eq!(release_waits(&mut queue, &mut outbox, Duration::ZERO), waits);
        }
    }

    #[test]
    fn release_does_not_wait_for_a_listing_that_hangs_or_fails() {
        let mut queue = Queue::default();
        let mut outbox = Outbox::default();
        assert!(release_waits(&mut queue, &mut outbox, Duration::ZERO));
        assert!(!release_waits(&mut queue, &mut outbox, MAX_RELEASE_DELAY));

        queue.on_listing_failed(&unavailable(), &Context::new(START, &mut TestEnv::new()));
        assert!(!release_waits(&mut queue, &mut outbox, Duration::ZERO));
    }

    #[test]
    fn queue_is_unusable_for_a_while_after_several_failures_or_one_refusal() {
        let mut queue = Queue::default();
        for _ in 0..MAX_FAILURES {
            assert!(queue.is_usable(START.boot));
            queue.on_failure(&unavailable(), START.boot);
        }
        assert!(!queue.is_usable(START.boot));

        let now = START.boot.plus(UNUSABLE_FOR);
        assert!(queue.is_usable(now));
        queue.on_failure(&Error::new(ErrorKind::PermissionDenied, "denied"), now);
        assert!(!queue.is_usable(now));
    }

    #[test]
    fn retries_of_a_listing_pause_and_share_one_patience() {
        let mut queue = Queue::default();
        let mut outbox = Outbox::default();
        let mut env = TestEnv::with_longest_delays();
        let timeout = Duration::from_secs(5);
        // Returns whether a listing is sent, and whether it is overdue. Every listing fails.
        let mut ask_at = |millis| {
            let mut cx = Context::new(later(Duration::from_millis(millis)), &mut env);
            queue.list(&snapshot_of(free()), timeout, &mut outbox, &mut cx);
            let is_sent = outbox.pop_background_action().is_some();
            if is_sent {
                queue.on_listing_failed(&unavailable(), &cx);
            }
            (is_sent, queue.poll_is_overdue(&mut cx))
        };

        assert_eq!(ask_at(0), (true, false));
        assert_eq!(ask_at(10), (false, false));
        assert_eq!(ask_at(3000), (true, false));
        assert_eq!(ask_at(5000), (true, true));
        assert_eq!(ask_at(5100), (false, true));
        assert_eq!(ask_at(60_000), (true, false), "old failures do not count");
    }

    #[test]
    fn dead_ticket_stays_until_its_entry_has_left_the_record() {
        let mut queue = Queue::default();
        let mut outbox = Outbox::default();
        let held = admitted(&free(), &[writer(1)]);
        queue.on_dead_ticket(writer(1));

        queue.remove_dead(&snapshot_of(held.clone()), TTL, &mut outbox);
        assert!(outbox.pop_background_action().is_none());

        queue.remove_dead(&snapshot_of(without_first_holder(&held)), TTL, &mut outbox);
        let action = outbox.pop_background_action();
        assert_matches!(action, Some(Action::RemoveTickets(dead, _)) if dead == [writer(1)]);
    }
}

//! The state of one acquisition while another process holds the lock. Nothing here affects who may
//! hold the lock, only the order and delay of waiters.
//!
//! A fair lock, a reader, a writer or a permit takes a *ticket* (a place in the queue) as soon as
//! another process blocks it. A plain lock starts by just polling, which is cheaper while it is the
//! only waiter. It takes a ticket after half its TTL, or at the first sign of other waiters:
//!
//! - the record shows a queue,
//! - one of its writes fails, or
//! - the lock passes to a different holder.
//!
//! A ticket is dated from the start of the acquisition, so a waiter doesn't lose its place by
//! taking one late.

use std::time::Duration;

use crate::machine::context::Context;
use crate::machine::io::{AcquireRequest, Role, Wait};
use crate::machine::queueing::poll::WaitEstimate;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::queue::ListedTicket;
use crate::record::Ticket;
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// A wait counts as long after the TTL divided by this. A waiter without a ticket also tries to set
/// `wanted_since` at most once in that time.
const LONG_WAIT_DIVISOR: u32 = 2;

/// How long a newcomer that can't list the queue leaves a free lock for a waiter that has set
/// `wanted_since`. This is the longest usual interval between that waiter's polls.
const UNSEEN_WAITER_YIELD_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Waiter {
    /// Whether the waiter has decided to wait for its turn in the queue.
    has_joined: bool,
    ticket: Option<Ticket>,
    /// Whether the last decision was to wait for a listing, or for the ticket to be created.
    awaits_queue: bool,
    /// The estimated wait as of the last decision. `None` without a ticket.
    estimate: Option<WaitEstimate>,
    /// Whether the waiter has already listed the queue in preparation for its own release.
    has_listed_ahead: bool,
    /// When we last checked that the waiters and holders ahead of us are alive.
    watched_at: Option<BootTime>,
    /// When the earliest of their tickets expires, unless it was renewed after that check.
    watched_until: Option<BootTime>,
    /// When a priority ticket first kept us from a lock that had capacity.
    paused_since: Option<BootTime>,
    /// The tickets that were ahead of us when our final attempt first saw the queue.
    first_ahead: Option<Box<[HolderId]>>,
    /// The most recent holder that we have seen in another process.
    remote_holder: Option<HolderId>,
    /// The start of the wait, as written in our latest ticket or `wanted_since`.
    since: Option<WallTime>,
    /// When we last tried to set `wanted_since` in the record.
    wanted_since_tried_at: Option<BootTime>,
}

// Joining the queue.
impl Waiter {
    /// Whether the waiter is waiting for its turn in the queue, not just for the lock to be free.
    pub(in crate::machine) fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Joins the queue if `request` is allowed to. Returns `true` if it has newly joined.
    ///
    /// A quorum member can't join, because the process that admitted it would choose its token. Nor
    /// can a caller that doesn't wait, since it would only have to delete its ticket again.
    pub(in crate::machine) fn join(&mut self, request: &AcquireRequest) -> bool {
        let may_join = request.is_for_queue()
            && request.config.may_queue
            && request.role == Role::Single
            && request.wait != Wait::Try;
        let is_new = may_join && !self.has_joined;
        self.has_joined |= may_join;
        is_new
    }

    /// Goes back to polling. Called when the queue is unusable.
    pub(in crate::machine) fn leave(&mut self) {
        debug_assert!(self.ticket.is_none(), "a ticket could still be admitted");
        self.has_joined = false;
    }

    /// Records the current holder in another process, if any. Returns whether that holder has
    /// changed during our wait, which means that polling is losing to other waiters.
    pub(in crate::machine) fn on_holder_seen(&mut self, holder: Option<HolderId>) -> bool {
        // No other process holds the lock. Keep the last holder, so that the next counts as a
        // change.
        let Some(holder) = holder else { return false };
        self.remote_holder.replace(holder).is_some_and(|before| before != holder)
    }

    /// Whether the last response arrived at least half a TTL after the acquisition started.
    ///
    /// We measure up to that response rather than up to now, so the result only changes right after
    /// a poll. That is the only time at which a write has a chance on a busy record.
    pub(in crate::machine) fn has_waited_long(
        request: &AcquireRequest,
        snapshot: &Snapshot,
    ) -> bool {
        snapshot.last_seen().since(request.since.boot) >= request.config.ttl / LONG_WAIT_DIVISOR
    }
}

// The waiter's ticket.
impl Waiter {
    /// Returns the waiter's ticket, which is set as soon as its creation is requested.
    pub(in crate::machine) fn ticket(&self) -> Option<&Ticket> {
        self.ticket.as_ref()
    }

    pub(in crate::machine) fn set_ticket(&mut self, ticket: Option<Ticket>) {
        if let Some(ticket) = &ticket {
            self.since = Some(ticket.since);
        }
        self.ticket = ticket;
    }

    /// Returns the timestamp for the waiter's next ticket or `wanted_since`.
    ///
    /// An earlier timestamp is reused, because each response corrects a skewed clock slightly
    /// differently. Otherwise the waiter would mistake its own `wanted_since` for another waiter's,
    /// and leave it in the record.
    pub(in crate::machine) fn next_since(
        &self,
        request: &AcquireRequest,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> WallTime {
        match self.since {
            Some(since) => clamp_to_queue_start(since, snapshot),
            None => ticket_time(request.since.wall, snapshot, cx),
        }
    }

    /// Whether the waiter is blocked on a listing or on the creation of its ticket. If so, a
    /// failure of that request counts as the waiter's own.
    pub(in crate::machine) fn awaits_queue(&self) -> bool {
        self.awaits_queue
    }

    pub(in crate::machine) fn set_awaits_queue(&mut self, awaits: bool) {
        self.awaits_queue = awaits;
    }

    pub(in crate::machine) fn estimate(&self) -> Option<WaitEstimate> {
        self.estimate
    }

    pub(in crate::machine) fn set_estimate(&mut self, estimate: WaitEstimate) {
        self.estimate = Some(estimate);
    }

    /// Returns `true` on the first call only, so that the waiter lists once ahead of its release.
    pub(in crate::machine) fn begin_listing_ahead(&mut self) -> bool {
        !std::mem::replace(&mut self.has_listed_ahead, true)
    }

    /// Whether, as of the last poll, `stalled_after` has passed since the queue last moved and
    /// since we last checked on those ahead of us.
    pub(in crate::machine) fn has_queue_stalled(
        &self,
        unmoved_since: BootTime,
        stalled_after: Duration,
        snapshot: &Snapshot,
    ) -> bool {
        let since = unmoved_since.max(self.watched_at.unwrap_or_default());
        snapshot.last_seen().since(since) >= stalled_after
    }

    /// Returns whether we have never checked on those ahead of us, or not within `interval`. If the
    /// check isn't due yet, sets the timer.
    ///
    /// There must also be a poll between two checks. Otherwise, if each check took longer than
    /// `interval`, the waiter would do nothing else and never notice its turn.
    pub(in crate::machine) fn poll_watch_is_older(
        &self,
        interval: Duration,
        snapshot: &Snapshot,
        cx: &mut Context<'_>,
    ) -> bool {
        let is_due =
            |at: BootTime| cx.poll_deadline(at.plus(interval)) && snapshot.last_seen() > at;
        self.watched_at.is_none_or(is_due)
    }

    /// Returns whether a lease that we checked after `since` may now have expired. If not, sets the
    /// timer. Waiting for the next regular check would add many seconds to each takeover.
    pub(in crate::machine) fn poll_watched_expiry(
        &self,
        since: BootTime,
        cx: &mut Context<'_>,
    ) -> bool {
        self.has_watched_since(since) && self.watched_until.is_some_and(|at| cx.poll_deadline(at))
    }

    pub(in crate::machine) fn has_watched_since(&self, time: BootTime) -> bool {
        self.watched_at >= Some(time)
    }

    pub(in crate::machine) fn on_watch_begun(&mut self, now: BootTime) {
        self.watched_at = Some(now);
        self.watched_until = None;
    }

    /// Records that a watched ticket expires at `until` unless it is renewed.
    pub(in crate::machine) fn on_watched(&mut self, until: BootTime) {
        self.watched_until = Some(until);
    }

    /// Called when a priority ticket blocks the waiter. Returns when that first happened.
    pub(in crate::machine) fn on_paused(&mut self, now: BootTime) -> BootTime {
        *self.paused_since.get_or_insert(now)
    }

    /// Called with the tickets `ahead` during the final attempt. Returns those from the first call.
    pub(in crate::machine) fn on_tickets_ahead(&mut self, ahead: &[ListedTicket]) -> &[HolderId] {
        self.first_ahead.get_or_insert_with(|| ahead.iter().map(|it| it.ticket.id).collect())
    }
}

// The record's `wanted_since` field, which announces that there is a waiter.
impl Waiter {
    /// Whether the waiter may try to set `wanted_since` now.
    ///
    /// The first waiter in the queue may try once per poll, because holders don't list the queue
    /// unless the field is set. For a waiter without a ticket, the field is only a courtesy to the
    /// holder, and is worth at most one write per half TTL of waiting.
    pub(in crate::machine) fn may_set_wanted_since(
        &self,
        request: &AcquireRequest,
        snapshot: &Snapshot,
        polled_at: BootTime,
    ) -> bool {
        if self.ticket.is_some() {
            return self.wanted_since_tried_at.is_none_or(|at| at < polled_at);
        }
        let since = self.wanted_since_tried_at.unwrap_or(request.since.boot);
        snapshot.last_seen().since(since) >= request.config.ttl / LONG_WAIT_DIVISOR
    }

    /// Records an attempt to write `since` as `wanted_since`, whether or not it will succeed.
    pub(in crate::machine) fn on_setting_wanted_since(&mut self, since: WallTime, now: BootTime) {
        self.since = Some(since);
        self.wanted_since_tried_at = Some(now);
    }

    /// Restores the [`wanted_since`](Self::wanted_since) that the acquisition had before it was
    /// restarted under a new id.
    pub(in crate::machine) fn inherit_wanted_since(&mut self, since: Option<WallTime>) {
        self.since = since;
    }

    /// Returns until when a newcomer that can't use the queue should leave a free lock for the
    /// waiter that set `wanted_since`.
    ///
    /// Otherwise, if no process has list permission, one that reacquires right after each release
    /// would keep the lock forever (hazard H29).
    pub(in crate::machine) fn yield_to_waiter_until(
        &self,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> Option<BootTime> {
        let record = snapshot.record()?;
        // If we have been waiting too, the value may be our own, and two waiters must not yield to
        // each other.
        let is_newcomer = self.remote_holder.is_none() && self.wanted_since_tried_at.is_none();
        if !is_newcomer || record.wanted_since.is_none() || !record.holders.is_empty() {
            return None;
        }

        // Measure from the release, so that a dead waiter doesn't delay much later arrivals.
        let first_seen = cx.now.wall.minus(cx.now.boot.since(snapshot.first_seen()));
        let free_for = first_seen.since(record.history.last()?.to);
        Some(snapshot.first_seen().plus(UNSEEN_WAITER_YIELD_TIME.saturating_sub(free_for)))
    }

    /// Returns the value that the record's `wanted_since` has when it refers to this waiter.
    /// Another process may have written it on behalf of our ticket.
    pub(in crate::machine) fn wanted_since(&self) -> Option<WallTime> {
        self.since
    }
}

/// Returns the timestamp for a ticket whose wait began at `since` by our wall clock.
pub(super) fn ticket_time(since: WallTime, snapshot: &Snapshot, cx: &Context<'_>) -> WallTime {
    clamp_to_queue_start(corrected_for_skew(since, snapshot, cx), snapshot)
}

/// Raises `since` to the record's `queue_from`, because listings don't show earlier tickets.
fn clamp_to_queue_start(since: WallTime, snapshot: &Snapshot) -> WallTime {
    let start = snapshot.record().and_then(|record| record.queue_from);
    start.map_or(since, |start| since.max(start))
}

/// Corrects `since` for our clock's skew, if the store's time reveals any. Otherwise a host whose
/// clock is an hour fast would wait behind an hour of later arrivals.
fn corrected_for_skew(since: WallTime, snapshot: &Snapshot, cx: &Context<'_>) -> WallTime {
    let Some(store) = snapshot.store_time() else { return since };

    let our_time = cx.now.wall.minus(cx.now.boot.since(store.at));
    let margin = cx.env.store().margin;
    let behind = store.at_least.since(our_time);
    // `at_most` assumes the worst case, in which the store's date lags by `margin`. Correcting
    // towards it would put us behind waiters that arrive in the next few seconds.
    let ahead = our_time.since(store.at_most.minus(margin));
    if behind > margin {
        since.plus(behind)
    } else if ahead > margin {
        since.minus(ahead)
    } else {
        since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Environment;
    use crate::machine::testing::{START, TTL, TestEnv, absent, id, later, request};
    use crate::protocol::testing::writer;
    use crate::record::Kind;
    use crate::storage::{Read, StoreTimeBounds};

    /// Returns the snapshot from a poll whose response arrived `time` after `START`.
    fn polled_after(time: Duration) -> Snapshot {
        Snapshot::default().after_read(Read { received: later(time).boot, ..absent() })
    }

    #[test]
    fn only_a_waiting_caller_of_a_single_lock_joins_the_queue() {
        let waiting = || request(1, Wait::Forever);
        let mut waiter = Waiter::default();
        assert!(!waiter.join(&request(1, Wait::Try)));
        assert!(!waiter.join(&AcquireRequest { kind: Kind::Once, ..waiting() }));
        assert!(!waiter.join(&AcquireRequest { role: Role::PreVote, ..waiting() }));
        assert!(!waiter.has_joined());

        assert!(waiter.join(&waiting()));
        assert!(!waiter.join(&waiting()), "that is not new");
    }

    #[test]
    fn change_of_the_holder_is_noticed_across_a_free_lock() {
        let mut waiter = Waiter::default();
        let seen = [Some(id(1)), Some(id(1)), None, Some(id(2))];
        assert_eq!(seen.map(|holder| waiter.on_holder_seen(holder)), [false, false, false, true]);
    }

    #[test]
    fn wanted_since_is_tried_after_half_a_ttl_without_a_ticket_and_once_for_each_poll_with_one() {
        let request = request(1, Wait::Forever);
        let may_set = |waiter: &Waiter, time| {
            waiter.may_set_wanted_since(&request, &polled_after(time), later(time).boot)
        };
        let mut waiter = Waiter::default();
        assert!(!may_set(&waiter, TTL / 3));
        assert!(may_set(&waiter, TTL / 2));

        waiter.set_ticket(Some(writer(1)));
        assert!(may_set(&waiter, Duration::ZERO));
        waiter.on_setting_wanted_since(START.wall, START.boot);
        assert!(!may_set(&waiter, Duration::ZERO));
        assert!(may_set(&waiter, Duration::from_millis(5)));
    }

    #[test]
    fn ticket_gets_the_time_of_an_earlier_wanted_since() {
        let since = START.wall.plus(TTL);
        let mut waiter = Waiter::default();
        waiter.on_setting_wanted_since(since, START.boot);

        let mut env = TestEnv::new();
        let cx = Context::new(later(TTL), &mut env);
        assert_eq!(waiter.next_since(&request(1, Wait::Forever), &polled_after(TTL), &cx), since);
    }

    #[test]
    fn place_in_the_queue_is_corrected_if_our_clock_is_wrong() {
        let hour = Duration::from_hours(1);
        for at_store in [START.wall, START.wall.plus(hour), START.wall.minus(hour)] {
            let mut snapshot = polled_after(Duration::ZERO);
            let mut env = TestEnv::new();
            let at_most = at_store.plus(env.store().margin);
            let time =
                StoreTimeBounds { at_least: at_store, at_most, at: START.boot, is_confirmed: true };
            snapshot.on_store_time(Some(time));

            let cx = Context::new(later(TTL), &mut env);
            assert_eq!(ticket_time(START.wall, &snapshot, &cx), at_store);
        }
    }
}

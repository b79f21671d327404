//! How acquisitions wait for a lock that another process holds: polls, tickets, ticket objects and
//! hints.
//!
//! Nothing in this folder can give a lock two holders. Only a compare-and-swap of the record
//! changes its holders, and the protocol decides that without asking this folder. A mistake here
//! makes the order of waiters unfair, their wait longer, or their requests more.
//!
//! [`Waiter`] is the state of one acquisition, and its file explains the ways to wait. [`Queueing`]
//! is what the waiters for one record share, including the schedule by which they poll together.

mod contention;
mod listing;
mod poll;
mod waiter;

use crate::lease::options::PollPolicy;
use crate::machine::context::Context;
use crate::machine::io::{AcquireRequest, Action};
use crate::machine::outbox::Outbox;
use crate::machine::queueing::contention::Contention;
pub(super) use crate::machine::queueing::listing::Listing;
use crate::machine::queueing::poll::{PollSchedule, ReleaseEstimate};
pub(super) use crate::machine::queueing::waiter::Waiter;
use crate::machine::queueing::waiter::host_yield_time;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::SeenIds;
use crate::record::{Kind, Mode, Record, Ticket};
use crate::types::holder::{HolderId, Owner};
use crate::types::time::BootTime;

#[derive(Clone, Debug, Default)]
pub(super) struct Queueing {
    contention: Contention,
    /// The ids that have been in the record while we queued. A ticket object with such an id has
    /// had its turn, and copying it into the record would bring it back from the dead (hazard H46).
    seen_ids: SeenIds,
    /// Set while somebody polls.
    polls: Option<Box<PollSchedule>>,
}

/// The local waiters as a whole, as far as it matters for their common polls.
pub(super) struct Pollers<'a> {
    /// The policy of the most impatient one.
    pub(super) policy: PollPolicy,
    /// The owner of the one that is furthest ahead.
    pub(super) owner: &'a Owner,
    /// How many tickets are ahead of that one. `None` if it has no ticket.
    pub(super) ahead: Option<usize>,
    /// Whether another process of this host is ahead of all of them, and polls for the host.
    pub(super) are_behind_on_host: bool,
}

impl Queueing {
    /// Forgets all that belonged to the waiters, when none is left. The signs of contention stay,
    /// because they are meant for the next acquisition.
    pub(super) fn reset(&mut self) {
        self.seen_ids = SeenIds::default();
        self.polls = None;
    }

    /// Whether other processes have lately shown that they want this lock. We then spend requests
    /// on tickets and listings, which a quiet lock does without.
    pub(super) fn is_contended(&self, now: BootTime) -> bool {
        self.contention.is_recent(now)
    }

    /// Makes the lock count as contended for a while from `now`.
    pub(super) fn on_contention(&mut self, now: BootTime) {
        self.contention.on_sign(now);
    }

    /// The waiter has found the lock busy, and may now choose to take a ticket. Returns whether it
    /// has to decide again at once, so as to write that ticket. It shares the signs of contention
    /// with all other waiters. See [`Waiter::on_busy`].
    pub(super) fn on_busy(
        &mut self,
        waiter: &mut Waiter,
        request: &AcquireRequest,
        snapshot: &Snapshot,
        remote_holder: Option<HolderId>,
        now: BootTime,
    ) -> bool {
        waiter.on_busy(request, snapshot, remote_holder, &mut self.contention, now)
    }

    /// Another process has beaten the waiter's write. From the second time on it may choose to take
    /// a ticket, and the lock then counts as contended for later acquisitions too. See
    /// [`Waiter::on_race_lost`].
    pub(super) fn on_race_lost(
        &mut self,
        waiter: &mut Waiter,
        request: &AcquireRequest,
        now: BootTime,
    ) {
        waiter.on_race_lost(request, &mut self.contention, now);
    }

    /// Remembers the ids in a record that we have seen while queueing. Only plain locks have ticket
    /// objects, so the ids in other records do not matter.
    pub(super) fn observe(&mut self, record: &Record) {
        if record.kind == Kind::Lock {
            self.seen_ids.observe(record);
        }
    }

    /// Publishes the ticket of `request` as an object, for a holder to copy into `record`.
    pub(super) fn publish_ticket_object(
        &mut self,
        waiter: &mut Waiter,
        request: &AcquireRequest,
        session: HolderId,
        record: &Record,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        let config = &request.config;
        let owner = config.owner.clone();
        let mut ticket =
            Ticket::new(request.id, session, Mode::Exclusive, 1, config.ttl, cx.now.wall, owner);
        // This dates the ticket in tokens. A holder can then tell that an object is older than all
        // the history it knows, and may have had its turn long ago (hazard H46).
        ticket.earliest_token = Some(record.token.next());

        waiter.on_ticket_object_published();
        self.seen_ids.observe(record);
        outbox.push_background_action(Action::CreateTicket(ticket.into(), config.request_timeout));
    }

    /// Lists the ticket objects if the turn of `request` in the queue of `record` is near. Its
    /// release will copy them into the record. Listing any sooner would miss newer waiters, and
    /// listing only during the hold could delay the release.
    pub(super) fn list_if_next(
        &self,
        waiter: &mut Waiter,
        request: &AcquireRequest,
        record: &Record,
        outbox: &mut Outbox,
        cx: &Context<'_>,
    ) {
        if waiter.should_list(request, record, cx) {
            self.list(waiter, request, record, outbox);
        }
    }

    /// Lists the ticket objects for an acquisition that takes a free lock with `record`, if there
    /// may be any. Nobody else would, since only holders copy them.
    pub(super) fn list_if_contended(
        &mut self,
        waiter: &mut Waiter,
        request: &AcquireRequest,
        record: &Record,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
        now: BootTime,
    ) {
        let may_have_waiters = self.contention.on_acquire(snapshot.is_written_by_us(), now);
        // A listing costs a request, so it takes recent contention, or a run of acquisitions that
        // never read the record. Only plain locks have ticket objects.
        if may_have_waiters && record.kind == Kind::Lock {
            self.list(waiter, request, record, outbox);
        }
    }

    /// Has the driver list the ticket objects in the background, for the release that will end the
    /// hold of `request`. The listing leaves out the ids that we have seen in the record, now or
    /// earlier: they are queued already or have had their turn, and must not be copied in again.
    fn list(
        &self,
        waiter: &mut Waiter,
        request: &AcquireRequest,
        record: &Record,
        outbox: &mut Outbox,
    ) {
        let mut seen_ids = self.seen_ids.clone();
        seen_ids.observe(record);

        waiter.on_listing_sent();
        let timeout = request.config.request_timeout;
        outbox.push_background_action(Action::ListTickets(request.id, seen_ids, timeout));
    }

    /// Lets the next waiter begin with a fresh schedule, after one of ours has got the lock.
    pub(super) fn on_granted(&mut self) {
        self.polls = None;
    }

    /// Returns whether it is time to poll `record`, and then counts that poll. Otherwise it sets
    /// the timer for the next one.
    pub(super) fn poll_next_read(
        &mut self,
        pollers: &Pollers<'_>,
        record: &Record,
        snapshot: &Snapshot,
        cx: &mut Context<'_>,
    ) -> bool {
        let now = cx.now.boot;
        // The most impatient waiter has come or gone. The old schedule would poll too seldom or too
        // often for those who are here now.
        if self.polls.as_ref().is_some_and(|polls| polls.policy() != pollers.policy) {
            self.polls = None;
        }
        let polls = self.polls.get_or_insert_with(|| PollSchedule::new(pollers.policy).into());

        // Without a holder, as when a ticket blocks a free lock, there is no release to aim at, and
        // the schedule goes on as it is.
        if let Some(holder) = record.holders.first() {
            let round_trip = cx.env.store().round_trip;
            let estimate =
                ReleaseEstimate::new(record, holder.id, pollers.ahead, pollers.owner, round_trip);
            polls.on_holder_seen(estimate, snapshot.unchanged_since(holder).unwrap_or(now), now);
        }

        let mut next = polls.next_poll(now, cx.env.rng());
        // The process ahead of us polls for the whole host. Our polls are then only a safeguard in
        // case it is frozen, and more of them would just multiply the requests.
        if pollers.are_behind_on_host {
            next = next.max(snapshot.last_seen().plus(host_yield_time(cx)));
        }

        let is_due = cx.poll_deadline(next);
        if is_due {
            polls.on_polled(now);
        }
        is_due
    }
}

/// The ids of dead waiters and holders that our write from `before` to `after` has removed.
///
/// They may have left ticket objects behind. Unless we delete those, a later holder would copy them
/// into the record, and the queue would wait for the dead once more. A holder without a session
/// either had no ticket, or gave up its object before it left the session.
pub(super) fn removed_ticket_owners(before: &Record, after: &Record) -> Vec<HolderId> {
    // Only plain locks have ticket objects, so any other deletion would be a wasted request.
    if before.kind != Kind::Lock {
        return Vec::new();
    }
    let holders = before.holders.iter().filter(|entry| entry.session.is_some());
    let ids = holders.map(|entry| entry.id).chain(before.waiters.iter().map(|ticket| ticket.id));
    ids.filter(|id| after.ticket(*id).is_none() && after.entry(*id).is_none()).collect()
}

//! Decides what one acquisition does next, given the snapshot.
//!
//! The rules of who may hold a lock are pure functions in [`crate::protocol`]. A [`Decider`]
//! collects their inputs, calls them, and turns their answer into the acquisition's [`Next`] step:
//! a mutation in the batch, a read, a query, a wait, or a reply.
//!
//! Two rules run through all of it:
//!
//! - A write may be tried on any snapshot, however old, because the compare-and-swap fails if the
//!   record has changed. A reply without a write needs a snapshot that was requested after the
//!   acquisition began. The exceptions are in a quorum: any snapshot proves that a token has been
//!   used, a pre-vote that finds the lock free is checked again by the vote, and a vote may be
//!   refused on the snapshot that its pre-vote has just used.
//! - No guard is made here. Even the acquisition that takes a free lock only adds a mutation. It is
//!   granted later, when its entry is in a record that the store has acknowledged.
//!
//! Whether the acquisition has *room* is decided here. Whether it is its *turn* is in [`turn`], and
//! what it does about the dead until then is in [`watch`].

mod turn;
mod watch;

use std::time::Duration;

use crate::machine::acquire::pending::PendingAcquire;
use crate::machine::acquire::ticket_cache::TicketCache;
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::context::Context;
use crate::machine::errors::{limit_mismatch, ticket_ended_while_opening, wrong_kind};
use crate::machine::handoff::HandoffQueues;
use crate::machine::in_flight::ReadMode;
use crate::machine::io::{AcquireRequest, Query, Reply, Role};
use crate::machine::leases::Leases;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::{OwnTickets, Queue};
use crate::machine::snapshot::{NOT_PROVEN_OLD, Snapshot};
use crate::protocol::admission::quorum::{is_vote, join};
use crate::protocol::expiry::ExpiryRule;
use crate::protocol::lock::{self, AcquireDecision, AcquireParams};
use crate::record::{Kind, OnceResult, Record};
use crate::types::error::Result;
use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// For how long we expect a lock that we have released to stay free, and write without reading
/// first. A wrong guess costs one refused write.
const SNAPSHOT_REUSE_WINDOW: Duration = Duration::from_secs(10);

/// An acquisition that is willing to wait this long can afford to check the store while it waits.
/// The check has two phases, of up to 15 s each.
const STORE_CHECK_TIME: Duration = Duration::from_secs(30);

/// What an acquisition needs next. The machine follows `Read`, `Query` and `Finish` only while the
/// batch is empty. Otherwise it writes the batch first, and lets the acquisition decide again on
/// the outcome, so that no reply rests on a change that the store may yet refuse.
pub(in crate::machine) enum Next {
    /// It has added a mutation to the batch.
    Batched,
    /// Nothing for now. A timer, or the outcome of a write, will make it decide again.
    Sleep,
    /// Others are ahead of it, so it has to poll. Unless they renew, they expire at this time.
    Blocked(BootTime),
    /// Its own state has changed, so it has to decide again at once.
    Retry,
    Read(ReadMode),
    /// It needs this answer, and is the operation with this id.
    Query(OpId, Query),
    /// It ends without a guard.
    Finish(Result<Reply>),
}

/// Whether an earlier acquisition of this process keeps its place in the queue, and has not been
/// served in this round. A process takes one ticket, and its other acquisitions wait behind that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::machine) enum Earlier {
    Nobody,
    /// It waits for a response, and may turn out to have room.
    Undecided,
    /// It waits for a holder or for another waiter.
    Blocked,
}

/// The other parts of the machine, which a decision may look at but not change.
pub(in crate::machine) struct View<'a> {
    /// The lock's name, for errors.
    pub(in crate::machine) name: &'a str,
    pub(in crate::machine) snapshot: &'a Snapshot,
    pub(in crate::machine) leases: &'a Leases,
    pub(in crate::machine) handoff: &'a HandoffQueues,
    /// Whether an entry of this process is about to leave the record.
    pub(in crate::machine) expects_release: bool,
}

/// Borrows all that one decision needs.
pub(super) struct Decider<'a> {
    pub(super) acquire: &'a mut PendingAcquire,
    /// Whether all acquisitions have been told to read again, and have not done so yet.
    pub(super) must_read: bool,
    pub(super) ticket_cache: &'a mut TicketCache,
    pub(super) queue: &'a mut Queue,
    pub(super) tickets: &'a mut OwnTickets,
    /// What the earlier acquisitions of this process have decided in this round.
    pub(super) earlier: Earlier,
    /// How many acquisitions of this process decide after this one.
    pub(super) later: usize,
    /// When the acquisitions last read the record.
    pub(super) polled_at: BootTime,
    /// The mutations of the acquisitions that have decided before this one.
    pub(super) batch: &'a mut WriteBatch,
    pub(super) outbox: &'a mut Outbox,
    pub(super) view: &'a View<'a>,
}

impl Decider<'_> {
    /// The next step of this acquisition. If that is a write, it has been added to the batch.
    pub(super) fn decide(&mut self, cx: &mut Context<'_>) -> Next {
        // While it is the turn of others, we sleep, or we would take the lock before them. But an
        // acquisition whose wait is over yields to nobody, since this is its last attempt.
        let is_last_attempt = self.acquire.poll_wait_is_over(cx);
        self.acquire.waiter_mut().0.set_awaits_queue(false);
        if !is_last_attempt && !cx.poll_deadline(self.silent_until()) {
            return Next::Sleep;
        }

        if self.would_overtake_a_release() {
            return Next::Sleep;
        }

        // If a write is going out anyway, joining it is free, and its outcome is as good as a read.
        if self.batch.is_empty() && !self.can_reuse_snapshot(cx) {
            return self.read();
        }

        let name = self.view.name;
        // A corrupt record may describe a live holder. The protocol would take it for an absent
        // one, and we would overwrite it (hazard H10).
        if let Err(error) = self.view.snapshot.readable(name) {
            return self.finish_if_fresh(Err(error));
        }

        if let Some(next) = self.wait_for_turn(is_last_attempt, cx) {
            return next;
        }

        let request = self.acquire.request();
        match self.ask_protocol(is_last_attempt, cx) {
            // Others have found our ticket and ended it while we were paused. They rely on that end
            // being final, so we must not take its record as we would take a free lock.
            AcquireDecision::Write { .. }
                if request.kind == Kind::Ticket && self.view.snapshot.record().is_some() =>
            {
                Next::Finish(Err(ticket_ended_while_opening(name)))
            }
            AcquireDecision::Write { record, takeover } => {
                self.take_lock(record, takeover, is_last_attempt, cx)
            }
            AcquireDecision::AlreadyHeld => self.activate_grant(cx),
            AcquireDecision::CheckTickets(tickets) => self.check_tickets(tickets, cx),
            // The name is in use as another primitive, or with other permits. Waiting will not cure
            // that.
            AcquireDecision::WrongKind(found) => {
                self.finish_if_fresh(Err(wrong_kind(name, request.kind, found)))
            }
            AcquireDecision::LimitMismatch(stored) => {
                self.finish_if_fresh(Err(limit_mismatch(name, request.access.limit, stored)))
            }

            // All decisions below mean that a holder or a result is in the way. If the store's
            // clock could prove that it has expired, we ask first. Otherwise a caller that does not
            // wait, such as a cron job, could never replace a holder that has crashed.
            _ if self.needs_store_time(cx) => self.query(Query::StoreTime),

            AcquireDecision::Done => self.report_result(cx),
            AcquireDecision::BusyUntil(until) if is_last_attempt => self.report_busy(until),
            // The batch may be what is in our way. We decide how to wait once its outcome is known.
            AcquireDecision::BusyUntil(_) if !self.batch.is_empty() => Next::Sleep,
            AcquireDecision::BusyUntil(until) => self.wait(until, cx),
        }
    }

    /// Whether it asks for permits while a release from before its call may be waiting. A task that drops
    /// its guard and asks again would then occupy permits twice, and other processes could find none left.
    fn would_overtake_a_release(&self) -> bool {
        self.acquire.request().kind == Kind::Semaphore
            && self.view.expects_release
            && self.acquire.releases_written_until().is_none()
    }

    /// Until when the acquisition sends nothing, because it is the turn of other processes after a
    /// batch of our hand-offs.
    fn silent_until(&self) -> BootTime {
        // The pause after a batch keeps the next batch from starting at once. An acquisition that
        // cannot hand off starts none, and would be delayed for nothing.
        if self.acquire.request().can_hand_off() {
            self.view.handoff.yield_until()
        } else {
            BootTime::default()
        }
    }

    /// Whether the snapshot is likely enough to be current that we decide on it without a read.
    fn can_reuse_snapshot(&self, cx: &Context<'_>) -> bool {
        let snapshot = self.view.snapshot;
        // There is a reason to think that the record has changed, such as a failed write.
        if self.must_read {
            return false;
        }
        // It arrived during this acquisition, and the schedule of polls says when to read again.
        // Without this, every read would only lead to another.
        if snapshot.was_received_after(self.acquire.started_op()) {
            return true;
        }

        // A lock that we have just released is probably still free, which saves the usual case one
        // of its two requests. A record with holders changes much sooner. And if the last write was
        // not ours, another process is using the lock, so a write without a read would probably
        // conflict.
        let window = match snapshot.holder() {
            None => SNAPSHOT_REUSE_WINDOW,
            Some(_) => cx.env.store().round_trip,
        };
        snapshot.is_written_by_us() && cx.now.boot.since(snapshot.first_seen()) < window
    }

    /// Whether our wall clock suggests an expiry that the store's time could prove. A caller who
    /// has turned `store_clock` off accepts no such proof, so the query would be wasted.
    fn needs_store_time(&self, cx: &Context<'_>) -> bool {
        self.acquire.request().config.store_clock
            && self.view.snapshot.needs_store_time(cx.now.wall, cx.env.store().margin)
    }

    /// What the protocol says about this acquisition and the record as the batch leaves it.
    fn ask_protocol(&self, is_last_attempt: bool, cx: &Context<'_>) -> AcquireDecision {
        let snapshot = self.view.snapshot;
        let request = self.acquire.request();

        let tickets = self.ticket_statuses(is_last_attempt, cx);
        let margin = request.config.store_clock.then(|| cx.env.store().margin);
        let mut evidence = snapshot.evidence(cx.now, margin, &tickets);

        // `Last-Modified` is that of the snapshot. If the record is old, an entry that the batch
        // has only just added would look as old, and we would take it over at once.
        if !self.batch.is_empty()
            && let Some(store) = &mut evidence.store
        {
            store.last_modified = NOT_PROVEN_OLD;
        }

        let current = self.batch.current(snapshot);
        if let Some(record) = current
            && !request.may_hold(record.kind)
        {
            return AcquireDecision::WrongKind(record.kind);
        }

        let params = self.params();
        match request.role {
            // A majority of the quorum has issued this token already, and our entry must carry the
            // same. Every other role takes the record's next token.
            Role::Join(token) => join(current, &evidence, &params, token),
            _ => lock::acquire(current, &evidence, &params),
        }
    }

    /// The acquisition in the form that the protocol takes.
    fn params(&self) -> AcquireParams {
        let request = self.acquire.request();
        let snapshot = self.view.snapshot;

        let token_floor = match request.role {
            // All stores of a quorum have to issue the same token. The proposal already allows for
            // their clocks, and a newer initial token from this one store would spoil the vote.
            Role::Vote(proposed) => {
                snapshot.max_token().unwrap_or(FencingToken::ZERO).max(proposed)
            }
            Role::Single | Role::PreVote | Role::Join(_) => snapshot.token_floor(),
        };

        AcquireParams {
            kind: request.kind,
            access: request.access,
            id: request.id,
            ttl: request.config.ttl,
            owner: request.config.owner.clone(),
            payload: request.config.payload.clone(),
            token_floor,
            reserve: self.view.handoff.tokens_to_reserve(request),
            renews_in: self.acquire.renews_in(),
        }
    }

    /// The lock is free, or its holder has expired, and `record` has us as a holder.
    fn take_lock(
        &mut self,
        mut record: Box<Record>,
        takeover: Option<ExpiryRule>,
        is_last_attempt: bool,
        cx: &mut Context<'_>,
    ) -> Next {
        let snapshot = self.view.snapshot;

        // This store has already issued the proposed token. Voting for it again could give two
        // holders of the quorum the same token. Counters never fall, so even an old snapshot proves
        // this.
        if let Role::Vote(proposed) = self.acquire.request().role
            && !is_vote(&record, proposed)
        {
            return Next::Finish(Ok(Reply::Busy(snapshot.clone().into(), None)));
        }

        if self.acquire.is_beaten() {
            return Next::Finish(Ok(Reply::Busy(snapshot.clone().into(), Some(cx.now.boot))));
        }

        // For a while, we leave the lock to a waiter that we cannot see in the queue. Afterwards we
        // read again, and a snapshot from after `until` that still shows the lock free ends the
        // yielding. A last attempt does not yield, since it cannot wait and the lock is free.
        if !is_last_attempt
            && !self.may_use_queue(cx)
            && let Some(until) = self.acquire.waiter().yield_to_waiter_until(snapshot, cx)
            && snapshot.last_seen() < until
        {
            return if cx.poll_deadline(until) { self.read() } else { Next::Sleep };
        }

        if let Some(next) = self.yield_to_queue(&record, is_last_attempt, cx) {
            return next;
        }
        if let Some(next) = self.prepare_write(cx) {
            return next;
        }

        if let Some(next) = self.tie_to_ticket(&mut record, cx) {
            return next;
        }
        record.unlisted_turns = self.unlisted_turns_with_ours(cx);
        // Without a listing we cannot tell whether `wanted_since` is still true, and it may be
        // our own. Every later holder would feel wanted, whereas a real waiter sets it again.
        // If the listing is merely late, another's value stays, to keep the queue's start before it.
        let is_ours = record.wanted_since == self.acquire.waiter().wanted_since();
        if !self.may_use_queue(cx) || (is_ours && self.lacks_listing(cx)) {
            record.wanted_since = None;
        }

        let next = self.add_to_batch(record, cx);
        if let Some(rule) = takeover {
            self.batch.on_takeover(rule);
        }
        next
    }

    /// Our entry is in the record, but was not ready for a guard: it is too old to trust, or was
    /// made from a ticket and lacks something. One renewal mends all of that. If it is applied, it
    /// also proves that we have held the lock all along, because an entry never returns
    /// (hazard H41).
    fn activate_grant(&mut self, cx: &mut Context<'_>) -> Next {
        let Some(current) = self.batch.current(self.view.snapshot) else { return Next::Sleep };
        let Some(entry) = current.entry(self.acquire.id()) else { return Next::Sleep };

        // The entry may well be ready once we know that its ticket was created.
        if entry.ticket_id().is_some_and(|ticket| self.tickets.is_opening(ticket)) {
            return Next::Sleep;
        }
        // An ambiguous write from before we took our ticket may have made the entry. Nothing in the
        // record then shows that the ticket has had its turn, and we would seem to wait for ourselves.
        // So we take the ticket out of our view of the queue, although its object still exists.
        if entry.ticket.is_none()
            && let Some(ticket) = self.acquire.ticket_id()
        {
            self.queue.on_ticket_ended(ticket);
        }
        let keeps_ticket = PendingAcquire::keeps_ticket(current, entry);
        // This writes only the ticket, so a crowd does not compete for the record.
        if keeps_ticket
            && let Some(ticket) = entry.ticket_id().and_then(|id| self.tickets.unextended(id))
        {
            return self.query(Query::ExtendTicket(ticket.clone()));
        }
        let record = lock::activate_grant(current, &self.params(), keeps_ticket, cx.now.wall);

        match self.prepare_write(cx) {
            Some(next) => next,
            None => self.add_to_batch(record.into(), cx),
        }
    }

    /// The lock is busy until `until`, unless its holder renews, and we are going to wait.
    fn wait(&mut self, until: BootTime, cx: &mut Context<'_>) -> Next {
        let snapshot = self.view.snapshot;
        // Merely defensive: with an empty batch, only a record can make the lock busy.
        let Some(record) = snapshot.record() else { return self.read() };

        // Our entry can only be written after the check of the store. If that began only
        // when the lock became free, it would delay the takeover of a dead holder.
        if !cx.env.store().is_verified && self.has_time_for_check(cx) {
            return self.query(Query::CheckStore);
        }
        // This ends its streak of failures, so that separate outages during a long wait do not add
        // up.
        self.acquire.on_store_responded();

        // If it has just decided for the queue, it has to decide again so as to take its ticket.
        if self.join_if_losing(cx) {
            return Next::Retry;
        }
        self.set_wanted_since(record, cx);
        Next::Blocked(until)
    }

    /// Whether this acquisition, or one that waits behind it for a hand-off, will still be waiting
    /// when a check of the store is over. The check cannot be cut short, so it would make a brief
    /// wait overrun its deadline.
    fn has_time_for_check(&self, cx: &Context<'_>) -> bool {
        let request = self.acquire.request();
        let has_time = |request: &AcquireRequest| !request.wait.is_over(cx.after(STORE_CHECK_TIME));
        has_time(request) || self.view.handoff.waiters(&request.config).any(has_time)
    }

    /// Returns what has to happen before this acquisition may write, or `None` if it may now.
    fn prepare_write(&mut self, cx: &mut Context<'_>) -> Option<Next> {
        let snapshot = self.view.snapshot;
        let request = self.acquire.request();

        // Some stores accept conditions and then ignore them, so that every writer wins
        // (hazard H14).
        if !cx.env.store().is_verified {
            return Some(self.query(Query::CheckStore));
        }

        // An earlier record of this name may have been deleted. The tokens of the new one start
        // from the store's time, so that they still exceed all earlier ones (hazard H9). A
        // ticket's name has never been used before.
        let creates_record = snapshot.record().is_none();
        if creates_record && !snapshot.has_initial_token() && request.kind != Kind::Ticket {
            return Some(self.query(Query::InitialToken(snapshot.store_time())));
        }

        // Our write would replace the `Last-Modified` time from which a retention counts, and only
        // a read saves that time in the record.
        let result = snapshot.record().and_then(|record| record.done.as_deref());
        if snapshot.is_written_by_us() && result.is_some_and(OnceResult::needs_last_modified) {
            return Some(Next::Read(ReadMode::Full));
        }

        // A pre-vote only wanted to know that it could write, and above which token. It must not
        // write, or a round that cannot win a majority would still lock this store. `Busy` without
        // a time means that the lock is free.
        if request.role == Role::PreVote {
            return Some(Next::Finish(Ok(Reply::Busy(snapshot.clone().into(), None))));
        }
        None
    }

    /// Makes `record`, which has our entry, part of the next write.
    /// From here on we assume that our id may be in the record, so that giving up leads to a
    /// cleanup.
    fn add_to_batch(&mut self, record: Box<Record>, cx: &Context<'_>) -> Next {
        self.acquire.on_id_sent(cx.now);

        // After half a TTL the entry would be too old to trust, and after the caller's deadline
        // nobody wants it. But even the last attempt of a wait gets the usual time of one request.
        let request = self.acquire.request();
        let useful_until = request.wait.clamp_to_deadline(cx.after(request.config.ttl / 2));
        let deadline = useful_until.max(cx.after(request.config.request_allowance()));

        self.batch.push(record, request.id, Mutation::Acquire, deadline);
        Next::Batched
    }

    /// The work that was to run once has a result, so the caller gets that in place of a lease.
    fn report_result(&self, cx: &Context<'_>) -> Next {
        let snapshot = self.view.snapshot;
        // Merely defensive: the protocol has just found the result in this same record.
        let Some(result) = self.batch.current(snapshot).and_then(|record| record.done.clone())
        else {
            return self.read();
        };

        // The response to a write does not tell the store's time. A process that keeps holding the key
        // as a plain lock never reads, and would go on judging the retention by a time long past.
        let may_have_expired = result.retention.is_some_and(|it| cx.now.wall.since(result.at) > it);
        if may_have_expired && snapshot.is_written_by_us() {
            return Next::Read(ReadMode::Full);
        }
        self.finish_if_fresh(Ok(Reply::Done(result)))
    }

    /// The wait is over, and the lock is busy until `until`.
    fn report_busy(&self, until: BootTime) -> Next {
        // A task that drops its guard and tries again must not find its own entry in the way. But releases
        // that began after the end of its wait do not count, since in a busy process there always are some.
        let wait = self.acquire.request().wait;
        let written_until = self.acquire.releases_written_until();
        if self.view.expects_release && !written_until.is_some_and(|time| wait.is_over(time)) {
            return Next::Sleep;
        }

        // The last poll may have been seconds ago. A caller who is told that the lock stayed busy
        // until the deadline should be able to rely on that, so a wait ends with one more read.
        let snapshot = self.view.snapshot;
        if !wait.is_over(snapshot.last_seen()) {
            return self.read();
        }
        self.finish_if_fresh(Ok(Reply::Busy(snapshot.clone().into(), Some(until))))
    }

    /// Ends the acquisition with `reply`, which follows from the snapshot alone. If the snapshot is
    /// older than the acquisition, the reply might never have been true for it, so we read first.
    fn finish_if_fresh(&self, reply: Result<Reply>) -> Next {
        if self.view.snapshot.was_requested_after(self.acquire.started_op()) {
            Next::Finish(reply)
        } else {
            self.read()
        }
    }

    /// A snapshot from before the acquisition is read again in full. It may come from a write of
    /// ours, without the `Last-Modified` time that could prove an expiry, and "not modified" would
    /// not supply it.
    fn read(&self) -> Next {
        let has_read = self.view.snapshot.was_received_after(self.acquire.started_op());
        Next::Read(if has_read { ReadMode::IfChanged } else { ReadMode::Full })
    }

    /// Asks for `query` in the name of this acquisition, which decides again when it is answered.
    fn query(&self, query: Query) -> Next {
        Next::Query(self.acquire.op(), query)
    }
}

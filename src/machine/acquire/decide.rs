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

use std::time::Duration;

use crate::machine::acquire::pending::PendingAcquire;
use crate::machine::acquire::sessions::SessionCache;
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::context::Context;
use crate::machine::errors::{limit_mismatch, wrong_kind};
use crate::machine::handoff::HandoffQueues;
use crate::machine::in_flight::ReadMode;
use crate::machine::io::{AcquireRequest, Query, Reply, Role, SessionLiveness, Wait};
use crate::machine::leases::Leases;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::queueing::Queueing;
use crate::machine::snapshot::{NOT_PROVEN_OLD, Snapshot};
use crate::protocol::admission::Access;
use crate::protocol::admission::quorum::{is_vote, join};
use crate::protocol::expiry::ExpiryRule;
use crate::protocol::lock::{self, AcquireDecision, AcquireParams};
use crate::record::{Kind, MAX_TTL, Record};
use crate::types::error::Result;
use crate::types::holder::HolderId;
use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// For how long we expect a lock that we have released to stay free, and write without reading
/// first. A wrong guess costs one refused write.
const SNAPSHOT_REUSE_WINDOW: Duration = Duration::from_secs(10);

/// An acquisition that is willing to wait this long can afford to check the store while it waits.
/// The check has two phases, of up to 15 s each.
const STORE_CHECK_TIME: Duration = Duration::from_secs(30);

/// The longest time for which we assume that a session is alive just because the queue is moving. A
/// longer time saves reads, but waiters that have died then hold up the queue for longer.
const MAX_ASSUMED_LIVENESS: Duration = Duration::from_secs(20);

/// What an acquisition needs next. The machine follows `Read`, `Query` and `Finish` only while the
/// batch is empty. Otherwise it writes the batch first, and lets the acquisition decide again on
/// the outcome, so that no reply rests on a change that the store may yet refuse.
pub(in crate::machine) enum Next {
    /// It has added a mutation to the batch.
    Batched,
    /// Nothing for now. A timer, or the outcome of the batch, will make it decide again.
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

/// The other parts of the machine, which a decision may look at but not change.
pub(in crate::machine) struct View<'a> {
    /// The lock's name, for errors.
    pub(in crate::machine) name: &'a str,
    pub(in crate::machine) snapshot: &'a Snapshot,
    pub(in crate::machine) leases: &'a Leases,
    pub(in crate::machine) handoff: &'a HandoffQueues,
}

/// Borrows all that one decision needs.
pub(super) struct Decider<'a> {
    pub(super) acquire: &'a mut PendingAcquire,
    /// Whether all acquisitions have been told to read again, and have not done so yet.
    pub(super) must_read: bool,
    pub(super) sessions: &'a mut SessionCache,
    pub(super) queueing: &'a mut Queueing,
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
        if !is_last_attempt && !cx.poll_deadline(self.silent_until()) {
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

        let request = self.acquire.request();
        match self.ask_protocol(cx) {
            AcquireDecision::Write { record, takeover } => {
                self.take_lock(record, takeover, is_last_attempt, cx)
            }
            AcquireDecision::AlreadyHeld => self.activate_grant(cx),
            AcquireDecision::CheckSession(session) => self.check_session(session, cx),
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

            AcquireDecision::Done => self.report_result(),
            AcquireDecision::Queue(record) => self.join_queue(record, cx),
            // The holder has ended, and a waiter ahead of us is next. We write its admission for
            // it, because it may be dead or far from its next poll, and the queue would stand
            // still.
            AcquireDecision::Advance(record) => match self.prepare_write(cx) {
                Some(next) => next,
                None => self.add_to_batch(record, Mutation::Queue, cx),
            },
            AcquireDecision::BusyUntil(until) if is_last_attempt => self.report_busy(until),
            // The batch may be what is in our way. We decide how to wait once its outcome is known.
            AcquireDecision::BusyUntil(_) if !self.batch.is_empty() => Next::Sleep,
            AcquireDecision::BusyUntil(until) => self.wait(until, cx),
        }
    }

    /// Until when the acquisition sends nothing, because it is the turn of others: of other hosts
    /// after a batch of our hand-offs, or of a process that is ahead of us on this host.
    fn silent_until(&self) -> BootTime {
        let mut until = self.acquire.waiter().behind_on_host_until().unwrap_or_default();
        // The pause after a batch keeps the next batch from starting at once. An acquisition that
        // cannot hand off starts none, and would be delayed for nothing.
        if self.acquire.request().can_hand_off() {
            until = until.max(self.view.handoff.yield_until());
        }
        until
    }

    /// Whether the snapshot is likely enough to be current that we decide on it without a read.
    fn can_reuse_snapshot(&self, cx: &Context<'_>) -> bool {
        let snapshot = self.view.snapshot;
        // There is a reason to think that the record has changed, such as a wake-up or a failed
        // write.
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
    fn ask_protocol(&self, cx: &Context<'_>) -> AcquireDecision {
        let snapshot = self.view.snapshot;
        let request = self.acquire.request();

        let sessions = self.sessions.statuses(snapshot);
        let margin = request.config.store_clock.then(|| cx.env.store().margin);
        let mut evidence = snapshot.evidence(cx.now, margin, &sessions);
        evidence.identity = request.config.identity.as_ref();

        // `Last-Modified` is that of the snapshot. If the record is old, an entry that the batch
        // has only just added would look as old, and we would take it over at once.
        if !self.batch.is_empty()
            && let Some(store) = &mut evidence.store
        {
            store.last_modified = NOT_PROVEN_OLD;
        }

        let current = self.batch.current(snapshot);
        let params = self.params(cx);
        match request.role {
            // A majority of the quorum has issued this token already, and our entry must carry the
            // same. Every other role takes the record's next token.
            Role::Join(token) => join(current, &evidence, &params, token),
            _ => lock::acquire(current, &evidence, &params),
        }
    }

    /// The acquisition in the form that the protocol takes.
    fn params(&self, cx: &Context<'_>) -> AcquireParams {
        let request = self.acquire.request();
        let waiter = self.acquire.waiter();
        let snapshot = self.view.snapshot;

        // Opening a session costs requests, so we first decide with a placeholder. It never reaches
        // the store: before any write, `prepare_write` gets the real session and we decide again.
        let placeholder = waiter.wants_ticket().then(|| HolderId::from_random(0));
        let session = self.acquire.session().or(placeholder);

        // A caller that is about to give up would only have to remove its ticket again.
        let queue = waiter.writes_own_ticket() && !request.wait.is_over(cx.now.boot);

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
            access: Access { session, queue, ..request.access },
            id: request.id,
            ttl: request.config.ttl,
            owner: request.config.owner.clone(),
            identity: request.config.identity.clone(),
            payload: request.config.payload.clone(),
            token_floor,
            reserve: self.view.handoff.tokens_to_reserve(request, cx),
            renews_in: self.acquire.renews_in(),
        }
    }

    /// The lock is free, or its holder has expired, and `record` has us as a holder.
    fn take_lock(
        &mut self,
        record: Box<Record>,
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

        // We leave the lock to an earlier waiter for a while, or a newcomer could beat it every
        // time. Afterwards we read again, and a snapshot from after `until` that still shows the
        // lock free ends the yielding. A last attempt does not yield, since it cannot wait and the
        // lock is free.
        if !is_last_attempt
            && let Some(until) = self.acquire.waiter().yield_until(snapshot, cx)
            && snapshot.last_seen() < until
        {
            return if cx.poll_deadline(until) { self.read() } else { Next::Sleep };
        }

        if let Some(next) = self.prepare_write(cx) {
            return next;
        }

        // Waiters with ticket objects get into the queue only if a holder lists them for its
        // release.
        let (waiter, request) = self.acquire.waiter_mut();
        let now = cx.now.boot;
        self.queueing.list_if_contended(waiter, request, &record, snapshot, self.outbox, now);

        let next = self.add_to_batch(record, Mutation::Acquire, cx);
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
        // An earlier mutation of this batch may only just have admitted our ticket. Whether that
        // entry needs a renewal at all is decided once the store has acknowledged it.
        let snapshot = self.view.snapshot;
        let is_in_snapshot =
            snapshot.record().is_some_and(|record| record.entry(self.acquire.id()).is_some());
        if !is_in_snapshot {
            return Next::Sleep;
        }
        // This always matches, because the snapshot has a record.
        let Some(current) = self.batch.current(snapshot) else { return Next::Sleep };

        let mut params = self.params(cx);
        // The session was only for the ticket. Without one in `params`, the renewal gives the entry
        // the ordinary lease that the caller has asked for.
        if self.acquire.needs_own_lease() {
            params.access.session = None;
        }
        let record = lock::activate_grant(current, &params, cx.now.wall);

        match self.prepare_write(cx) {
            Some(next) => next,
            None => self.add_to_batch(record.into(), Mutation::Acquire, cx),
        }
    }

    /// The lock is busy, and `record` has our ticket at the end of its queue.
    fn join_queue(&mut self, record: Box<Record>, cx: &mut Context<'_>) -> Next {
        if let Some(next) = self.prepare_write(cx) {
            return next;
        }
        // The object stands in for the write of `record`. Deciding again then leads to a wait.
        if self.publish_ticket_object(cx) {
            return Next::Retry;
        }

        // Behind a guard of this process we may be admitted without ever polling, and so would miss
        // the usual moment to list the ticket objects of others.
        if !self.view.leases.is_empty() {
            let (waiter, request) = self.acquire.waiter_mut();
            self.queueing.list_if_next(waiter, request, &record, self.outbox, cx);
        }
        self.add_to_batch(record, Mutation::Queue, cx)
    }

    /// Publishes our ticket as a separate object, if writing it into the record would probably
    /// conflict. Returns whether it has.
    fn publish_ticket_object(&mut self, cx: &Context<'_>) -> bool {
        // A record that only the batch has created has no races to avoid. The session is always
        // there, since `prepare_write` has seen to it.
        let Some(record) = self.view.snapshot.record() else { return false };
        let Some(session) = self.acquire.session() else { return false };

        // An object's name can only describe a ticket for an exclusive lock.
        let is_possible =
            self.acquire.request().kind == Kind::Lock && cx.env.store().has_ticket_objects;
        // While this process holds the lock or is writing anyway, the ticket costs no extra race.
        // Otherwise the waiter prefers an object if it has lost races or the holds are short,
        // unless it has had one under this id already.
        let would_race = self.view.leases.is_empty() && self.batch.is_empty();
        if !(is_possible && would_race && self.acquire.waiter().prefers_ticket_object(record, cx)) {
            return false;
        }

        // From now on a holder may copy the ticket into the record, and admit it, at any moment.
        self.acquire.on_id_sent(cx.now);
        let (waiter, request) = self.acquire.waiter_mut();
        self.queueing.publish_ticket_object(waiter, request, session, record, self.outbox, cx);
        true
    }

    /// The lock is busy until `until`, unless its holder renews, and we are going to wait.
    fn wait(&mut self, until: BootTime, cx: &mut Context<'_>) -> Next {
        let snapshot = self.view.snapshot;
        // Merely defensive: with an empty batch, only a record can make the lock busy.
        let Some(record) = snapshot.record() else { return self.read() };

        // Our entry or ticket can only be written after the check of the store. If that began only
        // when the lock became free, it would delay the takeover of a dead holder.
        if !cx.env.store().is_verified && self.has_time_for_check(cx) {
            return self.query(Query::CheckStore);
        }
        // This ends its streak of failures, so that separate outages during a long wait do not add
        // up.
        self.acquire.on_store_answered();

        let remote_holder = self.view.leases.remote_holder(snapshot);
        let (waiter, request) = self.acquire.waiter_mut();
        // If it has just decided to write a ticket, the protocol has to be asked again for that.
        if self.queueing.on_busy(waiter, request, snapshot, remote_holder, cx.now.boot) {
            return Next::Retry;
        }

        // After a long wait without a ticket we say so in the record. Newcomers then leave the
        // released lock to us, where they might otherwise beat our next poll every time. There is
        // nothing to write if the record shows a waiter already. A hint puts no id into the record
        // and grants nothing, so it goes into the batch without `prepare_write` and `add_to_batch`.
        // The short check of the store that the driver ensures before every write is enough for it.
        if waiter.should_send_hint(request, snapshot)
            && let Some(with_hint) = lock::set_waiter_hint(record, request.since.wall)
        {
            waiter.on_hint_sent(cx.now.boot);
            let deadline = cx.after(request.config.request_timeout);
            self.batch.push(with_hint.into(), request.id, Mutation::HintWaiting, deadline);
        }

        self.queueing.list_if_next(waiter, request, record, self.outbox, cx);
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

    /// The decision depends on whether `session` is alive. We read its record only if we have to.
    fn check_session(&mut self, session: HolderId, cx: &Context<'_>) -> Next {
        // It is one of our own, and we know without a read that it is alive. One of ours that is
        // overdue may have been ended by others, so it is looked up like theirs.
        if let Some(until) = cx.env.session_end(session)
            && cx.now.boot < until
        {
            self.sessions.insert(session, Some(SessionLiveness { until, renewed_by: until }));
            return Next::Retry;
        }

        // Without a record, the session comes from the batch, which is then written first.
        let Some(record) = self.view.snapshot.record() else { return self.read() };
        if let Some(until) = self.assume_alive(record, cx) {
            self.sessions.insert(session, Some(SessionLiveness { until, renewed_by: cx.now.boot }));
            return Next::Retry;
        }

        // If the session's own record is corrupt, it expires by the TTL that its entries and
        // tickets state. We take the longest, so that we never end it before its owner has stopped.
        // If the snapshot has none, because only the batch mentions the session, the longest
        // possible TTL is safe.
        let of_entries = record.holders.iter().filter(|entry| entry.session == Some(session));
        let of_tickets = record.waiters.iter().filter(|ticket| ticket.session == session);
        let ttls = of_entries.map(|entry| entry.ttl).chain(of_tickets.map(|ticket| ticket.ttl));
        let ttl = ttls.max().unwrap_or(MAX_TTL);

        let store_clock = self.acquire.request().config.store_clock;
        self.query(Query::Session { id: session, ttl, store_clock })
    }

    /// Until when we can do without reading the session of the waiter ahead of us, if at all.
    ///
    /// While the queue moves, those at its front deal with the dead, and a read by everybody
    /// further back would be wasted. A wrong assumption only delays us.
    fn assume_alive(&mut self, record: &Record, cx: &Context<'_>) -> Option<BootTime> {
        // Without a holder the queue is stuck, and without a queue nobody else watches the holder.
        // If we are first in the queue, it is up to us to notice that the holder has died.
        let holder = record.holders.first()?;
        let is_first_in_queue = record.waiters.first()?.id == self.acquire.id();
        if is_first_in_queue {
            return None;
        }

        // We assume only once during each holder's turn. If the same one is still there when the
        // assumption ends, everybody ahead of us may be dead, and we would wait for ever.
        let is_queue_moving = match self.acquire.assumed_alive_during() {
            Some(earlier_holder) => earlier_holder != holder.id,
            // A newcomer has seen nothing move, and all in the queue may have died long ago. It
            // goes by whether the holder's lease looks recent.
            None => cx.now.wall < holder.expires_at,
        };

        // A caller that gives up before the assumption ends would be told "busy" on a mere guess.
        let until = cx.after(MAX_ASSUMED_LIVENESS.min(holder.ttl));
        if !is_queue_moving || self.acquire.request().wait.is_over(until) {
            return None;
        }

        self.acquire.on_assumed_alive(holder.id);
        Some(until)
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

        // A ticket needs a session, by which others can tell when its owner has died.
        if self.acquire.waiter().wants_ticket() && self.acquire.session().is_none() {
            let ttl = request.config.ttl;
            // The record that we were about to write has only the placeholder, so we have to decide
            // again with the real session.
            if let Some(session) = cx.env.shared_session(ttl) {
                self.acquire.on_session_opened(session);
                return Some(Next::Retry);
            }
            // A fair lock cannot do without. Any other can go on polling, so it tries only briefly.
            let wait = if request.access.queue { request.wait } else { Wait::Try };
            return Some(self.query(Query::OpenSession(ttl, wait)));
        }

        // An earlier record of this name may have been deleted. The tokens of the new one start
        // from the store's time, so that they still exceed all earlier ones (hazard H9). A
        // session's name has never been used before.
        let creates_record = snapshot.record().is_none();
        if creates_record && !snapshot.has_initial_token() && request.kind != Kind::Session {
            return Some(self.query(Query::InitialToken(snapshot.store_time())));
        }

        // A pre-vote only wanted to know that it could write, and above which token. It must not
        // write, or a round that cannot win a majority would still lock this store. `Busy` without
        // a time means that the lock is free.
        if request.role == Role::PreVote {
            return Some(Next::Finish(Ok(Reply::Busy(snapshot.clone().into(), None))));
        }
        None
    }

    /// Makes `record`, which has our entry or ticket or moves the queue, part of the next write.
    /// From here on we assume that our id may be in the record, so that giving up leads to a
    /// cleanup.
    fn add_to_batch(&mut self, record: Box<Record>, mutation: Mutation, cx: &Context<'_>) -> Next {
        self.acquire.on_id_sent(cx.now);

        // After half a TTL the entry would be too old to trust, and after the caller's deadline
        // nobody wants it. But even the last attempt of a wait gets the usual time of one request.
        let request = self.acquire.request();
        let useful_until = request.wait.clamp_to_deadline(cx.after(request.config.ttl / 2));
        let deadline = useful_until.max(cx.after(request.config.request_allowance()));

        self.batch.push(record, request.id, mutation, deadline);
        Next::Batched
    }

    /// The work that was to run once has a result, so the caller gets that in place of a lease.
    fn report_result(&self) -> Next {
        match self.batch.current(self.view.snapshot).and_then(|record| record.done.clone()) {
            Some(result) => self.finish_if_fresh(Ok(Reply::Done(result.into()))),
            // Merely defensive: the protocol has just found the result in this same record.
            None => self.read(),
        }
    }

    /// The wait is over, and the lock is busy until `until`.
    fn report_busy(&self, until: BootTime) -> Next {
        // The last poll may have been seconds ago. A caller who is told that the lock stayed busy
        // until the deadline should be able to rely on that, so a wait ends with one more read.
        let snapshot = self.view.snapshot;
        if !self.acquire.request().wait.is_over(snapshot.last_seen()) {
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

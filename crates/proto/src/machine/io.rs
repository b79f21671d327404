//! What goes into the machine, and what comes out of it.
//!
//! ```text
//!           AcquireRequest, LeaseOp, Update                       Action
//!  callers ────────────────────────────────►  RecordMachine  ──────────────►  store
//!  guards  ◄────────────────────────────────                 ◄──────────────
//!                       Event                                    Response
//! ```

use std::sync::Arc;
use std::time::Duration;

use crate::lease::{DEFAULT_REQUEST_TIMEOUT, DEFAULT_TTL, LeaseConfig, LossReason, ReleaseOutcome};
use crate::machine::op::OpId;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::Access;
use crate::protocol::admission::queue::ListedTicket;
use crate::protocol::expiry::ExpiryRule;
use crate::record::{Kind, OnceResult, PendingBreak, Record, SharedHistoryEntry, Ticket};
use crate::storage::{Read, RetryPolicy, StoreTimeBounds, Version, WriteOutcome};
use crate::types::error::{Error, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// A caller's request for a lease.
#[derive(Clone, Debug)]
pub struct AcquireRequest {
    /// The id under which it appears in the record. No earlier acquisition may have used it.
    pub id: HolderId,
    /// The primitive that the caller expects under this name.
    pub kind: Kind,
    /// The mode and permits that it asks for, and whether it queues.
    pub access: Access,
    /// The caller's options.
    pub config: Arc<LeaseConfig>,
    /// Its part in a quorum, if any.
    pub role: Role,
    /// When the caller began to wait.
    pub since: ClockReading,
    /// How long the caller waits.
    pub wait: Wait,
    /// Whether the same call has just read the record through this machine. The snapshot is then
    /// fresh enough to answer it.
    pub has_just_read: bool,
}

impl AcquireRequest {
    /// Moves its deadline by as much of the time from `start` to `end` as the caller has waited through.
    pub(super) fn exclude_from_wait(&mut self, start: BootTime, end: BootTime) {
        self.wait = self.wait.extended_by(end.since(start.max(self.since.boot)));
    }

    /// Whether its caller wants to run the work of a key.
    pub(super) fn is_run(&self) -> bool {
        self.kind == Kind::Once
    }

    /// Whether it may have a place in a queue. The callers of a key all want the same result, so their
    /// order does not matter, and none of them may wait behind a plain waiter for that result.
    pub(super) fn is_for_queue(&self) -> bool {
        self.kind.has_queue() && !self.is_run()
    }

    /// Whether it may hold a record of this `kind`. A quorum cannot hold a key, because it can do
    /// without any one of its stores, and the work would run there meanwhile.
    pub(super) fn may_hold(&self, kind: Kind) -> bool {
        if self.role == Role::Single { kind.accepts(self.kind) } else { kind == self.kind }
    }

    /// Whether it asks for an ordinary exclusive lock: not fair, and not a member of a quorum.
    pub(super) fn is_simple_lock(&self) -> bool {
        self.kind == Kind::Lock && self.access == Access::EXCLUSIVE && self.role == Role::Single
    }

    /// Whether its lease may pass between acquisitions with an equal config. In any other lock that
    /// would overtake a fair queue, or issue a token that the rest of a quorum does not know.
    pub fn can_hand_off(&self) -> bool {
        self.is_simple_lock() && self.config.local_handoff
    }
}

/// How long an acquisition waits while somebody else holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not at all: it reads once, and writes if the lock is free.
    Try,
    /// Until this deadline.
    Until(BootTime),
    /// Without a deadline. Only a long outage of the store ends the wait.
    Forever,
}

impl Wait {
    /// A wait of at most `timeout` from `now`. Zero does not wait, and `None` waits forever.
    pub fn from_timeout(timeout: Option<Duration>, now: BootTime) -> Self {
        match timeout {
            // A deadline that has already passed would not leave time for even one attempt, so the
            // caller could not get a free lock.
            Some(Duration::ZERO) => Self::Try,
            Some(timeout) => Self::Until(now.plus(timeout)),
            None => Self::Forever,
        }
    }

    /// The same wait, but its deadline, if it has one, is later by `time`.
    #[must_use]
    pub fn extended_by(self, time: Duration) -> Self {
        match self {
            Self::Until(deadline) => Self::Until(deadline.plus(time)),
            Self::Try | Self::Forever => self,
        }
    }

    /// Returns `time`, or the deadline of the wait if that is earlier. A `Try` has no deadline: it
    /// does not wait for a holder, but its requests get their full time.
    pub fn clamp_to_deadline(self, time: BootTime) -> BootTime {
        match self {
            Self::Until(deadline) => time.min(deadline),
            Self::Try | Self::Forever => time,
        }
    }

    /// Whether the caller has stopped waiting by the time `now`.
    pub fn is_over(self, now: BootTime) -> bool {
        match self {
            Self::Try => true,
            Self::Until(deadline) => now >= deadline,
            Self::Forever => false,
        }
    }
}

/// The part of an acquisition in a quorum, which is one lock over several stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The lock has a single store.
    Single,
    /// It writes nothing, and only finds out whether it could acquire, like Raft's pre-vote.
    PreVote,
    /// It acquires with exactly the token after this one, or not at all.
    Vote(FencingToken),
    /// It acquires with this token, which a majority of the stores has already issued.
    Join(FencingToken),
}

/// A read-modify-write of the record that needs no lease, such as a break.
///
/// The change itself is a closure of the caller. The environment keeps it, so that the machine
/// stays plain data.
#[derive(Clone, Copy, Debug)]
pub struct Update {
    /// Whether it has to be decided on the response to a request that was sent after it. That is
    /// needed if it may decide to write nothing, because then no compare-and-swap would reveal that
    /// the snapshot was stale.
    pub needs_fresh_read: bool,
    /// As in [`Action::Read`]. It is false only if the caller creates the record when it finds none,
    /// since the store then judges whether it was absent.
    pub doubts_bare_404: bool,
    /// Whether it asks the users of a lock to pause, by a priority ticket, if its write keeps
    /// conflicting with theirs.
    pub may_take_priority: bool,
    /// The timeout of each request.
    pub request_timeout: Duration,
    /// The time for all attempts of one write.
    pub total_timeout: Duration,
}

impl Update {
    /// Generous timeouts, for an update that has no lease's deadline to meet.
    pub const DEFAULT: Self = Self {
        needs_fresh_read: true,
        doubts_bare_404: true,
        may_take_priority: true,
        request_timeout: DEFAULT_REQUEST_TIMEOUT,
        total_timeout: DEFAULT_TTL,
    };
}

/// I/O that the driver has to perform for the machine. Each `Duration` is a timeout.
#[derive(Clone, Debug)]
pub enum Action {
    /// Read the record, and answer with [`Response::Read`].
    Read {
        /// If the record still has this version, the store need not send it again.
        if_none_match: Option<Version>,
        /// If set, a 404 is only believed if it looks like one from the store. A *bare* 404 does not,
        /// and may come from a proxy or a captive portal (hazard H30).
        doubts_bare_404: bool,
        /// The timeout of the request.
        timeout: Duration,
    },
    /// Compare-and-swap the record, and answer with [`Response::Write`].
    Write(Write),
    /// Look something up, and answer with [`Response::Query`].
    Query(Query, Duration),
    /// Create this ticket, and keep renewing it. Answer with [`Response::TicketOpened`].
    OpenTicket(Ticket),
    /// Stop renewing a ticket of ours, and answer with [`Response::TicketClosed`].
    CloseTicket {
        /// The ticket. Its [`Action::OpenTicket`] has been answered, perhaps with an error.
        ticket: Ticket,
        /// Whether to delete it too. Otherwise it is left to expire.
        deletes: bool,
    },
    /// List the queue, and answer with [`Response::Tickets`]. It carries the store's time, if that
    /// is known, and the time before which tickets may be left out.
    ListTickets(Option<StoreTimeBounds>, Option<WallTime>),
    /// End these tickets of others if they have expired, and then delete them. There is no answer.
    RemoveTickets(Vec<Ticket>, Duration),
}

/// A compare-and-swap of the record.
#[derive(Clone, Debug)]
pub struct Write {
    /// The new record.
    pub record: Arc<Record>,
    /// The version that the store must still have, or `None` if the record must be absent.
    pub expected: Option<Version>,
    /// How often and for how long to try.
    pub policy: RetryPolicy,
    /// Whether it releases a ticket. Nobody uses a ticket's name again, so its record can then be
    /// deleted. The record of a lock must stay, because it holds the counter of the tokens.
    pub closes_ticket: bool,
}

/// Something other than the record that the machine needs to know.
#[derive(Clone, Debug)]
pub enum Query {
    /// Check that the store's conditional writes are atomic.
    CheckStore,
    /// What time is it at the store?
    StoreTime,
    /// Where do the tokens of a new record start? It carries the store's time, if that is known.
    InitialToken(Option<StoreTimeBounds>),
    /// Renew this ticket of ours with the whole TTL in its name, since a guard is to rely on it.
    ExtendTicket(Ticket),
    /// Are these tickets alive? If one has expired, the driver ends it in its record before it
    /// answers, so that no late renewal can revive it (hazard H25).
    CheckTickets {
        /// The tickets.
        tickets: Vec<Ticket>,
        /// Whether the store's clock may prove that one has expired.
        store_clock: bool,
    },
}

/// The result of an [`Action`].
#[derive(Clone, Debug)]
pub enum Response {
    /// What a read has found.
    Read(Result<Box<Read>>),
    /// What became of a write.
    Write(WriteOutcome),
    /// The answer to a query.
    Query(Result<QueryResult>),
    /// Whether the ticket with this id was created. After an error its object may exist all the
    /// same.
    TicketOpened(HolderId, Result<()>),
    /// We no longer renew the ticket with this id, and it has ended if the flag says so.
    TicketClosed(HolderId, bool),
    /// The tickets that a listing has shown, in any order.
    Tickets(Result<Vec<ListedTicket>>),
}

/// The answer to a [`Query`].
#[derive(Clone, Debug)]
pub enum QueryResult {
    /// The store has passed its check.
    StoreChecked,
    /// The store's time, or `None` if it cannot be found out.
    StoreTime(Option<StoreTimeBounds>),
    /// A token that is larger than all that an earlier record of this name has issued.
    InitialToken(FencingToken),
    /// The store has acknowledged the extension of the ticket with this id.
    TicketExtended(HolderId),
    /// The state of each ticket that was asked about.
    TicketsChecked(Vec<(Ticket, TicketState)>),
}

/// What a read of a ticket has shown. Both kinds of end are final.
#[derive(Clone, Copy, Debug)]
pub enum TicketState {
    /// It may be alive.
    Open(TicketLiveness),
    /// It has expired, and somebody has ended it.
    Ended,
    /// Its owner has ended it.
    Closed,
}

/// What is known of a ticket that has not ended.
#[derive(Clone, Copy, Debug)]
pub struct TicketLiveness {
    /// It expires then, unless its owner renews it.
    pub until: BootTime,
    /// A live owner will have renewed it by then.
    pub renewed_by: BootTime,
}

/// Output for callers and guards. The driver has to deliver events in their order.
#[derive(Clone, Debug)]
pub enum Event {
    /// The result of this operation. No operation gets more than one.
    Reply(OpId, Result<Reply>),
    /// The store has acknowledged a renewal for this guard. The lease is now measured from this
    /// timestamp, which was taken before the renewal was sent.
    Renewed(OpId, ClockReading),
    /// A write for this guard has failed. The lease goes on until its deadline.
    RenewalFailed(OpId, Error),
    /// This guard has lost its lease.
    Lost(OpId, LossReason),
    /// The machine has forgotten this guard, and will not mention it again.
    Ended(OpId),
    /// For all guards: since when another process has been waiting, if one is.
    WaitersSeen(Option<WallTime>),
    /// For the guard of a ticket: an operator has broken these entries under it (hazard H48).
    BreaksSeen(Vec<PendingBreak>),
    /// For logs and metrics: we have replaced a holder that had expired by this rule.
    TookOver(ExpiryRule),
    /// For logs: several requests in a row have failed, but acquisitions keep trying.
    Outage(Error),
}

/// The result of an operation that has not failed.
#[derive(Clone, Debug)]
pub enum Reply {
    /// An acquisition has got its lease.
    Granted(Grant),
    /// An acquisition has not got the lock. With a time, others hold it until then unless they
    /// renew. Without one the lock is free, and this was a pre-vote or a vote for a used token.
    Busy(Box<Snapshot>, Option<BootTime>),
    /// An acquisition for work that runs once has found that the work has a result.
    Done(Box<OnceResult>),
    /// An operation of a guard is complete.
    Executed,
    /// A release is complete.
    Released(ReleaseOutcome),
    /// An update is complete. This is the record after it and, if it has written, a timestamp from
    /// before that write.
    Updated(Box<Snapshot>, Option<ClockReading>),
}

/// All that the driver needs to make a guard.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The request that is granted.
    pub request: AcquireRequest,
    /// The id of the entry in the record. After a hand-off, it is that of an earlier request.
    pub entry: HolderId,
    /// The guard's fencing token.
    pub token: FencingToken,
    /// The time from which the lease's validity is measured: before the write that made it was
    /// sent, because the store may have applied that write at any moment afterwards.
    pub valid_from: ClockReading,
    /// How often the entry has been renewed.
    pub renewals: u64,
    /// The ticket that keeps the entry alive, if it has no renewals of its own.
    pub ticket: Option<HolderId>,
    /// When the hold began, if that was before this grant: with our own write of the entry.
    pub held_since: Option<ClockReading>,
    /// The last hold before this one, so that the holder can learn whether it ended in a crash.
    pub previous: Option<SharedHistoryEntry>,
    /// The record's count of failed attempts at work that runs once.
    pub failed_attempts: u32,
}

//! The machine's inputs and outputs.
//!
//! Several of these involve a *ticket*: a waiter's place in the queue, which is also a lease that
//! can keep an entry alive. See "Vocabulary" in `ARCHITECTURE.md`.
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
    /// The id of the acquisition's entry in the record. No earlier acquisition may have used it.
    pub id: HolderId,
    /// The primitive that the caller expects under this name.
    pub kind: Kind,
    /// The requested mode and permits, and whether the acquisition queues.
    pub access: Access,
    /// The caller's options.
    pub config: Arc<LeaseConfig>,
    /// The acquisition's role in a quorum, if any.
    pub role: Role,
    /// When the caller began to wait.
    pub since: ClockReading,
    /// How long the caller waits.
    pub wait: Wait,
    /// Whether the same call has just read the record through this machine.
    ///
    /// A reply without a write, such as "busy", normally needs a snapshot that was requested after
    /// the acquisition began. With this flag, the acquisition counts as older than every request
    /// (its `started_op` is `OpId::FIRST`), so the current snapshot can answer it without a second
    /// read.
    ///
    /// `once` sets the flag. A [`Role::Vote`] is always treated as if it were set, because its
    /// pre-vote has just read the record.
    pub has_just_read: bool,
}

impl AcquireRequest {
    /// Extends the deadline by however much of the period from `start` to `end` the caller spent
    /// waiting.
    pub(super) fn exclude_from_wait(&mut self, start: BootTime, end: BootTime) {
        self.wait = self.wait.extended_by(end.since(start.max(self.since.boot)));
    }

    /// Whether the caller wants to run a key's work.
    pub(super) fn is_run(&self) -> bool {
        self.kind == Kind::Once
    }

    /// Whether this request may join a queue.
    ///
    /// Runs never do. All callers of a key want the same result, so their order doesn't matter, and
    /// none should have to wait behind a waiter for a plain hold to get that result.
    pub(super) fn is_for_queue(&self) -> bool {
        self.kind.has_queue() && !self.is_run()
    }

    /// Whether this request may hold a record of `kind`.
    ///
    /// A quorum can't hold a key: the quorum can do without any one of its stores, and the key's
    /// work could meanwhile run on that store.
    pub(super) fn may_hold(&self, kind: Kind) -> bool {
        if self.role == Role::Single { kind.accepts(self.kind) } else { kind == self.kind }
    }

    /// Whether this request is for an ordinary exclusive lock: not fair, and not part of a quorum.
    pub(super) fn is_simple_lock(&self) -> bool {
        self.kind == Kind::Lock && self.access == Access::EXCLUSIVE && self.role == Role::Single
    }

    /// Whether the lease may be handed off between acquisitions with equal configs.
    ///
    /// Only an ordinary exclusive lock allows this. In other locks, a hand-off would overtake a
    /// fair queue, or issue a token that the rest of a quorum doesn't know about.
    pub fn can_hand_off(&self) -> bool {
        self.is_simple_lock() && self.config.local_handoff
    }
}

/// How long an acquisition waits for a busy lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Don't wait: read once, and write if the lock is free.
    Try,
    /// Wait until this deadline.
    Until(BootTime),
    /// Wait without a deadline. A long store outage still ends the wait.
    Forever,
}

impl Wait {
    /// Creates a wait of at most `timeout` from `now`. Zero doesn't wait, and `None` waits forever.
    pub fn from_timeout(timeout: Option<Duration>, now: BootTime) -> Self {
        match timeout {
            // A deadline that has already passed would leave no time for even one attempt, so the
            // caller couldn't get a free lock.
            Some(Duration::ZERO) => Self::Try,
            Some(timeout) => Self::Until(now.plus(timeout)),
            None => Self::Forever,
        }
    }

    /// Returns this wait with its deadline, if any, extended by `time`.
    #[must_use]
    pub fn extended_by(self, time: Duration) -> Self {
        match self {
            Self::Until(deadline) => Self::Until(deadline.plus(time)),
            Self::Try | Self::Forever => self,
        }
    }

    /// Returns the earlier of `time` and the wait's deadline. `Try` has no deadline: it doesn't
    /// wait for a holder, but its requests get their full timeout.
    pub fn clamp_to_deadline(self, time: BootTime) -> BootTime {
        match self {
            Self::Until(deadline) => time.min(deadline),
            Self::Try | Self::Forever => time,
        }
    }

    /// Whether the wait has a deadline that has passed by `now`. No new attempt may start then.
    pub fn has_timed_out(self, now: BootTime) -> bool {
        self != Self::Try && self.is_over(now)
    }

    /// Whether the caller has stopped waiting by `now`.
    pub fn is_over(self, now: BootTime) -> bool {
        match self {
            Self::Try => true,
            Self::Until(deadline) => now >= deadline,
            Self::Forever => false,
        }
    }
}

/// An acquisition's role in a quorum, which is one lock across several stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The lock has a single store.
    Single,
    /// Only checks whether the lock could be acquired, without writing, like Raft's pre-vote.
    PreVote,
    /// Acquires with exactly the next token after this one, or not at all.
    Vote(FencingToken),
    /// Acquires with this token, which a majority of the stores has already issued.
    Join(FencingToken),
}

/// A read-modify-write of the record that needs no lease, such as a break.
///
/// The change itself is the caller's closure. The environment stores the closure, so that the
/// machine remains plain data.
#[derive(Clone, Copy, Debug)]
pub struct Update {
    /// Whether the update needs a snapshot that was requested after it began. Required if the
    /// update may decide not to write, because no compare-and-swap would then detect a stale
    /// snapshot.
    pub needs_fresh_read: bool,
    /// See [`Action::Read`]. False only if the caller creates a missing record, because the store
    /// then verifies that it was absent.
    pub doubts_bare_404: bool,
    /// Whether the update may take a priority ticket if its write keeps conflicting. That ticket
    /// asks the lock's users to pause.
    pub may_take_priority: bool,
    /// The timeout of each request.
    pub request_timeout: Duration,
    /// The total timeout for all attempts at one write.
    pub total_timeout: Duration,
}

impl Update {
    /// Generous timeouts, for an update that has no lease deadline to meet.
    pub const DEFAULT: Self = Self {
        needs_fresh_read: true,
        doubts_bare_404: true,
        may_take_priority: true,
        request_timeout: DEFAULT_REQUEST_TIMEOUT,
        total_timeout: DEFAULT_TTL,
    };
}

/// I/O that the driver must perform for the machine. Every `Duration` is a timeout.
#[derive(Clone, Debug)]
pub enum Action {
    /// Read the record, and answer with [`Response::Read`].
    Read {
        /// If the record still has this version, the store need not send it again.
        if_none_match: Option<Version>,
        /// Whether to trust a 404 only if it looks like it came from the store. A *bare* 404
        /// doesn't, and may come from a proxy or a captive portal (hazard H30).
        doubts_bare_404: bool,
        /// The timeout of the request.
        timeout: Duration,
    },
    /// Compare-and-swap the record, and answer with [`Response::Write`].
    Write(Write),
    /// Run a query, and answer with [`Response::Query`].
    Query(Query, Duration),
    /// Create this ticket, and keep renewing it. Answer with [`Response::TicketOpened`].
    OpenTicket(Ticket),
    /// Stop renewing one of our tickets, and answer with [`Response::TicketClosed`].
    CloseTicket {
        /// The ticket to close. Its [`Action::OpenTicket`] has completed, possibly with an error.
        ticket: Ticket,
        /// Whether to also delete the ticket, instead of leaving it to expire.
        deletes: bool,
    },
    /// List the queue, and answer with [`Response::Tickets`].
    ListTickets {
        /// The store's time, if known.
        store_time: Option<StoreTimeBounds>,
        /// Tickets from before this time may be omitted.
        from: Option<WallTime>,
    },
    /// End these tickets of other processes if they have expired, and then delete them. This action
    /// has no response.
    RemoveTickets(Vec<Ticket>, Duration),
}

/// A compare-and-swap of the record.
#[derive(Clone, Debug)]
pub struct Write {
    /// The new record.
    pub record: Arc<Record>,
    /// The version that the store must still have, or `None` if the record must be absent.
    pub expected: Option<Version>,
    /// How many times to try, and for how long.
    pub policy: RetryPolicy,
    /// Whether this write releases a ticket. Ticket names are never reused, so the ticket's record
    /// can then be deleted. A lock's record must stay, because it holds the token counter.
    pub closes_ticket: bool,
}

/// A request for something that the machine needs besides the record.
#[derive(Clone, Debug)]
pub enum Query {
    /// Check that the store's conditional writes are atomic.
    CheckStore,
    /// Get the store's current time, confirmed. Carries the unconfirmed time, if there is one.
    StoreTime(Option<StoreTimeBounds>),
    /// Get the initial token for a new record. Carries the store's time, if known.
    InitialToken(Option<StoreTimeBounds>),
    /// Renew one of our tickets with the full TTL from its name, because a guard will rely on it.
    ExtendTicket(Ticket),
    /// Check whether tickets are alive. If one has expired, the driver ends it in the ticket's
    /// record before responding, so that a late renewal can't revive it (hazard H25).
    CheckTickets {
        /// The tickets to check.
        tickets: Vec<Ticket>,
        /// Whether the store's clock may be used to prove an expiry.
        store_clock: bool,
    },
}

/// The result of an [`Action`].
#[derive(Clone, Debug)]
pub enum Response {
    /// The result of a read.
    Read(Result<Box<Read>>),
    /// The outcome of a write.
    Write(WriteOutcome),
    /// The answer to a query.
    Query(Result<QueryResult>),
    /// Whether the ticket with this id was created. Its object may exist even after an error.
    TicketOpened(HolderId, Result<()>),
    /// We have stopped renewing a ticket.
    TicketClosed {
        /// The ticket's id.
        id: HolderId,
        /// Whether the ticket was ended, by a delete or a write. Otherwise it's left to expire.
        has_ended: bool,
    },
    /// The tickets in a listing, in any order.
    Tickets(Result<Vec<ListedTicket>>),
}

/// The answer to a [`Query`].
#[derive(Clone, Debug)]
pub enum QueryResult {
    /// The store check passed.
    StoreChecked,
    /// The store's time, or `None` if it can't be determined.
    StoreTime(Option<StoreTimeBounds>),
    /// A token larger than any issued by an earlier record with this name.
    InitialToken(FencingToken),
    /// The store acknowledged the extension of the ticket with this id.
    TicketExtended(HolderId),
    /// The state of each requested ticket.
    TicketsChecked(Vec<(Ticket, TicketState)>),
}

/// A ticket's state, as shown by a read. `Ended` and `Closed` are final.
#[derive(Clone, Copy, Debug)]
pub enum TicketState {
    /// The ticket may be alive.
    Open(TicketLiveness),
    /// The ticket expired, and a process has ended it.
    Ended,
    /// The ticket's owner ended it.
    Closed,
}

/// The deadlines of a ticket that hasn't ended.
#[derive(Clone, Copy, Debug)]
pub struct TicketLiveness {
    /// When the ticket expires, unless its owner renews it.
    pub until: BootTime,
    /// When a live owner will have renewed the ticket.
    pub renewed_by: BootTime,
}

/// Output for callers and guards. The driver must deliver events in order.
#[derive(Clone, Debug)]
pub enum Event {
    /// The result of this operation. Each operation gets at most one reply.
    Reply(OpId, Result<Reply>),
    /// The store acknowledged a renewal for this guard. The lease is now measured from this
    /// timestamp, which was taken before the renewal was sent.
    Renewed(OpId, ClockReading),
    /// A write for this guard failed. The lease continues until its deadline.
    RenewalFailed(OpId, Error),
    /// This guard has lost its lease.
    Lost(OpId, LossReason),
    /// The machine has forgotten this guard, and will not mention it again.
    Ended(OpId),
    /// For all guards: when another process began waiting, or `None` if none is waiting.
    WaitersSeen(Option<WallTime>),
    /// For a ticket's guard: an operator has broken these entries under the ticket (hazard H48).
    BreaksSeen(Vec<PendingBreak>),
    /// For logs and metrics: we replaced a holder, whose expiry was proved by this rule.
    TookOver(ExpiryRule),
    /// For logs: several consecutive requests failed, but acquisitions are still retrying.
    Outage(Error),
}

/// The result of an operation that didn't fail.
#[derive(Clone, Debug)]
pub enum Reply {
    /// The acquisition got its lease.
    Granted(Grant),
    /// The acquisition didn't get the lock, because it's held or contended.
    Busy {
        /// The record that the acquisition last saw.
        snapshot: Box<Snapshot>,
        /// The lock is held until this time, or longer if its holders renew.
        until: BootTime,
        /// Whether only competition for the record stopped the acquisition: it lost too many write
        /// races or paused too long for a priority ticket, and never saw the lock busy. The lock
        /// may have had capacity all along, so the caller must not be told that it's busy.
        is_contended: bool,
    },
    /// The lock is free, but the acquisition didn't take it. Only two roles get this reply: a
    /// [`Role::PreVote`], and a [`Role::Vote`] for a token that was already issued.
    Free(Box<Snapshot>),
    /// The acquisition was for a key whose work already has this result.
    Done(Box<OnceResult>),
    /// A guard's operation is complete.
    Executed,
    /// A release is complete.
    Released(ReleaseOutcome),
    /// An update is complete.
    Updated {
        /// The resulting record.
        snapshot: Box<Snapshot>,
        /// A timestamp from before the update's write, or `None` if the update didn't write.
        sent: Option<ClockReading>,
    },
}

/// Everything the driver needs to create a guard.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The request being granted.
    pub request: AcquireRequest,
    /// The id of the entry in the record. After a hand-off, this is an earlier request's id.
    pub entry: HolderId,
    /// The guard's fencing token.
    pub token: FencingToken,
    /// The time that the lease is measured from. It's taken before the entry's write was sent,
    /// because the store may have applied that write at any moment afterwards.
    pub valid_from: ClockReading,
    /// How many times the entry has been renewed.
    pub renewals: u64,
    /// The ticket that keeps the entry alive, if the entry isn't renewed itself.
    pub ticket: Option<HolderId>,
    /// When the hold began, which can be before this grant if we wrote the entry ourselves. `None`
    /// after a hand-off.
    pub held_since: Option<ClockReading>,
    /// The previous hold, which tells the holder whether that hold ended in a crash.
    pub previous: Option<SharedHistoryEntry>,
    /// The record's count of failed attempts at a key's work.
    pub failed_attempts: u32,
}

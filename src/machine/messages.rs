//! What goes into the machine, and what comes out.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::guard::ReleaseOutcome;
use crate::lease::options::LeaseConfig;
use crate::lease::state::LossReason;
use crate::machine::{HandoffOffer, Snapshot};
use crate::protocol::admission::{Access, ListedTickets, SeenIds};
use crate::protocol::expiry::ExpiryRule;
use crate::record::{Kind, OnceResult, PendingBreak, Record, SharedHistoryEntry, Ticket};
use crate::runtime::rng::Randomness;
use crate::storage::{Read, RetryPolicy, StoreTimeBounds, Version, WriteOutcome};
use crate::types::error::{Error, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// Identifies a call, an order or an edit. A guard has the number of its call. Numbers rise, so they show what
/// came before a request even while the clocks stand still.
pub type OpId = u64;

/// What the machine asks of its process. No method waits or sends a request.
pub trait Environment {
    /// The source of ids, nonces and jitter.
    fn rng(&self) -> &dyn Randomness;
    /// What the process has learned about the store.
    fn store(&self) -> StoreProfile;
    /// Why this guard has lost its lease. Only the guard judges its deadline.
    fn loss(&self, guard: OpId) -> Option<LossReason>;
    /// Until when this process holds the session: a past time if a late renewal may continue it. `None` after its end.
    fn session_end(&self, session: HolderId) -> Option<BootTime>;
    /// The session that calls with this TTL share, if it is open.
    fn shared_session(&mut self, ttl: Duration) -> Option<HolderId>;
    /// Whether other processes of this host want a lease with these terms.
    fn host_waiters(&self, terms: &LeaseConfig, now: BootTime) -> HostWaiters;
    /// The record that an [`Edit`] makes of the known one. `None` leaves it as it is.
    fn apply_update(
        &mut self,
        edit: OpId,
        known: &Snapshot,
        now: ClockReading,
    ) -> Result<Option<Record>>;
}

/// What a process has learned about its store.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreProfile {
    /// How long a read usually takes.
    pub round_trip: Duration,
    /// How long a write usually takes.
    pub write_time: Duration,
    /// The resolution of its stamps.
    pub margin: Duration,
    /// Whether it has passed the check of its conditions.
    pub is_verified: bool,
    /// Whether it lets this process create and delete ticket objects.
    pub has_ticket_objects: bool,
    /// Whether the processes of this host hand its leases to each other.
    pub has_host_handoff: bool,
}

/// How much other processes of this host want a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostWaiters {
    /// This process is in no line with others.
    None,
    /// None of them waits now.
    Recent,
    /// One waits.
    Waiting,
    /// One waits, and comes before further tasks of this process.
    Overdue,
}

/// How long a call waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// One read, and one attempt if the lock is free.
    Try,
    /// Until this time.
    Until(BootTime),
    /// As long as another owner holds the lock.
    Forever,
}

/// A call that wants a lease.
#[derive(Clone, Debug)]
pub struct AcquireRequest {
    /// New for this call.
    pub id: HolderId,
    pub kind: Kind,
    /// A call that queues without a session of its own uses the shared one.
    pub access: Access,
    pub config: Arc<LeaseConfig>,
    pub role: Role,
    pub since: ClockReading,
    pub wait: Wait,
}

/// The part of a call in a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It has no quorum.
    Single,
    /// It only finds out whether it could enter.
    PreVote,
    /// It enters with exactly the token after this one.
    Vote(FencingToken),
    /// It enters with this token, which a majority has issued.
    Join(FencingToken),
}

/// A change that needs no lease, such as a break. [`Environment::edit`] decides it.
#[derive(Clone, Copy, Debug)]
pub struct Update {
    /// Whether the decision needs a request that began after it.
    pub needs_fresh_read: bool,
    /// Whether the record has existed, so that only the store may deny it (hazard H30).
    pub expect_present: bool,
    /// The timeout of each request.
    pub request_timeout: Duration,
    /// The time for all attempts of one write.
    pub total_timeout: Duration,
}

/// What the process has to do for the machine. Durations are timeouts.
#[derive(Clone, Debug)]
pub enum Action {
    /// Read the record, `unless` it has this version. [`Response::Read`] follows.
    Read { unless: Option<Version>, existed: bool, limit: Duration },
    /// [`Response::Write`] follows.
    Write(Write),
    /// [`Answer::Fact`] follows.
    Query(Query, Duration),
    /// Create the object, and keep it until [`Event::TicketUsed`]. [`Answer::NoTicket`] follows a failure.
    CreateTicket(Box<Ticket>, Duration),
    /// List the new ticket objects for the release of this entry. [`Response::Tickets`] follows a success.
    ListTickets(HolderId, SeenIds, Duration),
    /// Delete the ticket objects of these dead acquisitions.
    DeleteTickets(Vec<HolderId>, Duration),
}

/// A conditional write of the record.
#[derive(Clone, Debug)]
pub struct Write {
    pub record: Arc<Record>,
    /// The record from which it was made, and its version.
    pub before: Option<Arc<Record>>,
    pub expected: Option<Version>,
    pub policy: RetryPolicy,
    /// Whether it releases a session, whose record can then be deleted.
    pub closes_session: bool,
}

/// What a call needs to know beside the record.
#[derive(Clone, Copy, Debug)]
pub enum Query {
    /// Does the store keep conditions?
    CheckStore,
    /// What time is it at the store?
    StoreTime,
    /// Where do the tokens of a new record start?
    InitialToken(Option<StoreTimeBounds>),
    /// Is this session alive? The process ends it if it has expired (hazard H25).
    Session { id: HolderId, ttl: Duration, store_clock: bool },
    /// Can the shared session of this TTL be opened?
    OpenSession(Duration, Wait),
}

/// The result of a [`Step`].
#[derive(Clone, Debug)]
pub enum Response {
    Read(Result<Box<Read>>),
    Write(WriteOutcome),
    Query(Result<QueryResult>),
    TicketFailed(HolderId),
    Tickets(HolderId, ListedTickets),
}

/// The answer to a [`Question`].
#[derive(Clone, Copy, Debug)]
pub enum QueryResult {
    /// The store is fit, or the session is open.
    Yes,
    StoreTime(Option<StoreTimeBounds>),
    InitialToken(FencingToken),
    /// `None` after the end of the session.
    Session(HolderId, Option<SessionLiveness>),
}

/// What is known of an open session.
#[derive(Clone, Copy, Debug)]
pub struct SessionLiveness {
    /// It expires then, unless its owner renews it.
    pub until: BootTime,
    /// Its owner should have renewed it by then.
    pub renewed_by: BootTime,
}

/// What callers and guards have to learn, in this order.
#[derive(Clone, Debug)]
pub enum Event {
    /// The only reply to this call, order or edit.
    Reply(OpId, Result<Reply>),
    /// The store acknowledged a renewal that was sent after this reading.
    Renewed(OpId, ClockReading),
    RenewalFailed(OpId, Error),
    Lost(OpId, LossReason),
    /// The machine no longer knows this guard.
    Ended(OpId),
    /// For all guards: since when another process has waited.
    WaitersSeen(Option<WallTime>),
    /// For the guard of a session: the broken entries under it (hazard H48).
    BreaksSeen(Vec<PendingBreak>),
    /// The object of this ticket can be deleted.
    TicketUsed(HolderId),
    TookOver(ExpiryRule),
    /// Calls go on although several requests in a row have failed.
    Outage(Error),
    /// The lease is for the next process of this host. The release with this number has no reply yet.
    Offered(OpId, Box<HandoffOffer>),
}

/// The end of a call, an order or an edit.
#[derive(Clone, Debug)]
pub enum Reply {
    Granted(Grant),
    /// The call did not enter. The record lets it in at that time, or now if there is none.
    Busy(Box<Snapshot>, Option<BootTime>),
    /// The work has a result already.
    Done(Box<OnceResult>),
    /// The order was executed.
    Executed,
    Released(ReleaseOutcome),
    /// The record after an edit, and a reading before its write if there was one.
    Updated(Box<Snapshot>, Option<ClockReading>),
}

/// A lease for a new guard.
#[derive(Clone, Debug)]
pub struct Grant {
    pub request: AcquireRequest,
    /// The id on record. It differs from that of the call after a hand-off.
    pub entry: HolderId,
    pub token: FencingToken,
    /// A reading before the write from which the lease counts.
    pub valid_from: ClockReading,
    pub renewals: u64,
    pub session: Option<HolderId>,
    pub provisional_ttl: Option<Duration>,
    pub previous: Option<SharedHistoryEntry>,
}

impl Wait {
    /// `at`, or the end of the wait if that is earlier.
    pub(crate) fn clamp_to_deadline(self, at: BootTime) -> BootTime {
        match self {
            Self::Until(end) => at.min(end),
            Self::Try | Self::Forever => at,
        }
    }

    /// Whether the wait has ended.
    pub(crate) fn is_over(self, now: BootTime) -> bool {
        match self {
            Self::Try => true,
            Self::Until(end) => now >= end,
            Self::Forever => false,
        }
    }
}

impl AcquireRequest {
    /// Whether it wants a lock with a lease of its own.
    pub(super) fn is_plain(&self) -> bool {
        self.kind == Kind::Lock && self.access == Access::EXCLUSIVE && self.role == Role::Single
    }

    /// Whether its lease can pass between calls with equal terms.
    pub(crate) fn can_hand_off(&self) -> bool {
        self.is_plain() && self.config.local_handoff
    }
}

//! What goes into the machine, and what comes out.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::guard::ReleaseOutcome;
use crate::lease::options::LeaseConfig;
use crate::lease::state::LossReason;
use crate::machine::{Known, SavedState};
use crate::protocol::admission::{ListedTickets, SeenTurns, Share};
use crate::protocol::expiry::Rule;
use crate::record::{BreakMark, Done, Kind, Record, SharedTenure, Ticket};
use crate::runtime::rng::Randomness;
use crate::storage::{Read, RetryPolicy, StoreNow, Version, WriteOutcome};
use crate::types::error::{Error, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// Identifies a call, an order or an edit. A guard has the number of its call. Numbers rise, so they show what
/// came before a request even while the clocks stand still.
pub type Number = u64;

/// What the machine asks of its process. No method waits or sends a request.
pub trait Surroundings {
    /// The source of ids, nonces and jitter.
    fn rng(&self) -> &dyn Randomness;
    /// What the process has learned about the store.
    fn store(&self) -> StoreFacts;
    /// Why this guard has lost its lease. Only the guard judges its deadline.
    fn loss(&self, guard: Number) -> Option<LossReason>;
    /// Until when this process holds the session: a past time if a late renewal may continue it. `None` after its end.
    fn session_end(&self, session: HolderId) -> Option<BootTime>;
    /// The session that calls with this TTL share, if it is open.
    fn shared_session(&mut self, ttl: Duration) -> Option<HolderId>;
    /// Whether other processes of this host want a lease with these terms.
    fn demand(&self, terms: &LeaseConfig, now: BootTime) -> Demand;
    /// The record that an [`Edit`] makes of the known one. `None` leaves it as it is.
    fn edit(&mut self, edit: Number, known: &Known, now: ClockReading) -> Result<Option<Record>>;
}

/// What a process has learned about its store.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreFacts {
    /// How long a read usually takes.
    pub round_trip: Duration,
    /// How long a write usually takes.
    pub write_time: Duration,
    /// The resolution of its stamps.
    pub margin: Duration,
    /// Whether it has passed the check of its conditions.
    pub is_known_fit: bool,
    /// Whether it lets this process create and delete ticket objects.
    pub has_ticket_objects: bool,
    /// Whether the processes of this host hand its leases to each other.
    pub has_host_handoff: bool,
}

/// How much other processes of this host want a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// This process is in no line with others.
    None,
    /// None of them waits now.
    Lately,
    /// One waits.
    Waits,
    /// One waits, and comes before further tasks of this process.
    IsNext,
}

/// How long a call waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// One read, and one attempt if the lock is free.
    No,
    /// Until this time.
    Until(BootTime),
    /// As long as another owner holds the lock.
    Forever,
}

/// A call that wants a lease.
#[derive(Clone, Debug)]
pub struct Call {
    /// New for this call.
    pub id: HolderId,
    pub kind: Kind,
    /// A call that queues without a session of its own uses the shared one.
    pub share: Share,
    pub terms: Arc<LeaseConfig>,
    pub role: Role,
    pub since: ClockReading,
    pub wait: Wait,
}

/// The part of a call in a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It has no quorum.
    Alone,
    /// It only finds out whether it could enter.
    Survey,
    /// It enters with exactly the token after this one.
    Vote(FencingToken),
    /// It enters with this token, which a majority has issued.
    Join(FencingToken),
}

/// A change that needs no lease, such as a break. [`Surroundings::edit`] decides it.
#[derive(Clone, Copy, Debug)]
pub struct Edit {
    /// Whether the decision needs a request that began after it.
    pub reads_first: bool,
    /// Whether the record has existed, so that only the store may deny it (hazard H30).
    pub existed: bool,
    /// The timeout of each request.
    pub request: Duration,
    /// The time for all attempts of one write.
    pub total: Duration,
}

/// What the process has to do for the machine. Durations are timeouts.
#[derive(Clone, Debug)]
pub enum Step {
    /// Read the record, `unless` it has this version. [`Answer::Read`] follows.
    Read { unless: Option<Version>, existed: bool, limit: Duration },
    /// [`Answer::Write`] follows.
    Write(Write),
    /// [`Answer::Fact`] follows.
    Ask(Question, Duration),
    /// Create the object, and keep it until [`Notice::TicketUsed`]. [`Answer::NoTicket`] follows a failure.
    CreateTicket(Box<Ticket>, Duration),
    /// List the new ticket objects for the release of this entry. [`Answer::Tickets`] follows a success.
    ListTickets(HolderId, SeenTurns, Duration),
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
pub enum Question {
    /// Does the store keep conditions?
    Fitness,
    /// What time is it at the store?
    Time,
    /// Where do the tokens of a new record start?
    FirstToken(Option<StoreNow>),
    /// Is this session alive? The process ends it if it has expired (hazard H25).
    Session { id: HolderId, ttl: Duration, store_clock: bool },
    /// Can the shared session of this TTL be opened?
    OpenSession(Duration, Wait),
}

/// The result of a [`Step`].
#[derive(Clone, Debug)]
pub enum Answer {
    Read(Result<Box<Read>>),
    Write(WriteOutcome),
    Fact(Result<Fact>),
    NoTicket(HolderId),
    Tickets(HolderId, ListedTickets),
}

/// The answer to a [`Question`].
#[derive(Clone, Copy, Debug)]
pub enum Fact {
    /// The store is fit, or the session is open.
    Yes,
    Time(Option<StoreNow>),
    FirstToken(FencingToken),
    /// `None` after the end of the session.
    Session(HolderId, Option<Alive>),
}

/// What is known of an open session.
#[derive(Clone, Copy, Debug)]
pub struct Alive {
    /// It expires then, unless its owner renews it.
    pub until: BootTime,
    /// Its owner should have renewed it by then.
    pub renewed_by: BootTime,
}

/// What callers and guards have to learn, in this order.
#[derive(Clone, Debug)]
pub enum Notice {
    /// The only reply to this call, order or edit.
    Reply(Number, Result<Reply>),
    /// The store acknowledged a renewal that was sent after this reading.
    Renewed(Number, ClockReading),
    RenewalFailed(Number, Error),
    Lost(Number, LossReason),
    /// The machine no longer knows this guard.
    Ended(Number),
    /// For all guards: since when another process has waited.
    Wanted(Option<WallTime>),
    /// For the guard of a session: the broken entries under it (hazard H48).
    Breaks(Vec<BreakMark>),
    /// The object of this ticket can be deleted.
    TicketUsed(HolderId),
    TookOver(Rule),
    /// Calls go on although several requests in a row have failed.
    Outage(Error),
    /// The lease is for the next process of this host. The release with this number has no reply yet.
    Left(Number, Box<SavedState>),
}

/// The end of a call, an order or an edit.
#[derive(Clone, Debug)]
pub enum Reply {
    Granted(NewLease),
    /// The call did not enter. The record lets it in at that time, or now if there is none.
    Outside(Box<Known>, Option<BootTime>),
    /// The work has a result already.
    Done(Box<Done>),
    /// The order was executed.
    Executed,
    Released(ReleaseOutcome),
    /// The record after an edit, and a reading before its write if there was one.
    Edited(Box<Known>, Option<ClockReading>),
}

/// A lease for a new guard.
#[derive(Clone, Debug)]
pub struct NewLease {
    pub call: Call,
    /// The id on record. It differs from that of the call after a hand-off.
    pub entry: HolderId,
    pub token: FencingToken,
    /// A reading before the write from which the lease counts.
    pub sent: ClockReading,
    pub renewals: u64,
    pub session: Option<HolderId>,
    pub first_ttl: Option<Duration>,
    pub previous: Option<SharedTenure>,
}

impl Wait {
    /// `at`, or the end of the wait if that is earlier.
    pub(crate) fn cut(self, at: BootTime) -> BootTime {
        match self {
            Self::Until(end) => at.min(end),
            Self::No | Self::Forever => at,
        }
    }

    /// Whether the wait has ended.
    pub(crate) fn is_over(self, now: BootTime) -> bool {
        match self {
            Self::No => true,
            Self::Until(end) => now >= end,
            Self::Forever => false,
        }
    }
}

impl Call {
    /// Whether it wants a lock with a lease of its own.
    pub(super) fn is_plain(&self) -> bool {
        self.kind == Kind::Lock && self.share == Share::ALONE && self.role == Role::Alone
    }

    /// Whether its lease can pass between calls with equal terms.
    pub(crate) fn hands_off(&self) -> bool {
        self.is_plain() && self.terms.hands_off
    }
}

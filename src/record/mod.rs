//! The record on the store: one small JSON object for each lock, semaphore, session or other primitive. Only
//! this folder knows its JSON.
//!
//! `docs/PROTOCOL.md` describes the format. A record that this version does not fully understand is never
//! rewritten. The [`RecordError`] names the path and the fault, and the lock counts as held (hazard H10).

mod arrival;
mod decode;
mod encode;
mod error;
mod fence_metadata;
pub(crate) mod key;
mod payload;
pub(crate) mod remains;
mod tenure;
mod ticket;

use std::time::Duration;

use serde::Serialize;

pub use crate::record::arrival::{Arrival, MAX_MEMBER, MAX_MEMBERS};
pub(crate) use crate::record::encode::{rfc3339_or_null, to_pretty_json};
pub use crate::record::error::RecordError;
pub use crate::record::fence_metadata::{FenceMetadata, MAX_WRITE_IDS, WriteId};
pub(crate) use crate::record::fence_metadata::{content_length, padding};
pub use crate::record::payload::{Done, Payload};
pub(crate) use crate::record::remains::Remains;
pub(crate) use crate::record::tenure::hold_times;
pub use crate::record::tenure::{Ended, PastHolder, SharedTenure, Tenure};
pub use crate::record::ticket::Ticket;
pub use crate::types::holder::{Identity, Nonce};

use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The only format so far.
pub(crate) const FORMAT: u64 = 1;
/// The number of past tenures that a record remembers.
pub(crate) const MAX_HISTORY: usize = 16;
/// The largest number of holders in a record that can have several.
pub const MAX_HOLDERS: usize = 128;
/// The largest number of waiters in the queue of a record. Further waiters wait without a ticket.
pub const MAX_WAITERS: usize = 64;
/// The largest number of permits of a semaphore.
pub const MAX_PERMITS: u32 = 65_536;
/// The range of tokens, for error messages.
const TOKENS: &str = "0 to 2^52";
/// The shortest TTL in a record.
pub(crate) const MIN_TTL: Duration = Duration::from_secs(1);
/// The longest TTL in a record.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// The shortest retention of a result.
pub(crate) const MIN_RETENTION: Duration = Duration::from_secs(1);
/// The longest retention of a result that is not kept forever: a hundred years.
pub(crate) const MAX_RETENTION: Duration = Duration::from_secs(36_525 * 24 * 60 * 60);

/// Fields that this version does not know. They survive a rewrite.
type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// The primitive of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A lock.
    Lock,
    /// A lock with one writer or several readers.
    RwLock,
    /// A semaphore.
    Semaphore,
    /// Opens when enough members have arrived, and stays open.
    Latch,
    /// Work that runs once.
    Once,
    /// A session: one lease for everything that a process holds under it.
    Session,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 6] =
        [Self::Lock, Self::RwLock, Self::Semaphore, Self::Latch, Self::Once, Self::Session];

    /// The kind's name in the record.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::RwLock => "rwlock",
            Self::Semaphore => "semaphore",
            Self::Latch => "latch",
            Self::Once => "once",
            Self::Session => "session",
        }
    }

    /// Whether records of both kinds have the same keys. Then a name of one kind can be opened as the other
    /// by mistake.
    pub fn shares_keys_with(self, other: Self) -> bool {
        let alone = |kind| matches!(kind, Self::Once | Self::Session);
        self == other || !(alone(self) || alone(other))
    }

    /// The largest record at keys of this kind, in bytes of JSON. Many holders need space, and so does a
    /// result.
    pub(crate) const fn max_bytes(self) -> usize {
        match self {
            Self::Once => 64 * 1024 + Payload::MAX_RESULT_BYTES,
            Self::Session => 64 * 1024,
            _ => 256 * 1024,
        }
    }

    pub(crate) const fn described(self) -> &'static str {
        match self {
            Self::Lock => "a lock",
            Self::RwLock => "a lock for readers and writers",
            Self::Semaphore => "a semaphore",
            Self::Latch => "a latch",
            Self::Once => "work that is run once",
            Self::Session => "a session",
        }
    }
}

/// The mode in which a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// With no other holder.
    Exclusive,
    /// With other holders in this mode.
    Shared,
}

impl Mode {
    /// The mode's name in the record.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
        }
    }
}

/// The record of a lock or another primitive.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The primitive.
    pub kind: Kind,
    /// The highest token ever issued under this name. It never falls.
    pub token: FencingToken,
    /// New for each write.
    pub nonce: Nonce,
    /// The leases of the holders. Empty if the lock is free.
    pub holders: Vec<Lease>,
    /// The number of permits of a semaphore, or of members for which a latch waits. Otherwise 1.
    pub limit: u32,
    /// The last payload that a holder has set.
    pub payload: Option<Payload>,
    /// The result of work that runs once. Never set in a lock's record.
    pub done: Option<Done>,
    /// The arrivals at a latch in their order, each member once.
    pub arrived: Vec<Arrival>,
    /// The last tenures, oldest first.
    pub history: Vec<SharedTenure>,
    /// The queue of waiters. The first one enters next.
    pub waiters: Vec<Ticket>,
    /// Since when a process without a ticket has waited for these holders, by its wall clock.
    pub wanted_since: Option<WallTime>,
    /// The holders that an operator has ordered to stop. A session has those under it, until its next renewal.
    pub breaks: Vec<BreakMark>,
    unknown: UnknownFields,
}

/// An operator's order that a holder stops.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BreakMark {
    /// The identity of the acquisition.
    pub id: HolderId,
    /// The author of the break.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The reason, if the author gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// One holder's entry in a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Lease {
    /// The identity of the acquisition.
    pub id: HolderId,
    /// Its fencing token.
    pub token: FencingToken,
    /// The mode of the lease.
    pub mode: Mode,
    /// The number of permits of a semaphore. Otherwise 1.
    pub permits: u32,
    /// The session that keeps the lease alive, if there is one. Such an entry is not renewed, and lasts until
    /// its session ends.
    pub session: Option<HolderId>,
    /// The duration of the lease after each renewal, its own or its session's. All processes judge the lease
    /// by it.
    pub ttl: Duration,
    /// The duration of an entry under a session until its first renewal, which removes this limit. Absent if
    /// only the session ends the entry.
    pub first_ttl: Option<Duration>,
    /// The number of renewals.
    pub renewals: u64,
    /// The time of the acquisition by the holder's wall clock.
    pub acquired_at: WallTime,
    /// The time of the last renewal by the holder's wall clock.
    pub renewed_at: WallTime,
    /// The planned time of the next automatic renewal by the holder's wall clock. Waiters only use it to
    /// choose when to poll.
    pub renews_at: Option<WallTime>,
    /// The end of the lease by the holder's wall clock, for people.
    pub expires_at: WallTime,
    /// The time of the release, if the entry stays for the rest of its minimum hold.
    pub released_at: Option<WallTime>,
    /// The holder's description.
    pub owner: Owner,
    /// The name that the holder's next process will have too, if it has one.
    pub identity: Option<Identity>,
    /// A count of renewals, and the store's stamp of a version of the record with that count.
    stamped: Option<(u64, WallTime)>,
    unknown: UnknownFields,
    owner_unknown: UnknownFields,
}

impl Record {
    /// A free lock's record with the counter `token`.
    pub fn free(token: FencingToken, nonce: Nonce) -> Self {
        Self::free_of(Kind::Lock, token, nonce)
    }

    /// A free record of this kind with the counter `token`.
    pub fn free_of(kind: Kind, token: FencingToken, nonce: Nonce) -> Self {
        Self {
            kind,
            token,
            nonce,
            holders: Vec::new(),
            limit: 1,
            payload: None,
            done: None,
            arrived: Vec::new(),
            history: Vec::new(),
            waiters: Vec::new(),
            wanted_since: None,
            breaks: Vec::new(),
            unknown: UnknownFields::new(),
        }
    }

    /// The entry of this acquisition, if it is on record.
    pub fn lease(&self, id: HolderId) -> Option<&Lease> {
        self.holders.iter().find(|lease| lease.id == id)
    }

    /// The ticket of this acquisition, if it is in the queue.
    pub fn ticket(&self, id: HolderId) -> Option<&Ticket> {
        self.waiters.iter().find(|ticket| ticket.id == id)
    }

    /// The order that this acquisition stops, if there is one.
    pub fn break_of(&self, id: HolderId) -> Option<&BreakMark> {
        self.breaks.iter().find(|mark| mark.id == id)
    }

    /// Adds a mark, unless its acquisition has one. Returns whether it is new.
    pub(crate) fn mark(&mut self, mark: &BreakMark) -> bool {
        let is_new = self.break_of(mark.id).is_none();
        self.breaks.extend(is_new.then(|| mark.clone()));
        is_new
    }

    /// Reserves `many` more tokens, if that many are left.
    pub(crate) fn reserve(&mut self, many: u64) {
        let raised = self.token.plus(many);
        if raised <= FencingToken::LAST {
            self.token = raised;
        }
    }

    /// Whether tokens are reserved for this entry. Another task or process of its host may then have it (hazard H54).
    pub(crate) fn may_have_handed_off(&self, lease: &Lease) -> bool {
        self.kind == Kind::Lock && self.token > lease.token
    }

    /// Whether the holders cannot know that a process waits for them.
    pub(crate) fn lacks_announcement(&self) -> bool {
        !self.holders.is_empty() && self.waited_for_since().is_none()
    }

    /// Since when another process has waited, by its wall clock. `None` if none has said so.
    pub(crate) fn waited_for_since(&self) -> Option<WallTime> {
        self.waiters.iter().map(|ticket| ticket.since).chain(self.wanted_since).min()
    }

    /// The number of permits that are held.
    pub fn permits_held(&self) -> u64 {
        self.holders.iter().map(|lease| u64::from(lease.permits)).sum()
    }

    /// The tenure of this acquisition, if it has ended and is still on record.
    pub fn tenure(&self, id: HolderId) -> Option<&Tenure> {
        self.history.iter().rev().find(|tenure| tenure.id == id).map(|tenure| &**tenure)
    }

    /// The last hold that work may have used.
    pub(crate) fn previous(&self) -> Option<&SharedTenure> {
        self.history.iter().rev().find(|tenure| tenure.ended != Ended::Abandoned)
    }

    /// Whether the history may have dropped the tenure of this acquisition.
    pub(crate) fn may_have_forgotten(&self, id: HolderId) -> bool {
        self.history.len() == MAX_HISTORY && self.tenure(id).is_none()
    }

    /// Keeps the store's stamp in the entries that end by time. So a rewrite by others does not make them
    /// younger (hazard H45).
    pub(crate) fn keep_stamp(&mut self, last_modified: WallTime) {
        for lease in self.holders.iter_mut().filter(|lease| lease.own_ttl().is_some()) {
            lease.stamped = Some((lease.renewals, lease.stamp(last_modified)));
        }
    }

    /// Adds the entry of a new holder.
    pub(crate) fn admit(&mut self, lease: Lease) {
        // It was news for the holders before.
        self.wanted_since = None;
        self.holders.reserve_exact(1);
        self.holders.push(lease);
    }

    /// Moves the entry of this acquisition into the history, if it is on record.
    pub(crate) fn retire_holder(&mut self, id: HolderId, end: Ended, at: WallTime) {
        self.retire(|lease| (lease.id == id).then(|| end.clone()), at);
    }

    /// Moves the entries for which `how` returns an end into the history. A marked entry ends as broken.
    pub(crate) fn retire(&mut self, how: impl Fn(&Lease) -> Option<Ended>, at: WallTime) {
        for lease in std::mem::take(&mut self.holders) {
            let Some(end) = how(&lease) else {
                self.holders.push(lease);
                continue;
            };
            let mark = self.break_of(lease.id).cloned();
            self.breaks.retain(|mark| mark.id != lease.id);
            let (ended, by, reason) =
                mark.map_or((end, None, None), |mark| (Ended::Broken, mark.by, mark.reason));
            let tenure = Tenure {
                id: lease.id,
                token: lease.token,
                owner: Owner { note: None, ..lease.owner },
                from: lease.acquired_at,
                to: at,
                ended,
                by,
                reason,
                unknown: UnknownFields::new(),
                owner_unknown: lease.owner_unknown,
            };
            self.history.push(tenure.into());
        }
        let surplus = self.history.len().saturating_sub(MAX_HISTORY);
        self.history.drain(..surplus);
    }
}

impl Lease {
    /// The largest count of renewals in a record.
    const MAX_RENEWALS: u64 = u64::MAX - 1;

    /// The next count of renewals. After the largest one, it starts again: other processes only check whether
    /// it has changed.
    pub(crate) const fn renewals_after(renewals: u64) -> u64 {
        if renewals < Self::MAX_RENEWALS { renewals + 1 } else { 0 }
    }

    /// A lease of `ttl` that was acquired at `at`.
    pub(crate) fn acquired(
        id: HolderId,
        token: FencingToken,
        ttl: Duration,
        at: WallTime,
        owner: Owner,
    ) -> Self {
        Self {
            id,
            token,
            mode: Mode::Exclusive,
            permits: 1,
            session: None,
            ttl,
            first_ttl: None,
            renewals: 0,
            acquired_at: at,
            renewed_at: at,
            renews_at: None,
            expires_at: at.plus(ttl),
            released_at: None,
            owner,
            identity: None,
            stamped: None,
            unknown: UnknownFields::new(),
            owner_unknown: UnknownFields::new(),
        }
    }

    /// Begins its TTL again, and ends a first lease.
    pub(crate) fn renew(&mut self, now: WallTime, next_in: Option<Duration>) {
        self.renewals = Self::renewals_after(self.renewals);
        (self.renewed_at, self.expires_at) = (now, now.plus(self.ttl));
        (self.renews_at, self.first_ttl) = (next_in.map(|by| now.plus(by)), None);
    }

    /// The planned time from its last write to its next renewal. A first lease is renewed once, after half of its time.
    pub(crate) fn renews_in(&self) -> Option<Duration> {
        self.first_ttl.map(|ttl| ttl / 2).or_else(|| Some(self.renews_at?.since(self.renewed_at)))
    }

    /// The store's earliest known stamp since the last renewal, in a record of `last_modified`.
    pub(crate) fn stamp(&self, last_modified: WallTime) -> WallTime {
        self.stamped_at().map_or(last_modified, |at| at.min(last_modified))
    }

    fn stamped_at(&self) -> Option<WallTime> {
        self.stamped.filter(|(renewals, _)| *renewals == self.renewals).map(|(_, at)| at)
    }

    /// The session whose end contenders wait for. A short first lease ends soon enough without it.
    pub(crate) fn watched_session(&self) -> Option<HolderId> {
        self.session.filter(|_| self.first_ttl.is_none_or(|first| first >= self.ttl))
    }

    /// Whether both entries come from one write of their holder. Others only add the store's stamp.
    pub fn is_same_write(&self, other: &Self) -> bool {
        *other == Self { stamped: other.stamped, ..self.clone() }
    }

    /// Whether a renewal is planned, or has happened. Only a renewal tells the holder of a break.
    pub(crate) fn is_renewed(&self) -> bool {
        let renews = self.session.is_some() || self.renews_at.is_some() || self.renewals > 0;
        renews && self.released_at.is_none()
    }

    /// The time after which the entry ends without a renewal of its own. `None` if only its session ends it.
    pub(crate) fn own_ttl(&self) -> Option<Duration> {
        self.first_ttl.or_else(|| self.session.is_none().then_some(self.ttl))
    }
}

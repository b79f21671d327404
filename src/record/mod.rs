//! The record on the store: one small JSON object for each lock, semaphore, session or other primitive. Only
//! this folder knows its JSON.
//!
//! `docs/PROTOCOL.md` describes the format. A record that this version does not fully understand is never
//! rewritten. The [`RecordError`] names the path and the fault, and the lock counts as held (hazard H10).

mod arrival;
mod decode;
mod encode;
mod error;
pub(crate) mod escape;
mod fence_metadata;
mod history;
pub mod key;
mod payload;
pub(crate) mod salvage;
mod ticket;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use crate::record::arrival::{Arrival, MAX_MEMBER, MAX_MEMBERS};
pub(crate) use crate::record::encode::{ms, rfc3339_or_null, to_pretty_json};
pub use crate::record::error::RecordError;
pub use crate::record::fence_metadata::{FenceMetadata, MAX_WRITE_IDS, WriteId};
pub(crate) use crate::record::fence_metadata::{content_length, padding};
pub use crate::record::history::{
    EndReason, Explanation, HistoryEntry, PastHolder, SharedHistoryEntry,
};
pub(crate) use crate::record::history::{cut_to_fit, hold_times};
pub use crate::record::payload::{OnceResult, Payload, StoredResult};
pub(crate) use crate::record::salvage::SalvagedFields;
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
/// The longest free text in bytes, such as the reason of a break or its author.
pub(crate) const MAX_TEXT: usize = 1024;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

/// The record of a lock or another primitive. Its fields have the order in which people read them.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Record {
    format: u64,
    /// The primitive.
    pub kind: Kind,
    /// The highest token ever issued under this name. It never falls.
    pub token: FencingToken,
    /// New for each write. The writer sets it, after all decisions.
    pub nonce: Nonce,
    /// The leases of the holders. Empty if the lock is free.
    pub holders: Vec<HolderEntry>,
    /// The number of permits of a semaphore, or of members for which a latch waits. Otherwise 1.
    pub limit: u32,
    /// The last payload that a holder has set.
    pub payload: Option<Payload>,
    /// The result of work that runs once. Never set in a lock's record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub done: Option<OnceResult>,
    /// The arrivals at a latch in their order, each member once. A latch is first written with its first arrival.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub arrived: Vec<Arrival>,
    /// The queue of waiters. The first one enters next.
    pub waiters: Vec<Ticket>,
    /// Since when a process without a ticket has waited for these holders, by its wall clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wanted_since: Option<WallTime>,
    /// The holders that an operator has ordered to stop. A session has those under it, until its next renewal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub breaks: Vec<PendingBreak>,
    /// How many parts the name had for the process that wrote the record, if the record names sessions: 2 for
    /// `payments/42`. It says where those sessions are. Only `storage/` sets and checks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name_parts: Option<u64>,
    /// The last tenures, oldest first.
    pub history: Vec<SharedHistoryEntry>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// An operator's order that a holder stops.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PendingBreak {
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
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HolderEntry {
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<HolderId>,
    /// The duration of the lease after each renewal, its own or its session's. All processes judge the lease
    /// by it.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// The duration of an entry under a session until its first renewal, which removes this limit. Absent if
    /// only the session ends the entry.
    #[serde(
        rename = "first_ttl_ms",
        serialize_with = "ms",
        skip_serializing_if = "Option::is_none"
    )]
    pub provisional_ttl: Option<Duration>,
    /// The number of renewals.
    pub renewals: u64,
    /// The time of the acquisition by the holder's wall clock.
    pub acquired_at: WallTime,
    /// The time of the last renewal by the holder's wall clock.
    pub renewed_at: WallTime,
    /// The planned time of the next automatic renewal by the holder's wall clock. Waiters only use it to
    /// choose when to poll.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renews_at: Option<WallTime>,
    /// The end of the lease by the holder's wall clock, for people.
    pub expires_at: WallTime,
    /// The time of the release, if the entry stays for the rest of its minimum hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub released_at: Option<WallTime>,
    /// What the holder said about its release. It waits here while the entry stays for its minimum hold, because
    /// it is then another process that moves the entry into the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<Box<Explanation>>,
    #[serde(flatten)]
    stamped: Option<Stamp>,
    /// The holder's description.
    pub owner: OwnerEntry,
    /// The name that the holder's next process will have too, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// The store's stamp of a version of the record, and an entry's count of renewals in that version.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Stamp {
    stamped_at: WallTime,
    stamped_renewals: u64,
}

/// An owner on record, with the fields that this version does not know.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnerEntry {
    pub(crate) known: Owner,
    unknown: UnknownFields,
}

impl OwnerEntry {
    fn new(known: Owner) -> Self {
        Self { known, unknown: UnknownFields::new() }
    }

    /// Notes would fill the queue and the history.
    fn without_note(mut self) -> Self {
        self.known.note = None;
        self
    }
}

impl std::ops::Deref for OwnerEntry {
    type Target = Owner;

    fn deref(&self) -> &Owner {
        &self.known
    }
}

impl Record {
    /// A record without holders, with the counter `token`.
    pub fn free(kind: Kind, limit: u32, token: FencingToken) -> Self {
        Self {
            format: FORMAT,
            kind,
            token,
            nonce: Nonce::from_random(0),
            holders: Vec::new(),
            limit,
            payload: None,
            done: None,
            arrived: Vec::new(),
            history: Vec::new(),
            waiters: Vec::new(),
            wanted_since: None,
            breaks: Vec::new(),
            name_parts: None,
            unknown: UnknownFields::new(),
        }
    }

    /// The entry of this acquisition, if it is on record.
    pub fn entry(&self, id: HolderId) -> Option<&HolderEntry> {
        self.holders.iter().find(|lease| lease.id == id)
    }

    /// The ticket of this acquisition, if it is in the queue.
    pub fn ticket(&self, id: HolderId) -> Option<&Ticket> {
        self.waiters.iter().find(|ticket| ticket.id == id)
    }

    /// The order that this acquisition stops, if there is one.
    pub fn break_of(&self, id: HolderId) -> Option<&PendingBreak> {
        self.breaks.iter().find(|mark| mark.id == id)
    }

    /// Adds a mark, unless its acquisition has one. Returns whether it is new.
    pub(crate) fn add_break(&mut self, mark: &PendingBreak) -> bool {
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

    /// Whether tokens are reserved for this entry. A later holder with one of them may then have the lease, although
    /// the entry still shows the first token.
    pub(crate) fn may_have_handed_off(&self, lease: &HolderEntry) -> bool {
        self.kind == Kind::Lock && self.token > lease.token
    }

    /// Whether a holder of this entry can have `token`: the entry's own, or one that is reserved for its hand-offs.
    pub(crate) fn may_have_issued(&self, lease: &HolderEntry, token: FencingToken) -> bool {
        let last = if self.may_have_handed_off(lease) { self.token } else { lease.token };
        (lease.token..=last).contains(&token)
    }

    /// Removes the process id from the entry of `id` if it has reserved tokens. This is for a process that may hand
    /// the lease to another one without a write. Its death would then say nothing about the holder (hazard H54).
    pub(crate) fn remove_pid_if_reserved(&mut self, id: HolderId) {
        let is_reserved = self.entry(id).is_some_and(|lease| self.may_have_handed_off(lease));
        if is_reserved && let Some(lease) = self.holders.iter_mut().find(|lease| lease.id == id) {
            lease.owner.known.pid = None;
        }
    }

    /// Describes the process to which the lease of `id` has moved. Nothing of the former holder may stay: a waiter that
    /// finds it dead, or its successor with the same identity, would end the lease (hazard H54).
    pub(crate) fn set_holder(&mut self, id: HolderId, owner: &Owner, identity: Option<&Identity>) {
        if let Some(lease) = self.holders.iter_mut().find(|lease| lease.id == id) {
            lease.owner.known = owner.clone();
            lease.identity = identity.cloned();
        }
    }

    /// Since when another process has waited, by its wall clock. `None` if none has said so.
    pub(crate) fn waited_for_since(&self) -> Option<WallTime> {
        self.waiters.iter().map(|ticket| ticket.since).chain(self.wanted_since).min()
    }

    /// Whether a holder or a waiter depends on a session.
    pub(crate) fn names_sessions(&self) -> bool {
        !self.waiters.is_empty() || self.holders.iter().any(|lease| lease.session.is_some())
    }

    /// The number of permits that are held.
    pub fn permits_held(&self) -> u64 {
        self.holders.iter().map(|lease| u64::from(lease.permits)).sum()
    }

    /// The tenure of this acquisition, if it has ended and is still on record.
    pub fn history_entry(&self, id: HolderId) -> Option<&HistoryEntry> {
        self.history.iter().rev().find(|tenure| tenure.id == id).map(|tenure| &**tenure)
    }

    /// The last hold that work may have used.
    pub(crate) fn previous(&self) -> Option<&SharedHistoryEntry> {
        self.history.iter().rev().find(|tenure| tenure.ended != EndReason::Abandoned)
    }

    /// Whether the history may have dropped the tenure of this acquisition.
    pub(crate) fn may_have_forgotten(&self, id: HolderId) -> bool {
        self.history.len() == MAX_HISTORY && self.history_entry(id).is_none()
    }

    /// Keeps the store's stamp in the entries that end by time. So a rewrite by others does not make them
    /// younger (hazard H45).
    pub(crate) fn keep_stamp(&mut self, last_modified: WallTime) {
        for lease in self.holders.iter_mut().filter(|lease| lease.own_ttl().is_some()) {
            let stamped_at = lease.stamp(last_modified);
            lease.stamped = Some(Stamp { stamped_at, stamped_renewals: lease.renewals });
        }
    }

    /// Adds the entry of a new holder.
    pub(crate) fn admit(&mut self, lease: HolderEntry) {
        // It was news for the holders before.
        self.wanted_since = None;
        self.holders.reserve_exact(1);
        self.holders.push(lease);
    }

    /// Moves the entry of this acquisition into the history, if it is on record.
    pub(crate) fn move_holder_to_history(&mut self, id: HolderId, end: EndReason, at: WallTime) {
        self.push_history(|lease| (lease.id == id).then(|| end.clone()), at);
    }

    /// Moves the entries for which `how` returns an end into the history. A marked entry ends as broken,
    /// unless its work has finished.
    pub(crate) fn push_history(
        &mut self,
        how: impl Fn(&HolderEntry) -> Option<EndReason>,
        at: WallTime,
    ) {
        for lease in std::mem::take(&mut self.holders) {
            let Some(end) = how(&lease) else {
                self.holders.push(lease);
                continue;
            };
            let mark = self.break_of(lease.id).cloned();
            self.breaks.retain(|mark| mark.id != lease.id);
            let (ended, by, reason) = match (mark, lease.explanation) {
                (Some(mark), _) if end == EndReason::Finished => (end, mark.by, mark.reason),
                (Some(mark), _) => (EndReason::Broken, mark.by, mark.reason),
                (None, Some(said)) if said.failed => (EndReason::Failed, None, said.reason),
                (None, Some(said)) => (end, None, said.reason),
                (None, None) => (end, None, None),
            };
            let tenure = HistoryEntry {
                id: lease.id,
                token: lease.token,
                owner: lease.owner.without_note(),
                from: lease.acquired_at,
                to: at,
                ended,
                by,
                reason,
                unknown: UnknownFields::new(),
            };
            self.add_to_history(tenure);
        }
    }

    /// Erases the result, and leaves a line in the history with the id, the author and the reason of `order`.
    pub(crate) fn erase_result(&mut self, order: PendingBreak, at: WallTime) {
        let Some(done) = self.done.take() else { return };
        self.add_to_history(HistoryEntry {
            id: order.id,
            token: done.token,
            owner: done.owner,
            from: done.at,
            to: at,
            ended: EndReason::Forgotten,
            by: order.by,
            reason: order.reason,
            unknown: UnknownFields::new(),
        });
    }

    fn add_to_history(&mut self, tenure: HistoryEntry) {
        self.history.push(tenure.into());
        while self.history.len() > MAX_HISTORY {
            let oldest = self.history.len() - self.recent_history().len();
            self.history.remove(oldest);
        }
    }

    /// The tenures from which none is missing. If all later ones were abandoned, the last hold that work has used
    /// stays before them, however old it is: the next holder has to know if that one crashed.
    pub(crate) fn recent_history(&self) -> &[SharedHistoryEntry] {
        let last_used =
            self.history.iter().rposition(|tenure| tenure.ended != EndReason::Abandoned);
        if last_used == Some(0) { &self.history[1..] } else { &self.history }
    }
}

impl HolderEntry {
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
            provisional_ttl: None,
            renewals: 0,
            acquired_at: at,
            renewed_at: at,
            renews_at: None,
            expires_at: at.plus(ttl),
            released_at: None,
            explanation: None,
            owner: OwnerEntry::new(owner),
            identity: None,
            stamped: None,
            unknown: UnknownFields::new(),
        }
    }

    /// Begins its TTL again, and ends a first lease.
    pub(crate) fn renew(&mut self, now: WallTime, next_in: Option<Duration>) {
        (self.renewals, self.stamped) = (Self::renewals_after(self.renewals), None);
        (self.renewed_at, self.expires_at) = (now, now.plus(self.ttl));
        (self.renews_at, self.provisional_ttl) = (next_in.map(|by| now.plus(by)), None);
    }

    /// The planned time from its last write to its next renewal. A first lease is renewed once, after half of its time.
    pub(crate) fn renews_in(&self) -> Option<Duration> {
        self.provisional_ttl
            .map(|ttl| ttl / 2)
            .or_else(|| Some(self.renews_at?.since(self.renewed_at)))
    }

    /// The store's earliest known stamp since the last renewal, in a record of `last_modified`.
    pub(crate) fn stamp(&self, last_modified: WallTime) -> WallTime {
        let valid = self.stamped.filter(|stamp| stamp.stamped_renewals == self.renewals);
        valid.map_or(last_modified, |stamp| stamp.stamped_at.min(last_modified))
    }

    /// The session whose end contenders wait for. A short first lease ends soon enough without it.
    pub(crate) fn watched_session(&self) -> Option<HolderId> {
        self.session.filter(|_| self.provisional_ttl.is_none_or(|first| first >= self.ttl))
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
        self.provisional_ttl.or_else(|| self.session.is_none().then_some(self.ttl))
    }
}

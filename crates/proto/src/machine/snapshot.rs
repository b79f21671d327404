//! The latest version of a record that this process has seen, and what we know about that version.
//!
//! A snapshot is a cache, and may be stale at any time. That is harmless for writes: each is a
//! compare-and-swap on the snapshot's version, and fails if the record has changed. It does matter
//! for replies that involve no write, such as "the lock is busy". So the snapshot records which
//! operations preceded its request. See [`Snapshot::was_requested_after`].
//!
//! Discarding a snapshot costs requests and time, but never affects safety.

use std::sync::Arc;
use std::time::Duration;

use crate::inspect::LockInfo;
use crate::machine::errors::unreadable;
use crate::machine::op::OpId;
use crate::protocol::expiry::{
    Evidence, Expiry, ExpiryRule, Observations, StoreTime, TicketStatuses, check_expiry,
    takeover_delay,
};
use crate::protocol::late_creation;
use crate::record::salvage::SalvagedFields;
use crate::record::{HolderEntry, Record, RecordError};
use crate::storage::{Read, StoreTimeBounds, Version};
use crate::types::error::Result;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// Placeholder for an unknown `Last-Modified` time. It is later than any real time, so it can never
/// prove that a record is old.
pub(super) const NOT_PROVEN_OLD: WallTime = WallTime::from_micros(i64::MAX);

/// One version of a record. The default value means that nothing is known about the record.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    content: Content,
    /// `None` if there is no object.
    version: Option<Version>,
    /// By the store's clock. Only a full read provides this, not the response to a write.
    last_modified: Option<WallTime>,
    /// When we first received this version.
    first_seen: BootTime,
    /// When the store last confirmed this version.
    last_seen: BootTime,
    /// Whether we wrote this version and haven't read it in full since.
    written_by_us: bool,

    /// The newest operation that existed when the request for this snapshot was sent.
    requested_after: Option<OpId>,
    /// The newest operation that existed when the response arrived.
    received_after: Option<OpId>,

    /// When each entry was first seen in its current state. Carried over between versions.
    observations: Observations,
    /// The largest token in this version or any earlier one that we have seen.
    max_token: Option<FencingToken>,

    /// The store's time, from the response or from a query.
    store_time: Option<StoreTimeBounds>,
    /// Whether we have queried the store's time since the last response. This keeps a query that
    /// comes back empty from being repeated in a loop.
    has_queried_store_time: bool,
    /// Where the tokens start if we have to create the record.
    initial_token: Option<FencingToken>,
    /// When the request that found no object was sent. Boxed because most snapshots have a record.
    found_absent: Option<Box<ClockReading>>,
}

#[derive(Clone, Debug, Default)]
enum Content {
    /// There is no object, or we haven't read it yet.
    #[default]
    Absent,
    Valid(Arc<Record>),
    /// The object exists, but isn't a record that this version of the library understands.
    Corrupt(Box<(RecordError, SalvagedFields)>),
}

impl Snapshot {
    /// Returns the record, or `None` if it is absent, corrupt or not yet known.
    pub fn record(&self) -> Option<&Record> {
        self.shared_record().map(Arc::as_ref)
    }

    /// Like [`record`](Self::record), but returns the `Arc` so that the caller can keep it.
    pub fn shared_record(&self) -> Option<&Arc<Record>> {
        match &self.content {
            Content::Valid(record) => Some(record),
            Content::Absent | Content::Corrupt(_) => None,
        }
    }

    /// If the object isn't a valid record, returns the reason and the fields that could be
    /// salvaged.
    pub fn corruption(&self) -> Option<&(RecordError, SalvagedFields)> {
        match &self.content {
            Content::Corrupt(corruption) => Some(corruption),
            Content::Absent | Content::Valid(_) => None,
        }
    }

    /// Returns the record, or `None` if it is absent. `name` is used in the error message.
    ///
    /// # Errors
    /// Fails if the record is corrupt. It may describe a live holder, so it must never be treated
    /// as absent and overwritten (hazard H10).
    pub fn readable(&self, name: &str) -> Result<Option<&Record>> {
        match self.corruption() {
            Some((error, _)) => Err(unreadable(name, error.clone())),
            None => Ok(self.record()),
        }
    }

    /// Returns the oldest holder's entry.
    pub fn holder(&self) -> Option<&HolderEntry> {
        self.record()?.holders.first()
    }

    /// Returns the user-facing view of the record. A corrupt record is shown as absent.
    pub fn info(&self, name: &str) -> Box<LockInfo> {
        Box::new(match self.record() {
            Some(record) => {
                LockInfo::from_record(name, record, self.last_modified, self.store_time)
            }
            None => LockInfo::absent(name),
        })
    }

    /// Returns the object's version, or `None` if there is no object.
    pub fn version(&self) -> Option<&Version> {
        self.version.as_ref()
    }

    /// Returns the version to use in a conditional read, or `None` if the read must be a full one.
    ///
    /// A full read is needed for a [corrupt object](Self::version_unless_corrupt), and for a record
    /// that we last saw at least [`late_creation::MAX_DELAY`] ago. That record may have been pruned
    /// and then recreated with the version that we remember, by a late duplicate of its creation.
    /// Only a full read shows that its counter is then too low (hazard H65).
    ///
    /// This doesn't protect a write that is sent without a read, and the boot clock may stop while
    /// a virtual machine is paused.
    pub fn version_for_conditional_read(&self, now: BootTime) -> Option<&Version> {
        if now.since(self.last_seen) >= late_creation::MAX_DELAY {
            return None;
        }
        self.version_unless_corrupt()
    }

    /// Returns the version, or `None` for a corrupt object. The same bytes may have been rewritten
    /// under the same ETag, and only a full read shows that.
    pub fn version_unless_corrupt(&self) -> Option<&Version> {
        match self.content {
            Content::Corrupt(_) => None,
            Content::Absent | Content::Valid(_) => self.version(),
        }
    }

    /// Whether this snapshot satisfies the precondition of a write that expects `version`. `None`
    /// expects that there is no object.
    pub fn has_version(&self, version: Option<&Version>) -> bool {
        match (&self.version, version) {
            (Some(own), Some(other)) => own.is(other),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }

    /// When the object was last written, by the store's clock. `None` if there is no object, or if
    /// we wrote this version and haven't read it in full since.
    pub fn last_modified(&self) -> Option<WallTime> {
        self.last_modified
    }

    /// Our latest bounds on the store's clock, from a read or a query. `None` if that response had
    /// no time, in which case the store's clock can't prove an expiry.
    pub fn store_time(&self) -> Option<StoreTimeBounds> {
        self.store_time
    }

    /// When we first received this version.
    pub fn first_seen(&self) -> BootTime {
        self.first_seen
    }

    /// When the store last confirmed this version.
    pub fn last_seen(&self) -> BootTime {
        self.last_seen
    }

    /// Returns when we first saw `entry` in its current state, or `None` if we haven't observed it.
    /// The wait for its expiry is measured from then.
    pub(crate) fn unchanged_since(&self, entry: &HolderEntry) -> Option<BootTime> {
        self.observations.since(entry)
    }

    /// Whether we wrote this version and haven't read it in full since. If so, its `Last-Modified`
    /// time is unknown.
    pub(super) fn is_written_by_us(&self) -> bool {
        self.written_by_us
    }

    /// Whether the machine has had no response about the record yet, or none since `forget`.
    ///
    /// `record` returns `None` both for an unknown snapshot and for an absent object, so check this
    /// before concluding that the record doesn't exist.
    pub fn is_unknown(&self) -> bool {
        self.received_after.is_none()
    }

    /// Whether the request for this snapshot was sent after `op` was submitted.
    ///
    /// Only then may `op` be answered from the snapshot. An older one could report "busy" for a
    /// lock that was released before the caller even asked.
    pub(super) fn was_requested_after(&self, op: OpId) -> bool {
        self.requested_after.is_some_and(|newest| newest >= op)
    }

    /// Whether this snapshot arrived after `op` was submitted. If so, it is recent enough to base a
    /// write on, although it may be too old to answer `op`.
    pub(super) fn was_received_after(&self, op: OpId) -> bool {
        self.received_after.is_some_and(|newest| newest >= op)
    }

    /// The largest token that this machine has seen in the record.
    pub fn max_token(&self) -> Option<FencingToken> {
        self.max_token
    }

    /// Whether we know where a new record's tokens should start. Until we do, we must not create a
    /// lock's record, or it could repeat the tokens of a deleted one (hazard H9).
    pub(super) fn has_initial_token(&self) -> bool {
        self.initial_token.is_some()
    }

    /// Returns a value that the next token must exceed, whatever the record says. Deleting a record
    /// loses its counter, so tokens would otherwise restart too low (hazard H9).
    pub fn token_floor(&self) -> FencingToken {
        self.max_token.max(self.initial_token).unwrap_or(FencingToken::ZERO)
    }

    /// Whether our write of `record` over this snapshot was a creation that may have been applied
    /// late. `now` is when its acknowledgement arrived.
    pub(super) fn may_have_created_late(&self, record: &Record, now: ClockReading) -> bool {
        let (Some(initial_token), Some(found_absent)) = (self.initial_token, &self.found_absent)
        else {
            return false;
        };
        late_creation::may_be_late(record, initial_token, now.since(**found_absent))
    }

    /// Returns the evidence from which the protocol decides whether an entry has expired.
    ///
    /// `margin` is the inaccuracy of the store's `Last-Modified` times. If it is `None`, the
    /// store's clock isn't used, and only our own observations can prove an expiry. The same holds
    /// while the store's time is unconfirmed (hazard H44).
    pub fn evidence<'a>(
        &'a self,
        now: ClockReading,
        margin: Option<Duration>,
        tickets: &'a TicketStatuses,
    ) -> Evidence<'a> {
        let confirmed = self.store_time.filter(|time| time.is_confirmed);
        self.evidence_with(confirmed, now, margin, tickets)
    }

    /// Returns the evidence that we would have if the store confirmed our unconfirmed time. Returns
    /// `None` if there is no such time, or if we've already asked.
    ///
    /// Use this only to decide whether and when to ask. It must never end a lease or a result.
    pub fn evidence_if_confirmed<'a>(
        &'a self,
        now: ClockReading,
        margin: Option<Duration>,
        tickets: &'a TicketStatuses,
    ) -> Option<Evidence<'a>> {
        let time = self.store_time?;
        if time.is_confirmed || self.has_queried_store_time {
            return None;
        }
        Some(self.evidence_with(Some(time), now, margin, tickets))
    }

    /// Whether an unconfirmed time is the only sign that a holder's lease has expired.
    pub fn has_unconfirmed_expiry(&self, now: ClockReading, margin: Duration) -> bool {
        let no_tickets = TicketStatuses::new();
        let Some(evidence) = self.evidence_if_confirmed(now, Some(margin), &no_tickets) else {
            return false;
        };
        self.record().into_iter().flat_map(|record| &record.holders).any(|entry| {
            entry.own_ttl().is_some()
                && check_expiry(entry, &evidence) == Expiry::Expired(ExpiryRule::StoreClock)
        })
    }

    fn evidence_with<'a>(
        &'a self,
        store_time: Option<StoreTimeBounds>,
        now: ClockReading,
        margin: Option<Duration>,
        tickets: &'a TicketStatuses,
    ) -> Evidence<'a> {
        let store = store_time.zip(margin).map(|(bounds, margin)| StoreTime {
            at_least: bounds.at_least,
            at: bounds.at,
            // Our wall clock at the moment when we learned the store's time.
            wall: now.wall.minus(now.boot.since(bounds.at)),
            last_modified: self.last_modified.unwrap_or(NOT_PROVEN_OLD),
            margin,
        });
        Evidence { now, observations: &self.observations, store, tickets }
    }

    /// Whether querying the store's time is worth the extra requests.
    ///
    /// True if our wall clock suggests that a lease or a stored result has expired. Our clock can't
    /// prove that, but the store's can, which saves watching the entry for a TTL.
    pub fn needs_store_time(&self, now: WallTime, margin: Duration) -> bool {
        // We already know the time, or the query came back empty. Asking again before the next
        // response would loop.
        if self.store_time.is_some() || self.has_queried_store_time {
            return false;
        }
        // Nothing can have expired without a valid record.
        let Some(record) = self.record() else { return false };
        let last_modified = self.last_modified.unwrap_or(NOT_PROVEN_OLD);

        // Skip entries without their own TTL: they last as long as their tickets, whatever the
        // time.
        let lease_ends = record.holders.iter().filter_map(|entry| {
            let ttl = entry.own_ttl()?;
            Some(entry.written_by_store(last_modified).plus(takeover_delay(ttl)))
        });
        let result_end = record.done.as_ref().and_then(|result| {
            let retention = result.retention?;
            Some(result.written_by_store(last_modified).plus(retention))
        });

        // The store's clock can't prove an expiry until `margin` has passed too, so an earlier
        // query would be wasted.
        lease_ends.chain(result_end).any(|end| now >= end.plus(margin))
    }

    /// Returns the snapshot that results from applying the response to a read.
    pub fn after_read(self, read: Read) -> Self {
        // "Not modified" has no body, so the code below would mistake it for a deleted record.
        if read.is_unchanged {
            return Self {
                last_seen: read.received,
                store_time: read.now,
                has_queried_store_time: false,
                ..self
            };
        }

        // Valid records always differ in their nonce, but the same corrupt bytes can be written
        // twice and get the same ETag, so compare `Last-Modified` too. Otherwise a rewritten
        // corrupt ticket would inherit the old object's age, and could be ended too early.
        let is_same_object =
            self.has_version(read.version.as_ref()) && self.last_modified == read.last_modified;
        let first_seen = if is_same_object { self.first_seen } else { read.received };

        let content = match (read.record, read.corruption) {
            (Some(record), _) => {
                Content::Valid(raise_counter_if_late(record, read.last_modified, read.now))
            }
            (None, Some(corruption)) => Content::Corrupt(corruption),
            (None, None) => Content::Absent,
        };
        Self {
            last_modified: read.last_modified,
            first_seen,
            store_time: read.now,
            ..self.followed_by(content, read.version, read.received)
        }
    }

    /// Returns the snapshot that results from our applied write of `record`.
    ///
    /// A write's response has neither `Last-Modified` nor the store's time, so `last_modified`
    /// becomes unknown and `store_time` is carried over.
    pub(super) fn after_write(self, record: Arc<Record>, version: Version, now: BootTime) -> Self {
        Self {
            written_by_us: true,
            store_time: self.store_time,
            ..self.followed_by(Content::Valid(record), Some(version), now)
        }
    }

    /// Returns a snapshot of another version, keeping only what stays true across versions.
    fn followed_by(self, content: Content, version: Option<Version>, received: BootTime) -> Self {
        let Self { mut observations, mut max_token, .. } = self;
        // An absent or corrupt object says nothing about entries or tokens. Keeping `max_token`
        // stops our tokens from going backwards after a deletion.
        if let Content::Valid(record) = &content {
            observations.observe(record, received);
            max_token = max_token.max(Some(record.token));
        }
        Self {
            content,
            version,
            first_seen: received,
            last_seen: received,
            observations,
            max_token,
            ..Self::default()
        }
    }

    /// Replaces corrupt content with `placeholder`, so that a corrupt ticket can expire and be
    /// ended rather than keep its locks forever.
    ///
    /// The placeholder's entries count as unchanged since we first saw the corrupt object. The
    /// version is kept, so a write still replaces exactly that object.
    pub fn substitute(&mut self, placeholder: Record) {
        debug_assert!(self.corruption().is_some(), "a valid record is never replaced");
        self.observations = Observations::default();
        self.observations.observe(&placeholder, self.first_seen);
        self.content = Content::Valid(placeholder.into());
    }

    /// Records the newest operation at the time this snapshot's request was sent, and at the time
    /// its response arrived.
    pub(super) fn set_position(&mut self, requested_after: OpId, received_after: OpId) {
        debug_assert!(requested_after <= received_after, "a response follows its request");
        self.requested_after = Some(requested_after);
        self.received_after = Some(received_after);
    }

    /// Records when the request for this snapshot was sent, if it found no object. The delay of a
    /// subsequent creation is measured from then.
    pub(super) fn set_requested_at(&mut self, sent: ClockReading) {
        if self.version.is_none() {
            self.found_absent = Some(Box::new(sent));
        }
    }

    /// Lets every operation try a write without reading first. Used for a record with a fresh name,
    /// which is known not to exist.
    pub(super) fn skip_first_read(&mut self) {
        self.received_after = Some(OpId::LAST);
    }

    /// Stores the result of a query for the store's time, which is `None` if the time couldn't be
    /// determined. Either way, `needs_store_time` won't ask for the same query again.
    pub fn on_store_time(&mut self, time: Option<StoreTimeBounds>) {
        // An unconfirmed time still serves for display and for the order of the queue.
        self.store_time = time.or(self.store_time);
        self.has_queried_store_time = true;
    }

    /// Stores the result of a query for the initial token.
    ///
    /// The token is dropped if a record has appeared in the meantime, since that record's counter
    /// applies. If we kept it and the record was deleted, a later creation could start from a time
    /// long past.
    pub(super) fn on_initial_token(&mut self, token: FencingToken) {
        self.initial_token = self.record().is_none().then_some(token);
    }

    /// Ensures that an initial token is used for only one write.
    ///
    /// Whatever its outcome, that write may have created the record, which may since have been
    /// deleted. Reusing the initial token would then issue a token twice, so the next creation has
    /// to ask for the store's time again (hazard H9).
    pub(super) fn discard_initial_token(&mut self) {
        self.initial_token = None;
    }

    /// Forgets the store's time if it came with a read that found no record. After a write that may
    /// have created the record, the next initial token must come from a later time (hazard H9).
    pub(super) fn discard_time_of_absence(&mut self) {
        if self.version().is_none() {
            self.store_time = None;
        }
    }

    /// Forgets everything except `max_token`, which still keeps tokens rising after a deletion.
    pub(super) fn forget(&mut self) {
        *self = Self::unknown_after(self.max_token);
    }

    /// Returns an unknown snapshot of a record that has issued `max_token`.
    pub(super) fn unknown_after(max_token: Option<FencingToken>) -> Self {
        Self { max_token, ..Self::default() }
    }
}

/// Raises the counter of a record that was just read, if its creation was applied late. Decisions
/// start from the snapshot, so every write that follows from this read has the raised counter
/// (hazard H65).
fn raise_counter_if_late(
    mut record: Arc<Record>,
    last_modified: Option<WallTime>,
    store_time: Option<StoreTimeBounds>,
) -> Arc<Record> {
    let Some(mut written) = last_modified else { return record };
    // A `Last-Modified` in the store's future would put the counter ahead of the store's clock, and
    // tokens would go backwards after the next deletion (hazard H23).
    if let Some(store_time) = store_time {
        written = written.min(store_time.at_most);
    }

    if let Some(counter) = late_creation::raised_counter(&record, written) {
        Arc::make_mut(&mut record).token = counter;
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, absent, found, token, version};
    use crate::record::Kind;

    fn free_record(counter: u64) -> Record {
        Record::free(Kind::Lock, 1, token(counter))
    }

    #[test]
    fn token_floor_survives_the_deletion_of_the_record() {
        let snapshot = Snapshot::default().after_read(found(free_record(41), 1));

        let snapshot = snapshot.after_read(absent());

        assert!(snapshot.record().is_none());
        assert_eq!(snapshot.token_floor(), token(41));
    }

    #[test]
    fn response_does_not_answer_an_operation_that_came_after_its_request() {
        let earlier = OpId::FIRST;
        let later = earlier.next();
        let mut snapshot = Snapshot::default().after_read(absent());

        snapshot.set_position(earlier, later);

        assert!(snapshot.was_requested_after(earlier));
        assert!(!snapshot.was_requested_after(later));
        assert!(snapshot.was_received_after(later), "it is good enough to try a write");
    }

    #[test]
    fn not_modified_confirms_the_version_that_we_have() {
        let snapshot = Snapshot::default().after_read(found(free_record(7), 1));
        let later = START.boot.plus(Duration::from_secs(3));

        let not_modified = Read { is_unchanged: true, received: later, ..Read::default() };
        let snapshot = snapshot.after_read(not_modified);

        assert!(snapshot.has_version(Some(&version(1))));
        assert_eq!(snapshot.first_seen(), START.boot);
        assert_eq!(snapshot.last_seen(), later);
    }

    #[test]
    fn late_creation_is_lifted_no_further_than_the_stores_time() {
        let hours = |count: u64| START.wall.plus(Duration::from_secs(3600 * count));
        let creation = free_record(START.wall.micros() as u64);
        let now = StoreTimeBounds::from_date(hours(1), Duration::ZERO, START.boot, START.boot);
        let read = Read { last_modified: Some(hours(9)), now: Some(now), ..found(creation, 1) };

        let snapshot = Snapshot::default().after_read(read);

        assert_eq!(snapshot.record().unwrap().token, token(hours(1).micros() as u64));
    }

    #[test]
    fn initial_token_is_ignored_once_the_record_exists() {
        let mut snapshot = Snapshot::default().after_read(found(free_record(7), 1));

        snapshot.on_initial_token(token(1000));

        assert_eq!(snapshot.token_floor(), token(7));
    }
}

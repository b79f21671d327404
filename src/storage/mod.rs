//! Everything that is sent to a store. This folder never decides who holds a lock.
//!
//! | call | request |
//! | --- | --- |
//! | [`read`](RecordStore::read) | `GET`, with `If-None-Match: ETAG` if a version is known |
//! | [`swap`](RecordStore::swap) | `PUT` of the whole record, with `If-Match: ETAG` or `If-None-Match: *` |
//!
//! This file turns records into bodies and back, and [`requests`] sends them. Only a write without an
//! acknowledgement continues in [`requests::retry`].

#[cfg(feature = "__http")]
pub(crate) mod cloud;
pub(crate) mod conditional_store;
pub mod diagnosis;
mod fitness;
pub(crate) mod objects;
pub(crate) mod open;
mod requests;
mod tickets;
mod time;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt;
pub(crate) use leaselock_directory as directory;
use object_store::path::Path;
use object_store::{Attribute, Attributes, ObjectMeta, ObjectStore, UpdateVersion};
use serde::{Deserialize, Serialize};

use crate::record::{Record, RecordError, SalvagedFields, key};
use crate::runtime::clock::{BootTime, Clock, WallTime};
use crate::runtime::mutex::Mutex;
use crate::runtime::rng::Randomness;
pub(crate) use crate::storage::requests::MIN_TIMEOUT as USUAL_REQUEST;
pub(crate) use crate::storage::requests::cause::is_full;
use crate::storage::requests::failure::{Failure, NOT_THE_STORE};
use crate::storage::requests::retry::Retries;
use crate::storage::requests::write_pace::WritePace;
pub use crate::storage::time::StoreTimeBounds;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::Nonce;
use crate::types::token::FencingToken;

/// Identifies one write of an object, for conditions. Google's stores compare the version, the others the
/// ETag. Both are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Version {
    e_tag: Option<String>,
    version: Option<String>,
}

/// The result of a read.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Read {
    /// Whether the object still has the version that the reader knows. Only the times are set then.
    pub is_unchanged: bool,
    /// `None` if it is absent or damaged.
    pub record: Option<Arc<Record>>,
    /// Why the object is not a valid record, and its readable parts.
    pub corruption: Option<Box<(RecordError, SalvagedFields)>>,
    /// `None` if there is no object.
    pub version: Option<Version>,
    /// When it was written, by the store's clock. `None` if the store does not say.
    pub last_modified: Option<WallTime>,
    /// When the response had arrived.
    pub received: BootTime,
    /// The store's time, if the response had a trustworthy date.
    pub now: Option<StoreTimeBounds>,
}

/// The outcome of a conditional write.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub enum WriteOutcome<Found = Box<Read>> {
    /// It has created this version, at any attempt. A lease in it counts from before the first attempt.
    Applied(Version),
    /// The object has another version. The write may have landed before that one.
    Conflict(Found),
    /// The write may have landed, or may still land.
    Unknown(Error),
    /// The write has not landed, and never will.
    Failed(Error),
}

/// Limits for the attempts of one read or write.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct RetryPolicy {
    /// The timeout of each request.
    pub request: Duration,
    /// No attempt begins later.
    pub until: BootTime,
    /// The largest number of attempts.
    pub attempts: u32,
}

/// A write that the store applies at most once, and whose bytes are unique.
struct ConditionalWrite<'a> {
    key: &'a Path,
    /// `None` if there must be no object.
    expected: Option<&'a Version>,
    body: Bytes,
    attributes: Attributes,
}

/// The kind of a store.
#[derive(Debug)]
enum Backend {
    Memory,
    Directory(directory::DirectoryStore),
    /// A bucket behind our connector, which observes all requests.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    Cloud {
        /// Whether equal bodies have equal ETags (hazard H3).
        has_digests: bool,
    },
    /// The caller's own [`ObjectStore`]. It may repeat requests, and its ETags may be digests.
    Custom,
}

/// Records under one prefix of an object store.
#[derive(Debug)]
pub(crate) struct RecordStore {
    objects: Arc<dyn ObjectStore>,
    backend: Backend,
    /// Whether nothing between this process and the store can send a request twice.
    is_direct: bool,
    /// False if no sleep of the clock ever ends.
    has_timers: bool,
    pub(crate) prefix: Path,
    /// `None` for a store in memory, and for the caller's own.
    pub(crate) identity: Option<open::StoreIdentity>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Randomness>,
    time: time::StoreClock,
    fitness: fitness::Fitness,
    /// Reads have a timeout of their own: they may come from a cache, while writes wait for a disk.
    reads: Mutex<requests::ResponseTime>,
    writes: Mutex<requests::ResponseTime>,
    /// The objects whose writes the store throttles.
    paces: Mutex<HashMap<Path, WritePace>>,
}

impl RecordStore {
    /// Reads a record with one request, unless it still has the `known` version. If the record has `existed`, a
    /// response that denies it must look like the store's (hazard H30).
    ///
    /// # Errors
    /// The request failed. A damaged record is no error but [`Read::damage`].
    pub(crate) async fn read(
        &self,
        key: &Path,
        known: Option<&Version>,
        existed: bool,
        limit: Duration,
    ) -> Result<Read> {
        let if_none_match = known.and_then(|version| version.e_tag.clone());
        let kind = key::kind_of(key);
        let answer = self.get(key, if_none_match, kind.max_bytes(), limit).await;
        let received = self.clock.now().boot;
        let empty = |is_unchanged, now| Read { is_unchanged, received, now, ..Read::default() };
        let fetched = match answer {
            Ok(answer) => answer,
            Err(Failure::NotModified { now }) if known.is_some() => return Ok(empty(true, now)),
            Err(Failure::NotModified { .. }) => {
                let message = "the store answered an unconditional read with 304 Not Modified";
                return Err(Error::new(ErrorKind::UnfitStore, message));
            }
            Err(Failure::Absent { doubtful: true, .. }) if existed => {
                return Err(Failure::Unclear(NOT_THE_STORE.into()).into_error(key));
            }
            Err(Failure::Absent { now, .. }) => return Ok(empty(false, now)),
            Err(failure) => return Err(failure.into_error(key)),
        };
        let (version, now) = (Version::of(&fetched.meta), fetched.now);
        let last_modified = last_modified(&fetched.meta);
        // Some servers respond to a conditional read with 200 and the same version.
        if known.is_some_and(|known| known.is(&version)) {
            return Ok(empty(true, now));
        }
        let oversized = || RecordError::oversized(fetched.meta.size, kind.max_bytes());
        let body = fetched.body.as_deref().ok_or_else(oversized);
        let (record, damage) = match body.and_then(|body| self.decode(key, body)) {
            Ok(mut record) => {
                // Only the store has records.
                if let Some(response) = &fetched.response {
                    response.learn();
                }
                if known.is_some() {
                    self.overtaken(key);
                }
                if let Some(stamp) = last_modified {
                    record.keep_stamp(stamp);
                }
                (Some(Arc::new(record)), None)
            }
            Err(_) if fetched.response.as_ref().is_some_and(|response| !response.is_usual()) => {
                return Err(Failure::Unclear(NOT_THE_STORE.into()).into_error(key));
            }
            Err(error) => {
                let remains =
                    fetched.body.as_deref().map(SalvagedFields::from_bytes).unwrap_or_default();
                (None, Some(Box::new((error, remains))))
            }
        };
        Ok(Read {
            record,
            corruption: damage,
            version: Some(version),
            last_modified,
            ..empty(false, now)
        })
    }

    /// Decodes a record, and refuses one whose sessions this process could not find.
    ///
    /// The lock `a/x` below the prefix `p` and the lock `x` below `p/a` have one record, but each process keeps
    /// sessions below its own prefix. A contender would look for the holder's session in the wrong place, take
    /// its absence for its end, and enter beside the holder (hazard H56).
    fn decode(&self, key: &Path, body: &[u8]) -> Result<Record, RecordError> {
        let mut record = Record::decode_of(key::kind_of(key), body)?;
        match record.name_parts.take() {
            Some(written) if written != self.name_parts(key) => {
                Err(RecordError::other_prefix(written, self.name_parts(key)))
            }
            _ => Ok(record),
        }
    }

    /// How many parts of `key` lie below the prefix.
    fn name_parts(&self, key: &Path) -> u64 {
        key.prefix_match(&self.prefix).map_or(0, |below| below.count() as u64)
    }

    /// Writes `record` if the object still is the `expected` version, or absent if that is `None`.
    ///
    /// No other function writes records.
    pub(crate) async fn compare_and_swap(
        &self,
        key: &Path,
        expected: Option<&Version>,
        record: &Record,
        policy: RetryPolicy,
    ) -> WriteOutcome {
        let mut record = Cow::Borrowed(record);
        if record.names_sessions() {
            record.to_mut().name_parts = Some(self.name_parts(key));
        }
        let body = match encode(key, &record) {
            Ok(body) => body,
            Err(error) => return WriteOutcome::Failed(error),
        };
        let write =
            ConditionalWrite { key, expected, body, attributes: uncached("application/json") };
        let outcome = match self.attempt(&write, policy).await {
            Ok(version) => WriteOutcome::Applied(version),
            Err(failure) => Box::pin(self.read_back(&write, record.nonce, failure, policy)).await,
        };
        let WriteOutcome::Applied(version) = &outcome else { return outcome };
        self.confirm_note(version).await.map_or_else(WriteOutcome::Unknown, |()| outcome)
    }

    /// Sends a write once. It first waits if the store would refuse the write as too early: for a quarter of
    /// the time left, at most.
    async fn attempt(
        &self,
        write: &ConditionalWrite<'_>,
        policy: RetryPolicy,
    ) -> Result<Version, Failure> {
        let ConditionalWrite { key, expected, body, attributes } = write;
        let mut sent = self.clock.now().boot;
        let latest = sent.plus(policy.until.since(sent) / 4);
        let paced = self.paces.lock().get(*key).map(|pace| pace.next().min(latest));
        if let Some(resume) = paced.filter(|resume| *resume > sent) {
            self.pause_until(resume).await;
            sent = self.clock.now().boot;
        }
        // `PutMode::Update` with the expected version, or else `PutMode::Create`.
        let mode = self.dialect().condition(expected.cloned().map(Into::into));
        let answer = self.put(key, body.clone(), mode, attributes.clone(), policy.request).await;
        match &answer {
            Ok(_) if paced.is_some() => self.accepted(key, sent),
            Err(failure) if failure.is_throttled() => self.throttled(key, sent),
            _ => {}
        }
        answer
    }

    /// Finds the outcome of a record's write, which it recognises by its nonce.
    async fn read_back(
        &self,
        write: &ConditionalWrite<'_>,
        nonce: Nonce,
        failure: Failure,
        policy: RetryPolicy,
    ) -> WriteOutcome {
        let existed = write.expected.is_some();
        let read = |limit| self.read(write.key, None, existed, limit).map_ok(Box::new);
        let mut retries = Retries::new(self, policy);
        let outcome = retries.resolve(write, failure, read, |read| {
            let is_own = read.record.as_ref().is_some_and(|record| record.nonce == nonce);
            Some((read.version.as_ref()?, is_own))
        });
        outcome.await
    }

    /// Pauses between two requests, if there are timers.
    pub(crate) async fn pause_until(&self, resume: BootTime) {
        if self.has_timers {
            self.clock.sleep_until(resume).await;
        }
    }
}

fn uncached(content_type: &'static str) -> Attributes {
    let pairs = [(Attribute::ContentType, content_type), (Attribute::CacheControl, "no-store")];
    Attributes::from_iter(pairs)
}

impl Version {
    fn of(meta: &ObjectMeta) -> Self {
        Self { e_tag: meta.e_tag.clone(), version: meta.version.clone() }
    }

    /// Whether the bucket keeps versions. Google's always seem to.
    fn is_kept(&self) -> bool {
        self.version.as_ref().is_some_and(|version| version != "null")
    }

    /// Whether the ETag is weak. No `If-Match` matches such an ETag (RFC 9110, 13.1.1).
    fn is_weak(&self) -> bool {
        self.e_tag.as_ref().is_some_and(|e_tag| e_tag.starts_with("W/"))
    }

    /// Whether both identify the same write. Some stores send the version in one kind of response only.
    pub(crate) fn is(&self, other: &Self) -> bool {
        let agree = |a: &Option<String>, b: &Option<String>| match (a, b) {
            (Some(a), Some(b)) => Some(a == b),
            _ => None,
        };
        let e_tags = agree(&self.e_tag, &other.e_tag);
        let versions = agree(&self.version, &other.version);
        e_tags.or(versions) == Some(true) && versions != Some(false)
    }
}

impl From<Version> for UpdateVersion {
    fn from(version: Version) -> Self {
        Self { e_tag: version.e_tag, version: version.version }
    }
}

/// Refuses a counter past the last token. No process could read the record, and tokens never fall.
///
/// # Errors
/// [`UnreadableRecord`](ErrorKind::UnreadableRecord), with a hint how to continue.
pub(crate) fn check_counter(key: &Path, counter: FencingToken) -> Result<()> {
    if counter <= FencingToken::LAST {
        return Ok(());
    }
    let message = format!(
        "{key} has no token left for another holder: its counter is at the end of the range, probably \
         because another program changed the record"
    );
    Err(Error::new(ErrorKind::UnreadableRecord, message).with_hint(format!(
        "use another name, or delete {key}: new tokens then start from the store's time, and storage refuses \
         them if it has seen a larger one"
    )))
}

/// Encodes the record. Never returns bytes that a reader would refuse: they would block the lock forever.
fn encode(key: &Path, record: &Record) -> Result<Bytes> {
    check_counter(key, record.token)?;
    let readable = |body: Vec<u8>| match cfg!(debug_assertions) {
        // This check takes as long as a write to memory, so release builds rely on tests, simulation and
        // model.
        true => Record::decode_of(key::kind_of(key), &body).map(|_| body),
        false => Ok(body),
    };
    record.encode().and_then(readable).map(Bytes::from).map_err(|error| {
        let message = format!("{key} was not changed: no process could read the new record");
        Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
    })
}

/// When the object was written, or `None` if the store does not say. A missing header reads as the epoch, and
/// the lease would seem to have expired half a century ago (hazard H23).
fn last_modified(meta: &ObjectMeta) -> Option<WallTime> {
    const YEAR_2000: WallTime = WallTime::from_micros(946_684_800_000_000);
    let stamp = WallTime::from_micros(meta.last_modified.timestamp_micros());
    (stamp > YEAR_2000).then_some(stamp)
}

#[cfg(test)]
mod tests {
    use chrono::DateTime;

    use super::*;

    fn version(e_tag: Option<&str>, version: Option<&str>) -> Version {
        Version { e_tag: e_tag.map(str::to_owned), version: version.map(str::to_owned) }
    }

    #[test]
    fn versions_are_compared_by_the_parts_that_both_have() {
        let both = version(Some("a"), Some("1"));
        for same in [both.clone(), version(Some("a"), None), version(None, Some("1"))] {
            assert!(both.is(&same) && same.is(&both), "{same:?}");
        }
        for other in [
            version(Some("b"), Some("1")),
            version(Some("a"), Some("2")),
            version(Some("b"), Some("2")),
            version(Some("b"), None),
            version(None, Some("2")),
            // Two versions without a common part never match.
            version(None, None),
        ] {
            assert!(!both.is(&other) && !other.is(&both), "{other:?}");
        }
        assert!(!version(Some("a"), None).is(&version(None, Some("1"))));
    }

    #[test]
    fn time_margin_covers_whole_seconds_and_several_machines() {
        let objects = Arc::new(object_store::memory::InMemory::new());
        let (custom, _) = open::object_store(objects, Default::default()).unwrap();
        assert_eq!(custom.time_margin(), Duration::from_secs(3));
        let (memory, _) = open::url("memory:///", Default::default()).unwrap();
        assert_eq!(memory.time_margin(), Duration::ZERO);
    }

    #[test]
    fn condition_has_the_e_tag_and_the_version() {
        let condition = UpdateVersion::from(version(Some("a"), Some("1")));
        assert_eq!(condition.e_tag.as_deref(), Some("a"));
        assert_eq!(condition.version.as_deref(), Some("1"));
    }

    #[test]
    fn implausible_last_modified_is_ignored() {
        let written_at = |seconds| {
            last_modified(&ObjectMeta {
                location: Path::from("x"),
                last_modified: DateTime::from_timestamp(seconds, 0).unwrap(),
                size: 0,
                e_tag: None,
                version: None,
            })
        };
        assert_eq!(written_at(0), None);
        assert_eq!(written_at(946_684_800), None);
        assert_eq!(written_at(946_684_801), Some(WallTime::from_micros(946_684_801_000_000)));
        assert_eq!(written_at(-1), None);
    }
}

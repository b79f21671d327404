//! Records on an object store: [`read`](RecordStore::read), [`poll`](RecordStore::poll) and
//! [`swap`](RecordStore::swap). Only `swap` writes records.
//!
//! This folder never decides who holds a lock.

mod adaptive_timeout;
#[cfg(feature = "aws-base")]
mod aws;
mod cause;
pub(crate) mod conditional_store;
#[cfg(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base"))]
mod connections;
#[cfg(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base"))]
mod connector;
#[cfg(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base"))]
mod credentials;
pub mod diagnosis;
mod fitness;
pub(crate) mod identity;
pub(crate) mod objects;
pub(crate) mod open;
mod probe;
mod request;
mod response;
#[cfg(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base"))]
mod settings;
mod swap;
mod tickets;
mod time;
mod usual_response;
mod write_pace;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
pub(crate) use leaselock_directory as directory;
use object_store::path::Path;
use object_store::{Attribute, Attributes, ObjectMeta, ObjectStore, PutPayload, UpdateVersion};
use serde::{Deserialize, Serialize};

pub(crate) use crate::storage::adaptive_timeout::MIN_TIMEOUT as USUAL_REQUEST;
pub(crate) use crate::storage::cause::is_full;
#[cfg(all(feature = "__fuzzing", feature = "aws-base"))]
pub(crate) use crate::storage::connector::date_of;
use crate::storage::request::{Failure, NOT_THE_STORE, Requests};
pub(crate) use crate::storage::response::StoreNow;
pub(crate) use crate::storage::swap::{CasOutcome, RetryPolicy};
use crate::storage::swap::{ConditionalWrite, Recognised};
use crate::storage::write_pace::WritePace;

use crate::record::key;
use crate::record::{Fault, Kind, Record, RecordError, Remains};
use crate::runtime::backoff::{Backoff, BackoffRange, RETRYING};
use crate::runtime::clock::{BootTime, Clock, WallTime, timeout};
use crate::runtime::rng::Randomness;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::Nonce;
use crate::types::token::FencingToken;

/// How long a listing waits for its next object.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

/// Identifies one write of an object, for conditions. Google's stores compare the version, the others the
/// ETag. Both are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    e_tag: Option<String>,
    version: Option<String>,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) content: Content,
    /// When the response had arrived.
    pub(crate) received: BootTime,
    /// The store's time, if the response had a trustworthy date.
    pub(crate) now: Option<StoreNow>,
}

#[derive(Clone, Debug)]
pub(crate) enum Content {
    /// There is no such object.
    Absent,
    /// A record.
    Record {
        record: Box<Record>,
        version: Version,
        /// When it was written, by the store's clock. `None` if the store does not say.
        last_modified: Option<WallTime>,
    },
    /// An object that is not a valid record.
    Unreadable {
        error: RecordError,
        version: Version,
        /// When it was written, by the store's clock. `None` if the store does not say.
        last_modified: Option<WallTime>,
        remains: Remains,
    },
}

/// The result of a poll.
#[derive(Debug)]
pub(crate) enum Polled {
    /// The object still is the known version.
    Unchanged {
        /// The store's time, if the response had a trustworthy date.
        now: Option<StoreNow>,
    },
    /// The object has another version, or is gone.
    Changed(Box<Read>),
}

/// Records under one prefix of an object store.
#[derive(Debug)]
pub(crate) struct RecordStore {
    requests: Requests,
    prefix: Path,
    clock: Arc<dyn Clock>,
    rng: Arc<dyn Randomness>,
    time: probe::TimeSource,
    fitness: fitness::Fitness,
    e_tags: objects::ETags,
    pace: WritePace,
}

impl RecordStore {
    pub(crate) fn prefix(&self) -> &Path {
        &self.prefix
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    pub(crate) fn rng(&self) -> &Arc<dyn Randomness> {
        &self.rng
    }

    pub(crate) fn nonce(&self) -> Nonce {
        Nonce::from_random(self.rng.bits())
    }

    /// Reads a record, with one request.
    ///
    /// # Errors
    /// The request failed. A damaged record is no error but [`Content::Unreadable`].
    pub(crate) async fn read(&self, key: &Path, limit: Duration) -> Result<Read> {
        self.read_given(false, key, limit).await
    }

    /// Like [`read`](Self::read). If the record is known to have `existed`, a response that denies it must
    /// look like the store's (hazard H30).
    pub(crate) async fn read_given(
        &self,
        existed: bool,
        key: &Path,
        limit: Duration,
    ) -> Result<Read> {
        match self.get(key, None, existed, limit).await? {
            Polled::Changed(read) => Ok(*read),
            Polled::Unchanged { .. } => Err(Error::new(
                ErrorKind::UnfitStore,
                "the store answered an unconditional read with 304 Not Modified",
            )),
        }
    }

    /// How long to wait for one response to a read that the caller retries: at most `limit`.
    pub(crate) fn one_read(&self, limit: Duration) -> Duration {
        self.requests.read_timeout(limit)
    }

    /// How long a read usually takes; zero before the first.
    pub(crate) fn round_trip(&self) -> Duration {
        self.requests.round_trip()
    }

    /// How long a write usually takes; zero before the first.
    pub(crate) fn write_time(&self) -> Duration {
        self.requests.write_time()
    }

    /// The pauses between attempts of a request that failed. The first one may last for a round trip, because
    /// stores that are far away limit the writes of an object to a few in a second.
    pub(crate) fn backoff(&self) -> Backoff {
        let first = RETRYING.first.max(self.round_trip()).min(RETRYING.cap);
        Backoff::new(BackoffRange { first, ..RETRYING }, Arc::clone(&self.rng))
    }

    /// Reads a record unless it still is the `known` version, with one request.
    ///
    /// # Errors
    /// The request failed.
    pub(crate) async fn poll(
        &self,
        key: &Path,
        known: &Version,
        limit: Duration,
    ) -> Result<Polled> {
        self.get(key, Some(known), true, limit).await
    }

    async fn get(
        &self,
        key: &Path,
        known: Option<&Version>,
        existed: bool,
        limit: Duration,
    ) -> Result<Polled> {
        let if_none_match = known.and_then(|version| version.e_tag.clone());
        let kind = key::kind_of(key);
        let answer = self.requests.get(key, if_none_match, kind.max_bytes(), limit).await;
        let received = self.clock.now().boot;
        let read = |content, now| Ok(Polled::Changed(Box::new(Read { content, received, now })));
        let (fetched, now) = match answer {
            Ok(answer) => answer,
            Err(Failure::NotModified { now }) => return Ok(Polled::Unchanged { now }),
            Err(Failure::Absent { doubtful: true, .. }) if existed => {
                return Err(Failure::Unclear(NOT_THE_STORE.into()).into_error(key));
            }
            Err(Failure::Absent { now, .. }) => return read(Content::Absent, now),
            Err(failure) => return Err(failure.into_error(key)),
        };
        let version = Version::of(&fetched.meta);
        // Some servers respond to a conditional read with 200 and the same version.
        if known.is_some_and(|known| known.is(&version)) {
            return Ok(Polled::Unchanged { now });
        }
        let content = match decode(kind, &fetched) {
            Ok(mut record) => {
                // Only the store has records.
                if let Some(response) = &fetched.response {
                    response.learn();
                }
                if known.is_some() {
                    self.pace.overtaken(key);
                }
                let last_modified = last_modified(&fetched.meta);
                if let Some(stamp) = last_modified {
                    record.keep_stamp(stamp);
                }
                Content::Record { record: Box::new(record), version, last_modified }
            }
            Err(_) if fetched.response.as_ref().is_some_and(|response| !response.is_usual()) => {
                return Err(Failure::Unclear(NOT_THE_STORE.into()).into_error(key));
            }
            Err(error) => Content::Unreadable {
                error,
                version,
                last_modified: last_modified(&fetched.meta),
                remains: fetched.body.as_deref().map(Remains::of).unwrap_or_default(),
            },
        };
        read(content, now)
    }

    /// Writes `record` if the object still is the `expected` version, or absent if that is `None`.
    ///
    /// No other function writes records.
    ///
    /// # Errors
    /// The write was not applied, and never will be.
    pub(crate) async fn swap(
        &self,
        key: &Path,
        expected: Option<&Version>,
        record: &Record,
        policy: RetryPolicy,
    ) -> Result<CasOutcome<Box<Read>>> {
        let (body, nonce) = (encode(key, record)?, record.nonce);
        let write = RecordWrite { store: self, key, expected, body, nonce, until: policy.until };
        let outcome = swap::write_until_known(&write, &self.clock, self.backoff(), policy).await?;
        let CasOutcome::Applied { version } = &outcome else { return Ok(outcome) };
        Ok(self.confirm_note(version).await.map_or_else(CasOutcome::Unknown, |()| outcome))
    }

    async fn put(
        &self,
        key: &Path,
        expected: Option<&Version>,
        body: Bytes,
        attributes: Attributes,
        limit: Duration,
    ) -> Result<Version, Failure> {
        let mode = self.dialect().condition(expected.cloned().map(Into::into));
        let (result, _) =
            self.requests.put(key, PutPayload::from_bytes(body), mode, attributes, limit).await?;
        Ok(Version { e_tag: result.e_tag, version: result.version })
    }

    /// Deletes the record of an ended session, if the store permits it. No other record is ever deleted: this
    /// one means the same as none.
    pub(crate) async fn delete(&self, key: &Path, limit: Duration) {
        self.requests.delete(key, limit).await;
    }

    /// Asks the store for its time, which may cost requests. `None` if only its responses show the time.
    pub(crate) async fn ask_time(&self, limit: Duration) -> Option<StoreNow> {
        self.time.ask(self, limit).await
    }

    /// The store's time from a response. Without one, the store's time if it costs no request.
    pub(crate) async fn time_for_free(
        &self,
        from_response: Option<StoreNow>,
        limit: Duration,
    ) -> Option<StoreNow> {
        match from_response {
            None if self.time.is_free() => self.time.ask(self, limit).await,
            now => now,
        }
    }

    /// Writes a scratch object, and returns the store's time from its `Last-Modified`.
    ///
    /// # Errors
    /// The object cannot be written or read, or has no `Last-Modified`.
    pub(crate) async fn probe_time(&self, limit: Duration) -> Result<StoreNow> {
        probe::probe_time(self, limit).await
    }

    /// How much to add to an age by the store's clock, because of the resolution of its timestamps.
    pub(crate) fn time_margin(&self) -> Duration {
        self.time.margin()
    }

    /// Lists all objects below `prefix`. An error is the last item. A store that sends nothing for
    /// [`LISTING_TIMEOUT`] is an error.
    pub(crate) fn list(&self, prefix: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let (requests, clock) = (self.requests.clone(), Arc::clone(&self.clock));
        let folder = prefix.clone();
        let listing = requests.objects().list(Some(prefix));
        stream::unfold(Some(listing), move |listing| {
            let (requests, clock, folder) = (requests.clone(), Arc::clone(&clock), folder.clone());
            async move {
                let mut listing = listing?;
                let failure = match timeout(&*clock, LISTING_TIMEOUT, listing.next()).await {
                    Ok(Some(Ok(meta))) => return Some((Ok(meta), Some(listing))),
                    Ok(None) => return None,
                    Ok(Some(Err(error))) => requests.explain(error),
                    Err(timed_out) => Failure::Unclear(timed_out.into()),
                };
                Some((Err(failure.into_error(&folder)), None))
            }
        })
        .boxed()
    }
}

/// A conditional write of a record.
struct RecordWrite<'a> {
    store: &'a RecordStore,
    key: &'a Path,
    expected: Option<&'a Version>,
    body: Bytes,
    nonce: Nonce,
    /// No attempt begins later.
    until: BootTime,
}

impl RecordWrite<'_> {
    /// Waits while the store is expected to refuse the write as too early: for a quarter of the time left, at
    /// most.
    async fn pace(&self) {
        let (clock, round_trip) = (&self.store.clock, self.store.round_trip());
        let now = clock.now().boot;
        let pause = self.store.pace.next(self.key).since(now.plus(round_trip));
        let pause = pause.min(self.until.since(now) / 4);
        if !pause.is_zero() {
            clock.sleep_until(now.plus(pause)).await;
        }
    }
}

impl ConditionalWrite for RecordWrite<'_> {
    type Found = Box<Read>;
    type Conflict = Box<Read>;

    fn key(&self) -> &Path {
        self.key
    }

    async fn put(&self, limit: Duration) -> Result<Version, Failure> {
        self.pace().await;
        let attributes = json_attributes();
        let put = self.store.put(self.key, self.expected, self.body.clone(), attributes, limit);
        let (written, now) = (put.await, self.store.clock.now().boot);
        match &written {
            Ok(_) => self.store.pace.written(self.key, now),
            Err(failure) if failure.is_throttled() => self.store.pace.refused(self.key, now),
            Err(_) => {}
        }
        written
    }

    async fn read(&self, limit: Duration) -> Result<Box<Read>> {
        self.store.read_given(self.expected.is_some(), self.key, limit).await.map(Box::new)
    }

    fn recognise(&self, read: &Box<Read>) -> Recognised {
        match (&read.content, self.expected) {
            (Content::Record { record, version, .. }, _) if record.nonce == self.nonce => {
                Recognised::ThisWrite(version.clone())
            }
            (Content::Absent, None) => Recognised::StillExpected,
            (Content::Record { version, .. } | Content::Unreadable { version, .. }, Some(old))
                if version.is(old) =>
            {
                Recognised::StillExpected
            }
            _ => Recognised::AnotherWrite,
        }
    }

    fn conflict(&self, found: Box<Read>, _refused: bool) -> Box<Read> {
        found
    }
}

fn json_attributes() -> Attributes {
    uncached("application/json")
}

fn uncached(content_type: &'static str) -> Attributes {
    let mut attributes = Attributes::with_capacity(2);
    attributes.insert(Attribute::ContentType, content_type.into());
    attributes.insert(Attribute::CacheControl, "no-store".into());
    attributes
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

/// Encodes the record. Never returns bytes that [`decode`] would refuse: they would block the lock forever.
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

fn decode(kind: Kind, fetched: &request::FetchedObject) -> Result<Record, RecordError> {
    match &fetched.body {
        Some(body) => Record::decode_of(kind, body),
        None => Err(RecordError {
            path: String::new(),
            fault: Fault::TooLarge { size: fetched.meta.size, limit: kind.max_bytes() as u64 },
        }),
    }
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

    fn opened(url: Option<&str>) -> RecordStore {
        let options = open::OpenOptions {
            clock: Arc::new(crate::runtime::clock::SystemClock),
            rng: Arc::new(crate::runtime::rng::SystemRandomness),
            store_options: std::collections::BTreeMap::new(),
            prefix: None,
            check: false,
            credentials: open::OwnCredentials::default(),
        };
        let opened = match url {
            Some(url) => open::url(url, options),
            None => open::object_store(Arc::new(object_store::memory::InMemory::new()), options),
        };
        opened.unwrap().0
    }

    #[test]
    fn time_margin_covers_whole_seconds_and_several_machines() {
        assert_eq!(opened(None).time_margin(), Duration::from_secs(3));
        assert_eq!(opened(Some("memory:///")).time_margin(), Duration::ZERO);
    }

    #[test]
    fn time_of_the_callers_own_store_costs_requests() {
        assert!(!opened(None).time.is_free());
        assert!(opened(Some("memory:///")).time.is_free());
    }

    #[test]
    fn condition_has_the_e_tag_and_the_version() {
        let condition = UpdateVersion::from(version(Some("a"), Some("1")));
        assert_eq!(
            (condition.e_tag.as_deref(), condition.version.as_deref()),
            (Some("a"), Some("1"))
        );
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

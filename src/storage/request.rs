//! Single requests to the object store, with a timeout, and the meaning of their failures.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode,
    PutOptions, PutPayload, PutResult,
};

use crate::runtime::clock::{Clock, TimedOut, timeout};
use crate::runtime::metrics;
use crate::storage::adaptive_timeout::{AdaptiveTimeout, attempt_within};
use crate::storage::cause;
use crate::storage::directory::DirectoryError;
use crate::storage::response::{Exchange, ResponseInfo, StoreNow, TransportFailure};
use crate::storage::usual_response::ObservedResponse;
use crate::types::error::{Error, ErrorKind};

/// Up to this limit, the read after an unanswered write gets its whole limit at the first attempt.
const LONGEST_READ_BACK: Duration = Duration::from_secs(60);

pub(super) type BoxError = Box<dyn StdError + Send + Sync>;

/// Why a request did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A conditional read found the known version.
    NotModified { now: Option<StoreNow> },
    /// There is no such object.
    Absent {
        now: Option<StoreNow>,
        /// The response does not look like the store's.
        doubtful: bool,
        /// Whether the object may exist all the same: MinIO denies it while too few of its drives have it.
        may_exist: bool,
    },
    /// The store refused the condition. The refusal may be about a second copy of the request.
    Refused(BoxError),
    /// No clear response: the request may have been applied, or may still be.
    Unclear(BoxError),
    /// The store denies access.
    Denied {
        /// Whether an earlier copy of the request may have been applied.
        applied_before: bool,
        cause: BoxError,
    },
    /// The request was not applied and never will be.
    NotApplied {
        /// [`Unavailable`](ErrorKind::Unavailable) if a retry may soon help.
        kind: ErrorKind,
        message: &'static str,
        cause: BoxError,
    },
}

/// An object as it was read.
#[derive(Debug)]
pub(crate) struct FetchedObject {
    pub(crate) meta: ObjectMeta,
    pub(crate) attributes: Attributes,
    /// `None` if it is larger than the caller's limit.
    pub(crate) body: Option<Bytes>,
    /// The response, if our connector observed it.
    pub(super) response: Option<ObservedResponse>,
}

/// A successful response without an ETag, so its version is unknown. A proxy may have sent it.
#[derive(Debug, thiserror::Error)]
#[error("the store's response has no ETag")]
pub(super) struct WithoutETag;

/// Sends requests to one object store.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    objects: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    /// Reads have a timeout of their own: they may come from a cache, while writes wait for a disk.
    reads: Arc<AdaptiveTimeout>,
    writes: Arc<AdaptiveTimeout>,
    /// Whether our connector observes the requests.
    pub(super) observed: bool,
    /// Whether the store's client never repeats a request by itself.
    sends_once: bool,
}

impl Requests {
    /// Requests to a store without a network: a local directory, or memory.
    pub(crate) fn local(objects: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>) -> Self {
        Self { sends_once: true, ..Self::unobserved(objects, clock) }
    }

    /// Requests to a store whose responses cannot be observed.
    pub(crate) fn unobserved(objects: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>) -> Self {
        Self {
            objects,
            clock,
            reads: Arc::default(),
            writes: Arc::default(),
            observed: false,
            sends_once: false,
        }
    }

    /// Requests to a store that was built with our connector.
    #[cfg(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base"))]
    pub(crate) fn observed(objects: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>) -> Self {
        Self { observed: true, sends_once: true, ..Self::unobserved(objects, clock) }
    }

    /// How long to wait for one response to a read that the caller retries: at most `limit`.
    pub(crate) fn read_timeout(&self, limit: Duration) -> Duration {
        limit.min(self.reads.limit())
    }

    /// How long a read usually takes; zero before the first.
    pub(crate) fn round_trip(&self) -> Duration {
        self.reads.average()
    }

    /// How long a write usually takes; zero before the first.
    pub(crate) fn write_time(&self) -> Duration {
        self.writes.average()
    }

    /// Whether nothing between this process and the store can send a request twice.
    pub(crate) fn is_direct(&self) -> bool {
        self.sends_once && !self.observed
    }

    pub(crate) fn objects(&self) -> &Arc<dyn ObjectStore> {
        &self.objects
    }

    /// Reads an object of up to `max_bytes`. A read that exceeds the store's usual response time is retried
    /// until `limit` has passed, because a read changes nothing.
    pub(crate) async fn get(
        &self,
        key: &Path,
        if_none_match: Option<String>,
        max_bytes: usize,
        limit: Duration,
    ) -> Result<(FetchedObject, Option<StoreNow>), Failure> {
        let end = self.clock.now().boot.plus(limit);
        loop {
            let left = end.since(self.clock.now().boot);
            let timeout = attempt_within(left, self.reads.limit());
            match self.get_once(key, if_none_match.clone(), max_bytes, timeout).await {
                Err(failure) if failure.timed_out() && timeout < left => {}
                Err(Failure::Absent { may_exist: true, .. }) if self.may_list(key, left).await => {
                    return Err(Failure::Unclear(
                        "the store lists this object, but does not find it".into(),
                    ));
                }
                result => return result,
            }
        }
    }

    /// Whether the store lists the object at `key`, or fails to list (hazard H40).
    async fn may_list(&self, key: &Path, limit: Duration) -> bool {
        let mut before = key.to_string();
        before.pop();
        let mut listing = self.objects.list_with_offset(key.parent().as_ref(), &Path::from(before));
        let is_listed = async {
            loop {
                match listing.next().await {
                    Some(Ok(meta)) if meta.location < *key => {}
                    Some(Ok(meta)) => return meta.location == *key,
                    Some(Err(error)) => {
                        let kind = self.explain(error).into_error(key).kind();
                        return kind != ErrorKind::PermissionDenied;
                    }
                    None => return false,
                }
            }
        };
        timeout(&*self.clock, limit, is_listed).await.unwrap_or(true)
    }

    async fn get_once(
        &self,
        key: &Path,
        if_none_match: Option<String>,
        max_bytes: usize,
        limit: Duration,
    ) -> Result<(FetchedObject, Option<StoreNow>), Failure> {
        let kind = if if_none_match.is_some() { "poll" } else { "get" };
        let info = ResponseInfo::default();
        let extensions = info.extensions();
        let options = GetOptions { if_none_match, extensions, ..GetOptions::default() };
        let work = async {
            let result = self.objects.get_opts(key, options).await?;
            let (meta, attributes) = (result.meta.clone(), result.attributes.clone());
            let fits = meta.size <= max_bytes as u64;
            let body = if fits { Some(result.bytes().await?) } else { None };
            Ok(FetchedObject { meta, attributes, body, response: None })
        };
        let mut object =
            self.send(kind, &info, limit, work).await.map_err(|failure| match failure {
                // A refusal has no meaning for a read.
                Failure::Refused(cause) => Failure::Unclear(cause),
                other => other,
            })?;
        // Without an ETag or a version, no conditional write can replace the object.
        if object.meta.e_tag.is_none() && object.meta.version.is_none() {
            return Err(Failure::Unclear(WithoutETag.into()));
        }
        let exchange = info.exchange();
        object.response = exchange.response;
        Ok((object, exchange.now))
    }

    /// Writes an object under a condition. Waits for the response as long as the store usually needs, and at
    /// most for `limit`. Also returns whether the request was sent again: the first copy may land later.
    pub(crate) async fn put(
        &self,
        key: &Path,
        body: PutPayload,
        mode: PutMode,
        attributes: Attributes,
        limit: Duration,
    ) -> Result<(PutResult, bool), Failure> {
        let info = ResponseInfo::default();
        let kind = if mode == PutMode::Create { "create" } else { "update" };
        let sent = (body.clone(), attributes.clone());
        let options =
            PutOptions { mode, attributes, extensions: info.extensions(), ..PutOptions::default() };
        let work = self.objects.put_opts(key, body, options);
        // A link that is slow for reads is also slow for writes, but not vice versa.
        let attempt = attempt_within(limit, self.writes.limit().max(self.reads.limit()));
        let result = self.send(kind, &info, attempt, work).await;
        if result.as_ref().is_err_and(Failure::timed_out) {
            // The read-back follows. A lease has no time to find its timeout by doubling.
            self.reads.timed_out(limit.min(LONGEST_READ_BACK) / 3);
        }
        let result = result.map_err(|failure| match failure {
            Failure::Absent { .. } => Failure::Refused("there is nothing to update".into()),
            other => other,
        })?;
        let Exchange { sends, response, .. } = info.exchange();
        let is_page = response.as_ref().is_some_and(|response| response.is_page);
        if result.e_tag.is_none() && result.version.is_none() && !is_page {
            return Err(Failure::Unclear(WithoutETag.into()));
        }
        let result = match response {
            Some(response) if !response.is_usual() => {
                self.confirm(key, sent, &response, attempt).await?
            }
            response => {
                response.iter().for_each(ObservedResponse::learn);
                result
            }
        };
        Ok((result, sends > 1))
    }

    /// Reads an object back after an unusual acknowledgement of its write (hazard H30).
    ///
    /// # Errors
    /// The object does not hold what was written, or the read failed.
    async fn confirm(
        &self,
        key: &Path,
        (body, attributes): (PutPayload, Attributes),
        response: &ObservedResponse,
        limit: Duration,
    ) -> Result<PutResult, Failure> {
        let body = Bytes::from(body);
        let read = self.get(key, None, body.len(), limit).await;
        let written = read.ok().filter(|(object, _)| {
            let is_kept = |(name, value): (&Attribute, _)| {
                !matches!(name, Attribute::Metadata(_))
                    || object.attributes.get(name) == Some(value)
            };
            object.body.as_ref() == Some(&body) && attributes.iter().all(is_kept)
        });
        let Some((FetchedObject { meta, .. }, _)) = written else {
            tracing::debug!(%key, ?response.shape, "the acknowledgement of a write is not from the store");
            return Err(Failure::Unclear(NOT_THE_STORE.into()));
        };
        response.learn();
        Ok(PutResult { e_tag: meta.e_tag, version: meta.version, extensions: Default::default() })
    }

    /// Deletes a scratch object, and ignores failures: a scratch object that remains is small, and no lock.
    pub(crate) async fn delete(&self, key: &Path, limit: Duration) {
        let deleted = timeout(&*self.clock, limit, self.objects.delete(key)).await;
        tracing::trace!(%key, ?deleted, "deleted an object");
    }

    /// Deletes an object. An absent object is no error.
    pub(crate) async fn try_delete(&self, key: &Path, limit: Duration) -> Result<(), Failure> {
        let info = ResponseInfo::default();
        let deleted = self.send("delete", &info, limit, self.objects.delete(key)).await;
        match deleted {
            Err(Failure::Absent { .. }) => Ok(()),
            deleted => deleted,
        }
    }

    async fn send<T>(
        &self,
        kind: &'static str,
        info: &ResponseInfo,
        limit: Duration,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Failure> {
        let adaptive = if matches!(kind, "get" | "poll") { &self.reads } else { &self.writes };
        let sent = self.clock.now().boot;
        let result = match timeout(&*self.clock, limit, work).await {
            Ok(result) => {
                let result = result.map_err(|error| self.classify_error(error, info.exchange()));
                if !result.as_ref().is_err_and(Failure::lacks_response_time) {
                    // A pause of this process does not count: it says nothing about the store.
                    adaptive.responded(self.clock.now().boot.since(sent).min(limit));
                }
                result
            }
            Err(timed_out) => {
                adaptive.timed_out(limit);
                Err(self.classify_unanswered(info.exchange(), timed_out.into()))
            }
        };
        metrics::request(kind, result.as_ref().map_or_else(Failure::metric_label, |_| "ok"));
        result
    }

    /// Classifies the error of a listing. Listings have no [`ResponseInfo`], but they write nothing.
    pub(crate) fn explain(&self, error: object_store::Error) -> Failure {
        match cause::of(&error) {
            Some(known) if known.kind != ErrorKind::Unavailable => Failure::NotApplied {
                kind: known.kind,
                message: "the store cannot list",
                cause: error.into(),
            },
            // `object_store` has no kind for it.
            _ if mentions(&error, cause::FORBIDDEN) => {
                Failure::Denied { applied_before: false, cause: error.into() }
            }
            _ => self.classify_error(error, Exchange { sends: 1, ..Exchange::default() }),
        }
    }

    fn classify_error(&self, error: object_store::Error, exchange: Exchange) -> Failure {
        use object_store::Error as E;
        let now = exchange.now;
        match error {
            E::NotModified { .. } => Failure::NotModified { now },
            E::NotFound { .. } if mentions(&error, cause::BUCKET_ABSENT) => Failure::NotApplied {
                kind: ErrorKind::StoreAbsent,
                message: "the bucket or container does not exist",
                cause: error.into(),
            },
            E::NotFound { .. } => {
                let response = exchange.response.as_ref();
                Failure::Absent {
                    now,
                    doubtful: response.is_some_and(|response| !response.is_usual()),
                    may_exist: response.is_some_and(|response| response.server == "MinIO"),
                }
            }
            // An Azure lease refuses the write, whether the condition holds or not.
            E::Precondition { .. } if mentions(&error, cause::LEASED) => Failure::NotApplied {
                kind: ErrorKind::PermissionDenied,
                message: "another tool holds a lease on the blob",
                cause: error.into(),
            },
            E::AlreadyExists { .. } | E::Precondition { .. } => Failure::Refused(error.into()),
            E::PermissionDenied { .. } if caused_by::<DirectoryError>(&error) => {
                Failure::NotApplied {
                    kind: cause::of(&error).map_or(ErrorKind::PermissionDenied, |known| known.kind),
                    message: "the store's directory cannot be used",
                    cause: error.into(),
                }
            }
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => Failure::Denied {
                // If the client repeats requests by itself, the first copy may have been applied.
                applied_before: !self.observed && !self.sends_once || exchange.sends > 1,
                cause: error.into(),
            },
            E::NotImplemented { .. } | E::NotSupported { .. } => Failure::NotApplied {
                kind: ErrorKind::UnfitStore,
                message: "the store cannot write conditionally",
                cause: error.into(),
            },
            E::InvalidPath { .. } => Failure::NotApplied {
                kind: ErrorKind::InvalidName,
                message: "the store does not support such a key",
                cause: error.into(),
            },
            E::UnknownConfigurationKey { .. } => Failure::NotApplied {
                kind: ErrorKind::InvalidUrl,
                message: "the store does not know an option",
                cause: error.into(),
            },
            _ if mentions(&error, &["ETag Header missing"])
                && exchange.response.as_ref().is_none_or(|response| !response.is_page) =>
            {
                Failure::Unclear(WithoutETag.into())
            }
            other => self.classify_unanswered(exchange, other.into()),
        }
    }

    /// Separates requests that the store certainly did not apply from those that it may have applied.
    fn classify_unanswered(&self, exchange: Exchange, cause: BoxError) -> Failure {
        if !self.observed || exchange.sends > 1 {
            return Failure::Unclear(cause);
        }
        let (kind, message) = match exchange {
            Exchange { sends: 0, .. } => {
                (ErrorKind::Unavailable, "getting credentials for the store took too long")
            }
            Exchange { no_response: Some(TransportFailure::NeverConnected), .. } => {
                (ErrorKind::Unavailable, "no connection to the store")
            }
            Exchange { status: Some(300..400), .. } => (
                ErrorKind::InvalidUrl,
                "the store redirects requests: region or endpoint are wrong",
            ),
            Exchange { status: Some(400), .. } => {
                (ErrorKind::Unavailable, "the store rejected the request")
            }
            // With these statuses, a server refuses the request itself, and applies nothing.
            Exchange {
                status: Some(402 | 405..=407 | 410 | 411 | 413..=417 | 421 | 426 | 431),
                ..
            } => {
                (ErrorKind::InvalidUrl, "no object store responds like this: the endpoint is wrong")
            }
            Exchange { status: Some(501), .. } => {
                (ErrorKind::UnfitStore, "the store does not know a request that locks need")
            }
            _ => return Failure::Unclear(cause),
        };
        let kind = cause::of(&*cause).map_or(kind, |known| known.kind);
        Failure::NotApplied { kind, message, cause }
    }
}

impl Failure {
    /// Whether the store may have applied a write that failed like this.
    pub(crate) fn may_have_been_applied(&self) -> bool {
        match self {
            Self::NotApplied { .. } => false,
            Self::Denied { applied_before, .. } => *applied_before,
            _ => true,
        }
    }

    /// Whether the store refused the condition.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Whether the response is missing, or unclear.
    pub(crate) fn is_unclear(&self) -> bool {
        matches!(self, Self::Unclear(_))
    }

    /// Whether the store takes fewer requests.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self, Self::Unclear(cause) if mentions(&**cause, cause::THROTTLED))
    }

    /// Whether the time until this failure says nothing about the store's response time.
    fn lacks_response_time(&self) -> bool {
        matches!(self, Self::Unclear(_) | Self::NotApplied { .. })
    }

    fn timed_out(&self) -> bool {
        let cause = match self {
            Self::Unclear(cause) | Self::NotApplied { cause, .. } => cause,
            _ => return false,
        };
        cause.is::<TimedOut>()
    }

    /// Whether a retry may soon help.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NotApplied { kind, .. } => *kind == ErrorKind::Unavailable,
            Self::Denied { .. } => false,
            _ => true,
        }
    }

    /// The error for a caller. A known cause decides its message and hint.
    pub(crate) fn into_error(self, key: &Path) -> Error {
        let (kind, message, cause) = match self {
            Self::NotApplied { kind, message, cause } => (kind, message, cause),
            Self::Denied { cause, .. } => {
                (ErrorKind::PermissionDenied, "the store denied access", cause)
            }
            Self::Unclear(cause) | Self::Refused(cause) => {
                (ErrorKind::Unavailable, "no clear answer from the store", cause)
            }
            Self::NotModified { .. } | Self::Absent { .. } => {
                let message = format!("the store has nothing at {key}");
                return Error::new(ErrorKind::Unavailable, message);
            }
        };
        let at = if key.as_ref().is_empty() { String::new() } else { format!(" ({key})") };
        let Some(known) = cause::of(&*cause) else {
            return Error::new(kind, format!("{message}{at}")).caused_by(cause);
        };
        let error = Error::new(kind, format!("{}{at}", known.message)).with_hint(known.hint);
        match known.detail {
            Some(detail) => error.caused_by(detail),
            None => error.caused_by(cause),
        }
    }

    fn metric_label(failure: &Self) -> &'static str {
        match failure {
            Self::NotModified { .. } => "not_modified",
            Self::Absent { .. } => "absent",
            Self::Refused(_) => "refused",
            Self::Unclear(_) => "unclear",
            Self::Denied { .. } => "denied",
            Self::NotApplied { .. } => "not_applied",
        }
    }
}

pub(super) const NOT_THE_STORE: &str =
    "the response is not from the store, but from something like a login page or a proxy";

fn mentions(error: &(dyn StdError + 'static), words: &[&str]) -> bool {
    any_cause(error, |cause| {
        let text = cause.to_string();
        words.iter().any(|word| text.contains(word))
    })
}

fn caused_by<T: StdError + 'static>(error: &(dyn StdError + 'static)) -> bool {
    any_cause(error, |cause| cause.is::<T>())
}

/// Whether an error or anything behind it passes a test.
fn any_cause(
    error: &(dyn StdError + 'static),
    test: impl Fn(&(dyn StdError + 'static)) -> bool,
) -> bool {
    let mut next = Some(error);
    while let Some(cause) = next {
        if test(cause) {
            return true;
        }
        next = cause.source();
    }
    false
}

//! The report from [`Store::diagnose`](crate::Store::diagnose), which shows step by step whether a
//! store can hold locks.

// The steps are defined in the `leaselock-check` crate, which can check any `Subject`. This file
// implements `Subject` on top of our transport, so that the check sees the store exactly as locks
// do, with the same timeouts, error classification and defences against login pages.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use http::Uri;
#[doc(hidden)]
pub use leaselock_check::Dialect;
pub use leaselock_check::Verdict;
use leaselock_check::{self as check, Check, Depth, Object, RequestResult, Subject, step};
use leaselock_io::backend::Backend;
use leaselock_io::backend::limit::{Priority, max_in_flight};
use leaselock_io::backend::version::to_condition;
use leaselock_io::transport::error::{MissingETag, RequestError};
use leaselock_io::transport::{
    CHECK_REQUEST_TIMEOUT, FetchedObject, Transport, providers, uncached,
};
use object_store::path::Path;
use object_store::{ObjectMeta, PutOptions, UpdateVersion};
use proto::types::error::{Error, ErrorKind, Result};
use serde::ser::{Serialize, SerializeStruct, Serializer};

#[doc(hidden)]
pub use crate::storage::check::advice::{Feature, Status, Support};
use crate::storage::check::{advice, cache, leftovers, minio};

/// The result of one step of the store check.
pub type Finding = check::Finding<Error>;
/// The results of all steps of one check.
pub(in crate::storage) type Steps = check::Diagnosis<Error>;

/// A report on one store, as seen with the current credentials.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The result of each step, in order.
    pub findings: Vec<Finding>,
    /// The store's properties, as far as the steps could determine them.
    #[doc(hidden)]
    pub dialect: Dialect,
    /// Whether each feature works, and what to change if it doesn't.
    /// [`diagnose_together`](crate::Store::diagnose_together) reports only on plain locks.
    #[doc(hidden)]
    pub features: Vec<Support>,
}

impl Diagnosis {
    pub(in crate::storage) fn new(steps: Steps, features: Vec<Support>) -> Self {
        Self { findings: steps.findings, dialect: steps.dialect, features }
    }

    /// Returns whether the store can hold plain locks, meaning that no step failed or was unclear.
    ///
    /// Rare faults may go undetected. Other features may not work even if this returns `true`, and
    /// `leaselock doctor` reports on those.
    pub fn is_fit(&self) -> bool {
        !self.findings.iter().any(Finding::speaks_against)
    }

    /// Returns a feature that jobs may need but that isn't known to work, if there is one.
    ///
    /// A failing feature takes precedence over an unclear one. Pruning is ignored, because jobs
    /// shouldn't have permission to delete records.
    #[doc(hidden)]
    pub fn obstacle(&self) -> Option<&Support> {
        let first = |status| {
            let mut features = self.features.iter();
            features.find(|it| it.status == status && it.feature != Feature::Pruning)
        };
        first(Status::Fails).or(first(Status::Unclear))
    }
}

/// Serialises the fields `fit`, `features` and `findings`.
impl Serialize for Diagnosis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Diagnosis", 3)?;
        fields.serialize_field("fit", &self.is_fit())?;
        fields.serialize_field("features", &self.features)?;
        let findings: Vec<_> = self.findings.iter().map(to_json).collect();
        fields.serialize_field("findings", &findings)?;
        fields.end()
    }
}

/// Converts a finding to JSON. Omits the error's hint, which the report already gives as a remedy.
fn to_json(finding: &Finding) -> serde_json::Value {
    let mut json = serde_json::json!(finding);
    json["error"] = finding.error.as_ref().map(Error::message).into();
    json
}

/// Removes hints from the findings' text. The check quotes errors in their `Display` form, which
/// includes the hint.
fn without_hints(mut steps: Steps) -> Steps {
    for finding in &mut steps.findings {
        if let Some(error) = &finding.error {
            finding.seen = finding.seen.replace(&error.to_string(), error.message());
        }
    }
    steps
}

/// Gives the refusal of a MinIO an error, so that every caller learns what to do about it.
fn with_remedy_for_minio(mut steps: Steps) -> Steps {
    for finding in &mut steps.findings {
        if finding.check == step::DRIVES && finding.verdict == Verdict::Failed {
            let message = format!("the store cannot hold locks: {}", finding.seen);
            finding.error = Some(Error::new(ErrorKind::UnfitStore, message).with_hint(minio::HINT));
        }
    }
    steps
}

/// Maximum size of a body that we download. The check writes only a few words.
const MAX_BODY_BYTES: usize = 1024;

/// The outcome of one store check.
pub(super) struct CheckOutcome {
    pub(super) diagnosis: Steps,
    /// The location and server that responded, under which the result is cached. `None` if no read
    /// succeeded.
    pub(super) origin: Option<String>,
}

/// Runs the store check (hazard H14).
pub(super) async fn run(transport: &Transport, depth: Depth) -> CheckOutcome {
    loop {
        let began = transport.clock().now();
        let subject = CheckedStore::new(transport);
        let diagnosis = Box::pin(Check::new(&subject, transport.scratch_folder()).run(depth)).await;

        // If this process was frozen for a long time, another process may have deleted our scratch
        // objects as leftovers. That isn't the store's fault, so start over. Measure with both
        // clocks, because either may have stopped during the freeze.
        let now = transport.clock().now();
        let took = now.boot.since(began.boot).max(now.wall.since(began.wall));
        if diagnosis.is_fit() || took < leftovers::MIN_AGE / 2 {
            return CheckOutcome {
                diagnosis: with_remedy_for_minio(without_hints(diagnosis)),
                origin: subject.server.into_inner().map(|server| server.origin),
            };
        }
    }
}

/// Whether the check found a fault in the store itself, as opposed to an outage or a denied
/// request.
pub(super) fn shows_unfit_store(diagnosis: &Steps) -> bool {
    diagnosis.findings.iter().any(|finding| {
        let kind = finding.error.as_ref().map_or(ErrorKind::UnfitStore, Error::kind);
        finding.verdict == Verdict::Failed && kind == ErrorKind::UnfitStore
    })
}

/// Waits up to `timeout` for another process that uses the same `name`, and then races against it.
/// This detects stores that enforce mutual exclusion only among clients on the same host, mount or
/// region.
pub(in crate::storage) async fn run_together(
    transport: &Transport,
    name: &str,
    timeout: Duration,
) -> Diagnosis {
    let subject = CheckedStore::new(transport);
    let steps = Check::new(&subject, transport.scratch_folder()).run_together(name, timeout).await;
    let steps = without_hints(steps);
    let locks = Support::new(Feature::PlainLocks, advice::problem_of_check(&steps));
    Diagnosis::new(steps, vec![locks])
}

/// Gives the check the same transport, clock and randomness that locks use.
struct CheckedStore<'a> {
    transport: &'a Transport,
    /// The server that responded to the first successful read.
    server: OnceLock<Server>,
    /// Whether we have received a 404 from the store itself, as opposed to one from a proxy.
    has_seen_own_404: AtomicBool,
}

struct Server {
    /// The location and server, in the form used by the check cache.
    origin: String,
    /// Whether the server's provider documents that conditional writes are atomic.
    is_known_atomic: bool,
    /// Where to ask for the write quorum, if the server could be MinIO.
    minio_health: Option<Uri>,
}

impl<'a> CheckedStore<'a> {
    fn new(transport: &'a Transport) -> Self {
        Self { transport, server: OnceLock::new(), has_seen_own_404: AtomicBool::new(false) }
    }

    /// Turns a proxy's 404 into an unclear response. Otherwise, if the proxy briefly lost its
    /// route, the store would fail the check for losing an object (hazard H30).
    ///
    /// Some proxies replace every 404 with their own. We then have nothing else to go on, so we
    /// believe the proxy. The check starts by reading a missing object, which reveals whether the
    /// store's own 404s get through.
    fn doubt_bare_404(&self, error: RequestError) -> RequestError {
        let RequestError::NotFound { is_bare, .. } = error else { return error };
        if !is_bare {
            self.has_seen_own_404.store(true, Ordering::Relaxed);
        } else if self.has_seen_own_404.load(Ordering::Relaxed) {
            return RequestError::not_from_the_store();
        }
        error
    }
}

#[async_trait]
impl Subject<Error> for CheckedStore<'_> {
    /// Writes a scratch object once, with no retries or delays, because the check needs to see the
    /// outcome of every attempt.
    async fn write(
        &self,
        key: &Path,
        body: Bytes,
        options: PutOptions,
    ) -> RequestResult<UpdateVersion, Error> {
        let PutOptions { mode, attributes, .. } = options;
        // The step that tests metadata supplies its own attributes. All other writes are sent as
        // plain text, which gets a clear response from more servers than JSON does.
        let attributes = if attributes.is_empty() { uncached("text/plain") } else { attributes };

        let write = self.transport.put(key, body, mode, attributes, CHECK_REQUEST_TIMEOUT);
        match Priority::Check.scope(write).await {
            Ok(version) => Ok(to_condition(&version)),
            Err(error) => Err(to_check_failure(self.doubt_bare_404(error), key)),
        }
    }

    /// Reads a scratch object, and records the origin of the first successful read.
    ///
    /// An oversized body is returned as empty. The server's name is empty unless this is a cloud
    /// store.
    async fn read(
        &self,
        key: &Path,
        if_none_match: Option<String>,
    ) -> RequestResult<Object, Error> {
        let to_failure = if if_none_match.is_some() { to_poll_failure } else { to_check_failure };
        let read = self.transport.get(key, if_none_match, MAX_BODY_BYTES, CHECK_REQUEST_TIMEOUT);
        let read = Priority::Check.scope(read);
        let object = read.await.map_err(|error| to_failure(self.doubt_bare_404(error), key))?;
        self.server.get_or_init(|| Server {
            origin: cache::origin(self.transport, &object),
            is_known_atomic: object.response.as_ref().is_some_and(|response| {
                providers::is_own_endpoint(self.transport.backend(), response)
            }),
            minio_health: match &object.response {
                Some(response) if minio::may_have_sent(self.transport, response) => {
                    minio::health_uri(&response.uri)
                }
                _ => None,
            },
        });

        let FetchedObject { meta, attributes, body, response, .. } = object;
        let server = response.map_or_default(|response| response.server);
        Ok(Object { meta, attributes, body: body.unwrap_or_default(), server })
    }

    /// Tries to delete a scratch object. Ignores failures, because plain locks don't need
    /// permission to delete.
    async fn remove(&self, key: &Path) {
        // A leftover scratch object is harmless, so don't wait for the full timeout.
        let timeout = self.transport.read_attempt_timeout(CHECK_REQUEST_TIMEOUT);
        Priority::Check.scope(self.transport.delete_best_effort(key, timeout)).await;
    }

    async fn listing(&self, folder: &Path) -> Result<Vec<ObjectMeta>> {
        self.transport.list(folder).try_collect().await
    }

    /// Limits the check's concurrency, because each request uses a file descriptor and a quorum
    /// checks all its stores at once.
    fn max_requests(&self) -> usize {
        match self.transport.backend() {
            Backend::Cloud { .. } | Backend::Directory(_) => max_in_flight(),
            Backend::Memory | Backend::Custom => usize::MAX,
        }
    }

    fn needs_races(&self) -> bool {
        !self.server.get().is_some_and(|server| server.is_known_atomic)
    }

    fn may_be_minio(&self) -> bool {
        self.server.get().is_some_and(|server| server.minio_health.is_some())
    }

    async fn minio_write_quorum(&self) -> RequestResult<Option<u32>, Error> {
        match self.server.get().and_then(|server| server.minio_health.clone()) {
            Some(health) => minio::write_quorum(self.transport, health).await,
            None => Ok(None),
        }
    }

    /// Reads this host's monotonic and wall clocks. They come from the transport, so that in a
    /// simulation the check runs in virtual time.
    fn now(&self) -> (Duration, SystemTime) {
        let now = self.transport.clock().now();
        (now.boot.since_origin(), now.wall.into())
    }

    async fn sleep(&self, time: Duration) {
        self.transport.pause_until(self.transport.now().plus(time)).await;
    }

    fn random(&self) -> u64 {
        self.transport.rng().bits() as u64
    }
}

/// Like [`to_check_failure`], for a conditional read of an object that a plain read has just
/// returned.
///
/// Since the plain read worked, a permanent error is the store's fault, even if it looks like a
/// missing permission. A failed precondition is also the store's fault, and a waiter would mistake
/// it for an endless outage.
fn to_poll_failure(error: RequestError, key: &Path) -> check::Failure<Error> {
    let refusal = Error::new(
        ErrorKind::UnfitStore,
        "the store cannot hold locks, because it refuses the conditional read by which waiters poll",
    )
    .with_hint(
        "a proxy in front of the store must forward If-None-Match and have its cache off; a Rust \
         program should open the store by its URL instead of through object_store_opendal",
    );
    match error {
        RequestError::Indeterminate(cause)
            if matches!(cause.downcast_ref(), Some(object_store::Error::Precondition { .. })) =>
        {
            check::Failure::Rejected(refusal.caused_by(cause))
        }
        _ if error.is_transient() => to_check_failure(error, key),
        _ => check::Failure::Rejected(refusal.caused_by(error.into_error(key))),
    }
}

/// Classifies a request error into the cases that the check distinguishes.
///
/// The check counts the winners of each race, so it needs to know whether a failed write may have
/// been applied. It also must not blame the store for an outage, since a later attempt may succeed.
fn to_check_failure(error: RequestError, key: &Path) -> check::Failure<Error> {
    match error {
        // The condition on a write or read didn't hold, which is what many steps expect.
        RequestError::PreconditionFailed(_) | RequestError::NotModified { .. } => {
            check::Failure::Refused
        }
        // Some steps expect this, such as the read after a delete. The rest end as unclear.
        RequestError::NotFound { .. } => check::Failure::Absent,
        // Conditional writes are impossible without ETags, so the store fails the check if this
        // repeats. If we reported it as unclear, the store would be rechecked forever.
        RequestError::Indeterminate(cause) if cause.is::<MissingETag>() => {
            check::Failure::NoVersion
        }
        // The request may have been applied, so it may be the winner of a race.
        RequestError::Indeterminate(_) => check::Failure::Unclear(error.into_error(key)),
        // The request wasn't applied, for example because we couldn't connect. The verdict is
        // "unclear".
        _ if error.is_transient() => check::Failure::Unreachable(error.into_error(key)),
        // A denial or another permanent error. The store fails the check.
        _ => check::Failure::Rejected(error.into_error(key)),
    }
}

//! The report of [`Store::diagnose`](crate::Store::diagnose): whether a store can hold locks, step
//! by step.

// The steps themselves are in the crate `leaselock-check`, which can check any `Subject`. This file
// makes our transport such a subject, so that the check meets the store exactly as locks will: with
// the same timeouts, the same classification of errors, and the same defences against login pages.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
#[doc(hidden)]
pub use leaselock_check::Dialect;
pub use leaselock_check::Verdict;
use leaselock_check::{self as check, Check, Depth, Object, RequestResult, Subject};
use object_store::path::Path;
use object_store::{ObjectMeta, PutOptions, UpdateVersion};
use proto::types::error::{Error, ErrorKind, Result};
use serde::ser::{Serialize, SerializeStruct, Serializer};

use crate::storage::backend::Backend;
use crate::storage::backend::limit::{Priority, max_in_flight};
use crate::storage::backend::version::to_condition;
use crate::storage::check::advice;
#[doc(hidden)]
pub use crate::storage::check::advice::{Feature, Status, Support};
use crate::storage::check::cache;
use crate::storage::check::leftovers;
use crate::storage::check::providers;
use crate::storage::transport::error::{MissingETag, RequestError};
use crate::storage::transport::{CHECK_REQUEST_TIMEOUT, FetchedObject, Transport, uncached};

/// The result of one step.
pub type Finding = check::Finding<Error>;
/// The results of the steps of one check.
pub(in crate::storage) type Steps = check::Diagnosis<Error>;

/// The report about one store, as these credentials see it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The result of each step, in order.
    pub findings: Vec<Finding>,
    /// The store's properties, as far as the steps have shown them.
    #[doc(hidden)]
    pub dialect: Dialect,
    /// Whether each feature works, and what to change if not.
    /// [`diagnose_together`](crate::Store::diagnose_together) only judges plain locks.
    #[doc(hidden)]
    pub features: Vec<Support>,
}

impl Diagnosis {
    pub(in crate::storage) fn new(steps: Steps, features: Vec<Support>) -> Self {
        Self { findings: steps.findings, dialect: steps.dialect, features }
    }

    /// Whether the store can hold plain locks: no step failed, and none was unclear. Rare faults may
    /// stay undetected. Other features may still not work, which `leaselock doctor` reports.
    pub fn is_fit(&self) -> bool {
        !self.findings.iter().any(Finding::speaks_against)
    }

    /// A feature that jobs may need, and that is not known to work. One that fails comes before one
    /// that is unclear. Pruning does not count, because jobs should have no right to delete records.
    #[doc(hidden)]
    pub fn obstacle(&self) -> Option<&Support> {
        let first = |status| {
            let mut features = self.features.iter();
            features.find(|it| it.status == status && it.feature != Feature::Pruning)
        };
        first(Status::Fails).or(first(Status::Unclear))
    }
}

/// The fields are `fit`, `features` and `findings`.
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

/// A finding as JSON. Its error comes without the hint, which the report gives once, as a remedy.
fn to_json(finding: &Finding) -> serde_json::Value {
    let mut json = serde_json::json!(finding);
    json["error"] = finding.error.as_ref().map(Error::message).into();
    json
}

/// The check quotes an error as it is displayed, so we take its hint out again.
fn without_hints(mut steps: Steps) -> Steps {
    for finding in &mut steps.findings {
        if let Some(error) = &finding.error {
            finding.seen = finding.seen.replace(&error.to_string(), error.message());
        }
    }
    steps
}

/// The largest body in bytes that we download. The check writes only a few words.
const MAX_BODY_BYTES: usize = 1024;

/// Checks the store (hazard H14).
///
/// Returns the report, and the origin under which the check cache may keep it: a description of the
/// place and the server that answered. That is `None` if no read has succeeded.
pub(super) async fn run(transport: &Transport, depth: Depth) -> (Steps, Option<String>) {
    loop {
        let began = transport.clock().now();
        let subject = CheckedStore::new(transport);
        let diagnosis = Box::pin(Check::new(&subject, transport.scratch_folder()).run(depth)).await;

        // If this process was frozen for long, another may have removed our scratch objects as
        // leftovers. The store is not to blame for that, so we begin again. Either clock may have
        // stood still meanwhile.
        let now = transport.clock().now();
        let took = now.boot.since(began.boot).max(now.wall.since(began.wall));
        if diagnosis.is_fit() || took < leftovers::MIN_AGE / 2 {
            return (
                without_hints(diagnosis),
                subject.server.into_inner().map(|server| server.origin),
            );
        }
    }
}

/// Whether a check has shown a fault of the store itself. An outage or a denial has not.
pub(super) fn shows_unfit_store(diagnosis: &Steps) -> bool {
    diagnosis.findings.iter().any(|finding| {
        let kind = finding.error.as_ref().map_or(ErrorKind::UnfitStore, Error::kind);
        finding.verdict == Verdict::Failed && kind == ErrorKind::UnfitStore
    })
}

/// Waits at most `timeout` for another process with the same `name`, and races against it. This
/// finds stores that only exclude the clients of one host, mount or region from each other.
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

/// Gives a check the requests, the clock and the randomness that locks use.
struct CheckedStore<'a> {
    transport: &'a Transport,
    /// Who answered the first successful read.
    server: OnceLock<Server>,
    /// Whether a 404 of the store itself has reached us.
    has_seen_own_404: AtomicBool,
}

struct Server {
    /// The place and the server, as the check cache describes them.
    origin: String,
    /// Whether its provider documents that conditions are atomic.
    is_known_atomic: bool,
}

impl<'a> CheckedStore<'a> {
    fn new(transport: &'a Transport) -> Self {
        Self { transport, server: OnceLock::new(), has_seen_own_404: AtomicBool::new(false) }
    }

    /// Makes a proxy's 404 an unclear response, or a short loss of its route would fail the store for
    /// having lost an object (hazard H30).
    ///
    /// A proxy that replaces every 404 leaves us nothing else to go by, so there we believe it. The
    /// check begins with the read of a missing object, which tells the two apart.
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
    /// Sends one write of a scratch object, without a retry or a pause, since the check has to see
    /// what became of each attempt.
    async fn write(
        &self,
        key: &Path,
        body: Bytes,
        options: PutOptions,
    ) -> RequestResult<UpdateVersion, Error> {
        let PutOptions { mode, attributes, .. } = options;
        // The step that tests metadata brings its own attributes. For all others we declare text,
        // which gets a clear answer from more servers than JSON does.
        let attributes = if attributes.is_empty() { uncached("text/plain") } else { attributes };

        let write = self.transport.put(key, body, mode, attributes, CHECK_REQUEST_TIMEOUT);
        match Priority::Check.scope(write).await {
            Ok(version) => Ok(to_condition(&version)),
            Err(error) => Err(to_check_failure(self.doubt_bare_404(error), key)),
        }
    }

    /// Reads a scratch object, and notes the origin of the first that arrives. A body above the
    /// limit is returned as empty, and the server's name is empty unless this is a cloud store.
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
        });

        let FetchedObject { meta, attributes, body, response, .. } = object;
        let server = response.map(|response| response.server).unwrap_or_default();
        Ok(Object { meta, attributes, body: body.unwrap_or_default(), server })
    }

    /// Tries to delete a scratch object. A failure is ignored, because plain locks need no right
    /// to delete.
    async fn remove(&self, key: &Path) {
        // A scratch object that stays does no harm, so it is not worth the whole timeout.
        let timeout = self.transport.read_attempt_timeout(CHECK_REQUEST_TIMEOUT);
        Priority::Check.scope(self.transport.delete_best_effort(key, timeout)).await;
    }

    async fn listing(&self, folder: &Path) -> Result<Vec<ObjectMeta>> {
        self.transport.list(folder).try_collect().await
    }

    /// Each request takes a file descriptor, and the stores of a quorum are checked together.
    fn max_requests(&self) -> usize {
        match self.transport.backend() {
            Backend::Cloud { .. } | Backend::Directory(_) => max_in_flight(),
            Backend::Memory | Backend::Custom => usize::MAX,
        }
    }

    fn needs_races(&self) -> bool {
        !self.server.get().is_some_and(|server| server.is_known_atomic)
    }

    /// This host's monotonic and wall clocks. They come from the transport, so that a check runs in
    /// a simulation's virtual time.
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

/// As [`to_check_failure`], for a conditional read of an object that a plain read has just returned.
///
/// A permanent error is then the fault of the store, even if it looks like a missing permission. So is
/// a failed precondition, which a waiter would take for an outage that never ends.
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

/// Translates an error into the cases that the check tells apart.
///
/// The check counts the winners of races, so it must know whether a failed write may have been
/// applied. It must also not blame the store for an outage, which a later attempt may get past.
fn to_check_failure(error: RequestError, key: &Path) -> check::Failure<Error> {
    match error {
        // The condition of a write, or of a read, did not hold. Many steps expect just that.
        RequestError::PreconditionFailed(_) | RequestError::NotModified { .. } => {
            check::Failure::Refused
        }
        // Some steps expect this, such as the read after a deletion. Others end as unclear.
        RequestError::NotFound { .. } => check::Failure::Absent,
        // Without ETags no conditional write is possible. If this repeats, the store fails, while
        // as an unclear answer it would be checked again and again.
        RequestError::Indeterminate(cause) if cause.is::<MissingETag>() => {
            check::Failure::NoVersion
        }
        // It may have been applied, so in a race it may be the winner.
        RequestError::Indeterminate(_) => check::Failure::Unclear(error.into_error(key)),
        // It was not applied, for example for lack of a connection. The verdict is "unclear".
        _ if error.is_transient() => check::Failure::Unreachable(error.into_error(key)),
        // A denial or another permanent error. The store fails the check.
        _ => check::Failure::Rejected(error.into_error(key)),
    }
}

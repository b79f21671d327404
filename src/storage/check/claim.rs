//! Picks one process to run the store check while the others wait for its result.
//!
//! If 2,000 processes started on a new prefix and each ran the check, the store would throttle them
//! all. So each process first tries to write the *claim*, the object `.leaselock/checking`, and
//! only the one whose conditional write succeeds runs the check.
//!
//! That process rewrites the claim every two seconds as a heartbeat, and deletes it once the pass
//! is in the check cache. If the store fails the check, the claim is left in place and records the
//! reason. A claim that stays unchanged for too long is taken over.
//!
//! The claim isn't a lock, and can't be one, because we don't yet know whether the store honours
//! conditions. It only saves requests, and is never a reason to trust the store. Concurrent checks
//! are harmless, so a process that has persistent trouble with the claim runs the check without it.

use std::convert::Infallible;
use std::time::Duration;

use leaselock_check::Dialect;
use leaselock_io::backend::version::{last_modified, to_condition, version_of};
use leaselock_io::runtime::clock::BootTime;
use leaselock_io::transport::error::{MissingETag, RequestError};
use leaselock_io::transport::{Transport, uncached};
use object_store::path::Path;
use proto::storage::Version;
use proto::types::text::printable;
use serde::{Deserialize, Serialize};

use crate::storage::check::cache;

/// How long a claim may go without a heartbeat before a process that needs the result takes it
/// over. Allows for two heartbeats, plus timestamps that are rounded to whole seconds.
pub(super) const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between attempts to refresh a cached result. Nobody waits for a refresh, so if
/// every process exits before it finishes, each attempt wastes hundreds of requests.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_mins(10);

const OBJECT_NAME: &str = "checking";
/// The interval between heartbeats. Some stores accept only one write per second to an object.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Minimum delay between a waiter's attempts. Up to twice this is added as jitter.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// How long a waiter waits before running the check itself. Other processes' checks may never
/// produce a result that it can use, for example because they can't write the cache.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// How many consecutive attempts may fail while the claim stays unchanged. After that, we run the
/// check without the claim.
const MAX_FAILED_REQUESTS: u32 = 3;
/// Maximum size of a claim. A larger one isn't downloaded, and is treated as free.
const MAX_BYTES: usize = 16 << 10;

/// The outcome of an attempt to take the claim.
pub(super) enum ClaimOutcome<'a> {
    /// We hold the claim and should run the check.
    Ours(Claim<'a>),
    /// Another process is running the check, or the store is busy. Pause and try again.
    NotYet,
    /// Another process's check failed with this message while we were waiting.
    Unfit(String),
    /// We can't use the claim, and should run the check without it.
    Uncoordinated,
}

/// The state of a process that is trying to take the claim, or waiting for another process's check.
pub(super) struct Claimant<'a> {
    transport: &'a Transport,
    id: String,
    /// How long a claim may stay unchanged before we take it over.
    stale_after: Duration,
    began: BootTime,
    /// The claim as we last read it. `None` before the first read.
    seen: Option<SeenClaim>,
    /// The number of failed requests since the claim last changed.
    failed_requests: u32,
}

struct SeenClaim {
    /// `None` if there was no claim.
    version: Option<Version>,
    /// When we first saw this version.
    since: BootTime,
    failure: Option<Failure>,
}

impl<'a> Claimant<'a> {
    pub(super) fn new(transport: &'a Transport, stale_after: Duration) -> Self {
        let id = format!("{:032x}", transport.rng().bits());
        Self { transport, id, stale_after, began: transport.now(), seen: None, failed_requests: 0 }
    }

    /// Reads the claim, and tries to take it if it is free or abandoned.
    pub(super) async fn try_claim(&mut self) -> ClaimOutcome<'a> {
        if self.transport.now().since(self.began) >= MAX_WAIT {
            return ClaimOutcome::Uncoordinated;
        }
        let found = match read(self.transport).await {
            Ok(found) => found,
            // Throttling is expected when many processes start at once. Leave any other error for
            // the check itself to retry and report.
            Err(error) if error.is_throttled() => return self.on_request_failed(),
            Err(_) => return ClaimOutcome::Uncoordinated,
        };

        if let Some(failure) = self.new_failure(&found) {
            // Replace control characters, because this text comes from the store and will be shown
            // on a terminal.
            return ClaimOutcome::Unfit(printable(&failure.message));
        }
        let unchanged_for = self.on_read(&found);

        // Use the claim's timestamp as well as our own observations. A process that is killed after
        // three seconds never watches long enough to see that a claim is abandoned. At worst, a
        // wrong timestamp causes a second check.
        let is_abandoned = found.age.max(unchanged_for) >= self.stale_after;
        match &found.body.checker {
            // One of our earlier writes was applied, even though we got no clear response.
            Some(checker) if *checker == self.id => return ClaimOutcome::Ours(self.claim()),
            Some(_) if !is_abandoned => return ClaimOutcome::NotYet,
            _ => {}
        }

        let body = Body { checker: Some(self.id.clone()), ..found.body };
        match write(self.transport, found.version, body).await {
            Ok(()) => ClaimOutcome::Ours(self.claim()),
            // On a store without ETags, every attempt would fail this way. Let the check report it.
            Err(RequestError::Indeterminate(cause)) if cause.is::<MissingETag>() => {
                ClaimOutcome::Uncoordinated
            }
            Err(error) if error.is_transient() => self.on_request_failed(),
            Err(_) => ClaimOutcome::Uncoordinated,
        }
    }

    /// Sleeps until the next attempt.
    pub(super) async fn pause(&self) {
        let pause = MIN_PAUSE + self.transport.rng().up_to(MIN_PAUSE * 2);
        self.transport.pause_until(self.transport.now().plus(pause)).await;
    }

    /// Returns the claim's failure if it concerns our server and was recorded since our previous
    /// read. A failure that was already there at our first read is ignored, because the store may
    /// have been fixed since.
    fn new_failure<'f>(&self, found: &'f Found) -> Option<&'f Failure> {
        let previous = self.seen.as_ref()?;
        let failure = found.body.failure.as_ref()?;
        let is_new = previous.failure.as_ref() != Some(failure);
        if is_new && failure.origin == found.origin { Some(failure) } else { None }
    }

    /// Records a read of the claim, and returns how long we have seen the claim unchanged.
    fn on_read(&mut self, found: &Found) -> Duration {
        let now = self.transport.now();
        if let Some(seen) = &self.seen
            && seen.version == found.version
        {
            return now.since(seen.since);
        }
        let failure = found.body.failure.clone();
        self.seen = Some(SeenClaim { version: found.version.clone(), since: now, failure });
        self.failed_requests = 0;
        Duration::ZERO
    }

    fn on_request_failed(&mut self) -> ClaimOutcome<'a> {
        self.failed_requests += 1;
        if self.failed_requests > MAX_FAILED_REQUESTS {
            ClaimOutcome::Uncoordinated
        } else {
            ClaimOutcome::NotYet
        }
    }

    fn claim(&self) -> Claim<'a> {
        Claim { transport: self.transport, id: self.id.clone() }
    }
}

/// The claim, as held by the process that runs the check. If this is dropped, the claim times out
/// and another process takes it over.
pub(super) struct Claim<'a> {
    transport: &'a Transport,
    id: String,
}

impl Claim<'_> {
    /// Awaits `check`, sending heartbeats in the meantime.
    pub(super) async fn with_heartbeats<T>(&self, check: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            output = check => output,
            never = self.send_heartbeats() => match never {},
        }
    }

    /// Deletes the claim. If we lack permission to delete, the claim is left to time out.
    pub(super) async fn release(self) {
        self.transport
            .delete_best_effort(&key(self.transport), self.transport.optional_request_timeout())
            .await;
    }

    /// Frees the claim, and tells the waiters that the server at `origin` failed the check.
    pub(super) async fn end_with_failure(self, origin: String, message: String) {
        let failure = Some(Failure { checker: self.id.clone(), origin, message });
        self.rewrite(|_| Body { failure, ..Body::default() }).await;
    }

    async fn send_heartbeats(&self) -> Infallible {
        loop {
            self.transport.pause_until(self.transport.now().plus(HEARTBEAT)).await;
            self.rewrite(|body| body).await;
        }
    }

    /// Applies `change` to the claim if we still hold it. If this fails, a waiter will soon run the
    /// check itself.
    async fn rewrite(&self, change: impl FnOnce(Body) -> Body) {
        if let Ok(found) = read(self.transport).await
            && found.body.checker.as_ref() == Some(&self.id)
            && let Err(error) = write(self.transport, found.version, change(found.body)).await
        {
            tracing::debug!(?error, "could not update the claim on the store check");
        }
    }
}

/// The claim's JSON body.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Body {
    /// The id of the process that is running the check, if any.
    checker: Option<String>,
    /// Changes on every write, because S3 gives identical bodies the same version.
    nonce: u64,
    /// The most recent failure. The next checker preserves it, so that waiters that poll slowly
    /// don't miss it.
    failure: Option<Failure>,
}

/// The report of a check that found the store unfit.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
struct Failure {
    /// The checker's id, which distinguishes this failure from an earlier one with the same
    /// message.
    checker: String,
    /// The server that failed, in the form used by the check cache.
    origin: String,
    message: String,
}

/// The result of reading the claim. The default value means that there is no claim.
#[derive(Default)]
struct Found {
    version: Option<Version>,
    body: Body,
    /// The time since the claim was last written, or zero if the store doesn't say.
    age: Duration,
    /// The server that responded to this read.
    origin: String,
}

async fn read(transport: &Transport) -> Result<Found, RequestError> {
    let object = match transport
        .get(&key(transport), None, MAX_BYTES, transport.optional_request_timeout())
        .await
    {
        Ok(object) => object,
        Err(RequestError::NotFound { .. }) => return Ok(Found::default()),
        Err(error) => return Err(error),
    };
    let now = cache::current_time(transport, object.now);
    let bytes = object.body.as_deref().unwrap_or_default();
    Ok(Found {
        version: Some(version_of(&object.meta)),
        // Treat a damaged claim as free, so that the next checker replaces it.
        body: serde_json::from_slice(bytes).unwrap_or_default(),
        age: last_modified(&object.meta).map_or(Duration::ZERO, |written| now.since(written)),
        origin: cache::origin(transport, &object),
    })
}

/// Writes the claim if it has the `expected` version or, when that is `None`, doesn't exist.
async fn write(
    transport: &Transport,
    expected: Option<Version>,
    body: Body,
) -> Result<(), RequestError> {
    let body = Body { nonce: transport.rng().bits() as u64, ..body };
    let text = serde_json::to_string(&body).expect("strings and numbers are valid JSON");
    let key = key(transport);
    let put = |dialect: Dialect| {
        let mode = dialect.condition(expected.as_ref().map(to_condition));
        transport.put(
            &key,
            text.clone().into(),
            mode,
            uncached("text/plain"),
            transport.optional_request_timeout(),
        )
    };

    let mut written = put(Dialect::default()).await;
    // Until the check has run, we don't know whether this store expects ETags without quotes, so
    // try both forms.
    let has_quotes = expected.as_ref().and_then(Version::e_tag).is_some_and(|it| it.contains('"'));
    if has_quotes && written.as_ref().is_err_and(RequestError::is_precondition_failure) {
        written = put(Dialect { bare_e_tags: true, ..Dialect::default() }).await;
    }
    written.map(drop)
}

fn key(transport: &Transport) -> Path {
    transport.scratch_folder().join(OBJECT_NAME)
}

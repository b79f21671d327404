//! [`Run`]: the lease under which work runs, and the ways to end it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use proto::inspect::result_missing;
use proto::lease::ReleaseOutcome;
use proto::protocol::once::Completion;
use proto::record::{Payload, StoredResult, cut_to_fit};
use proto::types::error::{Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::driver::LockTarget;
use crate::lease::guard::LockGuard;
use crate::lease::options::LockOptions;
use crate::primitives::once::success::{Recording, UnrecordedSuccesses};
use crate::runtime::clock::WallTime;

/// What a [`Once`](crate::once::Once) was configured with. A run keeps a copy, to record its result.
#[derive(Clone)]
pub(super) struct RunSettings {
    pub(super) target: LockTarget,
    pub(super) options: LockOptions,
    /// Checked and rounded.
    pub(super) retention: Option<Duration>,
    /// The digest of the caller's fingerprint.
    pub(super) fingerprint: Option<String>,
    /// The start of the period that the record has during the run, if there is a schedule.
    pub(super) period: Option<WallTime>,
    /// That schedule, as the record has such texts.
    pub(super) schedule: Option<String>,
    pub(super) record_timeout: Duration,
    pub(super) unrecorded: Arc<UnrecordedSuccesses>,
}

/// A run whose work is not a closure. End it with [`finish`](Self::finish) or [`fail`](Self::fail).
///
/// Dropping it releases the lease in the background, without a result: the history says
/// `interrupted`, and the next caller runs the work.
#[must_use = "the lease is released when the run is dropped"]
pub struct Run {
    guard: LockGuard,
    settings: Box<RunSettings>,
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("guard", &self.guard).finish_non_exhaustive()
    }
}

impl Run {
    pub(super) fn new(guard: LockGuard, settings: RunSettings) -> Self {
        // Until the run is ended in one of the proper ways, its work is unfinished.
        guard.state.on_work_begun();
        Self { guard, settings: Box::new(settings) }
    }

    /// The guard of the run's lease, with its token.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// The number of this attempt, from 1: see [`LockGuard::attempt`]. The guard's
    /// [`previous`](LockGuard::previous) tells how the previous one ended.
    pub fn attempt(&self) -> u32 {
        self.guard.attempt()
    }

    /// Records the result and releases the lease, with one write. The guard is invalidated
    /// immediately.
    ///
    /// That write needs no lease, so it is made even after a loss, unless another run has succeeded.
    /// If the store fails, or somebody else holds the key by now, the library retries until the
    /// [`record_timeout`](crate::once::Once::record_timeout).
    ///
    /// # Errors
    /// - [`ResultMissing`](crate::ErrorKind::ResultMissing): **the success is in the record**, but without
    ///   the result, which breaks the rules of [`Once::run`](crate::once::Once::run).
    /// - Others as [`Once::run`](crate::once::Once::run) once the work has begun.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub async fn finish<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        result: &T,
    ) -> Result<()> {
        self.boxed_record_payload(Payload::result_of(result).map_err(reason_of)).await.outcome
    }

    fn boxed_record_payload(
        self,
        result: Result<Payload, String>,
    ) -> BoxFuture<'static, Recording> {
        self.record_payload(result).boxed()
    }

    async fn record_payload(self, result: Result<Payload, String>) -> Recording {
        let completion = self.completion(result);
        let Self { guard, settings } = self;
        let missing = match &completion.result {
            StoredResult::Missing(why) => Some(result_missing(&settings.target.name, why)),
            StoredResult::Value(_) => None,
        };

        let RunSettings { target, period, options, record_timeout, unrecorded, .. } = *settings;
        let client = Arc::clone(&target.client);
        let is_scheduled = period.is_some();
        let recording =
            unrecorded.record(target, guard, completion, period, options, record_timeout);
        // In a task of the library, so that it continues if the caller drops this future.
        let Recording { mut outcome, loss } = match client.call(recording.map(Ok)).await {
            Ok(recording) => recording,
            Err(error) => Recording { outcome: Err(error), loss: None },
        };

        // `ResultMissing` promises that the success is recorded, so it must not replace an error.
        if outcome.is_ok()
            && let Some(missing) = missing
        {
            // Few need the result of a scheduled job, and cron would mail the warning every night.
            if is_scheduled {
                tracing::info!(error = %missing, "a result was not stored");
            } else {
                tracing::warn!(error = %missing, "a result was not stored");
            }
            outcome = Err(missing);
        }
        Recording { outcome, loss }
    }

    /// Ends the run as failed, so that the next caller runs the work. The history says `failed`
    /// with this reason, such as `exit 3`, which is truncated to 1,024 bytes. Everyone who can read
    /// the store can read it.
    ///
    /// # Errors
    /// As [`abandon`](Self::abandon).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn fail(self, reason: impl Into<String>) -> Result<ReleaseOutcome> {
        self.guard.mark_failed(reason);
        self.guard.release().await
    }

    /// Releases the lease without a result or a failure. The history says `released`, and the next
    /// caller runs the work.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn abandon(self) -> Result<ReleaseOutcome> {
        self.guard.state.on_work_returned();
        self.guard.release().await
    }

    /// What to record for a success. A result that cannot be stored is replaced by the reason:
    /// failing instead would make the next caller repeat work that has been done.
    fn completion(&self, result: Result<Payload, String>) -> Completion {
        let result = match result {
            Ok(value) => StoredResult::Value(value),
            Err(why) => StoredResult::Missing(cut_to_fit(why)),
        };
        Completion {
            result,
            fingerprint: self.settings.fingerprint.clone(),
            retention: self.settings.retention,
            schedule: self.settings.schedule.clone(),
        }
    }
}

/// For the command and the packages for other languages.
#[doc(hidden)]
impl Run {
    /// [Finishes](Self::finish) the run with serialized JSON, for programs that encode results
    /// themselves or report a lost lease.
    ///
    /// `result` is serialized JSON, which later callers get unchanged except for whitespace. Or
    /// else it is the reason why there is none to store, for example because your encoder failed.
    /// Later callers are told that reason, which is truncated to 1,024 bytes. A string that is not
    /// JSON, or is too large, counts as missing too.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub async fn record(self, result: Result<&str, String>) -> Recording {
        let payload = result.and_then(|json| Payload::result_from_json(json).map_err(reason_of));
        self.boxed_record_payload(payload).await
    }

    /// Releases the lease of work that has not begun, for example because its caller has gone.
    ///
    /// For the next run, it is as if this one had never started: that run has the same
    /// [`attempt`](Self::attempt) and the same [`previous`](LockGuard::previous).
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// The release begins with this call, and dropping the future does not stop it.
    pub fn release_unused(self) -> impl Future<Output = Result<ReleaseOutcome>> + Send + use<> {
        self.guard.abandon()
    }
}

/// What later callers are told about a result that was refused with `error`.
fn reason_of(error: Error) -> String {
    error.without_hint()
}

//! Work that runs once: the first caller runs it, and all others get its result.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::driver::{AcquireOutcome, LockTarget};
pub use crate::inspect::Completed;
use crate::inspect::LockInfo;
use crate::lease::guard::{LockGuard, ReleaseKind, ReleaseOutcome};
use crate::lease::options::{LockOptions, check_retention};
use crate::machine::Wait;
use crate::primitives::methods::{common_setters, setters};
use crate::protocol::once::Completion;
use crate::record::escape::sha256_hex;
use crate::record::{Explanation, Kind, Payload, StoredResult, cut_to_fit};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

tokio::task_local! {
    /// The runs whose work is being polled right now, outermost first. It needs no tokio runtime.
    static ENCLOSING_RUNS: Vec<LockTarget>;
}

/// Work that runs once under a key. Cheap to clone. Nothing is sent before the first run.
///
/// The first caller runs the work under a lease, and then records that it is done, with its result. All other
/// callers wait for that and get the same result. If the work fails, the next caller runs it again.
///
/// **A crash can repeat the work.** If the process dies, or is paused beyond its lease, between the work and the record, nobody
/// knows that the work happened, and the next caller runs it again. No lock can close this gap. For a payment,
/// close it at the provider: send the *key* as the idempotency key, so that the provider recognises the second
/// attempt. The fencing token is of no use there, because every attempt gets a new one.
///
/// ```
/// use leaselock::once::Outcome;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// # async fn charge(idempotency_key: &str, _: u32) -> std::io::Result<String> { Ok(idempotency_key.to_owned()) }
/// let cents = 999;
/// let once = store.once("payments/42/2026-11").fingerprint(format!("{cents} cents"));
/// match once.run(async |_guard| charge(once.key(), cents).await).await? {
///     Outcome::Ran(receipt) => println!("paid: {receipt}"),
///     Outcome::AlreadyDone(receipt) => println!("paid before: {receipt}"),
///     Outcome::Unstored { value, error } => println!("paid: {value}, but {error}"),
///     Outcome::Failed(error) => println!("not paid, the next call tries again: {error}"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Once {
    pub(super) target: LockTarget,
    retention: Option<Duration>,
    /// The digest of the caller's fingerprint.
    fingerprint: Option<String>,
    options: LockOptions,
}

impl fmt::Debug for Once {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Once")
            .field("key", &self.target.name)
            .field("store", &self.target.client.url)
            .finish_non_exhaustive()
    }
}

/// The result of [`Once::run`].
#[derive(Debug)]
#[must_use = "the work may have failed"]
pub enum Outcome<T, E> {
    /// The work ran here. This is its result, now on record.
    Ran(T),
    /// The work ran before. This is the result on record.
    AlreadyDone(T),
    /// The work ran here and will not run again, but its result could not be stored. Only this caller has it.
    /// Later callers get the error [`ResultMissing`](ErrorKind::ResultMissing).
    Unstored {
        /// What the work returned.
        value: T,
        /// Why it could not be stored.
        error: Error,
    },
    /// The work ran here and failed, so the next caller runs it again.
    Failed(E),
}

/// The result of [`Once::start`].
#[derive(Debug)]
#[must_use = "the work may be yours to run"]
pub enum Start {
    /// Run the work here.
    Run(Run),
    /// The work ran before.
    Done(Box<Completed>),
}

/// A run whose work is not a closure. End it with [`finish`](Self::finish) or [`fail`](Self::fail).
///
/// Dropping it releases the lease in the background, without a result: the next caller runs the work.
#[must_use = "the lease is released when the run is dropped"]
pub struct Run {
    guard: LockGuard,
    once: Box<Once>,
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("guard", &self.guard).finish_non_exhaustive()
    }
}

/// The result of [`Run::record`].
#[derive(Debug)]
#[must_use = "the success may not be on record"]
pub struct Recording {
    /// As from [`Run::finish`]. The success is on record after `Ok`, and after
    /// [`ResultMissing`](ErrorKind::ResultMissing).
    pub outcome: Result<()>,
    /// Set if the run had lost its lease, whether or not its success is on record now.
    pub loss: Option<Error>,
}

impl Once {
    pub(crate) fn new(target: LockTarget) -> Self {
        Self { target, retention: None, fingerprint: None, options: LockOptions::default() }
    }

    /// The key.
    pub fn key(&self) -> &str {
        &self.target.name
    }

    common_setters!(ttl owner note max_hold dead_if);

    setters! {
        /// The shortest time from the start of a failed run to the next run, up to 24 h.
        min_hold(time: Duration) { min_hold: Some(time) }
    }

    /// How long a result that this handle records stays valid, before the work may run again: 1 s to 100
    /// years, rounded to milliseconds. Default: forever. All callers use the retention on record.
    ///
    /// The store's clock decides, with a margin of 3 s if its times are coarse. The wall clock must agree.
    /// If the store's time is unknown, results stay forever. An expired result is not deleted: it stays in the
    /// record until the next run replaces it, or you [`forget`](Self::forget) it.
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.retention = Some(time);
        self
    }

    /// Ties the key to one request, as Stripe does with its idempotency keys.
    ///
    /// `request` is any text or bytes that describe what was asked for, such as the customer and the amount. Its
    /// SHA-256 digest is recorded with the result. A later caller with the same key and another fingerprint gets
    /// [`FingerprintMismatch`](ErrorKind::FingerprintMismatch) instead of a receipt for something else.
    ///
    /// Nothing is compared if only one of the two callers has a fingerprint. A run that fails records none, so
    /// the key can then be used for a corrected request.
    #[must_use = "it returns the changed value"]
    pub fn fingerprint(mut self, request: impl AsRef<[u8]>) -> Self {
        self.fingerprint = Some(sha256_hex(request.as_ref()));
        self
    }

    /// Runs `work` unless it has run. Waits while another process runs it. A loss of the lease drops the work
    /// at once.
    ///
    /// Work that returns `Ok` is done, whether or not its result can be stored. A result is stored if it has at
    /// most 64 KiB as compact JSON, and if reading that JSON gives an equal value, which is why `T` needs
    /// `PartialEq`. Otherwise the outcome is [`Unstored`](Outcome::Unstored). Serde's attributes choose how richer
    /// types are encoded; see [`Bytes`] for binary data.
    ///
    /// The call costs one read if the work has run, and one read and two writes otherwise.
    ///
    /// # Errors
    /// If the work has not run in this call: as [`start`](Self::start), and also
    /// - [`ResultMissing`](ErrorKind::ResultMissing): the work was done before, but its result was not stored.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the work was done before, and its result does not fit `T`.
    ///
    /// Once the work has begun:
    /// - [`Lost`](ErrorKind::Lost): the lease was lost. Either the work was dropped, or it has returned and its
    ///   success is not on record, because another run came first or the store is out of reach.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the result may be on record. Call again to find out.
    /// - [`ShutDown`](ErrorKind::ShutDown): the lease was released, and the work may have been dropped midway.
    /// - Any other error says that the work was done. Its result is not on record, and the lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work and releases the lease in the background. If the result was being
    /// recorded, it may be on record.
    pub async fn run<T: Serialize + DeserializeOwned + PartialEq, E>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        self.run_and_record(self.start().await?, work).await
    }

    /// As [`run`](Self::run), without waiting for another run.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is under way. Otherwise as [`run`](Self::run), but after four
    /// failures of the store.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn try_run<T: Serialize + DeserializeOwned + PartialEq, E>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        self.run_and_record(self.try_start().await?, work).await
    }

    /// As [`run`](Self::run), waiting for at most `limit` for another run. `limit` does not limit the work.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is still under way at the limit. Otherwise as
    /// [`run`](Self::run), but a store that does not answer is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn run_timeout<T: Serialize + DeserializeOwned + PartialEq, E>(
        &self,
        limit: impl Into<Option<Duration>>,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        self.run_and_record(self.start_timeout(limit).await?, work).await
    }

    /// Starts a run for work that is not a closure, unless the work has run. Waits while another process runs
    /// it.
    ///
    /// # Errors
    /// - [`FingerprintMismatch`](ErrorKind::FingerprintMismatch): the work was done for another request.
    /// - [`Deadlock`](ErrorKind::Deadlock): the call comes from the work of a [`run`](Self::run) of this key. A
    ///   task that the work has spawned is not recognised, and waits.
    /// - Others as [`Lock::acquire`](crate::Lock::acquire); also for a retention out of bounds.
    ///
    /// # Cancel safety
    /// As [`Lock::acquire`](crate::Lock::acquire).
    pub async fn start(&self) -> Result<Start> {
        self.contend(Wait::Forever).await
    }

    /// As [`start`](Self::start), without waiting.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is under way. Otherwise as [`start`](Self::start), but after four
    /// failures of the store.
    ///
    /// # Cancel safety
    /// As [`start`](Self::start).
    pub async fn try_start(&self) -> Result<Start> {
        self.contend(Wait::Try).await
    }

    /// As [`start`](Self::start), waiting for at most `limit`. A limit of zero does not wait; `None` waits
    /// forever.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is still under way at the limit. Otherwise as
    /// [`start`](Self::start), but a store that does not answer is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`start`](Self::start).
    pub async fn start_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<Start> {
        self.contend(Wait::from_timeout(limit.into(), &*self.target.client.store.clock)).await
    }

    /// Reads the record once. The state is [`Held`](crate::LockState::Held) during a run,
    /// [`Done`](crate::LockState::Done) with a result, and [`Free`](crate::LockState::Free) after a failure
    /// or at the end of the retention.
    ///
    /// # Errors
    /// As [`Lock::inspect`](crate::Lock::inspect).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<LockInfo> {
        self.target.client.inspect(Kind::Once, self.key()).await
    }

    async fn contend(&self, limit: Wait) -> Result<Start> {
        let retention = self.retention.map(check_retention).transpose()?;
        if self.is_called_by_own_work() {
            let message = format!(
                "the work of {:?} calls that key again, and would wait for itself",
                self.key()
            );
            return Err(Error::new(ErrorKind::Deadlock, message)
                .with_hint("give the inner work a key of its own"));
        }

        match self.target.acquire(&self.options, limit).await? {
            AcquireOutcome::Acquired(guard) => {
                let once = Box::new(Self { retention, ..self.clone() });
                Ok(Start::Run(Run { guard, once }))
            }
            AcquireOutcome::Done(done) => {
                let done = Completed::from(*done);
                self.check_fingerprint(&done)?;
                Ok(Start::Done(Box::new(done)))
            }
            AcquireOutcome::Busy(known, _) => Err(Error::busy(*known.info(self.key()))),
        }
    }

    fn is_called_by_own_work(&self) -> bool {
        let own = &self.target.client;
        let address = |target: &LockTarget| target.client.store.identity.map(|it| it.address);
        let is_same_record = |run: &LockTarget| {
            // The work may have opened the store again. Each store in memory is a new one, and has no identity.
            let is_reopened = address(&self.target).is_some()
                && address(&self.target) == address(run)
                && own.store.prefix == run.client.store.prefix;
            run.name == self.key() && (Arc::ptr_eq(own, &run.client) || is_reopened)
        };
        ENCLOSING_RUNS.try_with(|runs| runs.iter().any(is_same_record)).unwrap_or(false)
    }

    fn check_fingerprint(&self, done: &Completed) -> Result<()> {
        match (&self.fingerprint, &done.fingerprint) {
            (Some(own), Some(recorded)) if own != recorded => {
                let message =
                    format!("the key {:?} was already used for another request", self.key());
                let hint = "repeat the first request exactly, or give this one a key of its own";
                Err(Error::new(ErrorKind::FingerprintMismatch, message).with_hint(hint))
            }
            _ => Ok(()),
        }
    }

    async fn run_and_record<T: Serialize + DeserializeOwned + PartialEq, E>(
        &self,
        start: Start,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        let run = match start {
            Start::Run(run) => run,
            Start::Done(done) => return self.recorded(&done).map(Outcome::AlreadyDone),
        };

        let mut enclosing = ENCLOSING_RUNS.try_with(Vec::clone).unwrap_or_default();
        enclosing.push(self.target.clone());
        // `LockGuard::run` discards the output of work that has outlived its lease. We keep it, because its success
        // can often still be recorded.
        let mut returned = None;
        let working = async { returned = Some(work(&run.guard).await) };
        let lease = run.guard.run(ENCLOSING_RUNS.scope(enclosing, working)).await;

        match (returned, lease) {
            (Some(Ok(value)), _) => match run.finish(&value).await {
                Ok(()) => Ok(Outcome::Ran(value)),
                Err(error) if error.kind() == ErrorKind::ResultMissing => {
                    Ok(Outcome::Unstored { value, error })
                }
                Err(error) => Err(error),
            },
            (Some(Err(failure)), Ok(())) => {
                if let Err(error) =
                    run.guard.release_as(ReleaseKind::explained(Explanation::failed(None))).await
                {
                    tracing::warn!(key = self.key(), %error, "the lease of a failed run has to expire");
                }
                Ok(Outcome::Failed(failure))
            }
            (_, Err(ended)) => Err(ended),
            (None, Ok(())) => {
                unreachable!("`LockGuard::run` succeeds only after its work has returned")
            }
        }
    }

    /// Records the success of a run that has lost its lease, by taking the key again and finishing that new run at
    /// once. `entries` are what the lost run may have left on record.
    ///
    /// Nothing here needs the lost lease. The new run is an ordinary one, so it begins only if no other run is under
    /// way or has finished.
    async fn record_late(mut self, entries: Vec<HolderId>, finish: Completion) -> Result<()> {
        // The work is over, so its entry need not keep us waiting until it expires.
        self.expire(&entries).await?;

        // These options are for the work, and there is none.
        self.options.max_hold = None;
        self.target.dead_if = None;
        match self.target.acquire(&self.options, Wait::Try).await? {
            AcquireOutcome::Acquired(guard) => guard.finish(finish).await,
            _ => Err(Error::new(ErrorKind::Lost, "another run came first")),
        }
    }

    fn recorded<T: DeserializeOwned>(&self, done: &Completed) -> Result<T> {
        done.require_result(self.key())?.deserialize().map_err(|error| {
            let message = "the work was done before, but its result has another type";
            Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
        })
    }
}

impl Completed {
    /// The result of the work with this key.
    ///
    /// # Errors
    /// [`ResultMissing`](ErrorKind::ResultMissing): the work is done, but its result could not be stored.
    pub fn require_result(&self, key: &str) -> Result<&Payload> {
        let why = self.result_missing.as_deref().unwrap_or_default();
        self.result.as_ref().ok_or_else(|| result_missing(key, why))
    }
}

fn result_missing(key: &str, why: &str) -> Error {
    let message = format!(
        "the work of {key:?} is done and will not run again, but its result was not stored: {why}"
    );
    Error::new(ErrorKind::ResultMissing, message)
}

impl Run {
    /// The guard of the run's lease, with its token.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Records the result and releases the lease, with one write. The guard is invalid at once. The library
    /// retries for as long as the lease would have lasted.
    ///
    /// If the lease was lost, the work is done all the same, and the next caller would repeat it. So the library then
    /// takes the key again and records the success under a new token, unless another run came first.
    ///
    /// # Errors
    /// - [`ResultMissing`](ErrorKind::ResultMissing): **the success is on record**, but without the result,
    ///   which breaks the rules of [`Once::run`].
    /// - Others as [`Once::run`] once the work has begun.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub async fn finish<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        result: &T,
    ) -> Result<()> {
        self.record(Ok(result)).await.outcome
    }

    /// As [`finish`](Self::finish), for programs that encode results themselves or report a lost lease.
    ///
    /// `result` is the value, or else the reason why there is none to store, for example because your encoder has
    /// failed. Later callers are told that reason, which is cut after 1,024 bytes.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub async fn record<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        result: Result<&T, String>,
    ) -> Recording {
        let finish = self.success(result);
        let Self { guard, once } = self;
        let missing = match &finish.result {
            StoredResult::Missing(why) => Some(result_missing(once.key(), why)),
            StoredResult::Value(_) => None,
        };

        let entries = guard.watch().holders();
        let mut outcome = guard.finish(finish.clone()).await;
        let loss = outcome.clone().err().filter(|error| error.kind() == ErrorKind::Lost);
        if let Some(loss) = &loss {
            let client = Arc::clone(&once.target.client);
            outcome = match client.call(once.record_late(entries, finish)).await {
                Err(error) if error.kind() != ErrorKind::Unconfirmed => Err(loss.clone()),
                late => late,
            };
        }

        if let (Ok(()), Some(missing)) = (&outcome, missing) {
            tracing::warn!(error = %missing, "a result was not stored");
            outcome = Err(missing);
        }
        Recording { outcome, loss }
    }

    /// Only the first step of [`finish`](Self::finish), for the simulation. Its referee has to know of each
    /// acquisition, so it could not judge the second one.
    #[doc(hidden)]
    pub async fn finish_under_lease(self, result: &String) -> Result<()> {
        let finish = self.success(Ok(result));
        self.guard.finish(finish).await
    }

    /// What to record for this result.
    fn success<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        result: Result<&T, String>,
    ) -> Completion {
        let stored = result
            .and_then(|value| Payload::result_of(value).map_err(|error| format!("{error:#}")));
        let result = match stored {
            Ok(value) => StoredResult::Value(value),
            Err(why) => StoredResult::Missing(cut_to_fit(why)),
        };
        Completion {
            result,
            fingerprint: self.once.fingerprint.clone(),
            retention: self.once.retention,
        }
    }

    /// Ends the run as failed, so that the next caller runs the work. The history says `failed` with this reason,
    /// such as `exit 3`, which is cut after 1,024 bytes. Everyone who can read the store can read it.
    ///
    /// # Errors
    /// As [`abandon`](Self::abandon).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn fail(self, reason: impl Into<String>) -> Result<ReleaseOutcome> {
        self.guard
            .release_as(ReleaseKind::explained(Explanation::failed(Some(reason.into()))))
            .await
    }

    /// Releases the lease without a result or a failure, for work that has not begun. The next caller runs it.
    ///
    /// # Errors
    /// The store refused the write, for example because credentials were withdrawn. The lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn abandon(self) -> Result<ReleaseOutcome> {
        self.guard.release().await
    }
}

/// Binary data as a result: base64 text on record, so up to 48 KiB.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bytes(pub Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Self).map_err(D::Error::custom)
    }
}

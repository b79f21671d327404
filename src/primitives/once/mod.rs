//! Work that runs once: the first caller runs it, and all others get its result.
//!
//! A key is a lock, and a *run* is one hold of it. A run that succeeds replaces its entry with the
//! result, in the same write that releases the lock. From then on, callers get that result instead
//! of the lock. A run that fails just releases the lock, so that the next caller runs the work.
//! The record counts such failures, and `attempts` applies the caller's limits to them.
//! A plain lock of the same name holds the same record. It excludes runs, but is not a run itself.
//! With a schedule, all of this holds for each period, and `periods` moves from one to the next.

mod attempts;
mod bytes;
mod missing;
#[cfg(feature = "schedule")]
mod periods;
mod run;
mod success;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use proto::machine::{Snapshot, Wait};
use proto::record::{Kind, OnceResult, fingerprint};
use proto::types::error::{Error, ErrorKind, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admin::break_lease::{self, Break, BreakOutcome};
use crate::admin::forget;
pub use crate::admin::forget::{Forget, Forgotten};
use crate::driver::client::Client;
use crate::driver::{AcquireOutcome, LockTarget};
use crate::inspect::{Completed, LockInfo};
use crate::lease::guard::LockGuard;
use crate::lease::holding::{Holding, Nesting, waits_for_itself};
use crate::lease::options::{LockOptions, check_retention};
use crate::lease::setters::option_methods;
use crate::primitives::methods::flush_method;
use crate::primitives::once::attempts::AttemptLimits;
pub use crate::primitives::once::bytes::Bytes;
pub use crate::primitives::once::missing::check_key;
#[cfg(feature = "schedule")]
use crate::primitives::once::periods::{Entered, PeriodCall, WARNINGS};
pub use crate::primitives::once::run::Run;
use crate::primitives::once::run::RunSettings;
use crate::primitives::once::success::DEFAULT_RECORD_TIMEOUT;
pub use crate::primitives::once::success::Recording;
pub(crate) use crate::primitives::once::success::UnrecordedSuccesses;
use crate::runtime::clock::WallTime;
#[cfg(feature = "schedule")]
use crate::schedule::Schedule;

/// The folder of the *markers*: `=jobs/KEY` says that `KEY` is a scheduled job.
///
/// Without them, it would take a read of every record in the store to find such jobs. A marker is a key
/// of its own, and counts while it has a result. The folder is not in `.leaselock/`, where a lifecycle
/// rule may delete old objects.
#[doc(hidden)]
pub const JOBS_FOLDER: &str = "=jobs/";

/// Work that runs once under a key. Cheap to clone. Nothing is sent before the first run.
///
/// The first caller runs the work under a lease, and then records that it is done, with its result.
/// All other callers wait for that and get the same result. If the work fails, the next caller runs
/// it again, within its [`max_attempts`](Self::max_attempts).
///
/// **A crash can repeat the work:** execution is at-least-once, as long as a caller retries. If the
/// process dies, or is paused beyond its lease, between the work and the record, nobody knows that
/// the work happened, and the next caller runs it again. No lock can close this gap. For a payment,
/// close it at the provider: send the *key* as the idempotency key, so that the provider recognises
/// the second attempt. The fencing token is of no use there, because every attempt gets a new one.
///
/// **One name is one job.** A [lock](crate::Store::lock) with the name of the key waits for its work,
/// and keeps it from starting. Such a *plain hold* is neither an attempt nor a success, and callers
/// get a stored result without waiting for it.
///
/// **Commit inside the work.** The success is recorded as soon as the work returns. If the work
/// wrote into a database transaction that is rolled back afterwards, its writes are gone, but the
/// key stays done and every retry gets the old result.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// # async fn charge(idempotency_key: &str, _: u32) -> leaselock::Result<String> { Ok(idempotency_key.to_owned()) }
/// let cents = 999;
/// let once = store.once("payments/42/2026-11").fingerprint(format!("{cents} cents"));
/// let receipt = once.run(async |_guard| charge(once.key(), cents).await).await?.into_value();
/// println!("paid, now or before: {receipt}");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Once {
    target: LockTarget,
    retention: Option<Duration>,
    /// The digest of the caller's fingerprint.
    fingerprint: Option<String>,
    is_key_trusted: bool,
    record_timeout: Duration,
    limits: AttemptLimits,
    #[cfg(feature = "schedule")]
    schedule: Option<Arc<Schedule>>,
    #[cfg(feature = "schedule")]
    is_listed: bool,
    options: LockOptions,
    unrecorded: Arc<UnrecordedSuccesses>,
}

impl fmt::Debug for Once {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Once")
            .field("key", &self.target.name)
            .field("store", &self.target.client.url)
            .finish_non_exhaustive()
    }
}

/// The result of [`Once::run`]. In each case the work is done, so most callers only need
/// [`into_value`](Self::into_value).
#[derive(Clone, Debug)]
pub enum Outcome<T> {
    /// The work ran here. This is its result, now in the record.
    Ran(T),
    /// The work ran before. This is the result in the record.
    AlreadyDone(T),
    /// The work ran here and will not run again, but its result could not be stored. Only this
    /// caller has it. Later callers get the error [`ResultMissing`](ErrorKind::ResultMissing).
    Unstored {
        /// What the work returned.
        value: T,
        /// Why it could not be stored.
        error: Error,
    },
}

impl<T> Outcome<T> {
    /// What the work returned, in this call or an earlier one.
    pub fn into_value(self) -> T {
        match self {
            Self::Ran(value) | Self::AlreadyDone(value) | Self::Unstored { value, .. } => value,
        }
    }
}

/// The reason why a result was not stored is not compared.
impl<T: PartialEq> PartialEq for Outcome<T> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ran(a), Self::Ran(b))
            | (Self::AlreadyDone(a), Self::AlreadyDone(b))
            | (Self::Unstored { value: a, .. }, Self::Unstored { value: b, .. }) => a == b,
            _ => false,
        }
    }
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

/// How one acquisition of a key has ended.
enum Round {
    /// The work may run under this guard, as far as the limits on attempts are concerned.
    Acquired(LockGuard),
    Done(Box<OnceResult>),
    /// The caller has to look again.
    Again,
}

impl Once {
    pub(crate) fn new(target: LockTarget, unrecorded: Arc<UnrecordedSuccesses>) -> Self {
        Self {
            target,
            retention: None,
            fingerprint: None,
            is_key_trusted: false,
            record_timeout: DEFAULT_RECORD_TIMEOUT,
            limits: AttemptLimits::default(),
            #[cfg(feature = "schedule")]
            schedule: None,
            #[cfg(feature = "schedule")]
            is_listed: true,
            options: LockOptions::default(),
            unrecorded,
        }
    }

    /// Lets the work succeed once in each period of `schedule`.
    #[cfg(feature = "schedule")]
    pub(crate) fn per(self, schedule: Schedule) -> Self {
        Self { schedule: Some(Arc::new(schedule)), ..self }
    }

    /// The key.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("payments/42");
    /// assert_eq!(once.key(), "payments/42");
    /// # Ok(())
    /// # }
    /// ```
    pub fn key(&self) -> &str {
        &self.target.name
    }

    option_methods!(r#"let once = store.once("payments/42")"#);

    /// How long a result that this handle records stays valid, before the work may run again: 1 s
    /// to 100 years, rounded to milliseconds. Default: forever. All callers use the retention in
    /// the record.
    ///
    /// The store's clock decides, with a margin of up to 4 s for its lag. The wall clock must
    /// agree. If the store's time is unknown, results stay forever. An expired result stays in the
    /// store until the next run replaces it, you [`forget`](Self::forget) it, or
    /// [`Store::prune`](crate::Store::prune) deletes its record.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// // Those who ask within an hour get the same rate. The first caller after that fetches a new one.
    /// let once = store.once("rates/eur").retention(Duration::from_secs(3600));
    /// let rate = once.run(async |_guard| Ok::<_, leaselock::Error>(108)).await?;
    /// # assert!(matches!(rate, leaselock::once::Outcome::Ran(108)));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.retention = Some(time);
        self
    }

    /// Gives up on the key after this many unsuccessful attempts: at least 1. Default: no limit.
    ///
    /// Failures count, and so do crashes, interruptions and breaks. A call then fails with
    /// [`GaveUp`](ErrorKind::GaveUp) after one read, until somebody [`forget`](Self::forget)s the
    /// key. Only the count is in the record, so a caller with a higher limit, or none, runs the work
    /// again.
    ///
    /// # Examples
    /// ```
    /// use leaselock::ErrorKind;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn import() -> leaselock::Result<u32> { Err(leaselock::Error::new(ErrorKind::Conflict, "bad file")) }
    /// let once = store.once("imports/7").max_attempts(2);
    /// let first = once.run(async |_guard| import().await).await;
    /// let second = once.run(async |_guard| import().await).await;
    ///
    /// let third = once.run(async |_guard| import().await).await;
    /// assert_eq!(third.unwrap_err().kind(), ErrorKind::GaveUp);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "it returns the changed value"]
    pub fn max_attempts(mut self, limit: u32) -> Self {
        self.limits.max_attempts = Some(limit);
        self
    }

    /// The minimum delay between the end of an unsuccessful attempt and the next one. Default: zero.
    ///
    /// Until then the key is like a busy one: a call waits, or fails with [`Busy`](ErrorKind::Busy)
    /// and reports the [time left](LockInfo::retry_in). After a crash, the time counts from the
    /// moment when another caller found the lease expired. The hosts' clocks are checked against the
    /// store's, so a wrong one lengthens the wait by a few seconds at most.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn import() -> leaselock::Result<u32> { Err(leaselock::Error::new(leaselock::ErrorKind::Conflict, "bad file")) }
    /// let once = store.once("imports/7").retry_after(Duration::from_secs(600));
    /// let failed = once.run(async |_guard| import().await).await;
    ///
    /// let too_early = once.try_run(async |_guard| import().await).await;
    /// assert_eq!(too_early.unwrap_err().kind(), leaselock::ErrorKind::Busy);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "it returns the changed value"]
    pub fn retry_after(mut self, time: Duration) -> Self {
        self.limits.retry_after = time;
        self
    }

    /// How long to retry recording a success if the store fails or refuses the write, or if somebody
    /// else has taken the key over: one TTL from the end of the work, and then this long. Default: 5
    /// minutes.
    ///
    /// After that, the call fails with [`Unconfirmed`](ErrorKind::Unconfirmed). To stop waiting
    /// sooner, drop the call instead of lowering this: the retries then continue in the background.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// // A repeated payment is costly, so its success should outlast an outage of an hour.
    /// let once = store.once("payments/42").record_timeout(Duration::from_secs(3600));
    /// let outcome = once.run(async |_guard| charge(once.key()).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn record_timeout(mut self, time: Duration) -> Self {
        self.record_timeout = time;
        self
    }

    /// Ties the key to one request, as Stripe does with its idempotency keys.
    ///
    /// `request` is any string or bytes that describe what was asked for, such as the customer and
    /// the amount. Its SHA-256 digest is recorded with the result. A later caller with the same key
    /// and a different fingerprint gets [`FingerprintMismatch`](ErrorKind::FingerprintMismatch)
    /// instead of a receipt for something else. If `request` is a JSON object or array, its
    /// whitespace, the order of its members and the formatting of its numbers and strings do not
    /// matter.
    ///
    /// Nothing is compared if only one of the two callers has a fingerprint. A run that fails
    /// records none, so the key can then be used for a corrected request.
    ///
    /// # Examples
    /// ```
    /// use leaselock::ErrorKind;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// let once = store.once("payments/42").fingerprint("999 cents");
    /// let paid = once.run(async |_guard| charge(once.key()).await).await?;
    ///
    /// let another = store.once("payments/42").fingerprint("5 cents");
    /// let refused = another.run(async |_guard| charge(another.key()).await).await;
    /// assert_eq!(refused.unwrap_err().kind(), ErrorKind::FingerprintMismatch);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "it returns the changed value"]
    pub fn fingerprint(mut self, request: impl AsRef<[u8]>) -> Self {
        self.fingerprint = Some(fingerprint::of_text(request.as_ref()));
        self
    }

    /// Sets the [fingerprint](Self::fingerprint) from a serializable value, such as a struct.
    /// Values that are equal as JSON have the same fingerprint, in every language.
    ///
    /// The order of a sequence matters, so use a `BTreeSet` and not a `HashSet`. A field that you
    /// add later changes the fingerprint of a retry, unless it is skipped while it has its default.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions): the value cannot be serialized as JSON, for
    /// example because it has a map whose keys are tuples.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// #[derive(serde::Serialize)]
    /// struct Payment {
    ///     customer: u64,
    ///     cents: u64,
    /// }
    ///
    /// let once = store.once("payments/42").fingerprint_json(&Payment { customer: 7, cents: 999 })?;
    /// let outcome = once.run(async |_guard| charge(once.key()).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn fingerprint_json<T: Serialize + ?Sized>(mut self, request: &T) -> Result<Self> {
        let digest = fingerprint::of_value(request).map_err(|error| {
            let message = format!("the fingerprint of {:?} cannot be written as JSON", self.key());
            Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
        })?;
        self.fingerprint = Some(digest);
        Ok(self)
    }

    /// Accepts a key with a word such as `null` or `None`, as in `migrations/7-not-null`. By
    /// default such a key is refused, because it was probably made from a missing
    /// value, and unrelated requests would share its result.
    ///
    /// # Examples
    /// ```
    /// use leaselock::ErrorKind;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("migrations/7-not-null");
    /// assert_eq!(once.start().await.unwrap_err().kind(), ErrorKind::InvalidName);
    /// assert!(once.trust_key(true).start().await.is_ok());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "it returns the changed value"]
    pub fn trust_key(mut self, is_trusted: bool) -> Self {
        self.is_key_trusted = is_trusted;
        self
    }

    /// Whether work with a schedule puts itself on the list of [`status`](crate::Store::status), which
    /// is the default. That costs a read of its marker in each call whose period has no
    /// success yet, and two writes at its first use. Turn it off if each of your customers has a key.
    ///
    /// This method needs the feature `schedule`.
    #[cfg(feature = "schedule")]
    #[must_use = "it returns the changed value"]
    pub fn listed(mut self, is_listed: bool) -> Self {
        self.is_listed = is_listed;
        self
    }

    /// Runs `work` unless it has already succeeded. Waits while another process runs it. A loss of
    /// the lease immediately drops the work.
    ///
    /// An `Err` of the work is recorded as a failure, with only its type, and comes back as the error of
    /// this call. The next caller then runs the work again.
    ///
    /// Work that returns `Ok` is done, whether or not its result can be stored. A result is stored
    /// if it has at most 64 KiB as compact JSON, and if reading that JSON gives an equal value,
    /// which is why `T` needs `PartialEq`. Otherwise the outcome is
    /// [`Unstored`](Outcome::Unstored). Serde's attributes choose how richer types are encoded; see
    /// [`Bytes`] for binary data. The members of a map are stored in the order in which it has them.
    ///
    /// The call costs one read if the work has succeeded, and one read and two writes otherwise.
    ///
    /// # Errors
    /// The work's error, or one of these, converted to `E`. If the work uses this library too, its errors
    /// have the same kinds, so give them a variant of their own in `E` if you must tell them apart.
    ///
    /// If the work has not run in this call: as [`start`](Self::start), and also
    /// - [`ResultMissing`](ErrorKind::ResultMissing): the work was done before, but its result was
    ///   not stored, or does not fit `T`.
    ///
    /// Once the work has begun:
    /// - [`Lost`](ErrorKind::Lost): the lease was lost. Either the work was dropped, or it has
    ///   returned and its success is not in the record, because another run has succeeded first.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the work was done, but the store has not confirmed
    ///   its success within the [`record_timeout`](Self::record_timeout). The [`Store`](crate::Store)
    ///   keeps the result in memory. Call the key again through it or a clone: that records the
    ///   result and returns it, without running the work. Until then, another process may run it.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work and releases the lease in the background. If the work has
    /// returned, its success is recorded anyway. [Tasks that the work spawned keep
    /// running](crate#work-that-outlives-its-call).
    ///
    /// # Examples
    /// ```
    /// use leaselock::once::Outcome;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// let once = store.once("payments/42");
    ///
    /// let first = once.run(async |_guard| charge(once.key()).await).await?;
    /// assert!(matches!(first, Outcome::Ran(7)));
    ///
    /// // This call, in any process, gets the same receipt and charges nothing.
    /// let second = once.run(async |_guard| charge(once.key()).await).await?;
    /// assert!(matches!(second, Outcome::AlreadyDone(7)));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<T: Serialize + DeserializeOwned + PartialEq, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        self.run_and_record(self.start().await?, work).await
    }

    /// [Runs](Self::run) `work` unless it has already succeeded, without waiting for another run.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is in progress. Otherwise as [`run`](Self::run),
    /// but after four storage errors.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    ///
    /// # Examples
    /// ```
    /// use leaselock::ErrorKind;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// let once = store.once("payments/42");
    /// match once.try_run(async |_guard| charge(once.key()).await).await {
    ///     Ok(outcome) => println!("{outcome:?}"),
    ///     Err(error) if error.kind() == ErrorKind::Busy => println!("in progress, ask again later"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn try_run<T: Serialize + DeserializeOwned + PartialEq, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        self.run_and_record(self.try_start().await?, work).await
    }

    /// [Runs](Self::run) `work` unless it has already succeeded, waiting for at most `limit` for
    /// another run. `limit` does not limit the work.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is still in progress at the limit. Otherwise as
    /// [`run`](Self::run), but a store that does not respond is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    ///
    /// use leaselock::ErrorKind;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// let once = store.once("payments/42");
    /// let limit = Duration::from_secs(5);
    /// match once.run_timeout(limit, async |_guard| charge(once.key()).await).await {
    ///     Ok(outcome) => println!("{outcome:?}"),
    ///     Err(error) if error.kind() == ErrorKind::Busy => println!("still in progress after 5 s"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_timeout<T: Serialize + DeserializeOwned + PartialEq, E: From<Error>>(
        &self,
        limit: impl Into<Option<Duration>>,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        self.run_and_record(self.start_timeout(limit).await?, work).await
    }

    /// Starts a run for work that is not a closure, unless the work has succeeded. Waits while
    /// another process runs it.
    ///
    /// # Errors
    /// - [`FingerprintMismatch`](ErrorKind::FingerprintMismatch): the work was done for another
    ///   request.
    /// - [`GaveUp`](ErrorKind::GaveUp): the work has gone wrong [too often](Self::max_attempts).
    /// - [`InvalidName`](ErrorKind::InvalidName): the key seems to be made from a missing value, as
    ///   in `pay/None`. See [`trust_key`](Self::trust_key).
    /// - [`Deadlock`](ErrorKind::Deadlock): the call comes from the work of a [`run`](Self::run) of
    ///   this key, or would wait forever for a lock with this name that is held around it. A task
    ///   that the work has spawned is not recognised, and waits.
    /// - Others as [`Lock::acquire`](crate::Lock::acquire); also for a retention out of bounds.
    ///
    /// # Cancel safety
    /// As [`Lock::acquire`](crate::Lock::acquire).
    ///
    /// # Examples
    /// ```
    /// use leaselock::once::Start;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// let once = store.once("payments/42");
    /// match once.start().await? {
    ///     Start::Run(run) => match run.guard().run(charge(once.key())).await? {
    ///         Ok(receipt) => run.finish(&receipt).await?,
    ///         Err(error) => {
    ///             run.fail(error.to_string()).await?; // the next caller tries again
    ///         }
    ///     },
    ///     Start::Done(done) => println!("paid before, by {}", done.owner),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn start(&self) -> Result<Start> {
        self.boxed_contend(Wait::Forever).await
    }

    /// [Starts](Self::start) a run unless the work is done, without waiting.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is in progress. Otherwise as
    /// [`start`](Self::start), but after four storage errors.
    ///
    /// # Cancel safety
    /// As [`start`](Self::start).
    ///
    /// # Examples
    /// ```
    /// use leaselock::ErrorKind;
    /// use leaselock::once::Start;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("payments/42");
    /// let running = once.try_start().await?;
    /// assert!(matches!(running, Start::Run(_)));
    ///
    /// assert_eq!(once.try_start().await.unwrap_err().kind(), ErrorKind::Busy);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn try_start(&self) -> Result<Start> {
        self.boxed_contend(Wait::Try).await
    }

    /// [Starts](Self::start) a run unless the work is done, waiting for at most `limit`. A limit of
    /// zero does not wait; `None` waits forever.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if another run is still in progress at the limit. Otherwise as
    /// [`start`](Self::start), but a store that does not respond is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`start`](Self::start).
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    ///
    /// use leaselock::ErrorKind;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("payments/42");
    /// let running = once.start().await?;
    ///
    /// let waited = once.start_timeout(Duration::from_millis(10)).await;
    /// assert_eq!(waited.unwrap_err().kind(), ErrorKind::Busy);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn start_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<Start> {
        self.boxed_contend(Wait::from_timeout(
            limit.into(),
            self.target.client.store.clock.now().boot,
        ))
        .await
    }

    /// Reads the record once. The state is [`Held`](crate::inspect::LockState::Held) during any hold,
    /// [`Done`](crate::inspect::LockState::Done) with a result,
    /// [`Failed`](crate::inspect::LockState::Failed) after a failure, and
    /// [`Free`](crate::inspect::LockState::Free) at the end of the retention.
    ///
    /// # Errors
    /// As [`Lock::inspect`](crate::Lock::inspect).
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Examples
    /// ```
    /// use leaselock::inspect::LockState;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn charge(_key: &str) -> leaselock::Result<u32> { Ok(7) }
    /// let once = store.once("payments/42");
    /// assert_eq!(once.inspect().await?.state, LockState::Absent);
    ///
    /// let paid = once.run(async |_guard| charge(once.key()).await).await?;
    /// assert_eq!(once.inspect().await?.state, LockState::Done);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn inspect(&self) -> Result<LockInfo> {
        self.target.client.inspect(Kind::Once, self.key()).await
    }

    /// As [`inspect`](Self::inspect), without retries. It suits a caller that polls.
    ///
    /// # Errors
    /// As `inspect`, but at the first failure.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn try_inspect(&self) -> Result<LockInfo> {
        self.target.client.try_inspect(Kind::Once, self.key()).await
    }

    flush_method!(r#"let once = store.once("payments/42");"#, "once.start()", "once");

    /// Stops a hung run, as [`Lock::break_lease`](crate::Lock::break_lease) stops a holder. Once
    /// the run has stopped, the next caller runs the work.
    ///
    /// A break never erases a success, so it is safe if the run finishes just as you decide to stop
    /// it. If the run was first, this call fails. If the break was first and the work returns
    /// before the run has stopped, its result is still recorded. The exception is [`Break::now`],
    /// which lets another run begin immediately. To run finished work again, use
    /// [`forget`](Self::forget).
    ///
    /// # Errors
    /// - [`NotHeld`](ErrorKind::NotHeld): nothing is running, for example because the run has
    ///   finished.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): another run is in progress.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): as for
    ///   [`Lock::break_lease`](crate::Lock::break_lease).
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a break that has begun.
    ///
    /// # Examples
    /// ```
    /// use leaselock::Break;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("imports/2026-11");
    /// # let _hanging = once.start().await?;
    /// if let Some(runner) = once.inspect().await?.holders.first() {
    ///     once.break_lease(Break::expecting(runner.token).reason("hangs since noon")).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn break_lease(&self, order: Break) -> Result<BreakOutcome> {
        break_lease::run(&self.target, order, &self.options).await
    }

    /// [`forget`](Self::forget), which is in `recipe_methods.rs` because it spares the records of batches.
    pub(crate) async fn forget_any(&self, order: Forget) -> Result<Forgotten> {
        forget::run(&self.target, order).await
    }

    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.target.client)
    }

    fn boxed_contend(&self, wait: Wait) -> BoxFuture<'_, Result<Start>> {
        Box::pin(async move {
            // `contend` looks at the record that an acquisition has seen. Without this handle, the calls
            // of other keys could evict it in between. An invalid key is reported there.
            let _record = self.target.record();
            self.contend(wait).await
        })
    }

    /// Acquires the key, unless it has a result.
    async fn contend(&self, wait: Wait) -> Result<Start> {
        // An invalid retention must fail now, and not after the work has run.
        let retention = self.retention.map(check_retention).transpose()?;
        if retention.is_some() && !self.options.store_clock {
            let message = "a retention needs the store's clock, or the work would never run again";
            return Err(Error::new(ErrorKind::InvalidOptions, message)
                .with_hint("leave out the retention, or leave `store_clock` on"));
        }
        self.limits.check()?;
        // Only a run checks this, so that operators can still inspect or forget such a key.
        if !self.is_key_trusted {
            check_key(self.key(), &[])?;
        }

        // Work cannot get its own result, so "busy" would only invite it to try again.
        if self.target.nesting() == Some(Nesting::InWorkOfOnce) {
            return Err(waits_for_itself(self.key()).with_hint("remove one of the two calls"));
        }
        self.target.refuse_endless_wait(wait)?;

        #[cfg(feature = "schedule")]
        if let Some(schedule) = &self.schedule {
            // Boxed, so that this large future does not enlarge every call.
            return Box::pin(self.contend_in_period(schedule, wait)).await;
        }

        let called = self.target.client.store.clock.now().boot;
        loop {
            let wait = self.target.wait_without_check(wait, called);
            let seen = self.wait_until_allowed(wait, None).await?;
            let round = self.acquire(wait, seen).await?;

            // Its result would be that of some period, and ours would end with the next.
            if self.target.record()?.last_seen().is_some_and(|record| record.period.is_some()) {
                if let Round::Acquired(guard) = round {
                    self.abandon(guard).await;
                }
                let message = format!("{:?} is work that runs once in each period", self.key());
                return Err(Error::new(ErrorKind::WrongKind, message)
                    .with_hint("give its schedule, or use another key"));
            }
            match round {
                Round::Acquired(guard) => {
                    return Ok(Start::Run(Run::new(guard, self.run_settings(retention, None))));
                }
                Round::Done(done) => return self.already_done(*done),
                Round::Again => {}
            }
        }
    }

    /// Acquires the key for the period of this call, unless that has had its success.
    #[cfg(feature = "schedule")]
    async fn contend_in_period(&self, schedule: &Schedule, wait: Wait) -> Result<Start> {
        if self.retention.is_some() {
            let message = "work with a schedule has no retention: its success lasts for its period";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }

        let mut call = PeriodCall::begin(&self.target, &self.options, schedule, wait).await?;
        let mut needs_marker = self.is_listed;
        loop {
            // A success that this process has yet to record must get there before its period goes.
            let may_advance = !self.unrecorded.contains(self.key());
            let current = match call.enter(may_advance).await? {
                Entered::Done(done) => return self.already_done(*done),
                Entered::Current(snapshot) => Some(*snapshot),
                Entered::Behind => None,
            };
            // Every such call looks, so that the next one makes up for a marker that was not written.
            if std::mem::take(&mut needs_marker)
                && let Err(error) = self.write_marker().await
            {
                let key = self.key();
                tracing::warn!(target: WARNINGS, "{key}: `status` may not list this job: {error:#}");
            }

            let wait = call.wait();
            let round = async {
                // The failed attempts of an earlier period are no reason to give up or to wait.
                let seen = match current {
                    Some(snapshot) => self.wait_until_allowed(wait, Some(snapshot)).await?,
                    None => None,
                };
                self.acquire(wait, seen).await
            };
            match call.unless_late(round).await {
                Some(Ok(Round::Acquired(mut guard))) => match call.claim(&mut guard) {
                    Some(start) => {
                        let mut settings = self.run_settings(None, Some(start));
                        settings.schedule = Some(call.schedule_text());
                        return Ok(Start::Run(Run::new(guard, settings)));
                    }
                    None => self.abandon(guard).await,
                },
                // A refusal may be about a later period. The next round has the answer for ours.
                Some(Err(error)) if !call.has_seen_later_period() => return Err(error),
                // That round also finds out to which period a result belongs.
                Some(Ok(Round::Done(_) | Round::Again) | Err(_)) | None => {}
            }
        }
    }

    /// Gives the [marker](JOBS_FOLDER) of this key a result, unless it has one or another process is at it.
    #[cfg(feature = "schedule")]
    async fn write_marker(&self) -> Result<()> {
        let target = self.target.client.target(Kind::Once, format!("{JOBS_FOLDER}{}", self.key()));
        let marker = Self::new(target, Arc::clone(&self.unrecorded));
        match marker.acquire(Wait::Try, None).await {
            Ok(Round::Acquired(guard)) => {
                Run::new(guard, marker.run_settings(None, None)).finish(&()).await
            }
            Err(error) if error.kind() != ErrorKind::Busy => Err(error),
            Ok(Round::Done(_) | Round::Again) | Err(_) => Ok(()),
        }
    }

    /// Waits until the caller's limits allow an attempt: see [`AttemptLimits::wait_until_allowed`].
    async fn wait_until_allowed(
        &self,
        wait: Wait,
        seen: Option<Snapshot>,
    ) -> Result<Option<Snapshot>> {
        // Work that this process has done is recorded whatever the limits say, although its expired
        // lease may count as a failed attempt.
        if self.unrecorded.contains(self.key()) {
            return Ok(None);
        }
        self.limits.wait_until_allowed(&self.target, &self.options, wait, seen).await
    }

    /// Makes one acquisition. `seen` is what [`wait_until_allowed`](Self::wait_until_allowed) has
    /// returned, if it was asked.
    async fn acquire(&self, wait: Wait, seen: Option<Snapshot>) -> Result<Round> {
        match self.target.acquire_after_read(&self.options, wait, seen.is_some()).await? {
            AcquireOutcome::Acquired(guard) => {
                // Without a guard, this process has done the work already and is recording that
                // now. The next round finds the result.
                let Some(guard) = self.unrecorded.on_acquired(&self.target, guard) else {
                    return Ok(Round::Again);
                };
                if self.limits.allow(&guard, seen.as_ref()) {
                    return Ok(Round::Acquired(guard));
                }
                self.abandon(guard).await;
                Ok(Round::Again)
            }
            AcquireOutcome::Done(done) => {
                self.unrecorded.on_done(self.key());
                Ok(Round::Done(done))
            }
            AcquireOutcome::Busy(snapshot, _) => Err(Error::busy(*snapshot.info(self.key()))),
        }
    }

    /// Ends a hold under which no work may run. If that fails, the entry expires, and the caller is
    /// told why the work has not run, which matters more.
    async fn abandon(&self, guard: LockGuard) {
        if let Err(error) = guard.abandon().await {
            tracing::warn!(key = self.key(), %error, "an unused lease has to expire");
        }
    }

    fn already_done(&self, done: OnceResult) -> Result<Start> {
        let done = Completed::from(done);
        self.check_fingerprint(&done)?;
        Ok(Start::Done(Box::new(done)))
    }

    /// The settings for a run, with a `retention` that has been checked.
    fn run_settings(&self, retention: Option<Duration>, period: Option<WallTime>) -> RunSettings {
        let Self { target, fingerprint, record_timeout, options, unrecorded, .. } = self.clone();
        // If the success has to acquire the key again, the caller's `dead_if` could remove a run
        // that came first. That risk is only worth taking for work that is still to be done.
        let options = LockOptions { dead_if: None, ..options };
        RunSettings {
            target,
            options,
            retention,
            fingerprint,
            period,
            schedule: None,
            record_timeout,
            unrecorded,
        }
    }

    /// Refuses a result that was recorded for another request under the same key. The caller would
    /// otherwise believe that its own request had been carried out.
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

    /// Returns the earlier result, or else runs `work` and records how it has ended.
    async fn run_and_record<T: Serialize + DeserializeOwned + PartialEq, E: From<Error>>(
        &self,
        start: Start,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        match start {
            Start::Run(run) => run.with(work).await,
            Start::Done(done) => Ok(Outcome::AlreadyDone(self.decode_result(&done)?)),
        }
    }

    fn decode_result<T: DeserializeOwned>(&self, done: &Completed) -> Result<T> {
        done.require_result(self.key())?.deserialize().map_err(|error| {
            let key = self.key();
            let message = format!("the work of {key:?} is done and will not run again, but its result has another type");
            Error::new(ErrorKind::ResultMissing, message).caused_by(error)
        })
    }
}

impl Run {
    /// Runs `work`, and records how it ended, as [`Once::run`] does once it has the key. Use it if you
    /// have to decide something between the start and the work.
    ///
    /// The outcome is never [`AlreadyDone`](Outcome::AlreadyDone). A loss of the lease immediately drops
    /// the work, but work that has returned `Ok` is recorded even after a loss.
    ///
    /// # Errors
    /// As [`Once::run`] once the work has begun.
    ///
    /// # Cancel safety
    /// As [`Once::run`].
    ///
    /// # Examples
    /// ```
    /// use leaselock::once::{Outcome, Start};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn import() -> leaselock::Result<u32> { Ok(7) }
    /// if let Start::Run(run) = store.once("imports/7").start().await? {
    ///     println!("attempt {}", run.attempt());
    ///     let outcome = run.with(async |_guard| import().await).await?;
    ///     assert!(matches!(outcome, Outcome::Ran(7)));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn with<T: Serialize + DeserializeOwned + PartialEq, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        // `LockGuard::run` discards the output of work that has outlived its lease. We keep it in
        // `returned`, because its success can often still be recorded.
        let mut returned = None;
        let holding = Holding::of_work_of_once(&self.guard().state);
        let working = async { returned = Some(holding.scope(pin!(work(self.guard()))).await) };
        let lease_outcome = self.guard().run(working).await;

        match (returned, lease_outcome) {
            (Some(Ok(value)), _) => match self.finish(&value).await {
                Ok(()) => Ok(Outcome::Ran(value)),
                Err(error) if error.kind() == ErrorKind::ResultMissing => {
                    Ok(Outcome::Unstored { value, error })
                }
                Err(error) => Err(error.into()),
            },
            (Some(Err(failure)), Ok(())) => {
                self.guard().mark_failed_with::<E>();
                self.release_after_failure().await;
                Err(failure)
            }
            // The work was dropped, or it failed after the lease had ended.
            (_, Err(ended)) => Err(ended.into()),
            (None, Ok(())) => {
                unreachable!("`LockGuard::run` succeeds only after its work has returned")
            }
        }
    }

    /// An error is only logged, because the caller needs the work's own error more.
    fn release_after_failure(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let key = self.guard().name().to_owned();
            if let Err(error) = self.abandon().await {
                tracing::warn!(key, %error, "the lease of a failed run has to expire");
            }
        })
    }
}

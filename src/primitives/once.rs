//! Work that runs once: the first caller runs it, and all others get its result.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::driver::{AcquireOutcome, AcquireRequest};
pub use crate::inspect::Completed;
use crate::inspect::LockInfo;
use crate::lease::guard::{LockGuard, ReleaseOutcome};
use crate::lease::options::{LockOptions, check_retention};
use crate::machine::Wait;
use crate::primitives::methods::{common_setters, setters};
use crate::protocol::once::Finish;
use crate::record::{Kind, Payload};
use crate::types::error::{Error, ErrorKind, Result};

/// Work that runs once under a key. Cheap to clone. Nothing is sent before the first run.
///
/// The first caller runs the work under a lease, and records the result. All other callers get that result. A
/// run that fails, crashes or loses its lease records nothing, and the next caller runs the work.
///
/// **A crash can repeat the work.** A run may crash after its effect, but before its result is recorded. Pass
/// [`LockGuard::token`] to the receiver, or make the effect repeatable. At most one result is ever recorded,
/// by a run that still held its lease.
///
/// ```
/// use leaselock::once::Outcome;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// # async fn pay(fence: u64) -> Result<String, std::io::Error> { Ok(format!("receipt {fence}")) }
/// let once = store.once("payments/42/2026-11").owner("payroll");
/// match once.run(async |guard| pay(guard.token().get()).await).await? {
///     Outcome::Ran(receipt) => println!("paid: {receipt}"),
///     Outcome::AlreadyDone(receipt) => println!("paid before: {receipt}"),
///     Outcome::Failed(error) => println!("not paid, the next call tries again: {error}"),
///     _ => unreachable!("only try_run and run_timeout stop waiting for another run"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Once {
    pub(super) target: AcquireRequest,
    retention: Option<Duration>,
    options: LockOptions,
}

/// The result of [`Once::run`].
#[derive(Debug)]
#[must_use = "the work may have failed"]
#[non_exhaustive]
pub enum Outcome<T, E> {
    /// The work ran here. This is its result, now on record.
    Ran(T),
    /// The work ran before. This is the result on record.
    AlreadyDone(T),
    /// The work ran here and failed. Nothing is on record, and it may run again.
    Failed(E),
    /// Another process is running it. Only from `try_run` and `run_timeout`.
    Running(Box<LockInfo>),
}

/// The result of [`Once::start`].
#[derive(Debug)]
#[must_use = "the work may be yours to run"]
pub enum Start {
    /// Run the work here.
    Run(Run),
    /// The work ran before.
    Done(Box<Completed>),
    /// Another process is running it. Only from `try_start` and `start_timeout`.
    Running(Box<LockInfo>),
}

/// A run whose work is not a closure. End it with [`finish`](Self::finish) or [`abandon`](Self::abandon).
///
/// Dropping it releases the lease in the background, without a result: the next caller runs the work.
#[derive(Debug)]
#[must_use = "the lease is released when the run is dropped"]
pub struct Run {
    guard: LockGuard,
    retention: Option<Duration>,
}

impl Once {
    pub(crate) fn new(target: AcquireRequest) -> Self {
        Self { target, retention: None, options: LockOptions::default() }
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
    /// years, in whole milliseconds. Default: forever. All callers use the retention on record.
    ///
    /// The store's clock decides, with a margin of 3 s if its times are coarse. The wall clock must agree.
    /// If the store's time is unknown, results stay forever.
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.retention = Some(time);
        self
    }

    /// Runs `work` unless it has run. Waits while another process runs it. A loss of the lease drops the work
    /// at once.
    ///
    /// The result has at most 64 KiB as compact JSON; see [`Bytes`] for binary data. The call costs one read
    /// if the work has run, and one read and two writes otherwise.
    ///
    /// # Errors
    /// Before the work: as [`Lock::acquire`](crate::Lock::acquire). After it:
    /// - [`Lost`](ErrorKind::Lost): the lease was lost, and the result is not on record. Another process may
    ///   have recorded its own.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the result is too large or has no JSON form. **The
    ///   work is done**, but counts as failed, and the next caller runs it again. Or a result on record does
    ///   not fit `T`.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the result may be on record. Call again to find out.
    /// - [`ShutDown`](ErrorKind::ShutDown): the lease was released, and the work may have been dropped midway.
    /// - Any other error says that the work was done. Its result is not on record, and the lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work and releases the lease in the background. If the result was being
    /// recorded, it may be on record.
    pub async fn run<T: Serialize + DeserializeOwned, E>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        self.start().await?.run_and_record(work).await
    }

    /// As [`run`](Self::run), without waiting for another run.
    ///
    /// # Errors
    /// As [`run`](Self::run), but after four failures of the store.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn try_run<T: Serialize + DeserializeOwned, E>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        self.try_start().await?.run_and_record(work).await
    }

    /// As [`run`](Self::run), waiting for at most `limit` for another run. `limit` does not limit the work.
    ///
    /// # Errors
    /// As [`run`](Self::run), but a store that does not answer is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn run_timeout<T: Serialize + DeserializeOwned, E>(
        &self,
        limit: impl Into<Option<Duration>>,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        self.start_timeout(limit).await?.run_and_record(work).await
    }

    /// Starts a run for work that is not a closure, unless the work has run. Waits while another process runs
    /// it.
    ///
    /// # Errors
    /// As [`Lock::acquire`](crate::Lock::acquire); also for a retention out of bounds.
    ///
    /// # Cancel safety
    /// As [`Lock::acquire`](crate::Lock::acquire).
    pub async fn start(&self) -> Result<Start> {
        self.contend(Wait::Forever).await
    }

    /// As [`start`](Self::start), without waiting.
    ///
    /// # Errors
    /// As [`start`](Self::start), but after four failures of the store.
    ///
    /// # Cancel safety
    /// As [`start`](Self::start).
    pub async fn try_start(&self) -> Result<Start> {
        self.contend(Wait::No).await
    }

    /// As [`start`](Self::start), waiting for at most `limit`. A limit of zero does not wait; `None` waits
    /// forever.
    ///
    /// # Errors
    /// As [`start`](Self::start), but a store that does not answer is retried until the limit.
    ///
    /// # Cancel safety
    /// As [`start`](Self::start).
    pub async fn start_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<Start> {
        self.contend(Wait::of(limit.into(), &*self.target.client.store.clock)).await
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
        self.retention.map_or(Ok(()), check_retention)?;
        Ok(match self.target.acquire(&self.options, limit).await? {
            AcquireOutcome::Acquired(guard) => Start::Run(Run { guard, retention: self.retention }),
            AcquireOutcome::Done(done) => Start::Done(Box::new((*done).into())),
            AcquireOutcome::Outside(known, _) => Start::Running(known.info(self.key())),
        })
    }
}

impl Start {
    async fn run_and_record<T: Serialize + DeserializeOwned, E>(
        self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<Outcome<T, E>> {
        let run = match self {
            Self::Run(run) => run,
            Self::Done(done) => return recorded(&done).map(Outcome::AlreadyDone),
            Self::Running(info) => return Ok(Outcome::Running(info)),
        };
        match run.guard.run(work(&run.guard)).await? {
            Ok(value) => run.finish(&value).await.map(|()| Outcome::Ran(value)),
            Err(failure) => {
                let key = run.guard.name().to_owned();
                if let Err(error) = run.abandon().await {
                    tracing::warn!(key, %error, "the lease of a failed run has to expire");
                }
                Ok(Outcome::Failed(failure))
            }
        }
    }
}

fn recorded<T: DeserializeOwned>(done: &Completed) -> Result<T> {
    done.result.deserialize().map_err(|error| {
        let message = "the work was done before, but its result has another type";
        Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
    })
}

impl Run {
    /// The guard of the run's lease, with its token.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Records the result and releases the lease, with one write. The guard is invalid at once. The library
    /// retries for as long as the lease would have lasted.
    ///
    /// # Errors
    /// As [`Once::run`] after the work.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub async fn finish(self, result: &impl Serialize) -> Result<()> {
        match Payload::result_of(result) {
            Ok(result) => self.guard.finish(Finish { result, retention: self.retention }).await,
            Err(error) => {
                let key = self.guard.name().to_owned();
                tracing::warn!(key, %error, "work was done whose result cannot be recorded");
                // The caller has to know of the result, not of this release.
                drop(self.abandon().await);
                let message = "the work was done, but its result cannot be recorded: it counts as \
                               failed, and the next caller runs it again";
                Err(Error::new(ErrorKind::InvalidOptions, message).caused_by(error))
            }
        }
    }

    /// Releases the lease without a result, as after a failure: the next caller runs the work.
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

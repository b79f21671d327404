//! A call that wants a lease: from its options to its guard.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::driver::dead_if::DeadIf;
use crate::driver::events::Caller;
use crate::driver::sessions::SessionHandle;
use crate::lease::guard::LockGuard;
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::machine::{AcquireRequest, OpId, Role, Snapshot, Wait};
use crate::protocol::admission::Access;
use crate::record::{HolderEntry, Kind, OnceResult};
use crate::runtime::clock::{BootTime, Clock, ClockReading};
use crate::types::error::{Error, ErrorKind, Result, ended_early};
use crate::types::holder::HolderId;

/// What to acquire.
#[derive(Clone, Debug)]
pub(crate) struct LockTarget {
    pub(crate) client: Arc<Client>,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) access: Access,
    /// The caller's session. Without one, a call that queues uses the shared session.
    pub(crate) session: Option<Arc<SessionHandle>>,
    pub(crate) dead_if: Option<DeadIf>,
}

/// A call that waits. If it is dropped, the machine undoes it (hazards H2, H16).
pub(crate) struct AcquireHandle {
    record: RecordHandle,
    /// `None` after the answer.
    number: Option<OpId>,
    answer: oneshot::Receiver<Result<AcquireOutcome>>,
}

impl Client {
    /// A request for a lease of its own, beside no other holder, and without a ticket.
    pub(crate) fn target(self: &Arc<Self>, kind: Kind, name: impl Into<String>) -> LockTarget {
        let (client, name) = (Arc::clone(self), name.into());
        LockTarget { client, kind, name, access: Access::EXCLUSIVE, session: None, dead_if: None }
    }
}

impl LockTarget {
    /// As [`acquire`](Self::acquire), for a primitive without results. A busy lock is an error.
    pub(crate) async fn guard(&self, options: &LockOptions, wait: Wait) -> Result<LockGuard> {
        self.acquire(options, wait).await?.into_guard(&self.name)
    }

    /// # Errors
    /// The name or the options are invalid, or the acquisition failed.
    pub(crate) async fn acquire(
        &self,
        options: &LockOptions,
        wait: Wait,
    ) -> Result<AcquireOutcome> {
        let terms = self.terms(options)?;
        if self.kind != Kind::Session {
            metrics::counter!("leaselock_acquire_attempts_total").increment(1);
        }
        let outcome = match &self.dead_if {
            None => self.new_call(terms, wait)?.reply().await?,
            Some(dead_if) => Box::pin(dead_if.beside(self, terms, wait)).await?,
        };
        if matches!(outcome, AcquireOutcome::Busy(..)) {
            metrics::counter!("leaselock_busy_total").increment(1);
        }
        Ok(outcome)
    }

    pub(super) fn new_call(&self, terms: Arc<LeaseConfig>, wait: Wait) -> Result<AcquireHandle> {
        self.start_acquire(
            HolderId::from_random(self.client.store.rng.bits()),
            terms,
            Role::Single,
            wait,
        )
    }

    /// Gives a call to the machine of the record.
    pub(crate) fn start_acquire(
        &self,
        id: HolderId,
        terms: Arc<LeaseConfig>,
        role: Role,
        wait: Wait,
    ) -> Result<AcquireHandle> {
        let share =
            Access { session: self.session.as_ref().map(|session| session.id), ..self.access };
        let since = self.client.store.clock.now();
        self.submit(
            AcquireRequest { id, kind: self.kind, access: share, config: terms, role, since, wait },
            None,
        )
    }

    /// The guard of a detached lease, which an edit has renewed after `sent`.
    pub(crate) async fn resume(
        &self,
        terms: LeaseConfig,
        lease: &HolderEntry,
        sent: ClockReading,
    ) -> Result<LockGuard> {
        let terms = Arc::new(LeaseConfig { local_handoff: false, ..terms });
        let (id, kind, share, role) = (lease.id, self.kind, Access::EXCLUSIVE, Role::Single);
        let call = AcquireRequest {
            id,
            kind,
            access: share,
            config: terms,
            role,
            since: sent,
            wait: Wait::Try,
        };
        match self.submit(call, Some(lease))?.reply().await? {
            AcquireOutcome::Acquired(guard) => Ok(guard),
            _ => Err(Error::new(ErrorKind::Internal, "a resumed lease has no guard")),
        }
    }

    fn submit(&self, call: AcquireRequest, resumed: Option<&HolderEntry>) -> Result<AcquireHandle> {
        let (record, (send, answer)) = (self.record()?, oneshot::channel());
        let number = record.add_call(call, self.session.as_ref(), resumed, Caller::Call(send));
        Ok(AcquireHandle { record, number, answer })
    }

    /// # Errors
    /// The name is invalid.
    pub(crate) fn record(&self) -> Result<RecordHandle> {
        self.client.record(self.kind, &self.name)
    }

    /// Checks the options, also against the session.
    fn terms(&self, options: &LockOptions) -> Result<Arc<LeaseConfig>> {
        let invalid = |message: String| Err(Error::new(ErrorKind::InvalidOptions, message));
        let has_session = self.access.queue || self.session.is_some();
        if has_session && (options.manual_renewal || options.renew_every.is_some()) {
            return invalid("a lock under a session is renewed with the session only".to_owned());
        }
        if has_session && options.identity.is_some() {
            return invalid("a lock with an identity cannot be in a queue or a session".to_owned());
        }
        match (options.rounded_ttl(), self.session.as_ref().map(|session| session.state.config.ttl))
        {
            (Some(own), Some(ttl)) if own != ttl => {
                invalid(format!("the TTL is {own:?}, but the session has {ttl:?}"))
            }
            (None, ttl @ Some(_)) => self.client.terms(&LockOptions { ttl, ..options.clone() }),
            _ => self.client.terms(options),
        }
    }
}

impl AcquireHandle {
    pub(crate) async fn reply(&mut self) -> Result<AcquireOutcome> {
        let answer = (&mut self.answer).await;
        self.number = None;
        // A shutdown may have released the lock meanwhile.
        self.record.client.ensure_open()?;
        answer.unwrap_or_else(|_| Err(ended_early()))
    }
}

impl Drop for AcquireHandle {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        self.record.drive(false, |locked| locked.cancel(number));
        self.answer.close();
        self.answer.try_recv().into_iter().for_each(AcquireOutcome::abandon);
    }
}

impl Wait {
    /// A wait of at most `limit` from now on; zero does not wait, and `None` waits forever.
    pub(crate) fn from_timeout(limit: Option<Duration>, clock: &dyn Clock) -> Self {
        match limit {
            Some(Duration::ZERO) => Self::Try,
            Some(limit) => Self::Until(clock.now().boot.plus(limit)),
            None => Self::Forever,
        }
    }
}

/// The result of an acquisition of any kind.
#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Acquired(LockGuard),
    /// The call did not enter: see [`Reply::Busy`](crate::machine::Reply::Busy).
    Busy(Box<Snapshot>, Option<BootTime>),
    /// The work that was to run under the lease has a result already.
    Done(Box<OnceResult>),
}

impl AcquireOutcome {
    /// The guard, for a primitive without results. A busy lock is an error.
    pub(crate) fn into_guard(self, name: &str) -> Result<LockGuard> {
        match self {
            Self::Acquired(guard) => Ok(guard),
            Self::Busy(known, _) => Err(Error::busy(*known.info(name))),
            Self::Done(_) => Err(Error::new(ErrorKind::Internal, "a lock has a result")),
        }
    }

    /// Undoes an acquisition whose caller has gone.
    pub(super) fn abandon(answer: Result<Self>) {
        if let Ok(Self::Acquired(guard)) = answer {
            drop(guard.abandon());
        }
    }
}

/// The three ways to wait, as methods: forever, not at all, and for a limited time. `$contend` takes the
/// same arguments and a [`Wait`].
macro_rules! waiting_methods {
    (
        $(#[$said:meta])+
        $name:ident, $try_name:ident, $name_timeout:ident
        ($($argument:ident: $kind:ty),*) -> $guard:ty, by $contend:ident
    ) => {
        $(#[$said])+
        pub async fn $name(&self, $($argument: $kind),*) -> Result<$guard> {
            self.$contend($($argument,)* $crate::machine::Wait::Forever).await
        }

        #[doc = concat!("As [`", stringify!($name), "`](Self::", stringify!($name), "), without waiting.")]
        ///
        /// # Errors
        /// [`Busy`](crate::ErrorKind::Busy) if another owner is in the way; the error names the
        /// [holder](crate::Error::holder).
        #[doc = concat!("Otherwise as [`", stringify!($name), "`](Self::", stringify!($name), "), but after four")]
        /// failures of the store.
        ///
        /// # Cancel safety
        #[doc = concat!("As [`", stringify!($name), "`](Self::", stringify!($name), ").")]
        pub async fn $try_name(&self, $($argument: $kind),*) -> Result<$guard> {
            self.$contend($($argument,)* $crate::machine::Wait::Try).await
        }

        #[doc = concat!("As [`", stringify!($name), "`](Self::", stringify!($name), "), waiting for at")]
        /// most `limit`. A limit of zero does not wait; `None` waits forever.
        ///
        /// # Errors
        /// [`Busy`](crate::ErrorKind::Busy) if another owner is still in the way at the limit; the error names
        /// the [holder](crate::Error::holder).
        #[doc = concat!("Otherwise as [`", stringify!($name), "`](Self::", stringify!($name), "), but a store that")]
        /// does not answer is retried until the limit.
        ///
        /// # Cancel safety
        #[doc = concat!("As [`", stringify!($name), "`](Self::", stringify!($name), ").")]
        pub async fn $name_timeout(
            &self,
            $($argument: $kind,)*
            limit: impl Into<Option<std::time::Duration>>,
        ) -> Result<$guard> {
            let wait = $crate::machine::Wait::from_timeout(limit.into(), &**self.clock());
            self.$contend($($argument,)* wait).await
        }
    };
}

pub(crate) use waiting_methods;

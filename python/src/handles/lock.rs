//! The handle for a lock of any kind. Python builds a new one for each call, and building one sends
//! no request.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use leaselock::election::Election;
use leaselock::quorum::{Quorum, QuorumLock};
use leaselock::{HolderId, Lock, MultiLock};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::failure::Outcome;
use crate::forks::ForkLocal;
use crate::handles::any_guard::AnyGuard;
use crate::handles::guard::GuardHandle;
use crate::handles::items::ItemsHandle;
use crate::handles::options::{OperatorRequest, OptionsHandle};
use crate::handles::store::StoreHandle;
use crate::values::{Seconds, to_json};

#[pyclass(frozen)]
pub(crate) struct LockHandle {
    /// For several locks, their comma-separated names.
    name: String,
    lock: ForkLocal<Arc<AnyLock>>,
}

enum AnyLock {
    /// A plain lock, one side of a read-write lock, or semaphore permits.
    Single(Lock),
    Multi(MultiLock),
    Quorum(QuorumLock),
    Election(Election),
}

impl AnyLock {
    /// Returns the underlying `Lock` of a kind that has a single record. Python never calls a
    /// method that needs it on the other kinds.
    fn single(&self) -> Lock {
        match self {
            Self::Single(lock) => lock.clone(),
            Self::Election(election) => election.to_lock(),
            Self::Multi(_) | Self::Quorum(_) => unreachable!("this lock has several records"),
        }
    }

    fn election(&self) -> &Election {
        let Self::Election(election) = self else { unreachable!("this is no election") };
        election
    }
}

#[pymethods]
impl LockHandle {
    /// `kind` is the name of the `Store` method that creates this kind of lock, or "quorum".
    #[staticmethod]
    fn build(
        kind: &str,
        stores: Vec<PyRef<'_, StoreHandle>>,
        names: Vec<String>,
        limit: u32,
        options: &OptionsHandle,
        dead_if: Option<u64>,
    ) -> Outcome<Self> {
        let permits = options.permits.unwrap_or(1);
        let options = options.for_library(dead_if);
        let name = names.join(", ");
        Outcome::of(|| {
            let store = stores[0].store.get()?;
            let lock = match kind {
                "lock" => AnyLock::Single(store.lock(&name).options(options)),
                "read_lock" => AnyLock::Single(store.rwlock(&name).reader().options(options)),
                "write_lock" => AnyLock::Single(store.rwlock(&name).writer().options(options)),
                "semaphore" => {
                    AnyLock::Single(store.semaphore(&name, limit).permits(permits).options(options))
                }
                "lock_all" => AnyLock::Multi(store.lock_all(&names).options(options)),
                "election" => AnyLock::Election(store.election(&name).options(options)),
                "quorum" => {
                    let quorum = Quorum::new(StoreHandle::all(&stores)?)?;
                    AnyLock::Quorum(quorum.lock(&name).options(options))
                }
                _ => unreachable!("no kind of lock is called {kind}"),
            };
            Ok(Self { name, lock: ForkLocal::new("the lock", Arc::new(lock)) })
        })
    }

    /// Acquires the lock. A zero `timeout` doesn't wait, and `None` waits forever.
    fn acquire(&self, timeout: Option<Seconds>) -> Call {
        let (name, timeout) = (self.name.clone(), timeout.map(Duration::from));
        Call::with_output(self.lock.run(async move |lock| {
            let guard = match &*lock {
                AnyLock::Single(lock) => AnyGuard::Lock(lock.acquire_timeout(timeout).await?),
                AnyLock::Multi(locks) => AnyGuard::Multi(locks.acquire_timeout(timeout).await?),
                AnyLock::Quorum(lock) => AnyGuard::Lock(lock.acquire_timeout(timeout).await?),
                AnyLock::Election(election) => {
                    AnyGuard::Leadership(election.campaign_timeout(timeout).await?)
                }
            };
            Ok(GuardHandle::output(&name, guard))
        }))
    }

    fn resume(&self, holder: &str) -> PyResult<Call> {
        let (name, holder) = (self.name.clone(), parse_holder(holder)?);
        Ok(Call::with_output(self.lock.run(async move |lock| {
            Ok(GuardHandle::output(&name, AnyGuard::Lock(lock.single().resume(holder).await?)))
        })))
    }

    fn release_detached(&self, holder: &str) -> PyResult<Call> {
        let holder = parse_holder(holder)?;
        Ok(Call::none(self.lock.run(async move |it| it.single().release_detached(holder).await)))
    }

    fn inspect(&self) -> Call {
        Call::new(self.lock.run(async |lock| match &*lock {
            AnyLock::Quorum(lock) => lock.inspect().await.map(to_json),
            other => other.single().inspect().await.map(to_json),
        }))
    }

    fn break_lease(&self, request: OperatorRequest, now: bool) -> Call {
        let request = request.into_break(now);
        Call::json(self.lock.run(async |lock| lock.single().break_lease(request).await))
    }

    fn leader(&self) -> Call {
        Call::json(self.lock.run(async |lock| lock.election().leader().await))
    }

    fn observe(&self) -> Outcome<ItemsHandle> {
        Outcome::of(|| Ok(ItemsHandle::new(self.lock.get()?.election().observe().boxed())))
    }
}

fn parse_holder(text: &str) -> PyResult<HolderId> {
    leaselock::text_file::trim(text)
        .parse::<HolderId>()
        .map_err(|error| PyValueError::new_err(error.to_string()))
}

//! Shards that live workers share.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{self, FutureExt};
use leaselock::clock::{Clock as _, SystemClock};
use leaselock::{LeasePhase, LeaseWatch, Member};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyStopAsyncIteration, PyStopIteration};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::{Mutex, watch};

use crate::call::Call;
use crate::convert::{self, Json};
use crate::forks::ForkLocal;
use crate::guard::Guard;
use crate::held::Held;
use crate::lease::{Lease, Leased};
use crate::options::{Options, with};
use crate::origin::SharedStore;
use crate::pickle::{self, Recipe};
use crate::{callbacks, errors};

/// How long a worker waits for its shards before the log names them.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// Numbered shards of some work, spread over live workers. Each worker has its
/// fair share. If one joins, leaves or dies, the others adapt. There is no
/// coordinator.
///
///     def work(shard):
///         with shard:  # another worker can get the shard after the block
///             while not shard.is_revoked:
///                 ingest(shard.number, token=shard.token)
///
///     with store.shards("ingest", 64).join() as worker:
///         for shard in worker:
///             threading.Thread(target=work, args=[shard]).start()
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Shards {
    pub(crate) store: Arc<SharedStore>,
    pub(crate) name: String,
    pub(crate) count: u32,
    pub(crate) options: Options,
}

impl Shards {
    fn live(&self, py: Python<'_>) -> PyResult<leaselock::Shards> {
        let shards = self.store.live(py)?.shards(&self.name, self.count);
        Ok(with!(shards, self.options; ttl; owner))
    }
}

#[pymethods]
impl Shards {
    /// Joins the group, and returns a `ShardWorker`. Raises `LimitMismatch` if
    /// the group has another number of shards.
    fn join(&self, py: Python<'_>) -> PyResult<Call> {
        let (shards, store) = (self.live(py)?, Arc::clone(&self.store));
        Ok(Call::new(async move { shards.join().await }, |py, worker| {
            Py::new(py, ShardWorker::new(store, worker))
        }))
    }

    /// Reads who the live workers are, the first to join first. Each is a dict:
    /// id, owner, payload, shards, and since in seconds since 1970 by the wall
    /// clock of the worker.
    fn members(&self, py: Python<'_>) -> PyResult<Call> {
        let shards = self.live(py)?;
        Ok(Call::new(async move { shards.members().await }, |py, members| {
            members.into_iter().map(|found| member(py, found)).collect::<PyResult<Vec<_>>>()
        }))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let method = pickle::method(py, &self.store, "shards")?;
        pickle::recipe(method, (&self.name, self.count), Some(&self.options.given(py)?))
    }
}

fn member(py: Python<'_>, member: Member) -> PyResult<Py<PyAny>> {
    let dict = PyDict::new(py);
    dict.set_item("id", member.id.to_string())?;
    dict.set_item("owner", member.owner.to_string())?;
    dict.set_item("payload", convert::value(py, member.payload)?)?;
    dict.set_item("shards", Vec::from_iter(member.shards))?;
    dict.set_item("since", convert::timestamp(member.since))?;
    dict.into_py_any(py)
}

/// A worker of a group, and an iterator over the shards that it gets, for `for`
/// and `async for`. The loop waits for the next shard. It ends when the worker
/// leaves, and raises `Lost` if the lease is lost. At the end of a `with`
/// block, the worker leaves. After an exception, the block waits for that at
/// most 2 s.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct ShardWorker {
    store: Arc<SharedStore>,
    lease: Arc<Lease>,
    shared: ForkLocal<Arc<SharedWorker>>,
}

/// A thread can use the worker while another one waits for shards.
#[derive(Debug)]
struct SharedWorker {
    /// `None` once it leaves.
    worker: watch::Sender<Option<leaselock::ShardWorker>>,
    /// The shards that the program has taken. A call that waits for the next one locks it.
    taken: Mutex<BTreeMap<u32, LeaseWatch>>,
}

impl SharedWorker {
    async fn next(self: Arc<Self>) -> Option<leaselock::Shard> {
        let (mut taken, mut leaving) = (self.taken.lock().await, self.worker.subscribe());
        loop {
            let shard = tokio::select! {
                _ = leaving.changed() => return None,
                shard = future::poll_fn(|context| self.poll_next(context)) => shard?,
            };
            // Otherwise another worker should have it before this one has begun.
            if !shard.is_revoked() {
                taken.insert(shard.number(), shard.watch());
                return Some(shard);
            }
        }
    }

    fn poll_next(&self, context: &mut Context<'_>) -> Poll<Option<leaselock::Shard>> {
        let mut next = None;
        self.worker.send_if_modified(|worker| {
            next = worker.as_mut().map(|worker| pin!(worker.next()).poll(context));
            false
        });
        next.unwrap_or(Poll::Ready(None))
    }

    async fn leave(self: Arc<Self>, has_raised: bool) -> leaselock::Result<()> {
        let Some(worker) = self.worker.send_replace(None) else { return Ok(()) };
        let (mut left, taken) = (pin!(worker.leave()), self.taken.lock().await.clone());
        tokio::select! {
            biased;
            left = &mut left => left,
            // An exception can keep a shard alive, so it must leave the block first.
            _ = callbacks::on_own_thread(name_held(taken)) => if has_raised { Ok(()) } else { left.await },
        }
    }
}

/// Logs which shards the program has not given up after a while.
async fn name_held(taken: BTreeMap<u32, LeaseWatch>) {
    SystemClock.sleep_until(SystemClock.now().boot.plus(QUIET_WAIT)).await;
    let is_held =
        |watch: &LeaseWatch| matches!(watch.status().phase, LeasePhase::Held | LeasePhase::AtRisk);
    let held = taken.iter().filter(|(_, watch)| is_held(watch));
    let held: Vec<_> = held.map(|(number, _)| number.to_string()).collect();
    if !held.is_empty() {
        let held = held.join(", ");
        tracing::warn!(
            target: "leaselock",
            "the worker leaves when the program has released its shards: it still has {held}"
        );
    }
}

impl ShardWorker {
    fn new(store: Arc<SharedStore>, worker: leaselock::ShardWorker) -> PyClassInitializer<Self> {
        let lease = Lease::new("the worker".to_owned(), worker.watch());
        let shared =
            SharedWorker { worker: watch::Sender::new(Some(worker)), taken: Mutex::default() };
        Arc::clone(&lease).base_of(Self { store, lease, shared: ForkLocal::new(Arc::new(shared)) })
    }

    fn shared(&self) -> PyResult<Arc<SharedWorker>> {
        self.shared.get().cloned().ok_or_else(|| self.lease.over())
    }

    /// Waits for the next shard, or raises `end`.
    fn next(&self, end: fn() -> PyErr) -> PyResult<Call> {
        let next = self.lease.unless_over(self.shared()?.next())?;
        let (store, lease) = (Arc::clone(&self.store), Arc::clone(&self.lease));
        Ok(Call::raw(next, move |py, shard| match shard.flatten() {
            Some(shard) => {
                let number = shard.number();
                let guard = Guard::of(shard.name().to_owned(), store, false, Held::Shard(shard));
                Py::new(py, guard.add_subclass(Shard { number }))
            }
            None if lease.loss().is_some() => Err(lease.over()),
            None => Err(end()),
        }))
    }
}

#[pymethods]
impl ShardWorker {
    /// Whether the worker is a member of the group now, by the clocks of this
    /// process. This sends no request.
    #[getter]
    fn is_member(&self) -> bool {
        self.lease.is_held() && self.shared.get().is_some_and(|own| own.worker.borrow().is_some())
    }

    /// Raises `Lost` unless the worker is a member.
    fn check(&self) -> PyResult<()> {
        if self.is_member() { Ok(()) } else { Err(self.lease.over()) }
    }

    /// Tells the others something about this worker, such as its address: a
    /// JSON value. They find it in `Shards.members`.
    fn set_payload(&self, payload: Json) -> PyResult<Call> {
        let shared = self.shared()?;
        let sent = shared.worker.borrow().as_ref().map(|worker| worker.set_payload(payload.0));
        sent.map(Call::done).ok_or_else(|| self.lease.over())
    }

    /// Revokes all shards of this worker, waits until the program has released
    /// them, and leaves the group. Raises `Lost` if the lease was lost before,
    /// or if a shutdown has released it.
    fn leave(&self) -> PyResult<Call> {
        self._leave(false)
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let shard = self.next(|| PyStopIteration::new_err(()))?.wait(py)?;
        shard.call_method0(py, "_deliver").map(|_| shard)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let call = self.next(|| PyStopAsyncIteration::new_err(()))?;
        Ok(py.import("leaselock._asyncio")?.call_method1("next_shard", (call,))?.unbind())
    }

    /// Leaves the group. An exception of the block matters more than an error here.
    fn _leave(&self, has_raised: bool) -> PyResult<Call> {
        let shared = self.shared()?;
        let has_ended_early = shared.worker.borrow().is_some() && self.lease.is_released();
        let lease = Arc::clone(&self.lease);
        Ok(Call::raw(shared.leave(has_raised), move |py, left| match left {
            _ if has_raised => Ok(py.None()),
            _ if has_ended_early => Err(lease.ended_early()),
            Err(error) => Err(errors::raise(error)),
            Ok(()) if lease.loss().is_some() => Err(lease.over()),
            Ok(()) => Ok(py.None()),
        }))
    }
}

/// A shard that a worker has: a `Guard`. Its release gives the shard up, and so
/// does the end of its `with` block. Then any worker can get it, also this one.
/// The lease is that of the worker, so there is nothing to renew.
#[pyclass(frozen, extends = Guard, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Shard {
    /// The number of the shard, from 0.
    #[pyo3(get)]
    number: u32,
}

#[pymethods]
impl Shard {
    /// Whether to stop: another worker should get the shard, or it is not held
    /// any more. Finish what you have begun, and release the shard.
    #[getter]
    fn is_revoked(slf: &Bound<'_, Self>) -> bool {
        let guard = slf.as_super().get();
        !guard.lease.is_held() || guard.read_shard(leaselock::Shard::is_revoked).unwrap_or(true)
    }

    /// Waits until `is_revoked` is true.
    fn revoked_async(slf: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        let guard = slf.as_super().get();
        let revoked = guard.read_shard(|shard| shard.revoked().boxed());
        let ended = guard.lease.unless_over(revoked.unwrap_or(future::pending().boxed()))?;
        Call::raw(ended, |py, _| Ok(py.None())).coroutine(slf.py())
    }
}

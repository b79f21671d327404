//! The classes for numbered shards of work that live workers share.
//!
//! `Shards` describes a group. Joining it gives a `ShardWorker`, which has one lease and is an
//! iterator over the shards that it gets. Each `Shard` is a `Guard` under that lease. A shard that
//! should move to another worker is *revoked*, but stays held until the program releases it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{self, FutureExt};
use leaselock::clock::{Clock as _, SystemClock};
use pyo3::exceptions::{PyStopAsyncIteration, PyStopIteration};
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::classes::declarations::store_method;
use crate::classes::guard::Guard;
use crate::classes::leased::{Leased, WorkOutcome};
use crate::convert::options::Options;
use crate::convert::pickle::{self, Recipe};
use crate::convert::values::Json;
use crate::convert::{errors, values};
use crate::interpreter::forks::ForkLocal;
use crate::interpreter::threads;
use crate::state::lease_view::LeaseView;
use crate::state::shared_store::SharedStore;

/// How long the end of a block that has raised waits for the program to release its shards.
const WAIT_AFTER_EXCEPTION: Duration = Duration::from_secs(2);

/// Divides numbered pieces of some work, the shards, evenly among a group
/// of workers. `Store.shards` makes it, and a process becomes a worker by
/// calling `join`. If a worker joins, leaves or dies, the shards are spread
/// anew, without any coordinator.
///
/// In this example, a worker starts a thread for each shard that it gets:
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
    store: Arc<SharedStore>,
    name: String,
    count: u32,
    options: Options,
}

impl Shards {
    pub(super) fn new(store: Arc<SharedStore>, name: String, count: u32, options: Options) -> Self {
        Self { store, name, count, options }
    }

    /// Builds the library's object anew for each call, so that this one works in a forked child.
    fn build(&self, py: Python<'_>) -> PyResult<leaselock::shards::Shards> {
        let shards = self.store.get_or_reopen(py)?.shards(&self.name, self.count);
        Ok(shards.options(self.options.for_library(py)?))
    }
}

#[pymethods]
impl Shards {
    /// Joins the group of workers, and returns a `ShardWorker`. Raises
    /// `LimitMismatch` if the other workers have passed a different `count` to
    /// `Store.shards`.
    fn join(&self, py: Python<'_>) -> PyResult<Call> {
        let shards = self.build(py)?;
        let store = Arc::clone(&self.store);
        Ok(Call::new(async move { shards.join().await }, |py, worker| {
            ShardWorker::new(py, store, worker)
        }))
    }

    /// Reads the group's live workers from the store, in the order in which
    /// they joined. Each is a dict with the worker's `id`, `owner`, `payload`
    /// and the numbers of its `shards`. `since` is the time when it joined.
    /// Owners and times have the same forms as in `Lock.inspect`.
    fn members(&self, py: Python<'_>) -> PyResult<Call> {
        let shards = self.build(py)?;
        Ok(Call::new(async move { shards.members().await }, values::to_python))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let method = store_method(py, &self.store, "shards")?;
        pickle::recipe(method, (&self.name, self.count), Some(&self.options.keywords(py)?))
    }
}

/// One of the workers that share a set of `Shards`. `Shards.join` makes it.
///
/// Loop over it with `for` or `async for` to get each `Shard` that is given
/// to this worker. The loop waits for the next shard, and ends when the
/// worker leaves the group. It raises `Lost` if the worker loses its lease.
///
/// If you use the worker in a `with` block, the end of the block calls
/// `leave`, which waits until your code has released all shards. If the
/// block ends with an exception, that wait lasts at most 2 s, because the
/// exception may have kept your code from releasing a shard.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct ShardWorker {
    store: Arc<SharedStore>,
    lease: Arc<LeaseView>,
    worker: ForkLocal<Arc<leaselock::shards::ShardWorker>>,
}

impl ShardWorker {
    fn new(
        py: Python<'_>,
        store: Arc<SharedStore>,
        worker: leaselock::shards::ShardWorker,
    ) -> PyResult<Py<Self>> {
        let lease = LeaseView::new("the worker".to_owned(), worker.watch());
        let worker = ForkLocal::new(Arc::new(worker));
        Py::new(py, Leased::with_subclass(Arc::clone(&lease), Self { store, lease, worker }))
    }

    /// # Errors
    /// `Forked` in a forked child.
    fn worker(&self) -> PyResult<Arc<leaselock::shards::ShardWorker>> {
        self.worker.get().cloned().ok_or_else(|| self.lease.not_held_error())
    }

    /// A call that returns the next shard. After the worker has left, it raises what `stop`
    /// returns.
    fn next_shard(&self, stop: fn() -> PyErr) -> PyResult<Call> {
        let worker = self.worker()?;
        let next = self.lease.while_held(async move { worker.next().await })?;
        let store = Arc::clone(&self.store);
        let lease = Arc::clone(&self.lease);

        Ok(Call::map_output(next, move |py, shard| match shard.flatten() {
            Some(shard) => {
                let number = shard.number();
                Py::new(py, Guard::for_shard(store, shard).add_subclass(Shard { number }))
            }
            // If the loop simply ended, the program would take the loss for an orderly leave.
            None if lease.loss().is_some() => Err(lease.not_held_error()),
            None => Err(stop()),
        }))
    }

    /// A call that revokes all shards and leaves the group.
    fn leave_after(&self, work: WorkOutcome) -> PyResult<Call> {
        let worker = self.worker()?;
        let lease = Arc::clone(&self.lease);
        // If the lease is released although the program had not left, a shutdown has done that, and
        // the program's work went on without its shards.
        let has_ended_early = !worker.is_leaving() && lease.is_released();
        lease.give_up();

        let leave = async move {
            tokio::select! {
                biased;
                left = worker.leave() => left,
                // The traceback can keep a shard alive until the exception has left the block. If we
                // waited for that shard, it never would. The worker goes on leaving without us.
                () = sleep(WAIT_AFTER_EXCEPTION), if work == WorkOutcome::Raised => Ok(()),
            }
        };
        Ok(Call::map_output(leave, move |py, left| {
            // An error of ours would replace the exception of the block.
            if work == WorkOutcome::Raised {
                return Ok(py.None());
            }
            if has_ended_early {
                return Err(lease.ended_early_error());
            }
            left.map_err(errors::from_library)?;
            // Leaving can succeed after a loss, but the work on the shards was not protected then.
            if lease.loss().is_some() {
                return Err(lease.not_held_error());
            }
            Ok(py.None())
        }))
    }
}

/// Sleeps on another thread, because the one that polls a call may have no timers.
async fn sleep(time: Duration) {
    let end = SystemClock.now().boot.plus(time);
    threads::on_own_thread(async move { SystemClock.sleep_until(end).await }).await;
}

#[pymethods]
impl ShardWorker {
    /// Whether the worker is still a member of the group. The answer is
    /// computed from this host's clocks, without a request to the store.
    #[getter]
    fn is_member(&self) -> bool {
        // A leaving worker keeps its lease until the program has released all shards.
        self.lease.is_held() && self.worker.get().is_some_and(|worker| !worker.is_leaving())
    }

    /// Raises `Lost` unless the worker is still a member of its group, as
    /// `is_member` tells. This sends no request.
    fn check(&self) -> PyResult<()> {
        if self.is_member() { Ok(()) } else { Err(self.lease.not_held_error()) }
    }

    /// Publishes a JSON value about this worker, such as its address. Other
    /// processes find it as `payload` in the result of `Shards.members`.
    fn set_payload(&self, payload: Json) -> PyResult<Call> {
        let worker = self.worker()?;
        self.check()?;
        Ok(Call::returning_none(worker.set_payload(payload.into())))
    }

    /// Leaves the group, so that other workers get this worker's shards. It
    /// sets `is_revoked` on each of the shards, and waits until your code has
    /// released them all. Raises `Lost` if the worker's lease had been lost, or
    /// the store had been shut down.
    fn leave(&self) -> PyResult<Call> {
        self.leave_after(WorkOutcome::Returned)
    }

    fn __iter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let shard = self.next_shard(|| PyStopIteration::new_err(()))?.wait(py)?;
        // From here on, dropping the shard is the program's mistake and gives a warning.
        shard.call_method0(py, "_mark_delivered")?;
        Ok(shard)
    }

    fn __aiter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    fn __anext__(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let call = self.next_shard(|| PyStopAsyncIteration::new_err(()))?;
        Ok(py.import("leaselock._asyncio")?.call_method1("await_shard", (call,))?.unbind())
    }

    /// Leaves the group at the end of a `with` block, which may have `raised`.
    fn _exit_block(&self, raised: bool) -> PyResult<Call> {
        self.leave_after(WorkOutcome::from_raised(raised))
    }
}

impl Drop for ShardWorker {
    fn drop(&mut self) {
        self.lease.give_up();
    }
}

/// One numbered part of the work, held by a `ShardWorker`. A shard is a
/// `Guard`. It has no lease of its own, but shares the worker's lease. You
/// give a shard up by calling `release`, or by leaving its `with` block.
/// The shard can then go to any worker, even to the worker that has just
/// given it up.
#[pyclass(frozen, extends = Guard, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Shard {
    /// The number of the shard, from 0.
    #[pyo3(get)]
    number: u32,
}

#[pymethods]
impl Shard {
    /// Whether you should stop working on this shard. It turns True when
    /// another worker should get the shard, or when this worker no longer holds
    /// it. Finish what you have begun, and then release the shard.
    #[getter]
    fn is_revoked(slf: &Bound<'_, Self>) -> bool {
        // Programs work `while not shard.is_revoked`, so this must also be true after a loss or a
        // release.
        let guard = slf.as_super().get();
        !guard.lease().is_held()
            || guard.read_shard(leaselock::shards::Shard::is_revoked).unwrap_or(true)
    }

    /// Waits until `is_revoked` is true.
    fn revoked_async(slf: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        let guard = slf.as_super().get();
        // If the shard has been given up, only the end of its lease is left to wait for.
        let revoked = guard
            .read_shard(|shard| shard.revoked().boxed())
            .unwrap_or_else(|| future::pending().boxed());
        let revoked_or_ended = guard.lease().while_held(revoked)?;
        Call::map_output(revoked_or_ended, |py, _| Ok(py.None())).into_coroutine(slf.py())
    }
}

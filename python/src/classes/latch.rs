//! The classes `Latch` and `Barrier`.
//!
//! Neither has a lease. They keep only their name and size, and build the library's object for each
//! call, so they work in a forked child and can be pickled.

use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::classes::declarations::store_method;
use crate::convert::pickle::{self, Recipe};
use crate::convert::values::{self, Seconds};
use crate::state::shared_store::SharedStore;

/// Lets one job wait until several other jobs are done. These other jobs
/// are the latch's members. Each member calls `arrive` when it is done. The
/// latch opens when `needed` different members have arrived, and then stays
/// open. You create a latch with `Store.latch(name, needed)`.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Latch {
    store: Arc<SharedStore>,
    name: String,
    needed: u32,
}

impl Latch {
    pub(super) fn new(store: Arc<SharedStore>, name: String, needed: u32) -> Self {
        Self { store, name, needed }
    }

    fn build(&self, py: Python<'_>) -> PyResult<leaselock::latch::Latch> {
        Ok(self.store.get_or_reopen(py)?.latch(&self.name, self.needed))
    }
}

#[pymethods]
impl Latch {
    /// Reports that `member` has arrived, without waiting for the others, and
    /// returns the latch's state as `inspect` does. It is safe to repeat the
    /// call, because each member counts only once.
    fn arrive(&self, py: Python<'_>, member: String) -> PyResult<Call> {
        let latch = self.build(py)?;
        Ok(Call::new(async move { latch.arrive(member).await }, values::to_python))
    }

    /// Waits until the latch is open. Raises `Timeout` after `timeout` seconds.
    #[pyo3(signature = (timeout = None))]
    fn wait(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Call> {
        let latch = self.build(py)?;
        let timeout = timeout.map(Duration::from);
        Ok(Call::returning_none(async move { latch.wait_timeout(timeout).await }))
    }

    /// Reads the latch from the store. Returns a dict. `name` is the latch's
    /// name, and `open` says whether the latch is open. `arrived` is the number
    /// of members that have arrived, and `members` lists them. `needed` is the
    /// number that must arrive.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let latch = self.build(py)?;
        Ok(Call::new(async move { latch.inspect().await }, values::to_python))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let method = store_method(py, &self.store, "latch")?;
        pickle::recipe(method, (&self.name, self.needed), None)
    }
}

/// Keeps several jobs, its members, in step: none goes on until all have
/// finished the current round. `Store.barrier` makes it.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Barrier {
    store: Arc<SharedStore>,
    name: String,
    parties: u32,
}

impl Barrier {
    pub(super) fn new(store: Arc<SharedStore>, name: String, parties: u32) -> Self {
        Self { store, name, parties }
    }
}

#[pymethods]
impl Barrier {
    /// Returns the `Latch` that records which members have finished the round
    /// with the number `round`. Call its `inspect` to list them, and so find
    /// out who is still missing.
    fn round(&self, py: Python<'_>, round: u64) -> PyResult<Latch> {
        // We ask the library for the name, so that all languages meet at the same latch.
        let barrier = self.store.get_or_reopen(py)?.barrier(&self.name, self.parties);
        let name = barrier.round(round).name().to_owned();
        Ok(Latch::new(Arc::clone(&self.store), name, self.parties))
    }

    /// Reports that the job named `member` has finished the round with the
    /// number `round`, and waits until all other members have too. Raises
    /// `Timeout` after `timeout` seconds. It is safe to repeat the call, for
    /// example after a crash, because each member counts only once.
    #[pyo3(signature = (round, member, timeout = None))]
    fn wait(
        &self,
        py: Python<'_>,
        round: u64,
        member: String,
        timeout: Option<Seconds>,
    ) -> PyResult<Call> {
        let latch = self.round(py, round)?.build(py)?;
        let timeout = timeout.map(Duration::from);
        Ok(Call::returning_none(async move {
            latch.arrive(member).await?;
            latch.wait_timeout(timeout).await
        }))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let method = store_method(py, &self.store, "barrier")?;
        pickle::recipe(method, (&self.name, self.parties), None)
    }
}

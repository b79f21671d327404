//! Latches and barriers.

use std::sync::Arc;

use pyo3::prelude::*;

use crate::call::Call;
use crate::convert::{self, Seconds};
use crate::origin::SharedStore;
use crate::pickle::{self, Recipe};

/// Opens when `needed` different members have arrived, and stays open.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Latch {
    pub(crate) store: Arc<SharedStore>,
    pub(crate) name: String,
    pub(crate) needed: u32,
}

impl Latch {
    fn latch(&self, py: Python<'_>) -> PyResult<leaselock::Latch> {
        Ok(self.store.live(py)?.latch(&self.name, self.needed))
    }

    /// Arrives if there is a member, and waits.
    fn pass(
        &self,
        py: Python<'_>,
        member: Option<String>,
        limit: Option<Seconds>,
    ) -> PyResult<Call> {
        let latch = self.latch(py)?;
        let work = async move {
            if let Some(member) = member {
                latch.arrive(member).await?;
            }
            latch.wait_timeout(limit.map(|time| time.0)).await.map(drop)
        };
        Ok(Call::done(work))
    }
}

#[pymethods]
impl Latch {
    /// Notes the arrival of `member`, without waiting. It can be repeated.
    /// Returns the same as `inspect`.
    fn arrive(&self, py: Python<'_>, member: String) -> PyResult<Call> {
        let latch = self.latch(py)?;
        Ok(Call::new(async move { latch.arrive(member).await }, convert::value))
    }

    /// Waits until the latch is open. Raises `Timeout` after `timeout` seconds.
    #[pyo3(signature = (timeout = None))]
    fn wait(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Call> {
        self.pass(py, None, timeout)
    }

    /// Reads the latch. Returns a dict: name, arrived, needed, open, members.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let latch = self.latch(py)?;
        Ok(Call::new(async move { latch.inspect().await }, convert::value))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        pickle::recipe(pickle::method(py, &self.store, "latch")?, (&self.name, self.needed), None)
    }
}

/// Members wait for each other, round after round. Each round is a `Latch`.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Barrier(pub(crate) Latch);

#[pymethods]
impl Barrier {
    /// The latch of a round.
    fn round(&self, py: Python<'_>, round: u64) -> PyResult<Latch> {
        let Latch { store, name, needed } = &self.0;
        let name = store.live(py)?.barrier(name, *needed).round(round).name().to_owned();
        Ok(Latch { store: Arc::clone(store), name, needed: *needed })
    }

    /// Notes the arrival of `member` in a round, and waits for all others.
    /// Raises `Timeout` after `timeout` seconds. It can be repeated.
    #[pyo3(signature = (round, member, timeout = None))]
    fn wait(
        &self,
        py: Python<'_>,
        round: u64,
        member: String,
        timeout: Option<Seconds>,
    ) -> PyResult<Call> {
        self.round(py, round)?.pass(py, Some(member), timeout)
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let Latch { store, name, needed } = &self.0;
        pickle::recipe(pickle::method(py, store, "barrier")?, (name, needed), None)
    }
}

//! Observes a lease without keeping it alive.
//!
//! A Python guard or run must still report `is_held` and `loss` after the library's object is gone.
//!
//! The program *gives a lease up* by releasing, detaching or dropping it. We track that separately
//! from whether the lease has ended:
//!
//! | given up | lease | meaning |
//! | --- | --- | --- |
//! | no | held | the program holds the lock |
//! | no | lost | the program hasn't released the guard yet, and doing so raises `Lost` |
//! | no | released | *ended early*: a store shutdown told the work to stop |
//! | yes | any | the program is done with the lease, or this process is a forked child |
//!
//! The library treats an early end as an ordinary release. We report it as `Lost`, because the
//! program's `with` block may not have finished its work. While the lease *is working*, the lock
//! stays held after such an end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leaselock::{Holding, LeasePhase, LeaseWatch};
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::failure::{Failure, Result};
use crate::forks::ForkLocal;

/// Whether the interpreter is exiting and releasing all locks.
static IS_EXITING: AtomicBool = AtomicBool::new(false);

/// Stops treating leases that end early as lost. `on_lost` callbacks often exit the process with an
/// error, which would make a program fail although it finished normally.
#[pyfunction]
pub(crate) fn begin_exit() {
    IS_EXITING.store(true, Ordering::SeqCst);
}

/// Tells the library that the caller holds `leases` while it waits for `call`.
#[pyfunction]
pub(crate) fn hold_during(call: &Call, leases: Vec<LeaseHandle>) {
    let watches = leases.iter().filter_map(|lease| lease.watch.get().ok());
    call.hold_during(watches.filter(|watch| watch.is_held()).fold(Holding::new(), Holding::lease));
}

#[pyclass(frozen, from_py_object)]
#[derive(Clone)]
pub(crate) struct LeaseHandle {
    /// How error messages refer to the lease, such as "the lease of etl/nightly".
    #[pyo3(get)]
    pub(super) description: String,
    /// Fork-local because a child's copy would report "held" until the lease expired, even after
    /// the parent had released it.
    watch: Arc<ForkLocal<LeaseWatch>>,
    is_given_up: Arc<AtomicBool>,
    is_working: Arc<AtomicBool>,
}

impl LeaseHandle {
    pub(super) fn new(description: String, watch: LeaseWatch) -> Self {
        let watch = Arc::new(ForkLocal::new("the lease", watch));
        Self { description, watch, is_given_up: Arc::default(), is_working: Arc::default() }
    }

    /// Records that the program is about to end the lease itself, so that this isn't mistaken for
    /// an early end. Must be called before the library's object is released or dropped.
    pub(super) fn give_up(&self) {
        if !self.is_released() {
            self.is_given_up.store(true, Ordering::SeqCst);
        }
    }

    pub(super) fn watch(&self) -> Result<LeaseWatch> {
        self.watch.get().cloned().map_err(|_| self.not_held())
    }

    pub(super) fn has_ended_early(&self) -> bool {
        self.is_released() && !self.is_given_up()
    }

    /// Returns the lease's phase, or `None` in a forked child.
    fn phase(&self) -> Option<LeasePhase> {
        self.watch.get().ok().map(|watch| watch.status().phase)
    }
}

#[pymethods]
impl LeaseHandle {
    #[getter]
    fn is_inherited(&self) -> bool {
        self.watch.get().is_err()
    }

    #[getter]
    pub(super) fn is_held(&self) -> bool {
        self.watch.get().is_ok_and(LeaseWatch::is_held)
    }

    #[getter]
    fn is_at_risk(&self) -> bool {
        self.phase() == Some(LeasePhase::AtRisk)
    }

    /// Whether the lease ended without being lost, regardless of whether the program asked for
    /// that.
    #[getter]
    pub(super) fn is_released(&self) -> bool {
        self.phase() == Some(LeasePhase::Released)
    }

    #[getter]
    pub(super) fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::SeqCst) || self.is_inherited()
    }

    /// Whether the lease is held and the program hasn't started to release it.
    #[getter]
    pub(super) fn is_in_use(&self) -> bool {
        !self.is_given_up() && self.is_held()
    }

    /// Whether work may be running under the lease, in which case a shutdown doesn't release it.
    #[getter]
    fn is_working(&self) -> bool {
        self.is_working.load(Ordering::SeqCst)
    }

    #[setter]
    fn set_is_working(&self, is_working: bool) {
        let Ok(watch) = self.watch.get() else { return };
        match (self.is_working.swap(is_working, Ordering::SeqCst), is_working) {
            (false, true) => watch.begin_work(),
            (true, false) => watch.end_work(),
            _ => {}
        }
    }

    /// Returns why the lease ended, if it was lost or ended early rather than at the program's
    /// request.
    #[getter]
    fn loss(&self) -> Option<String> {
        if let LeasePhase::Lost(reason) = self.phase()? {
            return Some(reason.to_string());
        }
        let is_unwanted = self.has_ended_early() && !IS_EXITING.load(Ordering::SeqCst);
        is_unwanted.then(|| "the store was shut down".to_owned())
    }

    /// Returns the failure for using the lease after it has ended, or in a forked child.
    pub(super) fn not_held(&self) -> Failure {
        let Ok(watch) = self.watch.get() else { return Failure::forked(&self.description) };
        match watch.loss_error() {
            Some(error) => error.into(),
            // The phase can still be `Held` here, while the program's release is in flight.
            None => Failure::released(format!("{} has ended", self.description)),
        }
    }

    /// Waits for the lease to end. The outcome is its `loss`.
    fn ended(&self) -> Call {
        let lease = self.clone();
        Call::json(async move {
            lease.watch()?.ended().await;
            Ok(lease.loss())
        })
    }

    /// Waits until the lease is at risk (the outcome is true) or has ended (false).
    fn at_risk(&self) -> Call {
        let watch = self.watch();
        Call::new(async move {
            let watch = watch?;
            Ok(tokio::select! {
                biased;
                _ = watch.ended() => false,
                () = watch.at_risk() => watch.is_held(),
            })
        })
    }
}

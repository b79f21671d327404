//! Observes a lease, and makes the exceptions for one that is not held.
//!
//! A Python guard or run may outlive the library's object. It must still answer `is_held` and `loss`
//! afterwards, so it keeps a [`LeaseView`] beside that object. A view cannot change the lease, and
//! does not keep it alive.
//!
//! A lease has *ended early* if a shutdown of the store has released it without the program having
//! asked for that. To the library, that is an ordinary release. But the program's `with` block went
//! on without the lock, so we report it as `Lost`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leaselock::{Holding, LeasePhase, LeaseWatch};
use pyo3::prelude::*;

use crate::convert::errors;
use crate::interpreter::forks::ForkLocal;

/// What `on_lost` is told about a lease that has ended early.
const ENDED_EARLY: &str = "the store was shut down";

/// Whether the interpreter is releasing all locks because it exits.
static IS_EXITING: AtomicBool = AtomicBool::new(false);

/// From now on, a lease that ends early does not count as lost. A callback of `on_lost` often ends
/// the process with an error, and would do that to a program that has finished in good order.
pub(crate) fn begin_exit() {
    IS_EXITING.store(true, Ordering::SeqCst);
}

#[derive(Debug)]
pub(crate) struct LeaseView {
    /// What error messages call the lease, such as "the lease of etl/nightly".
    description: String,
    /// A forked child must not read this. Its copy would say "held" until the lease expires, even
    /// after the parent has released it.
    watch: ForkLocal<LeaseWatch>,
    /// Whether the program has asked for the release.
    is_given_up: Arc<AtomicBool>,
}

impl LeaseView {
    pub(crate) fn new(description: String, watch: LeaseWatch) -> Arc<Self> {
        Arc::new(Self { description, watch: ForkLocal::new(watch), is_given_up: Arc::default() })
    }

    /// Notes that the program is about to end the lease itself, so that this is not taken for an
    /// early end. Call it before the library's object is released or dropped.
    pub(crate) fn give_up(&self) {
        if !self.is_released() {
            self.is_given_up.store(true, Ordering::SeqCst);
        }
    }

    /// Whether the program has ended the lease itself.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::SeqCst)
    }

    pub(crate) fn description(&self) -> &str {
        &self.description
    }

    /// Returns `None` in a forked child.
    pub(crate) fn phase(&self) -> Option<LeasePhase> {
        self.watch.get().map(|watch| watch.status().phase)
    }

    /// Whether this process is a forked child of the one that has the lease.
    pub(crate) fn belongs_to_parent(&self) -> bool {
        self.watch.get().is_none()
    }

    pub(crate) fn is_held(&self) -> bool {
        self.watch.get().is_some_and(LeaseWatch::is_held)
    }

    /// Adds the locks of this lease to those that a waiter holds. A forked child holds none of them.
    pub(crate) fn add_to(&self, holding: Holding) -> Holding {
        match self.watch.get() {
            Some(watch) => holding.lease(watch),
            None => holding,
        }
    }

    /// Whether the lease has ended without being lost, at the program's request or not.
    pub(crate) fn is_released(&self) -> bool {
        self.phase() == Some(LeasePhase::Released)
    }

    /// Why the lease has ended without the program's request: it was lost, or has ended early.
    pub(crate) fn unwanted_end(&self) -> Option<String> {
        unwanted_end(self.phase()?, &self.is_given_up)
    }

    /// # Errors
    /// [`not_held_error`](Self::not_held_error) unless the lease is held.
    pub(crate) fn check(&self) -> PyResult<()> {
        if self.is_held() { Ok(()) } else { Err(self.not_held_error()) }
    }

    /// The exception for an attempt to use the lease after its end, or in a forked child.
    pub(crate) fn not_held_error(&self) -> PyErr {
        match self.phase() {
            Some(LeasePhase::Lost(reason)) => errors::lost(&reason),
            // The phase can still be `Held` here, while the program's release is in flight.
            Some(_) => errors::named("Lost", &format!("{} has ended", self.description)),
            None => errors::forked(&self.description),
        }
    }

    /// The exception for a program that finishes its work after the lease has ended early. Others
    /// may have held the lock during that work.
    pub(crate) fn ended_early_error(&self) -> PyErr {
        let message = format!(
            "{} has ended while it was in use, by a shutdown of the store: finish the work first",
            self.description
        );
        errors::named("Lost", &message)
    }

    /// Completes when the lease ends: with the reason if it was lost or has ended early, and `None`
    /// if the program has released it.
    ///
    /// # Errors
    /// `Forked` in a forked child.
    pub(crate) fn ended(&self) -> PyResult<impl Future<Output = Option<String>> + Send + use<>> {
        let ended = self.watch()?.ended();
        let is_given_up = Arc::clone(&self.is_given_up);
        Ok(async move { unwanted_end(ended.await, &is_given_up) })
    }

    /// Completes with `true` when the lease is at risk, or with `false` when it has ended.
    ///
    /// # Errors
    /// `Forked` in a forked child.
    pub(crate) fn at_risk(&self) -> PyResult<impl Future<Output = bool> + Send + use<>> {
        let watch = self.watch()?.clone();
        Ok(async move {
            tokio::select! {
                biased;
                _ = watch.ended() => false,
                () = watch.at_risk() => watch.is_held(),
            }
        })
    }

    /// Completes with the output of `work`, or with `None` as soon as the lease ends.
    ///
    /// # Errors
    /// `Forked` in a forked child.
    pub(crate) fn while_held<W: Future + Send + 'static>(
        &self,
        work: W,
    ) -> PyResult<impl Future<Output = Option<W::Output>> + Send + use<W>> {
        let ended = self.ended()?;
        Ok(async move {
            tokio::select! {
                // If both are ready, the end wins. The output would describe a lease that is gone.
                biased;
                _ = ended => None,
                output = work => Some(output),
            }
        })
    }

    fn watch(&self) -> PyResult<&LeaseWatch> {
        self.watch.get().ok_or_else(|| self.not_held_error())
    }
}

fn unwanted_end(phase: LeasePhase, is_given_up: &AtomicBool) -> Option<String> {
    let is_wanted = is_given_up.load(Ordering::SeqCst) || IS_EXITING.load(Ordering::SeqCst);
    match phase {
        LeasePhase::Released if !is_wanted => Some(ENDED_EARLY.to_owned()),
        LeasePhase::Lost(reason) => Some(reason.to_string()),
        _ => None,
    }
}

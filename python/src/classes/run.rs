//! The class `Run`: one attempt at work that runs once.
//!
//! A run holds the lease of its key, and ends in one of three ways. `finish` records a success,
//! after which the work never runs again. `fail` and `abandon` only release the lease, and so does
//! dropping the run. Work that has returned has had its effects, such as a payment. So once
//! `finish` is called, neither a result that cannot be stored nor a cancellation may keep the
//! success out of the record.
//!
//! A cancellation can also come between the store's grant and the work. That must not count as an
//! attempt, or a key with `max_attempts=1` would be given up although its work never ran. So a run
//! is released as unused until `_has_begun` is set.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::OptionFuture;
use leaselock::inspect::PastHolder;
use leaselock::{ErrorKind, once};
use pyo3::exceptions::{PyException, PyRuntimeWarning};
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::classes::fence::{Destination, Fence};
use crate::classes::leased::{Leased, WorkOutcome};
use crate::classes::objects::Objects;
use crate::classes::period::Period;
use crate::convert::marks::{self, Mark};
use crate::convert::options::Options;
use crate::convert::{errors, once_result, values};
use crate::interpreter::caller::Place;
use crate::interpreter::forks::ForkLocalSlot;
use crate::state::held_locks;
use crate::state::lease_view::LeaseView;
use crate::state::recordings;
use crate::state::shared_store::SharedStore;

/// The `Run` that the work of `Store.once_per` gets. Declare your `guard`
/// with this type, so that type checkers know that it has a period.
#[pyclass(frozen, extends = Run, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct ScheduledRun {
    /// The `Period` for which the work runs.
    #[pyo3(get)]
    period: Period,
}

/// One attempt at a piece of work that should run only once. You get a
/// `Run` from `Once.start`. Do the work, and then call `finish` or `fail`.
/// If you discard the `Run` instead, the next caller runs the work again.
#[pyclass(frozen, subclass, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Run {
    /// The key of the work, which is the same in every attempt. Pass it as the
    /// idempotency key to a service that recognises repeated requests, such as
    /// a payment provider.
    #[pyo3(get)]
    key: String,
    /// The fencing token of the run: a number that is larger for each new
    /// attempt at this key. Use it as you would use `Guard.token`.
    #[pyo3(get)]
    token: u64,
    /// The number of this attempt: 1, plus the attempts that have gone wrong
    /// since the key's last success or `Once.forget`.
    #[pyo3(get)]
    attempt: u32,
    previous: Option<PastHolder>,
    /// The `Period` for which the work runs, if it comes from `Store.once_per`.
    /// Otherwise None.
    #[pyo3(get)]
    period: Option<Period>,
    /// How many periods in a row have had no success just before this one.
    /// It is 0 without a schedule.
    #[pyo3(get)]
    missed_periods: u32,
    options: Options,
    store: Arc<SharedStore>,
    lease: Arc<LeaseView>,
    /// Empty once the program has ended the run, and in a forked child.
    run: ForkLocalSlot<once::Run>,
    /// Whether the work has been called, or the program has got this run from `start`.
    has_begun: AtomicBool,
    /// With `keep_output`, the message of the exception that has ended the work.
    output: OnceLock<String>,
}

/// A run on its way to Python, which a cancellation may drop at any point.
pub(super) struct UndeliveredRun(Option<once::Run>);

impl UndeliveredRun {
    pub(super) fn new(run: once::Run) -> Self {
        Self(Some(run))
    }

    fn deliver(mut self) -> once::Run {
        self.0.take().expect("only this method takes the run")
    }
}

impl Drop for UndeliveredRun {
    fn drop(&mut self) {
        if let Some(run) = self.0.take() {
            // The call starts the release. Its future would only report the outcome.
            drop(run.release_unused());
        }
    }
}

impl Run {
    pub(super) fn new(
        py: Python<'_>,
        key: String,
        options: Options,
        store: Arc<SharedStore>,
        run: UndeliveredRun,
    ) -> PyResult<Py<Self>> {
        let run = run.deliver();
        let lease = LeaseView::new(format!("the run of {key}"), run.guard().watch());
        let this = Self {
            key,
            token: run.guard().token().get(),
            attempt: run.attempt(),
            previous: run.guard().previous(),
            period: run.guard().period().cloned().map(Period::from),
            missed_periods: run.guard().missed_periods(),
            options,
            store,
            lease: Arc::clone(&lease),
            run: ForkLocalSlot::new(run),
            has_begun: AtomicBool::new(false),
            output: OnceLock::new(),
        };

        let period = this.period.clone();
        let plain = Leased::with_subclass(lease, this);
        match period {
            None => Py::new(py, plain),
            Some(period) => {
                let scheduled = Bound::new(py, plain.add_subclass(ScheduledRun { period }))?;
                Ok(scheduled.into_super().unbind())
            }
        }
    }

    /// Moves the run out in order to end it. Only the first caller gets it.
    fn take_run(&self) -> Option<once::Run> {
        self.lease.give_up();
        self.run.take()
    }

    /// A call that releases the lease, so that the work can run again. With a `failure`, the
    /// history shows the run as failed for that reason. It does nothing if the run has ended.
    fn end_without_result(&self, failure: Option<String>, work: WorkOutcome) -> Call {
        if !self._has_begun() {
            let release = self.take_run().map(once::Run::release_unused);
            // Only an exception ends such a run, and our error would replace it.
            return Call::map_output(OptionFuture::from(release), |py, _| Ok(py.None()));
        }

        let run = self.take_run();
        let output = self
            .output
            .get()
            .and_then(|text| Some((self.store.get()?.output(&self.key), text.clone())));
        Call::returning_none(async move {
            let Some(run) = run else { return Ok(()) };
            let ended = match (failure, output) {
                (Some(reason), _) => run.fail(reason).await,
                (None, Some((output, text))) => output.abandon_and_keep(run, &text).await,
                (None, None) => run.abandon().await,
            };
            match (work, ended) {
                // After a loss the work can run again too, which is all that the caller wants.
                (WorkOutcome::Returned, Err(error)) if error.loss_reason().is_none() => Err(error),
                // If the work has raised, our error would replace its exception.
                _ => Ok(()),
            }
        })
    }
}

#[pymethods]
impl Run {
    /// The same as `key`, so that code that expects a `Guard` also works with a
    /// run.
    #[getter]
    fn name(&self) -> &str {
        &self.key
    }

    /// How the run before this one has ended, as `Guard.previous` tells it.
    /// None for the first run.
    #[getter]
    fn previous(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        values::to_python(py, &self.previous)
    }

    /// Returns a `Fence`, through which you write objects so that an earlier
    /// attempt cannot overwrite them. It has the parameters of `Guard.fence`.
    #[pyo3(signature = (objects = None, *, headers = None, metadata = None))]
    fn fence(
        &self,
        py: Python<'_>,
        objects: Option<PyRef<'_, Objects>>,
        headers: Option<BTreeMap<String, String>>,
        metadata: Option<BTreeMap<String, String>>,
    ) -> PyResult<Fence> {
        self.lease.check()?;
        let Destination { objects, attributes } =
            Destination::parse(py, &self.store, objects.as_deref(), headers, metadata)?;

        let fence = self.run.read(|run| run.guard().fence(&objects));
        let fence = fence.ok_or_else(|| self.lease.not_held_error())?;
        Ok(Fence::new(fence.attributes(attributes)))
    }

    /// Records that the work is done, and stores `result` for later callers.
    ///
    /// Raises:
    /// - `ResultMissing`: the success was recorded, but `result` could not be
    ///   stored with it. A `ScheduledRun` does not raise this.
    /// - `Lost`: this run lost its lease, and another run has taken its place.
    /// - `Unconfirmed`: the store has not confirmed the success within
    ///   `record_timeout`. Call `Once.start` again to record it.
    ///
    /// Each of these exceptions has the value that you passed in its attribute
    /// `result`.
    fn finish(&self, result: &Bound<'_, PyAny>) -> PyResult<Call> {
        let py = result.py();

        // We do not return an error of the encoding yet, not even Ctrl-C. The work is done, so we
        // record the success all the same, with the reason why its result is missing.
        let encoded = once_result::encode(result, &self.options);
        let run = self.take_run().ok_or_else(|| self.lease.not_held_error())?;
        let (storable, encoding_error) = match encoded {
            Ok(value) => (Ok(value), None),
            Err(error) => {
                (Err(format!("{error} (encode= and decode= store other types)")), Some(error))
            }
        };

        let recording =
            async move { run.record(storable.as_deref().map_err(String::clone)).await.outcome }
                .boxed()
                .shared();
        // The exit does not wait for a store of `leaselock.testing`.
        let listed =
            (!self.store.is_fake()).then(|| recordings::insert(&self.key, recording.clone()));
        // The first poll begins the write, and after that nothing stops it. So we poll now.
        // Otherwise a task that is cancelled before it awaits the call would drop the run
        // unrecorded, and the next caller would do the work again.
        let _ = py.detach(|| recording.clone().now_or_never());

        // A scheduled job succeeds without its result.
        let mut may_lack_result = self.period.is_some();
        if may_lack_result && let Some(error) = &encoding_error {
            may_lack_result = once_result::is_about_result(py, error, &self.options)?;
        }

        let key = self.key.clone();
        let options = self.options.clone();
        let result = result.clone().unbind();
        Ok(Call::map_output(recording, move |py, outcome| {
            if let Some(number) = listed {
                recordings::remove(number);
            }
            match outcome {
                Ok(()) => Ok(py.None()),
                Err(error) if may_lack_result && error.kind() == ErrorKind::ResultMissing => {
                    if let Some(cause) = &encoding_error {
                        once_result::warn_of_mistake(&key, result.bind(py), cause, &options)?;
                    }
                    Ok(py.None())
                }
                Err(error) => Err(finish_exception(py, error, result, encoding_error)?),
            }
        }))
    }

    /// Ends the run as failed, so that the work can run again at once. The
    /// key's history shows `reason`. If the run has already ended, this does
    /// nothing.
    fn fail(&self, reason: String) -> Call {
        self.end_without_result(Some(reason), WorkOutcome::Returned)
    }

    /// Ends the run without recording a success or a failure. The work can run
    /// again at once. If the run has already ended, this does nothing.
    fn abandon(&self) -> Call {
        self.end_without_result(None, WorkOutcome::Returned)
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Run {:?} token {}>", self.key, self.token)
    }

    /// Whether the end of this run counts as the end of an attempt.
    #[getter]
    fn _has_begun(&self) -> bool {
        self.has_begun.load(Ordering::SeqCst)
    }

    // This is an attribute because Python can raise a cancellation after any call, but not after an
    // assignment.
    #[setter(_has_begun)]
    fn set_has_begun(&self, has_begun: bool) {
        self.has_begun.store(has_begun, Ordering::SeqCst);
    }

    /// Notes that a `with` block of the program holds the key.
    fn _enter_block(&self, py: Python<'_>) -> PyResult<()> {
        // The blocks of the package itself are in `ENCLOSING_RUNS`.
        if !self._has_begun() {
            return Ok(());
        }
        // After a cancellation the block does not begin, so nothing else would end the run.
        let place = Place::current(py).inspect_err(|_| drop(self.take_run()))?;
        held_locks::register_run(place, &self.key, &self.store, &self.lease);
        Ok(())
    }

    /// Notes for the history that the work has ended with `exception`, which may be `None`.
    fn _note_exception(&self, exception: &Bound<'_, PyAny>) {
        if let Some(mark) = Mark::of_exception(exception) {
            self.run.read(|run| mark.apply_to(run.guard()));
        }
        if self.options.keeps_output
            && let Some(message) = marks::message_of(exception)
        {
            self.output.get_or_init(|| message);
        }
    }

    /// Ends the run at the end of a `with` block, unless the block has already ended it.
    fn _exit_block(&self, py: Python<'_>, raised: bool) -> PyResult<Call> {
        if raised {
            return Ok(self.end_without_result(None, WorkOutcome::Raised));
        }

        // The run ends first, because the program may turn the warning into an exception.
        let is_unfinished = self.run.read(|_| ()).is_some();
        let call = self.end_without_result(None, WorkOutcome::Returned);
        if is_unfinished {
            let message = format!(
                "the block has not recorded a success of {:?}, so the work will run again: call \
                 finish(result) in it, or abandon() if that is what you want",
                self.key
            );
            let category = py.get_type::<PyRuntimeWarning>();
            PyErr::warn(py, &category, &CString::new(message).unwrap_or_default(), 1)?;
        }
        Ok(call)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.lease.give_up();
        if !self._has_begun() {
            drop(self.run.take().map(UndeliveredRun::new));
        }
    }
}

/// The exception to raise if recording `result` has ended with `error`.
fn finish_exception(
    py: Python<'_>,
    error: leaselock::Error,
    result: Py<PyAny>,
    encoding_error: Option<PyErr>,
) -> PyResult<PyErr> {
    let is_result_missing = error.kind() == ErrorKind::ResultMissing;

    // The exception carries the result, which may be the only copy of something like a receipt.
    let exception = errors::from_library(error);
    exception.value(py).setattr("result", result)?;
    exception.value(py).setattr("has_result", true)?;

    if let Some(encoding_error) = encoding_error {
        // `KeyboardInterrupt` and `SystemExit` only had to wait until the success was recorded.
        // Wrapped in one of our exceptions, they would no longer stop the program.
        if !encoding_error.is_instance_of::<PyException>(py) {
            return Ok(encoding_error);
        }
        // Other errors, such as `Lost`, have nothing to do with the encoding.
        if is_result_missing {
            exception.set_cause(py, Some(encoding_error));
        }
    }
    Ok(exception)
}

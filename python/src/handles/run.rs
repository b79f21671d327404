//! The handle for one attempt at `once` work.
//!
//! A run holds its key's lease. `finish` records a success, after which the work never runs again.
//! `end` only releases the lease, as does dropping the handle.
//!
//! A cancellation can arrive after the store grants the lease but before the work starts. That must
//! not count as an attempt, or a key with `max_attempts=1` would be given up although its work
//! never ran. Until `has_begun` is set, a run is therefore released as unused.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use futures::future::{BoxFuture, FutureExt, Shared};
use leaselock::Store;
use leaselock::once::Run;
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::calls::call::{Call, Output};
use crate::calls::queue::lock;
use crate::failure::{Failure, Outcome};
use crate::forks::ForkLocal;
use crate::handles::any_guard;
use crate::handles::fence::{Destination, FenceHandle};
use crate::handles::lease::LeaseHandle;
use crate::values::to_json;

#[pyclass(frozen)]
pub(crate) struct RunHandle {
    state: ForkLocal<Arc<State>>,
    #[pyo3(get)]
    lease: LeaseHandle,
    #[pyo3(get)]
    name: String,
    /// The idempotency key, which differs from `name` for a scheduled job.
    #[pyo3(get)]
    key: String,
    #[pyo3(get)]
    token: u64,
    #[pyo3(get)]
    attempt: u32,
    /// The period's start and end, in RFC 3339 format.
    #[pyo3(get)]
    period: Option<(String, String)>,
    #[pyo3(get)]
    missed_periods: u32,
    #[pyo3(get)]
    cursor: Option<String>,
    /// The previous holder, as JSON.
    #[pyo3(get)]
    previous: String,
}

struct State {
    /// `None` once the run has ended.
    run: Mutex<Option<Run>>,
    has_begun: AtomicBool,
    /// The future that records the success, set by `finish`. Shared because the exit handler may
    /// have to wait for it after the original caller has gone.
    recording: OnceLock<Shared<BoxFuture<'static, leaselock::Result<()>>>>,
    lease: LeaseHandle,
    store: Store,
}

impl RunHandle {
    /// Builds the output of a claim. Undoing it ends the run, if it hasn't ended already.
    pub(super) fn output(store: Store, run: Run) -> Output {
        let guard = run.guard();
        let (name, key) = (guard.name().to_owned(), guard.key().to_owned());
        let lease = LeaseHandle::new(format!("the run of {name}"), guard.watch());
        let (token, attempt) = (guard.token().get(), run.attempt());
        let previous = to_json(guard.previous());
        let period = guard.period().map(|period| (period.start_text(), period.end_text()));
        let missed_periods = guard.missed_periods();
        let cursor = guard.cursor().map(str::to_owned);

        let shared = Arc::new(State {
            run: Mutex::new(Some(run)),
            has_begun: false.into(),
            recording: OnceLock::new(),
            lease: lease.clone(),
            store,
        });
        let state = ForkLocal::new("the run", Arc::clone(&shared));
        let handle = Self {
            state,
            lease,
            name,
            key,
            token,
            attempt,
            period,
            missed_periods,
            cursor,
            previous,
        };
        Output::new(handle).undone_by(move || shared.discard())
    }

    /// Applies `read` to the run. Returns `None` if the run has ended or belongs to the parent
    /// process.
    fn read<T>(&self, read: impl FnOnce(&Run) -> T) -> Option<T> {
        lock(&self.state.get().ok()?.run).as_ref().map(read)
    }
}

#[pymethods]
impl RunHandle {
    #[getter]
    fn has_begun(&self) -> bool {
        self.state.get().is_ok_and(|state| state.has_begun.load(Ordering::SeqCst))
    }

    // A setter rather than a method, because Python can raise a cancellation after any call, but
    // not after an assignment.
    #[setter]
    fn set_has_begun(&self, has_begun: bool) {
        if let Ok(state) = self.state.get() {
            state.has_begun.store(has_begun, Ordering::SeqCst);
        }
    }

    fn fence(&self, destination: Destination<'_>) -> Outcome<FenceHandle> {
        let fence_for = |objects: &_| self.read(|run| run.guard().fence(objects));
        destination.fence(|objects| fence_for(objects).ok_or_else(|| self.lease.not_held()))
    }

    fn set_cursor(&self, text: &str) -> Option<Failure> {
        match self.read(|run| run.guard().set_cursor(text)) {
            Some(set) => set.err().map(Failure::from),
            None => Some(self.lease.not_held()),
        }
    }

    /// Returns the read that must succeed before the work starts a key or item, if one is needed.
    fn check_before_step(&self) -> Option<Call> {
        let read = self.read(Run::check_before_step)??;
        Some(Call::none(async move { Ok(read.await?) }))
    }

    fn check_time(&self) -> Option<Failure> {
        self.read(|run| run.guard().check_time())?.err().map(Failure::from)
    }

    fn check_without_read(&self) -> Option<Failure> {
        self.read(Run::check_without_read)?.err().map(Failure::from)
    }

    fn mark(&self, has_failed: bool, reason: &Bound<'_, PyString>) {
        let reason = reason.to_string_lossy();
        self.read(|run| any_guard::mark(run.guard(), has_failed, &reason));
    }

    /// Starts recording the success, which can't be cancelled afterwards. Returns false if the run
    /// had already ended.
    ///
    /// `text` is the JSON result if `has_result` is true, and otherwise says why there's no result.
    fn finish(&self, has_result: bool, text: &Bound<'_, PyString>) -> bool {
        let text = text.to_string_lossy().into_owned();
        let Ok(state) = self.state.get() else { return false };
        let Some(run) = state.take_run() else { return false };

        let record = async move {
            let result = if has_result { Ok(text.as_str()) } else { Err(text.clone()) };
            run.record(result).await.outcome
        };
        // Poll once to start the write. Otherwise, a caller cancelled at this point would drop the
        // run unrecorded, and the next caller would repeat the work.
        state.recording.get_or_init(|| record.boxed().shared()).clone().now_or_never();
        true
    }

    /// Waits for the outcome of `finish`.
    fn recorded(&self) -> Call {
        let recording = self.state.get().ok().and_then(|state| state.recording.get().cloned());
        let recording = recording.ok_or_else(|| self.lease.not_held());
        Call::none(async move { Ok(recording?.await?) })
    }

    /// Releases the lease so that the work can run again. Does nothing if the run has already
    /// ended. The release starts on the first poll, and can't be cancelled afterwards.
    ///
    /// If `failure` is given, the history shows the run as failed for that reason. Otherwise the
    /// store keeps `output`. With `quietly`, the call's outcome is never a failure.
    fn end(&self, failure: Option<String>, output: Option<String>, quietly: bool) -> Call {
        let state = self.state.get().cloned();
        let name = self.name.clone();
        Call::none(async move {
            let Ok(state) = state else { return Ok(()) };
            let Some(run) = state.take_run() else { return Ok(()) };
            let ended = match (failure, output) {
                _ if !state.has_begun.load(Ordering::SeqCst) => run.release_unused().await,
                (Some(reason), _) => run.fail(reason).await,
                (None, Some(text)) => state.store.output(&name).abandon_and_keep(run, &text).await,
                (None, None) => run.abandon().await,
            };
            match ended {
                // Ignore a lost lease. The work can run again anyway, which is all the caller
                // wants.
                Err(error) if !quietly && error.loss_reason().is_none() => Err(error.into()),
                _ => Ok(()),
            }
        })
    }
}

impl State {
    /// Takes the run so that it can be ended. Only the first caller gets it.
    fn take_run(&self) -> Option<Run> {
        self.lease.give_up();
        lock(&self.run).take()
    }

    fn discard(&self) {
        if let Some(run) = self.take_run()
            && !self.has_begun.load(Ordering::SeqCst)
        {
            // Calling `release_unused` starts the release. Its future only reports the outcome.
            drop(run.release_unused());
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.discard();
    }
}

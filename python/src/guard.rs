//! Held locks.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use futures::future::{self, FutureExt};
use leaselock::{LeasePhase, PastHolder, Payload, ReleaseOutcome, Shard};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{
    PyAttributeError, PyResourceWarning, PyRuntimeError, PyTypeError, PyValueError,
};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::RwLock;

use crate::call::Call;
use crate::convert::{self, Json};
use crate::fence::{self, Fence, Objects};
use crate::forks::{ForkLocal, ForkLocalSlot};
use crate::held::Held;
use crate::kept::{self, Owner};
use crate::lease::{self, Lease, Leased};
use crate::origin::SharedStore;
use crate::request::Request;
use crate::{errors, gil};

/// A lock that was acquired. It is held as long as `is_held` is true.
#[pyclass(frozen, extends = Leased, subclass, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Guard {
    /// The name of the lock. Several names are separated by commas.
    #[pyo3(get)]
    name: String,
    store: Arc<SharedStore>,
    /// Whether another process can resume the lease.
    is_detachable: bool,
    /// The fencing token of each lock, by name.
    #[pyo3(get)]
    tokens: BTreeMap<String, u64>,
    /// The identity of this acquisition, a UUID. None for several locks.
    #[pyo3(get)]
    id: Option<String>,
    previous: Option<PastHolder>,
    pub(crate) lease: Arc<Lease>,
    held: ForkLocalSlot<Arc<Held>>,
    /// Whether the store has confirmed the release. Renewals read it, so a release waits for them.
    is_released: Arc<RwLock<bool>>,
    /// Whether a program has received the guard. A cancelled call drops it before.
    is_delivered: AtomicBool,
    /// Whether a writer has become a reader.
    is_downgraded: AtomicBool,
}

/// What a guard can ask of the store while it is held.
enum GuardRequest {
    Renew,
    SetPayload(Payload),
    Confirm,
    Downgrade,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if *self.is_delivered.get_mut() && self.lease.is_held() && self.needs_release() {
            gil::attach(|py| warn_of_drop(py, &self.name));
        }
    }
}

/// Warns that a held lock lost its last reference. Python ignores a `ResourceWarning` by default, but shows the
/// log line.
fn warn_of_drop(py: Python<'_>, name: &str) {
    let message = format!(
        "{name:?} is released, because the program has dropped it while it was held: keep the lock or the guard, \
         or use a with block"
    );
    tracing::warn!(target: "leaselock", "{message}");
    // An object can be dropped while an exception is on its way.
    let raised = PyErr::take(py);
    let text = CString::new(message).unwrap_or_default();
    let category = py.get_type::<PyResourceWarning>();
    if let Err(error) = PyErr::warn(py, &category, &text, 1) {
        error.write_unraisable(py, None);
    }
    if let Some(raised) = raised {
        raised.restore(py);
    }
}

impl Guard {
    pub(crate) fn new(py: Python<'_>, request: &Request, held: Held) -> PyResult<Py<Self>> {
        let (name, store) = (request.name.clone(), Arc::clone(&request.store));
        // Only plain locks have this option.
        Py::new(py, Self::of(name, store, request.options.auto_renew == Some(false), held))
    }

    pub(crate) fn of(
        name: String,
        store: Arc<SharedStore>,
        is_detachable: bool,
        held: Held,
    ) -> PyClassInitializer<Self> {
        let lease = Lease::new(format!("the lease of {name}"), held.watch());
        Arc::clone(&lease).base_of(Self {
            tokens: held.tokens(),
            previous: held.previous(),
            id: held.one_or_all().ok().map(|guard| guard.id().to_string()),
            lease,
            name,
            store,
            is_detachable,
            held: ForkLocalSlot::new(Arc::new(held)),
            is_released: Arc::default(),
            is_delivered: AtomicBool::new(false),
            is_downgraded: AtomicBool::new(false),
        })
    }

    /// Notes that `owner` has received the guard.
    pub(crate) fn deliver(&self, owner: Owner) {
        self._deliver();
        let names = self.tokens.keys().cloned().collect();
        kept::note(owner, names, Arc::downgrade(&self.store), Arc::downgrade(&self.lease));
    }

    /// Whether nobody has released the guard, though its lease is held or was lost.
    pub(crate) fn needs_release(&self) -> bool {
        self.held.lock().get().is_some()
            && !matches!(self.lease.phase(), Some(LeasePhase::Released) | None)
    }

    /// # Errors
    /// The lock is not held, or belongs to another process.
    fn held(&self) -> PyResult<Arc<Held>> {
        self.lease.check()?;
        self.held.lock().get().cloned().ok_or_else(|| self.lease.over())
    }

    /// # Errors
    /// Those of [`held`](Self::held). This is the guard of several locks.
    fn held_one(&self, method: &str) -> PyResult<Arc<Held>> {
        let held = self.held()?;
        if held.one_or_all().is_ok() {
            return Ok(held);
        }
        let message = format!("{method}() needs the guard of one lock, not of several");
        Err(PyTypeError::new_err(message))
    }

    /// Reads the shard, if this guard has one that was not released.
    pub(crate) fn read_shard<T>(&self, read: impl FnOnce(&Shard) -> T) -> Option<T> {
        match &**self.held.lock().get()? {
            Held::Shard(shard) => Some(read(shard)),
            _ => None,
        }
    }

    /// Takes the library's guard out, to convert it. During a renewal it stays.
    fn take(&self) -> PyResult<Held> {
        let mut slot = self.held.lock();
        Arc::try_unwrap(slot.take().ok_or_else(|| self.lease.over())?).map_err(|shared| {
            *slot = ForkLocal::new(shared);
            let message = format!("{} is being renewed: try again", self.name);
            PyRuntimeError::new_err(message)
        })
    }

    /// Releases the lock. A second release returns the outcome of the first.
    fn release_once(
        &self,
    ) -> PyResult<impl Future<Output = leaselock::Result<ReleaseOutcome>> + use<>> {
        let phase = self.lease.phase().ok_or_else(|| self.lease.over())?;
        // After a shutdown the guard stays, because the program has not given it up.
        let held = if phase == LeasePhase::Released { None } else { self.held.lock().take() };
        let is_released = Arc::clone(&self.is_released);
        Ok(async move {
            let mut is_released = is_released.write().await;
            let Some(mut shared) = held else {
                return Ok(match phase {
                    LeasePhase::Lost(reason) => ReleaseOutcome::AlreadyLost(reason),
                    _ if *is_released => ReleaseOutcome::Released,
                    _ => ReleaseOutcome::Unconfirmed,
                });
            };
            let held = loop {
                match Arc::try_unwrap(shared) {
                    Ok(held) => break held,
                    // Another thread reads it.
                    Err(still) => shared = still,
                }
                tokio::task::yield_now().await;
            };
            let release = held.release().await;
            *is_released = matches!(release, Ok(ReleaseOutcome::Released));
            release
        })
    }

    /// Sends a request. The answer is `None` if the guard was released first.
    fn answer(
        &self,
        held: &Arc<Held>,
        request: GuardRequest,
    ) -> impl Future<Output = Option<leaselock::Result<()>>> + use<> {
        // A call that nothing awaits must not prevent the release.
        let held = Arc::downgrade(held);
        let is_released = Arc::clone(&self.is_released);
        async move {
            let _renewing = is_released.read().await;
            let held = held.upgrade()?;
            if let (Held::Write(writer), GuardRequest::Downgrade) = (&*held, &request) {
                return Some(writer.downgrade_in_place().await);
            }
            Some(match (held.one_or_all(), request) {
                (Ok(guard), GuardRequest::Renew) => guard.renew().await,
                (Ok(guard), GuardRequest::SetPayload(payload)) => guard.set_payload(payload).await,
                (Ok(guard), GuardRequest::Confirm) => guard.confirm().await,
                (_, GuardRequest::Downgrade) => unreachable!("only writers are downgraded"),
                // Several locks have no other request.
                (Err(guard), _) => guard.confirm().await,
            })
        }
    }

    fn send(&self, held: &Arc<Held>, request: GuardRequest) -> Call {
        let lease = Arc::clone(&self.lease);
        Call::raw(self.answer(held, request), move |py, answer| match answer {
            Some(answer) => answer.map(|()| py.None()).map_err(errors::raise),
            None => Err(lease.over()),
        })
    }

    /// Whether a shutdown or the end of its session has released the lock, and not the program.
    fn has_ended_early(&self) -> bool {
        self.lease.is_released() && !self._is_given_up()
    }
}

#[pymethods]
impl Guard {
    /// The fencing token. It is larger than the token of each earlier
    /// acquisition. Several locks have several `tokens`.
    #[getter]
    fn token(&self) -> PyResult<u64> {
        let token = self.tokens.values().next().copied().filter(|_| self.id.is_some());
        let message = "the guard of several locks has no token, but tokens";
        token.ok_or_else(|| PyAttributeError::new_err(message))
    }

    /// Whether half of the TTL has passed without a renewal. Do not start new
    /// work then.
    #[getter]
    fn is_at_risk(&self) -> bool {
        matches!(self.lease.phase(), Some(LeasePhase::AtRisk))
    }

    /// The seconds until the lease expires if nothing renews it. 0 if the lock
    /// is not held.
    #[getter]
    fn remaining(&self) -> f64 {
        self.held.lock().get().map_or(0.0, |held| held.remaining())
    }

    /// Raises `Lost` unless the lock is held. Call it in loops.
    fn check(&self) -> PyResult<()> {
        self.held().map(drop)
    }

    /// Reports progress: see `heartbeat_every`.
    fn heartbeat(&self) -> PyResult<()> {
        if let Ok(guard) = self.held_one("heartbeat")?.one_or_all() {
            guard.heartbeat();
        }
        Ok(())
    }

    /// Renews the lease now, with one write. Only locks with `auto_renew=False`
    /// need it.
    fn renew(&self) -> PyResult<Call> {
        Ok(self.send(&self.held_one("renew")?, GuardRequest::Renew))
    }

    /// Proves with one read that the lock is on record for this guard. So
    /// everything that was written before this call was written while the lock
    /// was held. Call it before you acknowledge a write. Raises `Lost` if the
    /// lock is not on record. After any other exception, that is unknown.
    fn confirm(&self) -> PyResult<Call> {
        Ok(self.send(&self.held()?, GuardRequest::Confirm))
    }

    /// The hold before this one: a dict like the entries of `history` in
    /// `Lock.inspect`. None for the first holder. If `ended` is "expired" or
    /// "broken", the last holder may have left work behind.
    #[getter]
    fn previous(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        convert::value(py, &self.previous)
    }

    /// Since when another process has waited for the lock, by its wall clock: a
    /// `datetime` in UTC. None if none is known to wait. The last renewal
    /// showed it, so this sends no request.
    #[getter]
    fn wanted_since(&self) -> Option<SystemTime> {
        self.held.lock().get()?.watch().status().wanted_since
    }

    /// Waits until another process waits for the lock, and returns
    /// `wanted_since`. Returns None if the lease has ended.
    fn wanted_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let wanted = self.held.lock().get().map(|held| held.wanted());
        let wanted = self.lease.unless_over(wanted.unwrap_or(future::pending().boxed()))?;
        Call::raw(wanted, |_, since| Ok(since)).coroutine(py)
    }

    /// Publishes a JSON value in the record of the lock. The same write renews
    /// the lease.
    fn set_payload(&self, payload: Json) -> PyResult<Call> {
        Ok(self.send(&self.held_one("set_payload")?, GuardRequest::SetPayload(payload.0)))
    }

    /// Releases the lock, with one write. Returns whether the store has
    /// confirmed it; otherwise the lease expires. Raises `Lost` if the lease
    /// was lost before, or if a shutdown or the end of its session has released
    /// it. A second release returns the same.
    pub(crate) fn release(&self) -> PyResult<Call> {
        if self.has_ended_early() {
            return Ok(self.lease.report_early_end());
        }
        Ok(Call::raw(self.release_once()?, |_, release| lease::released(release, false)))
    }

    /// Notes that the program has received the guard.
    fn _deliver(&self) {
        self.is_delivered.store(true, Ordering::Relaxed);
    }

    /// Whether the program has ended the guard itself. A shutdown or a session does not count.
    #[getter]
    fn _is_given_up(&self) -> bool {
        self.held.lock().get().is_none()
    }

    /// Releases the lock in the background.
    pub(crate) fn _abandon(&self) {
        drop(self.held.lock().take());
    }

    /// Waits until `is_at_risk` is true, and returns True. Returns False if the
    /// lease has ended.
    fn at_risk_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let work = lease::phase_after(self.lease.watch()?, &[LeasePhase::Held]);
        Call::raw(work, |_, phase| Ok(phase == LeasePhase::AtRisk)).coroutine(py)
    }

    /// Returns a `Fence`, which writes objects with the token of this guard.
    /// The store then refuses late writes of earlier holders. `objects` are
    /// those of another store: `other.objects()`. The guard of several locks
    /// needs the `name` of one of them. New objects get `headers`, such as
    /// `{"Content-Type": "application/json"}`, and `metadata`. Existing objects
    /// keep theirs.
    #[pyo3(signature = (objects = None, *, name = None, headers = None, metadata = None))]
    fn fence(
        &self,
        py: Python<'_>,
        objects: Option<PyRef<'_, Objects>>,
        name: Option<&str>,
        headers: Option<BTreeMap<String, String>>,
        metadata: Option<BTreeMap<String, String>>,
    ) -> PyResult<Fence> {
        let held = self.held()?;
        let attributes =
            fence::attributes(headers.unwrap_or_default(), metadata.unwrap_or_default())?;
        let store = objects.as_ref().map_or(&self.store, |objects| &objects.0);
        let objects = store.live(py)?.objects();
        let fence = match held.one_or_all() {
            Ok(guard) if name.is_none_or(|name| name == guard.name()) => {
                Some(guard.fence(&objects))
            }
            Ok(_) => None,
            Err(guard) => name.and_then(|name| guard.fence(name, &objects)),
        };
        let fence = fence.ok_or_else(|| {
            let names: Vec<_> = self.tokens.keys().map(String::as_str).collect();
            PyValueError::new_err(format!("pass the name of a held lock: {}", names.join(", ")))
        })?;
        Ok(Fence(ForkLocal::new(fence.attributes(attributes))))
    }

    /// Turns this writer into a reader, and returns the same guard. No other
    /// writer can come in between, and its `with` block still releases it.
    /// Raises `Lost` if the lease has ended. After any other exception, or a
    /// cancellation, readers may have entered: do not write any more.
    fn downgrade(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let held = slf.get().held_one("downgrade")?;
        if !matches!(*held, Held::Write(_)) || slf.get().is_downgraded.load(Ordering::Relaxed) {
            return Err(PyTypeError::new_err("only a writer can become a reader"));
        }

        let answer = slf.get().answer(&held, GuardRequest::Downgrade);
        let guard = slf.clone().unbind();
        Ok(Call::raw(answer, move |_, answer| {
            answer.ok_or_else(|| guard.get().lease.over())?.map_err(errors::raise)?;
            guard.get().is_downgraded.store(true, Ordering::Relaxed);
            Ok(guard)
        }))
    }

    /// Leaves the lease to another process, which calls `Lock.resume`. Returns
    /// a dict: name, holder, token, ttl in seconds, and deadline in seconds
    /// since 1970 by the wall clock of this machine.
    fn detach(&self) -> PyResult<Call> {
        self.held_one("detach")?;
        if !self.is_detachable {
            return Err(PyTypeError::new_err(
                "only a lock without renewal can be detached: acquire it with auto_renew=False",
            ));
        }
        let Held::Lock(guard) = self.take()? else { return Err(self.lease.over()) };
        Ok(Call::new(guard.detach(), |py, detached| {
            let dict = PyDict::new(py);
            dict.set_item("name", &detached.name)?;
            dict.set_item("holder", detached.holder.to_string())?;
            dict.set_item("token", detached.token.get())?;
            dict.set_item("ttl", detached.ttl.as_secs_f64())?;
            dict.set_item("deadline", convert::timestamp(detached.deadline))?;
            dict.into_py_any(py)
        }))
    }

    fn __repr__(&self) -> String {
        let token =
            self.token().map_or_else(|_| format!("{:?}", self.tokens), |token| token.to_string());
        let phase = match self.lease.phase() {
            None => "of the parent process".to_owned(),
            Some(LeasePhase::Held) => "held".to_owned(),
            Some(LeasePhase::AtRisk) => "held, at risk".to_owned(),
            Some(LeasePhase::Released) => "released".to_owned(),
            Some(LeasePhase::Lost(reason)) => format!("lost: {reason}"),
            Some(_) => "ended".to_owned(),
        };
        format!("<leaselock.Guard {:?} token {token}, {phase}>", self.name)
    }

    /// Releases the lock at the end of a block. An exception of the block matters more than an error here.
    pub(crate) fn _leave(&self, raised: bool) -> PyResult<Call> {
        let is_of_parent = self.lease.phase().is_none();
        if raised && is_of_parent {
            return Ok(Call::done(async { Ok(()) }));
        }
        if !raised && self.has_ended_early() {
            return Ok(self.lease.report_early_end());
        }
        Ok(Call::raw(self.release_once()?, move |py, release| {
            lease::released(release, raised).map(|_| py.None())
        }))
    }
}

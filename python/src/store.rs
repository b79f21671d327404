//! Stores, and what they make.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::call::Call;
use crate::fence::Objects;
use crate::forks::ForkLocalSlot;
use crate::items::Items;
use crate::latch::{Barrier, Latch};
use crate::lock::{Election, Lock};
use crate::options::{Keywords, Options, with};
use crate::origin::SharedStore;
use crate::pickle::{self, Recipe};
use crate::request::{Kind, Request};
use crate::session::Session;
use crate::shards::Shards;
use crate::{convert, gil, wait};

/// How long the exit of the interpreter waits for stores, and then for callbacks.
const EXIT_LIMIT: Duration = Duration::from_secs(5);

/// The options of read-write locks and semaphores.
const SHARED: &str = "ttl timeout owner note max_hold polling dead_if";

#[pyfunction]
pub(crate) fn open(
    py: Python<'_>,
    url: String,
    options: BTreeMap<String, String>,
    prefix: Option<String>,
    check: bool,
    host_handoff: Option<bool>,
    credential_provider: Option<Py<PyAny>>,
) -> PyResult<Store> {
    let store = ForkLocalSlot::new(None);
    let credential_provider = credential_provider.map(Arc::new);
    let store =
        SharedStore { url, options, prefix, check, host_handoff, credential_provider, store };
    store.open(py).map(Store)
}

/// Releases all locks, and admits no more threads of the package to Python: for the exit of the interpreter.
/// Leases on a store that does not respond in time expire.
#[pyfunction]
pub(crate) fn end(py: Python<'_>) -> PyResult<()> {
    let stores = SharedStore::all_present();
    let shutdowns = join_all(stores.iter().map(leaselock::Store::shutdown));
    // No other greenlet may work on after the release of its lock.
    let ended = wait::block_at_most(py, shutdowns, EXIT_LIMIT).map(drop);
    gil::close(py, EXIT_LIMIT);
    ended
}

/// A store of locks: a prefix in a bucket, or a directory. It works in
/// threads, in asyncio and in forked children.
#[pyclass(frozen, module = "leaselock", weakref)]
#[derive(Debug)]
pub(crate) struct Store(pub(crate) Arc<SharedStore>);

impl Store {
    fn request(
        &self,
        name: String,
        kind: Kind,
        options: Option<&Keywords<'_>>,
        accepted: &str,
    ) -> PyResult<Lock> {
        let options = Options::parse(options, accepted)?;
        let store = Arc::clone(&self.0);
        Ok(Lock::new(Request { store, session: None, name, kind, options }))
    }
}

#[pymethods]
impl Store {
    /// The URL, without credentials and options.
    #[getter]
    fn url(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.0.live(py)?.url().to_owned())
    }

    /// The lock `name`, such as "payments/42". Times are seconds or timedeltas.
    ///
    /// - ttl: how long the lease lasts without renewal, 1 to 86,400 s. A
    ///   crashed holder blocks others for that long.
    /// - timeout: how long to wait before `Timeout` is raised. None or -1 waits
    ///   forever.
    /// - renew_every: the renewal interval; by default a third of the TTL.
    /// - auto_renew: renew in the background. Otherwise call `Guard.renew`.
    /// - owner, note: texts for people who look at the lock.
    /// - identity: a name that one process at a time has, such as that of a
    ///   pod. Its next process gets the lock at once. Such a lock cannot be
    ///   pickled or copied, and a forked child cannot acquire it.
    /// - dead_if: a function or coroutine function that gets each holder of the
    ///   busy lock, as in `Lock.inspect`. Only True ends that lease at once.
    /// - max_hold: the lease is lost after this time.
    /// - min_hold: the lock stays taken for this time, even after a release.
    /// - heartbeat_every: the lease is lost unless `Guard.heartbeat` is called
    ///   this often.
    /// - payload: a JSON value for others to read.
    /// - fair: serve waiters in the order of their arrival.
    /// - local_handoff: hand the lock to a waiter in this process without a
    ///   request. For other processes, see `host_handoff` of `leaselock.open`.
    /// - queue_after_lost_race: join the queue when a later waiter got the lock
    ///   first.
    /// - polling: how often to poll while waiting, a `Polling`.
    /// - store_clock: use the clock of the store if it is known.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, ttl=None, timeout=None, renew_every=None, owner=None, note=None, \
            identity=None, max_hold=None, min_hold=None, heartbeat_every=None, payload=None, fair=False, auto_renew=True, \
            store_clock=True, local_handoff=True, queue_after_lost_race=True, polling=None, dead_if=None)",
    )]
    fn lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        let accepted = "ttl timeout renew_every owner note identity max_hold min_hold heartbeat_every payload fair \
                        auto_renew store_clock local_handoff queue_after_lost_race polling dead_if";
        self.request(name, Kind::Lock, options, accepted)
    }

    /// A read lock. Several readers can hold it at the same time.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, ttl=None, timeout=None, owner=None, note=None, max_hold=None, polling=None, dead_if=None)",
    )]
    fn read_lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        self.request(name, Kind::Read, options, SHARED)
    }

    /// A write lock. It excludes all readers and other writers.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, ttl=None, timeout=None, owner=None, note=None, max_hold=None, polling=None, dead_if=None)",
    )]
    fn write_lock(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        self.request(name, Kind::Write, options, SHARED)
    }

    /// `permits` of a semaphore that has `limit` of them. All users must pass
    /// the same limit.
    #[pyo3(
        signature = (name, limit, **options),
        text_signature = "($self, name, limit, *, permits=1, ttl=None, timeout=None, owner=None, note=None, \
            max_hold=None, polling=None, dead_if=None)",
    )]
    fn semaphore(
        &self,
        name: String,
        limit: u32,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        self.request(name, Kind::Semaphore { limit }, options, &format!("permits {SHARED}"))
    }

    /// Several locks at once: all or none. Their order does not matter.
    #[pyo3(
        signature = (names, **options),
        text_signature = "($self, names, *, ttl=None, timeout=None, owner=None, note=None, max_hold=None, dead_if=None)",
    )]
    fn lock_all(&self, names: Vec<String>, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        let name = names.join(", ");
        self.request(name, Kind::All(names), options, "ttl timeout owner note max_hold dead_if")
    }

    /// An election. One candidate leads at a time. The token of its guard is
    /// the term, which rises with each leader.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, ttl=None, timeout=None, renew_every=None, owner=None, note=None, \
            identity=None, payload=None, dead_if=None)",
    )]
    fn election(
        &self,
        py: Python<'_>,
        name: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Py<Election>> {
        let accepted = "ttl timeout renew_every owner note identity payload dead_if";
        let lock = self.request(name, Kind::Election, options, accepted)?;
        Py::new(py, PyClassInitializer::from(lock).add_subclass(Election))
    }

    /// Work that runs once per `key`, on all machines:
    /// `store.once("pay/42").run(pay)`. It also decorates functions; the key
    /// can name their arguments: `@store.once("pay/{order}")`.
    ///
    /// - fingerprint: what was asked for, such as the amount. The same key with
    ///   another fingerprint raises `FingerprintMismatch`. It is a value, or a
    ///   function that gets the arguments of the work and returns one.
    /// - encode, decode: two functions for results that are not plain JSON.
    ///   `decode(encode(result))` must equal the result.
    /// - retention: seconds after which the work can run again. None means
    ///   never. This deletes nothing.
    /// - The other options are those of `lock`.
    #[pyo3(
        signature = (key, **options),
        text_signature = "($self, key, *, ttl=None, timeout=None, fingerprint=None, encode=None, decode=None, retention=None, owner=None, note=None, max_hold=None, dead_if=None)",
    )]
    fn once(
        slf: &Bound<'_, Self>,
        key: &str,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Py<PyAny>> {
        let once = slf.py().import("leaselock._once")?.getattr("Once")?;
        Ok(once.call((slf, key), options)?.unbind())
    }

    /// A session: one lease for thousands of locks. Use it in a `with` block,
    /// or close it.
    #[pyo3(signature = (**options), text_signature = "($self, *, ttl=None, renew_every=None, owner=None)")]
    fn session(&self, py: Python<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let options = Options::parse(options, "ttl renew_every owner")?;
        let builder = with!(self.0.live(py)?.session(), options; ttl renew_every; owner);
        let store = Arc::clone(&self.0);
        Ok(Call::new(builder.open(), |py, session| Session::new(py, store, session)))
    }

    /// `count` numbered shards of some work, such as the partitions of a table.
    /// The live workers of all machines share them: see `Shards`. All workers
    /// must pass the same count, 1 to 4,096. After `ttl` seconds, others get
    /// the shards of a crashed worker.
    #[pyo3(
        signature = (name, count, **options),
        text_signature = "($self, name, count, *, ttl=None, owner=None)",
    )]
    fn shards(&self, name: String, count: u32, options: Option<&Keywords<'_>>) -> PyResult<Shards> {
        let options = Options::parse(options, "ttl owner")?;
        Ok(Shards { store: Arc::clone(&self.0), name, count, options })
    }

    /// A latch. It opens when `needed` different members have arrived, and
    /// stays open.
    fn latch(&self, name: String, needed: u32) -> Latch {
        Latch { store: Arc::clone(&self.0), name, needed }
    }

    /// A barrier. `parties` members wait for each other in each round.
    fn barrier(&self, name: String, parties: u32) -> Barrier {
        Barrier(self.latch(name, parties))
    }

    /// The objects on the store, such as those that a fence writes.
    fn objects(&self) -> Objects {
        Objects(Arc::clone(&self.0))
    }

    /// The names of all locks that start with `prefix`, for `for` and `async
    /// for`. This reads no records.
    #[pyo3(signature = (prefix = ""))]
    fn names(&self, py: Python<'_>, prefix: &str) -> PyResult<Items> {
        Ok(Items::new(self.0.live(py)?.list_names(prefix).boxed(), |_, name| Ok(name)))
    }

    /// All locks whose name starts with `prefix`, for `for` and `async for`.
    /// Each is a dict with the fields of `leaselock show --json`. The keys of
    /// `once` are no locks: see `list_once`.
    #[pyo3(signature = (prefix = ""))]
    fn list(&self, py: Python<'_>, prefix: &str) -> PyResult<Items> {
        let found = self.0.live(py)?.list(prefix).boxed();
        Ok(Items::new(found, convert::value))
    }

    /// All keys of `once` that start with `prefix`, for `for` and `async for`.
    /// Each is a dict with the fields of `leaselock show --once --json`.
    #[pyo3(signature = (prefix = ""))]
    fn list_once(&self, py: Python<'_>, prefix: &str) -> PyResult<Items> {
        let found = self.0.live(py)?.list_once(prefix).boxed();
        Ok(Items::new(found, convert::value))
    }

    /// Checks whether the store supports locks. Returns a dict with the fields
    /// of `leaselock doctor --json`.
    fn diagnose(&self, py: Python<'_>) -> PyResult<Call> {
        let store = self.0.live(py)?;
        Ok(Call::new(async move { store.diagnose().await }, |py, diagnosis| {
            convert::from_json(py, &diagnosis.to_json())
        }))
    }

    /// Releases all locks that this process holds here, and cancels all waits.
    /// The store cannot be used after that. A `with` block that still runs
    /// raises `Lost` at its end.
    fn shutdown(&self) -> Call {
        // A process that has not used the store holds nothing.
        let store = self.0.present();
        Call::done(async move {
            if let Some(store) = store {
                store.shutdown().await;
            }
            Ok(())
        })
    }

    /// The pickle contains the options that were given, with secrets.
    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let SharedStore { url, options, prefix, check, host_handoff, credential_provider, .. } =
            &*self.0;
        let provider = credential_provider.as_ref().map(|provider| provider.bind(py));
        let open = py.import("leaselock._leaselock")?.getattr("open")?;
        pickle::recipe(open, (url, options, prefix, check, host_handoff, provider), None)
    }

    fn __repr__(&self) -> String {
        match self.0.present() {
            Some(store) => format!("<leaselock.Store {:?}>", store.url()),
            None => "<leaselock.Store>".to_owned(),
        }
    }
}

/// Locks on a majority of independent stores. Pass an odd number of stores.
/// The locks survive the outage of a minority.
#[pyclass(frozen, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Quorum(pub(crate) Vec<Arc<SharedStore>>);

#[pymethods]
impl Quorum {
    #[new]
    fn new(stores: Vec<Py<Store>>) -> Self {
        Self(stores.iter().map(|store| Arc::clone(&store.get().0)).collect())
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let stores: Vec<_> = self.0.iter().map(|store| Store(Arc::clone(store))).collect();
        pickle::recipe(py.get_type::<Self>().into_any(), (stores,), None)
    }

    /// The lock `name` on all stores. The options are those of `Store.lock`.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, ttl=None, timeout=None, renew_every=None, owner=None, note=None, \
            max_hold=None, payload=None)",
    )]
    fn lock(&self, py: Python<'_>, name: String, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        let accepted = "ttl timeout renew_every owner note max_hold payload";
        let options = Options::parse(options, accepted)?;
        let Some(store) = self.0.first().cloned() else {
            return Err(PyValueError::new_err("a quorum needs stores"));
        };
        let kind = Kind::Quorum(self.0.clone());
        let request = Request { store, session: None, name, kind, options };
        // A wrong number of stores raises at once.
        request.primitive(py)?;
        Ok(Lock::new(request))
    }
}

//! The methods of the class `Store`, which makes all other objects, and the functions that open
//! stores and shut them down.
//!
//! The struct is in `declarations.rs`, and has only the field `shared`. Most methods merely parse
//! their options and send no request. They take the same `**options`, which only the
//! `text_signature` of `lock` spells out for `help()`. A test compares that with the parser.
//!
//! `once`, `once_per`, `each` and `status` return classes that are written in Python, and are defined
//! beside those: in `leaselock/_once.py`, `_each.py` and `_overview.py`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, ready};
use futures::{StreamExt, TryStreamExt};
use leaselock::Listing;
use leaselock::inspect::Kind;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use crate::calls::call::Call;
use crate::calls::items::Items;
use crate::calls::wait;
use crate::classes::declarations::Store;
use crate::classes::election::Election;
use crate::classes::lock::Lock;
use crate::classes::objects::Objects;
use crate::classes::prune::{self, PruneProgress};
use crate::convert::marks::{self, Mark};
use crate::convert::names;
use crate::convert::options::{Keywords, Options};
use crate::convert::pickle::{self, Recipe};
use crate::convert::values::{self, Seconds};
use crate::interpreter::caller::Caller;
use crate::interpreter::{callbacks, gil};
use crate::state::lock_spec::{LockKind, LockSpec};
use crate::state::shared_store::{SharedStore, StoreConfig};
use crate::state::{held_locks, lease_view, recordings};

/// How long the exit of the interpreter waits for the stores, and then again for callbacks.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How much longer it waits for a success of `once`. Together that is as long as `Store.shutdown`
/// waits.
const RECORDING_TIMEOUT: Duration = Duration::from_secs(25);

/// Opens a store, after `leaselock.open` has normalised the options.
///
/// A pickled store is a call of this function, so its name and parameters are part of that format.
#[pyfunction]
pub(crate) fn open(
    py: Python<'_>,
    url: String,
    options: BTreeMap<String, String>,
    prefix: Option<String>,
    check: bool,
    credential_provider: Option<Py<PyAny>>,
) -> PyResult<Store> {
    let credential_provider = credential_provider.map(Arc::new);
    let config = StoreConfig { url, options, prefix, check, credential_provider };
    Ok(Store { shared: SharedStore::open(py, config)? })
}

/// Releases all locks of this process, and then keeps our threads out of the exiting interpreter.
/// If a store does not respond in time, its leases are left to expire.
#[pyfunction]
pub(crate) fn shut_down_at_exit(py: Python<'_>) -> PyResult<()> {
    lease_view::begin_exit();
    // An error here, such as Ctrl-C, must not keep the locks from being released.
    let marked = mark_held_locks(py);
    let stores = SharedStore::all_open();
    let shutdowns = join_all(stores.iter().map(leaselock::Store::shutdown));
    // We block the whole thread even under gevent. Other greenlets would otherwise go on with their
    // work after their locks have been released.
    let waited = wait::block_thread(py, shutdowns, EXIT_TIMEOUT);
    let patience = if waited.is_ok() { RECORDING_TIMEOUT } else { Duration::ZERO };
    let recorded = recordings::finish_at_exit(py, patience);

    // This comes last, because a release may need Python for new credentials. It must also
    // happen if Ctrl-C has interrupted the wait, or one of our threads could crash the exit.
    gil::close(py, EXIT_TIMEOUT);
    waited?;
    recorded?;
    marked
}

/// Notes for the history that the process exits while it holds these locks.
fn mark_held_locks(py: Python<'_>) -> PyResult<()> {
    let uncaught = marks::uncaught_exception(py)?.as_ref().and_then(Mark::of_exception);
    held_locks::mark_at_exit(Caller::current(py)?, uncaught.as_ref());
    Ok(())
}

impl Store {
    fn new_lock(&self, name: String, kind: LockKind, options: Options) -> Lock {
        Lock::new(LockSpec::new(Arc::clone(&self.shared), name, kind, options))
    }

    fn listing(&self, py: Python<'_>, prefix: &str, since: Option<Seconds>) -> PyResult<Listing> {
        let listing = self.shared.get_or_reopen(py)?.listing(prefix);
        Ok(match since {
            Some(age) => listing.since(age.into()),
            None => listing,
        })
    }
}

#[pymethods]
impl Store {
    /// The URL, without credentials and options.
    #[getter]
    fn url(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.shared.get_or_reopen(py)?.url().to_owned())
    }

    /// The lock `name`, such as "payments/42". This sends no request: use the
    /// result in a `with` block, or call its `acquire`. Times are seconds or
    /// timedeltas.
    ///
    /// Every other kind of lock takes the same options. If one of them cannot
    /// work there, such as `payload` for a reader, the acquisition raises
    /// `InvalidOptions` and says why.
    ///
    /// - ttl: the lease's time to live, which is how long it lasts without a
    ///   renewal: 1 to 86,400 s, and 30 s by default. If the holder crashes,
    ///   others must wait about this long.
    /// - timeout: how long to wait for a busy lock before `Timeout` is raised.
    ///   None or -1 waits forever.
    /// - renew_every: how often the lease is renewed; by default a third of
    ///   `ttl`.
    /// - auto_renew: renew in the background. With False, you must call
    ///   `Guard.renew` in time yourself.
    /// - owner, note: who holds the lock and why, for people who look at it.
    ///   The default owner is your user name and that of the program.
    /// - dead_if: a function or coroutine function that is called while you
    ///   wait, to ask whether the lock's holder is dead. Its argument describes
    ///   the holder, like a dict in `Lock.inspect()["holders"]`. If it returns
    ///   True, that holder's lease ends at once.
    /// - max_hold: the longest time for which you can hold the lock. After that
    ///   time you lose the lease, so a job that hangs does not block others
    ///   forever.
    /// - payload: a JSON value that others can read with `Lock.inspect`.
    /// - fair: join the lock's queue as soon as another process is in your way,
    ///   so that waiters get the lock in the order of their arrival. Otherwise
    ///   you first only poll, and join the queue when you notice other waiters
    ///   or have waited for half of the `ttl`.
    /// - local_handoff: if another thread or task of this process is waiting, a
    ///   release passes the lock straight to it, without a request to the
    ///   store.
    /// - polling: a `Polling`, which says how often a waiter looks at the lock.
    /// - store_clock: how a waiter decides that the holder's lease has expired.
    ///   With True, the default, the waiter takes the lock at once if both the
    ///   store's clock and its own host's clock say so. With False, the waiter
    ///   trusts neither clock, and first watches the lock for a whole `ttl` to
    ///   see that nobody renews the lease.
    #[pyo3(
        signature = (name, **options),
        text_signature = "($self, name, *, ttl=None, timeout=None, renew_every=None, owner=None, \
            note=None, max_hold=None, payload=None, fair=False, auto_renew=True, \
            store_clock=True, local_handoff=True, polling=None, dead_if=None)",
    )]
    fn lock(
        &self,
        #[pyo3(from_py_with = names::extract)] name: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        Ok(self.new_lock(name, LockKind::Plain, Options::parse(options, &["timeout"])?))
    }

    /// The read-write lock `name`, to be held as a reader. Many readers can
    /// hold it at the same time, but not while a writer (`write_lock`) holds
    /// it. `Store.lock` explains the options.
    #[pyo3(signature = (name, **options))]
    fn read_lock(
        &self,
        #[pyo3(from_py_with = names::extract)] name: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        Ok(self.new_lock(name, LockKind::Read, Options::parse(options, &["timeout"])?))
    }

    /// The read-write lock `name`, to be held as the writer. While you hold it,
    /// no other writer and no reader (`read_lock`) can get it. `Store.lock`
    /// explains the options.
    #[pyo3(signature = (name, **options))]
    fn write_lock(
        &self,
        #[pyo3(from_py_with = names::extract)] name: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        Ok(self.new_lock(name, LockKind::Write, Options::parse(options, &["timeout"])?))
    }

    /// A lock that several processes can hold at a time. It has `limit` permits
    /// in all, and the argument `permits` says how many of them you take. For
    /// example, with a limit of 4 and one permit each, at most four jobs run
    /// together. All processes that use this name must pass the same limit,
    /// or one that it had before a `Lock.resize`.
    /// `Store.lock` explains the other options.
    #[pyo3(
        signature = (name, limit, **options),
        text_signature = "($self, name, limit, *, permits=1, **options)",
    )]
    fn semaphore(
        &self,
        #[pyo3(from_py_with = names::extract)] name: String,
        limit: u32,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Lock> {
        let options = Options::parse(options, &["timeout", "permits"])?;
        Ok(self.new_lock(name, LockKind::Semaphore { limit }, options))
    }

    /// One `Lock` that stands for all of `names`: you get all of them or none.
    /// leaselock waits for them in a fixed order, so two callers cannot
    /// deadlock, even if they list the names in different orders.
    #[pyo3(signature = (names, **options))]
    fn lock_all(&self, names: Vec<String>, options: Option<&Keywords<'_>>) -> PyResult<Lock> {
        let options = Options::parse(options, &["timeout"])?;
        Ok(self.new_lock(names.join(", "), LockKind::Multi { names }, options))
    }

    /// The `Election` called `name`, which chooses one leader among the
    /// processes that take part. `Store.lock` explains the options.
    #[pyo3(signature = (name, **options))]
    fn election(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = names::extract)] name: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Py<Election>> {
        let options = Options::parse(options, &["timeout"])?;
        let lock = self.new_lock(name, LockKind::Election, options);
        Py::new(py, PyClassInitializer::from(lock).add_subclass(Election))
    }

    /// Returns `Objects`, with which you read and write your own data files
    /// (objects) in this store. That includes those of `Guard.fence`.
    fn objects(&self) -> Objects {
        Objects::new(Arc::clone(&self.shared))
    }

    /// Iterates over the names of all locks and keys that start with `prefix`,
    /// in a `for` or `async for` loop. Unlike `list`, it does not read the
    /// state of each, so one request yields about 1,000 names. `since` works as
    /// in `list`.
    #[pyo3(signature = (prefix = "", *, since = None))]
    fn names(&self, py: Python<'_>, prefix: &str, since: Option<Seconds>) -> PyResult<Items> {
        let listing = self.listing(py, prefix, since)?;
        Ok(Items::new(listing.names().boxed(), |_, listed| Ok(listed.name)))
    }

    /// Iterates over all locks and keys whose name starts with `prefix`, in a
    /// `for` or `async for` loop. Each item is a dict as `Lock.inspect` returns
    /// it.
    ///
    /// Each lock costs a request. With `since`, a number of seconds or a
    /// `timedelta`, only the locks that were acquired, renewed or released
    /// within that time are read and returned. That can leave out a lock that
    /// has been held for longer, for example by one of many readers.
    #[pyo3(signature = (prefix = "", *, since = None))]
    fn list(&self, py: Python<'_>, prefix: &str, since: Option<Seconds>) -> PyResult<Items> {
        let locks = self.listing(py, prefix, since)?.records();
        Ok(Items::new(locks.boxed(), values::to_python))
    }

    /// As `list`, but leaves out all that is not a key of `Store.once`. Each
    /// lock still costs a request, because only its record tells what it is.
    #[pyo3(signature = (prefix = "", *, since = None))]
    fn list_once(&self, py: Python<'_>, prefix: &str, since: Option<Seconds>) -> PyResult<Items> {
        let records = self.listing(py, prefix, since)?.records();
        // An unreadable record has no kind, and may be a key.
        let keys = records.try_filter(|info| ready(matches!(info.kind, Some(Kind::Once) | None)));
        Ok(Items::new(keys.boxed(), values::to_python))
    }

    /// Reads the dict of which `Store.status` makes its `Overview`.
    fn _status(
        &self,
        py: Python<'_>,
        names: Vec<String>,
        grace: Option<Seconds>,
        succeeded_within: Option<Seconds>,
    ) -> PyResult<Call> {
        let mut status = self.shared.get_or_reopen(py)?.status().of(names);
        if let Some(time) = grace {
            status = status.grace(time.into());
        }
        if let Some(age) = succeeded_within {
            status = status.succeeded_within(age.into());
        }
        Ok(Call::new(async move { status.read().await }, values::to_python))
    }

    /// Takes a scheduled job off the list of `Store.status`, until
    /// it runs again. Raises `NotHeld` if it is not on that list.
    fn retire(&self, py: Python<'_>, name: String) -> PyResult<Call> {
        let store = self.shared.get_or_reopen(py)?;
        Ok(Call::new(async move { store.retire(&name).await }, values::to_python))
    }

    /// What has run and what has failed within `since`, a number of seconds or
    /// a `timedelta`, under all locks and keys that start with `prefix`.
    ///
    /// Returns a dict with the fields of `leaselock history --since --json`:
    /// the lists "ended" and "current" have the holds. A lock remembers 16,
    /// among them its last failure and its last success, and "incomplete"
    /// names the locks for which that does not reach back far enough. The
    /// successes of a batch are folded into one entry of "batches".
    #[pyo3(signature = (prefix = "", *, since = None))]
    fn history(&self, py: Python<'_>, prefix: &str, since: Option<Seconds>) -> PyResult<Call> {
        Ok(Call::new(self.listing(py, prefix, since)?.history(), values::to_python))
    }

    /// The locks that start with `prefix` and have waiters in their queues, as
    /// a list of dicts like that of `Lock.inspect`, sorted by name.
    ///
    /// A waiter that only polls is not seen. That goes for the callers of a
    /// key, the candidates of an election, a quorum, and a plain lock for up to
    /// half of its `ttl`. A waiter that was killed may still appear for about a
    /// minute.
    #[pyo3(signature = (prefix = String::new()), text_signature = "($self, prefix='')")]
    fn waiters(&self, py: Python<'_>, prefix: String) -> PyResult<Call> {
        let store = self.shared.get_or_reopen(py)?;
        Ok(Call::new(async move { store.waiters(&prefix).await }, values::to_python))
    }

    /// Deletes the locks and the keys of `Store.once` that start with `prefix`
    /// and have not been used for a long time. Without a prefix, it also
    /// deletes what dead processes have left below `.leaselock/`.
    ///
    /// You can call it while the locks are in use, because an object is only
    /// deleted if it has not changed since it was read. A deleted name can be
    /// used again, and its fencing tokens go on rising. The result of a key
    /// stays until its `retention` is over, and forever if it has none.
    ///
    /// - older_than: for how long a name must have been unused, in seconds or
    ///   as a timedelta: at least an hour, and 30 days by default.
    /// - also: a list of what else to delete. "payloads" are locks with a
    ///   payload. "crashes" are locks and keys whose last holder crashed,
    ///   failed or was stopped. The next holder then does not learn of that,
    ///   and a key that was given up runs again.
    /// - dry_run: only count what would be deleted.
    /// - progress: a `PruneProgress`, which shows the counts while the call
    ///   runs, and after it has raised an exception.
    ///
    /// Returns a dict with the fields of `leaselock prune --json`. "deleted"
    /// counts the objects by kind, and "kept" by the reason why they stay.
    /// "unknown" counts those about which the store gave no clear answer.
    ///
    /// Ctrl-C or a cancellation ends the call without harm. Call it again to
    /// delete the rest.
    ///
    /// Each call begins with a test of the store, which takes up to 15 s. If
    /// the store cannot delete safely, as MinIO cannot, the call deletes no
    /// lock and no key, and raises `UnfitStore`. It raises that at its end too
    /// if the store's dates did not show how old some object is. It raises
    /// `PermissionDenied` at the first request that the store denies.
    #[pyo3(
        signature = (
            prefix = String::new(), *, older_than = None, also = Vec::new(), dry_run = false,
            progress = None
        ),
        text_signature = "($self, prefix='', *, older_than=None, also=(), dry_run=False, \
            progress=None)",
    )]
    fn prune(
        &self,
        py: Python<'_>,
        prefix: String,
        older_than: Option<Seconds>,
        also: Vec<String>,
        dry_run: bool,
        progress: Option<PyRef<'_, PruneProgress>>,
    ) -> PyResult<Call> {
        let mut options = prune::options(older_than, &also, dry_run)?;
        if let Some(progress) = progress {
            options = options.progress(&progress.get()?);
        }
        let store = self.shared.get_or_reopen(py)?;

        let work = async move {
            let report = store.prune(&prefix, &options).await?;
            // A nightly job rarely looks at the result, and would never notice that nothing goes.
            match report.unfit {
                Some(unfit) => Err(unfit),
                None => Ok(report),
            }
        };
        Ok(Call::new(work, values::to_python))
    }

    /// Tests whether the store is safe for locks. Returns the report as a dict,
    /// with the same fields that the command `leaselock doctor --json` prints.
    fn diagnose(&self, py: Python<'_>) -> PyResult<Call> {
        let store = self.shared.get_or_reopen(py)?;
        Ok(Call::new(async move { store.diagnose().await }, |py, diagnosis| {
            values::to_python(py, diagnosis)
        }))
    }

    /// Releases all locks that this process holds through this store, and
    /// cancels all waits for locks. The store cannot be used after that. If a
    /// `with lock:` block is still running, it raises `Lost` at its end.
    ///
    /// Work under `once` is left alone: it keeps its key, and its success is
    /// recorded when it returns.
    fn shutdown(&self) -> Call {
        // A forked child that has not used the store holds nothing, so we do not open it for this.
        let store = self.shared.get();
        Call::returning_none(async move {
            if let Some(store) = store {
                store.shutdown().await;
            }
            Ok(())
        })
    }

    /// The pickle contains the options that were given, with secrets.
    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let StoreConfig { url, options, prefix, check, credential_provider } = self.shared.config();
        // The copy would open a new, empty store, whose locks exclude nobody in this one.
        if url.to_ascii_lowercase().starts_with("memory:") {
            return Err(PyTypeError::new_err(
                "a store in memory cannot be pickled or copied, because the copy would have locks \
                 of its own: open a directory or a bucket instead",
            ));
        }
        let provider = credential_provider.as_ref().map(|provider| provider.bind(py));
        if let Some(provider) = provider {
            callbacks::check_picklable(py)?.call1((provider,))?;
        }

        pickle::recipe(callbacks::open(py)?, (url, options, prefix, check, provider), None)
    }

    fn __repr__(&self) -> String {
        // The URL that was given may contain credentials. Only the library's is free of them.
        match self.shared.get() {
            Some(store) => format!("<leaselock.Store {:?}>", store.url()),
            None => "<leaselock.Store>".to_owned(),
        }
    }
}

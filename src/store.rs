//! [`Store`] and [`StoreBuilder`]: where every use of the library begins.
//!
//! A `Store` is a handle of a [`Client`], which all its clones share. The client has the connection
//! to the object store, the state of each record in use, and the tasks that renew leases.
//!
//! Most methods here, such as [`Store::lock`], only make a builder for one primitive. They send no
//! request and cannot fail. A name is checked when the primitive is first used.

use std::ffi::OsString;
use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, FutureExt};
use object_store::ObjectStore;
use object_store::path::Path;
use proto::record::Kind;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::rng::SeededRandomness;
use tokio::sync::oneshot;

use crate::admin::listing::Listing;
use crate::admin::prune::{self, PruneOptions, PruneReport};
use crate::admin::waiters;
use crate::driver::client::{Client, ShutdownReport};
use crate::fencing::Objects;
use crate::inspect::LockInfo;
use crate::primitives::lock::Lock;
use crate::primitives::lock_all::MultiLock;
use crate::primitives::once::{Once, UnrecordedSuccesses};
use crate::primitives::quorum::Quorum;
use crate::primitives::rwlock::RwLock;
use crate::primitives::semaphore::Semaphore;
use crate::runtime::clock::{Clock, timeout};
use crate::runtime::tasks::TaskRuntime;
use crate::runtime::variables::Variables;
use crate::storage::Purpose;
use crate::storage::RecordStore;
use crate::storage::check::diagnosis::Diagnosis;
#[cfg(feature = "__http")]
use crate::storage::config::credentials::{Callback, CallbackError, Credentials, RefreshReason};
use crate::storage::config::redact;
use crate::storage::key;
use crate::storage::open::{self, OpenOptions};

/// Opens the store at `url`.
///
/// The URL is `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`,
/// `file:///directory`, or `memory:///` for tests. Other forms that `object_store` accepts also
/// work. Its options can follow as `?key=value`. On Windows, a directory is refused.
///
/// Credentials come from the usual environment variables, from `AWS_PROFILE` and `~/.aws`, or from
/// the host's IAM role. Opening a cloud store sends no request: the first use of a lock does.
///
/// # Errors
/// The URL or an option is invalid, or the directory cannot be used.
///
/// # Cancel safety
/// Cancel safe.
pub async fn open(url: impl AsRef<str>) -> Result<Store> {
    Store::builder(url).open().await
}

/// How long the file system may take to open a store.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A store for locks: a prefix in a bucket, or a directory. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    pub(crate) client: Arc<Client>,
    pub(crate) unrecorded: Arc<UnrecordedSuccesses>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("url", &self.url()).finish_non_exhaustive()
    }
}

/// Options for opening a [`Store`].
#[must_use = "`open` opens the store"]
pub struct StoreBuilder {
    location: StoreLocation,
    options: OpenOptions,
    /// `None` for those that the process has when the store is opened.
    variables: Option<Variables>,
    /// Whether the user has replaced the system's clocks.
    has_custom_clock: bool,
    allows_late_renewals: bool,
    runtime: TaskRuntime,
}

impl fmt::Debug for StoreBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreBuilder")
            .field("store", &self.location.without_secrets())
            .finish_non_exhaustive()
    }
}

/// Where the records are kept.
enum StoreLocation {
    Url(String),
    /// A store that the user has set up.
    Objects(Arc<dyn ObjectStore>),
}

impl StoreLocation {
    /// The location in a form that is safe to log. The options of a URL may contain credentials.
    fn without_secrets(&self) -> String {
        match self {
            Self::Url(url) => redact::shown_location(url),
            Self::Objects(objects) => objects.to_string(),
        }
    }
}

impl Store {
    pub(crate) fn with_client(client: Client) -> Self {
        Self { client: Arc::new(client), unrecorded: Arc::default() }
    }

    /// Configures a store at `url`, in the form that [`open`] accepts.
    pub fn builder(url: impl AsRef<str>) -> StoreBuilder {
        StoreBuilder::new(StoreLocation::Url(url.as_ref().to_owned()))
    }

    /// Configures a store on your own [`ObjectStore`].
    ///
    /// Each process [checks](StoreBuilder::check_preconditions) this client with about 15 requests. On a
    /// new prefix and once a month, each process that starts before one of them has passed sends 700. A
    /// store that is [opened by its URL](open) is cheaper.
    ///
    /// Configure it with only a few short retries: the library retries by itself. If its
    /// connections need a runtime, do not block that runtime for longer than a lease.
    ///
    /// The `object_store` clients for S3 and Azure use a batch request to delete even one object, and
    /// since 0.14.3 so does the GCS client. On S3 and GCS, `with_disable_bulk_delete` turns that off.
    /// On Azure, a batch needs write permission on the container, and OneLake refuses it, so prefer a
    /// URL there.
    ///
    /// With the `ring` feature, building your own cloud client panics if the process has no rustls
    /// crypto provider yet. Opening a cloud store by its URL installs one. Otherwise, first call
    /// `let _ = rustls::crypto::ring::default_provider().install_default();`, which needs a
    /// dependency on rustls 0.23 with its `ring` feature. Put `#[allow(deprecated)]` on that
    /// statement: since 0.23.48, rustls warns that this provider has no post-quantum algorithms.
    pub fn from_object_store(objects: Arc<dyn ObjectStore>) -> StoreBuilder {
        StoreBuilder::new(StoreLocation::Objects(objects))
    }

    /// The lock called `name`, such as `payments/42`: segments separated by `/`. The first use of the
    /// lock refuses a name that some store would change or could not hold, such as one with a dot at
    /// either end of a segment, or with more than 489 bytes together with the store's prefix. Each
    /// non-ASCII byte counts as three. [`escape`](crate::escape) makes a valid segment from any
    /// string.
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        Lock::new(self.client.target(Kind::Lock, name))
    }

    /// Several locks that are acquired together, all of them or none. The names are like those of
    /// [`lock`](Self::lock). Their order does not matter, and duplicates count once.
    pub fn lock_all<N: AsRef<str>>(&self, names: impl IntoIterator<Item = N>) -> MultiLock {
        let names = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
        // The target is a template, into which each acquisition puts one of the names.
        MultiLock::new(self.client.target(Kind::Lock, ""), names)
    }

    /// Objects on the same store, for [`LockGuard::fence`](crate::LockGuard::fence) and optimistic
    /// updates. Their paths start where lock names start: at the [`prefix`](Self::prefix).
    pub fn objects(&self) -> Objects {
        Objects::new(Arc::clone(&self.client), Arc::clone(&self.client.store))
    }

    /// Objects on your own client, which may point to a different store than the locks. Their paths
    /// start at the root of that client.
    ///
    /// Keep and reuse the result. Before its first write, each result checks the client as
    /// [`StoreBuilder::check_preconditions`] describes, even if that option is off for this store. That
    /// takes about 20 requests, on objects in `.leaselock/` at the client's root. At first and once a
    /// month, it takes 700 in each process that starts before one of them has passed. The
    /// [`objects`](Self::objects) of a second store that you open by its URL are cheaper.
    pub fn objects_on(&self, objects: Arc<dyn ObjectStore>) -> Objects {
        let store = open::with_object_store(&self.client.store, objects);
        Objects::new(Arc::clone(&self.client), Arc::new(store))
    }

    /// The read-write lock called `name`: several readers hold it together, or one writer alone.
    pub fn rwlock(&self, name: impl Into<String>) -> RwLock {
        RwLock::new(self.client.target(Kind::RwLock, name))
    }

    /// The semaphore called `name` with `limit` permits, from 1 to 65,536.
    pub fn semaphore(&self, name: impl Into<String>, limit: u32) -> Semaphore {
        Semaphore::new(self.client.target(Kind::Semaphore, name), limit)
    }

    /// Work that runs once under `key`. A [lock](Self::lock) of the same name keeps the work from
    /// running, and does not count as a success. The first use checks the key.
    pub fn once(&self, key: impl Into<String>) -> Once {
        Once::new(self.client.target(Kind::Once, key), Arc::clone(&self.unrecorded))
    }

    /// Work that runs once in each period of `schedule`. Your scheduler makes the calls, on as many
    /// hosts as you like. A success counts until the next firing time, runs never overlap, and
    /// [`LockGuard::period`](crate::LockGuard::period) tells a run what it is for.
    ///
    /// This method needs the feature `schedule`.
    ///
    /// All periods share one record, which [`once`](Self::once) with the same key can inspect, break
    /// or forget, but not run. Attempts count within a period, and a retention is refused.
    ///
    /// A call also puts the job on the list of [`status`](Self::status): see [`Once::listed`].
    ///
    /// A call is for the period in which it begins. Within 30 s and a tenth of the period before a
    /// firing time, it is for the coming period instead, and waits for that beyond its timeout. If
    /// your scheduler backfills missed runs, use [`once`](Self::once) with the time of the run in
    /// the key, because all those calls would fall into one period.
    ///
    /// Besides the errors of [`Once::start`], a call can fail with these:
    /// - [`Busy`](crate::ErrorKind::Busy), even without a timeout: its period ended while it
    ///   waited, and has no known success. If the holder seems to have crashed, the call first
    ///   waits for that lease to expire, and frees the key for the next call.
    /// - [`UnfitStore`](crate::ErrorKind::UnfitStore): the host and store clocks are in different
    ///   periods, and are more than 5 minutes or half a period apart.
    /// - [`WrongKind`](crate::ErrorKind::WrongKind): the key has the result of work without a schedule.
    /// - [`UnreadableRecord`](crate::ErrorKind::UnreadableRecord): the record's period lies in the
    ///   future. Correct the clocks first, and call [`Once::forget`] only if the error remains.
    ///
    /// # Examples
    /// ```
    /// use leaselock::schedule::Schedule;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn import(_: std::time::SystemTime) -> leaselock::Result<u32> { Ok(7) }
    /// let schedule = Schedule::parse("30 1 * * *", Some("Europe/Berlin"))?;
    /// let nightly = store.once_per("nightly", schedule).max_attempts(3);
    /// let outcome = nightly
    ///     .run(async |guard| import(guard.period().expect("has a schedule").start()).await)
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "schedule")]
    pub fn once_per(&self, key: impl Into<String>, schedule: crate::schedule::Schedule) -> Once {
        self.once(key).per(schedule)
    }

    /// The prefix of all record keys: the path of the URL, then the builder's prefix. It is empty
    /// for a directory. You may keep other objects below it.
    ///
    /// All users of a lock must have the same prefix. The lock `a/x` of `s3://lake` and the lock
    /// `x` of `s3://lake/a` share a record but not their queues, so each refuses the record as
    /// unreadable while its holder comes from the other's queue.
    pub fn prefix(&self) -> &Path {
        &self.client.store.prefix
    }

    /// The URL, followed by the builder's [`prefix`](StoreBuilder::prefix) in percent-encoding. It
    /// has no options and no credentials, so it is safe to print.
    pub fn url(&self) -> &str {
        &self.client.url
    }

    /// Checks whether this store can hold locks. It takes a few seconds and up to 800 writes to
    /// scratch objects, which it removes, along with those that checks left an hour ago or more.
    ///
    /// The checks cover conditional writes, races between writers, read-after-write consistency, the
    /// store's clock, and the permissions to read, write, list and delete. A store that fails rarely can
    /// pass. As JSON, the report also says which of plain locks, queues, retention and pruning work with
    /// these credentials, and what to change. To learn that, it also tries to update and to delete a
    /// record that does not exist, which your audit log may show as denied.
    ///
    /// A pass is saved in the check cache of [`StoreBuilder::check_preconditions`], and a failure
    /// removes an earlier pass from it. If this or an earlier check has seen the store let two writers
    /// win, the diagnosis fails, and the store stays refused until
    /// [`diagnose_after_repair`](Self::diagnose_after_repair) passes.
    ///
    /// On [your own client](Self::from_object_store), it always runs the races, and a failure revokes
    /// that client's pass. `leaselock doctor` cannot do that.
    ///
    /// # Errors
    /// [`ShutDown`](crate::ErrorKind::ShutDown): the store handle was shut down. Store faults are
    /// reported as findings.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a running diagnosis.
    pub async fn diagnose(&self) -> Result<Diagnosis> {
        self.diagnose_for(Purpose::Routine).await
    }

    /// [Diagnoses](Self::diagnose) a store that let two writers win and has since been repaired. If it
    /// passes, and no other check has seen that fault meanwhile, the store gives out locks again. This
    /// is `leaselock doctor --force`.
    ///
    /// **Never call it routinely.** A store with a rare fault passes most checks.
    ///
    /// # Errors
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the check is
    ///   [turned off](StoreBuilder::check_preconditions) for this handle, so it cannot lift the
    ///   refusal.
    /// - [`ShutDown`](crate::ErrorKind::ShutDown): the store handle was shut down.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a running diagnosis.
    pub async fn diagnose_after_repair(&self) -> Result<Diagnosis> {
        if self.client.store.skips_needed_check() {
            let message = "the refusal of a store cannot be lifted while its check is turned off";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        self.diagnose_for(Purpose::AfterRepair).await
    }

    fn diagnose_for(&self, purpose: Purpose) -> BoxFuture<'_, Result<Diagnosis>> {
        Box::pin(async move {
            self.client.ensure_open()?;
            let store = Arc::clone(&self.client.store);
            let diagnose = async move { Ok(store.diagnose_features(purpose).await) };
            self.client.call(Box::pin(diagnose)).await
        })
    }

    /// Checks whether locks exclude each other between two hosts, mounts, endpoints or regions.
    ///
    /// Call it in one process at each end, with the same `name`, within `limit`. The two processes
    /// find each other through the store, and race for two seconds. [`diagnose`](Self::diagnose)
    /// cannot show such faults.
    ///
    /// # Errors
    /// [`ShutDown`](crate::ErrorKind::ShutDown): the store handle was shut down. Faults of the
    /// store are findings.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a running diagnosis.
    #[doc(hidden)]
    pub async fn diagnose_together(&self, name: &str, limit: Duration) -> Result<Diagnosis> {
        self.race_with_partner(name.to_owned(), limit).await
    }

    fn race_with_partner(&self, name: String, limit: Duration) -> BoxFuture<'_, Result<Diagnosis>> {
        Box::pin(async move {
            self.client.ensure_open()?;
            let store = Arc::clone(&self.client.store);
            self.client.call(async move { Ok(store.diagnose_together(&name, limit).await) }).await
        })
    }

    /// A listing of the locks and of the work that runs [once](Self::once) whose names start with
    /// `prefix`, which may be any string. Only a dot before a slash is refused, as it is in a name.
    pub fn listing(&self, prefix: impl Into<String>) -> Listing {
        Listing::new(Arc::clone(&self.client), prefix.into())
    }

    /// The locks whose names start with `prefix` and whose [queues](LockInfo::waiters) have waiters,
    /// sorted by name.
    ///
    /// It lists the store's queues, and reads only the records that somebody waits for. A waiter that
    /// only polls has no ticket, and is not seen. That applies to the callers of a key, the
    /// candidates of an election, a quorum, and a plain lock for up to half of its TTL. A waiter that
    /// was killed may still appear for about a minute.
    ///
    /// # Errors
    /// A listing or a read failed, or was denied.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn waiters(&self, prefix: &str) -> Result<Vec<LockInfo>> {
        self.boxed_waiters(prefix).await
    }

    fn boxed_waiters(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<LockInfo>>> {
        let store = Arc::clone(&self.client.store);
        self.client.call_cancellable(waiters::find(store, prefix.to_owned())).boxed()
    }

    /// Deletes the old records whose names start with `prefix`, and reports what it kept and why.
    ///
    /// A record stays in the store after its release, so names such as `payments/42` pile up. This
    /// deletes those that are free and have long been unused, and results of [`once`](Self::once)
    /// that are past their retention too. [`PruneOptions`] says what else can go. With an empty
    /// `prefix`, it also deletes old tickets and scratch objects below `.leaselock/`.
    ///
    /// It is safe while the locks are in use, and concurrently with other pruners, because a record
    /// is only deleted if it has not changed since it was read. A pruned name can be used again. It
    /// has lost its history, its kind and its limit, but its fencing tokens keep increasing. Prune
    /// each store of a [`Quorum`](crate::quorum::Quorum) separately.
    ///
    /// Some servers ignore the condition of a delete, so each run begins with a check of up to 15
    /// seconds and about 350 requests. If the store fails it, no record is deleted, and
    /// [`PruneReport::unfit`] says so. That is always the case for a
    /// [store of your own](Self::from_object_store). The run then costs a listing, a read of each
    /// old record, and the deletions. Its memory does not grow with the number of names.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// use leaselock::prune::{KeptReason, PruneOptions};
    ///
    /// store.lock("payments/42").acquire().await?.release().await?;
    ///
    /// let report = store.prune("payments/", &PruneOptions::new()).await?;
    /// assert!(report.unfit.is_none());
    /// assert_eq!(report.kept[&KeptReason::Recent], 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the age is less than an hour.
    /// - [`InvalidName`](ErrorKind::InvalidName): `prefix` has a dot before a slash.
    /// - [`PermissionDenied`](ErrorKind::PermissionDenied): the store denied the check or the
    ///   listing. Or it denied some objects, and the run processed all others. The error then has
    ///   their number, and the first reason.
    /// - [`Unavailable`](ErrorKind::Unavailable): the check or the listing got no clear response,
    ///   or many objects in a row got none.
    /// - [`UnfitStore`](ErrorKind::UnfitStore): the run finished, but could not tell the age of some
    ///   objects, because the store's timestamps are missing or contradict each other.
    /// - [`ShutDown`](ErrorKind::ShutDown): the store handle was shut down.
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future ends the run, although the check is completed in the
    /// background, and deletions that were sent may still be applied. Call it again for the rest.
    pub async fn prune(&self, prefix: &str, options: &PruneOptions) -> Result<PruneReport> {
        self.boxed_prune(prefix, options).await
    }

    fn boxed_prune<'a>(
        &'a self,
        prefix: &'a str,
        options: &'a PruneOptions,
    ) -> BoxFuture<'a, Result<PruneReport>> {
        prune::run(&self.client, prefix, options).boxed()
    }

    /// Releases every lock that is held through this store, and waits for the writes of dropped
    /// futures.
    ///
    /// From then on, all acquisitions fail with [`ShutDown`](crate::ErrorKind::ShutDown), including
    /// those that are waiting. Work in [`run`](crate::LockGuard::run), `with` or `lead` is dropped
    /// at an await point. The history says `interrupted` for every guard that still exists, so
    /// release or drop those whose work is done first.
    ///
    /// A run of [`once`](Self::once) is the exception, because the next caller would repeat work
    /// that was cut off. It keeps its key and records its success as usual, so let it end before
    /// the process exits. The shutdown waits only for a success that is being recorded.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the shutdown.
    pub async fn shutdown(&self) -> ShutdownReport {
        Arc::clone(&self.client).shutdown().await
    }
}

/// # Building your own primitives
impl Store {
    /// Waits for at least `time` by a monotonic clock, which also counts while the
    /// host is suspended. It works on any executor, and suits the delay between two polls.
    ///
    /// # Errors
    /// [`ShutDown`](ErrorKind::ShutDown), immediately when the store handle is shut down.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn sleep(&self, time: Duration) -> Result<()> {
        self.client.sleep_until(self.clock().now().boot.plus(time)).await
    }

    /// A random number in the range `0.0..1.0`, for jitter: processes that sleep for the same time, or
    /// try names in the same order, collide again and again.
    ///
    /// It comes from the same source as the library's own jitter, so a forked process does not repeat
    /// it, and a simulation does.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(store: leaselock::Store) -> leaselock::Result<()> {
    /// store.sleep(Duration::from_secs(2).mul_f64(store.random())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn random(&self) -> f64 {
        // With more bits than an `f64` has digits, the quotient could be rounded to 1.
        let possible_results = 1_u128 << f64::MANTISSA_DIGITS;
        (self.client.store.rng.bits() % possible_results) as f64 / possible_results as f64
    }

    /// The ids of the tickets that this handle and its clones have in the queues of locks. It sends
    /// no request.
    ///
    /// A supervisor that has seen this process die can pass them to [`Lock::expire`], so that the
    /// next waiters need not wait for the tickets to expire.
    #[doc(hidden)]
    pub fn tickets(&self) -> Vec<HolderId> {
        self.client.tickets()
    }
}

/// For the recipes, such as elections and batches.
#[doc(hidden)]
impl Store {
    /// Whether the store has responded to a read from this handle or its clones. It sends no
    /// request.
    ///
    /// This tells two causes of [`Unavailable`](crate::ErrorKind::Unavailable) apart. After a
    /// response, the cause is an outage, and retrying makes sense. Before the first response, it
    /// may just as well be a wrong endpoint, which no amount of waiting corrects.
    pub fn has_responded(&self) -> bool {
        self.client.store.has_responded()
    }

    /// Checks that `name` is valid in this store, by the rules at [`lock`](Self::lock). It sends no
    /// request. Use it to refuse a bad name before hours of work, and not at its first use.
    ///
    /// The rules are the same for each `kind`, which only says what the message calls the name. A run
    /// also refuses a key that [seems to be made from a missing value](crate::once::check_key).
    ///
    /// # Errors
    /// [`InvalidName`](ErrorKind::InvalidName), with the rule that the name breaks.
    pub fn validate_name(&self, kind: Kind, name: &str) -> Result<()> {
        key::key_of(kind, self.prefix(), name)?;
        Ok(())
    }

    /// The record of `name` as this handle or its clones last read or wrote it in order to hold it. It
    /// sends no request, so it may be of any age, and shows neither waiters nor expiry.
    ///
    /// Right after an acquisition, it has the payload that the last holder left. Right after a run, it
    /// has the result if the store has acknowledged that. It is `None` if there was no readable record,
    /// and may become so once the name is no longer in use here.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let guard = store.lock("etl/nightly").acquire().await?;
    /// let checkpoint = store.last_seen(guard.name()).and_then(|info| info.payload);
    /// # Ok(())
    /// # }
    /// ```
    pub fn last_seen(&self, name: &str) -> Option<LockInfo> {
        // All kinds of one name share a record.
        let record = self.client.record(Kind::Lock, name).ok()?.last_seen()?;
        Some(LockInfo::from_record(name, &record, None, None))
    }

    /// Keeps the record of `name` for [`last_seen`](Self::last_seen) until the result is dropped, however
    /// many other names are used meanwhile.
    pub fn keep_last_seen(&self, name: &str) -> Box<dyn Send + Sync> {
        Box::new(self.client.record(Kind::Lock, name))
    }

    /// Whether the calling code is a part of the work of one of the holders in `info`, and so would
    /// wait for itself if it waited for that holder. It sends no request.
    ///
    /// This is true within [`Lock::with`], a `run` or a [`Holding`](crate::Holding), but not in a task
    /// that they have spawned, and in a program that `leaselock run` has started. Call it before you poll
    /// a lock that was [busy](Error::lock_info). The library's own waits fail with
    /// [`Deadlock`](ErrorKind::Deadlock) within such work.
    pub fn is_held_by_caller(&self, info: &LockInfo) -> bool {
        let Some(kind) = info.kind else { return false };
        // After a hand-off, the record shows another token than the caller has.
        self.client.target(kind, &info.name).nesting().is_some()
            || info.holders.iter().any(|it| self.client.is_held_by_caller(&info.name, it.token))
    }

    /// The time from which to calculate ages in `info`, which you have just read. It sends no request.
    ///
    /// It is the store's time, which is comparable with [`LockInfo::last_modified`] and
    /// [`ended_at`](crate::inspect::PastHolder::ended_at) whatever the hosts' clocks say. A bucket
    /// reports it with the read, and it may lag by a few seconds. A directory gets it from a temporary
    /// file. If the store does not report it, this host's time is used.
    ///
    /// # Errors
    /// [`Internal`](ErrorKind::Internal): the [runtime](StoreBuilder::runtime) of the store has ended.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn time_of_read(&self, info: &LockInfo) -> Result<SystemTime> {
        let time = match info.read_at {
            Some(time) => time,
            None => self.client.time_for_readers().await?,
        };
        Ok(time.into())
    }

    /// The host clocks with which the handle measures its leases: the system's, unless they were
    /// [replaced](StoreBuilder::clock). Code that takes its time from here follows the clock of a test,
    /// such as that of a [fake store](crate::testing).
    pub fn clock(&self) -> &dyn Clock {
        &*self.client.store.clock
    }
}

/// For the command and the packages for other languages.
#[doc(hidden)]
impl Store {
    /// How many records have been read by inspections and listings, for a display of progress.
    pub fn records_inspected(&self) -> u64 {
        self.client.store.inspections()
    }

    /// Whether a name certainly means the same lock in both stores. This is true for clones, and
    /// for stores with the same location, prefix, settings and credential provider.
    ///
    /// `false` proves nothing: a bucket has many endpoints, and other credentials may or may not
    /// lead to another tenant's bucket.
    pub fn has_same_records(&self, other: &Self) -> bool {
        self.client.store.has_same_records(&other.client.store)
    }

    /// A digest of the server and the bucket, or of the directory. A store in memory and a client of
    /// your own have none. It sends no request.
    ///
    /// Do not store the digest, because another build may use another hash function.
    pub fn address_digest(&self) -> Option<u64> {
        self.client.store.identity.map(|identity| identity.address)
    }

    /// Whether writes are waiting for the [store check](StoreBuilder::check_preconditions). It
    /// sends no request.
    pub fn is_being_checked(&self) -> bool {
        self.client.store.is_being_checked()
    }
}

impl StoreBuilder {
    fn new(location: StoreLocation) -> Self {
        Self {
            location,
            options: OpenOptions::default(),
            variables: None,
            has_custom_clock: false,
            allows_late_renewals: false,
            runtime: TaskRuntime::default(),
        }
    }

    /// Sets a store option by its name in `object_store`, such as `aws_endpoint`. It overrides the
    /// environment. Options in the URL override it.
    pub fn option(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.store_options.insert(key.into(), value.into());
        self
    }

    /// Sets how many requests the store may have in flight, from 16 to 4,096. This is the
    /// [option](Self::option) `max_requests`, and [`open`](Self::open) fails if it is out of range.
    ///
    /// Each request needs a file descriptor, so the default is an eighth of the process's limit, and at
    /// most 256. That leaves room for the three stores of a quorum. Raise it if one process takes
    /// hundreds of locks a second. A [store of your own](Store::from_object_store) has no limit by
    /// default, and `memory:///` refuses one.
    pub fn max_requests(self, limit: usize) -> Self {
        self.option("max_requests", limit.to_string())
    }

    /// Sets several [options](Self::option).
    pub fn options<K: Into<String>, V: Into<String>>(
        mut self,
        options: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        for (key, value) in options {
            self = self.option(key, value);
        }
        self
    }

    /// Gives the store these environment variables instead of those of the process.
    ///
    /// They then decide everything that the environment can: the endpoint, credentials, profiles,
    /// the home directory, proxies and the system's certificates. A program that provides
    /// credentials, such as a `credential_process`, gets exactly these, so include `PATH` if you
    /// use one.
    ///
    /// Without this call, the store copies the process environment when it is opened.
    ///
    /// # Examples
    /// ```
    /// let builder = leaselock::Store::builder("s3://bucket/locks")
    ///     .environment([("AWS_PROFILE", "staging"), ("HOME", "/srv/tenant-7")]);
    /// ```
    pub fn environment<K: Into<OsString>, V: Into<OsString>>(
        mut self,
        variables: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        self.variables = Some(Variables::new(variables));
        self
    }

    /// Trusts the certificates in `pem`, which is the content of a PEM file, in addition to the
    /// system's and those of earlier calls. They apply to a cloud store, its proxy and its token
    /// services.
    ///
    /// Opening such a store fails with [`InvalidOptions`](ErrorKind::InvalidOptions) if `pem` has
    /// no valid certificate. Other stores ignore it.
    pub fn root_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.options.root_certificates.push(pem.into());
        self
    }

    fn variables(&self) -> Variables {
        self.variables.clone().unwrap_or_else(Variables::of_process)
    }

    /// Adds a prefix for all keys, below the one in the URL.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.options.prefix = Some(prefix.into());
        self
    }

    /// Whether to check that the store honours conditional writes. On by default.
    ///
    /// The first lock on a new prefix waits for the check, even beyond its own timeout. That is
    /// about 30 round trips with about 700 requests, or about 20 requests on the official AWS,
    /// Google Cloud and Azure endpoints. If several processes start together, one checks and the
    /// others wait for its result. Local directories and memory need no check.
    ///
    /// The check cache, an object under `.leaselock/`, then spares all processes the check. After
    /// 30 days one of them repeats it in the background, and no lock waits for that. If the store
    /// fails then, further acquisitions return [`UnfitStore`](crate::ErrorKind::UnfitStore).
    /// A store that any check has seen to let two writers win stays refused until
    /// [`Store::diagnose_after_repair`] passes. Without the check, that refusal is ignored.
    ///
    /// # Your own client
    ///
    /// The library sees neither the endpoint nor the wrappers of [your own client](Store::from_object_store).
    /// So each handle tests it with about 15 requests, where a URL needs one read. Only the result of the
    /// races is saved, in one object under `.leaselock/` for each name (`Display`) of a client. That has a price:
    ///
    /// - After 30 days, the next processes wait for the races again. If their clocks are more than five
    ///   minutes off, all do.
    /// - A pass also covers another server or a new wrapper if the name stays the same, as it does inside
    ///   a `PrefixStore`. After such a change, open a `Store` on that client with the same prefix, or with
    ///   none for [`Store::objects_on`], and call [`Store::diagnose`], which revokes the pass if it fails.
    ///   `leaselock doctor` does not.
    /// - Once two writers have won, all clients of that name run the races and log a warning, until you
    ///   delete the object that it names.
    pub fn check_preconditions(mut self, on: bool) -> Self {
        self.options.check = on;
        self
    }

    /// Sends no copies of slow requests, for a test that holds up one request and follows its fate.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn without_hedging(mut self) -> Self {
        self.options.hedges = false;
        self
    }

    /// Gives a store of your own the check cache of a bucket, for simulations of many processes.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn simulate_bucket(mut self) -> Self {
        self.options.simulates_bucket = true;
        self
    }

    /// Treats a store of your own as a cloud, whose responses have dates. The store has to report
    /// each read and write to a [`SimulatedConnector`](crate::internals::SimulatedConnector).
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn simulate_cloud(mut self, has_digest_etags: bool) -> Self {
        self.options.simulate_cloud(has_digest_etags);
        self
    }

    /// Gives a store of your own a conditional delete, so that simulations can prune it. It has to
    /// pass the check at the start of each run, on objects whose names begin `.leaselock/check-`.
    #[cfg(feature = "__internals")]
    #[doc(hidden)]
    pub fn conditional_delete(
        mut self,
        delete: Arc<dyn crate::storage::backend::delete::ConditionalDelete>,
    ) -> Self {
        self.options.conditional_delete = Some(delete);
        self
    }

    /// Gets the credentials of a cloud store from `callback`, and from nowhere else. Region and
    /// endpoint still come from the environment. This method needs a cloud feature, such as `aws`.
    ///
    /// The library caches the credentials, and refreshes them in the background before they
    /// [expire](Credentials::expires_at). It also calls back if the store refuses them, at most every
    /// 2 seconds. The callback runs on the thread that renews leases, so it must not block, and it
    /// has 60 seconds to return. If it fails, the last credentials stay in use. Without any, requests
    /// fail with [`MissingCredentials`](ErrorKind::MissingCredentials).
    ///
    /// Stores can only [share](Self::open) credentials if they get clones of the same `Arc`.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use std::time::SystemTime;
    ///
    /// use leaselock::Store;
    /// use leaselock::credentials::Credentials;
    ///
    /// # async fn ask_vault() -> std::io::Result<(String, SystemTime)> { Err(std::io::Error::other("sealed")) }
    /// let builder = Store::builder("gs://bucket/locks").credentials(Arc::new(|_reason| async {
    ///     let (token, end) = ask_vault().await?;
    ///     Ok(Credentials::bearer_token(token).expires_at(end))
    /// }));
    /// ```
    #[cfg(feature = "__http")]
    pub fn credentials<F, A>(mut self, callback: Arc<F>) -> Self
    where
        F: Fn(RefreshReason) -> A + Send + Sync + ?Sized + 'static,
        A: Future<Output = Result<Credentials, CallbackError>> + Send + 'static,
    {
        self.options.credentials = Some(Callback::new(callback));
        self
    }

    /// Replaces the clocks, for tests and simulations.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.options.clock = clock;
        self.has_custom_clock = true;
        self
    }

    /// Makes all randomness repeatable, for simulations only: in production, nonces and ids must
    /// never repeat.
    #[doc(hidden)]
    pub fn seed(mut self, seed: u64) -> Self {
        self.options.rng = Arc::new(SeededRandomness::new(seed));
        self
    }

    /// Lets the library keep renewing a lease after its deadline, until the store responds or the
    /// guard ends. Off by default. It applies to every guard of this store, and to a
    /// quorum if all its stores have it.
    ///
    /// This is for a supervisor that can suspend its work from outside, for example with `SIGSTOP`.
    /// Such work can then survive a store outage, or a host suspend, with its lock and its fencing
    /// token. A renewal only succeeds if no other holder came in between. If one did, the lease is
    /// lost as usual.
    ///
    /// **You must suspend the work by the [deadline](crate::LeaseStatus::boot_deadline) yourself**,
    /// because another process may take the lock from then on. The lease is then
    /// [overdue](crate::LeasePhase::Overdue): [`is_held`](crate::LockGuard::is_held) is false, and
    /// `run` and `release` fail, but **[`lost`](crate::LockGuard::lost) does not complete**. Let the
    /// work continue only when the [watch](crate::LockGuard::watch) reports that the lease is held
    /// again. There is no timeout, so drop the guard when you have waited long enough.
    ///
    /// A reader or a permit among more than four holders is still lost if the pause begins before
    /// the first renewal of its ticket, which is usually a third of the TTL after it began to wait.
    pub fn late_renewals(mut self, on: bool) -> Self {
        self.allows_late_renewals = on;
        self
    }

    /// Sets where the library's tasks run.
    pub fn runtime(mut self, runtime: TaskRuntime) -> Self {
        self.runtime = runtime;
        self
    }

    /// Opens the store. Opening a cloud store sends no request: the first use of a lock does.
    ///
    /// Identical cloud stores in one process share their credentials and connections, even if one
    /// is dropped before the next is opened. Stores are identical if they have the same URL,
    /// options, environment variables, root certificates and credential provider, and if no
    /// credentials file has changed in between. The process remembers the last 16, and keeps their
    /// providers alive. Locks and a [shutdown](Store::shutdown) are never shared. A store
    /// with [`TaskRuntime::Current`] or a [clock](Self::clock) of your own shares nothing.
    ///
    /// # Errors
    /// - [`Unavailable`](crate::ErrorKind::Unavailable): the file system did not respond within
    ///   10 s.
    /// - Others: the URL or an option is invalid, or the directory cannot be used.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn open(self) -> Result<Store> {
        self.boxed_build().await
    }

    fn boxed_build(self) -> BoxFuture<'static, Result<Store>> {
        self.build().boxed()
    }

    async fn build(mut self) -> Result<Store> {
        let tasks = self.runtime.start()?;
        let variables = self.variables();
        self.options.variables = variables.clone();

        // A connection is served by the runtime in which it was made, and a runtime of the program
        // may end or be blocked while another store needs that connection. A client also keeps the
        // clock with which it was made.
        self.options.may_share_client =
            self.runtime == TaskRuntime::Dedicated && !self.has_custom_clock;

        let (store, url) = match self.location {
            StoreLocation::Url(url) => open_with_timeout(url, self.options).await?,
            StoreLocation::Objects(objects) => open::object_store(objects, self.options)?,
        };

        let client = Client::new(store, url, tasks, self.allows_late_renewals, &variables);
        Ok(Store::with_client(client))
    }
}

/// For the command and the packages for other languages.
#[doc(hidden)]
impl StoreBuilder {
    /// Whether this is a cloud store on a host without root certificates, such as a slim container.
    ///
    /// A program that brings [its own](Self::root_certificates) can call this first, and so spare
    /// all other hosts the time to load them. The result depends on the
    /// [environment](Self::environment). It blocks to look for a few files, but reads none.
    pub fn lacks_root_certificates(&self) -> bool {
        match &self.location {
            StoreLocation::Url(url) => open::lacks_root_certificates(url, &self.variables()),
            StoreLocation::Objects(_) => false,
        }
    }
}

/// Opens the store at `url`, and returns it together with a form of the URL that is safe to print.
///
/// Opening reads directories and files with credentials, whose file system may hang (hazard H32). A
/// blocked system call cannot be cancelled, so we make the calls on a thread of their own, which we
/// leave behind after the timeout. On the caller's thread they would block its executor for good.
async fn open_with_timeout(url: String, options: OpenOptions) -> Result<(RecordStore, String)> {
    let clock = Arc::clone(&options.clock);

    let (reply_to, reply) = oneshot::channel();
    let open_and_reply = move || {
        // The caller may have stopped waiting.
        let _ = reply_to.send(open::url(&url, options));
    };
    let thread = thread::Builder::new().name("leaselock-open".to_owned());
    thread.spawn(open_and_reply).map_err(|error| {
        Error::new(ErrorKind::Internal, "a thread could not be started").caused_by(error)
    })?;

    match timeout(&*clock, OPEN_TIMEOUT, reply).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(_closed)) => Err(Error::new(ErrorKind::Internal, "opening the store panicked")),
        Err(timed_out) => {
            let message =
                "the file system with the store's directory or credentials does not respond";
            Err(Error::new(ErrorKind::Unavailable, message).caused_by(timed_out))
        }
    }
}

impl Quorum {
    /// A quorum of these stores: an odd number, with independent failures.
    ///
    /// All users of a lock must name the same stores with the same prefixes, in any order. Prefixes
    /// of different stores may differ. If you replace the [clock](crate::StoreBuilder::clock), use
    /// the same one for all stores.
    ///
    /// # Errors
    /// [`InvalidOptions`](crate::ErrorKind::InvalidOptions): an even number, which tolerates no more
    /// failures than one store less. Or a store is listed twice, as far as its URL and its endpoint
    /// show. Different credentials do not make it two stores.
    pub fn new(stores: impl IntoIterator<Item = Store>) -> Result<Self> {
        Self::of_clients(stores.into_iter().map(|store| store.client).collect())
    }
}

//! The driver's interface to the rest of the library: a [`Client`] for an open store, and a
//! [`LockTarget`] for one lock in that store. `Client` also wires the parts of the driver together.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::BoxStream;
use leaselock_io::runtime::clock::{BootTime, ClockReading, WallTime, timeout};
use leaselock_io::runtime::log_queue::{self, displayed, log_later};
use leaselock_io::runtime::tasks::Tasks;
use leaselock_io::runtime::variables::Variables;
use proto::lease::{DEFAULT_REQUEST_TIMEOUT, LeaseConfig};
use proto::machine::{AcquireRequest, Role, Update, Wait, too_many_conflicts};
use proto::protocol::admission::Access;
use proto::record::{Explanation, HolderEntry, Kind, MAX_PERMITS, Record};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use tokio::sync::{mpsc, oneshot, watch};

use crate::driver::acquire::AcquireHandle;
use crate::driver::candidate::pause_before_campaign;
use crate::driver::contention::{self, CONTENTION_TIMEOUT};
pub use crate::driver::guards::ShutdownReport;
use crate::driver::list::Selection;
use crate::driver::outcome::AcquireOutcome;
use crate::driver::record::{Driver, RecordHandle, RecordUse};
use crate::driver::services::Services;
use crate::driver::{execute, list, telemetry, waiting};
use crate::inspect::{ListedName, LockInfo};
use crate::lease::events::Call;
use crate::lease::guard::{LeaseBackend, LockGuard};
use crate::lease::holding::{HeldLock, Holding, Nesting, waits_for_itself};
use crate::lease::options::LockOptions;
use crate::lease::primitive::Primitive;
use crate::storage::{OnOutage, RecordStore, key};

/// How long a shutdown waits for releases and cleanups. Any leases that remain are left to expire.
/// Without a timeout, an unresponsive store could keep the program from exiting.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an unsuccessful acquisition waits for its ticket (its place in the lock's queue) to be
/// removed, which takes a request or two. If the store is slower than this or down, the call
/// returns and the removal continues in the background.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The environment variable in which `leaselock run` tells its child which locks it's running
/// under.
const HELD_BY_OUTER_COMMANDS: &str = "LEASELOCK_HELD";

/// State shared by all handles to one open store.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) store: Arc<RecordStore>,
    pub(crate) url: String,
    /// Spawns tasks that a shutdown doesn't wait for.
    pub(crate) detached_tasks: Tasks,
    services: Arc<Services>,
    driver: Arc<Driver>,
    /// Locks held by the `leaselock run` commands that this process is running under.
    inherited: Vec<HeldLock>,
}

impl Client {
    pub(crate) fn new(
        store: RecordStore,
        url: String,
        tasks: Tasks,
        allows_late_renewals: bool,
        variables: &Variables,
    ) -> Self {
        let store = Arc::new(store);
        let services =
            Arc::new(Services::new(Arc::clone(&store), tasks.clone(), allows_late_renewals));

        // A store that starts out verified never needs the store check.
        if !store.check().is_verified() {
            // Refreshing the check must never delay program exit, so a shutdown cancels this task.
            // Dropping `services` also cancels it, by closing the channel.
            let store = Arc::clone(&store);
            let mut closing = services.closing();
            tasks.spawn(async move {
                tokio::select! {
                    biased;
                    _ = closing.wait_for(|closing| *closing) => {}
                    () = store.check().keep_checked() => {}
                }
            });
        }

        let driver = Arc::new(Driver::new(Arc::clone(&services), execute::start));

        Self {
            store,
            url,
            detached_tasks: tasks,
            services,
            driver,
            inherited: HeldLock::from_lines(
                variables.exact(HELD_BY_OUTER_COMMANDS).unwrap_or_default(),
            ),
        }
    }

    /// Returns a target for an exclusive lease that has its own renewals and isn't fair.
    pub(crate) fn target(self: &Arc<Self>, kind: Kind, name: impl Into<String>) -> LockTarget {
        let primitive = match kind {
            Kind::RwLock => Primitive::Writer,
            Kind::Semaphore => Primitive::Permits,
            Kind::Once => Primitive::Once,
            _ => Primitive::Lock,
        };
        LockTarget {
            client: Arc::clone(self),
            kind,
            primitive,
            name: name.into(),
            access: Access::EXCLUSIVE,
        }
    }

    /// Returns a handle to the named record. All handles to a record share one machine.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub(crate) fn record(&self, kind: Kind, name: &str) -> Result<RecordHandle> {
        self.driver.record(kind, name)
    }

    /// Reads a record from the store for display. This bypasses the machine and writes nothing. An
    /// absent or corrupt record is reported in the result, not as an error.
    pub(crate) fn inspect<'a>(
        &'a self,
        kind: Kind,
        name: &'a str,
    ) -> BoxFuture<'a, Result<LockInfo>> {
        Box::pin(async move {
            // A shutdown cancels the retries below so that it doesn't have to wait for them. After
            // a shutdown, we still allow a single attempt.
            if self.ensure_open().is_err() {
                return self.try_inspect(kind, name).await;
            }
            let key = key::key_of(kind, &self.store.prefix, name)?;
            let read = list::read(Arc::clone(&self.store), name.to_owned(), key, OnOutage::Retry);
            self.call_cancellable(Box::pin(read)).await
        })
    }

    /// Like [`inspect`](Self::inspect), but doesn't retry.
    pub(crate) fn try_inspect<'a>(
        &'a self,
        kind: Kind,
        name: &'a str,
    ) -> BoxFuture<'a, Result<LockInfo>> {
        Box::pin(async move {
            let key = key::key_of(kind, &self.store.prefix, name)?;
            let read = list::read(Arc::clone(&self.store), name.to_owned(), key, OnOutage::Fail);
            self.call(Box::pin(read)).await
        })
    }

    /// Whether the calling task is part of the work that holds `name` with this `token`. If so, the
    /// hold can't end until the task returns.
    pub(crate) fn is_held_by_caller(&self, name: &str, token: FencingToken) -> bool {
        let scopes = Holding::enclosing();
        let in_scope = scopes.iter().flat_map(|scope| scope.still_held());
        let mut held = in_scope.chain(self.inherited.iter().cloned());
        held.any(|lock| lock.name == name && lock.token == token)
    }

    /// Returns the store's time if it's available without a request, and the local time otherwise.
    pub(crate) fn time_for_readers(&self) -> BoxFuture<'_, Result<WallTime>> {
        let store = Arc::clone(&self.store);
        self.call(async move { Ok(store.time().for_readers(DEFAULT_REQUEST_TIMEOUT).await) })
            .boxed()
    }

    /// Reads the selected records. This includes free locks, since records outlive a release.
    pub(crate) fn list(&self, selection: Selection) -> BoxStream<'static, Result<LockInfo>> {
        self.reader().selected(selection)
    }

    /// Returns a reader for the records of one listing.
    pub(crate) fn reader(&self) -> list::Reader {
        list::Reader::new(&self.services)
    }

    /// Lists the names of the selected records, held or not, without reading the records.
    pub(crate) fn names(&self, selection: Selection) -> BoxStream<'static, Result<ListedName>> {
        list::names(&self.services, selection)
    }

    /// Spawns `task` and returns a stream of the items that it sends, buffering at most `capacity`
    /// of them. The task is cancelled when the stream is dropped or a shutdown begins.
    pub(crate) fn stream<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        capacity: usize,
        task: impl FnOnce(mpsc::Sender<T>) -> F,
    ) -> BoxStream<'static, T> {
        list::stream_from_task(&self.services, capacity, task)
    }

    /// Spawns a task that a shutdown waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.services.spawn(task);
    }

    /// Like [`spawn`](Self::spawn), but runs the task on this thread until it first yields. This is
    /// faster when the caller is waiting for the result.
    pub(crate) fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.services.spawn_inline(task);
    }

    /// Runs `work` in a library task and returns its result. The work runs to completion even if
    /// the returned future is dropped (hazard H16).
    pub(crate) fn call<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> impl Future<Output = Result<T>> + Send {
        // Box to erase the type. Otherwise the caller's future would contain the types of the whole
        // storage layer, and nesting it in two of our primitives would exceed the compiler's
        // recursion limit.
        self.services.call(work.boxed())
    }

    /// Like [`call`](Self::call), but cancels `work` when the returned future is dropped or a
    /// shutdown begins. Only for work that does nothing but read and wait.
    pub(crate) fn call_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> impl Future<Output = Result<T>> + Send {
        self.services.call_cancellable(work.boxed())
    }

    /// Sleeps until `time`, or returns an error when a shutdown begins. The sleep runs in a library
    /// task, because the caller's executor may have no timers.
    pub(crate) fn sleep_until(&self, time: BootTime) -> BoxFuture<'_, Result<()>> {
        let clock = Arc::clone(&self.store.clock);
        let sleep = async move {
            clock.sleep_until(time).await;
            Ok(())
        };
        self.call_cancellable(sleep).boxed()
    }

    /// Checks that new work may start.
    ///
    /// # Errors
    /// Fails once a shutdown has begun, because the shutdown might not release locks that new work
    /// acquires.
    pub(crate) fn ensure_open(&self) -> Result<()> {
        self.services.ensure_open()
    }

    /// Returns a receiver whose value becomes `true` when a shutdown begins.
    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.services.closing()
    }

    /// Returns the backends of all guards for `name` whose leases are still live.
    pub(crate) fn leases_named(&self, name: &str) -> Vec<Arc<dyn LeaseBackend>> {
        self.services.guards.leases_named(name)
    }

    /// Returns the ids of the tickets that this process is renewing.
    pub(crate) fn tickets(&self) -> Vec<HolderId> {
        let held = self.record_uses().into_iter().filter(|record| record.is_held);
        let mut ids: Vec<_> = held.filter_map(|it| Some(key::ticket_at(&it.key)?.id)).collect();
        ids.sort_unstable();
        ids
    }

    /// Reports how this process is currently using each of its records.
    pub(crate) fn record_uses(&self) -> Vec<RecordUse> {
        self.driver.record_uses()
    }

    /// Refuses new work, cancels all acquisitions, releases idle guards, and waits for the writes.
    ///
    /// # Cancel safety
    /// Once the future has been polled, dropping it doesn't stop the shutdown.
    pub(crate) fn shutdown(self: Arc<Self>) -> BoxFuture<'static, ShutdownReport> {
        Box::pin(async move {
            // Cancel acquisitions first, or a release could hand its lock off to one of them.
            self.services.begin_shutdown();
            self.driver.cancel_all_acquisitions();

            // Use a detached task, or the shutdown would wait for itself.
            let (reply_to, report) = oneshot::channel();
            let caller = thread::current().id();
            self.detached_tasks.clone().spawn(async move {
                let _ = reply_to.send(self.release_and_flush(caller).await);
            });
            // There's no report if the runtime dropped the task.
            let report = report.await.unwrap_or_default();
            log_queue::flush();
            report
        })
    }

    /// Releases idle guards and waits up to [`SHUTDOWN_TIMEOUT`] for this store's writes to finish.
    /// Leases that haven't been released by then are left to expire.
    async fn release_and_flush(&self, caller: ThreadId) -> ShutdownReport {
        let mut report = ShutdownReport::default();
        let flushed = async {
            // Record these holds as interrupted: the program hasn't said that their work is
            // finished.
            let cause = Explanation::interrupted("the store was shut down");

            // Don't release the keys of `once` runs. We can't stop their work, and the next caller
            // would repeat it.
            let is_lock = |kind| kind != Kind::Once;
            self.services
                .guards
                .release_all(cause, is_lock, caller, &self.detached_tasks, &mut report)
                .await;

            // Cancelled acquisitions and previously dropped guards may still have writes pending.
            self.services.wait_for_shutdown_tokens().await;
        };

        if let Err(late) = timeout(&*self.store.clock, SHUTDOWN_TIMEOUT, flushed).await {
            log_later!(
                WARN,
                late = displayed(late),
                "the store was shut down with writes in flight"
            );
        }
        report
    }
}

/// Identifies a lock and how a primitive wants to hold it.
#[derive(Clone, Debug)]
pub(crate) struct LockTarget {
    pub(crate) client: Arc<Client>,
    pub(crate) kind: Kind,
    /// Determines which options are allowed. `kind` isn't enough, because several primitives share
    /// one kind of record.
    pub(crate) primitive: Primitive,
    pub(crate) name: String,
    pub(crate) access: Access,
}

impl LockTarget {
    /// Returns a handle to this lock's machine, which is shared by all users of the name in this
    /// store. Sends no request.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub(crate) fn record(&self) -> Result<RecordHandle> {
        self.client.record(self.kind, &self.name)
    }

    /// If the calling code already holds this lock in a way that would block this acquisition,
    /// returns how it holds the lock. Sends no request.
    pub(crate) fn nesting(&self) -> Option<Nesting> {
        Holding::nesting(&self.client.store, &self.name, self.kind, self.access.permits)
    }

    /// Fails if `wait` has no deadline and would deadlock because the calling code holds this lock.
    pub(crate) fn refuse_endless_wait(&self, wait: Wait) -> Result<()> {
        if wait == Wait::Forever && self.nesting().is_some() {
            return Err(waits_for_itself(&self.name));
        }
        Ok(())
    }

    /// Extends `wait` by the time spent on the store check since `called`, when the call began. A
    /// call with several steps uses this before each later step, so that the check doesn't count
    /// towards its timeout.
    pub(crate) fn wait_without_check(&self, wait: Wait, called: BootTime) -> Wait {
        wait.extended_by(self.client.store.check().check_time_since(called))
    }

    /// Begins a call for this lock. Returns `None` if its events aren't reported.
    pub(crate) fn begin_call(&self, options: &LockOptions) -> Option<Call> {
        if options.is_internal { None } else { Call::begin(&*self.client.store.clock) }
    }

    /// Wraps `acquisition`, so that `call` reports if it has to wait for this lock.
    pub(crate) fn reporting_wait<'a, T: Send + 'a>(
        &self,
        call: Option<&'a Call>,
        wait: Wait,
        acquisition: BoxFuture<'a, T>,
    ) -> BoxFuture<'a, T> {
        if let Some(call) = call
            && call.wants_waiting()
            && wait != Wait::Try
            && let Ok(record) = self.record()
        {
            return waiting::report_during(record, call, acquisition).boxed();
        }
        acquisition
    }

    /// Like [`guard`](Self::guard), for a guard that goes straight to the caller, with its events.
    pub(crate) fn guard_for_caller<'a>(
        &'a self,
        options: &'a LockOptions,
        wait: Wait,
    ) -> BoxFuture<'a, Result<LockGuard>> {
        let acquisition = self.guard(options, wait);
        let Some(call) = self.begin_call(options) else { return acquisition };
        Box::pin(async move {
            let guard = self.reporting_wait(Some(&call), wait, acquisition).await?;
            guard.state.report_acquired(&call);
            Ok(guard)
        })
    }

    /// Like [`acquire`](Self::acquire), but treats a busy lock as an error. Only for primitives
    /// that don't store results.
    pub(crate) fn guard<'a>(
        &'a self,
        options: &'a LockOptions,
        wait: Wait,
    ) -> BoxFuture<'a, Result<LockGuard>> {
        Box::pin(async move {
            self.refuse_endless_wait(wait)?;
            let outcome = if options.is_candidate && wait != Wait::Try {
                // Boxed so that this rarely used future doesn't bloat every acquisition.
                Box::pin(self.campaign(options, wait)).await
            } else {
                self.acquire(options, wait).await
            };
            outcome?.into_guard(&self.name)
        })
    }

    /// Like [`acquire`](Self::acquire), but first pauses if this candidate's last term went wrong.
    /// The read that shows this replaces the acquisition's first read.
    async fn campaign(&self, options: &LockOptions, wait: Wait) -> Result<AcquireOutcome> {
        let config = self.lease_config(options)?;
        let clock = &self.client.store.clock;
        // Keep the handle until we return, or the machine would forget what it has read.
        let record = self.record()?;
        self.client.ensure_open()?;

        // A bare 404 can be trusted here, because the acquisition creates a missing record.
        let request_timeout = config.request_timeout;
        let update = Update { request_timeout, doubts_bare_404: false, ..Update::DEFAULT };
        let give_up_at = wait.clamp_to_deadline(clock.now().boot.plus(request_timeout));
        let snapshot = tokio::select! {
            biased;
            snapshot = record.read(update) => snapshot.ok(),
            _ = self.client.sleep_until(give_up_at) => None,
        };
        // Leave a failing store to the acquisition, which retries and reports the error.
        let Some(snapshot) = snapshot else { return self.acquire(options, wait).await };

        let now = clock.now();
        let (_, head_start) = options.polling.unwrap_or_default().bounds();
        let pause = snapshot.record().map_or(Duration::ZERO, |current| {
            pause_before_campaign(current, &config, head_start, now.wall)
        });
        if pause.is_zero() {
            return self.acquire_after_read(options, wait, true).await;
        }

        log_later!(
            INFO,
            election = displayed(&self.name),
            pause = displayed(format_args!("{pause:?}")),
            "letting other candidates go first"
        );
        self.client.sleep_until(wait.clamp_to_deadline(now.boot.plus(pause))).await?;
        self.acquire(options, wait).await
    }

    /// Acquires the lock with a new holder id.
    ///
    /// # Errors
    /// Fails if the name or the options are invalid, or if the acquisition fails.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the acquisition and undoes its writes.
    pub(crate) async fn acquire(
        &self,
        options: &LockOptions,
        wait: Wait,
    ) -> Result<AcquireOutcome> {
        self.acquire_after_read(options, wait, false).await
    }

    /// Like [`acquire`](Self::acquire), but can start from the current snapshot. Set
    /// `has_just_read` only if you called [`RecordHandle::read`] a moment ago.
    pub(crate) async fn acquire_after_read(
        &self,
        options: &LockOptions,
        wait: Wait,
        has_just_read: bool,
    ) -> Result<AcquireOutcome> {
        let config = self.lease_config(options)?;
        telemetry::report_attempt();

        let start = || self.start_with_new_id(Arc::clone(&config), wait, has_just_read);
        let began = self.client.store.clock.now();
        let mut outcome = match &options.dead_if {
            None => start()?.reply().await,
            // Boxed so that this large, rarely used future doesn't bloat every acquisition.
            Some(dead_if) => Box::pin(dead_if.acquire(start, &config.owner, wait)).await,
        };
        if outcome.as_ref().is_ok_and(AcquireOutcome::is_contended) {
            outcome = if wait == Wait::Try {
                Box::pin(self.outlast_contention(&config, began)).await
            } else {
                Err(too_many_conflicts(&self.name))
            };
        }
        if let Ok(AcquireOutcome::Acquired(guard)) = &outcome {
            guard.state.on_delivered();
        }
        if wait != Wait::Try && matches!(outcome, Ok(AcquireOutcome::Busy { .. }) | Err(_)) {
            self.wait_for_withdrawal().await;
        }
        outcome.inspect(telemetry::report_if_busy)
    }

    /// Continues a call without a wait that `began` at this time, and whose first attempt only lost
    /// races. See [`contention::outlast`].
    async fn outlast_contention(
        &self,
        config: &Arc<LeaseConfig>,
        began: ClockReading,
    ) -> Result<AcquireOutcome> {
        let store = &self.client.store;
        let deadline =
            began.boot.plus(CONTENTION_TIMEOUT + store.check().check_time_since(began.boot));
        let attempt = || async {
            // The last attempt's ticket would look like a waiter ahead of us.
            self.wait_for_withdrawal().await;
            if store.clock.now().boot >= deadline {
                return Err(too_many_conflicts(&self.name));
            }
            let id = HolderId::from_random(store.rng.bits());
            let request = self.request(id, Arc::clone(config), Role::Single, Wait::Try);
            // Keep the call's place, so that later waiters don't count as being ahead of it.
            let request = AcquireRequest { since: began, ..request };
            AcquireHandle::start(self.record()?, request, None).reply().await
        };
        contention::outlast(&self.name, attempt, self.client.sleep_until(deadline)).await
    }

    /// After an unsuccessful acquisition, waits for its ticket to leave the queue.
    ///
    /// A serverless function is frozen as soon as it returns. If it left its ticket in the queue,
    /// the waiters behind it would be blocked for a whole TTL even though the lock is free.
    async fn wait_for_withdrawal(&self) {
        let Ok(record) = self.record() else { return };
        let Some(flush) = record.flush_unused_tickets() else { return };
        let limit = self.client.store.clock.now().boot.plus(WITHDRAWAL_TIMEOUT);
        tokio::select! {
            biased;
            () = flush => {}
            _ = self.client.sleep_until(limit) => {}
        }
    }

    /// Starts an acquisition that isn't part of a quorum.
    ///
    /// The id is random because we use it to recognise our own writes. With a reused id, we could
    /// mistake an earlier acquisition's entry for this one's.
    fn start_with_new_id(
        &self,
        config: Arc<LeaseConfig>,
        wait: Wait,
        has_just_read: bool,
    ) -> Result<AcquireHandle> {
        let id = HolderId::from_random(self.client.store.rng.bits());
        let request =
            AcquireRequest { has_just_read, ..self.request(id, config, Role::Single, wait) };
        Ok(AcquireHandle::start(self.record()?, request, None))
    }

    /// Submits an acquisition to the record's machine. `id` must not have been used by any earlier
    /// acquisition.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub(crate) fn start_acquire(
        &self,
        id: HolderId,
        config: Arc<LeaseConfig>,
        role: Role,
        wait: Wait,
    ) -> Result<AcquireHandle> {
        let request = self.request(id, config, role, wait);
        Ok(AcquireHandle::start(self.record()?, request, None))
    }

    fn request(
        &self,
        id: HolderId,
        config: Arc<LeaseConfig>,
        role: Role,
        wait: Wait,
    ) -> AcquireRequest {
        let access = Access { queue: self.access.queue || config.fair, ..self.access };
        let since = self.client.store.clock.now();
        AcquireRequest {
            id,
            kind: self.kind,
            access,
            config,
            role,
            since,
            wait,
            has_just_read: false,
        }
    }

    /// Creates a guard for a detached lease. The caller must have just renewed `entry` with an
    /// update, and `sent` must be a timestamp taken before that update was sent.
    pub(crate) async fn resume(
        &self,
        config: LeaseConfig,
        entry: &HolderEntry,
        sent: ClockReading,
    ) -> Result<LockGuard> {
        let request = AcquireRequest {
            id: entry.id,
            kind: self.kind,
            access: Access::EXCLUSIVE,
            // A guard refuses to detach if its config allows hand-offs, as the default config does.
            // Turn them off: a resumed lease is never handed off anyway, and it must be able to
            // move on to yet another process.
            config: Arc::new(LeaseConfig { local_handoff: false, ..config }),
            role: Role::Single,
            since: sent,
            wait: Wait::Try,
            has_just_read: false,
        };

        let mut acquisition = AcquireHandle::start(self.record()?, request, Some(entry));
        match acquisition.reply().await? {
            AcquireOutcome::Acquired(guard) => {
                guard.state.on_resumed();
                guard.state.on_delivered();
                Ok(guard)
            }
            // Defensive: the machine grants a resumed lease immediately, and never reports it as
            // busy or done.
            _ => Err(Error::new(ErrorKind::Internal, "a resumed lease has no guard")),
        }
    }

    /// Updates the record with the result of `decide`, like [`RecordHandle::update`]. Returns the
    /// new record if one was written.
    ///
    /// # Errors
    /// Fails if the update fails or the record is corrupt.
    pub(crate) async fn rewrite(
        &self,
        update: Update,
        decide: impl Fn(Option<&Record>, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Option<Record>> {
        self.record()?.rewrite(update, decide).await
    }

    /// Validates `options`, including whether this primitive supports them, and returns the config.
    pub(crate) fn lease_config(&self, options: &LockOptions) -> Result<Arc<LeaseConfig>> {
        self.primitive.ensure_supports(options)?;
        if self.kind == Kind::Semaphore {
            check_permits(self.access.permits, self.access.limit)?;
        }

        self.client.services.lease_config(options)
    }
}

/// Validates a semaphore request. Rejects a `limit` that the record format doesn't allow, and a
/// number of `permits` that could never be granted and so would block the queue.
pub(crate) fn check_permits(permits: u32, limit: u32) -> Result<()> {
    let message = if !(1..=MAX_PERMITS).contains(&limit) {
        format!("a semaphore has 1 to {MAX_PERMITS} permits, not {limit}")
    } else if !(1..=limit).contains(&permits) {
        format!("cannot acquire {permits} permits: the number must be 1 to {limit}")
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidOptions, message))
}

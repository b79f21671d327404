//! What all records of one opened store share: the store itself, the tasks, the shutdown, and the
//! lists of guards and tickets. Nothing here knows a record's machine.
//!
//! A shutdown has two signals. `closing` goes from the shutdown to everybody else, and says that no
//! new work may begin. A [`ShutdownToken`] goes the other way: while one exists, some write still
//! has to finish, and the shutdown waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::lease::LeaseConfig;
use proto::machine::StoreProfile;
use proto::types::error::{Result, ended_early, shut_down};
use tokio::sync::{OnceCell, oneshot, watch};

use crate::driver::guards::GuardList;
use crate::driver::ticket_leases::TicketLeases;
use crate::lease::options::LockOptions;
use crate::runtime::mutex::Mutex;
use crate::runtime::tasks::Tasks;
use crate::storage::RecordStore;

#[derive(Debug)]
pub(super) struct Services {
    pub(super) store: Arc<RecordStore>,
    /// Starts tasks that no shutdown waits for.
    pub(super) detached_tasks: Tasks,
    pub(super) guards: GuardList,
    pub(super) ticket_leases: TicketLeases,
    /// Set once the store has let us delete a ticket.
    pub(super) may_delete_tickets: OnceCell<()>,
    /// Whether leases become overdue at their deadlines, instead of lost.
    pub(super) allows_late_renewals: bool,
    closing: watch::Sender<bool>,
    /// Each [`ShutdownToken`] is a receiver of this channel, on which nothing is ever sent.
    shutdown_tokens: watch::Sender<()>,
    last_config: Mutex<Option<CachedConfig>>,
    trusts_store_clock: AtomicBool,
}

/// Keeps a shutdown waiting until it is dropped.
#[derive(Debug)]
pub(super) struct ShutdownToken {
    _receiver: watch::Receiver<()>,
}

#[derive(Debug)]
struct CachedConfig {
    options: LockOptions,
    config: Arc<LeaseConfig>,
}

impl Services {
    pub(super) fn new(store: Arc<RecordStore>, tasks: Tasks, allows_late_renewals: bool) -> Self {
        Self {
            store,
            detached_tasks: tasks,
            guards: GuardList::default(),
            ticket_leases: TicketLeases::default(),
            may_delete_tickets: OnceCell::new(),
            allows_late_renewals,
            closing: watch::Sender::default(),
            shutdown_tokens: watch::Sender::default(),
            last_config: Mutex::default(),
            trusts_store_clock: AtomicBool::new(true),
        }
    }

    /// Whether no acquisition has ever turned the option `store_clock` off. Work that is done on no
    /// caller's behalf goes by this.
    pub(super) fn trusts_store_clock(&self) -> bool {
        self.trusts_store_clock.load(Ordering::Relaxed)
    }

    pub(super) fn distrust_store_clock(&self) {
        self.trusts_store_clock.store(false, Ordering::Relaxed);
    }

    /// What this process has learned about the store so far.
    pub(super) fn store_profile(&self) -> StoreProfile {
        StoreProfile {
            round_trip: self.store.round_trip(),
            write_time: self.store.write_time(),
            margin: self.store.time_margin(),
            is_verified: self.store.is_verified(),
        }
    }

    /// Validates `options`. We remember the last result, because thousands of acquisitions and
    /// guards usually have the same options, and can then share one config.
    ///
    /// # Errors
    /// As [`LockOptions::check`].
    pub(super) fn lease_config(&self, options: &LockOptions) -> Result<Arc<LeaseConfig>> {
        // We must not keep the user's function, and all that it refers to, after its acquisition.
        if options.dead_if.is_some() {
            return options.check().map(Arc::new);
        }

        let mut last = self.last_config.lock();
        if let Some(cached) = &*last
            && cached.options == *options
        {
            return Ok(Arc::clone(&cached.config));
        }

        let config = Arc::new(options.check()?);
        *last = Some(CachedConfig { options: options.clone(), config: Arc::clone(&config) });
        Ok(config)
    }

    /// Starts a task that a shutdown waits for.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detached_tasks.spawn(self.with_shutdown_token(task));
    }

    /// As [`spawn`](Self::spawn), but runs the task on this thread up to its first wait.
    pub(super) fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detached_tasks.spawn_inline(self.with_shutdown_token(task));
    }

    /// Wraps `task`, so that a shutdown waits until it has finished or has been dropped.
    fn with_shutdown_token<F: Future<Output = ()>>(
        &self,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        // We take the token now, so that a shutdown also waits for a task that has not run yet.
        let token = self.shutdown_token();
        // Unboxed, the task would take its memory twice: as a capture, and while it is awaited.
        let task = Box::pin(task);
        async move {
            task.await;
            drop(token);
        }
    }

    /// Runs `work` in a task of the library, and returns its result.
    ///
    /// # Cancel safety
    /// The work runs to its end even if the future is dropped (hazard H16).
    pub(super) async fn call<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (reply_to, reply) = oneshot::channel();
        self.spawn_inline(async move {
            // The caller may have stopped waiting.
            let _ = reply_to.send(work.await);
        });
        // There is no reply if the work has panicked, or if the runtime has shut down and dropped
        // the task.
        reply.await.unwrap_or_else(|_| Err(ended_early()))
    }

    /// As [`call`](Self::call), for work that only reads and waits, perhaps forever. It is dropped
    /// when the caller drops the future, or when a shutdown begins, which it would otherwise block.
    pub(super) async fn call_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (_dropped_with_caller, caller_gone) = oneshot::channel::<()>();
        let mut closing = self.closing();
        let work = async move {
            // The work comes last, so that it is not polled again once it should end. If the caller
            // has gone, nobody reads the error, and any will do.
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
                _ = caller_gone => Err(shut_down()),
                output = work => output,
            }
        };
        self.call(work).await
    }

    /// Makes `ensure_open` fail from now on, and wakes the tasks that watch `closing`. It releases
    /// nothing and waits for nothing, and cannot be undone.
    pub(super) fn begin_shutdown(&self) {
        self.closing.send_replace(true);
    }

    /// Refuses new work once a shutdown has begun. A lock that was acquired after the shutdown has
    /// released the guards would stay taken when the program exits.
    ///
    /// # Errors
    /// A shutdown has begun.
    pub(super) fn ensure_open(&self) -> Result<()> {
        if *self.closing.borrow() { Err(shut_down()) } else { Ok(()) }
    }

    /// Becomes true when a shutdown begins.
    pub(super) fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Makes a shutdown wait until the token is dropped, or until the shutdown's own timeout.
    pub(super) fn shutdown_token(&self) -> ShutdownToken {
        ShutdownToken { _receiver: self.shutdown_tokens.subscribe() }
    }

    /// Waits until no [`ShutdownToken`] is left.
    pub(super) async fn wait_for_shutdown_tokens(&self) {
        self.shutdown_tokens.closed().await;
    }
}

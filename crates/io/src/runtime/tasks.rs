//! Spawns the library's tasks, and owns the runtime in which they run by default.
//!
//! Every request and renewal runs in a library task, never in the caller's future. The caller can
//! therefore drop its future at any point without abandoning a write (hazard H16).
//!
//! By default, these tasks run in the *dedicated runtime*, a tokio runtime with one thread that is
//! shared by all stores in the process. This lets a program keep its leases even if it blocks its
//! own runtime (hazard H21), and drop a guard outside any runtime (hazard H15).

use std::panic::catch_unwind;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use proto::types::error::{Error, ErrorKind, Result};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;

use crate::runtime::activity::{Active, Activity};
use crate::runtime::process_local::ProcessLocal;

/// Selects the runtime for a store's tasks, which include renewals, waiters and all requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskRuntime {
    /// Use the library's own runtime, which has one thread for the whole process and starts on
    /// first use. A program keeps its leases even if it blocks all of its own threads.
    #[default]
    Dedicated,
    /// Use the tokio runtime in which the store is opened. This saves a thread switch, but a
    /// program that blocks the runtime for longer than a lease lasts will lose that lease.
    Current,
}

/// How to start a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spawn {
    /// Use [`Tasks::spawn_inline`], which is faster when the caller waits for the result.
    Inline,
    /// Use [`Tasks::spawn`], so that none of the work runs on the caller's thread.
    Background,
}

/// Spawns one store's tasks from any thread, inside or outside a runtime (hazard H15). If the
/// store's runtime has shut down, new tasks are dropped without running.
#[derive(Clone, Debug)]
pub struct Tasks {
    handle: Handle,
    /// A channel that closes when the runtime shuts down. `None` if the runtime never shuts down.
    shutdown_probe: Option<Arc<oneshot::Sender<()>>>,
    /// Set only for the fake store used in tests.
    activity: Option<Activity>,
}

impl Tasks {
    /// Finds or starts the runtime, and returns the handle that a store uses to spawn its tasks.
    ///
    /// # Errors
    /// - [`Internal`](ErrorKind::Internal): the system refused to start the runtime's thread.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): `Current` was used outside a tokio runtime.
    pub fn start(runtime: TaskRuntime) -> Result<Self> {
        match runtime {
            // The dedicated runtime never shuts down, so it needs no shutdown probe.
            TaskRuntime::Dedicated => {
                Ok(Self { handle: dedicated_runtime()?, shutdown_probe: None, activity: None })
            }
            TaskRuntime::Current => {
                let handle = Handle::try_current().map_err(|error| {
                    let message = "TaskRuntime::Current needs a tokio runtime";
                    Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
                })?;
                Ok(Self::on_callers_runtime(handle))
            }
        }
    }

    /// Uses one of the program's runtimes, which may shut down while the store is still in use.
    fn on_callers_runtime(handle: Handle) -> Self {
        // tokio has no way to ask whether a runtime has shut down, but a runtime drops all its
        // tasks when it does. So spawn a task that waits on a channel that never gets a message:
        // dropping the task closes the channel. The task also ends when the last clone of `Tasks`
        // drops the sender.
        let (shutdown_probe, receiver) = oneshot::channel();
        handle.spawn(async move {
            let _ = receiver.await;
        });
        Self { handle, shutdown_probe: Some(Arc::new(shutdown_probe)), activity: None }
    }

    /// Enables tracking, so that `activity` counts the tasks that have work to do.
    pub fn tracked_by(self, activity: Activity) -> Self {
        Self { activity: Some(activity), ..self }
    }

    /// Returns the runtime that runs the tasks.
    pub fn runtime(&self) -> &Handle {
        &self.handle
    }

    /// If tracking is enabled, returns a guard that counts work the caller does outside a task.
    pub fn begin_work(&self) -> Option<Active> {
        self.activity.as_ref().map(Activity::begin)
    }

    /// Wraps `task` for counting if tracking is enabled. Takes a boxed future so that this code is
    /// compiled only once.
    fn track(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        match &self.activity {
            Some(activity) => activity.track(task).boxed(),
            None => task,
        }
    }

    /// Spawns a task that no caller can cancel.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.handle.spawn(self.track(task.boxed()));
    }

    /// Like [`spawn`](Self::spawn), but runs the task on the current thread until it first waits.
    /// This saves a thread switch when the caller waits for the result.
    pub fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Timers panic once their runtime has shut down, and here the panic would be on the
        // caller's thread. Drop the task instead, as tokio's own `spawn` does.
        if self.shutdown_probe.as_ref().is_some_and(|probe| probe.is_closed()) {
            return;
        }

        // Timers and connections belong to the runtime in which they are created, so enter the
        // store's. The caller's runtime may be blocked later, or may not exist at all.
        let _entered = self.handle.enter();

        let _working = self.begin_work();

        // A no-op waker is enough here. The runtime polls every newly spawned task once, and the
        // task registers the real waker at that point.
        let mut task = task.boxed();
        let first_poll = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if first_poll.is_pending() {
            self.handle.spawn(self.track(task));
        }
    }
}

/// Calls `make_timer` inside a tokio runtime, because creating a timer outside one panics. Uses the
/// caller's runtime if there is one, and otherwise the dedicated runtime.
pub(crate) fn with_timers<T>(make_timer: impl FnOnce() -> T) -> T {
    let fallback = if Handle::try_current().is_ok() { None } else { dedicated_runtime().ok() };
    let _entered = fallback.as_ref().map(Handle::enter);
    make_timer()
}

/// The name of the dedicated runtime's threads.
pub(super) const THREAD_NAME: &str = "leaselock";

/// Maximum number of blocking threads, which perform DNS lookups for stores.
///
/// While a DNS server is unresponsive, many slow or cancelled reads can cost a lease, because a
/// renewal's lookup queues behind theirs.
const MAX_BLOCKING_THREADS: usize = 32;

/// Keeps idle blocking threads alive indefinitely, so that a process that has reached its thread
/// limit can still resolve a store's address.
const THREAD_KEEP_ALIVE: Duration = Duration::from_hours(36_500 * 24);

/// Starts a dedicated runtime, or returns the reason why it couldn't be started.
fn start_dedicated_runtime() -> Result<Runtime, String> {
    // tokio panics if the system can't create another thread. Turn that into an error.
    let started = catch_unwind(|| {
        // Use a multi-thread runtime, because a current-thread runtime makes progress only inside
        // `block_on`.
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            .thread_keep_alive(THREAD_KEEP_ALIVE)
            .thread_name(THREAD_NAME)
            .enable_all()
            .build()
    });

    match started {
        Ok(Ok(runtime)) => Ok(runtime),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_panic) => Err("the system has no thread left for this process".to_owned()),
    }
}

/// Returns this process's dedicated runtime, starting it on first use. It always has I/O and timers
/// enabled.
fn dedicated_runtime() -> Result<Handle> {
    // A runtime inherited through a fork has no threads, so it would never run a task (hazard H22).
    // The child gets a new runtime in which it can open stores, but it can't use its parent's
    // stores.
    static RUNTIME: ProcessLocal<Result<Runtime, String>> = ProcessLocal::new();

    match RUNTIME.get_or_init(start_dedicated_runtime) {
        Ok(runtime) => Ok(runtime.handle().clone()),
        Err(cause) => {
            let message = "leaselock's own thread could not be started";
            Err(Error::new(ErrorKind::Internal, message).caused_by(cause.clone()))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn inline_task_begins_on_this_thread_and_continues_in_the_runtime() {
        let tasks = Tasks::start(TaskRuntime::Dedicated).unwrap();
        let (report, threads) = mpsc::channel();
        let (resume, resumed) = oneshot::channel();

        tasks.spawn_inline(async move {
            report.send(thread::current().id()).unwrap();
            resumed.await.unwrap();
            report.send(thread::current().id()).unwrap();
        });
        assert_eq!(threads.try_recv(), Ok(thread::current().id()));

        resume.send(()).unwrap();
        assert_ne!(threads.recv().unwrap(), thread::current().id());
    }

    #[test]
    fn inline_task_does_not_run_after_its_runtime_has_shut_down() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let tasks = Tasks::on_callers_runtime(runtime.handle().clone());
        drop(runtime);

        tasks.spawn_inline(async { panic!("the task must be dropped") });
    }

    #[test]
    fn current_runtime_is_refused_outside_a_runtime() {
        let error = Tasks::start(TaskRuntime::Current).unwrap_err();

        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    }
}

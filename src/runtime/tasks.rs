//! Where the library's tasks run.
//!
//! Every request and renewal runs in a task of the library, and never in a future of the caller. A
//! caller can therefore drop its future at any point without abandoning a write (hazard H16).
//!
//! By default these tasks run in the *dedicated runtime*: a tokio runtime with one thread, which
//! all stores of the process share. A program then keeps its leases even if it blocks its own
//! runtime (hazard H21), and it can drop a guard outside any runtime (hazard H15).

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

/// Where a store's tasks run: renewals, waiters, and every request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskRuntime {
    /// In the library's own runtime: one thread for the whole process, started at the first use. A
    /// program that blocks all of its own threads keeps its leases.
    #[default]
    Dedicated,
    /// In the tokio runtime in which the store is opened. This saves a thread switch, but a program
    /// that blocks that runtime for longer than a lease loses the lease.
    Current,
}

impl TaskRuntime {
    /// Finds or starts the runtime, and returns the handle with which a store spawns its tasks.
    ///
    /// # Errors
    /// [`Internal`](ErrorKind::Internal) when the system refuses the thread,
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) for `Current` outside a tokio runtime.
    pub(crate) fn start(self) -> Result<Tasks> {
        match self {
            // The dedicated runtime never ends, so we need not watch for that.
            Self::Dedicated => {
                Ok(Tasks { handle: dedicated_runtime()?, shutdown_probe: None, activity: None })
            }
            Self::Current => {
                let handle = Handle::try_current().map_err(|error| {
                    let message = "TaskRuntime::Current needs a tokio runtime";
                    Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
                })?;
                Ok(Tasks::on_callers_runtime(handle))
            }
        }
    }
}

/// How a task is to be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spawn {
    /// With [`Tasks::spawn_inline`], which is faster for a caller that waits for the result.
    Inline,
    /// With [`Tasks::spawn`], so that none of the work runs on the caller's thread.
    Background,
}

/// Starts the tasks of one store. It works from any thread, inside and outside a runtime (hazard
/// H15). If the runtime has shut down, new tasks are dropped without running.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    handle: Handle,
    /// A channel that is closed once the runtime has shut down. `None` if it never does.
    shutdown_probe: Option<Arc<oneshot::Sender<()>>>,
    /// Only a fake store for tests has this.
    activity: Option<Activity>,
}

impl Tasks {
    /// Uses a runtime of the program, which may shut down while the store is still in use.
    fn on_callers_runtime(handle: Handle) -> Self {
        // tokio cannot tell us whether a runtime has shut down, but it drops all tasks when it
        // does. So we give a task the receiver of a channel on which nothing is ever sent. The task
        // also ends when the last clone of `Tasks` drops the sender.
        let (shutdown_probe, receiver) = oneshot::channel();
        handle.spawn(async move {
            let _ = receiver.await;
        });
        Self { handle, shutdown_probe: Some(Arc::new(shutdown_probe)), activity: None }
    }

    /// Lets `activity` count the tasks that have work to do.
    pub(crate) fn tracked_by(self, activity: Activity) -> Self {
        Self { activity: Some(activity), ..self }
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.handle
    }

    /// Counts work that the caller does outside a task, if the tasks are tracked.
    pub(crate) fn begin_work(&self) -> Option<Active> {
        self.activity.as_ref().map(Activity::begin)
    }

    /// Counts `task` if the tasks are tracked. It comes boxed, so that this is compiled only once.
    fn track(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        match &self.activity {
            Some(activity) => activity.track(task).boxed(),
            None => task,
        }
    }

    /// Starts a task that no caller can cancel.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.handle.spawn(self.track(task.boxed()));
    }

    /// As [`spawn`](Self::spawn), but runs the task on this thread up to its first wait. That saves
    /// a switch of threads for a caller that waits for the result.
    pub(crate) fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        // The timers of a runtime that has shut down panic, and here they would do so on the
        // caller's thread. We drop the task instead, as tokio's own `spawn` does.
        if self.shutdown_probe.as_ref().is_some_and(|probe| probe.is_closed()) {
            return;
        }

        // Timers and connections belong to the runtime in which they are created. They must not end
        // up in the caller's, which may be blocked later or may not exist.
        let _entered = self.handle.enter();

        let _working = self.begin_work();

        // This poll needs no real waker. The runtime polls every new task once, and the task then
        // registers the runtime's waker.
        let mut task = task.boxed();
        let first_poll = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if first_poll.is_pending() {
            self.handle.spawn(self.track(task));
        }
    }
}

/// Runs `make_timer` inside a tokio runtime, without which creating a timer would panic. That is
/// the caller's runtime if there is one, and otherwise the dedicated one.
pub(crate) fn with_timers<T>(make_timer: impl FnOnce() -> T) -> T {
    let fallback = if Handle::try_current().is_ok() { None } else { dedicated_runtime().ok() };
    let _entered = fallback.as_ref().map(Handle::enter);
    make_timer()
}

/// The largest number of threads that look up addresses of stores.
const MAX_BLOCKING_THREADS: usize = 32;

/// Threads stay once started, so that a process at its thread limit can still look up the address
/// of a store.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Starts a dedicated runtime, or returns the reason why that is not possible.
fn start_dedicated_runtime() -> Result<Runtime, String> {
    // tokio panics if the system has no thread left, and our caller should get an error instead.
    let started = catch_unwind(|| {
        // Unlike a current-thread runtime, this kind makes progress without a call of `block_on`.
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            .thread_keep_alive(THREAD_KEEP_ALIVE)
            .thread_name("leaselock")
            .enable_all()
            .build()
    });

    match started {
        Ok(Ok(runtime)) => Ok(runtime),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_panic) => Err("the system has no thread left for this process".to_owned()),
    }
}

/// Returns the dedicated runtime of this process, and starts it at the first call. It always
/// supports sockets and timers.
fn dedicated_runtime() -> Result<Handle> {
    // In a forked child, the runtimes of its ancestors have no threads, and would never run a task
    // (hazard H22). The child can open stores in a new runtime, but cannot use those of its parent.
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
        let tasks = TaskRuntime::Dedicated.start().unwrap();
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
        let error = TaskRuntime::Current.start().unwrap_err();

        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    }
}

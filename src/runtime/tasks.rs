//! Where the library's tasks run.

use std::panic::catch_unwind;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::types::error::{Error, ErrorKind, Result};

/// Where a store's tasks run: renewals, waiters, and every request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskRuntime {
    /// In the library's own runtime: one thread for the whole process, started at the first use. A program
    /// that blocks all of its own threads keeps its leases (hazard H21).
    #[default]
    Dedicated,
    /// In the tokio runtime in which the store is opened. This saves a thread switch, but a program that
    /// blocks that runtime for longer than a lease loses the lease.
    Current,
}

impl TaskRuntime {
    /// # Errors
    /// [`Internal`](ErrorKind::Internal) when the system refuses the thread,
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) for `Current` outside a tokio runtime.
    pub(crate) fn start(self) -> Result<Tasks> {
        match self {
            // The library's own runtime never ends.
            Self::Dedicated => dedicated().map(|handle| Tasks { handle, runtime_gone: None }),
            Self::Current => Handle::try_current().map(Tasks::on).map_err(|error| {
                Error::new(ErrorKind::InvalidOptions, "TaskRuntime::Current needs a tokio runtime")
                    .caused_by(error)
            }),
        }
    }
}

/// Starts the tasks of one store, from any thread, in and outside runtimes (hazard H15). After the end of the
/// runtime, tasks are dropped at once.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    handle: Handle,
    /// Closed when the runtime has ended.
    runtime_gone: Option<Arc<oneshot::Sender<()>>>,
}

impl Tasks {
    fn on(handle: Handle) -> Self {
        let (runtime_gone, running) = oneshot::channel();
        // This task ends with the runtime, or with the last clone of `Tasks`.
        drop(handle.spawn(async { drop(running.await) }));
        Self { handle, runtime_gone: Some(Arc::new(runtime_gone)) }
    }

    /// Starts a task that no caller can drop.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.handle.spawn(task.boxed()));
    }

    /// Starts a task whose caller waits for it. It runs on this thread up to its first wait, which saves a
    /// thread switch. Its timers and connections belong to its runtime.
    pub(crate) fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Timers of an ended runtime panic.
        if self.runtime_gone.as_ref().is_some_and(|gone| gone.is_closed()) {
            return;
        }
        let _inside = self.handle.enter();
        let mut task = task.boxed();
        // The runtime polls the task again with its own waker.
        let begun = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if begun.is_pending() {
            drop(self.handle.spawn(task));
        }
    }
}

/// Runs `make` inside a runtime with timers: the caller's, or else the library's own.
pub(crate) fn with_timers<T>(make: impl FnOnce() -> T) -> T {
    let own = if Handle::try_current().is_ok() { None } else { dedicated().ok() };
    let _inside = own.as_ref().map(Handle::enter);
    make()
}

/// The largest number of threads that look up addresses of stores.
const MAX_BLOCKING_THREADS: usize = 32;

/// Threads stay once started, so that a process at its thread limit can still look up the address of a store.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The library's own runtime in one process.
struct Dedicated {
    process: u32,
    runtime: Result<tokio::runtime::Runtime, String>,
    /// The runtime after a fork, which copies no threads.
    child: OnceLock<Box<Self>>,
}

impl Dedicated {
    fn start() -> Self {
        // tokio panics if the system has no thread left.
        let started = catch_unwind(|| {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .max_blocking_threads(MAX_BLOCKING_THREADS)
                .thread_keep_alive(THREAD_KEEP_ALIVE)
                .thread_name("leaselock")
                .enable_all()
                .build()
        });
        let runtime = match started {
            Ok(started) => started.map_err(|error| error.to_string()),
            Err(_) => Err("the system has no thread left for this process".to_owned()),
        };
        Self { process: std::process::id(), runtime, child: OnceLock::new() }
    }
}

/// The library's own runtime, which always supports sockets and timers. A forked process gets a new one
/// (hazard H22) and can open stores in it, but cannot use the stores of its parent.
fn dedicated() -> Result<Handle> {
    static DEDICATED: OnceLock<Dedicated> = OnceLock::new();
    let mut dedicated = DEDICATED.get_or_init(Dedicated::start);
    let process = std::process::id();
    while dedicated.process != process {
        dedicated = dedicated.child.get_or_init(|| Box::new(Dedicated::start()));
    }
    dedicated.runtime.as_ref().map(|runtime| runtime.handle().clone()).map_err(|error| {
        Error::new(ErrorKind::Internal, "leaselock's own thread could not be started")
            .caused_by(error.clone())
    })
}

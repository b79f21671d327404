//! The threads that call into Python on behalf of the library.
//!
//! The library's own threads renew leases, so they must never wait for the GIL, which a program can
//! keep for longer than a TTL. They pass their work to one of these threads instead:
//!
//! - The *result thread* polls the futures that asyncio tasks await, and delivers their results.
//! - The *log thread* runs the handlers of `logging`, in order.
//! - Each callback of the program, such as `on_lost` or `dead_if`, gets a thread of its own.
//!
//! They are separate because the program's code can block for any time, or wait for a lock itself.
//! On the result thread, it would hold up every coroutine of the process.
//!
//! If the system cannot start a thread, the work for that thread is dropped without being run.

use std::sync::OnceLock;
use std::thread;

use futures::future::{BoxFuture, FutureExt};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::interpreter::forks::ForkLocal;

type Task = BoxFuture<'static, ()>;

static RESULT_THREAD: OnceLock<TaskThread> = OnceLock::new();
static LOG_THREAD: OnceLock<TaskThread> = OnceLock::new();

/// Runs `task` on the result thread. It may wait for the GIL, but should not block otherwise.
pub(crate) fn spawn_on_result_thread(task: impl Future<Output = ()> + Send + 'static) {
    TaskThread::for_this_process(&RESULT_THREAD).spawn(task.boxed());
}

/// Runs `write` on the log thread, after everything that was passed to it before.
pub(super) fn spawn_on_log_thread(write: impl FnOnce() + Send + 'static) {
    TaskThread::for_this_process(&LOG_THREAD).spawn(async move { write() }.boxed());
}

/// Runs `callback` on a new thread.
pub(crate) fn spawn_callback(callback: impl FnOnce() + Send + 'static) {
    let _ = thread::Builder::new().name("leaselock-callback".to_owned()).spawn(callback);
}

/// Polls `work` on a new thread, where it may block and may use tokio's timers. Returns `None` if
/// the thread could not start, or has panicked.
///
/// # Cancel safety
/// Dropping the future drops `work` at its next `.await`. Python code that is running goes on until
/// it returns.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (mut sender, receiver) = oneshot::channel();
    spawn_callback(move || {
        let Some(runtime) = new_runtime() else { return };
        let output = runtime.block_on(async {
            tokio::select! {
                // If the caller has already given up, `work` must not even begin.
                biased;
                () = sender.closed() => None,
                output = work => Some(output),
            }
        });
        let _ = sender.send(output);
    });
    receiver.await.ok().flatten()
}

fn new_runtime() -> Option<Runtime> {
    Builder::new_current_thread().enable_time().build().ok()
}

/// A thread that runs tasks until the process ends.
///
/// A forked child inherits this value but not the thread, so it needs a thread of its own. A
/// `OnceLock` cannot be reset, so the values form a list with one element for each generation of
/// forks.
#[derive(Debug)]
struct TaskThread {
    tasks: ForkLocal<UnboundedSender<Task>>,
    /// The replacement for this thread in a forked child.
    in_child: OnceLock<Box<TaskThread>>,
}

impl TaskThread {
    /// Finds the element of the list that belongs to this process, and starts it if there is none.
    fn for_this_process(list: &'static OnceLock<Self>) -> &'static Self {
        let mut thread = list.get_or_init(Self::start);
        while thread.tasks.get().is_none() {
            thread = thread.in_child.get_or_init(|| Box::new(Self::start()));
        }
        thread
    }

    fn start() -> Self {
        let (sender, mut receiver) = unbounded_channel::<Task>();
        let run_tasks = move || {
            let Some(runtime) = new_runtime() else { return };
            runtime.block_on(async {
                while let Some(task) = receiver.recv().await {
                    tokio::spawn(task);
                }
            });
        };
        let _ = thread::Builder::new().name("leaselock-python".to_owned()).spawn(run_tasks);
        Self { tasks: ForkLocal::new(sender), in_child: OnceLock::new() }
    }

    fn spawn(&self, task: Task) {
        if let Some(tasks) = self.tasks.get() {
            // This fails only if the thread could not start.
            let _ = tasks.send(task);
        }
    }
}

//! What the leases of one opened store share: the store, the tasks and the list of guards.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{oneshot, watch};

use crate::lease::guard::{Command, Exit, LeaseWriter, ReleaseOutcome};
use crate::lease::state::LeaseState;
use crate::record::Kind;
use crate::runtime::mutex::Mutex;
use crate::runtime::tasks::Tasks;
use crate::storage::RecordStore;
use crate::types::error::{Error, ErrorKind, Result, shut_down};
use crate::types::holder::HolderId;

/// What the leases of one opened store share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) store: Arc<RecordStore>,
    pub(crate) url: String,
    /// Distinguishes the store from others in this process, if its URL does.
    pub(crate) identity: Option<u64>,
    /// Starts tasks that no shutdown waits for.
    pub(crate) untracked: Tasks,
    /// Sorted, so that a simulation repeats a shutdown request by request.
    guards: Mutex<BTreeMap<(HolderId, usize), Registered>>,
    closing: watch::Sender<bool>,
    /// Each task that a shutdown waits for has a receiver.
    running: watch::Sender<()>,
}

#[derive(Debug)]
struct Registered {
    kind: Kind,
    state: Arc<LeaseState>,
    /// Weak, because a writer ends with its guard.
    writer: Weak<dyn LeaseWriter>,
}

impl Context {
    pub(crate) fn new(
        store: RecordStore,
        url: String,
        identity: Option<u64>,
        tasks: Tasks,
    ) -> Self {
        Self {
            store: Arc::new(store),
            url,
            identity,
            untracked: tasks,
            guards: Mutex::default(),
            closing: watch::Sender::default(),
            running: watch::Sender::default(),
        }
    }

    /// Starts a task that a shutdown waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.untracked.spawn(self.counted(task));
    }

    /// Like [`spawn`](Self::spawn), but runs the task on this thread up to its first wait: for a caller that
    /// waits for the result.
    pub(crate) fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.untracked.spawn_inline(self.counted(task));
    }

    fn counted<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let running = self.running.subscribe();
        // An unboxed task would take its memory twice: before and during the run.
        let task = Box::pin(task);
        async move {
            task.await;
            drop(running);
        }
    }

    /// Runs `work` in a task of the library and returns its result.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (send, answer) = oneshot::channel();
        self.spawn_inline(async move {
            let _ = send.send(work.await);
        });
        answer.await.unwrap_or_else(|_| Err(ended_early()))
    }

    /// Keeps a shutdown waiting until the result is dropped.
    pub(crate) fn running(&self) -> watch::Receiver<()> {
        self.running.subscribe()
    }

    /// As [`call`](Self::call), for work that only reads and waits. A shutdown drops it, and so does the caller.
    pub(crate) async fn call_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (_waiting, caller) = oneshot::channel::<()>();
        let mut closing = self.closing();
        let work = async move {
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
                _ = caller => Err(shut_down()),
                output = work => output,
            }
        };
        self.call(work).await
    }

    /// # Errors
    /// The store is shut down.
    pub(crate) fn ensure_open(&self) -> Result<()> {
        if *self.closing.borrow() { Err(shut_down()) } else { Ok(()) }
    }

    /// Rejects all new calls.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Waits until all tasks that a shutdown waits for have ended.
    pub(crate) async fn tasks_end(&self) {
        self.running.closed().await;
    }

    /// Becomes true when the store is shut down.
    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Lists an acquisition until the registration is dropped.
    pub(crate) fn register(
        self: &Arc<Self>,
        kind: Kind,
        state: Arc<LeaseState>,
        writer: Weak<dyn LeaseWriter>,
    ) -> Registration {
        // Two guards may have resumed one id.
        let id = (state.id, Arc::as_ptr(&state).addr());
        self.guards.lock().insert(id, Registered { kind, state, writer });
        Registration { context: Arc::downgrade(self), id }
    }

    /// Releases the `chosen` guards at once. Returns the numbers of confirmed and of unconfirmed releases.
    pub(crate) async fn release_all(
        &self,
        chosen: impl Fn(Kind, &LeaseState) -> bool,
    ) -> (usize, usize) {
        // The writers are upgraded first: a user's task may drop a guard, and with it the writer, as soon as
        // the release begins. The releases begin after the list is unlocked, because the last drop of a guard
        // locks it.
        let chosen: Vec<_> = self
            .guards
            .lock()
            .values()
            .filter(|guard| chosen(guard.kind, &guard.state) && guard.state.is_in_use())
            .map(|guard| (Arc::clone(&guard.state), guard.writer.upgrade()))
            .collect();
        let mut answers = Vec::new();
        for (state, writer) in chosen {
            if state.begin_release().is_ok() {
                let (done, answer) = oneshot::channel();
                if let Some(writer) = writer {
                    writer.submit(Command::Exit(Exit::Release, Some(done)), false);
                }
                answers.push(answer);
            } else if let Some(writer) = writer.filter(|_| state.stop_broken()) {
                writer.submit(Command::Exit(Exit::Release, None), false);
            }
        }
        let (mut released, mut unconfirmed) = (0, answers.len());
        for answer in answers {
            if let Ok(Ok(ReleaseOutcome::Released)) = answer.await {
                released += 1;
                unconfirmed -= 1;
            }
        }
        (released, unconfirmed)
    }
}

/// Removes an acquisition from the list of guards when dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    context: Weak<Context>,
    id: (HolderId, usize),
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(context) = self.context.upgrade() {
            context.guards.lock().remove(&self.id);
        }
    }
}

pub(crate) fn ended_early() -> Error {
    Error::new(ErrorKind::Internal, "a task of the library has ended early")
}

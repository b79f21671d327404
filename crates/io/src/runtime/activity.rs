//! Lets a test wait until all of a store's tasks are idle.
//!
//! After advancing the clock, a test needs to wait for the whole chain of consequences. For
//! example, a timer fires, its task sends a request, and the response ends a lease. tokio can't
//! report when such a chain has finished, and yielding "often enough" doesn't work when the tasks
//! run on another thread.
//!
//! Instead, we count the tasks that are running or have been woken. A task is still counted when it
//! wakes the next one, so the count reaches zero only at the end of the chain.
//!
//! Only `FakeStore` uses this. Other stores' tasks aren't wrapped.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use tokio::sync::watch;

use crate::runtime::mutex::Mutex;

/// Counts the tasks and calls that currently have work to do. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    count: watch::Sender<usize>,
}

/// A guard that adds one to the count until it is dropped.
#[derive(Debug)]
pub struct Active {
    activity: Activity,
}

impl Activity {
    /// Counts the caller as active until it drops the returned guard.
    pub(crate) fn begin(&self) -> Active {
        self.count.send_modify(|count| *count += 1);
        Active { activity: self.clone() }
    }

    /// Subscribes to changes in the count.
    pub fn watch(&self) -> watch::Receiver<usize> {
        self.count.subscribe()
    }

    /// Waits until every task is blocked on something, such as a timer or a call from the program.
    pub async fn idle(&self) {
        // The channel can't close, because we own its sender.
        let _ = self.watch().wait_for(|count| *count == 0).await;
    }

    /// Wraps `task` so that it is counted whenever it's runnable: from now until it first waits,
    /// and then from each wake-up until it waits again.
    pub(crate) fn track<F: Future<Output = ()>>(
        &self,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let state = TaskState::Woken(self.begin());
        let tracker = Arc::new(Tracker { activity: self.clone(), state: Mutex::new(state) });
        // Stop tracking when the task finishes or its runtime drops it.
        let tracker = DropGuard::new(tracker, |tracker| *tracker.state.lock() = TaskState::Ended);

        async move {
            let waker = Waker::from(Arc::clone(&tracker));
            // Opt out of tokio's cooperative scheduling. It forces a busy task to yield and defers
            // the wake-up, so the task would look idle in between.
            let mut task = pin!(tokio::task::unconstrained(task));
            poll_fn(|context| {
                let _running = tracker.activity.begin();
                *tracker.state.lock() = TaskState::Waiting(context.waker().clone());
                task.as_mut().poll(&mut Context::from_waker(&waker))
            })
            .await;
        }
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.activity.count.send_modify(|count| *count -= 1);
    }
}

/// The waker of a tracked task. Counts the task as active before forwarding the wake-up to the
/// runtime.
struct Tracker {
    activity: Activity,
    state: Mutex<TaskState>,
}

enum TaskState {
    /// No wake-up is pending. Holds the runtime's waker for the task.
    Waiting(Waker),
    /// The task has been woken, and the runtime is going to poll it.
    Woken(#[allow(dead_code, reason = "it counts until it is dropped")] Active),
    /// The task is gone, so wake-ups are ignored. A waker can outlive its task, and counting such a
    /// wake-up would keep the store from ever being idle again.
    Ended,
}

impl Wake for Tracker {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        let TaskState::Waiting(waker) = &*state else { return };
        let waker = waker.clone();
        *state = TaskState::Woken(self.activity.begin());
        drop(state);
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn idle_comes_only_at_the_end_of_a_chain_of_tasks() {
        let activity = Activity::default();
        let (start, mut previous) = oneshot::channel();
        for _ in 0..200 {
            let (pass_on, next) = oneshot::channel();
            tokio::spawn(activity.track(async move {
                previous.await.unwrap();
                pass_on.send(()).unwrap();
            }));
            previous = next;
        }
        activity.idle().await;

        start.send(()).unwrap();
        activity.idle().await;
        assert_eq!(previous.try_recv(), Ok(()));
    }

    #[test]
    fn task_that_is_dropped_no_longer_counts() {
        let activity = Activity::default();
        let task = activity.track(async {});
        assert_eq!(activity.idle().now_or_never(), None);

        drop(task);
        assert_eq!(activity.idle().now_or_never(), Some(()));
    }
}

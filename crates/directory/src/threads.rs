//! The threads of one directory store. A file system that hangs blocks only these, never requests to another
//! store.

use std::io;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::Duration;

use object_store::{Error, Result};
use tokio::runtime::{Builder, Runtime};

use crate::error::generic;

/// How many calls to one directory run at the same time. More calls wait.
const MAX_THREADS: usize = 32;

/// Threads never end. So a process can still renew its leases when the system refuses new threads.
const KEEP_ALIVE: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

#[derive(Debug)]
pub(crate) struct Threads {
    runtime: Option<Runtime>,
    /// The process with the threads. Its forks have none.
    process: u32,
}

impl Threads {
    /// Starts the first thread.
    ///
    /// # Errors
    /// The system refuses a thread.
    pub(crate) fn start() -> io::Result<Self> {
        catch_unwind(|| {
            // Only the runtime's threads for blocking calls are used.
            let runtime = Builder::new_current_thread()
                .max_blocking_threads(MAX_THREADS)
                .thread_keep_alive(KEEP_ALIVE)
                .thread_name("leaselock-files")
                .build()?;
            // tokio panics here if the system refuses a thread.
            drop(runtime.spawn_blocking(|| ()));
            Ok(Self { runtime: Some(runtime), process: std::process::id() })
        })
        .unwrap_or_else(|_| Err(io::Error::other("the system has no thread left for this process")))
    }

    /// Runs `work` on a thread, unless this future is dropped before a thread is free.
    ///
    /// # Errors
    /// `work` panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(IsAwaited<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let is_awaited = move || caller.strong_count() > 0;
        let work = move || if is_awaited() { work(&is_awaited) } else { Err(abandoned()) };
        let Some(runtime) = &self.runtime else { return Err(abandoned()) };
        let done = runtime.spawn_blocking(work).await;
        drop(waiting);
        done?
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        if self.process == std::process::id() {
            // A thread that hangs in the kernel must not delay the caller.
            runtime.shutdown_background();
        } else {
            // A thread of the parent process may have held the pool's mutex during the fork. Here, that mutex
            // stays locked forever.
            std::mem::forget(runtime);
        }
    }
}

/// Whether the caller still waits for the result of a call.
pub(crate) type IsAwaited<'a> = &'a dyn Fn() -> bool;

/// The result of a call whose caller has stopped waiting. It is never shown.
pub(crate) fn abandoned() -> Error {
    generic("the caller no longer waits for this")
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn hanging_directory_blocks_only_its_own_threads() {
        let (hung, healthy) = (Arc::new(Threads::start().unwrap()), Threads::start().unwrap());
        let end = Arc::new(Barrier::new(MAX_THREADS + 1));
        let calls: Vec<_> = (0..MAX_THREADS)
            .map(|_| {
                let (hung, end) = (Arc::clone(&hung), Arc::clone(&end));
                tokio::spawn(async move { hung.run(move |_| Ok(end.wait().is_leader())).await })
            })
            .collect();
        assert_eq!(healthy.run(|_| Ok(7)).await.unwrap(), 7);
        tokio::task::spawn_blocking(move || end.wait()).await.unwrap();
        for call in calls {
            call.await.unwrap().unwrap();
        }
    }
}

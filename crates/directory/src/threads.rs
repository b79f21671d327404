//! The thread pool of a directory store.
//!
//! Each store has its own pool, so a hung file system never blocks requests to another store.

use std::io;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::Duration;

use object_store::{Error, Result};
use tokio::runtime::{Builder, Runtime};

use crate::error::generic;

/// Maximum number of concurrent operations per store. Further operations are queued.
const MAX_THREADS: usize = 32;

/// Keeps idle threads alive indefinitely, so that a process can still renew its leases when the OS
/// refuses to create new threads.
const KEEP_ALIVE: Duration = Duration::from_hours(36_500 * 24);

#[derive(Debug)]
pub(crate) struct Threads {
    runtime: Option<Runtime>,
    /// The id of the process that owns the threads. A forked child doesn't inherit them.
    process: u32,
}

impl Threads {
    /// Creates the pool and starts its first thread.
    ///
    /// # Errors
    /// Fails if the OS refuses to create a thread.
    pub(crate) fn start() -> io::Result<Self> {
        catch_unwind(|| {
            // We use only the runtime's blocking pool.
            let runtime = Builder::new_current_thread()
                .max_blocking_threads(MAX_THREADS)
                .thread_keep_alive(KEEP_ALIVE)
                .thread_name("leaselock-files")
                .build()?;
            // tokio panics here if the OS refuses to create a thread.
            drop(runtime.spawn_blocking(|| ()));
            Ok(Self { runtime: Some(runtime), process: std::process::id() })
        })
        .unwrap_or_else(|_| Err(io::Error::other("the system has no thread left for this process")))
    }

    /// Runs `work` on the pool. If this future is dropped before a thread is free, `work` never
    /// runs.
    ///
    /// # Errors
    /// Fails if `work` returns an error or panics.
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
            // Don't wait for the threads, since one may be stuck in the kernel.
            runtime.shutdown_background();
        } else {
            // We're in a forked child, so leak the runtime. If one of the parent's threads held the
            // pool's mutex during the fork, it stays locked forever in this process.
            std::mem::forget(runtime);
        }
    }
}

/// A callback that returns whether the caller is still waiting for the operation's result.
pub(crate) type IsAwaited<'a> = &'a dyn Fn() -> bool;

/// The error for an operation whose caller has stopped waiting. No user ever sees it.
pub(crate) fn abandoned() -> Error {
    generic("the caller has cancelled the operation")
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

//! [`StoreCheck`], through which higher layers use the [`Verifier`].

use std::time::Duration;

use leaselock_io::runtime::clock::BootTime;
use leaselock_io::transport::Transport;
use proto::types::error::Result;

use crate::storage::check;
use crate::storage::check::diagnosis::{Diagnosis, Steps};
use crate::storage::check::replica::ReplicaWatch;
use crate::storage::check::verifier::{Purpose, Verifier};

/// The store check of one store, which verifies that conditional writes are honoured.
#[derive(Clone, Copy)]
pub(crate) struct StoreCheck<'a> {
    pub(super) transport: &'a Transport,
    pub(super) verifier: &'a Verifier,
    pub(super) replica: &'a ReplicaWatch,
}

impl StoreCheck<'_> {
    /// Whether a write that adds a holder may be sent without running the store check first. A
    /// store that ignores conditions would give a lock two holders.
    ///
    /// True once the store has passed, either in this process or according to the check cache. True
    /// from the start if the store is local or the user has disabled the check.
    pub(crate) fn is_verified(self) -> bool {
        self.verifier.is_verified()
    }

    /// Whether a fenced object may be written without running the store check first. The store must
    /// be known both to honour conditions and to preserve metadata, which holds the fencing token.
    pub(crate) fn is_verified_for_objects(self) -> bool {
        self.verifier.is_verified_for_objects()
    }

    /// Whether the user has disabled the check for a store that would otherwise need it.
    pub(crate) fn skips_needed_check(self) -> bool {
        self.verifier.is_trusted() && !self.transport.backend().is_local()
    }

    /// Whether writes are blocked on a running check. A quorum uses this to distinguish a member
    /// that is being checked from one that isn't responding.
    pub(crate) fn is_being_checked(self) -> bool {
        self.verifier.is_being_checked()
    }

    /// Returns how much time since `since` was spent on the latest check that the store passed.
    ///
    /// That time doesn't count towards any timeout. The machine handles this within a single
    /// acquisition, but a multi-step call must extend each later step's wait by this amount.
    pub(crate) fn check_time_since(self, since: BootTime) -> Duration {
        self.verifier.check_time_since(since)
    }

    /// Runs the store check unless the store is already verified. Call this before any write that
    /// adds a holder, since a store that ignores conditions would give a lock two holders.
    ///
    /// The check races writers on scratch objects, and takes hundreds of requests. If another
    /// process is running it, we wait for that result. After a failure, the next call checks again,
    /// unless the store let two writers win.
    pub(crate) async fn ensure_verified(self) -> Result<()> {
        self.verifier.ensure_verified(self.transport).await
    }

    /// Rechecks the store if a write has shown that it has changed since it passed (hazard H52).
    pub(crate) async fn ensure_unchanged(self) -> Result<()> {
        if self.verifier.is_contradicted() {
            Box::pin(self.ensure_verified()).await?;
        }
        Ok(())
    }

    /// Repeats the store check whenever the pass becomes stale or is contradicted. Never returns,
    /// so drop the future when the store is no longer in use.
    pub(crate) async fn keep_checked(self) {
        self.verifier.keep_checked(self.transport).await;
    }

    /// Runs the short check if it's still needed. Call this before any record write that adds no
    /// holder.
    ///
    /// It takes about 10 requests, so a renewal needn't wait for the full check, and it determines
    /// the format in which the store expects conditions. A cached pass of any age makes it
    /// unnecessary.
    pub(crate) async fn ensure_basic_check(self) -> Result<()> {
        self.verifier.ensure_basic_check(self.transport).await
    }

    /// Like [`ensure_verified`](Self::ensure_verified), but also requires the store to preserve
    /// metadata. A fenced object keeps its token there, and without it a former holder could
    /// overwrite the object.
    pub(crate) async fn ensure_verified_for_objects(self) -> Result<()> {
        self.verifier.ensure_verified_for_objects(self.transport).await
    }

    /// Awaits `read`. Unless the store is already verified, the first call also fetches the cached
    /// check result concurrently, which saves the first acquisition a round trip.
    pub(crate) fn with_cache_prefetch<T>(
        self,
        timeout: Duration,
        read: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        // Not an `async fn`, which would store `read` twice and enlarge every poll's future.
        self.verifier.with_cache_prefetch(self.transport, timeout, read)
    }

    /// Runs the store check regardless of earlier results, and records the outcome:
    ///
    /// - A pass verifies the store for this process and, through the cache, for others.
    /// - A proof that the store is unfit does the opposite.
    /// - Any other fault of the store removes the cached pass, but processes that have already
    ///   verified the store keep using it. An outage or a denial changes nothing.
    pub(in crate::storage) async fn diagnose(self, purpose: Purpose) -> Steps {
        self.verifier.diagnose(self.transport, purpose).await
    }

    /// Adds a warning to `diagnosis` if the bucket's records turn out to be replicas.
    pub(in crate::storage) async fn diagnose_replica(self, diagnosis: &mut Steps) {
        self.replica.diagnose(self.transport, diagnosis).await;
    }

    /// Waits up to `timeout` for another process with the same `name`, then races against it on the
    /// same scratch objects.
    ///
    /// This exposes a store whose conditions are only atomic among clients of one host, mount or
    /// region. The result isn't remembered.
    pub(crate) async fn diagnose_together(self, name: &str, timeout: Duration) -> Diagnosis {
        check::diagnosis::run_together(self.transport, name, timeout).await
    }
}

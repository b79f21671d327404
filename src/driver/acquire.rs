//! The caller's side of an acquisition: a handle to await, and a macro that defines the public
//! acquire methods.
//!
//! The acquisition itself runs in the record's machine. The caller's future only waits for the
//! reply, so it can be dropped at any time without abandoning a write. Dropping the handle tells
//! the machine to undo anything that the acquisition wrote (hazards H2, H16).

use leaselock_io::runtime::log_queue;
use leaselock_io::runtime::tasks::Spawn;
use proto::machine::{AcquireRequest, OpId};
use proto::record::HolderEntry;
use proto::types::error::{Result, ended_early};
use tokio::sync::oneshot;

use crate::driver::outcome::AcquireOutcome;
use crate::driver::record::RecordHandle;

/// A pending acquisition. Dropping it before the reply cancels the acquisition.
pub(crate) struct AcquireHandle {
    record: RecordHandle,
    /// The operation to cancel on drop. `None` if we already have the reply, or the record refused
    /// the request.
    pending: Option<OpId>,
    reply: oneshot::Receiver<Result<AcquireOutcome>>,
}

impl AcquireHandle {
    /// Submits `request` to the machine of `record`. If `resumed` is set, the request resumes the
    /// detached lease with that entry.
    pub(super) fn start(
        record: RecordHandle,
        request: AcquireRequest,
        resumed: Option<&HolderEntry>,
    ) -> Self {
        if !request.config.store_clock {
            record.services().distrust_store_clock();
        }

        let (reply_to, reply) = oneshot::channel();
        let op = record
            .drive(Spawn::Inline, |locked| locked.begin_acquisition(request, resumed, reply_to));
        Self { record, pending: op.flatten(), reply }
    }

    pub(super) fn record(&self) -> &RecordHandle {
        &self.record
    }

    /// Waits for the outcome. Must not be called again once it has returned.
    ///
    /// # Errors
    /// Fails if the acquisition failed, the store is shut down, or the record has stopped.
    ///
    /// # Cancel safety
    /// Cancel safe. The acquisition continues for as long as the handle exists.
    pub(crate) async fn reply(&mut self) -> Result<AcquireOutcome> {
        let reply = (&mut self.reply).await;
        self.pending = None;
        log_queue::flush();

        // A shutdown may have released the lock while the guard sat in the channel. Return an error
        // rather than a guard that holds nothing.
        self.record.services().ensure_open()?;
        // The channel closes without a reply if the record stopped, or if it refused the request
        // because of a shutdown. `ensure_open` has already handled the second case.
        reply.unwrap_or_else(|_| Err(ended_early()))
    }
}

impl Drop for AcquireHandle {
    fn drop(&mut self) {
        // Nothing to cancel if the caller got its reply, or the machine never got the request.
        let Some(op) = self.pending else { return };
        self.record.drive(Spawn::Background, |locked| locked.cancel_acquisition(op));

        // The machine may already have granted the lock, and another thread may be about to send us
        // the guard. After `close`, the guard is either in the channel or is returned to the
        // sender, so exactly one side abandons it.
        self.reply.close();
        if let Ok(Ok(outcome)) = self.reply.try_recv() {
            // If the lock was granted, release it and mark the hold as unused in the history. A
            // busy lock or an error leaves nothing to undo.
            outcome.abandon();
        }
    }
}

/// Defines the three acquire methods: one waits for `self.timeout`, one doesn't wait, and one takes
/// a timeout. Each calls `self.contend` with the matching [`Wait`].
macro_rules! waiting_methods {
    ($(#[$docs:meta])+ acquire() -> $guard:ty) => {
        $(#[$docs])+
        pub async fn acquire(&self) -> Result<$guard> {
            self.acquire_timeout(self.timeout).await
        }

        /// Acquires the lock if it is free, without waiting.
        ///
        /// # Errors
        /// Returns [`Busy`](crate::ErrorKind::Busy) if another holder or waiter is in the way. The
        /// error names the [holder](crate::Error::holder). Otherwise as
        /// [`acquire`](Self::acquire), but after four consecutive storage errors.
        ///
        /// # Cancel safety
        /// As [`acquire`](Self::acquire).
        pub async fn try_acquire(&self) -> Result<$guard> {
            self.contend(proto::machine::Wait::Try).await
        }

        /// Acquires the lock, waiting for at most `limit`.
        ///
        /// A `limit` of zero doesn't wait, and `None` waits forever.
        ///
        /// # Errors
        /// Returns [`Busy`](crate::ErrorKind::Busy) if another holder or waiter is still in the way
        /// when the timeout elapses. The error names the [holder](crate::Error::holder).
        /// Otherwise as [`acquire`](Self::acquire), but a store that doesn't respond is retried
        /// until the timeout elapses.
        ///
        /// # Cancel safety
        /// As [`acquire`](Self::acquire).
        pub async fn acquire_timeout(
            &self,
            limit: impl Into<Option<std::time::Duration>>,
        ) -> Result<$guard> {
            let wait = proto::machine::Wait::from_timeout(limit.into(), self.clock().now().boot);
            self.contend(wait).await
        }
    };
}

pub(crate) use waiting_methods;

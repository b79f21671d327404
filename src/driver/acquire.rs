//! An acquisition as its caller sees it: a handle to wait on, and the three ways to wait.
//!
//! The acquisition itself runs in the record's machine, and the caller's future only waits for the
//! reply. That future can therefore be dropped at any moment without abandoning a write. The handle
//! then tells the machine to undo whatever it has written (hazards H2, H16).

use proto::machine::{AcquireRequest, OpId};
use proto::record::HolderEntry;
use proto::types::error::{Result, ended_early};
use tokio::sync::oneshot;

use crate::driver::outcome::AcquireOutcome;
use crate::driver::record::RecordHandle;
use crate::runtime::tasks::Spawn;

/// A pending acquisition. Dropping it before the reply cancels the acquisition.
pub(crate) struct AcquireHandle {
    record: RecordHandle,
    /// `None` if there is nothing to cancel: we have the reply, or the record refused the request.
    pending: Option<OpId>,
    reply: oneshot::Receiver<Result<AcquireOutcome>>,
}

impl AcquireHandle {
    /// Gives `request` to the machine of `record`. With a `resumed` entry, the request continues
    /// that detached lease.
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

    /// Waits for the outcome. It must not be called again after it has returned.
    ///
    /// # Errors
    /// The acquisition has failed, the store is shut down, or the record has stopped.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing. The acquisition goes on while the handle exists.
    pub(crate) async fn reply(&mut self) -> Result<AcquireOutcome> {
        let reply = (&mut self.reply).await;
        self.pending = None;

        // A shutdown may have released the lock while the guard was waiting in the channel. The
        // caller then gets an error, and not a guard that holds nothing.
        self.record.services().ensure_open()?;
        // The channel closes without a reply if the record has stopped, or has refused the request
        // because of a shutdown. The check above has already reported the second case.
        reply.unwrap_or_else(|_| Err(ended_early()))
    }
}

impl Drop for AcquireHandle {
    fn drop(&mut self) {
        // The caller has had its reply, or the machine never got the request.
        let Some(op) = self.pending else { return };
        self.record.drive(Spawn::Background, |locked| locked.cancel_acquisition(op));

        // The machine may have granted the lock already, and another thread may be just about to
        // send us the guard. Once the channel is closed, the guard is either in it or goes back to
        // that thread, so exactly one of us abandons it.
        self.reply.close();
        if let Ok(Ok(outcome)) = self.reply.try_recv() {
            // This releases a lock that was granted, and notes in the history that nobody has used
            // it. A busy lock or an error leaves nothing to undo.
            outcome.abandon();
        }
    }
}

/// Defines the three ways to wait as methods: forever, not at all, and up to a timeout. Each calls
/// the method `$contend` with its own arguments and a [`Wait`].
macro_rules! waiting_methods {
    (
        $(#[$docs:meta])+
        $name:ident, $try_name:ident, $name_timeout:ident
        ($($argument:ident: $kind:ty),*) -> $guard:ty, by $contend:ident
    ) => {
        $(#[$docs])+
        pub async fn $name(&self, $($argument: $kind),*) -> Result<$guard> {
            self.$contend($($argument,)* proto::machine::Wait::Forever).await
        }

        /// Acquires the lock if it is free, without waiting.
        ///
        /// # Errors
        /// [`Busy`](crate::ErrorKind::Busy) if somebody else is in the way; the error names the
        /// [holder](crate::Error::holder).
        #[doc = concat!("Otherwise as [`", stringify!($name), "`](Self::", stringify!($name), "), but after four")]
        /// storage errors.
        ///
        /// # Cancel safety
        #[doc = concat!("As [`", stringify!($name), "`](Self::", stringify!($name), ").")]
        pub async fn $try_name(&self, $($argument: $kind),*) -> Result<$guard> {
            self.$contend($($argument,)* proto::machine::Wait::Try).await
        }

        /// Acquires the lock, waiting for at most `limit`. A limit of zero does not wait; `None`
        /// waits forever.
        ///
        /// # Errors
        /// [`Busy`](crate::ErrorKind::Busy) if somebody else is still in the way at the limit; the
        /// error names the [holder](crate::Error::holder).
        #[doc = concat!("Otherwise as [`", stringify!($name), "`](Self::", stringify!($name), "), but a store that")]
        /// does not respond is retried until the limit.
        ///
        /// # Cancel safety
        #[doc = concat!("As [`", stringify!($name), "`](Self::", stringify!($name), ").")]
        pub async fn $name_timeout(
            &self,
            $($argument: $kind,)*
            limit: impl Into<Option<std::time::Duration>>,
        ) -> Result<$guard> {
            let wait = proto::machine::Wait::from_timeout(limit.into(), self.clock().now().boot);
            self.$contend($($argument,)* wait).await
        }
    };
}

pub(crate) use waiting_methods;

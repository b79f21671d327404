//! [`Latency`], the only part of the [`Transport`] that higher layers may use.

use std::time::Duration;

use leaselock_io::transport::Transport;
use proto::types::backoff::Backoff;

/// What we have measured of one store's latency, and the delays that follow from it.
#[derive(Clone, Copy)]
pub(crate) struct Latency<'a> {
    pub(super) transport: &'a Transport,
}

impl Latency<'_> {
    /// Returns the per-attempt timeout for a read that the caller retries, at most `timeout`. It
    /// adapts to the store's latency, so that one lost packet doesn't use up all of the caller's
    /// time.
    pub(crate) fn read_attempt_timeout(self, timeout: Duration) -> Duration {
        self.transport.read_attempt_timeout(timeout)
    }

    /// Returns the typical read latency, or zero before the first read.
    pub(crate) fn round_trip(self) -> Duration {
        self.transport.usual_read_time()
    }

    /// Whether the store has responded to any of our reads, which shows that its address is
    /// correct.
    pub(crate) fn has_responded(self) -> bool {
        self.transport.has_responded()
    }

    /// Returns the typical write latency, or zero before the first write.
    pub(crate) fn write_time(self) -> Duration {
        self.transport.usual_write_time()
    }

    /// Returns a new exponential backoff with jitter, for retrying a failed request. The first
    /// delay may be longer on a slow store, which would just throttle a quick retry.
    pub(crate) fn backoff(self) -> Backoff {
        self.transport.backoff()
    }
}

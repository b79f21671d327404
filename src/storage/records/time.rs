//! [`StoreTime`], through which higher layers read the [`StoreClock`].

use std::time::Duration;

use leaselock_io::backend::Backend;
use leaselock_io::runtime::clock::WallTime;
use leaselock_io::time::store_clock::{self, StoreClock};
use leaselock_io::transport::Transport;
use proto::storage::StoreTimeBounds;
use proto::types::error::Result;

/// The ways to get one store's time.
#[derive(Clone, Copy)]
pub(crate) struct StoreTime<'a> {
    pub(super) transport: &'a Transport,
    pub(super) store_clock: &'a StoreClock,
}

impl StoreTime<'_> {
    /// Returns how much the store's clock may overstate an age, given that dates are rounded down
    /// and may come from different hosts. A contender must wait this much longer, or it could take
    /// over a live lease.
    pub(crate) fn margin(self) -> Duration {
        store_clock::margin(self.transport.backend())
    }

    /// Returns `from_response` if set, or else the store's time if that's available without a
    /// request.
    ///
    /// Cloud stores report their time only in responses, and user-supplied clients need a probe, so
    /// for those the fallback is always `None`.
    pub(crate) async fn without_request(
        self,
        from_response: Option<StoreTimeBounds>,
        timeout: Duration,
    ) -> Option<StoreTimeBounds> {
        match from_response {
            Some(now) => Some(now),
            None => self.store_clock.fetch_without_request(self.transport, timeout).await,
        }
    }

    /// Returns the store's time if that's available without a request, and otherwise the local
    /// time. Used for display when no response has supplied the time.
    pub(crate) async fn for_readers(self, timeout: Duration) -> WallTime {
        match self.without_request(None, timeout).await {
            Some(now) => now.at_least,
            None => self.transport.clock().now().wall,
        }
    }

    /// Fetches a time that can prove an expiry, which may take requests. `from_response` is the
    /// `Read::now` that needs confirming, if any. Returns `None` if there's no trustworthy time.
    pub(crate) async fn fetch(
        self,
        from_response: Option<StoreTimeBounds>,
        timeout: Duration,
    ) -> Option<StoreTimeBounds> {
        self.try_fetch(from_response, timeout).await.ok()?
    }

    /// Like [`fetch`](Self::fetch), but fails if the requests that confirm `from_response` do.
    pub(crate) async fn try_fetch(
        self,
        from_response: Option<StoreTimeBounds>,
        timeout: Duration,
    ) -> Result<Option<StoreTimeBounds>> {
        match from_response {
            Some(time) if time.is_confirmed => Ok(Some(time)),
            Some(_) => self.store_clock.fetch_by_probe(self.transport, timeout).await,
            None => Ok(self.store_clock.fetch(self.transport, timeout).await),
        }
    }

    /// Whether the store reports its time in responses. If so, a read without `Read::now` means
    /// that its clock can't be used.
    pub(crate) fn is_in_responses(self) -> bool {
        matches!(self.transport.backend(), Backend::Cloud { .. })
    }

    /// Determines the store's time by writing a scratch object, reading its `Last-Modified` and
    /// deleting it. This works on any backend, and is the last resort for a new record's first
    /// token.
    ///
    /// The result isn't validated against earlier dates, so it must not be used to end a lease. See
    /// [`store_clock::probe`].
    pub(crate) async fn probe(self, timeout: Duration) -> Result<StoreTimeBounds> {
        store_clock::probe(self.transport, timeout).await
    }
}

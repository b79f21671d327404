//! Exposes the HTTP response details that `object_store` hides. `./test bucket` compares them with
//! our profile of that cloud's behaviour.

use std::sync::Arc;

use leaselock_io::runtime::clock::WallTime;
use leaselock_io::transport::response::SharedExchange;
use object_store::Extensions;

/// Captures the response to one read or write sent through a cloud's raw client.
#[derive(Debug, Default)]
pub(crate) struct ResponseWatch {
    exchange: SharedExchange,
}

impl ResponseWatch {
    /// Returns the extensions to set in the request's options.
    pub(crate) fn extensions(&self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(Arc::clone(&self.exchange));
        extensions
    }

    /// Returns the HTTP status, or `None` if no response has arrived.
    pub(crate) fn status(&self) -> Option<u16> {
        Some(self.exchange.lock().response.as_ref()?.status)
    }

    /// Returns the response's `Date` header, whether or not we trust it.
    pub(crate) fn date(&self) -> Option<WallTime> {
        self.exchange.lock().response.as_ref()?.date
    }
}

//! Stands in for our HTTP connector in the simulation, which doesn't use HTTP.
//!
//! `tests/it/faults/dates_of_endpoints.rs` includes this file too.

use http::{Extensions, Uri};
use leaselock_io::runtime::clock::{BootTime, WallTime};
use leaselock_io::time::date_monitor::DateMonitor;
use leaselock_io::transport::response::{Exchange, ObservedResponse, SharedExchange};

/// Reports requests to a simulated cloud, and the dates of their responses, to the library.
#[derive(Debug)]
pub(crate) struct SimulatedConnector {
    endpoint: Uri,
    dates: DateMonitor,
}

impl SimulatedConnector {
    /// Creates a connector whose responses appear to come from the URL `endpoint`. The library
    /// confirms their dates unless that's a cloud provider's own endpoint.
    pub(crate) fn new(endpoint: &'static str) -> Self {
        Self { endpoint: Uri::from_static(endpoint), dates: DateMonitor::default() }
    }

    /// Records that the request with these `extensions` has been sent.
    pub(crate) fn on_send(&self, extensions: &Extensions) {
        if let Some(exchange) = extensions.get::<SharedExchange>() {
            // The simulated network may deliver any request twice, and return either response.
            *exchange.lock() = Exchange { sends: 2, response: None };
        }
    }

    /// Records the `date` of the response to the request with these `extensions`.
    pub(crate) fn on_response(
        &self,
        extensions: &Extensions,
        date: WallTime,
        sent: BootTime,
        received: BootTime,
    ) {
        let now = self.dates.on_response(date, sent, received);
        if let Some(exchange) = extensions.get::<SharedExchange>() {
            exchange.lock().response = Some(ObservedResponse {
                now,
                uri: self.endpoint.clone(),
                requires_valid_certificate: true,
                ..Default::default()
            });
        }
    }
}

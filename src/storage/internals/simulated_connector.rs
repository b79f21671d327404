//! Stands in for our HTTP connector in the simulation, which doesn't use HTTP.

use http::Extensions;

use crate::runtime::clock::{BootTime, WallTime};
use crate::storage::time::date_monitor::DateMonitor;
use crate::storage::transport::response::{Exchange, ObservedResponse, SharedExchange};

/// Reports requests to a simulated cloud, and the dates of their responses, to the library.
#[derive(Debug, Default)]
pub struct SimulatedConnector {
    dates: DateMonitor,
}

impl SimulatedConnector {
    /// Records that the request with these `extensions` has been sent.
    pub fn on_send(&self, extensions: &Extensions) {
        if let Some(exchange) = extensions.get::<SharedExchange>() {
            // The simulated network may deliver any request twice, and return either response.
            *exchange.lock() = Exchange { sends: 2, response: None };
        }
    }

    /// Records the `date` of the response to the request with these `extensions`.
    pub fn on_response(
        &self,
        extensions: &Extensions,
        date: WallTime,
        sent: BootTime,
        received: BootTime,
    ) {
        let now = self.dates.on_response(date, sent, received);
        if let Some(exchange) = extensions.get::<SharedExchange>() {
            exchange.lock().response = Some(ObservedResponse { now, ..Default::default() });
        }
    }
}

//! The result of a scene: one headline figure, and its cost in requests.

use serde::{Deserialize, Serialize};

/// S3 Standard's price for one write or listing, in dollars. Deletions are free.
const WRITE_PRICE: f64 = 5.0 / 1e6;
const READ_PRICE: f64 = 0.4 / 1e6;

/// The result of an experiment. Request counts are means, per call (including its release) or per
/// standby per minute.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) figure: f64,
    /// Writes and listings, which cost the same on S3.
    pub(crate) writes: f64,
    pub(crate) reads: f64,
    pub(crate) deletions: f64,
    /// The number of calls that returned an error.
    pub(crate) failures: usize,
}

impl Measurement {
    /// Returns the cost of the requests, in dollars.
    pub(crate) fn price(&self) -> f64 {
        self.writes * WRITE_PRICE + self.reads * READ_PRICE
    }
}

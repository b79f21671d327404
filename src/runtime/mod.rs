//! What the library needs from its surroundings: clocks, random numbers, environment
//! variables, and a place for its tasks.
//!
//! No other module reads a clock or draws a random number by itself. Each store is given a
//! [`Clock`](clock::Clock) and a source of [`Randomness`](proto::types::rng::Randomness), and starts its tasks
//! through [`Tasks`](tasks::Tasks). A test can therefore freeze or skew time, and the simulation
//! can repeat a whole run from one seed.

pub(crate) mod activity;
pub mod clock;
pub(crate) mod mutex;
pub(crate) mod process_local;
pub(crate) mod rng;
pub(crate) mod tasks;
pub(crate) mod variables;

//! The library's access to its environment: clocks, random numbers, environment variables and an
//! async runtime.
//!
//! No other module reads a clock or generates a random number directly. Each store is given a
//! [`Clock`](clock::Clock) and a source of [`Randomness`](proto::types::rng::Randomness), and
//! spawns its tasks through [`Tasks`](tasks::Tasks). This lets tests freeze or skew time, and lets
//! the simulation reproduce a whole run from a single seed.

pub mod activity;
pub mod clock;
pub mod log_queue;
pub mod mutex;
pub mod process_local;
pub(crate) mod rng;
pub mod tasks;
pub mod variables;

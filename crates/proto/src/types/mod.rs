//! Basic types used by every other module: errors, ids, timestamps, fencing tokens, randomness,
//! backoff and printable text.
//!
//! This is the lowest layer, so it imports nothing from the rest of the crate.

pub mod backoff;
pub mod error;
pub mod holder;
pub mod rng;
pub mod suggestion;
pub mod text;
pub mod time;
pub mod token;

//! The plain values that every other module uses: errors, ids, timestamps, fencing tokens, and the
//! rules for random pauses.
//!
//! This is the lowest layer, so it imports nothing from the rest of the crate.

pub mod backoff;
pub mod error;
pub mod holder;
pub mod rng;
pub mod time;
pub mod token;

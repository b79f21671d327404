//! The plain values that every other module uses: errors, ids, timestamps and fencing tokens.
//!
//! This is the lowest layer, so it imports nothing from the rest of the library.

pub(crate) mod error;
pub(crate) mod holder;
pub(crate) mod time;
pub(crate) mod token;

//! The native half of the Node.js package. Only `ts/` calls it, using the types in `ts/native.ts`.
//!
//! The two halves split the work as follows:
//!
//! - TypeScript validates arguments, creates all promises and errors, and calls the user's work.
//!   Rust can't call the work, because dropping a future doesn't stop a promise.
//! - Rust owns the library's objects, and starts no thread of its own. An asynchronous method
//!   returns a `Call`, which the JavaScript thread polls.
//! - Options, reports and errors cross the boundary as JSON strings.
//!
//! Every exported function uses `catch_unwind`, because a panic would otherwise abort the process.

#![allow(unreachable_pub, reason = "napi-rs exports only what is `pub`")]
#![allow(missing_debug_implementations, reason = "only JavaScript sees these types")]

mod call;
mod credentials;
mod each;
mod election;
mod errors;
mod fence;
mod guard;
mod listener;
mod lock;
mod once;
mod options;
mod store;
mod testing;
mod thread;
mod warnings;

use napi::bindgen_prelude::Uint8ArraySlice;
use napi_derive::napi;

/// Returns the addon's version, which must match the JavaScript half's.
#[napi(catch_unwind)]
pub fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

/// Escapes `text` for use as one component of a name.
#[napi(catch_unwind)]
pub fn escape(text: Uint8ArraySlice<'_>) -> napi::Result<String> {
    leaselock::escape(&*text).map_err(errors::from_library)
}

/// Makes stored text safe to show in a message.
#[napi(catch_unwind)]
pub fn printable(text: String) -> String {
    leaselock::text::printable(&text)
}

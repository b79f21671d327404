//! The native half of the Node.js package. Only `ts/` uses it, and `ts/native.ts` has its types.
//!
//! The halves divide the work like this:
//!
//! - TypeScript checks the arguments, makes all promises and errors, and calls the program's work.
//!   Rust cannot do the last, because dropping a future does not stop a promise.
//! - Rust owns the library's objects, and has no thread of its own. An asynchronous method returns
//!   a `Call`, which the JavaScript thread polls.
//! - Options, reports and errors cross as JSON text.
//!
//! Every exported function has `catch_unwind`, because a panic would otherwise abort the process.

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

/// The version of the addon, which must be that of the JavaScript half.
#[napi(catch_unwind)]
pub fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

/// Escapes these bytes into one part of a name.
#[napi(catch_unwind)]
pub fn escape(text: Uint8ArraySlice<'_>) -> napi::Result<String> {
    leaselock::escape(&*text).map_err(errors::from_library)
}

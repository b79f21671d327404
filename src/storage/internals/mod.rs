//! Hooks for the project's own verification tools. Compiled only with the `__internals` feature.
//!
//! The simulation uses [`simulated_connector`], and tests against real buckets use
//! `response_watch.rs`.

#[cfg(feature = "__http")]
pub(crate) mod response_watch;
pub(crate) mod simulated_connector;

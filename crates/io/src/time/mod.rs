//! The store's clock, which lets a contender tell how old a lease is. The host's clocks are in
//! `runtime`.
//!
//! Start with [`store_clock`], which gets the time from each kind of store. [`date_monitor`]
//! decides whether to trust it.

pub mod date_monitor;
pub mod store_clock;

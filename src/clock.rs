//! The clocks used to measure leases.
//!
//! The library reads two clocks together, because each can be wrong in a different way:
//!
//! - The monotonic clock ([`BootTime`]) is never set, and keeps counting while the host is
//!   suspended. However, it may stop while a virtual machine is frozen.
//! - The wall clock ([`WallTime`]) catches up after such a freeze, but can be set back.
//!
//! A holder measures its lease by whichever clock has advanced further. See
//! [`ClockReading::since`].
//!
//! The library always reads the time and sleeps through a [`Clock`]. It uses [`SystemClock`] unless
//! a test or simulation [replaces it](crate::StoreBuilder::clock).

pub use leaselock_io::runtime::clock::{Clock, SystemClock};
pub use proto::types::time::{BootTime, ClockReading, WallTime};

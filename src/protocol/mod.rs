//! The protocol as pure functions. They decide from a record, facts about time, and the caller's intent.
//!
//! Nothing here does I/O, reads a clock, draws a random number or uses a runtime. Production, model checker
//! and simulation run the same code. `docs/PROTOCOL.md` explains why it is safe, and lists the hazards that
//! comments name.

pub mod admission;
pub mod expiry;
pub mod fencing;
pub mod latch;
pub mod lock;
pub mod once;
pub mod shards;
#[cfg(test)]
pub(crate) mod testing;

//! The rules of the protocol, as pure functions.
//!
//! Almost every function here has the same shape. It gets the record that was read from the store,
//! what is known about time, and what the caller wants. It returns the record to write, or the
//! reason why there is nothing to write. The caller then sends that record as a compare-and-swap on
//! the version that it read. If anything has changed in between, the store refuses the write and
//! the caller decides again, so no function here has to think about concurrent changes.
//!
//! Nothing here does I/O, reads a clock, draws a random number or uses a runtime. The model checker
//! and the simulation therefore run the very code that ships.
//!
//! | module | the question that it answers |
//! | --- | --- |
//! | [`lock`] | What does an acquisition, renewal, release or break write? |
//! | [`admission`] | Who may hold the lock together, and whose turn is it? |
//! | [`expiry`] | When does a lease end, for its holder and for others? |
//! | [`late_creation`] | How do tokens keep rising if a record is created long after its first token was chosen? |
//! | [`once`] | When may a run record its result? |
//! | `period` | When does scheduled work move on to a new period? |
//! | [`prune`] | Which records may be deleted? |
//! | [`fencing`] | May this holder write that object, and was its write applied? |
//!
//! `docs/internals/protocol.md` explains why the whole is safe, and lists the hazards that comments
//! refer to.

pub mod admission;
pub mod expiry;
pub mod fencing;
pub mod late_creation;
pub mod lock;
pub mod once;
pub mod period;
pub mod prune;
#[cfg(test)]
pub(crate) mod testing;

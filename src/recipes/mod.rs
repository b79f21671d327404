//! Higher-level tools that use only the library's public API, so a user could have written them.
//!
//! - [`election`] elects the holder of a lock as the leader.
//! - [`each`] shares a list of `once` keys among workers.
//! - [`output`] stores text that explains why an attempt failed.
//! - `status` evaluates the health of jobs from their records.
//! - [`history`] merges the histories of many records.
//!
//! **Invariant.** These files import everything outside this directory with `use leaselock::…`, and
//! use only what the CLI could use too. `tests/recipes_wall.rs` enforces this by compiling them
//! again outside the library. If a recipe needs something that isn't public, try changing the
//! recipe first.
//!
//! Methods such as `Store::election` are in `recipe_methods.rs`, because only the library can add
//! methods to its own types.

pub mod each;
pub mod election;
pub mod history;
pub(crate) mod internal;
mod json;
#[doc(hidden)]
pub mod output;
mod readable;
#[cfg(feature = "schedule")]
pub mod status;

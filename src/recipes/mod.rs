//! Tools that are built on the library's public API, as a user could build them.
//!
//! - [`election`] is a lock whose holder leads.
//! - [`each`] shares a list of keys of `once` among workers.
//! - [`output`] keeps the text that says why an attempt has failed.
//! - `status` judges jobs by their records, and [`history`] merges the histories of many.
//!
//! **Invariant.** These files say `use leaselock::…` for all that is outside this folder, and use
//! only what the command could use too. `tests/recipes_wall.rs` compiles them again outside the library
//! to enforce that. If a recipe lacks something, first try to change the recipe. Methods such as `Store::election` are in `recipe_methods.rs`, because only the
//! library can add methods to its types.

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

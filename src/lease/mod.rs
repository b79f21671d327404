//! A lease that this process holds, as the program that holds it sees it.
//!
//! When an acquisition succeeds, the caller gets a [`LockGuard`](guard::LockGuard). A guard has two
//! halves:
//!
//! - Its [`LeaseState`](state::LeaseState) answers whether the lease is still held. It needs only
//!   the clocks for that, so a lease ends on time even if the store never answers or the task that
//!   renews it hangs.
//! - Its [`LeaseBackend`](backend::LeaseBackend) executes whatever needs a request to the store,
//!   such as a renewal or the release, and reports the outcome to the state.
//!
//! Nothing in this folder sends a request or starts a task. [`options`] has the settings of an
//! acquisition, such as its TTL, and checks them before the first request. [`primitive`] says which
//! of them each primitive supports, and [`setters`] has the methods that set them. [`holding`] knows
//! which leases the running code holds.

mod backend;
pub(crate) mod guard;
pub(crate) mod holding;
pub(crate) mod options;
pub(crate) mod primitive;
pub(crate) mod setters;
pub(crate) mod state;

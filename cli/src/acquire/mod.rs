//! Acquiring a lock on behalf of a subcommand.
//!
//! - [`request`] turns the options into one of the library's primitives.
//! - [`wait`] waits for the lock, while handling signals and showing the current holder.
//! - [`guard`] wraps the resulting guard, of whichever type, in a common interface.
//!
//! The other modules each implement one feature.
//!
//! `run`, `elect`, `hold` and `acquire` share this code. It runs in the process that the user
//! started. The watchdog never acquires a lock.

#[cfg(unix)]
pub(crate) mod dead_if;
pub(crate) mod guard;
pub(crate) mod nested;
pub(crate) mod recording;
pub(crate) mod request;
pub(crate) mod wait;
pub(crate) mod work_end;

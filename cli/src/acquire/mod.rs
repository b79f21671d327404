//! Acquiring a lock on behalf of a subcommand.
//!
//! [`request`] turns the options into one of the library's primitives, [`wait`] waits for it while
//! it handles signals and shows the holder, and [`guard`] gives all kinds of result one interface.
//! The other modules each serve one feature.
//!
//! `run`, `elect`, `hold` and `acquire` share this code. It runs in the process that the user
//! started, and the watchdog never acquires a lock.

#[cfg(unix)]
pub(crate) mod dead_if;
pub(crate) mod guard;
pub(crate) mod nested;
pub(crate) mod recording;
pub(crate) mod request;
pub(crate) mod wait;
pub(crate) mod work_end;

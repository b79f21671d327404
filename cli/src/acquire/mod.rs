//! Acquiring a lock on behalf of a command: what to ask the library for, how to wait for it, and the
//! guard that results.
//!
//! `run`, `elect`, `hold` and `acquire` share this code. It runs in the process that the user
//! started, and the watchdog never acquires a lock.

pub(crate) mod dead_if;
pub(crate) mod guard;
pub(crate) mod identity;
pub(crate) mod nested;
pub(crate) mod request;
pub(crate) mod shards;
pub(crate) mod wait;

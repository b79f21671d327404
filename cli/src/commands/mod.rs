//! One module for each subcommand, and [`batches`] for what several of them know about `each`.
//! `main` calls exactly one of them, which returns the exit code.
//!
//! All of them run in the process that the user started. When `run` and `elect` fork, that process
//! becomes the supervisor, and its copy the watchdog. `each` first forks its workers.

mod batches;
pub(crate) mod break_lock;
pub(crate) mod config;
pub(crate) mod detached;
pub(crate) mod doctor;
#[cfg(unix)]
pub(crate) mod each;
pub(crate) mod escape;
pub(crate) mod forget;
pub(crate) mod history;
pub(crate) mod hold;
pub(crate) mod init;
pub(crate) mod ls;
pub(crate) mod manual;
pub(crate) mod prune;
pub(crate) mod resize;
#[cfg(unix)]
pub(crate) mod run;
pub(crate) mod show;
pub(crate) mod status;

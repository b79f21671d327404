//! The subcommands, one per module. `main` calls exactly one of them, which returns the exit code.
//! [`batches`] contains shared helpers for working with `each` batches.
//!
//! Every subcommand runs in the process that the user started. When `run` or `elect` forks, that
//! process becomes the supervisor and the forked copy becomes the watchdog. `each` forks one
//! watchdog per job.

mod batches;
pub(crate) mod break_lock;
pub(crate) mod config;
pub(crate) mod detached;
pub(crate) mod doctor;
#[cfg(unix)]
pub(crate) mod each;
pub(crate) mod escape;
mod failures;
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

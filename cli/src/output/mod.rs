//! The CLI's output: results on stdout, messages and prompts on stderr, and the exit code.
//!
//! All of the CLI's processes use these modules. The watchdog only prints once the supervisor has
//! died. Until then, it sends its messages to the supervisor.

#[cfg(unix)]
pub(crate) mod descriptor;
pub(crate) mod exit;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod question;
pub(crate) mod read_progress;
pub(crate) mod screen;
pub(crate) mod spinner;
pub(crate) mod stderr;
pub(crate) mod stdout;
pub(crate) mod summary;
pub(crate) mod times;
pub(crate) mod user;

pub(crate) use leaselock::redact;

//! Operating system interfaces: processes, `/proc`, signals, the terminal, files and the async
//! runtime.
//!
//! These modules know nothing about locks. All the CLI's processes use them, including the
//! watchdog, and the child between fork and exec.

#[cfg(unix)]
pub(crate) mod capture;
pub(crate) mod debounce;
pub(crate) mod owned_file;
#[cfg(unix)]
pub(crate) mod process;
#[cfg(unix)]
pub(crate) mod procfs;
pub(crate) mod runtime;
pub(crate) mod signals;
#[cfg(unix)]
pub(crate) mod terminal;

//! Platform support for Linux, macOS and other Unix systems.

use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

pub use leaselock_directory::DirectoryStore;
use nix::unistd::{User, geteuid};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Text that appears in an error message when nothing is listening on a port.
pub(crate) const CONNECTION_REFUSED: &str = "Connection refused";

/// Resolver messages for a host name that doesn't exist. A DNS outage produces different messages.
pub(crate) const UNKNOWN_HOST: &[&str] =
    &["Name or service not known", "Name does not resolve", "nodename nor servname"];

/// The hint shown when no host name can be resolved.
pub(crate) const RESOLVER_HINT: &str =
    "is this host online? Its DNS servers are in /etc/resolv.conf";

/// The environment variable that holds the user's home directory.
pub(crate) const HOME_VARIABLE: &str = "HOME";

/// The environment variable that holds the parent of [`GCLOUD_DIR`], where `gcloud` stores its
/// credentials.
pub const GCLOUD_PARENT_VARIABLE: &str = "HOME";
/// The directory of `gcloud`'s credentials, relative to that parent.
pub const GCLOUD_DIR: &str = ".config/gcloud";

/// Returns the time since the host booted, including time spent suspended (hazard H7).
pub(crate) fn time_since_boot() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let id = ClockId::Boottime;
    // On macOS and iOS, CLOCK_MONOTONIC includes time spent suspended.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let id = ClockId::Monotonic;
    Duration::try_from(clock_gettime(id)).unwrap_or_default()
}

/// Returns the host name, as printed by `hostname`.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the effective user's home directory, or `None` if the user database has no such user.
pub fn home_in_user_database() -> Option<PathBuf> {
    Some(User::from_uid(geteuid()).ok()??.dir)
}

/// Returns the home directory of the user `name`, or `None` if there is no such user.
#[cfg(feature = "aws-base")]
pub(crate) fn home_of_user(name: &str) -> Option<PathBuf> {
    Some(User::from_name(name).ok()??.dir)
}

/// Normalises the name of an environment variable. On Unix, the name is unchanged.
pub(crate) fn variable_name(name: OsString) -> OsString {
    name
}

/// Returns this process's limit on open files and connections, or `None` if there is no limit.
pub fn max_open_files() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Whether waiting for a child process failed because something else had already reaped it.
pub(crate) fn is_already_reaped(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::CHILD.raw_os_error())
}

/// A fingerprint of a file that changes when the file is written or replaced.
#[derive(Debug, PartialEq, Eq)]
pub struct FileVersion {
    inode: u64,
    size: u64,
    changed_seconds: i64,
    changed_nanoseconds: i64,
}

impl FileVersion {
    /// Takes the fingerprint from a file's metadata.
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            size: metadata.size(),
            changed_seconds: metadata.ctime(),
            changed_nanoseconds: metadata.ctime_nsec(),
        }
    }
}

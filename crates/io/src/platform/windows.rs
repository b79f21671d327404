//! Platform support for Windows.

#![allow(unsafe_code, reason = "three calls of the system; each block says why it is sound")]

use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::os::windows::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use chrono::{DateTime, Utc};
use futures::stream::BoxStream;
use object_store::ObjectMeta;
use object_store::path::Path;
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};
use windows_sys::Win32::System::SystemInformation::{
    ComputerNamePhysicalDnsHostname, GetComputerNameExW,
};

/// Text that appears in an error message when nothing is listening on a port (`WSAECONNREFUSED`).
/// Windows localises its messages, so we match the error number that Rust appends.
pub(crate) const CONNECTION_REFUSED: &str = "(os error 10061)";

/// Text that appears in an error message when a host name doesn't exist (`WSAHOST_NOT_FOUND`).
pub(crate) const UNKNOWN_HOST: &[&str] = &["(os error 11001)"];

/// The hint shown when no host name can be resolved.
pub(crate) const RESOLVER_HINT: &str = "is this host online? `ipconfig /all` shows its DNS servers";

/// The environment variable that holds the user's home directory.
pub(crate) const HOME_VARIABLE: &str = "USERPROFILE";

/// The environment variable that holds the parent of [`GCLOUD_DIR`], where `gcloud` stores its
/// credentials.
pub const GCLOUD_PARENT_VARIABLE: &str = "APPDATA";
/// The directory of `gcloud`'s credentials, relative to that parent.
pub const GCLOUD_DIR: &str = "gcloud";

/// Returns the time since the host booted, including time spent suspended (hazard H7).
///
/// According to Microsoft, the performance counter gives "the total number of ticks that have
/// occurred since the Windows operating system was started, including the time when the machine was
/// in a sleep state such as standby, hibernate, or connected standby":
/// <https://learn.microsoft.com/windows/win32/sysinfo/acquiring-high-resolution-time-stamps>.
///
/// `Instant` currently reads the same counter, but doesn't guarantee that it includes time spent
/// suspended.
pub(crate) fn time_since_boot() -> Duration {
    let mut ticks = 0;
    let mut ticks_per_second = 0;
    // SAFETY: Each call writes one `i64` through a pointer to a local variable. Neither can fail
    // since Windows XP.
    unsafe {
        QueryPerformanceCounter(&raw mut ticks);
        QueryPerformanceFrequency(&raw mut ticks_per_second);
    }
    duration_of(ticks.cast_unsigned(), ticks_per_second.cast_unsigned())
}

/// Converts performance counter ticks to a `Duration`.
///
/// Whole seconds are split off first to avoid overflow. At the usual 10 MHz, multiplying the full
/// count by the nanoseconds per second would overflow after about half an hour.
fn duration_of(ticks: u64, ticks_per_second: u64) -> Duration {
    let nanoseconds = (ticks % ticks_per_second) * 1_000_000_000 / ticks_per_second;
    Duration::from_secs(ticks / ticks_per_second) + Duration::from_nanos(nanoseconds)
}

/// Returns the DNS host name without its domain, or an empty string if the call fails. Unlike
/// `COMPUTERNAME`, it isn't uppercased or truncated to 15 characters.
pub fn host_name() -> String {
    // DNS allows 255 characters, plus one for the terminating NUL.
    const CAPACITY: u32 = 256;
    let mut name = [0; CAPACITY as usize];
    let mut length = CAPACITY;

    // SAFETY: The call writes at most `length` characters, which is the size of `name`.
    let succeeded = unsafe {
        GetComputerNameExW(ComputerNamePhysicalDnsHostname, name.as_mut_ptr(), &raw mut length)
    };
    if succeeded == 0 {
        return String::new();
    }
    String::from_utf16_lossy(&name[..length as usize])
}

/// Always returns `None`. Only the local store needs this, and Windows has no directory stores.
pub fn home_in_user_database() -> Option<PathBuf> {
    None
}

/// Always returns `None`, because `~USER` is a Unix convention.
#[cfg(feature = "aws-base")]
pub(crate) fn home_of_user(_name: &str) -> Option<PathBuf> {
    None
}

/// Normalises the name of an environment variable to uppercase.
///
/// Variable names are case-insensitive on Windows, so the cloud providers' tools also honour
/// `Aws_Endpoint_Url`. If we missed it, we would take locks on a different server from the one the
/// user intended.
pub(crate) fn variable_name(name: OsString) -> OsString {
    name.to_ascii_uppercase()
}

/// Always returns `None`, because Windows has no setting that limits a process's open files and
/// connections.
pub fn max_open_files() -> Option<u64> {
    None
}

/// Always returns `false`, because a child's exit code stays available while we hold its handle.
pub(crate) fn is_already_reaped(_error: &io::Error) -> bool {
    false
}

/// A fingerprint of a file that changes when the file is written, or is replaced by one written at
/// a different time.
#[derive(Debug, PartialEq, Eq)]
pub struct FileVersion {
    size: u64,
    created: u64,
    written: u64,
}

impl FileVersion {
    /// Takes the fingerprint from a file's metadata.
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            size: metadata.file_size(),
            created: metadata.creation_time(),
            written: metadata.last_write_time(),
        }
    }
}

/// A stand-in for the directory store. The type is uninhabited, so code that handles directory
/// stores compiles but can never run.
#[derive(Clone, Debug)]
pub enum DirectoryStore {}

#[allow(missing_docs, reason = "see the methods of the real type")]
impl DirectoryStore {
    pub fn share(&self) -> Option<String> {
        match *self {}
    }

    pub(crate) fn max_lag(&self) -> Duration {
        match *self {}
    }

    pub(crate) async fn store_time(&self) -> object_store::Result<DateTime<Utc>> {
        match *self {}
    }

    pub async fn resolve(&self, _key: &Path) -> object_store::Result<std::path::PathBuf> {
        match *self {}
    }

    pub async fn remove_empty_folders(
        &self,
        _folder: &Path,
        _unchanged_since: Option<std::time::SystemTime>,
    ) -> object_store::Result<()> {
        match *self {}
    }

    pub(crate) fn list_pages(
        &self,
        _folder: &Path,
        _start: &str,
    ) -> BoxStream<'static, object_store::Result<Vec<ObjectMeta>>> {
        match *self {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_of_many_years_do_not_overflow() {
        let century = 100 * 365 * 24 * 3_600;
        assert_eq!(duration_of(century * 10_000_000 + 7, 10_000_000), Duration::new(century, 700));
    }

    #[test]
    fn host_has_a_name() {
        let name = host_name();
        assert!(!name.is_empty() && !name.contains('\0'), "{name:?}");
    }
}

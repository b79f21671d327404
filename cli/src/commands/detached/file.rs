//! The *handle file* (`--handle`), which holds everything that `renew` and `release` need to find a
//! lease.
//!
//! The file tells a later command which store to contact using the user's credentials. An attacker
//! who can plant or modify it, for example in a shared CI workspace, must not be able to redirect
//! those credentials to their own server. We therefore read only files that the user owns, and even
//! then accept only a URL that names a bucket rather than a server (see
//! [`untrusted_store_reason`]).

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};

use leaselock::clock::WallTime;
use leaselock::{FencingToken, HolderId, text_file};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use url::Url;

use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::owned_file::{self, OpenError};

/// The most bytes that we read from a handle file, so that a wrong path can't exhaust memory. Real
/// handles are far smaller.
const MAX_SIZE: u64 = 64 * 1024;

/// Identifies a *detached* lease: one that is in the record, but that no process renews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    pub(super) name: String,
    /// The store's URL, without credentials or options.
    pub(super) store: String,
    pub(super) holder: HolderId,
    pub(super) token: FencingToken,
    pub(super) ttl: Duration,
    /// When the lease ends by this host's wall clock, unless an operator breaks it first.
    pub(super) expires_at: SystemTime,
}

impl Handle {
    /// Returns the contents of the handle file, which `--json` also prints.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "name": self.name,
            "store": self.store,
            "holder": self.holder.to_string(),
            "token": self.token.get(),
            "ttl_ms": u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX),
            "expires_at": humantime::format_rfc3339_millis(self.expires_at).to_string(),
        })
    }

    /// Reads a handle file. The caller must check its store with [`untrusted_store_reason`]
    /// before opening that store.
    ///
    /// # Errors
    /// Fails if the file is unreadable, isn't a handle, or may have been written by another user.
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let refuse = |fault: &str| {
            CliError::new(exit::CONFIGURATION, format!("refusing {}: {fault}", shown(path)))
        };
        let unreadable = |error| io_error("read", path, &error);

        // Rejects a file or symlink owned by another user, and a world-writable file.
        let file = match owned_file::open_own(path) {
            Ok(file) => file,
            Err(OpenError::Absent) => return Err(unreadable(io::ErrorKind::NotFound.into())),
            Err(OpenError::Unreadable(error)) => return Err(unreadable(error)),
            Err(OpenError::Untrusted(fault)) => return Err(refuse(&fault)),
        };
        let text = text_file::read(file, MAX_SIZE).map_err(unreadable)?;
        let handle = Self::parse(&text).map_err(|fault| {
            let message = format!("{} is not a handle: {}", shown(path), format::printable(&fault));
            CliError::new(exit::CONFIGURATION, message)
        })?;

        // `acquire` never writes options, and an option such as the endpoint could redirect the
        // user's credentials to another server.
        if handle.store.contains(['?', '#']) {
            return Err(refuse("its store URL has options"));
        }
        Ok(handle)
    }

    /// Parses the output of `to_json`. The error names the missing or invalid field. Only the
    /// format is checked, not whether the lease still exists in the store.
    fn parse(text: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let part = |name: &str| value.get(name).ok_or_else(|| format!("{name} is missing"));
        let string = |name: &str| {
            part(name)?.as_str().ok_or_else(|| format!("{name} is not a string")).map(str::to_owned)
        };
        let number = |name: &str| {
            part(name)?.as_u64().ok_or_else(|| format!("{name} is not a non-negative integer"))
        };
        Ok(Self {
            name: string("name")?,
            store: string("store")?,
            holder: string("holder")?.parse().map_err(|error| format!("holder: {error}"))?,
            token: FencingToken::new(number("token")?).ok_or("token is 0")?,
            ttl: Duration::from_millis(number("ttl_ms")?),
            expires_at: parse_time(&string("expires_at")?)
                .ok_or("expires_at is not a time with an offset, such as 2027-01-31T09:30:00Z")?,
        })
    }

    /// Replaces the file after a renewal, by writing `PATH.new` and renaming it. On failure, the
    /// old file stays intact. The new file is readable only by its owner.
    pub(super) fn replace(&self, path: &Path) -> Result<(), CliError> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".new");
        owned_file::replace(path, Path::new(&temporary), self.to_json())
            .map_err(|error| io_error("write", path, &error))
    }
}

/// Parses a time as records do, with any offset and a `T` or a space, since a script may have passed
/// the handle through its own date type. Refuses a time before 1970, which we couldn't write back.
fn parse_time(text: &str) -> Option<SystemTime> {
    // `date +%z` and PostgreSQL write an offset without its colon or its minutes.
    let (time, offset) = text.split_at(text.rfind(['+', '-', 'Z', 'z'])?);
    let offset = match offset.len() {
        3 => format!("{offset}:00"),
        5 => format!("{}:{}", offset.get(..3)?, offset.get(3..)?),
        _ => offset.to_owned(),
    };
    let time: WallTime =
        serde_json::from_value(json!(time.trim_end().to_owned() + &offset)).ok()?;
    Some(time.into()).filter(|time| *time >= SystemTime::UNIX_EPOCH)
}

/// Checks whether it's safe to open a store URL that came from a handle file. Returns the reason if
/// it isn't, in which case the user has to specify the store.
///
/// `s3://`, `gs://` and `az://` URLs contain only a bucket name, which the provider resolves. The
/// owner of a malicious bucket would see our requests but not our credentials, whereas a malicious
/// host would receive both.
pub(super) fn untrusted_store_reason(text: &str) -> Option<&'static str> {
    // Let the library reject an invalid URL, since it has a better message.
    let url = Url::parse(text).ok()?;
    let host = url.host_str().unwrap_or_default();
    let is_bucket_name = match (url.scheme(), url.username()) {
        // We would open a new, empty store and conclude that the lease was lost.
        ("memory", _) => return Some("an in-memory store is invisible to other processes"),
        // The host in such a URL is the server itself.
        ("http" | "https", _) => false,
        // This form includes a host, as in `container@account.dfs.core.windows.net`. Accept only
        // Microsoft's domains.
        ("abfs" | "abfss", container) if !container.is_empty() => {
            let microsoft_domains = [".dfs.core.windows.net", ".blob.core.windows.net"];
            let account = microsoft_domains.iter().find_map(|end| host.strip_suffix(end));
            is_label(container) && account.is_some_and(is_label)
        }
        // In all other schemes the host is a bucket name, which may contain dots. A `file://` URL
        // has no host, and is safe because no credentials are sent to a directory.
        (_, user) => user.is_empty() && (host.is_empty() || host.split('.').all(is_label)),
    };
    // A bucket has no password or port, and `acquire` never writes either for one.
    let names_a_server = !is_bucket_name || url.password().is_some() || url.port().is_some();
    names_a_server.then_some("its URL names a server or a user")
}

/// Whether `text` is a single plain label of a host name. The bucket name is embedded in the
/// provider's host name, where a character such as `/` or `%` could end the host name early and so
/// select another server.
fn is_label(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

/// A handle file path that was validated before acquiring the lock.
///
/// Validating first means that a bad path doesn't waste a wait and an acquisition.
#[derive(Debug)]
pub(super) struct TempHandleFile<'a> {
    path: &'a Path,
}

impl<'a> TempHandleFile<'a> {
    /// Validates `path`. Leaves no file behind, because we couldn't delete it if we were killed
    /// while waiting for the lock.
    ///
    /// # Errors
    /// Fails if the directory isn't writable or the file already exists. We never overwrite an
    /// existing file, because it may be the only handle to a lease that is still held.
    pub(super) fn prepare(path: &'a Path) -> Result<Self, CliError> {
        match fs::symlink_metadata(path) {
            // This includes a dangling symlink, which would make `write` fail after the wait.
            Ok(_) => return Err(already_exists_error(path)),
            // The path is free. A missing directory also ends up here, but fails the trial below.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("write", path, &error)),
        }

        // Some mounts assign every file to one user, or make files world-writable. `release` would
        // reject a handle there, so try opening a temporary file first. Other failures to open it
        // say nothing about the mount, and are ignored.
        let trial = create_beside(path).map_err(|error| io_error("write", path, &error))?;
        if let Err(OpenError::Untrusted(fault)) = owned_file::open_own(trial.path()) {
            let message = format!("`release` would refuse {}: {fault}", shown(path));
            return Err(CliError::new(exit::CONFIGURATION, message)
                .hint("use a file on another file system, or no --handle"));
        }
        Ok(Self { path })
    }

    /// Writes the handle to a temporary file and renames it, so readers never see a partial handle.
    ///
    /// # Errors
    /// Fails if the handle can't be written, or if another process created the file while we were
    /// waiting. That file is left untouched.
    pub(super) fn write(self, handle: &Handle) -> Result<(), CliError> {
        let unwritable = |error| io_error("write", self.path, &error);
        let mut file = create_beside(self.path).map_err(unwritable)?;
        writeln!(file, "{}", handle.to_json()).map_err(unwritable)?;
        // Without a sync, a power cut could persist the rename but not the contents.
        #[cfg(unix)]
        leaselock_directory::sync_file(file.as_file()).map_err(unwritable)?;
        #[cfg(windows)]
        file.as_file().sync_all().map_err(unwritable)?;

        match file.persist_noclobber(self.path) {
            Ok(_) => Ok(()),
            // Most likely another `acquire` used the same path after `prepare`. Its file may be the
            // only handle to its lease, so don't replace it.
            Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => {
                Err(already_exists_error(self.path))
            }
            Err(failed) => Err(unwritable(failed.error)),
        }
    }
}

/// Creates a temporary file, readable only by its owner, in the same directory as `path`, because a
/// rename can't cross file systems. A bare file name has an empty parent, meaning the current
/// directory.
fn create_beside(path: &Path) -> io::Result<NamedTempFile> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    tempfile::Builder::new().prefix(".leaselock-").tempfile_in(directory.unwrap_or(Path::new(".")))
}

/// Builds the error for a path that already exists. The hint depends on whether the file is a
/// usable handle.
fn already_exists_error(path: &Path) -> CliError {
    let shown = shown(path);
    let failure = CliError::new(exit::USAGE, format!("{shown} already exists"));
    let fault = match Handle::read(path) {
        Ok(handle) => untrusted_store_reason(&handle.store).map(str::to_owned),
        Err(unusable) => Some(unusable.message),
    };
    match fault {
        None => failure.hint(format!(
            "if the run that wrote it has ended, `leaselock release --handle={}` releases its \
             lock, and deletes the file",
            leaselock::text::quoted(&path.to_string_lossy())
        )),
        // Don't suggest `release`, which would reject this file, or at least the store it names.
        Some(fault) => failure.detail(&fault).hint("delete it, or choose another file"),
    }
}

/// Deletes the handle file of a lease that has ended or is about to be released.
///
/// Errors are ignored, since a leftover file doesn't affect the lock. The next `acquire` with this
/// path will fail and explain how to remove the file.
pub(super) fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}

fn io_error(what: &str, path: &Path, error: &io::Error) -> CliError {
    CliError::new(exit::CONFIGURATION, format!("cannot {what} {}: {error}", shown(path)))
}

/// Formats `path` for a message, replacing control characters so that they can't affect the
/// terminal.
fn shown(path: &Path) -> String {
    format::printable(&path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handle() -> Handle {
        Handle {
            name: "a/b".to_owned(),
            store: "file:///x".to_owned(),
            holder: "00000000-0000-4000-8000-000000000007".parse().unwrap(),
            token: FencingToken::new(5).unwrap(),
            ttl: Duration::from_mins(10),
            expires_at: SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_123),
        }
    }

    #[test]
    fn store_may_be_a_name_but_no_server() {
        for url in [
            "s3://team-bucket/locks",
            "s3://team.bucket/locks",
            "gs://bucket",
            "az://container/p",
            "abfs://container/p",
            "abfss://container@team.dfs.core.windows.net/p",
            "file:///mnt/locks",
            // The library rejects these two itself.
            "s4://b",
            "no url",
        ] {
            assert_eq!(untrusted_store_reason(url), None, "{url}");
        }
        for url in [
            "memory:///",
            "https://evil.example/b",
            "https://b.s3.eu-central-1.amazonaws.com",
            "HTTP://evil.example/b",
            "s3://user@b/p",
            "s3://:password@b/p",
            "s3://b:9000/p",
            "s3://b%2Fc/p",
            "s3://../p",
            "abfss://c@evil.example/p",
            "abfss://c@dfs.core.windows.net/p",
            "abfss://c@a.evil.dfs.core.windows.net/p",
            "abfss://c@a.z1.dfs.fabric.microsoft.com/p",
            "abfss://c:password@a.dfs.core.windows.net/p",
        ] {
            assert!(untrusted_store_reason(url).is_some(), "{url}");
        }
    }

    #[test]
    fn handle_survives_its_json() {
        assert_eq!(Handle::parse(&handle().to_json().to_string()), Ok(handle()));
    }

    #[test]
    fn time_may_have_any_spelling_of_its_instant() {
        let with_time = |time| {
            let mut value = handle().to_json();
            value["expires_at"] = json!(time);
            Handle::parse(&value.to_string())
        };
        for time in [
            "2023-11-14 22:13:20.123Z",
            "2023-11-14T23:13:20.123+01:00",
            "2023-11-14 17:13:20.1230000-05:00",
            "2023-11-15 03:43:20.123+0530",
            "2023-11-14 22:13:20.123+00",
        ] {
            assert_eq!(with_time(time), Ok(handle()), "{time}");
        }
        for time in ["2023-11-14 22:13:20", "1969-12-31T23:59:59Z", ""] {
            assert!(with_time(time).unwrap_err().starts_with("expires_at"), "{time}");
        }
    }

    #[test]
    fn errors_name_the_wrong_field() {
        for name in ["name", "store", "holder", "token", "ttl_ms", "expires_at"] {
            let mut value = handle().to_json();
            value[name] = json!(["x"]);
            let fault = Handle::parse(&value.to_string()).unwrap_err();
            assert!(fault.starts_with(name), "{fault}");
            value.as_object_mut().unwrap().remove(name);
            assert_eq!(Handle::parse(&value.to_string()), Err(format!("{name} is missing")));
        }
        assert!(Handle::parse("").is_err());
        assert!(Handle::parse("[]").unwrap_err().contains("missing"));
    }
}

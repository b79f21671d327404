//! The file of `--handle`: all that `renew` and `release` need.

use std::fs;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};

use leaselock::{FencingToken, HolderId};
use nix::unistd::geteuid;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use url::Url;

use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::owned_file::{self, OpenError};

/// In bytes, far more than a handle needs.
const MAX_SIZE: u64 = 64 * 1024;

/// A lease that is on record and that no process renews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    pub(super) name: String,
    /// The URL without credentials and options.
    pub(super) store: String,
    pub(super) holder: HolderId,
    pub(super) token: FencingToken,
    pub(super) ttl: Duration,
    /// The lock is certainly held until then, by the wall clock of this machine.
    pub(super) expires_at: SystemTime,
}

impl Handle {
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

    /// # Errors
    /// The file is unreadable or no handle, or another user may have written it.
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let refuse = |fault: &str| {
            CliError::new(exit::CONFIGURATION, format!("refusing {}: {fault}", shown(path)))
        };
        let mut text = String::new();
        match owned_file::open(path, &[geteuid()]) {
            Ok(file) => file.take(MAX_SIZE).read_to_string(&mut text),
            Err(OpenError::Absent) => Err(io::ErrorKind::NotFound.into()),
            Err(OpenError::Unreadable(error)) => Err(error),
            Err(OpenError::Untrusted(fault)) => return Err(refuse(&fault)),
        }
        .map_err(|error| cannot("read", path, &error))?;
        let handle = Self::parse(&text).map_err(|fault| {
            let message = format!("{} is no handle: {}", shown(path), format::printable(&fault));
            CliError::new(exit::CONFIGURATION, message)
        })?;
        // `acquire` never writes options. They could send credentials to another server.
        match handle.store.contains(['?', '#']) {
            true => Err(refuse("the URL of its store has options")),
            false => Ok(handle),
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let part = |name: &str| value.get(name).ok_or_else(|| format!("{name} is missing"));
        let string = |name: &str| {
            part(name)?.as_str().ok_or_else(|| format!("{name} is not text")).map(str::to_owned)
        };
        let number = |name: &str| {
            part(name)?.as_u64().ok_or_else(|| format!("{name} is not a whole number"))
        };
        Ok(Self {
            name: string("name")?,
            store: string("store")?,
            holder: string("holder")?.parse().map_err(|error| format!("holder: {error}"))?,
            token: FencingToken::new(number("token")?).ok_or("token is 0")?,
            ttl: Duration::from_millis(number("ttl_ms")?),
            expires_at: humantime::parse_rfc3339(&string("expires_at")?)
                .map_err(|error| format!("expires_at: {error}"))?,
        })
    }

    pub(super) fn replace(&self, path: &Path) -> Result<(), CliError> {
        let mut draft = path.as_os_str().to_owned();
        draft.push(".new");
        owned_file::replace(path, Path::new(&draft), self.to_json())
            .map_err(|error| cannot("write", path, &error))
    }
}

/// The reason why leaselock opens the store of a handle only if the user names it.
///
/// `s3://`, `gs://` and `az://` have the name of a bucket, which the provider resolves. The owner of the bucket
/// sees requests, but no credentials. A host would receive both.
pub(super) fn fault_of_store(text: &str) -> Option<&'static str> {
    // The library reports an invalid URL.
    let url = Url::parse(text).ok()?;
    let host = url.host_str().unwrap_or_default();
    let is_name = match (url.scheme(), url.username()) {
        ("memory", _) => return Some("no other process sees a store in memory"),
        ("http" | "https", _) => false,
        ("abfs" | "abfss", container) if !container.is_empty() => {
            let of_microsoft = [".dfs.core.windows.net", ".blob.core.windows.net"];
            let account = of_microsoft.iter().find_map(|end| host.strip_suffix(end));
            is_label(container) && account.is_some_and(is_label)
        }
        (_, user) => user.is_empty() && (host.is_empty() || host.split('.').all(is_label)),
    };
    let names_a_server = !is_name || url.password().is_some() || url.port().is_some();
    names_a_server.then_some("its URL names a server or a user")
}

/// One part of a host name. It cannot end the name.
fn is_label(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

/// The path of a handle whose lock is not held yet.
#[derive(Debug)]
pub(super) struct TempHandleFile<'a>(&'a Path);

impl<'a> TempHandleFile<'a> {
    /// Checks the path, but leaves no file: a process that is killed during its wait could not delete it.
    ///
    /// # Errors
    /// The directory is not writable, or the file exists. It may belong to a lease that is still held.
    pub(super) fn prepare(path: &'a Path) -> Result<Self, CliError> {
        match fs::symlink_metadata(path) {
            Ok(_) => return Err(exists(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(cannot("write", path, &error)),
        }
        let trial = create_beside(path).map_err(|error| cannot("write", path, &error))?;
        // Some mounts give every file to one user, or let every user write. `release` would refuse the file.
        if let Err(OpenError::Untrusted(fault)) = owned_file::open(trial.path(), &[geteuid()]) {
            let message = format!("`release` would refuse {}: {fault}", shown(path));
            return Err(CliError::new(exit::CONFIGURATION, message)
                .hint("use a file on another file system, or no --handle"));
        }
        Ok(Self(path))
    }

    /// Writes the handle to a temporary file, and renames that when it is complete.
    ///
    /// # Errors
    /// The handle cannot be written, or the path exists by now. That file stays.
    pub(super) fn write(self, handle: &Handle) -> Result<(), CliError> {
        let cannot = |error| cannot("write", self.0, &error);
        let mut file = create_beside(self.0).map_err(cannot)?;
        writeln!(file, "{}", handle.to_json()).map_err(cannot)?;
        file.as_file().sync_all().map_err(cannot)?;
        match file.persist_noclobber(self.0) {
            Ok(_) => Ok(()),
            Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => {
                Err(exists(self.0))
            }
            Err(failed) => Err(cannot(failed.error)),
        }
    }
}

/// A temporary file in the directory of `path` that only its owner can read.
fn create_beside(path: &Path) -> io::Result<NamedTempFile> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    tempfile::Builder::new().prefix(".leaselock-").tempfile_in(directory.unwrap_or(Path::new(".")))
}

fn exists(path: &Path) -> CliError {
    let shown = shown(path);
    let failure = CliError::new(exit::USAGE, format!("{shown} already exists"));
    let fault = match Handle::read(path) {
        Ok(handle) => fault_of_store(&handle.store).map(str::to_owned),
        Err(unusable) => Some(unusable.message),
    };
    match fault {
        None => failure.hint(format!(
            "`leaselock release --handle {shown}` releases its lock, and deletes the file"
        )),
        // The hint must not suggest a command that uses this file.
        Some(fault) => failure.detail(&fault).hint("delete it, or choose another file"),
    }
}

pub(super) fn remove(path: &Path) {
    // The file may be missing.
    let _ = fs::remove_file(path);
}

fn cannot(what: &str, path: &Path, error: &io::Error) -> CliError {
    CliError::new(exit::CONFIGURATION, format!("cannot {what} {}: {error}", shown(path)))
}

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
            holder: HolderId::from_random(7),
            token: FencingToken::new(5).unwrap(),
            ttl: Duration::from_secs(600),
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
            // The library refuses these.
            "s4://b",
            "no url",
        ] {
            assert_eq!(fault_of_store(url), None, "{url}");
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
            assert!(fault_of_store(url).is_some(), "{url}");
        }
    }

    #[test]
    fn handle_survives_its_json() {
        assert_eq!(Handle::parse(&handle().to_json().to_string()), Ok(handle()));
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

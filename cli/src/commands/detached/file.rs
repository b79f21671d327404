//! The *handle file* of `--handle`, which has all that `renew` and `release` need to find a lease.
//!
//! The file tells a later command which store to contact, with the user's credentials. Someone who
//! can plant or change it, for example in a shared workspace of CI, must not be able to send those
//! credentials to a server of their own. So we read only files that belong to the user, and even
//! then accept only a URL that names a bucket and no server (see [`fault_of_store`]).

use std::fs;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};

use leaselock::{FencingToken, HolderId};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use url::Url;

use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::owned_file::{self, OpenError};

/// In bytes, far more than a handle needs. We read no more, so that a wrong path cannot fill our
/// memory.
const MAX_SIZE: u64 = 64 * 1024;

/// A *detached* lease: it is in the record, but no process renews it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    pub(super) name: String,
    /// The URL without credentials and options.
    pub(super) store: String,
    pub(super) holder: HolderId,
    pub(super) token: FencingToken,
    pub(super) ttl: Duration,
    /// The lease lasts until then, by the wall clock of this host, unless an operator breaks it.
    pub(super) expires_at: SystemTime,
}

impl Handle {
    /// The content of the handle file, which is also what `--json` prints.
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

    /// Reads a handle file. Check its store with [`fault_of_store`] before you open that.
    ///
    /// # Errors
    /// The file is unreadable or is not a handle, or another user may have written it.
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let refuse = |fault: &str| {
            CliError::new(exit::CONFIGURATION, format!("refusing {}: {fault}", shown(path)))
        };
        let unreadable = |error| io_error("read", path, &error);

        // This refuses a file or a link of another user, and a file that every user may write to.
        let file = match owned_file::open_own(path) {
            Ok(file) => file,
            Err(OpenError::Absent) => return Err(unreadable(io::ErrorKind::NotFound.into())),
            Err(OpenError::Unreadable(error)) => return Err(unreadable(error)),
            Err(OpenError::Untrusted(fault)) => return Err(refuse(&fault)),
        };
        let text = io::read_to_string(file.take(MAX_SIZE)).map_err(unreadable)?;
        let handle = Self::parse(&text).map_err(|fault| {
            let message = format!("{} is not a handle: {}", shown(path), format::printable(&fault));
            CliError::new(exit::CONFIGURATION, message)
        })?;

        // `acquire` never writes options. One such as an endpoint could send the user's credentials
        // to another server.
        if handle.store.contains(['?', '#']) {
            return Err(refuse("its store URL has options"));
        }
        Ok(handle)
    }

    /// The reverse of `to_json`. The error names the field that is missing or wrong. It checks only
    /// the form: whether the lease still exists is for the store to say.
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
            expires_at: humantime::parse_rfc3339(&string("expires_at")?)
                .map_err(|error| format!("expires_at: {error}"))?,
        })
    }

    /// Replaces the file after a renewal. If that fails, the old file is still intact. The text
    /// goes to `PATH.new` first, which is then renamed. Only its owner can read the new file.
    pub(super) fn replace(&self, path: &Path) -> Result<(), CliError> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".new");
        owned_file::replace(path, Path::new(&temporary), self.to_json())
            .map_err(|error| io_error("write", path, &error))
    }
}

/// Says why we must not open the store at this URL on the word of a handle file, if there is a
/// reason. The user then has to name the store.
///
/// `s3://`, `gs://` and `az://` have the name of a bucket, which the provider resolves. The owner
/// of a foreign bucket sees our requests, but no credentials. A foreign host would receive both.
pub(super) fn fault_of_store(text: &str) -> Option<&'static str> {
    // The library refuses an invalid URL, with a better message.
    let url = Url::parse(text).ok()?;
    let host = url.host_str().unwrap_or_default();
    let is_bucket_name = match (url.scheme(), url.username()) {
        // We would open a new, empty store, and take the lease for lost.
        ("memory", _) => return Some("an in-memory store is invisible to other processes"),
        // The host of such a URL is the server itself.
        ("http" | "https", _) => false,
        // This form has a host, `container@account.dfs.core.windows.net`, so it must be
        // Microsoft's.
        ("abfs" | "abfss", container) if !container.is_empty() => {
            let microsoft_domains = [".dfs.core.windows.net", ".blob.core.windows.net"];
            let account = microsoft_domains.iter().find_map(|end| host.strip_suffix(end));
            is_label(container) && account.is_some_and(is_label)
        }
        // For all other schemes the host is the name of a bucket, which may have dots. A `file://`
        // URL has no host, and we accept it because a directory is sent no credentials.
        (_, user) => user.is_empty() && (host.is_empty() || host.split('.').all(is_label)),
    };
    // A bucket has neither a password nor a port, and `acquire` writes none for it.
    let names_a_server = !is_bucket_name || url.password().is_some() || url.port().is_some();
    names_a_server.then_some("its URL names a server or a user")
}

/// Whether `text` is one plain part of a host name. The bucket becomes part of the provider's host
/// name, and a character such as `/` or `%` could end that name early, at another server.
fn is_label(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

/// A path that has been checked for a handle file, while the lock is not held yet.
///
/// We check before we wait, so that a wrong path does not cost the wait and an acquisition.
#[derive(Debug)]
pub(super) struct TempHandleFile<'a> {
    path: &'a Path,
}

impl<'a> TempHandleFile<'a> {
    /// Checks the path, but leaves no file, because a process that is killed during its wait could
    /// not delete it.
    ///
    /// # Errors
    /// The directory is not writable, or the file exists. An existing file may be the only handle
    /// of a lease that is still held, so we never overwrite it.
    pub(super) fn prepare(path: &'a Path) -> Result<Self, CliError> {
        match fs::symlink_metadata(path) {
            // That includes a link to nothing, which would make `write` fail after the wait.
            Ok(_) => return Err(already_exists_error(path)),
            // The path is free. A missing directory gives this error too, but fails the trial
            // below.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("write", path, &error)),
        }

        // Some mounts give every file to one user, or let every user write. `release` would refuse
        // the handle there, so we try it out with a temporary file. Any other failure to open that
        // file says nothing about the mount, and we go on.
        let trial = create_beside(path).map_err(|error| io_error("write", path, &error))?;
        if let Err(OpenError::Untrusted(fault)) = owned_file::open_own(trial.path()) {
            let message = format!("`release` would refuse {}: {fault}", shown(path));
            return Err(CliError::new(exit::CONFIGURATION, message)
                .hint("use a file on another file system, or no --handle"));
        }
        Ok(Self { path })
    }

    /// Writes the handle to a temporary file and renames that, so nobody sees half a handle.
    ///
    /// # Errors
    /// The handle cannot be written, or someone has created the path during our wait. Their file
    /// stays.
    pub(super) fn write(self, handle: &Handle) -> Result<(), CliError> {
        let unwritable = |error| io_error("write", self.path, &error);
        let mut file = create_beside(self.path).map_err(unwritable)?;
        writeln!(file, "{}", handle.to_json()).map_err(unwritable)?;
        // After a power cut, the rename could otherwise survive without the content.
        file.as_file().sync_all().map_err(unwritable)?;

        match file.persist_noclobber(self.path) {
            Ok(_) => Ok(()),
            // Most likely another `acquire` has used the same path since `prepare`. Its file may be
            // the only handle of its lease, so we do not replace it.
            Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => {
                Err(already_exists_error(self.path))
            }
            Err(failed) => Err(unwritable(failed.error)),
        }
    }
}

/// A temporary file in the directory of `path` that only its owner can read. It has to be there,
/// because a rename cannot cross file systems. The parent of a bare file name is empty, which means
/// the current directory.
fn create_beside(path: &Path) -> io::Result<NamedTempFile> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    tempfile::Builder::new().prefix(".leaselock-").tempfile_in(directory.unwrap_or(Path::new(".")))
}

/// The error for a path that is taken, with a hint that depends on what the file is.
fn already_exists_error(path: &Path) -> CliError {
    let shown = shown(path);
    let failure = CliError::new(exit::USAGE, format!("{shown} already exists"));
    let fault = match Handle::read(path) {
        Ok(handle) => fault_of_store(&handle.store).map(str::to_owned),
        Err(unusable) => Some(unusable.message),
    };
    match fault {
        None => failure.hint(format!(
            "if the run that wrote it has ended, `leaselock release --handle {shown}` releases its \
             lock, and deletes the file"
        )),
        // `release` would refuse this file, or at least the store that it names, so the hint must
        // not suggest that command.
        Some(fault) => failure.detail(&fault).hint("delete it, or choose another file"),
    }
}

/// Deletes a handle file whose lease has ended, or is about to be released. A failure does no harm
/// to the lock, so we ignore it. The next `acquire` with this path then refuses the file, and says
/// how to get rid of it.
pub(super) fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}

fn io_error(what: &str, path: &Path, error: &io::Error) -> CliError {
    CliError::new(exit::CONFIGURATION, format!("cannot {what} {}: {error}", shown(path)))
}

/// A path for a message, with its control characters replaced so that they cannot act on the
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

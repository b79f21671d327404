//! Opens the stores that the configuration names.
//!
//! If it names none, we use the *default store*, a directory below the user's home. That lets
//! `leaselock run` work without any setup, but it only excludes the same user on the same host.

use std::fs::DirBuilder;
use std::path::{Path, PathBuf};

use leaselock::{Store, StoreBuilder};

use crate::args::GlobalArgs;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stderr;

/// Opens the only store, or the default store if none is set.
///
/// # Errors
/// Several stores are set, `--require-store` forbids the default, or the store cannot be opened.
pub(crate) async fn open(global: &GlobalArgs) -> Result<Store, CliError> {
    open_at(global, &only_url(global)?).await
}

/// The URL of the only store. If none is set, this creates the default store.
pub(crate) fn only_url(global: &GlobalArgs) -> Result<String, CliError> {
    match global.stores().as_slice() {
        [url] => Ok((*url).to_owned()),
        // The user has asked for this error, because a host that lacks the setting would otherwise
        // lock locally, and exclude nobody on other hosts.
        [] if global.require_store => Err(CliError::new(exit::CONFIGURATION, "no store is set")
            .hint("set --store or LEASELOCK_STORE: --require-store needs one")),
        [] => {
            let (url, directory) = default_store()?;

            // Someone who has forgotten to set the store must learn of it, because two hosts, or a
            // user and `sudo`, would not exclude each other. That is so even with `-q`, which is
            // usual under cron, where variables get lost.
            let path = format::printable(&directory.display().to_string());
            let scope = "locks are local to this user on this machine";
            format::print_status(&format!("no store is set: {scope} ({path})"));

            let mut builder = DirBuilder::new();
            // Other users must not see names of locks.
            #[cfg(unix)]
            std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
            builder.recursive(true).create(&directory).map_err(|error| {
                no_default_error(&format!("cannot create {}: {error}", directory.display()))
            })?;
            Ok(url)
        }
        // Several stores are a quorum. If we picked one, the command would see or change only a
        // part of the lock.
        _ => Err(CliError::new(exit::USAGE, "only `run` and `hold` accept several --store")
            .hint("choose one of them with --store")),
    }
}

/// Like [`open`], but accepts several stores, and returns them in the order given.
pub(crate) async fn open_all(global: &GlobalArgs) -> Result<Vec<Store>, CliError> {
    open_all_with(global, |builder| builder).await
}

/// Like [`open_all`], with further `options` for each store.
pub(crate) async fn open_all_with(
    global: &GlobalArgs,
    options: impl Fn(StoreBuilder) -> StoreBuilder,
) -> Result<Vec<Store>, CliError> {
    let mut urls: Vec<_> = global.stores().into_iter().map(str::to_owned).collect();
    if urls.is_empty() {
        urls.push(only_url(global)?);
    }
    let mut stores = Vec::new();
    for url in urls {
        stores.push(open_builder(global, options(builder(global, &url))).await?);
    }
    Ok(stores)
}

/// Opens the store at `url`, with the configured store options. It also lets later messages start a
/// thread, so do not call it before the fork of the watchdog.
pub(crate) async fn open_at(global: &GlobalArgs, url: &str) -> Result<Store, CliError> {
    open_builder(global, builder(global, url)).await
}

fn builder(global: &GlobalArgs, url: &str) -> StoreBuilder {
    Store::builder(url)
        .options(global.store_settings.options(url))
        .check_preconditions(!global.no_check)
}

async fn open_builder(global: &GlobalArgs, store: StoreBuilder) -> Result<Store, CliError> {
    // From now on we may hold a lease, so a blocked stderr must not block us. If there is a
    // watchdog, it has been forked by now. That matters because the thread which then writes our
    // messages must not exist at the fork.
    stderr::allow_thread();
    #[cfg(feature = "test-clock")]
    let store = match crate::clock::skewed::library_clock() {
        // A test has asked for a skewed clock. Otherwise the library keeps the system's.
        Some(clock) => store.clock(clock),
        None => store,
    };
    // `explain` adds the variable or the line of the file that has chosen this store.
    store.open().await.map_err(|error| global.store_settings.explain(error.into()))
}

/// The URL and the directory of the default store. The directory may not exist yet.
///
/// The home comes from the user database and not from `HOME`, which cron, `sudo` and CI change. If
/// a sandbox hides it, we fail instead of trying another place. Either would give one user two
/// stores, and so one lock two holders.
#[cfg(unix)]
pub(crate) fn default_store() -> Result<(String, PathBuf), CliError> {
    use nix::unistd::{User, geteuid};

    let uid = geteuid();
    let home = User::from_uid(uid).ok().flatten().map(|user| user.dir);
    #[cfg(feature = "test-clock")]
    let home = std::env::var_os("LEASELOCK_TEST_HOME").map(PathBuf::from).or(home);
    // A relative home would give each working directory its own store. A missing one may be a mount
    // that is absent, and creating it would also make a second store.
    let home = home.filter(|home| home.is_absolute() && home.is_dir()).ok_or_else(|| {
        no_default_error(&format!(
            "the user database names no existing home directory for uid {uid}"
        ))
    })?;
    let directory = home.join(".local/state/leaselock/locks");
    Ok((file_url(&directory)?, directory))
}

/// Windows has no default store, because a directory cannot hold locks there.
#[cfg(windows)]
pub(crate) fn default_store() -> Result<(String, PathBuf), CliError> {
    Err(no_default_error("a directory cannot hold locks on Windows")
        .hint("set --store or LEASELOCK_STORE, for example to s3://BUCKET/locks"))
}

/// The error for a user who has set no store, when the default store is unusable because of `why`.
fn no_default_error(why: &str) -> CliError {
    CliError::new(exit::CONFIGURATION, format!("no store is set, and there is no default: {why}"))
        .hint("set --store or LEASELOCK_STORE, for example to file:///DIRECTORY")
}

/// The `file://` URL of an absolute path. Without escapes, a `?`, `#` or `%` in the path would make
/// it the URL of another directory.
fn file_url(path: &Path) -> Result<String, CliError> {
    // Such a path is refused, because replacing its invalid bytes would name another directory.
    let path = path.to_str().ok_or_else(|| {
        CliError::new(exit::CONFIGURATION, format!("{} is not UTF-8", path.display()))
            .hint("choose a store with --store")
    })?;
    let mut url = String::from("file://");
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte) {
            url.push(char::from(byte));
        } else {
            url.push_str(&format!("%{byte:02X}"));
        }
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_url_escapes_special_characters() {
        let url = file_url(Path::new("/home/a b/100%/é?")).unwrap();
        assert_eq!(url, "file:///home/a%20b/100%25/%C3%A9%3F");
    }
}

//! Opens the configured stores.
//!
//! If none is configured, we use the *default store*, a directory under the user's home. This lets
//! `leaselock run` work without any setup, but its locks only exclude the same user on the same
//! host.

use std::fs::DirBuilder;
use std::path::{Path, PathBuf};

use leaselock::{Store, StoreBuilder};

use crate::args::GlobalArgs;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stderr;

/// Opens the single configured store, or the default store if none is set.
///
/// # Errors
/// Fails if several stores are set, if `--require-store` forbids the default, or if the store can't
/// be opened.
pub(crate) async fn open(global: &GlobalArgs) -> Result<Store, CliError> {
    open_at(global, &only_url(global)?).await
}

/// Returns the URL of the single configured store. If none is set, creates the default store and
/// returns its URL.
pub(crate) fn only_url(global: &GlobalArgs) -> Result<String, CliError> {
    match global.stores().as_slice() {
        [url] => Ok((*url).to_owned()),
        // The user opted into this error. Without it, a host that lacked the setting would lock
        // locally and not exclude other hosts.
        [] if global.require_store => Err(CliError::new(exit::CONFIGURATION, "no store is set")
            .hint("set --store or LEASELOCK_STORE: --require-store needs one")),
        [] => {
            let (url, directory) = default_store()?;

            // Warn in case the user forgot to set the store: two hosts, or a user and `sudo`,
            // wouldn't exclude each other. Do so even with `-q`, which is common under cron, where
            // variables tend to get lost.
            let path = format::printable(&directory.display().to_string());
            let scope = "locks are local to this user on this machine";
            format::print_status(&format!("no store is set: {scope} ({path})"));

            let mut builder = DirBuilder::new();
            // Other users must not be able to see lock names.
            #[cfg(unix)]
            std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
            builder.recursive(true).create(&directory).map_err(|error| {
                no_default_error(&format!("cannot create {}: {error}", directory.display()))
            })?;
            Ok(url)
        }
        // Several stores form a quorum. If we picked one, the command would see or change only part
        // of the lock.
        _ => Err(CliError::new(exit::USAGE, "only `run` and `hold` accept several --store")
            .hint("choose one of them with --store")),
    }
}

/// Like [`open`], but accepts several stores, and returns them in the order given.
pub(crate) async fn open_all(global: &GlobalArgs) -> Result<Vec<Store>, CliError> {
    open_all_with(global, |builder| builder).await
}

/// Like [`open_all`], but applies extra `options` to each store.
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

/// Opens the store at `url` with the configured store options.
///
/// Don't call this before forking the watchdog, because it allows later messages to start the
/// stderr writer thread.
pub(crate) async fn open_at(global: &GlobalArgs, url: &str) -> Result<Store, CliError> {
    open_builder(global, builder(global, url)).await
}

fn builder(global: &GlobalArgs, url: &str) -> StoreBuilder {
    Store::builder(url)
        .options(global.store_settings.options(url))
        .check_preconditions(!global.no_check)
}

async fn open_builder(global: &GlobalArgs, store: StoreBuilder) -> Result<Store, CliError> {
    // From now on we may hold a lease, so a blocked stderr must not block us. The writer thread
    // must not exist during a fork, but any watchdog has been forked by now.
    stderr::allow_thread();
    #[cfg(feature = "test-clock")]
    let store = match crate::clock::skewed::library_clock() {
        // A test asked for a skewed clock. Otherwise the library uses the system clock.
        Some(clock) => store.clock(clock),
        None => store,
    };
    // `explain` adds the variable or config file line that chose this store.
    store.open().await.map_err(|error| global.store_settings.explain(error.into()))
}

/// Returns the default store's URL and directory. The directory may not exist yet.
///
/// We get the home directory from the user database rather than `HOME`, which cron, `sudo` and CI
/// change. If a sandbox hides it, we fail rather than fall back to another location. Using `HOME`
/// or a fallback could give one user two stores, and so give one lock two holders.
#[cfg(unix)]
pub(crate) fn default_store() -> Result<(String, PathBuf), CliError> {
    use nix::unistd::{User, geteuid};

    let uid = geteuid();
    let home = User::from_uid(uid).ok().flatten().map(|user| user.dir);
    #[cfg(feature = "test-clock")]
    let home = std::env::var_os("LEASELOCK_TEST_HOME").map(PathBuf::from).or(home);
    // A relative home would give each working directory its own store. A missing home may just be
    // unmounted, and creating it would also result in a second store.
    let home = home.filter(|home| home.is_absolute() && home.is_dir()).ok_or_else(|| {
        no_default_error(&format!(
            "the user database names no existing home directory for uid {uid}"
        ))
    })?;
    let directory = home.join(".local/state/leaselock/locks");
    Ok((file_url(&directory)?, directory))
}

/// Windows has no default store, because directory stores aren't supported there.
#[cfg(windows)]
pub(crate) fn default_store() -> Result<(String, PathBuf), CliError> {
    Err(no_default_error("a directory cannot hold locks on Windows")
        .hint("set --store or LEASELOCK_STORE, for example to s3://BUCKET/locks"))
}

/// Builds the error for when no store is set and the default store is unusable because of `why`.
fn no_default_error(why: &str) -> CliError {
    CliError::new(exit::CONFIGURATION, format!("no store is set, and there is no default: {why}"))
        .hint("set --store or LEASELOCK_STORE, for example to file:///DIRECTORY")
}

/// Converts an absolute path to a `file://` URL. Without percent-encoding, a `?`, `#` or `%` in the
/// path would make the URL refer to a different directory.
fn file_url(path: &Path) -> Result<String, CliError> {
    // Reject a non-UTF-8 path, because a lossy conversion would name a different directory.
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

//! Decides which stores the CLI accepts, and turns the name `local` into a URL.
//!
//! There is no default store. cron, `sudo` and containers lose environment variables, and a host
//! that fell back to its own disk would run the job while another host held the real lock.

use std::fs::DirBuilder;

use leaselock::local_store::{self, LocalStore};
use url::Url;

use crate::args::GlobalArgs;
use crate::output::exit::{self, CliError};

const SET_A_BUCKET: &str =
    "set --store or LEASELOCK_STORE to a bucket that all hosts share, such as s3://BUCKET/locks";

/// Replaces `local` with its URL, so that everything else, including the child, sees only URLs.
/// Creates that store's directory.
///
/// # Errors
/// Fails for a store in memory, or if `local` is part of a quorum or can't be created.
pub(crate) fn resolve(global: &mut GlobalArgs) -> Result<(), CliError> {
    let explain = |failure| global.store_settings.explain(failure);
    if global.store.iter().any(|url| Url::parse(url).is_ok_and(|url| url.scheme() == "memory")) {
        return Err(explain(refusal("a store in memory excludes no other process")));
    }
    if !global.store.iter().any(|url| url == local_store::NAME) {
        return Ok(());
    }

    // Each host would count its own directory as the same member, so two hosts could both have a
    // majority.
    if global.store.len() > 1 {
        let failure = CliError::new(exit::USAGE, "the store `local` cannot be part of a quorum")
            .hint("replace it with a store that all hosts share");
        return Err(explain(failure));
    }

    let url = create_local_store().map_err(|why| {
        let message = format!("the store `local` is not available: {why}");
        explain(CliError::new(exit::CONFIGURATION, message).hint(SET_A_BUCKET))
    })?;
    global.store = vec![url];
    Ok(())
}

/// Returns the URLs of the configured stores.
///
/// # Errors
/// Fails if there are none.
pub(crate) fn required(global: &GlobalArgs) -> Result<&[String], CliError> {
    if global.store.is_empty() {
        return Err(refusal("no store is set"));
    }
    Ok(&global.store)
}

/// Builds an error whose hint lists the stores that the user could choose.
fn refusal(message: &str) -> CliError {
    let failure = CliError::new(exit::CONFIGURATION, message);
    if cfg!(windows) {
        return failure.hint(SET_A_BUCKET);
    }
    failure.hint(format!(
        "{SET_A_BUCKET}, or to `local` to lock only among your own processes on this host"
    ))
}

/// Creates the local store's directory if it's missing. Returns its URL, or why that failed.
fn create_local_store() -> Result<String, String> {
    if cfg!(windows) {
        return Err("a directory cannot hold locks on Windows".to_owned());
    }
    let store = LocalStore::of_current_user();
    #[cfg(feature = "test-clock")]
    let store = match std::env::var_os("LEASELOCK_TEST_HOME") {
        Some(home) => LocalStore::in_home(home.as_ref()),
        None => store,
    };
    let LocalStore { directory, url } =
        store.ok_or("the user database names no existing home directory for this user")?;

    let mut builder = DirBuilder::new();
    // Other users must not be able to see lock names.
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
        .recursive(true)
        .create(&directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    Ok(url)
}

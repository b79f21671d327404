//! Opens the configured stores.

use leaselock::{Store, StoreBuilder};

use crate::args::GlobalArgs;
use crate::config::stores;
use crate::output::exit::{self, CliError};
use crate::output::stderr;

/// Opens the single configured store.
///
/// # Errors
/// Fails unless exactly one store is set, or if it can't be opened.
pub(crate) async fn open(global: &GlobalArgs) -> Result<Store, CliError> {
    open_at(global, only_url(global)?).await
}

/// Returns the URL of the single configured store.
pub(crate) fn only_url(global: &GlobalArgs) -> Result<&str, CliError> {
    match stores::required(global)? {
        [url] => Ok(url),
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
    let mut opened = Vec::new();
    for url in stores::required(global)? {
        opened.push(open_builder(global, options(builder(global, url))).await?);
    }
    Ok(opened)
}

/// Opens the store at `url` with the configured store options.
///
/// Don't call this before forking the watchdog, because it allows later messages to start the
/// stderr writer thread.
pub(crate) async fn open_at(global: &GlobalArgs, url: &str) -> Result<Store, CliError> {
    open_builder(global, builder(global, url)).await
}

/// Returns a builder for the store at `url`, with the configured store options.
pub(crate) fn builder(global: &GlobalArgs, url: &str) -> StoreBuilder {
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

//! `leaselock init`: creates the directory of a store.
//!
//! Other commands refuse a missing directory. It may belong to a share that is not mounted, and if
//! they created it, this host would lock in a place that no other host sees.

use leaselock::Store;

use crate::args::GlobalArgs;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::stdout;

/// Creates the directory of each configured store, and prints its URL. A bucket among them is an
/// error of usage, but the directories before it stay.
pub(crate) async fn init(global: &GlobalArgs) -> Result<u8, CliError> {
    let urls = global.stores();

    // No option, variable or file names a store, so the default one below the user's home is meant.
    // Opening it creates its directory, which the loop below would not do.
    if urls.is_empty() {
        open::open(global).await?;
    }
    for url in urls {
        // Only the store of a directory can create itself, by the option below. For a bucket we say
        // so, or the user would not learn that it has to be created elsewhere.
        if !url.starts_with("file:") {
            return Err(CliError::new(exit::USAGE, "`init` creates only directories")
                .hint("create a bucket or container with your cloud provider's tools"));
        }
        let store = Store::builder(url).option("create", "true").open().await?;
        stdout::print(store.url())?;
    }
    Ok(0)
}

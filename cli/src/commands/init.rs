//! `leaselock init`: creates the directory of a store.
//!
//! Other commands refuse a missing directory. It may belong to a share that is not mounted, and if
//! they created it, this host would lock in a place that no other host sees.

use leaselock::Store;

use crate::args::GlobalArgs;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::stdout;

pub(crate) async fn init(global: &GlobalArgs) -> Result<u8, CliError> {
    let urls = global.stores();

    // Opening the default store creates its directory.
    if urls.is_empty() {
        open::open(global).await?;
    }
    for url in urls {
        // Only the store of a directory can create itself, by the option below.
        if !url.starts_with("file:") {
            return Err(CliError::new(exit::USAGE, "`init` creates only directories")
                .hint("create a bucket or container with its provider's tools"));
        }
        let store = Store::builder(url).option("create", "true").open().await?;
        stdout::print(store.url())?;
    }
    Ok(0)
}

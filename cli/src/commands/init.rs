//! `leaselock init`: creates a store's directory.
//!
//! Other commands fail if the directory is missing, because it may be on a share that isn't
//! mounted. If they created it, this host would keep its locks where no other host could see them.

use leaselock::Store;

use crate::args::GlobalArgs;
use crate::config::stores;
use crate::output::exit::{self, CliError};
use crate::output::stdout;

/// Creates the directory of each configured store, and prints its URL.
///
/// A bucket URL is a usage error, but any directories created before reaching it are kept.
pub(crate) async fn init(global: &GlobalArgs) -> Result<u8, CliError> {
    for url in stores::required(global)? {
        // The `create` option only works for directory stores. Fail for a bucket, so that the user
        // learns that it has to be created some other way.
        if !url.starts_with("file:") {
            return Err(CliError::new(exit::USAGE, "`init` creates only directories")
                .hint("create a bucket or container with your cloud provider's tools"));
        }
        let store = Store::builder(url).option("create", "true").open().await?;
        stdout::print_exact(store.url())?;
    }
    Ok(0)
}

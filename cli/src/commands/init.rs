//! `leaselock init`: creates the directory of a store.

use leaselock::Store;

use crate::args::GlobalArgs;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::stdout;

pub(crate) async fn init(global: &GlobalArgs) -> Result<u8, CliError> {
    let urls = global.stores();
    if urls.is_empty() {
        open::open(global).await?;
    }
    for url in urls {
        if !url.starts_with("file:") {
            return Err(CliError::new(exit::USAGE, "`init` creates only directories")
                .hint("create a bucket or container with its provider's tools"));
        }
        let store = Store::builder(url).option("create", "true").open().await?;
        stdout::print(store.url())?;
    }
    Ok(0)
}

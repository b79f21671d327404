//! [`Store::prune`](crate::Store::prune): deletes the records that nobody needs any more.

mod options;
mod report;

use std::sync::Arc;

use crate::driver::client::Client;
pub use crate::primitives::prune::options::PruneOptions;
pub use crate::primitives::prune::report::{PruneProgress, PruneReport, PrunedKind};
use crate::types::error::{Error, ErrorKind, Result};

pub(crate) async fn run(
    _client: &Arc<Client>,
    _prefix: &str,
    options: &PruneOptions,
    progress: &PruneProgress,
) -> Result<PruneReport> {
    options.check()?;
    progress.begin(options.is_dry_run());
    Err(Error::new(ErrorKind::Internal, "pruning is not implemented yet"))
}

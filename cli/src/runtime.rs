//! The async runtime.

use crate::exit::{self, Failure};
use crate::stderr;

/// Runs `work` on this thread. The library has its own thread for renewals.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    stderr::allow_thread();
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(exit::INTERNAL, format!("cannot start: {error}")))?
        .block_on(work)
}

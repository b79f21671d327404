//! The async runtime.

use std::pin::{Pin, pin};

use crate::output::exit::{self, CliError};

/// Runs `work` on this thread. The library has its own thread for renewals.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    // By value, tokio would be compiled for each command, and copy its large future over many pages of the stack.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::new(exit::INTERNAL, format!("cannot start: {error}")))?
        .block_on(work)
}

//! The CLI's async runtime.
//!
//! It is single-threaded, since the CLI mostly waits and the library renews leases on its own
//! thread. We can't use `#[tokio::main]`, because `run` must fork before a runtime exists.

use std::pin::{Pin, pin};

use crate::output::exit::{self, CliError};

/// Creates a runtime, and runs `work` on the calling thread until it completes.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    // Pass a reference to a trait object. If it took the future by value, tokio's `block_on` would
    // be monomorphised for each subcommand, and would copy the large future across many stack
    // pages.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);

    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::new(exit::INTERNAL, format!("cannot start: {error}")))?
        .block_on(work)
}

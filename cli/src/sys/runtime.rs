//! The async runtime of the command.
//!
//! It has a single thread, since the command mostly waits, and the library renews leases on a
//! thread of its own. There is no `#[tokio::main]`, because `run` must fork before a runtime
//! exists.

use std::pin::{Pin, pin};

use crate::output::exit::{self, CliError};

/// Creates a runtime, and runs `work` on the calling thread until it completes.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    // We pass a reference to a trait object. Given the future by value, tokio's `block_on` would be
    // compiled once for each command, and would copy the large future over many pages of the stack.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);

    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::new(exit::INTERNAL, format!("cannot start: {error}")))?
        .block_on(work)
}

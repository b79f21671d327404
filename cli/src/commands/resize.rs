//! `leaselock resize`: changes a semaphore's limit while it's in use.

use leaselock::ErrorKind;

use crate::args::{GlobalArgs, ResizeArgs};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::stdout;

/// Sets the new limit, whatever the current one is, and prints the previous value.
pub(crate) async fn resize(global: &GlobalArgs, args: &ResizeArgs) -> Result<u8, CliError> {
    let ResizeArgs { lock, limit } = args;
    let store = open::open(global).await?;

    // A record without a limit isn't a semaphore. Carry on, and let the library's error say what it
    // is.
    let before = store.lock(lock).inspect().await?.limit.unwrap_or(*limit);
    if let Err(error) = store.semaphore(lock, before).resize(*limit).await {
        return Err(match error.kind() {
            ErrorKind::NotHeld => CliError::from(error).hint(
                "check the name; a new semaphore gets its limit from the first `run --limit`",
            ),
            ErrorKind::LimitMismatch => CliError::from(error)
                .hint("the limit was just changed; repeat the command to override that change"),
            _ => error.into(),
        });
    }

    if !global.quiet {
        stdout::print(&if before == *limit {
            format!("{lock}: the limit is {limit} already")
        } else {
            format!("{lock}: the limit is now {limit}, also for commands with --limit {before}")
        })?;
    }
    Ok(0)
}

//! Keeps a call without a wait going while it only loses races, so that "busy" is never a guess.
//!
//! The machine limits each attempt, and says whether it ended without seeing the lock busy. A
//! caller that skips its job when the lock is busy must not do so after such an attempt.

use std::time::Duration;

use proto::types::error::{Error, Result};

use crate::driver::outcome::AcquireOutcome;

/// How long a call that doesn't wait keeps trying while it only loses races.
pub(super) const CONTENTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Repeats `attempt` until it acquires the lock, or sees it busy.
///
/// The attempts must not wait. A timed wait would get through slightly more often, but it would
/// queue if the lock filled up, and the caller doesn't want to wait for holders.
///
/// # Errors
/// Fails with `error` once `timeout` completes. That cancels the attempt in progress, which
/// could take many more seconds for a distant caller.
pub(super) async fn outlast<F: Future<Output = Result<AcquireOutcome>>>(
    attempt: impl Fn() -> F,
    timeout: impl Future<Output = Result<()>>,
    error: impl FnOnce() -> Error,
) -> Result<AcquireOutcome> {
    let attempts = async {
        loop {
            let outcome = attempt().await?;
            if !outcome.is_contended() {
                return Ok(outcome);
            }
        }
    };
    tokio::select! {
        biased;
        outcome = attempts => outcome,
        slept = timeout => slept.and(Err(error())),
    }
}

//! Records that the work of `--once` has succeeded.

use leaselock::once::{Run, Start};
use leaselock::{Error, ErrorKind, Once};
use serde_json::Value;

/// What the work has returned, or why that cannot be stored.
pub(crate) type WorkResult = Result<Value, String>;

/// How an attempt to record a success has ended.
pub(crate) struct Recording {
    /// As from [`Run::finish`]. The success is on record after `Ok` and after `ResultMissing`.
    pub(crate) outcome: leaselock::Result<()>,
    /// Set if the run had lost its lease, whether or not its success is on record now.
    pub(crate) loss: Option<Error>,
}

/// Records the success of `run`, even if it has lost its lease.
///
/// The work is done, so the next caller would repeat it if we gave up at a lost lease. We therefore take the key
/// again and finish that new run at once. This fails only if another run has begun or finished meanwhile, or if the
/// store is out of reach.
pub(crate) async fn record(once: &Once, run: Run, result: &WorkResult) -> Recording {
    let own_entries = run.guard().watch().holders();
    let loss = match finish(run, result).await {
        Err(error) if error.kind() == ErrorKind::Lost => error,
        outcome => return Recording { outcome, loss: None },
    };

    // A lost lease may stay on record until it expires. Its work is over, so it need not keep us waiting. If this
    // fails, the next call finds the key busy.
    let _ = once.expire(&own_entries).await;
    let outcome = match once.try_start().await {
        Ok(Start::Run(again)) => finish(again, result).await,
        Ok(Start::Done(_)) | Err(_) => Err(loss.clone()),
    };
    Recording { outcome, loss: Some(loss) }
}

async fn finish(run: Run, result: &WorkResult) -> leaselock::Result<()> {
    match result {
        Ok(value) => run.finish(value).await,
        Err(why) => run.finish_without_result(why).await,
    }
}

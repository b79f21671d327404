//! The part of `--keep-stderr` that runs after we give up the lock: storing the tail of a failed
//! child's stderr, and waiting for any remaining output to be forwarded.

use std::time::Duration;

use futures::future::join_all;
use leaselock::Store;

use crate::acquire::guard::Tokens;
use crate::clock;
use crate::output::{format, redact};
use crate::supervisor::job::Job;
use crate::sys::capture::Capture;
use crate::sys::signals::{self, Signals};

/// How long a slow reader of our stderr may delay our exit if the child was stopped.
const WAIT_AFTER_STOP: Duration = Duration::from_secs(2);

/// Stores `text` under each of the job's locks, in each store. A failure is only a warning, because
/// the caller should still get the child's exit code.
pub(super) async fn store(
    job: &Job<'_>,
    stores: &[Store],
    tokens: &Tokens,
    text: &str,
    signals: &mut Signals,
) {
    let mut writes = Vec::new();
    for store in stores {
        for (name, token) in &tokens.by_name {
            writes.push(async move { store.output(name).keep(*token, text).await });
        }
    }

    let cause = tokio::select! {
        biased;
        results = join_all(writes) => {
            let Some(error) = results.into_iter().find_map(Result::err) else { return };
            format::printable(&redact::redact(&error.without_hint()))
        }
        signal = signals.repeated_termination_signal() => signals::name(signal).to_string(),
    };
    job.alert(&format!("the output was not kept ({cause})"));
}

/// Waits until the captured output has been forwarded to our stderr, since exiting would lose it.
///
/// A child writing directly would have blocked on a slow reader, so we wait as long as it takes, or
/// until a termination signal. If the child `was_stopped` or we've been asked to exit, we wait at
/// most `WAIT_AFTER_STOP`.
pub(super) async fn pass_on_rest(capture: &Capture, was_stopped: bool, signals: &mut Signals) {
    let has_timeout = was_stopped || signals.asked_to_end();
    tokio::select! {
        biased;
        () = capture.flush() => {}
        () = clock::sleep(WAIT_AFTER_STOP), if has_timeout => {}
        _ = signals.termination_signal(), if !has_timeout => {}
    }
}

//! What `--keep-stderr` does once the lock has been given up: it stores the end of a failed child's
//! stderr, and waits until the rest of it has been passed on.

use std::time::Duration;

use futures::future::join_all;
use leaselock::Store;

use crate::acquire::guard::Tokens;
use crate::clock;
use crate::output::{format, redact};
use crate::supervisor::job::Job;
use crate::sys::capture::Capture;
use crate::sys::signals::{self, Signals};

/// How long a slow reader may delay our exit if the child was stopped.
const WAIT_AFTER_STOP: Duration = Duration::from_secs(2);

/// Stores `text` under each lock of the job, in each store. A failure is only a warning, because the
/// caller should get the child's exit code.
pub(super) async fn store(
    job: &Job<'_>,
    stores: &[Store],
    tokens: &Tokens,
    text: &str,
    signals: &mut Signals,
) {
    let mut writes = Vec::new();
    for store in stores {
        for (name, token) in tokens.by_name() {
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

/// Waits for the reader of our stderr, since our exit would lose what is still on its way. Without us
/// the child would have waited, so we do so for as long as it takes, unless the child `was_stopped`.
pub(super) async fn pass_on_rest(capture: &Capture, was_stopped: bool, signals: &mut Signals) {
    let is_in_a_hurry = was_stopped || signals.asked_to_end();
    tokio::select! {
        biased;
        () = capture.flush() => {}
        () = clock::sleep(WAIT_AFTER_STOP), if is_in_a_hurry => {}
        _ = signals.termination_signal(), if !is_in_a_hurry => {}
    }
}

//! Records the success of `--once`, for `run` and `hold`.
//!
//! If we gave this write up, the next caller would repeat the work. So unlike a release, it does
//! not yield to a single signal, such as a deployment sends to every process.

use std::pin::pin;
use std::time::Duration;

use leaselock::ErrorKind;
use leaselock::once::{Recording, Run};

use crate::clock;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::signals::{self, Signals};

/// After this time we tell the user why the command has not ended.
const NOTICE_DELAY: Duration = Duration::from_secs(2);
/// The library advises to call again, which only helps a process that remembers its success.
const UNRECORDED_HINT: &str = "the next call may run the work again";

/// Ends `run` with the JSON text `result`, or with the reason why there is none, and waits for the store.
///
/// # Errors
/// The store has not confirmed the success in time, or the user has insisted on giving up.
pub(crate) async fn record(
    run: Run,
    result: Result<&str, String>,
    signals: &mut Signals,
    is_quiet: bool,
) -> Result<Recording, CliError> {
    let key = run.guard().name().to_owned();
    let mut recording = pin!(run.record(result));
    let mut notice = pin!(clock::sleep(NOTICE_DELAY));
    let mut owes_notice = !is_quiet;
    let mut has_had_signal = false;

    let recording = loop {
        tokio::select! {
            biased;
            recording = &mut recording => break recording,
            signal = signals.repeated_termination_signal() => {
                let signal = signals::name(signal);
                if has_had_signal {
                    let message = format!("{key}: {signal}: the success may not have been recorded");
                    return Err(CliError::new(exit::UNAVAILABLE, message).hint(UNRECORDED_HINT));
                }
                has_had_signal = true;
                format::print_status(&format!(
                    "{key}: {signal}: recording the success first; send another signal to abort"
                ));
            }
            () = &mut notice, if owes_notice => {
                owes_notice = false;
                format::print_status(&format!("{key}: the success is not recorded yet: retrying"));
            }
        }
    };

    match recording.outcome {
        Err(error) if error.kind() == ErrorKind::Unconfirmed => {
            Err(CliError::from(error).hint(UNRECORDED_HINT))
        }
        _ => Ok(recording),
    }
}

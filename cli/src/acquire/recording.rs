//! Records the success of `--once`, for `run` and `hold`.
//!
//! If we abandoned this write, the next caller would repeat the work. So unlike a release, it isn't
//! aborted by a single signal, such as the one that a deployment sends to every process.

use std::pin::pin;
use std::time::Duration;

use leaselock::ErrorKind;
use leaselock::once::{Recording, Run};

use crate::clock;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::sys::signals::{self, Signals};

/// How long to wait for the store before telling the user why we haven't exited yet.
const NOTICE_DELAY: Duration = Duration::from_secs(2);
/// Replaces the library's hint to call again, which only helps a process that still remembers its
/// success.
const UNRECORDED_HINT: &str = "the next call may run the work again";

/// Records that `run` succeeded, and waits for the store. `result` is the JSON text to store, or
/// the reason why there is none.
///
/// # Errors
/// Fails if the store doesn't confirm the success in time, or if the user aborts with a second
/// signal.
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

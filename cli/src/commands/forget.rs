//! `leaselock forget`: erases a `--once` key's success or failed attempts, so that the work can run
//! again.
//!
//! Without `--force`, we only erase the success that has a specific fencing token: either the one
//! given with `--expect-token`, or the one that the user saw and confirmed. If the work has run
//! again in the meantime, the newer success is kept. For a failed key, we use the token of its last
//! failure.
//!
//! Output stored by `--keep-stderr` is erased too, because it may contain a secret.

use leaselock::each::Part;
use leaselock::inspect::{EndReason, Kind, LockInfo, LockState};
use leaselock::once::{Forget, Once};
use leaselock::{ErrorKind, FencingToken, Store};

use crate::args::{ForgetArgs, GlobalArgs};
use crate::commands::batches::{self, Named};
use crate::commands::show;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::{format, question, stdout, summary, user};

/// Erases the success and prints its owner. Asks for confirmation first, unless `--expect-token` or
/// `--force` was given.
pub(crate) async fn forget(global: &GlobalArgs, args: &ForgetArgs) -> Result<u8, CliError> {
    // The library would reject this too, but only after we had prompted the user.
    if let Some((prefix, Part::Batch)) = Part::of(&args.key) {
        return Err(refuse_batch(prefix));
    }

    let store = open::open(global).await?;
    let info = match batches::resolve(&store, &args.key).await? {
        Named::Record(info) => info,
        Named::Batch(prefix) => return Err(refuse_batch(&prefix)),
    };

    match forget_key(global, args, &store, store.once(&info.name)).await {
        // A plain lock has no success to forget, so the user probably meant the batch with the same
        // name.
        Err(error)
            if info.kind != Some(Kind::Once)
                && matches!(error.code, exit::REFUSED | exit::USAGE)
                && batches::is_batch(&store, &info.name).await =>
        {
            Err(refuse_batch(&info.name))
        }
        outcome => outcome,
    }
}

async fn forget_key(
    global: &GlobalArgs,
    args: &ForgetArgs,
    store: &Store,
    once: Once,
) -> Result<u8, CliError> {
    let request = match args.expect_token {
        Some(token) => Forget::expecting(token),
        None if args.force => Forget::force(),
        None => match confirm(&once).await? {
            Some(token) => Forget::expecting(token),
            // The user declined.
            None => return Ok(exit::REFUSED),
        },
    };

    let erased = match once.forget(with_user_and_reason(request, args)).await {
        Ok(erased) => erased,
        // Here `NotHeld` means that there's no success to forget, so replace its usual hint about
        // holders.
        Err(error) if error.kind() == ErrorKind::NotHeld => {
            // Ignore a failed read, so that it doesn't mask the original error.
            let info = once.try_inspect().await.unwrap_or_default();
            // The key may be a plain lock, whose kept output is the only thing to forget.
            let may_have_output = info.run().is_none() && info.last_failure().is_some();
            if args.force && may_have_output && store.output(once.key()).erase().await? {
                if !global.quiet {
                    stdout::print(&format!("{}: its kept output is erased", once.key()))?;
                }
                return Ok(0);
            }
            return Err(CliError::from(error).hint(hint_without_success(&info)));
        }
        Err(error) => return Err(error.into()),
    };
    if let Err(error) = store.output(once.key()).erase().await {
        let cause = format::printable(&CliError::from(error).message);
        format::print_status(&format!("{}: kept output may remain: {cause}", once.key()));
    }
    if !global.quiet {
        let what = match (&erased.done, erased.attempts) {
            (Some(done), _) => {
                format!(
                    "the success of {} with token {} is",
                    summary::owner(&done.owner),
                    done.token
                )
            }
            (None, 0) => "its period is".to_owned(),
            (None, 1) => "1 failed attempt is".to_owned(),
            (None, several) => format!("{several} failed attempts are"),
        };
        let key = format::printable(&args.key);
        stdout::print(&format!("{key}: {what} forgotten; it may be run again"))?;
    }
    Ok(0)
}

fn refuse_batch(prefix: &str) -> CliError {
    let message =
        format!("{prefix} is a batch, and neither it nor its own records can be forgotten");
    CliError::new(exit::REFUSED, message).hint(format!(
        "to run all its items again, choose a new prefix; to forget one, name it as {}",
        leaselock::text::operand(&format!("{prefix}/ITEM"))
    ))
}

/// Adds the user's identity and reason to the request.
fn with_user_and_reason(request: Forget, args: &ForgetArgs) -> Forget {
    let request = request.by(user::user_at_host());
    match &args.reason {
        Some(reason) => request.reason(reason),
        None => request,
    }
}

/// Shows the key on the terminal and asks for confirmation. Returns the token to expect if the user
/// says yes, and `None` otherwise.
///
/// Fails without a terminal, because the prompt would hang a script or consume its input. Also
/// fails if the key has no success, failure or period, since there is then no token to confirm.
async fn confirm(once: &Once) -> Result<Option<FencingToken>, CliError> {
    question::require_terminal()?;
    let info = once.inspect().await?;
    // Check for a run rather than the `held` state, because a plain holder doesn't prevent
    // forgetting.
    let is_running = info.run().is_some();
    if !is_running
        && info.attempts > 0
        && let Some(failure) = info.last_failure()
    {
        let question = "The next caller will begin with attempt 1.\nForget the failed attempts?";
        let mut lines = show::lines(&info);
        if failure.ended == EndReason::Expired {
            lines.push(
                "The last run died or was cut off; the history shows it as expired.".to_owned(),
            );
        }
        let is_confirmed = question::ask(&lines, question)?;
        return Ok(is_confirmed.then_some(failure.token));
    }
    if !is_running && info.done.is_none() && info.period.is_some() {
        let question = "The next caller will restart the current period.\nForget this period?";
        let is_confirmed = question::ask(&show::lines(&info), question)?;
        return Ok(if is_confirmed { info.token } else { None });
    }
    let Some(done) = &info.done else {
        // An unreadable record may well contain a success, and needs an operator's attention. Use a
        // different exit code, so that scripts don't mistake it for "nothing to forget".
        let code = match info.state {
            LockState::Unreadable => exit::CONFIGURATION,
            _ => exit::REFUSED,
        };
        let why = match info.run() {
            Some(run) if info.state == LockState::Expired => {
                format!(
                    "the run of {} died or was cut off",
                    format::printable(&run.owner.to_string())
                )
            }
            _ => format!("it is {}", info.state),
        };
        let message = format!("{} has no success to forget: {why}", info.name);
        return Err(CliError::new(code, message).hint(hint_without_success(&info)));
    };

    let question = "The next caller will do the work again.\nForget this success?";
    let is_confirmed = question::ask(&show::lines(&info), question)?;
    Ok(is_confirmed.then_some(done.token))
}

/// Suggests what the operator can do about a key that has no success to forget.
fn hint_without_success(info: &LockInfo) -> &'static str {
    // `forget` can't edit a record that it can't parse.
    if let Some(hint) = info.problem_hint {
        return hint;
    }
    match info.state {
        // The work is still running. The operator probably wants to stop it, which `forget` never
        // does.
        LockState::Held if info.run().is_some() => {
            "nothing was changed; to stop a hung run, use `leaselock break KEY`"
        }
        LockState::Expired if info.run().is_some() => {
            "nothing was changed; the next call takes over, or `leaselock break KEY` removes that run"
        }
        // There's nothing to forget under this name, so it may be a typo.
        _ => "`leaselock ls --once` lists the keys",
    }
}

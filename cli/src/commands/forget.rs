//! `leaselock forget`: erases the success or the failed attempts of a key of `--once`, so that the
//! work runs again.
//!
//! Unless the user passes `--force`, we erase only the success with a certain fencing token: the
//! one of `--expect-token`, or the one that the user has seen and confirmed. If the work has run
//! again in the meantime, its new success stays. For a key that has failed, that token is the one of
//! its last failure.
//!
//! The text of `--keep-stderr` is erased too, because it may show a secret.

use leaselock::each::Part;
use leaselock::inspect::{EndReason, Kind, LockInfo, LockState};
use leaselock::once::{Forget, Once};
use leaselock::{ErrorKind, FencingToken, Store};

use crate::args::{ForgetArgs, GlobalArgs};
use crate::commands::batches::{self, Named};
use crate::commands::show;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::question;
use crate::output::stdout;

/// Erases the success, and says whose it was. It asks first, unless `--expect-token` or `--force`
/// has already said which success may go.
pub(crate) async fn forget(global: &GlobalArgs, args: &ForgetArgs) -> Result<u8, CliError> {
    // The library would refuse this too, but only after our question.
    if let Some((prefix, Part::Batch)) = Part::of(&args.key) {
        return Err(refuse_batch(prefix));
    }

    let store = open::open(global).await?;
    let info = match batches::resolve(&store, &args.key).await? {
        Named::Record(info) => info,
        Named::Batch(prefix) => return Err(refuse_batch(&prefix)),
    };

    match forget_key(global, args, &store, store.once(&info.name)).await {
        // A plain lock has no success, so the user has probably meant the batch of that name.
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
            // The user has answered no.
            None => return Ok(exit::REFUSED),
        },
    };

    let erased = match once.forget(signed(request, args)).await {
        Ok(erased) => erased,
        // Here this kind means that there is no success to forget. Its usual hint is about holders.
        Err(error) if error.kind() == ErrorKind::NotHeld => {
            // A failure of this read must not hide the refusal.
            let info = once.try_inspect().await.unwrap_or_default();
            // A plain lock has nothing else to forget.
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
                    format::owner(&done.owner),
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
        "to run all its items again, choose a new prefix; to forget one, name it as {prefix}/ITEM"
    ))
}

/// Adds who forgets, and why.
fn signed(request: Forget, args: &ForgetArgs) -> Forget {
    let request = request.by(format::user_at_host());
    match &args.reason {
        Some(reason) => request.reason(reason),
        None => request,
    }
}

/// Shows the key on the terminal and asks. Returns the token after a yes, and `None` after any
/// other answer. It fails without a terminal, where the question would hang a script or eat its
/// input, and if there is no success or failure, whose token a yes could stand for.
async fn confirm(once: &Once) -> Result<Option<FencingToken>, CliError> {
    question::require_terminal()?;
    let info = once.inspect().await?;
    // We look for a run and not for the state `held`, because a plain holder does not hinder us.
    let is_running = info.run().is_some();
    if !is_running
        && info.attempts > 0
        && let Some(failure) = info.last_failure()
    {
        let question = "The next caller will begin with attempt 1.\nForget the failed attempts?";
        let mut lines = show::lines(&info);
        if failure.ended == EndReason::Expired {
            lines.push(
                "The last run died or was cut off, which the history calls expired.".to_owned(),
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
        // An unreadable record may well have a success. It needs an operator, so a script must not
        // take it for "nothing to forget".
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

/// What the operator can do about a key that has no success to forget.
fn hint_without_success(info: &LockInfo) -> &'static str {
    // `forget` cannot edit a record that it cannot parse.
    if let Some(hint) = info.problem_hint {
        return hint;
    }
    match info.state {
        // The work is running now, so the operator probably wants to stop it, which `forget` never
        // does.
        LockState::Held if info.run().is_some() => {
            "nothing was changed; `leaselock break KEY` stops a run that hangs"
        }
        LockState::Expired if info.run().is_some() => {
            "nothing was changed; the next call takes over, or `leaselock break KEY` removes that run"
        }
        // There is nothing to forget under this name, which may be mistyped.
        _ => "`leaselock ls --once` lists the keys",
    }
}

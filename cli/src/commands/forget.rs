//! `leaselock forget`: erases a success of `--once`, so that the work runs again.

use leaselock::{ErrorKind, FencingToken, Forget, LockInfo, LockState, Once};

use crate::args::{ForgetArgs, GlobalArgs};
use crate::commands::show;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::question;
use crate::output::stdout;

pub(crate) async fn forget(global: &GlobalArgs, args: &ForgetArgs) -> Result<u8, CliError> {
    let once = open::open(global).await?.once(&args.key);
    let order = match args.expect_token {
        Some(token) => Forget::expecting(token),
        None if args.force => Forget::force(),
        None => match confirm(&once).await? {
            Some(token) => Forget::expecting(token),
            None => return Ok(exit::REFUSED),
        },
    };
    let mut order = order.by(format::user_at_host());
    if let Some(reason) = &args.reason {
        order = order.reason(reason);
    }

    let erased = match once.forget(order).await {
        Ok(erased) => erased,
        Err(error) if error.kind() == ErrorKind::NotHeld => {
            let info = once.inspect().await.unwrap_or_default();
            return Err(CliError::from(error).hint(next_step(&info)));
        }
        Err(error) => return Err(error.into()),
    };
    if !global.quiet {
        stdout::print(&format!(
            "{}: the success of {} with token {} is forgotten; it may be run again",
            args.key,
            format::owner(&erased.owner),
            erased.token,
        ))?;
    }
    Ok(0)
}

/// Shows the success on the terminal and asks. Returns its token after a yes.
async fn confirm(once: &Once) -> Result<Option<FencingToken>, CliError> {
    question::require_terminal()?;
    let info = once.inspect().await?;
    let Some(done) = &info.done else {
        let code = match info.state {
            LockState::Unreadable => exit::CONFIGURATION,
            _ => exit::REFUSED,
        };
        let message = format!("{} has no success to forget: it is {}", info.name, info.state);
        return Err(CliError::new(code, message).hint(next_step(&info)));
    };

    let question = "The next caller will do the work again.\nForget this success?";
    Ok(question::ask(&show::lines(&info, true), question)?.then_some(done.token))
}

/// A hint for a key without a success.
fn next_step(info: &LockInfo) -> &'static str {
    match info.state {
        LockState::Held => {
            "nothing was changed; `leaselock break --once KEY` stops a run that hangs"
        }
        LockState::Unreadable => "`leaselock break --once KEY --force` replaces the record",
        _ => "`leaselock ls --once` lists the keys",
    }
}

//! `leaselock break`: takes a lock away from its holder.

use leaselock::{
    Break, BreakOutcome, ErrorKind, FencingToken, HolderInfo, LockInfo, LockState, Store,
};

use crate::args::{BreakArgs, GlobalArgs};
use crate::commands::show;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::question;
use crate::output::stdout;

pub(crate) async fn break_lock(global: &GlobalArgs, args: &BreakArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let order = match args.expect_token {
        Some(token) => Break::expecting(token),
        None if args.force => Break::force(),
        None => match confirm(&store, args).await? {
            Some(token) => Break::expecting(token),
            None => return Ok(exit::REFUSED),
        },
    };
    let mut order = order.by(format::user_at_host());
    if let Some(reason) = &args.reason {
        order = order.reason(reason);
    }
    if args.now {
        order = order.now();
    }
    // The outcome names only one of several holders.
    let before = match args.force && !args.once && !global.quiet {
        true => store.lock(&args.lock).inspect().await.map_or(0, |info| info.holders.len()),
        false => 0,
    };
    let broken = match args.once {
        true => store.once(&args.lock).break_lease(order).await,
        false => store.lock(&args.lock).break_lease(order).await,
    };
    let broken = match broken {
        Ok(broken) => broken,
        Err(error) => {
            let (kind, has_hint) = (error.kind(), error.hint().is_some());
            let failure = CliError::from(error);
            return Err(match kind {
                ErrorKind::UnreadableRecord if args.force && !has_hint => {
                    failure.hint("nothing was changed")
                }
                ErrorKind::NotHeld | ErrorKind::TokenMismatch { .. } => {
                    with_hint_at_key(failure, &store, args).await
                }
                _ => failure,
            });
        }
    };
    if !global.quiet {
        let now = match args.once {
            true => None,
            // There may be other holders, or a waiter that was next in the queue.
            false => store.lock(&args.lock).inspect().await.ok(),
        };
        stdout::print(&describe(args, &broken, before, now.as_ref()))?;
    }
    Ok(0)
}

/// Adds the next step to a refusal if the name is a key of `--once`.
async fn with_hint_at_key(refusal: CliError, store: &Store, args: &BreakArgs) -> CliError {
    // Without an answer, the refusal is still right.
    let key = store.once(&args.lock).inspect().await.unwrap_or_default();
    if key.state == LockState::Done {
        return refusal.hint(
            "the run of this key has finished, and its success stays; `leaselock forget KEY` erases it",
        );
    }
    if !args.once && !key.holders.is_empty() {
        return refusal.hint("this is a key of `run --once`: add --once to stop its run");
    }
    refusal
}

/// Shows the holder on the terminal and asks. Returns the holder's token after a yes.
async fn confirm(store: &Store, args: &BreakArgs) -> Result<Option<FencingToken>, CliError> {
    question::require_terminal()?;
    let info = show::inspect(store, &args.lock, args.once).await?;
    let holder = match info.holders.as_slice() {
        [holder] => holder,
        [] if info.state == LockState::Unreadable => {
            return Err(CliError::new(exit::CONFIGURATION, "the record is unreadable")
                .hint("--force replaces it"));
        }
        [] => {
            let message = format!("{} is not held", format::printable(&info.name));
            return Err(with_hint_at_key(CliError::new(exit::REFUSED, message), store, args).await);
        }
        _ => {
            return Err(CliError::new(exit::USAGE, "the lock has several holders")
                .hint("choose one with --expect-token, or all with --force"));
        }
    };

    let order = if args.once { "Stop this run?" } else { "Break the lock?" };
    let question = format!("{}\n{order}", consequence(holder, args.now));
    Ok(question::ask(&show::lines(&info, args.once), &question)?.then_some(holder.token))
}

/// What a break means for the work of `holder`.
fn consequence(holder: &HolderInfo, now: bool) -> &'static str {
    match (holder.renewing, now) {
        _ if holder.released_at.is_some() => {
            "The holder has finished. Only --min-hold keeps the lock busy."
        }
        (false, _) => {
            "Nothing renews this lock, so it is free at once. Its owner may work on: ask them to stop."
        }
        (true, true) => {
            "A living holder works beside the next one, until its next renewal and its end."
        }
        (true, false) => {
            "The holder stops at its next renewal. The next one waits for that, or for the end of the lease."
        }
    }
}

fn describe(
    args: &BreakArgs,
    broken: &BreakOutcome,
    before: usize,
    now: Option<&LockInfo>,
) -> String {
    let name = &args.lock;
    let now = match now {
        _ if args.once => "it may be run again".to_owned(),
        Some(info) if info.state == LockState::Held => format::lock_summary(info),
        Some(_) => "the lock is free".to_owned(),
        None => "the store does not say who holds it now".to_owned(),
    };
    let others = match before.saturating_sub(1) {
        0 => String::new(),
        others => format!(" (and {others} more)"),
    };
    match &broken.holder {
        Some(holder) => {
            let repaired = match broken.repaired {
                true => ", and the unreadable record of a session was replaced",
                false => "",
            };
            let who =
                format!("{name}: {} with token {}", format::owner(&holder.owner), holder.token);
            match broken.pending.map(format::duration) {
                Some(ttl) => format!(
                    "{who}{others} must stop{repaired}; the lock stays busy until then, for about {ttl} at most\n\
                     If the holder is dead, --now frees the lock at once."
                ),
                None if holder.renewing => format!("{who} lost the lock{others}{repaired}; {now}"),
                None => {
                    format!("{who} lost the lock{repaired}; {now}\n{}", consequence(holder, true))
                }
            }
        }
        None if broken.repaired => format!("{name}: the unreadable record was replaced; {now}"),
        None => format!("{name}: {now}"),
    }
}

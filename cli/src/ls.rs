//! `leaselock ls`: a line for each lock.

use futures::StreamExt;
use leaselock::record::Kind;
use leaselock::{LockInfo, LockState};

use crate::args::{GlobalArgs, LsArgs};
use crate::clock;
use crate::display;
use crate::exit::{self, Failure};
use crate::ls::progress::Progress;
use crate::output;
use crate::stores;

mod progress;

pub(crate) async fn ls(global: &GlobalArgs, args: &LsArgs) -> Result<u8, Failure> {
    let store = stores::open(global).await?;
    let mut locks = match args.once {
        true => store.list_once(&args.prefix).boxed(),
        false => store.list(&args.prefix).boxed(),
    };
    let mut is_empty = true;
    let mut progress = Progress::new(global);
    let mut needs_heading = !args.json;
    let mut failed = None;
    while let Some(info) = progress.during(locks.next()).await {
        progress.count();
        is_empty = false;
        let line = match info {
            Ok(info) if !is_wanted(args, &info) => continue,
            Ok(info) if args.json => compact(&info.to_json())?,
            Ok(info) => row(&info),
            // The listing continues. The last error decides the exit code.
            Err(error) => {
                if let Some(failure) = failed.replace(Failure::from(error)) {
                    progress.hide_for(|| failure.print());
                }
                continue;
            }
        };
        let printed = progress.print(|| {
            if std::mem::take(&mut needs_heading)
                && !output::print(&table("STATE", "TOKEN", "AGE", "LEFT", "LOCK", "HOLDER"))?
            {
                return Ok(false);
            }
            output::print(&line)
        })?;
        if !printed {
            break;
        }
    }
    progress.end();
    let may_hint = is_empty && !(args.once || args.json || global.quiet);
    if may_hint && matches!(store.list_once(&args.prefix).next().await, Some(Ok(_))) {
        display::say("no locks, but keys of `run --once`: add --once to list them");
    }
    match failed {
        Some(failure) => Err(failure),
        None => Ok(0),
    }
}

fn is_wanted(args: &LsArgs, info: &LockInfo) -> bool {
    let has_holder = |text: &String| {
        info.holders.iter().any(|holder| display::owner(&holder.owner).contains(text.as_str()))
    };
    (!args.stale || info.state == LockState::Expired) && args.holder.as_ref().is_none_or(has_holder)
}

fn compact(json: &str) -> Result<String, Failure> {
    serde_json::from_str::<serde_json::Value>(json)
        .map(|value| value.to_string())
        .map_err(|error| Failure::new(exit::INTERNAL, error.to_string()))
}

fn row(info: &LockInfo) -> String {
    let token = info.token.map_or_else(|| "-".to_owned(), |token| token.to_string());
    let state = info.state.to_string();
    let name = display::printable(&info.name);
    let details = details(info);
    if let Some(holder) = info.holders.first() {
        let age = display::duration(clock::age(holder.acquired_at));
        let left = match info.state {
            LockState::Expired => "-".to_owned(),
            // The end of a session is in another record.
            _ if holder.session.is_some() => "-".to_owned(),
            _ => display::duration(display::time_left(holder)),
        };
        let holder = display::owner(&holder.owner) + &details;
        return table(&state, &token, &age, &left, &name, &holder);
    }
    if let Some(done) = info.done.as_ref().filter(|_| info.state == LockState::Done) {
        let age = display::duration(clock::age(done.at));
        return table(&state, &token, &age, "-", &name, &(display::owner(&done.owner) + &details));
    }
    let problem = info.problem.as_deref().map_or_else(|| "-".to_owned(), display::printable);
    table(&state, &token, "-", "-", &name, &(problem + &details))
}

/// The kind, and the numbers of holders and waiters. Empty for a plain lock with one holder and no queue.
fn details(info: &LockInfo) -> String {
    let Some(kind) = info.kind else { return String::new() };
    let (holders, waiters) = (info.holders.len(), info.waiters.len());
    let mut parts = vec![kind.as_str().to_owned()];
    parts.extend(display::usage(info));
    parts.extend(info.holders.iter().any(|holder| holder.broken).then(|| "broken".to_owned()));
    parts.extend((holders > 1).then(|| format!("{holders} hold it")));
    parts.extend((waiters > 0).then(|| format!("{waiters} in the queue")));
    if kind == Kind::Lock && parts.len() == 1 {
        return String::new();
    }
    format!("  [{}]", parts.join(", "))
}

/// The widths are fixed, because lines are printed as they arrive.
fn table(state: &str, token: &str, age: &str, left: &str, name: &str, holder: &str) -> String {
    format!("{state:<10}  {token:<16}  {age:<8}  {left:<8}  {name:<24}  {holder}")
}

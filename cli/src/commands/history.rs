//! `leaselock history`: who has held a lock, for how long, and how each hold ended.
//!
//! The history is part of the lock's record, and has only the most recent holders. With `--since`,
//! the library merges the histories of many records.

use std::time::{Duration, SystemTime};

use leaselock::history::{Gap, History};
use leaselock::inspect::{HolderInfo, Kind, LockInfo, LockState, Owner, PastHolder};
use leaselock::{FencingToken, Store};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, HistoryArgs};
use crate::clock;
use crate::commands::batches::{self, Named};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stdout;

/// Prints the history of a lock or key.
pub(crate) async fn history(global: &GlobalArgs, args: &HistoryArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let name = args.lock.as_deref().unwrap_or_default();
    if let Some(age) = args.since {
        return print_merged(global, args, &store, name, Some(age)).await;
    }

    let info = match batches::resolve(&store, name).await? {
        Named::Record(info) => info,
        Named::Batch(_) => {
            return print_merged(global, args, &store, &format!("{name}/"), None).await;
        }
        Named::ItemInGroup(summary) => {
            return Err(CliError::new(exit::REFUSED, batches::no_key(name, &summary)));
        }
    };
    let name = format::printable(&info.name);

    // An unreadable record must not look like a lock that nobody has ever held.
    if let Some(problem) = &info.problem {
        let message = format!("{name}: {}", format::printable(problem));
        return Err(CliError::new(exit::CONFIGURATION, message));
    }

    // The table also lists the current holders, so it would be a bare heading only if there are
    // neither. A program gets its object even then.
    let text = if args.json {
        json(&info)?.to_string()
    } else if info.history.is_empty() && info.holders.is_empty() {
        format!("{name} has no history")
    } else {
        table(&info)
    };
    stdout::print(&text)?;
    // The name may be that of a folder.
    if info.state == LockState::Absent && !args.json && !global.quiet {
        format::print_status("hint: --since 12h lists the runs of all names that begin like this");
    }
    Ok(0)
}

/// The past holders, the oldest first, and then the current ones.
fn table(info: &LockInfo) -> String {
    let mut lines = vec![columns(["FROM", "HELD", "END", "TOKEN", "HOLDER"])];
    let kind = info.kind.unwrap_or(Kind::Lock);
    for past in &info.history {
        // The two times may come from the clocks of different hosts, so the end can precede the
        // start.
        let held = past.to.duration_since(past.from).unwrap_or_default();
        let holder = past_holder(past, kind);
        lines.push(row(past.from, held, past.ended.as_str(), past.token, &holder));
    }

    // A current holder has no end yet, so that column shows the state of the lock.
    let state = info.state.to_string();
    for current in &info.holders {
        let from = current.acquired_at;
        let holder = current_holder(current, kind);
        lines.push(row(from, clock::age(from), state.as_str(), current.token, &holder));
    }
    lines.join("\n")
}

/// Prints what has run within `age`, or ever, under the names that begin with `prefix`.
async fn print_merged(
    global: &GlobalArgs,
    args: &HistoryArgs,
    store: &Store,
    prefix: &str,
    age: Option<Duration>,
) -> Result<u8, CliError> {
    let mut listing = store.listing(prefix);
    if let Some(age) = age {
        listing = listing.since(age);
    }
    let history = listing.history().await?;
    if args.json {
        stdout::print_json_line(&history)?;
        return Ok(0);
    }

    let is_empty =
        history.ended.is_empty() && history.current.is_empty() && history.batches.is_empty();
    if !is_empty {
        stdout::print(&merged_table(&history))?;
    }
    // Without these, a failure that is missing would look like one that has not happened. So we print
    // them even with `--quiet`.
    for gap in &history.incomplete {
        format::print_status(&format::printable(&describe_gap(gap)));
    }
    if let Some(age) = age
        && !global.quiet
    {
        let age = format::exact_duration(age);
        format::print_status(&match (is_empty, prefix) {
            (false, _) => format!("within {age}: {}", totals(&history)),
            (true, "") => format!("nothing has run within {age} in {}", store.url()),
            (true, _) => {
                format!(
                    "nothing with the prefix {prefix:?} has run within {age} in {}",
                    store.url()
                )
            }
        });
    }
    Ok(0)
}

/// The holds that have ended, then the current ones, and then a row for each batch.
fn merged_table(history: &History) -> String {
    let start = |time| humantime::format_rfc3339_seconds(time).to_string();
    let mut rows = vec![["FROM", "HELD", "END", "NAME", "HOLDER"].map(str::to_owned)];
    for ended in &history.ended {
        let past = &ended.hold;
        let held = format::duration(past.to.duration_since(past.from).unwrap_or_default());
        let end = past.ended.to_string();
        let name = shown_name(&ended.name, ended.item.as_deref());
        rows.push([start(past.from), held, end, name, past_holder(past, ended.kind)]);
    }
    for current in &history.current {
        let from = current.holder.acquired_at;
        let held = format::duration(clock::age(from));
        let holder = current_holder(&current.holder, current.kind);
        let name = shown_name(&current.name, current.item.as_deref());
        rows.push([start(from), held, current.state.to_string(), name, holder]);
    }
    for batch in &history.batches {
        let summary = &batch.summary;
        let held = format::duration(batch.to.duration_since(batch.from).unwrap_or_default());
        let counts = format!("(a batch: {summary})");
        rows.push([
            start(batch.from),
            held,
            summary.state.to_string(),
            summary.prefix.clone(),
            counts,
        ]);
    }
    format::table(&rows)
}

/// The name of a key, with its `item` as it was in the list if it has one.
fn shown_name(key: &str, item: Option<&str>) -> String {
    match (key.rsplit_once('/'), item) {
        (Some((prefix, _)), Some(item)) => format::printable(&format!("{prefix}/{item}")),
        _ => key.to_owned(),
    }
}

/// Such as `41 succeeded, 3 went wrong, 1 running`. A holder that has expired has gone wrong, even
/// if nobody has taken over yet. The plain holds of keys are left out, or a pause that has run out
/// would count as a failure of its job.
fn totals(history: &History) -> String {
    let ended = || history.ended.iter().filter(|it| it.hold.counts_for(it.kind));
    let current = || history.current.iter().filter(|it| it.holder.counts_for(it.kind));

    let well = ended().filter(|it| it.hold.ended.is_success_of(it.kind)).count()
        + history.batches.iter().map(|batch| batch.succeeded).sum::<usize>();
    let expired = current().filter(|it| it.state == LockState::Expired).count();
    let wrong = ended().filter(|it| it.hold.ended.may_be_half_done()).count() + expired;
    let running = current().count() - expired
        + history.batches.iter().map(|batch| batch.running_groups).sum::<usize>();
    format!("{well} succeeded, {wrong} went wrong, {running} running")
}

fn describe_gap(gap: &Gap) -> String {
    let name = &gap.name;
    match gap.complete_since {
        Some(time) => format!(
            "{name}: the history is only complete since {}; of earlier runs, it keeps the last \
             failure and the last success",
            humantime::format_rfc3339_seconds(time)
        ),
        None => format!("{name} is unreadable: {}", gap.problem.as_deref().unwrap_or_default()),
    }
}

/// The last column for a hold that has ended.
fn past_holder(past: &PastHolder, kind: Kind) -> String {
    let plain = format::plain_hold(kind, past.is_run);
    let by = past.by.as_ref().map(|by| format!("by {by}"));
    holder(&past.owner, &[plain, by, past.reason.clone()])
}

/// The last column for a hold that goes on.
fn current_holder(current: &HolderInfo, kind: Kind) -> String {
    let plain = format::plain_hold(kind, current.is_run);
    holder(&current.owner, &[plain, current.owner.note.clone()])
}

/// The owner, and in parentheses those `details` that there are, such as a current holder's note, or
/// who has ended a past hold and why. Without any, we leave out the empty `()`.
fn holder(owner: &Owner, details: &[Option<String>]) -> String {
    let owner = format::owner(owner);
    let details: Vec<&str> = details.iter().flatten().map(String::as_str).collect();
    let details = details.join(": ");
    if details.is_empty() { owner } else { format!("{owner} ({details})") }
}

fn row(from: SystemTime, held: Duration, ended: &str, token: FencingToken, holder: &str) -> String {
    let from = humantime::format_rfc3339_seconds(from).to_string();
    columns([&from, &format::duration(held), ended, &token.to_string(), holder])
}

/// One line of the table. Any client of the store can write notes and reasons, so `printable`
/// replaces their control characters, which could otherwise take over the reader's terminal.
fn columns([from, held, ended, token, holder]: [&str; 5]) -> String {
    format::printable(&format!("{from:<20}  {held:<8}  {ended:<11}  {token:<16}  {holder}"))
}

/// The fields of `show --json` that concern the history. We take them from that object, so that
/// both commands have the same format.
fn json(info: &LockInfo) -> Result<Value, CliError> {
    let whole = serde_json::to_value(info)
        .map_err(|error| CliError::new(exit::INTERNAL, error.to_string()))?;
    let part = |name: &str| whole.get(name).cloned().unwrap_or(Value::Null);
    Ok(json!({
        "name": part("name"),
        "state": part("state"),
        "history": part("history"),
        "holders": part("holders"),
    }))
}

//! `leaselock history`: who has held a lock, for how long, and how each hold ended.
//!
//! The history is part of the lock's record, and has only the most recent holders. With `--since`,
//! the library merges the histories of many records.

use std::time::Duration;

use leaselock::Store;
use leaselock::history::{Gap, History};
use leaselock::inspect::{EndReason, HolderInfo, Kind, LockInfo, LockState, PastHolder};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, HistoryArgs};
use crate::clock;
use crate::commands::batches::{self, Named};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::read_progress::ReadProgress;
use crate::output::stdout;

/// The heading of the history of one name. Its last column has remarks, such as the reason of a failure.
pub(super) const HEADING: [&str; 6] = ["FROM", "HELD", "END", "TOKEN", "HOLDER", ""];

/// Prints the history of a lock or key.
pub(crate) async fn history(global: &GlobalArgs, args: &HistoryArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let name = args.lock.as_deref().unwrap_or_default();
    if let Some(age) = args.since {
        return print_merged(global, args, &store, name, Some(age)).await;
    }

    let info = match batches::resolve(&store, name).await? {
        Named::Record(info) => info,
        Named::Batch(prefix) => {
            return print_merged(global, args, &store, &format!("{prefix}/"), None).await;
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
    } else if !info.history.iter().any(is_shown) && info.holders.is_empty() {
        format!("{name} has no history")
    } else {
        table(&info)
    };
    stdout::print(&text)?;
    // The name may be that of a folder.
    if info.state == LockState::Absent && !args.json && !global.quiet {
        format::print_status("hint: --since 12h lists the runs of all names with this prefix");
    }
    Ok(0)
}

/// The past holders, the oldest first, and then the current ones.
fn table(info: &LockInfo) -> String {
    let mut rows = vec![HEADING.map(str::to_owned)];
    rows.extend(past_rows(info));
    let kind = info.kind.unwrap_or(Kind::Lock);
    for current in &info.holders {
        rows.push(current_row(current, kind, info.state, current.token.to_string()));
    }
    format::table(&rows)
}

/// The rows below [`HEADING`] for the holds that have ended.
pub(super) fn past_rows(info: &LockInfo) -> Vec<[String; 6]> {
    let kind = info.kind.unwrap_or(Kind::Lock);
    let shown = info.history.iter().filter(|past| is_shown(past));
    shown.map(|past| past_row(past, kind, past.token.to_string())).collect()
}

/// No work has run under an abandoned hold, so its row would only puzzle an operator. `--json` has it.
fn is_shown(past: &PastHolder) -> bool {
    past.ended != EndReason::Abandoned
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
    let progress = ReadProgress::new(store, "records", global.quiet);
    let mut history = progress.until(listing.history()).await?;
    if args.json {
        stdout::print_json_line(&history)?;
        return Ok(0);
    }

    history.ended.retain(|ended| is_shown(&ended.hold));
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
    let mut rows = vec![["FROM", "HELD", "END", "NAME", "HOLDER", ""].map(str::to_owned)];
    for ended in &history.ended {
        let name = format::key_with_item(&ended.name, ended.item.as_deref());
        rows.push(past_row(&ended.hold, ended.kind, name));
    }
    for current in &history.current {
        let name = format::key_with_item(&current.name, current.item.as_deref());
        rows.push(current_row(&current.holder, current.kind, current.state, name));
    }
    for batch in &history.batches {
        let remark =
            format!("(a batch: {} succeeded)", format::counted(batch.succeeded, "item", "items"));
        rows.push([
            format::rfc3339(batch.from),
            format::duration(batch.to.duration_since(batch.from).unwrap_or_default()),
            "-".to_owned(),
            batch.prefix.clone(),
            remark,
            String::new(),
        ]);
    }
    format::table(&rows)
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
    let running = current().count() - expired;
    format!("{well} succeeded, {wrong} went wrong, {running} running")
}

fn describe_gap(gap: &Gap) -> String {
    let name = &gap.name;
    match gap.complete_since {
        Some(time) => format!(
            "{name}: the history is only complete since {}; of earlier runs, it keeps the last \
             failure and the last success",
            format::rfc3339(time)
        ),
        None => format!("{name} is unreadable: {}", gap.problem.as_deref().unwrap_or_default()),
    }
}

/// The row of a hold that has ended. `which` is its token, or the name of its lock.
fn past_row(past: &PastHolder, kind: Kind, which: String) -> [String; 6] {
    // The two times may come from the clocks of different hosts, so the end can precede the start.
    let length = past.to.duration_since(past.from).unwrap_or_default();
    let may_have_died = matches!(past.ended, EndReason::Expired | EndReason::Broken);
    let by = past.by.as_ref().map(|by| format!("by {by}"));
    [
        format::rfc3339(past.from),
        held(length, may_have_died),
        format::end_word(&past.ended).to_owned(),
        which,
        format::owner(&past.owner),
        remarks(&[format::plain_hold(kind, past.is_run), by, past.reason.clone()]),
    ]
}

/// As [`past_row`], for a hold that has no end yet. That column shows the `state` of the lock.
fn current_row(current: &HolderInfo, kind: Kind, state: LockState, which: String) -> [String; 6] {
    [
        format::rfc3339(current.acquired_at),
        held(clock::age(current.acquired_at), state == LockState::Expired),
        format::state_word(state).to_owned(),
        which,
        format::owner(&current.owner),
        remarks(&[format::plain_hold(kind, current.is_run), current.owner.note.clone()]),
    ]
}

/// The length of a hold. The history only has the time at which a dead holder was removed, which can be
/// long after its death, so for that we write an upper limit such as `<59s`.
fn held(length: Duration, may_have_died: bool) -> String {
    if may_have_died {
        // Fractions of a second are dropped, which would put the limit below the length.
        format!("<{}", format::duration(length + Duration::from_secs(1)))
    } else {
        format::duration(length)
    }
}

/// In parentheses, those `details` that there are, such as a current holder's note, or who has ended a
/// past hold and why. Without any, we leave out the empty `()`.
fn remarks(details: &[Option<String>]) -> String {
    let details: Vec<&str> = details.iter().flatten().map(String::as_str).collect();
    if details.is_empty() { String::new() } else { format!("({})", details.join(": ")) }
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

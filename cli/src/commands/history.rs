//! `leaselock history`: the holders of a lock, for how long, and how each lease ended.

use std::time::{Duration, SystemTime};

use leaselock::{FencingToken, LockInfo, Owner};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, HistoryArgs};
use crate::clock;
use crate::commands::show;
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stdout;

pub(crate) async fn history(global: &GlobalArgs, args: &HistoryArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let info = show::find(global, &store, &args.lock, args.once).await?;
    let name = format::printable(&info.name);
    if let Some(problem) = &info.problem {
        let message = format!("{name}: {}", format::printable(problem));
        return Err(CliError::new(exit::CONFIGURATION, message));
    }
    let text = match args.json {
        true => json(&info)?.to_string(),
        false if info.history.is_empty() && info.holders.is_empty() => {
            format!("{name} has no history")
        }
        false => table(&info),
    };
    stdout::print(&text)?;
    Ok(0)
}

/// Past and present holders, the oldest first. Times are from the wall clocks of the writers, which may differ.
fn table(info: &LockInfo) -> String {
    let mut lines = vec![columns(["FROM", "HELD", "END", "TOKEN", "HOLDER"])];
    for past in &info.history {
        let held = past.to.duration_since(past.from).unwrap_or_default();
        let by = past.by.iter().map(|by| format!("by {by}"));
        let details = by.chain(past.reason.clone()).collect::<Vec<_>>().join(": ");
        lines.push(row(
            past.from,
            held,
            past.ended.as_str(),
            past.token,
            &holder(&past.owner, &details),
        ));
    }
    for present in &info.holders {
        let (from, state) = (present.acquired_at, info.state.to_string());
        let holder = holder(&present.owner, present.owner.note.as_deref().unwrap_or_default());
        lines.push(row(from, clock::age(from), &state, present.token, &holder));
    }
    lines.join("\n")
}

fn holder(owner: &Owner, details: &str) -> String {
    let owner = format::owner(owner);
    if details.is_empty() { owner } else { format!("{owner} ({details})") }
}

fn row(from: SystemTime, held: Duration, ended: &str, token: FencingToken, holder: &str) -> String {
    let from = humantime::format_rfc3339_seconds(from).to_string();
    columns([&from, &format::duration(held), ended, &token.to_string(), holder])
}

fn columns([from, held, ended, token, holder]: [&str; 5]) -> String {
    format::printable(&format!("{from:<20}  {held:<8}  {ended:<9}  {token:<16}  {holder}"))
}

/// Parts of the object of `show --json`.
fn json(info: &LockInfo) -> Result<Value, CliError> {
    let whole: Value = serde_json::from_str(&info.to_json())
        .map_err(|error| CliError::new(exit::INTERNAL, error.to_string()))?;
    let part = |name: &str| whole.get(name).cloned().unwrap_or(Value::Null);
    Ok(json!({
        "name": part("name"),
        "state": part("state"),
        "history": part("history"),
        "holders": part("holders"),
    }))
}

//! `leaselock history`: the holders of a lock, for how long, and how each lease ended.

use std::fs;

use leaselock::LockInfo;
use serde_json::{Value, json};

use crate::args::{GlobalArgs, HistoryArgs};
use crate::clock;
use crate::display;
use crate::exit::{self, Failure};
use crate::history::span::Span;
use crate::output;
use crate::show;
use crate::stores;

mod span;
mod svg;

pub(crate) async fn history(global: &GlobalArgs, args: &HistoryArgs) -> Result<u8, Failure> {
    let store = stores::open(global).await?;
    let info = show::find(&store, &args.lock, args.once, args.json).await?;
    let name = display::printable(&info.name);
    if let Some(problem) = &info.problem {
        let message = format!("{name}: {}", display::printable(problem));
        return Err(Failure::new(exit::CONFIGURATION, message));
    }
    let spans = Span::all(&info);
    if let Some(path) = &args.svg {
        let picture = svg::timeline(&info.name, &spans, clock::now());
        fs::write(path, picture).map_err(|error| {
            let message = format!("cannot write {}: {error}", path.display());
            Failure::new(exit::CONFIGURATION, message)
        })?;
    }
    let text = match args.json {
        true => json(&info)?.to_string(),
        false if args.svg.is_some() => return Ok(0),
        false if spans.is_empty() => format!("{name} has no history"),
        false => table(&spans),
    };
    output::print(&text)?;
    Ok(0)
}

fn table(spans: &[Span]) -> String {
    let row = |from: &str, held: &str, ended: &str, token: &str, holder: &str| {
        format!("{from:<20}  {held:<8}  {ended:<8}  {token:<16}  {holder}")
    };
    let mut lines = vec![row("FROM", "HELD", "END", "TOKEN", "HOLDER")];
    lines.extend(spans.iter().map(|span| {
        let from = humantime::format_rfc3339_seconds(span.from).to_string();
        let mut holder = span.holder.clone();
        if !span.details.is_empty() {
            holder.push_str(&format!(" ({})", span.details));
        }
        row(&from, &display::duration(span.length()), &span.ended, &span.token, &holder)
    }));
    lines.join("\n")
}

/// Parts of the object of `show --json`.
fn json(info: &LockInfo) -> Result<Value, Failure> {
    let whole: Value = serde_json::from_str(&info.to_json())
        .map_err(|error| Failure::new(exit::INTERNAL, error.to_string()))?;
    let part = |name: &str| whole.get(name).cloned().unwrap_or(Value::Null);
    Ok(json!({
        "name": part("name"),
        "state": part("state"),
        "history": part("history"),
        "holders": part("holders"),
    }))
}

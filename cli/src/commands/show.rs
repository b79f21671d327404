//! `leaselock show`: all about one lock.

use leaselock::Kind;
use leaselock::once::Completed;
use leaselock::{HolderInfo, LockInfo, LockState, PastHolder, Store, WaiterInfo};

use crate::args::{GlobalArgs, ShowArgs};
use crate::config::open;
use crate::output::exit::CliError;
use crate::output::format::{self, field, time_and_age};
use crate::output::stdout;

pub(crate) async fn show(global: &GlobalArgs, args: &ShowArgs) -> Result<u8, CliError> {
    let store = open::open(global).await?;
    let info = find(global, &store, &args.lock, args.once).await?;
    let text = if args.json { info.to_json() } else { lines(&info, args.once).join("\n") };
    stdout::print(&text)?;
    Ok(0)
}

/// As [`inspect`], but finds the key of this name if there is no such lock. An operator who is looking for a job
/// that hangs may not know that it was started with `--once`.
pub(crate) async fn find(
    global: &GlobalArgs,
    store: &Store,
    name: &str,
    once: bool,
) -> Result<LockInfo, CliError> {
    let info = inspect(store, name, once).await?;
    if once || !matches!(info.state, LockState::Absent | LockState::Free) {
        return Ok(info);
    }

    // A user who may read only locks still gets the lock.
    let Ok(key) = store.once(name).inspect().await else { return Ok(info) };
    if info.state == LockState::Absent && key.state != LockState::Absent {
        return Ok(key);
    }
    if !key.holders.is_empty() && !global.quiet {
        format::print_status(
            "the lock is free, but a key of this name is running: add --once to see it",
        );
    }
    Ok(info)
}

/// Reads a lock, or with `once` a key of `run --once`.
pub(crate) async fn inspect(store: &Store, name: &str, once: bool) -> Result<LockInfo, CliError> {
    Ok(match once {
        true => store.once(name).inspect().await?,
        false => store.lock(name).inspect().await?,
    })
}

/// The whole record, for people.
pub(crate) fn lines(info: &LockInfo, once: bool) -> Vec<String> {
    let kind = info.kind.unwrap_or(if once { Kind::Once } else { Kind::Lock });
    let mut lines = vec![field(kind.as_str(), &format::printable(&info.name))];
    let usage = format::usage(info).map_or_else(String::new, |usage| format!(" ({usage})"));
    lines.push(field("state", &format!("{}{usage}", info.state)));
    if let Some(problem) = &info.problem {
        lines.push(field("problem", &format::printable(problem)));
    }
    if let Some(token) = info.token {
        lines.push(field("token", &format!("{token} (the highest issued)")));
    }
    if let Some(time) = info.last_modified {
        lines.push(field("written", &time_and_age(time)));
    }
    for holder in &info.holders {
        lines.extend(holder_lines(holder, kind));
    }
    if !info.waiters.is_empty() {
        lines.push("queue".to_owned());
        let places = (1..).zip(&info.waiters);
        lines.extend(places.map(|(place, waiter)| waiter_line(place, waiter, kind)));
    }
    if let Some(payload) = &info.payload {
        lines.push(field("payload", &format::printable(&payload.to_json())));
    }
    if let Some(done) = &info.done {
        lines.extend(done_lines(done));
    }
    if !info.history.is_empty() {
        lines.push("history".to_owned());
        lines.extend(info.history.iter().map(past_holder_line));
    }
    lines
}

fn holder_lines(holder: &HolderInfo, kind: Kind) -> Vec<String> {
    let mut lines = vec![field("holder", &format::owner(&holder.owner))];
    if holder.owner.pid.is_none() {
        lines.push(field(
            "  process",
            "unknown: any process of this host may have it by a hand-off",
        ));
    }
    if let Some(note) = &holder.owner.note {
        lines.push(field("  note", &format::printable(note)));
    }
    if holder.broken {
        lines.push(field(
            "  broken",
            "the lock is free once this holder has stopped, or its time is over",
        ));
    }
    lines.push(field("  id", &holder.id.to_string()));
    lines.push(field("  token", &holder.token.to_string()));
    match kind {
        Kind::RwLock => lines.push(field("  mode", holder.mode.as_str())),
        Kind::Semaphore => lines.push(field("  permits", &holder.permits.to_string())),
        _ => {}
    }
    lines.push(field("  acquired", &time_and_age(holder.acquired_at)));
    if let Some(at) = holder.released_at {
        lines.push(field("  released", &time_and_age(at)));
        lines.push(field("  kept", &format::min_hold(holder)));
        return lines;
    }
    let ttl = field("  ttl", &humantime::format_duration(holder.ttl).to_string());
    if let Some(session) = holder.session {
        // The session's record has its renewals and its end.
        lines.extend([field("  session", &session.to_string()), ttl]);
        return lines;
    }
    let renewed = format!("{}, {} times", time_and_age(holder.renewed_at), holder.renewals);
    lines.extend([field("  renewed", &renewed), ttl]);
    lines.push(field("  left", &format::duration(format::time_left(holder))));
    lines
}

fn waiter_line(place: usize, waiter: &WaiterInfo, kind: Kind) -> String {
    let what = match kind {
        Kind::RwLock => format!(", {}", waiter.mode.as_str()),
        Kind::Semaphore if waiter.permits == 1 => ", 1 permit".to_owned(),
        Kind::Semaphore => format!(", {} permits", waiter.permits),
        _ => String::new(),
    };
    format!(
        "  {place}  {}{what}, since {}, session {}",
        format::owner(&waiter.owner),
        time_and_age(waiter.since),
        waiter.session,
    )
}

fn done_lines(done: &Completed) -> Vec<String> {
    let kept = done.retention.map_or_else(|| "forever".to_owned(), format::exact_duration);
    let result = match &done.result {
        Some(result) => result.to_json(),
        None => format!("missing: {}", done.result_missing.as_deref().unwrap_or_default()),
    };
    vec![
        field("done", &time_and_age(done.at)),
        field("  by", &format::owner(&done.owner)),
        field("  token", &done.token.to_string()),
        field("  result", &format::printable(&result)),
        field("  kept", &kept),
    ]
}

fn past_holder_line(past: &PastHolder) -> String {
    let mut text = format!(
        "  {}  {}  {} for {}, {}",
        humantime::format_rfc3339_seconds(past.from),
        past.token,
        format::owner(&past.owner),
        format::duration(past.to.duration_since(past.from).unwrap_or_default()),
        format::printable(past.ended.as_str()),
    );
    if let Some(by) = &past.by {
        text.push_str(&format!(" by {}", format::printable(by)));
    }
    if let Some(reason) = &past.reason {
        text.push_str(&format!(": {}", format::printable(reason)));
    }
    text
}

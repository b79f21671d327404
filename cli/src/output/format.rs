//! Text for people.

use std::time::{Duration, SystemTime};

use leaselock::{HolderInfo, LockInfo, LockState, Owner, QuorumInfo, WaiterInfo};
use leaselock::{Kind, Mode};
use nix::unistd::{User, gethostname, getuid};
use unicode_width::UnicodeWidthStr;

use crate::clock;
use crate::output::stderr;

/// Prints a line to stderr. Unlike `eprintln!` it neither waits nor panics if nobody reads it.
pub(crate) fn print_status(text: &str) {
    stderr::write(format!("leaselock: {text}\n"));
}

/// `3m 20s`; below a second `0s`.
pub(crate) fn duration(time: Duration) -> String {
    // Two units at most: `2days 3h`, without minutes.
    let seconds = time.as_secs();
    let rounded = match seconds {
        0..3_600 => seconds,
        3_600..86_400 => seconds / 60 * 60,
        _ => seconds / 3_600 * 3_600,
    };
    exact_duration(Duration::from_secs(rounded))
}

/// `60days 5s`. Days are the largest unit: a month of `humantime` has 30.44 of them.
pub(crate) fn exact_duration(time: Duration) -> String {
    let days = time.as_secs() / 86_400;
    let rest = time - Duration::from_secs(days * 86_400);
    match days {
        0 | 1 => humantime::format_duration(time).to_string(),
        _ if rest.is_zero() => format!("{days}days"),
        _ => format!("{days}days {}", humantime::format_duration(rest)),
    }
}

/// Why a released entry is still there.
pub(crate) fn min_hold(holder: &HolderInfo) -> String {
    format!(
        "busy by --min-hold until about {}",
        humantime::format_rfc3339_seconds(holder.expires_at)
    )
}

/// `2026-11-22T07:09:36Z (3m 20s ago)`
pub(crate) fn time_and_age(time: SystemTime) -> String {
    let ago = duration(clock::age(time));
    format!("{} ({ago} ago)", humantime::format_rfc3339_seconds(time))
}

/// A line of `show`: a name and its value.
pub(crate) fn field(name: &str, value: &str) -> String {
    format!("{name:<12}{value}")
}

/// `label (host, pid 123)`
pub(crate) fn owner(owner: &Owner) -> String {
    let mut place = owner.host.clone();
    if let Some(pid) = owner.pid {
        if !place.is_empty() {
            place.push_str(", ");
        }
        place.push_str(&format!("pid {pid}"));
    }
    printable(&match (owner.label.is_empty(), place.is_empty()) {
        (true, _) => place,
        (false, true) => owner.label.clone(),
        (false, false) => format!("{} ({place})", owner.label),
    })
}

/// An estimate of the time until the lease expires.
pub(crate) fn time_left(holder: &HolderInfo) -> Duration {
    holder.remaining.unwrap_or_else(|| clock::ahead(holder.expires_at))
}

/// One line about the holders and the queue, for a waiter.
pub(crate) fn lock_summary(info: &LockInfo) -> String {
    let mut text = match (info.state, info.holders.as_slice()) {
        (_, [holder]) if holder.released_at.is_some() => {
            format!(
                "{} is kept {}: {} has finished",
                info.name,
                min_hold(holder),
                owner(&holder.owner)
            )
        }
        (LockState::Held | LockState::Expired, [holder, rest @ ..]) => {
            let mut text = format!("{} is held by {}", info.name, owner(&holder.owner));
            if !rest.is_empty() {
                text.push_str(&format!(" and {} more", rest.len()));
            }
            text.push_str(&format!(" for {}", duration(clock::age(holder.acquired_at))));
            if rest.is_empty() && holder.broken {
                text.push_str(", broken: waiting for it to stop");
            // The end of a session is in another record.
            } else if rest.is_empty() && holder.session.is_none() {
                text.push_str(&format!(", {} left unless renewed", duration(time_left(holder))));
            }
            text
        }
        (LockState::Free | LockState::Absent, _) => {
            format!("{} is free, but the store has not confirmed a lease yet", info.name)
        }
        (state, _) => format!("{} is {state}", info.name),
    };
    if let Some(usage) =
        usage(info).filter(|_| info.holders.iter().all(|holder| holder.released_at.is_none()))
    {
        text.push_str(&format!(" ({usage})"));
    }
    match (place(&info.waiters), info.waiters.len()) {
        (_, 0) => {}
        (Some(place), count) => text.push_str(&format!("; number {place} of {count} in the queue")),
        (None, count) => text.push_str(&format!("; {count} in the queue")),
    }
    text
}

/// [`lock_summary`] for a lock on several stores.
pub(crate) fn quorum_summary(info: &QuorumInfo) -> String {
    let answered = info.members.iter().filter(|member| member.answer.is_ok()).count();
    let stores = format!("{answered} of {} stores answer", info.members.len());
    match &info.holder {
        Some(holder) => format!(
            "{} is held by {} for {}; {stores}",
            info.name,
            owner(&holder.owner),
            duration(clock::age(holder.acquired_at)),
        ),
        None => format!("no majority names a holder of {}; {stores}", info.name),
    }
}

/// How much of a semaphore is held, how a read-write lock is held, or that only a minimum hold is left.
pub(crate) fn usage(info: &LockInfo) -> Option<String> {
    match (info.kind?, info.limit, info.holders.as_slice()) {
        (Kind::Semaphore, Some(limit), holders) => {
            let held: u32 = holders.iter().map(|holder| holder.permits).sum();
            Some(format!("{held} of {limit} permits"))
        }
        (_, _, [one]) if one.released_at.is_some() => Some("finished, --min-hold".to_owned()),
        (Kind::RwLock, _, [one, ..]) if one.mode == Mode::Exclusive => Some("exclusive".to_owned()),
        (Kind::RwLock, _, [_, ..]) => Some("shared".to_owned()),
        _ => None,
    }
}

/// This process's place in a queue, from 1.
fn place(waiters: &[WaiterInfo]) -> Option<usize> {
    Some(waiters.iter().position(|waiter| is_this_process(&waiter.owner))? + 1)
}

pub(crate) fn is_this_process(owner: &Owner) -> bool {
    owner.pid == Some(std::process::id()) && gethostname().is_ok_and(|host| *owner.host == *host)
}

/// Replaces control characters. Any client of the store can write labels and notes that would drive the
/// terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// As much of a line as fits into a terminal. One of unknown size reports 0 columns.
pub(crate) fn cut(mut line: String, columns: u16) -> String {
    while line.width() > if columns == 0 { 80 } else { usize::from(columns) } {
        line.pop();
    }
    line
}

/// Whether `NO_COLOR` is unset (no-color.org).
pub(crate) fn wants_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// The name of the current user.
pub(crate) fn user() -> String {
    // The system comes last: its user database may be remote (LDAP).
    ["USER", "LOGNAME"]
        .into_iter()
        .filter_map(|variable| std::env::var(variable).ok())
        .find(|name| !name.is_empty())
        .or_else(|| Some(User::from_uid(getuid()).ok()??.name))
        .unwrap_or_else(|| format!("uid {}", getuid()))
}

/// `user@host`, or `user` if the host is unknown.
pub(crate) fn user_at_host() -> String {
    match gethostname() {
        Ok(host) => format!("{}@{}", user(), host.to_string_lossy()),
        Err(_) => user(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_two_units() {
        assert_eq!(duration(Duration::from_millis(900)), "0s");
        assert_eq!(duration(Duration::from_secs(200)), "3m 20s");
        assert_eq!(duration(Duration::from_secs(3_725)), "1h 2m");
        assert_eq!(duration(Duration::from_secs(90_061)), "1day 1h");
    }

    #[test]
    fn printable_replaces_control_characters() {
        assert_eq!(printable("a\u{1b}[2Jb\nc"), "a\u{fffd}[2Jb\u{fffd}c");
    }
}

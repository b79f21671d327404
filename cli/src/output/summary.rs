//! Describes owners, locks and their states in a line or a word. Programs should use `--json`.

use leaselock::each::shorten;
use leaselock::inspect::{
    EndReason, Kind, LockInfo, LockState, Mode, Owner, PastHolder, WaiterInfo, this_host,
};
use leaselock::quorum::QuorumInfo;

use crate::clock;
use crate::output::format::{counted, printable};
use crate::output::times::{duration, time_left};

/// Formats an owner as `label (host, pid 123)`. The result is [`printable`].
///
/// Unknown parts, including an empty label or host, are omitted along with their comma or
/// parentheses.
pub(crate) fn owner(owner: &Owner) -> String {
    let mut process = owner.host.clone();
    if let Some(pid) = owner.pid {
        if !process.is_empty() {
            process.push_str(", ");
        }
        process.push_str(&format!("pid {pid}"));
    }

    if owner.label.is_empty() {
        printable(&process)
    } else if process.is_empty() {
        printable(&owner.label)
    } else {
        printable(&format!("{} ({process})", owner.label))
    }
}

/// Summarises the holders and the queue in one line, to show while waiting.
pub(crate) fn lock_summary(info: &LockInfo) -> String {
    let mut text = holders_summary(info);

    if let Some(usage) = usage(info) {
        text.push_str(&format!(" ({usage})"));
    }
    // If a job is paused, the user will want to know why.
    if let (Some(Kind::Once), [holder]) = (info.kind, info.holders.as_slice())
        && !holder.is_run
        && let Some(note) = &holder.owner.note
    {
        text.push_str(&format!(", with the note {note:?}"));
    }

    let count = info.waiters.len();
    // Without a ticket we have no position, so just show the queue's length, unless it's empty.
    if let Some(position) = own_position(&info.waiters) {
        text.push_str(&format!("; number {position} of {count} in the queue"));
    } else if count > 0 {
        text.push_str(&format!("; {count} in the queue"));
    }
    text
}

/// Describes who holds the lock, since when and, if we can tell, for how much longer.
fn holders_summary(info: &LockInfo) -> String {
    let name = &info.name;
    match (info.state, info.holders.as_slice()) {
        // Name an expired holder too, because it blocks the lock until there's a takeover.
        (LockState::Held | LockState::Expired, [holder, others @ ..]) => {
            let who = owner(&holder.owner);
            let age = duration(clock::age(holder.acquired_at));
            // Only show the time left for a single holder. With several, the first one's lease
            // doesn't tell us when the lock will be free.
            if !others.is_empty() {
                format!("{name} is held by {who} and {} more for {age}", others.len())
            } else if holder.broken {
                // An operator broke this lease, so "unless renewed" would be wrong. The entry stays
                // until its holder stops or expires.
                format!("{name} is held by {who} for {age}, broken: waiting for it to stop")
            } else if holder.ticket.is_some() {
                // This lease ends when its ticket does, and we haven't read the ticket.
                format!("{name} is held by {who} for {age}")
            } else {
                let left = duration(time_left(holder));
                format!("{name} is held by {who} for {age}, {left} left unless renewed")
            }
        }
        // A caller with `--retry-after` waits on a failed key.
        (LockState::Failed, _) => match info.retry_in {
            Some(time) => {
                format!(
                    "{name} has {}; the next may begin in {}",
                    failed_attempts(info),
                    duration(time)
                )
            }
            None => format!("{name} has {}; waiting to try again", failed_attempts(info)),
        },
        // An election's candidate waits for a while after its own failure.
        (LockState::Free, _)
            if info.waiters.is_empty()
                && info.history.last().is_some_and(|it| it.ended == EndReason::Failed) =>
        {
            format!("the last holder of {name} failed")
        }
        (LockState::Free | LockState::Absent, _) if info.waiters.is_empty() => slow_store(name),
        (LockState::Free | LockState::Absent, _) => format!("{name} is passing to its next holder"),
        (LockState::Done, _) => format!("{name} has succeeded"),
        // For example, an unreadable record.
        (state, _) => format!("{name} is {state}"),
    }
}

/// Returns the message to show when we're waiting but `names` has no holder, so the delay can only
/// be our own write. Calling a lock free while we wait for it would look like a bug.
pub(crate) fn slow_store(names: &str) -> String {
    format!("the store has yet to respond to the request for {names}")
}

/// Formats a key's attempt count and last failure, such as `2 failed attempts (last: exit 3)`.
pub(crate) fn failed_attempts(info: &LockInfo) -> String {
    let count = counted(info.attempts as usize, "failed attempt", "failed attempts");
    let Some(last) = info.last_failure() else { return count };
    format!("{count} (last: {})", why_ended(last))
}

/// Formats how a hold ended, such as `exit 3` or `expired`.
pub(crate) fn why_ended(hold: &PastHolder) -> String {
    let why = match (&hold.ended, &hold.reason) {
        (EndReason::Failed, Some(reason)) => reason.clone(),
        (ended, Some(reason)) => format!("{ended}, {reason}"),
        (ended, None) => ended.to_string(),
    };
    printable(&why)
}

/// Like [`lock_summary`], but for a lock on several stores.
pub(crate) fn quorum_summary(info: &QuorumInfo) -> String {
    let answered = info.members.iter().filter(|member| member.result.is_ok()).count();
    let stores = format!("{answered} of {} stores respond", info.members.len());
    match &info.holder {
        Some(holder) => format!(
            "{} is held by {} for {}; {stores}",
            info.name,
            owner(&holder.owner),
            duration(clock::age(holder.acquired_at)),
        ),
        // An entry in only a minority of the stores doesn't hold the lock, so don't name a holder.
        None => format!("no holder of {} is known to have a majority; {stores}", info.name),
    }
}

/// Returns the label for a plain hold, which holds a key without running its work. Without the
/// label, a paused job would appear to be running.
pub(crate) fn plain_hold(kind: Kind, is_run: bool) -> Option<String> {
    if kind == Kind::Once && !is_run { Some("plain hold".to_owned()) } else { None }
}

/// Describes how many of a semaphore's permits are held, or how a read-write lock or key is held.
/// Returns `None` if there's nothing to add to the lock's state.
pub(crate) fn usage(info: &LockInfo) -> Option<String> {
    // An absent or unreadable record has no kind.
    match (info.kind?, info.limit, info.holders.as_slice()) {
        (Kind::Semaphore, Some(limit), holders) => {
            let held: u32 = holders.iter().map(|holder| holder.permits).sum();
            Some(format!("{held} of {limit} permits"))
        }
        // An exclusive holder is always alone, so the first holder's mode applies to all of them.
        (Kind::RwLock, _, [one, ..]) if one.mode == Mode::Exclusive => Some("exclusive".to_owned()),
        (Kind::RwLock, _, [_, ..]) => Some("shared".to_owned()),
        (Kind::Once, _, [holder]) => plain_hold(Kind::Once, holder.is_run),
        // A plain lock, or a key or read-write lock with no holder.
        _ => None,
    }
}

/// Returns this process's 1-based position in the queue, or `None` if it has no ticket, for example
/// because it only polls. Matches by pid and host name, so use it only for display.
fn own_position(waiters: &[WaiterInfo]) -> Option<usize> {
    Some(waiters.iter().position(|waiter| is_this_process(&waiter.owner))? + 1)
}

/// Whether `owner` has our pid and host name. This is good enough for display, but isn't proof: two
/// containers can share both.
pub(crate) fn is_this_process(owner: &Owner) -> bool {
    owner.pid == Some(std::process::id()) && owner.host == this_host()
}

/// Returns a key's [`printable`] name. For an `each` item, the name shows `item` as it appeared in
/// the list, shortened if it's long.
pub(crate) fn key_with_item(key: &str, item: Option<&str>) -> String {
    match (key.rsplit_once('/'), item) {
        (Some((prefix, _)), Some(item)) => printable(&format!("{prefix}/{}", shorten(item))),
        _ => printable(key),
    }
}

/// Returns the word for how a hold ended.
///
/// Records and `--json` have two words for success, depending on whether the hold was a key's run.
/// The difference doesn't matter to a user, so both become "succeeded".
pub(crate) fn end_word(ended: &EndReason) -> &str {
    match ended {
        EndReason::Released | EndReason::Finished => "succeeded",
        other => other.as_str(),
    }
}

/// Returns the word for a state. `done` in `--json` becomes "succeeded", to match [`end_word`].
pub(crate) fn state_word(state: LockState) -> &'static str {
    if state == LockState::Done { "succeeded" } else { state.as_str() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiter_is_not_told_that_its_lock_is_free() {
        let store = leaselock::open("memory:///").await.unwrap();
        let info = store.lock("a").inspect().await.unwrap();
        assert_eq!(lock_summary(&info), "the store has yet to respond to the request for a");
    }
}

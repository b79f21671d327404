//! Text for people: durations, owners, and one-line descriptions of locks.
//!
//! Programs should read `--json` instead. The times in a record come from the clocks of other
//! hosts, so all ages and remaining times here are estimates, and nothing may be decided by them.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::each::shorten;
use leaselock::inspect::{
    EndReason, HolderInfo, Kind, LockInfo, LockState, Mode, Owner, WaiterInfo, this_host,
};
use leaselock::quorum::QuorumInfo;
#[cfg(unix)]
use nix::unistd::{User, getuid};
use unicode_width::UnicodeWidthStr;

use crate::clock;
use crate::output::{screen, stderr};

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The width that we assume for a file, a pipe, or a terminal that reports none.
pub(crate) const DEFAULT_COLUMNS: usize = 80;
/// What a line begins with if it continues the one before.
const CONTINUATION: &str = "    ";
/// The space between two columns of a table.
const GAP: usize = 2;
/// What the other columns of a table usually need. One column may take the rest of the line.
const WIDTH_OF_OTHER_COLUMNS: usize = 50;
/// What a column may take even in a narrow terminal. A time needs this much.
const MIN_COLUMN_LIMIT: usize = 22;
/// Where the values of `show` begin.
const FIELD_NAME_WIDTH: usize = 12;

/// Prints a [`printable`] line to stderr. Unlike `eprintln!`, it neither hangs nor panics if nobody
/// reads it.
pub(crate) fn print_status(text: &str) {
    stderr::write(format!("leaselock: {}\n", printable(text)));
}

/// A duration rounded down to two units at most, such as `3m 20s`. Less than a second is `0s`. The
/// longer it is, the less its small units matter: from an hour on we drop the seconds, and from a
/// day on the minutes.
pub(crate) fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let rounded = match seconds {
        0..HOUR => seconds,
        HOUR..DAY => seconds / MINUTE * MINUTE,
        _ => seconds / HOUR * HOUR,
    };
    exact_duration(Duration::from_secs(rounded))
}

/// A duration without rounding, such as `60days 5s`. Days are the largest unit, because a month of
/// `humantime` has 30.44 of them, which would turn `60days` into a string of odd hours.
pub(crate) fn exact_duration(time: Duration) -> String {
    let days = time.as_secs() / DAY;
    let rest = time - Duration::from_secs(days * DAY);
    match days {
        // Below two days there are no months, and `humantime` gets the singular `1day` right.
        0 | 1 => humantime::format_duration(time).to_string(),
        _ if rest.is_zero() => format!("{days}days"),
        _ => format!("{days}days {}", humantime::format_duration(rest)),
    }
}

/// A time such as `2026-11-22T07:09:36Z`. Any client of the store can write one before 1970 or after
/// 9999, for which `humantime` would panic, so we show the nearest that it takes.
pub(crate) fn rfc3339(time: SystemTime) -> String {
    let end_of_9999 = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.clamp(UNIX_EPOCH, end_of_9999)).to_string()
}

/// `2026-11-22T07:09:36Z (3m 20s ago)`
pub(crate) fn time_and_age(time: SystemTime) -> String {
    let ago = duration(clock::age(time));
    format!("{} ({ago} ago)", rfc3339(time))
}

/// A line of `show`: a name and its value. The name is padded, so that the values form a column, in
/// which a long one continues on further lines.
pub(crate) fn field(name: &str, value: &str) -> String {
    fold(&format!("{name:<FIELD_NAME_WIDTH$}{value}"), FIELD_NAME_WIDTH, stdout_width())
}

/// `label (host, pid 123)`, without the parts that are unknown. The result is [`printable`]. The
/// label or the host may be empty. Leaving them out avoids a stray comma or empty parentheses.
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

/// An estimate of the time until the lease expires. We prefer the library's, which it has if it
/// knows the store's time. The other compares our wall clock with the holder's, and so is off by
/// their difference.
pub(crate) fn time_left(holder: &HolderInfo) -> Duration {
    holder.remaining.unwrap_or_else(|| clock::ahead(holder.expires_at))
}

/// One line about the holders and the queue, for a waiter.
pub(crate) fn lock_summary(info: &LockInfo) -> String {
    let mut text = holders_summary(info);

    if let Some(usage) = usage(info) {
        text.push_str(&format!(" ({usage})"));
    }
    // Whoever finds a job paused wants to know why.
    if let (Some(Kind::Once), [holder]) = (info.kind, info.holders.as_slice())
        && !holder.is_run
        && let Some(note) = &holder.owner.note
    {
        text.push_str(&format!(", with the note {note:?}"));
    }

    let count = info.waiters.len();
    // A waiter without a ticket has no position, and only learns how many have one. An empty queue
    // is not worth a mention.
    if let Some(position) = own_position(&info.waiters) {
        text.push_str(&format!("; number {position} of {count} in the queue"));
    } else if count > 0 {
        text.push_str(&format!("; {count} in the queue"));
    }
    text
}

/// Who holds the lock, since when, and if we can tell, for how much longer.
fn holders_summary(info: &LockInfo) -> String {
    let name = &info.name;
    match (info.state, info.holders.as_slice()) {
        // An expired holder is named too, because it is in the way until someone has taken over.
        (LockState::Held | LockState::Expired, [holder, others @ ..]) => {
            let who = owner(&holder.owner);
            let age = duration(clock::age(holder.acquired_at));
            // Only for a single holder do we say what is left. With several, the lease of the first
            // does not tell when the lock will be free.
            if !others.is_empty() {
                format!("{name} is held by {who} and {} more for {age}", others.len())
            } else if holder.broken {
                // An operator has ended this lease, and the entry stays until its holder has
                // stopped or has expired. "Unless renewed" would be wrong.
                format!("{name} is held by {who} for {age}, broken: waiting for it to stop")
            } else if holder.ticket.is_some() {
                // This lease ends with its ticket, whose record we have not read.
                format!("{name} is held by {who} for {age}")
            } else {
                let left = duration(time_left(holder));
                format!("{name} is held by {who} for {age}, {left} left unless renewed")
            }
        }
        // A caller with `--retry-after` waits for such a key.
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
        (LockState::Free | LockState::Absent, _) if info.waiters.is_empty() => slow_store(name),
        (LockState::Free | LockState::Absent, _) => format!("{name} is passing to its next holder"),
        (LockState::Done, _) => format!("{name} has succeeded"),
        // Such as an unreadable record.
        (state, _) => format!("{name} is {state}"),
    }
}

/// What a waiter says if nobody holds `names`, so that only its own write can be slow. To call a lock
/// free while we wait for it would read like a bug.
pub(crate) fn slow_store(names: &str) -> String {
    format!("the store has yet to respond to the request for {names}")
}

/// The count of a key and its last failure, such as `2 failed attempts (last: exit 3)`.
pub(crate) fn failed_attempts(info: &LockInfo) -> String {
    let count = counted(info.attempts as usize, "failed attempt", "failed attempts");
    let Some(last) = info.last_failure() else { return count };
    let why = match (&last.ended, &last.reason) {
        (EndReason::Failed, Some(reason)) => reason.clone(),
        (ended, Some(reason)) => format!("{ended}, {reason}"),
        (ended, None) => ended.to_string(),
    };
    format!("{count} (last: {})", printable(&why))
}

/// [`lock_summary`] for a lock on several stores.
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
        // An entry at a minority of the stores does not hold the lock, so we name nobody.
        None => format!("no majority names a holder of {}; {stores}", info.name),
    }
}

/// The mark of a hold that is on a key but runs none of its work. Without it, a paused job would look
/// as if it were running.
pub(crate) fn plain_hold(kind: Kind, is_run: bool) -> Option<String> {
    if kind == Kind::Once && !is_run { Some("plain hold".to_owned()) } else { None }
}

/// How much of a semaphore is held, or in which way a read-write lock or a key is held. `None` if
/// there is nothing to add to the lock's state.
pub(crate) fn usage(info: &LockInfo) -> Option<String> {
    // There is no kind without a readable record.
    match (info.kind?, info.limit, info.holders.as_slice()) {
        (Kind::Semaphore, Some(limit), holders) => {
            let held: u32 = holders.iter().map(|holder| holder.permits).sum();
            Some(format!("{held} of {limit} permits"))
        }
        // An exclusive holder is alone, so the first holder tells the mode of all.
        (Kind::RwLock, _, [one, ..]) if one.mode == Mode::Exclusive => Some("exclusive".to_owned()),
        (Kind::RwLock, _, [_, ..]) => Some("shared".to_owned()),
        (Kind::Once, _, [holder]) => plain_hold(Kind::Once, holder.is_run),
        // A plain lock, or a key or a read-write lock that nobody holds.
        _ => None,
    }
}

/// The position of this process in a queue, counted from 1. `None` if it has no ticket, for example
/// because it only polls. We go by pid and host name, so it is only good for display.
fn own_position(waiters: &[WaiterInfo]) -> Option<usize> {
    Some(waiters.iter().position(|waiter| is_this_process(&waiter.owner))? + 1)
}

/// Whether `owner` has our pid and host name. That is good enough for display, but it proves
/// nothing: two containers can have both in common.
pub(crate) fn is_this_process(owner: &Owner) -> bool {
    owner.pid == Some(std::process::id()) && owner.host == this_host()
}

/// Replaces control characters. Any client of the store can write labels and notes, and their
/// escape sequences would otherwise control the terminal of whoever lists the locks.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// The [`printable`] name of a key. That of an `item` of `each` has the item as it was in the list,
/// or the beginning of a long one.
pub(crate) fn key_with_item(key: &str, item: Option<&str>) -> String {
    match (key.rsplit_once('/'), item) {
        (Some((prefix, _)), Some(item)) => printable(&format!("{prefix}/{}", shorten(item))),
        _ => printable(key),
    }
}

/// A number with its noun, such as `1 warning` or `2 warnings`.
pub(crate) fn counted(count: usize, one: &str, many: &str) -> String {
    let noun = if count == 1 { one } else { many };
    format!("{count} {noun}")
}

/// The width of a terminal that reports `columns`. One of unknown size reports 0. Taken at its
/// word, it would get nothing at all.
pub(crate) fn columns_or_default(columns: u16) -> usize {
    if columns == 0 { DEFAULT_COLUMNS } else { usize::from(columns) }
}

/// As much of a line as fits into a terminal that reports `columns`.
fn cut(mut line: String, columns: u16) -> String {
    while line.width() > columns_or_default(columns) {
        line.pop();
    }
    line
}

/// Like [`cut`], for a line that may end with a [`lock_summary`]. Its end has the time left, which
/// a waiter wants to know most, so we shorten the description of the holder before it instead.
pub(crate) fn cut_before_times(line: String, columns: u16) -> String {
    let width = columns_or_default(columns);
    let Some(times_start) = line.rfind(" for ") else { return cut(line, columns) };
    let (start, times) = line.split_at(times_start);

    // Half of the line stays for the start, which says what we are waiting for.
    let room = width.saturating_sub(times.width()).max(width / 2);
    if line.width() <= width || start.width() <= room {
        return cut(line, columns);
    }
    let mut start = start.to_owned();
    while !start.is_empty() && start.width() >= room {
        start.pop();
    }
    cut(format!("{start}…{times}"), columns)
}

/// Joins the `pieces` that are not empty with `separator`, and begins an indented line for each
/// one that would go beyond `width`. A piece is never split, even if it is wider than a line.
pub(crate) fn wrap<'a>(
    pieces: impl IntoIterator<Item = &'a str>,
    separator: &str,
    width: usize,
) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for piece in pieces.into_iter().filter(|piece| !piece.is_empty()) {
        match lines.last_mut() {
            None => lines.push(piece.to_owned()),
            Some(line) if line.width() + separator.width() + piece.width() <= width => {
                line.push_str(separator);
                line.push_str(piece);
            }
            Some(_) => lines.push(format!("{CONTINUATION}{piece}")),
        }
    }
    lines
}

/// The width that a table has to fit into.
pub(crate) fn stdout_width() -> usize {
    columns_or_default(screen::columns(io::stdout()))
}

/// Breaks `line` at spaces so that it fits into `width`, and indents the further lines.
///
/// A word is never split, because people copy names and paths into other commands. One that is wider
/// than `width` stands alone on its line, where a terminal wraps it and still copies it whole.
pub(crate) fn fold(line: &str, indent: usize, width: usize) -> String {
    let mut lines = Vec::new();
    let mut words = line.split(' ');
    let mut current = words.next().unwrap_or_default().to_owned();
    for word in words {
        if word.is_empty() || current.width() + 1 + word.width() <= width {
            current.push(' ');
        } else {
            if !current.trim().is_empty() {
                lines.push(current.trim_end().to_owned());
            }
            // A word that only just fits gets less indentation.
            let room = width.checked_sub(word.width()).unwrap_or(indent);
            current = " ".repeat(indent.min(room));
        }
        current.push_str(word);
    }
    lines.push(current.trim_end().to_owned());
    lines.join("\n")
}

/// A whole [`Table`] for stdout. The first of the `rows` is its heading.
pub(crate) fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    Table::new(stdout_width()).lines(rows).join("\n")
}

/// Lays out rows so that they fit into a width. Each column is as wide as its content, and nothing is
/// cut off: a cell that does not fit continues on an indented line.
///
/// A column whose heading is empty has remarks. They follow the cell before them, and are not aligned.
pub(crate) struct Table<const COLUMNS: usize> {
    width: usize,
    column_widths: [usize; COLUMNS],
    /// For each column, whether it has remarks. `None` until we have seen the heading.
    has_remarks: Option<[bool; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(crate) fn new(width: usize) -> Self {
        Self { width, column_widths: [0; COLUMNS], has_remarks: None }
    }

    /// The lines for the next `rows`, whose cells are made [`printable`]. The first row of the first
    /// call is the heading. A column grows when a later call needs more room.
    pub(crate) fn lines(&mut self, rows: &[[String; COLUMNS]]) -> Vec<String> {
        let rows: Vec<_> =
            rows.iter().map(|row| row.each_ref().map(|cell| printable(cell))).collect();
        let Some(first) = rows.first() else { return Vec::new() };
        let has_remarks =
            *self.has_remarks.get_or_insert_with(|| first.each_ref().map(String::is_empty));

        // One very long cell must not push the later columns of every row off the screen.
        let limit = self.width.saturating_sub(WIDTH_OF_OTHER_COLUMNS).max(MIN_COLUMN_LIMIT);
        for row in &rows {
            for (column_width, cell) in self.column_widths.iter_mut().zip(row) {
                if cell.width() <= limit {
                    *column_width = cell.width().max(*column_width);
                }
            }
        }
        rows.iter().flat_map(|row| self.lines_of_row(row, has_remarks)).collect()
    }

    fn lines_of_row(&self, row: &[String; COLUMNS], has_remarks: [bool; COLUMNS]) -> Vec<String> {
        let mut lines = Vec::new();
        let mut line = row[0].clone();
        let mut column_start = 0;
        for (column, cell) in row.iter().enumerate().skip(1) {
            column_start += self.column_widths[column - 1] + GAP;
            if cell.is_empty() {
                continue;
            }
            let first_free = line.width() + GAP;
            let start = if has_remarks[column] { first_free } else { column_start };

            if start + cell.width() > self.width {
                lines.push(line);
                let folded = fold(&format!("{CONTINUATION}{cell}"), CONTINUATION.len(), self.width);
                lines.extend(folded.lines().map(str::to_owned));
                line = lines.pop().unwrap_or_default();
                continue;
            }
            // The cell before this one is wider than its column.
            if start < first_free {
                lines.push(line);
                line = String::new();
            }
            // `format!` would pad by characters, but those of some scripts are two columns wide.
            line.push_str(&" ".repeat(start - line.width()));
            line.push_str(cell);
        }
        lines.push(line);
        lines
    }
}

/// Whether `NO_COLOR` is unset or empty (see no-color.org). The caller still has to check that it
/// writes to a terminal.
pub(crate) fn wants_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// The name of the current user, as the default label of a holder. It is only for display, so we
/// may trust the environment. An empty variable counts as unset, since it would name nobody.
pub(crate) fn user() -> String {
    for variable in ["USER", "LOGNAME"] {
        if let Ok(name) = std::env::var(variable)
            && !name.is_empty()
        {
            return name;
        }
    }

    // The user database comes last, because it may be remote (LDAP) and slow.
    account_name()
}

#[cfg(windows)]
fn account_name() -> String {
    std::env::var("USERNAME").unwrap_or_else(|_| "unknown".to_owned())
}

#[cfg(unix)]
fn account_name() -> String {
    match User::from_uid(getuid()) {
        Ok(Some(user)) => user.name,
        // Containers often run under a uid that has no entry. That must not fail the command.
        _ => format!("uid {}", getuid()),
    }
}

/// `user@host`, or `user` if the host is unknown. `break` and `forget` write it into the history,
/// to show who did it.
pub(crate) fn user_at_host() -> String {
    match this_host() {
        "" => user(),
        host => format!("{}@{host}", user()),
    }
}

/// The word for how a hold has ended. A record and `--json` have two for a success, depending on
/// whether it was a run of a key, but to people these mean the same.
pub(crate) fn end_word(ended: &EndReason) -> &str {
    match ended {
        EndReason::Released | EndReason::Finished => "succeeded",
        other => other.as_str(),
    }
}

/// The word for a state. A key that `--json` calls `done` has the same word as its run.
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

    #[test]
    fn waiting_line_keeps_the_time_left() {
        let line = "⠋ 12s waiting: nightly is held by ana (web-1.example.com, pid 4444) for 3s, \
                    26s left unless renewed";
        assert_eq!(
            cut_before_times(line.to_owned(), 80),
            "⠋ 12s waiting: nightly is held by ana (web-1.ex… for 3s, 26s left unless renewed"
        );
        assert_eq!(cut_before_times(line.to_owned(), 120), line);
        assert!(cut_before_times(line.to_owned(), 1).width() <= 1);
    }

    #[test]
    fn fold_breaks_at_spaces_and_splits_no_word() {
        assert_eq!(fold("note  one two three", 6, 13), "note  one two\n      three");
        assert_eq!(fold("lock  just/fits/in", 6, 13), "lock\n just/fits/in");
        assert_eq!(fold("    wider/than/a/line end", 4, 13), "    wider/than/a/line\n    end");
    }

    #[test]
    fn cut_counts_columns_and_not_characters() {
        assert_eq!(cut("日本語".to_owned(), 5), "日本");
        assert_eq!(cut("x".repeat(100), 0).len(), DEFAULT_COLUMNS);
    }
}

//! Human-readable formatting for durations, owners and one-line lock summaries.
//!
//! Programs should use `--json` instead. A record's timestamps come from other hosts' clocks, so
//! every age and remaining time here is an estimate, and must not be used to make decisions.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::each::shorten;
use leaselock::inspect::{
    EndReason, HolderInfo, Kind, LockInfo, LockState, Mode, Owner, WaiterInfo, this_host,
};
use leaselock::quorum::QuorumInfo;
pub(crate) use leaselock::text::printable;
#[cfg(unix)]
use nix::unistd::{User, getuid};
use unicode_width::UnicodeWidthStr;

use crate::clock;
use crate::output::{screen, stderr};

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The width we assume for a file, a pipe, or a terminal that doesn't report its size.
pub(crate) const DEFAULT_COLUMNS: usize = 80;
/// The indent for continuation lines.
const CONTINUATION: &str = "    ";
/// The number of spaces between table columns.
const GAP: usize = 2;
/// The width that a table's other columns typically need. A single column may take up the rest of
/// the line.
const WIDTH_OF_OTHER_COLUMNS: usize = 50;
/// The width that a column may take even in a narrow terminal. This is enough for a timestamp.
const MIN_COLUMN_LIMIT: usize = 22;
/// The column at which values start in the output of `show`.
const FIELD_NAME_WIDTH: usize = 12;

/// Prints a [`printable`] line to stderr. Unlike `eprintln!`, this doesn't hang or panic if nothing
/// is reading stderr.
pub(crate) fn print_status(text: &str) {
    stderr::write(format!("leaselock: {}\n", printable(text)));
}

/// Formats a duration, rounded down to at most two units, such as `3m 20s`.
///
/// Anything under a second is `0s`. Seconds are dropped from one hour upwards, and minutes from one
/// day upwards.
pub(crate) fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let rounded = match seconds {
        0..HOUR => seconds,
        HOUR..DAY => seconds / MINUTE * MINUTE,
        _ => seconds / HOUR * HOUR,
    };
    exact_duration(Duration::from_secs(rounded))
}

/// Formats a duration without rounding, such as `60days 5s`.
///
/// Days are the largest unit, because a `humantime` month is 30.44 days, which would turn `60days`
/// into an odd mix of units.
pub(crate) fn exact_duration(time: Duration) -> String {
    let days = time.as_secs() / DAY;
    let rest = time - Duration::from_secs(days * DAY);
    match days {
        // Under two days, `humantime` won't use months, and it gets the singular `1day` right.
        0 | 1 => humantime::format_duration(time).to_string(),
        _ if rest.is_zero() => format!("{days}days"),
        _ => format!("{days}days {}", humantime::format_duration(rest)),
    }
}

/// Formats a timestamp such as `2026-11-22T07:09:36Z`.
///
/// The time is clamped to the years 1970 to 9999. `humantime` panics outside that range, and any
/// client of the store could write such a time.
pub(crate) fn rfc3339(time: SystemTime) -> String {
    let end_of_9999 = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.clamp(UNIX_EPOCH, end_of_9999)).to_string()
}

/// Formats a timestamp with its age, such as `2026-11-22T07:09:36Z (3m 20s ago)`.
pub(crate) fn time_and_age(time: SystemTime) -> String {
    let ago = duration(clock::age(time));
    format!("{} ({ago} ago)", rfc3339(time))
}

/// Formats a name and value for `show`. The name is padded so that values line up in a column, and
/// a long value wraps within that column.
pub(crate) fn field(name: &str, value: &str) -> String {
    fold(&format!("{name:<FIELD_NAME_WIDTH$}{value}"), FIELD_NAME_WIDTH, stdout_width())
}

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

/// Estimates the time until the lease expires.
///
/// We prefer the library's estimate, which is available if it knows the store's time. The fallback
/// compares our wall clock with the holder's, so it's off by the skew between them.
pub(crate) fn time_left(holder: &HolderInfo) -> Duration {
    holder.remaining.unwrap_or_else(|| clock::ahead(holder.expires_at))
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
    let why = match (&last.ended, &last.reason) {
        (EndReason::Failed, Some(reason)) => reason.clone(),
        (ended, Some(reason)) => format!("{ended}, {reason}"),
        (ended, None) => ended.to_string(),
    };
    format!("{count} (last: {})", printable(&why))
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

/// Formats a count with its noun, such as `1 warning` or `2 warnings`.
pub(crate) fn counted(count: usize, one: &str, many: &str) -> String {
    let noun = if count == 1 { one } else { many };
    format!("{count} {noun}")
}

/// Returns the width to use for a terminal that reports `columns`. A terminal of unknown size
/// reports 0, which would leave no space for any output.
pub(crate) fn columns_or_default(columns: u16) -> usize {
    if columns == 0 { DEFAULT_COLUMNS } else { usize::from(columns) }
}

/// Truncates `line` to fit a terminal that reports `columns`.
fn cut(mut line: String, columns: u16) -> String {
    while line.width() > columns_or_default(columns) {
        line.pop();
    }
    line
}

/// Like [`cut`], but for a line that may end with a [`lock_summary`].
///
/// The summary ends with the time left, which is what a waiter most wants to know, so we shorten
/// the holder's description instead.
pub(crate) fn cut_before_times(line: String, columns: u16) -> String {
    let width = columns_or_default(columns);
    let Some(times_start) = line.rfind(" for ") else { return cut(line, columns) };
    let (start, times) = line.split_at(times_start);

    // Reserve at least half the line for the start, which says what we're waiting for.
    let available = width.saturating_sub(times.width()).max(width / 2);
    if line.width() <= width || start.width() <= available {
        return cut(line, columns);
    }
    let mut start = start.to_owned();
    while !start.is_empty() && start.width() >= available {
        start.pop();
    }
    cut(format!("{start}…{times}"), columns)
}

/// Joins the non-empty `pieces` with `separator`, starting a new indented line whenever a piece
/// would exceed `width`. A piece is never split, even if it's wider than a line.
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

/// Returns the width available for a table on stdout.
pub(crate) fn stdout_width() -> usize {
    columns_or_default(screen::columns(io::stdout()))
}

/// Wraps `line` at spaces to fit `width`, indenting the continuation lines.
///
/// Words are never split, because users copy names and paths into other commands. A word wider than
/// `width` gets its own line, which the terminal soft-wraps so that it can still be copied whole.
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
            // Reduce the indent if that lets the word fit.
            let available = width.checked_sub(word.width()).unwrap_or(indent);
            current = " ".repeat(indent.min(available));
        }
        current.push_str(word);
    }
    lines.push(current.trim_end().to_owned());
    lines.join("\n")
}

/// Formats a complete [`Table`] for stdout. The first row is the heading.
pub(crate) fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    Table::new(stdout_width()).lines(rows).join("\n")
}

/// Lays out rows to fit a given width. Columns are sized to their content, and nothing is
/// truncated: a cell that doesn't fit continues on an indented line.
///
/// A column with an empty heading holds remarks, which directly follow the previous cell instead of
/// being aligned.
pub(crate) struct Table<const COLUMNS: usize> {
    width: usize,
    column_widths: [usize; COLUMNS],
    /// Whether each column holds remarks. `None` until we've seen the heading.
    has_remarks: Option<[bool; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(crate) fn new(width: usize) -> Self {
        Self { width, column_widths: [0; COLUMNS], has_remarks: None }
    }

    /// Formats the next `rows`, making their cells [`printable`].
    ///
    /// The first row of the first call is the heading. Columns widen if a later call needs more
    /// space.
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
            // The previous cell overflowed its column.
            if start < first_free {
                lines.push(line);
                line = String::new();
            }
            // `format!` pads by character count, but characters in some scripts are two columns
            // wide.
            line.push_str(&" ".repeat(start - line.width()));
            line.push_str(cell);
        }
        lines.push(line);
        lines
    }
}

/// Whether `NO_COLOR` is unset or empty (see no-color.org). The caller must still check that it's
/// writing to a terminal.
pub(crate) fn wants_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Returns the current user's name, which is a holder's default label.
///
/// It's only for display, so we can trust the environment. An empty variable counts as unset.
pub(crate) fn user() -> String {
    for variable in ["USER", "LOGNAME"] {
        if let Ok(name) = std::env::var(variable)
            && !name.is_empty()
        {
            return name;
        }
    }

    // Try the user database last, because it may be remote (LDAP) and slow.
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
        // Containers often run under a uid with no database entry, which must not fail the command.
        _ => format!("uid {}", getuid()),
    }
}

/// Returns `user@host`, or just `user` if the host is unknown. `break` and `forget` record this in
/// the history to show who ran them.
pub(crate) fn user_at_host() -> String {
    match this_host() {
        "" => user(),
        host => format!("{}@{host}", user()),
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

    #[test]
    fn duration_has_two_units() {
        assert_eq!(duration(Duration::from_millis(900)), "0s");
        assert_eq!(duration(Duration::from_secs(200)), "3m 20s");
        assert_eq!(duration(Duration::from_secs(3_725)), "1h 2m");
        assert_eq!(duration(Duration::from_secs(90_061)), "1day 1h");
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

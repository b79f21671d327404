//! The human-readable table that `ls` prints.
//!
//! We don't keep all rows in memory, so a long table is printed in batches. Each batch is sorted
//! separately, and columns widen if a later batch needs more space.

use leaselock::inspect::{Kind, LockInfo, LockState};

use crate::clock;
use crate::output::{format, layout, summary, times};

const HEADING: [&str; 6] = ["NAME", "STATE", "AGE", "LEFT", "HOLDER", ""];

/// The cells for one lock or key.
pub(super) struct Row {
    name: String,
    state: String,
    age: String,
    left: String,
    holder: String,
    /// Printed after the holder. Usually empty.
    details: String,
}

impl Row {
    /// Builds a row that describes the first holder. If there's no holder, the row describes the
    /// key's success or failure, or else what's wrong with the record.
    pub(super) fn new(info: &LockInfo) -> Self {
        let mut row = Self {
            name: format::printable(&info.name),
            state: summary::state_word(info.state).to_owned(),
            age: "-".to_owned(),
            left: "-".to_owned(),
            holder: "-".to_owned(),
            details: details(info),
        };

        if let Some(holder) = info.holders.first() {
            row.age = times::duration(clock::age(holder.acquired_at));
            row.holder = summary::owner(&holder.owner);
            // Omit the time left in two cases. An expired lease has none by the store's clock,
            // whatever the holder's own timestamps say. A lease under a ticket ends when the ticket
            // does, which is unknown unless the queue could be listed.
            let is_known = holder.ticket.is_none() || holder.remaining.is_some();
            if info.state != LockState::Expired && is_known {
                row.left = times::duration(times::time_left(holder));
            }
        } else if let (LockState::Done, Some(done)) = (info.state, &info.done) {
            // Check the state too, because a success stays in the record after its retention
            // expires. The key is then free, and the row must not suggest that its work is done.
            row.age = times::duration(clock::age(done.at));
            row.holder = summary::owner(&done.owner);
        } else if let (LockState::Failed, Some(failure)) = (info.state, info.last_failure()) {
            row.age = times::duration(clock::age(failure.to));
            row.holder = summary::owner(&failure.owner);
        } else if let Some(problem) = &info.problem {
            row.holder = format::printable(problem);
        }
        row
    }
}

/// State shared by all batches of one table.
pub(super) struct Table {
    layout: layout::Table<6>,
    has_heading: bool,
}

impl Table {
    pub(super) fn new(width: usize) -> Self {
        Self { layout: layout::Table::new(width), has_heading: false }
    }

    /// Formats the next batch of rows, sorted by name. The first batch includes the heading.
    pub(super) fn lines(&mut self, mut rows: Vec<Row>) -> Vec<String> {
        rows.sort_by(|a, b| a.name.cmp(&b.name));
        let cells = |row: Row| [row.name, row.state, row.age, row.left, row.holder, row.details];
        let mut rows: Vec<_> = rows.into_iter().map(cells).collect();
        if !self.has_heading {
            rows.insert(0, HEADING.map(str::to_owned));
            self.has_heading = true;
        }
        self.layout.lines(&rows)
    }
}

/// Formats the record's kind and its holder and waiter counts. Returns an empty string for a plain
/// lock with nothing notable.
fn details(info: &LockInfo) -> String {
    // An unreadable record has no kind, and reports no holders or waiters.
    let Some(kind) = info.kind else { return String::new() };
    let holders = info.holders.len();
    let waiters = info.waiters.len();

    let mut parts = vec![kind.as_str().to_owned()];
    // For example, "2 of 3 permits" or "shared".
    parts.extend(summary::usage(info));
    if info.attempts > 0 {
        parts.push(summary::failed_attempts(info));
    }
    // A broken holder stays in the record until it stops or expires. Without this label, the
    // operator would think that the break had no effect.
    if info.holders.iter().any(|holder| holder.broken) {
        parts.push("broken".to_owned());
    }
    // The row names only the first holder, so make it clear that there are more.
    if holders > 1 {
        parts.push(format!("{holders} hold it"));
    }
    // We can only see waiters that have a ticket. Others may be polling, so printing 0 would
    // wrongly claim that nobody is waiting.
    if waiters > 0 {
        parts.push(format!("{waiters} in the queue"));
    }

    // There's nothing to show but the kind. Most rows are plain locks, so `[lock]` on each would be
    // noise.
    if kind == Kind::Lock && parts.len() == 1 {
        return String::new();
    }
    format!("[{}]", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(name: &str, details: &str) -> Row {
        Row {
            name: name.to_owned(),
            state: "held".to_owned(),
            age: "3m 20s".to_owned(),
            left: "25s".to_owned(),
            holder: "ana (web-1, pid 4444)".to_owned(),
            details: details.to_owned(),
        }
    }

    #[test]
    fn columns_are_as_wide_as_their_content() {
        let rows = vec![held("日本", ""), held("reports/monthly/2026-11/eu", "")];
        let expected = [
            "NAME                        STATE  AGE     LEFT  HOLDER",
            "reports/monthly/2026-11/eu  held   3m 20s  25s   ana (web-1, pid 4444)",
            "日本                        held   3m 20s  25s   ana (web-1, pid 4444)",
        ];
        assert_eq!(Table::new(80).lines(rows), expected);
    }

    #[test]
    fn long_rows_continue_on_another_line() {
        let name = "x".repeat(60);
        let details = "[semaphore, 3 of 4 permits, 2 hold it, 1 in the queue]";
        let rows = vec![held("gpus", details), held(&name, "")];
        let expected = [
            "NAME  STATE  AGE     LEFT  HOLDER",
            "gpus  held   3m 20s  25s   ana (web-1, pid 4444)",
            &format!("    {details}"),
            &name,
            "      held   3m 20s  25s   ana (web-1, pid 4444)",
        ];
        assert_eq!(Table::new(80).lines(rows), expected);
    }

    #[test]
    fn later_batches_have_no_heading_and_only_widen_columns() {
        let mut table = Table::new(80);
        assert_eq!(table.lines(vec![held("nightly", "")]).len(), 2);

        let mut line = |name| table.lines(vec![held(name, "")]).concat();
        assert_eq!(line("a"), "a        held   3m 20s  25s   ana (web-1, pid 4444)");
        assert_eq!(line("payments/1"), "payments/1  held   3m 20s  25s   ana (web-1, pid 4444)");
        assert_eq!(line("b"), "b           held   3m 20s  25s   ana (web-1, pid 4444)");
    }
}

//! Audits a finished run: checks the table against the acknowledged batches, and checks that no
//! partition had two workers at once.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::process::Config;
use super::supervisor::{Event, History};
use crate::source::{ROWS, Rows, text};
use crate::table::{Error, Table};

/// Extra takeover time to allow for stores whose clock has a resolution of one second.
const SLACK: Duration = Duration::from_secs(5);

/// The result of a run. `Display` prints a summary and a verdict.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    acknowledged: u64,
    found: u64,
    missing: u64,
    /// Number of writes made after another worker had taken over.
    refused: u64,
    kills: u64,
    freezes: u64,
    /// Number of partitions that had two workers at once.
    contested: u64,
    longest_gap: Duration,
    /// The longest a partition went without a batch while neither the host nor the store was slow.
    longest_stall: Duration,
    pub(crate) failures: Vec<String>,
}

impl Audit {
    pub(crate) async fn of(
        history: &History,
        config: &Config,
        table: &Table,
    ) -> Result<Self, Error> {
        let mut audit = Self::default();
        let mut acknowledged = vec![Vec::new(); config.partitions as usize];
        for (writer, event) in &history.events {
            match event {
                Event::Acknowledged(rows) => acknowledged[rows.partition as usize].push(rows),
                Event::Refused { .. } => audit.refused += 1,
                Event::Failed(error) => {
                    audit.failures.push(format!("writer {writer} failed: {error}"));
                }
                Event::Killed { .. } => audit.kills += 1,
                Event::Frozen { .. } => audit.freezes += 1,
                Event::Thawed { .. } | Event::Delayed { .. } => {}
            }
        }
        for (partition, mut rows) in (0..).zip(acknowledged) {
            rows.sort_by_key(|rows| rows.read_at);
            audit.check(partition, &rows, history, table).await?;
        }
        if audit.missing > 0 {
            audit.failures.push(format!("{} acknowledged rows are missing", audit.missing));
        }
        if audit.contested > 0 {
            audit.failures.push(format!("{} partitions had two workers at once", audit.contested));
        }
        // A takeover needs about three TTLs: the successor watches the dead worker's seat for one,
        // watches its partition for another, and sleeps between polls for about one more. The rest
        // of the limit is for requests, each of which can take a sixth of the TTL without counting
        // as a delay.
        if history.has_stalled || audit.longest_stall > config.ttl * 6 + SLACK {
            audit.failures.push("a partition had no worker for too long".to_owned());
        }
        Ok(audit)
    }

    /// Checks one partition. `acknowledged` must be in chronological order.
    async fn check(
        &mut self,
        partition: u32,
        acknowledged: &[&Rows],
        history: &History,
        table: &Table,
    ) -> Result<(), Error> {
        let batches = table.read(partition).await?;
        let is_there = |rows: &&&Rows| {
            let found = batches.get(rows.number as usize);
            found.is_some_and(|(token, _)| *token == rows.token)
        };
        let (all, there) = (acknowledged.len(), acknowledged.iter().filter(is_there).count());
        self.acknowledged += all as u64 * ROWS;
        self.missing += (all - there) as u64 * ROWS;
        self.found += batches.len() as u64 * ROWS;
        if !(0..).zip(&batches).all(|(number, (_, found))| *found == text(number)) {
            self.failures.push(format!("partition {partition} has wrong or doubled rows"));
        }
        // Acknowledged rows were read before `confirm`, and therefore before any later worker got
        // the partition. So their tokens must never decrease.
        self.contested += u64::from(!acknowledged.is_sorted_by_key(|rows| rows.token));

        let delays = delays(&history.events);
        let mut last = acknowledged.first().map_or(history.from, |rows| rows.read_at);
        for at in acknowledged.iter().map(|rows| rows.read_at).chain([history.to]) {
            self.longest_gap = self.longest_gap.max(at.saturating_sub(last));
            self.longest_stall = self.longest_stall.max(longest_without_delay(last..at, &delays));
            last = at;
        }
        Ok(())
    }
}

/// Returns the intervals during which the host or the store was slow, sorted by start time.
fn delays(events: &[(usize, Event)]) -> Vec<Range<Duration>> {
    let mut delays = Vec::new();
    for (writer, event) in events {
        let Event::Delayed { from, to } = event else { continue };
        let delay = *from..*to;
        // A writer also reports its own freeze as a delay. Ignore that one: a freeze lasts until
        // the other writers take over, so counting it would excuse any takeover, however slow.
        let is_freeze = events.iter().any(|(other, event)| {
            other == writer && matches!(event, Event::Thawed { at } if delay.contains(at))
        });
        if !is_freeze {
            delays.push(delay);
        }
    }
    delays.sort_by_key(|delay| delay.start);
    delays
}

/// Returns the length of the longest part of `gap` that doesn't overlap a delay. `delays` must be
/// sorted.
///
/// Any delay can cost a worker its leases, so the takeover timer restarts after each one.
fn longest_without_delay(gap: Range<Duration>, delays: &[Range<Duration>]) -> Duration {
    let mut longest = Duration::ZERO;
    let mut calm_since = gap.start;
    for delay in delays.iter().take_while(|delay| delay.start < gap.end) {
        longest = longest.max(delay.start.saturating_sub(calm_since));
        calm_since = calm_since.max(delay.end);
    }
    longest.max(gap.end.saturating_sub(calm_since))
}

impl fmt::Display for Audit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, found, missing, refused, kills, freezes, longest_gap, .. } = self;
        writeln!(f, "{acknowledged:>8} rows acknowledged, of which {missing} are missing")?;
        writeln!(f, "{found:>8} rows in the table")?;
        writeln!(f, "{kills:>8} writers killed, {freezes} frozen")?;
        writeln!(f, "{refused:>8} late writes refused")?;
        let gap = longest_gap.as_secs_f64();
        writeln!(f, "{gap:>8.1} s at most between two batches of a partition")?;
        let stall = self.longest_stall.as_secs_f64();
        writeln!(f, "{stall:>8.1} s at most while the host and the store were quick\n")?;
        match &self.failures[..] {
            [] if *refused == 0 && kills + freezes > 0 => {
                write!(f, "Correct, but no late write was refused. Use a larger --seconds.")
            }
            [] => write!(f, "Correct: every acknowledged row is in the table once."),
            failures => write!(f, "WRONG: {}.", failures.join("; ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delayed(from: u64, to: u64) -> Event {
        Event::Delayed { from: Duration::from_secs(from), to: Duration::from_secs(to) }
    }

    /// Returns the longest stall, in seconds, for a partition with no batch from second 10 to 30.
    fn stall(events: &[(usize, Event)]) -> u64 {
        let gap = Duration::from_secs(10)..Duration::from_secs(30);
        longest_without_delay(gap, &delays(events)).as_secs()
    }

    #[test]
    fn only_delays_within_a_gap_excuse_it() {
        assert_eq!(stall(&[]), 20);
        assert_eq!(stall(&[(0, delayed(1, 9)), (0, delayed(35, 40))]), 20);
        assert_eq!(stall(&[(0, delayed(22, 23))]), 12);
        assert_eq!(stall(&[(0, delayed(14, 15)), (1, delayed(5, 27))]), 3);
    }

    #[test]
    fn a_freeze_is_no_excuse() {
        let thawed = Event::Thawed { at: Duration::from_secs(30) };
        assert_eq!(stall(&[(0, thawed.clone()), (0, delayed(9, 31))]), 20);
        assert_eq!(stall(&[(0, thawed), (1, delayed(9, 31))]), 0);
    }
}

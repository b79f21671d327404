//! Compares the table with the acknowledged batches, and the workers of each partition with each other.

use std::fmt;
use std::time::Duration;

use super::process::Config;
use super::supervisor::{Event, History};
use crate::source::{ROWS, Rows, text};
use crate::table::{Error, Table};

/// For a busy host, and for stores whose clock shows whole seconds.
const SLACK: Duration = Duration::from_secs(5);

/// The result of a run. Its text form is a summary with a conclusion.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    acknowledged: u64,
    found: u64,
    missing: u64,
    /// Writes that came after another worker had taken over.
    refused: u64,
    kills: u64,
    freezes: u64,
    /// Partitions with two workers at once.
    contested: u64,
    longest_gap: Duration,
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
                Event::Thawed { .. } => {}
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
        // The lease of a dead worker, and one interval of renewals.
        if audit.longest_gap > config.ttl * 4 / 3 + SLACK {
            audit.failures.push("a partition had no worker for too long".to_owned());
        }
        Ok(audit)
    }

    /// Checks one partition. `acknowledged` is in the order of time.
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
        // The rows were read before `confirm`, and so before any later worker got the partition.
        self.contested += u64::from(!acknowledged.is_sorted_by_key(|rows| rows.token));
        let mut last = acknowledged.first().map_or(history.from, |rows| rows.read_at);
        for at in acknowledged.iter().map(|rows| rows.read_at).chain([history.to]) {
            self.longest_gap = self.longest_gap.max(at.saturating_sub(last));
            last = at;
        }
        Ok(())
    }
}

impl fmt::Display for Audit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, found, missing, refused, kills, freezes, longest_gap, .. } = self;
        writeln!(f, "{acknowledged:>8} rows acknowledged, of which {missing} are missing")?;
        writeln!(f, "{found:>8} rows in the table")?;
        writeln!(f, "{kills:>8} writers killed, {freezes} frozen")?;
        writeln!(f, "{refused:>8} late writes refused")?;
        let gap = longest_gap.as_secs_f64();
        writeln!(f, "{gap:>8.1} s at most between two batches of a partition\n")?;
        match &self.failures[..] {
            [] if *refused == 0 && kills + freezes > 0 => {
                write!(f, "Correct, but no late write was refused. Use a larger --seconds.")
            }
            [] => write!(f, "Correct: every acknowledged row is in the table once."),
            failures => write!(f, "WRONG: {}.", failures.join("; ")),
        }
    }
}

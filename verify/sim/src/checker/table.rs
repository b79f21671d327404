//! Checks the fenced table. Every acknowledged row must be in it exactly once, and no holder may
//! overwrite a later holder's claim.

use std::collections::BTreeSet;

use bytes::Bytes;
use leaselock::{Error, ErrorKind, FencingToken};
use object_store::{Attribute, Attributes};

use super::Checker;
use super::ledger::table::Row;
use crate::clock::Time;

impl Checker {
    /// Allocates a number for a new row.
    pub(crate) fn new_row(&mut self) -> Row {
        self.table.given += 1;
        self.table.given
    }

    /// Called when a write to the table is applied.
    pub(crate) fn table_written(
        &mut self,
        now: Time,
        process: usize,
        body: &Bytes,
        attributes: &Attributes,
    ) {
        let token = attributes.get(&Attribute::Metadata("leaselocktoken".into()));
        let token = token.and_then(|token| token.parse::<u64>().ok());
        let (Some(token), Some(rows)) = (token, rows(body)) else {
            return self.violate(now, "the table is readable", || format!("p{process}: {body:?}"));
        };
        let (before, relied_on) = (self.table.token, self.table.relied_on);
        if token < before {
            self.violate(now, "an object's token never decreases", || {
                format!("p{process} wrote {token} over {before}")
            });
        }
        if rows != self.table.rows && token < relied_on {
            self.violate(now, "no holder writes over a later one's claim", || {
                format!("p{process} wrote with {token} after {relied_on} had claimed")
            });
        }
        (self.table.token, self.table.rows) = (token, rows);
        self.check_table(now);
    }

    /// Called when the store acknowledges a claim on the table.
    pub(crate) fn table_claimed(&mut self, token: u64) {
        self.counts.add("claims");
        self.table.relied_on = self.table.relied_on.max(token);
    }

    /// Called when the store acknowledges a row.
    pub(crate) fn row_acknowledged(&mut self, now: Time, token: u64, row: Row) {
        self.counts.add("rows acknowledged");
        if self.table.token > token {
            self.counts.add("rows superseded before their acknowledgement");
        }
        self.table.acknowledged.insert(row);
        self.check_table(now);
    }

    fn check_table(&mut self, now: Time) {
        let table = &self.table;
        let there: BTreeSet<_> = table.rows.iter().copied().collect();
        let lost = table.acknowledged.difference(&there).next().copied();
        let back = table.refused.intersection(&there).next().copied();
        let twice = there.len() < table.rows.len();
        if let Some(row) = lost {
            self.violate(now, "every acknowledged row is in the table", || {
                format!("row {row} is not")
            });
        }
        if let Some(row) = back {
            self.violate(now, "a refused row is not in the table", || format!("row {row} is"));
        }
        if twice {
            let rows = self.table.rows.clone();
            self.violate(now, "no row is in the table twice", || format!("{rows:?}"));
        }
    }

    /// Called when writing a row was refused, or its outcome is unknown.
    pub(crate) fn row_not_written(&mut self, now: Time, token: u64, row: Row, error: &Error) {
        match error.kind() {
            ErrorKind::Unconfirmed => return self.counts.add("rows unconfirmed"),
            ErrorKind::Fenced => {
                self.counts.add("rows fenced out");
                self.judge_fence(now, token, error);
            }
            _ => self.counts.add("rows refused otherwise"),
        }
        self.table.refused.insert(row);
        self.check_table(now);
    }

    /// Called when a claim on the table fails.
    pub(crate) fn table_not_claimed(&mut self, now: Time, token: u64, error: &Error) {
        if error.kind() == ErrorKind::Fenced {
            self.counts.add("claims fenced out");
            self.judge_fence(now, token, error);
        }
    }

    fn judge_fence(&mut self, now: Time, token: u64, error: &Error) {
        let by = error.detail::<FencingToken>().expect("the error has the later token").get();
        let highest = self.table.token;
        if by <= token || by > highest {
            self.violate(now, "only a later holder fences out an earlier one", || {
                format!("{token} was refused for {by}, where {highest} is")
            });
        }
    }
}

/// Parses the table's rows, which are lines such as `[7]`. Returns `None` if the content is
/// invalid.
fn rows(content: &Bytes) -> Option<Vec<Row>> {
    let text = std::str::from_utf8(content).ok()?;
    text.split_whitespace().map(|row| row.strip_circumfix('[', ']')?.parse().ok()).collect()
}

//! What `forget` does to a key's record.
//!
//! [`erasable`] says what there is to forget. A plan shows that answer, and [`forget`] writes only
//! if it's still the same, so the planner and the writer can't disagree.
//!
//! A *lost* run is one whose entry expired or was broken. It may only be paused, and can then still
//! record its success. The two kinds of [`Order`] differ in whether they allow that.

use crate::protocol::cursor::{self, CursorChange};
use crate::protocol::once::is_superseded;
use crate::record::{EndReason, Kind, PendingBreak, Record};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// What `forget` would erase from a record. A run and its success have the same token, so the token
/// alone doesn't tell them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Erasable {
    /// A run, which must be broken first.
    Run(FencingToken),
    /// A result.
    Success(FencingToken),
    /// Failed attempts, with the token of the last one.
    Failures(FencingToken),
    /// A period without attempts, with the record's counter.
    Period(FencingToken),
    /// Only the chance that a lost run still succeeds. Its attempt has been reset.
    LostRun,
}

impl Erasable {
    /// Returns the token that an operator can name.
    pub fn token(self) -> Option<FencingToken> {
        match self {
            Self::Run(it) | Self::Success(it) | Self::Failures(it) | Self::Period(it) => Some(it),
            Self::LostRun => None,
        }
    }
}

/// An operator's request.
#[derive(Clone, Debug)]
pub enum Order {
    /// Allows another attempt. A lost run may still record its success (hazard H55).
    Plain {
        /// The token that must be found, if any.
        expected: Option<FencingToken>,
    },
    /// Has the work redone. A lost run may record its success only if it has a fingerprint (hazard
    /// H88).
    Repair {
        /// What the plan found.
        seen: Option<Erasable>,
        /// The [next](cursor::next) cursor that the plan found.
        seen_cursor: Option<String>,
        /// The cursor to set in the same write.
        change: Option<CursorChange>,
    },
}

impl Order {
    /// Returns how the order changes the cursor, if it does.
    pub fn cursor_change(&self) -> Option<&CursorChange> {
        match self {
            Self::Plain { .. } => None,
            Self::Repair { change, .. } => change.as_ref(),
        }
    }
}

/// Why [`forget`] changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The record belongs to another primitive.
    NotAKey,
    /// The record has a run.
    Running,
    /// There is nothing to forget.
    Nothing,
    /// The record doesn't have what the order expects.
    Changed,
}

/// Returns what `forget` would erase from `record`.
pub fn erasable(record: &Record) -> Option<Erasable> {
    if let Some(run) = record.run() {
        Some(Erasable::Run(run.token))
    } else if let Some(done) = &record.done {
        Some(Erasable::Success(done.token))
    } else if record.attempts > 0 {
        Some(Erasable::Failures(record.last_failure().map_or(record.token, |hold| hold.token)))
    } else if record.period.is_some() {
        Some(Erasable::Period(record.token))
    } else {
        may_succeed_late(record, false).then_some(Erasable::LostRun)
    }
}

/// Whether a run with a fingerprint is in progress, or is among the failed attempts. It may be a
/// payment, and may have paid even if it failed or crashed (hazard H89).
///
/// An older client clears `attempts` without clearing the mark, so the mark alone proves nothing.
pub fn has_fingerprinted_attempt(record: &Record) -> bool {
    record.is_fingerprinted && (record.run().is_some() || record.attempts > 0)
}

/// Lets the work run again by erasing its result, its failed attempts and its period. Keeps the
/// cursor that the period's runs received, unless the order changes it.
///
/// `request` gives the author and the reason. Its id must be new, because a retry after a timeout
/// looks for that id in the history to see whether the first attempt was applied.
///
/// # Errors
/// Returns why the record must stay as it is.
pub fn forget(
    current: &Record,
    order: &Order,
    request: PendingBreak,
    now: WallTime,
) -> Result<Record, Refusal> {
    check(current, order)?;

    let id = request.id;
    let change = order.cursor_change();
    let mut record = current.clone();
    cursor::carry(&mut record);
    record.period = None;
    record.clear_attempts();

    if current.done.is_some() {
        record.erase_result(request, now);
    } else if change.is_some() {
        // Older clients ignore `redo`, so after a `Reset` they would let a late success replace the
        // cursor (hazard H87).
        record.add_operation(EndReason::Forgotten, request, now);
    } else {
        record.add_operation(EndReason::Reset, request, now);
        if matches!(order, Order::Repair { .. }) {
            record.amend_history_entry(id, |hold| hold.is_redo = true);
            // A late payment can be recorded only in its period (hazard H55). But callers refuse a
            // period in the future, and only `forget` can erase that (hazard H75).
            if may_succeed_late(current, true) {
                record.period = current.period.clone().filter(|period| period.start <= now);
            }
        }
    }

    if let Some(change) = change {
        record.kind = Kind::Once;
        record.cursor = change.text().map(Box::from);
        // No cursor is blank, so empty text can stand for a cleared one.
        let shown = cursor::for_history(Some(change.text().unwrap_or_default()));
        record.amend_history_entry(id, |hold| hold.cursor = shown);
    }
    Ok(record)
}

/// Checks that `current` has what `order` expects.
fn check(current: &Record, order: &Order) -> Result<(), Refusal> {
    // A job that is paused before its first run has a plain lock's record.
    let sets_cursor = order.cursor_change().is_some();
    let is_key = current.kind == Kind::Once || (sets_cursor && current.kind.accepts(Kind::Once));
    if !is_key {
        return Err(Refusal::NotAKey);
    }
    if current.run().is_some() {
        return Err(Refusal::Running);
    }

    let found = erasable(current);
    match order {
        Order::Plain { expected } => match found.and_then(Erasable::token) {
            None => Err(Refusal::Nothing),
            Some(token) if expected.is_some_and(|it| it != token) => Err(Refusal::Changed),
            Some(_) => Ok(()),
        },
        Order::Repair { seen, seen_cursor, .. } => {
            // The repair has broken the run that it saw, which made that run a failure.
            let expected = match *seen {
                Some(Erasable::Run(token)) => Some(Erasable::Failures(token)),
                other => other,
            };
            if found != expected || cursor::next(current) != seen_cursor.as_deref() {
                Err(Refusal::Changed)
            } else if found.is_none() && !sets_cursor {
                Err(Refusal::Nothing)
            } else {
                Ok(())
            }
        }
    }
}

/// Whether the history has a lost run whose success would still be recorded.
fn may_succeed_late(record: &Record, has_fingerprint: bool) -> bool {
    record.history.iter().any(|hold| {
        hold.is_run
            && matches!(hold.ended, EndReason::Expired | EndReason::Broken)
            && !is_superseded(record, hold.token, has_fingerprint)
    })
}

#[cfg(test)]
mod tests;

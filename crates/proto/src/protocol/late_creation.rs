//! Keeps fencing tokens increasing when a record's creation is applied late (hazard H65).
//!
//! An update specifies the version that it replaces, so it fails once the record has changed. A
//! creation only requires that no record exists, which becomes true again after a deletion. That
//! allows this sequence:
//!
//! 1. A contender finds no record, chooses its first token, and freezes.
//! 2. Other processes create the record and use the lock.
//! 3. The record is deleted.
//! 4. The contender's creation is finally applied. The counter is now below tokens that fenced
//!    storage has already seen, and would stay there.
//!
//! A new record's counter starts from the store's time in microseconds, so the record itself shows
//! how late its creation was. Two rules rely on this:
//!
//! 1. **Lift.** Any process that reads a creation applied at least [`MAX_DELAY`] late raises the
//!    counter to the time at which it was applied ([`raised_counter`]). Every write based on that
//!    read includes the new counter.
//! 2. **Abandon.** An entry whose token predates such a lift never gets a guard ([`is_outdated`]).
//!    Its acquisition starts over, regardless of which process wrote the entry.
//!
//! The response to a write doesn't say when it was applied. If the creator's own clocks can't rule
//! out such a delay ([`may_be_late`]), it therefore reads the record back before relying on it.
//!
//! Shorter delays go undetected. That is safe as long as the deleted record had issued no token for
//! longer than the delay, which is why only old records are pruned.

use std::time::Duration;

use crate::record::{HolderEntry, Record};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// A creation counts as late if it's applied at least this long after the time that its counter
/// started from.
///
/// This must be well below one hour, the minimum age for pruning a record. It must also be far
/// above the usual request latency and the error in the store's timestamps.
pub const MAX_DELAY: Duration = Duration::from_mins(10);

/// The start of the year 2000, in microseconds. A smaller counter, such as a ticket's, didn't start
/// from the store's time, so it can't reveal a delay.
const EARLIEST_TIME: u64 = 946_684_800_000_000;

/// If `record` is a late creation, returns the value that its counter must be raised to.
/// `last_modified` is the store's timestamp for this version.
///
/// A later version can be mistaken for the first, for example after a waiter has set
/// `wanted_since`. That is harmless: it's always safe to raise a counter to the store's time, and
/// existing holders keep their guards.
pub fn raised_counter(record: &Record, last_modified: WallTime) -> Option<FencingToken> {
    if !may_be_first_version(record) {
        return None;
    }

    // An entry may have saved an earlier version's timestamp, which is closer to the creation time.
    let times = record.holders.iter().map(|entry| entry.written_by_store(last_modified));
    let created = times.min().unwrap_or(last_modified);
    let counter = FencingToken::new(u64::try_from(created.micros()).ok()?)?;

    // Don't lift the counter to the end of its range, where it couldn't issue any more tokens.
    if is_far_behind(record.token, counter) && counter < FencingToken::LAST {
        Some(counter)
    } else {
        None
    }
}

/// Returns whether `record`'s counter has been lifted since `entry` got its token. If so, earlier
/// holders may have had larger tokens than `entry`.
///
/// Nothing else can open such a large gap before an acquisition has seen its entry, because a lock
/// issues fewer than a million tokens per second.
pub fn is_outdated(record: &Record, entry: &HolderEntry) -> bool {
    is_far_behind(entry.token, record.token)
}

/// Returns whether the acknowledged creation of `record` may have been applied late.
///
/// `elapsed` is the time since we sent the read that found no record, and `initial_token` is the
/// store's time after that read.
///
/// The counter usually starts from `initial_token`. A quorum vote, however, uses a token that was
/// proposed earlier, possibly while this store still had its old record.
pub fn may_be_late(record: &Record, initial_token: FencingToken, elapsed: Duration) -> bool {
    let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    is_far_behind(record.token, initial_token.plus(elapsed))
}

/// Returns whether `record` could be the result of a single write: no hold has ended or been
/// renewed, and all entries were added at the same time.
fn may_be_first_version(record: &Record) -> bool {
    let first_acquired = record.holders.first().map(|entry| entry.acquired_at);
    let is_original =
        |entry: &HolderEntry| entry.renewals == 0 && Some(entry.acquired_at) == first_acquired;
    record.history.is_empty() && record.holders.iter().all(is_original)
}

/// Returns whether `token` is at least [`MAX_DELAY`] before `later`, reading both as timestamps.
fn is_far_behind(token: FencingToken, later: FencingToken) -> bool {
    let gap = Duration::from_micros(later.get().saturating_sub(token.get()));
    token.get() >= EARLIEST_TIME && gap >= MAX_DELAY
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::{admitted, reader, token, without_first_holder};
    use crate::record::Kind;

    const START: u64 = 1_795_000_000_000_000;
    const MINUTE: Duration = Duration::from_secs(60);

    fn time_after(delay: Duration) -> WallTime {
        WallTime::from_micros(START as i64).plus(delay)
    }

    /// A new record with two readers.
    fn creation() -> Record {
        admitted(&Record::free(Kind::RwLock, 1, token(START)), &[reader(1), reader(2)])
    }

    #[test]
    fn late_creation_is_lifted_to_its_time_and_leaves_all_its_entries_behind() {
        let mut record = creation();
        assert_eq!(raised_counter(&record, time_after(9 * MINUTE)), None);
        assert!(!is_outdated(&record, &record.holders[0]));

        record.token = raised_counter(&record, time_after(11 * MINUTE)).unwrap();

        assert_eq!(record.token, token(START + 660_000_000));
        assert!(record.holders.iter().all(|entry| is_outdated(&record, entry)));
        // Entries can still be recognised as outdated once the record no longer looks like a first
        // version.
        let later = admitted(&without_first_holder(&record), &[reader(3)]);
        assert!(is_outdated(&later, &later.holders[0]));
        assert!(!is_outdated(&later, &later.holders[1]));
    }

    #[test]
    fn record_that_has_been_used_is_not_lifted() {
        let late = time_after(60 * MINUTE);
        let mut renewed = creation();
        renewed.holders[1].renewals = 1;
        let mut joined = creation();
        joined.holders[1].acquired_at = late;
        // Another process read the first version before it counted as late, and then rewrote it.
        let mut marked = creation();
        marked.holders[0].ticket = None;
        marked.save_last_modified(time_after(MINUTE));

        for record in [renewed, joined, marked, without_first_holder(&creation())] {
            assert_eq!(raised_counter(&record, late), None, "{record:?}");
        }
    }

    #[test]
    fn counter_is_lifted_only_from_and_to_a_plausible_time() {
        let ticket = Record::free(Kind::Ticket, 1, token(1));
        assert_eq!(raised_counter(&ticket, time_after(MINUTE)), None);
        let end_of_tokens = WallTime::from_micros(FencingToken::LAST.get() as i64);
        assert_eq!(raised_counter(&creation(), end_of_tokens), None);
    }

    #[test]
    fn creator_adds_its_own_delay_to_the_age_of_its_token() {
        let six_minutes_on = token(START + 360_000_000);
        assert!(!may_be_late(&creation(), token(START), 6 * MINUTE));
        assert!(!may_be_late(&creation(), six_minutes_on, Duration::ZERO));
        assert!(may_be_late(&creation(), six_minutes_on, 6 * MINUTE));
    }
}

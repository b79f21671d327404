//! Work that runs once in each period: when its record moves on to a new period.
//!
//! The record is that of [`once`](super::once), with a field that names its current period. The
//! functions here keep two invariants:
//!
//! - The period only moves forward, and the write that moves it erases the result. Nothing else
//!   does so but an operator, so a period has at most one success (hazard H73).
//! - The period never changes while the record has a run. A run therefore belongs to the period
//!   that the record has beside its entry, and runs of two periods cannot overlap (hazard H72). A
//!   plain holder belongs to no period, so the periods of a paused job pass and count as missed.

use std::ops::Range;

use crate::record::{
    Kind, MAX_TEXT, OnceResult, PastSuccess, PeriodEntry, Record, StoredResult, cut_to_fit,
};
use crate::types::time::WallTime;

/// Where a record stands, as the caller for one period sees it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Position<'a> {
    /// It has an earlier period, or none yet.
    Behind,
    /// It has the caller's period.
    Current(&'a PeriodEntry),
    /// It has a later period, so no run of the caller's can begin any more.
    Ahead(&'a PeriodEntry),
    /// It has the result of work without a schedule.
    Unscheduled,
}

/// Compares the period of `record` with the caller's `period`.
///
/// The two may come from different schedules. A period that contains the recorded start counts as
/// the recorded one, so that a change from hourly to daily does not repeat work that is done.
pub fn position<'a>(record: &'a Record, period: &Range<WallTime>) -> Position<'a> {
    match record.period.as_deref() {
        None if record.done.is_some() => Position::Unscheduled,
        None => Position::Behind,
        Some(recorded) if recorded.start < period.start => Position::Behind,
        Some(recorded) if recorded.start < period.end => Position::Current(recorded),
        Some(recorded) => Position::Ahead(recorded),
    }
}

/// The success of `period`, if `record` shows one.
pub fn success_in<'a>(record: &'a Record, period: &Range<WallTime>) -> Option<&'a OnceResult> {
    match position(record, period) {
        Position::Current(_) => record.done.as_deref(),
        Position::Ahead(recorded) => {
            let last = recorded.last_success.as_ref()?;
            period.contains(&last.start).then_some(&last.done)
        }
        Position::Behind | Position::Unscheduled => None,
    }
}

/// Moves the record on to `period` of `schedule`. Returns `None` unless it is behind that and has
/// no run.
///
/// `count_since` tells how many periods start at or after a time, and before this one.
pub fn advance(
    current: &Record,
    period: &Range<WallTime>,
    schedule: String,
    count_since: impl FnOnce(WallTime) -> u32,
) -> Option<Record> {
    if position(current, period) != Position::Behind || current.run().is_some() {
        return None;
    }

    let mut record = current.clone();
    let mut next = PeriodEntry {
        start: period.start,
        end: period.end,
        schedule: cut_to_fit(schedule),
        missed: 0,
        last_success: None,
        unknown: Default::default(),
    };
    if let Some(previous) = record.period.take() {
        let never_begun = count_since(previous.end);
        if let Some(done) = record.done.take() {
            next.missed = never_begun;
            next.last_success = Some(past_success(previous.start, *done));
        } else {
            next.missed = previous.missed.saturating_add(1).saturating_add(never_begun);
            next.last_success = previous.last_success;
        }
    }
    record.kind = Kind::Once;
    record.period = Some(Box::new(next));
    record.attempts = 0;
    Some(record)
}

fn past_success(start: WallTime, mut done: OnceResult) -> PastSuccess {
    // The record has room for only one large result, which the new period may need.
    if done.result.value().is_some_and(|value| value.to_json().len() > MAX_TEXT) {
        let why = format!("its period is over, and only results of {MAX_TEXT} bytes outlast that");
        done.result = StoredResult::Missing(why);
    }
    PastSuccess { start, done, unknown: Default::default() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::lock::acquire;
    use crate::protocol::once::{Completion, finish, finish_in_period};
    use crate::protocol::testing::{acquired, decide_after, id, intent, token, wall};
    use crate::record::Payload;

    /// The period with this number, of a schedule that fires at every hundredth tick.
    fn nth(number: u32) -> Range<WallTime> {
        let start = WallTime::from_micros(i64::from(number) * 100);
        start..start.plus(Duration::from_micros(100))
    }

    fn advanced(record: &Record, number: u32) -> Option<Record> {
        let count_since = |time: WallTime| number - (time.micros() / 100) as u32;
        advance(record, &nth(number), "text".to_owned(), count_since)
    }

    fn in_period(number: u32) -> Record {
        advanced(&Record::free(Kind::Once, 1, token(1)), number).unwrap()
    }

    fn running(record: &Record) -> Record {
        acquired(decide_after(Some(record), Duration::ZERO, |current, evidence| {
            acquire(current, evidence, &intent(Kind::Once, 1, 100))
        }))
    }

    fn completion(json: &str) -> Completion {
        let result = StoredResult::Value(Payload::from_json_str(json).unwrap());
        Completion { result, fingerprint: None, schedule: None, retention: None }
    }

    fn done(record: &Record, json: &str) -> Record {
        finish(&running(record), id(1), &completion(json), wall(1)).unwrap()
    }

    #[test]
    fn period_moves_only_forward_and_only_without_a_run() {
        let record = in_period(5);

        assert_eq!(advanced(&record, 4), None);
        assert_eq!(advanced(&record, 5), None);
        assert_eq!(advanced(&running(&record), 6), None);
        assert!(advanced(&record, 6).is_some());
    }

    #[test]
    fn new_period_has_no_result_but_remembers_the_last_one() {
        let record = advanced(&done(&in_period(5), "7"), 6).unwrap();
        let record = advanced(&record, 7).unwrap();

        assert_eq!(record.done, None);
        let succeeded = [4, 5, 6, 7, 8].map(|number| success_in(&record, &nth(number)).is_some());
        assert_eq!(succeeded, [false, true, false, false, false]);
        assert_eq!(Record::decode_of(Kind::Once, &record.encode().unwrap()).unwrap(), record);
    }

    #[test]
    fn large_result_does_not_outlast_its_period() {
        let large = format!("\"{}\"", "x".repeat(MAX_TEXT));

        let record = advanced(&done(&in_period(5), &large), 6).unwrap();

        assert_eq!(success_in(&record, &nth(5)).unwrap().result.value(), None);
    }

    #[test]
    fn periods_that_failed_or_never_began_add_up_until_a_success() {
        let missed = |record: &Record| record.period.as_ref().unwrap().missed;
        let record = advanced(&done(&in_period(1), "7"), 4).unwrap();
        assert_eq!(missed(&record), 2);

        let record = advanced(&record, 6).unwrap();
        assert_eq!(missed(&record), 4);

        assert_eq!(missed(&advanced(&done(&record, "7"), 7).unwrap()), 0);
    }

    #[test]
    fn result_without_a_period_is_never_erased() {
        let record = done(&Record::free(Kind::Once, 1, token(1)), "7");

        assert_eq!(position(&record, &nth(5)), Position::Unscheduled);
        assert_eq!(advanced(&record, 5), None);
    }

    #[test]
    fn success_is_not_recorded_for_another_period() {
        let next = running(&in_period(6));

        let record = |period| finish_in_period(&next, id(1), period, &completion("7"), wall(1));

        assert_eq!(record(Some(nth(5).start)), None);
        assert_eq!(record(None), None);
        assert!(record(Some(nth(6).start)).is_some());
    }
}

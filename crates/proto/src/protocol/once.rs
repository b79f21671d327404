//! Work that runs once: when a run may record its result, and how a result is erased.
//!
//! A *run* holds the work's record like a lock, so [`lock`](super::lock) decides how it is
//! acquired, renewed and released. What is new is the successful end: one write replaces the run's
//! entry by its result. The record therefore never has both, and there is no moment in which
//! finished work looks free. The next run can start only after the result has expired or an
//! operator has erased it. A break never touches a result.
//!
//! The record can also be held as a plain lock, before, between and after its runs. Such a holder
//! excludes runs, and is otherwise ignored here: it leaves the result and the attempts as they are
//! (hazard H77).
//!
//! As everywhere in `protocol`, the returned record must be written with a compare-and-swap on the
//! version of `current`.

use std::time::Duration;

use crate::record::{EndReason, OnceResult, PendingBreak, Record, StoredResult};
use crate::types::holder::HolderId;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// What a successful run wants to record.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion {
    /// What the work returned.
    pub result: StoredResult,
    /// The digest of the request for which the work ran.
    pub fingerprint: Option<String>,
    /// The runner's schedule, if it has one.
    pub schedule: Option<String>,
    /// How long the result is valid. `None` means forever.
    pub retention: Option<Duration>,
}

/// What a record says about a run whose entry it no longer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The entry was replaced by the run's result.
    Recorded,
    /// The entry was removed without a result, so no write of that run can be applied any more.
    Removed,
    /// The history has forgotten the run, or the record was deleted.
    Unknown,
}

/// Replaces the entry `id` by its run's result.
///
/// Neither the end of the lease nor a pending break prevents that. While the entry is there, no
/// other run has begun, and refusing the result would only make the next caller do the work again
/// (hazard H55).
///
/// Returns `None` if the entry has gone. Another run may be working or may have finished, and
/// callers would get two different results if this one were recorded too.
pub fn finish(
    current: &Record,
    id: HolderId,
    completion: &Completion,
    now: WallTime,
) -> Option<Record> {
    let runner = current.entry(id)?;
    debug_assert!(runner.is_run, "a plain hold is no success");

    let Completion { result, fingerprint, schedule, retention } = completion.clone();
    let mut record = current.clone();
    record.done =
        Some(Box::new(OnceResult::new(runner, result, fingerprint, schedule, retention, now)));
    // This kind of record has at most one holder, which is the runner.
    record.move_holders_to_history(|_| Some(EndReason::Finished), now);
    Some(record)
}

/// As [`finish`], but only if the record's period starts at `period`, or both have none.
///
/// A run that has lost its entry acquires the key again for its result. The record may have moved on
/// by then, and the result would make the next period's callers skip their work (hazard H74).
pub fn finish_in_period(
    current: &Record,
    id: HolderId,
    period: Option<WallTime>,
    completion: &Completion,
    now: WallTime,
) -> Option<Record> {
    if current.period_start() != period {
        return None;
    }
    finish(current, id, completion, now)
}

/// Finds out what has become of the entry `id`, for which [`finish`] has returned `None`.
pub fn standing(current: Option<&Record>, id: HolderId) -> Standing {
    match current.and_then(|current| current.history_entry(id)) {
        Some(hold) if hold.ended == EndReason::Finished => Standing::Recorded,
        Some(_) => Standing::Removed,
        None => Standing::Unknown,
    }
}

/// Whether the run with `token`, or a later one, has had a result in the record.
///
/// If the key is free all the same, that result has expired or was erased, so somebody wants the
/// work to run again. Recording the old success now would skip that run.
pub fn is_superseded(current: &Record, token: FencingToken) -> bool {
    let had_result =
        |ended: &EndReason| matches!(ended, EndReason::Finished | EndReason::Forgotten);
    current.history.iter().any(|hold| hold.token >= token && had_result(&hold.ended))
}

/// Erases the result, or else resets the failed attempts, so that the work can run again.
///
/// `request` says who asks for that and why. Its id must be new: it goes into the history, where a
/// retry after a timeout can see that the first attempt was applied.
pub fn forget(current: &Record, request: PendingBreak, now: WallTime) -> Record {
    let mut record = current.clone();
    if record.done.is_some() {
        record.erase_result(request, now);
    } else {
        record.reset_attempts(request, now);
    }
    // This is the only way back for a period that a wrong clock has put into the future (hazard H75).
    record.period = None;
    record
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::{Evidence, StoreTime, takeover_delay};
    use crate::protocol::lock::{AcquireDecision, acquire, release};
    use crate::protocol::testing::{NOW, TTL, acquired, decide_after, id, intent, own, wall};
    use crate::record::{Kind, Payload};

    const HOUR: Duration = Duration::from_secs(3600);
    const MARGIN: Duration = Duration::from_secs(3);

    fn completion(retention: Option<Duration>) -> Completion {
        let result = StoredResult::Value(Payload::from_json_str("[42]").unwrap());
        Completion { result, fingerprint: None, schedule: None, retention }
    }

    /// Decides `watched` after the read, with the store's clock if it is known.
    fn decide(
        current: Option<&Record>,
        number: u128,
        watched: Duration,
        store: Option<StoreTime>,
    ) -> AcquireDecision {
        decide_after(current, watched, |current, evidence| {
            let evidence = Evidence { store, ..evidence.clone() };
            acquire(current, &evidence, &intent(Kind::Once, number, 100))
        })
    }

    fn run_by(current: Option<&Record>, number: u128) -> Record {
        acquired(decide(current, number, Duration::ZERO, None))
    }

    fn done_by(number: u128, retention: Option<Duration>) -> Record {
        let running = run_by(None, number);
        finish(&running, id(number), &completion(retention), wall(7)).unwrap()
    }

    /// The store's clock `age` after the record was written.
    fn aged(age: Duration) -> Option<StoreTime> {
        let (last_modified, at_least) = (wall(1000), wall(1000).plus(age));
        Some(StoreTime {
            at_least,
            at: NOW.boot,
            wall: at_least.plus(HOUR),
            last_modified,
            margin: MARGIN,
        })
    }

    #[test]
    fn one_write_replaces_the_holder_by_the_result() {
        let running = run_by(None, 1);
        assert_eq!((running.kind, running.done.clone()), (Kind::Once, None));
        let record = done_by(1, Some(HOUR));
        assert!(record.holders.is_empty());
        assert_eq!(record.token, running.token);
        assert_eq!(record.history_entry(id(1)).unwrap().ended, EndReason::Finished);
        let done = record.done.unwrap();
        assert_eq!((done.result.value().unwrap().to_json(), done.at), ("[42]".to_owned(), wall(7)));
        assert_eq!((done.token, done.retention), (running.token, Some(HOUR)));
        assert_eq!(done.owner.label, "1");
    }

    #[test]
    fn finished_work_does_not_run_again() {
        let record = done_by(1, None);
        assert_eq!(decide(Some(&record), 2, HOUR, None), AcquireDecision::Done);
        assert_eq!(decide(Some(&record), 2, HOUR, aged(HOUR * 1_000_000)), AcquireDecision::Done);
    }

    #[test]
    fn only_the_current_holder_records_a_result() {
        let running = run_by(None, 1);
        let taken = acquired(decide(Some(&running), 2, takeover_delay(TTL), None));
        let by = |record: &Record, number| finish(record, id(number), &completion(None), wall(9));
        assert_eq!(by(&taken, 1), None);
        assert_eq!(standing(Some(&taken), id(1)), Standing::Removed);
        assert!(by(&taken, 2).unwrap().done.is_some());
        let failed = release(&running, own(1), None, wall(9)).unwrap();
        assert_eq!(by(&failed, 1), None);
    }

    #[test]
    fn own_result_is_recognised_after_it_has_expired() {
        let record = done_by(1, Some(HOUR));
        assert_eq!(standing(Some(&record), id(1)), Standing::Recorded);
        let again = acquired(decide(Some(&record), 2, Duration::ZERO, aged(HOUR + MARGIN)));
        assert_eq!(standing(Some(&again), id(1)), Standing::Recorded);
    }

    #[test]
    fn run_without_a_trace_may_have_been_recorded() {
        assert_eq!(standing(None, id(1)), Standing::Unknown);
        assert_eq!(standing(Some(&done_by(2, None)), id(1)), Standing::Unknown);
    }

    #[test]
    fn only_its_own_or_a_later_result_supersedes_a_success() {
        let record = done_by(1, Some(HOUR));
        let again = acquired(decide(Some(&record), 2, Duration::ZERO, aged(HOUR + MARGIN)));

        assert!(is_superseded(&again, record.token));
        assert!(!is_superseded(&again, again.token));
    }

    #[test]
    fn result_expires_exactly_after_its_retention_and_the_margin() {
        let record = done_by(1, Some(HOUR));
        let step = Duration::from_micros(1);
        let early = decide(Some(&record), 2, HOUR * 9, aged(HOUR + MARGIN - step));
        assert_eq!(early, AcquireDecision::Done);
        let AcquireDecision::Write { record: again, takeover } =
            decide(Some(&record), 2, Duration::ZERO, aged(HOUR + MARGIN))
        else {
            panic!("the result has expired")
        };
        assert_eq!((again.done.clone(), takeover), (None, None));
        assert!(again.token > record.token);
        assert_eq!(again.holders[0].id, id(2));
    }

    #[test]
    fn result_does_not_expire_without_a_valid_store_time() {
        let record = done_by(1, Some(HOUR));
        assert_eq!(decide(Some(&record), 2, HOUR * 9, None), AcquireDecision::Done);
        let future = StoreTime { last_modified: wall(1_000_000), ..aged(HOUR).unwrap() };
        assert_eq!(decide(Some(&record), 2, HOUR * 9, Some(future)), AcquireDecision::Done);
    }

    #[test]
    fn broken_run_still_records_its_result() {
        let mut running = run_by(None, 1);
        running.add_break(&PendingBreak { id: id(1), by: None, reason: None });

        let record = finish(&running, id(1), &completion(None), wall(9)).unwrap();

        assert!(record.done.is_some());
        assert_eq!(record.history_entry(id(1)).unwrap().ended, EndReason::Finished);
    }

    #[test]
    fn forgotten_result_keeps_the_counter() {
        let record = done_by(1, None);

        let forgotten =
            forget(&record, PendingBreak { id: id(9), by: None, reason: None }, wall(9));

        assert_eq!((&forgotten.done, forgotten.token), (&None, record.token));
        assert_eq!(forgotten.history_entry(id(9)).unwrap().ended, EndReason::Forgotten);
        assert!(run_by(Some(&forgotten), 2).token > record.token);
    }

    #[test]
    fn failed_work_can_run_again_at_once() {
        let running = run_by(None, 1);
        let failed = release(&running, own(1), None, wall(9)).unwrap();
        assert!(run_by(Some(&failed), 2).token > running.token);
    }
}

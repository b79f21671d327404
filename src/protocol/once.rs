//! Decisions about work that runs once: when to record a result, and how to erase one.
//!
//! A run acquires a record of its own kind. [`acquire`](crate::protocol::lock::acquire), renewal, release and
//! expiry are those of a lock.
//!
//! **Invariants.** Only the holder on record writes a result, over a version on which it still is the holder.
//! A record with a result has no holder. The next run starts only after the result has certainly expired,
//! or an operator has asked to forget it. A break never touches a result.

use std::time::Duration;

use crate::protocol::lock::{EntryLost, OwnEntry, confirm};
use crate::record::{EndReason, OnceResult, PendingBreak, Record, StoredResult};
use crate::types::time::WallTime;

/// The result of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion {
    /// The result itself.
    pub result: StoredResult,
    /// The digest of the request for which the work ran.
    pub fingerprint: Option<String>,
    /// How long the result is valid. `None` means forever.
    pub retention: Option<Duration>,
}

/// Decides whether a holder can record the result of its run. One write replaces the holder by the result.
///
/// A run that an operator has told to stop may still record, as long as its entry is there. Its work has returned
/// and no other run has begun, so refusing the result would only make the next caller do the work again (hazard H55).
pub fn finish(
    found: &Record,
    own: OwnEntry,
    finish: &Completion,
    now: WallTime,
) -> Result<Record, EntryLost> {
    let is_told_to_stop = found.break_of(own.id).is_some();
    let lease = match found.entry(own.id) {
        Some(lease) if is_told_to_stop && lease.released_at.is_none() => lease,
        _ => &found.holders[confirm(found, own)?],
    };

    let Completion { result, fingerprint, retention } = finish.clone();
    let mut record = found.clone();
    record.done = Some(OnceResult::new(lease, result, fingerprint, retention, now));
    record.push_history(|_| Some(EndReason::Finished), now);
    Ok(record)
}

/// The record without its result. `order` has a new id, by which a retry recognises its own line in the history.
pub fn forget(found: &Record, order: PendingBreak, now: WallTime) -> Record {
    let mut record = found.clone();
    record.erase_result(order, now);
    record
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::{Evidence, StoreTime, takeover_delay};
    use crate::protocol::lock::{AcquireDecision, Renewal, acquire, release, renew};
    use crate::protocol::testing::{NOW, TTL, acquired, decide_after, id, intent, own, wall};
    use crate::record::{Kind, Payload};

    const HOUR: Duration = Duration::from_secs(3600);
    const MARGIN: Duration = Duration::from_secs(3);

    fn left(retention: Option<Duration>) -> Completion {
        let result = StoredResult::Value(Payload::from_json_str("[42]").unwrap());
        Completion { result, fingerprint: None, retention }
    }

    /// Decides `watched` after the read, with the store's clock if it is known.
    fn decide(
        found: Option<&Record>,
        number: u128,
        watched: Duration,
        store: Option<StoreTime>,
    ) -> AcquireDecision {
        decide_after(found, watched, |found, evidence| {
            let evidence = Evidence { store, ..evidence.clone() };
            acquire(found, &evidence, &intent(Kind::Once, number, 100))
        })
    }

    fn run_by(found: Option<&Record>, number: u128) -> Record {
        acquired(decide(found, number, Duration::ZERO, None))
    }

    fn done_by(number: u128, retention: Option<Duration>) -> Record {
        let running = run_by(None, number);
        finish(&running, own(number), &left(retention), wall(7)).unwrap()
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
    fn only_the_holder_on_record_records_a_result() {
        let running = run_by(None, 1);
        let taken = acquired(decide(Some(&running), 2, takeover_delay(TTL), None));
        let by = |record: &Record, number| finish(record, own(number), &left(None), wall(9));
        let taken_over = EntryLost::TakenOver(Some(taken.token));
        assert_eq!(by(&taken, 1), Err(taken_over));
        assert!(by(&taken, 2).unwrap().done.is_some());
        let failed = release(&running, own(1), None, wall(9)).unwrap();
        assert_eq!(by(&failed, 1), Err(EntryLost::Released));
        let cloned = renew(&running, own(1), Renewal::default(), wall(9)).unwrap();
        assert_eq!(by(&cloned, 1), Err(EntryLost::Cloned));
    }

    #[test]
    fn own_result_is_recognised_after_it_has_expired() {
        let record = done_by(1, Some(HOUR));
        let finished = Err(EntryLost::Finished);
        assert_eq!(finish(&record, own(1), &left(None), wall(9)), finished);
        let again = acquired(decide(Some(&record), 2, Duration::ZERO, aged(HOUR + MARGIN)));
        assert_eq!(finish(&again, own(1), &left(None), wall(9)), finished);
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
            panic!("past")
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
}

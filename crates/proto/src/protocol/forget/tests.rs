use std::time::Duration;

use super::*;
use crate::protocol::cursor::NewCursor;
use crate::protocol::lock::{AcquireParams, acquire};
use crate::protocol::once::{Completion, finish};
use crate::protocol::period::{OwnPeriod, advance};
use crate::protocol::testing::{acquired, decide_after, forgotten, id, intent, token, wall};
use crate::record::StoredResult;

/// The token of a record's first hold.
const FIRST: u64 = 101;

fn new_key() -> Record {
    Record::free(Kind::Once, 1, token(FIRST - 1))
}

/// Returns a job in a period that starts at the second `start`. The operator's clock shows 50.
fn new_job(start: i64) -> Record {
    let span = wall(start)..wall(start + 60);
    let period = OwnPeriod { span, start_offset: 0, end_offset: 0, schedule: "1m".to_owned() };
    advance(&new_key(), &period, |_| 0).unwrap()
}

fn held(record: &Record, params: &AcquireParams) -> Record {
    acquired(decide_after(Some(record), Duration::ZERO, |current, evidence| {
        acquire(current, evidence, params)
    }))
}

fn running(record: &Record) -> Record {
    held(record, &intent(Kind::Once, record.token.get().into(), 0))
}

fn paying(record: &Record) -> Record {
    held(record, &AcquireParams { has_fingerprint: true, ..intent(Kind::Once, 1, 0) })
}

fn ended(mut record: Record, reason: EndReason) -> Record {
    record.move_holders_to_history(|_| Some(reason.clone()), wall(1));
    record
}

fn failed(record: &Record) -> Record {
    ended(running(record), EndReason::Failed)
}

fn lost(record: &Record) -> Record {
    ended(running(record), EndReason::Expired)
}

fn finished(running: &Record, cursor: &str) -> Record {
    let completion = Completion {
        result: StoredResult::Missing("none".to_owned()),
        fingerprint: None,
        schedule: None,
        retention: None,
        cursor: NewCursor::new(cursor, running.token).unwrap(),
    };
    finish(running, running.holders[0].id, &completion, wall(1)).unwrap()
}

/// Returns the order of a repair whose plan has read `seen`.
fn repair(seen: &Record, change: Option<CursorChange>) -> Order {
    let seen_cursor = cursor::next(seen).map(str::to_owned);
    Order::Repair { seen: erasable(seen), seen_cursor, change }
}

fn rewind(seen: &Record, text: &str) -> Order {
    repair(seen, Some(CursorChange::set(text, None).unwrap()))
}

fn apply(record: &Record, order: &Order) -> Result<Record, Refusal> {
    let number = 1000 + u128::try_from(record.history.len()).unwrap();
    forget(record, order, PendingBreak { id: id(number), by: None, reason: None }, wall(50))
}

fn repaired(record: &Record) -> Record {
    apply(record, &repair(record, None)).unwrap()
}

/// The history entry that a `forget` adds.
#[derive(Debug, PartialEq)]
enum Entry {
    Forgotten,
    Reset,
    Redo,
}

/// The added entry, and what is left to forget.
type Effect = Result<(Entry, Option<Erasable>), Refusal>;

fn effect(record: &Record, order: &Order) -> Effect {
    let erased = apply(record, order)?;
    assert_eq!((erased.token, erased.attempts, &erased.done), (record.token, 0, &None));
    assert_eq!(erased.holders, record.holders);
    assert!(!erased.is_fingerprinted);

    let added = erased.history.last().unwrap();
    let entry = match (&added.ended, added.is_redo) {
        (EndReason::Forgotten, false) => Entry::Forgotten,
        (EndReason::Reset, false) => Entry::Reset,
        (EndReason::Reset, true) => Entry::Redo,
        other => panic!("{other:?}"),
    };
    Ok((entry, erasable(&erased)))
}

#[test]
fn every_state_against_both_kinds_of_forget() {
    use Entry::{Forgotten, Redo, Reset};
    use Erasable::{Failures, LostRun, Period, Run, Success};
    use Refusal::{NotAKey, Nothing, Running};

    let (key, job, early_job) = (new_key(), new_job(0), new_job(60));
    let (counter, first, second) = (token(FIRST - 1), token(FIRST), token(FIRST + 1));
    let lock = Record::free(Kind::Lock, 1, counter);
    let plain_hold = intent(Kind::Lock, 1, 0);
    let success = finished(&running(&key), "");
    let broken = ended(running(&key), EndReason::Broken);

    // The state, its record, what it has to forget, and the effects of a plain `forget` and a repair.
    #[rustfmt::skip]
    let table: Vec<(&str, Record, Option<Erasable>, Effect, Effect)> = vec![
        ("a lock", lock.clone(), None, Err(NotAKey), Err(NotAKey)),
        ("a crashed lock", ended(held(&lock, &plain_hold), EndReason::Expired), None, Err(NotAKey), Err(NotAKey)),
        ("a semaphore", Record::free(Kind::Semaphore, 2, counter), None, Err(NotAKey), Err(NotAKey)),
        ("never run", key.clone(), None, Err(Nothing), Err(Nothing)),
        ("only held", held(&key, &plain_hold), None, Err(Nothing), Err(Nothing)),
        ("abandoned", ended(running(&key), EndReason::Abandoned), None, Err(Nothing), Err(Nothing)),
        ("running", running(&key), Some(Run(first)), Err(Running), Err(Running)),
        ("running again", running(&failed(&key)), Some(Run(second)), Err(Running), Err(Running)),
        ("succeeded", success.clone(), Some(Success(first)), Ok((Forgotten, None)), Ok((Forgotten, None))),
        ("succeeded and held", held(&success, &plain_hold), Some(Success(first)), Ok((Forgotten, None)), Ok((Forgotten, None))),
        ("lost, then succeeded", finished(&running(&lost(&key)), ""), Some(Success(second)), Ok((Forgotten, None)), Ok((Forgotten, None))),
        ("forgotten", forgotten(&success), None, Err(Nothing), Err(Nothing)),
        ("failed", failed(&key), Some(Failures(first)), Ok((Reset, None)), Ok((Redo, None))),
        ("failed to pay", ended(paying(&key), EndReason::Failed), Some(Failures(first)), Ok((Reset, None)), Ok((Redo, None))),
        ("failed and reset", forgotten(&failed(&key)), None, Err(Nothing), Err(Nothing)),
        ("expired", lost(&key), Some(Failures(first)), Ok((Reset, Some(LostRun))), Ok((Redo, None))),
        ("broken", broken, Some(Failures(first)), Ok((Reset, Some(LostRun))), Ok((Redo, None))),
        ("lost, then failed", failed(&lost(&key)), Some(Failures(second)), Ok((Reset, Some(LostRun))), Ok((Redo, None))),
        ("lost and reset", forgotten(&lost(&key)), Some(LostRun), Err(Nothing), Ok((Redo, None))),
        ("lost and repaired", repaired(&lost(&key)), None, Err(Nothing), Err(Nothing)),
        ("a job without attempts", job.clone(), Some(Period(counter)), Ok((Reset, None)), Ok((Redo, None))),
        ("a running job", running(&job), Some(Run(first)), Err(Running), Err(Running)),
        ("a finished job", finished(&running(&job), "7"), Some(Success(first)), Ok((Forgotten, None)), Ok((Forgotten, None))),
        ("a failed job", failed(&job), Some(Failures(first)), Ok((Reset, None)), Ok((Redo, None))),
        ("a lost job", lost(&job), Some(Failures(first)), Ok((Reset, Some(LostRun))), Ok((Redo, Some(Period(first))))),
        ("a lost job, reset", forgotten(&lost(&job)), Some(LostRun), Err(Nothing), Ok((Redo, None))),
        ("a job lost in the future", lost(&early_job), Some(Failures(first)), Ok((Reset, Some(LostRun))), Ok((Redo, None))),
    ];

    for (state, record, found, plain, repaired) in table {
        assert_eq!(erasable(&record), found, "{state}");
        assert_eq!(effect(&record, &Order::Plain { expected: None }), plain, "{state}");
        assert_eq!(effect(&record, &repair(&record, None)), repaired, "{state}");

        let expected = found.and_then(Erasable::token);
        assert_eq!(effect(&record, &Order::Plain { expected }), plain, "{state}");
        let wrong = effect(&record, &Order::Plain { expected: Some(token(1)) });
        assert_eq!(wrong, plain.and(Err(Refusal::Changed)), "{state}");

        // A cursor can be set on anything that could be a job, and leaves nothing to forget.
        let rewound = match found {
            _ if record.kind == Kind::Semaphore => Err(NotAKey),
            Some(Run(_)) => Err(Running),
            _ => Ok((Forgotten, None)),
        };
        assert_eq!(effect(&record, &rewind(&record, "5")), rewound, "{state}");
    }
}

#[test]
fn repair_writes_only_what_its_plan_has_seen() {
    let run = running(&new_job(0));
    let success = finished(&run, "7");
    let rewound = apply(&success, &rewind(&success, "5")).unwrap();

    for (since, seen, current) in [
        ("the run has succeeded", &run, success.clone()),
        ("another run has failed", &run, failed(&ended(run.clone(), EndReason::Broken))),
        ("it was forgotten", &success, forgotten(&success)),
        ("it has run again", &success, finished(&running(&forgotten(&success)), "7")),
        ("the cursor was set", &rewound, apply(&rewound, &rewind(&rewound, "3")).unwrap()),
        ("a run has failed", &rewound, failed(&rewound)),
    ] {
        assert_eq!(apply(&current, &rewind(seen, "1")), Err(Refusal::Changed), "{since}");
    }
    assert!(apply(&ended(run.clone(), EndReason::Broken), &repair(&run, None)).is_ok());
}

#[test]
fn history_shows_a_cursor_that_was_set_or_cleared() {
    let job = new_job(0);
    let shown = |order| apply(&job, &order).unwrap().history.last().unwrap().cursor.clone();

    assert_eq!(shown(rewind(&job, "5\n")).as_deref(), Some("5\n"));
    assert_eq!(shown(rewind(&job, &"5".repeat(101))), None);
    assert_eq!(shown(repair(&job, Some(CursorChange::CLEAR))).as_deref(), Some(""));
    assert_eq!(shown(repair(&job, None)), None);
}

#[test]
fn fingerprint_is_remembered_for_as_long_as_its_attempt() {
    let payment = paying(&new_key());
    let crashed = ended(payment.clone(), EndReason::Expired);
    let mut reset_by_older_client = crashed.clone();
    reset_by_older_client.attempts = 0;

    for record in [&payment, &crashed, &running(&crashed), &failed(&crashed)] {
        assert!(has_fingerprinted_attempt(record), "{record:?}");
    }
    for record in [
        failed(&new_key()),
        ended(payment.clone(), EndReason::Abandoned),
        failed(&forgotten(&crashed)),
        failed(&forgotten(&finished(&payment, ""))),
        reset_by_older_client,
    ] {
        assert!(!has_fingerprinted_attempt(&record), "{record:?}");
    }
}

//! Tests the claim that goes out with a success: whatever happens next, it costs its item no attempt.

use std::assert_matches;

use leaselock::LockOptions;
use leaselock::each::Items;
use leaselock::each::{Batch, Claim};
use leaselock_test_support::bucket::Verb;

use super::*;

async fn claim(fleet: &Fleet, slot: &mut Batch) -> Claim {
    fleet.run(slot.next()).await.expect("the store works").expect("is free")
}

/// Returns a slot that has recorded the success of `f0000`, and has claimed `f0001` with it.
async fn slot_with_early_claim(fleet: &Fleet, each: &Each) -> Batch {
    let mut slot =
        each.start_many(&Items::new(files(3)).expect("are valid"), 1).expect("is valid").remove(0);
    let first = claim(fleet, &mut slot).await;
    fleet.run(first.run.finish(&())).await.expect("records");
    fleet.world.clock.pass(2 * ROUND_TRIP).await;
    assert_eq!(state_of(fleet, "f0001").await, (LockState::Held, 0));
    slot
}

/// Returns the state of the item's key, and its number of unsuccessful attempts.
async fn state_of(fleet: &Fleet, item: &str) -> (LockState, usize) {
    let key = fleet.process().await.store.once(format!("job/{item}"));
    let info = fleet.run(key.inspect()).await.expect("reads");
    (info.state, info.attempts as usize - info.holders.len().min(info.attempts as usize))
}

#[tokio::test(start_paused = true)]
async fn dropped_slot_releases_its_claim() {
    let fleet = Fleet::new();
    let each = fleet.process().await.store.each("job");
    drop(slot_with_early_claim(&fleet, &each).await);
    fleet.world.clock.pass(2 * ROUND_TRIP).await;
    assert_eq!(state_of(&fleet, "f0001").await, (LockState::Free, 0));
}

#[tokio::test(start_paused = true)]
async fn shutdown_releases_the_claim_of_a_live_slot() {
    let fleet = Fleet::new();
    let process = fleet.process().await;
    let mut slot = slot_with_early_claim(&fleet, &process.store.each("job")).await;

    let start = fleet.world.clock.now();
    fleet.run(process.store.shutdown()).await;
    process.connection.set_line(Line::Down);
    assert!(fleet.world.clock.now().since(start) <= 2 * ROUND_TRIP);
    assert_eq!(state_of(&fleet, "f0001").await, (LockState::Free, 0));
    let next = fleet.run(slot.next()).await;
    assert_eq!(next.expect_err("is shut down").kind(), ErrorKind::ShutDown);
}

#[tokio::test(start_paused = true)]
async fn slot_that_is_slow_to_ask_gets_its_item_by_a_new_claim() {
    let fleet = Fleet::new();
    let each = fleet.process().await.store.each("job");
    let mut slot = slot_with_early_claim(&fleet, &each).await;
    fleet.world.clock.pass(SECOND + 2 * ROUND_TRIP).await;
    assert_eq!(state_of(&fleet, "f0001").await, (LockState::Free, 0));

    let second = claim(&fleet, &mut slot).await;
    assert_eq!((second.item.as_str(), second.run.attempt()), ("f0001", 1));
}

#[tokio::test(start_paused = true)]
async fn slow_success_delays_the_next_work_and_uses_up_none_of_its_time() {
    // The success takes longer than the usual wait, and than a tenth of `max_hold`.
    for (max_hold, delay) in [(10 * SECOND, 2 * SECOND), (SECOND, SECOND / 2)] {
        let (fleet, items) = (Fleet::new(), files(2));
        let process = fleet.process().await;
        let writes = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&writes);
        process.connection.on_request(move |request| {
            let mut log = log.lock().expect("is not poisoned");
            if request.verb == Verb::Put && request.key.as_ref().starts_with("job/f") {
                log.push(request.key.to_string());
            }
            let is_success = request.key.as_ref() == "job/f0000.lock" && log.len() > 1;
            if is_success { RequestOutcome::Late(delay) } else { RequestOutcome::Plain }
        });

        let options = LockOptions::new().max_hold(max_hold);
        let each = process.store.each("job").options(options).max_attempts(1).max_failures(1);
        let work = async |item: &str, _: &_| {
            if item == "f0001" {
                assert_eq!(state_of(&fleet, "f0000").await.0, LockState::Done);
                fleet.world.clock.pass(max_hold * 8 / 10).await;
            }
            Ok::<_, String>(())
        };
        assert!(fleet.run(each.run(&items, work)).await.expect("succeeds").is_success());
        let writes = writes.lock().expect("is not poisoned");
        let count = writes.iter().filter(|key| *key == "job/f0001.lock").count();
        assert_eq!(count, 4, "a claim, its release, another claim and the success");
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_halts_has_released_its_claims_when_it_returns() {
    let fleet = Fleet::new();
    let process = fleet.process().await;
    let each = process.store.each("job").max_failures(1);
    // The first item fails while the second item's success and the third item's claim are in flight.
    let work = async |item: &str, _: &_| {
        assert!(item < "f0002", "{item} has begun after the failure");
        let delay = if item == "f0000" { NO_TIME } else { ROUND_TRIP / 2 };
        fleet.world.clock.pass(SECOND + delay).await;
        if item == "f0000" { Err("bad input") } else { Ok(()) }
    };
    let report = report_of(fleet.run(each.run_concurrently(files(4), 2, work)).await);
    process.connection.set_line(Line::Down);

    assert!(report.is_halted);
    assert_eq!((report.ran_here, failures(&report)), (1, vec![("f0000", 1)]));
    assert_eq!(state_of(&fleet, "f0002").await, (LockState::Free, 0));
}

#[tokio::test(start_paused = true)]
async fn call_that_is_dropped_at_any_moment_charges_only_an_item_that_has_begun() {
    let mut has_released_a_claim = false;
    for half_trips in 8..26 {
        let (fleet, items) = (Fleet::new(), files(4));
        let process = fleet.process().await;
        let begun = RefCell::new(BTreeSet::new());
        let work = async |item: &str, _: &_| {
            begun.borrow_mut().insert(item.to_owned());
            fleet.world.clock.pass(ROUND_TRIP).await;
            Ok::<_, String>(())
        };
        let each = process.store.each("job");
        let interrupted = async {
            tokio::select! {
                _ = each.run(&items, work) => {}
                () = fleet.world.clock.pass(ROUND_TRIP / 2 * half_trips) => {}
            }
            process.store.shutdown().await;
        };
        fleet.run(interrupted).await;
        process.connection.set_line(Line::Down);

        let begun = begun.take();
        for item in items.iter().filter(|item| !begun.contains(*item)) {
            let (state, attempts) = state_of(&fleet, item).await;
            assert_matches!(state, LockState::Absent | LockState::Free, "{half_trips}: {item}");
            assert_eq!(attempts, 0, "{half_trips}: {item}");
            has_released_a_claim |= state == LockState::Free && item != "f0000";
        }
    }
    assert!(has_released_a_claim);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_claimed_while_the_work_runs_or_with_a_failure() {
    let fleet = Fleet::new();
    let each = fleet.process().await.store.each("job");
    let mut slot =
        each.start_many(&Items::new(files(3)).expect("are valid"), 1).expect("is valid").remove(0);
    let first = claim(&fleet, &mut slot).await;
    fleet.world.clock.pass(5 * SECOND).await;
    fleet.run(first.run.fail("bad input")).await.expect("is held");
    fleet.world.clock.pass(2 * ROUND_TRIP).await;
    assert_eq!(state_of(&fleet, "f0001").await, (LockState::Absent, 0));
}

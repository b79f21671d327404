//! Tests, in virtual time, that checking a new store doesn't count towards any caller's timeout.

use std::time::Duration;

use futures::future::join_all;
use leaselock::once::{Once, Start};
use leaselock::quorum::Quorum;
use leaselock::schedule::Schedule;
use leaselock::{ErrorKind, Result, Store};
use leaselock_test_support::world::World;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// Slow enough that the store check takes more than twice `TIMEOUT`.
const CHECK_ROUND_TRIP: Duration = Duration::from_millis(600);
const TIMEOUT: Duration = Duration::from_secs(5);
const WORK: Duration = Duration::from_millis(100);

fn new_world() -> World {
    with_slow_check(World::new())
}

fn with_slow_check(world: World) -> World {
    world.bucket.delay_each_way(&world.clock, |request| {
        let is_check = request.key.as_ref().starts_with(".leaselock/check-");
        if is_check { CHECK_ROUND_TRIP / 2 } else { ROUND_TRIP / 2 }
    });
    world
}

async fn checking_process(world: &World) -> Store {
    world.builder().check_preconditions(true).simulate_bucket().open().await.expect("opens")
}

/// Starts three callers at once, and asserts that they all succeed.
async fn three_succeed(world: &World, call: impl AsyncFn() -> Result<()>) {
    let (results, took) = world.clock.timed(join_all([call(), call(), call()])).await;

    assert!(took > 2 * TIMEOUT, "the check was too quick to matter: {took:?}");
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

/// Has three callers take turns holding the guard that `acquire` returns.
async fn three_take_turns<G>(acquire: impl AsyncFn(&Store) -> Result<G>) {
    let world = new_world();
    let store = checking_process(&world).await;
    three_succeed(&world, async || {
        let _guard = acquire(&store).await?;
        store.sleep(WORK).await
    })
    .await;
}

/// Has three callers get a key's result. The first attempt fails, so the other callers also have to
/// wait out the retry delay and acquire again.
async fn three_get_a_result(key: impl Fn(&Store) -> Once) {
    let world = new_world();
    let store = checking_process(&world).await;
    three_succeed(&world, async || {
        let once = key(&store).retry_after(WORK);
        let Start::Run(run) = once.start_timeout(TIMEOUT).await? else { return Ok(()) };
        store.sleep(WORK).await?;
        if run.attempt() == 1 { run.fail("exit 1").await.map(drop) } else { run.finish(&()).await }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_lock_take_turns() {
    three_take_turns(async |store| store.lock("x").acquire_timeout(TIMEOUT).await).await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_fair_lock_take_turns() {
    three_take_turns(async |store| store.lock("x").fair().acquire_timeout(TIMEOUT).await).await;
}

#[tokio::test(start_paused = true)]
async fn writers_take_turns() {
    three_take_turns(async |store| store.rwlock("x").writer().acquire_timeout(TIMEOUT).await).await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_semaphore_take_turns() {
    let permit = |store: &Store| store.semaphore("x", 2).permits(1);
    three_take_turns(async |store| permit(store).acquire_timeout(TIMEOUT).await).await;
}

#[tokio::test(start_paused = true)]
async fn candidates_take_turns() {
    three_take_turns(async |store| store.election("x").campaign_timeout(TIMEOUT).await).await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_several_locks_take_turns_at_a_later_name() {
    three_take_turns(async |store| {
        let own_name = format!("a-{}", store.random());
        store.lock_all([&own_name, "x", "y"]).acquire_timeout(TIMEOUT).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_key_get_its_result() {
    three_get_a_result(|store| store.once("x")).await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_scheduled_job_get_its_result() {
    let schedule = Schedule::parse("3650d", Some("UTC")).expect("is valid");
    three_get_a_result(|store| store.once_per("x", schedule.clone())).await;
}

#[tokio::test(start_paused = true)]
async fn callers_of_a_quorum_take_turns() {
    let world = World::new();
    let mut members = Vec::new();
    for _ in 0..3 {
        members.push(checking_process(&with_slow_check(world.with_another_bucket())).await);
    }
    let lock = Quorum::new(members).expect("is a quorum").lock("x");

    three_succeed(&world, async || {
        let guard = lock.acquire_timeout(TIMEOUT).await?;
        guard.run(world.clock.pass(WORK)).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn processes_that_wait_for_the_check_of_another_take_turns() {
    let world = new_world();

    three_succeed(&world, async || {
        let store = checking_process(&world).await;
        let guard = store.lock("x").acquire_timeout(TIMEOUT).await?;
        // The processes poll for the check's result, and so learn of it at different times.
        store.sleep(TIMEOUT / 4).await?;
        guard.release().await.map(drop)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn tasks_keep_their_hand_offs() {
    let world = new_world();
    let lock = checking_process(&world).await.lock("x");
    // Start so many tasks that there isn't time for each to send its own requests.
    let tasks = TIMEOUT.as_millis() / ROUND_TRIP.as_millis();

    let take_turn = async |_| lock.acquire_timeout(TIMEOUT).await?.release().await;
    let results = join_all((0..tasks).map(take_turn)).await;

    assert_eq!(results.iter().filter(|result| result.is_err()).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn caller_gains_only_the_part_of_the_check_that_it_has_waited_for() {
    let world = new_world();
    let store = checking_process(&world).await;
    let give_up_after = async |delay| {
        world.clock.pass(delay).await;
        let busy = store.lock_all(["a", "x"]).acquire_timeout(TIMEOUT).await;
        assert_eq!(busy.expect_err("is held").kind(), ErrorKind::Busy);
        world.clock.elapsed()
    };
    let lock = store.lock("x");

    let ((guard, checked), during, after) = tokio::join!(
        world.clock.timed(lock.acquire()),
        give_up_after(TIMEOUT),
        give_up_after(10 * TIMEOUT),
    );

    assert!(guard.is_ok() && checked > 2 * TIMEOUT, "{checked:?}");
    assert!(during.abs_diff(checked + TIMEOUT) < 20 * ROUND_TRIP, "{during:?}, {checked:?}");
    assert!(after.abs_diff(11 * TIMEOUT) < 20 * ROUND_TRIP, "{after:?}");
}

//! Tests a `max_hold` that is too short for any work, and how soon an election fails over.

use std::future::pending;
use std::time::Duration;

use leaselock::{Error, ErrorKind, LockOptions, LossReason, PollPolicy};
use leaselock_test_support::world::World;

const ROUND_TRIP: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

fn new_world() -> World {
    World::new().with_round_trip(ROUND_TRIP)
}

fn too_short() -> LockOptions {
    LockOptions::new().max_hold(ROUND_TRIP / 2)
}

#[tokio::test(start_paused = true)]
async fn call_fails_and_frees_the_lock_if_acquiring_uses_up_max_hold() {
    let world = new_world();
    let store = world.process().await;
    let election = store.election("election").options(too_short());
    let errors = [
        store.lock("lock").options(too_short()).acquire().await.err(),
        store.rwlock("rwlock").reader().options(too_short()).acquire().await.err(),
        store.lock_all(["first", "second"]).options(too_short()).acquire().await.err(),
        store.once("key").options(too_short()).max_attempts(1).start().await.err(),
        election.lead(async |_| pending::<Result<(), Error>>().await).await.err(),
    ];

    for error in errors {
        let error = error.expect("fails");
        assert_eq!(
            (error.kind(), error.loss_reason()),
            (ErrorKind::Lost, Some(&LossReason::MaxHold))
        );
    }
    world.clock.pass(SECOND).await;
    for name in ["lock", "rwlock", "first", "key", "election"] {
        let record = world.record(name);
        assert_eq!((record.holders.len(), record.attempts), (0, 0), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn items_fail_at_once_if_claiming_uses_up_max_hold() {
    let world = new_world();
    let each = world.process().await.each("batch");
    let work = async |_: &str, _: &_| Ok::<_, Error>(());

    let limited = each.clone().options(too_short());
    let mut batch = limited.start(["a", "b"]).expect("is valid");
    let claim = world.clock.timeout(10 * SECOND, batch.next()).await.expect("ends");

    assert!(claim.expect("has no error").is_none());
    assert_eq!((batch.report().done, batch.report().failures.len()), (0, 2));
    let (rerun, took) = world.clock.timed(each.run(["a", "b"], work)).await;
    assert_eq!(rerun.expect("succeeds").ran_here, 2);
    assert!(took < 5 * SECOND, "{took:?}");
}

/// Returns how long each of 40 standbys with `options` took to succeed a leader that resigned.
async fn failovers(options: LockOptions) -> Vec<Duration> {
    let mut times = Vec::new();
    for seed in 0..40 {
        let world = World::new().seeded(seed);
        let leadership = world.process().await.election("x").campaign().await.expect("leads");
        let standby = world.process().await.election("x").options(options.clone());
        let standby = tokio::spawn(async move { standby.campaign().await });
        world.clock.pass(100 * SECOND).await;

        leadership.resign().await.expect("resigns");
        let (elected, took) = world.clock.timed(standby).await;

        assert!(elected.expect("no panic").expect("leads").is_leader());
        times.push(took);
    }
    times
}

#[tokio::test(start_paused = true)]
async fn standby_leads_about_a_second_after_a_resignation() {
    let times = failovers(LockOptions::new()).await;

    assert!(times.iter().all(|time| *time <= 2 * SECOND + ROUND_TRIP), "{times:?}");
    assert!(times.iter().sum::<Duration>() / 40 < SECOND * 5 / 4, "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn explicit_polling_replaces_the_default_of_a_standby() {
    let times = failovers(LockOptions::new().polling(PollPolicy::new())).await;

    assert!(times.iter().any(|time| *time > 3 * SECOND), "{times:?}");
}

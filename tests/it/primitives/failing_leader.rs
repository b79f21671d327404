//! Tests that a leader whose term went wrong lets a standby win the next one.

use std::future::pending;
use std::time::Duration;

use leaselock::election::Election;
use leaselock::{Error, ErrorKind, LockOptions};
use leaselock_test_support::world::World;

const SECOND: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(5);
/// By this time, a standby has slowed down to its longest polling interval.
const TERM: Duration = Duration::from_secs(200);

async fn candidate(world: &World, label: &str) -> Election {
    world.process().await.election("x").owner(label)
}

async fn fail_a_term(election: &Election) {
    let failed = election.lead(async |_| Err::<(), _>(Error::new(ErrorKind::Internal, "bug")));
    failed.await.expect_err("fails");
}

#[tokio::test(start_paused = true)]
async fn standby_wins_after_a_failed_term_even_if_the_leader_restarts() {
    for restarts in [false, true] {
        let world = World::new();
        let mut failing = candidate(&world, "failing").await;
        let leadership = failing.campaign().await.expect("leads");
        let standby = candidate(&world, "standby").await;
        let standby = tokio::spawn(async move { standby.campaign().await });
        world.clock.pass(TERM).await;

        leadership.guard().mark_failed("bug");
        leadership.resign().await.expect("resigns");
        if restarts {
            failing = candidate(&world, "failing").await;
        }

        assert!(world.clock.timeout(TERM, failing.campaign()).await.is_none(), "led again");
        assert!(standby.await.expect("no panic").expect("leads").is_leader());
    }
}

#[tokio::test(start_paused = true)]
async fn standby_wins_after_max_hold() {
    for seed in 0..8 {
        let world = World::new().seeded(seed);
        let options = LockOptions::new().max_hold(TERM).store_clock(seed % 2 == 0);
        let hanging = world.process().await.election("x").options(options.clone()).owner("hanging");
        tokio::spawn(
            async move { hanging.lead(async |_| pending::<Result<(), Error>>().await).await },
        );
        world.clock.pass(SECOND).await;
        let standby = world.process().await.election("x").options(options).owner("standby");

        let elected = world.clock.timeout(2 * TERM, standby.campaign()).await;

        assert!(elected.is_some(), "seed {seed}: the hanging leader led again");
    }
}

#[tokio::test(start_paused = true)]
async fn lone_candidate_leads_again_after_five_seconds() {
    let world = World::new();
    let election = candidate(&world, "only").await;
    fail_a_term(&election).await;

    let (leadership, paused) = world.clock.timed(election.campaign()).await;
    leadership.expect("leads").resign().await.expect("resigns");
    let (leadership, after_success) = world.clock.timed(election.campaign()).await;

    assert!(paused.abs_diff(PAUSE) < SECOND, "{paused:?}");
    assert!(leadership.is_ok() && after_success < SECOND, "{after_success:?}");
}

#[tokio::test(start_paused = true)]
async fn pause_is_only_for_the_failed_candidate_and_ends_with_its_timeout() {
    let world = World::new();
    let (failing, other) = (candidate(&world, "failing").await, candidate(&world, "other").await);
    for (election, limit, longest) in [
        (&other, None, SECOND),
        (&failing, Some(Duration::ZERO), SECOND),
        (&failing, Some(SECOND), 2 * SECOND),
    ] {
        fail_a_term(&failing).await;

        let (leadership, took) = world.clock.timed(election.campaign_timeout(limit)).await;

        leadership.expect("leads").resign().await.expect("resigns");
        assert!(took < longest, "{limit:?}: {took:?}");
    }
}

//! Tests concurrent writers of one object on a healthy store, in virtual time.
//!
//! An object keeps only the ids of its most recent writes, so a writer that falls too far behind
//! can't tell whether its own write was applied.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use leaselock::{Break, Error, ErrorKind, Store};
use leaselock_test_support::bucket::{RequestOutcome, Verb};
use leaselock_test_support::clock::VirtualClock;
use leaselock_test_support::world::World;
use proto::record::MAX_WRITE_IDS;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn crowd_of_updates_has_no_error_and_few_writes() {
    let writers = 80;
    assert!(writers > MAX_WRITE_IDS);
    let world = world_with_latency(SECOND / 10);
    let stores = join_all((0..writers).map(|_| world.process())).await;

    try_join_all(stores.iter().map(increment)).await.expect("each is confirmed");

    assert_eq!(count(&stores[0]).await, writers);
    // For comparison, a hand-written loop with the same backoff needs about 7 writes per success.
    let writes = world.bucket.counts().writes() as usize;
    assert!((2 * writers..10 * writers).contains(&writes), "{writes}");
}

#[tokio::test(start_paused = true)]
async fn writers_that_never_rest_get_no_error_from_update() {
    let world = world_with_latency(SECOND / 100);
    let writer = async |_| {
        let store = world.process().await;
        for _ in 0..100 {
            increment(&store).await?;
        }
        Ok::<_, Error>(())
    };

    try_join_all((0..4).map(writer)).await.expect("each is confirmed");

    assert!(world.bucket.counts().writes() > 400, "there were conflicts");
    assert_eq!(count(&world.process().await).await, 400);
}

#[tokio::test(start_paused = true)]
async fn writers_that_never_rest_get_no_error_from_put_fenced() {
    let world = world_with_latency(SECOND / 100);
    let store = world.process().await;
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let fence = guard.fence(&store.objects());
    let writer = async |_| {
        for _ in 0..100 {
            fence.put_fenced("state", "[]").await?;
        }
        Ok::<_, Error>(())
    };

    try_join_all((0..4).map(writer)).await.expect("each is confirmed");

    assert!(world.bucket.counts().updates > 400, "there were conflicts");
}

#[tokio::test(start_paused = true)]
async fn claim_gets_past_a_former_holder_that_keeps_writing() {
    let mut late_claims = 0;
    for seed in 0..16 {
        let world = world_with_latency(SECOND / 10).seeded(seed);
        let (former, next) = (world.process().await, world.process().await);
        let guard = former.lock("writers").acquire().await.expect("acquires");
        let mut claimed = guard.fence(&former.objects()).claim("state").await.expect("claims");
        guard.release().await.expect("releases");
        let guard = next.lock("writers").acquire().await.expect("acquires");
        let fence = guard.fence(&next.objects());

        let keep_writing = async { while claimed.put("[]").await.is_ok() {} };
        let (was_fenced, claim) =
            tokio::join!(world.clock.timeout(15 * SECOND, keep_writing), fence.claim("state"));

        claim.expect("claims");
        if was_fenced.is_none() {
            late_claims += 1;
        }
    }
    assert!(late_claims <= 2, "{late_claims} of 16 claims had to wait until the writer stopped");
}

#[tokio::test(start_paused = true)]
async fn claim_is_not_retried_after_its_lease_is_lost() {
    let world = World::new();
    let (store, connection) = world.process_with_connection().await;
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let fence = guard.fence(&store.objects());
    connection.on_request(|request| match request.verb {
        Verb::Put if request.key.as_ref() == "state" => RequestOutcome::Late(SECOND),
        _ => RequestOutcome::Plain,
    });

    let interfere = async {
        let other = world.process().await;
        world.clock.pass(SECOND / 2).await;
        other.objects().put_new("state", "[]").await.expect("is faster than the claim");
        other.lock("writers").break_lease(Break::force().now()).await.expect("breaks");
        guard.renew().await.expect_err("is lost");
    };
    let (claim, ()) = tokio::join!(fence.claim("state"), interfere);

    assert_eq!(claim.expect_err("gives up").kind(), ErrorKind::Lost);
}

/// Returns a world in which each request has a random latency of up to `longest`.
fn world_with_latency(longest: Duration) -> World {
    let world = World::with_clock(VirtualClock::precise());
    let random = std::sync::Mutex::new(fastrand::Rng::with_seed(1));
    world.bucket.delay_each_way(&world.clock, move |request| {
        let longest = if request.verb == Verb::Get { longest / 3 } else { longest };
        longest.mul_f64(random.lock().expect("is not poisoned").f64() / 2.0)
    });
    world
}

async fn increment(store: &Store) -> leaselock::Result<()> {
    let change = |old: Option<&Bytes>| Ok(Some(format!("[{}]", old.map_or(0, parse) + 1)));
    store.objects().update("counter", change).await.map(drop)
}

async fn count(store: &Store) -> usize {
    parse(store.objects().read("counter").await.expect("reads").expect("exists").bytes())
}

fn parse(content: &Bytes) -> usize {
    serde_json::from_slice::<[usize; 1]>(content).expect("is a counter")[0]
}

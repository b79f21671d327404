//! Measures operations on a store that has grown large, as every payment and item leaves a key
//! behind.

use std::sync::Arc;
use std::time::Duration;

use leaselock::prune::PruneOptions;
use leaselock::schedule::Schedule;
use leaselock::{Error, Store};
use leaselock_test_support::bucket::Verb;
use leaselock_test_support::timing::ms;
use leaselock_test_support::world::{World, one_way_to_a_cloud};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::cloud;

const DAY: Duration = Duration::from_hours(24);

/// Returns a world in which listing a page of 1,000 names takes 100 ms.
fn new_world() -> World {
    let world = cloud().ignoring(".leaselock/time");
    world.bucket.configure(|profile| profile.page_size = Some(1000));
    world.bucket.delay_each_way(&world.clock, |request| match request.verb {
        Verb::List => ms(50),
        _ => one_way_to_a_cloud(request),
    });
    world
}

/// Makes one payment, then copies its record into `objects` until there are `count` records.
async fn add_payments(world: &World, objects: &dyn ObjectStore, count: u32) {
    let once = world.process().await.once("pay/0").retention(DAY);
    drop(once.run(async |_| Ok::<_, Error>(1)).await.expect("pays"));
    let record = world.raw.get(&"pay/0.lock".into()).await.expect("exists");
    let body = record.bytes().await.expect("reads");
    for number in 1..count {
        objects
            .put(&format!("pay/{number}.lock").into(), body.clone().into())
            .await
            .expect("writes");
    }
}

async fn requests_and_time_of_status(world: &World, store: &Store) -> (u64, Duration) {
    world.bucket.reset();
    let (overview, took) = world.clock.timed(store.status().read()).await;
    assert_eq!(overview.expect("reads").jobs.len(), 10);
    (world.bucket.counts().total(), took)
}

/// Listing all the keys would take 1,000 requests and 100 s.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn status_costs_the_same_beside_a_million_keys() {
    let world = new_world();
    let store = world.process().await;
    for number in 0..10 {
        let job = store
            .once_per(format!("job-{number}"), Schedule::parse("@hourly", None).expect("is valid"));
        drop(job.run(async |_| Ok::<_, Error>(())).await.expect("runs"));
    }
    let (in_small_store, _) = requests_and_time_of_status(&world, &store).await;

    add_payments(&world, &*world.raw, 1_000_000).await;
    let (requests, took) = requests_and_time_of_status(&world, &store).await;

    println!("status: {requests} requests in {took:?}, and {in_small_store} in a small store");
    assert!(requests == in_small_store && requests <= 34 && took < ms(1000));
}

/// Each key needs a read and a delete. At a concurrency of 16, a million keys would take 89
/// minutes.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn prune_deletes_a_million_keys_within_half_an_hour() {
    const KEYS: u32 = 100_000;
    let world = new_world();
    add_payments(&world, &world.bucket, KEYS).await;
    world.clock.pass(40 * DAY).await;
    let builder = world.builder().conditional_delete(Arc::new(world.bucket.clone()));
    // 128 is the default on most hosts.
    let store = builder.max_requests(128).open().await.expect("opens");

    let (report, took) = world.clock.timed(store.prune("pay/", &PruneOptions::new())).await;

    assert_eq!(report.expect("prunes").total_deleted(), u64::from(KEYS));
    let minutes = (took * (1_000_000 / KEYS)).as_secs_f64() / 60.0;
    println!("prune: {took:?} for {KEYS} keys, which makes {minutes:.1} minutes for a million");
    assert!(minutes < 26.0);
}

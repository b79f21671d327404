//! A store evicts its state for most names that are no longer in use. These tests cover what it
//! must keep.

use std::time::Duration;

use leaselock::each::Claim;
use leaselock::{ErrorKind, Store};
use leaselock_test_support::bucket::Line;
use leaselock_test_support::world::World;

const TTL: Duration = Duration::from_secs(30);

async fn cycle(store: &Store, name: String) {
    store.lock(name).acquire().await.expect("is free").release().await.expect("releases");
}

async fn pay(store: &Store, key: String) {
    store.once(key).run(async |_| Ok::<_, leaselock::Error>(7)).await.expect("pays");
}

#[tokio::test(start_paused = true)]
async fn repeated_tries_take_over_among_1000_other_names_without_the_stores_clock() {
    let world = World::new();
    let (crashing, connection) = world.process_with_connection().await;
    let _guard = crashing.lock("x").ttl(TTL).acquire().await.expect("is free");
    connection.set_line(Line::Down);

    let store = world.process().await;
    let lock = store.lock("x").store_clock(false);
    assert_eq!(lock.try_acquire().await.expect_err("is held").kind(), ErrorKind::Busy);
    for number in 0..500 {
        cycle(&store, format!("lock/{number}")).await;
        pay(&store, format!("pay/{number}")).await;
    }
    world.bucket.reset();
    cycle(&store, "lock/0".to_owned()).await;
    assert_eq!(world.bucket.counts().gets, 1, "the first lock has left the cache");
    world.bucket.reset();
    pay(&store, "pay/0".to_owned()).await;
    assert_eq!(world.bucket.counts().gets, 1, "the first key has left the cache");
    world.clock.pass(2 * TTL).await;

    let newcomer = world.process().await.lock("x").store_clock(false);
    assert_eq!(newcomer.try_acquire().await.expect_err("has not watched").kind(), ErrorKind::Busy);
    let _guard = lock.try_acquire().await.expect("has watched the lease for a TTL");
}

#[tokio::test(start_paused = true)]
async fn turns_with_100_names_need_no_reads_even_between_new_keys() {
    let world = World::new();
    let store = world.process().await;
    for round in 0..3 {
        for number in 0..100 {
            world.bucket.reset();
            cycle(&store, format!("user/{number}")).await;
            let counts = world.bucket.counts();
            if round > 0 {
                assert_eq!((counts.reads(), counts.writes()), (0, 2), "{round}, {number}");
            }
            pay(&store, format!("pay/{round}/{number}")).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn batch_knows_of_its_success_after_many_other_keys() {
    let store = World::new().process().await;
    let mut batch = store.each("files").max_failures(1).start(["a", "b"]).expect("is valid");
    while let Some(Claim { item, run, .. }) = batch.next().await.expect("goes on") {
        run.finish(&()).await.expect("is recorded");
        for number in 0..100 {
            pay(&store, format!("pay/{item}/{number}")).await;
        }
    }

    let report = batch.report().into_result().expect("has seen no failure");
    assert_eq!((report.done, report.ran_here), (2, 2));
}

//! A process shuts down while one of its writes is still on its way to the store.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock_test_support::bucket::{Fate, Verb};
use leaselock_test_support::record::record_in;
use leaselock_test_support::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// To make the creation fail, the process has to create the record itself. It needs the store's time
/// for that, although a shutdown cancels all other queries.
#[tokio::test(start_paused = true)]
async fn h2_creation_that_arrives_after_a_shutdown_is_refused() {
    let world = World::new().ignoring(".leaselock");
    let store = world.builder().without_hedging().open().await.expect("opens");
    let is_first_write = AtomicBool::new(true);
    world.bucket.on_request(move |request| {
        if request.verb == Verb::Put && is_first_write.swap(false, Ordering::Relaxed) {
            Fate::Late(60 * SECOND)
        } else {
            Fate::Plain
        }
    });
    let acquired = world.clock.timeout(SECOND, store.lock("x").acquire()).await;
    assert!(acquired.is_none(), "gets no answer");
    assert_eq!(world.bucket.counts().creates, 1);

    store.shutdown().await;
    world.clock.pass(60 * SECOND).await;

    let record = record_in(&world.raw, "x.lock").expect("was created");
    assert!(record.holders.is_empty(), "{record:?}");
}

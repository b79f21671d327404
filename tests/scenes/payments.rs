//! Measures many calls to `once`, each with a new key.

use std::assert_matches;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use leaselock::{Error, Store};
use leaselock_test_support::bucket::{Bucket, RequestOutcome};
use leaselock_test_support::proxy::draw;
use leaselock_test_support::timing::ms;
use leaselock_test_support::world::World;

use crate::cloud;

/// Returns a world in which time probes are free, because a real cloud includes its time in every
/// response.
fn new_world() -> World {
    cloud().ignoring(".leaselock/time")
}

/// Stalls one request in a hundred: it either arrives 1 to 5 s late or gets no response.
fn stall_at_random(connection: &Bucket, seed: u64) {
    let seen = AtomicU64::new(0);
    connection.on_request(move |_| {
        let drawn = draw(seed, seen.fetch_add(1, SeqCst));
        match drawn % 200 {
            0 => RequestOutcome::Late(Duration::from_millis(1000 + (drawn >> 32) % 4000)),
            1 => RequestOutcome::Unanswered,
            _ => RequestOutcome::Plain,
        }
    });
}

/// Makes a payment under a new key, and returns how long it took.
async fn pay(world: &World, store: &Store, key: usize) -> Duration {
    let once = store.once(key.to_string());
    let (paid, took) = world.clock.timed(once.run(async |_| Ok::<_, Error>(1))).await;
    assert_matches!(paid, Ok(leaselock::once::Outcome::Ran(1)));
    took
}

/// `benches/run.sh speed` reports a 99th percentile of about 0.3 s. A new process hasn't learned
/// its usual request latency yet, so it hedges later. Each payment needs three requests.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn stalls_hardly_slow_payments_down() {
    const PAYMENTS: usize = 1000;
    for (is_each_process_new, limit) in [(false, ms(360)), (true, ms(600))] {
        let world = new_world();
        let warm = world.process().await;
        warm.lock("warm-up").with(async |_| Ok::<_, Error>(())).await.expect("is free");
        world.bucket.reset();
        stall_at_random(&world.bucket, 1);

        let payments = stream::iter(0..PAYMENTS).map(async |key| match is_each_process_new {
            true => pay(&world, &world.process_on(&world.bucket).await, key).await,
            false => pay(&world, &warm, key).await,
        });
        let mut times: Vec<_> = payments.buffer_unordered(20).collect().await;

        times.sort();
        let percentile = times[PAYMENTS * 99 / 100];
        println!("99 % of the payments took at most {percentile:?}");
        assert!(percentile > ms(200), "over 1 % have met a stall: {percentile:?}");
        assert!(percentile <= limit, "{percentile:?}");
        assert!(world.bucket.counts().total() <= PAYMENTS as u64 * 31 / 10);
    }
}

/// The ideal speedup is 2, but the last round is only partly full, which can cost a tenth of that.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn twice_the_requests_in_flight_allow_twice_the_payments() {
    let mut times = Vec::new();
    for limit in [16, 32] {
        let world = new_world();
        let store = world.builder().max_requests(limit).open().await.expect("opens");
        times.push(
            world.clock.timed(join_all((0..150).map(|key| pay(&world, &store, key)))).await.1,
        );
    }
    println!("150 payments took {times:?}");
    assert!(times[0].div_duration_f64(times[1]) > 1.8, "{times:?}");
}

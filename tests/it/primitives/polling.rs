//! Tests how often waiters poll, in virtual time, on a store with 25 ms reads and 60 ms writes.

use std::time::Duration;

use leaselock::{PollPolicy, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::VirtualClock;
use leaselock_test_support::timing::ms;
use leaselock_test_support::users::gap_after_hold;
use leaselock_test_support::world::{World, one_way_to_a_cloud};

const SECOND: Duration = Duration::from_secs(1);

fn new_world() -> World {
    World::with_clock(VirtualClock::precise())
}

/// Returns a process on its own host, and the connection that counts its requests.
async fn counted_process(world: &World) -> (Store, Bucket) {
    let (store, own) = world.process_with_connection().await;
    own.delay_each_way(&world.clock, one_way_to_a_cloud);
    (store, own)
}

async fn new_process(world: &World) -> Store {
    counted_process(world).await.0
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiters_poll_often_at_the_front_and_rarely_behind_or_when_told_so() {
    let rarely = PollPolicy::new().max_interval(15 * SECOND);
    // Each case has the first waiter's policy and its expected reads per minute. That waiter also
    // renews its ticket six times a minute.
    for (policy, expected) in [(PollPolicy::new(), 115..=140), (rarely, 5..=8)] {
        let world = new_world();
        let holder = new_process(&world).await.lock("x");
        let _guard = holder.acquire().await.expect("acquires");
        let mut requests = Vec::new();
        for place in 1..=10 {
            let (store, own) = counted_process(&world).await;
            let policy = if place == 1 { policy } else { PollPolicy::new() };
            tokio::spawn(async move { store.lock("x").fair().polling(policy).acquire().await });
            world.clock.pass(SECOND).await;
            requests.push(own);
        }
        world.clock.pass(240 * SECOND).await;
        requests.iter().for_each(Bucket::reset);
        world.clock.pass(60 * SECOND).await;

        let reads: Vec<_> = requests.iter().map(|own| own.counts().reads()).collect();
        assert!(expected.contains(&reads[0]), "{reads:?}");
        // The last waiter's reads include checking the ticket ahead of its own.
        assert!(reads[9] <= 24, "{reads:?}");
    }
}

/// Another process can admit a ticket at any time, and every waiter is then blocked on that
/// ticket's owner.
#[tokio::test(start_paused = true)]
async fn waiter_with_a_ticket_polls_as_often_as_it_renews_whatever_its_policy_says() {
    let hour = 3600 * SECOND;
    let rarely = PollPolicy::new().min_interval(hour).max_interval(hour);
    for (ttl, most) in [(6 * SECOND, 2 * SECOND), (hour, 20 * SECOND)] {
        let world = new_world();
        let (holder, waiter) = (new_process(&world).await, new_process(&world).await);
        let pairs = [
            (holder.lock("x"), waiter.lock("x").fair()),
            (holder.rwlock("y").writer(), waiter.rwlock("y").reader()),
        ];
        for (holder, waiter) in pairs {
            // The holder's lease is long enough that the waiter never reads to check for expiry.
            let (holder, waiter) = (holder.ttl(hour), waiter.ttl(ttl).polling(rarely));
            let gap = gap_after_hold(&world.clock, &holder, 3 * SECOND, &waiter).await;
            assert!(gap <= most + ms(250), "{gap:?} with a TTL of {ttl:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn task_that_polls_rarely_does_not_slow_down_another_of_its_process() {
    let world = new_world();
    let (holder, lock) = (new_process(&world).await.lock("x"), new_process(&world).await.lock("x"));
    let steady =
        lock.clone().polling(PollPolicy::new().min_interval(4 * SECOND).max_interval(4 * SECOND));
    let other_task = async {
        world.clock.pass(SECOND / 2).await;
        steady.acquire().await.expect("acquires").release().await.expect("releases");
    };

    let (gap, ()) = tokio::join!(gap_after_hold(&world.clock, &holder, SECOND, &lock), other_task);
    assert!(gap <= ms(500), "{gap:?}");
}

//! Measures the throughput of a constantly contended lock, and the number of requests per turn.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leaselock_test_support::bucket::{Counted, Dates, Limits, RequestOutcome, Verb};
use leaselock_test_support::clock::{HookedClock, VirtualClock};
use leaselock_test_support::record::count_writes;
use leaselock_test_support::timing::{ms, seconds};
use leaselock_test_support::users::{Users, assert_queue_keeps_pace, turns_of_each};
use leaselock_test_support::world::World;

fn world_at(round_trip: Duration) -> World {
    let world = World::with_clock(VirtualClock::precise()).with_round_trip(round_trip);
    world.bucket.configure(|profile| profile.dates = Some(Dates::WHOLE_SECONDS));
    world
}

/// Returns a world whose store has a half-second round trip, and accepts one write per second to
/// each object.
fn like_google() -> World {
    let world = world_at(ms(500));
    world.bucket.limit_writes(&world.clock, seconds(1));
    world
}

/// Starts one contending process for each hold time in `holds`.
async fn contend(world: &World, holds: &[Duration]) -> Users {
    let users = Users::new(&world.clock);
    for (user, hold) in holds.iter().enumerate() {
        users.start(user, world.process().await.lock("x"), *hold);
    }
    users
}

#[derive(Debug)]
struct Figures {
    /// How many times each user got the lock.
    turns: Vec<usize>,
    mean_turn: Duration,
    requests_each: f64,
    /// The longest that any user went without a turn.
    longest_wait: Duration,
}

/// Measures the turns of `count` users until `period` completes, and prints the figures.
async fn measure(
    world: &World,
    users: &Users,
    count: usize,
    period: impl Future<Output = ()>,
) -> Figures {
    let began = world.clock.elapsed();
    let before = users.turns().len();
    world.bucket.reset();
    period.await;
    let ended = world.clock.elapsed();
    let measured = users.turns().split_off(before);

    let mut turns = vec![0; count];
    let mut last_turns = vec![began; count];
    let mut waits = Vec::new();
    for turn in &measured {
        turns[turn.user] += 1;
        waits.push(turn.at - last_turns[turn.user]);
        last_turns[turn.user] = turn.at;
    }
    // Include the waits that are still in progress.
    waits.extend(last_turns.iter().map(|last| ended - *last));

    let figures = Figures {
        turns,
        mean_turn: (ended - began) / measured.len() as u32,
        requests_each: world.bucket.counts().total() as f64 / measured.len() as f64,
        longest_wait: waits.into_iter().max().expect("has users"),
    };
    println!("{figures:?}");
    figures
}

/// Advances time until `count` more turns have happened.
async fn pass_turns(world: &World, users: &Users, count: usize) {
    let passing = async {
        let mut turns = 0;
        while turns < count {
            turns += users.turns_in(ms(50)).await.len();
        }
    };
    world.clock.within(seconds(3600), passing).await;
}

/// Each turn needs one write, so the store allows 100 turns in the measured 100 s.
/// docs/internals/performance.md reports the requests per turn for such a store.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn turns_follow_each_other_as_fast_as_the_store_takes_writes() {
    let world = like_google();
    let users = contend(&world, &[Duration::ZERO; 8]).await;
    world.clock.pass(seconds(30)).await;

    let figures = measure(&world, &users, 8, world.clock.pass(seconds(100))).await;

    let most = figures.turns.iter().max().expect("has users");
    assert!(figures.turns.iter().sum::<usize>() >= 85);
    assert!(figures.turns.iter().all(|turns| *turns >= most * 3 / 4));
    assert!(figures.requests_each <= 16.0);
}

/// The length of a turn of the *baton*, the baseline in docs/internals/performance.md, on a store
/// with a 60 ms round trip. The baton shows what the store allows. A turn takes three half round
/// trips: one for the write, one until the next read, and one for that read's response.
const TURN_OF_THE_BATON: Duration = ms(90);

/// docs/internals/performance.md reports the longest wait on such a store, and the requests per
/// turn.
const LONGEST_WAIT_UNDER_A_LIMIT: Duration = seconds(2);

/// The store accepts 15 writes per second, counting those whose precondition fails.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn turns_keep_their_rate_if_refused_writes_count_against_the_limit() {
    let world = world_at(ms(60));
    world.bucket.limit_writes(&world.clock, seconds(1) / 15);
    world.bucket.configure(|profile| profile.limits.counted = Counted::Served);
    let users = contend(&world, &[Duration::ZERO; 8]).await;
    world.clock.pass(seconds(5)).await;

    let figures = measure(&world, &users, 8, world.clock.pass(seconds(20))).await;

    assert!(TURN_OF_THE_BATON.div_duration_f64(figures.mean_turn) >= 0.9);
    assert!(figures.requests_each <= 12.0);
    assert!(figures.longest_wait <= LONGEST_WAIT_UNDER_A_LIMIT);
}

/// Here even writes that get a 503 count towards the limit. Requests take 58 to 62 ms, so a listing
/// may arrive later than the poll that was sent with it.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn hosts_keep_their_rate_under_a_write_limit() {
    for (seed, (hosts, requests)) in (0..6).zip([(8, 12.0), (4, 9.0)].into_iter().cycle()) {
        let world = world_at(ms(58)).seeded(seed);
        world.bucket.configure(|profile| profile.limits = Limits::STRICT_S3);
        let rng = Mutex::new(fastrand::Rng::with_seed(seed));
        world.bucket.on_request(move |_| {
            RequestOutcome::Late(Duration::from_micros(rng.lock().expect("no panic").u64(..4_000)))
        });
        let users = contend(&world, &vec![Duration::ZERO; hosts]).await;
        world.clock.pass(seconds(5)).await;

        let figures = measure(&world, &users, hosts, pass_turns(&world, &users, 100)).await;

        assert!(TURN_OF_THE_BATON.div_duration_f64(figures.mean_turn) >= 0.75);
        assert!(figures.requests_each <= requests);
        assert!(figures.longest_wait <= LONGEST_WAIT_UNDER_A_LIMIT);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn many_contenders_take_turns_as_fast_as_few() {
    let world = world_at(ms(50));
    let users = contend(&world, &[Duration::ZERO; 128]).await;
    world.clock.pass(seconds(40)).await;

    let writes = count_writes(&world.bucket, "x.lock");
    let figures = measure(&world, &users, 128, world.clock.pass(seconds(20))).await;

    assert!(!figures.turns.contains(&0));
    // Waits are longer than with few contenders, so each one includes more polls and ticket
    // renewals.
    assert!(figures.requests_each <= 25.0);
    let turns = figures.turns.iter().sum::<usize>() as u64;
    assert_queue_keeps_pace(turns, writes.load(Relaxed), 400);
}

/// A waiter that notices its turn late makes its hold look longer. Other waiters schedule their
/// polls from hold lengths, so a feedback loop could make them poll later and later. The bounds are
/// measured figures plus a margin.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn queue_keeps_moving_with_few_polls() {
    // Each case is (shortest hold in ms, longest hold in ms, required percentage of the possible
    // turns).
    let equal = [(0, 0, 30), (5, 5, 60), (20, 20, 75), (100, 100, 70), (500, 500, 50)];
    let unequal = [(0, 20, 70), (0, 200, 80), (0, 1000, 80)];
    for (shortest, longest, least) in equal.into_iter().chain(unequal) {
        for hosts in [2, 8, 16] {
            println!("{hosts} hosts, holds of {shortest} to {longest} ms");
            let hold = |number| ms(shortest + (longest - shortest) * number / (hosts - 1));
            let holds: Vec<_> = (0..hosts).map(hold).collect();
            let world = world_at(ms(1));
            let users = contend(&world, &holds).await;
            pass_turns(&world, &users, 51).await;

            let figures =
                measure(&world, &users, holds.len(), pass_turns(&world, &users, 100)).await;

            let possible = ms((shortest + longest) / 2 + 2);
            assert!(figures.mean_turn * least <= possible * 100);
            // With unequal holds, waiters can't predict when their turn will come. The next waiter
            // then polls about twenty times per hold, to keep the lock from sitting idle.
            assert!(figures.requests_each <= if shortest == longest { 17.0 } else { 50.0 });
        }
    }
}

/// When all requests take equally long, a waiter could see a free lock on every read and still lose
/// every race. It would then wait through all 100 turns, which take at least twice as long as the
/// bound.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiter_does_not_lose_each_race() {
    let world = world_at(ms(1));
    let users = contend(&world, &[Duration::ZERO; 2]).await;
    world.clock.pass(ms(250)).await;

    let figures = measure(&world, &users, 2, pass_turns(&world, &users, 100)).await;

    assert!(figures.longest_wait < ms(100));
}

/// The bound is relative to the same scene with correct clocks.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_wrong_wall_clock_does_not_slow_the_queue() {
    let turns_with = async |error| {
        let world = world_at(ms(50));
        let users = Users::new(&world.clock);
        for (user, ahead) in [error, 0, 0, 0].into_iter().enumerate() {
            let store = world.process_with_clock(&HookedClock::skewed(&world.clock, ahead)).await;
            users.start(user, store.lock("x"), ms(300));
        }
        let turns = users.turns_in(seconds(40)).await;
        println!("{} turns with an error of {error} s", turns.len());
        assert!(!turns_of_each(4, &turns).contains(&0));
        turns.len()
    };

    let right = turns_with(0).await;
    for error in [5, -5] {
        assert!(turns_with(error).await >= right * 4 / 5);
    }
}

const TASKS: usize = 8;

/// Starts one process with many tasks, and a second process with a single task, which is the last
/// user.
async fn many_tasks_and_one(world: &World) -> Users {
    let users = Users::new(&world.clock);
    let busy = world.process().await;
    for user in 0..TASKS {
        users.start(user, busy.lock("x"), ms(5));
    }
    users.start(TASKS, world.process().await.lock("x"), ms(5));
    users
}

/// Hand-off batches last longer when requests are slow. The bounds are measured figures plus a
/// margin. Without hand-offs, the store would allow only 100 turns in total.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn process_with_many_tasks_lets_others_in_on_a_high_latency_store() {
    let world = like_google();
    let users = many_tasks_and_one(&world).await;
    world.clock.pass(seconds(20)).await;

    let figures = measure(&world, &users, TASKS + 1, world.clock.pass(seconds(100))).await;

    assert!(figures.turns[TASKS] >= 10);
    assert!(figures.turns[..TASKS].iter().all(|turns| *turns >= 500));
}

/// Without a queue, the waiter isn't guaranteed a turn, so the bound only shows that it doesn't
/// starve.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiter_gets_the_lock_between_two_batches_where_nobody_may_list() {
    for round_trip in [ms(60), ms(500)] {
        let world = world_at(round_trip);
        world.bucket.deny_lists();
        let users = many_tasks_and_one(&world).await;

        let figures = measure(&world, &users, TASKS + 1, world.clock.pass(seconds(100))).await;

        assert!(figures.turns[TASKS] >= 3);
    }
}

/// Returns how many of one busy process's writes are accepted in 30 s. `is_refused` is called with
/// the time of each write, and decides whether it gets a 503.
async fn writes_beside_503(is_refused: impl FnMut(Duration) -> bool + Send + 'static) -> usize {
    let world = world_at(ms(50));
    let clock = world.clock.clone();
    let is_refused = Mutex::new(is_refused);
    world.bucket.on_request(move |request| {
        if request.verb == Verb::Put && is_refused.lock().expect("no panic")(clock.elapsed()) {
            return RequestOutcome::THROTTLED;
        }
        RequestOutcome::Plain
    });

    let users = contend(&world, &[ms(1)]).await;
    let writes = users.turns_in(seconds(30)).await.len() * 2;
    println!("{writes} writes");
    assert!(writes < 500, "the store refused too little");
    writes
}

/// A refused write costs its round trip, a read and a backoff. 4 writes therefore take 325 ms, so
/// 370 fit in 30 s.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn scattered_503_do_not_keep_lowering_the_rate() {
    let mut count = 0;
    let is_fifth = move |_| {
        count += 1;
        count % 5 == 0
    };
    assert!(writes_beside_503(is_fifth).await >= 370 * 3 / 5);
}

/// The limit is 15 writes per second, or 450 in total. It's enforced either as one write in any
/// 67 ms, or as 15 in any second.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn rate_nears_a_limit_that_counts_refused_writes() {
    for (most, window) in [(1, ms(67)), (15, seconds(1))] {
        let mut recent = Vec::new();
        let is_over_the_limit = move |now: Duration| {
            recent.retain(|at| now - *at < window);
            recent.push(now);
            recent.len() > most
        };
        assert!(writes_beside_503(is_over_the_limit).await >= 450 * 4 / 5);
    }
}

//! The rate of a lock that its users always want, and the requests that a turn costs.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leaselock_test_support::bucket::{Counted, Dates, Fate, Limits, Verb};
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

/// A store that is half a second away, and accepts one write a second for each object.
fn like_google() -> World {
    let world = world_at(ms(500));
    world.bucket.limit_writes(&world.clock, seconds(1));
    world
}

/// Starts one process for each of these `holds`.
async fn contend(world: &World, holds: &[Duration]) -> Users {
    let users = Users::new(&world.clock);
    for (user, hold) in holds.iter().enumerate() {
        users.start(user, world.process().await.lock("x"), *hold);
    }
    users
}

#[derive(Debug)]
struct Figures {
    /// How often each user got the lock.
    turns: Vec<usize>,
    mean_turn: Duration,
    requests_each: f64,
    /// The longest time in which one user had no turn.
    longest_wait: Duration,
}

/// Measures the turns of `count` users until `period` ends, and prints the figures.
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
    // Calls that still wait count too.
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

/// Lets time pass until there have been `count` more turns.
async fn pass_turns(world: &World, users: &Users, count: usize) {
    let passing = async {
        let mut turns = 0;
        while turns < count {
            turns += users.turns_in(ms(50)).await.len();
        }
    };
    world.clock.within(seconds(3600), passing).await;
}

/// A turn needs one write, so the store allows 100 in this time. For such a store,
/// docs/internals/performance.md reports 15 to 16 requests for a turn.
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

/// A turn of the baton in docs/internals/performance.md, which shows what a store 60 ms away allows.
/// It needs half a round trip each for its write, until the next read, and for the answer.
const TURN_OF_THE_BATON: Duration = ms(90);

/// That page reports longest waits of 0.8 s on such a store, and 10.7 requests for a turn.
const LONGEST_WAIT_UNDER_A_LIMIT: Duration = seconds(2);

/// The store takes 15 writes a second, including those whose condition fails.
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

/// Here even a write that gets 503 counts. Requests take 58 to 62 ms, so a listing may arrive after
/// the poll that was sent with it.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn hosts_keep_their_rate_under_a_write_limit() {
    for (seed, (hosts, requests)) in (0..6).zip([(8, 12.0), (4, 9.0)].into_iter().cycle()) {
        let world = world_at(ms(58)).seeded(seed);
        world.bucket.configure(|profile| profile.limits = Limits::STRICT_S3);
        let rng = Mutex::new(fastrand::Rng::with_seed(seed));
        world.bucket.on_request(move |_| {
            Fate::Late(Duration::from_micros(rng.lock().expect("no panic").u64(..4_000)))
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
    // Each wait lasts longer than with few contenders, so it has more polls and renews its ticket.
    assert!(figures.requests_each <= 25.0);
    let turns = figures.turns.iter().sum::<usize>() as u64;
    assert_queue_keeps_pace(turns, writes.load(Relaxed), 400);
}

/// A waiter that notices its turn late makes the hold longer. Others plan by that, so they could poll
/// ever later. The bounds are measured figures with a margin.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn queue_keeps_moving_with_few_polls() {
    // The shortest and the longest hold in milliseconds, and the percentage of possible turns that must happen.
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
            // If the holds differ, waiters cannot aim their polls at the time of their turn. The next
            // one then polls about twenty times in each hold, so that the lock is hardly ever idle.
            assert!(figures.requests_each <= if shortest == longest { 17.0 } else { 50.0 });
        }
    }
}

/// Requests of equal length could show a free lock at each read. A waiter that lost each race would
/// wait through all 100 turns, which take at least twice the bound.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiter_does_not_lose_each_race() {
    let world = world_at(ms(1));
    let users = contend(&world, &[Duration::ZERO; 2]).await;
    world.clock.pass(ms(250)).await;

    let figures = measure(&world, &users, 2, pass_turns(&world, &users, 100)).await;

    assert!(figures.longest_wait < ms(100));
}

/// The bound is relative to the same scene with right clocks.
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

/// Starts a process with many tasks, and another process, whose only task is the last user.
async fn many_tasks_and_one(world: &World) -> Users {
    let users = Users::new(&world.clock);
    let busy = world.process().await;
    for user in 0..TASKS {
        users.start(user, busy.lock("x"), ms(5));
    }
    users.start(TASKS, world.process().await.lock("x"), ms(5));
    users
}

/// Batches of hand-offs last longer where a request takes long. The bounds are measured figures with
/// a margin. Without hand-offs, the store would allow only 100 turns in all.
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

/// Without a queue the waiter has no right to a turn, so the bound only shows that it does not starve.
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

/// The writes of one busy process that are accepted in 30 s. `is_refused` gets the time of each write.
async fn writes_beside_503(is_refused: impl FnMut(Duration) -> bool + Send + 'static) -> usize {
    let world = world_at(ms(50));
    let clock = world.clock.clone();
    let is_refused = Mutex::new(is_refused);
    world.bucket.on_request(move |request| {
        if request.verb == Verb::Put && is_refused.lock().expect("no panic")(clock.elapsed()) {
            return Fate::THROTTLED;
        }
        Fate::Plain
    });

    let users = contend(&world, &[ms(1)]).await;
    let writes = users.turns_in(seconds(30)).await.len() * 2;
    println!("{writes} writes");
    assert!(writes < 500, "the store refused too little");
    writes
}

/// A refusal costs its round trip, a read and a pause: 4 writes take 325 ms, and 30 s have room for 370.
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

/// The limit is 15 writes a second, 450 in all: one in any 67 ms, or 15 in any second.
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

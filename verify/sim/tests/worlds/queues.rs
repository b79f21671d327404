//! The rate of a lock that several hosts always want, and its requests.

use std::time::Duration;

use leaselock_test_support::bucket::Limits;
use leaselock_test_support::busy::BusyResult;

use crate::network::{Fate, Object, Verb};
use crate::world::{World, ms, run, seconds};
use crate::{Verdict, promise};

/// The number of turns that count.
const TURNS: u32 = 100;

#[derive(Debug)]
struct Figures {
    turn: Duration,
    requests_each: f64,
    longest_wait: Duration,
}

/// Starts all hosts at once. The figures begin once the world `has_settled`.
async fn contend(world: &World, holds: &[Duration], has_settled: fn(&World) -> bool) -> Figures {
    for (user, hold) in holds.iter().enumerate() {
        world.busy(user, world.process().await.lock("x"), *hold, None);
    }
    while !has_settled(world) {
        world.pass(ms(50)).await;
    }
    let (begun, mut turns) = (world.now(), 0);
    let before = world.state().network.requests;
    while turns < TURNS {
        turns += world.turns_in(ms(50)).await.len() as u32;
    }
    let state = world.state();
    let waits = (0..holds.len()).filter_map(|user| {
        let own = state.turns.iter().filter(|turn| turn.user == user && turn.at > begun);
        let times: Vec<_> =
            [begun].into_iter().chain(own.map(|turn| turn.at)).chain([state.now]).collect();
        times.windows(2).map(|two| two[1] - two[0]).max()
    });
    Figures {
        turn: (state.now - begun) / turns,
        requests_each: f64::from(state.network.requests - before) / f64::from(turns),
        longest_wait: waits.max().expect("has hosts"),
    }
}

/// A waiter that notices its turn late makes the hold longer. Others plan by that, so they could poll ever later.
pub(crate) fn queue_keeps_moving_with_few_polls() -> Verdict {
    // The shortest and the longest hold in milliseconds, and the percentage of possible turns that must happen.
    let equal = [(0, 0, 30), (5, 5, 60), (20, 20, 75), (100, 100, 70), (500, 500, 50)];
    for (shortest, longest, least) in
        equal.into_iter().chain([(0, 20, 70), (0, 200, 80), (0, 1000, 80)])
    {
        for hosts in [2, 8, 16] {
            let hold = |number| ms(shortest + (longest - shortest) * number / (hosts - 1));
            let holds: Vec<_> = (0..hosts).map(hold).collect();
            let possible = ms((shortest + longest) / 2 + 2);
            let figures = run(async |world| {
                world.state().network.round_trip = Some(ms(1));
                contend(world, &holds, |world| world.state().turns.len() > 50).await
            });
            let is_fast = figures.turn * least <= possible * 100;
            // If the holds differ, waiters cannot aim their polls at the time of their turn. The next
            // one then polls about twenty times in each hold, so that the lock is hardly ever idle.
            let most = if shortest == longest { 17.0 } else { 50.0 };
            println!("{hosts} hosts, holds of {shortest} to {longest} ms: {figures:?}");
            promise(is_fast && figures.requests_each <= most, format!("{holds:?}: {figures:?}"))?;
        }
    }
    Ok(())
}

/// Requests of equal length could show a free lock at each read.
pub(crate) fn waiter_does_not_lose_each_race() -> Verdict {
    let figures = run(async |world| {
        world.state().network.round_trip = Some(ms(1));
        contend(world, &[Duration::ZERO; 2], |world| world.now() > ms(200)).await
    });
    promise(figures.longest_wait < ms(100), format!("{figures:?}"))
}

/// The tasks of one process write without a pause, so no other write is applied. A first ticket
/// may be lost.
pub(crate) fn waiter_gets_in_between_fair_tasks_of_one_process() -> Verdict {
    [0, 1].into_iter().try_for_each(|mut lost| {
        run(async |world| {
            let lock = world.process().await.lock("x").fair();
            for _ in 0..2 {
                world.busy(0, lock.clone(), ms(20), None);
            }
            assert!(world.turns_in(seconds(3)).await.len() > 10);
            world.network(move |_, verb, object| match (verb, object) {
                (Verb::Put, Object::Ticket) if std::mem::take(&mut lost) > 0 => Fate::Lost,
                _ => Fate::Plain,
            });
            world.busy(1, world.process().await.lock("x"), ms(20), None);
            promise(
                world.turns_in(seconds(20)).await.contains(&1),
                format!("no turn, {lost} objects lost"),
            )
        })
    })
}

pub(crate) fn waiter_whose_ticket_failed_to_open_queues_later() -> Verdict {
    run(async |world| {
        for user in 0..3 {
            world.busy(user, world.process().await.lock("x").fair(), seconds(1), None);
        }
        world.pass(seconds(3)).await;
        world.network(|process, verb, object| match (process, verb, object) {
            (3, Verb::Put, Object::Ticket) => Fate::THROTTLED,
            _ => Fate::Plain,
        });
        world.busy(3, world.process().await.lock("x").fair(), ms(20), None);
        assert!(!world.turns_in(seconds(20)).await.contains(&3));
        world.network(|_, _, _| Fate::Plain);
        promise(world.turns_in(seconds(30)).await.contains(&3), "no turn".to_owned())
    })
}

/// The store takes 15 writes a second. Each write counts: one whose condition fails, and one that gets 503.
/// Requests take 58 to 62 ms, so a listing may arrive after the poll that was sent with it.
pub(crate) fn hosts_keep_their_rate_under_a_write_limit() -> Verdict {
    for (seed, (hosts, requests)) in (0..6).zip([(8, 12.0), (4, 9.0)].into_iter().cycle()) {
        let figures = run(async |world| {
            world.state().seed = seed;
            world.state().network.round_trip = Some(ms(58));
            world.bucket().configure(|profile| profile.limits = Limits::STRICT_S3);
            let mut rng = fastrand::Rng::with_seed(seed);
            world.network(move |_, _, _| Fate::Late(Duration::from_micros(rng.u64(..4_000))));
            let holds = vec![Duration::ZERO; hosts];
            contend(world, &holds, |world| world.now() >= seconds(5)).await
        });
        // A baton needs a write and half a poll for each turn: 90 ms.
        let is_fast = figures.turn * 75 <= ms(90) * 100 && figures.longest_wait <= seconds(2);
        promise(is_fast && figures.requests_each <= requests, format!("seed {seed}: {figures:?}"))?;
    }
    Ok(())
}

/// The time of 20 turns of a lone process whose listings have this fate. It drops each guard at once.
fn lone_turns(listings: Fate) -> Result<Duration, String> {
    run(async |world| {
        let lock = world.process().await.lock("x").fair();
        let (listed, has_listed) = std::sync::mpsc::channel();
        world.network(move |_, verb, _| match verb {
            Verb::List => listed.send(()).map_or(Fate::Plain, |()| listings),
            _ => Fate::Plain,
        });
        for turn in 0..20 {
            let attempt = lock.try_acquire().await;
            promise(attempt.acquired().is_some(), format!("turn {turn} finds its own guard"))?;
        }
        has_listed.try_recv().expect("has listed");
        Ok(world.now())
    })
}

pub(crate) fn call_stays_behind_a_release_that_awaits_its_listing() -> Verdict {
    [Fate::Late(ms(90)), Fate::Lost].into_iter().try_for_each(|fate| lone_turns(fate).map(drop))
}

pub(crate) fn failed_listing_delays_no_release() -> Verdict {
    let (failed, plain) = (lone_turns(Fate::THROTTLED)?, lone_turns(Fate::Plain)?);
    promise(failed <= plain, format!("{failed:?} instead of {plain:?}"))
}

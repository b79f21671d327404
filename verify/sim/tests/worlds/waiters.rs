//! Fairness, and the time and the requests that waiting takes.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use leaselock::{LockGuard, Store};
use leaselock_test_support::busy::BusyResult;

use crate::network::{Fate, Object, Verb};
use crate::world::{ROUND_TRIP, World, ms, run, seconds};
use crate::{Verdict, promise};

pub(crate) fn third_process_gets_turns_beside_two_busy_ones() -> Verdict {
    run(async |world| {
        for process in 0..2 {
            let store = world.process().await;
            for _ in 0..4 {
                world.busy(process, store.lock("x"), ms(50), None);
            }
        }
        let turns = world.turns_in(seconds(10)).await;
        assert!(turns.contains(&0) && turns.contains(&1));
        let lock = world.process().await.lock("x");
        for turn in 0..3 {
            let guard = lock.acquire_timeout(seconds(60)).await.acquired();
            world.hold(2, guard.ok_or(format!("turn {turn} did not come in 60 s"))?, ms(50)).await;
            world.pass(seconds(3)).await;
        }
        Ok(())
    })
}

/// The waiter takes a ticket after half of its TTL, and has to go back to polling.
pub(crate) fn plain_lock_works_where_nobody_may_list() -> Verdict {
    run(async |world| {
        world.network(|_, verb, _| if verb == Verb::List { Fate::DENIED } else { Fate::Plain });
        let held = world.process().await.lock("x").acquire().await.expect("acquires");
        world.busy(1, world.process().await.lock("x"), seconds(60), None);
        world.hold(0, held, seconds(25)).await;
        assert!(world.writers(Object::Ticket, "").contains(&1), "has tried the queue");

        let turns = world.turns_in(seconds(15)).await;
        let tickets = world.tickets();
        promise(turns == [1] && tickets == 0, format!("turns of {turns:?}, {tickets} tickets"))
    })
}

/// A holder that has just learned of a waiter.
async fn wanted_holder(world: &World) -> (Store, LockGuard) {
    let store = world.process().await;
    let guard = store.lock("x").acquire().await.expect("acquires");
    let lock = world.process().await.lock("x");
    world.busy(1, lock, seconds(1), None);
    world.within(seconds(60), guard.wanted()).await.expect("the waiter sets the waiter hint");
    // The waiter polls right after a renewal.
    world.pass(seconds(1)).await;
    (store, guard)
}

pub(crate) fn restarted_holder_leaves_the_lock_to_a_waiter_that_set_the_hint() -> Verdict {
    run(async |world| {
        let (_, guard) = wanted_holder(world).await;
        guard.release().await.expect("releases");
        let _again = world.process().await.lock("x").acquire().await.expect("acquires");
        promise(!world.state().turns.is_empty(), "the new process came first".to_owned())
    })
}

pub(crate) fn try_acquire_does_not_wait() -> Verdict {
    run(async |world| {
        let (store, guard) = wanted_holder(world).await;
        guard.release().await.expect("releases");
        let mut attempts = Vec::new();
        // After a release, beside a holder in the process, and in a new process.
        for store in [store.clone(), store, world.process().await] {
            let began = world.now();
            attempts.push(store.lock("x").try_acquire().await.acquired());
            let took = world.now() - began;
            promise(took <= ROUND_TRIP * 4, format!("try_acquire took {took:?}"))?;
        }
        Ok(())
    })
}

/// The holder dies, and so does the waiter before each live one.
pub(crate) fn each_dead_waiter_costs_at_most_two_leases() -> Verdict {
    [seconds(30), seconds(3)].into_iter().try_for_each(|ttl| {
        run(async |world| {
            let holder = world.process().await;
            let _held = holder.rwlock("x").ttl(ttl).writer().acquire().await.expect("acquires");
            for user in 0..10 {
                let store = world.process().await;
                let waiter = world.clone();
                tokio::spawn(async move {
                    if let Ok(guard) = store.rwlock("x").ttl(ttl).writer().acquire().await {
                        waiter.hold(user, guard, ms(20)).await;
                    }
                });
                world.pass(ms(400)).await;
            }
            world.pass(seconds(1)).await;
            assert_eq!(
                holder.rwlock("x").writer().inspect().await.expect("reads").waiters.len(),
                10
            );
            for process in [0, 1, 3, 5, 7, 9] {
                world.kill(process);
            }
            let mut times = vec![world.now()];
            assert_eq!(world.turns_in(seconds(200)).await, [1, 3, 5, 7, 9]);
            times.extend(world.state().turns.iter().map(|turn| turn.at));
            // And one poll.
            let in_time = times.windows(2).all(|two| two[1] - two[0] <= ttl * 2 + seconds(5));
            promise(in_time, format!("TTL {ttl:?}: the death and the turns at {times:?}"))
        })
    })
}

pub(crate) fn rate_recovers_after_a_burst_of_503() -> Verdict {
    run(async |world| {
        world.busy(0, world.process().await.lock("x"), ms(1), None);
        let before = world.turns_in(seconds(5)).await.len();
        world.network(|_, verb, _| if verb == Verb::Put { Fate::THROTTLED } else { Fate::Plain });
        assert!(before > 30 && world.turns_in(ms(1500)).await.len() <= 1);
        world.network(|_, _, _| Fate::Plain);
        world.pass(seconds(5)).await;
        let after = world.turns_in(seconds(5)).await.len();
        promise(after >= before * 9 / 10, format!("{before} turns in 5 s before, {after} later"))
    })
}

/// Promises that one busy process gets `least` writes accepted in 30 s. `is_refused` gets the time of each
/// write in milliseconds.
fn writes_beside_503(
    least: usize,
    mut is_refused: impl FnMut(u64) -> bool + Send + 'static,
) -> Verdict {
    run(async |world| {
        let now = Arc::<AtomicU64>::default();
        let time = Arc::clone(&now);
        world.network(move |_, verb, _| match verb == Verb::Put && is_refused(time.load(SeqCst)) {
            true => Fate::THROTTLED,
            false => Fate::Plain,
        });
        world.busy(0, world.process().await.lock("x"), ms(1), None);
        while now.fetch_add(1, SeqCst) < 30_000 {
            world.pass(ms(1)).await;
        }
        let writes = world.state().turns.len() * 2;
        assert!(writes < 500, "the store refused too little");
        println!("{writes} writes");
        promise(writes >= least, format!("{writes} writes in 30 s"))
    })
}

/// A refusal costs its round trip, a read and a pause: 4 writes take 325 ms, and 30 s have room for 370.
pub(crate) fn scattered_503_do_not_keep_lowering_the_rate() -> Verdict {
    let mut count = 0;
    writes_beside_503(370 * 3 / 5, move |_| {
        count += 1;
        count % 5 == 0
    })
}

/// The limit is 15 writes a second, 450 in all: one in any 67 ms, or 15 in any second.
pub(crate) fn rate_nears_a_limit_that_counts_refused_writes() -> Verdict {
    [(1, 67), (15, 1000)].into_iter().try_for_each(|(most, window)| {
        let mut recent = Vec::new();
        writes_beside_503(450 * 4 / 5, move |now| {
            recent.retain(|at| now - at < window);
            recent.push(now);
            recent.len() > most
        })
    })
}

pub(crate) fn one_wrong_wall_clock_does_not_slow_the_queue() -> Verdict {
    let [right, ahead, behind] = [0, 5, -5].map(|error| {
        run(async |world| {
            for (user, ahead) in [error, 0, 0, 0].into_iter().enumerate() {
                world.busy(user, world.process_ahead(ahead).await.lock("x"), ms(300), None);
            }
            let turns = world.turns_in(seconds(40)).await;
            assert!((0..4).all(|user| turns.contains(&user)));
            turns.len()
        })
    });
    let turns = format!("{right} turns, but {ahead} or {behind} with one wrong clock");
    promise(ahead.min(behind) >= right * 4 / 5, turns)
}

/// The caller stops waiting while the library completes a write, which then loses its race.
pub(crate) fn acquisition_that_was_given_up_sets_no_waiter_hint() -> Verdict {
    run(async |world| {
        let (lost, losses) = std::sync::mpsc::sync_channel(3);
        world.network(move |process, verb, object| match (process, verb, object) {
            (0, Verb::Put, Object::Record) if lost.try_send(()).is_ok() => Fate::Lost,
            _ => Fate::Plain,
        });
        let lock = world.process_without_hedging().await.lock("x");
        assert!(world.within(seconds(12), lock.acquire()).await.is_none());
        let _held = world.process().await.lock("x").acquire().await.expect("acquires");
        world.pass(seconds(20)).await;
        assert_eq!(losses.try_iter().count(), 3, "the write lasted for half of the TTL");
        promise(world.writers(Object::Record, "wanted_since").is_empty(), "it did".to_owned())
    })
}

pub(crate) fn long_wait_costs_one_write_of_the_record() -> Verdict {
    run(async |world| {
        let (_, held) = wanted_holder(world).await;
        world.pass(seconds(600)).await;
        assert!(held.is_held());
        let writes =
            world.writers(Object::Record, "").iter().filter(|writer| **writer == 1).count();
        promise(writes == 1, format!("{writes} writes in 10 minutes"))
    })
}

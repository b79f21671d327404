//! Processes that have not watched the holder, and depend on the store's clock.

use std::time::Duration;

use futures::future::join;
use leaselock::{Break, LockGuard};
use leaselock_test_support::busy::BusyResult;

use crate::network::{Fate, Object, Verb};
use crate::world::{World, ms, run, seconds};
use crate::{Verdict, promise};

/// Process 0 acquires the lock and dies.
async fn dead_holder(world: &World) -> LockGuard {
    let guard = world.process().await.lock("x").acquire().await.expect("acquires");
    world.kill(0);
    guard
}

/// Process 0 acquires the lock. To be `under_ticket`, it first waits for process 1, and its entry then
/// stays under its ticket until its first renewal.
async fn first_holder(world: &World, under_ticket: bool) -> LockGuard {
    let (lock, other) = (world.process().await.lock("x"), world.process().await.lock("x"));
    if !under_ticket {
        return lock.acquire().await.expect("acquires");
    }
    let (before, fair) = (other.acquire().await.expect("acquires"), lock.fair());
    let releases = async {
        world.pass(seconds(1)).await;
        before.release().await.expect("releases");
    };
    let (guard, ()) = join(fair.acquire(), releases).await;
    assert!(other.inspect().await.expect("reads").holders[0].ticket.is_some());
    guard.expect("acquires")
}

/// The calls of a newcomer: `try_acquire`, with a limit, and without one.
const LIMITS: [Option<Duration>; 3] = [Some(Duration::ZERO), Some(seconds(5)), None];

async fn enters_at_once(world: &World, limit: Option<Duration>) -> Verdict {
    let (lock, came) = (world.process().await.lock("x"), world.now());
    let attempt = match limit {
        Some(Duration::ZERO) => lock.try_acquire().await,
        limit => lock.acquire_timeout(limit).await,
    };
    let guard = attempt.acquired();
    let guard = guard.ok_or(format!("a newcomer with the limit {limit:?} found the lock held"))?;
    assert_eq!(guard.previous().expect("there was a holder").ended.as_str(), "expired");
    let took = world.now() - came;
    promise(took < seconds(2), format!("a newcomer waited for {took:?}"))
}

pub(crate) fn store_clock_that_is_set_ends_no_lease() -> Verdict {
    for (before, after) in [(0, 60), (0, -60), (60, 0), (-60, 0), (-3600, 3600)] {
        for under_ticket in [false, true] {
            run(async |world| {
                world.state().store_ahead = before;
                let _held = first_holder(world, under_ticket).await;
                world.pass(seconds(4)).await;
                world.state().store_ahead = after;
                let second = world.process().await.lock("x").try_acquire().await;
                assert!(
                    before >= 0 || world.writers(Object::Scratch, "").contains(&2),
                    "did not ask"
                );
                let is_refused = second.is_busy();
                promise(
                    is_refused,
                    format!("two holders: the clock went from {before} to {after} s"),
                )
            })?;
        }
    }
    Ok(())
}

pub(crate) fn newcomer_enters_at_once_after_a_death() -> Verdict {
    for limit in LIMITS {
        for holder_ahead in [0, -86_400, 86_400] {
            run(async |world| {
                let lock = world.process_ahead(holder_ahead).await.lock("x");
                let _dead = lock.acquire().await.expect("acquires");
                world.kill(0);
                world.pass(seconds(35)).await;
                enters_at_once(world, limit).await
            })?;
        }
    }
    Ok(())
}

pub(crate) fn newcomer_enters_at_once_after_holder_and_waiters_died() -> Verdict {
    LIMITS.into_iter().try_for_each(|limit| {
        run(async |world| {
            let _dead = dead_holder(world).await;
            for process in 1..=3 {
                world.busy(process, world.process().await.lock("x").fair(), ms(1), None);
                world.pass(seconds(1)).await;
                world.kill(process);
            }
            world.pass(seconds(35)).await;
            assert_eq!(world.writers(Object::Ticket, ""), [1, 2, 3]);
            enters_at_once(world, limit).await
        })
    })
}

pub(crate) fn newcomers_that_queue_and_give_up_keep_no_lease_young() -> Verdict {
    [4, 20].into_iter().try_for_each(|limit| {
        run(async |world| {
            let dead = dead_holder(world).await;
            while world.now() < seconds(300) {
                let store = world.process().await;
                let attempt = store.lock("x").fair().acquire_timeout(seconds(limit)).await;
                if attempt.acquired().is_some() {
                    break;
                }
                store.shutdown().await;
            }
            assert!(!dead.is_held() && world.writers(Object::Record, "wanted_since").len() > 1);
            // The lease, the margin of the store's clock, and one poll.
            promise(world.now() < seconds(40), format!("no holder for {:?}", world.now()))
        })
    })
}

pub(crate) fn waiter_hint_keeps_no_lease_young() -> Verdict {
    LIMITS.into_iter().try_for_each(|limit| {
        run(async |world| {
            let _dead = dead_holder(world).await;
            world.until(seconds(5)).await;
            let attempt = world.process().await.lock("x").acquire_timeout(seconds(25)).await;
            assert!(attempt.is_busy());
            assert_eq!(world.writers(Object::Record, "wanted_since"), [1]);
            world.until(seconds(37)).await;
            enters_at_once(world, limit).await
        })
    })
}

pub(crate) fn break_keeps_no_lease_young() -> Verdict {
    [false, true].into_iter().try_for_each(|under_ticket| {
        run(async |world| {
            let dead = first_holder(world, under_ticket).await;
            world.kill(0);
            world.until(seconds(25)).await;
            let order = Break::expecting(dead.token());
            let broken = world.process().await.lock("x").break_lease(order).await;
            assert!(broken.expect("breaks").pending.is_some(), "the entry has only a mark");
            world.until(seconds(37)).await;
            let attempt = world.process().await.lock("x").try_acquire().await;
            let enters = attempt.acquired().is_some();
            promise(enters, format!("still held; under a ticket: {under_ticket}"))
        })
    })
}

/// The wall clocks of these newcomers agree with any age, so only the Last-Modified time protects
/// the holder.
pub(crate) fn last_modified_in_an_entry_ends_no_renewed_lease() -> Verdict {
    run(async |world| {
        let held = world.process().await.lock("x").acquire().await.expect("acquires");
        for _ in 0..12 {
            let lock = world.process_ahead(3600).await.lock("x").fair();
            let attempt = lock.acquire_timeout(seconds(7)).await;
            promise(attempt.is_busy(), format!("two holders at {:?}", world.now()))?;
        }
        assert!(held.is_held() && world.writers(Object::Record, "stamped_at").len() >= 12);
        Ok(())
    })
}

pub(crate) fn abandoned_takeover_hides_no_crash() -> Verdict {
    run(async |world| {
        let _dead = dead_holder(world).await;
        world.pass(seconds(40)).await;
        world.network(|process, verb, object| match (process, verb, object) {
            (1, Verb::Put, Object::Record) => Fate::Late(seconds(2)),
            _ => Fate::Plain,
        });
        let lock = world.process().await.lock("x");
        assert!(world.within(seconds(1), lock.acquire()).await.is_none());
        world.pass(seconds(10)).await;
        assert_eq!(world.writers(Object::Record, ""), [0, 1, 1], "a takeover and its undoing");
        let guard = world.process().await.lock("x").acquire().await.expect("acquires");
        let ended = guard.previous().expect("there was a holder").ended.to_string();
        promise(ended == "expired", format!("the next holder learns {ended:?}"))
    })
}

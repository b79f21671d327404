//! Late, doubled and lost requests for every kind of object, and old listings.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use leaselock_test_support::busy::BusyResult;

use crate::network::{Fate, Object, Verb};
use crate::world::{World, ms, run, seconds};
use crate::{Verdict, promise};

async fn busy_processes(world: &World, count: usize) {
    for user in 0..count {
        world.busy(user, world.process().await.lock("x"), ms(20), None);
    }
}

/// Each of the next windows of 3 s has turns.
async fn keeps_moving(world: &World, windows: usize) -> Verdict {
    let mut turns = Vec::new();
    for _ in 0..windows {
        turns.push(world.turns_in(seconds(3)).await.len());
    }
    promise(turns.iter().all(|turns| *turns >= 5), format!("turns in 3 s each: {turns:?}"))
}

pub(crate) fn late_duplicate_of_a_ticket_costs_at_most_its_ttl() -> Verdict {
    run(async |world| {
        busy_processes(world, 4).await;
        world.pass(seconds(3)).await;
        let mut fault = Some(Fate::Doubled(seconds(5)));
        world.network(move |_, verb, object| {
            fault.take_if(|_| (verb, object) == (Verb::Put, Object::Ticket)).unwrap_or(Fate::Plain)
        });
        assert!(world.turns_in(seconds(5)).await.len() > 20, "the ticket has had its turn");
        // Nobody can tell the copy from the ticket of a waiter that has just died.
        world.pass(seconds(38)).await;
        assert_eq!(world.state().network.created_again, 1);
        keeps_moving(world, 3).await
    })
}

/// A process tries a deletion before it creates its first ticket, to learn whether it has that right.
pub(crate) fn late_duplicate_of_the_first_deletion_ends_no_ticket() -> Verdict {
    run(async |world| {
        let held = world.process().await.lock("x").acquire().await.expect("acquires");
        let (doubled, has_doubled) = std::sync::mpsc::channel();
        world.network(move |_, verb, object| match (verb, object) {
            (Verb::Delete, Object::Ticket) if doubled.send(()).is_ok() => Fate::Doubled(seconds(3)),
            _ => Fate::Plain,
        });
        for user in 1..=2 {
            world.busy(user, world.process().await.lock("x").fair(), seconds(8), None);
        }
        world.hold(0, held, seconds(2)).await;
        world.pass(seconds(5)).await;
        has_doubled.try_recv().expect("has tried a deletion");
        promise(world.tickets() == 2, format!("{} tickets", world.tickets()))
    })
}

/// Tickets that are gone get turns, and each holds up the queue until a read shows that. But the
/// listings then catch up, so no pause is much longer than their age.
pub(crate) fn old_listings_stop_the_queue_only_for_their_age() -> Verdict {
    run(async |world| {
        world.bucket().configure(|profile| profile.listing_age = seconds(10));
        busy_processes(world, 8).await;
        world.pass(seconds(10)).await;
        for _ in 0..4 {
            let turns = world.turns_in(seconds(15)).await.len();
            promise(turns >= 5, format!("{turns} turns in the 15 s before {:?}", world.now()))?;
        }
        assert!(world.bucket().listed_after_deletion() > 0);
        Ok(())
    })
}

/// The ticket had no turn, so no history shows it. Its process never reads the record again.
pub(crate) fn ticket_of_a_cancelled_acquisition_expires() -> Verdict {
    abandoned_tickets(1)
}

/// The second one is first in the queue, but no call of it watches the holder.
pub(crate) fn abandoned_tickets_in_a_row_expire() -> Verdict {
    abandoned_tickets(2)
}

fn abandoned_tickets(count: u32) -> Verdict {
    run(async |world| {
        let (leaver, other) = (world.process().await, world.process().await);
        world.hold(1, other.lock("x").acquire().await.expect("acquires"), ms(1)).await;
        let held = other.lock("x").acquire().await.expect("acquires");
        world.network(|process, verb, object| match (process, verb, object) {
            (0, Verb::Put, Object::Ticket) => Fate::Doubled(seconds(60)),
            _ => Fate::Plain,
        });
        for _ in 0..count {
            let attempt = leaver.lock("x").fair().acquire_timeout(seconds(1)).await;
            assert!(attempt.is_busy());
        }
        world.hold(1, held, seconds(1)).await;
        world.pass(seconds(60)).await;
        assert_eq!(world.state().network.created_again, count as usize);
        busy_processes(world, 3).await;
        world.pass(seconds(38) * count).await;
        keeps_moving(world, 2).await?;
        assert_eq!(world.writers(Object::Ticket, "expired").len(), count as usize, "were ended");
        Ok(())
    })
}

/// Hand-offs and the queue together. `LEASELOCK_WORLDS` sets the number of seeds.
pub(crate) fn default_options_survive_faults_of_every_request() -> Verdict {
    let is_long = std::env::var("LEASELOCK_TESTS").is_ok_and(|tests| tests == "long");
    let seeds = std::env::var("LEASELOCK_WORLDS").map(|seeds| seeds.parse().expect("is a number"));
    let hit = Hit::default();
    let mut together = 0;
    for seed in 0..seeds.unwrap_or(if is_long { 300 } else { 8 }) {
        together += usize::from(run(async |world| random_world(world, seed, &hit).await)?);
    }
    assert!(together > 0, "no run had hand-offs and holders from the queue");
    let hit = hit.lock().expect("no panic");
    assert!(hit.iter().any(|(_, object, _)| *object == Object::Scratch), "no fault of Scratch");
    for object in [Object::Record, Object::Ticket] {
        for fault in 0..3 {
            assert!(hit.contains(&(Verb::Put, object, fault)), "no fault {fault} of {object:?}");
        }
    }
    Ok(())
}

/// The kinds of requests that met a fault, with its number.
type Hit = Arc<Mutex<BTreeSet<(Verb, Object, usize)>>>;

/// Returns whether all mechanisms were in use.
async fn random_world(world: &World, seed: u64, hit: &Hit) -> Result<bool, String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    world.state().seed = seed;
    world
        .bucket()
        .configure(|profile| profile.listing_age = seconds([0, 0, 2, 10][rng.usize(..4)]));
    let (mut dice, percent, hit) = (rng.fork(), rng.u32(1..=10), Arc::clone(hit));
    world.network(move |_, verb, object| {
        // Requests for other objects are rarer.
        if dice.u32(..100) >= if object == Object::Record { percent } else { 25 } {
            return Fate::Late(ms(dice.u64(..20)));
        }
        let (fault, by) = (dice.usize(..8) % 5, ms(dice.u64(..12_000)));
        hit.lock().expect("no panic").insert((verb, object, fault));
        [Fate::Late(by), Fate::Doubled(by), Fate::Lost, Fate::Unanswered, Fate::THROTTLED][fault]
    });
    let processes = rng.usize(3..=5);
    for process in 0..processes {
        let lock = world.process().await.lock("x");
        let lock = if rng.u8(..4) == 0 { lock.fair() } else { lock };
        for task in 0..rng.usize(1..=4) {
            let limit = (task > 0 && rng.bool()).then(|| ms(rng.u64(100..3000)));
            world.busy(process, lock.clone(), ms(rng.u64(20..80)), limit);
        }
    }
    world.pass(seconds(rng.u64(10..30))).await;
    world.kill(0);
    world.state().store_ahead = [0, 60, -60][rng.usize(..3)];
    world.until(seconds(40)).await;
    world.network(move |_, _, _| Fate::Late(ms(rng.u64(..20))));
    // The last duplicates arrive.
    world.pass(seconds(12)).await;
    let mut waiting: BTreeSet<_> = (1..processes).collect();
    while !waiting.is_empty() {
        let turns = world.turns_in(seconds(1)).await;
        waiting.retain(|process| !turns.contains(process));
        promise(world.now() < seconds(240), format!("seed {seed}: no turn for {waiting:?}"))?;
    }
    // No write is that fast.
    let is_handed_on = world.state().turns.windows(2).any(|two| two[1].at - two[0].at < ms(45));
    let wrote = |object, text| !world.writers(object, text).is_empty();
    Ok(is_handed_on && wrote(Object::Ticket, "") && wrote(Object::Record, r#""ticket":"#))
}

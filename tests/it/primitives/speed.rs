//! How long callers wait, in virtual time, on a store whose reads take 25 ms and whose writes 60 ms.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use leaselock::clock::Clock;
use leaselock::once::Outcome;
use leaselock::{FencingToken, Lock, LockGuard, PollPolicy, Store};
use leaselock_test_support::bucket::{Bucket, Verb};
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::exclusion::ExclusionChecker;

const SECOND: Duration = Duration::from_secs(1);
/// Half of a read, and of a write or a listing, are multiples of this.
const STEP: Duration = Duration::from_micros(2500);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn mean(times: &[Duration]) -> Duration {
    times.iter().sum::<Duration>() / times.len() as u32
}

struct World {
    clock: ManualClock,
    objects: Bucket,
}

impl World {
    fn new() -> Self {
        let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
        objects.stamp_by(&clock);
        Self { clock, objects }
    }

    /// A process on a host of its own, and its requests.
    async fn counted_process(&self, seed: u64) -> (Store, Bucket) {
        let own = Bucket::new(self.objects.as_store());
        let store = self.clock.process(own.as_store()).seed(seed).open().await.expect("opens");
        own.delay_each_way(&self.clock, |request| match request.verb {
            Verb::Get => ms(25) / 2,
            _ => ms(60) / 2,
        });
        (store, own)
    }

    async fn process(&self, seed: u64) -> Store {
        self.counted_process(seed).await.0
    }

    async fn run<T>(&self, scene: impl Future<Output = T>) -> T {
        self.clock.passing_in_steps(STEP, scene).await
    }

    async fn sleep(&self, time: Duration) {
        self.clock.sleep_until(self.clock.now().boot.plus(time)).await;
    }

    /// The time from the end of a `hold` until `waiter`, which has waited all along, has the lock.
    async fn gap(&self, holder: &Lock, hold: Duration, waiter: &Lock) -> Duration {
        let guard = holder.acquire().await.expect("acquires");
        let holding = async {
            self.sleep(hold).await;
            let ended = self.clock.now();
            guard.release().await.expect("releases");
            ended
        };
        let waiting = async { (waiter.acquire().await.expect("acquires"), self.clock.now()) };

        let (ended, (next, acquired)) = tokio::join!(holding, waiting);
        next.release().await.expect("releases");
        acquired.since(ended)
    }
}

#[tokio::test]
async fn waiter_on_another_host_has_the_lock_soon_after_a_long_hold() {
    let world = World::new();
    let (holder, waiter) = (world.process(1).await.lock("x"), world.process(2).await.lock("x"));
    let mut gaps = Vec::new();
    for seconds in (20..40).chain([120]) {
        gaps.push(world.run(world.gap(&holder, SECOND * seconds, &waiter)).await);
    }

    println!("a mean gap of {:?}", mean(&gaps));
    assert!(mean(&gaps) <= ms(400), "{gaps:?}");
    assert!(gaps.iter().all(|gap| *gap <= ms(750)), "{gaps:?}");
}

#[tokio::test]
async fn duplicate_of_once_has_the_result_soon_after_the_work() {
    let world = World::new();
    let (first, second) = (world.process(1).await, world.process(2).await);
    let mut delays = Vec::new();
    for tenths in 2..=30 {
        let key = format!("payments/{tenths}");
        let paying = async {
            let mut ended = world.clock.now();
            let work = async |_: &LockGuard| {
                world.sleep(ms(100) * tenths).await;
                ended = world.clock.now();
                Ok::<_, Infallible>(tenths)
            };
            assert!(matches!(first.once(&key).run(work).await, Ok(Outcome::Ran(_))));
            ended
        };
        let repeating = async {
            world.sleep(ms(100)).await;
            let outcome = second.once(&key).run(async |_| Ok::<u32, Infallible>(0)).await;
            assert!(matches!(outcome, Ok(Outcome::AlreadyDone(result)) if result == tenths));
            world.clock.now()
        };
        let (ended, answered) = world.run(async { tokio::join!(paying, repeating) }).await;
        delays.push(answered.since(ended));
    }

    println!("a mean delay of {:?}", mean(&delays));
    assert!(mean(&delays) <= ms(130), "{delays:?}");
}

#[tokio::test]
async fn waiters_poll_often_at_the_front_and_rarely_behind_or_when_told_so() {
    let rarely = PollPolicy::new().longest(15 * SECOND);
    // The policy of the first waiter, and its reads in a minute. It renews its ticket six times.
    for (policy, expected) in [(PollPolicy::new(), 115..=140), (rarely, 5..=8)] {
        let world = World::new();
        let holder = world.process(0).await.lock("x");
        let _guard = world.run(holder.acquire()).await.expect("acquires");
        let mut requests = Vec::new();
        for seed in 1..=10 {
            let (store, own) = world.counted_process(seed).await;
            let policy = if seed == 1 { policy } else { PollPolicy::new() };
            tokio::spawn(async move { store.lock("x").fair().polling(policy).acquire().await });
            world.run(world.sleep(SECOND)).await;
            requests.push(own);
        }
        world.clock.pass(240 * SECOND).await;
        requests.iter().for_each(Bucket::reset);
        world.run(world.sleep(60 * SECOND)).await;

        let reads: Vec<_> = requests.iter().map(|own| own.counts().reads()).collect();
        assert!(expected.contains(&reads[0]), "{reads:?}");
        // It also looks after the ticket before its own.
        assert!(reads[9] <= 24, "{reads:?}");
    }
}

/// Others may give the lock to a ticket at any time, and then all wait for its owner.
#[tokio::test]
async fn waiter_with_a_ticket_polls_as_often_as_it_renews_whatever_its_policy_says() {
    let hour = 3600 * SECOND;
    let rarely = PollPolicy::new().shortest(hour).longest(hour);
    for (ttl, most) in [(6 * SECOND, 2 * SECOND), (hour, 20 * SECOND)] {
        let world = World::new();
        let (holder, waiter) = (world.process(1).await, world.process(2).await);
        let pairs = [
            (holder.lock("x"), waiter.lock("x").fair()),
            (holder.rwlock("y").writer(), waiter.rwlock("y").reader()),
        ];
        for (holder, waiter) in pairs {
            // The holder's lease is so long that the waiter never reads to see whether it has expired.
            let (holder, waiter) = (holder.ttl(hour), waiter.ttl(ttl).polling(rarely));
            let gap = world.run(world.gap(&holder, 3 * SECOND, &waiter)).await;
            assert!(gap <= most + ms(250), "{gap:?} with a TTL of {ttl:?}");
        }
    }
}

#[tokio::test]
async fn task_that_polls_rarely_does_not_slow_down_another_of_its_process() {
    let world = World::new();
    let (holder, lock) = (world.process(1).await.lock("x"), world.process(2).await.lock("x"));
    let steady = lock.clone().polling(PollPolicy::new().shortest(4 * SECOND).longest(4 * SECOND));
    let other_task = async {
        world.sleep(SECOND / 2).await;
        steady.acquire().await.expect("acquires").release().await.expect("releases");
    };

    let both = async { tokio::join!(world.gap(&holder, SECOND, &lock), other_task) };
    let (gap, ()) = world.run(both).await;
    assert!(gap <= ms(500), "{gap:?}");
}

fn names(numbers: impl IntoIterator<Item = u64>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("accounts/{number:03}")).collect()
}

#[tokio::test]
async fn lock_all_takes_a_hundred_free_names_in_a_few_round_trips() {
    let world = World::new();
    // This store's responses have no dates, so the first token of a new name would cost extra requests.
    let other = world.process(1).await.lock_all(names(0..100));
    let used = world.run(other.acquire()).await.expect("acquires");
    world.run(used.release()).await.expect("releases");
    let (store, own) = world.counted_process(2).await;
    own.reset();

    let began = world.clock.now();
    let guard = world.run(store.lock_all(names(0..100)).acquire()).await.expect("acquires");
    let took = world.clock.now().since(began);
    println!("100 names in {took:?}");
    assert!(took <= ms(600), "{took:?}");
    assert_eq!((guard.guards().len(), own.counts().total()), (100, 200));
}

/// Lets one process for each of these `sets` lock it ten times for 0.1 s. Returns their waits.
async fn keep_locking(sets: Vec<Vec<String>>) -> Vec<Duration> {
    let world = World::new();
    let checkers: BTreeMap<_, _> =
        sets.iter().flatten().map(|name| (name.as_str(), ExclusionChecker::new())).collect();
    let mut locks = Vec::new();
    for (seed, set) in (1..).zip(&sets) {
        locks.push(world.process(seed).await.lock_all(set));
    }

    let processes = locks.iter().map(async |all| {
        let mut waits = Vec::new();
        for _ in 0..10 {
            let began = world.clock.now();
            let guard = all.acquire_timeout(120 * SECOND).await.expect("does not deadlock");
            waits.push(world.clock.now().since(began));

            let enter = |(name, token): (&str, FencingToken)| checkers[name].enter(token.get());
            let inside: Vec<_> = guard.tokens().into_iter().map(enter).collect();
            world.sleep(ms(100)).await;
            drop(inside);
            guard.release().await.expect("releases");
        }
        waits
    });
    let waits = world.run(join_all(processes)).await.concat();
    for checker in checkers.values() {
        checker.assert_clean();
    }
    waits
}

#[tokio::test]
async fn four_processes_that_keep_locking_the_same_twenty_names_wait_briefly() {
    let waits = keep_locking(vec![names(0..20); 4]).await;

    println!("a mean wait of {:?}, at most {:?}", mean(&waits), waits.iter().max());
    assert!(mean(&waits) <= ms(2500), "{waits:?}");
}

/// Each begins with a name of its own, so they meet in the middle of their windows.
#[tokio::test]
async fn processes_that_keep_locking_overlapping_names_do_not_deadlock() {
    let set = |own: u64| names((10..30).filter(|number| number % 5 != own).chain([own]));
    assert_eq!(keep_locking((0..5).map(set).collect()).await.len(), 50);
}

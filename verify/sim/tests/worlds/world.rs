//! Virtual time, processes, and users that watch for a second holder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, WallTime};
use leaselock::{Lock, LockGuard, Store, StoreBuilder, TaskRuntime};
use leaselock_test_support::bucket::{Bucket, Dates};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::network::Network;

pub(crate) const ROUND_TRIP: Duration = ms(50);

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The reading at `now` of a wall clock that is `ahead` by a number of seconds.
fn wall(now: Duration, ahead: i64) -> WallTime {
    WallTime::from_micros((1_795_000_000 + ahead) * 1_000_000).plus(now)
}

/// Runs `story`. Time jumps to the next sleeper whenever all tasks wait.
pub(crate) fn run<T>(story: impl AsyncFnOnce(&World) -> T) -> T {
    let world = World::default();
    let bucket = Bucket::in_memory();
    bucket.stamp_by(&Clocks { world: world.clone(), owner: Owner::Store });
    bucket.configure(|profile| profile.dates = Some(Dates::WHOLE_SECONDS));
    world.state().bucket = Some(bucket);

    let idle = world.clone();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.on_thread_park(move || idle.wake_next()).build().expect("starts");
    let result = runtime.block_on(story(&world));
    assert_eq!(world.state().violation, None);

    // The bucket's clock refers to the world, so neither would ever be freed.
    drop(runtime);
    world.state().bucket = None;
    result
}

#[derive(Clone, Default)]
pub(crate) struct World(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) now: Duration,
    pub(crate) seed: u64,
    pub(crate) network: Network,
    /// The error of the store's clock, in seconds.
    pub(crate) store_ahead: i64,
    /// No request of these processes arrives any more. Processes count from 0, in the order of their start.
    pub(crate) dead: BTreeSet<usize>,
    pub(crate) turns: Vec<Turn>,
    bucket: Option<Bucket>,
    processes: usize,
    sleepers: BTreeMap<Duration, Vec<oneshot::Sender<()>>>,
    holder: std::sync::Weak<LockGuard>,
    violation: Option<String>,
}

/// One acquisition by a user.
pub(crate) struct Turn {
    pub(crate) at: Duration,
    pub(crate) user: usize,
    token: u64,
}

impl World {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn bucket(&self) -> Bucket {
        self.state().bucket.clone().expect("the world runs")
    }

    pub(crate) fn now(&self) -> Duration {
        self.state().now
    }

    pub(crate) async fn pass(&self, time: Duration) {
        self.until(self.now() + time).await;
    }

    pub(crate) async fn until(&self, time: Duration) {
        if time > self.now() {
            let (wake, woken) = oneshot::channel();
            self.state().sleepers.entry(time).or_default().push(wake);
            let _ = woken.await;
        }
    }

    /// Drops `work` after `limit`.
    pub(crate) async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            output = work => Some(output),
            () = self.pass(limit) => None,
        }
    }

    pub(crate) async fn process(&self) -> Store {
        self.process_ahead(0).await
    }

    /// A process whose wall clock is `ahead` by a number of seconds.
    pub(crate) async fn process_ahead(&self, ahead: i64) -> Store {
        self.builder(ahead).open().await.expect("opens")
    }

    /// A process that sends no copies of slow requests, for a network that counts them.
    pub(crate) async fn process_without_hedging(&self) -> Store {
        self.builder(0).without_hedging().open().await.expect("opens")
    }

    fn builder(&self, ahead: i64) -> StoreBuilder {
        let (process, seed) = {
            let mut state = self.state();
            state.processes += 1;
            (state.processes - 1, state.seed * 1000 + state.processes as u64)
        };
        Store::from_object_store(self.connect(process).as_store())
            .clock(Arc::new(Clocks { world: self.clone(), owner: Owner::Host { ahead } }))
            .seed(seed)
            .check_preconditions(false)
            .runtime(TaskRuntime::Current)
    }

    pub(crate) fn kill(&self, process: usize) {
        self.state().dead.insert(process);
    }

    /// Starts a task that acquires `lock` again and again. Each call gives up after `limit`.
    pub(crate) fn busy(
        &self,
        user: usize,
        lock: Lock,
        hold: Duration,
        limit: Option<Duration>,
    ) -> JoinHandle<()> {
        let world = self.clone();
        tokio::spawn(async move {
            loop {
                match lock.acquire_timeout(limit).await {
                    Ok(guard) => world.hold(user, guard, hold).await,
                    _ => world.pass(seconds(1)).await,
                }
            }
        })
    }

    /// Counts a turn, and releases the lock after `time`.
    pub(crate) async fn hold(&self, user: usize, guard: LockGuard, time: Duration) {
        let (guard, before) = (Arc::new(guard), self.state().holder.upgrade());
        let overlaps = before.is_some_and(|before| before.is_held());
        if guard.is_held() {
            let mut state = self.state();
            let (at, token) = (state.now, guard.token().get());
            if overlaps || state.turns.last().is_some_and(|last| last.token >= token) {
                let seed = state.seed;
                state.violation =
                    Some(format!("seed {seed}, {at:?}: two holders, or an old token"));
            }
            state.turns.push(Turn { at, user, token });
            state.holder = Arc::downgrade(&guard);
        }
        self.pass(time).await;
        let _ = Arc::into_inner(guard).expect("has one owner").release().await;
    }

    /// Lets `time` pass, and returns the user of each turn in it.
    pub(crate) async fn turns_in(&self, time: Duration) -> Vec<usize> {
        let before = self.state().turns.len();
        self.pass(time).await;
        self.state().turns[before..].iter().map(|turn| turn.user).collect()
    }

    fn wake_next(&self) {
        let mut state = self.state();
        loop {
            let (at, sleepers) = state.sleepers.pop_first().expect("all tasks wait forever");
            assert!(at < seconds(86_400), "the world does not end");
            state.now = at;
            if sleepers.into_iter().filter_map(|sleeper| sleeper.send(()).ok()).count() > 0 {
                return;
            }
        }
    }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("World")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Clocks {
    world: World,
    owner: Owner,
}

#[derive(Clone, Copy, Debug)]
enum Owner {
    /// Its wall clock is `ahead` by a number of seconds.
    Host { ahead: i64 },
    /// A story can set its wall clock at any time.
    Store,
}

impl Clocks {
    pub(crate) fn exact(world: &World) -> Self {
        Self { world: world.clone(), owner: Owner::Host { ahead: 0 } }
    }
}

impl Clock for Clocks {
    fn now(&self) -> ClockReading {
        let now = self.world.now();
        let ahead = match self.owner {
            Owner::Host { ahead } => ahead,
            Owner::Store => self.world.state().store_ahead,
        };
        ClockReading { boot: BootTime::new(now), wall: wall(now, ahead) }
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let world = self.world.clone();
        Box::pin(async move { world.until(until.since_origin()).await })
    }
}

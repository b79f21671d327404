//! Three clocks for tests:
//!
//! - [`VirtualClock`] advances whenever all tasks are waiting.
//! - [`ManualClock`] advances only when the test tells it to.
//! - [`HookedClock`] alters the readings of another clock.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, WallTime};
use leaselock::{Store, StoreBuilder, TaskRuntime};
use object_store::ObjectStore;
use tokio::time::Instant;

/// The host's uptime at the start of a test.
const UPTIME: Duration = Duration::from_hours(1);

/// The wall time at the start of a test, in microseconds since 1970. This is in November 2026.
const START_MICROS: i64 = 1_795_000_000_000_000;

/// A [`Clock`] based on tokio's paused time, which jumps to the next timer whenever all tasks are
/// waiting.
///
/// Timers are rounded up to whole milliseconds. Clones share the same time.
#[derive(Clone, Debug)]
pub struct VirtualClock {
    start: Instant,
    wall_at_start: WallTime,
    /// The number of tokio seconds per second of this clock.
    scale: u32,
}

#[allow(clippy::disallowed_methods, reason = "tokio's clock is paused")]
impl VirtualClock {
    /// Creates a clock that starts in 2026, on a host that booted an hour ago.
    ///
    /// # Panics
    /// Panics unless the test uses `#[tokio::test(start_paused = true)]`.
    #[allow(clippy::new_without_default, reason = "it depends on the runtime")]
    pub fn new() -> Self {
        Self::starting_at(WallTime::from_micros(START_MICROS))
    }

    /// Like [`new`](Self::new), but the wall clock starts at `wall`.
    pub fn starting_at(wall: WallTime) -> Self {
        let start = Instant::now();
        // If time weren't paused, the test would wait in real time, perhaps for a year.
        assert!(start.elapsed().is_zero(), "this test needs #[tokio::test(start_paused = true)]");
        Self { start, wall_at_start: wall, scale: 1 }
    }

    /// Like [`new`](Self::new), but timers are accurate to the microsecond.
    ///
    /// This clock runs a thousand times slower than tokio's, so the test must not use tokio's
    /// timers directly.
    pub fn precise() -> Self {
        Self { scale: 1000, ..Self::new() }
    }

    /// Returns the time since the clock was created.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed() / self.scale
    }

    /// Sleeps for `time`. Meanwhile, all tasks on this thread run as they become due.
    pub async fn pass(&self, time: Duration) {
        self.pass_until(self.elapsed() + time).await;
    }

    /// Sleeps until `elapsed` has passed since the clock was created.
    pub async fn pass_until(&self, elapsed: Duration) {
        self.sleep_until(BootTime::new(UPTIME + elapsed)).await;
    }

    /// Awaits `work`, or drops it and returns `None` after `limit`.
    pub async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout(limit * self.scale, work).await.ok()
    }

    /// Awaits `work` with a timeout.
    ///
    /// # Panics
    /// Panics if `work` takes longer than `limit`.
    #[track_caller]
    pub fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        let caller = std::panic::Location::caller();
        // Without the box, each layer of futures would hold its own copy of `work`, and a large one
        // would overflow the stack.
        let work = Box::pin(work);
        async move {
            let output = self.timeout(limit, work).await;
            output.unwrap_or_else(|| panic!("{caller}: not done within {limit:?}"))
        }
    }

    /// Awaits `work`, and returns its output and how long it took.
    pub async fn timed<T>(&self, work: impl Future<Output = T>) -> (T, Duration) {
        let began = self.elapsed();
        let output = work.await;
        (output, self.elapsed() - began)
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> ClockReading {
        let elapsed = self.elapsed();
        ClockReading {
            boot: BootTime::new(UPTIME + elapsed),
            wall: self.wall_at_start.plus(elapsed),
        }
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let since_start = until.since_origin().saturating_sub(UPTIME).saturating_mul(self.scale);
        match self.start.checked_add(since_start) {
            Some(deadline) => Box::pin(tokio::time::sleep_until(deadline)),
            // To sleep forever, the library passes a deadline that doesn't fit in an `Instant`.
            None => Box::pin(std::future::pending()),
        }
    }
}

/// A [`Clock`] that stands still until the test advances it. Clones share the same time.
#[derive(Clone, Debug, Default)]
pub struct ManualClock(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    boot: Duration,
    /// The wall clock, in microseconds.
    wall: i64,
    sleepers: BTreeMap<u64, (BootTime, Waker)>,
    next_sleeper: u64,
}

impl ManualClock {
    /// Creates a clock that starts in 2026, on a host that booted an hour ago.
    pub fn new() -> Self {
        let clock = Self::default();
        clock.state().boot = UPTIME;
        clock.state().wall = START_MICROS;
        clock
    }

    /// Returns a builder for a process that uses this clock, for `objects` that aren't part of a
    /// [`World`](crate::world::World).
    pub fn process(&self, objects: Arc<dyn ObjectStore>) -> StoreBuilder {
        // Equal seeds would produce equal ids, so start well above the small seeds that a `World`
        // uses.
        static NEXT_SEED: AtomicU64 = AtomicU64::new(1 << 32);
        process_builder(self, objects, NEXT_SEED.fetch_add(1, Ordering::Relaxed))
    }

    /// Advances both the boot and wall clocks, and wakes any sleepers that are due.
    pub fn advance(&self, by: Duration) {
        self.advance_and_wake(by);
    }

    /// Like [`advance`](Self::advance), but returns whether any sleeper was due.
    fn advance_and_wake(&self, by: Duration) -> bool {
        self.move_wall(i64::try_from(by.as_micros()).unwrap_or(i64::MAX));
        self.state().boot += by;
        self.wake_due()
    }

    /// Moves only the wall clock by `micros` microseconds. A negative number moves it back.
    pub fn move_wall(&self, micros: i64) {
        self.state().wall += micros;
    }

    /// Advances by `time` in small steps. All tasks on this thread run as they become due.
    pub async fn pass(&self, time: Duration) {
        run_ready_tasks().await;
        let mut left = time;
        while !left.is_zero() {
            let step = left.min(Duration::from_millis(250));
            left -= step;
            // Tasks can only have become ready if a sleeper was woken.
            if self.advance_and_wake(step) {
                run_ready_tasks().await;
            }
        }
    }

    /// Advances in steps of 0.1 s until `work` completes. Each sleep may end up to one step late.
    pub async fn passing<T>(&self, work: impl Future<Output = T>) -> T {
        let step = Duration::from_millis(100);
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                output = &mut work => return output,
                () = run_ready_tasks() => while !self.advance_and_wake(step) {
                    // Other threads may have work to do.
                    tokio::task::yield_now().await;
                    if self.sleepers() == 0 {
                        break;
                    }
                },
            }
        }
    }

    /// Returns the number of sleeping tasks.
    fn sleepers(&self) -> usize {
        self.state().sleepers.len()
    }

    fn wake_due(&self) -> bool {
        let mut state = self.state();
        let now = BootTime::new(state.boot);
        let before = state.sleepers.len();
        state.sleepers.retain(|_, (until, waker)| {
            let asleep = *until > now;
            if !asleep {
                waker.wake_by_ref();
            }
            asleep
        });
        state.sleepers.len() < before
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clock for ManualClock {
    fn now(&self) -> ClockReading {
        let state = self.state();
        ClockReading { boot: BootTime::new(state.boot), wall: WallTime::from_micros(state.wall) }
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let mut sleep = Sleep { clock: self.clone(), until, number: None };
        Box::pin(std::future::poll_fn(move |context| sleep.poll(context.waker())))
    }
}

struct Sleep {
    clock: ManualClock,
    until: BootTime,
    number: Option<u64>,
}

impl Sleep {
    fn poll(&mut self, waker: &Waker) -> Poll<()> {
        let mut state = self.clock.state();
        if BootTime::new(state.boot) >= self.until {
            return Poll::Ready(());
        }
        let number = *self.number.get_or_insert_with(|| {
            state.next_sleeper += 1;
            state.next_sleeper
        });
        state.sleepers.insert(number, (self.until, waker.clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.clock.state().sleepers.remove(&number);
        }
    }
}

/// A [`Clock`] that passes each reading of another clock through a hook.
///
/// The hook can falsify the reading, or inject a fault at that moment. Starting a sleep also takes
/// a reading.
#[derive(Clone)]
pub struct HookedClock {
    inner: Arc<dyn Clock>,
    hook: Arc<dyn Fn(ClockReading) -> ClockReading + Send + Sync>,
}

impl HookedClock {
    /// Creates a clock that applies `hook` to each reading of `inner`.
    pub fn new(
        inner: &(impl Clock + Clone),
        hook: impl Fn(ClockReading) -> ClockReading + Send + Sync + 'static,
    ) -> Self {
        Self { inner: Arc::new(inner.clone()), hook: Arc::new(hook) }
    }

    /// Creates a clock whose wall time is `seconds` ahead of `inner`, or behind if `seconds` is
    /// negative.
    pub fn skewed(inner: &(impl Clock + Clone), seconds: i64) -> Self {
        Self::new(inner, move |reading| ClockReading {
            wall: WallTime::from_micros(reading.wall.micros() + seconds * 1_000_000),
            ..reading
        })
    }
}

impl Clock for HookedClock {
    fn now(&self) -> ClockReading {
        (self.hook)(self.inner.now())
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let reading = self.inner.now();
        let left = until.since((self.hook)(reading).boot);
        self.inner.sleep_until(reading.boot.plus(left))
    }
}

impl fmt::Debug for HookedClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HookedClock").field(&self.inner).finish()
    }
}

/// Returns a store builder for one simulated process, which runs on the test's own runtime.
///
/// `seed` makes the jitter the same on every run. Otherwise a bound on time or requests could fail
/// once in a thousand runs, and be impossible to reproduce.
pub(crate) fn process_builder(
    clock: &(impl Clock + Clone),
    objects: Arc<dyn ObjectStore>,
    seed: u64,
) -> StoreBuilder {
    Store::from_object_store(objects)
        .seed(seed)
        .check_preconditions(false)
        .runtime(TaskRuntime::Current)
        .clock(Arc::new(clock.clone()))
}

/// Yields so that all ready tasks on this thread can run.
pub async fn run_ready_tasks() {
    for _ in 0..150 {
        tokio::task::yield_now().await;
    }
}

/// Waits in real time until `condition` holds.
///
/// # Panics
/// Panics if the condition doesn't hold within 30 s.
#[allow(clippy::disallowed_methods, reason = "waits in real time for other threads")]
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..6000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("not within 30 s: {what}");
}

/// Like [`eventually`], but for an async condition.
///
/// # Panics
/// Panics if the condition doesn't hold within 60 s.
#[allow(clippy::disallowed_methods, reason = "waits in real time for other threads")]
pub async fn eventually_async(what: &str, condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, wait).await.unwrap_or_else(|_| panic!("not within 60 s: {what}"));
}

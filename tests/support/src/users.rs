//! Tasks that take turns at one lock in virtual time, and a log of their turns.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use leaselock::{Error, ErrorKind, FencingToken, Lock, LockGuard};
use tokio::task::JoinSet;

use crate::clock::VirtualClock;

/// The users of one exclusive lock. The test identifies each user by a number, which several tasks
/// may share.
///
/// # Panics
/// Panics on drop if two guards overlapped, a token didn't increase, or a call failed. The check
/// happens on drop because a panic in a spawned task wouldn't fail the test by itself.
#[derive(Debug)]
pub struct Users {
    shared: Arc<Shared>,
    tasks: Mutex<JoinSet<()>>,
    allows_errors: bool,
}

/// One acquisition.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The user that got the lock.
    pub user: usize,
    /// When the user got the lock, according to [`VirtualClock::elapsed`].
    pub at: Duration,
    token: FencingToken,
}

impl Users {
    /// Creates users whose calls may find the lock busy, but must not fail in any other way.
    pub fn new(clock: &VirtualClock) -> Self {
        let shared = Arc::new(Shared { clock: clock.clone(), state: Mutex::default() });
        Self { shared, tasks: Mutex::default(), allows_errors: false }
    }

    /// Allows calls to fail, for tests that inject faults. A user retries a second later.
    #[must_use]
    pub fn allowing_errors(mut self) -> Self {
        self.allows_errors = true;
        self
    }

    /// Starts a task that repeatedly acquires `lock`, and keeps it for `hold` each time.
    pub fn start(&self, user: usize, lock: Lock, hold: Duration) {
        self.start_calls(user, lock, hold, std::iter::repeat(None));
    }

    /// Like [`start`](Self::start), but makes one acquire call for each item in `timeouts`.
    pub fn start_calls(
        &self,
        user: usize,
        lock: Lock,
        hold: Duration,
        timeouts: impl Iterator<Item = Option<Duration>> + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).spawn(async move {
            for timeout in timeouts {
                match lock.acquire_timeout(timeout).await {
                    Ok(guard) => shared.hold(user, guard, hold).await,
                    Err(error) if error.kind() == ErrorKind::Busy => {}
                    Err(error) => {
                        shared.state().errors.push(error);
                        shared.clock.pass(Duration::from_secs(1)).await;
                    }
                }
                if shared.state().is_stopping {
                    return;
                }
            }
        });
    }

    /// Tells each task to exit after its current call and turn.
    pub fn stop(&self) {
        self.shared.state().is_stopping = true;
    }

    /// Records a turn for a guard that the test acquired itself, and releases the guard after
    /// `time`.
    pub async fn hold(&self, user: usize, guard: LockGuard, time: Duration) {
        self.shared.hold(user, guard, time).await;
    }

    /// Returns all turns so far.
    pub fn turns(&self) -> Vec<Turn> {
        self.shared.state().turns.clone()
    }

    /// Advances the clock by `time`, and returns the user of each turn in that period.
    pub async fn turns_in(&self, time: Duration) -> Vec<usize> {
        let before = self.shared.state().turns.len();
        self.shared.clock.pass(time).await;
        self.shared.state().turns[before..].iter().map(|turn| turn.user).collect()
    }
}

impl Drop for Users {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        let tasks = self.tasks.get_mut().unwrap_or_else(PoisonError::into_inner);
        while let Some(ended) = tasks.try_join_next() {
            ended.expect("no user panics");
        }
        let errors = &self.shared.state().errors;
        assert!(self.allows_errors || errors.is_empty(), "{errors:?}");
    }
}

/// Counts how many of `turns` went to each user in `0..users`.
pub fn turns_of_each(users: usize, turns: &[usize]) -> Vec<usize> {
    (0..users).map(|user| turns.iter().filter(|turn| **turn == user).count()).collect()
}

/// Has `holder` hold the lock for `hold` while `waiter` waits. Returns the time from the end of the
/// hold until `waiter` has the lock.
///
/// # Panics
/// Panics if a call fails.
pub async fn gap_after_hold(
    clock: &VirtualClock,
    holder: &Lock,
    hold: Duration,
    waiter: &Lock,
) -> Duration {
    let guard = holder.acquire().await.expect("acquires");
    let holding = async {
        clock.pass(hold).await;
        guard.release().await.expect("releases");
    };
    let ((), (next, waited)) = tokio::join!(holding, clock.timed(waiter.acquire()));
    next.expect("acquires").release().await.expect("releases");
    waited - hold
}

#[derive(Debug)]
struct Shared {
    clock: VirtualClock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    turns: Vec<Turn>,
    holder: Weak<LockGuard>,
    errors: Vec<Error>,
    is_stopping: bool,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn hold(&self, user: usize, guard: LockGuard, time: Duration) {
        let guard = Arc::new(guard);
        if guard.is_held() {
            let turn = Turn { user, at: self.clock.elapsed(), token: guard.token() };
            let mut state = self.state();
            let overlaps = state.holder.upgrade().is_some_and(|holder| holder.is_held());
            assert!(!overlaps, "two holders: {turn:?}");
            let has_risen = state.turns.last().is_none_or(|last| last.token < turn.token);
            assert!(has_risen, "an old token: {turn:?}");
            state.turns.push(turn);
            state.holder = Arc::downgrade(&guard);
        }

        self.clock.pass(time).await;
        if let Err(error) = Arc::into_inner(guard).expect("has one owner").release().await {
            self.state().errors.push(error);
        }
    }
}

/// Asserts the throughput bounds for a lock whose users, however many, always want it and release
/// it immediately.
///
/// `turns` and `writes` are the numbers of turns and record writes during a period of `round_trips`
/// round trips.
///
/// # Panics
/// Panics if a bound is violated.
#[track_caller]
pub fn assert_queue_keeps_pace(turns: u64, writes: u64, round_trips: u64) {
    // A turn takes at least the round trip of its release, and we allow twice that.
    assert!(turns * 2 >= round_trips, "{turns} turns in {round_trips} round trips");
    // One write should both release and admit the next waiter. If the queue ran dry, the waiters
    // would race to write.
    assert!(writes <= turns * 5 / 4, "{writes} writes for {turns} turns");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "two holders")]
    async fn second_holder_fails_the_test() {
        let world = World::new();
        let users = Users::new(&world.clock);
        users.start(0, world.process().await.lock("one"), Duration::from_secs(2));
        users.start(1, world.process().await.lock("another"), Duration::from_secs(2));
        world.clock.pass(Duration::from_secs(1)).await;
    }
}

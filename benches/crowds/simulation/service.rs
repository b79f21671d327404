//! Simulates a single service process that takes a read lock or a permit for each request it
//! serves.
//!
//! Its tasks arrive and leave at different times, which shows how some tasks' releases affect other
//! tasks' acquisitions. A crowd hides that effect, because its members all start together.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures::future::join_all;
use leaselock::{ErrorKind, Lock, Store};
use leaselock_benches::bucket::{Bucket, Line};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_local;

use super::clock::{HostClock, now, sleep};
use super::cloud::{self, StoreModel};
use super::measurement::Measurement;

/// How long new callers keep arriving, in seconds.
const DURATION: f64 = 60.0;
/// The acquire timeout, in the scenes that use one.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A service scene, and the figure that it measures. `rate` is in calls per second, and each hold
/// lasts 0.5 to 1.5 s.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Service {
    /// The number of writes until a reader gets the lock, while 60 other readers release it one by
    /// one.
    AmongReleases,
    /// The readers' mean wait.
    Readers { rate: f64 },
    /// The percentage of permits in use, when each task acquires again after releasing.
    Workers { tasks: usize, permits: u32 },
    /// The duration of the longest call with a timeout, when demand exceeds the available permits.
    Overload { rate: f64, permits: u32 },
    /// The number of readers with a timeout that fail because of a one-second store outage.
    Outage { rate: f64 },
}

/// The outcome of one call. Times are in seconds.
#[derive(Clone, Copy)]
struct Call {
    asked_at: f64,
    answered_at: f64,
    /// How long the lock was held, or 0 if it wasn't acquired.
    held_for: f64,
    /// Whether the call failed with an error other than `Busy`.
    has_failed: bool,
}

impl Call {
    fn wait(&self) -> f64 {
        self.answered_at - self.asked_at
    }
}

#[derive(Clone)]
struct Process {
    connection: Bucket,
    store: Store,
    calls: Rc<RefCell<Vec<Call>>>,
}

/// Runs the scene. `rng` determines the arrival times and hold times.
pub(super) async fn measure(scene: Service, rng: Rng) -> Measurement {
    let connection = cloud::connect(&StoreModel::S3.new_bucket(true), false);
    let store = cloud::open_store(&connection, cloud::MAX_IN_FLIGHT).await;
    let process = Process { connection, store, calls: Rc::default() };
    let reader = process.store.rwlock("x").reader();
    let one_of = |permits| process.store.semaphore("x", permits).permits(1);

    let figure = match scene {
        Service::AmongReleases => process.count_writes_among_releases(&reader).await,
        Service::Readers { rate } => {
            let calls = process.serve(&reader, rate, None, rng).await;
            calls.iter().map(Call::wait).sum::<f64>() / calls.len() as f64
        }
        Service::Workers { tasks, permits } => {
            let seconds_held = process.keep_asking(&one_of(permits), tasks, rng).await;
            100.0 * seconds_held / (DURATION * f64::from(permits))
        }
        Service::Overload { rate, permits } => {
            let calls = process.serve(&one_of(permits), rate, Some(TIMEOUT), rng).await;
            calls.iter().map(Call::wait).fold(0.0, f64::max)
        }
        Service::Outage { rate } => {
            let outage = async {
                sleep(DURATION / 2.0).await;
                process.connection.set_line(Line::Down);
                sleep(1.0).await;
                process.connection.set_line(Line::Up);
            };
            let (calls, ()) =
                tokio::join!(process.serve(&reader, rate, Some(TIMEOUT), rng), outage);
            calls.iter().filter(|call| call.has_failed).count() as f64
        }
    };
    process.measurement(figure)
}

impl Process {
    async fn count_writes_among_releases(&self, reader: &Lock) -> f64 {
        // Each round trip takes 0.3 s, so three readers release during every write.
        self.connection.delay_each_way(&HostClock::EXACT, |_| Duration::from_millis(150));
        let holders = (0..60).map(|number| self.call(reader, None, 5.0 + 0.1 * f64::from(number)));

        let latecomer = async {
            sleep(8.0).await;
            let writes_before = self.connection.counts().writes();
            let _guard = reader.acquire().await.expect("the store works");
            self.connection.counts().writes() - writes_before
        };
        tokio::join!(join_all(holders), latecomer).1 as f64
    }

    /// Spawns a task for each caller, arriving at random times, and returns the outcomes of their
    /// calls.
    async fn serve(
        &self,
        lock: &Lock,
        rate: f64,
        timeout: Option<Duration>,
        mut rng: Rng,
    ) -> Vec<Call> {
        let mut tasks = Vec::new();
        let mut arrival = 0.0;
        while arrival < DURATION {
            let (process, lock, hold) = (self.clone(), lock.clone(), draw_hold(&mut rng));
            tasks.push(spawn_local(async move {
                sleep(arrival).await;
                process.call(&lock, timeout, hold).await;
            }));
            // Poisson arrivals: the intervals are exponentially distributed.
            arrival -= (1.0 - rng.f64()).ln() / rate;
        }
        join_all(tasks).await;
        self.calls.borrow().clone()
    }

    /// Runs `tasks` tasks that acquire in a loop. Returns their total hold time, excluding any time
    /// past `DURATION`.
    async fn keep_asking(&self, lock: &Lock, tasks: usize, mut rng: Rng) -> f64 {
        let work = async |mut rng: Rng| {
            while now() < DURATION {
                self.call(lock, None, draw_hold(&mut rng)).await;
            }
        };
        join_all((0..tasks).map(|_| work(rng.fork()))).await;

        let time_within = |call: &Call| (DURATION - call.answered_at).clamp(0.0, call.held_for);
        self.calls.borrow().iter().map(time_within).sum()
    }

    /// Acquires the lock, holds it for `hold` seconds, and releases it.
    async fn call(&self, lock: &Lock, timeout: Option<Duration>, hold: f64) {
        let asked_at = now();
        let acquired = match timeout {
            Some(timeout) => lock.acquire_timeout(timeout).await,
            None => lock.acquire().await,
        };
        let answered_at = now();

        let (held_for, result) = match acquired {
            Ok(guard) => {
                sleep(hold).await;
                (hold, guard.release().await)
            }
            Err(error) => (0.0, Err(error)),
        };
        let has_failed = result.is_err_and(|error| error.kind() != ErrorKind::Busy);
        self.calls.borrow_mut().push(Call { asked_at, answered_at, held_for, has_failed });
    }

    fn measurement(&self, figure: f64) -> Measurement {
        let (calls, counts) = (self.calls.borrow(), self.connection.counts());
        let for_each_call = |requests: u64| requests as f64 / calls.len() as f64;
        Measurement {
            figure,
            writes: for_each_call(counts.writes() + counts.lists),
            reads: for_each_call(counts.reads()),
            deletions: for_each_call(counts.deletes),
            failures: calls.iter().filter(|call| call.has_failed).count(),
        }
    }
}

fn draw_hold(rng: &mut Rng) -> f64 {
    0.5 + rng.f64()
}

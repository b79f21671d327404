//! Runs one trial in virtual time: a crowd of new processes sharing one bucket. See [`traffic`] for
//! scenes in which the processes don't all start together.
//!
//! Only this directory uses the library. It sticks to the public API, so that it also builds
//! against older commits. `run.sh` reuses a baseline's cached results until this directory changes.

pub(crate) mod batch;
mod clock;
pub(crate) mod cloud;
mod create_delete;
mod heap;
pub(crate) mod measurement;
mod observer;
mod process;
pub(crate) mod service;
pub(crate) mod traffic;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use leaselock_benches::bucket::{Bucket, Counts, Line};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::clock::{now, sleep};
pub(crate) use self::cloud::StoreModel;
use self::observer::Observer;
use self::process::Process;

/// A trial is abandoned after this many seconds. The slowest scene takes about a quarter of this.
const TIME_LIMIT: f64 = 600.0;
/// A trial is also abandoned after this many requests, because simulating them takes real time.
const MAX_REQUESTS: u64 = 1_000_000;

/// All the inputs that determine a result, apart from the code. Times are in seconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) workload: Workload,
    pub(crate) store: StoreModel,
    /// The number of processes.
    pub(crate) size: usize,
    /// Each process starts after a random delay of up to this long.
    pub(crate) spread: f64,
    pub(crate) seed: u64,
}

impl Trial {
    /// Returns the number of concurrent holders allowed.
    pub(crate) fn permits(&self) -> usize {
        match self.workload.primitive {
            Primitive::ReadLock => self.size,
            Primitive::Semaphore { permits } => permits as usize,
            Primitive::Lock => 1,
        }
    }
}

/// What each process does.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Workload {
    pub(crate) primitive: Primitive,
    /// How long each process holds the lock, in seconds.
    pub(crate) hold: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Primitive {
    Lock,
    ReadLock,
    Semaphore { permits: u32 },
}

/// The result of a trial. Request counts are means per process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Seconds from the start of the last process until the trial finished or was abandoned.
    pub(crate) time: f64,
    pub(crate) is_given_up: bool,
    /// Writes and listings, which cost the same on S3.
    pub(crate) writes: f64,
    pub(crate) reads: f64,
    pub(crate) deletions: f64,
    /// The number of errors and lost leases, by reason.
    pub(crate) failed_calls: BTreeMap<String, usize>,
    pub(crate) unconfirmed_releases: usize,
    /// The peak number of concurrent holders.
    pub(crate) most_holders: usize,
    /// The first safety violation, such as two holders of an exclusive lock.
    pub(crate) violation: Option<String>,
}

/// Runs the trial. Call this only once per program run, because virtual time has a single global
/// origin.
pub(crate) fn run(trial: Trial) -> Outcome {
    fastrand::seed(trial.seed);
    let has_exact_dates = false;
    let bucket = trial.store.new_bucket(has_exact_dates);
    clock::block_on(async { Crowd::start(trial, &bucket).finish().await })
}

/// The simulated processes in a trial.
#[derive(Default)]
struct Crowd {
    connections: Vec<Bucket>,
    tasks: Vec<JoinHandle<()>>,
    observer: Rc<RefCell<Observer>>,
    last_start: f64,
    /// When the most recent call returned. This excludes the `Store` shutdown that follows.
    last_return: Rc<Cell<f64>>,
}

impl Crowd {
    fn start(trial: Trial, bucket: &Bucket) -> Self {
        let has_stalls = false;
        let mut crowd = Self::default();
        for number in 0..trial.size {
            let connection = cloud::connect(bucket, has_stalls);
            crowd.connections.push(connection.clone());
            let delay = trial.spread * fastrand::f64();
            crowd.last_start = crowd.last_start.max(now() + delay);

            let process = Process { trial, number, observer: crowd.observer.clone() };
            let last_return = crowd.last_return.clone();
            crowd.tasks.push(tokio::task::spawn_local(async move {
                sleep(delay).await;
                let store = cloud::open_store(&connection, cloud::MAX_IN_FLIGHT).await;
                process.run(&store).await;
                last_return.set(now());
                store.shutdown().await;
                // The library's tasks outlive the simulated process, so stop them from sending more
                // requests.
                connection.set_line(Line::Hanging);
            }));
        }
        crowd
    }

    /// Waits for every process to exit, so that requests sent during shutdown are counted too.
    async fn finish(&self) -> Outcome {
        let is_done = self.wait_for_exits().await;
        let end = if is_done { self.last_return.get() } else { now() };
        let mean = |count| self.requests(count) as f64 / self.connections.len() as f64;
        Outcome {
            time: end - self.last_start,
            is_given_up: !is_done,
            writes: mean(|requests| requests.writes() + requests.lists),
            reads: mean(Counts::reads),
            deletions: mean(|requests| requests.deletes),
            ..self.observer.borrow().outcome()
        }
    }

    /// Returns false if `TIME_LIMIT` or `MAX_REQUESTS` is reached before all processes exit.
    async fn wait_for_exits(&self) -> bool {
        while !self.tasks.iter().all(JoinHandle::is_finished) {
            if now() >= TIME_LIMIT || self.requests(Counts::total) >= MAX_REQUESTS {
                return false;
            }
            sleep(0.05).await;
        }
        true
    }

    /// Sums `count` over all processes.
    fn requests(&self, count: fn(&Counts) -> u64) -> u64 {
        self.connections.iter().map(|connection| count(&connection.counts())).sum()
    }
}

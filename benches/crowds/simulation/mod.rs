//! Runs one trial in virtual time: a crowd of new processes, and one bucket. [`traffic`] has the
//! scenes in which they do not all start together.
//!
//! Only this folder uses the library, and only through its public API, so that it also builds with
//! the library of an older commit. `run.sh` keeps a baseline's results until this folder changes.

mod clock;
mod cloud;
mod create_delete;
mod heap;
mod observer;
mod process;
pub(crate) mod traffic;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use leaselock_benches::bucket::{Bucket, Counts, Line};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use self::clock::{now, sleep};
pub(crate) use self::cloud::{LIST, READ, StoreModel, WRITE};
use self::observer::Observer;
use self::process::Process;

/// The number of shards that the workers share.
const SHARDS: u32 = 1024;
/// A trial is given up after this many requests, because they cost real time.
const MAX_REQUESTS: u64 = 1_000_000;

/// Everything that a result depends on, apart from the code. All times are in seconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) workload: Workload,
    pub(crate) store: StoreModel,
    /// The store's dates are only rounded down, whatever its cloud does to them.
    pub(crate) has_exact_dates: bool,
    /// One request in a hundred takes 1 to 5 s longer.
    pub(crate) has_stalls: bool,
    /// The number of processes.
    pub(crate) size: usize,
    /// Each process starts at a random moment within this time.
    pub(crate) spread: f64,
    pub(crate) seed: u64,
    /// The trial is given up at this time.
    pub(crate) time_limit: f64,
}

impl Trial {
    /// How many may hold at once.
    pub(crate) fn permits(&self) -> usize {
        match self.workload.primitive {
            Primitive::ReadLock => self.size * self.workload.tasks,
            Primitive::Semaphore { permits } => permits as usize,
            _ => 1,
        }
    }
}

/// What each process does.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Workload {
    pub(crate) primitive: Primitive,
    /// How long a holder works, in seconds.
    pub(crate) hold: f64,
    /// The number of concurrent tasks in the process.
    pub(crate) tasks: usize,
    /// How often each task acquires.
    pub(crate) turns: usize,
    pub(crate) ending: Ending,
}

/// When a trial of locks or latches is done.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Ending {
    AllHaveExited,
    /// As many hold as may, so that the releases do not count.
    AllHold,
    /// The crowd was killed while it waited, and newcomers have since had their turns.
    RecoveredFromKill,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Primitive {
    Lock,
    /// A lock with the options of `leaselock run`.
    CommandLock,
    ReadLock,
    Semaphore {
        permits: u32,
    },
    Latch,
    Shards,
    Election,
    /// The simplest lock on a bucket, without the library.
    CreateDelete,
}

/// The result of a trial. Requests are the mean for one process and one turn, or in an election
/// for one standby and one minute.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The seconds until the trial was done or given up, from the last start or from the kill.
    pub(crate) time: f64,
    pub(crate) is_given_up: bool,
    /// Writes and listings, which have the same price on S3.
    pub(crate) writes: f64,
    pub(crate) reads: f64,
    pub(crate) deletions: f64,
    /// The number of errors and lost leases, by their reason.
    pub(crate) failed_calls: BTreeMap<String, usize>,
    pub(crate) unconfirmed_releases: usize,
    /// The most holders, or shard workers, at one time.
    pub(crate) most_holders: usize,
    /// The most seconds by which someone asked later than another, and still acquired earlier.
    pub(crate) overtaken_by: f64,
    /// The first breach of a guarantee, such as two holders of one lock.
    pub(crate) violation: Option<String>,
}

/// Runs the trial. A program can do so only once, because virtual time has one global origin.
pub(crate) fn run(trial: Trial) -> Outcome {
    fastrand::seed(trial.seed);
    let world = World {
        trial,
        bucket: trial.store.new_bucket(trial.has_exact_dates),
        connections: RefCell::default(),
        observer: Rc::default(),
    };
    let outcome = clock::block_on(async {
        match trial.workload.primitive {
            Primitive::Shards => world.measure_balancing().await,
            Primitive::Election => world.measure_standbys().await,
            _ => match trial.workload.ending {
                Ending::AllHaveExited => world.measure_turns().await,
                Ending::AllHold => world.measure_acquisitions().await,
                Ending::RecoveredFromKill => world.measure_recovery().await,
            },
        }
    });

    // Guards that are dropped outside the runtime would read the real clock, and start releases.
    std::mem::forget(world);
    outcome
}

struct World {
    trial: Trial,
    bucket: Bucket,
    /// Those of all processes so far, by their numbers.
    connections: RefCell<Vec<Bucket>>,
    observer: Rc<RefCell<Observer>>,
}

/// Processes that were started together.
struct Crowd {
    connections: Vec<Bucket>,
    tasks: Vec<JoinHandle<()>>,
    last_start: f64,
    /// When the last call so far has returned. The shutdown of the store follows.
    last_return: Rc<Cell<f64>>,
}

impl Crowd {
    fn running(&self) -> usize {
        self.tasks.iter().filter(|task| !task.is_finished()).count()
    }

    fn kill(&self) {
        self.connections.iter().for_each(disconnect);
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// From now on, the process sends nothing. The library's tasks outlive a simulated process, and could
/// otherwise still release its locks.
fn disconnect(connection: &Bucket) {
    connection.set_line(Line::Hanging);
}

impl World {
    /// Measures the time until every process has had its turns.
    async fn measure_turns(&self) -> Outcome {
        let crowd = self.start(self.trial.size);
        self.finish(&crowd, crowd.last_start).await
    }

    /// Measures the time until all hold at once.
    async fn measure_acquisitions(&self) -> Outcome {
        let crowd = self.start(self.trial.size);
        let do_all_hold = || self.observer.borrow().outcome().most_holders == self.trial.permits();
        self.measure_until(&crowd, do_all_hold).await
    }

    /// Kills the crowd after 5 s, and starts 8 newcomers a second later. Measures the time from the
    /// kill until they have had their turns.
    async fn measure_recovery(&self) -> Outcome {
        let crowd = self.start(self.trial.size);
        sleep(5.0).await;
        crowd.kill();
        self.observer.borrow_mut().on_all_killed();
        let killed_at = now();

        sleep(1.0).await;
        let newcomers = self.start(8);
        self.finish(&newcomers, killed_at).await
    }

    /// Measures the time until each worker that has not failed has its share of the shards.
    async fn measure_balancing(&self) -> Outcome {
        let crowd = self.start(self.trial.size);
        let is_balanced = || self.observer.borrow().are_shards_balanced(crowd.running());
        self.measure_until(&crowd, || crowd.running() == 0 || is_balanced()).await
    }

    /// Counts the requests of the standbys, after a minute in which the election settles.
    async fn measure_standbys(&self) -> Outcome {
        const MINUTES: usize = 4;
        self.start(self.trial.size);
        sleep(60.0).await;
        self.connections.borrow().iter().for_each(Bucket::reset);
        sleep(60.0 * MINUTES as f64).await;

        let mut requests = self.requests();
        let Some(leader) = self.observer.borrow().leader() else {
            return Outcome { time: now(), is_given_up: true, ..self.outcome(&requests, MINUTES) };
        };
        requests.remove(leader);
        self.outcome(&requests, MINUTES)
    }

    fn start(&self, size: usize) -> Crowd {
        let mut crowd = Crowd {
            connections: Vec::new(),
            tasks: Vec::new(),
            last_start: now(),
            last_return: Rc::default(),
        };
        for _ in 0..size {
            let connection = cloud::connect(&self.bucket, self.trial.has_stalls);
            let number = self.connections.borrow().len();
            self.connections.borrow_mut().push(connection.clone());
            crowd.connections.push(connection.clone());
            let delay = self.trial.spread * fastrand::f64();
            crowd.last_start = crowd.last_start.max(now() + delay);

            let observer = self.observer.clone();
            let process = Process { trial: self.trial, number, connection, observer };
            let last_return = crowd.last_return.clone();
            crowd.tasks.push(tokio::task::spawn_local(async move {
                sleep(delay).await;
                let store = cloud::open_store(&process.connection, cloud::MAX_IN_FLIGHT).await;
                process.run(&store).await;
                last_return.set(now());
                store.shutdown().await;
                disconnect(&process.connection);
            }));
        }
        crowd
    }

    /// Waits until the crowd has exited, so that the requests of its shutdown count too.
    async fn finish(&self, crowd: &Crowd, time_origin: f64) -> Outcome {
        let is_done = self.wait_until(|| crowd.running() == 0).await;
        let end = if is_done { crowd.last_return.get() } else { now() };
        let outcome = self.outcome(&self.requests(), self.trial.workload.turns);
        Outcome { time: end - time_origin, is_given_up: !is_done, ..outcome }
    }

    /// Ends the trial while the crowd still runs.
    async fn measure_until(&self, crowd: &Crowd, is_done: impl Fn() -> bool) -> Outcome {
        let is_done = self.wait_until(is_done).await;
        let outcome = self.outcome(&self.requests(), 1);
        Outcome { time: now() - crowd.last_start, is_given_up: !is_done, ..outcome }
    }

    /// Returns false if the trial reaches one of its limits first.
    async fn wait_until(&self, is_done: impl Fn() -> bool) -> bool {
        while !is_done() {
            let requests: u64 = self.requests().iter().map(Counts::total).sum();
            if now() >= self.trial.time_limit || requests >= MAX_REQUESTS {
                return false;
            }
            sleep(0.05).await;
        }
        true
    }

    /// The requests of each process.
    fn requests(&self) -> Vec<Counts> {
        self.connections.borrow().iter().map(Bucket::counts).collect()
    }

    /// What the observer has seen, with the mean requests of a process in one of its `periods`.
    fn outcome(&self, processes: &[Counts], periods: usize) -> Outcome {
        let mean = |count: fn(&Counts) -> u64| {
            let total: u64 = processes.iter().map(count).sum();
            total as f64 / (processes.len() * periods).max(1) as f64
        };
        Outcome {
            writes: mean(|requests| requests.writes() + requests.lists),
            reads: mean(Counts::reads),
            deletions: mean(|requests| requests.deletes),
            ..self.observer.borrow().outcome()
        }
    }
}

//! Scenes with steady traffic instead of a single crowd: payments, random arrivals, hand-offs and
//! standbys.
//!
//! Each scene produces one figure, using either the library or the create/delete lock. The store is
//! the S3 model, unless a batch scene selects another, and its timestamps are exact. The program
//! panics if a name ever has two holders.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures::future::join_all;
use leaselock::{LockGuard, Store};
use leaselock_benches::bucket::{Bucket, Counts};
use serde::{Deserialize, Serialize};

use super::batch::{self, Batch};
use super::clock::{self, now, sleep};
use super::cloud::{self, StoreModel};
use super::measurement::Measurement;
use super::service::{self, Service};
use super::{create_delete, heap};
use crate::Result;

/// A scene that is still running after this much virtual time is considered stuck.
const TIME_LIMIT: Duration = Duration::from_secs(4 * 3600);

/// All the inputs that determine a measurement, apart from the code.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Experiment {
    pub(crate) traffic: Traffic,
    pub(crate) uses_library: bool,
    /// Whether one request in a hundred takes an extra 1 to 5 s.
    pub(crate) has_stalls: bool,
    pub(crate) seed: u64,
}

/// A workload, and the figure that it measures. Times are in seconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Traffic {
    /// The 99th percentile latency of `once` on a new key, in one process with 20 tasks.
    Payments,
    /// Like `Payments`, but with a new process for each key.
    FirstPayments,
    /// Keys completed per second by one process with 1,000 tasks.
    Throughput { max_in_flight: usize },
    /// The time for processes that start together to each acquire and immediately release the same
    /// lock.
    Crowd { processes: usize },
    /// The mean wait of new processes that arrive at one lock at random. `load` is the fraction of
    /// time taken up by their work.
    Arrivals { load: f64, holds: Holds },
    /// The mean wait of processes that repeatedly lock the same names with `lock_all`, holding them
    /// for 0.2 s.
    ManyNames { processes: usize, names: usize, turns: usize },
    /// The mean time from the end of a holder's work until the only waiter has the lock.
    HandOff { holds: Holds },
    /// The mean time from the end of a payment until duplicate callers with the same key get the
    /// result.
    Duplicates { keys: usize, duplicates: usize, holds: Holds },
    /// The cost of running a `leaselock elect` standby for 1,000 hours, in dollars.
    Standby,
    /// Heap bytes per held lease.
    HeldLeases,
    /// One of the `each` [batch](super::batch) scenes.
    Batch(Batch),
    /// One of the [service](super::service) scenes, in which many tasks share one lock.
    Service(Service),
}

/// A range of hold times, sampled from a log-uniform distribution.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Holds {
    pub(crate) shortest: f64,
    pub(crate) longest: f64,
}

impl Holds {
    fn draw(self, rng: &mut Rng) -> f64 {
        self.shortest * (self.longest / self.shortest).powf(rng.f64())
    }
}

/// Runs the experiment. Call this only once per program run, because virtual time has a single
/// global origin.
pub(crate) fn measure(experiment: Experiment) -> Result<Measurement> {
    if let Traffic::HeldLeases = experiment.traffic {
        return Ok(Measurement { figure: heap::bytes_of_each_lease()?, ..Measurement::default() });
    }

    fastrand::seed(experiment.seed);
    if let Traffic::Batch(scene) = experiment.traffic {
        return Ok(clock::block_on(batch::measure(scene)));
    }
    // Use a separate RNG for arrivals and hold times, so that every lock implementation gets the
    // same workload.
    let rng = Rng::with_seed(!experiment.seed);
    if let Traffic::Service(scene) = experiment.traffic {
        return Ok(clock::block_on(service::measure(scene, rng)));
    }
    clock::block_on(async {
        let world = World {
            experiment,
            bucket: StoreModel::S3.new_bucket(true),
            connections: RefCell::default(),
            busy_names: RefCell::default(),
            calls: Cell::new(0),
            failures: Cell::new(0),
        };
        let measurement = tokio::time::timeout(TIME_LIMIT, world.measure(rng)).await;
        measurement.map_err(|_| "the scene has not ended".into())
    })
}

struct World {
    experiment: Experiment,
    bucket: Bucket,
    /// The connections of all processes started so far.
    connections: RefCell<Vec<Bucket>>,
    /// Names that are currently being worked on, and keys that have been paid.
    busy_names: RefCell<BTreeSet<String>>,
    calls: Cell<usize>,
    failures: Cell<usize>,
}

impl World {
    async fn measure(&self, rng: Rng) -> Measurement {
        let figure = match self.experiment.traffic {
            Traffic::Payments => {
                let process = self.start().await;
                percentile_99(
                    share_out(4000, 20, async |key| process.time_payment(key).await).await,
                )
            }
            Traffic::FirstPayments => {
                let pay = async |key: &str| self.start().await.time_payment(key).await;
                percentile_99(share_out(4000, 20, pay).await)
            }
            Traffic::Throughput { max_in_flight } => {
                const KEYS: usize = 10_000;
                let process = self.start_with(max_in_flight).await;
                share_out(KEYS, 1000, async |key| process.time_payment(key).await).await;
                KEYS as f64 / now()
            }
            Traffic::Crowd { processes } => self.crowd(processes).await,
            Traffic::Arrivals { load, holds } => self.arrivals(load, holds, rng).await,
            Traffic::ManyNames { processes, names, turns } => {
                self.many_names(processes, names, turns).await
            }
            Traffic::HandOff { holds } => self.hand_offs(holds, rng).await,
            Traffic::Duplicates { keys, duplicates, holds } => {
                self.duplicates(keys, duplicates, holds, rng).await
            }
            Traffic::Standby => return self.standbys().await,
            Traffic::HeldLeases | Traffic::Batch(_) | Traffic::Service(_) => {
                unreachable!("these have worlds of their own")
            }
        };
        Measurement { figure, ..self.costs(self.calls.get()) }
    }

    async fn crowd(&self, processes: usize) -> f64 {
        let take_turn = async || {
            let process = self.start().await;
            process.hold("x", 0.0).await;
            let returned_at = now();
            process.exit().await;
            returned_at
        };
        join_all((0..processes).map(|_| take_turn())).await.into_iter().fold(0.0, f64::max)
    }

    async fn arrivals(&self, load: f64, holds: Holds, mut rng: Rng) -> f64 {
        let holds: Vec<_> = (0..600).map(|_| holds.draw(&mut rng)).collect();
        let mean_interval = mean(&holds) / load;

        let mut arrival = 0.0;
        let mut visits = Vec::new();
        for hold in holds {
            // Poisson arrivals: the intervals are exponentially distributed.
            arrival -= mean_interval * (1.0 - rng.f64()).ln();
            visits.push(async move {
                sleep(arrival).await;
                self.visit("x", hold).await - arrival
            });
        }
        mean(&join_all(visits).await)
    }

    async fn many_names(&self, processes: usize, names: usize, turns: usize) -> f64 {
        let names: Vec<_> = (0..names).map(|number| format!("name-{number}")).collect();
        let take_turns = async || {
            let process = self.start().await;
            let mut waits = Vec::new();
            for _ in 0..turns {
                let asked_at = now();
                waits.push(process.hold_all(&names, 0.2).await - asked_at);
            }
            process.exit().await;
            waits
        };
        mean(&join_all((0..processes).map(|_| take_turns())).await.concat())
    }

    async fn hand_offs(&self, holds: Holds, mut rng: Rng) -> f64 {
        let mut gaps = Vec::new();
        for number in 0..50 {
            let (name, hold) = (format!("name-{number}"), holds.draw(&mut rng));
            let waiter = async {
                sleep(0.1).await;
                self.visit(&name, 0.0).await
            };
            let (first_began, second_began) = tokio::join!(self.visit(&name, hold), waiter);
            gaps.push(second_began - (first_began + hold));
        }
        mean(&gaps)
    }

    async fn duplicates(&self, keys: usize, duplicates: usize, holds: Holds, mut rng: Rng) -> f64 {
        let mut delays = Vec::new();
        for number in 0..keys {
            let (key, hold) = (format!("key-{number}"), holds.draw(&mut rng));
            let paid_at = Cell::new(0.0);
            let call_after = async |delay: f64| {
                sleep(delay).await;
                let process = self.start().await;
                let work = async {
                    sleep(hold).await;
                    paid_at.set(now());
                };
                process.pay(&key, work).await;
                let delay_of_result = now() - paid_at.get();
                process.exit().await;
                delay_of_result
            };
            let others = join_all((0..duplicates).map(|_| call_after(0.1)));
            delays.extend(tokio::join!(call_after(0.0), others).1);
        }
        mean(&delays)
    }

    /// Counts the requests of two standbys, after giving the election two minutes to settle.
    async fn standbys(&self) -> Measurement {
        const STANDBYS: usize = 2;
        const MINUTES: usize = 30;
        let leader = self.start().await;
        let _leadership = leader.campaign().await;
        self.connections.borrow_mut().clear();

        let stand_by = async || {
            self.start().await.campaign().await;
        };
        let watch = async {
            sleep(120.0).await;
            self.connections.borrow().iter().for_each(Bucket::reset);
            sleep(60.0 * MINUTES as f64).await;
            self.costs(STANDBYS * MINUTES)
        };
        let standbys = (0..STANDBYS).map(|_| Box::pin(stand_by()));
        let minute = tokio::select! {
            biased;
            _ = futures::future::select_all(standbys) => panic!("a standby was elected"),
            minute = watch => minute,
        };
        Measurement { figure: minute.price() * 60.0 * 1000.0, ..minute }
    }

    /// Starts a new process that holds the lock once. Returns the time at which its work began.
    async fn visit(&self, name: &str, hold: f64) -> f64 {
        let process = self.start().await;
        let began_at = process.hold(name, hold).await;
        process.exit().await;
        began_at
    }

    async fn start(&self) -> Process<'_> {
        self.start_with(cloud::MAX_IN_FLIGHT).await
    }

    async fn start_with(&self, max_in_flight: usize) -> Process<'_> {
        let connection = cloud::connect(&self.bucket, self.experiment.has_stalls);
        self.connections.borrow_mut().push(connection.clone());
        let store = if self.experiment.uses_library {
            Some(cloud::open_store(&connection, max_in_flight).await)
        } else {
            None
        };
        Process { world: self, connection, store }
    }

    /// Simulates work under `names`, and asserts that they have no other holder. Returns the time
    /// at which the work began.
    async fn work(&self, names: &[String], hold: f64) -> f64 {
        let began_at = now();
        for name in names {
            assert!(self.busy_names.borrow_mut().insert(name.clone()), "{name} has two holders");
        }
        sleep(hold).await;
        for name in names {
            self.busy_names.borrow_mut().remove(name);
        }
        began_at
    }

    /// Returns the failure count, and the request totals of all processes divided by `parts`.
    fn costs(&self, parts: usize) -> Measurement {
        let each = |count: fn(&Counts) -> u64| {
            let total: u64 = self.connections.borrow().iter().map(|it| count(&it.counts())).sum();
            total as f64 / parts as f64
        };
        Measurement {
            figure: 0.0,
            writes: each(|requests| requests.writes() + requests.lists),
            reads: each(Counts::reads),
            deletions: each(|requests| requests.deletes),
            failures: self.failures.get(),
        }
    }

    fn count_call<T>(&self, result: leaselock::Result<T>) {
        self.calls.set(self.calls.get() + 1);
        if let Err(error) = result {
            eprintln!("crowds: a call failed at {:.3} s: {error}", now());
            self.failures.set(self.failures.get() + 1);
        }
    }
}

/// A simulated process on its own host. If `store` is `None`, it uses the create/delete lock.
struct Process<'a> {
    world: &'a World,
    connection: Bucket,
    store: Option<Store>,
}

impl Process<'_> {
    /// Acquires the lock, works and releases it. Returns the time at which the work began or the
    /// acquisition failed.
    async fn hold(&self, name: &str, hold: f64) -> f64 {
        let names = [name.to_owned()];
        let Some(store) = &self.store else {
            return self.hold_by_creation(&names, hold).await;
        };
        let (began_at, result) = match store.lock(name).acquire().await {
            Ok(guard) => (self.world.work(&names, hold).await, guard.release().await),
            Err(error) => (now(), Err(error)),
        };
        self.world.count_call(result);
        began_at
    }

    /// Like `hold`, but uses `lock_all`.
    async fn hold_all(&self, names: &[String], hold: f64) -> f64 {
        let Some(store) = &self.store else {
            return self.hold_by_creation(names, hold).await;
        };
        let (began_at, result) = match store.lock_all(names).acquire().await {
            Ok(guard) => (self.world.work(names, hold).await, guard.release().await),
            Err(error) => (now(), Err(error)),
        };
        self.world.count_call(result);
        began_at
    }

    async fn hold_by_creation(&self, names: &[String], hold: f64) -> f64 {
        // Acquire in order, which is the simplest way to avoid deadlock.
        for name in names {
            create_delete::acquire(&self.connection, name).await;
        }
        let began_at = self.world.work(names, hold).await;
        join_all(names.iter().map(|name| create_delete::release(&self.connection, name))).await;
        self.world.count_call(Ok(()));
        began_at
    }

    /// Runs `work`, unless another call with the same key has already done so.
    async fn pay(&self, key: &str, work: impl Future<Output = ()>) {
        let payment = async {
            let is_new = self.world.busy_names.borrow_mut().insert(key.to_owned());
            assert!(is_new, "{key} was paid twice");
            work.await;
        };
        let Some(store) = &self.store else {
            create_delete::once(&self.connection, key, payment).await;
            return self.world.count_call(Ok(()));
        };
        let work = async |_: &LockGuard| {
            payment.await;
            Ok::<_, leaselock::Error>(1)
        };
        self.world.count_call(store.once(key).run(work).await);
    }

    /// Returns the latency of a payment whose work is instantaneous.
    async fn time_payment(&self, key: &str) -> f64 {
        let asked_at = now();
        self.pay(key, async {}).await;
        now() - asked_at
    }

    /// Waits until this process is the leader, in the same way as `leaselock elect`.
    async fn campaign(&self) -> Option<LockGuard> {
        let Some(store) = &self.store else {
            create_delete::acquire(&self.connection, "x").await;
            return None;
        };
        let lock = store.election("x").to_lock();
        Some(lock.acquire().await.expect("the store is healthy"))
    }

    /// Waits for the library's background requests, so that they are counted too.
    async fn exit(self) {
        if let Some(store) = &self.store {
            store.shutdown().await;
        }
    }
}

/// Makes one call for each of `keys` new keys, spread over `tasks` tasks, and collects the results.
async fn share_out(keys: usize, tasks: usize, call: impl AsyncFn(&str) -> f64) -> Vec<f64> {
    let next_key = Cell::new(0);
    let task = async || {
        let mut results = Vec::new();
        while next_key.get() < keys {
            let number = next_key.replace(next_key.get() + 1);
            results.push(call(&format!("key-{number}")).await);
        }
        results
    };
    join_all((0..tasks).map(|_| task())).await.concat()
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn percentile_99(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() * 99).div_ceil(100) - 1]
}

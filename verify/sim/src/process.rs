//! A simulated process: a tokio runtime that we run until it's idle, and kill by dropping it.

mod clock;
mod connector;
mod history;
mod store;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;
use leaselock::quorum::Quorum;
use leaselock::{Store, StoreBuilder, TaskRuntime as LibraryRuntime};
use tokio::runtime::{Builder, Runtime};

use crate::plan::Plan;
use crate::rng::number;
use crate::world::{Shared, lock};
use connector::SimulatedConnector;
use store::{Role, SimStore};

pub(crate) use clock::SimClock;

/// A live process.
#[derive(Debug)]
pub(crate) struct Process {
    runtime: Runtime,
    idle: Arc<Idle>,
    pub(crate) stores: Vec<Store>,
    /// One quorum for each of the `stores`. Their member stores are in `members`.
    pub(crate) quorums: Vec<Quorum>,
    members: Vec<Store>,
    /// The operator's store handle.
    operator: Option<Store>,
    pruner: Option<Store>,
    pub(crate) clock: SimClock,
    pub(crate) incarnation: u32,
}

/// Detects when a runtime has nothing left to run.
#[derive(Debug, Default)]
struct Idle {
    parked: AtomicBool,
    waker: AtomicWaker,
}

impl Process {
    /// Starts a process and opens its stores.
    pub(crate) fn start(world: &Shared, process: usize) -> Self {
        let (incarnation, plan) = {
            let mut locked = lock(world);
            (locked.start(process), Arc::clone(&locked.plan))
        };
        let idle = Arc::<Idle>::default();
        let hook = Arc::clone(&idle);
        let tokio_seed = number(plan.seed, &[29, process as u64, incarnation.into()]);
        let runtime = seeded_runtime(tokio_seed)
            .on_thread_park(move || {
                hook.parked.store(true, Ordering::Relaxed);
                hook.waker.wake();
            })
            .build()
            .expect("a runtime without drivers needs nothing from the system");
        let clock = SimClock { world: Arc::clone(world), process };
        let handles = plan.processes[process].handles;
        let (stores, quorums, members) = (Vec::new(), Vec::new(), Vec::new());
        let mut started = Self {
            runtime,
            idle,
            stores,
            quorums,
            members,
            operator: None,
            pruner: None,
            clock,
            incarnation,
        };
        started.stores = (0..handles)
            .map(|handle| started.open(&plan, handle as u64, None, Role::User))
            .collect();
        if plan.quorum {
            (0..handles).for_each(|handle| started.open_quorum(&plan, handle as u64));
        }
        started
    }

    fn open_quorum(&mut self, plan: &Plan, handle: u64) {
        let store = |store: usize| {
            self.open(
                plan,
                100 + handle * 10 + store as u64,
                Some(Plan::QUORUM_STORES[store]),
                Role::User,
            )
        };
        let members: Vec<_> = (0..Plan::QUORUM_STORES.len()).map(store).collect();
        self.members.extend(members.iter().cloned());
        self.quorums.push(Quorum::new(members).expect("three stores"));
    }

    /// Returns all the stores that a shutdown closes.
    pub(crate) fn all_stores(&self) -> Vec<Store> {
        self.stores.iter().chain(&self.members).cloned().collect()
    }

    /// Returns the operator's store handle, opening it on first use. The checker can tell its
    /// writes from those of users.
    pub(crate) fn operator(&mut self) -> Store {
        if let Some(store) = &self.operator {
            return store.clone();
        }
        let plan = Arc::clone(&lock(&self.clock.world).plan);
        let store = self.open(&plan, self.stores.len() as u64, None, Role::Operator);
        self.operator.insert(store).clone()
    }

    /// Returns the pruner's store handle, opening it on first use.
    pub(crate) fn pruner(&mut self) -> Store {
        if let Some(store) = &self.pruner {
            return store.clone();
        }
        let plan = Arc::clone(&lock(&self.clock.world).plan);
        let store = self.open(&plan, self.stores.len() as u64 + 1, None, Role::Pruner);
        self.pruner.insert(store).clone()
    }

    fn open(&self, plan: &Plan, handle: u64, prefix: Option<&'static str>, role: Role) -> Store {
        let (process, incarnation) = (self.clock.process, self.incarnation);
        let numbers = [6, process as u64, incarnation.into(), handle];
        let builder = store_builder(plan, &self.clock, incarnation, role)
            .seed(number(plan.seed, &numbers))
            .check_preconditions(plan.store.checked && role != Role::Pruner)
            .prefix(prefix.unwrap_or_default());
        self.runtime.block_on(builder.open()).expect("opening sends nothing and has valid options")
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.runtime.spawn(task));
    }

    /// Runs the process until every task is waiting for the world.
    pub(crate) fn run(&self) {
        self.idle.parked.store(false, Ordering::Relaxed);
        self.runtime.block_on(std::future::poll_fn(|context| {
            self.idle.waker.register(context.waker());
            if self.idle.parked.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
        }));
    }
}

/// Opens a store for a single round of one user. This models a new process on the same host, which
/// would find the result of the store check already recorded.
pub(crate) async fn open_short_lived(clock: &SimClock, incarnation: u32, seed: u64) -> Store {
    let plan = Arc::clone(&lock(&clock.world).plan);
    let builder = store_builder(&plan, clock, incarnation, Role::User);
    let opened = builder.seed(seed).check_preconditions(false).open().await;
    opened.expect("opening sends nothing and has valid options")
}

fn store_builder(plan: &Plan, clock: &SimClock, incarnation: u32, role: Role) -> StoreBuilder {
    let objects = Arc::new(SimStore {
        world: Arc::clone(&clock.world),
        process: clock.process,
        incarnation,
        role,
        connector: Arc::new(SimulatedConnector::new(plan.store.endpoint())),
    });
    let builder = Store::from_object_store(Arc::clone(&objects) as _)
        .conditional_delete(objects)
        .clock(clock.shared())
        .late_renewals(plan.processes[clock.process].renews_late && role == Role::User)
        .runtime(LibraryRuntime::Current);
    match plan.store.cloud {
        Some(cloud) => builder.simulate_cloud(cloud.has_digest_etags()),
        None => builder,
    }
}

/// Returns a builder for a runtime whose own random choices are determined by `seed`.
///
/// Tokio (1.54) puts each task that waits on a `watch` channel into one of eight lists at random,
/// and wakes the lists in turn. A shutdown wakes several tasks this way. Without a seed, their
/// order changed the rest of the run for a few seeds in 100,000.
#[cfg(tokio_unstable)]
pub fn seeded_runtime(seed: u64) -> Builder {
    let mut builder = Builder::new_current_thread();
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    builder
}

/// Returns a builder for an unseeded runtime, because this build of tokio doesn't accept a seed.
/// Nearly all runs are reproducible anyway, and `main` prints a warning.
#[cfg(not(tokio_unstable))]
pub fn seeded_runtime(_seed: u64) -> Builder {
    Builder::new_current_thread()
}

impl Drop for Process {
    fn drop(&mut self) {
        // Break the cycle: the runtime owns the hook, which owns the waker, which owns the runtime.
        drop(self.idle.waker.take());
    }
}

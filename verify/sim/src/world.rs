//! The state that all processes share: the true time, the hosts, the store, the network and the
//! checker.
//!
//! The clocks and stores that the library gets must be `Send` and `Sync`, so the [`World`] is
//! behind a mutex, although a run has only one thread. Code that holds this mutex must not call
//! into the library in a way that reads a clock, because the clock would wait for the same mutex.

mod hosts;
mod observations;
mod pruning;
mod request;
mod route;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use crate::checker::Checker;
use crate::clock::Time;
use crate::counts::Counts;
use crate::events::{Event, Events};
use crate::host::Host;
use crate::objects::Objects;
use crate::options::Options;
use crate::plan::Plan;
use crate::plan::faults::{FaultTime, NetworkFaults, Target};
use crate::trace::{Kind, Trace};
use request::{QueuedRequest, Request};
use route::FaultWindow;

/// The shared world. The simulation has one thread, so the lock is always free.
pub(crate) type Shared = Arc<Mutex<World>>;

pub(crate) fn lock(world: &Shared) -> MutexGuard<'_, World> {
    world.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The simulated world.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) plan: Arc<Plan>,
    pub(crate) now: Time,
    pub(crate) events: Events,
    pub(crate) hosts: Vec<Host>,
    pub(crate) objects: Objects,
    pub(crate) checker: Checker,
    pub(crate) trace: Trace,
    pub(crate) counts: Counts,
    /// Whether all faults have ended and the users finish.
    faults_ended: bool,
    /// Wakers of users that wait for the end of faults, by user. Tokio's channels would wake them
    /// in any order.
    end_of_faults_wakers: BTreeMap<usize, Waker>,
    /// For each fault of the schedule, whether it is applied.
    pub(crate) enabled_faults: Vec<bool>,
    /// Requests by number.
    pub(crate) requests: BTreeMap<u64, Request>,
    pub(crate) fault_windows: Vec<FaultWindow>,
    /// The end of the last lull for which the creation of a record has been held back.
    pub(crate) late_creation_due: Option<Time>,
    /// In runs with pruners, the bodies of the creations that have been sent.
    pub(crate) creations: BTreeSet<Bytes>,
    /// Requests of the current step.
    pub(crate) outbox: Vec<QueuedRequest>,
    /// Number of requests sent.
    pub(crate) sent: u64,
    /// Clock readings at this instant.
    pub(crate) readings: u64,
}

impl World {
    pub(crate) fn new(plan: Arc<Plan>, options: &Options) -> Self {
        let zero = Duration::ZERO;
        let store = plan.store.clone();
        let store_clock = store.clock();
        let enabled_faults = (0..plan.faults.len())
            .map(|number| options.keep.as_ref().is_none_or(|keep| keep.contains(&number)))
            .collect();
        let hosts = (0..plan.processes.len()).map(|number| Host::new(&plan, number)).collect();
        let mut world = Self {
            objects: Objects::new(store, store_clock, options.mutant),
            checker: Checker::new(&plan, options),
            trace: Trace::new(options.timeline),
            now: zero,
            events: Events::default(),
            hosts,
            counts: Counts::default(),
            faults_ended: false,
            end_of_faults_wakers: BTreeMap::new(),
            enabled_faults,
            requests: BTreeMap::new(),
            fault_windows: Vec::new(),
            late_creation_due: None,
            creations: BTreeSet::new(),
            outbox: Vec::new(),
            sent: 0,
            readings: 0,
            plan,
        };
        for (number, fault) in world.plan.clone().faults.iter().enumerate() {
            if let (FaultTime::At(at), true) = (fault.time, world.enabled_faults[number]) {
                world.events.add(at, Event::Fault(number));
            }
        }
        world.events.add(world.plan.length, Event::FaultsEnd);
        world
    }

    pub(crate) fn faults_ended(&self) -> bool {
        self.faults_ended
    }

    pub(crate) fn note(
        &mut self,
        process: Option<usize>,
        kind: Kind,
        text: impl FnOnce() -> String,
    ) {
        self.trace.note(self.now, process, kind, text);
    }

    pub(crate) fn begin_network_faults(
        &mut self,
        process: Option<usize>,
        target: Target,
        length: Duration,
        network_faults: NetworkFaults,
    ) {
        let until = self.now + length;
        self.fault_windows.push(FaultWindow { until, process, target, network_faults });
        if let Target::QuorumStore(_) = target {
            self.counts.add("outages of a quorum store");
        }
        self.counts.add(match network_faults {
            NetworkFaults::Cut | NetworkFaults::Mute => "outages",
            NetworkFaults::Storm(_) | NetworkFaults::Flaky(_) => "storms of errors",
            NetworkFaults::Denied => "periods of denied access",
            NetworkFaults::Slow(_) | NetworkFaults::SlowAnswers(_) => "slow periods",
            NetworkFaults::Twice(_) => "periods of duplicated requests",
            NetworkFaults::Listings(_) => "periods of wrong listings",
        });
        self.note(process, Kind::Fault, || {
            format!("{network_faults:?} for {:.3} s, {target:?}", length.as_secs_f64())
        });
    }

    /// Registers a user that waits for the end of all faults. Returns whether it has come.
    pub(crate) fn await_end_of_faults(&mut self, user: usize, waker: &Waker) -> bool {
        if !self.faults_ended {
            self.end_of_faults_wakers.insert(user, waker.clone());
        }
        self.faults_ended
    }

    /// Ends all faults. The caller wakes the returned wakers after it has unlocked the world.
    #[must_use]
    pub(crate) fn end_faults(&mut self) -> BTreeMap<usize, Waker> {
        self.fault_windows.clear();
        self.events.hurry(self.now + Duration::from_secs(1));
        self.faults_ended = true;
        self.note(None, Kind::Fault, || "all faults end".into());
        std::mem::take(&mut self.end_of_faults_wakers)
    }
}

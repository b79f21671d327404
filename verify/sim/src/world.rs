//! The state that all processes share: the true time, the hosts, the store, the network and the
//! checker.
//!
//! The clocks and stores that the library uses must be `Send` and `Sync`, so the [`World`] is
//! behind a mutex even though a run has only one thread. While holding this mutex, never call
//! library code that reads a clock. The clock locks the same mutex, and would deadlock.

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

/// A shared handle to the world. The simulation has one thread, so the mutex is never contended.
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
    /// Whether all faults have ended, and the users are finishing up.
    faults_ended: bool,
    /// The wakers of users waiting for the faults to end, by user number. We avoid tokio's
    /// channels, which would wake them in arbitrary order.
    end_of_faults_wakers: BTreeMap<usize, Waker>,
    /// For each fault in the schedule, whether it's enabled.
    pub(crate) enabled_faults: Vec<bool>,
    /// Requests by number.
    pub(crate) requests: BTreeMap<u64, Request>,
    pub(crate) fault_windows: Vec<FaultWindow>,
    /// The end of the most recent lull for which a record's create was held back.
    pub(crate) late_creation_due: Option<Time>,
    /// The bodies of all creates sent so far. Only tracked in runs with pruners.
    pub(crate) creations: BTreeSet<Bytes>,
    /// The requests made during the current step, which haven't been sent yet.
    pub(crate) outbox: Vec<QueuedRequest>,
    /// Number of requests sent.
    pub(crate) sent: u64,
    /// Number of clock reads at the current instant.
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

    /// Returns whether the faults have ended. If not, registers `waker` to be woken when they do.
    pub(crate) fn await_end_of_faults(&mut self, user: usize, waker: &Waker) -> bool {
        if !self.faults_ended {
            self.end_of_faults_wakers.insert(user, waker.clone());
        }
        self.faults_ended
    }

    /// Ends all faults. The caller must unlock the world before waking the returned wakers.
    #[must_use]
    pub(crate) fn end_faults(&mut self) -> BTreeMap<usize, Waker> {
        self.fault_windows.clear();
        self.events.hurry(self.now + Duration::from_secs(1));
        self.faults_ended = true;
        self.note(None, Kind::Fault, || "all faults end".into());
        std::mem::take(&mut self.end_of_faults_wakers)
    }
}

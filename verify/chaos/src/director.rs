//! The director, which schedules the faults on one store based on its seed and the available
//! targets.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use fastrand::Rng;
use leaselock_test_support::emulators::Backend;

use crate::clock;
use crate::contender::StoreSetup;
use crate::emulators::{Emulators, keeps_records};
use crate::network_faults::{Network, NetworkFault};
use crate::store_run::{ProcessFault, Target};

/// How often to check whether a fault is due.
const TICK: Duration = Duration::from_millis(20);
/// How long to look for a target before trying a different fault.
const SEARCH: Duration = Duration::from_secs(2);
/// How often [`NetworkFault::Cuts`] cuts all connections.
const CUTS: Duration = Duration::from_millis(150);
/// The longest freeze if no successor enters: this many TTLs, plus an allowance for polls and
/// restarts.
const FROZEN: (u32, Duration) = (2, Duration::from_secs(6));

#[derive(Debug)]
pub(crate) struct Director<'a> {
    pub(crate) setup: &'a StoreSetup<'a>,
    pub(crate) emulators: &'a Emulators<'a>,
    /// The process faults to inject. Each is used once before any is repeated.
    pub(crate) faults: &'static [ProcessFault],
    /// The mean time between emulator restarts.
    pub(crate) restarts: Duration,
}

/// A frozen run. It resumes once it has a successor, but not before `earliest` or after `latest`.
#[derive(Debug)]
struct Frozen {
    user: usize,
    /// Whether the worker resumes before its wrapper and watchdog. The checker must refuse the
    /// resulting late work.
    worker_first: bool,
    earliest: Instant,
    latest: Instant,
}

/// When each action is next due.
#[derive(Debug)]
struct Due {
    process_fault: Instant,
    /// The deadline for finding a target for the current process fault.
    search: Instant,
    network_fault: Instant,
    cut: Instant,
    restart: Instant,
}

impl<'a> Director<'a> {
    /// Injects faults until the test ends, then lifts those still in effect.
    pub(crate) fn direct<'scope>(&'scope self, scope: &'scope Scope<'scope, 'a>, seed: u64)
    where
        'a: 'scope,
    {
        let mut rng = Rng::with_seed(seed);
        let begun = clock::now();
        let mut frozen: Vec<Frozen> = Vec::new();
        let (mut process_faults, mut network_faults) = (VecDeque::new(), VecDeque::new());
        let mut restarting: Option<ScopedJoinHandle<'_, ()>> = None;
        let mut calm = true;
        let mut due = Due {
            process_fault: begun + Duration::from_millis(1_500),
            search: begun,
            network_fault: begun + Duration::from_secs(4),
            cut: begun,
            restart: begun + self.restarts / 2,
        };
        while !self.setup.over.load(Ordering::SeqCst) {
            let now = clock::now();
            frozen.retain(|run| !self.resume_if_due(run, now));
            if now >= due.process_fault {
                refill(&mut process_faults, self.faults, &mut rng);
                if due.search < due.process_fault {
                    due.search = now + SEARCH;
                }
                if let Some(next) = self.inject(process_faults[0], &mut rng, &mut frozen) {
                    process_faults.pop_front();
                    due.process_fault = now + next;
                } else if now > due.search {
                    process_faults.rotate_left(1);
                    due.search = now + SEARCH;
                }
            }
            if let Some(network) = &self.setup.network {
                let is_restarting = restarting.as_ref().is_some_and(|thread| !thread.is_finished());
                // Keep network faults and restarts apart, so that neither masks the other.
                if is_restarting {
                    due.network_fault = due.network_fault.max(now + Duration::from_secs(1));
                }
                if now >= due.network_fault {
                    refill(&mut network_faults, &NetworkFault::ALL, &mut rng);
                    let fault = calm.then(|| network_faults.pop_front()).flatten();
                    calm = fault.is_none();
                    network.set(fault);
                    let (least, most) = if calm { (3_000, 6_000) } else { (1_500, 3_000) };
                    due.network_fault = now + Duration::from_millis(rng.u64(least..most));
                }
                if now >= due.cut {
                    network.cut();
                    due.cut = now + CUTS;
                }
                if now >= due.restart && calm && !is_restarting {
                    due.restart = now + self.restarts.mul_f64(0.8 + 0.4 * rng.f64());
                    let pause = rng.f64() * 2.0;
                    restarting = Some(scope.spawn(move || self.restart(network, pause)));
                }
            }
            std::thread::sleep(TICK);
        }
        for run in &frozen {
            self.setup.store.resume(run.user, run.worker_first);
        }
        if let Some(network) = &self.setup.network {
            network.set(None);
        }
    }

    /// Tries to inject `fault`. Returns the delay until the next fault, or `None` if there was no
    /// target.
    fn inject(
        &self,
        fault: ProcessFault,
        rng: &mut Rng,
        frozen: &mut Vec<Frozen>,
    ) -> Option<Duration> {
        let store = self.setup.store;
        // These two faults can also hit waiters, unless the test uses only one kind of fault.
        let any_run = matches!(fault, ProcessFault::KillWrapper | ProcessFault::FreezeWrapper)
            && self.faults.len() > 1;
        let holding = !any_run || rng.u8(..4) > 0;
        let target = store.target(holding, rng.usize(..))?;
        if !store.inject(target, fault) {
            return None;
        }
        store.tally.process_fault(fault.name());
        if fault.is_freeze() {
            frozen.push(freeze(fault, target, rng));
        }
        // Leases on a real bucket are about three times as long, so at the usual pace no run would
        // finish.
        let slowdown = if store.backend == Backend::Bucket { 3 } else { 1 };
        Some(Duration::from_millis(rng.u64(400..1_200)) * slowdown)
    }

    fn resume_if_due(&self, run: &Frozen, now: Instant) -> bool {
        let store = self.setup.store;
        let due = now >= run.earliest && (now >= run.latest || store.has_successor(run.user));
        if due {
            store.resume(run.user, run.worker_first);
        }
        due
    }

    fn restart(&self, network: &Network, pause: f64) {
        let store = self.setup.store;
        let backend = store.backend;
        if network.close() {
            if let Err(error) = self.emulators.restart(backend, pause) {
                store.tally.violation(format!("{backend} did not restart: {error}"));
            }
            if !keeps_records(backend) {
                store.lose_records();
            }
            store.tally.counts().restarts += 1;
        }
        network.open();
    }
}

fn freeze(fault: ProcessFault, target: Target, rng: &mut Rng) -> Frozen {
    let now = clock::now();
    let exactly = |ttls: f64| (now + target.ttl.mul_f64(ttls), now + target.ttl.mul_f64(ttls));
    let (earliest, latest) = match fault {
        // Freeze for longer than the TTL, whether or not a successor enters.
        ProcessFault::FreezeWrapper => exactly(1.1 + 0.5 * rng.f64()),
        // The wrapper keeps renewing, so there's no successor to wait for.
        ProcessFault::FreezeWorker => exactly(0.2 + rng.f64()),
        _ => (now + target.ttl, now + target.ttl * FROZEN.0 + FROZEN.1),
    };
    Frozen { user: target.user, worker_first: rng.u8(..5) > 0, earliest, latest }
}

/// If `queue` is empty, refills it with `all` in random order.
fn refill<T: Copy>(queue: &mut VecDeque<T>, all: &[T], rng: &mut Rng) {
    if queue.is_empty() {
        queue.extend(all);
        rng.shuffle(queue.make_contiguous());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_order_of_faults() {
        let faults = |seed| {
            let (mut queue, mut rng) = (VecDeque::new(), Rng::with_seed(seed));
            refill(&mut queue, &ProcessFault::ALL, &mut rng);
            queue
        };
        assert_eq!(faults(1), faults(1));
        assert_ne!(faults(1), faults(2));
        let mut all: Vec<_> = faults(1).into();
        all.sort_unstable();
        assert_eq!(all, ProcessFault::ALL);
    }
}

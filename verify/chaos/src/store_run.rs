//! The runs on one store: their sections, their processes, and the faults that hit them.

use std::collections::BTreeMap;
use std::io;
use std::process::Child;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leaselock_test_support::emulators::Backend;
use rustix::process::Signal;

use crate::clock;
use crate::lock_kind::LockKind;
use crate::process::{self, Process};
use crate::section::{RunFacts, Section, Verdict};
use crate::tally::Tally;

/// One store. Lock a section before `runs`, never after it.
#[derive(Debug)]
pub(crate) struct StoreRun {
    pub(crate) backend: Backend,
    sections: Vec<Mutex<Section>>,
    runs: Mutex<BTreeMap<usize, Run>>,
    next_user: AtomicUsize,
    /// Rises with each change of the network. Odd while the network has a fault.
    network_changes: AtomicU64,
    frozen_wrappers: AtomicUsize,
    pub(crate) tally: Tally,
}

/// A fault that hits the processes of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProcessFault {
    KillWrapper,
    KillWorker,
    KillWatchdog,
    /// Like a power failure.
    KillAll,
    FreezeWrapper,
    FreezeWorker,
    /// Like the suspend of a host.
    FreezeAll,
    /// Freezes wrapper and watchdog. The worker continues, and only tokens can refuse its work.
    FreezeGuards,
}

impl ProcessFault {
    pub(crate) const ALL: [Self; 8] = [
        Self::KillWrapper,
        Self::KillWorker,
        Self::KillWatchdog,
        Self::KillAll,
        Self::FreezeWrapper,
        Self::FreezeWorker,
        Self::FreezeAll,
        Self::FreezeGuards,
    ];

    /// The name, the signal, and whether wrapper, watchdog and worker get it.
    fn effect(self) -> (&'static str, Signal, [bool; 3]) {
        match self {
            Self::KillWrapper => ("kill wrapper", Signal::KILL, [true, false, false]),
            Self::KillWorker => ("kill worker", Signal::KILL, [false, false, true]),
            Self::KillWatchdog => ("kill watchdog", Signal::KILL, [false, true, false]),
            Self::KillAll => ("kill all three", Signal::KILL, [true, true, true]),
            Self::FreezeWrapper => ("freeze wrapper", Signal::STOP, [true, false, false]),
            Self::FreezeWorker => ("freeze worker", Signal::STOP, [false, false, true]),
            Self::FreezeAll => ("freeze all three", Signal::STOP, [true, true, true]),
            Self::FreezeGuards => ("freeze both guards", Signal::STOP, [true, true, false]),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.effect().0
    }

    pub(crate) fn is_freeze(self) -> bool {
        self.effect().1 == Signal::STOP
    }
}

/// A command that runs.
#[derive(Debug)]
struct Run {
    section: usize,
    ttl: Duration,
    wrapper: Process,
    watchdog: Option<Process>,
    worker: Option<Process>,
    /// Whether the wrapper is killed or frozen.
    wrapper_down: bool,
    watchdog_down: bool,
    worker_down: bool,
    /// Whether both guards were down at the same time.
    unguarded: bool,
    disturbed: bool,
    /// Whether a fault is in progress or cannot be undone.
    targeted: bool,
}

/// The report of a worker that enters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) section: usize,
    pub(crate) user: usize,
    pub(crate) token: u64,
    /// The token of the second lock, if the run holds one.
    pub(crate) second: Option<u64>,
    pub(crate) pid: i32,
    /// The start time of the process.
    pub(crate) started: u64,
}

/// A run that a fault can hit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) user: usize,
    pub(crate) ttl: Duration,
}

impl StoreRun {
    pub(crate) fn new(backend: Backend) -> Self {
        let section =
            |kind: LockKind| Mutex::new(Section::new(&format!("{backend}, {}", kind.name()), kind));
        Self {
            backend,
            sections: LockKind::ALL.into_iter().map(section).collect(),
            runs: Mutex::default(),
            next_user: AtomicUsize::new(0),
            network_changes: AtomicU64::new(0),
            frozen_wrappers: AtomicUsize::new(0),
            tally: Tally::default(),
        }
    }

    pub(crate) fn sections(&self) -> impl Iterator<Item = MutexGuard<'_, Section>> {
        (0..self.sections.len()).map(|number| self.section(number))
    }

    pub(crate) fn section(&self, number: usize) -> MutexGuard<'_, Section> {
        self.sections[number].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The section, if the worker of `user` is inside with this token.
    pub(crate) fn inside(
        &self,
        section: usize,
        user: usize,
        token: u64,
    ) -> Option<MutexGuard<'_, Section>> {
        Some(self.section(section)).filter(|section| section.is_inside(user, token))
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<usize, Run>> {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // --- the steps of a run ---

    /// Returns the number of a new run.
    pub(crate) fn request(&self, section: usize, permits: u32) -> usize {
        let user = self.next_user.fetch_add(1, Ordering::Relaxed);
        self.section(section).request(user, permits);
        user
    }

    /// Starts the wrapper. Its worker cannot enter before the run is registered here.
    pub(crate) fn start(
        &self,
        user: usize,
        section: usize,
        ttl: Duration,
        start: impl FnOnce() -> io::Result<Child>,
    ) -> io::Result<Child> {
        let mut runs = self.runs();
        let child = start()?;
        let run = Run {
            section,
            ttl,
            wrapper: Process::open(child.id().cast_signed())?,
            watchdog: None,
            worker: None,
            wrapper_down: false,
            watchdog_down: false,
            worker_down: false,
            unguarded: false,
            disturbed: false,
            targeted: false,
        };
        runs.insert(user, run);
        Ok(child)
    }

    pub(crate) fn enter(&self, entry: &Entry) -> Verdict {
        let Entry { section, user, token, .. } = *entry;
        // This guard keeps two workers of one run in their order.
        let mut section = self.section(section);
        if !self.register_worker(entry, &mut section) {
            return Verdict::Refused;
        }
        let verdict = section.enter(user, token, self, self.calm(), clock::now());
        if let Some(second) = entry.second.filter(|_| verdict == Verdict::Accepted) {
            section.check_second(user, second, self);
        }
        verdict
    }

    /// Adds the worker to its run. Returns false if it is dead or does not belong to a run.
    fn register_worker(&self, entry: &Entry, section: &mut Section) -> bool {
        let user = entry.user;
        // The worker waits for the answer. If it was killed just now, another process may have its id.
        let worker = Process::open(entry.pid).ok();
        let is_it = process::stat(entry.pid).is_some_and(|stat| stat.started == entry.started);
        let Some(worker) = worker.filter(|worker| is_it && !worker.is_dead()) else { return false };
        let mut runs = self.runs();
        let Some(run) = runs.get_mut(&user) else { return false };
        if let Some(earlier) = &run.worker {
            if section.kind() != LockKind::Election {
                return false;
            }
            if !earlier.is_dead() {
                section.violation(format!("{user} has two live workers"));
                return false;
            }
            section.request_again(user);
            // The wrapper started this worker after all faults that hit the earlier one.
            run.unguarded = run.wrapper_down && run.watchdog_down;
        }
        run.worker = Some(worker);
        true
    }

    /// The wrapper has ended. Returns whether its worker ends too, within `patience`.
    pub(crate) fn wrapper_ended(&self, user: usize, section: usize, patience: Duration) -> bool {
        self.section(section).wrapper_ended(user);
        let ended = clock::wait_until(patience, || {
            self.runs().get(&user).and_then(|run| run.worker.as_ref()).is_none_or(Process::is_dead)
        });
        self.runs().remove(&user);
        ended
    }

    // --- faults ---

    /// A holder or, if not `holding`, any run. Never one that is a target already.
    pub(crate) fn target(&self, holding: bool, choice: usize) -> Option<Target> {
        let found: Vec<usize> = if holding {
            self.sections().flat_map(|section| section.holders()).collect()
        } else {
            self.runs().keys().copied().collect()
        };
        let runs = self.runs();
        let free = found.into_iter().filter_map(|user| Some((user, runs.get(&user)?)));
        let free: Vec<_> = free.filter(|(_, run)| !run.targeted).collect();
        let (user, run) = free.get(choice.checked_rem(free.len())?)?;
        Some(Target { user: *user, ttl: run.ttl })
    }

    /// Returns false if a process that the fault hits has ended or not started.
    pub(crate) fn inject(&self, target: Target, fault: ProcessFault) -> bool {
        let Some(section) = self.runs().get(&target.user).map(|run| run.section) else {
            return false;
        };
        // This guard keeps workers from entering between the bookkeeping and the signals.
        let mut section = self.section(section);
        let mut runs = self.runs();
        let Some(run) = runs.get_mut(&target.user).filter(|run| !run.targeted) else {
            return false;
        };
        let (_, signal, [wrapper, watchdog, worker]) = fault.effect();
        // A worker that starts later was never without both guards.
        let needs_worker = worker || fault == ProcessFault::FreezeGuards;
        if needs_worker && run.worker.as_ref().is_none_or(Process::is_dead) {
            return false;
        }
        if watchdog {
            run.watchdog = run.watchdog.take().or_else(|| watchdog_of(&run.wrapper));
            if run.watchdog.is_none() {
                return false;
            }
        }
        (run.targeted, run.disturbed) = (true, true);
        // The promise of a guarded run ends no later than the first signal.
        run.wrapper_down |= wrapper;
        run.watchdog_down |= watchdog;
        run.worker_down |= worker;
        run.unguarded |= run.wrapper_down && run.watchdog_down;
        if fault.is_freeze() && wrapper {
            self.frozen_wrappers.fetch_add(1, Ordering::SeqCst);
            self.network_changes
                .fetch_add(2 * u64::from(!self.backend.is_http()), Ordering::SeqCst);
        }
        if !fault.is_freeze() && wrapper {
            // A waiter watches the second record only after the first one has expired.
            let records = section.kind().expiring_records();
            let bound = (target.ttl.mul_f64(1.02) + Duration::from_millis(50)) * records + POLL;
            section.crash(target.user, bound, self.calm(), clock::now());
        }
        let victims = [
            run.watchdog.as_ref().filter(|_| watchdog),
            Some(&run.wrapper).filter(|_| wrapper),
            run.worker.as_ref().filter(|_| worker),
        ];
        victims.into_iter().flatten().filter(|process| process.signal(signal)).count() > 0
    }

    /// Continues the frozen processes, the guards first. With `worker_first`, the worker gets time for
    /// one piece of work before its guards continue.
    pub(crate) fn resume(&self, user: usize, worker_first: bool) {
        let resume = |with_guards: bool| {
            let runs = self.runs();
            let Some(run) = runs.get(&user) else { return false };
            let mut processes = Vec::new();
            if with_guards {
                processes.extend(&run.watchdog);
                processes.push(&run.wrapper);
            }
            // If we have not frozen the worker, its watchdog may have paused it. Continuing it would
            // let it work beside its successor, by our doing, until the watchdog pauses it again.
            if run.worker_down {
                processes.extend(&run.worker);
            }
            processes.iter().filter(|process| process.signal(Signal::CONT)).count() > 0
        };
        if worker_first && resume(false) {
            std::thread::sleep(HEAD_START);
        }
        resume(true);
        if let Some(run) = self.runs().get_mut(&user) {
            self.frozen_wrappers.fetch_sub(usize::from(run.wrapper_down), Ordering::SeqCst);
            run.wrapper_down = false;
            run.watchdog_down = false;
            run.worker_down = false;
            run.targeted = false;
        }
    }

    /// Whether a successor of `user` has entered, or the run of `user` has ended.
    pub(crate) fn has_successor(&self, user: usize) -> bool {
        let section = self.runs().get(&user).map(|run| run.section);
        section.is_none_or(|section| self.section(section).has_successor(user))
    }

    /// Asks every run to end, or kills it. Returns the number of runs.
    pub(crate) fn end_all(&self, kill: bool) -> usize {
        let runs = self.runs();
        for run in runs.values() {
            for process in [run.watchdog.as_ref(), run.worker.as_ref()].into_iter().flatten() {
                process.signal(Signal::CONT);
            }
            if let Some(worker) = &run.worker {
                worker.signal(Signal::KILL);
            }
            run.wrapper.signal(if kill { Signal::KILL } else { Signal::TERM });
            run.wrapper.signal(Signal::CONT);
        }
        runs.len()
    }

    // --- the network ---

    /// Records that a fault of the network begins or ends.
    pub(crate) fn network_fault(&self, present: bool) {
        let change = |changes: u64| (changes.is_multiple_of(2) == present).then_some(changes + 1);
        let _ = self.network_changes.fetch_update(Ordering::SeqCst, Ordering::SeqCst, change);
    }

    /// The number of this calm period. `None` during a network fault. In a directory, a frozen process
    /// may be in the middle of a write and block all others, so that is no calm period either.
    pub(crate) fn calm(&self) -> Option<u64> {
        let blocked = !self.backend.is_http() && self.frozen_wrappers.load(Ordering::SeqCst) > 0;
        let changes = self.network_changes.load(Ordering::SeqCst);
        (changes.is_multiple_of(2) && !blocked).then_some(changes)
    }

    /// The store has restarted without its records, and no client has reached it.
    pub(crate) fn lose_records(&self) {
        for mut section in self.sections() {
            section.lose_records(clock::wall_micros());
        }
    }
}

/// The longest pause between two polls of a waiter.
const POLL: Duration = Duration::from_secs(5);

/// The time for one piece of work before the guards of a frozen run continue.
const HEAD_START: Duration = Duration::from_millis(60);

fn watchdog_of(wrapper: &Process) -> Option<Process> {
    let (pid, _) = process::children(wrapper.pid())
        .into_iter()
        .find(|(_, stat)| stat.name == "lease-watchdog")?;
    Process::open(pid).ok()
}

impl RunFacts for StoreRun {
    fn is_dead(&self, user: usize) -> bool {
        let runs = self.runs();
        let worker = runs.get(&user).and_then(|run| run.worker.as_ref());
        worker.is_none_or(|worker| {
            process::stat(worker.pid()).is_some_and(|stat| stat.state == 'T') || worker.is_dead()
        })
    }

    fn was_unguarded(&self, user: usize) -> bool {
        self.runs().get(&user).is_some_and(|run| run.unguarded)
    }

    fn was_disturbed(&self, user: usize) -> bool {
        self.runs().get(&user).is_some_and(|run| run.disturbed)
    }
}

//! Tracks the runs on one store: their sections, their processes, and the faults that hit them.
//!
//! A run's *guards* are its wrapper and watchdog. A guard is *down* if it's killed or frozen.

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

/// The test state for one store. Lock order: a section first, then `runs`, never the reverse.
#[derive(Debug)]
pub(crate) struct StoreRun {
    pub(crate) backend: Backend,
    sections: Vec<Mutex<Section>>,
    runs: Mutex<BTreeMap<usize, Run>>,
    next_user: AtomicUsize,
    /// Increases with each change in network state. Odd while a network fault is active.
    network_changes: AtomicU64,
    frozen_wrappers: AtomicUsize,
    pub(crate) tally: Tally,
}

/// A fault that hits one run's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProcessFault {
    KillWrapper,
    KillWorker,
    KillWatchdog,
    /// Simulates a power failure.
    KillAll,
    FreezeWrapper,
    FreezeWorker,
    /// Simulates suspending the host.
    FreezeAll,
    /// Freezes the wrapper and watchdog. The worker keeps running, so only fencing can stop its
    /// work.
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

    /// Returns the fault's name, its signal, and whether the wrapper, watchdog and worker each
    /// receive it.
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

/// A CLI invocation in progress.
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
    /// Whether both guards were ever down at the same time.
    unguarded: bool,
    disturbed: bool,
    /// Whether the run has an ongoing or irreversible fault.
    targeted: bool,
}

/// What a worker reports when it enters a section.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) section: usize,
    pub(crate) user: usize,
    pub(crate) token: u64,
    /// The token of the second lock, if the run holds one.
    pub(crate) second: Option<u64>,
    pub(crate) pid: i32,
    /// The process's start time, used to detect pid reuse.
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

    /// Locks and returns the section, if `user`'s worker is inside it with this token.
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

    /// Registers a new run's request for `permits`, and returns the run's `user` number.
    pub(crate) fn request(&self, section: usize, permits: u32) -> usize {
        let user = self.next_user.fetch_add(1, Ordering::Relaxed);
        self.section(section).request(user, permits);
        user
    }

    /// Starts the wrapper. Holds `runs` throughout, so the worker can't enter before the run is
    /// registered.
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
        // Holding the section's mutex keeps two workers of the same run in order.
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

    /// Adds the worker to its run. Returns false if the worker is dead or doesn't belong to a run.
    fn register_worker(&self, entry: &Entry, section: &mut Section) -> bool {
        let user = entry.user;
        // The worker is waiting for our reply, so it should exist. But if it was just killed, its
        // pid may have been reused, so check the start time.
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
            // The wrapper started this worker after all the faults that hit the previous one, so
            // reset `unguarded`.
            run.unguarded = run.wrapper_down && run.watchdog_down;
        }
        run.worker = Some(worker);
        true
    }

    /// Called when the wrapper has exited. Returns whether its worker also exits within `timeout`.
    pub(crate) fn wrapper_ended(&self, user: usize, section: usize, timeout: Duration) -> bool {
        self.section(section).wrapper_ended(user);
        let ended = clock::wait_until(timeout, || {
            self.runs().get(&user).and_then(|run| run.worker.as_ref()).is_none_or(Process::is_dead)
        });
        self.runs().remove(&user);
        ended
    }

    // --- faults ---

    /// Picks a holder to target, or any run if `holding` is false. Skips runs that are already
    /// targeted.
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

    /// Injects `fault`. Returns false if a process that it would hit has exited or hasn't started.
    pub(crate) fn inject(&self, target: Target, fault: ProcessFault) -> bool {
        let Some(section) = self.runs().get(&target.user).map(|run| run.section) else {
            return false;
        };
        // Hold the section's mutex so that no worker enters between the bookkeeping and the
        // signals.
        let mut section = self.section(section);
        let mut runs = self.runs();
        let Some(run) = runs.get_mut(&target.user).filter(|run| !run.targeted) else {
            return false;
        };
        let (_, signal, [wrapper, watchdog, worker]) = fault.effect();
        // `FreezeGuards` needs a live worker too: one that starts later would never have been
        // unguarded.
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
        // Update the flags before signalling, because the guarantee for a guarded run ends no later
        // than the first signal.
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
            // The expiry times add up, because a waiter starts watching the second record only
            // after the first has expired.
            let records = section.kind().expiring_records();
            let bound = (target.ttl.mul_f64(1.02) + Duration::from_millis(50)) * records + POLL;
            section.crash(target.user, bound, self.calm(), clock::now());
        }
        let victims = [
            run.watchdog.as_ref().filter(|_| watchdog),
            wrapper.then_some(&run.wrapper),
            run.worker.as_ref().filter(|_| worker),
        ];
        victims.into_iter().flatten().filter(|process| process.signal(signal)).count() > 0
    }

    /// Resumes the frozen processes, normally starting with the guards. With `worker_first`, the
    /// worker gets time for one piece of work before its guards resume.
    pub(crate) fn resume(&self, user: usize, worker_first: bool) {
        let resume = |with_guards: bool| {
            let runs = self.runs();
            let Some(run) = runs.get(&user) else { return false };
            let mut processes = Vec::new();
            if with_guards {
                processes.extend(&run.watchdog);
                processes.push(&run.wrapper);
            }
            // Resume the worker only if we froze it. Otherwise its watchdog may have paused it, and
            // we would be the ones letting it work alongside its successor until the watchdog
            // paused it again.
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

    /// Whether a successor to `user` has entered, or `user`'s run has ended.
    pub(crate) fn has_successor(&self, user: usize) -> bool {
        let section = self.runs().get(&user).map(|run| run.section);
        section.is_none_or(|section| self.section(section).has_successor(user))
    }

    /// Sends SIGTERM to every wrapper, or SIGKILL if `kill` is set, and kills the workers. Returns
    /// the number of runs.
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

    /// Records the start or end of a network fault.
    pub(crate) fn network_fault(&self, present: bool) {
        let change = |changes: u64| (changes.is_multiple_of(2) == present).then_some(changes + 1);
        let _ = self.network_changes.try_update(Ordering::SeqCst, Ordering::SeqCst, change);
    }

    /// Returns a number that identifies the current calm period, or `None` during a network fault.
    ///
    /// A directory store also isn't calm while a wrapper is frozen, because the wrapper may be
    /// mid-write and blocking all other processes.
    pub(crate) fn calm(&self) -> Option<u64> {
        let blocked = !self.backend.is_http() && self.frozen_wrappers.load(Ordering::SeqCst) > 0;
        let changes = self.network_changes.load(Ordering::SeqCst);
        (changes.is_multiple_of(2) && !blocked).then_some(changes)
    }

    /// Called when the store has restarted without its records, before any client has reached it.
    pub(crate) fn lose_records(&self) {
        for mut section in self.sections() {
            section.lose_records(clock::wall_micros());
        }
    }
}

/// A waiter's maximum poll interval.
const POLL: Duration = Duration::from_secs(5);

/// How long a worker gets for one piece of work before its frozen guards resume.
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

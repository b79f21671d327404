//! The main loop of one run, from its seed to its outcome.
//!
//! We draw the plan, start the processes, and handle events one at a time. If an event concerns a
//! process, that process runs until all of its tasks are waiting. No simulated time passes
//! meanwhile.
//!
//! The run ends at the first violation, or when the faults are over and all users have finished. A
//! panic counts as a violation.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::checker::Violation;
use crate::counts::{Counts, Meter};
use crate::events::Event;
use crate::host::State;
use crate::options::Options;
use crate::plan::Plan;
use crate::plan::faults::{FaultKind, Target};
use crate::process::Process;
use crate::trace::{Kind, Timeline};
use crate::workload::{User, break_lease, forget, prune, repair, shut_down};
use crate::world::{Shared, World, lock};

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed that was run.
    pub seed: u64,
    /// A digest of all events. The same seed gives the same digest.
    pub trace: u64,
    /// The number of events handled.
    pub events: u64,
    /// How often each kind of event happened.
    pub counts: Counts,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// A description of the processes and their clocks.
    pub participants: Vec<String>,
    /// A description of each fault in the schedule.
    pub faults: Vec<String>,
    /// The timeline, if [`Options::timeline`] was set.
    pub timeline: Option<Timeline>,
}

/// A run with more events than this is assumed not to be making progress.
const MOST_EVENTS: u64 = 400_000;

/// Runs the simulation for one seed.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let meter = Meter::default();
    metrics::with_local_recorder(&meter, || {
        let plan = Arc::new(Plan::of_seed(seed, options));
        let world = Arc::new(Mutex::new(World::new(Arc::clone(&plan), options)));
        let mut sim = Sim { world, plan, processes: Vec::new(), meter: &meter, events: 0 };
        let ran = catch_unwind(AssertUnwindSafe(|| sim.run()));
        // The remaining tasks may panic again when they are dropped.
        let ended = catch_unwind(AssertUnwindSafe(|| sim.end()));
        let panic = ran.err().or(ended.err()).map(|payload| panic_message(&*payload));
        sim.outcome(panic)
    })
}

struct Sim<'a> {
    world: Shared,
    plan: Arc<Plan>,
    processes: Vec<Option<Process>>,
    meter: &'a Meter,
    events: u64,
}

impl Sim<'_> {
    fn run(&mut self) {
        for process in 0..self.plan.processes.len() {
            self.processes.push(None);
            self.start(process);
        }
        while self.next() {
            self.events += 1;
            if self.events > MOST_EVENTS {
                lock(&self.world).violate("every call makes progress", || "too many events".into());
            }
        }
        let mut world = lock(&self.world);
        let now = world.now;
        world.checker.check_histories(now);
    }

    /// Handles the next event. Returns whether there may be more.
    fn next(&mut self) -> bool {
        let (event, faults_ended) = {
            let mut world = lock(&self.world);
            if world.checker.violation().is_some() || world.is_over() {
                return false;
            }
            let Some((at, event)) = world.events.next() else { return false };
            world.now = at;
            (event, world.faults_ended())
        };
        match event {
            Event::Wake(process) => {
                if lock(&self.world).is_wake_due(process) {
                    self.step(process);
                }
            }
            Event::Arrive { request, copy } => lock(&self.world).arrive(request, copy),
            Event::Answer { request, reply } => {
                let answer = lock(&self.world).answer(request);
                if let Some((process, sender)) = answer {
                    // If the request timed out, its receiver is gone.
                    let _ = sender.send(reply);
                    self.step(process);
                }
            }
            Event::Fault(number) if !faults_ended => {
                self.apply_fault(self.plan.faults[number].kind)
            }
            Event::Fault(_) => {}
            Event::Resume { process, incarnation } => {
                if lock(&self.world).hosts[process].incarnation == incarnation {
                    self.resume(process);
                }
            }
            Event::Start(process) => self.start(process),
            Event::Check(check) => lock(&self.world).check(check),
            Event::FaultsEnd => self.end_faults(),
            Event::End => lock(&self.world).expect_the_end(),
        }
        self.end_shut_down();
        self.poll_guards();
        true
    }

    /// Polls the guards that may be under tickets, if an event may have affected one. The world
    /// must be unlocked, because `status` reads a clock, which locks it.
    fn poll_guards(&self) {
        let polled = lock(&self.world).guards_to_poll();
        if polled.is_empty() {
            return;
        }
        let answers = polled.iter().map(|(number, watch)| (*number, watch.status())).collect();
        lock(&self.world).judge_polled_guards(answers);
    }

    fn start(&mut self, process: usize) {
        if self.processes[process].is_some() {
            return;
        }
        let started = Process::start(&self.world, process);
        let users = self.plan.processes[process].users;
        lock(&self.world).hosts[process].users = users * started.stores.len();
        for (handle, store) in started.stores.iter().enumerate() {
            for user in 0..users {
                let which = (handle * users + user) as u64;
                let clock = started.clock.clone();
                let quorum = started.quorums.get(handle).cloned();
                let (store, incarnation) = (store.clone(), started.incarnation);
                let user = User::new(store, quorum, clock, incarnation, (handle, which));
                started.spawn(user.run());
            }
        }
        self.processes[process] = Some(started);
        self.step(process);
    }

    /// Runs a process until all of its tasks are waiting. Does nothing if the process is paused.
    fn step(&mut self, process: usize) {
        let Some(running) = &self.processes[process] else { return };
        let wakers = {
            let mut world = lock(&self.world);
            if world.hosts[process].state != State::Running {
                return;
            }
            world.take_due_sleepers(process)
        };
        wakers.into_iter().for_each(std::task::Waker::wake);
        running.run();
        let mut world = lock(&self.world);
        world.dispatch();
        world.schedule_wake(process);
    }

    fn resume(&mut self, process: usize) {
        let was_paused = lock(&self.world).resume(process);
        if was_paused {
            self.step(process);
            lock(&self.world).judge_resumed(process);
        }
    }

    fn apply_fault(&mut self, what: FaultKind) {
        match what {
            FaultKind::Crash { process, restart } => self.crash(process, restart),
            FaultKind::Pause { process, length } => lock(&self.world).pause(process, length, false),
            FaultKind::Freeze { process, length } => lock(&self.world).pause(process, length, true),
            FaultKind::Jump { process, micros } => lock(&self.world).jump(process, micros),
            FaultKind::Delete { lock: which } => lock(&self.world).delete(which),
            FaultKind::Network { process, length, network_faults } => {
                lock(&self.world).begin_network_faults(
                    process,
                    Target::Everything,
                    length,
                    network_faults,
                );
            }
            FaultKind::Targeted { process, target, length, network_faults } => {
                lock(&self.world).begin_network_faults(process, target, length, network_faults);
            }
            FaultKind::Break { process, lock: which, force } => {
                let Some(running) = &mut self.processes[process] else { return };
                let store = running.operator();
                let (name, clock) = (self.plan.name_of(which), running.clock.clone());
                running.spawn(break_lease(store, clock, name, force));
                self.step(process);
            }
            FaultKind::Forget { process, lock: which } => {
                let Some(running) = &mut self.processes[process] else { return };
                let store = running.operator();
                running.spawn(forget(store, running.clock.clone(), which));
                self.step(process);
            }
            FaultKind::Repair { process, lock: which, kind, prompt } => {
                let Some(running) = &mut self.processes[process] else { return };
                let store = running.operator();
                running.spawn(repair(store, running.clock.clone(), which, kind, prompt));
                self.step(process);
            }
            FaultKind::Prune { process } => {
                let Some(running) = &mut self.processes[process] else { return };
                let store = running.pruner();
                running.spawn(prune(store, running.clock.clone()));
                self.step(process);
            }
            FaultKind::ShutDown { process, restart } => {
                let Some(running) = &self.processes[process] else { return };
                let (stores, clock) = (running.all_stores(), running.clock.clone());
                let incarnation = running.incarnation;
                lock(&self.world).begin_shutdown(process, restart);
                running.spawn(shut_down(stores, clock, incarnation));
                self.step(process);
            }
            FaultKind::Request(_) => {}
        }
    }

    fn crash(&mut self, process: usize, restart: Option<Duration>) {
        if self.processes[process].is_none() {
            return;
        }
        {
            let mut world = lock(&self.world);
            world.count("crashes");
            world.checker.count_waiting_process(process, "crashes of a waiter with a ticket");
            world.expect_successors(process);
            if let Some(after) = restart {
                let at = world.now + after;
                world.events.add(at, Event::Start(process));
            }
        }
        self.kill(process);
    }

    fn kill(&mut self, process: usize) {
        let sleepers = lock(&self.world).kill(process);
        let dying = self.processes[process].take();
        // A dead process's guards send no release when dropped, and its metrics don't count.
        self.meter.muted(|| {
            drop(sleepers);
            drop(dying);
        });
    }

    /// Kills the processes that have finished shutting down.
    fn end_shut_down(&mut self) {
        let ended = lock(&self.world).take_shut_down();
        for process in ended {
            self.kill(process);
        }
    }

    /// Ends all faults, and restarts any dead processes.
    fn end_faults(&mut self) {
        let wakers = lock(&self.world).end_faults();
        wakers.into_values().for_each(std::task::Waker::wake);
        for process in 0..self.processes.len() {
            self.resume(process);
            self.start(process);
            self.step(process);
        }
        let mut world = lock(&self.world);
        let at = world.now + world.time_to_finish();
        world.events.add(at, Event::End);
    }

    fn end(&mut self) {
        for process in 0..self.processes.len() {
            if self.processes[process].is_some() {
                self.kill(process);
            }
        }
    }

    fn outcome(self, panic: Option<String>) -> Outcome {
        let mut world = lock(&self.world);
        if let Some(panic_message) = panic {
            world.violate("nothing panics", || panic_message);
        }
        let violation = world.checker.violation().cloned();
        if let Some(violation) = &violation {
            let text = violation.to_string();
            world.note(None, Kind::Violation, || text);
        }
        let (trace, timeline) = world.trace.end();
        let mut counts = std::mem::take(&mut world.counts);
        counts.merge(world.checker.take_counts());
        counts.merge(self.meter.take());
        world.checker.forget_guards();
        let failed = violation.is_some() || timeline.is_some();
        let participants = if failed { self.plan.participants() } else { Vec::new() };
        let faults = self.plan.faults.iter().map(ToString::to_string).collect();
        Outcome {
            seed: self.plan.seed,
            trace,
            events: self.events,
            counts,
            violation,
            participants,
            faults,
            timeline,
        }
    }
}

fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default()
}

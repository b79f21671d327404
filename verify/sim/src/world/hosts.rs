//! Operations on a host: starting, pausing and killing its process, running its timers, and reading
//! and setting its clocks.
//!
//! A sleeping task (a *sleeper*) registers its waker with the host, and the world schedules an
//! event for the earliest one. Timers may fire late, but never early.

use std::task::Waker;
use std::time::Duration;

use leaselock::clock::{BootTime, ClockReading};

use super::World;
use crate::events::Event;
use crate::host::State;
use crate::rng::Draw;
use crate::trace::Kind;

/// This many clock reads within one instant mean that a process is spinning.
const SPINNING: u64 = 200_000;

impl World {
    pub(crate) fn read_clock(&mut self, process: usize) -> ClockReading {
        self.readings += 1;
        // Use multiples, because a task dropped by this panic may read its clock once more.
        if self.readings.is_multiple_of(SPINNING) {
            let what = || format!("process {process} spins without waiting for anything");
            self.violate("every call makes progress", what);
            panic!("{}", what());
        }
        self.hosts[process].clock.reading(self.now)
    }

    /// Registers a sleeper and returns its number.
    pub(crate) fn sleep(
        &mut self,
        process: usize,
        until: BootTime,
        number: Option<u64>,
        waker: &Waker,
    ) -> u64 {
        let host = &mut self.hosts[process];
        let number = number.unwrap_or_else(|| {
            host.next_sleeper += 1;
            host.next_sleeper
        });
        host.sleepers.insert((until, number), waker.clone());
        number
    }

    pub(crate) fn cancel_sleep(
        &mut self,
        process: usize,
        until: BootTime,
        number: u64,
    ) -> Option<Waker> {
        self.hosts[process].sleepers.remove(&(until, number))
    }

    /// Removes a process's due sleepers, and returns their wakers.
    pub(crate) fn take_due_sleepers(&mut self, process: usize) -> Vec<Waker> {
        self.readings = 0;
        let host = &mut self.hosts[process];
        let now = host.clock.boot(self.now);
        let mut wakers = Vec::new();
        while let Some(entry) = host.sleepers.first_entry() {
            if entry.key().0 > now {
                break;
            }
            wakers.push(entry.remove());
        }
        wakers
    }

    /// Schedules a process's next wake-up, for its earliest sleeper.
    pub(crate) fn schedule_wake(&mut self, process: usize) {
        let late = self.plan.processes[process].max_timer_delay;
        let host = &mut self.hosts[process];
        let Some(((until, _), _)) = host.sleepers.first_key_value() else { return };
        let due = host.clock.true_time_of(*until).max(self.now);
        // Timers fire late, never early. Keep a suitable wake-up, so that a second call doesn't add
        // more delay.
        if host.wake_at.is_some_and(|at| at > self.now && at >= due && at <= due + late) {
            return;
        }
        let at = due + host.rng.up_to(late);
        host.wake_at = Some(at);
        self.events.add(at, Event::Wake(process));
    }

    /// Whether a wake-up event is still current, and hasn't been superseded.
    pub(crate) fn is_wake_due(&mut self, process: usize) -> bool {
        let host = &mut self.hosts[process];
        let right = host.wake_at == Some(self.now);
        if right {
            host.wake_at = None;
        }
        right && host.state == State::Running
    }

    pub(crate) fn start(&mut self, process: usize) -> u32 {
        let now = self.now;
        let host = &mut self.hosts[process];
        host.state = State::Running;
        host.clock.thaw(now);
        host.incarnation += 1;
        host.disturbed_at = None;
        host.check_began = None;
        host.shutting_down = false;
        host.shut_down = false;
        host.wake_at = None;
        let incarnation = host.incarnation;
        self.note(Some(process), Kind::Alive, || format!("starts ({incarnation})"));
        incarnation
    }

    /// Kills the process. The caller must unlock the world before dropping the returned wakers.
    #[must_use]
    pub(crate) fn kill(&mut self, process: usize) -> Vec<Waker> {
        let host = &mut self.hosts[process];
        host.state = State::Dead;
        host.users = 0;
        host.shutting_down = false;
        let sleepers = std::mem::take(&mut host.sleepers);
        self.note(Some(process), Kind::Dead, || "dies".into());
        self.checker.process_died(process);
        sleepers.into_values().collect()
    }

    pub(crate) fn pause(&mut self, process: usize, length: Duration, frozen: bool) {
        let now = self.now;
        let host = &mut self.hosts[process];
        if host.state != State::Running {
            return;
        }
        host.state = State::Paused;
        host.disturbed_at = Some(now + length);
        host.late_until = host.late_until.max(now + length + host.recovery);
        if frozen {
            host.clock.freeze(now);
            self.counts.add("freezes");
        } else {
            self.counts.add("pauses");
        }
        self.checker.process_paused(process);
        let incarnation = self.hosts[process].incarnation;
        self.events.add(now + length, Event::Resume { process, incarnation });
        let how = if frozen { "is frozen" } else { "is paused" };
        self.note(Some(process), Kind::Paused, || how.into());
    }

    /// Resumes the process. Returns whether it was paused.
    pub(crate) fn resume(&mut self, process: usize) -> bool {
        let now = self.now;
        let host = &mut self.hosts[process];
        if host.state != State::Paused {
            return false;
        }
        host.state = State::Running;
        host.wake_at = None;
        host.disturbed_at = Some(now);
        host.clock.thaw(now);
        self.note(Some(process), Kind::Resumed, || "resumes".into());
        true
    }

    /// Makes the wall clock jump.
    ///
    /// If the host also freezes during the run, the jump is always forwards. A backward jump could
    /// hide the freeze from both clocks, and such a pause is outside the guarantees.
    pub(crate) fn jump(&mut self, process: usize, micros: i64) {
        let micros = if self.plan.freezes(process) { micros.abs() } else { micros };
        self.hosts[process].clock.jump(micros);
        self.hosts[process].disturbed_at = Some(self.now);
        self.counts.add("wall clock jumps");
        self.note(Some(process), Kind::Fault, || format!("wall clock set by {micros} us"));
    }
}

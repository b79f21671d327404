//! A timer that wakes records at their deadlines, using one task per store.
//!
//! Each record has at most one deadline. The timer doesn't remove a deadline when it fires.
//! Instead, the record moves or clears it while handling the wake-up, so a wake-up that panics is
//! simply repeated (hazard H31).
//!
//! A sleep doesn't notice a suspend or a wall clock jump, and either can end a lease (hazards H7,
//! H8). So every [`CLOCK_CHECK_INTERVAL`], the task performs a *clock check*: it wakes all of its
//! records, whether they're due or not.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use leaselock_io::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL};
use leaselock_io::runtime::mutex::Mutex;
use proto::machine::NEVER;
use tokio::sync::Notify;

use crate::driver::panics::MAX_PANICS;
use crate::driver::services::Services;
use crate::driver::slot_cache::SlotId;

/// The timer's interface to a record.
pub(super) trait Timed: Clone + Send + Sync + 'static {
    fn id(&self) -> SlotId;

    /// Called when the record's deadline is due, and at every clock check.
    fn on_timer(&self);

    /// Called when the timer task is gone, which means that no deadline will ever fire.
    fn on_timer_lost(&self);
}

#[derive(Debug)]
pub(super) struct Timer<R> {
    schedule: Mutex<Schedule<R>>,
    /// Interrupts the task's sleep when an earlier deadline is added.
    earlier_deadline: Notify,
}

#[derive(Debug)]
struct Schedule<R> {
    deadlines: BTreeMap<(BootTime, SlotId), R>,
    /// When the task will next wake up. `None` if no task is running.
    task_wakes_at: Option<BootTime>,
}

/// Whether the caller of [`Timer::reschedule`] must call [`Timer::start_task`]. `reschedule` can't
/// start the task itself, because the caller's record is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum NewTask {
    Needed,
    NotNeeded,
}

/// Why the task woke up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    Deadlines,
    ClockCheck,
}

impl<R: Timed> Timer<R> {
    pub(super) fn new() -> Self {
        Self { schedule: Mutex::new(Schedule::new()), earlier_deadline: Notify::new() }
    }

    /// Replaces the deadline `from` with `to` for `record`. `None` means no deadline.
    pub(super) fn reschedule(
        &self,
        record: &R,
        from: Option<BootTime>,
        to: Option<BootTime>,
    ) -> NewTask {
        let mut schedule = self.schedule.lock();
        if let Some(from) = from {
            schedule.deadlines.remove(&(from, record.id()));
        }
        // There's no need to notify the task of a removal. At worst it wakes once for nothing, and
        // it exits by itself when a clock check finds no deadlines.
        let Some(to) = to else { return NewTask::NotNeeded };
        schedule.deadlines.insert((to, record.id()), record.clone());

        match schedule.task_wakes_at {
            // The task will wake in time to see the new deadline.
            Some(wakes_at) if wakes_at <= to => NewTask::NotNeeded,
            // Wake the task, or it would sleep past the new deadline and a renewal could be late.
            Some(_) => {
                self.earlier_deadline.notify_one();
                schedule.task_wakes_at = Some(to);
                NewTask::NotNeeded
            }
            None => {
                // Mark the task as running now, so that another caller doesn't start a second one.
                schedule.task_wakes_at = Some(to);
                NewTask::Needed
            }
        }
    }

    /// Spawns the timer task, which runs until a clock check finds no deadlines.
    pub(super) fn start_task(self: Arc<Self>, services: &Arc<Services>) {
        let mut task = TimerTask {
            timer: self,
            services: Arc::clone(services),
            next_clock_check: None,
            has_finished: false,
        };
        services.detached_tasks.spawn(async move {
            let mut panics_in_a_row = 0;
            // A round calls user code, so retry it after a panic. If it keeps panicking we give up,
            // and dropping `task` stops every record that has a deadline.
            while panics_in_a_row < MAX_PANICS && !task.has_finished {
                match AssertUnwindSafe(task.fire_and_sleep()).catch_unwind().await {
                    Ok(()) => panics_in_a_row = 0,
                    Err(_panic) => panics_in_a_row += 1,
                }
            }
        });
    }

    /// Wakes the records that are due at `now`, or all of them in a clock check.
    fn fire_due(&self, now: BootTime, round: Round) {
        let until = match round {
            Round::Deadlines => now,
            Round::ClockCheck => NEVER,
        };

        // Unlock the schedule before waking records. They reschedule themselves, which would
        // otherwise deadlock.
        let due = self.schedule.lock().due_by(until);
        for record in due {
            record.on_timer();
        }
    }

    /// Computes and stores the task's next wake-up time. Returns `None` if the task must exit.
    ///
    /// Both steps happen under one lock. Otherwise a deadline added in between could rely on a task
    /// that's about to exit or to sleep past it.
    fn next_wakeup(&self, round: Round, next_clock_check: BootTime) -> Option<BootTime> {
        let mut schedule = self.schedule.lock();
        schedule.task_wakes_at = match (schedule.earliest(), round) {
            // Never sleep past the next clock check, or a lease that ended during a suspend would
            // go unnoticed until a distant deadline.
            (Some(deadline), _) => Some(deadline.min(next_clock_check)),
            // Keep running until the next clock check, so that a series of short holds can share
            // one task.
            (None, Round::Deadlines) => Some(next_clock_check),
            // Nothing is left to wake. Exit, or the task would keep an unused store alive.
            (None, Round::ClockCheck) => None,
        };
        schedule.task_wakes_at
    }
}

impl<R: Clone> Schedule<R> {
    fn new() -> Self {
        Self { deadlines: BTreeMap::new(), task_wakes_at: None }
    }

    fn earliest(&self) -> Option<BootTime> {
        self.deadlines.keys().next().map(|(deadline, _)| *deadline)
    }

    /// Returns the records whose deadline is at or before `time`, earliest first. They stay in the
    /// schedule, so that a wake-up that panics is repeated.
    fn due_by(&self, time: BootTime) -> Vec<R> {
        let due = self.deadlines.iter().take_while(|((deadline, _), _)| *deadline <= time);
        due.map(|(_, record)| record.clone()).collect()
    }
}

struct TimerTask<R: Timed> {
    timer: Arc<Timer<R>>,
    services: Arc<Services>,
    /// `None` before the first round.
    next_clock_check: Option<BootTime>,
    /// Whether the task exited normally, with no deadlines left.
    has_finished: bool,
}

impl<R: Timed> TimerTask<R> {
    /// Runs one round: wakes the records that are due, then sleeps until the next wake-up.
    async fn fire_and_sleep(&mut self) {
        let clock = &self.services.store.clock;
        let now = clock.now().boot;

        let (round, next_clock_check) = match self.next_clock_check {
            Some(check) if now < check => (Round::Deadlines, check),
            Some(_) => (Round::ClockCheck, now.plus(CLOCK_CHECK_INTERVAL)),
            // The first round only schedules a clock check, since its records have just read the
            // clocks.
            None => (Round::Deadlines, now.plus(CLOCK_CHECK_INTERVAL)),
        };
        self.next_clock_check = Some(next_clock_check);

        self.timer.fire_due(now, round);

        let Some(wakeup) = self.timer.next_wakeup(round, next_clock_check) else {
            self.has_finished = true;
            return;
        };
        // In either case, the next round re-reads the schedule. `biased` keeps simulations
        // deterministic.
        tokio::select! {
            biased;
            () = self.timer.earlier_deadline.notified() => {}
            () = clock.sleep_until(wakeup) => {}
        }
    }
}

impl<R: Timed> Drop for TimerTask<R> {
    /// Notifies the records if the task ends early, since their waiters would otherwise wait
    /// forever. That happens after too many panics, or when the runtime shuts down, possibly before
    /// the task has ever run.
    fn drop(&mut self) {
        // After a normal exit, any deadlines in the schedule belong to a new task, so we must not
        // stop their records.
        if self.has_finished {
            return;
        }
        let schedule = std::mem::replace(&mut *self.timer.schedule.lock(), Schedule::new());
        for record in schedule.deadlines.values() {
            record.on_timer_lost();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    #[derive(Clone, Default)]
    struct Counter {
        wakeups: Arc<AtomicU32>,
    }

    impl Timed for Counter {
        fn id(&self) -> SlotId {
            SlotId::default()
        }

        fn on_timer(&self) {
            self.wakeups.fetch_add(1, Ordering::Relaxed);
        }

        fn on_timer_lost(&self) {}
    }

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    #[test]
    fn record_is_woken_when_it_is_due_and_by_each_clock_check() {
        let timer = Timer::new();
        let record = Counter::default();
        let wakeups = || record.wakeups.load(Ordering::Relaxed);
        let _ = timer.reschedule(&record, None, Some(at(10)));

        timer.fire_due(at(9), Round::Deadlines);
        assert_eq!(wakeups(), 0);
        timer.fire_due(at(9), Round::ClockCheck);
        assert_eq!(wakeups(), 1);
        timer.fire_due(at(10), Round::Deadlines);
        assert_eq!(wakeups(), 2);
    }

    #[test]
    fn task_lasts_until_a_clock_check_finds_no_deadline() {
        let timer = Timer::new();
        let record = Counter::default();
        assert_eq!(timer.reschedule(&record, None, Some(at(10))), NewTask::Needed);
        assert_eq!(timer.reschedule(&record, Some(at(10)), Some(at(5))), NewTask::NotNeeded);
        assert_eq!(timer.reschedule(&record, Some(at(5)), None), NewTask::NotNeeded);

        assert_eq!(timer.next_wakeup(Round::Deadlines, at(1)), Some(at(1)));
        assert_eq!(timer.next_wakeup(Round::ClockCheck, at(2)), None);

        assert_eq!(timer.reschedule(&record, None, Some(at(10))), NewTask::Needed);
    }
}

//! One task for each store wakes the records whose deadline has come.
//!
//! A record has at most one deadline. The timer does not remove a deadline when it fires: the
//! record moves or clears it while it is being woken. So a wake-up that ends in a panic is simply
//! repeated (hazard H31).
//!
//! A sleep does not notice a suspend or a jump of the wall clock, and either can end a lease
//! (hazards H7, H8). Every [`CLOCK_CHECK_INTERVAL`] the task therefore makes a *clock check*, in
//! which it wakes all its records, whether they are due or not.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use proto::machine::NEVER;
use tokio::sync::Notify;

use crate::driver::panics::MAX_PANICS;
use crate::driver::services::Services;
use crate::driver::slot_cache::SlotId;
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL};
use crate::runtime::mutex::Mutex;

/// A record, as the timer sees it.
pub(super) trait Timed: Clone + Send + Sync + 'static {
    fn id(&self) -> SlotId;

    /// Its deadline has come, or this is a clock check.
    fn on_timer(&self);

    /// The timer's task is gone, so no deadline will ever fire.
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
    /// When the task wakes up next. `None` while there is no task.
    task_wakes_at: Option<BootTime>,
}

/// Whether the caller of [`Timer::reschedule`] has to call [`Timer::start_task`]. The timer cannot
/// do that itself, because the caller's record is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum NewTask {
    Needed,
    NotNeeded,
}

/// Why the task has woken up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    Deadlines,
    ClockCheck,
}

impl<R: Timed> Timer<R> {
    pub(super) fn new() -> Self {
        Self { schedule: Mutex::new(Schedule::new()), earlier_deadline: Notify::new() }
    }

    /// Moves the deadline of `record`. `None` stands for no deadline.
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
        // The task need not hear of a removal. At worst it wakes once for nothing, and it ends by
        // itself at a clock check that finds no deadline.
        let Some(to) = to else { return NewTask::NotNeeded };
        schedule.deadlines.insert((to, record.id()), record.clone());

        match schedule.task_wakes_at {
            // The task wakes in time, and finds the new deadline then.
            Some(wakes_at) if wakes_at <= to => NewTask::NotNeeded,
            // The task would sleep past the new deadline, and a renewal could come too late.
            Some(_) => {
                self.earlier_deadline.notify_one();
                schedule.task_wakes_at = Some(to);
                NewTask::NotNeeded
            }
            None => {
                // From now on the task counts as running, so that nobody starts a second one.
                schedule.task_wakes_at = Some(to);
                NewTask::Needed
            }
        }
    }

    /// Starts the task, which runs until a clock check finds no deadline.
    pub(super) fn start_task(self: Arc<Self>, services: &Arc<Services>) {
        let mut task = TimerTask {
            timer: self,
            services: Arc::clone(services),
            next_clock_check: None,
            has_finished: false,
        };
        services.detached_tasks.spawn(async move {
            let mut panics_in_a_row = 0;
            // A round calls code of the user, and is repeated if that panics. If it keeps doing so
            // we give up, and the drop of `task` stops all records that have a deadline.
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

        // A woken record reschedules itself, which would deadlock if the schedule were still
        // locked.
        let due = self.schedule.lock().due_by(until);
        for record in due {
            record.on_timer();
        }
    }

    /// Decides and notes when the task wakes up next. `None` means that it has to end.
    ///
    /// Both happen under one lock. Otherwise a deadline that is added in between would count on a
    /// task that is about to end, or to sleep past it.
    fn next_wakeup(&self, round: Round, next_clock_check: BootTime) -> Option<BootTime> {
        let mut schedule = self.schedule.lock();
        schedule.task_wakes_at = match (schedule.earliest(), round) {
            // A distant deadline must not put off the clock check, or a lease that has ended during
            // a suspend would go unnoticed until then.
            (Some(deadline), _) => Some(deadline.min(next_clock_check)),
            // The task outlasts the gap between two short holds, so that each needs no new task.
            (None, Round::Deadlines) => Some(next_clock_check),
            // Nothing is left to wake. A task that went on would keep an unused store alive.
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

    /// The records whose deadline is at or before `time`, earliest first. They stay in the
    /// schedule, so that a wake-up which panics is repeated.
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
    /// Whether it has ended in order, with no deadline left.
    has_finished: bool,
}

impl<R: Timed> TimerTask<R> {
    /// Wakes the records that are due, and sleeps until the next one is.
    async fn fire_and_sleep(&mut self) {
        let clock = &self.services.store.clock;
        let now = clock.now().boot;

        let (round, next_clock_check) = match self.next_clock_check {
            Some(check) if now < check => (Round::Deadlines, check),
            Some(_) => (Round::ClockCheck, now.plus(CLOCK_CHECK_INTERVAL)),
            // The first round only schedules a check. Its records have just looked at the clocks.
            None => (Round::Deadlines, now.plus(CLOCK_CHECK_INTERVAL)),
        };
        self.next_clock_check = Some(next_clock_check);

        self.timer.fire_due(now, round);

        let Some(wakeup) = self.timer.next_wakeup(round, next_clock_check) else {
            self.has_finished = true;
            return;
        };
        // Either way, the next round looks at the schedule again. The order is fixed so that a
        // simulation repeats exactly.
        tokio::select! {
            biased;
            () = self.timer.earlier_deadline.notified() => {}
            () = clock.sleep_until(wakeup) => {}
        }
    }
}

impl<R: Timed> Drop for TimerTask<R> {
    /// A task ends early after too many panics, or when its runtime shuts down, perhaps before it
    /// has ever run. Its records must learn of that, or their waiters would wait forever.
    fn drop(&mut self) {
        // After an orderly end, any deadline in the schedule belongs to a new task. We would stop
        // records that are being served.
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

//! The schedule of renewals: one task for all leases of a store, asleep until the next one is due.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;

use crate::lease::renewal::{RenewedLease, unless_it_panics};
use crate::lease::state::{LeaseState, LossReason};
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL, Clock};
use crate::runtime::mutex::Mutex;

/// Knows all leases of a store, and when each of them is due.
#[derive(Default)]
pub(crate) struct RenewalScheduler {
    schedule: Mutex<Schedule>,
    /// Wakes the task: a lease is due earlier than its next wake-up.
    earlier: Notify,
}

#[derive(Default)]
struct Schedule {
    last_number: u64,
    leases: BTreeMap<u64, Scheduled>,
    /// The `due` of each lease in `leases`, and nothing else.
    due: BTreeSet<(BootTime, u64)>,
    /// The next wake-up of the task; `None` while no task runs.
    wakes: Option<BootTime>,
}

struct Scheduled {
    lease: Weak<RenewedLease>,
    state: Arc<LeaseState>,
    renew_at: Option<BootTime>,
    due: BootTime,
}

impl RenewalScheduler {
    /// A number for another lease.
    pub(super) fn number(&self) -> u64 {
        let mut schedule = self.schedule.lock();
        schedule.last_number += 1;
        schedule.last_number
    }

    /// Schedules the next renewal of a lease, and each earlier change of its state by time.
    pub(super) fn schedule(
        self: &Arc<Self>,
        lease: &Arc<RenewedLease>,
        renew_at: Option<BootTime>,
    ) {
        let state = Arc::clone(&lease.state);
        let due = due(&state, renew_at);
        let mut schedule = self.schedule.lock();
        schedule.remove(lease.number);
        if !state.is_live() {
            return;
        }
        let scheduled = Scheduled { lease: Arc::downgrade(lease), state, renew_at, due };
        schedule.insert(lease.number, scheduled);
        match schedule.wakes {
            Some(wakes) if wakes <= due => {}
            Some(_) => self.earlier.notify_one(),
            None => {
                schedule.wakes = Some(due);
                drop(schedule);
                let clock = Arc::clone(lease.context.store.clock());
                let task = SchedulerTask { scheduler: Arc::clone(self), ended: false };
                lease.context.spawn_untracked(run(task, clock));
            }
        }
    }

    pub(super) fn remove(&self, number: u64) {
        self.schedule.lock().remove(number);
    }
}

impl Schedule {
    fn insert(&mut self, number: u64, scheduled: Scheduled) {
        self.due.insert((scheduled.due, number));
        self.leases.insert(number, scheduled);
    }

    fn remove(&mut self, number: u64) -> Option<Scheduled> {
        let scheduled = self.leases.remove(&number)?;
        self.due.remove(&(scheduled.due, number));
        Some(scheduled)
    }

    /// The leases that are due at `now`, or all.
    fn due_leases(&self, now: BootTime, all: bool) -> Vec<(u64, Arc<LeaseState>)> {
        let until = if all { BootTime::new(Duration::MAX) } else { now };
        let due = self.due.range(..=(until, u64::MAX));
        due.filter_map(|(_, number)| Some((*number, Arc::clone(&self.leases.get(number)?.state))))
            .collect()
    }

    /// Schedules a lease again after a check, and returns it if its renewal is due.
    fn checked(&mut self, number: u64, now: BootTime) -> Option<Weak<RenewedLease>> {
        let scheduled = self.leases.get(&number)?;
        if !scheduled.state.is_live() {
            self.remove(number);
            return None;
        }
        let renew =
            scheduled.renew_at.is_some_and(|at| at <= now || scheduled.state.has_overslept());
        // The renewal schedules the next one. This time counts only if the renewal panics.
        let again = now.plus(scheduled.state.ttl / 8);
        let renew_at = if renew { Some(again) } else { scheduled.renew_at };
        // `due` reads the clock, which may be the user's and panic: nothing is changed before.
        let due = due(&scheduled.state, renew_at);
        let scheduled = self.remove(number)?;
        let lease = scheduled.lease.clone();
        self.insert(number, Scheduled { renew_at, due, ..scheduled });
        renew.then_some(lease)
    }
}

/// When the state of a lease needs a check.
fn due(state: &LeaseState, renew_at: Option<BootTime>) -> BootTime {
    let event = state.next_event();
    renew_at.map_or(event, |at| at.min(event))
}

/// Panics in a row after which a task gives up: its runtime is ending, or its clock is broken.
pub(crate) const MOST_PANICS: u32 = 8;

/// Runs until no lease is left. Each renewal is a task of its own.
async fn run(mut task: SchedulerTask, clock: Arc<dyn Clock>) {
    let mut checked_all = BootTime::default();
    let mut panics = 0;
    while panics < MOST_PANICS && !task.ended {
        // A clock, or a subscriber that learns of a loss, is the user's code and may panic.
        let check = check_due(&mut task, &*clock, &mut checked_all);
        match unless_it_panics("the renewal scheduler", check).await {
            Some(()) => panics = 0,
            None => panics += 1,
        }
    }
}

/// Checks all leases that are due, and sleeps until the next one is.
async fn check_due(task: &mut SchedulerTask, clock: &dyn Clock, checked_all: &mut BootTime) {
    let scheduler = Arc::clone(&task.scheduler);
    let now = clock.now().boot;
    let all = now >= checked_all.plus(CLOCK_CHECK_INTERVAL);
    if all {
        *checked_all = now;
    }
    let due = scheduler.schedule.lock().due_leases(now, all);
    for (_, state) in &due {
        state.apply_clock();
    }
    let mut renewals = Vec::new();
    let wake = {
        let mut schedule = scheduler.schedule.lock();
        renewals.extend(due.iter().filter_map(|(number, _)| schedule.checked(*number, now)));
        let next_check = checked_all.plus(CLOCK_CHECK_INTERVAL);
        schedule.wakes = schedule.due.first().map(|(due, _)| next_check.min(*due));
        // Another task takes whatever is scheduled from here on.
        task.ended = schedule.wakes.is_none();
        schedule.wakes
    };
    // After the unlock, because the last drop of a lease locks the schedule.
    for lease in renewals.iter().filter_map(Weak::upgrade) {
        lease.context.spawn(Arc::clone(&lease).renew());
    }
    let Some(wake) = wake else { return };
    tokio::select! {
        biased;
        () = scheduler.earlier.notified() => {}
        () = clock.sleep_until(wake) => {}
    }
}

/// Ends all leases if the task is dropped early, even if it never ran: a lease that nothing renews must not
/// seem held.
struct SchedulerTask {
    scheduler: Arc<RenewalScheduler>,
    ended: bool,
}

impl Drop for SchedulerTask {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let mut schedule = self.scheduler.schedule.lock();
        schedule.wakes = None;
        schedule.due.clear();
        let leases = std::mem::take(&mut schedule.leases);
        drop(schedule);
        for scheduled in leases.into_values() {
            scheduled.state.end(LossReason::KeeperStopped);
        }
    }
}

impl fmt::Debug for RenewalScheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let leases = self.schedule.lock().leases.len();
        f.debug_struct("RenewalScheduler").field("leases", &leases).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;
    use crate::lease::options::LockOptions;
    use crate::runtime::clock::{ClockReading, SystemClock};
    use crate::types::holder::HolderId;
    use crate::types::token::FencingToken;

    /// Schedules a lease when dropped.
    #[derive(Debug)]
    struct SchedulesOnDrop {
        scheduler: Arc<RenewalScheduler>,
        state: Arc<LeaseState>,
    }

    impl Clock for SchedulesOnDrop {
        fn now(&self) -> ClockReading {
            SystemClock.now()
        }

        fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
            SystemClock.sleep_until(until)
        }
    }

    impl Drop for SchedulesOnDrop {
        fn drop(&mut self) {
            let due = self.state.next_event();
            let mut schedule = self.scheduler.schedule.lock();
            let (lease, state) = (Weak::new(), Arc::clone(&self.state));
            schedule.insert(1, Scheduled { lease, state, renew_at: None, due });
            assert_eq!(schedule.wakes, None, "no task runs");
            schedule.wakes = Some(due);
        }
    }

    #[tokio::test]
    async fn ending_task_keeps_a_lease_scheduled_at_that_moment() {
        let scheduler = Arc::new(RenewalScheduler::default());
        scheduler.schedule.lock().wakes = Some(BootTime::default());
        let (id, now) = (HolderId::from_random(1), SystemClock.now());
        let terms = LockOptions::default().check().unwrap();
        let clock = Arc::new(SystemClock);
        let state = LeaseState::new("x".to_owned(), id, FencingToken::ZERO, now, &terms, clock);
        let state = Arc::new(state);
        let clock =
            SchedulesOnDrop { scheduler: Arc::clone(&scheduler), state: Arc::clone(&state) };
        let task = SchedulerTask { scheduler: Arc::clone(&scheduler), ended: false };
        run(task, Arc::new(clock)).await;
        assert!(state.is_held());
        assert_eq!(scheduler.schedule.lock().leases.len(), 1);
    }
}

//! One task for each store wakes the records whose time has come.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::Notify;

use crate::driver::client::Client;
use crate::driver::{MOST_PANICS, RecordHandle};
use crate::machine::NEVER;
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL};
use crate::runtime::mutex::Mutex;

#[derive(Debug, Default)]
pub(super) struct Timer {
    alarms: Mutex<Alarms>,
    /// Wakes the task before its time.
    earlier: Notify,
}

#[derive(Debug, Default)]
struct Alarms {
    records: BTreeMap<(BootTime, u64), RecordHandle>,
    /// When the task wakes up. `None` while there is no task.
    wakes: Option<BootTime>,
}

impl Timer {
    /// Moves the alarm of a record. Returns whether the caller has to [`start`] the task.
    pub(super) fn set(
        &self,
        record: &RecordHandle,
        from: Option<BootTime>,
        to: Option<BootTime>,
    ) -> bool {
        let mut alarms = self.alarms.lock();
        if let Some(from) = from {
            alarms.records.remove(&(from, record.slot.number));
        }
        let Some(to) = to else { return false };
        alarms.records.insert((to, record.slot.number), record.clone());
        match alarms.wakes {
            Some(wakes) if wakes <= to => return false,
            Some(_) => self.earlier.notify_one(),
            None => {}
        }
        alarms.wakes.replace(to).is_none()
    }
}

/// Starts the task, which runs until no alarm is left.
pub(super) fn start(client: Arc<Client>) {
    let mut task = TimerTask { client: Arc::clone(&client), next_check: None, has_ended: false };
    client.detached_tasks.spawn(async move {
        let mut panics = 0;
        while panics < MOST_PANICS && !task.has_ended {
            let rung = AssertUnwindSafe(task.ring()).catch_unwind().await;
            panics = if rung.is_ok() { 0 } else { panics + 1 };
        }
    });
}

struct TimerTask {
    client: Arc<Client>,
    /// All records check the clocks then, because no timer fires when the wall clock jumps (hazard H7).
    next_check: Option<BootTime>,
    has_ended: bool,
}

impl TimerTask {
    /// Wakes the records that are due, and sleeps until the next one is.
    async fn ring(&mut self) {
        let (timer, clock) = (&self.client.timer, &self.client.store.clock);
        let now = clock.now().boot;
        let until = if self.next_check.take_if(|at| now >= *at).is_some() { NEVER } else { now };
        let next_check = *self.next_check.get_or_insert(now.plus(CLOCK_CHECK_INTERVAL));
        let due: Vec<_> = timer
            .alarms
            .lock()
            .records
            .range(..=(until, u64::MAX))
            .map(|(_, it)| it.clone())
            .collect();
        for record in due {
            record.drive(false, |_| {});
        }
        let wakes = {
            let mut alarms = timer.alarms.lock();
            let first = alarms.records.first_key_value().map(|((at, _), _)| *at);
            // The task outlasts a short hold, so that the next one needs no new task.
            alarms.wakes =
                (first.is_some() || until != NEVER).then(|| first.unwrap_or(NEVER).min(next_check));
            alarms.wakes
        };
        let Some(wakes) = wakes else { return self.has_ended = true };
        tokio::select! {
            biased;
            () = timer.earlier.notified() => {}
            () = clock.sleep_until(wakes) => {}
        }
    }
}

/// A task that is dropped early, even before it ran, stops its records.
impl Drop for TimerTask {
    fn drop(&mut self) {
        if !self.has_ended {
            let alarms = std::mem::take(&mut *self.client.timer.alarms.lock());
            alarms.records.values().for_each(RecordHandle::stop);
        }
    }
}

//! [`BatchRecord`]: the one record that a batch has of its own, `PREFIX/=batch`.
//!
//! It is a key of `once`, whose result is the [`Plan`]. So the first worker decides whether the batch has
//! groups and how many, and all others learn that. The result never expires and cannot be forgotten,
//! because a worker of the first plan could still be running when a second one was made.
//!
//! Its payload has the [`Notes`], which a worker changes under a plain hold of the key.

use std::time::Duration;

use leaselock::clock::WallTime;
use leaselock::inspect::LockInfo;
use leaselock::once::{Once, Start};
use leaselock::{Error, ErrorKind, Lock, LockGuard, LockOptions, Payload, Result};
use serde::{Deserialize, Serialize};

use crate::recipes::each::end::batch_has_ended;
use crate::recipes::each::groups::group_count;
use crate::recipes::each::items::Items;
use crate::recipes::each::names::batch_key;
use crate::recipes::each::settings::Settings;
use crate::recipes::readable::inspect_readable;

/// What the first call of a batch has decided for all others. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// The number of different items in the list of that call. Later lists may have others.
    pub first_list_length: usize,
    /// The number of [groups](super::Each::groups), if the batch has any.
    pub groups: Option<usize>,
    /// The [retention](super::Each::retention) of a batch in groups, in milliseconds.
    pub retention_ms: Option<u64>,
    /// When that retention is over and the batch ends, by the store's clock.
    pub ends_at: Option<WallTime>,
}

pub(super) struct BatchRecord {
    settings: Settings,
    once: Once,
    lock: Lock,
}

/// What workers leave for each other. It only saves requests and time, so it may be lost.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Notes {
    /// The id of a list whose end a call has reached with items left to [repair](super::blame).
    pub(super) list_to_repair: Option<String>,
    pub(super) survey: Option<Findings>,
}

/// What a [survey](super::survey) has found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The surveyor's token.
    pub(super) token: u64,
    /// The id of its list.
    pub(super) list: String,
    /// A bit for each item that was done, in base64.
    pub(super) done: String,
}

impl Plan {
    /// The plan in `info`, the record of a batch. `None` if the batch has not begun.
    pub(in crate::recipes) fn of(info: &LockInfo) -> Result<Option<Self>> {
        let Some(done) = &info.done else { return Ok(None) };
        done.require_result(&info.name)?.deserialize().map(Some)
    }
}

impl BatchRecord {
    pub(super) fn new(settings: &Settings) -> Self {
        // The caller's times are about the work of an item. A holder that dies here blocks all workers.
        let mut options = settings.options.clone().local_handoff(false);
        options.ttl = options.ttl.map(|ttl| ttl.min(LockOptions::DEFAULT_TTL));
        options.max_hold = None;
        options.renew_every = None;

        let key = batch_key(&settings.prefix);
        let forever = Settings { retention: None, ..settings.clone() };
        Self {
            once: forever.once(&key).options(options.clone()),
            lock: settings.store.lock(key).options(options),
            settings: settings.clone(),
        }
    }

    pub(super) async fn read(&self) -> Result<LockInfo> {
        inspect_readable(&self.lock).await
    }

    /// Learns the plan of the batch, or makes one for `items`.
    pub(super) async fn join(&self, items: &Items) -> Result<Plan> {
        let run = match self.once.start().await? {
            Start::Done(done) => return done.require_result(self.once.key())?.deserialize(),
            Start::Run(run) => run,
        };
        let mut plan = Plan {
            first_list_length: items.len(),
            groups: self.settings.is_in_groups.then(|| group_count(items.len())),
            retention_ms: self.retention_ms(),
            ends_at: None,
        };
        // All other records are younger than this time and have the same retention, so none of them
        // expires or is pruned before the end.
        if let Some(retention) = plan.retention_ms {
            let info = self.read().await?;
            // The time of a read can be that of our own clock, which may be far ahead of the store's.
            let began = match info.last_modified {
                Some(acquired) => acquired,
                None => self.settings.store.time_of_read(&info).await?,
            };
            plan.ends_at = Some(WallTime::from(began + Duration::from_millis(retention)));
        }
        run.finish(&plan).await?;
        Ok(plan)
    }

    /// Checks that the caller may work under `plan`, and returns for how much longer, unless that is
    /// for ever. `info` has just been [read](Self::read).
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions): the batch has ended, or has other options.
    pub(super) async fn check_plan(
        &self,
        plan: &Plan,
        info: &LockInfo,
    ) -> Result<Option<Duration>> {
        let mut time_left = None;
        if let Some(end) = plan.ends_at {
            time_left = Some(end.since(self.settings.store.time_of_read(info).await?.into()));
        }
        if time_left == Some(Duration::ZERO) {
            return Err(batch_has_ended(&self.settings.prefix));
        }

        let refuse = |problem: &str, hint: &str| {
            let message = format!("the batch {:?} {problem}", self.settings.prefix);
            Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint.to_owned()))
        };
        // Items in groups and items with keys do not see each other, so all would run again.
        match (plan.groups, self.settings.is_in_groups) {
            (Some(_), false) => refuse("has begun in groups", "add the option for groups"),
            (None, true) => refuse("has begun without groups", "leave out the option for groups"),
            _ if plan.retention_ms != self.retention_ms() => {
                let (first, own) = (describe(plan.retention_ms), describe(self.retention_ms()));
                let problem = format!("has begun with {first}, and so cannot be called with {own}");
                refuse(&problem, &format!("to go on with this batch, pass {first}"))
            }
            _ => Ok(time_left),
        }
    }

    /// Takes the record for a change of its payload. `None` if another worker has it.
    pub(super) async fn try_hold(&self) -> Result<Option<LockGuard>> {
        match self.lock.try_acquire().await {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.kind() == ErrorKind::Busy => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The record as this process has seen it last, which is how it stays while we hold it.
    pub(super) fn last_seen(&self) -> LockInfo {
        self.settings.store.last_seen(self.lock.name()).unwrap_or_default()
    }

    /// Writes [`Notes::list_to_repair`], unless another worker has the record.
    pub(super) async fn set_list_to_repair(&self, list_to_repair: Option<String>) -> Result<()> {
        let Some(guard) = self.try_hold().await? else { return Ok(()) };
        let notes = Notes { list_to_repair, ..Notes::of(&self.last_seen()) };
        guard.set_payload(Payload::from_serialize(&notes)?).await?;
        // If the release fails, the lease expires, and the notes can be read meanwhile.
        let _ = guard.release().await;
        Ok(())
    }

    /// The caller's retention, as a plan has it. Without groups, it concerns only the keys of the items.
    fn retention_ms(&self) -> Option<u64> {
        let retention = if self.settings.is_in_groups { self.settings.retention } else { None };
        retention.map(|time| time.as_millis() as u64)
    }
}

impl Notes {
    pub(super) fn of(info: &LockInfo) -> Self {
        let stored = info.payload.as_ref().and_then(|payload| payload.deserialize().ok());
        stored.unwrap_or_default()
    }
}

fn describe(retention_ms: Option<u64>) -> String {
    let Some(time) = retention_ms else { return "no retention".to_owned() };
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| time % size == 0).unwrap_or((1, "ms"));
    format!("a retention of {}{unit}", time / size)
}

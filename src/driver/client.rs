//! The state behind all handles of one opened store.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};

use crate::driver::session_handle::OwnSessions;
use crate::driver::timer::Timer;
use crate::driver::{Attached, RecordHandle, Slot, SlotState};
use crate::lease::context::Context;
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::machine::{Local, StoreFacts};
use crate::record::{Kind, key};
use crate::runtime::clock::timeout;
use crate::runtime::mutex::Mutex;
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// The number of records that a process remembers without using them, at least.
pub(crate) const IDLE_RECORDS: usize = 4096;
/// The largest number of simultaneous releases under sessions.
const RELEASES_AT_ONCE: usize = 32;
/// How long a shutdown waits for releases and abandoned writes. Leases that are not released then expire.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The state that all handles of one opened store share.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) context: Arc<Context>,
    /// Whether other processes of this host may use the same store, by the same clock.
    pub(super) has_host_handoff: bool,
    records: Mutex<Records>,
    pub(super) timer: Timer,
    pub(super) sessions: OwnSessions,
    pub(super) releases: Semaphore,
    pub(super) ticket_rights: Mutex<TicketRights>,
    /// The last options, checked. Thousands of calls and guards usually have the same.
    terms: Mutex<Option<(LockOptions, Arc<LeaseConfig>)>>,
}

#[derive(Debug, Default)]
struct Records {
    /// By name: those of run-once, of sessions, and of all kinds that share the keys of locks.
    slots: [HashMap<Arc<str>, Arc<Slot>>; 3],
    last_number: u64,
    /// How many were in use when the idle ones were last forgotten.
    in_use: [usize; 3],
}

/// Whether the store lets this process create and delete ticket objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TicketRights {
    #[default]
    Unknown,
    Granted,
    Denied,
}

impl Deref for Client {
    type Target = Arc<Context>;

    fn deref(&self) -> &Self::Target {
        &self.context
    }
}

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of guards whose locks were released.
    pub released: usize,
    /// The number of guards whose release the store did not confirm, or that were lost during the shutdown.
    /// Guards that were lost before do not count.
    pub unconfirmed: usize,
}

impl Client {
    pub(crate) fn new(context: Context, has_host_handoff: bool) -> Self {
        Self {
            context: Arc::new(context),
            has_host_handoff,
            records: Mutex::default(),
            timer: Timer::default(),
            sessions: OwnSessions::default(),
            releases: Semaphore::new(RELEASES_AT_ONCE),
            ticket_rights: Mutex::default(),
            terms: Mutex::default(),
        }
    }

    /// The record of this name. All handles of it share one machine.
    ///
    /// # Errors
    /// The name is invalid.
    pub(crate) fn record(self: &Arc<Self>, kind: Kind, name: &str) -> Result<RecordHandle> {
        let Records { slots, last_number, in_use } = &mut *self.records.lock();
        let space = [Kind::Once, Kind::Session].iter().position(|own| *own == kind).unwrap_or(2);
        let (slots, in_use) = (&mut slots[space], &mut in_use[space]);
        if let Some(slot) = slots.get(name) {
            return Ok(RecordHandle { client: Arc::clone(self), slot: Arc::clone(slot) });
        }
        let key = key::key_of(kind, self.store.prefix(), name)?;
        if slots.len() >= *in_use * 2 + IDLE_RECORDS {
            // Each call, guard, request and alarm has a handle.
            slots.retain(|_, slot| Arc::strong_count(slot) > 1);
            *in_use = slots.len();
        }
        *last_number += 1;
        let name = Arc::from(name);
        let open = Box::new((Local::new(Arc::clone(&name)), Attached::default()));
        let slot = Arc::new(Slot {
            number: *last_number,
            name,
            key,
            state: Mutex::new(SlotState::Open(open)),
        });
        slots.insert(Arc::clone(&slot.name), Arc::clone(&slot));
        Ok(RecordHandle { client: Arc::clone(self), slot })
    }

    pub(crate) fn session_record(self: &Arc<Self>, id: HolderId) -> Result<RecordHandle> {
        self.record(Kind::Session, &id.to_string())
    }

    pub(super) fn forget(&self, slot: &Slot) {
        for slots in &mut self.records.lock().slots {
            if slots.get(&slot.name).is_some_and(|known| known.number == slot.number) {
                slots.remove(&slot.name);
            }
        }
    }

    /// # Errors
    /// As [`LockOptions::check`].
    pub(super) fn terms(&self, options: &LockOptions) -> Result<Arc<LeaseConfig>> {
        let mut last = self.terms.lock();
        match &*last {
            Some((same, terms)) if same == options => Ok(Arc::clone(terms)),
            _ => Ok(Arc::clone(&last.insert((options.clone(), options.check()?.into())).1)),
        }
    }

    pub(super) fn facts(&self) -> StoreFacts {
        StoreFacts {
            round_trip: self.store.round_trip(),
            write_time: self.store.write_time(),
            margin: self.store.time_margin(),
            is_known_fit: self.store.is_known_fit(),
            has_ticket_objects: *self.ticket_rights.lock() != TicketRights::Denied,
            has_host_handoff: self.has_host_handoff,
        }
    }

    pub(crate) async fn shutdown(self: Arc<Self>) -> ShutdownReport {
        self.close();
        let mut slots: Vec<_> =
            self.records.lock().slots.iter().flat_map(HashMap::values).cloned().collect();
        slots.sort_unstable_by_key(|slot| slot.number);
        for slot in slots {
            RecordHandle { client: Arc::clone(&self), slot }.update(false, |it| it.refuse_calls());
        }
        let (send, report) = oneshot::channel();
        let context = Arc::clone(&self.context);
        context.untracked.spawn(async move {
            let mut report = ShutdownReport::default();
            let released = async {
                // Sessions come last, because locks are held under them, and do not count.
                (report.released, report.unconfirmed) =
                    self.release_all(|kind, _| kind != Kind::Session).await;
                self.release_all(|kind, _| kind == Kind::Session).await;
                // Guards that were dropped before may still release their locks.
                self.tasks_end().await;
            };
            if let Err(late) = timeout(&**self.store.clock(), SHUTDOWN_TIMEOUT, released).await {
                tracing::warn!(%late, "the store was shut down with writes under way");
            }
            let _ = send.send(report);
        });
        report.await.unwrap_or_default()
    }
}

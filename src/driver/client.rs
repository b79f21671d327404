//! The state behind all handles of one opened store.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{Semaphore, oneshot, watch};

use crate::driver::sessions::OwnSessions;
use crate::driver::timer::Timer;
use crate::driver::{Attached, RecordHandle, Slot, SlotState};
use crate::lease::guard::{GuardCommand, LeaseBackend, LockGuard, ReleaseKind, ReleaseOutcome};
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::lease::state::{BeginRelease, LeaseState};
use crate::machine::{RecordMachine, StoreProfile};
use crate::record::{Kind, key};
use crate::runtime::clock::timeout;
use crate::runtime::mutex::Mutex;
use crate::runtime::tasks::{Spawn, Tasks};
use crate::storage::RecordStore;
use crate::types::error::{Result, ended_early, shut_down};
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
    pub(crate) store: Arc<RecordStore>,
    pub(crate) url: String,
    /// Starts tasks that no shutdown waits for.
    pub(crate) detached_tasks: Tasks,
    /// The guards in their order, for a shutdown. Some of them may have ended.
    guards: Mutex<Vec<ListedGuard>>,
    closing: watch::Sender<bool>,
    /// Each task that a shutdown waits for has a receiver.
    shutdown_token: watch::Sender<()>,
    /// Whether the writes of other processes on this host wake its waiters.
    pub(super) has_bell: bool,
    /// Whether it hands leases to other processes of this host, and takes theirs.
    pub(super) has_host_handoff: bool,
    records: Mutex<Records>,
    pub(super) timer: Timer,
    pub(super) sessions: OwnSessions,
    pub(super) releases: Semaphore,
    pub(super) ticket_rights: Mutex<TicketRights>,
    /// The last options, checked. Thousands of calls and guards usually have the same.
    lease_config: Mutex<Option<(LockOptions, Arc<LeaseConfig>)>>,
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

type ListedGuard = (Kind, Weak<LeaseState>, Weak<dyn LeaseBackend>);

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of guards whose locks were released.
    pub released: usize,
    /// The number of guards whose release the store did not confirm, or that were lost during the shutdown.
    /// Guards that were lost or dropped before their turn do not count.
    pub unconfirmed: usize,
}

impl Client {
    pub(crate) fn new(
        store: RecordStore,
        url: String,
        tasks: Tasks,
        has_bell: bool,
        has_host_handoff: bool,
    ) -> Self {
        Self {
            store: Arc::new(store),
            url,
            detached_tasks: tasks,
            guards: Mutex::default(),
            closing: watch::Sender::default(),
            shutdown_token: watch::Sender::default(),
            has_bell,
            has_host_handoff,
            records: Mutex::default(),
            timer: Timer::default(),
            sessions: OwnSessions::default(),
            releases: Semaphore::new(RELEASES_AT_ONCE),
            ticket_rights: Mutex::default(),
            lease_config: Mutex::default(),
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
        let key = key::key_of(kind, &self.store.prefix, name)?;
        if slots.len() >= *in_use * 2 + IDLE_RECORDS {
            // Each call, guard, request and alarm has a handle.
            slots.retain(|_, slot| Arc::strong_count(slot) > 1);
            *in_use = slots.len();
        }
        *last_number += 1;
        let name = Arc::from(name);
        let open = Box::new((RecordMachine::new(Arc::clone(&name)), Attached::default()));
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
        let mut last = self.lease_config.lock();
        match &*last {
            Some((same, terms)) if same == options => Ok(Arc::clone(terms)),
            _ => Ok(Arc::clone(&last.insert((options.clone(), options.check()?.into())).1)),
        }
    }

    pub(super) fn facts(&self) -> StoreProfile {
        StoreProfile {
            round_trip: self.store.round_trip(),
            write_time: self.store.write_time(),
            margin: self.store.time_margin(),
            is_verified: self.store.is_verified(),
            has_ticket_objects: *self.ticket_rights.lock() != TicketRights::Denied,
            has_host_handoff: self.has_host_handoff,
        }
    }

    /// Starts a task that a shutdown waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detached_tasks.spawn(self.counted(task));
    }

    /// Like [`spawn`](Self::spawn), but runs the task on this thread up to its first wait: for a caller that
    /// waits for the result.
    pub(crate) fn spawn_inline(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.detached_tasks.spawn_inline(self.counted(task));
    }

    fn counted<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let running = self.running();
        // An unboxed task would take its memory twice: before and during the run.
        let task = Box::pin(task);
        async move {
            task.await;
            drop(running);
        }
    }

    /// Runs `work` in a task of the library and returns its result.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (send, answer) = oneshot::channel();
        self.spawn_inline(async move {
            let _ = send.send(work.await);
        });
        answer.await.unwrap_or_else(|_| Err(ended_early()))
    }

    /// Keeps a shutdown waiting until the result is dropped.
    pub(crate) fn running(&self) -> watch::Receiver<()> {
        self.shutdown_token.subscribe()
    }

    /// As [`call`](Self::call), for work that only reads and waits. A shutdown drops it, and so does the caller.
    pub(crate) async fn call_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (_waiting, caller) = oneshot::channel::<()>();
        let mut closing = self.closing();
        let work = async move {
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => Err(shut_down()),
                _ = caller => Err(shut_down()),
                output = work => output,
            }
        };
        self.call(work).await
    }

    /// # Errors
    /// The store is shut down.
    pub(crate) fn ensure_open(&self) -> Result<()> {
        if *self.closing.borrow() { Err(shut_down()) } else { Ok(()) }
    }

    /// Becomes true when the store is shut down.
    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// A new guard, which a shutdown releases.
    pub(crate) fn guard(
        &self,
        kind: Kind,
        state: Arc<LeaseState>,
        writer: Arc<dyn LeaseBackend>,
    ) -> LockGuard {
        let guards = &mut *self.guards.lock();
        if guards.len() == guards.capacity() {
            guards.retain(|(.., writer)| writer.strong_count() > 0);
            guards.reserve(guards.len());
        }
        guards.push((kind, Arc::downgrade(&state), Arc::downgrade(&writer)));
        LockGuard { state, backend: writer }
    }

    /// Lets the records of the lost guards under `session` remove their entries (hazard H36).
    ///
    /// Such a guard has no alarm, because it normally ends only with its session. A session that allows a pause can
    /// outlive it, though, and would then keep its entry alive until the program drops the guard.
    pub(super) fn withdraw_lost_guards(&self, session: &Arc<LeaseState>) {
        // A withdrawal may make a new guard, so the list is unlocked first.
        let guards = self.guards.lock().clone();
        for (_, state, writer) in guards {
            let Some(state) = state.upgrade() else { continue };
            if state.is_under(session)
                && state.loss().is_some()
                && let Some(writer) = writer.upgrade()
            {
                writer.handle_loss();
            }
        }
    }

    /// Releases the `chosen` guards at once.
    pub(crate) async fn release_all(
        &self,
        chosen: impl Fn(Kind, &LeaseState) -> bool,
    ) -> ShutdownReport {
        // A release may make a new guard, so the list is unlocked first.
        let (guards, mut answers) = (self.guards.lock().clone(), Vec::new());
        for (kind, state, writer) in guards {
            let state = state.upgrade().filter(|state| chosen(kind, state));
            let Some((state, writer)) = state.zip(writer.upgrade()) else { continue };
            if state.begin_release() == BeginRelease::Started {
                let (done, answer) = oneshot::channel();
                writer.submit(
                    GuardCommand::Release(ReleaseKind::Release, Some(done)),
                    Spawn::Background,
                );
                answers.push(answer);
            } else if state.acknowledge_break() {
                writer.submit(GuardCommand::Release(ReleaseKind::Release, None), Spawn::Background);
            }
        }
        let outcomes = join_all(answers).await;
        let released =
            outcomes.iter().filter(|it| matches!(it, Ok(Ok(ReleaseOutcome::Released)))).count();
        ShutdownReport { released, unconfirmed: outcomes.len() - released }
    }

    pub(crate) async fn shutdown(self: Arc<Self>) -> ShutdownReport {
        self.closing.send_replace(true);
        let mut slots: Vec<_> =
            self.records.lock().slots.iter().flat_map(HashMap::values).cloned().collect();
        slots.sort_unstable_by_key(|slot| slot.number);
        for slot in slots {
            RecordHandle { client: Arc::clone(&self), slot }.drive(false, |it| it.refuse_calls());
        }
        let (send, report) = oneshot::channel();
        self.detached_tasks.clone().spawn(async move {
            let mut report = ShutdownReport::default();
            let released = async {
                // Sessions come last, because locks are held under them, and do not count.
                report = self.release_all(|kind, _| kind != Kind::Session).await;
                self.release_all(|kind, _| kind == Kind::Session).await;
                // Guards that were dropped before may still release their locks.
                self.shutdown_token.closed().await;
            };
            if let Err(late) = timeout(&*self.store.clock, SHUTDOWN_TIMEOUT, released).await {
                tracing::warn!(%late, "the store was shut down with writes under way");
            }
            let _ = send.send(report);
        });
        report.await.unwrap_or_default()
    }
}

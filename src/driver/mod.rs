//! Runs the [machine](crate::machine) of each record: gives it the clock, sends its requests, and delivers its
//! notices to callers and guards. This folder decides nothing about a record.
//!
//! A record has no task. The thread that brings news takes the next step, so a hand-off needs no other thread.
//!
//! **Invariant.** No request is sent, no task runs and no guard is dropped while a record is locked.

mod acquire;
pub(crate) mod client;
pub(crate) mod dead_if;
mod events;
mod execute;
pub(crate) mod host;
pub(crate) mod list;
pub(crate) mod sessions;
mod timer;
pub(crate) mod update;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::{oneshot, watch};

pub(crate) use crate::driver::acquire::{AcquireOutcome, LockTarget, waiting_methods};
use crate::driver::client::Client;
use crate::driver::events::Caller;
pub(crate) use crate::driver::execute::{fetch_store_time, initial_token};
use crate::driver::host::{HostTurns, Listener};
use crate::driver::sessions::SessionHandle;
use crate::lease::options::LeaseConfig;
use crate::lease::state::{LeaseState, LossReason};
use crate::machine::{
    AcquireRequest, Action, Context, Environment, HostWaiters, IdleMachine, NEVER, OpId,
    RecordMachine, Snapshot, StoreProfile, Wait,
};
use crate::record::{HolderEntry, Record, Ticket};
use crate::runtime::clock::{BootTime, ClockReading};
use crate::runtime::mutex::Mutex;
use crate::runtime::rng::Randomness;
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// Panics in a row after which a record stops: its runtime is ending, or its clock is broken.
const MOST_PANICS: u32 = 8;
/// With more records under one session, further ones are packed.
const MANY_RECORDS: usize = 64;

/// One record of an opened store.
#[derive(Clone)]
pub(crate) struct RecordHandle {
    client: Arc<Client>,
    slot: Arc<Slot>,
}

struct Slot {
    /// Orders the records of a store, so that a simulation repeats.
    number: u64,
    name: Arc<str>,
    key: Path,
    state: Mutex<SlotState>,
}

#[derive(Default)]
enum SlotState {
    Open(Box<(RecordMachine, Attached)>),
    /// With its only guard and its session.
    Packed(Box<(IdleMachine, NumberedGuard, Arc<SessionHandle>)>),
    #[default]
    Stopped,
}

type NumberedGuard = (OpId, Arc<LeaseState>);

/// What stands behind the numbers and ids of a machine.
#[derive(Default)]
struct Attached {
    callers: BTreeMap<OpId, Caller>,
    guards: Vec<NumberedGuard>,
    /// Open while calls or entries need them.
    sessions: Vec<Arc<SessionHandle>>,
    /// Each ticket object is deleted when its sender is dropped.
    tickets: Vec<(HolderId, oneshot::Sender<()>)>,
    host: Option<Box<HostTurns>>,
    listener: Option<Listener>,
    /// Keeps a shutdown waiting.
    running: Option<watch::Receiver<()>>,
    /// The record's time in the [timer].
    alarm: Option<BootTime>,
}

/// A locked record. [`events`] has its methods for callers and guards, and [`host`] those for other processes.
struct Locked<'a> {
    local: &'a mut RecordMachine,
    process: Process<'a>,
    now: ClockReading,
    /// Whether the news cannot change the next step.
    is_unchanged: bool,
    steps: Vec<Action>,
    /// What has to happen after the unlock.
    later: Vec<Box<dyn FnOnce()>>,
}

/// The process, as the machine of one record sees it.
struct Process<'a> {
    record: &'a RecordHandle,
    attached: &'a mut Attached,
}

impl RecordHandle {
    /// Gives the machine a call, which may continue a `resumed` lease. `None` if the store or the record has stopped.
    fn add_call(
        &self,
        call: AcquireRequest,
        session: Option<&Arc<SessionHandle>>,
        resumed: Option<&HolderEntry>,
        caller: Caller,
    ) -> Option<OpId> {
        self.drive(true, |Locked { local, process, now, is_unchanged, .. }| {
            // A shutdown that begins after this check finds the call.
            self.client.ensure_open().ok()?;
            session.into_iter().for_each(|session| process.attached.keep(session));
            let is_patient = call.wait == Wait::Forever;
            let number = match resumed {
                None => local.acquire(call, &Context::new(*now, process)),
                Some(lease) => local.resume(call, lease),
            };
            *is_unchanged = is_patient && local.is_queued_behind_another(number);
            process.attached.callers.insert(number, caller);
            Some(number)
        })?
    }

    /// Gives the machine some news, and starts its next steps. With `here`, they begin on this thread.
    fn drive<T>(&self, here: bool, news: impl FnOnce(&mut Locked<'_>) -> T) -> Option<T> {
        let (output, steps) = self.decide(news)?;
        steps.into_iter().for_each(|step| self.start(step, here));
        Some(output)
    }

    /// Gives the machine some news, and returns its next steps. `None` if the record has stopped.
    fn decide<T>(&self, news: impl FnOnce(&mut Locked<'_>) -> T) -> Option<(T, Vec<Action>)> {
        let mut state = self.slot.state.lock();
        let Some(now) = despite_panics(|| self.client.store.clock.now()) else {
            drop(state);
            self.stop();
            return None;
        };
        let (local, attached) = state.open(&self.slot.name, now.boot)?;
        let process = Process { record: self, attached };
        let mut locked = Locked {
            local,
            process,
            now,
            is_unchanged: false,
            steps: Vec::new(),
            later: Vec::new(),
        };
        let output = news(&mut locked);
        let output = despite_panics(|| locked.advance()).map(|()| output);
        let Locked { steps, later, .. } = locked;
        state.pack();
        drop(state);
        for action in later {
            unless_it_panics(action);
        }
        if output.is_none() {
            self.stop();
        }
        Some((output?, steps))
    }

    /// What the store has last said of the record.
    pub(crate) fn snapshot(&self) -> Snapshot {
        self.drive(false, |locked| locked.local.snapshot().clone()).unwrap_or_default()
    }

    /// Ends all calls and leases, because no task can run. A lease that nothing renews must not seem held.
    fn stop(&self) {
        let mut state = std::mem::take(&mut *self.slot.state.lock());
        let Some((_, attached)) = state.open(&self.slot.name, NEVER) else { return };
        self.client.forget(&self.slot);
        self.client.timer.set(self, attached.alarm, None);
        for (_, state) in &attached.guards {
            unless_it_panics(|| state.end(LossReason::DriverStopped));
        }
    }
}

impl SlotState {
    fn open(&mut self, name: &Arc<str>, now: BootTime) -> Option<&mut (RecordMachine, Attached)> {
        *self = match std::mem::take(self) {
            Self::Packed(packed) => {
                let (local, guard, session) = *packed;
                let attached = Attached {
                    guards: vec![guard],
                    sessions: vec![session],
                    ..Attached::default()
                };
                Self::Open(Box::new((
                    RecordMachine::unpack(local, Arc::clone(name), now),
                    attached,
                )))
            }
            other => other,
        };
        if let Self::Open(open) = self { Some(open) } else { None }
    }

    fn pack(&mut self) {
        if let Self::Open(open) = self
            && let (local, Attached { guards, sessions, alarm: None, host: None, .. }) = &**open
            && let ([guard], [session]) = (&guards[..], &sessions[..])
            && Arc::strong_count(session) > MANY_RECORDS
            && let Some(local) = local.pack()
        {
            *self = Self::Packed(Box::new((local, guard.clone(), Arc::clone(session))));
        }
    }
}

impl Locked<'_> {
    /// Calls the machine.
    fn with<T>(&mut self, call: impl FnOnce(&mut RecordMachine, &mut Context<'_>) -> T) -> T {
        call(self.local, &mut Context::new(self.now, &mut self.process))
    }

    fn later(&mut self, action: impl FnOnce() + 'static) {
        self.later.push(Box::new(action));
    }

    /// Collects the steps that the machine has now.
    fn advance(&mut self) {
        if self.is_unchanged {
            return;
        }
        self.deliver();
        let wake = loop {
            self.take_host_turns();
            // If the bell is open before the next request, the calls need no further read for it.
            self.listen();
            let (step, wake) =
                self.with(|local, moment| (local.poll_action(moment), moment.poll_timeout()));
            let is_done = step.is_none() && wake.is_none_or(|wake| wake > self.now.boot);
            match step {
                Some(Action::CreateTicket(ticket, limit)) => self.create_ticket(ticket, limit),
                step => self.steps.extend(step),
            }
            self.deliver();
            let has_opened_bell = self.listen();
            if is_done && !has_opened_bell {
                break wake;
            }
        };
        self.set_alarm(wake);
        self.tidy();
    }

    fn create_ticket(&mut self, ticket: Box<Ticket>, limit: Duration) {
        let ((kept, used), record) = (oneshot::channel(), self.process.record.clone());
        self.process.attached.tickets.push((ticket.id, kept));
        self.later(move || record.client.spawn(record.clone().offer_ticket(ticket, limit, used)));
    }

    /// Asks the timer for the next moment of the machine, or the next change of a guard by time.
    fn set_alarm(&mut self, wake: Option<BootTime>) {
        let Process { record, attached } = &mut self.process;
        let guards = attached.guards.iter().filter(|(_, state)| state.changes_by_time());
        // A call must learn that its runtime or a session has ended. The timer checks all its records.
        let calls = self.local.has_acquisitions().then_some(NEVER);
        let next = guards.map(|(_, state)| state.next_event()).chain(wake).chain(calls).min();
        let is_early_enough =
            attached.alarm.is_some_and(|at| self.now.boot < at && Some(at) <= next);
        if !is_early_enough && attached.alarm != next {
            let before = std::mem::replace(&mut attached.alarm, next);
            if record.client.timer.set(record, before, next) {
                let client = Arc::clone(&record.client);
                self.later(move || timer::start(client));
            }
        }
    }

    /// Drops what the machine no longer needs.
    fn tidy(&mut self) {
        let Process { record, attached } = &mut self.process;
        while let Some(unused) =
            attached.sessions.iter().position(|it| !self.local.uses_session(it.id))
        {
            let session = attached.sessions.swap_remove(unused);
            self.later.push(Box::new(move || drop(session)));
        }
        if attached.callers.is_empty() {
            // Frees its memory: there may be thousands of records.
            attached.callers = BTreeMap::new();
        }
        if self.local.has_unflushed_writes() {
            attached.running.get_or_insert_with(|| record.client.running());
        } else if let Some(running) = attached.running.take() {
            self.later(move || drop(running));
        }
    }
}

impl Attached {
    fn guard(&self, guard: OpId) -> Option<&Arc<LeaseState>> {
        self.guards.iter().find(|(number, _)| *number == guard).map(|(_, state)| state)
    }

    fn session(&self, id: HolderId) -> Option<&Arc<SessionHandle>> {
        self.sessions.iter().find(|session| session.id == id)
    }

    fn keep(&mut self, session: &Arc<SessionHandle>) {
        if self.session(session.id).is_none() {
            self.sessions.push(Arc::clone(session));
        }
    }
}

impl Environment for Process<'_> {
    fn rng(&self) -> &dyn Randomness {
        &*self.record.client.store.rng
    }

    fn store(&self) -> StoreProfile {
        self.record.client.facts()
    }

    fn loss(&self, guard: OpId) -> Option<LossReason> {
        let state = self.attached.guard(guard)?;
        state.refresh();
        state.loss()
    }

    fn session_end(&self, session: HolderId) -> Option<BootTime> {
        let state = self.record.client.sessions.state(session)?;
        state
            .is_held()
            .then(|| state.write_deadline())
            .or_else(|| state.is_live().then(BootTime::default))
    }

    fn shared_session(&mut self, ttl: Duration) -> Option<HolderId> {
        let session = self.record.client.sessions.shared(ttl)?;
        self.attached.keep(&session);
        session.state.is_held().then_some(session.id)
    }

    fn host_waiters(&self, terms: &LeaseConfig, now: BootTime) -> HostWaiters {
        self.attached.host.as_ref().map_or(HostWaiters::None, |host| host.demand(terms, now))
    }

    fn apply_update(
        &mut self,
        edit: OpId,
        known: &Snapshot,
        now: ClockReading,
    ) -> Result<Option<Record>> {
        match self.attached.callers.get_mut(&edit) {
            Some(Caller::Edit(decide, _)) => decide(known, now.wall),
            _ => Ok(None),
        }
    }
}

impl fmt::Debug for RecordHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.slot.fmt(f)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").field("key", &self.key).finish_non_exhaustive()
    }
}

/// Repeats `work` after a panic. A store, a clock, a subscriber or a recorder may be the user's (hazard H31).
fn despite_panics<T>(mut work: impl FnMut() -> T) -> Option<T> {
    (0..MOST_PANICS).find_map(|_| unless_it_panics(&mut work))
}

fn unless_it_panics<T>(work: impl FnOnce() -> T) -> Option<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).ok()
}

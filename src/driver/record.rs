//! The core of the driver: locks a record, gives its machine an input, and carries out what
//! follows.
//!
//! Every input takes the same path, whether it is a caller's request, a guard's command, the
//! store's response or a deadline:
//!
//! 1. [`RecordHandle::drive`] locks the record, and passes a [`LockedRecord`] to a closure, which
//!    gives the input to the machine.
//! 2. [`LockedRecord::advance`] polls the machine until it has nothing more to do. It collects the
//!    machine's actions, delivers its events, and sets the record's deadline in the timer.
//! 3. The record is unlocked. Only now does the *deferred* work run: replying to callers, spawning
//!    tasks, and dropping guards or tickets. Any of it may drive this record again, and would
//!    deadlock under the lock.
//! 4. A task is started for each action. The store's response comes back to step 1.
//!
//! The types here refer to each other in a circle, which is why they share a file. The [`Driver`]
//! finds a record by name and has it in its timer, a [`RecordHandle`] points back to the driver, a
//! locked record makes guards, and a guard's [`RecordBackend`] drives its record.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use object_store::path::Path;
use proto::lease::{LeaseOp, LossReason, ReleaseOutcome};
use proto::machine::{
    AcquireRequest, Action, Context, Event, Grant, NEVER, OpId, RecordMachine, Reply, Response,
    Snapshot, Update, Wait,
};
use proto::record::{HolderEntry, Kind, Mode, Record, Ticket};
use proto::types::backoff::RETRYING;
use proto::types::error::{ErrorKind, Result, ended_early, shut_down};
use tokio::sync::oneshot;

use crate::driver::attachments::{Attachments, Caller, Flush, ReleaseReply};
use crate::driver::environment::DriverEnv;
use crate::driver::outcome::AcquireOutcome;
use crate::driver::panics::{catch_panic, retry_on_panic};
use crate::driver::services::Services;
use crate::driver::slot_cache::{Evictable, EvictionCost, SlotCache, SlotId};
use crate::driver::telemetry;
use crate::driver::timer::{NewTask, Timed, Timer};
use crate::driver::update::{MAX_ATTEMPTS, Updated};
use crate::lease::guard::{GuardCommand, LeaseBackend, LockGuard};
use crate::lease::state::{LeaseState, Occupancy};
use crate::runtime::clock::{BootTime, ClockReading, WallTime};
use crate::runtime::mutex::Mutex;
use crate::runtime::tasks::Spawn;
use crate::storage::key;
use crate::storage::{OnAbsence, RecordStore};

/// Starts a task that performs an action, and gives the response to the record. It is a callback
/// because performing an action may drive other records, such as that of a ticket.
pub(super) type StartAction = fn(&RecordHandle, Action, Spawn);

/// The records of one opened store.
#[derive(Debug)]
pub(super) struct Driver {
    services: Arc<Services>,
    slots: Mutex<SlotCache<Slot>>,
    timer: Arc<Timer<RecordHandle>>,
    start_action: StartAction,
}

impl Driver {
    pub(super) fn new(services: Arc<Services>, start_action: StartAction) -> Self {
        Self {
            services,
            slots: Mutex::new(SlotCache::new()),
            timer: Arc::new(Timer::new()),
            start_action,
        }
    }

    /// The record of this kind and name. All handles of it share one machine.
    ///
    /// # Errors
    /// The name is invalid.
    pub(super) fn record(self: &Arc<Self>, kind: Kind, name: &str) -> Result<RecordHandle> {
        let mut slots = self.slots.lock();
        let slot = match slots.get(kind, name) {
            Some(slot) => slot,
            None => {
                let key = key::key_of(kind, &self.services.store.prefix, name)?;
                slots.insert(kind, name, |id, name| Slot::new(id, name, key))
            }
        };
        Ok(RecordHandle { driver: Arc::clone(self), slot })
    }

    /// What this process is doing with each of its records.
    pub(super) fn record_uses(&self) -> Vec<RecordUse> {
        let slots = self.slots.lock().all();
        slots.iter().map(|slot| slot.current_use()).collect()
    }

    /// Ends the pending acquisitions of all records, because a shutdown has begun. Each caller gets
    /// an error that says so.
    pub(super) fn cancel_all_acquisitions(self: &Arc<Self>) {
        let mut slots = self.slots.lock().all();
        // The cache's order differs from run to run, and a simulation has to repeat exactly.
        slots.sort_unstable_by_key(|slot| slot.id);

        for slot in slots {
            let record = RecordHandle { driver: Arc::clone(self), slot };
            record.drive(Spawn::Background, |locked| {
                for op in locked.attachments.acquisitions() {
                    locked.cancel_acquisition(op);
                }
            });
        }
    }
}

/// What a process is doing with one record. A fake store decides by it whether to skip time.
#[derive(Debug, Default)]
pub(crate) struct RecordUse {
    pub(crate) key: Path,
    pub(crate) is_held: bool,
    /// Somebody waits for an acquisition, a release or another operation of a guard.
    pub(crate) has_waiting_call: bool,
    /// An acquisition waits for the lock, and will give up at a deadline.
    pub(crate) has_wait_with_deadline: bool,
}

/// All that this process has of one record.
struct Slot {
    id: SlotId,
    name: Arc<str>,
    key: Path,
    state: Mutex<SlotState>,
    /// Whether this is a ticket of ours that we have deleted. A deletion bypasses the machine, whose
    /// snapshot therefore still shows a holder.
    is_deleted: AtomicBool,
}

impl Slot {
    fn new(id: SlotId, name: Arc<str>, key: Path) -> Self {
        let machine = RecordMachine::new(Arc::clone(&name));
        let active = ActiveRecord { machine, attachments: Attachments::default() };
        let state = Mutex::new(SlotState::Active(Box::new(active)));
        Self { id, name, key, state, is_deleted: AtomicBool::new(false) }
    }

    fn current_use(&self) -> RecordUse {
        let key = self.key.clone();
        match &*self.state.lock() {
            SlotState::Active(active) => RecordUse {
                key,
                is_held: active.attachments.guards().any(|guard| guard.is_live()),
                has_waiting_call: active.attachments.has_waiting_call(),
                has_wait_with_deadline: active.machine.has_wait_with_deadline(),
            },
            SlotState::Stopped => RecordUse { key, ..RecordUse::default() },
        }
    }
}

impl Evictable for Slot {
    fn eviction_cost(&self) -> EvictionCost {
        let SlotState::Active(active) = &*self.state.lock() else { return EvictionCost::SavedRead };
        let snapshot = active.machine.snapshot();

        // An unreadable record counts as held, and an unreadable ticket also ends by being watched.
        let shows_holder = snapshot.holder().is_some() || snapshot.corruption().is_some();
        if shows_holder && !self.is_deleted.load(Ordering::Relaxed) {
            EvictionCost::ObservedHolder
        } else if snapshot.record().is_some_and(|record| record.done.is_some()) {
            EvictionCost::StoredResult
        } else {
            EvictionCost::SavedRead
        }
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").field("key", &self.key).finish_non_exhaustive()
    }
}

enum SlotState {
    Active(Box<ActiveRecord>),
    /// No task can run for the record any more, and it ignores all inputs. This is final.
    Stopped,
}

struct ActiveRecord {
    machine: RecordMachine,
    attachments: Attachments,
}

/// One record of an opened store. While a handle exists, the record's machine is not evicted.
#[derive(Clone)]
pub(crate) struct RecordHandle {
    driver: Arc<Driver>,
    slot: Arc<Slot>,
}

impl RecordHandle {
    pub(super) fn services(&self) -> &Arc<Services> {
        &self.driver.services
    }

    pub(crate) fn store(&self) -> &RecordStore {
        &self.driver.services.store
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.slot.name
    }

    pub(crate) fn key(&self) -> &Path {
        &self.slot.key
    }

    /// The record of a ticket in this record's queue.
    pub(crate) fn ticket(&self, ticket: &Ticket) -> Self {
        let name = ticket.id.to_string();
        let mut slots = self.driver.slots.lock();
        let slot = match slots.get(Kind::Ticket, &name) {
            Some(slot) => slot,
            None => {
                let key = key::ticket_key(&self.store().prefix, self.key(), ticket);
                slots.insert(Kind::Ticket, &name, |id, name| Slot::new(id, name, key))
            }
        };
        Self { driver: Arc::clone(&self.driver), slot }
    }

    /// Notes that we have deleted the ticket of this record, so that nobody has to watch it any more.
    pub(super) fn on_ticket_deleted(&self) {
        self.slot.is_deleted.store(true, Ordering::Relaxed);
    }

    /// Runs `input` on the locked record, and starts the actions that follow from it. Returns what
    /// `input` has returned, or `None` if the record has stopped.
    pub(super) fn drive<T>(
        &self,
        spawn: Spawn,
        input: impl FnOnce(&mut LockedRecord<'_>) -> T,
    ) -> Option<T> {
        // A fake store must not skip time between the input and the start of its requests.
        let _working = self.services().detached_tasks.begin_work();
        let (output, actions) = self.apply_input(input)?;
        for action in actions {
            (self.driver.start_action)(self, action, spawn);
        }
        Some(output)
    }

    /// Gives the machine a response, and returns the actions that follow. The caller must perform
    /// them all, because the machine already counts them as in flight.
    pub(super) fn handle_response(&self, response: Response) -> Vec<Action> {
        match self.apply_input(|locked| locked.handle_response(response)) {
            Some(((), actions)) => actions,
            // The record has stopped, and nobody waits for the response any more.
            None => Vec::new(),
        }
    }

    /// As [`drive`](Self::drive), but returns the actions instead of starting them.
    fn apply_input<T>(
        &self,
        input: impl FnOnce(&mut LockedRecord<'_>) -> T,
    ) -> Option<(T, Vec<Action>)> {
        let mut state = self.slot.state.lock();

        // We read the clock under the lock. Otherwise two threads could pass their timestamps in
        // the wrong order, and time would run backwards for the machine. If the user's clock keeps
        // panicking, no lease can be renewed or timed, so we stop the record. `stop` locks it
        // again.
        let Some(now) = retry_on_panic(|| self.store().clock.now()) else {
            drop(state);
            self.stop();
            return None;
        };

        let SlotState::Active(active) = &mut *state else { return None };
        let mut locked = LockedRecord::new(self, active, now);
        let output = input(&mut locked);
        // Unlike `input`, which must reach the machine only once and whose panic goes to our
        // caller, advancing is safe to repeat. It calls code of the user. If a panic there ended
        // it, the record might be left without a deadline, and its lease would never be renewed
        // (hazard H31).
        let output = retry_on_panic(|| locked.advance()).map(|()| output);
        let LockedRecord { actions, deferred, .. } = locked;

        drop(state);

        // A panic in one piece of work must not cost another caller its reply.
        for work in deferred {
            catch_panic(work);
        }

        // Without an output, advancing has panicked every time. The record may have no deadline
        // then, so we stop it and drop its actions, or its guards would rely on renewals that never
        // come.
        match output {
            Some(output) => Some((output, actions)),
            None => {
                self.stop();
                None
            }
        }
    }

    /// Ends the record for good, because its runtime has shut down or its inputs keep panicking.
    ///
    /// Its guards are told, since a lease that nothing renews must not seem held. Its callers find
    /// their channels closed. The next user of the name gets a new machine.
    pub(super) fn stop(&self) {
        // The old state is dropped at the end of this function, when the record is unlocked.
        let state = std::mem::replace(&mut *self.slot.state.lock(), SlotState::Stopped);
        // If the record had stopped already, all of the following has been done.
        let SlotState::Active(active) = &state else { return };

        self.driver.slots.lock().remove(&self.slot.name, &self.slot);
        // Removing a deadline never needs a new task.
        let _ = self.driver.timer.reschedule(self, active.attachments.deadline(), None);

        for guard in active.attachments.guards() {
            catch_panic(|| guard.end(LossReason::DriverStopped));
        }
    }

    /// Lets the machine notice what has changed around it: the time, or the state of its guards.
    fn wake(&self) {
        self.drive(Spawn::Background, |_| {});
    }

    /// Whether the machine holds a lease that it is not yet releasing.
    pub(super) fn has_lease_in_use(&self) -> bool {
        match &*self.slot.state.lock() {
            SlotState::Active(active) => active.machine.has_lease_in_use(),
            SlotState::Stopped => false,
        }
    }

    /// The latest version of the record that the machine has seen. This sends no request. For a
    /// record that has stopped, it is the snapshot that knows nothing.
    pub(crate) fn snapshot(&self) -> Snapshot {
        self.drive(Spawn::Background, |locked| locked.machine.snapshot().clone())
            .unwrap_or_default()
    }

    /// Waits until this process has removed from the store what it no longer uses of this record:
    /// the tickets and entries of cancelled acquisitions, and the entries of dropped guards.
    pub(crate) fn flush(&self) -> BoxFuture<'_, ()> {
        self.wait_until(|machine| !machine.is_giving_back()).boxed()
    }

    /// A wait for the end of the tickets that are unused now, or `None` if there are none. Unlike a
    /// [`flush`](Self::flush), it does not last longer if other tasks keep giving up or releasing.
    pub(super) fn flush_unused_tickets(&self) -> Option<impl Future<Output = ()>> {
        let unused: Vec<_> =
            self.drive(Spawn::Background, |locked| locked.machine.unused_tickets().collect())?;
        if unused.is_empty() {
            return None;
        }
        Some(
            self.wait_until(move |machine| {
                !machine.unused_tickets().any(|id| unused.contains(&id))
            }),
        )
    }

    async fn wait_until(&self, is_over: impl Fn(&RecordMachine) -> bool + Send + 'static) {
        let (done, is_done) = oneshot::channel();
        let flush = Flush { is_over: Box::new(is_over), done };
        self.drive(Spawn::Background, |locked| locked.attachments.add_flush(flush));
        // The channel also closes if the record has stopped, which leaves nothing to wait for.
        let _ = is_done.await;
    }

    /// Writes what `decide` makes of the record, and decides again after each conflict. If `decide`
    /// returns `None`, nothing is written. It runs while the record is locked.
    ///
    /// # Errors
    /// Those of `decide` and of the store. A write may have been applied all the same, even one
    /// that was followed by a conflict.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the update.
    pub(crate) async fn update(
        &self,
        update: Update,
        decide: impl FnMut(&Snapshot, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Updated> {
        let (reply_to, reply) = oneshot::channel();
        self.drive(Spawn::Inline, |locked| {
            let op = locked.machine.update(update);
            locked.attachments.add_caller(op, Caller::Update(Box::new(decide), reply_to));
        });
        reply.await.unwrap_or_else(|_| Err(ended_early()))
    }

    /// As [`update`](Self::update), but a corrupt record is an error, so that `decide` cannot take
    /// it for an absent one and overwrite it. Returns the record if one was written.
    pub(crate) async fn rewrite(
        &self,
        update: Update,
        decide: impl Fn(Option<&Record>, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Option<Record>> {
        let name = Arc::clone(&self.slot.name);
        let decide = move |snapshot: &Snapshot, now| decide(snapshot.readable(&name)?, now);

        let written = self.update(update, decide).await?.written();
        Ok(written.map(|(record, _sent)| Arc::unwrap_or_clone(record)))
    }

    /// The latest version of the record that this process has seen, without a request.
    pub(crate) fn last_seen(&self) -> Option<Arc<Record>> {
        self.drive(Spawn::Background, |locked| locked.machine.snapshot().shared_record().cloned())?
    }

    /// Reads the record through the machine, as an update that writes nothing. Unless `update`
    /// needs a fresh read, the machine may answer from its snapshot without a request. A corrupt
    /// record is no error here, and shows in the snapshot.
    pub(crate) async fn read(&self, update: Update) -> Result<Snapshot> {
        Ok(self.update(update, |_, _| Ok(None)).await?.snapshot)
    }

    /// Writes `record` over the version of `expected`. Returns false if there is another version,
    /// for which the caller's decision may not hold.
    pub(crate) async fn replace(
        &self,
        expected: &Snapshot,
        record: Record,
        update: Update,
    ) -> Result<bool> {
        let version = expected.version().cloned();
        let decide = move |current: &Snapshot, _| {
            Ok(if current.has_version(version.as_ref()) { Some(record.clone()) } else { None })
        };

        // The caller has just read the record, and the compare-and-swap fails if that is stale.
        let update = Update { needs_fresh_read: false, ..update };
        Ok(self.update(update, decide).await?.sent.is_some())
    }

    /// Brings an observer's own `snapshot` up to date, with a conditional read. This bypasses the
    /// machine, where acquisitions and a shutdown would have to wait for it.
    pub(crate) async fn poll(&self, snapshot: &mut Snapshot, timeout: Duration) -> Result<()> {
        let version = snapshot.version_for_conditional_read();
        // A record that we have seen is rarely deleted, so its absence deserves more suspicion
        // (hazard H30). The observer would report a free lock.
        let on_absence = if version.is_some() { OnAbsence::Act } else { OnAbsence::Report };

        let read = self.store().read(self.key(), version, on_absence, timeout).await?;
        *snapshot = std::mem::take(snapshot).after_read(read);
        Ok(())
    }

    /// Reads the record from the store, for an operator.
    pub(crate) async fn load(&self) -> Result<Snapshot> {
        self.read(Update::DEFAULT).await
    }

    /// Writes `record` over the version of `expected`. Returns false if there is another version,
    /// and the caller then has to load the record and decide again.
    pub(crate) async fn save(&self, expected: &Snapshot, record: &Record) -> Result<bool> {
        self.replace(expected, record.clone(), Update::DEFAULT).await
    }

    /// Pauses after this many transient `failures` in a row. Returns false if it is time to give up.
    pub(crate) async fn back_off(&self, failures: u32) -> bool {
        if failures >= MAX_ATTEMPTS {
            return false;
        }
        let RecordStore { clock, rng, .. } = self.store();
        let pause = RETRYING.pause(failures.saturating_sub(1), &**rng);
        clock.sleep_until(clock.now().boot.plus(pause)).await;
        true
    }
}

impl Timed for RecordHandle {
    fn id(&self) -> SlotId {
        self.slot.id
    }

    fn on_timer(&self) {
        self.wake();
    }

    fn on_timer_lost(&self) {
        self.stop();
    }
}

impl fmt::Debug for RecordHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.slot.fmt(f)
    }
}

/// A record while its mutex is held, for the duration of one input.
pub(super) struct LockedRecord<'a> {
    record: &'a RecordHandle,
    machine: &'a mut RecordMachine,
    attachments: &'a mut Attachments,
    /// The time of the input. It stands still while the record is locked.
    now: ClockReading,
    /// False if the input cannot have changed what the machine does next.
    needs_advance: bool,
    actions: Vec<Action>,
    /// What has to happen after the unlock, in this order.
    deferred: Vec<Box<dyn FnOnce()>>,
}

// Access and inputs.
impl<'a> LockedRecord<'a> {
    fn new(record: &'a RecordHandle, active: &'a mut ActiveRecord, now: ClockReading) -> Self {
        Self {
            record,
            machine: &mut active.machine,
            attachments: &mut active.attachments,
            now,
            needs_advance: true,
            actions: Vec::new(),
            deferred: Vec::new(),
        }
    }

    pub(super) fn machine(&mut self) -> &mut RecordMachine {
        self.machine
    }

    pub(super) fn attachments(&mut self) -> &mut Attachments {
        self.attachments
    }

    /// Calls a method of the machine that needs a [`Context`].
    fn with_machine<T>(
        &mut self,
        call: impl FnOnce(&mut RecordMachine, &mut Context<'_>) -> T,
    ) -> T {
        let mut env = DriverEnv::new(self.record.services(), self.attachments);
        call(self.machine, &mut Context::new(self.now, &mut env))
    }

    /// Runs `work` after the record has been unlocked.
    fn defer(&mut self, work: impl FnOnce() + 'static) {
        self.deferred.push(Box::new(work));
    }

    /// Replies to a caller after the record has been unlocked.
    fn defer_reply<T: 'static>(&mut self, reply_to: oneshot::Sender<T>, reply: T) {
        self.defer(move || {
            // The caller may have stopped waiting.
            let _ = reply_to.send(reply);
        });
    }

    /// Gives the machine an acquisition. With a `resumed` entry, it continues that detached lease.
    /// Returns `None` if a shutdown has begun.
    pub(super) fn begin_acquisition(
        &mut self,
        request: AcquireRequest,
        resumed: Option<&HolderEntry>,
        reply_to: oneshot::Sender<Result<AcquireOutcome>>,
    ) -> Option<OpId> {
        // A shutdown first sets its flag, and then locks each record to cancel its acquisitions. We
        // check under the same lock, so either we see the flag or the shutdown sees us.
        self.record.services().ensure_open().ok()?;

        let has_no_deadline = request.wait == Wait::Forever;
        let op = match resumed {
            None => self.with_machine(|machine, cx| machine.acquire(request, cx)),
            Some(entry) => self.machine.resume(request, entry),
        };
        self.attachments.add_caller(op, Caller::Acquire(reply_to));

        // This is the common case when many tasks share a lock, and it needs neither a request nor
        // a timer. An acquisition with a deadline does need the timer, or it would never time out.
        // The first waiter of a hand-off queue does need a poll, which decides whether it has to
        // contend at the store. Skipping the poll only saves time.
        if has_no_deadline && self.machine.is_queued_behind_another(op) {
            self.needs_advance = false;
        }
        Some(op)
    }

    /// Ends an acquisition. The machine undoes its writes. If it has been answered already, no
    /// caller is bound and nothing happens: a guard may be on its way, and whoever ends up with
    /// that guard releases the lock.
    pub(super) fn cancel_acquisition(&mut self, op: OpId) {
        if let Some(Caller::Acquire(reply_to)) = self.attachments.take_caller(op) {
            self.with_machine(|machine, cx| machine.cancel(op, cx));
            // A caller that still listens has not cancelled itself, so the cause is a shutdown.
            self.defer_reply(reply_to, Err(shut_down()));
        }
    }

    fn handle_response(&mut self, response: Response) {
        self.with_machine(|machine, cx| machine.handle_response(response, cx));
    }

    /// Returns the channel for the machine's reply to a confirmation of `guard`.
    ///
    /// The machine only confirms that the entry is in the record. Under a ticket that proves too
    /// little, because the entry is worthless once the ticket has ended. So we confirm the ticket
    /// afterwards. It never opens again, so if it is open then, it was when the entry was read.
    fn chain_ticket_confirmation(
        &mut self,
        guard: OpId,
        reply_to: oneshot::Sender<Result<()>>,
    ) -> oneshot::Sender<Result<()>> {
        // Without a ticket, the machine's reply is the whole answer.
        let Some(ticket) = self.attachments.ticket_of_guard(guard).cloned() else {
            return reply_to;
        };

        let (entry_reply_to, entry_reply) = oneshot::channel();
        let confirm_both = async move {
            let result = match entry_reply.await {
                Ok(Ok(())) => ticket.guard.confirm().await,
                // The entry is not confirmed, so the ticket makes no difference.
                Ok(Err(error)) => Err(error),
                // The machine no longer has the lease. We close the guard's channel likewise.
                Err(_closed) => return,
            };
            let _ = reply_to.send(result);
        };

        let services = Arc::clone(self.record.services());
        self.defer(move || services.detached_tasks.spawn(confirm_both));
        entry_reply_to
    }
}

// Polling the machine.
impl LockedRecord<'_> {
    /// Collects all actions that the machine has now, and arranges for it to be woken again.
    fn advance(&mut self) {
        if !self.needs_advance {
            return;
        }

        // Events are delivered before each poll, because the machine asks the guards whether they
        // still trust their leases. A guard that had not heard of its renewal might say no.
        self.deliver_events();
        let timeout = loop {
            let (action, timeout) =
                self.with_machine(|machine, cx| (machine.poll_action(cx), cx.poll_timeout()));
            // A poll returns at most one action, so we poll until there is none. A timeout that is
            // already due means that the machine has more to do now. It would otherwise have to
            // wait for the timer's task.
            let is_idle = action.is_none() && timeout.is_none_or(|time| time > self.now.boot);
            self.actions.extend(action);
            self.deliver_events();

            if is_idle {
                break timeout;
            }
        };

        self.update_deadline(timeout);
        self.release_unused();
        self.finish_flushes();
    }

    /// Lets the callers of [`RecordHandle::wait_until`] go on whose condition holds.
    fn finish_flushes(&mut self) {
        let flushes = self.attachments.take_finished_flushes(self.machine);
        if !flushes.is_empty() {
            self.defer(move || drop(flushes));
        }
    }

    /// Asks the timer to wake this record at the machine's timeout, or when a guard next changes
    /// by the passing of time, whichever comes first.
    fn update_deadline(&mut self, machine_timeout: Option<BootTime>) {
        // A guard that has ended needs no timer, and neither does one that only ends with its
        // ticket, whose own record has one.
        let timed_guards = self.attachments.guards().filter(|guard| guard.changes_by_time());
        let guard_events = timed_guards.map(|guard| guard.next_event());
        // An acquisition must learn that its ticket or the runtime has ended, even if it has no
        // timeout. With any deadline, the timer wakes us at each of its periodic clock checks, and
        // stops us if its task is dropped.
        let periodic = if self.machine.has_acquisitions() { Some(NEVER) } else { None };
        let wanted = guard_events.chain(machine_timeout).chain(periodic).min();

        // Waking too early is harmless, so an earlier deadline stays, which spares each hand-off
        // the timer's mutex. But one that has passed must move, or the timer would fire it forever.
        let current = self.attachments.deadline();
        let is_early_enough = match (current, wanted) {
            (Some(current), Some(wanted)) => self.now.boot < current && current <= wanted,
            // A first deadline has to be set. One that is no longer wanted has to go, or the timer
            // would keep the record in memory.
            _ => false,
        };
        // Equal ones leave nothing to change, as for a record that has no deadline and wants none.
        if is_early_enough || current == wanted {
            return;
        }

        self.attachments.set_deadline(wanted);
        let driver = &self.record.driver;
        // The timer's task ends when it has no deadlines, and ours would then never fire.
        if driver.timer.reschedule(self.record, current, wanted) == NewTask::Needed {
            let timer = Arc::clone(&driver.timer);
            let services = Arc::clone(&driver.services);
            self.defer(move || timer.start_task(&services));
        }
    }

    /// Lets go of the tickets and the shutdown token if the machine no longer needs them.
    fn release_unused(&mut self) {
        // A handle that we kept would keep an idle ticket open, and renewed, forever.
        while let Some(ticket) =
            self.attachments.take_unused_ticket(|ticket| self.machine.uses_ticket(ticket))
        {
            self.defer(move || drop(ticket));
        }
        self.attachments.shrink();

        // A program may exit right after its shutdown, so that has to wait for our last writes. The
        // token is dropped last, after the deferred work above has begun to release the tickets.
        if self.machine.has_unflushed_writes() {
            self.attachments.hold_shutdown_token(|| self.record.services().shutdown_token());
        } else if let Some(token) = self.attachments.take_shutdown_token() {
            self.defer(move || drop(token));
        }
    }
}

// Delivering the machine's events.
impl LockedRecord<'_> {
    /// Passes all events that the machine has collected to the callers and guards that they
    /// concern.
    fn deliver_events(&mut self) {
        for event in self.machine.take_events() {
            match event {
                Event::Reply(op, reply) => self.deliver_reply(op, reply),
                // Guards read the user's clock, and log. The events have left the machine, so a
                // panic that ended this loop would lose the rest of them (hazard H31).
                event => {
                    retry_on_panic(|| self.deliver_notification(&event));
                }
            }
        }
    }

    /// Delivers an event that nobody is waiting for. It is safe to repeat after a panic.
    /// An event for a guard that is not bound is dropped.
    fn deliver_notification(&mut self, event: &Event) {
        match event {
            Event::Renewed(guard, sent) => self.on_renewed(*guard, *sent),
            // The lease goes on until its deadline. The guard only keeps the error, to explain a
            // later loss.
            Event::RenewalFailed(guard, error) => {
                if let Some(state) = self.attachments.guard(*guard) {
                    state.on_renewal_failed(error);
                }
            }
            // The entry has been broken, taken over or deleted, or has expired. A guard that was
            // not told would go on trusting its lease until its own deadline.
            Event::Lost(guard, reason) => {
                // Contenders delete a ticket when they remove its entries. The user must not be sent
                // to look for a program that deletes records.
                let is_ticket = key::kind_of(self.record.key()) == Kind::Ticket;
                let reason = match reason {
                    LossReason::RecordDeleted if is_ticket => LossReason::TakenOver { by: None },
                    other => other.clone(),
                };
                if let Some(state) = self.attachments.guard(*guard) {
                    state.end(reason);
                }
            }
            // The machine has forgotten the guard, after a release, a hand-off, a loss or a detach.
            // Its binding would otherwise stay forever.
            Event::Ended(guard) => self.attachments.remove_guard(*guard),
            // Each new snapshot says since when somebody has waited, so that a holder can find out
            // that it should make way.
            Event::WaitersSeen(since) => {
                for state in self.attachments.guards() {
                    state.on_waiters_seen(*since);
                }
            }
            // This is the record of our ticket, and it lists broken entries under that ticket.
            // Their guards never read their own records, so they learn of the break only from the
            // ticket's state (hazard H48).
            Event::BreaksSeen(breaks) => {
                for state in self.attachments.guards().cloned().collect::<Vec<_>>() {
                    state.on_breaks_seen(breaks);
                    let services = Arc::clone(self.record.services());
                    self.defer(move || services.guards.wake_broken(&state));
                }
            }
            Event::TookOver(rule) => telemetry::report_takeover(self.record.name(), *rule),
            // Acquisitions keep retrying, so their callers would see no sign of it. The machine
            // reports each outage once.
            Event::Outage(error) => {
                tracing::warn!(error = %error.message(), "the store is not responding: retrying");
            }
            // `deliver_events` handles these.
            Event::Reply(..) => {}
        }
    }

    /// Extends the lease of `guard` from the time at which the renewal was `sent`. The store may
    /// have applied it at any moment after that, so a later start could outlast a takeover. A lease
    /// for which no guard is bound has nobody to tell.
    fn on_renewed(&mut self, guard: OpId, sent: ClockReading) {
        let Some(state) = self.attachments.guard(guard) else { return };
        // A store that may have begun to ignore conditions can have let a late renewal overwrite a
        // takeover. An overdue lease therefore stays so until the store has passed a new check
        // (hazard H52).
        if self.record.store().is_verified() || state.is_held() {
            state.extend(sent);
        }
    }

    /// Turns the machine's reply to `op` into what its caller expects, and sends that once the
    /// record is unlocked. A grant becomes a guard here.
    fn deliver_reply(&mut self, op: OpId, reply: Result<Reply>) {
        // This is defensive: a caller stays bound until it is answered or has cancelled.
        let Some(caller) = self.attachments.take_caller(op) else { return };

        match (caller, reply) {
            (Caller::Acquire(reply_to), Ok(Reply::Granted(grant))) => {
                let outcome = AcquireOutcome::Acquired(self.new_guard(op, grant));
                self.defer(move || {
                    // If the caller has gone meanwhile, the guard comes back to us unused.
                    // Abandoning it releases the lock, and notes in the history that nobody has
                    // used it.
                    if let Err(Ok(unused)) = reply_to.send(Ok(outcome)) {
                        unused.abandon();
                    }
                });
            }
            // The caller may wait no longer, or this was a quorum's vote that did not succeed. That
            // is no error here, because some callers go on with the snapshot.
            (Caller::Acquire(reply_to), Ok(Reply::Busy(snapshot, until))) => {
                self.defer_reply(reply_to, Ok(AcquireOutcome::Busy(snapshot, until)));
            }
            // The work of a `once` has a result already, so there is no lease to take.
            (Caller::Acquire(reply_to), Ok(Reply::Done(result))) => {
                self.defer_reply(reply_to, Ok(AcquireOutcome::Done(result)));
            }
            (Caller::Acquire(reply_to), Err(error)) => self.defer_reply(reply_to, Err(error)),

            // The guard only needs to know whether its operation has succeeded.
            (Caller::LeaseOp(reply_to), reply) => self.defer_reply(reply_to, reply.map(|_| ())),

            // Unlike the other replies, that to a release is also logged, since it may have no
            // caller.
            (Caller::Release(reply_to), Ok(Reply::Released(outcome))) => {
                self.finish_release(reply_to, Ok(outcome));
            }
            (Caller::Release(reply_to), Err(error)) => self.finish_release(reply_to, Err(error)),

            (Caller::Update(_, reply_to), Ok(Reply::Updated(snapshot, sent))) => {
                self.defer_reply(reply_to, Ok(Updated { snapshot: *snapshot, sent }));
            }
            (Caller::Update(_, reply_to), Err(error)) => self.defer_reply(reply_to, Err(error)),

            // The reply is of another kind than the operation, which would be a bug in the machine.
            // The caller then finds its channel closed.
            (_, Ok(reply)) => debug_assert!(false, "no such caller waits for {reply:?}"),
        }
    }

    /// Logs a release that went wrong, and replies to its caller. The release of a dropped guard
    /// has no caller, and the log is then the only sign of its failure.
    fn finish_release(&mut self, reply_to: ReleaseReply, outcome: Result<ReleaseOutcome>) {
        let name = self.record.name();
        let outcome = match outcome {
            // Only a loss says something about the work, which was protected to its end otherwise. A
            // caller that got the store's refusal as an error would take finished work for failed,
            // and might repeat it.
            Err(error) if error.kind() != ErrorKind::Lost => {
                catch_panic(|| telemetry::report_refused_release(name, &error));
                Ok(ReleaseOutcome::Unconfirmed)
            }
            Ok(ReleaseOutcome::Unconfirmed) => {
                catch_panic(|| telemetry::report_unconfirmed_release(name));
                Ok(ReleaseOutcome::Unconfirmed)
            }
            // The guard reports a loss itself.
            released_or_lost => released_or_lost,
        };
        if let Some(reply_to) = reply_to {
            self.defer_reply(reply_to, outcome);
        }
    }

    /// Makes the guard for the acquisition `op`, and binds it, so that the machine's events reach
    /// it.
    fn new_guard(&mut self, op: OpId, grant: Grant) -> LockGuard {
        let Grant {
            request,
            entry,
            token,
            valid_from,
            renewals,
            ticket,
            held_since,
            previous,
            failed_attempts,
        } = grant;
        let record = self.record;

        let name = Arc::clone(record.name());
        let clock = Arc::clone(&record.store().clock);
        let mut state = LeaseState::new(name, request.id, token, self.now, &request.config, clock);
        // An entry under a ticket is valid for as long as that ticket. A guard that did not know
        // would expire after one TTL, and would not notice the ticket's end. The attachments do have
        // the ticket, because `release_unused` keeps it while the machine uses it.
        if let Some(ticket) = ticket.and_then(|id| self.attachments.ticket(id)) {
            state = state.under_ticket(Arc::clone(&ticket.state));
        }
        // A ticket gets late renewals from the first guard under it.
        let is_ticket = request.kind == Kind::Ticket;
        if record.services().allows_late_renewals && !is_ticket {
            state = state.with_late_renewals();
        }
        if let Some(start) = held_since {
            state = state.held_since(start);
        }
        let limit = self.machine.snapshot().record().map_or(request.access.limit, |it| it.limit);
        let occupancy =
            Occupancy::new(&record.services().store, request.kind, request.access.permits, limit);
        let state = state.occupying(occupancy).after_failed_attempts(failed_attempts);
        let state = Arc::new(state.with_entry(entry, valid_from, renewals, previous));
        self.attachments.add_guard(op, Arc::clone(&state));

        // A panic here would leave the machine renewing a lease for which no guard exists.
        catch_panic(|| telemetry::report_acquired(record.name(), &request, entry, token, self.now));
        if let Some(current) = self.machine.snapshot().record() {
            catch_panic(|| telemetry::report_if_resized(record.name(), &request, current));
        }

        let backend = RecordBackend {
            record: record.clone(),
            guard: op,
            kind: request.kind,
            mode: request.access.mode,
            can_detach: request.kind == Kind::Lock && ticket.is_none() && !request.can_hand_off(),
            has_released: AtomicBool::new(false),
        };
        let backend = Arc::new(backend);

        // A shutdown releases every listed guard. But only the machine of a ticket's lock knows
        // whether the ticket may go. If the release of its holder has failed, it has to expire, or
        // the next holder would not learn that this hold has ended badly.
        if is_ticket {
            return LockGuard::new(state, backend);
        }
        record.services().guards.new_guard(request.kind, state, backend)
    }
}

/// Carries the commands of one guard to its record's machine.
#[derive(Debug)]
struct RecordBackend {
    record: RecordHandle,
    guard: OpId,
    kind: Kind,
    /// The mode in which the lock was acquired.
    mode: Mode,
    /// Another process can only resume a plain lock's entry that is this guard's alone: not one
    /// that ends with our ticket, and not one that several guards use in turn.
    can_detach: bool,
    /// Whether the machine has been given this guard's release.
    has_released: AtomicBool,
}

impl LeaseBackend for RecordBackend {
    fn submit(self: Arc<Self>, command: GuardCommand, spawn: Spawn) {
        self.record.drive(spawn, |locked| {
            let (op, caller) = match command {
                // Unlike other operations, a confirmation has to cover the guard's ticket too.
                GuardCommand::Op(LeaseOp::Confirm, reply_to) => {
                    let op = locked.machine.submit(self.guard, LeaseOp::Confirm);
                    let reply_to = locked.chain_ticket_confirmation(self.guard, reply_to);
                    (op, Caller::LeaseOp(reply_to))
                }
                GuardCommand::Op(lease_op, reply_to) => {
                    (locked.machine.submit(self.guard, lease_op), Caller::LeaseOp(reply_to))
                }
                GuardCommand::Release(kind, reply_to) => {
                    self.has_released.store(true, Ordering::Relaxed);
                    (locked.machine.release(self.guard, kind), Caller::Release(reply_to))
                }
            };

            // Without an id, the machine no longer has the lease, which has been lost or released.
            // Dropping the caller then closes its channel, which tells the guard so.
            if let Some(op) = op {
                locked.attachments.add_caller(op, caller);
            }
        });
    }

    fn handle_loss(&self) {
        // The machine asks its guards for losses whenever it is polled.
        self.record.wake();
    }

    fn can_detach(&self) -> bool {
        self.can_detach
    }

    fn is_writer(&self) -> bool {
        self.kind == Kind::RwLock && self.mode == Mode::Exclusive
    }

    fn is_run_of_once(&self) -> bool {
        self.kind == Kind::Once
    }
}

impl Drop for RecordBackend {
    /// A guard that was detached, or lost other than by a break, submits no release. The machine
    /// must forget it all the same, or it would keep renewing a detached lease.
    fn drop(&mut self) {
        // The machine forgets the lease when its release is over, and `detach` would do nothing.
        // Returning only saves driving the record twice for every release.
        if *self.has_released.get_mut() {
            return;
        }
        // The machine has to learn of a loss first. It may then have to remove the entry, which a
        // ticket would keep alive, whereas `detach` leaves the entry in the record (hazard H36).
        self.handle_loss();
        self.record.drive(Spawn::Background, |locked| locked.machine.detach(self.guard));
    }
}

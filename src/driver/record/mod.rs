//! The core of the driver: locks a record, feeds an input to its machine, and acts on the output.
//!
//! An input can be a caller's request, a guard's command, a response from the store or a deadline.
//! All of them take the same path:
//!
//! 1. [`RecordHandle::drive`] locks the record and passes a [`LockedRecord`] to a closure, which
//!    feeds the input to the machine.
//! 2. [`LockedRecord::advance`] polls the machine until it's idle. It collects the machine's
//!    actions, delivers its events, and sets the record's deadline in the timer.
//! 3. The record is unlocked, and the *deferred* work runs: replying to callers, spawning tasks,
//!    and dropping guards or tickets. Any of this may drive the record again, so it would deadlock
//!    if it ran under the lock.
//! 4. A task is spawned for each action. The store's response re-enters at step 1.
//!
//! A *ticket* is a waiter's place in a lock's queue. It's a lease with a record of its own, and is
//! driven in the same way. A holder *under a ticket* renews that ticket instead of its entry in the
//! lock's record. See the vocabulary in ARCHITECTURE.md.
//!
//! The [`Driver`] looks up records by name and keeps them in its timer, and a [`RecordHandle`]
//! points back to it, so the two share this file. [`slot`] has a record's state, [`events`]
//! delivers the machine's events, and [`backend`] takes a guard's commands.

mod backend;
mod events;
mod slot;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use leaselock_io::runtime::clock::{BootTime, ClockReading, WallTime};
use leaselock_io::runtime::mutex::Mutex;
use leaselock_io::runtime::tasks::Spawn;
use object_store::path::Path;
use proto::lease::LossReason;
use proto::machine::{
    AcquireRequest, Action, Context, NEVER, OpId, RecordMachine, Response, Snapshot, Update, Wait,
};
use proto::record::{HolderEntry, Kind, Record, Ticket};
use proto::types::backoff::RETRYING;
use proto::types::error::{Result, ended_early, shut_down};
use tokio::sync::oneshot;

use crate::driver::attachments::{Attachments, Caller, Flush};
use crate::driver::environment::DriverEnv;
use crate::driver::outcome::AcquireOutcome;
use crate::driver::panics::{catch_panic, retry_on_panic};
pub(crate) use crate::driver::record::slot::RecordUse;
use crate::driver::record::slot::{ActiveRecord, Slot, SlotState};
use crate::driver::services::Services;
use crate::driver::slot_cache::{SlotCache, SlotId};
use crate::driver::timer::{NewTask, Timed, Timer};
use crate::driver::update::{MAX_ATTEMPTS, Updated};
use crate::storage::{OnAbsence, RecordStore, key};

/// Spawns a task that performs an action and feeds the response back to the record. This is a
/// callback because performing an action may drive other records, such as a ticket's.
pub(super) type StartAction = fn(&RecordHandle, Action, Spawn);

/// Owns the records of one open store, and the timer that wakes them.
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

    /// Returns a handle to the named record. All handles to a record share one machine.
    ///
    /// # Errors
    /// Fails if the name is invalid.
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

    /// Reports how this process is currently using each of its records.
    pub(super) fn record_uses(&self) -> Vec<RecordUse> {
        let slots = self.slots.lock().all();
        slots.iter().map(|slot| slot.current_use()).collect()
    }

    /// Cancels the pending acquisitions on all records. Called when a shutdown begins, and each
    /// caller gets a shutdown error.
    pub(super) fn cancel_all_acquisitions(self: &Arc<Self>) {
        let mut slots = self.slots.lock().all();
        // The cache's order varies between runs, so sort to keep simulations deterministic.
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

/// A handle to one record in an open store. The record's machine isn't evicted while a handle
/// exists.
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

    /// Returns a handle to the record of `ticket`, which is in this lock's queue.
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

    /// Called on a ticket's record after we delete the ticket, so that the cache no longer treats
    /// it as having a holder to observe.
    pub(super) fn on_ticket_deleted(&self) {
        self.slot.is_deleted.store(true, Ordering::Relaxed);
    }

    /// Locks the record, runs `input` on it, and starts the resulting actions. Returns the result
    /// of `input`, or `None` if the record has stopped.
    pub(super) fn drive<T>(
        &self,
        spawn: Spawn,
        input: impl FnOnce(&mut LockedRecord<'_>) -> T,
    ) -> Option<T> {
        // Keep a fake store from skipping time between the input and the start of its requests.
        let _working = self.services().detached_tasks.begin_work();
        let (output, actions) = self.apply_input(input)?;
        for action in actions {
            (self.driver.start_action)(self, action, spawn);
        }
        Some(output)
    }

    /// Feeds a response to the machine and returns the resulting actions. The caller must perform
    /// all of them, because the machine already counts them as in flight.
    pub(super) fn handle_response(&self, response: Response) -> Vec<Action> {
        match self.apply_input(|locked| locked.handle_response(response)) {
            Some(((), actions)) => actions,
            // The record has stopped, so nothing is waiting for the response.
            None => Vec::new(),
        }
    }

    /// Like [`drive`](Self::drive), but returns the actions instead of starting them.
    fn apply_input<T>(
        &self,
        input: impl FnOnce(&mut LockedRecord<'_>) -> T,
    ) -> Option<(T, Vec<Action>)> {
        let mut state = self.slot.state.lock();

        // Read the clock under the lock. Otherwise two threads could deliver their timestamps out
        // of order, and the machine would see time go backwards.
        //
        // If the user's clock keeps panicking, we can't renew or time any lease, so stop the
        // record. Unlock it first, because `stop` takes the lock again.
        let Some(now) = retry_on_panic(|| self.store().clock.now()) else {
            drop(state);
            self.stop();
            return None;
        };

        let SlotState::Active(active) = &mut *state else { return None };
        let mut locked = LockedRecord::new(self, active, now);
        let output = input(&mut locked);
        // `advance` calls user code and is safe to repeat, so retry it after a panic. Otherwise the
        // record could be left without a deadline, and its lease would never be renewed (hazard
        // H31). `input` isn't retried: it must reach the machine only once, so its panics propagate
        // to our caller.
        let output = retry_on_panic(|| locked.advance()).map(|()| output);
        let LockedRecord { actions, deferred, .. } = locked;

        drop(state);

        // Catch each panic separately, so that one can't cost another caller its reply.
        for work in deferred {
            catch_panic(work);
        }

        // `None` means that every attempt to advance panicked, so the record may have no deadline.
        // Stop it and discard its actions, or its guards would rely on renewals that never come.
        match output {
            Some(output) => Some((output, actions)),
            None => {
                self.stop();
                None
            }
        }
    }

    /// Stops the record permanently. Called when its runtime has shut down or its inputs keep
    /// panicking.
    ///
    /// Its guards are marked as lost, since a lease that nothing renews must not appear held. Its
    /// callers see their reply channels close. The next user of the name gets a new machine.
    pub(super) fn stop(&self) {
        // `state` is dropped at the end of this function, after the record has been unlocked.
        let state = std::mem::replace(&mut *self.slot.state.lock(), SlotState::Stopped);
        // Nothing more to do if the record was already stopped.
        let SlotState::Active(active) = &state else { return };

        self.driver.slots.lock().remove(&self.slot.name, &self.slot);
        // Removing a deadline never needs a new task.
        let _ = self.driver.timer.reschedule(self, active.attachments.deadline(), None);

        for guard in active.attachments.guards() {
            catch_panic(|| guard.end(LossReason::DriverStopped));
        }
    }

    /// Polls the machine with no input, so that it notices changes in the time or its guards'
    /// state.
    fn wake(&self) {
        self.drive(Spawn::Background, |_| {});
    }

    /// Whether the machine holds a lease that it hasn't started to release.
    pub(super) fn has_lease_in_use(&self) -> bool {
        match &*self.slot.state.lock() {
            SlotState::Active(active) => active.machine.has_lease_in_use(),
            SlotState::Stopped => false,
        }
    }

    /// Returns the machine's latest view of the record, without sending a request. Returns an
    /// unknown snapshot if the record has stopped.
    pub(crate) fn snapshot(&self) -> Snapshot {
        self.drive(Spawn::Background, |locked| locked.machine.snapshot().clone())
            .unwrap_or_default()
    }

    /// Waits until this process has removed its leftovers for this record from the store: the
    /// tickets and entries of cancelled acquisitions, and the entries of dropped guards.
    pub(crate) fn flush(&self) -> BoxFuture<'_, ()> {
        self.wait_until(|machine| !machine.has_pending_removals()).boxed()
    }

    /// Returns a future that completes once the currently unused tickets are gone, or `None` if
    /// there are none. Unlike [`flush`](Self::flush), the wait isn't prolonged by other tasks that
    /// later give up or release.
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

    /// Whether this process's acquisitions are waiting for the lock.
    pub(super) fn is_blocked(&self) -> bool {
        self.drive(Spawn::Background, |locked| locked.machine.is_blocked()) == Some(true)
    }

    /// Waits until this process's acquisitions have to wait for the lock.
    pub(super) async fn blocked(&self) {
        self.wait_until(RecordMachine::is_blocked).await;
    }

    async fn wait_until(&self, is_over: impl Fn(&RecordMachine) -> bool + Send + 'static) {
        let (done, is_done) = oneshot::channel();
        let flush = Flush { is_over: Box::new(is_over), done };
        self.drive(Spawn::Background, |locked| locked.attachments.add_flush(flush));
        // The channel also closes if the record stops, in which case there's nothing to wait for.
        let _ = is_done.await;
    }

    /// Performs a read-modify-write. `decide` returns the new record, or `None` to write nothing.
    /// It runs while the record is locked, and is called again after each conflict.
    ///
    /// # Errors
    /// Returns errors from `decide` and from the store. A write may have been applied despite the
    /// error, even a write that was followed by a conflict.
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

    /// Like [`update`](Self::update), but fails on a corrupt record, so that `decide` can't mistake
    /// it for an absent one and overwrite it. Returns the new record if one was written.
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

    /// Returns the latest version of the record that this process has seen. Sends no request.
    pub(crate) fn last_seen(&self) -> Option<Arc<Record>> {
        self.drive(Spawn::Background, |locked| locked.machine.snapshot().shared_record().cloned())?
    }

    /// Reads the record through the machine, as an update that writes nothing.
    ///
    /// Unless `update` requires a fresh read, the machine may answer from its snapshot without a
    /// request. A corrupt record is reported in the snapshot, not as an error.
    pub(crate) async fn read(&self, update: Update) -> Result<Snapshot> {
        Ok(self.update(update, |_, _| Ok(None)).await?.snapshot)
    }

    /// Writes `record` if the stored version still matches `expected`. Returns `false` if the
    /// version has changed, since the caller's decision may no longer apply.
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

        // Skip the read. The caller has just read the record, and the compare-and-swap fails if
        // that version is out of date.
        let update = Update { needs_fresh_read: false, ..update };
        Ok(self.update(update, decide).await?.sent.is_some())
    }

    /// Refreshes an observer's own `snapshot` with a conditional read. This bypasses the machine,
    /// so that acquisitions and shutdowns don't have to wait for the read.
    pub(crate) async fn poll(&self, snapshot: &mut Snapshot, timeout: Duration) -> Result<()> {
        // An observer issues no tokens, so its snapshot may be of any age.
        let version = snapshot.version_unless_corrupt();
        // Existing records are rarely deleted, so be stricter about a 404 for one that we've
        // already seen (hazard H30). A false 404 would make the observer report a free lock.
        let on_absence = if version.is_some() { OnAbsence::Act } else { OnAbsence::Report };

        let read = self.store().read(self.key(), version, on_absence, timeout).await?;
        *snapshot = std::mem::take(snapshot).after_read(read);
        Ok(())
    }

    /// Reads the record from the store, on behalf of an operator.
    pub(crate) async fn load(&self) -> Result<Snapshot> {
        self.read(Update::DEFAULT).await
    }

    /// Writes `record` if the stored version still matches `expected`. Returns `false` if the
    /// version has changed; the caller must then reload the record and decide again.
    pub(crate) async fn save(&self, expected: &Snapshot, record: &Record) -> Result<bool> {
        self.replace(expected, record.clone(), Update::DEFAULT).await
    }

    /// Sleeps for the backoff delay after `failures` consecutive transient errors. Returns `false`,
    /// without sleeping, if the caller should give up.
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

/// Exclusive access to a record while its mutex is held. Lives for a single input.
pub(super) struct LockedRecord<'a> {
    record: &'a RecordHandle,
    machine: &'a mut RecordMachine,
    attachments: &'a mut Attachments,
    /// The time of the input. It isn't updated while the record is locked.
    now: ClockReading,
    /// `false` if the input can't have affected what the machine does next.
    needs_advance: bool,
    actions: Vec<Action>,
    /// Work to run, in order, after the record is unlocked.
    deferred: Vec<Box<dyn FnOnce()>>,
}

// Accessors and inputs.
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

    /// Calls `call` with the machine and a [`Context`] for this input.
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

    /// Submits an acquisition to the machine. If `resumed` is set, the acquisition resumes the
    /// detached lease with that entry. Returns `None` if a shutdown has begun.
    pub(super) fn begin_acquisition(
        &mut self,
        request: AcquireRequest,
        resumed: Option<&HolderEntry>,
        reply_to: oneshot::Sender<Result<AcquireOutcome>>,
    ) -> Option<OpId> {
        // A shutdown sets its flag and then locks each record to cancel its acquisitions. We check
        // the flag under the same lock, so either we see the flag or the shutdown sees this
        // acquisition.
        self.record.services().ensure_open().ok()?;

        let has_no_deadline = request.wait == Wait::Forever;
        let op = match resumed {
            None => self.with_machine(|machine, cx| machine.acquire(request, cx)),
            Some(entry) => self.machine.resume(request, entry),
        };
        self.attachments.add_caller(op, Caller::Acquire(reply_to));

        // Fast path for the common case of many tasks sharing a lock: an acquisition that queues
        // behind another local waiter needs no request and no timer, so skip the poll. This is only
        // an optimisation, and doesn't apply to:
        // - an acquisition with a deadline, which needs the timer in order to time out;
        // - the first waiter in a hand-off queue, which needs a poll to decide whether to contend
        //   at the store.
        if has_no_deadline && self.machine.is_queued_behind_another(op) {
            self.needs_advance = false;
        }
        Some(op)
    }

    /// Cancels an acquisition, and has the machine undo its writes.
    ///
    /// Does nothing if the acquisition was already answered. A guard may then be in transit to the
    /// caller, and whoever ends up with that guard releases the lock.
    pub(super) fn cancel_acquisition(&mut self, op: OpId) {
        if let Some(Caller::Acquire(reply_to)) = self.attachments.take_caller(op) {
            self.with_machine(|machine, cx| machine.cancel(op, cx));
            // If the caller is still listening, it didn't cancel, so the cause must be a shutdown.
            self.defer_reply(reply_to, Err(shut_down()));
        }
    }

    fn handle_response(&mut self, response: Response) {
        self.with_machine(|machine, cx| machine.handle_response(response, cx));
    }

    /// Extends a confirmation of `guard` to cover its ticket, if it has one. Returns the channel
    /// that the machine should reply on.
    ///
    /// The machine confirms only that the entry is in the record. That isn't enough for an entry
    /// under a ticket, which is worthless once the ticket has ended, so we confirm the ticket
    /// afterwards. A ticket never reopens: if it's open then, it was also open when the entry was
    /// read.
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
                // The entry wasn't confirmed, so there's no point in checking the ticket.
                Ok(Err(error)) => Err(error),
                // The machine no longer has the lease. Pass that on by closing the guard's channel.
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
    /// Polls the machine until it's idle, collecting its actions, and schedules its next wake-up.
    fn advance(&mut self) {
        if !self.needs_advance {
            return;
        }

        // Deliver events before each poll. The machine asks the guards whether they still trust
        // their leases, and a guard that hadn't been told of its renewal might say no.
        self.deliver_events();
        let timeout = loop {
            let (action, timeout) =
                self.with_machine(|machine, cx| (machine.poll_action(cx), cx.poll_timeout()));
            // Each poll returns at most one action, so keep polling until there are none. Also poll
            // again if the timeout is already due, rather than leave that work to the timer task.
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

    /// Wakes each caller of [`RecordHandle::wait_until`] whose condition now holds.
    fn finish_flushes(&mut self) {
        let flushes = self.attachments.take_finished_flushes(self.machine);
        if !flushes.is_empty() {
            self.defer(move || drop(flushes));
        }
    }

    /// Schedules a wake-up at the machine's timeout or the next time-based change in a guard's
    /// state, whichever comes first.
    fn update_deadline(&mut self, machine_timeout: Option<BootTime>) {
        // Skip guards that have ended, and guards that only end with their ticket. The ticket's
        // record has its own timer entry.
        let timed_guards = self.attachments.guards().filter(|guard| guard.changes_by_time());
        let guard_events = timed_guards.map(|guard| guard.next_event());
        // Even an acquisition with no timeout must find out if its ticket or the runtime ends. A
        // deadline of `NEVER` keeps the record in the timer, which wakes it at every periodic clock
        // check, and stops it if the timer task is dropped.
        let periodic = if self.machine.has_acquisitions() { Some(NEVER) } else { None };
        let wanted = guard_events.chain(machine_timeout).chain(periodic).min();

        // Waking early is harmless, so keep an earlier deadline. That avoids taking the timer's
        // mutex on every hand-off. A deadline in the past must be moved, though, or the timer would
        // fire it forever.
        let current = self.attachments.deadline();
        let is_early_enough = match (current, wanted) {
            (Some(current), Some(wanted)) => self.now.boot < current && current <= wanted,
            // A new deadline must be set. An unneeded one must be removed, or the timer would keep
            // the record in memory.
            _ => false,
        };
        // `current == wanted` includes the case where there's no deadline and none is needed.
        if is_early_enough || current == wanted {
            return;
        }

        self.attachments.set_deadline(wanted);
        let driver = &self.record.driver;
        // The timer task exits when it has no deadlines, so we may have to start a new one.
        if driver.timer.reschedule(self.record, current, wanted) == NewTask::Needed {
            let timer = Arc::clone(&driver.timer);
            let services = Arc::clone(&driver.services);
            self.defer(move || timer.start_task(&services));
        }
    }

    /// Drops the ticket handles and the shutdown token once the machine no longer needs them.
    fn release_unused(&mut self) {
        // Keeping the handle would keep an idle ticket open and renewing forever.
        while let Some(ticket) =
            self.attachments.take_unused_ticket(|ticket| self.machine.uses_ticket(ticket))
        {
            self.defer(move || drop(ticket));
        }
        self.attachments.shrink();

        // A program may exit right after a shutdown, so the shutdown must wait for our last writes.
        // Drop the token last, after the deferred drops above have started to release the tickets.
        if self.machine.has_unflushed_writes() {
            self.attachments.hold_shutdown_token(|| self.record.services().shutdown_token());
        } else if let Some(token) = self.attachments.take_shutdown_token() {
            self.defer(move || drop(token));
        }
    }
}

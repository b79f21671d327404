//! The state of one acquisition, shared by its guard, its watchers and its backend.
//!
//! # How it works
//!
//! The backend (the driver, or a quorum's task) reports what it learns from the store: a renewal
//! was acknowledged, the entry is gone, or an operator broke the lease. Every other change comes
//! from the clocks. [`LeaseState::refresh`] compares them with the lease's deadlines and updates
//! the [phase](super::phase).
//!
//! Every check of whether the lease is held refreshes first, so the result never depends on a timer
//! having fired. The backend also refreshes on a timer. This wakes the watchers when nobody is
//! checking. It also lets the backend notice a loss, so that it stops renewing and removes any
//! entry that a ticket would otherwise keep alive.
//!
//! A lease stays valid in one of three ways, called its [`ValiditySource`]:
//!
//! - It renews its own entry in the lock's record.
//! - It is *under a ticket*: its entry lasts as long as the ticket (its place in the lock's queue),
//!   and the ticket is renewed instead.
//! - It is a quorum's *composite lease*, which lasts while enough of its *members*, one per store,
//!   do.
//!
//! Tickets and members are themselves leases.
//!
//! A lease ends at the earlier of two deadlines:
//!
//! - Its *validity* ends 0.9 × TTL after the last acknowledged write was sent.
//! - The *maximum hold*, if the user has set one, is measured from the acquisition.
//!
//! There is one exception. If late renewals are enabled, a lease whose validity runs out becomes
//! [*overdue*](super::overdue) instead. It is still *live* (it hasn't ended), but isn't *held*
//! until a renewal succeeds.
//!
//! # Invariants
//!
//! - A lease that has ended never becomes live again. Its holder may have been told to stop, and
//!   another process may have taken the lock (hazard H11).
//! - Only an acknowledged renewal makes an overdue lease held again: a renewal of the lease itself,
//!   of its ticket, or of enough members (hazard H41).
//! - Lock order: a lease may lock its ticket or members while holding its own mutex, never the
//!   reverse. Tickets and members have no reference to the leases that depend on them, so this
//!   can't deadlock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::ThreadId;
use std::time::{Duration, SystemTime};

use leaselock_io::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL, Clock, ClockReading, WallTime};
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::runtime::mutex::Mutex;
use proto::lease::{LeaseConfig, LossReason};
use proto::record::{Explanation, Kind, PendingBreak, SharedHistoryEntry};
use proto::types::error::Error;
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::lease::events::{Call, End, Hold};
use crate::lease::state::breaks::{Breaks, BrokenEntry};
use crate::lease::state::deadline::Deadline;
use crate::lease::state::hold_time::HoldTime;
use crate::lease::state::members::{MemberState, Members, Tally};
use crate::lease::state::occupancy::Occupancy;
use crate::lease::state::overdue::Overdue;
use crate::lease::state::phase::LeasePhase;
use crate::lease::state::renewals::Renewals;
use crate::lease::state::running_work::RunningWork;
use crate::lease::state::status::LeaseStatus;
use crate::lease::state::watched::Watched;
use crate::lease::state::work_outcome::WorkOutcome;
use crate::storage::RecordStore;

static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);

/// The state of one acquisition in this process.
#[derive(Debug)]
pub(crate) struct LeaseState {
    /// The lock's name. A ticket uses its id as its name.
    pub(crate) name: Arc<str>,
    /// The id of this acquisition.
    pub(crate) id: HolderId,
    pub(crate) token: FencingToken,
    /// Orders this process's leases, in all stores, by when they began.
    pub(crate) serial: u64,
    pub(crate) config: Arc<LeaseConfig>,
    /// Overrides the timings in `config` once a ticket has been extended to a longer TTL.
    extension: OnceLock<Arc<LeaseConfig>>,
    /// The id of our entry in the record. Differs from `id` after a hand-off, because the
    /// acquisition then inherits the previous holder's entry.
    entry: HolderId,
    /// The previous hold, if the record showed one.
    previous: Option<SharedHistoryEntry>,
    /// For a `once` run, the number of earlier attempts that were unsuccessful.
    pub(crate) failed_attempts: u32,
    /// `None` for a lease that has no entry of its own.
    pub(crate) occupancy: Option<Occupancy>,
    /// For a composite lease, one for each store of its quorum.
    member_occupancies: Box<[Occupancy]>,
    validity_source: ValiditySource,
    clock: Arc<dyn Clock>,
    inner: Watched<LeaseInner>,
}

/// What keeps a lease valid.
#[derive(Debug)]
enum ValiditySource {
    /// The lease renews its own entry.
    OwnRenewals,
    /// The entry lasts as long as this ticket, and only the ticket is renewed.
    Ticket(Arc<LeaseState>),
    /// A quorum's composite lease, which lasts while enough of its members do.
    Members(Box<Mutex<Members<Arc<LeaseState>>>>),
}

/// The mutable part of a [`LeaseState`].
#[derive(Debug)]
struct LeaseInner {
    /// The phase as of the last [refresh](LeaseState::refresh).
    phase: LeasePhase,
    renewals: Renewals,
    hold_time: HoldTime,
    work_outcome: WorkOutcome,
    running_work: RunningWork,
    /// Whether a shutdown has told the work to stop. The lease may still be live.
    is_told_to_stop: bool,
    allows_late_renewals: bool,
    /// Set while the phase is `Overdue`, and kept if the lease ends in that phase. Boxed because it
    /// is rarely set, and a process may hold thousands of leases.
    overdue: Option<Box<Overdue>>,
    /// Whether this is a ticket's own lease.
    is_ticket: bool,
    breaks: Breaks,
    /// When another process began waiting for the lock, according to the latest record.
    wanted_since: Option<WallTime>,
    /// Set from when a listener is told of the acquisition until it's told of the end.
    reported: Option<Box<Hold>>,
}

impl LeaseInner {
    /// Whether the lease becomes overdue, rather than lost, when its validity runs out.
    ///
    /// A ticket qualifies only after one timely renewal (hazard H66). Contenders delete a ticket
    /// that they have ended, and a delayed duplicate of the request that created it can then bring
    /// it back. A late renewal can distinguish that copy from the original only by its renewal
    /// count.
    fn may_renew_late(&self) -> bool {
        let is_new_ticket = self.is_ticket && self.renewals.count() == 0;
        self.allows_late_renewals && !is_new_ticket
    }

    /// Returns the phase to report to the work. Unlike `phase`, this ends as soon as a shutdown
    /// tells the work to stop.
    fn phase_for_work(&self) -> &LeasePhase {
        if self.is_told_to_stop { &LeasePhase::Released } else { &self.phase }
    }

    /// Tells the listener, if there is one, that the lease has ended as its phase says.
    fn report_phase(&mut self, now: ClockReading) {
        let Some(mut hold) = self.reported.take() else { return };
        hold.set_duration(self.hold_time.held_for(now));
        hold.report(self.phase.loss().cloned().map_or(End::Released, End::Lost));
    }

    /// Returns to `Held` from `AtRisk` or `Overdue` after a renewal.
    fn become_held(&mut self) {
        self.phase = LeasePhase::Held;
        self.overdue = None;
    }
}

/// The result of [`LeaseState::begin_release`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BeginRelease {
    /// This call ended the lease, so the caller is now responsible for its entry in the record.
    Started,
    /// An earlier call released the lease.
    AlreadyReleased,
    /// The lease was lost before it could be released.
    Lost(LossReason),
}

// Construction.
impl LeaseState {
    /// Creates a lease that was acquired `now` and renews its own entry, whose id is `id`.
    pub(crate) fn new(
        name: impl Into<Arc<str>>,
        id: HolderId,
        token: FencingToken,
        now: ClockReading,
        config: &Arc<LeaseConfig>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let inner = LeaseInner {
            phase: LeasePhase::Held,
            renewals: Renewals::new(now),
            hold_time: HoldTime::new(now),
            work_outcome: WorkOutcome::default(),
            running_work: RunningWork::default(),
            is_told_to_stop: false,
            allows_late_renewals: false,
            overdue: None,
            is_ticket: false,
            breaks: Breaks::default(),
            wanted_since: None,
            reported: None,
        };
        Self {
            name: name.into(),
            id,
            token,
            config: Arc::clone(config),
            serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed),
            extension: OnceLock::new(),
            entry: id,
            previous: None,
            failed_attempts: 0,
            occupancy: None,
            member_occupancies: Box::default(),
            validity_source: ValiditySource::OwnRenewals,
            clock,
            inner: Watched::new(inner),
        }
    }

    /// Puts the lease under `ticket`. Call this before [`with_entry`](Self::with_entry), which
    /// would otherwise treat the lease as renewing its own entry.
    pub(crate) fn under_ticket(self, ticket: Arc<Self>) -> Self {
        debug_assert!(
            matches!(self.validity_source, ValiditySource::OwnRenewals),
            "a lease has one source of validity"
        );
        // Inherit the ticket's setting. If the ticket survived an outage and this lease didn't, the
        // ticket would keep the lost lease's entry alive.
        let allows_late_renewals = ticket.inner.lock().allows_late_renewals;
        self.inner.lock().allows_late_renewals = allows_late_renewals;
        Self { validity_source: ValiditySource::Ticket(ticket), ..self }
    }

    /// Makes the lease overdue, rather than lost, when its validity runs out.
    ///
    /// Call this after [`under_ticket`](Self::under_ticket), because it enables late renewals for
    /// the ticket too. Until then, while its owner is only waiting, a ticket is simply lost at its
    /// deadline.
    pub(crate) fn with_late_renewals(self) -> Self {
        self.inner.lock().allows_late_renewals = true;
        if let Some(ticket) = self.ticket() {
            ticket.inner.lock().allows_late_renewals = true;
        }
        self
    }

    /// Marks this as a ticket's own lease. A ticket can be renewed late only if it has been renewed
    /// before.
    pub(crate) fn mark_as_ticket(&self) {
        self.inner.lock().is_ticket = true;
    }

    /// Ties the lease to its entry in the record.
    ///
    /// Validity is measured from `valid_from`, which must be from before the entry's last write was
    /// sent. The store may have applied that write at any later moment.
    pub(crate) fn with_entry(
        self,
        entry: HolderId,
        valid_from: ClockReading,
        renewals: u64,
        previous: Option<SharedHistoryEntry>,
    ) -> Self {
        let mut inner = self.inner.lock();
        inner.renewals.adopt_entry(valid_from, renewals);
        drop(inner);

        Self { entry, previous, ..self }
    }

    /// Sets how many earlier attempts at this `once` run were unsuccessful.
    pub(crate) fn after_failed_attempts(self, failed_attempts: u32) -> Self {
        Self { failed_attempts, ..self }
    }

    /// Records which store the lease is in, and how much of the lock it takes.
    pub(crate) fn occupying(self, occupancy: Occupancy) -> Self {
        Self { occupancy: Some(occupancy), ..self }
    }

    /// Records the stores of a composite lease's quorum. Include those where it has no member yet,
    /// because a repair may acquire one at any time.
    pub(crate) fn occupying_members(self, member_occupancies: Box<[Occupancy]>) -> Self {
        Self { member_occupancies, ..self }
    }

    /// Backdates the start of the hold to `start`, from which the maximum hold is measured. By
    /// default, the hold starts when this state is created.
    pub(crate) fn held_since(self, start: ClockReading) -> Self {
        self.inner.lock().hold_time.backdate_hold(start);
        self
    }

    /// Makes this a quorum's composite lease, which is held while `needed` of its `members` are.
    /// Each member is the lease at one store. If too few are still live, the returned lease has
    /// already ended.
    pub(crate) fn with_members(mut self, needed: usize, members: Vec<Arc<Self>>) -> Self {
        debug_assert!(
            matches!(self.validity_source, ValiditySource::OwnRenewals),
            "a lease has one source of validity"
        );
        let allows_late_renewals =
            members.iter().all(|member| member.inner.lock().allows_late_renewals);
        self.inner.lock().allows_late_renewals = allows_late_renewals;
        self.validity_source =
            ValiditySource::Members(Box::new(Mutex::new(Members::new(needed, members))));
        // Adopt the members' validity now. Until then, the lease counts from its own creation,
        // which is later than any member's start.
        self.refresh();
        self
    }
}

// The outcome of the work. These methods don't affect the lease, so they wake no watchers.
impl LeaseState {
    /// Sets the explanation that the release will record, replacing any earlier one.
    pub(crate) fn mark(&self, explanation: Explanation) {
        self.inner.lock().work_outcome.mark(explanation);
    }

    /// Sets the explanation that the release will record, unless one is already set.
    pub(crate) fn mark_by_default(&self, explanation: Explanation) {
        self.inner.lock().work_outcome.mark_by_default(explanation);
    }

    /// Marks the hold as failed if this thread is unwinding. Called from destructors.
    pub(crate) fn mark_if_panicking(&self) {
        if std::thread::panicking() {
            self.mark_by_default(Explanation::failed("panicked"));
        }
    }

    /// Called when work starts. Until [`on_work_returned`](Self::on_work_returned), a release
    /// counts as interrupting it.
    pub(crate) fn on_work_begun(&self) {
        self.inner.lock().work_outcome.on_work_begun();
    }

    pub(crate) fn on_work_returned(&self) {
        self.inner.lock().work_outcome.on_work_returned();
    }

    /// Called when a detached lease is resumed. An earlier process may have worked under it.
    pub(crate) fn on_resumed(&self) {
        self.inner.lock().work_outcome.on_resumed();
    }

    /// Returns true if there is no sign that any work has run under this lease.
    pub(crate) fn is_unused(&self) -> bool {
        self.inner.lock().work_outcome.is_unused()
    }

    /// Returns the explanation that a release would record now, or `None` if nothing is known to
    /// have gone wrong.
    pub(crate) fn explanation(&self) -> Option<Explanation> {
        self.inner.lock().work_outcome.explanation()
    }
}

// Running work, and how a shutdown stops it. See [`running_work`](super::running_work).
impl LeaseState {
    /// Changes the running work of this lease, and of its members, which are what a shutdown sees.
    pub(super) fn update_running_work(&self, change: &dyn Fn(&mut RunningWork)) {
        self.inner.modify(|inner| {
            change(&mut inner.running_work);
            if let Some(members) = self.members() {
                for member in members.lock().live() {
                    member.update_running_work(&|work| *work = inner.running_work);
                }
            }
            // Only a shutdown waits for this change.
            inner.is_told_to_stop || inner.phase.is_broken()
        });
    }

    /// Called on the thread that receives the guard.
    pub(crate) fn on_delivered(&self) {
        self.update_running_work(&RunningWork::on_delivered);
    }

    /// Like [`begin_release`](Self::begin_release), for a shutdown that `caller` requested. If work
    /// is still running, only tells it to stop, and returns `None`.
    ///
    /// Work is counted before it checks its lease. So it's either seen here, or never starts.
    pub(crate) fn begin_release_unless_working(&self, caller: ThreadId) -> Option<BeginRelease> {
        self.refresh();

        let mut has_started = false;
        // A broken lease isn't live, but its entry still keeps other holders out (hazard H47). Ask
        // now, because work that is told to stop may drop its guard at once.
        let mut is_running =
            self.is_in_use() && self.inner.lock().running_work.outlasts_shutdown_by(caller);
        self.modify_if_live(|inner, now| {
            // Decide and release under one lock, or work could start in between.
            is_running = inner.running_work.outlasts_shutdown_by(caller);
            if is_running {
                inner.is_told_to_stop = true;
            } else {
                has_started = self.end_for_release(inner, now);
            }
        });

        if is_running { None } else { Some(self.beginning(has_started)) }
    }

    /// Waits until the work that a shutdown told to stop has ended, or has no entry to rely on.
    pub(crate) async fn work_ended(&self, caller: ThreadId) {
        loop {
            let seen = self.changes();
            let is_running = self.inner.lock().running_work.outlasts_shutdown_by(caller);
            if !is_running || !self.is_in_use() {
                return;
            }
            self.changed_since(seen).await;
        }
    }

    /// Whether shutdowns have told so many members to stop that this composite lease's work must
    /// stop too.
    fn is_stopped_by_members(members: &Members<Arc<Self>>) -> bool {
        let open = members.live().iter().filter(|member| !member.inner.lock().is_told_to_stop);
        open.count() < members.needed()
    }
}

// Time-driven transitions.
impl LeaseState {
    /// Updates the phase from the clocks, the ticket and the members, and wakes the watchers if
    /// anything changed.
    pub(crate) fn refresh(&self) {
        let now = self.clock.now();
        self.inner.modify(|inner| self.advance(inner, now));
    }

    /// The body of [`refresh`](Self::refresh). Returns whether anything changed.
    fn advance(&self, inner: &mut LeaseInner, now: ClockReading) -> bool {
        // An ended lease stays ended, even if a clock has since been set back. The steps below
        // could otherwise make it `Held` again, or report its loss twice.
        if !inner.phase.is_live() {
            return false;
        }
        let mut has_changed = false;
        let mut has_too_few_held_members = false;

        // Check the members directly instead of waiting for a notification, so that a composite
        // lease never outlasts them.
        if let Some(members) = self.members() {
            let tally = members.lock().check(now, |member| member.refresh_as_member());
            match tally {
                Tally::Enough { valid_from, is_overdue } => {
                    has_too_few_held_members = is_overdue;
                    has_changed = self.sync_with_members(inner, valid_from, now);
                    if !inner.is_told_to_stop && Self::is_stopped_by_members(&members.lock()) {
                        inner.is_told_to_stop = true;
                        has_changed = true;
                    }
                }
                Tally::TooFew(phase) => {
                    // Copy the deciding member's phase instead of calling `lose`: the phase may be
                    // `Released`, and a lost member has already counted its loss in the metrics.
                    inner.phase = phase;
                    inner.report_phase(now);
                    return true;
                }
            }
        }

        // Check the ticket first. If it has ended, our validity has often run out too, but only the
        // ticket has the real reason.
        if let Some(reason) = self.check_ticket() {
            self.lose(inner, reason, now);
            return true;
        }

        // The clocks can make a lease overdue, but can't make it held again, because the wall clock
        // may have been set back (hazard H8). So stay overdue for as long as whatever is renewed
        // (this lease, its ticket or its members) is overdue.
        let awaits_renewal = match &self.validity_source {
            ValiditySource::OwnRenewals => inner.phase == LeasePhase::Overdue,
            ValiditySource::Ticket(ticket) => ticket.inner.lock().phase == LeasePhase::Overdue,
            ValiditySource::Members(_) => has_too_few_held_members,
        };
        let has_run_out = awaits_renewal || self.validity_deadline(inner).has_passed(now);
        if let Some(reason) = self.check_for_loss(inner, has_run_out, now) {
            self.lose(inner, reason, now);
            return true;
        }

        has_changed |= self.update_overdue(inner, has_run_out, now);
        if !has_run_out {
            has_changed |= self.update_risk(inner, now);
        }
        has_changed
    }

    /// Refreshes this member, and returns its state for the composite lease. An overdue member
    /// counts as live, since a late renewal may restore it. An ended member is removed permanently.
    fn refresh_as_member(&self) -> MemberState {
        self.refresh();
        let inner = self.inner.lock();
        if inner.phase.is_live() {
            // A member never queues, so it has no ticket and only its own renewals count.
            let is_overdue = inner.phase == LeasePhase::Overdue;
            MemberState::Live { valid_from: inner.renewals.valid_from(), is_overdue }
        } else {
            MemberState::Ended(inner.phase.clone())
        }
    }

    /// Sets a composite lease's start of validity to `valid_from`, as computed from its members,
    /// and returns whether it moved. It moves forward when members are renewed, and backward when
    /// one is lost.
    fn sync_with_members(
        &self,
        inner: &mut LeaseInner,
        valid_from: ClockReading,
        now: ClockReading,
    ) -> bool {
        // This runs on every refresh. If it always reported a change, a watcher that refreshes on
        // waking would wake itself forever.
        if inner.renewals.valid_from() == valid_from {
            return false;
        }
        inner.renewals.on_members_moved(valid_from, now);

        // `extend` is never called on a composite lease, so this is its only way out of `AtRisk`.
        // Stay `AtRisk` if the new start is also too old, or `update_risk` would log and count the
        // same warning again.
        if inner.phase == LeasePhase::AtRisk && inner.renewals.age(now) < self.config.at_risk_after
        {
            inner.phase = LeasePhase::Held;
        }
        true
    }

    /// Moves a live lease into or out of `Overdue`. Returns whether the phase changed.
    fn update_overdue(&self, inner: &mut LeaseInner, has_run_out: bool, now: ClockReading) -> bool {
        match (&mut inner.overdue, has_run_out) {
            (None, false) => false,
            (None, true) => {
                inner.phase = LeasePhase::Overdue;
                inner.overdue = Some(Box::new(Overdue::new(now)));
                log_later!(
                    WARN,
                    record = displayed(&self.name),
                    "the lease is overdue: it waits for a late renewal"
                );
                true
            }
            (Some(overdue), true) => {
                overdue.on_clocks_read(now);
                false
            }
            // The ticket, or enough of the members, have been renewed.
            (Some(_), false) => {
                inner.become_held();
                true
            }
        }
    }

    /// Returns the reason why a live lease must end now, if any. `has_run_out` is whether its
    /// validity has run out.
    fn check_for_loss(
        &self,
        inner: &LeaseInner,
        has_run_out: bool,
        now: ClockReading,
    ) -> Option<LossReason> {
        if has_run_out && !inner.may_renew_late() {
            return Some(inner.renewals.reason_for_expiry());
        }

        // The maximum hold ends the lease even if every renewal is on time.
        let max_hold = inner.hold_time.max_hold_deadline(&self.config)?;
        max_hold.has_passed(now).then_some(LossReason::MaxHold)
    }

    /// Refreshes the ticket, if there is one. Returns the loss reason if the ticket has ended or
    /// shows that our entry was broken.
    fn check_ticket(&self) -> Option<LossReason> {
        let ticket = self.ticket()?;
        ticket.refresh();
        let ticket_inner = ticket.inner.lock();

        // Renewing the ticket doesn't read the lock's record, so we learn from the ticket that our
        // entry was broken (hazard H48).
        if let Some(broken) = ticket_inner.breaks.broken_entry(self.entry) {
            return Some(broken.reason.clone());
        }

        // Contenders may remove any entry whose ticket has ended, so a guard that outlived its
        // ticket could overlap with the next holder.
        match &ticket_inner.phase {
            LeasePhase::Lost(reason) => Some(reason.clone()),
            LeasePhase::Released => Some(LossReason::TicketClosed),
            LeasePhase::Held | LeasePhase::AtRisk | LeasePhase::Overdue => None,
        }
    }

    /// Moves a held lease between `Held` and `AtRisk`. Returns whether the phase changed.
    fn update_risk(&self, inner: &mut LeaseInner, now: ClockReading) -> bool {
        let is_at_risk = match self.ticket() {
            // Follow the ticket. Its renewals don't reset our own entry's age, so going by that age
            // would soon leave the lease permanently at risk.
            Some(ticket) => ticket.inner.lock().phase == LeasePhase::AtRisk,
            // Only a renewal clears `AtRisk`. Setting the wall clock back must not.
            None => {
                inner.phase == LeasePhase::AtRisk
                    || inner.renewals.age(now) >= self.timing().at_risk_after
            }
        };
        let phase = if is_at_risk { LeasePhase::AtRisk } else { LeasePhase::Held };
        // The usual case. Return early, or every refresh would wake the watchers and repeat the
        // warning.
        if inner.phase == phase {
            return false;
        }

        inner.phase = phase;
        if is_at_risk {
            log_later!(
                WARN,
                record = displayed(&self.name),
                "the lease is at risk: no renewal was acknowledged"
            );
            metrics::counter!("leaselock_at_risk_total").increment(1);
        }
        true
    }

    /// Returns when this lease's last acknowledged write was sent.
    pub(crate) fn last_write_sent(&self) -> ClockReading {
        self.inner.lock().renewals.valid_from()
    }

    /// Whether the driver needs a timer for this lease.
    ///
    /// - A live lease without a ticket always does. Otherwise its watchers wouldn't be woken when
    ///   it becomes at risk or is lost.
    /// - A lease under a ticket normally doesn't. Its validity runs out with the ticket's, which
    ///   has a timer, and its watchers also watch the ticket. The exception is a lease with a
    ///   maximum hold: nothing else would notice that deadline, and the ticket would keep the entry
    ///   in the record forever.
    /// - An ended lease never does. Once its deadline had passed, the timer would fire in a busy
    ///   loop.
    pub(crate) fn changes_by_time(&self) -> bool {
        let inner = self.inner.lock();
        inner.phase.is_live() && (self.ticket().is_none() || self.config.max_hold.is_some())
    }

    /// Returns when the next [refresh](Self::refresh) is due, which is when the lease becomes at
    /// risk or ends.
    ///
    /// This is the current time plus the time remaining, rather than the monotonic deadline itself.
    /// If the monotonic clock was frozen for a while, the wall clock ends the lease first (hazard
    /// H7).
    pub(crate) fn next_event(&self) -> BootTime {
        let inner = self.inner.lock();
        let now = self.clock.now();

        // An overdue lease has no time left, so a timer for its validity would fire in a busy loop.
        // Check again in a second, or when the maximum hold ends if that is sooner.
        let mut delay = if inner.phase == LeasePhase::Overdue {
            match inner.hold_time.max_hold_deadline(&self.config) {
                Some(max_hold) => max_hold.remaining(now).min(CLOCK_CHECK_INTERVAL),
                None => CLOCK_CHECK_INTERVAL,
            }
        } else {
            self.time_left(&inner, now)
        };

        // Also wake up when the lease becomes at risk. Skip this if it already is: that time is in
        // the past, so the timer would fire in a busy loop.
        if inner.phase == LeasePhase::Held {
            // A lease under a ticket is at risk when the ticket is, so use the ticket's threshold.
            let renewed_lease = self.ticket().unwrap_or(self);
            let warning =
                Deadline::new(self.valid_from(&inner), renewed_lease.timing().at_risk_after);
            delay = delay.min(warning.remaining(now));
        }

        now.boot.plus(delay)
    }
}

// Deadlines.
impl LeaseState {
    /// Returns the config with this lease's current TTL, taking any extension into account.
    fn timing(&self) -> &LeaseConfig {
        self.extension.get().unwrap_or(&self.config)
    }

    /// Switches the lease to the longer TTL in `config`. The store must already have acknowledged a
    /// renewal with that TTL. An ended lease stays ended.
    pub(crate) fn on_extended(&self, config: Arc<LeaseConfig>) {
        self.refresh();
        // A ticket is only ever extended to the TTL in its name, so a second call can be ignored.
        let _ = self.extension.set(config);
    }

    /// Returns the time from which this lease's validity is measured.
    ///
    /// Under a ticket, this is the ticket's last renewal. Our own entry isn't renewed regularly
    /// then, so measuring from its last write would let the lease expire.
    fn valid_from(&self, inner: &LeaseInner) -> ClockReading {
        let Some(ticket) = self.ticket() else {
            return inner.renewals.valid_from();
        };

        // Contenders expire a broken entry by time alone, so ticket renewals after the break must
        // not move its deadline (hazard H48). Although the break has ended the lease, `status`
        // still reports this deadline, so that a supervisor knows when the work must have stopped.
        let ticket_inner = ticket.inner.lock();
        match ticket_inner.breaks.broken_entry(self.entry) {
            Some(broken) => broken.valid_from,
            None => ticket.valid_from(&ticket_inner),
        }
    }

    /// Returns when the holder stops trusting the lease, unless the lease or its ticket is renewed.
    /// This is 0.9 × TTL after the last acknowledged write was sent, before any contender may take
    /// over.
    fn validity_deadline(&self, inner: &LeaseInner) -> Deadline {
        Deadline::for_holder(self.valid_from(inner), self.timing().ttl)
    }

    /// Returns this lease's deadlines, of which the earliest applies. There is always one for the
    /// validity. There is another for the maximum hold if the user has set one and `lock_all`
    /// hasn't suspended it.
    fn deadlines(&self, inner: &LeaseInner) -> impl Iterator<Item = Deadline> {
        let deadlines =
            [Some(self.validity_deadline(inner)), inner.hold_time.max_hold_deadline(&self.config)];
        deadlines.into_iter().flatten()
    }

    /// Returns the time until the earliest deadline, or zero if it has passed. Ignores the phase,
    /// so a released lease may still have time left.
    ///
    /// `deadlines` is never empty, so the default is never used.
    fn time_left(&self, inner: &LeaseInner, now: ClockReading) -> Duration {
        self.deadlines(inner).map(|deadline| deadline.remaining(now)).min().unwrap_or_default()
    }

    /// Returns how long the lease will stay held without another renewal, or zero if it isn't held.
    pub(crate) fn remaining(&self) -> Duration {
        self.refresh();
        let inner = self.inner.lock();
        // A released, taken-over or overdue lease may still have a deadline in the future, but the
        // caller must not work during that time.
        if inner.phase_for_work().is_held() {
            self.time_left(&inner, self.clock.now())
        } else {
            Duration::ZERO
        }
    }

    /// Returns the end of the validity on the monotonic clock, which is the deadline for writes
    /// that rely on this lease. Used for tickets, which have no other deadline.
    pub(crate) fn write_deadline(&self) -> BootTime {
        self.validity_deadline(&self.inner.lock()).boot()
    }
}

// Queries.
impl LeaseState {
    /// Whether the lease excludes other holders right now. Checks the clocks.
    pub(crate) fn is_held(&self) -> bool {
        self.refresh_and_check(|inner| inner.phase.is_held())
    }

    /// Whether the lease is held, and no shutdown has told its work to stop. Checks the clocks, and
    /// doesn't allocate.
    pub(crate) fn allows_work(&self) -> bool {
        self.refresh_and_check(|inner| inner.phase_for_work().is_held())
    }

    fn refresh_and_check(&self, condition: impl FnOnce(&LeaseInner) -> bool) -> bool {
        // Programs call this in hot loops, so refresh and read under a single lock acquisition.
        let now = self.clock.now();
        let mut is_met = false;
        self.inner.modify(|inner| {
            let has_changed = self.advance(inner, now);
            is_met = condition(inner);
            has_changed
        });
        is_met
    }

    /// Checks the clocks, and returns the phase to report to the work.
    pub(super) fn phase(&self) -> LeasePhase {
        self.refresh();
        self.inner.lock().phase_for_work().clone()
    }

    /// Whether the lease was still live at the last [refresh](Self::refresh). To decide whether
    /// work may continue, use [`allows_work`](Self::allows_work) instead.
    pub(crate) fn is_live(&self) -> bool {
        self.inner.lock().phase.is_live()
    }

    /// Returns why the lease was lost, as of the last [refresh](Self::refresh), or `None` if it is
    /// live or was released.
    pub(crate) fn loss(&self) -> Option<LossReason> {
        self.inner.lock().phase.loss().cloned()
    }

    /// Returns the time since the hold began, which keeps growing after the lease has ended. Once
    /// `lock_all` has all its locks, it delays the maximum hold by this amount.
    pub(crate) fn held_for(&self) -> Duration {
        let now = self.clock.now();
        self.inner.lock().hold_time.held_for(now)
    }

    /// Returns how the previous hold ended, if the record showed it. Returns `None` for the first
    /// holder, after a hand-off, and for a quorum if no live member knows of an earlier hold.
    pub(crate) fn previous(&self) -> Option<SharedHistoryEntry> {
        // A lease with an entry got this from its record. A composite lease has no record, so it
        // falls through to its members.
        if let Some(previous) = &self.previous {
            return Some(previous.clone());
        }

        // Members may disagree, for example if a release reached only some of them. Prefer a hold
        // that ended badly, because the caller may need to clean up after it.
        let members = self.members()?.lock();
        let holds = members.live().iter().filter_map(|member| member.previous());
        holds.max_by_key(|hold| hold.ended.may_be_half_done())
    }

    /// Returns when another process began waiting for the lock, by that process's wall clock.
    ///
    /// A composite lease has no record of its own, so it reports the earliest time among its
    /// members.
    pub(crate) fn wanted_since(&self) -> Option<SystemTime> {
        let in_own_record = self.inner.lock().wanted_since;
        if let Some(since) = in_own_record {
            return Some(since.into());
        }

        match &self.validity_source {
            ValiditySource::OwnRenewals | ValiditySource::Ticket(_) => None,
            ValiditySource::Members(members) => {
                members.lock().live().iter().filter_map(|member| member.wanted_since()).min()
            }
        }
    }

    /// Returns a copy of the state as of the last [refresh](Self::refresh), with the earliest
    /// deadline that applies. The caller must refresh first, or the phase may still be `Held` after
    /// the deadline.
    pub(crate) fn status(&self) -> LeaseStatus {
        // `wanted_since` locks `inner` itself, so call it before taking the lock.
        let wanted_since = self.wanted_since();
        let inner = self.inner.lock();

        // The two clocks may disagree about which deadline is earliest.
        let boot_deadline = self.deadlines(&inner).map(Deadline::boot).min().unwrap_or_default();
        let wall_deadline = self.deadlines(&inner).map(Deadline::wall).min().unwrap_or_default();

        let max_hold = inner.hold_time.max_hold_deadline(&self.config);
        // This tells a supervisor that no renewal will move the deadline.
        let ends_at_max_hold = max_hold.is_some_and(|deadline| deadline.boot() == boot_deadline);

        // A late renewal can only restore the validity. If another deadline comes first, the lease
        // will be lost, so a supervisor must not suspend the work and wait.
        let ends_with_validity = self.validity_deadline(&inner).boot() == boot_deadline;
        let renews_late = inner.may_renew_late() && inner.phase.is_live() && ends_with_validity;

        // If the wall clock passed the deadline and was then set back, both deadlines appear to be
        // in the future. Clamp to when the lease became overdue, so that a supervisor doesn't let
        // the work continue.
        let boot_deadline = match &inner.overdue {
            Some(overdue) => boot_deadline.min(overdue.since()),
            None => boot_deadline,
        };

        // Under a ticket, report the ticket's renewal count and last error, since its renewals are
        // the ones that keep the lease alive.
        let ticket_inner = self.ticket().map(|ticket| ticket.inner.lock());
        let renewals = &ticket_inner.as_deref().unwrap_or(&inner).renewals;

        LeaseStatus {
            phase: inner.phase_for_work().clone(),
            renewals: renewals.count(),
            boot_deadline: boot_deadline.since_origin(),
            wall_deadline: wall_deadline.into(),
            ends_at_max_hold,
            wanted_since,
            last_error: renewals.last_error().map(str::to_owned),
            renews_late,
        }
    }

    /// Returns the number of changes so far, to pass to [`changed_since`](Self::changed_since). A
    /// change to the ticket or a member counts only once a refresh has applied it to this lease.
    pub(super) fn changes(&self) -> u64 {
        self.inner.changes()
    }

    /// Waits until the number of [changes](Self::changes) differs from `seen`.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    pub(super) fn changed_since(&self, seen: u64) -> impl Future<Output = ()> {
        self.inner.changed_since(seen)
    }
}

// Updates from the backend and the work.
impl LeaseState {
    /// Extends the lease after the store acknowledges a renewal that was sent at `sent`. This is
    /// also how an overdue lease becomes held again.
    ///
    /// Returns false, and changes nothing, if the lease has ended.
    pub(crate) fn extend(&self, sent: ClockReading) -> bool {
        // The old deadline may have passed before the response arrived. Refresh first, so that the
        // outcome doesn't depend on whether anybody checked the lease in between.
        self.refresh();

        let now = self.clock.now();
        self.inner.modify(|inner| {
            // The holder may have been told that the lease has ended, so a late response must not
            // revive it (hazard H11).
            let has_ended = !inner.phase.is_live();
            if has_ended {
                return false;
            }

            // A lease under a ticket stays overdue until the ticket itself is renewed.
            let is_held = match &mut inner.overdue {
                Some(overdue) => {
                    self.ticket().is_none() && overdue.on_renewed(sent, self.timing().ttl, now)
                }
                None => true,
            };
            if is_held {
                inner.become_held();
            }
            inner.renewals.on_acknowledged(sent);
            metrics::counter!("leaselock_renewals_total").increment(1);
            true
        })
    }

    /// Records why a renewal failed, to explain the loss if no later renewal succeeds in time. The
    /// lease continues until its deadline, and watchers aren't woken.
    pub(crate) fn on_renewal_failed(&self, error: &Error) {
        self.inner.lock().renewals.on_failed(error);
    }

    /// Records when another process began waiting, according to the latest record. Pass `None` if
    /// the record shows no waiter. A change wakes the watchers, which is what completes
    /// `LockGuard::wanted`.
    pub(crate) fn on_waiters_seen(&self, since: Option<WallTime>) {
        self.inner.modify(|inner| {
            // This is called for every version of the record, and the value rarely changes.
            let has_changed = inner.wanted_since != since;
            inner.wanted_since = since;
            has_changed
        });
    }

    /// Starts counting the maximum hold `delay` after the acquisition. `Duration::MAX` suspends it.
    ///
    /// `lock_all` uses this to exclude the time spent waiting for its other locks.
    pub(crate) fn delay_max_hold(&self, delay: Duration) {
        self.modify_if_live(|inner, _| inner.hold_time.delay_max_hold(delay));
    }
}

// Ending the lease.
impl LeaseState {
    /// Ends the lease as lost. Does nothing if it has already ended.
    ///
    /// Unlike `begin_release`, this doesn't refresh first. If a deadline has passed unnoticed, the
    /// lease is lost either way, and `reason` is more informative than `Expired`.
    pub(crate) fn end(&self, reason: LossReason) {
        self.modify_if_live(|inner, now| self.lose(inner, reason, now));
    }

    /// Ends the lease locally, so that its guard stops trusting it. Call this before writing the
    /// release, because the next holder may acquire the lock before the store's response reaches
    /// us.
    pub(crate) fn begin_release(&self) -> BeginRelease {
        // If a deadline has passed unnoticed, the caller must learn that the lease was lost.
        self.refresh();

        let mut has_started = false;
        self.modify_if_live(|inner, now| has_started = self.end_for_release(inner, now));
        self.beginning(has_started)
    }

    /// Ends a live lease. Returns whether it counts as released, rather than lost.
    fn end_for_release(&self, inner: &mut LeaseInner, now: ClockReading) -> bool {
        // Report an overdue lease as lost. No renewal has confirmed that it is still ours, and a
        // successful release would tell the caller that the lock was held throughout.
        if inner.phase == LeasePhase::Overdue {
            let reason = inner.renewals.reason_for_expiry();
            self.lose(inner, reason, now);
            return false;
        }

        inner.phase = LeasePhase::Released;
        if let Some(hold) = &mut inner.reported {
            hold.set_duration(inner.hold_time.held_for(now));
        }
        metrics::histogram!("leaselock_hold_seconds").record(inner.hold_time.held_for(now));
        true
    }

    /// Describes a lease that has ended. `has_started` is whether the caller has just released it.
    fn beginning(&self, has_started: bool) -> BeginRelease {
        match self.loss() {
            Some(reason) => BeginRelease::Lost(reason),
            None if has_started => BeginRelease::Started,
            None => BeginRelease::AlreadyReleased,
        }
    }

    /// Moves a live lease to `Lost`, logs the loss and updates the metrics.
    fn lose(&self, inner: &mut LeaseInner, reason: LossReason, now: ClockReading) {
        debug_assert!(inner.phase.is_live(), "a lease ends only once");

        // Set the phase first, so that the lease ends even if the user's subscriber or recorder
        // panics (hazard H31).
        inner.phase = LeasePhase::Lost(reason.clone());

        // A quorum's member has no events, nor does a lease that is older than its listener.
        if inner.reported.is_none() && !inner.is_ticket {
            log_later!(
                WARN,
                record = displayed(&self.name),
                cause = displayed(&reason),
                "the lease of a record is lost"
            );
        }
        inner.report_phase(now);
        metrics::counter!("leaselock_lost_total", "reason" => reason.as_str()).increment(1);
        metrics::histogram!("leaselock_hold_seconds").record(inner.hold_time.held_for(now));
    }

    /// Calls `change` with the current time, and wakes the watchers.
    ///
    /// Does nothing if the lease had ended at the last [refresh](Self::refresh). The holder may
    /// already have been told how it ended, so a later loss or release must not overwrite that.
    fn modify_if_live(&self, change: impl FnOnce(&mut LeaseInner, ClockReading)) {
        let now = self.clock.now();
        self.inner.modify(|inner| {
            if !inner.phase.is_live() {
                return false;
            }
            change(inner, now);
            true
        });
    }
}

// Reporting to a listener. See [`events`](crate::lease::events).
impl LeaseState {
    /// Reports that `call` is about to return this lease's guard.
    pub(crate) fn report_acquired(&self, call: &Call) {
        let hold = call.report_acquired(&self.name, self.token, self.clock.now());

        let now = self.clock.now();
        let mut inner = self.inner.lock();
        inner.reported = Some(Box::new(hold));
        if !inner.phase.is_live() {
            inner.report_phase(now);
        }
    }

    /// Whether a listener has yet to be told how this lease ended.
    pub(crate) fn is_reported(&self) -> bool {
        self.inner.lock().reported.is_some()
    }

    /// Reports what followed [`begin_release`](Self::begin_release). This is a separate step,
    /// because the release's write may be the first to find that the lease was lost.
    ///
    /// If it's never called, the lease is reported as released when this state is dropped.
    pub(crate) fn report_end(&self, end: End) {
        if let Some(hold) = self.inner.lock().reported.take() {
            hold.report(end);
        }
    }
}

// Breaks.
impl LeaseState {
    /// Records the breaks listed in this ticket's record. Each one is for an entry under the
    /// ticket, whose lease then ends at its next refresh.
    ///
    /// The backend calls this before reporting the ticket's next renewal, which must not move the
    /// deadlines of those entries (hazard H48).
    pub(crate) fn on_breaks_seen(&self, breaks: &[PendingBreak]) {
        for PendingBreak { id, by, reason } in breaks.iter().cloned() {
            let reason = LossReason::Broken { by, reason };
            self.modify_if_live(|inner, _| {
                let valid_from = inner.renewals.valid_from();
                inner.breaks.on_entry_broken(id, BrokenEntry { reason, valid_from });
            });
        }
    }

    /// Whether the lease was lost to an operator's break, as of the last refresh. This is the only
    /// loss after which the holder may still write, in order to release the entry.
    pub(crate) fn is_broken(&self) -> bool {
        self.inner.lock().phase.is_broken()
    }

    /// Whether work may still be relying on the entry for exclusion, as of the last refresh.
    ///
    /// This includes a broken lease whose guard hasn't been released or dropped yet. Removing its
    /// entry would let the next holder start while the old one is still working (hazard H47).
    ///
    /// A quorum checks this before it gives up its members' entries, and before it repairs a
    /// member. If it reacquired a broken member immediately, a break would never reach a majority.
    pub(crate) fn is_in_use(&self) -> bool {
        let inner = self.inner.lock();
        inner.phase.is_live() || (inner.phase.is_broken() && !inner.breaks.is_acknowledged())
    }

    /// Records that the holder has stopped its work. Returns whether the caller must now release a
    /// broken entry.
    ///
    /// A break is the only loss after which a guard still releases, because waiters would otherwise
    /// have to wait for the entry to expire (hazard H47). After any other loss, the entry is
    /// already gone, expires, or is removed by the backend.
    ///
    /// Only the first call returns true, so `release` followed by a drop sends only one release.
    pub(crate) fn acknowledge_break(&self) -> bool {
        let mut inner = self.inner.lock();
        if !inner.phase.is_broken() {
            return false;
        }
        inner.breaks.acknowledge()
    }
}

// The ticket and the members.
impl LeaseState {
    /// Returns the ticket that this lease is under. Returns `None` for a lease that renews its own
    /// entry (including a ticket's own lease), and for a composite lease.
    pub(super) fn ticket(&self) -> Option<&Self> {
        match &self.validity_source {
            ValiditySource::Ticket(ticket) => Some(ticket),
            ValiditySource::OwnRenewals | ValiditySource::Members(_) => None,
        }
    }

    /// Whether this lease is under `ticket`, compared by identity.
    pub(crate) fn is_under(&self, ticket: &Arc<Self>) -> bool {
        matches!(&self.validity_source, ValiditySource::Ticket(own) if Arc::ptr_eq(own, ticket))
    }

    /// Returns the per-store leases of a composite lease, or `None` for any other lease.
    fn members(&self) -> Option<&Mutex<Members<Arc<Self>>>> {
        match &self.validity_source {
            ValiditySource::Members(members) => Some(members),
            ValiditySource::OwnRenewals | ValiditySource::Ticket(_) => None,
        }
    }

    /// Adds a member that the quorum acquired late, so that the composite lease can survive one
    /// more loss. This doesn't revive an ended lease. A lease that isn't composite is only
    /// refreshed.
    pub(crate) fn add_member(&self, member: Arc<Self>) {
        if let Some(members) = self.members() {
            members.lock().add(member);
            // The new member needs its copy.
            self.update_running_work(&|_| {});
        }
        self.refresh();
    }

    /// Returns this lease's occupancy in `store`, if a request of `kind` for the same name there
    /// would compete with it.
    pub(crate) fn occupancy_against(&self, store: &RecordStore, kind: Kind) -> Option<Occupancy> {
        let mut occupancies = self.occupancy.iter().chain(&self.member_occupancies);
        occupancies.find(|it| it.competes_with(store, kind)).cloned()
    }

    /// Appends the ids that records use for this lease, its ticket, and the members that were live
    /// at the last refresh.
    pub(super) fn collect_holder_ids(&self, ids: &mut Vec<HolderId>) {
        // Entries refer to a ticket by the ticket's id, which differs from the id of the ticket's
        // own entry. A ticket's lease is named after that id, whereas a lock's name normally
        // doesn't parse as one. `Lock::expire` needs this id to find an entry that a crashed
        // process held under a ticket.
        if let Ok(ticket_id) = self.name.parse() {
            ids.push(ticket_id);
        }
        ids.push(self.entry);

        match &self.validity_source {
            ValiditySource::OwnRenewals => {}
            ValiditySource::Ticket(ticket) => ticket.collect_holder_ids(ids),
            ValiditySource::Members(members) => {
                for member in members.lock().live() {
                    member.collect_holder_ids(ids);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::options::LockOptions;
    use crate::lease::state::testing::{ManualClock, at, clocks, id, seconds};

    const BROKEN: LossReason = LossReason::Broken { by: None, reason: None };

    /// Returns a ticket, and a lease with id 2 under it. Both are acquired at 100 s.
    fn ticket_and_lease(clock: &Arc<ManualClock>) -> (Arc<LeaseState>, LeaseState) {
        let ticket = Arc::new(clock.lease(id(1), at(100)));
        let lease = clock.lease(id(2), at(100)).under_ticket(Arc::clone(&ticket));
        (ticket, lease)
    }

    fn break_of(id: HolderId) -> [PendingBreak; 1] {
        [PendingBreak { id, by: None, reason: None }]
    }

    #[test]
    fn lease_without_renewals_is_first_at_risk_and_then_lost() {
        let clock = ManualClock::new(at(100));
        let lease = clock.lease(id(1), at(100));
        assert_eq!(lease.next_event(), at(115).boot);

        clock.set(at(115));
        assert!(lease.is_held());
        assert_eq!(lease.status().phase, LeasePhase::AtRisk);
        assert_eq!(lease.next_event(), at(127).boot);

        clock.set(at(127));
        assert!(!lease.is_held());
        assert_eq!(lease.loss(), Some(LossReason::Expired));
    }

    #[test]
    fn renewal_is_measured_from_when_it_was_sent() {
        let clock = ManualClock::new(at(120));
        let lease = clock.lease(id(1), at(100));

        assert!(lease.extend(at(110)));

        assert_eq!(lease.remaining(), seconds(17));
        assert_eq!(lease.status().phase, LeasePhase::Held);
    }

    #[test]
    fn response_after_the_deadline_does_not_revive_the_lease() {
        let clock = ManualClock::new(at(127));
        let lease = clock.lease(id(1), at(100));

        assert!(!lease.extend(at(120)));

        assert!(!lease.is_held());
    }

    #[test]
    fn only_the_first_release_starts() {
        let lease = ManualClock::new(at(100)).lease(id(1), at(100));

        assert_eq!(lease.begin_release(), BeginRelease::Started);
        assert_eq!(lease.begin_release(), BeginRelease::AlreadyReleased);
    }

    #[test]
    fn hold_after_a_hand_off_does_not_include_that_of_the_holder_before() {
        let clock = ManualClock::new(at(105));

        let acquired =
            clock.lease(id(1), at(105)).held_since(at(100)).with_entry(id(1), at(100), 0, None);
        let handed_off = clock.lease(id(2), at(105)).with_entry(id(1), at(100), 0, None);

        assert_eq!(acquired.held_for(), seconds(5));
        assert_eq!(handed_off.held_for(), seconds(0));
        assert_eq!(handed_off.remaining(), seconds(22));
    }

    #[test]
    fn lease_under_a_ticket_lives_and_ends_with_it() {
        let clock = ManualClock::new(at(120));
        let (ticket, lease) = ticket_and_lease(&clock);
        assert!(!lease.changes_by_time());

        ticket.extend(at(120));
        assert_eq!(lease.remaining(), seconds(27));

        ticket.begin_release();
        assert!(!lease.is_held());
        assert_eq!(lease.loss(), Some(LossReason::TicketClosed));
    }

    #[test]
    fn break_under_a_ticket_ends_one_lease_and_freezes_its_deadline() {
        let clock = ManualClock::new(at(110));
        let (ticket, lease) = ticket_and_lease(&clock);

        ticket.on_breaks_seen(&break_of(id(2)));
        ticket.extend(at(110));

        assert!(ticket.is_held());
        assert!(!lease.is_held());
        assert_eq!(lease.loss(), Some(BROKEN));
        assert_eq!(lease.write_deadline(), at(127).boot);
    }

    #[test]
    fn broken_lease_is_in_use_until_its_holder_has_stopped() {
        let lease = ManualClock::new(at(100)).lease(id(1), at(100));
        lease.end(BROKEN);
        assert!(lease.is_in_use());

        assert!(lease.acknowledge_break());

        assert!(!lease.is_in_use());
        assert!(!lease.acknowledge_break());
    }

    #[test]
    fn overdue_lease_is_not_held_until_a_late_renewal() {
        let clock = ManualClock::new(at(100));
        let lease = clock.lease(id(1), at(100)).with_late_renewals();

        clock.set(at(5000));
        assert!(!lease.is_held());
        assert_eq!(lease.phase(), LeasePhase::Overdue);
        assert!(lease.status().renews_late);

        assert!(lease.extend(at(120)));
        assert_eq!(lease.status().phase, LeasePhase::Overdue, "that renewal has run out too");

        assert!(lease.extend(at(5000)));
        assert!(lease.is_held());
    }

    #[test]
    fn overdue_lease_is_refreshed_when_its_maximum_hold_ends() {
        let clock = ManualClock::new(at(100));
        let max_hold = Duration::from_millis(60_500);
        let options = LockOptions { max_hold: Some(max_hold), ..LockOptions::default() };
        let config = Arc::new(options.check().unwrap());
        let token = FencingToken::ZERO.next();
        let lease = LeaseState::new("lock", id(1), token, at(100), &config, clock.clone())
            .with_late_renewals();

        clock.set(at(160));

        assert_eq!(lease.phase(), LeasePhase::Overdue);
        assert_eq!(lease.next_event(), at(100).boot.plus(max_hold));
    }

    #[test]
    fn release_of_an_overdue_lease_reports_a_loss() {
        let clock = ManualClock::new(at(100));
        let lease = clock.lease(id(1), at(100)).with_late_renewals();

        clock.set(at(130));

        assert_eq!(lease.begin_release(), BeginRelease::Lost(LossReason::Expired));
    }

    #[test]
    fn lease_under_an_overdue_ticket_is_held_again_only_with_it() {
        let clock = ManualClock::new(at(100));
        let (ticket, lease) = ticket_and_lease(&clock);
        let lease = lease.with_late_renewals();
        clock.set(at(130));

        lease.extend(at(130));
        assert_eq!(lease.status().phase, LeasePhase::Overdue);

        ticket.extend(at(130));
        assert_eq!(lease.phase(), LeasePhase::Held);
    }

    #[test]
    fn overdue_composite_lease_needs_renewals_although_the_wall_clock_is_set_back() {
        let clock = ManualClock::new(at(100));
        let members = [(); 3].map(|()| Arc::new(clock.lease(id(1), at(100)).with_late_renewals()));
        let composite = clock.lease(id(1), at(100)).with_members(2, members.to_vec());
        clock.set(clocks(101, 140));
        assert_eq!(composite.phase(), LeasePhase::Overdue);

        clock.set(at(102));
        for member in &members[..2] {
            assert_eq!(composite.phase(), LeasePhase::Overdue);
            member.extend(at(102));
        }

        assert_eq!(composite.phase(), LeasePhase::Held);
    }

    /// A composite lease that needs two of its members.
    struct Quorum {
        clock: Arc<ManualClock>,
        members: Vec<Arc<LeaseState>>,
        composite: LeaseState,
    }

    impl Quorum {
        /// Creates one member for each time in `renewed`, last renewed at that time.
        fn new(renewed: &[ClockReading], now: ClockReading) -> Self {
            let clock = ManualClock::new(now);
            let members: Vec<_> =
                renewed.iter().map(|sent| Arc::new(clock.lease(id(1), *sent))).collect();
            let composite = clock.lease(id(1), now).with_members(2, members.clone());
            Self { clock, members, composite }
        }

        fn add_new_member(&self) {
            self.composite.add_member(Arc::new(self.clock.lease(id(1), self.clock.now())));
        }
    }

    #[test]
    fn composite_deadline_moves_with_losses_renewals_and_new_members() {
        let quorum = Quorum::new(&[at(107), at(103), at(109)], at(110));
        assert_eq!(quorum.composite.remaining(), seconds(24));

        quorum.members[2].end(LossReason::RecordDeleted);
        assert_eq!(quorum.composite.remaining(), seconds(20));

        assert!(quorum.members[1].extend(at(110)));
        assert_eq!(quorum.composite.remaining(), seconds(24));

        quorum.add_new_member();
        assert_eq!(quorum.composite.remaining(), seconds(27));

        // There are three members again, of which two are needed.
        quorum.members[0].end(LossReason::RecordDeleted);
        assert!(quorum.composite.is_held());
    }

    #[test]
    fn composite_lease_with_too_few_members_has_ended_for_good() {
        let quorum = Quorum::new(&[at(107), at(103), at(109)], at(110));
        quorum.members[0].end(LossReason::RecordDeleted);
        assert!(quorum.composite.is_held());

        quorum.members[1].end(LossReason::RecordUnreadable);
        assert!(!quorum.composite.is_held());
        assert_eq!(quorum.composite.loss(), Some(LossReason::RecordUnreadable));

        quorum.add_new_member();
        assert!(!quorum.composite.is_held());
    }

    #[test]
    fn released_members_release_the_composite_lease() {
        let quorum = Quorum::new(&[at(109), at(109)], at(110));

        quorum.members[0].begin_release();

        assert!(!quorum.composite.is_held());
        assert_eq!(quorum.composite.status().phase, LeasePhase::Released);
    }

    #[test]
    fn composite_lease_expires_with_the_member_that_makes_them_too_few() {
        let quorum = Quorum::new(&[at(107), at(103), at(109)], at(110));

        quorum.clock.set(at(133));
        assert_eq!(quorum.composite.remaining(), seconds(1));

        quorum.clock.set(at(134));
        assert!(!quorum.composite.is_held());
        assert!(quorum.members[2].is_held());
        assert_eq!(quorum.composite.loss(), Some(LossReason::Expired));
    }

    #[test]
    fn composite_lease_never_outlives_its_members_when_the_clocks_disagree() {
        // The wall clock was set back by 5 s between the two renewals.
        let quorum = Quorum::new(&[clocks(100, 100), clocks(103, 98)], clocks(104, 99));
        assert_eq!(quorum.composite.remaining(), seconds(23));

        for second in 0..60 {
            quorum.clock.set(clocks(104 + second, 99 + 2 * second));
            if quorum.composite.is_held() {
                assert!(quorum.members.iter().all(|member| member.is_held()), "{second}");
            }
        }
        assert!(!quorum.composite.is_held());
    }

    #[test]
    fn composite_lease_is_at_risk_until_enough_members_are_renewed() {
        let quorum = Quorum::new(&[at(100), at(100), at(90)], at(110));
        assert_eq!(quorum.composite.status().phase, LeasePhase::Held);

        quorum.clock.set(at(115));
        assert!(quorum.composite.is_held());
        assert_eq!(quorum.composite.status().phase, LeasePhase::AtRisk);

        assert!(quorum.members[0].extend(at(114)));
        assert!(quorum.composite.is_held());
        assert_eq!(quorum.composite.status().phase, LeasePhase::AtRisk);

        assert!(quorum.members[1].extend(at(115)));
        assert!(quorum.composite.is_held());
        assert_eq!(quorum.composite.status().phase, LeasePhase::Held);
        assert_eq!(quorum.composite.status().renewals, 1);
    }
}

//! The state of one acquisition in this process, shared by its guard and its writer.
//!
//! **Invariant.** A lease that was reported as ended, to any caller, never comes back: a late answer to a
//! renewal does not revive it. Only this module judges time, by both clocks.

mod breaks;
mod late;
mod members;
mod phase;
mod watch;
mod watched;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::lease::options::LeaseConfig;
use crate::lease::state::breaks::Breaks;
use crate::lease::state::late::LateRenewals;
use crate::lease::state::members::Members;
pub use crate::lease::state::phase::{LeasePhase, LeaseStatus, LossReason};
pub use crate::lease::state::watch::LeaseWatch;
use crate::lease::state::watched::Watched;
use crate::protocol::expiry::{holder_validity, remaining};
use crate::record::SharedHistoryEntry;
use crate::runtime::clock::{BootTime, CLOCK_CHECK_INTERVAL, Clock, ClockReading, WallTime};
use crate::types::error::{Error, ErrorKind, with_causes};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// One acquisition.
#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(crate) name: Arc<str>,
    pub(crate) id: HolderId,
    /// The id on record. It differs after a hand-off.
    entry: HolderId,
    pub(crate) token: FencingToken,
    clock: Arc<dyn Clock>,
    pub(crate) config: Arc<LeaseConfig>,
    acquired: ClockReading,
    /// The session under which it is held.
    session: Option<Arc<LeaseState>>,
    /// The hold before this one.
    previous: Option<SharedHistoryEntry>,
    facts: Watched<LeaseFacts>,
    /// The leases that a composite lease consists of.
    members: Option<Box<Members>>,
}

#[derive(Debug, Default)]
struct LeaseFacts {
    phase: LeasePhase,
    renewals: u64,
    /// A reading before the write was sent that established or last renewed the lease.
    sent: ClockReading,
    heartbeat: ClockReading,
    /// How long after the acquisition the maximum hold begins.
    hold_delay: Duration,
    /// Set if the lease outlasts its deadline, and waits for a [late renewal](late).
    late: Option<Box<LateRenewals>>,
    /// The duration of the first lease, which counts from `sent`: [`Lease::first_ttl`].
    ///
    /// [`Lease::first_ttl`]: crate::record::Lease::first_ttl
    first_ttl: Option<Duration>,
    /// Since when another process has waited, as the last renewal showed.
    wanted_since: Option<WallTime>,
    /// Why the last renewal failed: the reason of the loss, if the lease ends now.
    failure: Option<Box<LossReason>>,
    breaks: Option<Box<Breaks>>,
}

impl LeaseFacts {
    fn reason_of_expiry(&self) -> LossReason {
        self.failure.as_deref().cloned().unwrap_or(LossReason::Expired)
    }
}

impl LeaseState {
    pub(crate) fn new(
        name: impl Into<Arc<str>>,
        id: HolderId,
        token: FencingToken,
        now: ClockReading,
        terms: &Arc<LeaseConfig>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let facts = Watched::new(LeaseFacts { sent: now, heartbeat: now, ..LeaseFacts::default() });
        Self {
            name: name.into(),
            id,
            token,
            clock,
            config: Arc::clone(terms),
            acquired: now,
            session: None,
            previous: None,
            entry: id,
            facts,
            members: None,
        }
    }

    /// The same, by an `entry` whose lease counts from `sent`.
    pub(crate) fn with_entry(
        mut self,
        entry: HolderId,
        sent: ClockReading,
        renewals: u64,
        previous: Option<SharedHistoryEntry>,
    ) -> Self {
        self.facts.lock().sent = sent;
        self.facts.lock().renewals = renewals;
        // A grant or a hand-off may come long after the last write.
        if self.session.is_none() && entry == self.id {
            self.acquired = sent;
        }
        Self { entry, previous, ..self }
    }

    /// How the hold before this one ended, if the record showed it. Of several members, it is the one that did
    /// not end well.
    pub(crate) fn previous(&self) -> Option<SharedHistoryEntry> {
        let members = || self.members.as_ref()?.previous();
        self.previous.clone().or_else(members)
    }

    /// The same, held under a session, at first for `first_ttl`.
    pub(crate) fn under_session(self, session: Arc<Self>, first_ttl: Option<Duration>) -> Self {
        self.facts.lock().first_ttl = first_ttl;
        Self { session: Some(session), ..self }
    }

    pub(crate) fn is_under(&self, session: &Arc<Self>) -> bool {
        self.session.as_ref().is_some_and(|own| Arc::ptr_eq(own, session))
    }

    /// The same as a composite lease, which is held while `needed` of its members are. It checks them before each
    /// answer, so it never claims more than they do.
    pub(crate) fn with_members(mut self, needed: usize, members: Vec<Arc<Self>>) -> Self {
        self.members = Some(Box::new(Members::new(needed, members)));
        self.refresh();
        self
    }

    /// Adds a member to a composite lease.
    pub(crate) fn add_member(&self, member: Arc<Self>) {
        if let Some(members) = &self.members {
            let limit = self.facts.lock().late.as_ref().map(|late| late.limit);
            if let Some(limit) = limit {
                member.allow_late_renewals(limit);
            }
            members.add(member);
        }
        self.refresh();
    }

    pub(crate) fn is_held(&self) -> bool {
        self.refresh();
        let facts = self.facts.lock();
        facts.phase.is_live() && !self.is_overdue_by(&facts)
    }

    /// Whether time changes its phase, other than through its session.
    pub(crate) fn changes_by_time(&self) -> bool {
        let facts = self.facts.lock();
        let limit = self.config.max_hold.or(self.config.heartbeat_every).or(facts.first_ttl);
        facts.phase.is_live() && (self.session.is_none() || limit.is_some())
    }

    /// The time to the end of the lease without another renewal; zero after its end.
    pub(crate) fn remaining(&self) -> Duration {
        self.refresh();
        let facts = self.facts.lock();
        if facts.phase.is_live() {
            self.time_left(&facts, self.clock.now())
        } else {
            Duration::ZERO
        }
    }

    /// Updates the phase by the clocks.
    pub(crate) fn refresh(&self) {
        let now = self.clock.now();
        self.facts.modify(|facts| {
            if !facts.phase.is_live() {
                return false;
            }
            let mut moved = false;
            match self.members.as_ref().map(|members| members.check(now)) {
                None => {}
                Some(Ok(sent)) => moved = self.follow(facts, sent, now),
                Some(Err(phase)) => {
                    tracing::warn!(lock = %self.name, ?phase, "too few members are held");
                    facts.phase = phase;
                    return true;
                }
            }
            moved |= self.note_overdue(facts, now);
            if let Some(reason) = self.ended_by_time(facts, now) {
                self.lose(facts, reason, now);
                return true;
            }
            let phase = self.live_phase(facts, now);
            let changed = facts.phase != phase;
            facts.phase = phase;
            if changed && facts.phase == LeasePhase::AtRisk {
                tracing::warn!(lock = %self.name, "the lease is at risk: no renewal was acknowledged");
                metrics::counter!("leaselock_at_risk_total").increment(1);
            }
            changed || moved
        });
    }

    fn live_phase(&self, facts: &LeaseFacts, now: ClockReading) -> LeasePhase {
        match &self.session {
            Some(session) if session.status().phase == LeasePhase::AtRisk => LeasePhase::AtRisk,
            Some(_) => LeasePhase::Held,
            None if now.since(facts.sent) >= self.config.at_risk_after => LeasePhase::AtRisk,
            None => facts.phase.clone(),
        }
    }

    /// Counts from the reading of the members. It may be earlier than before, after the loss of a member.
    fn follow(&self, facts: &mut LeaseFacts, sent: ClockReading, now: ClockReading) -> bool {
        if facts.sent == sent {
            return false;
        }
        let age = now.since(sent);
        facts.renewals += u64::from(age < now.since(facts.sent));
        facts.sent = sent;
        if age < self.config.at_risk_after {
            facts.phase = LeasePhase::Held;
        }
        true
    }

    fn ended_by_time(&self, facts: &LeaseFacts, now: ClockReading) -> Option<LossReason> {
        if let Some(session) = &self.session {
            session.refresh();
            if let Some((reason, _)) = self.break_in(&session.facts.lock()) {
                return Some(reason.clone());
            }
            match &session.facts.lock().phase {
                LeasePhase::Lost(reason) => return Some(reason.clone()),
                LeasePhase::Released => return Some(LossReason::SessionClosed),
                LeasePhase::Held | LeasePhase::AtRisk => {}
            }
        }
        // Another guard may have let the session outlast its deadline.
        let is_over = match &facts.late {
            Some(late) => late.is_over(now),
            None => remaining(self.config.ttl, self.sent(facts), now).is_zero(),
        };
        if is_over || facts.first_ttl.is_some_and(|ttl| remaining(ttl, facts.sent, now).is_zero()) {
            return Some(facts.reason_of_expiry());
        }
        if self.max_hold(facts).is_some_and(|max| now.since(self.acquired) >= max) {
            return Some(LossReason::MaxHold);
        }
        if self.config.heartbeat_every.is_some_and(|every| now.since(facts.heartbeat) >= every) {
            return Some(LossReason::NoProgress);
        }
        None
    }

    /// Extends the lease by an acknowledged renewal that was sent at `sent`. Returns false if the lease has
    /// ended.
    pub(crate) fn extend(&self, sent: ClockReading) -> bool {
        // The old deadline may have passed before the answer came (hazard H11).
        self.refresh();
        self.facts.modify(|facts| {
            if !facts.phase.is_live() {
                return false;
            }
            (facts.phase, facts.sent) = (LeasePhase::Held, sent);
            (facts.first_ttl, facts.failure) = (None, None);
            facts.renewals += 1;
            metrics::counter!("leaselock_renewals_total").increment(1);
            true
        })
    }

    /// Notes since when another process has waited.
    pub(crate) fn on_waiters_seen(&self, since: Option<WallTime>) {
        self.facts.modify(|facts| std::mem::replace(&mut facts.wanted_since, since) != since);
    }

    /// Since when another process has waited, by its wall clock.
    pub(crate) fn wanted_since(&self) -> Option<SystemTime> {
        let own = self.facts.lock().wanted_since.map(Into::into);
        let members = || self.members.as_ref()?.wanted_since();
        own.or_else(members).or_else(|| self.session.as_ref()?.wanted_since())
    }

    /// Notes why a renewal failed, in case the lease ends before one succeeds.
    pub(crate) fn on_renewal_failed(&self, error: &Error) {
        let cause = Some(with_causes(error));
        let reason = match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::MissingCredentials => {
                LossReason::Denied { cause }
            }
            _ => LossReason::Unreachable { cause },
        };
        self.facts.lock().failure = Some(Box::new(reason));
    }

    pub(crate) fn heartbeat(&self) {
        self.refresh();
        let now = self.clock.now();
        self.facts.lock().heartbeat = now;
    }

    /// Lets the maximum hold begin `delay` after the acquisition. `Duration::MAX` suspends it.
    pub(crate) fn delay_max_hold(&self, delay: Duration) {
        self.change_if_live(|facts, _| facts.hold_delay = delay);
    }

    fn max_hold(&self, facts: &LeaseFacts) -> Option<Duration> {
        self.config.max_hold?.checked_add(facts.hold_delay)
    }

    /// Ends the lease as lost, unless it has ended before.
    pub(crate) fn end(&self, reason: LossReason) {
        self.change_if_live(|facts, now| self.lose(facts, reason, now));
    }

    fn change_if_live(&self, change: impl FnOnce(&mut LeaseFacts, ClockReading)) {
        let now = self.clock.now();
        self.facts.modify(|facts| {
            let live = facts.phase.is_live();
            if live {
                change(facts, now);
            }
            live
        });
    }

    /// Changes the phase first, because a subscriber or a recorder of the user may panic.
    fn lose(&self, facts: &mut LeaseFacts, reason: LossReason, now: ClockReading) {
        facts.phase = LeasePhase::Lost(reason.clone());
        tracing::warn!(lock = %self.name, token = %self.token, %reason, "the lease is lost");
        metrics::counter!("leaselock_lost_total", "reason" => reason.as_str()).increment(1);
        metrics::histogram!("leaselock_hold_seconds").record(now.since(self.acquired));
    }

    /// Ends the lease for its guard, before the release is written. `false` if another call came first.
    pub(crate) fn begin_release(&self) -> Result<bool, LossReason> {
        self.refresh();
        let mut is_first = false;
        self.change_if_live(|facts, now| {
            if self.is_overdue_by(facts) {
                return self.lose(facts, facts.reason_of_expiry(), now);
            }
            (facts.phase, is_first) = (LeasePhase::Released, true);
            metrics::histogram!("leaselock_hold_seconds").record(now.since(self.acquired));
        });
        self.loss().map_or(Ok(is_first), Err)
    }

    pub(crate) fn loss(&self) -> Option<LossReason> {
        match &self.facts.lock().phase {
            LeasePhase::Lost(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Whether the lease is held as of the last check of the clocks.
    pub(crate) fn is_live(&self) -> bool {
        self.facts.lock().phase.is_live()
    }

    /// The next time at which the phase changes by time, unless a clock is set before. The time left counts
    /// by the clock that has moved further: after a freeze of the monotonic clock, its own deadline is too
    /// late (hazard H7).
    pub(crate) fn next_event(&self) -> BootTime {
        let (facts, now) = (self.facts.lock(), self.clock.now());
        let is_overdue = self.is_overdue_by(&facts);
        let mut left = if is_overdue { CLOCK_CHECK_INTERVAL } else { self.time_left(&facts, now) };
        if facts.phase == LeasePhase::Held {
            let at_risk_after = self
                .session
                .as_ref()
                .map_or(self.config.at_risk_after, |session| session.config.at_risk_after);
            left = left.min(at_risk_after.saturating_sub(now.since(self.sent(&facts))));
        }
        now.boot.plus(left)
    }

    /// When the lease on record ends for its holder. No write of this acquisition begins later.
    pub(crate) fn write_deadline(&self) -> BootTime {
        self.sent(&self.facts.lock()).boot.plus(holder_validity(self.config.ttl))
    }

    fn sent(&self, facts: &LeaseFacts) -> ClockReading {
        match &self.session {
            Some(session) => {
                let facts = session.facts.lock();
                self.break_in(&facts).map_or_else(|| session.sent(&facts), |(_, sent)| *sent)
            }
            None => facts.sent,
        }
    }

    pub(crate) fn held_for(&self) -> Duration {
        self.clock.now().since(self.acquired)
    }

    pub(crate) fn status(&self) -> LeaseStatus {
        let wanted_since = self.wanted_since();
        let facts = self.facts.lock();
        let boot = self.limits(&facts).map(|(from, limit)| from.boot.plus(limit)).min();
        let wall = self.limits(&facts).map(|(from, limit)| from.wall.plus(limit)).min();
        let renewal = |facts: &LeaseFacts| {
            let trouble = match facts.failure.as_deref() {
                Some(LossReason::Unreachable { cause } | LossReason::Denied { cause }) => {
                    cause.clone()
                }
                _ => None,
            };
            (facts.renewals, trouble)
        };
        let (renewals, trouble) = match &self.session {
            Some(session) => renewal(&session.facts.lock()),
            None => renewal(&facts),
        };
        let is_renewable =
            boot == Some(self.sent(&facts).boot.plus(holder_validity(self.config.ttl)));
        let max_hold_end = self.max_hold(&facts).map(|max| self.acquired.boot.plus(max));
        LeaseStatus {
            ends_at_max_hold: max_hold_end.is_some() && boot == max_hold_end,
            renews_late: facts.late.is_some() && facts.phase.is_live() && is_renewable,
            phase: facts.phase.clone(),
            renewals,
            boot_deadline: boot.unwrap_or_default().since_origin(),
            wall_deadline: wall.unwrap_or_default().into(),
            wanted_since,
            last_error: trouble,
        }
    }

    fn time_left(&self, facts: &LeaseFacts, now: ClockReading) -> Duration {
        let left = self.limits(facts).map(|(from, limit)| limit.saturating_sub(now.since(from)));
        left.min().unwrap_or_default()
    }

    /// Every limit that ends the lease by time: its start and its length.
    fn limits(&self, facts: &LeaseFacts) -> impl Iterator<Item = (ClockReading, Duration)> {
        let lease = Some((self.sent(facts), holder_validity(self.config.ttl)));
        let first = facts.first_ttl.map(|ttl| (facts.sent, holder_validity(ttl)));
        let max_hold = self.max_hold(facts).map(|max| (self.acquired, max));
        let progress = self.config.heartbeat_every.map(|every| (facts.heartbeat, every));
        [lease, first, max_hold, progress].into_iter().flatten()
    }
}

//! Hand-off: a released lease passes to the next call without a request, in this process or on this host.
//!
//! Calls with equal terms wait in a line, and only the first one contends at the store.
//!
//! **Invariants.** A lease passes only after its guard has ended, and never after a write that may end it. It keeps
//! its deadline. Each guard gets a new token that an acknowledged write has reserved (hazard H28).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lease::guard::ReleaseOutcome;
use crate::machine::entering::Wanted;
use crate::machine::holding::Held;
use crate::machine::intent::Intent;
use crate::machine::waiting::precedence;
use crate::machine::{
    AcquireRequest, Context, Event, Grant, HostWaiters, LeaseConfig, LeaseOp, NEVER, OpId,
    RecordMachine, ReleaseKind, Reply, Wait,
};
use crate::protocol::admission::handoff::{HandoffBatch, HandoffDecision};
use crate::protocol::expiry::remaining;
use crate::record::{HolderEntry, Record};
use crate::storage::Version;
use crate::types::time::{BootTime, ClockReading};
use crate::types::token::FencingToken;

/// How long a process leaves the lock to others after a batch of hand-offs, give or take half (hazard H29).
const YIELD: Duration = Duration::from_millis(50);
/// A process continues a lease that another one left within this time. It releases an older one.
const MAX_LEFT: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub(super) struct Handoffs {
    pub(super) lines: Vec<Line>,
    /// Until then, other processes may acquire the lock.
    not_before: BootTime,
    /// The number of tokens that the last batch needed.
    tokens: u64,
}

/// Calls that wait behind a guard or a contender with their terms.
#[derive(Clone, Debug)]
pub(super) struct Line {
    terms: Arc<LeaseConfig>,
    calls: VecDeque<(OpId, AcquireRequest)>,
    /// No wait in it ends earlier.
    first_limit: BootTime,
}

/// What a process leaves to the next one of its host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HandoffOffer {
    /// Most hand-offs leave it unchanged, so it is saved apart.
    #[serde(skip)]
    pub record: Option<Arc<Record>>,
    pub version: Version,
    pub at: BootTime,
    /// The lease of the record's holder. `None` if the lock is free.
    pub lease: Option<OfferedLease>,
    pub not_before: BootTime,
    pub tokens: u64,
}

/// A lease without a guard. The last token of its batch is for the next guard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OfferedLease {
    pub sent: ClockReading,
    pub batch: HandoffBatch,
}

impl RecordMachine {
    /// Whether a call waits behind a guard or a call with its terms, and so does not contend.
    pub(super) fn waits_in_line(&self, call: &AcquireRequest) -> bool {
        call.can_hand_off()
            && call.wait != Wait::Try
            && (self.handoffs.line_of(&call.config).is_some() || self.has_leader(&call.config))
    }

    pub(super) fn line_up(&mut self, number: OpId, call: AcquireRequest) {
        let line = self.handoffs.line_of(&call.config);
        let lines = &mut self.handoffs.lines;
        let line = line.unwrap_or_else(|| {
            let terms = Arc::clone(&call.config);
            lines.push(Line { terms, calls: VecDeque::new(), first_limit: NEVER });
            lines.len() - 1
        });
        lines[line].first_limit = call.wait.clamp_to_deadline(lines[line].first_limit);
        lines[line].calls.push_back((number, call));
    }

    /// Whether the newest call has joined a line that was not empty.
    pub(crate) fn is_queued_behind_another(&self, call: OpId) -> bool {
        let is_last = |line: &Line| line.calls.back().is_some_and(|(last, _)| *last == call);
        self.handoffs.lines.iter().any(|line| line.calls.len() > 1 && is_last(line))
    }

    /// Whether a guard or a contender will pass its lease to the line of these terms. A failing release will not.
    fn has_leader(&self, terms: &Arc<LeaseConfig>) -> bool {
        let leads = |held: &Held| {
            held.passes_to(terms) && (held.leaving.is_none() || self.retries.failures == 0)
        };
        self.held.iter().any(leads)
            || self
                .wanted
                .iter()
                .any(|it| it.call.can_hand_off() && is_same(&it.call.config, terms))
    }

    /// Decides what becomes of released leases, and lets the first call of a line without a leader contend.
    pub(super) fn hand_off(&mut self, moment: &mut Context<'_>) {
        for place in (0..self.held.len()).rev() {
            if self.held[place].leaving.as_ref().is_some_and(|leaving| leaving.intent.is_none()) {
                self.pass_on(place, moment);
            }
        }
        for index in 0..self.handoffs.lines.len() {
            let is_led = self.has_leader(&self.handoffs.lines[index].terms);
            let line = &mut self.handoffs.lines[index];
            let mut contenders = VecDeque::new();
            if moment.has_come(line.first_limit) {
                // A limited wait ends with one attempt at the store.
                contenders = line.take(|call| call.wait.is_over(moment.now.boot));
                moment.wake_at(line.first_limit);
            }
            if !is_led && contenders.is_empty() {
                contenders.extend(line.calls.pop_front());
            }
            contenders.into_iter().for_each(|(number, call)| self.contend(number, call, moment));
        }
        self.handoffs.lines.retain(|line| !line.calls.is_empty());
    }

    fn pass_on(&mut self, place: usize, moment: &Context<'_>) {
        let (held, now) = (&mut self.held[place], moment.now.boot);
        let Some(mut batch) = held.batch.as_deref().copied().filter(|_| held.may_pass(moment))
        else {
            return held.leave_by(Intent::Exit);
        };
        self.handoffs.tokens = batch.to_reserve();
        let line = self.handoffs.line_of(&held.terms);
        let leaves = match moment.env.host_waiters(&held.terms, now) {
            HostWaiters::None => false,
            // Processes that all want the lock may all be busy.
            HostWaiters::Recent => {
                line.is_none() && held.session.is_none() && batch.was_handed_off()
            }
            HostWaiters::Waiting => line.is_none(),
            HostWaiters::Overdue => true,
        };
        let decision =
            if leaves || line.is_some() { batch.advance(now) } else { HandoffDecision::Release };
        if decision == HandoffDecision::Release {
            if line.is_some() || (leaves && batch.was_handed_off()) {
                self.handoffs.not_before = now.plus(YIELD / 2 + moment.env.rng().up_to(YIELD));
            }
            return held.leave_by(Intent::Exit);
        }
        if let Some(number) =
            held.leaving.as_mut().filter(|_| !leaves).and_then(|it| it.number.take())
        {
            self.take_events
                .push(Event::Reply(number, Ok(Reply::Released(ReleaseOutcome::Released))));
        }
        // The next guard begins after the last write of this one.
        if held.orders.iter().any(|(_, order, _)| *order != LeaseOp::Confirm)
            || (leaves && self.writing.is_some())
        {
            return;
        }
        // Another process cannot renew this session, and needs the record.
        let leaves_session = leaves && (held.session.is_some() || self.snapshot.is_unknown());
        if leaves_session || matches!(decision, HandoffDecision::Reserve(_)) {
            return held.leave_by(Intent::Reserve { tokens: self.handoffs.tokens, leaves_session });
        }
        held.batch = Some(batch.into());
        let release = held.leaving.take().and_then(|leaving| leaving.number);
        match line.filter(|_| !leaves).and_then(|line| self.handoffs.lines[line].calls.pop_front())
        {
            Some((number, call)) => {
                self.take_events.push(Event::Ended(std::mem::replace(&mut held.guard, number)));
                let grant = held.grant(call, batch.last_token(), None);
                self.reply(number, Ok(Reply::Granted(grant)));
            }
            None => {
                let lease = Some(OfferedLease { sent: held.sent, batch });
                let saved = self.snapshot_offer(now).map(|saved| HandoffOffer { lease, ..saved });
                self.take_events.extend(
                    saved.map(|saved| Event::Offered(release.unwrap_or_default(), saved.into())),
                );
                self.remove(place, Ok(ReleaseOutcome::Released));
            }
        }
    }

    /// Until when a call sends nothing, because others have their turn.
    pub(super) fn rests_until(&self, wanted: &Wanted) -> BootTime {
        let yields = wanted.call.can_hand_off().then_some(self.handoffs.not_before);
        yields.max(wanted.place.behind_until).unwrap_or_default()
    }

    /// The number of tokens that a call reserves for those behind it.
    pub(super) fn tokens_to_reserve(&self, call: &AcquireRequest, moment: &Context<'_>) -> u64 {
        let is_followed = || {
            self.handoffs.line_of(&call.config).is_some()
                || moment.env.host_waiters(&call.config, moment.now.boot) > HostWaiters::None
        };
        if call.can_hand_off() && is_followed() { self.handoffs.tokens } else { 0 }
    }

    /// The calls that could continue a lease of another process, each with its terms.
    pub fn contenders(&self) -> impl Iterator<Item = (OpId, &Arc<LeaseConfig>)> {
        let waiting =
            self.wanted.iter().filter(|it| it.call.can_hand_off() && it.call.wait != Wait::Try);
        waiting.map(|wanted| (wanted.number, &wanted.call.config))
    }

    /// Whether this process has a lease that could pass to calls with these terms.
    pub(crate) fn has_lease_for(&self, terms: &Arc<LeaseConfig>) -> bool {
        self.held.iter().any(|held| held.passes_to(terms))
    }

    /// Notes whether an earlier process of this host is before a call. That one may be frozen, so the call
    /// contends as well after a while.
    pub(crate) fn set_behind_on_host(&mut self, call: OpId, is_behind: bool, moment: &Context<'_>) {
        let changes =
            |it: &Wanted| it.number == call && it.place.behind_until.is_some() != is_behind;
        if let Some(index) = self.wanted.iter().position(changes) {
            self.wanted[index].place.behind_until =
                is_behind.then(|| moment.after(precedence(moment) * 3));
            self.poll_now();
        }
    }

    /// What the next process of this host needs to know.
    pub fn snapshot_offer(&self, at: BootTime) -> Option<HandoffOffer> {
        let Handoffs { not_before, tokens, .. } = self.handoffs;
        let (record, version) =
            (Some(self.snapshot.record.clone()?), self.snapshot.version.clone()?);
        Some(HandoffOffer { record, version, at, lease: None, not_before, tokens })
    }

    /// Whether a saved state can be loaded now. The answer to a write could be older than that state.
    pub fn can_accept_offer(&self) -> bool {
        self.writing.is_none()
    }

    /// Continues with what another process has left. Its lease goes to the first contender with these terms.
    /// Without one, or if the lease is not `for_use`, this returns the number of its release.
    pub fn load(
        &mut self,
        saved: HandoffOffer,
        terms: &Arc<LeaseConfig>,
        for_use: bool,
        moment: &Context<'_>,
    ) -> Option<OpId> {
        let record = saved.record?;
        (self.handoffs.not_before, self.handoffs.tokens) = (saved.not_before, saved.tokens);
        self.void_read();
        let has_written = self.wanted.iter().any(|wanted| wanted.sent.is_some());
        if has_written
            || self.doubt.is_some()
            || !self.withdrawals.is_empty()
            || !self.held.is_empty()
        {
            // Only the store can say what became of these writes.
            self.snapshot.forget();
        } else {
            self.snapshot = std::mem::take(&mut self.snapshot).after_write(
                Arc::clone(&record),
                saved.version,
                saved.at,
            );
            (self.snapshot.seen_by, self.waiting.reads_from) = (self.number(), 0);
        }
        let (OfferedLease { sent, batch }, lease) = saved.lease.zip(record.holders.first())?;
        let mut held = Held::new(self.number(), Arc::clone(terms), lease, sent);
        let is_usable =
            for_use && moment.now.boot.since(saved.at) < MAX_LEFT && held.is_sound(moment);
        let suits =
            |it: &Wanted| is_usable && it.call.can_hand_off() && is_same(&it.call.config, terms);
        let Some(index) = self.wanted.iter().position(suits) else {
            self.held.push(held);
            return self.release(self.last_number, ReleaseKind::Release);
        };
        let Wanted { number, call, .. } = self.withdraw(index, moment);
        (held.guard, held.batch) = (number, Some(batch.into()));
        self.reply(number, Ok(Reply::Granted(held.grant(call, batch.last_token(), None))));
        self.held.push(held);
        None
    }

    /// Continues a detached lease, which an edit has renewed since the call began.
    pub(crate) fn resume(&mut self, call: AcquireRequest, lease: &HolderEntry) -> OpId {
        let number = self.number();
        let held = Held::new(number, Arc::clone(&call.config), lease, call.since);
        let grant = Grant { renewals: 0, ..held.grant(call, lease.token, None) };
        self.reply(number, Ok(Reply::Granted(grant)));
        self.held.push(held);
        if !self.snapshot.is_unknown() {
            // Another task may have resumed or released the lease since.
            self.holders_learn();
        }
        number
    }
}

impl Handoffs {
    fn line_of(&self, terms: &Arc<LeaseConfig>) -> Option<usize> {
        self.lines.iter().position(|line| is_same(&line.terms, terms) && !line.calls.is_empty())
    }

    pub(super) fn cancel(&mut self, call: OpId) {
        for Line { calls, .. } in &mut self.lines {
            if let Ok(index) = calls.binary_search_by_key(&call, |(number, _)| *number) {
                calls.remove(index);
            }
        }
    }

    /// The calls that wait in the line of a contender.
    pub(super) fn calls_behind(
        &self,
        leader: &AcquireRequest,
    ) -> impl Iterator<Item = &AcquireRequest> {
        let line = self.line_of(&leader.config).map(|line| &self.lines[line].calls);
        line.into_iter().flatten().map(|(_, call)| call)
    }

    /// Removes some of the calls that wait behind a contender.
    pub(super) fn take_behind(
        &mut self,
        leader: &AcquireRequest,
        chosen: impl Fn(&AcquireRequest) -> bool,
    ) -> Vec<OpId> {
        let line = self
            .line_of(&leader.config)
            .filter(|_| leader.can_hand_off() && leader.wait == Wait::Forever);
        let calls = line.map(|line| self.lines[line].take(chosen));
        calls.into_iter().flatten().map(|(number, _)| number).collect()
    }
}

impl Line {
    fn take(
        &mut self,
        chosen: impl Fn(&AcquireRequest) -> bool,
    ) -> VecDeque<(OpId, AcquireRequest)> {
        let taken;
        (taken, self.calls) =
            std::mem::take(&mut self.calls).into_iter().partition(|(_, call)| chosen(call));
        self.first_limit =
            self.calls.iter().fold(NEVER, |first, (_, call)| call.wait.clamp_to_deadline(first));
        taken
    }
}

impl Held {
    /// Begins the hand-offs of an entry. The tokens between its own and the record's counter are its reservation.
    pub(super) fn begin_batch(
        &mut self,
        record: &Record,
        token: FencingToken,
        moment: &Context<'_>,
    ) {
        let (contested, write_time) =
            (self.is_contested(record, moment), moment.env.store().write_time);
        self.batch = Some(
            HandoffBatch::new(token, record.token, contested, moment.now.boot, write_time).into(),
        );
    }

    pub(super) fn has_reserved(&mut self, record: &Record, moment: &Context<'_>) {
        let contested = self.is_contested(record, moment);
        self.batch.iter_mut().for_each(|batch| batch.on_tokens_reserved(record.token, contested));
        self.leaving.iter_mut().for_each(|leaving| leaving.intent = None);
    }

    pub(super) fn was_handed_off(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.was_handed_off())
    }

    /// Whether others wait at the store. Processes of this host get the lease without it.
    fn is_contested(&self, record: &Record, moment: &Context<'_>) -> bool {
        let mut hosts = record.waiters.iter().map(|ticket| &ticket.owner.host);
        hosts.any(|host| *host != self.terms.owner.host || !moment.env.store().has_host_handoff)
    }

    fn passes_to(&self, terms: &Arc<LeaseConfig>) -> bool {
        self.batch.is_some() && is_same(&self.terms, terms)
    }

    /// An unused first guard is not handed on: the next holder has to learn how the hold before it ended.
    fn may_pass(&self, moment: &Context<'_>) -> bool {
        let is_used =
            self.leaving.as_ref().is_some_and(|leaving| leaving.exit == ReleaseKind::Release);
        // A hand-off writes nothing, so the history would never get the holder's reason.
        if self
            .leaving
            .as_ref()
            .is_some_and(|leaving| matches!(leaving.exit, ReleaseKind::Explained(_)))
        {
            return false;
        }
        (is_used || self.was_handed_off())
            && !self.own.has_ambiguous_renewal
            && self.is_sound(moment)
    }

    /// Whether the lease is held, and not at risk.
    fn is_sound(&self, moment: &Context<'_>) -> bool {
        match self.session {
            Some(session) => {
                moment.holds(session)
                    && self
                        .first_ttl
                        .is_none_or(|ttl| remaining(ttl, self.sent, moment.now) > ttl / 4)
            }
            None => moment.now.since(self.sent) < self.terms.at_risk_after,
        }
    }

    pub(super) fn leave_by(&mut self, intent: Intent) {
        self.leaving.iter_mut().for_each(|leaving| leaving.intent = Some(intent));
    }
}

fn is_same(one: &Arc<LeaseConfig>, other: &Arc<LeaseConfig>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

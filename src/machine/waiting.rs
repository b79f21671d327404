//! How calls wait while others hold the lock: polls, tickets and announcements. This affects only order and delay.
//!
//! A call that loses a race takes a ticket. Any call does so after half of its TTL if others have tickets.
//! Otherwise it announces itself then, and newcomers leave the free lock to it.

use std::time::Duration;

use crate::machine::entering::{Progress, Wanted};
use crate::machine::intent::Intent;
use crate::machine::polling::{Forecast, PollSchedule};
use crate::machine::{
    AcquireRequest, Action, Begun, Context, Draft, Event, NEVER, OpId, Query, RecordMachine,
    SessionLiveness, Setbacks, Wait, Writing,
};
use crate::protocol::admission::{ListedTickets, SeenIds};
use crate::protocol::lock::set_waiter_hint;
use crate::record::{HolderEntry, Kind, MAX_WAITERS, Mode, Record, Ticket, hold_times};
use crate::runtime::backoff::QUEUEING;
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// How long a newcomer leaves a free lock to a waiter that announced itself: the longest usual pause of polls.
const GIVE_WAY: Duration = Duration::from_secs(5);
/// The same for an earlier process of this host, and in round trips: the longer time counts.
const PRECEDENCE: (Duration, u32) = (Duration::from_secs(1), 4);
/// How long a lost race counts as a sign of contention.
const CONTENDED: Duration = Duration::from_secs(10);
/// How often a process takes a lock without a read before it lists ticket objects.
const UNREAD: u32 = 8;
/// A turn of fewer round trips is short: a ticket in the record would often conflict with other writes.
const SHORT_TURN: u32 = 10;
/// A waiter writes its ticket itself after three holders have ignored its object. In a long queue, after nine.
const MAX_IN_VAIN: u32 = 9;
/// With this many waiters behind it, only one of [`RARELY`] holders lists ticket objects.
const LONG_QUEUE: usize = 6;
const RARELY: u64 = 8;
/// With short turns, a waiter that has this many ahead of it may already be the holder at its next poll.
const NEAR: usize = 3;
/// A call that is ready to wait this long can also wait for the check of the store.
const CHECK_TIME: Duration = Duration::from_secs(30);

/// What all calls share, while there are any.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiting {
    pub(super) retries: Setbacks,
    /// Calls decide only after a request that began after this number.
    pub(super) reads_from: OpId,
    /// Calls sleep only after a request that began after this number, when the bell was open.
    pub(super) bell_opened: OpId,
    /// The question under way, and the call that has asked it.
    pub(super) asking: Option<Box<(Query, OpId, Begun)>>,
    /// The sessions of others. `None` after the end of one.
    pub(super) verdicts: Vec<(HolderId, Option<SessionLiveness>)>,
    /// Whether the last decision stopped at a question.
    pub(super) is_undecided: bool,
    pub(super) polls: Option<Box<PollSchedule>>,
    pub(super) turns: SeenIds,
}

/// Signs that other processes want the lock. They outlast a call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contention {
    until: BootTime,
    /// The acquisitions since the last read.
    unread: u32,
}

/// The place of one call among the waiters.
#[derive(Clone, Debug, Default)]
pub(super) struct Place {
    /// Whether it wants a ticket, and from when on it may begin to want one.
    pub(super) queues: bool,
    pub(super) queues_from: BootTime,
    /// While its ticket object is not on record: how much it has waited in vain.
    in_vain: Option<u32>,
    pub(super) had_object: bool,
    /// The ticket objects of others, for its release. Empty while the listing is under way.
    pub(super) listed: Option<Box<ListedTickets>>,
    pub(super) granted_at: Option<WallTime>,
    lost_races: u32,
    /// The last holder of another process that it has seen.
    rival: Option<HolderId>,
    /// The holder during whose turn it last presumed that a session is alive.
    pub(super) presumed_under: Option<HolderId>,
    pub(super) announced: Option<BootTime>,
    /// Set while an earlier process of this host contends. The call sends nothing before this time.
    pub(super) behind_until: Option<BootTime>,
}

impl RecordMachine {
    /// Lets the calls read the record before their next decision.
    pub fn poll_now(&mut self) {
        self.waiting.reads_from = self.number();
    }

    /// Whether a call waits for its turn, and polls at its full pace.
    pub(crate) fn is_polling(&self) -> bool {
        let Some(record) = &self.snapshot.record else { return false };
        self.wanted.iter().any(|Wanted { call, place, .. }| {
            call.wait != Wait::Try
                && place.behind_until.is_none()
                && record.entry(call.id).is_none()
        })
    }

    /// Whether the record shows a holder or a waiter of another process, whose next write may let a call in.
    pub(crate) fn knows_other_processes(&self) -> bool {
        let Some(record) = &self.snapshot.record else { return false };
        let is_own = |id| {
            self.held.iter().any(|held| held.own.id == id)
                || self.wanted.iter().any(|wanted| wanted.call.id == id)
        };
        let holders = record.holders.iter().map(|lease| lease.id);
        let mut ids = holders.chain(record.waiters.iter().map(|ticket| ticket.id));
        record.wanted_since.is_some() || !ids.all(is_own)
    }

    /// Notes that from now on, the writes of other processes on this host wake the calls.
    pub(crate) fn on_wakeups_enabled(&mut self) {
        self.waiting.bell_opened = self.number();
    }

    /// Reads the record if the bell was still closed when the last request began. A write just after that request
    /// has rung in vain, and the calls would sleep until their next poll.
    pub(super) fn read_after_bell_opened(&mut self, moment: &Context<'_>) -> Option<Action> {
        if self.snapshot.answers >= self.waiting.bell_opened {
            return None;
        }
        self.read(true, moment)
    }

    /// The oldest holder of another process.
    pub(crate) fn remote_holder(&self) -> Option<HolderId> {
        let mut holders = self.snapshot.record.as_ref()?.holders.iter().map(|lease| lease.id);
        holders.find(|id| self.held.iter().all(|held| held.own.id != *id))
    }

    /// Lets a call wait for a holder whose lease lasts `until` then.
    pub(super) fn wait(
        &mut self,
        index: usize,
        until: BootTime,
        draft: &mut Draft,
        moment: &mut Context<'_>,
    ) -> Progress {
        let Some(record) = self.snapshot.record.clone() else { return Progress::Reads };
        if !moment.env.store().is_verified && self.has_time_for_check(index, moment) {
            // The first write needs the check. If it began only then, it would delay the takeover of a dead holder.
            return Progress::Asks(Query::CheckStore);
        }
        let (rival, now) = (self.remote_holder(), moment.now.boot);
        let Wanted { call, place, failing, .. } = &mut self.wanted[index];
        *failing = None;
        let is_overtaken = place.follow(rival, &record);
        // A ticket would pass earlier processes of this host.
        let races =
            call.config.queue_on_contention && rival.is_some() && place.behind_until.is_none();
        // Only a write right after a poll has a chance on a busy record.
        let has_waited = |since| self.snapshot.last_seen.since(since) >= call.config.ttl / 2;
        let is_patient = !has_waited(call.since.boot);
        if now >= place.queues_from && !place.queues {
            if races && is_overtaken {
                self.contention.note(now);
            }
            place.queues = (races && now < self.contention.until)
                || !(is_patient || record.waiters.is_empty());
            if place.queues {
                return Progress::Again;
            }
        } else if is_overtaken && place.writes_ticket() && place.has_object() {
            return Progress::Again;
        }
        let may_announce = !is_patient && place.announced.is_none_or(has_waited);
        if may_announce && let Some(told) = set_waiter_hint(&record, call.since.wall) {
            place.announced = Some(now);
            let write_until = moment.after(call.config.request_timeout);
            draft.add(told.into(), call.id, Intent::Announce, write_until);
        }
        self.list_if_next(index, &record, moment);
        Progress::Closed(until)
    }

    /// Whether a call, or one that waits in a line behind it, will wait for longer than the check of the store takes.
    fn has_time_for_check(&self, index: usize, moment: &Context<'_>) -> bool {
        let call = &self.wanted[index].call;
        let has_time = |call: &AcquireRequest| !call.wait.is_over(moment.after(CHECK_TIME));
        has_time(call) || self.handoffs.calls_behind(call).any(has_time)
    }

    /// The first in the queue lists the ticket objects that its release will add. So does the last one of a
    /// queue, if its turn came before it saw itself first.
    pub(super) fn list_if_next(&mut self, index: usize, record: &Record, moment: &Context<'_>) {
        let Wanted { call, place, .. } = &self.wanted[index];
        if call.kind != Kind::Lock || place.listed.is_some() {
            return;
        }

        let lists = match record.waiters.iter().position(|ticket| ticket.id == call.id) {
            None => {
                record.waiters.is_empty() && place.had_object && record.entry(call.id).is_some()
            }
            Some(ahead) if record.waiters.len() <= LONG_QUEUE => ahead == 0,
            Some(ahead) => {
                // Short turns follow each other faster than polls, so many waiters never see themselves first. If
                // too few of them list, the queue runs dry, and all owners of ticket objects race for the lock.
                let is_near = ahead == 0 || (ahead <= NEAR && has_short_turns(record, moment));
                let turn = record.token.get() + ahead as u64;
                is_near && turn.is_multiple_of(RARELY)
            }
        };
        if lists {
            self.list_tickets(index, record);
        }
    }

    /// The next poll, if it is due. The call at `index` is the first one that waits.
    pub(super) fn poll(&mut self, index: usize, moment: &mut Context<'_>) -> Option<Action> {
        self.waiting.retries = Setbacks::default();
        let (record, now) = (self.snapshot.record.as_deref()?, moment.now.boot);
        let ahead = |it: &Wanted| record.waiters.iter().position(|ticket| ticket.id == it.call.id);
        let first =
            self.wanted[index..].iter().min_by_key(|it| ahead(it).unwrap_or(MAX_WAITERS))?;
        // A ticket object is added behind the others.
        let ahead = ahead(first).or(first.place.has_object().then_some(record.waiters.len()));
        let policies = self.wanted.iter().map(|wanted| wanted.call.config.polling);
        let policy = policies.min_by_key(|policy| policy.longest)?;
        self.waiting.polls.take_if(|polls| polls.policy != policy);
        let polls = self.waiting.polls.get_or_insert_with(|| PollSchedule::new(policy).into());
        if let Some(lease) = record.holders.first() {
            let forecast = Forecast::of(
                record,
                lease.id,
                ahead,
                &first.call.config.owner,
                moment.env.store().round_trip,
            );
            polls.expect(forecast, self.snapshot.observations.since(lease).unwrap_or(now), now);
        }
        let mut next = polls.next(now, moment.env.rng());
        if self.wanted.iter().all(|wanted| wanted.place.behind_until.is_some()) {
            next = next.max(self.snapshot.last_seen.plus(precedence(moment)));
        }
        if !moment.has_come(next) {
            return None;
        }
        polls.polled(now);
        self.read(true, moment)
    }

    /// Leaves a free lock to an earlier waiter for a while, and then reads again.
    pub(super) fn give_way(&self, index: usize, moment: &mut Context<'_>) -> Option<Progress> {
        let (place, known) = (&self.wanted[index].place, &self.snapshot);
        let record = known.record.as_ref().filter(|record| record.holders.is_empty())?;
        let time = if place.behind_until.is_some() {
            precedence(moment)
        } else if record.wanted_since.is_some()
            && place.rival.is_none()
            && place.announced.is_none()
        {
            let seen = moment.now.wall.minus(moment.now.boot.since(known.first_seen));
            GIVE_WAY.saturating_sub(seen.since(record.history.last()?.to))
        } else {
            return None;
        };
        let end = known.first_seen.plus(time);
        (known.last_seen < end)
            .then(|| if moment.has_come(end) { Progress::Reads } else { Progress::DraftsOrWaits })
    }

    /// Notes that another process wrote first. The second time, calls take a ticket, or pause if they wanted one.
    pub(super) fn lost_race(&mut self, write: &Writing, moment: &Context<'_>) {
        for Wanted { call, place, failing, .. } in &mut self.wanted {
            *failing = None;
            if write.intent_of(call.id).is_some() {
                (place.lost_races, place.listed) = (place.lost_races + 1, None);
                if place.lost_races > 1
                    && moment.now.boot >= place.queues_from
                    && call.config.queue_on_contention
                {
                    place.queues = true;
                    self.contention.note(moment.now.boot);
                }
            }
        }
        // Without a random pause, a call could see a free lock at each read, and lose each race.
        let is_beaten = self.wanted.iter().any(|it| it.call.is_plain() && it.place.queues);
        if is_beaten || write.intents.iter().any(|(_, intent)| *intent == Intent::Queue) {
            let retries = &mut self.waiting.retries;
            retries.conflicts += 1;
            if let Some(pauses) = retries.conflicts.checked_sub(2) {
                retries.resume = moment.after(QUEUEING.pause(pauses, moment.env.rng()));
                self.poll_now();
            }
        }
    }

    /// Creates a ticket object if a write of the record would probably conflict. The next holder adds the ticket.
    pub(super) fn create_ticket_object(
        &mut self,
        index: usize,
        draft: &Draft,
        moment: &Context<'_>,
    ) -> Option<Progress> {
        let Wanted { call, place, session, sent, .. } = &mut self.wanted[index];
        let (record, store) = (self.snapshot.record.as_ref()?, moment.env.store());
        let is_short = has_short_turns(record, moment);
        let conflicts =
            (is_short || place.lost_races > 1) && self.held.is_empty() && draft.record.is_none();
        if !conflicts || call.kind != Kind::Lock || place.had_object || !store.has_ticket_objects {
            return None;
        }
        let (terms, now) = (&call.config, moment.now);
        let mut ticket = Ticket::new(
            call.id,
            (*session)?,
            Mode::Exclusive,
            1,
            terms.ttl,
            now.wall,
            terms.owner.clone(),
        );
        ticket.earliest_token = Some(record.token.next());
        sent.get_or_insert(now);
        (place.in_vain, place.had_object, place.lost_races) = (Some(0), true, 0);
        self.waiting.turns.observe(record);
        self.chores.push(Action::CreateTicket(ticket.into(), terms.request_timeout));
        Some(Progress::Again)
    }

    pub(super) fn lacks_ticket_object(&mut self, id: HolderId) {
        let wanted = self.wanted.iter_mut().find(|wanted| wanted.call.id == id);
        self.take_events.extend(wanted.and_then(Wanted::drop_object));
    }

    /// Lists ticket objects after a lost race, and from time to time in a process that never reads.
    pub(super) fn list_before_entering(
        &mut self,
        index: usize,
        record: &Record,
        moment: &Context<'_>,
    ) {
        let Contention { until, unread } = &mut self.contention;
        *unread = if self.snapshot.is_own { *unread % UNREAD + 1 } else { 0 };
        if record.kind == Kind::Lock && (*unread == UNREAD || moment.now.boot < *until) {
            self.list_tickets(index, record);
        }
    }

    fn list_tickets(&mut self, index: usize, record: &Record) {
        let Wanted { call, place, .. } = &mut self.wanted[index];
        place.listed = Some(Box::default());
        let mut turns = self.waiting.turns.clone();
        turns.observe(record);
        self.chores.push(Action::ListTickets(call.id, turns, call.config.request_timeout));
    }

    /// Whether a release waits for its listing: without a queue, and only in the first two round trips of a hold.
    /// Otherwise all owners of ticket objects would race for the free lock, and use up a limit of the store.
    pub(super) fn release_awaits_listing(&self, moment: &mut Context<'_>) -> bool {
        let [held] = &self.held[..] else { return false };
        let limit = || held.terms.request_timeout.min(moment.env.store().round_trip * 2);
        held.leaving.as_ref().is_some_and(|leaving| leaving.intent == Some(Intent::Exit))
            && held.listed.as_deref() == Some(&ListedTickets::default())
            && self.snapshot.record.as_ref().is_some_and(|record| record.waiters.is_empty())
            && (held.session.is_some() || moment.now.boot < self.contention.until)
            && !moment.has_come(held.began.boot.plus(limit()))
    }

    pub(super) fn has_listed(&mut self, id: HolderId, tickets: ListedTickets) {
        let held = self.held.iter_mut().map(|held| (held.own.id, &mut held.listed));
        let wanted = self.wanted.iter_mut().map(|it| (it.call.id, &mut it.place.listed));
        if let Some((_, Some(listed))) = held.chain(wanted).find(|(of, _)| *of == id) {
            **listed = tickets;
        }
    }

    /// Remembers who had a turn, so that an old listing brings nobody back (hazard H46).
    pub(super) fn follow_turns(&mut self) {
        let record = self.snapshot.record.as_ref().filter(|record| record.kind == Kind::Lock);
        if let Some(record) = record.filter(|_| self.wanted.iter().any(|it| it.place.queues)) {
            self.waiting.turns.observe(record);
        }
    }

    /// Deletes the ticket objects of dead owners that a write has removed. They would return from a list.
    pub(super) fn delete_dead_tickets(&mut self, after: &Record) {
        let Some(before) = self.snapshot.record.as_ref().filter(|it| it.kind == Kind::Lock) else {
            return;
        };
        let holders = before.holders.iter().filter(|lease| lease.session.is_some());
        let ids =
            holders.map(|lease| lease.id).chain(before.waiters.iter().map(|ticket| ticket.id));
        let dead: Vec<_> =
            ids.filter(|id| after.ticket(*id).is_none() && after.entry(*id).is_none()).collect();
        if !dead.is_empty() {
            self.chores.push(Action::DeleteTickets(dead, self.timeout()));
        }
    }
}

fn has_short_turns(record: &Record, moment: &Context<'_>) -> bool {
    let times = hold_times(&record.history);
    let limit = moment.env.store().round_trip * SHORT_TURN;
    times.get(times.len() / 2).is_some_and(|median| *median < limit)
}

pub(super) fn precedence(moment: &Context<'_>) -> Duration {
    PRECEDENCE.0.max(moment.env.store().round_trip.saturating_mul(PRECEDENCE.1))
}

impl Contention {
    pub(super) fn note(&mut self, now: BootTime) {
        self.until = now.plus(CONTENDED);
    }

    /// Notes the release of `id`. If it let a waiter in, this process has to queue for its next turn.
    pub(super) fn released(&mut self, record: &Record, id: HolderId, now: BootTime) {
        if record.holders.iter().any(|lease| lease.id != id) {
            self.note(now);
        }
    }
}

impl Place {
    pub(super) fn new(call: &AcquireRequest) -> Self {
        let may_queue = call.is_plain() && call.wait != Wait::Try;
        let queues_from = if may_queue { BootTime::default() } else { NEVER };
        Self { queues: call.access.queue, queues_from, ..Self::default() }
    }

    pub(super) fn has_object(&self) -> bool {
        self.in_vain.is_some()
    }

    /// Whether its own writes fail too. The call then begins anew: its object may be lost, or count as a late copy.
    pub(super) fn has_old_object(&self) -> bool {
        self.has_object() && self.lost_races >= MAX_IN_VAIN
    }

    /// Whether the call writes its ticket into the record itself.
    pub(super) fn writes_ticket(&self) -> bool {
        self.queues && self.in_vain.is_none_or(|in_vain| in_vain >= MAX_IN_VAIN)
    }

    /// Relies on a ticket object again. The store may limit the writes of the record, and the holder needs them.
    pub(super) fn note_failed_write(&mut self) {
        if self.has_object() {
            (self.in_vain, self.lost_races) = (Some(0), self.lost_races + 1);
        }
    }

    /// Notes the present holder. Returns whether it has followed another one during the wait.
    fn follow(&mut self, rival: Option<HolderId>, record: &Record) -> bool {
        let is_new = self.rival.zip(rival).is_some_and(|(before, now)| before != now);
        self.rival = rival.or(self.rival);
        if let Some(in_vain) = self.in_vain.as_mut().filter(|_| is_new) {
            *in_vain += match record.waiters.len() {
                MAX_WAITERS.. => 0,
                LONG_QUEUE.. => 1,
                _ => 3,
            };
        }
        is_new
    }

    /// Notes when another process granted the ticket: after the read that arrived at `before`, and before now.
    pub(super) fn note_grant(
        &mut self,
        lease: Option<&HolderEntry>,
        before: BootTime,
        moment: &Context<'_>,
    ) {
        if let Some(lease) = lease.filter(|lease| lease.session.is_some() && lease.renewals == 0) {
            let (now, store) = (moment.now, moment.env.store());
            let travel = store.write_time.max(store.round_trip);
            let earliest = now.wall.minus(now.boot.since(before) + travel * 2);
            let is_possible = (earliest..=now.wall).contains(&lease.acquired_at);
            self.granted_at = (!is_possible).then(|| now.wall.minus(travel));
        }
    }
}

impl Wanted {
    /// Gives up its ticket object, if it has one.
    pub(super) fn drop_object(&mut self) -> Option<Event> {
        self.place.in_vain.take().map(|_| Event::TicketUsed(self.call.id))
    }
}

//! Acquires a lock: reads its record, decides, writes, and waits in between.
//!
//! An acquisition is a task of the library. The caller may drop its future at any await point: the task
//! completes its write, and then undoes it (hazards H2, H16).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::watch;
use tracing::Instrument;

use crate::acquire::client::Client;
use crate::acquire::polling::{PollSchedule, PollTarget};
use crate::acquire::queueing::WaitingTicket;
use crate::acquire::sessions::PresumedSession;
use crate::lease::cache::TicketList;
use crate::lease::guard::LockGuard;
use crate::lease::host::Bell;
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::lease::renewal::until_renewal;
use crate::lease::under_session::SessionHandle;
use crate::protocol::expiry::{Rule, remaining, until_first_renewal};
use crate::protocol::lock::{
    AcquireDecision, HolderDecision, OwnEntry, Renewal, acquire, announce_wait, renew,
};
use crate::protocol::queue::SeenTurns;
use crate::record::{Kind, Record, RecordError, key};
use crate::runtime::backoff::{ConflictBackoff, QUEUEING};
use crate::runtime::clock::{BootTime, Clock, ClockReading};
use crate::runtime::metrics;
use crate::storage::{CasOutcome, RecordStore, RetryPolicy, Version};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

mod abandon;
pub(crate) mod call;
pub(crate) mod client;
mod decide;
mod forecast;
mod grant;
pub(crate) mod handoff;
mod neighbours;
pub(crate) mod outcome;
pub(crate) mod polling;
mod queueing;
mod read;
mod request;
mod retry_budget;
pub(crate) mod session_watcher;
mod sessions;
pub(crate) mod shared_session;
pub(crate) mod vote;

pub(crate) use crate::acquire::call::RecordCall;
pub(crate) use crate::acquire::outcome::{AcquireOutcome, Wait, waiting_methods};
pub(crate) use crate::acquire::read::ObservedRecord;
pub(crate) use crate::acquire::request::{
    AcquireRequest, HandoffPlan, HostLink, LeaseSource, wrong_kind,
};

/// The largest number of attempts of one write.
const WRITES: u32 = 3;

/// Acquires `name` under a lease of its own, and beside no other holder.
///
/// # Errors
/// As [`contend_for`].
pub(crate) async fn contend(
    client: &Arc<Client>,
    kind: Kind,
    name: &str,
    options: &LockOptions,
    wait: Wait,
) -> Result<AcquireOutcome> {
    let target = AcquireRequest::alone(Arc::clone(client), kind, name.to_owned());
    contend_for(&target, options, wait).await
}

/// Acquires `target` in a task of the library.
///
/// # Errors
/// The name or the options are invalid, or the acquisition failed.
pub(crate) async fn contend_for(
    target: &AcquireRequest,
    options: &LockOptions,
    wait: Wait,
) -> Result<AcquireOutcome> {
    let config = target.config(options)?;
    let client = &target.client;
    let key = key::key_of(target.kind, client.store.prefix(), &target.name)?;
    client.ensure_open()?;
    // Dropped with this future. The task then knows that the caller has stopped waiting.
    let (_waiting, caller) = watch::channel(());
    let call = RecordCall::new(Arc::clone(client), key, wait, config.request_timeout, caller);
    let contender = Contender::new(target.clone(), config, call);
    let span = tracing::info_span!("acquire", lock = %target.name);
    // A guard that no caller receives releases the lock.
    client.call(Box::pin(contender.run().instrument(span))).await
}

/// One acquisition until it holds the lock.
#[derive(Debug)]
pub(crate) struct Contender {
    target: AcquireRequest,
    config: LeaseConfig,
    call: RecordCall,
    id: HolderId,
    started: ClockReading,
    /// The time until the first renewal of the lease. Others find it on record.
    renews_in: Option<Duration>,
    /// Before the first write of this id was sent, if one may have landed.
    first_sent: Option<ClockReading>,
    /// The version that a write of this id expected, while the outcome of that write is unknown.
    doubt: Option<Option<Version>>,
    /// Whether the queue has a ticket of this id, as far as is known.
    queued: bool,
    /// The ticket object of this id.
    ticket: Option<WaitingTicket>,
    /// The ticket objects of others, listed for the release.
    listed: Option<TicketList>,
    turns: SeenTurns,
    /// How many writes were refused because another process was faster.
    lost_races: u32,
    /// The session under which it waits and will hold, once that is open.
    session: Option<Arc<SessionHandle>>,
    /// The records of other owners' sessions; `None` for a session that has ended.
    sessions: BTreeMap<HolderId, Option<ObservedRecord>>,
    presumed: Option<PresumedSession>,
    /// The last holder that was seen.
    rival: Option<HolderId>,
    bell: Option<Bell>,
    /// How often a bell has rung.
    wakeups: u32,
    /// When it may tell the holders again that it waits.
    next_announcement: BootTime,
}

/// The outcome of a write.
enum WriteOutcome {
    Landed(LandedWrite),
    /// The write did not land, or its outcome is unknown. This was read afterwards.
    Retry(ObservedRecord),
}

/// A write that is on record.
struct LandedWrite {
    record: Box<Record>,
    version: Version,
    /// Before the write was sent.
    sent: ClockReading,
}

impl Contender {
    fn new(target: AcquireRequest, config: LeaseConfig, call: RecordCall) -> Self {
        let rng = call.store().rng();
        let id = HolderId::from_random(rng.bits());
        let renews_in = config.renew_every.map(|every| until_renewal(every, &**rng));
        Self {
            id,
            started: call.clock().now(),
            renews_in,
            target,
            config,
            call,
            first_sent: None,
            doubt: None,
            queued: false,
            ticket: None,
            listed: None,
            turns: SeenTurns::default(),
            lost_races: 0,
            session: None,
            sessions: BTreeMap::new(),
            presumed: None,
            rival: None,
            bell: None,
            wakeups: 0,
            next_announcement: BootTime::default(),
        }
    }

    /// Contends until the acquisition succeeds or fails, the wait is over, the work has a result, or the
    /// caller stops waiting.
    async fn run(mut self) -> Result<AcquireOutcome> {
        if self.target.kind != Kind::Session {
            metrics::attempt();
        }
        let result = self.contend().await;
        if matches!(result, Ok(AcquireOutcome::Held(_))) {
            metrics::busy();
        }
        if !matches!(result, Ok(AcquireOutcome::Acquired(_))) {
            self.undo();
        }
        result
    }

    /// Undoes in the background what is on record, or may still land. Such a write must not take effect after
    /// the caller learned that it has no lock (hazard H2), and an unused ticket must not block the queue.
    fn undo(mut self) {
        if self.may_be_on_record() {
            let client = Arc::clone(self.client());
            // Its task deletes the object now.
            self.ticket = None;
            client.spawn(self.void_entry());
        }
    }

    /// Whether a write of this acquisition is on record, or may still land.
    fn may_be_on_record(&self) -> bool {
        self.doubt.is_some() || self.queued || self.ticket.is_some()
    }

    fn client(&self) -> &Arc<Client> {
        &self.call.client
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        self.call.clock()
    }

    fn store(&self) -> &RecordStore {
        self.call.store()
    }

    async fn contend(&mut self) -> Result<AcquireOutcome> {
        if let Some(begin) = self.target.sharing.and_then(|plan| plan.not_before) {
            self.call.sleep_until(self.call.wait.cut(begin)).await?;
        }
        let mut polls = PollSchedule::new(self.config.polling, Arc::clone(self.store().rng()));
        let mut conflicts = ConflictBackoff::new(QUEUEING, Arc::clone(self.store().rng()));
        if self.target.host.as_ref().is_some_and(|host| host.has_turn) {
            // The last holder may have been killed, and its watchdog be about to free the lock.
            self.listen();
        }
        // The version of the free record that was left to another process of this machine.
        let mut left = None;
        let mut seen = self.first_read().await?;
        loop {
            self.leave_lost_session()?;
            if let Some(record) = seen.found.as_ref().filter(|_| self.may_wait_in_queue()) {
                self.turns.note(record);
            }
            self.create_ticket_object(&seen).await?;
            // A new record needs a first token, and that needs a checked store.
            if seen.found.is_none() && self.call.check_store_once().await? {
                seen = self.read().await?;
            }
            let above = match self.token_floor(&seen).await {
                Ok(above) => above,
                Err(error) => {
                    self.call.retry_after(error).await?;
                    seen = self.read().await?;
                    continue;
                }
            };
            let (decision, decided) = self.decide(&seen, above, acquire).await;
            match decision {
                // The write may have contradicted the note of the check (hazard H52).
                AcquireDecision::AlreadyHeld if self.call.check_store_once().await? => {}
                AcquireDecision::AlreadyHeld => {
                    // The queue has no room for payloads: a granted ticket sets its own now.
                    let found = seen.found.as_ref().and_then(|record| record.payload.as_ref());
                    let payload = self.config.payload.clone().filter(|own| found != Some(own));
                    let written = self.adopt_landed_write(seen).await?;
                    match self.grant_or_retry(written).await? {
                        Ok(guard) => {
                            if let Some(payload) = payload {
                                guard.set_payload(payload).await?;
                            }
                            return Ok(AcquireOutcome::Acquired(guard));
                        }
                        Err(next) => seen = next,
                    }
                }
                AcquireDecision::Write { takeover: None, .. }
                    if left != seen.version
                        && !self.call.wait.is_over(decided.boot)
                        && self.is_behind_neighbour(&seen) =>
                {
                    left.clone_from(&seen.version);
                    seen = self.give_precedence(seen).await?;
                }
                // The check of the store and a new session take time, so decide again.
                AcquireDecision::Write { .. } | AcquireDecision::Queue(_)
                    if self.call.check_store_once().await? || self.open_session().await? => {}
                AcquireDecision::Write { record, takeover } => {
                    if self.target.kind == Kind::Lock
                        && self.client().cache.should_list(&self.call.key, decided.boot)
                    {
                        self.list_tickets(&record);
                    }
                    let written = self.write(*record, takeover, seen, decided).await?;
                    match self.grant_or_retry(written).await? {
                        Ok(guard) => return Ok(AcquireOutcome::Acquired(guard)),
                        Err(next) => seen = next,
                    }
                    self.queue_after_lost_races();
                }
                AcquireDecision::Queue(record) => {
                    seen = self.enqueue(*record, seen, decided).await?;
                    if let Some(pause) = conflicts.next().filter(|_| !self.queued) {
                        let resume = self.clock().now().boot.plus(pause);
                        self.call.sleep_until(resume).await?;
                        seen = self.poll(seen).await?;
                    }
                }
                AcquireDecision::CheckSession(session) => {
                    if !self.recall_session(session, &seen) {
                        self.check_session(session, &seen).await?;
                    }
                }
                AcquireDecision::EndSession(session) => {
                    // The session was renewed. The lock's record may have changed in the meantime.
                    if !self.end_session(session).await? {
                        seen = self.poll(seen).await?;
                    }
                }
                AcquireDecision::Done => {
                    let done = seen.found.and_then(|record| record.done).map(Box::new);
                    let missing = || Error::new(ErrorKind::Internal, "a result is not there");
                    return done.map(AcquireOutcome::Done).ok_or_else(missing);
                }
                AcquireDecision::WrongKind(found) => return Err(self.target.other_kind(found)),
                AcquireDecision::LimitMismatch(stored) => {
                    return Err(self.target.other_limit(stored));
                }
                AcquireDecision::HeldUntil(end) => {
                    self.call.succeeded();
                    let now = self.clock().now();
                    if self.call.wait.is_over(now.boot) {
                        return Ok(AcquireOutcome::Held(self.info(&seen)));
                    }
                    seen = self.wait(seen, end, now, &mut polls).await?;
                }
            }
        }
    }

    /// Writes `record` over what was seen. `decided` is the time of the decision.
    async fn write(
        &mut self,
        record: Record,
        takeover: Option<Rule>,
        seen: ObservedRecord,
        decided: ClockReading,
    ) -> Result<WriteOutcome> {
        self.first_sent.get_or_insert(decided);
        let until = match self.call.wait {
            Wait::Until(end) => end.max(decided.boot.plus(self.config.usual_request())),
            _ => decided.boot.plus(self.config.ttl / 2),
        };
        let policy = RetryPolicy { request: self.config.request_timeout, until, attempts: WRITES };
        // Until the outcome is known, the end of this acquisition must undo the write.
        let doubted_before = self.doubt.replace(seen.version.clone());
        let swapped =
            self.store().swap(&self.call.key, seen.version.as_ref(), &record, policy).await;
        let error = match swapped {
            Ok(CasOutcome::Applied { version }) => {
                self.settled();
                if let Some(rule) = takeover {
                    note_takeover(&self.target.name, rule);
                }
                if let Some(before) = &seen.found {
                    Bell::ring(self.client(), &self.call.key, before, &record);
                    self.delete_dead_tickets(before, &record);
                }
                let record = Box::new(record);
                return Ok(WriteOutcome::Landed(LandedWrite { record, version, sent: decided }));
            }
            Ok(CasOutcome::Conflict(read)) => {
                // The conflict may be with an earlier write of this acquisition: `observe` finds out.
                self.call.succeeded();
                self.lost_races += 1;
                return self.observe(*read).map(WriteOutcome::Retry);
            }
            Ok(CasOutcome::Unknown(error)) => error,
            Err(error) => {
                // This write was not applied. An earlier one may still be.
                self.doubt = doubted_before;
                if !self.may_be_on_record() {
                    self.first_sent = None;
                }
                error
            }
        };
        self.call.retry_after(error).await?;
        self.read().await.map(WriteOutcome::Retry)
    }

    /// Records that the outcome of the last write is known.
    fn settled(&mut self) {
        self.doubt = None;
        self.call.succeeded();
    }

    /// An earlier write of this acquisition, which has landed after all, or a ticket that was granted.
    async fn adopt_landed_write(&mut self, seen: ObservedRecord) -> Result<WriteOutcome> {
        self.settled();
        let (record, sent) = seen.found.as_ref().zip(self.first_sent).ok_or_else(|| {
            Error::new(ErrorKind::Internal, "an acquisition was found that was never written")
        })?;
        let (own, now) = (OwnEntry::on_record(record, self.id), self.clock().now());
        let first_ttl = record.lease(self.id).and_then(|lease| lease.first_ttl);
        if first_ttl.is_some_and(|ttl| now.since(sent) >= until_first_renewal(ttl)) {
            // Others may take over soon, so this acquisition renews the entry before it holds the lock.
            let renewed = renew(record, own, Renewal::default(), self.store().nonce(), now.wall);
            if let HolderDecision::Write(record) = renewed {
                return self.write(*record, None, seen, now).await;
            }
        }
        let found = seen.found.zip(seen.version);
        let (record, version) =
            found.ok_or_else(|| Error::new(ErrorKind::Internal, "a record has no version"))?;
        Ok(WriteOutcome::Landed(LandedWrite { record, version, sent }))
    }

    /// The guard if a write has landed in time, and otherwise the next record to decide on.
    async fn grant_or_retry(
        &mut self,
        written: WriteOutcome,
    ) -> Result<Result<LockGuard, ObservedRecord>> {
        let landed = match written {
            WriteOutcome::Retry(seen) => return Ok(Err(seen)),
            WriteOutcome::Landed(landed) => landed,
        };
        if let Some(guard) = self.grant_in_time(landed)? {
            return Ok(Ok(guard));
        }
        self.restart_with_new_id();
        self.read().await.map(Err)
    }

    /// The guard, or `None` if the lease was over or broken when the store answered. Another owner may be about to take
    /// over then, so the entry has to be undone.
    fn grant_in_time(&mut self, landed: LandedWrite) -> Result<Option<LockGuard>> {
        let in_time = match &self.session {
            // A granted ticket holds under the session under which it waited.
            Some(session) => {
                let under = landed.record.lease(self.id).and_then(|lease| lease.session);
                under == Some(session.id) && session.state.is_held()
            }
            None => !remaining(self.config.ttl, landed.sent, self.clock().now()).is_zero(),
        };
        if in_time && landed.record.break_of(self.id).is_none() {
            return self.grant(landed).map(Some);
        }
        self.doubt = Some(Some(landed.version));
        Ok(None)
    }

    /// Continues as another acquisition, and undoes this one in the background.
    fn restart_with_new_id(&mut self) {
        let again = Self::new(self.target.clone(), self.config.clone(), self.call.again());
        let again = Self { started: self.started, ..again };
        std::mem::replace(self, again).undo();
    }

    /// Tells the holders that another process waits, unless the record says so. This decides nothing, so its outcome does
    /// not matter.
    async fn announce(&mut self, seen: ObservedRecord) -> Result<ObservedRecord> {
        let (now, since) = (self.clock().now().boot, self.started.wall);
        let found = seen.found.as_ref().zip(seen.version.as_ref());
        let news = found.and_then(|(record, version)| {
            Some((announce_wait(record, since, self.store().nonce())?, version))
        });
        let Some((record, version)) = news else { return Ok(seen) };
        let request = self.config.request_timeout;
        let policy = RetryPolicy { request, until: now.plus(request), attempts: 1 };
        match self.store().swap(&self.call.key, Some(version), &record, policy).await {
            Ok(CasOutcome::Applied { version }) => {
                let (found, version) = (Some(Box::new(record)), Some(version));
                Ok(ObservedRecord { found, version, ..seen })
            }
            Ok(CasOutcome::Conflict(read)) => self.observe(*read),
            Ok(CasOutcome::Unknown(_)) | Err(_) => Ok(seen),
        }
    }

    /// Waits until the next poll is due or the lease ends at `end`, and returns what is known then.
    async fn wait(
        &mut self,
        seen: ObservedRecord,
        end: BootTime,
        now: ClockReading,
        polls: &mut PollSchedule,
    ) -> Result<ObservedRecord> {
        let is_behind = self.is_behind_neighbour(&seen);
        self.report_holders(&seen);
        if let Some((forecast, since)) = self.forecast(&seen) {
            let holder = forecast.holder;
            self.follow_queue(&seen, holder);
            polls.expect(forecast, since, now);
            if is_behind {
                // A ticket would pass earlier processes of this machine.
                self.rival = None;
            } else if self.lost_race(holder) {
                self.switch_to_queue();
                return Ok(seen);
            }
        }
        let is_news = seen.found.as_ref().is_some_and(|record| record.lacks_announcement());
        let pause = self.config.ttl / 2;
        if is_news && now.since(self.started) >= pause && now.boot >= self.next_announcement {
            self.next_announcement = now.boot.plus(pause);
            // The caller may have left during a write.
            self.call.unless_cancelled(async {}).await?;
            return self.announce(seen).await;
        }
        let (next, target) = polls.next(now.boot);
        let next = if is_behind { next.max(self.end_of_precedence()) } else { next };
        let wake = self.call.wait.cut(next);
        let woken = self.sleep_until_woken(wake.min(end), is_behind).await?;
        if end <= wake && !woken {
            // The lease ends before the next poll: take over without one.
            return Ok(seen);
        }
        // An early poll is about the lock, and so is the last one of a limited wait.
        let target = if woken || wake < next { PollTarget::Lock } else { target };
        polls.polled(self.clock().now().boot, target);
        if let PollTarget::Session(session) = target {
            self.check_session(session, &seen).await?;
            return Ok(seen);
        }
        self.poll(seen).await
    }
}

pub(crate) fn unreadable(name: &str, error: RecordError) -> Error {
    let message = format!("the record of {name:?} cannot be understood; it is left untouched");
    Error::new(ErrorKind::UnreadableRecord, message).caused_by(error)
}

/// The error for a damaged record of a session under which an owner holds `lock` or waits for it.
pub(crate) fn unreadable_session(lock: &str, key: &Path, error: RecordError) -> Error {
    let message = format!(
        "{key} cannot be understood, the record of a session that holds {lock:?} or waits for it; a \
         forced break of {lock:?} replaces it"
    );
    Error::new(ErrorKind::UnreadableRecord, message).caused_by(error)
}

fn note_takeover(name: &str, rule: Rule) {
    let word = match rule {
        Rule::Observation => "observation",
        Rule::StoreClock => "store_clock",
        Rule::Crash => "crash",
    };
    tracing::info!(lock = %name, rule = word, "took over an expired lease");
    metrics::takeover(word);
}

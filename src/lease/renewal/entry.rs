//! What an acquisition writes while it holds the lock: renewals, and finally its release.
//!
//! **Invariants.** One write at a time, so a release never races a renewal (hazard H12). Only an acknowledged
//! write moves the deadline, counted from before the write was sent. A lease that has ended writes nothing,
//! except the release of a broken one.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::lease::context::Context;
use crate::lease::host::Bell;
use crate::lease::options::LeaseConfig;
use crate::lease::renewal::lost;
use crate::lease::state::{LeaseState, LossReason};
use crate::protocol::lock::{
    Gone, HolderDecision, OwnEntry, Renewal, confirm, downgrade, reason_gone, release, renew,
};
use crate::protocol::once::{Finish, finish};
use crate::record::{BreakMark, Kind, Lease, Payload, Record};
use crate::runtime::clock::{CLOCK_CHECK_INTERVAL, ClockReading, WallTime};
use crate::runtime::rng::Randomness;
use crate::storage::{CasOutcome, Content, Polled, Read, RetryPolicy, Version};
use crate::types::error::{Error, ErrorKind, Result, with_causes};
use crate::types::holder::Nonce;

/// Conflicts with other writers after which a renewal fails, and a release pauses between attempts.
const MAX_CONFLICTS: usize = 8;
/// Attempts of a renewal that the user asked for.
const USER_ATTEMPTS: u32 = 3;

/// An acquisition's entry in a record.
#[derive(Debug)]
pub(crate) struct LeaseEntry {
    pub(crate) context: Arc<Context>,
    pub(crate) key: Path,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) request_timeout: Duration,
    pub(crate) min_hold: Option<Duration>,
    /// The interval of automatic renewals, before jitter.
    pub(crate) renew_every: Option<Duration>,
    /// The time from the last renewal to the next one, as the record says.
    pub(crate) renews_in: Option<Duration>,
    pub(crate) record: Record,
    pub(crate) version: Version,
    pub(crate) own: OwnEntry,
}

/// The time to the next renewal: the interval with a jitter of a tenth, so that the renewals of many locks
/// spread.
pub(crate) fn until_renewal(every: Duration, rng: &dyn Randomness) -> Duration {
    every / 10 * 9 + rng.up_to(every / 5)
}

/// The last write of an acquisition.
#[derive(Clone, Copy, Debug)]
pub(super) enum FinalWrite<'a> {
    Release,
    /// Records the result of the work.
    Finish(&'a Finish),
}

/// How the last write of an acquisition ended.
pub(super) enum FinalOutcome {
    Landed,
    /// The lease had been lost before.
    Lost(LossReason),
    /// The write did not land, and there is no time for another attempt.
    TooLate,
    /// The write may have landed, or may still land.
    Unknown(Error),
}

impl LeaseEntry {
    /// The entry of an acquisition that has just been written.
    pub(crate) fn new(
        context: &Arc<Context>,
        key: Path,
        state: Arc<LeaseState>,
        terms: &LeaseConfig,
        renews_in: Option<Duration>,
        record: Record,
        version: Version,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            key,
            request_timeout: terms.request_timeout,
            min_hold: terms.min_hold,
            renew_every: terms.renew_every,
            renews_in,
            record,
            version,
            own: OwnEntry { id: state.id, renewals: 0, unresolved: false },
            state,
        }
    }

    /// Renews because the user asked for it, with retries. An automatic renewal has one attempt, because the
    /// scheduler repeats it, and commands of the guard may run in between.
    pub(super) async fn renew_now(&mut self, payload: Option<&Payload>) -> Result<()> {
        let with = Renewal { payload, ..Renewal::default() };
        let mut backoff = self.context.store.backoff();
        for _ in 1..USER_ATTEMPTS {
            match self.renew(with).await {
                Err(error) if error.kind() == ErrorKind::Unavailable && self.state.is_live() => {
                    let clock = self.context.store.clock();
                    let resume = clock.now().boot.plus(backoff.next());
                    self.watching_deadline(clock.sleep_until(resume)).await;
                }
                result => return result,
            }
        }
        self.renew(with).await
    }

    /// Renews with one attempt.
    pub(super) async fn renew(&mut self, with: Renewal<'_>) -> Result<()> {
        let result = self.try_renew(with).await;
        if let Err(error) = &result {
            tracing::debug!(lock = %self.state.name, %error, "a renewal failed");
            let cause = Some(with_causes(error));
            self.state.record_failure(match error.kind() {
                ErrorKind::PermissionDenied | ErrorKind::MissingCredentials => {
                    LossReason::Denied { cause }
                }
                _ => LossReason::Unreachable { cause },
            });
        }
        result
    }

    async fn try_renew(&mut self, with: Renewal<'_>) -> Result<()> {
        let rng = self.context.store.rng();
        let next_in = self.renew_every.map(|every| until_renewal(every, &**rng));
        let with = Renewal { next_in, ..with };
        // The lease counts from the decision, which is also the time on record.
        let decided =
            self.rewrite(|found, own, nonce, now| renew(found, own, with, nonce, now)).await?;
        self.renews_in = next_in;
        if self.state.extend(decided) {
            return Ok(());
        }
        Err(lost(&self.state.loss().unwrap_or(LossReason::Expired)))
    }

    /// Proves with one conditional read that the entry is on record.
    pub(crate) async fn confirm(&mut self) -> Result<()> {
        let store = &self.context.store;
        let read = store.poll(&self.key, &self.version, self.request_timeout);
        if let Polled::Changed(read) = self.watching_deadline(read).await? {
            if let Some(reason) = self.rebase(*read, None) {
                return Err(self.lose(reason));
            }
            if let Err(gone) = confirm(&self.record, self.own) {
                return Err(self.lose(gone.into()));
            }
            self.state.note_waiters(self.record.waited_for_since());
        }
        self.state.apply_clock();
        self.state.loss().map_or(Ok(()), |reason| Err(lost(&reason)))
    }

    /// Turns a writer into a reader.
    pub(super) async fn downgrade(&mut self) -> Result<()> {
        self.rewrite(downgrade).await.map(|_| ())
    }

    /// Writes what `decide` returns, while the lease is held. Returns the time of the decision.
    pub(super) async fn rewrite(
        &mut self,
        decide: impl Fn(&Record, OwnEntry, Nonce, WallTime) -> HolderDecision,
    ) -> Result<ClockReading> {
        for _ in 0..MAX_CONFLICTS {
            self.state.apply_clock();
            if !self.state.is_live() {
                return Err(lost(&self.state.loss().unwrap_or(LossReason::SessionClosed)));
            }
            let store = &self.context.store;
            let (nonce, decided) = (store.nonce(), store.clock().now());
            let record = match decide(&self.record, self.own, nonce, decided.wall) {
                HolderDecision::Write(record) => record,
                HolderDecision::Gone(gone) => return Err(self.lose(gone.into())),
            };
            let patience = self.patience(1);
            // After a panic in between, the write may have landed: it stays unresolved.
            let unresolved = std::mem::replace(&mut self.own.unresolved, true);
            let write = store.swap(&self.key, Some(&self.version), &record, patience);
            let written = self.watching_deadline(write).await;
            self.own.unresolved = unresolved;
            match written? {
                CasOutcome::Applied { version } => {
                    self.own = self.own.having_written(record.lease(self.own.id));
                    self.version = version;
                    self.record = *record;
                    self.state.note_waiters(self.record.waited_for_since());
                    self.context.cache.issued(&self.key, self.record.token);
                    return Ok(decided);
                }
                CasOutcome::Conflict(read) => {
                    if let Some(reason) = self.rebase(*read, record.lease(self.own.id)) {
                        return Err(self.lose(reason));
                    }
                }
                CasOutcome::Unknown(error) => {
                    self.own.unresolved = true;
                    return Err(error);
                }
            }
        }
        let message = "other writers changed the record at every attempt";
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    fn lose(&self, reason: LossReason) -> Error {
        let error = lost(&reason);
        self.state.end(reason);
        error
    }

    /// Does the last write.
    pub(super) async fn end(&mut self, how: FinalWrite<'_>) -> Result<FinalOutcome> {
        let broken = match self.state.loss() {
            // The work under a session may go on (hazard H47).
            Some(LossReason::Broken { by, reason }) if self.record.kind != Kind::Session => {
                Some(BreakMark { id: self.own.id, by, reason })
            }
            Some(reason) => return Ok(FinalOutcome::Lost(reason)),
            None => None,
        };
        let clock = Arc::clone(self.context.store.clock());
        // Taken once, because renewals of a session move it. A broken holder may stop later.
        let late = broken.as_ref().map(|_| clock.now().boot.plus(self.request_timeout));
        let until = self.state.last_write().max(late.unwrap_or_default());
        let mut backoff = self.context.store.backoff();
        for tries in 1.. {
            let (nonce, ClockReading { boot, wall: now }) =
                (self.context.store.nonce(), clock.now());
            if let Some(listed) = self.context.cache.tickets(&self.key, self.own.id) {
                self.record = listed.added_to(&self.record, boot);
            }
            // The session may have the mark before the record does.
            if let Some(mark) = broken.as_ref().filter(|mark| self.record.lease(mark.id).is_some())
            {
                self.record.mark(mark);
            }
            let is_marked = self.record.break_of(self.own.id).is_some();
            let decision = match how {
                FinalWrite::Finish(result) if !is_marked => {
                    finish(&self.record, self.own, result, nonce, now)
                }
                _ => {
                    let rest = self.min_hold.map(|min| min.saturating_sub(self.state.held_for()));
                    let linger = rest.filter(|rest| !rest.is_zero());
                    release(&self.record, self.own, linger, nonce, now)
                }
            };
            let record = match (decision, how) {
                (HolderDecision::Write(record), _) => record,
                (HolderDecision::Gone(Gone::Finished), FinalWrite::Finish(_))
                | (HolderDecision::Gone(Gone::Released), FinalWrite::Release) => {
                    return Ok(FinalOutcome::Landed);
                }
                (HolderDecision::Gone(gone), _) => return Ok(FinalOutcome::Lost(gone.into())),
            };
            if clock.now().boot >= until {
                break;
            }
            let patience = RetryPolicy { until, ..self.patience(u32::MAX) };
            let store = &self.context.store;
            match store.swap(&self.key, Some(&self.version), &record, patience).await? {
                CasOutcome::Applied { version } => {
                    Bell::ring(&self.context, &self.key, &self.record, &record);
                    // The next acquisition of this process then needs no read.
                    let is_free = record.holders.is_empty() && record.done.is_none();
                    let is_granted =
                        record.kind == Kind::Lock && record.lease(self.own.id).is_none();
                    if is_free || is_granted {
                        self.context.cache.released(&self.key, *record, version, clock.now().boot);
                    }
                    return Ok(match is_marked {
                        true => FinalOutcome::Lost(reason_gone(&self.record, self.own.id).into()),
                        false => FinalOutcome::Landed,
                    });
                }
                CasOutcome::Conflict(read) => {
                    if let Some(reason) = self.rebase(*read, record.lease(self.own.id)) {
                        return Ok(FinalOutcome::Lost(reason));
                    }
                    // The lock is contended, or the store refuses every write.
                    if tries >= MAX_CONFLICTS {
                        clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
                    }
                }
                CasOutcome::Unknown(error) => return Ok(FinalOutcome::Unknown(error)),
            }
        }
        Ok(FinalOutcome::TooLate)
    }

    /// Continues from what another writer has written, unless the record is gone or damaged. `tried` is the
    /// entry of the refused write, which may have landed before the other writer changed the rest of the
    /// record.
    fn rebase(&mut self, read: Read, tried: Option<&Lease>) -> Option<LossReason> {
        match read.content {
            Content::Record { record, version, .. } => {
                if let Some(lease) = record.lease(self.own.id) {
                    // The next decision distinguishes an own write from that of a clone.
                    let landed = self.own.unresolved && lease.renewals == self.own.renewals + 1;
                    if landed || tried.is_some_and(|tried| tried.is_same_write(lease)) {
                        self.own = self.own.having_written(Some(lease));
                    }
                }
                if record.kind == Kind::Session {
                    self.state.note_breaks(&record.breaks);
                }
                (self.record, self.version) = (*record, version);
                None
            }
            Content::Absent => Some(LossReason::RecordDeleted),
            Content::Unreadable { .. } => Some(LossReason::RecordUnreadable),
        }
    }

    fn patience(&self, attempts: u32) -> RetryPolicy {
        let (request, until) = (self.request_timeout, self.state.last_renewal());
        RetryPolicy { request, until, attempts }
    }

    /// Waits for `work`, and reports the end of the lease meanwhile: the deadline passes even if the store
    /// does not answer (hazard H11).
    async fn watching_deadline<T>(&self, work: impl Future<Output = T>) -> T {
        let clock = self.context.store.clock();
        let mut work = std::pin::pin!(work);
        loop {
            let next_check = clock.now().boot.plus(CLOCK_CHECK_INTERVAL);
            let wake = next_check.min(self.state.next_event());
            tokio::select! {
                biased;
                output = &mut work => return output,
                // The deadline of a lease that has ended lies in the past.
                () = clock.sleep_until(wake), if self.state.is_live() => self.state.apply_clock(),
            }
        }
    }
}

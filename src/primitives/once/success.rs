//! [`Success`]: work that has finished, on its way into the record.
//!
//! If this write is given up, the next caller repeats the work, so it has more patience than any
//! other. It needs no lease. While the run's entry is in the record, no other run has begun, and
//! one compare-and-swap can replace that entry by the result, however late it is (hazard H55).
//!
//! If the entry has gone, we acquire the key again like any other caller, and replace the new
//! entry instead. Another caller of this process may get the key first, such as a client's retry
//! that has waited through an outage. It finds the success among the [`UnrecordedSuccesses`], and
//! gives its entry to that instead of running the work. A success that we have given up on stays
//! there, so that calling again records it.
//!
//! If another process holds the key, we wait until it has a result or is free. That holder may not be
//! working at all: it may be a plain one, or a caller whose limits tell it to give the key back
//! (hazard H76).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto::lease::{LossReason, lost};
use proto::machine::{Snapshot, Update, Wait};
use proto::protocol::lock::why_entry_is_lost;
use proto::protocol::once;
use proto::protocol::once::{Completion, Standing};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::driver::{AcquireOutcome, LockTarget};
use crate::lease::guard::LockGuard;
use crate::lease::options::LockOptions;
use crate::runtime::clock::{ClockReading, WallTime};
use crate::runtime::mutex::Mutex;

/// For how long a success is tried beyond one TTL, by default. It is a judgment call: long enough
/// for a restart of the store or a renewal of credentials, and short enough that a caller whose
/// rights were withdrawn for good learns of that.
pub(super) const DEFAULT_RECORD_TIMEOUT: Duration = Duration::from_secs(300);

/// The successes of one store handle that are not known to be in their records, by their keys.
///
/// One that could not be recorded stays until its key is called again. No run can begin while the
/// store fails, so an outage adds only those that were in progress.
#[derive(Debug, Default)]
pub(crate) struct UnrecordedSuccesses {
    by_key: Mutex<HashMap<String, Arc<Success>>>,
    /// How many tasks are trying to record one of them.
    tasks: AtomicUsize,
}

/// Work that has finished, with all that it takes to record it.
#[derive(Debug)]
pub(super) struct Success {
    completion: Completion,
    /// The start of the period in which the work ran, if it has a schedule.
    period: Option<WallTime>,
    /// The token of the run that did the work.
    token: FencingToken,
    finished_at: ClockReading,
    /// The entry that the result is to replace: that of the run, or a later one of this process.
    entry: Mutex<HolderId>,
    /// The options with which we acquire the key again.
    options: LockOptions,
    /// For how long one call of `record` keeps trying.
    patience: Duration,
    /// The timeout of a request under the run's lease.
    request_timeout: Duration,
}

/// The result of [`Run::record`](super::Run::record).
#[derive(Debug)]
#[must_use = "the success may not be on record"]
#[non_exhaustive]
#[doc(hidden)]
pub struct Recording {
    /// As from [`Run::finish`](super::Run::finish). The success is in the record after `Ok`, and
    /// after [`ResultMissing`](ErrorKind::ResultMissing).
    pub outcome: Result<()>,
    /// Set if the run had lost its lease, whether or not its success is in the record now. A break
    /// that was still waiting for the run does not count.
    pub loss: Option<Error>,
}

/// What an attempt has achieved, unless the store has failed or the key is busy.
enum Progress {
    Recorded,
    /// The success has a new entry to replace.
    Reacquired,
    /// Another run has recorded its own result, or the record has left our period.
    Overtaken,
}

/// What the attempts have learned about the entries that are no longer in the record.
#[derive(Default)]
struct LostEntries {
    /// Why the first of them has gone.
    reason: Option<LossReason>,
    /// Whether one has left no trace. An earlier write of ours may then have replaced it by a
    /// result that has expired since.
    is_untraceable: bool,
}

/// Which kinds of failure to record a success the user has been told of. Only a repair while we still
/// try keeps the work from running again, so the cause must not wait for the final error.
#[derive(Default)]
struct Warnings {
    has_told_of_delay: bool,
    has_told_of_refusal: bool,
}

impl Warnings {
    /// The command and the package for Node.js rely on the names of these targets.
    fn on_failure(&mut self, key: &str, error: &Error) {
        let may_pass = error.is_transient()
            || matches!(error.kind(), ErrorKind::Busy | ErrorKind::Unconfirmed);
        if may_pass && !self.has_told_of_delay {
            self.has_told_of_delay = true;
            let cause = error.without_hint();
            tracing::warn!(target: "leaselock::outage", "{key}: the success is not recorded yet: {cause}");
        } else if !may_pass && !self.has_told_of_refusal {
            self.has_told_of_refusal = true;
            tracing::warn!(
                target: "leaselock::unrecorded",
                "{key}: the success is not recorded yet, and the work may run again unless this is \
                 repaired now: {error:#}"
            );
        }
    }
}

impl UnrecordedSuccesses {
    /// Lists `success`, unless a later run of the same key is listed.
    fn insert(&self, key: &str, success: &Arc<Success>) {
        let mut by_key = self.by_key.lock();
        if by_key.get(key).is_none_or(|listed| listed.token < success.token) {
            by_key.insert(key.to_owned(), Arc::clone(success));
        }
    }

    /// Removes `success`, but not another one that has taken its place.
    fn remove(&self, key: &str, success: &Arc<Success>) {
        let mut by_key = self.by_key.lock();
        if by_key.get(key).is_some_and(|listed| Arc::ptr_eq(listed, success)) {
            by_key.remove(key);
        }
    }

    /// Whether a task is still trying to record one of them.
    pub(crate) fn is_any_being_tried(&self) -> bool {
        self.tasks.load(Ordering::SeqCst) > 0
    }

    /// Whether a success of `key` is still to be recorded.
    pub(super) fn contains(&self, key: &str) -> bool {
        self.by_key.lock().contains_key(key)
    }

    /// Forgets the success of a key that has been found to have a result.
    pub(super) fn on_done(&self, key: &str) {
        self.by_key.lock().remove(key);
    }

    /// Decides what becomes of a key that a caller has acquired. Returns its `guard` if the work
    /// has to run. If this process has done that work already, the guard's entry is used to record
    /// it, in a task of the library.
    pub(super) fn on_acquired(
        self: &Arc<Self>,
        target: &LockTarget,
        guard: LockGuard,
    ) -> Option<LockGuard> {
        let Some(success) = self.by_key.lock().get(&target.name).cloned() else {
            return Some(guard);
        };
        if success.has_outlived_retention(target) || success.is_superseded(target) {
            self.remove(&target.name, &success);
            return Some(guard);
        }

        success.move_to(guard);
        let recording = success.record(target.clone(), Arc::clone(self));
        // The caller goes on waiting for the key, and so gets the result from the record.
        target.client.spawn_inline(async move { drop(recording.await) });
        None
    }

    /// Ends `guard` at once, and returns the future that replaces its entry by `completion`. The
    /// success is tried for one TTL and `timeout` more.
    pub(super) fn record(
        self: Arc<Self>,
        target: LockTarget,
        guard: LockGuard,
        completion: Completion,
        period: Option<WallTime>,
        options: LockOptions,
        timeout: Duration,
    ) -> impl Future<Output = Recording> + Send + 'static {
        let config = &guard.state.config;
        let success = Arc::new(Success {
            completion,
            period,
            token: guard.token(),
            finished_at: target.client.store.clock.now(),
            entry: Mutex::new(guard.id()),
            options,
            patience: config.ttl.saturating_add(timeout),
            request_timeout: config.request_timeout,
        });
        self.insert(&target.name, &success);

        let loss = match guard.leave_entry() {
            // Callers take a loss to mean that another run may have overlapped theirs. A break
            // leaves the entry in place, which rules that out. If it has gone too, we find that
            // when we write.
            Some(LossReason::Broken { .. }) | None => None,
            Some(reason) => Some(lost(&reason)),
        };
        async move {
            let recording = success.record(target, self).await;
            Recording { outcome: recording.outcome, loss: loss.or(recording.loss) }
        }
    }
}

impl Success {
    /// Tries to record this success until that is done, another run has a result, or the patience
    /// is used up.
    async fn record(
        self: Arc<Self>,
        target: LockTarget,
        unrecorded: Arc<UnrecordedSuccesses>,
    ) -> Recording {
        let store = Arc::clone(&target.client.store);
        let give_up_at = store.clock.now().boot.plus(self.patience);
        let mut backoff = store.backoff();
        let mut lost_entries = LostEntries::default();
        let mut warnings = Warnings::default();

        // The first attempt needs no read, because the machine still knows the record. It keeps
        // the lease's timeout, so that a request which hangs is repeated before that lease ends.
        let mut update = Update {
            needs_fresh_read: false,
            request_timeout: self.request_timeout,
            ..Update::DEFAULT
        };

        unrecorded.tasks.fetch_add(1, Ordering::SeqCst);
        let outcome = loop {
            let error = match self.attempt(&target, update, &mut lost_entries).await {
                Ok(Progress::Reacquired) => continue,
                Ok(Progress::Recorded) => {
                    unrecorded.remove(&target.name, &self);
                    break Ok(());
                }
                Ok(Progress::Overtaken) => {
                    unrecorded.remove(&target.name, &self);
                    break Err(lost_entries.overtaken_error());
                }
                Err(error) => error,
            };

            // Even a denial is retried, since credentials can come back (hazard H20). But a store
            // handle that was shut down acquires nothing, and a task that has ended stays so.
            let now = store.clock.now().boot;
            let is_final = matches!(error.kind(), ErrorKind::ShutDown | ErrorKind::Internal);
            if is_final || now >= give_up_at {
                break Err(not_recorded_error(&target.name, error));
            }
            warnings.on_failure(&target.name, &error);
            update = Update::DEFAULT;
            store.clock.sleep_until(now.plus(backoff.next_delay())).await;
        };
        unrecorded.tasks.fetch_sub(1, Ordering::SeqCst);

        Recording { outcome, loss: lost_entries.reason.as_ref().map(lost) }
    }

    /// Replaces the entry by the result. If it has gone, tries once to get another.
    async fn attempt(
        &self,
        target: &LockTarget,
        update: Update,
        lost_entries: &mut LostEntries,
    ) -> Result<Progress> {
        let entry = self.entry();
        let finish = {
            let name = target.name.clone();
            let completion = self.completion.clone();
            let period = self.period;
            move |snapshot: &Snapshot, now| {
                let Some(current) = snapshot.readable(&name)? else { return Ok(None) };
                Ok(once::finish_in_period(current, entry, period, &completion, now))
            }
        };
        let updated = target.record()?.update(update, finish).await?;
        if updated.sent.is_some() {
            return Ok(Progress::Recorded);
        }

        let record = updated.snapshot.record();
        match once::standing(record, entry) {
            // An earlier write of ours was applied, although it seemed to have failed.
            Standing::Recorded => return Ok(Progress::Recorded),
            Standing::Removed => {}
            Standing::Unknown => lost_entries.is_untraceable = true,
        }
        let reason = match record {
            Some(record) => why_entry_is_lost(record, entry).into(),
            None => LossReason::RecordDeleted,
        };
        lost_entries.reason.get_or_insert(reason);

        match target.acquire(&self.options, Wait::Try).await? {
            AcquireOutcome::Acquired(guard) if self.is_superseded(target) => {
                // The call starts the release. Its future would only report the outcome.
                drop(guard.abandon());
                Ok(Progress::Overtaken)
            }
            AcquireOutcome::Acquired(guard) => {
                self.move_to(guard);
                Ok(Progress::Reacquired)
            }
            // The run in our way is a caller of this process that has given its entry to us.
            _ if self.entry() != entry => Ok(Progress::Reacquired),
            AcquireOutcome::Busy(snapshot, _) if !self.is_superseded(target) => {
                Err(Error::busy(*snapshot.info(&target.name)))
            }
            AcquireOutcome::Busy(..) | AcquireOutcome::Done(_) => Ok(Progress::Overtaken),
        }
    }

    fn entry(&self) -> HolderId {
        *self.entry.lock()
    }

    /// Makes the entry of `guard` the one that the result replaces.
    fn move_to(&self, guard: LockGuard) {
        *self.entry.lock() = guard.id();
        guard.leave_entry();
    }

    /// Whether the result would have expired by now. The next caller then wants the work again.
    fn has_outlived_retention(&self, target: &LockTarget) -> bool {
        let age = target.client.store.clock.now().since(self.finished_at);
        self.completion.retention.is_some_and(|retention| age >= retention)
    }

    /// Asks [`once::is_superseded`] about the record that this process has just tried to
    /// acquire. A success is also superseded once the record has left its period (hazard H74).
    fn is_superseded(&self, target: &LockTarget) -> bool {
        let record = target.record().ok().and_then(|handle| handle.last_seen());
        record.is_some_and(|record| {
            record.period_start() != self.period || once::is_superseded(&record, self.token)
        })
    }
}

impl LostEntries {
    /// The error for a success that has met another run.
    fn overtaken_error(&self) -> Error {
        let loss = lost(self.reason.as_ref().expect("only a run without its entry is overtaken"));
        if !self.is_untraceable {
            return loss;
        }
        // `Lost` would claim that the result has never been in the record.
        let message = "the work was done, but other runs have followed it, and the record no longer \
                       shows whether its success was recorded";
        Error::new(ErrorKind::Unconfirmed, message).caused_by(loss)
    }
}

fn not_recorded_error(key: &str, cause: Error) -> Error {
    let message =
        format!("the work of {key:?} was done, but the store did not confirm its success");
    let hint = "call this key again with the same store object, which records the success without \
                running the work";
    Error::new(ErrorKind::Unconfirmed, message).with_hint(hint).caused_by(cause)
}

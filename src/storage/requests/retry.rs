//! The way of a conditional write that was not acknowledged: read back, and retry until its outcome is known.

use std::time::Duration;

use crate::runtime::backoff::Backoff;
use crate::storage::requests::failure::Failure;
use crate::storage::{
    ConditionalWrite, RecordStore, RetryPolicy, USUAL_REQUEST, Version, WriteOutcome,
};
use crate::types::error::{ErrorKind, Result};

/// The attempts of one read or write.
pub(crate) struct Retries<'a> {
    store: &'a RecordStore,
    backoff: Backoff,
    policy: RetryPolicy,
    /// Whether the store refused every copy of the write, as far as this process can know.
    pub(crate) all_refused: bool,
}

impl<'a> Retries<'a> {
    pub(crate) fn new(store: &'a RecordStore, policy: RetryPolicy) -> Self {
        Self { store, backoff: store.backoff(), policy, all_refused: true }
    }

    /// Finds the outcome of a write whose first attempt ended in `failure`.
    ///
    /// A refusal or a failure proves nothing. A client, a proxy or a load balancer may have sent the request
    /// twice, and may report the outcome of the second copy (hazards H1, H4, H5). So this function reads the
    /// object back. `recognise` returns the object's version, if it exists, and whether it is this write.
    ///
    /// While the object is still as expected, the write may yet be applied. Then the same bytes are sent again
    /// under the same condition: the store applies at most one copy.
    pub(crate) async fn resolve<T, F: Future<Output = Result<T>>>(
        &mut self,
        write: &ConditionalWrite<'_>,
        mut failure: Failure,
        read: impl Fn(Duration) -> F,
        recognise: impl Fn(&T) -> Option<(&Version, bool)>,
    ) -> WriteOutcome<T> {
        let key = write.key;
        let resolved = |how: &'static str| {
            metrics::counter!("leaselock_ambiguous_writes_total", "resolved" => how).increment(1);
        };
        let unknown = |error| {
            resolved("unknown");
            WriteOutcome::Unknown(error)
        };
        let mut may_be_applied = false;
        for attempt in 1.. {
            tracing::debug!(%key, attempt, ?failure, "a write was not acknowledged");
            may_be_applied |= failure.may_have_been_applied();
            self.all_refused &= failure.is_refusal() || !failure.may_have_been_applied();
            if may_be_applied {
                // Even denied access may pass, but an unreadable object stays unreadable.
                let found = match self.read(&read, |it| it != ErrorKind::UnreadableRecord).await {
                    Ok(found) => found,
                    Err(error) => return unknown(error.caused_by(failure.into_error(key))),
                };
                match (recognise(&found), write.expected) {
                    (Some((version, true)), _) => {
                        resolved("won");
                        return WriteOutcome::Applied(version.clone());
                    }
                    (None, None) => {}
                    (Some((version, _)), Some(expected)) if version.is(expected) => {}
                    _ => {
                        if matches!(failure, Failure::Unclear(_)) {
                            resolved("lost");
                        }
                        self.store.overtaken(key);
                        return WriteOutcome::Conflict(found);
                    }
                }
            }
            let can_retry = may_be_applied || failure.is_transient();
            if !can_retry || !self.pause_after(attempt).await {
                break;
            }
            failure = match self.store.attempt(write, self.policy).await {
                Ok(version) => return WriteOutcome::Applied(version),
                Err(failure) => failure,
            };
        }
        let error = failure.into_error(key);
        if may_be_applied { unknown(error) } else { WriteOutcome::Failed(error) }
    }

    /// Reads until a read succeeds, the policy allows no more attempts, or `can_retry` refuses an error.
    pub(crate) async fn read<T, F: Future<Output = Result<T>>>(
        &mut self,
        read: impl Fn(Duration) -> F,
        can_retry: fn(ErrorKind) -> bool,
    ) -> Result<T> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let left = self.policy.until.since(self.store.clock.now().boot).max(USUAL_REQUEST);
            match read(self.policy.request.min(left)).await {
                Err(error) if can_retry(error.kind()) && self.pause_after(attempt).await => {}
                result => return result,
            }
        }
    }

    /// Sleeps before another attempt. Returns false if the policy allows none.
    async fn pause_after(&mut self, attempt: u32) -> bool {
        let clock = &self.store.clock;
        let resume = clock.now().boot.plus(self.backoff.next());
        if attempt >= self.policy.attempts || resume >= self.policy.until {
            return false;
        }
        clock.sleep_until(resume).await;
        // The process may have been frozen, and the sleep longer than planned (hazard H7).
        clock.now().boot < self.policy.until
    }
}

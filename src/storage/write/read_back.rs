//! Determines the outcome of a conditional write that wasn't acknowledged.
//!
//! Most errors don't prove that a write failed. After a timeout, the store may have applied it, or
//! may still do so. Even "precondition failed" proves nothing: a client, proxy or load balancer may
//! have sent the request twice, and returned the response to the duplicate, which conflicted with
//! the original (hazards H1, H4, H5). So unless the error proves that the write had no effect, such
//! as a failure to connect, we *read the object back*:
//!
//! | the store holds | so our write | result |
//! | --- | --- | --- |
//! | our write | was applied | [`WriteOutcome::Applied`] |
//! | what the write expects | may still be in flight | resend the same bytes |
//! | anything else | can no longer be applied | [`WriteOutcome::Conflict`] |
//!
//! Resending is safe because all attempts have the same condition, so the store applies at most
//! one. If time runs out first, the outcome is [`WriteOutcome::Unknown`].

use std::time::Duration;

use leaselock_io::runtime::clock::BootTime;
use leaselock_io::transport::Transport;
use leaselock_io::transport::error::RequestError;
use leaselock_io::transport::transfers::Transfers;
use proto::storage::{Read, RetryPolicy, USUAL_REQUEST, Version, WriteOutcome, is_throttled};
use proto::types::backoff::Backoff;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::Nonce;

use crate::storage::check::verifier::Verifier;
use crate::storage::write::attempt::ConditionalWrite;

/// What a read-back found in the store.
pub(in crate::storage) enum Found<'a> {
    Nothing,
    /// The write whose outcome we're determining.
    OurWrite(&'a Version),
    /// Any other write, possibly the one that ours is meant to replace.
    OtherWrite(&'a Version),
}

impl<'a> Found<'a> {
    /// Classifies an unconditional `read` of a record, where `nonce` identifies our write.
    pub(in crate::storage) fn in_read(read: &'a Read, nonce: Nonce) -> Self {
        let is_ours = read.record.as_ref().is_some_and(|record| record.nonce == nonce);
        // Only a missing object has no version. A corrupt one has a version but no record, and
        // counts as another process's write.
        match &read.version {
            None => Self::Nothing,
            Some(version) if is_ours => Self::OurWrite(version),
            Some(version) => Self::OtherWrite(version),
        }
    }

    /// Whether the precondition of `write` still holds: the store has the expected version, or has
    /// nothing if `write` is a create.
    pub(in crate::storage) fn is_expected_by(&self, write: &ConditionalWrite<'_>) -> bool {
        match self {
            Self::Nothing => write.expected.is_none(),
            Self::OurWrite(_) => false,
            Self::OtherWrite(version) => write.expected.is_some_and(|it| version.is(it)),
        }
    }
}

/// Retry state for one read or write. All attempts share the same backoff and policy.
pub(in crate::storage) struct Retries<'a> {
    transport: &'a Transport,
    backoff: Backoff,
    policy: RetryPolicy,
    transfers: Option<&'a Transfers>,
    /// When the first attempt failed.
    failing_since: Option<BootTime>,
    /// See [`Self::were_all_rejected`].
    all_rejected: bool,
}

impl<'a> Retries<'a> {
    pub(in crate::storage) fn new(transport: &'a Transport, policy: RetryPolicy) -> Self {
        Self {
            transport,
            backoff: transport.backoff(),
            policy,
            transfers: None,
            failing_since: None,
            all_rejected: true,
        }
    }

    /// Lets the time spent on `transfers` extend the policy's deadline.
    pub(in crate::storage) fn with_transfers(self, transfers: &'a Transfers) -> Self {
        Self { transfers: Some(transfers), ..self }
    }

    /// Returns the deadline after which no new attempt starts.
    fn until(&self) -> BootTime {
        match self.transfers {
            Some(transfers) => transfers.extended(self.policy.until),
            None => self.policy.until,
        }
    }

    /// Whether every attempt at the write either got "precondition failed" or definitely had no
    /// effect. If requests can't be duplicated, this proves that the write was never applied.
    pub(in crate::storage) fn were_all_rejected(&self) -> bool {
        self.all_rejected
    }

    /// Determines the outcome of a `write` whose first attempt ended in `error`.
    ///
    /// `read` reads the object within the given timeout, and `recognise` identifies whose write it
    /// returned.
    pub(in crate::storage) async fn resolve<T, F: Future<Output = Result<T>>>(
        &mut self,
        verifier: &Verifier,
        write: &ConditionalWrite<'_>,
        mut error: RequestError,
        read: impl Fn(Duration) -> F,
        recognise: impl Fn(&T) -> Found<'_>,
    ) -> WriteOutcome<T> {
        let key = write.key;

        // Never reset this. A later attempt that definitely fails says nothing about an earlier
        // one, which may still be in flight.
        let mut may_be_applied = false;

        for attempt in 1.. {
            tracing::debug!(%key, attempt, failure = ?error, "a write was not acknowledged");
            if error.may_have_been_applied() {
                may_be_applied = true;
                // After a timeout or similar error, this attempt may itself have been applied. The
                // caller then can't conclude from a conflict that the write never took effect.
                if !error.is_precondition_failure() {
                    self.all_rejected = false;
                }
            }

            if may_be_applied || error.is_object_immutable() {
                // The outcome stays unknown without this read, so retry even if access is denied:
                // expired credentials may be refreshed. Don't retry if the object is unreadable
                // (say, corrupt fence metadata) or the store sends no versions, since those errors
                // would just repeat.
                let can_retry = |error: &Error| {
                    !matches!(error.kind(), ErrorKind::UnreadableRecord | ErrorKind::UnfitStore)
                };
                let current = match self.read(&read, can_retry).await {
                    Ok(current) => current,
                    Err(read_error) => return unknown(read_error.caused_by(error.into_error(key))),
                };

                let found = recognise(&current);
                if let Found::OurWrite(version) = found {
                    count_ambiguous_write("won");
                    verifier.on_write_read_back(self.transport, version);
                    return WriteOutcome::Applied(version.clone());
                }
                // Once the precondition no longer holds, no attempt can be applied, so resending is
                // pointless. While it does hold, we can't report a conflict or a failure, because
                // the write could be applied right after we did (hazard H6).
                if !found.is_expected_by(write) {
                    // Don't count an ordinary conflict as ambiguous.
                    if matches!(error, RequestError::Indeterminate(_)) {
                        count_ambiguous_write("lost");
                    }
                    // Another process has written since our last write, so our next one needn't be
                    // paced.
                    self.transport.pacer().on_foreign_write(key);
                    return WriteOutcome::Conflict(current);
                }
            }

            // At this point, either no attempt can have been applied or the precondition still
            // holds. Stop on a permanent error, unless an earlier attempt may still be applied. In
            // that case keep trying, because only a change to the object can settle the outcome.
            let is_permanent = !error.is_transient() || error.is_store_full();
            if is_permanent && !may_be_applied {
                break;
            }
            // A server that ran out of space may have applied part of the write. But it did
            // respond, so nothing is in flight for further attempts to settle.
            if attempt == 1 && error.is_store_full() {
                break;
            }
            if self.back_off(attempt, error.is_throttled()).await == NextAttempt::Forbidden {
                break;
            }
            error = match write.send(self.transport, verifier, self.policy).await {
                Ok(version) => return WriteOutcome::Applied(version),
                Err(error) => error,
            };
        }

        // A precondition failure reaches here only if the read-back showed that the condition still
        // holds.
        let error = error.into_error_of_unopposed_write(key);
        // `Failed` guarantees that the write never takes effect. If we returned it with an attempt
        // possibly in flight, the caller could leave behind an entry that is never removed.
        if may_be_applied { unknown(error) } else { WriteOutcome::Failed(error) }
    }

    /// Calls `read` with a timeout until it succeeds, `can_retry` rejects its error, or the policy
    /// allows no more attempts.
    pub(in crate::storage) async fn read<T, F: Future<Output = Result<T>>>(
        &mut self,
        read: impl Fn(Duration) -> F,
        can_retry: fn(&Error) -> bool,
    ) -> Result<T> {
        let mut attempt = 0;
        loop {
            attempt += 1;

            // A write that timed out may have used up all the time. Still give its read-back a
            // usable timeout, or it would fail immediately and leave the outcome unknown.
            let time_left = self.until().since(self.transport.now()).max(USUAL_REQUEST);
            let error = match read(self.policy.request.min(time_left)).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            // The caller expects this error to repeat, so retrying would only delay reporting it.
            if !can_retry(&error) {
                return Err(error);
            }
            if self.back_off(attempt, is_throttled(&error)).await == NextAttempt::Forbidden {
                return Err(error);
            }
        }
    }

    /// Sleeps before the next attempt, unless the policy allows no more after `attempts_made`.
    async fn back_off(&mut self, attempts_made: u32, was_throttled: bool) -> NextAttempt {
        let now = self.transport.now();
        let resume = now.plus(self.backoff.next_delay());
        let failing_since = *self.failing_since.get_or_insert(now);
        let may_retry_throttled =
            was_throttled && resume.since(failing_since) < self.policy.throttling_retry_timeout;
        let has_attempts_left = attempts_made < self.policy.attempts || may_retry_throttled;

        // Give up now if the sleep would end after `until`, since no attempt could follow it.
        // Callers whose clock can't sleep allow one attempt and a zero `throttling_retry_timeout`,
        // so they also return here instead of sleeping forever.
        if !has_attempts_left || resume >= self.until() {
            return NextAttempt::Forbidden;
        }

        self.transport.clock().sleep_until(resume).await;

        // Check the clock again: if the process was frozen during the sleep, it could otherwise
        // send a write long after the caller's deadline (hazard H7).
        if self.transport.now() < self.until() {
            NextAttempt::Allowed
        } else {
            NextAttempt::Forbidden
        }
    }
}

#[derive(PartialEq, Eq)]
enum NextAttempt {
    Allowed,
    Forbidden,
}

/// Gives up on determining a write's outcome, and counts it in the ambiguous-writes metric. The
/// caller must assume that the write may still be applied.
fn unknown<T>(error: Error) -> WriteOutcome<T> {
    count_ambiguous_write("unknown");
    WriteOutcome::Unknown(error)
}

/// Counts an unacknowledged write by its resolution: "won" if a read-back found it, "lost" if the
/// object changed some other way, and "unknown" if we gave up. This only affects the metric.
fn count_ambiguous_write(resolution: &'static str) {
    metrics::counter!("leaselock_ambiguous_writes_total", "resolved" => resolution).increment(1);
}

//! Hedges record writes: decides which extra request to send when a write is unusually slow.
//!
//! A copy has the same bytes, nonce and condition as the original, so the store applies at most one
//! of them. To the store and other processes, it's just a duplicate that any proxy might send
//! (hazard H1). The difference is that the slower request is often still in flight when we report
//! the outcome. If it's a create and the object is then deleted, it would resurrect the object
//! (hazard H71). The hedge therefore depends on how soon the object can be deleted:
//!
//! | object | deleted | hedge |
//! | --- | --- | --- |
//! | the record of a lock or a `once` | at least an hour after its last write | a copy |
//! | a ticket | as soon as its owner is done | only a read, in case just the response is slow |
//! | a scratch object | immediately | none; a check also needs to see every attempt |

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock_io::transport::hedge::{Certainty, Class};
use proto::record::Kind;
use proto::storage::{RetryPolicy, WriteOutcome};
use proto::types::holder::Nonce;

use crate::storage::key;
use crate::storage::records::store::RecordStore;
use crate::storage::write::attempt::ConditionalWrite;
use crate::storage::write::read_back::Found;

/// The extra request sent alongside a slow write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hedge {
    Copy,
    Read,
}

impl RecordStore {
    /// Sends `write`, hedging it if it's slow, and determines its outcome. `nonce` is that of the
    /// record being written.
    pub(super) async fn send_hedged(
        &self,
        write: &ConditionalWrite<'_>,
        nonce: Nonce,
        policy: RetryPolicy,
    ) -> WriteOutcome {
        let has_failed = &AtomicBool::new(false);
        let original = move || async move {
            match write.send(&self.transport, &self.verifier, policy).await {
                Ok(version) => WriteOutcome::Applied(version),
                Err(error) => {
                    has_failed.store(true, Ordering::Relaxed);
                    // Boxed, so that the rare path does not enlarge the future of every write.
                    Box::pin(self.read_back(write, nonce, error, policy)).await
                }
            }
        };
        let copy = move || {
            // Don't hedge after an error: the read-back decides whether to write again. Don't hedge
            // past the deadline either, or a process that was frozen could send the write much too
            // late (hazard H7).
            if has_failed.load(Ordering::Relaxed) || self.transport.now() >= policy.until {
                return None;
            }
            let hedge = self.hedge_for(write)?;
            Some(async move {
                match hedge {
                    Hedge::Copy => self.send_copy(write, nonce, policy).await,
                    Hedge::Read => {
                        // Accept only `Applied`. Reporting a conflict would end the wait with the
                        // write still in flight, and it could then arrive after its sender had
                        // deleted the ticket.
                        let outcome = self.look_up(write, nonce, policy.request).await;
                        outcome.filter(|outcome| matches!(outcome, WriteOutcome::Applied(_)))
                    }
                }
            })
        };

        let certainty = |outcome: &WriteOutcome| match outcome {
            // A conflict means that a read showed the expected version to be gone. Both requests
            // are conditional on that version, so neither can still be applied.
            WriteOutcome::Applied(_) | WriteOutcome::Conflict(_) => Certainty::Clear,
            WriteOutcome::Unknown(_) => Certainty::Unclear,
            WriteOutcome::Failed(_) => Certainty::NotApplied,
        };
        self.transport.hedged(Class::Write, original, copy, certainty).await
    }

    fn hedge_for(&self, write: &ConditionalWrite<'_>) -> Option<Hedge> {
        // A paced write may be slow because we delayed it ourselves, and a copy would be throttled.
        if self.transport.pacer().earliest_write(write.key, self.transport.now()).is_some() {
            return None;
        }
        if key::kind_of(write.key) == Kind::Ticket {
            return Some(Hedge::Read);
        }
        // Require a verified store: only the condition stops a late copy from overwriting newer
        // versions (hazard H52).
        let is_scratch = write.key.prefix_matches(&self.transport.scratch_folder());
        if self.check().is_verified() && !is_scratch { Some(Hedge::Copy) } else { None }
    }

    /// Sends `write` a second time. Returns `None` if this attempt definitely had no effect.
    async fn send_copy(
        &self,
        write: &ConditionalWrite<'_>,
        nonce: Nonce,
        policy: RetryPolicy,
    ) -> Option<WriteOutcome> {
        let error = match write.send(&self.transport, &self.verifier, policy).await {
            Ok(version) => return Some(WriteOutcome::Applied(version)),
            Err(error) if error.may_have_been_applied() => error,
            Err(_) => return None,
        };
        // A 412 usually means that the original was applied, and a 409 that it's being applied
        // right now (hazard H4). Don't retry, since the original has its own retries.
        let outcome = self.look_up(write, nonce, policy.request).await;
        Some(outcome.unwrap_or_else(|| WriteOutcome::Unknown(error.into_error(write.key))))
    }

    /// Reads the record once. Returns the outcome of `write`, or `None` if the read doesn't settle
    /// it.
    async fn look_up(
        &self,
        write: &ConditionalWrite<'_>,
        nonce: Nonce,
        timeout: Duration,
    ) -> Option<WriteOutcome> {
        let read = self.read(write.key, None, write.on_absence(), timeout).await.ok()?;
        match Found::in_read(&read, nonce) {
            Found::OurWrite(version) => {
                self.verifier.on_write_read_back(&self.transport, version);
                Some(WriteOutcome::Applied(version.clone()))
            }
            found if found.is_expected_by(write) => None,
            _ => Some(WriteOutcome::Conflict(Box::new(read))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;
    use object_store::path::Path;

    use super::*;
    use crate::storage::open::{self, OpenOptions};

    fn store(is_verified: bool) -> RecordStore {
        let options = OpenOptions { check: !is_verified, ..OpenOptions::default() };
        open::object_store(Arc::new(InMemory::new()), options).unwrap().0
    }

    fn hedge(store: &RecordStore, key: &str) -> Option<Hedge> {
        let (body, attributes) = Default::default();
        let key = &Path::from(key);
        store.hedge_for(&ConditionalWrite {
            key,
            expected: None,
            body,
            attributes,
            kms_key: None,
            transfers: None,
        })
    }

    #[test]
    fn only_records_that_stay_get_a_copy() {
        let store = store(true);
        assert_eq!(hedge(&store, "x.lock"), Some(Hedge::Copy));
        assert_eq!(hedge(&store, ".leaselock/queue/x.lock/1.ticket"), Some(Hedge::Read));
        assert_eq!(hedge(&store, ".leaselock/check-1/x.lock"), None);
    }

    #[test]
    fn store_that_may_ignore_conditions_gets_no_copy() {
        assert_eq!(hedge(&store(false), "x.lock"), None);
    }

    #[test]
    fn throttled_object_gets_no_copy() {
        let store = store(true);
        store.transport.pacer().on_throttled(&Path::from("x.lock"), store.transport.now());
        assert_eq!(hedge(&store, "x.lock"), None);
    }
}

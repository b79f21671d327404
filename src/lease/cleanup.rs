//! Removal of what an acquisition left on record although no guard uses it.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::lease::context::Context;
use crate::lease::first_token::token_start;
use crate::lease::host::Bell;
use crate::lease::options::UNHURRIED;
use crate::lease::state::LeaseState;
use crate::protocol::expiry::contender_wait;
use crate::protocol::lock::void_entry;
use crate::record::{Kind, Lease, Record, key};
use crate::runtime::clock::BootTime;
use crate::storage::{CasOutcome, Content, RetryPolicy, Version};
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// An entry, a ticket or a late write of an acquisition that no guard uses.
pub(crate) struct StaleEntry {
    pub(crate) context: Arc<Context>,
    pub(crate) key: Path,
    pub(crate) id: HolderId,
    pub(crate) ttl: Duration,
    pub(crate) request_timeout: Duration,
    /// The session that keeps the entry valid. Without a session, the entry expires.
    pub(crate) session: Option<Arc<LeaseState>>,
    /// End of the minimum hold: the entry stays on record until then.
    pub(crate) stays_until: BootTime,
    pub(crate) late_write: Option<LateWrite>,
}

/// A write whose outcome is unknown: it may still land.
pub(crate) enum LateWrite {
    /// Creates the record.
    Create { kind: Kind, limit: u32 },
    /// Replaces this version.
    Replace(Version),
}

impl StaleEntry {
    /// Removes the entry and the ticket, and prevents the late write. Retries until the entry has expired or,
    /// under a session, until the session has ended (hazard H26).
    pub(crate) async fn clear(self) {
        let store = &self.context.store;
        let clock = store.clock();
        let expiry = clock.now().boot.plus(contender_wait(self.ttl));
        let mut backoff = store.backoff();
        while self.is_valid() && (self.session.is_some() || clock.now().boot < expiry) {
            if clock.now().boot >= self.stays_until {
                match self.try_to_clear().await {
                    Ok(Some(_)) => return,
                    Ok(None) => {}
                    Err(error) => {
                        tracing::debug!(key = %self.key, %error, "a stale entry was not removed");
                    }
                }
            }
            clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
        }
        if self.session.is_none() {
            tracing::warn!(key = %self.key, "an abandoned acquisition was left to expire");
        }
    }

    /// Whether its session, if it has one, keeps the entry valid.
    pub(super) fn is_valid(&self) -> bool {
        self.session.as_ref().is_none_or(|session| session.is_held())
    }

    /// Clears the record with one attempt. Returns the present holder, or `None` if another writer came first.
    pub(super) async fn try_to_clear(&self) -> Result<Option<Option<HolderId>>> {
        let (store, request) = (&self.context.store, self.request_timeout);
        let existed = !matches!(self.late_write, Some(LateWrite::Create { .. }));
        let read = store.read_given(existed, &self.key, request).await?;
        let (nonce, now) = (store.nonce(), store.clock().now());
        let (version, record) = match (&read.content, &self.late_write) {
            (Content::Record { record, version, .. }, late_write) => {
                // An entry that lingers for its minimum hold expires by its own time.
                // An entry that has left its session belongs to another process of this machine.
                let is_own = |lease: &Lease| {
                    lease.released_at.is_none()
                        && (self.session.is_none() || lease.session.is_some())
                };
                let holds = record.lease(self.id).is_some_and(is_own);
                let may_land =
                    matches!(late_write, Some(LateWrite::Replace(old)) if version.is(old));
                if !holds && record.ticket(self.id).is_none() && !may_land {
                    return Ok(Some(record.holders.first().map(|lease| lease.id)));
                }
                let without = void_entry(record, self.id, nonce, now.wall);
                (Some(version), without)
            }
            (Content::Absent, Some(LateWrite::Create { kind, limit })) => {
                let start = token_start(store, read.now, request).await?;
                let mut free = Record::free_of(*kind, start, nonce);
                free.limit = *limit;
                (None, free)
            }
            (Content::Absent | Content::Unreadable { .. }, _) => return Ok(Some(None)),
        };
        let patience = RetryPolicy { request, until: now.boot.plus(request), attempts: 1 };
        let swapped = store.swap(&self.key, version, &record, patience).await?;
        let applied = matches!(swapped, CasOutcome::Applied { .. });
        if applied && let Content::Record { record: before, .. } = &read.content {
            Bell::ring(&self.context, &self.key, before, &record);
        }
        Ok(applied.then(|| record.holders.first().map(|lease| lease.id)))
    }
}

/// Deletes the record of a session that has ended: a missing record means the same. If the store denies the
/// deletion, the record stays.
pub(crate) async fn forget(context: &Context, name: &str) {
    if let Ok(key) = key::key_of(Kind::Session, context.store.prefix(), name) {
        context.store.delete(&key, UNHURRIED).await;
    }
}

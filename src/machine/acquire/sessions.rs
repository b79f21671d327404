//! Remembers which sessions of other processes are alive.
//!
//! A ticket, and an entry under a session, is valid for as long as its session is. The lock's
//! record does not say whether that is so: it takes a read of the session's own record. The
//! protocol stops with [`CheckSession`](crate::protocol::lock::AcquireDecision::CheckSession) when
//! it needs such an answer, we look it up and put it here, and the decision is made again.
//!
//! Believing wrongly that a session is alive only makes us wait longer. "Ended" is what lets us
//! take a lock, so it only ever comes from the store, and it is final.

use crate::machine::io::SessionLiveness;
use crate::machine::snapshot::Snapshot;
use crate::protocol::expiry::{Expiry, SessionStatus, Sessions};
use crate::types::holder::HolderId;
use crate::types::time::BootTime;

#[derive(Clone, Debug, Default)]
pub(super) struct SessionCache {
    sessions: Vec<CachedSession>,
    /// Whether the last decision has stopped to wait for a query.
    is_mid_decision: bool,
}

#[derive(Clone, Copy, Debug)]
struct CachedSession {
    id: HolderId,
    /// `None` if the session has ended.
    liveness: Option<SessionLiveness>,
}

impl SessionCache {
    /// Remembers what we have found out about the session `id`, where `None` means that it has
    /// ended. The protocol only asks about a session that is missing here, so there is no older
    /// result to replace.
    pub(super) fn insert(&mut self, id: HolderId, liveness: Option<SessionLiveness>) {
        self.sessions.push(CachedSession { id, liveness });
    }

    /// Notes that the decision will go on after a query of any kind, so that the next
    /// `begin_decision` keeps the results that it has collected so far.
    pub(super) fn on_query_sent(&mut self) {
        self.is_mid_decision = true;
    }

    /// Forgets the results that are too old, unless this continues a decision after a query.
    ///
    /// One admission can depend on several sessions, which we look up one at a time. If the first
    /// result could expire while we fetch the last, we might loop for ever on a slow store. So
    /// results expire only between decisions.
    pub(super) fn begin_decision(&mut self, snapshot: &Snapshot, now: BootTime) {
        if self.is_mid_decision {
            self.is_mid_decision = false;
            return;
        }
        // A session that has ended stays so and is kept. A live one is forgotten when its time is
        // up, which makes the next decision read it again. Otherwise we would never notice its
        // death.
        self.sessions.retain(|session| session.trusted_until(snapshot).is_none_or(|end| now < end));
    }

    /// The results in the form that the protocol takes.
    pub(super) fn statuses(&self, snapshot: &Snapshot) -> Sessions {
        let status = |session: &CachedSession| match session.trusted_until(snapshot) {
            Some(until) => SessionStatus::Open(Expiry::AliveUntil(until)),
            None => SessionStatus::Ended,
        };
        self.sessions.iter().map(|session| (session.id, status(session))).collect()
    }
}

impl CachedSession {
    /// When we have to read a live session again. `None` if it has ended.
    ///
    /// Normally that is when it would expire. But if the lock's only holder dies, the time to its
    /// expiry runs from when we first saw its last renewal. So we read that session after each
    /// renewal, or a takeover could take two TTLs.
    fn trusted_until(&self, snapshot: &Snapshot) -> Option<BootTime> {
        let liveness = self.liveness?;
        match snapshot.record().map(|record| &record.holders[..]) {
            Some([holder]) if holder.session == Some(self.id) => {
                Some(liveness.renewed_by.min(liveness.until))
            }
            // The session of a waiter, or of one among several holders, is not worth those extra
            // reads.
            _ => Some(liveness.until),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, TTL, id};

    #[test]
    fn live_session_is_forgotten_only_between_decisions_and_an_ended_one_never() {
        let snapshot = Snapshot::default();
        let until = START.boot.plus(TTL);
        let mut cache = SessionCache::default();
        cache.insert(id(1), Some(SessionLiveness { until, renewed_by: until }));
        cache.insert(id(2), None);

        cache.on_query_sent();
        cache.begin_decision(&snapshot, until);
        assert_eq!(cache.statuses(&snapshot).len(), 2);

        cache.begin_decision(&snapshot, until);
        assert_eq!(cache.statuses(&snapshot).into_keys().collect::<Vec<_>>(), [id(2)]);
    }
}

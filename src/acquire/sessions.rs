//! The sessions that matter to a contender: its own, and those under which others hold or wait.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::acquire::shared_session::shared_session;
use crate::acquire::{Contender, LeaseSource, ObservedRecord, WRITES, Wait, unreadable_session};
use crate::lease::renewal::lost;
use crate::lease::state::LossReason;
use crate::protocol::expiry::{LeaseVerdict, Observations, SessionStatus, Sessions};
use crate::protocol::queue::Share;
use crate::protocol::session;
use crate::record::{Kind, MAX_TTL, key};
use crate::runtime::clock::BootTime;
use crate::storage::{CasOutcome, Content, Polled, Read, RetryPolicy};
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// The largest number of sessions that a process remembers.
const MAX_KNOWN_SESSIONS: usize = 1024;

/// How long a waiter presumes that the session before it is alive, while the queue moves, at most.
const PRESUMED: Duration = Duration::from_secs(20);

/// A session that is presumed to be alive, because the lock has a new `holder`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PresumedSession {
    session: HolderId,
    holder: HolderId,
    until: BootTime,
}

/// Whether a session has ended, or was not to be renewed since it was read.
fn has_last_renewal(seen: Option<&ObservedRecord>, now: BootTime) -> bool {
    let Some(seen) = seen else { return true };
    let lease = seen.found.as_ref().and_then(|record| record.holders.first());
    let next = lease.and_then(|lease| {
        let pause = lease.renews_at?.since(lease.renewed_at);
        Some(seen.observations.since(lease)?.plus(pause))
    });
    next.is_some_and(|next| now < next)
}

impl Contender {
    pub(super) fn want(&self) -> Share {
        let session = match self.target.under {
            LeaseSource::Itself => None,
            // Before the first write, `open_session` replaces a missing session.
            _ => Some(self.session.as_ref().map_or(HolderId::from_random(0), |open| open.id)),
        };
        let queue = self.may_wait_in_queue() && !self.waits_by_object();
        Share { session, queue, ..self.target.want }
    }

    pub(super) fn may_wait_in_queue(&self) -> bool {
        self.target.want.queue && self.call.wait != Wait::No
    }

    /// Opens the session under which to wait and hold, if one is needed and not open. Returns whether it did.
    ///
    /// # Errors
    /// The session cannot be opened.
    pub(super) async fn open_session(&mut self) -> Result<bool> {
        if self.session.is_some() {
            return Ok(false);
        }
        let open = match &self.target.under {
            LeaseSource::Itself => return Ok(false),
            LeaseSource::Session(open) => Arc::clone(open),
            LeaseSource::SharedSession => {
                // An acquisition that can wait without a ticket tries only once.
                let wait = if self.target.may_queue { Wait::No } else { self.call.wait };
                let opening = shared_session(self.client(), self.config.ttl, wait);
                match self.call.unless_cancelled(opening).await? {
                    Ok(open) => open,
                    Err(error) if self.target.may_queue => {
                        tracing::debug!(lock = %self.target.name, %error, "cannot queue for it");
                        self.disable_queueing();
                        return Ok(true);
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        self.session = Some(open);
        Ok(true)
    }

    /// Continues as another acquisition once the session of this one has ended: its ticket is void then.
    ///
    /// # Errors
    /// The caller's own session is lost.
    pub(super) fn leave_lost_session(&mut self) -> Result<()> {
        let Some(session) = self.session.as_ref().filter(|session| !session.state.is_held()) else {
            return Ok(());
        };
        if matches!(self.target.under, LeaseSource::Session(_)) {
            return Err(lost(&session.state.loss().unwrap_or(LossReason::SessionClosed)));
        }
        self.restart_with_new_id();
        Ok(())
    }

    /// The status of every session whose record was read.
    pub(super) async fn session_statuses(&self) -> Sessions {
        let none = Sessions::NONE;
        let mut statuses = Vec::with_capacity(self.sessions.len());
        for (id, seen) in &self.sessions {
            let status = match seen {
                None => SessionStatus::Ended,
                Some(seen) => {
                    let store = self.store_time(seen).await;
                    let observations = self.observations(seen);
                    let evidence = self.evidence(&observations, store, &none);
                    session::status(seen.found.as_deref(), &evidence)
                }
            };
            statuses.push((*id, status));
        }
        let now = self.clock().now().boot;
        if let Some(PresumedSession { session, until, .. }) = self.presumed
            && now < until
        {
            // An earlier entry counts, if there is one.
            statuses.push((session, SessionStatus::Open(LeaseVerdict::AliveUntil(until))));
        }
        statuses.into_iter().collect()
    }

    /// Does without a read of this session, if possible. The next waiter has to notice soon that the holder
    /// has died, so it needs the last renewal. Waiters behind it need to know only if the queue stops moving.
    pub(super) fn recall_session(&mut self, session: HolderId, seen: &ObservedRecord) -> bool {
        let now = self.clock().now().boot;
        let known = self.client().sessions.lock().get(&session).cloned();
        if let Some(known) = known.filter(|seen| has_last_renewal(seen.as_ref(), now)) {
            self.sessions.insert(session, known);
            return true;
        }
        let record = seen.found.as_ref().filter(|_| self.is_behind_others(seen));
        let Some(lease) = record.and_then(|record| record.holders.first()) else { return false };
        let (holder, until) = (lease.id, now.plus(PRESUMED.min(lease.ttl)));
        // A newcomer has not seen the queue move: all in it may have died long ago.
        let has_moved = match self.presumed {
            Some(presumed) => presumed.holder != holder,
            None => self.clock().now().wall < lease.expires_at,
        };
        let presumes = has_moved && !self.call.wait.is_over(until);
        if presumes {
            self.presumed = Some(PresumedSession { session, holder, until });
        }
        presumes
    }

    /// Forgets the sessions that were to be renewed since they were read.
    pub(super) fn forget_old_sessions(&mut self) {
        let now = self.clock().now().boot;
        self.sessions.retain(|_, seen| has_last_renewal(seen.as_ref(), now));
        self.presumed = None;
    }

    fn remember_session(&mut self, session: HolderId, seen: Option<ObservedRecord>) {
        let mut known = self.call.client.sessions.lock();
        if known.len() >= MAX_KNOWN_SESSIONS {
            known.clear();
        }
        known.insert(session, seen.clone());
        drop(known);
        self.sessions.insert(session, seen);
    }

    /// Reads the record of a session under which an owner in `seen` holds or waits.
    pub(super) async fn check_session(
        &mut self,
        session: HolderId,
        seen: &ObservedRecord,
    ) -> Result<()> {
        let mut ttl = None;
        if let Some(record) = &seen.found {
            let holders = record.holders.iter().map(|lease| (lease.session, lease.ttl));
            let waiters = record.waiters.iter().map(|ticket| (Some(ticket.session), ticket.ttl));
            let needed: Vec<_> = holders.chain(waiters).collect();
            self.sessions.retain(|id, _| needed.iter().any(|(of, _)| *of == Some(*id)));
            let under = needed.iter().filter(|(of, _)| *of == Some(session));
            ttl = under.map(|(_, ttl)| *ttl).max();
        }
        let key = self.session_key(session)?;
        let read = self.call.read_other(Some(&key)).await?;
        self.note_session(session, ttl.unwrap_or(MAX_TTL), &key, read)
    }

    /// Ends an expired session by a write over the version that was judged. Polls it before, as its owner may
    /// have renewed it since. Returns false if it has changed.
    pub(super) async fn end_session(&mut self, session: HolderId) -> Result<bool> {
        let key = self.session_key(session)?;
        let Some(Some(seen)) = self.sessions.get(&session) else { return Ok(true) };
        let (Some(record), Some(version)) = (seen.found.clone(), seen.version.clone()) else {
            return Ok(true);
        };
        let ttl = record.holders.first().map_or(MAX_TTL, |lease| lease.ttl);
        let request = self.config.request_timeout;
        let poll = self.store().poll(&key, &version, self.call.one_read());
        match self.call.unless_cancelled(poll).await? {
            Ok(Polled::Unchanged { .. }) => {}
            Ok(Polled::Changed(read)) => {
                return self.note_session(session, ttl, &key, *read).map(|()| false);
            }
            Err(error) => return self.call.retry_after(error).await.map(|()| true),
        }
        let (nonce, now) = (self.store().nonce(), self.clock().now());
        let ended = session::end(&record, nonce, now.wall);
        let until = now.boot.plus(self.config.ttl);
        let policy = RetryPolicy { request, until, attempts: WRITES };
        match self.store().swap(&key, Some(&version), &ended, policy).await {
            Ok(CasOutcome::Applied { .. }) => {
                tracing::info!(lock = %self.target.name, %session, "ended an expired session");
                self.remember_session(session, None);
                Ok(true)
            }
            Ok(CasOutcome::Conflict(read)) => {
                self.note_session(session, ttl, &key, *read).map(|()| false)
            }
            Ok(CasOutcome::Unknown(error)) | Err(error) => {
                self.call.retry_after(error).await.map(|()| true)
            }
        }
    }

    /// Remembers what a session's record says. A damaged one counts as a session of this `ttl` that its owner
    /// does not renew.
    ///
    /// # Errors
    /// A newer version may have written the record.
    fn note_session(
        &mut self,
        session: HolderId,
        ttl: Duration,
        key: &Path,
        read: Read,
    ) -> Result<()> {
        let seen = match read.content {
            Content::Unreadable { error, .. } if error.may_be_newer() => {
                return Err(unreadable_session(&self.target.name, key, error));
            }
            Content::Unreadable { error, version, last_modified, .. } => {
                let memory = &self.client().cache;
                let since = memory.damaged(key, &version, last_modified, read.received);
                if since == read.received {
                    let lock = &self.target.name;
                    tracing::warn!(%lock, %key, %error, "a session's record is damaged");
                }
                let now = self.clock().now().wall;
                let record = session::substitute(session, ttl, self.store().nonce(), now);
                let mut observations = Observations::default();
                observations.note(&record, since);
                let (found, version) = (Some(Box::new(record)), Some(version));
                ObservedRecord { found, version, last_modified, now: read.now, observations }
            }
            _ => self.observed(key, read)?,
        };
        let held = seen.found.as_ref().is_some_and(|record| !record.holders.is_empty());
        self.remember_session(session, held.then_some(seen));
        Ok(())
    }

    fn session_key(&self, session: HolderId) -> Result<Path> {
        key::key_of(Kind::Session, self.store().prefix(), &session.to_string())
    }
}

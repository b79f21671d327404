//! The sessions that this process has open, and the check of those of others. A session is a lease on a record of
//! its own, so it has a machine like any lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::driver::client::Client;
use crate::driver::{RecordHandle, fetch_store_time};
use crate::lease::guard::LockGuard;
use crate::lease::options::{DEFAULT_TTL, LockOptions, request_allowance};
use crate::lease::state::LeaseState;
use crate::machine::{SessionLiveness, Snapshot, Update, Wait};
use crate::protocol::expiry::{Expiry, SessionStatus, Sessions, session};
use crate::record::{HolderEntry, Kind, RecordError};
use crate::runtime::clock::timeout;
use crate::runtime::mutex::Mutex;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// An open session. It ends with its last handle.
#[derive(Debug)]
pub(crate) struct SessionHandle {
    pub(crate) id: HolderId,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) guard: LockGuard,
}

/// The sessions of one opened store.
#[derive(Debug, Default)]
pub(super) struct OwnSessions {
    states: Mutex<BTreeMap<HolderId, Arc<LeaseState>>>,
    /// Tickets and permits share one for each TTL.
    shared: Mutex<BTreeMap<Duration, SharedSession>>,
}

#[derive(Debug, Default)]
struct SharedSession {
    handle: Option<Arc<SessionHandle>>,
    /// Locked while a call opens the session.
    opening: Arc<tokio::sync::Mutex<()>>,
}

/// How to judge the session of another owner.
pub(crate) struct SessionProbe<'a> {
    /// The lock that it holds or waits for, and its TTL there.
    pub(crate) lock: &'a str,
    pub(crate) ttl: Duration,
    pub(crate) store_clock: bool,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

impl OwnSessions {
    pub(super) fn state(&self, id: HolderId) -> Option<Arc<LeaseState>> {
        self.states.lock().get(&id).cloned()
    }

    pub(super) fn shared(&self, ttl: Duration) -> Option<Arc<SessionHandle>> {
        self.shared.lock().get(&ttl)?.handle.clone()
    }
}

/// Opens a session under a new name.
pub(crate) async fn open_session(
    client: &Arc<Client>,
    options: &LockOptions,
    wait: Wait,
) -> Result<Arc<SessionHandle>> {
    let id = HolderId::from_random(client.store.rng.bits());
    let request = client.target(Kind::Session, id.to_string());
    let guard = request.guard(options, wait).await?;
    let (state, mut states) = (Arc::clone(&guard.state), client.sessions.states.lock());
    states.retain(|_, state| state.is_live());
    states.insert(id, Arc::clone(&state));
    Ok(Arc::new(SessionHandle { id, state, guard }))
}

/// Opens the shared session of this TTL, unless it is open.
///
/// # Errors
/// It was not opened within `wait`, by this call or another.
pub(super) async fn open_shared(client: &Arc<Client>, ttl: Duration, wait: Wait) -> Result<()> {
    let (clock, shared) = (&*client.store.clock, &client.sessions.shared);
    let longest = match wait {
        Wait::Try => request_allowance(ttl),
        Wait::Until(end) => end.since(clock.now().boot),
        Wait::Forever => DEFAULT_TTL,
    };
    let opening = Arc::clone(&shared.lock().entry(ttl).or_default().opening);
    let _opening = timeout(clock, longest, opening.lock()).await.map_err(|_| {
        Error::new(ErrorKind::Unavailable, "the session to wait under could not be opened in time")
    })?;
    if client.sessions.shared(ttl).is_none_or(|open| !open.state.is_held()) {
        let open =
            open_session(client, &LockOptions { ttl: Some(ttl), ..LockOptions::default() }, wait)
                .await?;
        client.spawn(end_when_idle(Arc::clone(client), open.id, ttl));
        let _lost = shared.lock().entry(ttl).or_default().handle.replace(open);
    }
    Ok(())
}

/// Ends a shared session once nothing uses it. A process that needs it again soon finds it open.
async fn end_when_idle(client: Arc<Client>, id: HolderId, ttl: Duration) {
    let (clock, mut closing) = (&client.store.clock, client.closing());
    loop {
        let is_closing =
            timeout(&**clock, ttl / 3, closing.wait_for(|closing| *closing)).await.is_ok();
        let mut shared = client.sessions.shared.lock();
        let handle = &mut shared.entry(ttl).or_default().handle;
        let Some(open) = handle.as_ref().filter(|open| open.id == id) else { return };
        if is_closing || Arc::strong_count(open) == 1 || !open.state.is_live() {
            let idle = handle.take();
            drop(shared);
            return drop(idle);
        }
    }
}

impl SessionProbe<'_> {
    /// Judges a session, and ends it if it has expired. `None` after its end. A read of its last renewal
    /// suffices, unless the caller `reads_first`.
    ///
    /// # Errors
    /// The store does not answer, or a newer version may have written the record.
    pub(crate) async fn run(
        &self,
        record: &RecordHandle,
        reads_first: bool,
    ) -> Result<Option<SessionLiveness>> {
        let store = &record.client.store;
        let edit = Update {
            needs_fresh_read: true,
            expect_present: true,
            request_timeout: self.timeout,
            total_timeout: self.timeout,
        };
        let mut known = record.snapshot();
        let mut is_read = reads_first || known.is_unknown() || known.corruption().is_some();
        loop {
            if is_read {
                known = self.legible(record, record.read(edit).await?)?;
            }
            if self.store_clock && is_read {
                fetch_store_time(store, &mut known, self.timeout).await;
            }
            let (now, margin) = (store.clock.now(), self.store_clock.then(|| store.time_margin()));
            let found = known.record();
            match (session::status(found, &known.evidence(now, margin, &Sessions::new())), found) {
                (SessionStatus::Ended, _) => return Ok(None),
                (SessionStatus::Open(Expiry::AliveUntil(until)), _) => {
                    let interval =
                        known.holder().and_then(HolderEntry::renews_in).unwrap_or(self.ttl / 3);
                    let renewed_by = known.last_seen().plus(interval);
                    if is_read || now.boot < renewed_by {
                        return Ok(Some(SessionLiveness { until, renewed_by }));
                    }
                }
                (_, Some(found)) if is_read => {
                    let ended = session::end(found, now.wall);
                    if record.replace(&known, ended, edit).await? {
                        tracing::info!(lock = %self.lock, session = %record.slot.name, "ended an expired session");
                        return Ok(None);
                    }
                }
                _ => {}
            }
            is_read = true;
        }
    }

    /// A damaged record counts as a session that its owner does not renew (hazard H10).
    fn legible(&self, record: &RecordHandle, mut known: Snapshot) -> Result<Snapshot> {
        let Some((error, _)) = known.corruption().cloned() else {
            return Ok(known);
        };
        let (store, key) = (&record.client.store, &record.slot.key);
        if error.may_be_newer {
            return Err(unreadable_session(self.lock, key, error));
        }
        if known.first_seen() == known.last_seen() {
            tracing::warn!(lock = %self.lock, %key, %error, "a session's record is damaged");
        }
        let id = HolderId::from_random(0);
        let substitute = session::placeholder(id, self.ttl, store.clock.now().wall);
        known.substitute(substitute);
        Ok(known)
    }
}

/// The error for a damaged record of a session under which an owner holds `lock` or waits for it.
pub(crate) fn unreadable_session(lock: &str, key: &Path, error: RecordError) -> Error {
    let message = format!(
        "{key} cannot be understood, the record of a session that holds {lock:?} or waits for it; a \
         forced break of {lock:?} replaces it"
    );
    Error::new(ErrorKind::UnreadableRecord, message).caused_by(error)
}

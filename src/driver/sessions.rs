//! Opens the sessions of this process, and checks those of others.
//!
//! A *session* is one lease that keeps entries alive, like a lease in etcd. It is held on a record
//! of its own, so it has a machine and a guard like any lock.
//!
//! An entry under a session has no renewals of its own. To learn whether its owner is alive, a
//! contender looks at the session's record, with a [`SessionProbe`]. Whoever ends an expired session
//! also deletes its record, because its owner no longer will.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::driver::acquire::AcquireHandle;
pub(crate) use crate::driver::own_sessions::SessionHandle;
use crate::driver::record::{Driver, RecordHandle};
use crate::driver::store_time::fetch_store_time;
use crate::driver::telemetry;
use crate::lease::options::LockOptions;
use crate::machine::{AcquireRequest, Role, SessionLiveness, Snapshot, Update, Wait};
use crate::protocol::admission::Access;
use crate::protocol::expiry::{Expiry, SessionStatus, Sessions, session};
use crate::protocol::late_creation;
use crate::record::{HolderEntry, Kind, RecordError, key};
use crate::runtime::clock::{BootTime, ClockReading};
use crate::storage::RecordStore;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;

/// Opens a session. Its name is a new random id, so a session that has ended never comes back.
///
/// # Errors
/// The options are invalid, or the session's record could not be written within `wait`.
pub(super) async fn open(
    driver: &Arc<Driver>,
    options: &LockOptions,
    wait: Wait,
) -> Result<Arc<SessionHandle>> {
    let store = &driver.services().store;
    loop {
        let id = HolderId::from_random(store.rng.bits());
        let began = store.clock.now();
        let session = open_at(driver.session_record(id)?, id, options, wait).await?;

        // If we were paused after a creation that got no response, a pruner may have ended and deleted
        // the session, and our retry would have created it again. The pruner takes that end for final,
        // and would remove entries under it.
        if store.clock.now().since(began) < late_creation::MAX_DELAY {
            return Ok(session);
        }
    }
}

/// Opens the session `id` in its `record`, which nobody has used before.
///
/// # Errors
/// As [`open`].
pub(super) async fn open_at(
    record: RecordHandle,
    id: HolderId,
    options: &LockOptions,
    wait: Wait,
) -> Result<Arc<SessionHandle>> {
    let services = Arc::clone(record.services());
    let store = &services.store;

    let config = services.lease_config(options)?;
    let request = AcquireRequest {
        id: HolderId::from_random(store.rng.bits()),
        kind: Kind::Session,
        access: Access::EXCLUSIVE,
        config,
        role: Role::Single,
        since: store.clock.now(),
        wait,
        has_just_read: false,
    };
    let outcome = AcquireHandle::start(record, request, None, None).reply().await?;
    telemetry::report_if_busy(&outcome);

    let guard = outcome.into_guard(&id.to_string())?;
    guard.state.mark_as_session();
    Ok(services.sessions.register(id, guard))
}

/// Finds out whether the session of another owner is alive, and ends it if it has expired.
pub(crate) struct SessionProbe<'a> {
    /// The lock that the owner holds or waits for. It is only used in messages.
    pub(crate) lock: &'a str,
    /// The TTL in the owner's entry or ticket, which stands in if the session's record is corrupt.
    pub(crate) ttl: Duration,
    /// Whether the store's clock may prove an expiry.
    pub(crate) store_clock: bool,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

/// Whether a probe has to read the session's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// For a caller that needs the session's current record, as a shard worker does.
    AlwaysRead,
    /// It sends no request if an earlier read still answers the question. Many locks may wait for
    /// one session, and would otherwise each read it.
    MayBeCached,
}

impl SessionProbe<'_> {
    /// Checks the session's `record`. Returns `None` if the session has ended, now or before.
    ///
    /// # Errors
    /// The store does not answer, or a newer version of the library may have written the record.
    pub(crate) async fn run(
        &self,
        record: &RecordHandle,
        freshness: Freshness,
    ) -> Result<Option<SessionLiveness>> {
        // An unknown or corrupt snapshot has no record, which would look like an ended session. The
        // caller would then take a lock from an owner that may be alive.
        let cached = record.snapshot();
        let is_usable = !cached.is_unknown() && cached.corruption().is_none();

        if freshness == Freshness::MayBeCached && is_usable {
            let now = record.store().clock.now();
            match self.status(record, &cached, now) {
                // The end of a session is final, however old the snapshot is.
                SessionStatus::Ended | SessionStatus::Closed => return Ok(None),
                SessionStatus::Open(Expiry::AliveUntil(until)) => {
                    // An old "alive" is safe, since it can only delay a takeover. But once the next
                    // renewal is due, only a read can tell whether it has come. Without one we
                    // would keep reporting the same `renewed_by`, which has passed.
                    let liveness = self.liveness(&cached, until);
                    if now.boot < liveness.renewed_by {
                        return Ok(Some(liveness));
                    }
                }
                // The session may well have been renewed since our snapshot, so we have to read it.
                // And even if not, it has to be ended before anybody may take its locks.
                SessionStatus::Open(Expiry::Expired(_)) => {}
            }
        }
        self.read_and_check(record).await
    }

    /// Reads the session's record, and ends the session if it has expired. The result is that of
    /// [`run`](Self::run).
    async fn read_and_check(&self, record: &RecordHandle) -> Result<Option<SessionLiveness>> {
        let update = Update {
            needs_fresh_read: true,
            // An absent record means that the session has ended, which frees its locks. So we must
            // not believe a 404 that comes from a proxy (hazard H30).
            expect_present: true,
            may_take_priority: false,
            request_timeout: self.timeout,
            total_timeout: self.timeout,
        };
        let store = record.store();

        loop {
            let mut snapshot = record.read(update).await?;
            self.substitute_if_corrupt(record, &mut snapshot)?;
            // The store's time can prove an expiry at once. Without it, we have to see the entry
            // unchanged for a whole TTL. The user may have forbidden us to trust that clock.
            if self.store_clock {
                fetch_store_time(store, &mut snapshot, self.timeout).await;
            }

            let now = store.clock.now();
            match self.status(record, &snapshot, now) {
                SessionStatus::Ended | SessionStatus::Closed => return Ok(None),
                SessionStatus::Open(Expiry::AliveUntil(until)) => {
                    return Ok(Some(self.liveness(&snapshot, until)));
                }
                SessionStatus::Open(Expiry::Expired(_)) => {}
            }

            // It is not enough to know that the session has expired. A renewal may still be in
            // flight, and would revive it after we have taken its lock. Our write makes that
            // renewal fail (hazard H25). If the record has changed instead, we check it again. An
            // open session always has a record, so the `continue` is merely defensive.
            let Some(expired) = snapshot.record() else { continue };
            let ended = session::end(expired, now.wall);
            if record.replace(&snapshot, ended, update).await? {
                tracing::info!(lock = %self.lock, session = %record.name(), "ended an expired session");
                self.delete_in_background(record, snapshot);
                return Ok(None);
            }
        }
    }

    /// Deletes the session that we have just ended, without making the takeover wait for that.
    fn delete_in_background(&self, record: &RecordHandle, expired: Snapshot) {
        let store = Arc::clone(&record.services().store);
        let key = record.key().clone();
        let timeout = self.timeout;
        record.services().spawn(async move { delete_ended(&store, &key, &expired, timeout).await });
    }

    /// Whether the session in `snapshot` has ended, has expired, or may still be alive at `now`.
    fn status(
        &self,
        record: &RecordHandle,
        snapshot: &Snapshot,
        now: ClockReading,
    ) -> SessionStatus {
        // Without a margin, the store's time is not used as evidence, even if the snapshot has it.
        let margin = if self.store_clock { Some(record.store().time_margin()) } else { None };
        // The entry in a session's record is never under another session.
        let no_sessions = Sessions::new();
        session::status(snapshot.record(), &snapshot.evidence(now, margin, &no_sessions))
    }

    /// Describes a session that may be alive `until` then. Its `renewed_by` is when a living owner
    /// should have renewed it again, so that another read is worth its cost.
    fn liveness(&self, snapshot: &Snapshot, until: BootTime) -> SessionLiveness {
        // Without a hint in the entry, we assume the default interval between renewals.
        let interval = snapshot.holder().and_then(HolderEntry::renews_in).unwrap_or(self.ttl / 3);
        SessionLiveness { until, renewed_by: snapshot.last_seen().plus(interval) }
    }

    /// Treats a corrupt record as a session that is open, but that nobody renews (hazard H10).
    ///
    /// Its owner may still trust its last renewal, so the session must not count as ended at once.
    /// But the owner cannot renew a corrupt record, so it does expire after a TTL.
    ///
    /// # Errors
    /// The record may be valid for a newer version of the library, whose owner can renew it.
    fn substitute_if_corrupt(&self, record: &RecordHandle, snapshot: &mut Snapshot) -> Result<()> {
        let Some((error, _salvaged)) = snapshot.corruption() else { return Ok(()) };
        let key = record.key();
        // To end such a session after a TTL could take the locks of an owner that is alive.
        if error.may_be_newer {
            return Err(unreadable_session(self.lock, key, error.clone()));
        }

        // We warn at the first read of this version, and not at every poll.
        if snapshot.first_seen() == snapshot.last_seen() {
            tracing::warn!(lock = %self.lock, %key, %error, "a session's record is corrupt");
        }

        // The placeholder's entry counts as unchanged since we first saw the corrupt object. Only
        // its age matters, and not its id.
        let any_id = HolderId::from_random(0);
        snapshot.substitute(session::placeholder(
            any_id,
            self.ttl,
            record.store().clock.now().wall,
        ));
        Ok(())
    }
}

/// Tries to delete the session at `key`, which the caller has found `expired` and has then ended.
///
/// A ticket stays for now. An entry under a missing ticket counts as given up in good order, so the
/// lock's writer deletes it once the history shows the crash. Under any other session, an entry
/// counts as expired either way.
pub(crate) async fn delete_ended(
    store: &RecordStore,
    key: &Path,
    expired: &Snapshot,
    timeout: Duration,
) {
    if key::ticket_at(key).is_some() {
        return;
    }
    let Some(version) = expired.version() else { return };
    if let Err(error) = store.delete_ended_session(key, version, timeout).await {
        tracing::debug!(%key, %error, "an ended session was not deleted");
    }
}

/// The error for an unparseable record of a session whose owner holds `lock` or waits for it.
pub(crate) fn unreadable_session(lock: &str, key: &Path, error: RecordError) -> Error {
    let message = format!(
        "{key} cannot be understood, the record of a session that holds {lock:?} or waits for it; a \
         forced break of {lock:?} replaces it"
    );
    Error::new(ErrorKind::UnreadableRecord, message).caused_by(error)
}

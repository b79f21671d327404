//! Prunes one object: reads it, has the protocol decide, and deletes it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::admin::prune::options::PruneOptions;
use crate::admin::prune::report::{Fate, PruneProgress, PrunedKind};
use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::driver::sessions::{Freshness, SessionProbe};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::protocol::expiry::{SessionStatus, Sessions, StoreTime, session};
use crate::protocol::latch::is_open;
use crate::protocol::prune::{KeptReason, Rules, Verdict, decide};
use crate::record::key::{self, OwnObject};
use crate::record::{HolderEntry, Kind, Mode, Record, Ticket};
use crate::runtime::mutex::Mutex;
use crate::storage::check::deletion_check::DeletionCheck;
use crate::storage::deletion::Deletion;
use crate::storage::{Read, RecordStore, StoreTimeBounds, last_modified};
use crate::types::error::{ErrorKind, Result};
use crate::types::holder::{HolderId, Nonce};

/// What all objects of one run share.
pub(super) struct Pruner {
    client: Arc<Client>,
    rules: Rules,
    is_dry_run: bool,
    check: DeletionCheck,
    progress: PruneProgress,
    /// The time of a store whose responses have no dates, which is too costly to ask for each object.
    store_time: Mutex<Option<StoreTimeBounds>>,
}

/// What a read has shown of a session.
enum SessionState {
    /// It has no record.
    Absent,
    /// Its record has no holder. `stays` says why that may not be deleted yet.
    Ended { status: SessionStatus, stays: Option<KeptReason> },
    /// Its lease ran out long ago, but nobody has ended it. It has this TTL.
    Expired(Duration),
    /// It may be alive, and stays for this reason.
    MayBeLive(KeptReason),
}

/// A session that has to be ended before anything may rely on its end (hazard H25).
struct ExpiredSession {
    record: RecordHandle,
    ttl: Duration,
}

impl Pruner {
    pub(super) fn new(
        client: Arc<Client>,
        rules: Rules,
        is_dry_run: bool,
        check: DeletionCheck,
        progress: PruneProgress,
    ) -> Self {
        Self { client, rules, is_dry_run, check, progress, store_time: Mutex::default() }
    }

    pub(super) fn store(&self) -> &RecordStore {
        &self.client.store
    }

    /// Whether this run really deletes old latches.
    pub(super) fn deletes_latches(&self) -> bool {
        self.rules.latches && !self.is_dry_run && self.check.unfit.is_none()
    }

    // Records

    /// Prunes the record of a lock, of a latch, or of work that runs once.
    pub(super) async fn prune_record(&self, listed: &ObjectMeta) -> Result<Fate> {
        if self.is_listed_as_young(listed) {
            return Ok(Fate::Kept(KeptReason::Recent));
        }
        if self.check.unfit.is_some() {
            return Ok(Fate::Kept(KeptReason::UnfitStore));
        }

        let key = &listed.location;
        let Some(found) = self.store().read_candidate(key).await? else { return Ok(Fate::Absent) };
        let Some(record) = &found.read.record else {
            return Ok(Fate::Kept(KeptReason::Unreadable));
        };
        if let Some(reason) = self.reason_to_keep(key, record, &found.read).await? {
            return Ok(Fate::Kept(reason));
        }

        // An arrival does not write the record, so an old closed latch may still be in use.
        let mut arrivals = Vec::new();
        if record.kind == Kind::Latch && !is_open(record) {
            match self.arrivals_if_all_old(record.nonce).await? {
                Some(old) => arrivals = old,
                None => return Ok(Fate::Kept(KeptReason::Recent)),
            }
        }

        if !self.is_dry_run
            && self.store().delete_if_unchanged(&found.target).await? == Deletion::Refused
        {
            return Ok(Fate::Kept(KeptReason::Recent));
        }
        // The record goes first. Arrivals without it count for no other latch (hazard H57), whereas
        // a latch that stayed without its arrivals would never open.
        self.delete_arrivals(&arrivals).await?;
        self.delete_tickets_of_holders(key, record).await?;

        Ok(Fate::Deleted(match record.kind {
            Kind::Once => PrunedKind::Once,
            Kind::Latch => PrunedKind::Latch,
            _ => PrunedKind::Lock,
        }))
    }

    /// Decides about the `record` at `key`. If it can go, the sessions of its entries have ended
    /// afterwards, except in a dry run.
    async fn reason_to_keep(
        &self,
        key: &Path,
        record: &Record,
        read: &Read,
    ) -> Result<Option<KeptReason>> {
        let store = self.store();
        let time = self.times_of(read).await;
        let mut sessions = Sessions::new();
        let mut expired = Vec::new();

        loop {
            let needed = match decide(record, time, &sessions, &self.rules) {
                Verdict::Keep(reason) => return Ok(Some(reason)),
                Verdict::Delete => break,
                Verdict::NeedsSessions(needed) => needed,
            };
            for address in needed {
                let session_key = key::session_key(&store.prefix, key, &address);
                let status = match self.read_session(&session_key).await? {
                    SessionState::MayBeLive(_) => return Ok(Some(KeptReason::Held)),
                    SessionState::Absent => session::how_ended(None),
                    SessionState::Ended { status, .. } => status,
                    // We decide as if it had been ended, so that a record which stays costs no write.
                    SessionState::Expired(ttl) => {
                        expired.push(ExpiredSession {
                            record: self.lock_at(key)?.session(&address),
                            ttl,
                        });
                        SessionStatus::Ended
                    }
                };
                sessions.insert(address.id, status);
            }
        }

        for session in &expired {
            if !self.end(session).await? {
                return Ok(Some(KeptReason::Held));
            }
        }
        Ok(None)
    }

    /// The handle of the record at `key`, which must be that of a name.
    fn lock_at(&self, key: &Path) -> Result<RecordHandle> {
        let kind = key::kind_of(key);
        let name = key::record_name(kind, &self.store().prefix, key).unwrap_or_default();
        self.client.record(kind, &name)
    }

    // Sessions and tickets

    /// Prunes the session `id`, which a program has opened.
    pub(super) async fn prune_session(&self, listed: &ObjectMeta, id: HolderId) -> Result<Fate> {
        if self.is_listed_as_young(listed) {
            return Ok(Fate::Kept(KeptReason::Recent));
        }
        // A late renewal would bring it back, after others have taken its locks (hazard H64).
        if self.check.updates_create {
            return Ok(Fate::Kept(KeptReason::UnfitStore));
        }

        let record = self.client.record(Kind::Session, &id.to_string())?;
        let state = self.read_session(&listed.location).await?;
        self.end_and_delete(record, state, PrunedKind::Session).await
    }

    /// Prunes a `ticket` in the queue of the record at the key `lock`.
    pub(super) async fn prune_ticket(
        &self,
        listed: &ObjectMeta,
        lock: &Path,
        ticket: &Ticket,
    ) -> Result<Fate> {
        if self.is_listed_as_young(listed) {
            return Ok(Fate::Kept(KeptReason::Recent));
        }
        // Only a shared holder stays under its ticket, and may renew it late (hazard H64).
        if self.check.updates_create && ticket.mode == Mode::Shared {
            return Ok(Fate::Kept(KeptReason::UnfitStore));
        }

        // An entry whose ticket is gone counts as released or abandoned. So the dead ticket of a holder
        // is the only trace of its crash. Even if crashes may go, the record may stay for another
        // reason, and its history would then be wrong. Such a ticket only goes after its record.
        let state = self.read_session(&listed.location).await?;
        let is_dead =
            matches!(state, SessionState::Expired(_) | SessionState::Ended { stays: None, .. });
        if is_dead
            && let Some(found) = self.store().read_candidate(lock).await?
            && found.read.record.is_some_and(|record| record.has_entry_under(ticket.id))
        {
            return Ok(match (self.rules.crashes, &self.check.unfit) {
                (false, _) => Fate::Kept(KeptReason::Crashed),
                (true, Some(_)) => Fate::Kept(KeptReason::UnfitStore),
                (true, None) => Fate::LeftToRecord,
            });
        }

        let record = self.lock_at(lock)?.session(&ticket.address());
        self.end_and_delete(record, state, PrunedKind::Ticket).await
    }

    /// Deletes the dead tickets of the entries in `record`, which has just been deleted at the key
    /// `lock`, and counts them.
    async fn delete_tickets_of_holders(&self, lock: &Path, record: &Record) -> Result<()> {
        // A set, because the readers of one process share a ticket.
        let sessions = record.holders.iter().filter_map(HolderEntry::session_address);
        let tickets: BTreeSet<_> = sessions.filter(|address| address.ticket.is_some()).collect();

        for address in tickets {
            let record = self.lock_at(lock)?.session(&address);
            let key = record.key().clone();
            let has_ended = match self.read_session(&key).await? {
                SessionState::Ended { .. } => true,
                // The entry of a broken holder expires by itself, so its ticket was not ended for it.
                SessionState::Expired(ttl) => self.end(&ExpiredSession { record, ttl }).await?,
                SessionState::Absent | SessionState::MayBeLive(_) => false,
            };
            if has_ended {
                self.delete_own_object(&key).await?;
                self.progress.count(Fate::Deleted(PrunedKind::Ticket));
            }
        }
        Ok(())
    }

    async fn read_session(&self, key: &Path) -> Result<SessionState> {
        let Some(found) = self.store().read_candidate(key).await? else {
            return Ok(SessionState::Absent);
        };
        let Some(record) = &found.read.record else {
            return Ok(SessionState::MayBeLive(KeptReason::Unreadable));
        };

        // A session's payload and history are of no use after its end.
        let rules = Rules { payloads: true, crashes: true, ..self.rules };
        let stays = match decide(record, self.times_of(&found.read).await, &Sessions::new(), &rules)
        {
            Verdict::Delete => None,
            Verdict::Keep(reason) => Some(reason),
            // No session is under another.
            Verdict::NeedsSessions(_) => Some(KeptReason::Unreadable),
        };
        Ok(match (record.holders.first(), stays) {
            (None, stays) => {
                SessionState::Ended { status: session::how_ended(Some(record)), stays }
            }
            (Some(owner), None) => SessionState::Expired(owner.ttl),
            (Some(_), Some(reason)) => SessionState::MayBeLive(reason),
        })
    }

    /// Deletes the session in `record`, if its `state` allows that.
    async fn end_and_delete(
        &self,
        record: RecordHandle,
        state: SessionState,
        kind: PrunedKind,
    ) -> Result<Fate> {
        let key = record.key().clone();
        match state {
            SessionState::Absent => return Ok(Fate::Absent),
            SessionState::MayBeLive(reason) | SessionState::Ended { stays: Some(reason), .. } => {
                return Ok(Fate::Kept(reason));
            }
            SessionState::Ended { stays: None, .. } => {}
            // The deletion has no condition, so it would not notice a late renewal since our read.
            SessionState::Expired(ttl) => {
                if !self.end(&ExpiredSession { record, ttl }).await? {
                    return Ok(Fate::Kept(KeptReason::Held));
                }
            }
        }
        self.delete_own_object(&key).await?;
        Ok(Fate::Deleted(kind))
    }

    /// Ends a session as a contender would. Returns false if it may be alive after all.
    async fn end(&self, session: &ExpiredSession) -> Result<bool> {
        if self.is_dry_run {
            return Ok(true);
        }
        let probe = SessionProbe {
            lock: session.record.name(),
            ttl: session.ttl,
            store_clock: true,
            timeout: DEFAULT_REQUEST_TIMEOUT,
        };
        match probe.run(&session.record, Freshness::AlwaysRead).await {
            Ok(liveness) => Ok(liveness.is_none()),
            Err(error) if error.kind() == ErrorKind::UnreadableRecord => Ok(false),
            Err(error) => Err(error),
        }
    }

    // Other objects

    /// Prunes an object that a check of the store, a question for its time, or a waiter has left behind.
    pub(super) async fn prune_scratch(&self, listed: &ObjectMeta) -> Result<Fate> {
        // Even a verifier that allows any age must not spoil a check that is running.
        let age = self.rules.older_than.max(PruneOptions::MIN_AGE);
        if let Some(reason) = self.reason_to_keep_object(listed, age).await? {
            return Ok(Fate::Kept(reason));
        }
        self.delete_own_object(&listed.location).await?;
        Ok(Fate::Deleted(PrunedKind::Scratch))
    }

    /// The keys of the arrival objects in `folder`, or `None` if a member may have arrived recently.
    pub(super) async fn arrivals_if_all_old(&self, folder: Nonce) -> Result<Option<Vec<Path>>> {
        let store = self.store();
        let mut listing = store.list(&key::arrival_folder(&store.prefix, folder));

        let mut arrivals = Vec::new();
        while let Some(listed) = listing.try_next().await? {
            if let Some(OwnObject::Arrival(_)) = key::own_object(&store.prefix, &listed.location) {
                if self.reason_to_keep_object(&listed, self.rules.older_than).await?.is_some() {
                    return Ok(None);
                }
                arrivals.push(listed.location);
            }
        }
        Ok(Some(arrivals))
    }

    /// Deletes arrival objects, and counts them.
    pub(super) async fn delete_arrivals(&self, arrivals: &[Path]) -> Result<()> {
        for key in arrivals {
            self.delete_own_object(key).await?;
            self.progress.count(Fate::Deleted(PrunedKind::Arrival));
        }
        Ok(())
    }

    /// Removes the library's own folders that are empty, if the store has real ones.
    pub(super) async fn remove_empty_folders(&self) {
        if !self.is_dry_run {
            self.store().remove_empty_folders(self.rules.older_than).await;
        }
    }

    async fn delete_own_object(&self, key: &Path) -> Result<()> {
        if self.is_dry_run { Ok(()) } else { self.store().delete_own_object(key).await }
    }

    // Time

    /// Whether the listing shows that a read would be wasted. Our own clock is enough for that,
    /// because it has to agree to every deletion.
    fn is_listed_as_young(&self, listed: &ObjectMeta) -> bool {
        let now = self.store().clock.now().wall;
        let written = last_modified(listed);
        written.is_some_and(|written| now.since(written) < self.rules.older_than)
    }

    /// Why an object that is no record stays, or `None` if it certainly has this `age`. That takes
    /// a read, because a listing does not tell the store's time.
    async fn reason_to_keep_object(
        &self,
        listed: &ObjectMeta,
        age: Duration,
    ) -> Result<Option<KeptReason>> {
        if self.is_listed_as_young(listed) {
            return Ok(Some(KeptReason::Recent));
        }
        let Some(found) = self.store().read_candidate(&listed.location).await? else {
            return Ok(Some(KeptReason::Recent));
        };
        Ok(match self.times_of(&found.read).await {
            Some(time) if time.is_older_than(age) => None,
            Some(_) => Some(KeptReason::Recent),
            None => Some(KeptReason::NoTime),
        })
    }

    /// When the object in `read` was written and what time it is, if the store tells both.
    async fn times_of(&self, read: &Read) -> Option<StoreTime> {
        let store = self.store();
        let last_modified = read.last_modified?;
        let bounds = match read.now {
            Some(bounds) => bounds,
            None => self.time_without_dates().await?,
        };

        let now = store.clock.now();
        Some(StoreTime {
            at_least: bounds.at_least,
            at: bounds.at,
            wall: now.wall.minus(now.boot.since(bounds.at)),
            last_modified,
            margin: store.time_margin(),
        })
    }

    /// The time of a store whose responses have no dates.
    async fn time_without_dates(&self) -> Option<StoreTimeBounds> {
        let store = self.store();
        let known = *self.store_time.lock();
        if let Some(now) = known.and_then(|known| known.extrapolate_to(store.clock.now().boot)) {
            return Some(now);
        }
        let fetched = store.fetch_time(DEFAULT_REQUEST_TIMEOUT).await;
        *self.store_time.lock() = fetched;
        fetched
    }
}

//! Prunes one object at a time: reads it, asks the protocol whether it may be deleted, and deletes
//! it if so.
//!
//! An object is a record, a *ticket* (a place in a lock's queue, on which a holder's entry may also
//! depend), or a scratch object.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectMeta;
use object_store::path::Path;
use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::protocol::expiry::{StoreTime, TicketStatus, TicketStatuses, ticket};
use proto::protocol::prune::{KeptReason, Rules, Verdict, decide};
use proto::record::{Kind, Mode, Record, Ticket};
use proto::storage::{Read, StoreTimeBounds};
use proto::types::error::{Error, ErrorKind, Result};
use tokio::sync::Mutex;

use crate::admin::prune::options::PruneOptions;
use crate::admin::prune::report::{PruneOutcome, PruneProgress, PrunedKind};
use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::driver::ticket_probe::{Freshness, TicketProbe};
use crate::storage::key::internal::InternalName;
use crate::storage::probes::delete::DeletionCheck;
use crate::storage::records::delete::Deletion;
use crate::storage::{RecordStore, key, last_modified};

/// Prunes individual objects, and holds the state shared across one run.
pub(super) struct Pruner {
    client: Arc<Client>,
    rules: Rules,
    is_dry_run: bool,
    check: DeletionCheck,
    progress: PruneProgress,
    /// The cached time of a store whose responses have no confirmed dates. Fetching it for every
    /// object would be too expensive. Locked during a fetch, so that concurrent objects share it.
    store_time: Mutex<Option<StoreTimeBounds>>,
}

/// The state of a ticket when we read it.
enum TicketState {
    /// The ticket has no record.
    Absent,
    /// The ticket has no holder. `stays` is the reason, if any, why it can't be deleted yet.
    Ended { status: TicketStatus, stays: Option<KeptReason> },
    /// The ticket's lease, which has this TTL, expired long ago, but nobody has ended the ticket.
    Expired(Duration),
    /// The ticket may still be live, and is kept for this reason.
    MayBeLive(KeptReason),
}

/// An expired ticket, which must be explicitly ended before we can rely on it being dead (hazard
/// H25).
struct ExpiredTicket {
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

    // Records

    /// Prunes the record of a lock or a run-once key.
    pub(super) async fn prune_record(&self, listed: &ObjectMeta) -> Result<PruneOutcome> {
        if self.is_listed_as_young(listed) {
            return Ok(PruneOutcome::Kept(KeptReason::Recent));
        }
        if self.check.unfit.is_some() {
            return Ok(PruneOutcome::Kept(KeptReason::UnfitStore));
        }

        let key = &listed.location;
        let Some(found) = self.store().read_candidate(key).await? else {
            return Ok(PruneOutcome::Absent);
        };
        let Some(record) = &found.read.record else {
            return Ok(PruneOutcome::Kept(KeptReason::Unreadable));
        };
        if let Some(reason) = self.reason_to_keep(key, record, &found.read).await? {
            return Ok(PruneOutcome::Kept(reason));
        }

        if !self.is_dry_run
            && self.store().delete_if_unchanged(&found.target).await? == Deletion::Refused
        {
            return self.outcome_of_refusal(key, &found.read).await;
        }
        self.delete_tickets_of_holders(key, record).await?;

        Ok(PruneOutcome::Deleted(match record.kind {
            Kind::Once => PrunedKind::Once,
            _ => PrunedKind::Lock,
        }))
    }

    /// Called when the store has refused to delete the version of `key` that we `read`.
    ///
    /// # Errors
    /// Fails if the record hasn't changed. Stores use the status of a lost race for other refusals
    /// too, and we mustn't report such a record as recently used.
    async fn outcome_of_refusal(&self, key: &Path, read: &Read) -> Result<PruneOutcome> {
        let Some(current) = self.store().read_candidate(key).await? else {
            return Ok(PruneOutcome::Absent);
        };
        if let (Some(current), Some(refused)) = (&current.read.version, &read.version)
            && current.is(refused)
        {
            let message = format!("the store refuses to delete {key}, although it is unchanged");
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(PruneOutcome::Kept(KeptReason::Recent))
    }

    /// Returns the rules for the record at `key`.
    fn rules_for(&self, key: &Path) -> Rules {
        let name = key::record_name(&self.store().prefix, key).unwrap_or_default();
        if InternalName::parse(&name).is_some_and(InternalName::is_disposable) {
            Rules { payloads: true, crashes: true, ..self.rules }
        } else {
            self.rules
        }
    }

    /// Returns the reason to keep the `record` at `key`, or `None` if it can be deleted. Before
    /// returning `None`, ends any expired tickets that the decision relied on, unless this is a dry
    /// run.
    async fn reason_to_keep(
        &self,
        key: &Path,
        record: &Record,
        read: &Read,
    ) -> Result<Option<KeptReason>> {
        let store = self.store();
        let time = self.times_of(read).await?;
        let mut tickets = TicketStatuses::new();
        let mut expired = Vec::new();
        let rules = self.rules_for(key);

        loop {
            let needed = match decide(record, time, &tickets, &rules) {
                Verdict::Keep(reason) => return Ok(Some(reason)),
                Verdict::Delete => break,
                Verdict::NeedsTickets(needed) => needed,
            };
            for ticket in needed {
                let ticket_key = key::ticket_key(&store.prefix, key, &ticket);
                let status = match self.read_ticket(&ticket_key).await? {
                    TicketState::MayBeLive(_) => return Ok(Some(KeptReason::Held)),
                    TicketState::Absent => ticket::how_ended(None),
                    TicketState::Ended { status, .. } => status,
                    // Treat the ticket as ended for now, and end it below. That saves a write if
                    // the record turns out to be kept.
                    TicketState::Expired(ttl) => {
                        expired.push(ExpiredTicket {
                            record: self.lock_at(key)?.ticket(&ticket),
                            ttl,
                        });
                        TicketStatus::Ended
                    }
                };
                tickets.insert(ticket.id, status);
            }
        }

        for ticket in &expired {
            if !self.end(ticket).await? {
                return Ok(Some(KeptReason::Held));
            }
        }
        Ok(None)
    }

    /// Returns a handle to the record at `key`. The key must correspond to a lock's or key's name.
    fn lock_at(&self, key: &Path) -> Result<RecordHandle> {
        let name = key::record_name(&self.store().prefix, key).unwrap_or_default();
        self.client.record(Kind::Lock, &name)
    }

    // Tickets

    /// Prunes `ticket` from the queue of the record whose key is `lock`.
    pub(super) async fn prune_ticket(
        &self,
        listed: &ObjectMeta,
        lock: &Path,
        ticket: &Ticket,
    ) -> Result<PruneOutcome> {
        if self.is_listed_as_young(listed) {
            return Ok(PruneOutcome::Kept(KeptReason::Recent));
        }
        // If an update creates a missing object, a late renewal would recreate a deleted ticket.
        // Only shared holders stay under their tickets and can send such a renewal (hazard H64).
        if self.check.updates_create && ticket.mode == Mode::Shared {
            return Ok(PruneOutcome::Kept(KeptReason::UnfitStore));
        }

        // A holder's dead ticket is the only evidence of its crash, because an entry whose ticket
        // is missing counts as released or abandoned. So delete such a ticket only after its lock's
        // record. This applies even with `crashes` enabled: the record may be kept for another
        // reason, and its history would then be wrong.
        let state = self.read_ticket(&listed.location).await?;
        let is_dead =
            matches!(state, TicketState::Expired(_) | TicketState::Ended { stays: None, .. });
        if is_dead
            && let Some(found) = self.store().read_candidate(lock).await?
            && found.read.record.is_some_and(|record| record.has_entry_under(ticket.id))
        {
            return Ok(match (self.rules.crashes, &self.check.unfit) {
                (false, _) => PruneOutcome::Kept(KeptReason::Crashed),
                (true, Some(_)) => PruneOutcome::Kept(KeptReason::UnfitStore),
                (true, None) => PruneOutcome::LeftToRecord,
            });
        }

        let record = self.lock_at(lock)?.ticket(ticket);
        self.end_and_delete(record, state).await
    }

    /// Deletes and counts the dead tickets of the entries in `record`. Called after that record has
    /// been deleted from the key `lock`.
    async fn delete_tickets_of_holders(&self, lock: &Path, record: &Record) -> Result<()> {
        // Deduplicate, because the readers in one process share a ticket.
        let tickets: BTreeSet<_> =
            record.holders.iter().filter_map(|it| it.ticket.clone()).collect();

        for ticket in tickets {
            let record = self.lock_at(lock)?.ticket(&ticket);
            let key = record.key().clone();
            let has_ended = match self.read_ticket(&key).await? {
                TicketState::Ended { .. } => true,
                // A broken holder's entry expires independently of its ticket, so `reason_to_keep`
                // didn't end this one.
                TicketState::Expired(ttl) => self.end(&ExpiredTicket { record, ttl }).await?,
                TicketState::Absent | TicketState::MayBeLive(_) => false,
            };
            if has_ended {
                self.delete_own_object(&key).await?;
                self.progress.count(PruneOutcome::Deleted(PrunedKind::Ticket));
            }
        }
        Ok(())
    }

    async fn read_ticket(&self, key: &Path) -> Result<TicketState> {
        let Some(found) = self.store().read_candidate(key).await? else {
            return Ok(TicketState::Absent);
        };
        let Some(record) = &found.read.record else {
            return Ok(TicketState::MayBeLive(KeptReason::Unreadable));
        };

        // A ticket's payload and history are of no use once it has ended, so don't keep it for
        // them.
        let rules = Rules { payloads: true, crashes: true, ..self.rules };
        let stays =
            match decide(record, self.times_of(&found.read).await?, &TicketStatuses::new(), &rules)
            {
                Verdict::Delete => None,
                Verdict::Keep(reason) => Some(reason),
                // A valid ticket never depends on another ticket.
                Verdict::NeedsTickets(_) => Some(KeptReason::Unreadable),
            };
        Ok(match (record.holders.first(), stays) {
            (None, stays) => TicketState::Ended { status: ticket::how_ended(Some(record)), stays },
            (Some(owner), None) => TicketState::Expired(owner.ttl),
            (Some(_), Some(reason)) => TicketState::MayBeLive(reason),
        })
    }

    /// Deletes the ticket `record` if its `state` allows, ending it first if it has expired.
    async fn end_and_delete(
        &self,
        record: RecordHandle,
        state: TicketState,
    ) -> Result<PruneOutcome> {
        let key = record.key().clone();
        match state {
            TicketState::Absent => return Ok(PruneOutcome::Absent),
            TicketState::MayBeLive(reason) | TicketState::Ended { stays: Some(reason), .. } => {
                return Ok(PruneOutcome::Kept(reason));
            }
            TicketState::Ended { stays: None, .. } => {}
            // End the ticket first. The delete is unconditional, so it wouldn't detect a late
            // renewal since our read.
            TicketState::Expired(ttl) => {
                if !self.end(&ExpiredTicket { record, ttl }).await? {
                    return Ok(PruneOutcome::Kept(KeptReason::Held));
                }
            }
        }
        self.delete_own_object(&key).await?;
        Ok(PruneOutcome::Deleted(PrunedKind::Ticket))
    }

    /// Ends a ticket the same way a contender would. Returns `false` if the ticket may still be
    /// live.
    async fn end(&self, ticket: &ExpiredTicket) -> Result<bool> {
        if self.is_dry_run {
            return Ok(true);
        }
        let probe = TicketProbe {
            lock: ticket.record.name(),
            ttl: ticket.ttl,
            store_clock: true,
            timeout: DEFAULT_REQUEST_TIMEOUT,
        };
        match probe.run(&ticket.record, Freshness::AlwaysRead).await {
            Ok(liveness) => Ok(liveness.is_none()),
            Err(error) if error.kind() == ErrorKind::UnreadableRecord => Ok(false),
            Err(error) => Err(error),
        }
    }

    // Other objects

    /// Prunes a scratch object left behind by a store check or a query for the store's time.
    pub(super) async fn prune_scratch(&self, listed: &ObjectMeta) -> Result<PruneOutcome> {
        // Enforce the minimum age even when a verifier allows any age, so that we don't disturb a
        // running store check.
        let age = self.rules.older_than.max(PruneOptions::MIN_AGE);
        if let Some(reason) = self.reason_to_keep_object(listed, age).await? {
            return Ok(PruneOutcome::Kept(reason));
        }
        self.delete_own_object(&listed.location).await?;
        Ok(PruneOutcome::Deleted(PrunedKind::Scratch))
    }

    /// Removes the library's own empty folders, on stores that have real directories.
    pub(super) async fn remove_empty_folders(&self) {
        if !self.is_dry_run {
            self.store().remove_empty_folders(self.rules.older_than).await;
        }
    }

    async fn delete_own_object(&self, key: &Path) -> Result<()> {
        if self.is_dry_run { Ok(()) } else { self.store().delete_own_object(key).await }
    }

    // Time

    /// Whether the listing shows that the object is too recent to be worth reading. The local clock
    /// is enough here, because we never delete an object that is recent by that clock.
    fn is_listed_as_young(&self, listed: &ObjectMeta) -> bool {
        let now = self.store().clock.now().wall;
        let written = last_modified(listed);
        written.is_some_and(|written| now.since(written) < self.rules.older_than)
    }

    /// Returns the reason to keep an object other than a record, or `None` if it is definitely
    /// older than `age`. This needs a read, because a listing doesn't include the store's current
    /// time.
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
        Ok(match self.times_of(&found.read).await? {
            Some(time) if time.is_older_than(age) => None,
            Some(_) => Some(KeptReason::Recent),
            None => Some(KeptReason::NoTime),
        })
    }

    /// Returns the object's last-modified time and the store's current time, if both are available.
    async fn times_of(&self, read: &Read) -> Result<Option<StoreTime>> {
        let store = self.store();
        let Some(last_modified) = read.last_modified else { return Ok(None) };
        let bounds = match read.now {
            Some(bounds) if bounds.is_confirmed => Some(bounds),
            // The store's dates are missing or contradict each other.
            None if store.time().is_in_responses() => None,
            unconfirmed => self.fetch_time(unconfirmed).await?,
        };

        let now = store.clock.now();
        Ok(bounds.map(|bounds| StoreTime {
            at_least: bounds.at_least,
            at: bounds.at,
            wall: now.wall.minus(now.boot.since(bounds.at)),
            last_modified,
            margin: store.time().margin(),
        }))
    }

    /// Returns the current time of a store whose responses have no confirmed dates, extrapolating
    /// from the cached time when possible.
    async fn fetch_time(
        &self,
        unconfirmed: Option<StoreTimeBounds>,
    ) -> Result<Option<StoreTimeBounds>> {
        let store = self.store();
        let mut known = self.store_time.lock().await;
        if let Some(now) = known.and_then(|known| known.extrapolate_to(store.clock.now().boot)) {
            return Ok(Some(now));
        }
        *known = store.time().try_fetch(unconfirmed, DEFAULT_REQUEST_TIMEOUT).await?;
        Ok(*known)
    }
}

//! Checks the tickets of other processes.
//!
//! A waiter has no entry, and an entry under a ticket has no renewals of its own. To learn whether
//! their owner is alive, a contender looks at the ticket's record, with a [`TicketProbe`].

use std::time::Duration;

use object_store::path::Path;
use proto::machine::{Snapshot, TicketLiveness, Update};
use proto::protocol::expiry::{Expiry, TicketStatus, TicketStatuses, ticket};
use proto::record::{HolderEntry, RecordError};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;

use crate::driver::record::RecordHandle;
use crate::driver::store_time::fetch_store_time;
use crate::runtime::clock::{BootTime, ClockReading};

/// Finds out whether the ticket of another owner is alive, and ends it if it has expired.
pub(crate) struct TicketProbe<'a> {
    /// The lock that the owner holds or waits for. It is only used in messages.
    pub(crate) lock: &'a str,
    /// The TTL in the ticket's name, which stands in if its record is corrupt.
    pub(crate) ttl: Duration,
    /// Whether the store's clock may prove an expiry.
    pub(crate) store_clock: bool,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

/// Whether a probe has to read the ticket's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// For a caller that needs the ticket's current record.
    AlwaysRead,
    /// It sends no request if an earlier read still answers the question.
    MayBeCached,
}

impl TicketProbe<'_> {
    /// Checks the ticket's `record`. Returns `None` if the ticket has ended, now or before.
    ///
    /// # Errors
    /// The store does not answer, or a newer version of the library may have written the record.
    pub(crate) async fn run(
        &self,
        record: &RecordHandle,
        freshness: Freshness,
    ) -> Result<Option<TicketLiveness>> {
        // An unknown or corrupt snapshot has no record, which would look like an ended ticket. The
        // caller would then take a lock from an owner that may be alive.
        let cached = record.snapshot();
        let is_usable = !cached.is_unknown() && cached.corruption().is_none();

        if freshness == Freshness::MayBeCached && is_usable {
            let now = record.store().clock.now();
            match self.status(record, &cached, now) {
                // The end of a ticket is final, however old the snapshot is.
                TicketStatus::Ended | TicketStatus::Closed => return Ok(None),
                TicketStatus::Open(Expiry::AliveUntil(until)) => {
                    // An old "alive" is safe, since it can only delay a takeover. But once the next
                    // renewal is due, only a read can tell whether it has come. Without one we
                    // would keep reporting the same `renewed_by`, which has passed.
                    let liveness = self.liveness(&cached, until);
                    if now.boot < liveness.renewed_by {
                        return Ok(Some(liveness));
                    }
                }
                // The ticket may well have been renewed since our snapshot, so we have to read it.
                // And even if not, it has to be ended before anybody may take its locks.
                TicketStatus::Open(Expiry::Expired(_)) => {}
            }
        }
        self.read_and_check(record).await
    }

    /// Reads the ticket's record, and ends the ticket if it has expired. The result is that of
    /// [`run`](Self::run).
    async fn read_and_check(&self, record: &RecordHandle) -> Result<Option<TicketLiveness>> {
        let update = Update {
            needs_fresh_read: true,
            // An absent record means that the ticket has ended, which frees its locks. So we must
            // not believe a 404 that comes from a proxy (hazard H30).
            doubts_bare_404: true,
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
                TicketStatus::Ended | TicketStatus::Closed => return Ok(None),
                TicketStatus::Open(Expiry::AliveUntil(until)) => {
                    return Ok(Some(self.liveness(&snapshot, until)));
                }
                TicketStatus::Open(Expiry::Expired(_)) => {}
            }

            // It is not enough to know that the ticket has expired. A renewal may still be in
            // flight, and would revive it after we have taken its lock. Our write makes that
            // renewal fail (hazard H25). If the record has changed instead, we check it again. An
            // open ticket always has a record, so the `continue` is merely defensive.
            let Some(expired) = snapshot.record() else { continue };
            let ended = ticket::end(expired, now.wall);
            if record.replace(&snapshot, ended, update).await? {
                tracing::info!(lock = %self.lock, ticket = %record.name(), "ended an expired ticket");
                // The ticket stays for now. An entry under a missing ticket counts as given up in
                // good order, so the lock's writer deletes it once the history shows the crash.
                return Ok(None);
            }
        }
    }

    /// Whether the ticket in `snapshot` has ended, has expired, or may still be alive at `now`.
    fn status(
        &self,
        record: &RecordHandle,
        snapshot: &Snapshot,
        now: ClockReading,
    ) -> TicketStatus {
        // Without a margin, the store's time is not used as evidence, even if the snapshot has it.
        let margin = if self.store_clock { Some(record.store().time_margin()) } else { None };
        // The entry in a ticket's record is never under another ticket.
        let no_tickets = TicketStatuses::new();
        ticket::status(snapshot.record(), &snapshot.evidence(now, margin, &no_tickets))
    }

    /// Describes a ticket that may be alive `until` then. Its `renewed_by` is when a living owner
    /// should have renewed it again, so that another read is worth its cost.
    fn liveness(&self, snapshot: &Snapshot, until: BootTime) -> TicketLiveness {
        // Without a hint in the entry, we assume the default interval between renewals.
        let interval = snapshot.holder().and_then(HolderEntry::renews_in).unwrap_or(self.ttl / 3);
        TicketLiveness { until, renewed_by: snapshot.last_seen().plus(interval) }
    }

    /// Treats a corrupt record as a ticket that is open, but that nobody renews (hazard H10).
    ///
    /// Its owner may still trust its last renewal, so the ticket must not count as ended at once.
    /// But the owner cannot renew a corrupt record, so it does expire after a TTL.
    ///
    /// # Errors
    /// The record may be valid for a newer version of the library, whose owner can renew it.
    fn substitute_if_corrupt(&self, record: &RecordHandle, snapshot: &mut Snapshot) -> Result<()> {
        let Some((error, _salvaged)) = snapshot.corruption() else { return Ok(()) };
        let key = record.key();
        // To end such a ticket after a TTL could take the locks of an owner that is alive.
        if error.may_be_newer {
            return Err(unreadable_ticket(self.lock, key, error.clone()));
        }

        // We warn at the first read of this version, and not at every poll.
        if snapshot.first_seen() == snapshot.last_seen() {
            tracing::warn!(lock = %self.lock, %key, %error, "a ticket's record is corrupt");
        }

        // The placeholder's entry counts as unchanged since we first saw the corrupt object. Only
        // its age matters, and not its id.
        let any_id = HolderId::from_random(0);
        snapshot.substitute(ticket::placeholder(any_id, self.ttl, record.store().clock.now().wall));
        Ok(())
    }
}

/// The error for an unparseable record of a ticket whose owner holds `lock` or waits for it.
pub(crate) fn unreadable_ticket(lock: &str, key: &Path, error: RecordError) -> Error {
    let message = format!(
        "{key} cannot be parsed, the record of a ticket that holds {lock:?} or waits for it"
    );
    Error::new(ErrorKind::UnreadableRecord, message).with_hint(error.hint()).caused_by(error)
}

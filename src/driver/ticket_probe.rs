//! Checks whether other processes' tickets are still alive.
//!
//! A ticket is a waiter's place in a lock's queue, and is a lease with its own record. The lock's
//! record can't show whether a ticket's owner is alive: a waiter has no entry there, and a holder
//! under a ticket renews only the ticket. So a contender reads the ticket's record, using a
//! [`TicketProbe`].

use std::time::Duration;

use leaselock_io::runtime::clock::{BootTime, ClockReading};
use leaselock_io::runtime::log_queue::{displayed, log_later};
use object_store::path::Path;
use proto::lease::RENEWALS_PER_TTL;
use proto::machine::{Snapshot, TicketLiveness, Update};
use proto::protocol::expiry::{Expiry, TicketStatus, TicketStatuses, ticket};
use proto::record::{HolderEntry, RecordError};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::HolderId;

use crate::driver::record::RecordHandle;
use crate::driver::store_time::fetch_store_time;

/// Checks whether another owner's ticket is alive, and ends it if it has expired.
pub(crate) struct TicketProbe<'a> {
    /// The name of the lock that the owner holds or is waiting for. Only used in messages.
    pub(crate) lock: &'a str,
    /// The TTL from the ticket's name, used as a fallback if its record is corrupt.
    pub(crate) ttl: Duration,
    /// Whether the store's clock may be used to prove expiry.
    pub(crate) store_clock: bool,
    /// The timeout for each request.
    pub(crate) timeout: Duration,
}

/// Whether a probe has to read the ticket's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Always read, because the caller needs the ticket's current record.
    AlwaysRead,
    /// Skip the read if an earlier one is still conclusive.
    MayBeCached,
}

impl TicketProbe<'_> {
    /// Checks the ticket's `record`. Returns `None` if the ticket had already ended or this call
    /// ended it.
    ///
    /// # Errors
    /// Fails if the store doesn't respond, or if the record can't be parsed and may have been
    /// written by a newer version of the library.
    pub(crate) async fn run(
        &self,
        record: &RecordHandle,
        freshness: Freshness,
    ) -> Result<Option<TicketLiveness>> {
        // Don't use an unknown or corrupt snapshot. It has no record, so the ticket would appear to
        // have ended, and the caller would take the lock from an owner that may be alive.
        let cached = record.snapshot();
        let is_usable = !cached.is_unknown() && cached.corruption().is_none();

        if freshness == Freshness::MayBeCached && is_usable {
            let now = record.store().clock.now();
            let needs_confirmation = self.store_clock
                && cached.has_unconfirmed_expiry(now, record.store().time().margin());
            match self.status(record, &cached, now) {
                // A ticket never reopens, so the snapshot's age doesn't matter.
                TicketStatus::Ended | TicketStatus::Closed => return Ok(None),
                TicketStatus::Open(Expiry::AliveUntil(until)) => {
                    // A cached "alive" is safe, since it can only delay a takeover. But once the
                    // next renewal is due, we have to read to see whether it happened. Otherwise
                    // we'd keep reporting the same `renewed_by`, which is now in the past.
                    let liveness = self.liveness(&cached, until);
                    if now.boot < liveness.renewed_by && !needs_confirmation {
                        return Ok(Some(liveness));
                    }
                }
                // The ticket may have been renewed since our snapshot, so we have to read it. Even
                // if it wasn't, it must be ended before its locks can be taken over.
                TicketStatus::Open(Expiry::Expired(_)) => {}
            }
        }
        self.read_and_check(record).await
    }

    /// Reads the ticket's record, and ends the ticket if it has expired. Returns the same as
    /// [`run`](Self::run).
    async fn read_and_check(&self, record: &RecordHandle) -> Result<Option<TicketLiveness>> {
        let update = Update {
            needs_fresh_read: true,
            // An absent record means that the ticket has ended, which frees its locks, so we must
            // not trust a 404 from a proxy (hazard H30).
            doubts_bare_404: true,
            may_take_priority: false,
            request_timeout: self.timeout,
            total_timeout: self.timeout,
        };
        let store = record.store();

        loop {
            let mut snapshot = record.read(update).await?;
            self.substitute_if_corrupt(record, &mut snapshot)?;
            // The store's time can prove expiry immediately, unless the user has turned that off.
            // Without it, we have to observe the entry unchanged for a whole TTL.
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

            // Knowing that the ticket has expired isn't enough: a renewal still in flight could
            // revive it after we take over its lock. So write to the ticket, which makes that
            // renewal fail (hazard H25). If the record changes first, loop and check it again.
            //
            // The `continue` is defensive, since an open ticket always has a record.
            let Some(expired) = snapshot.record() else { continue };
            let ended = ticket::end(expired, now.wall);
            if record.replace(&snapshot, ended, update).await? {
                log_later!(
                    INFO,
                    lock = displayed(self.lock),
                    ticket = displayed(record.name()),
                    "ended an expired ticket"
                );
                // Don't delete the ticket yet, because an entry under a missing ticket counts as
                // cleanly released. Whoever writes the lock's record deletes the ticket once the
                // history shows the crash.
                return Ok(None);
            }
        }
    }

    /// Returns whether the ticket in `snapshot` has ended, has expired, or may still be alive at
    /// `now`.
    fn status(
        &self,
        record: &RecordHandle,
        snapshot: &Snapshot,
        now: ClockReading,
    ) -> TicketStatus {
        // With no margin, the store's time isn't used as evidence, even if the snapshot has it.
        let margin = if self.store_clock { Some(record.store().time().margin()) } else { None };
        // The entry in a ticket's record is never under another ticket.
        let no_tickets = TicketStatuses::new();
        // An unconfirmed time can't prove an expiry, but it tells us when to look again.
        if let Some(evidence) = snapshot.evidence_if_confirmed(now, margin, &no_tickets)
            && let alive @ TicketStatus::Open(Expiry::AliveUntil(_)) =
                ticket::status(snapshot.record(), &evidence)
        {
            return alive;
        }
        ticket::status(snapshot.record(), &snapshot.evidence(now, margin, &no_tickets))
    }

    /// Describes a ticket that may be alive until `until`. `renewed_by` is when its owner, if
    /// alive, should have renewed it again, and so when another read becomes worthwhile.
    fn liveness(&self, snapshot: &Snapshot, until: BootTime) -> TicketLiveness {
        // If the entry has no hint, assume the default renewal interval.
        let hint = snapshot.holder().and_then(HolderEntry::renews_in);
        let interval = hint.unwrap_or(self.ttl / RENEWALS_PER_TTL);
        TicketLiveness { until, renewed_by: snapshot.last_seen().plus(interval) }
    }

    /// Treats a corrupt record as an open ticket that is never renewed (hazard H10).
    ///
    /// The owner may still trust its last renewal, so the ticket must not count as ended
    /// immediately. But the owner can't renew a corrupt record, so the ticket expires after one
    /// TTL.
    ///
    /// # Errors
    /// Fails if the record may be valid for a newer version of the library, in which case its owner
    /// can still renew it.
    fn substitute_if_corrupt(&self, record: &RecordHandle, snapshot: &mut Snapshot) -> Result<()> {
        let Some((error, _salvaged)) = snapshot.corruption() else { return Ok(()) };
        let key = record.key();
        // Ending this ticket after a TTL could take locks away from an owner that is alive.
        if error.may_be_newer {
            return Err(unreadable_ticket(self.lock, key, error.clone()));
        }

        // Warn only on the first read of this version, not on every poll.
        if snapshot.first_seen() == snapshot.last_seen() {
            log_later!(
                WARN,
                lock = displayed(self.lock),
                key = displayed(key),
                error = displayed(error),
                "a ticket's record is corrupt"
            );
        }

        // The placeholder's entry counts as unchanged since we first saw the corrupt object. Only
        // that age matters, so any id will do.
        let any_id = HolderId::from_random(0);
        snapshot.substitute(ticket::placeholder(any_id, self.ttl, record.store().clock.now().wall));
        Ok(())
    }
}

/// Builds the error for a ticket record that can't be parsed. `lock` is the lock that the ticket's
/// owner holds or is waiting for.
pub(crate) fn unreadable_ticket(lock: &str, key: &Path, error: RecordError) -> Error {
    let message =
        format!("{key} cannot be parsed; it is the ticket of a holder or waiter of {lock:?}");
    Error::new(ErrorKind::UnreadableRecord, message).with_hint(error.hint(lock)).caused_by(error)
}

//! A holder's entry in a record: who holds the lock, with which fencing token, and for how long.
//!
//! An entry stays valid in one of two ways:
//!
//! - **By its own lease.** It has no `ticket`. Its holder renews it, and contenders may remove it
//!   when it has not been renewed for `ttl`.
//! - **By the [ticket](super::ticket)** with which the holder has waited, which is a lease in a
//!   record of its own. The entry is not renewed, and lasts until that ticket ends.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::record::fields::{Decoded, Fields};
use crate::record::history::{EndReason, HistoryEntry};
use crate::record::json::{UnknownFields, ms};
use crate::record::kind::{Kind, Mode};
use crate::record::owner::OwnerEntry;
use crate::record::ticket::Ticket;
use crate::types::holder::{HolderId, Owner};
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// One holder's entry in a record.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HolderEntry {
    /// The id of the acquisition. Once it has left the record, it never returns.
    pub id: HolderId,
    /// The fencing token of the acquisition.
    pub token: FencingToken,
    /// Whether other holders are allowed beside this one.
    pub mode: Mode,
    /// The number of permits that it holds of a semaphore. Otherwise 1.
    pub permits: u32,
    /// Whether the holder runs the work of a key. Any other holder of a key is a *plain* one, which
    /// only keeps that work from running.
    #[serde(rename = "run", skip_serializing_if = "std::ops::Not::not")]
    pub is_run: bool,
    /// The ticket that keeps the entry alive, if it has no lease of its own. JSON has its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ticket: Option<Ticket>,
    /// How long the lease lasts after each renewal of the entry or of its ticket. Contenders go by
    /// this value and not by their own TTL, which may be shorter.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// Whether an entry under a ticket expires after `ttl` even if the ticket lives on. Only a
    /// break sets this.
    #[serde(rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// Whether this entry has been under a ticket in a crowd. Only then may its holder release it
    /// by deleting that ticket.
    #[serde(rename = "crowd", skip_serializing_if = "std::ops::Not::not")]
    pub was_in_crowd: bool,
    /// The number of renewals. Contenders see from a change of it that the holder is alive.
    pub renewals: u64,
    /// The count of renewals with which the hold began, if that was not 0 and no renewal is planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_renewals: Option<u64>,
    /// The time of the acquisition by the holder's wall clock.
    pub acquired_at: WallTime,
    /// The time of the last renewal by the holder's wall clock.
    pub renewed_at: WallTime,
    /// The planned time of the next automatic renewal by the holder's wall clock. It is a hint, and
    /// does not affect when the lease expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renews_at: Option<WallTime>,
    /// The end of the lease by the holder's wall clock, for people. Contenders do not rely on it,
    /// because that clock may be wrong.
    pub expires_at: WallTime,
    #[serde(flatten)]
    saved_last_modified: Option<SavedLastModified>,
    /// The holder's description.
    pub owner: OwnerEntry,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// The `Last-Modified` time of an earlier version of the record that already had this entry.
///
/// A contender can tell an entry's age from the record's `Last-Modified` time. But waiters and
/// operators rewrite the record too, and each of their writes would make the entry of a dead holder
/// look fresh. So they save the time that they found in the entry (hazard H45).
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct SavedLastModified {
    #[serde(rename = "stamped_at")]
    at: WallTime,
    /// The entry's count of renewals in that version. The time is only valid for this count.
    #[serde(rename = "stamped_renewals")]
    renewals: u64,
}

impl HolderEntry {
    /// The largest count of renewals that the format allows.
    const MAX_RENEWALS: u64 = u64::MAX - 1;

    /// An exclusive entry with its own lease of `ttl`, acquired at `at`.
    pub fn acquired(
        id: HolderId,
        token: FencingToken,
        ttl: Duration,
        at: WallTime,
        owner: Owner,
    ) -> Self {
        Self {
            id,
            token,
            mode: Mode::Exclusive,
            permits: 1,
            is_run: false,
            ticket: None,
            ttl,
            is_final: false,
            was_in_crowd: false,
            renewals: 0,
            first_renewals: None,
            acquired_at: at,
            renewed_at: at,
            renews_at: None,
            expires_at: at.plus(ttl),
            saved_last_modified: None,
            owner: OwnerEntry::new(owner),
            unknown: UnknownFields::new(),
        }
    }

    /// The entry of the waiter with `ticket`, if it is admitted at `now` with `token`.
    pub fn admitted(ticket: &Ticket, token: FencingToken, now: WallTime) -> Self {
        let id = ticket.id.at_token(token);
        let mut entry = Self::acquired(id, token, ticket.ttl, now, ticket.owner());
        entry.mode = ticket.mode;
        entry.permits = ticket.permits;
        entry.put_under(ticket.clone());
        entry
    }

    /// The count of renewals that follows `renewals`.
    ///
    /// It wraps around after the largest count, so that every readable record can be renewed. That
    /// is safe because other processes only check whether the count has changed.
    pub(crate) const fn renewals_after(renewals: u64) -> u64 {
        if renewals < Self::MAX_RENEWALS { renewals + 1 } else { 0 }
    }

    /// Starts the TTL again at `now`, and announces that the next renewal comes in `next_in`.
    pub fn renew(&mut self, now: WallTime, next_in: Option<Duration>) {
        self.renewals = Self::renewals_after(self.renewals);
        self.renewed_at = now;
        self.expires_at = now.plus(self.ttl);
        self.renews_at = next_in.map(|delay| now.plus(delay));

        // The saved time is that of an earlier renewal.
        self.saved_last_modified = None;
    }

    /// The planned time from the entry's last write to its next renewal, if one is planned.
    pub fn renews_in(&self) -> Option<Duration> {
        self.renews_at.map(|renews_at| renews_at.since(self.renewed_at))
    }

    /// The id of the ticket that keeps the entry alive. `None` if it has a lease of its own.
    pub fn ticket_id(&self) -> Option<HolderId> {
        self.ticket.as_ref().map(|ticket| ticket.id)
    }

    /// Lets `ticket` keep the entry alive, which is then not renewed itself.
    pub(crate) fn put_under(&mut self, ticket: Ticket) {
        self.ticket = Some(ticket);
        self.renews_at = None;
    }

    /// Whether the holder can be expected to renew this entry or its ticket again.
    ///
    /// That is so if it has a ticket, has announced a renewal, or has renewed before. Only such a
    /// holder will notice a break, so only for such a holder is it worth waiting.
    pub fn is_renewed(&self) -> bool {
        let has_renewed = self.renewals != self.first_renewals.unwrap_or(0);
        self.ticket.is_some() || self.renews_at.is_some() || has_renewed
    }

    /// The time after which the entry expires unless it is renewed itself.
    ///
    /// Returns `None` if only the end of its ticket ends it.
    pub fn own_ttl(&self) -> Option<Duration> {
        if self.ticket.is_none() || self.is_final { Some(self.ttl) } else { None }
    }

    /// The earliest known time, by the store's clock, at which the record had this entry with its
    /// current count of renewals. `last_modified` is the record's own `Last-Modified` time.
    pub(crate) fn written_by_store(&self, last_modified: WallTime) -> WallTime {
        match self.saved_last_modified {
            // With another count, the saved time is from before the last renewal or break. Using it
            // would make a live lease look older than it is, and allow a takeover too early.
            Some(saved) if saved.renewals == self.renewals => saved.at.min(last_modified),
            _ => last_modified,
        }
    }

    /// Saves the record's `Last-Modified` time in the entry, unless it has a valid earlier one.
    pub(super) fn save_last_modified(&mut self, last_modified: WallTime) {
        let at = self.written_by_store(last_modified);
        self.saved_last_modified = Some(SavedLastModified { at, renewals: self.renewals });
    }

    /// The time of its last write by the writer's wall clock, if nobody has read the record since.
    pub(super) fn unread_write(&self) -> Option<WallTime> {
        // Readers save no time in an entry that only its ticket ends, so we cannot tell there.
        let is_unread = self.own_ttl().is_some() && self.saved_last_modified.is_none();
        is_unread.then_some(self.renewed_at)
    }

    /// Whether both entries come from the same write of their holder.
    ///
    /// A holder whose renewal timed out uses this to recognise that renewal in a record which
    /// others have rewritten since (hazard H27). They may have saved a `Last-Modified` time in the
    /// entry, or noted a crowd, so those fields are ignored.
    pub fn is_same_write(&self, other: &Self) -> bool {
        let Self { saved_last_modified, was_in_crowd, .. } = *other;
        *other == Self { saved_last_modified, was_in_crowd, ..self.clone() }
    }

    /// The line of the history for this entry, if it ends in this way `at` that time.
    pub(crate) fn into_history_entry(self, ended: EndReason, at: WallTime) -> HistoryEntry {
        HistoryEntry {
            id: self.id,
            token: self.token,
            owner: self.owner.without_note(),
            from: self.acquired_at,
            to: at,
            ended,
            is_run: self.is_run,
            stamped_at: None,
            by: None,
            reason: None,
            unknown: UnknownFields::new(),
        }
    }

    pub(super) fn has_unknown_fields(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// Reads one element of `holders`, in a record of this `kind` whose token is `counter`.
    pub(super) fn decode(mut fields: Fields, kind: Kind, counter: FencingToken) -> Decoded<Self> {
        let id = fields.id("id")?;
        let mode = kind.decode_mode(&mut fields)?;
        let permits = kind.decode_permits(&mut fields)?;
        let renewals = fields.integer("renewals", 0..=Self::MAX_RENEWALS, "0 to 2^64 - 2")?;

        let ticket = fields.optional("ticket", Ticket::decode)?;

        // Without its count, nobody can tell whether a saved time is still valid.
        let saved_at = fields.optional("stamped_at", Fields::time)?;
        let saved_renewals = fields.lenient("stamped_renewals", Value::as_u64);
        let saved_last_modified =
            saved_at.zip(saved_renewals).map(|(at, renewals)| SavedLastModified { at, renewals });

        Ok(Self {
            id,
            token: fields.token_up_to("token", counter)?,
            mode,
            permits,
            is_run: fields.lenient("run", Value::as_bool) == Some(true) && kind == Kind::Once,
            ticket,
            ttl: fields.ttl("ttl_ms")?,
            is_final: fields.lenient("final", Value::as_bool).unwrap_or(false),
            was_in_crowd: fields.lenient("crowd", Value::as_bool).unwrap_or(false),
            renewals,
            first_renewals: fields.lenient("first_renewals", Value::as_u64),
            acquired_at: fields.time("acquired_at")?,
            renewed_at: fields.time("renewed_at")?,
            renews_at: fields.optional("renews_at", Fields::time)?,
            expires_at: fields.time("expires_at")?,
            saved_last_modified,
            owner: OwnerEntry::decode(&mut fields)?,
            unknown: fields.into_unknown(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn at(seconds: i64) -> WallTime {
        WallTime::from_micros(seconds * 1_000_000)
    }

    fn entry() -> HolderEntry {
        let id = HolderId::from_random(1);
        HolderEntry::acquired(id, FencingToken::ZERO, TTL, at(0), Owner::default())
    }

    #[test]
    fn entry_under_a_ticket_expires_by_time_only_if_it_is_final() {
        let mut entry = HolderEntry { renews_at: Some(at(10)), ..entry() };
        assert_eq!(entry.own_ttl(), Some(TTL));

        let id = HolderId::from_random(2);
        entry.put_under(Ticket::new(at(0), id, TTL, Mode::Shared, 1, &Owner::default()));
        assert_eq!(entry.own_ttl(), None);
        assert_eq!(entry.renews_in(), None);

        entry.is_final = true;
        assert_eq!(entry.own_ttl(), Some(TTL));
    }

    #[test]
    fn rewrites_by_others_do_not_make_an_entry_younger_but_a_renewal_does() {
        let mut entry = entry();
        entry.save_last_modified(at(10));
        entry.save_last_modified(at(20));
        assert_eq!(entry.written_by_store(at(30)), at(10));

        entry.renew(at(35), None);

        assert_eq!(entry.written_by_store(at(40)), at(40));
    }

    #[test]
    fn holder_recognises_its_write_after_a_rewrite_by_others() {
        let mut rewritten = entry();
        rewritten.save_last_modified(at(10));
        assert!(entry().is_same_write(&rewritten));

        rewritten.renew(at(20), None);
        assert!(!entry().is_same_write(&rewritten));
    }
}

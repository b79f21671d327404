//! Decides which records can safely be deleted.
//!
//! A record is kept after its holders leave because it stores the token counter, and fencing tokens
//! must never restart. However, a new record starts its counter at the store's time in
//! microseconds. Once that time has passed the old counter, a free record is no longer needed to
//! keep tokens increasing, and can be deleted.
//!
//! The caller must make the delete conditional on the version that it read, just as other decisions
//! are written with a compare-and-swap. An unconditional delete could arrive after an acquisition
//! and let in a second holder (hazard H59).

use std::time::Duration;

use serde::Serialize;

use crate::protocol::admission::reason_for_closing;
use crate::protocol::expiry::{
    StoreTime, TicketStatus, TicketStatuses, is_result_expired, takeover_delay,
};
use crate::record::{EndReason, HolderEntry, Record, Ticket};
use crate::types::time::WallTime;

/// The user's choice of what pruning may delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rules {
    /// How long a record must have been unused.
    pub older_than: Duration,
    /// Whether to delete records that have a payload.
    pub payloads: bool,
    /// Whether to delete records whose last holder crashed, failed or was stopped.
    pub crashes: bool,
}

/// The pruning decision for one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// This version of the record can be deleted.
    Delete,
    /// The record must be kept.
    Keep(KeptReason),
    /// The decision depends on these tickets. The caller must read them and end any expired ones.
    NeedsTickets(Vec<Ticket>),
}

/// Why `Store::prune` kept an object.
///
/// If several reasons apply, only one is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KeptReason {
    /// The object was used within `older_than`, or while it was being pruned.
    Recent,
    /// The record is old but may still be held, for example by a crowd of readers that renew only
    /// their tickets.
    Held,
    /// The record has a `Once` result that is still within its retention.
    ResultRetained,
    /// The record has either a result with no retention, which is guaranteed to be kept forever, or
    /// the period of a scheduled job. No option deletes it, but `Once::forget` erases both.
    ResultForever,
    /// The record has the cursor of a scheduled job that was forgotten. No option deletes it,
    /// because the job would start from scratch.
    Cursor,
    /// The record has a payload. See `PruneOptions::payloads`.
    Payload,
    /// The last holder crashed, failed or was stopped, or the record has a count of failed
    /// attempts. See `PruneOptions::crashes`.
    Crashed,
    /// The record belongs to a resized semaphore. No option deletes it, because a process that
    /// still passes a former limit would recreate the semaphore with that limit.
    Resized,
    /// The record's fencing token is ahead of the store's time or too close to it, so a new record
    /// could issue smaller tokens. A quorum with a faster clock can cause this. It resolves itself
    /// over time.
    TokenAhead,
    /// The store didn't report its own time or the object's, or its timestamps are inconsistent. If
    /// any object is kept for this reason, pruning fails when it reaches the end.
    NoTime,
    /// The object is corrupt, or contains data from a newer version of the library that this
    /// version doesn't understand.
    Unreadable,
    /// The object is old, but this store can't delete it safely. The object isn't read, so other
    /// reasons may also apply. See `PruneReport::unfit`.
    UnfitStore,
    /// The object is an Azure blob with snapshots, which have to be deleted first. A dry run
    /// doesn't detect this.
    Snapshots,
}

impl KeptReason {
    /// Returns the name used in JSON, such as `result_forever`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Recent => "recent",
            Self::Held => "held",
            Self::ResultRetained => "result_retained",
            Self::ResultForever => "result_forever",
            Self::Cursor => "cursor",
            Self::Payload => "payload",
            Self::Crashed => "crashed",
            Self::Resized => "resized",
            Self::TokenAhead => "token_ahead",
            Self::NoTime => "no_time",
            Self::Unreadable => "unreadable",
            Self::UnfitStore => "unfit_store",
            Self::Snapshots => "snapshots",
        }
    }
}

/// Decides whether this version of `record` can be deleted.
///
/// `store` contains the version's `Last-Modified` time and the store's current time, and is `None`
/// if either is unknown. `tickets` has the status of each ticket that the caller has read so far.
///
/// `wanted_since` is ignored. A waiter's place in the queue is kept by its ticket, which doesn't
/// depend on the record. And if the first waiter were alive, it would have taken a free lock long
/// ago.
pub fn decide(
    record: &Record,
    store: Option<StoreTime>,
    tickets: &TicketStatuses,
    rules: &Rules,
) -> Verdict {
    if record.has_unknown_fields() {
        return Verdict::Keep(KeptReason::Unreadable);
    }
    let Some(store) = store else { return Verdict::Keep(KeptReason::NoTime) };
    // Keep a recent record, so that delayed creates that are still in flight are rejected (hazard
    // H60).
    if !store.is_older_than(rules.older_than) {
        return Verdict::Keep(KeptReason::Recent);
    }

    let mut ended = Vec::new();
    let mut unknown = Vec::new();
    for entry in &record.holders {
        match hold_of(entry, store, tickets, rules) {
            Hold::MayBeLive => return Verdict::Keep(KeptReason::Held),
            Hold::Ended(reason) => ended.push((entry.id, reason)),
            Hold::NeedsTicket(ticket) => unknown.push(ticket),
        }
    }
    if !unknown.is_empty() {
        // Many entries can be under one ticket.
        unknown.sort();
        unknown.dedup();
        return Verdict::NeedsTickets(unknown);
    }

    // Evaluate the record as the next contender would leave it: with the ended entries moved to the
    // history, crashes last.
    ended.sort_by_key(|(_, reason)| *reason == EndReason::Expired);
    let mut free = record.clone();
    for (id, reason) in ended {
        free.move_holder_to_history(id, reason, store.wall);
    }
    match reason_to_keep(&free, store, rules) {
        Some(reason) => Verdict::Keep(reason),
        None => Verdict::Delete,
    }
}

/// The status of an entry in an old record.
enum Hold {
    MayBeLive,
    /// A contender could remove the entry, and would record this reason in the history.
    Ended(EndReason),
    NeedsTicket(Ticket),
}

/// Determines whether `entry` has ended.
///
/// Ended entries stay in the record until the next contender removes them. A name that is used only
/// once therefore keeps the entry of a crashed holder, or of a reader that released by deleting its
/// ticket.
fn hold_of(entry: &HolderEntry, store: StoreTime, tickets: &TicketStatuses, rules: &Rules) -> Hold {
    // Measure the age from the end of the lease, since the TTL may be longer than `older_than`.
    if let Some(ttl) = entry.own_ttl()
        && store.is_older_than(takeover_delay(ttl).saturating_add(rules.older_than))
    {
        return Hold::Ended(EndReason::Expired);
    }

    // An entry under a ticket is kept alive by renewing the ticket and isn't rewritten, so the
    // record's age proves nothing (hazard H61).
    let Some(ticket) = &entry.ticket else { return Hold::MayBeLive };
    match tickets.get(&ticket.id) {
        Some(TicketStatus::Open(_)) => Hold::MayBeLive,
        Some(TicketStatus::Ended) => Hold::Ended(EndReason::Expired),
        Some(TicketStatus::Closed) => Hold::Ended(reason_for_closing(entry)),
        None => Hold::NeedsTicket(ticket.clone()),
    }
}

/// Returns the reason to keep an old record that has no holders, or `None` if it can be deleted.
fn reason_to_keep(free: &Record, store: StoreTime, rules: &Rules) -> Option<KeptReason> {
    // Without the record, a period could succeed twice and missed periods would go unnoticed
    // (hazard H73). A job has one record for all its periods, so these don't accumulate.
    if free.period.is_some() {
        return Some(KeptReason::ResultForever);
    }
    if free.cursor.is_some() {
        return Some(KeptReason::Cursor);
    }
    if let Some(done) = &free.done {
        if done.retention.is_none() {
            return Some(KeptReason::ResultForever);
        }
        if !is_result_expired(done, Some(store)) {
            return Some(KeptReason::ResultRetained);
        }
    }
    // A new record would take its limit from the first contender, which may pass a former limit.
    if !free.former_limits.is_empty() {
        return Some(KeptReason::Resized);
    }
    if free.payload.is_some() && !rules.payloads {
        return Some(KeptReason::Payload);
    }
    let previous = free.previous().map(|hold| &hold.ended);
    if let Some(EndReason::Other(_)) = previous {
        return Some(KeptReason::Unreadable);
    }
    // The next holder may need to repair half-done work. And a key that was given up on would run
    // again if its attempt count were lost.
    let is_half_done = previous.is_some_and(EndReason::may_be_half_done)
        || free.previous_writer().is_some_and(|hold| hold.ended.may_be_half_done());
    if !rules.crashes && (free.attempts > 0 || is_half_done) {
        return Some(KeptReason::Crashed);
    }

    // A new record would start its counter at the store's time. However old this record is, a
    // quorum or a forced break may have pushed its counter ahead of that time (hazard H62). The
    // cast is lossless, because a token has 53 bits.
    let counter = WallTime::from_micros(free.token.get() as i64);
    if counter.plus(rules.older_than) > store.at_least {
        return Some(KeptReason::TokenAhead);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::Expiry;
    use crate::protocol::testing::{NOW, TTL, admitted, id, reader, token, wall};
    use crate::record::Kind;
    use crate::record::{OnceResult, Payload, StoredResult};
    use crate::types::holder::Owner;

    const HOUR: Duration = Duration::from_hours(1);
    const MARGIN: Duration = Duration::from_secs(3);
    const STEP: Duration = Duration::from_millis(1);
    const USUAL: Rules = Rules { older_than: HOUR, payloads: false, crashes: false };
    const ALL: Rules = Rules { older_than: HOUR, payloads: true, crashes: true };

    /// The clock readings when the record is `age` old.
    fn aged(age: Duration) -> StoreTime {
        let last_modified = wall(1000);
        let now = last_modified.plus(age);
        StoreTime { at_least: now, at: NOW.boot, wall: now, last_modified, margin: MARGIN }
    }

    fn at_age(record: &Record, age: Duration, rules: &Rules) -> Verdict {
        decide(record, Some(aged(age)), &TicketStatuses::new(), rules)
    }

    fn when_old(record: &Record, rules: &Rules) -> Verdict {
        at_age(record, HOUR * 2, rules)
    }

    fn free() -> Record {
        Record::free(Kind::Lock, 1, token(7))
    }

    fn held() -> Record {
        let mut record = free();
        record.add_holder(HolderEntry::acquired(
            id(1),
            token(7),
            TTL,
            wall(1000),
            Owner::default(),
        ));
        record
    }

    fn ended_by(reason: EndReason) -> Record {
        let mut record = held();
        record.move_holder_to_history(id(1), reason, wall(1000));
        record
    }

    #[test]
    fn free_record_goes_when_both_clocks_show_its_age() {
        let recent = Verdict::Keep(KeptReason::Recent);
        assert_eq!(at_age(&free(), HOUR + MARGIN - STEP, &ALL), recent);
        assert_eq!(at_age(&free(), HOUR + MARGIN, &USUAL), Verdict::Delete);

        let none = &TicketStatuses::new();
        let store_was_set_forward = StoreTime { wall: wall(1001), ..aged(HOUR * 2) };
        assert_eq!(decide(&free(), Some(store_was_set_forward), none, &ALL), recent);
        let we_are_ahead = StoreTime { at_least: wall(1001), ..aged(HOUR * 2) };
        assert_eq!(decide(&free(), Some(we_are_ahead), none, &ALL), recent);
        assert_eq!(decide(&free(), None, none, &ALL), Verdict::Keep(KeptReason::NoTime));
    }

    #[test]
    fn stale_wanted_since_keeps_nothing() {
        let mut record = free();
        record.wanted_since = Some(wall(999));
        assert_eq!(when_old(&record, &USUAL), Verdict::Delete);
    }

    #[test]
    fn counter_must_be_as_old_as_the_record() {
        let counter = wall(1000).plus(HOUR).micros() as u64;
        assert_eq!(when_old(&Record::free(Kind::Lock, 1, token(counter)), &USUAL), Verdict::Delete);
        let ahead = Record::free(Kind::Lock, 1, token(counter + 1));
        assert_eq!(when_old(&ahead, &ALL), Verdict::Keep(KeptReason::TokenAhead));
    }

    #[test]
    fn each_option_deletes_only_what_it_names() {
        let mut with_payload = free();
        with_payload.payload = Some(Payload::from_json_str("1").unwrap());
        let crashes = (Rules { crashes: true, ..USUAL }, Rules { crashes: false, ..ALL });

        for (record, reason, (only_this, all_others)) in [
            (
                with_payload,
                KeptReason::Payload,
                (Rules { payloads: true, ..USUAL }, Rules { payloads: false, ..ALL }),
            ),
            (ended_by(EndReason::Expired), KeptReason::Crashed, crashes),
            (ended_by(EndReason::Broken), KeptReason::Crashed, crashes),
            (ended_by(EndReason::Failed), KeptReason::Crashed, crashes),
            (ended_by(EndReason::Interrupted), KeptReason::Crashed, crashes),
            (held(), KeptReason::Crashed, crashes),
        ] {
            assert_eq!(when_old(&record, &all_others), Verdict::Keep(reason));
            assert_eq!(when_old(&record, &only_this), Verdict::Delete, "{reason:?}");
        }
        let mut failed_earlier = ended_by(EndReason::Released);
        failed_earlier.kind = Kind::Once;
        assert_eq!(when_old(&failed_earlier, &USUAL), Verdict::Delete);
        failed_earlier.attempts = 1;
        assert_eq!(when_old(&failed_earlier, &USUAL), Verdict::Keep(KeptReason::Crashed));
        assert_eq!(when_old(&failed_earlier, &ALL), Verdict::Delete);
    }

    #[test]
    fn age_of_an_entry_counts_from_the_end_of_its_lease() {
        let end = takeover_delay(TTL) + HOUR + MARGIN;

        assert_eq!(at_age(&held(), end - STEP, &ALL), Verdict::Keep(KeptReason::Held));
        assert_eq!(at_age(&held(), end, &ALL), Verdict::Delete);
    }

    #[test]
    fn entry_under_a_ticket_stays_until_that_has_ended() {
        let ticket = reader(1);
        let free = Record::free(Kind::RwLock, 1, token(7));
        let record = admitted(&free, std::slice::from_ref(&ticket));
        assert_eq!(when_old(&record, &ALL), Verdict::NeedsTickets(vec![ticket.clone()]));

        let knowing = |status, rules| {
            decide(&record, Some(aged(HOUR * 1000)), &[(ticket.id, status)].into(), rules)
        };
        let open = TicketStatus::Open(Expiry::AliveUntil(NOW.boot));
        assert_eq!(knowing(open, &ALL), Verdict::Keep(KeptReason::Held));
        assert_eq!(knowing(TicketStatus::Closed, &USUAL), Verdict::Delete);
        assert_eq!(knowing(TicketStatus::Ended, &USUAL), Verdict::Keep(KeptReason::Crashed));
        assert_eq!(knowing(TicketStatus::Ended, &ALL), Verdict::Delete);
    }

    #[test]
    fn crashed_writer_keeps_its_record_although_a_reader_followed() {
        let mut record = Record::free(Kind::RwLock, 1, token(7));
        for (ticket, ended) in [
            (crate::protocol::testing::writer(1), EndReason::Expired),
            (reader(2), EndReason::Released),
        ] {
            record = admitted(&record, &[ticket]);
            record.move_holders_to_history(|_| Some(ended.clone()), wall(1000));
        }

        assert_eq!(when_old(&record, &USUAL), Verdict::Keep(KeptReason::Crashed));
    }

    #[test]
    fn result_stays_for_its_retention_whatever_the_options() {
        let done = |retention| {
            let result = StoredResult::Missing("too large".to_owned());
            let mut record = Record::free(Kind::Once, 1, token(7));
            record.done = Some(Box::new(OnceResult::new(
                &held().holders[0],
                result,
                None,
                None,
                retention,
                wall(1000),
            )));
            record
        };
        assert_eq!(when_old(&done(None), &ALL), Verdict::Keep(KeptReason::ResultForever));
        let retained = Verdict::Keep(KeptReason::ResultRetained);
        assert_eq!(when_old(&done(Some(HOUR * 2)), &ALL), retained);
        assert_eq!(when_old(&done(Some(HOUR)), &USUAL), Verdict::Delete);
    }

    #[test]
    fn what_a_newer_version_has_written_stays() {
        let json = String::from_utf8(free().encode().unwrap()).unwrap();
        let newer = Record::decode(json.replacen('{', r#"{"pinned":true,"#, 1).as_bytes()).unwrap();
        for record in [newer, ended_by(EndReason::Other("evicted".to_owned()))] {
            assert_eq!(when_old(&record, &ALL), Verdict::Keep(KeptReason::Unreadable));
        }
    }
}

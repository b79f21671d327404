//! Decides whose turn it is, based on a listing of the lock's queue.
//!
//! The queue has one *ticket* per waiter: an object whose name describes the waiter. A process that
//! writes the record and has a recent [`Listing`] also *admits* waiters from the front of the
//! queue, making as many of them holders as the lock has capacity for. This is done by the holder
//! when it releases, or otherwise by the first waiter. A single write can thus admit a thousand
//! readers, and no other waiter has to compete for the record.
//!
//! A listing can always be stale, so safety never depends on it:
//!
//! - If the listing misses a ticket, that waiter is skipped, and is first in the next listing.
//! - If it includes a deleted ticket, that ticket may get an entry that nobody uses. The entry is
//!   *under the ticket*, meaning that it lasts only as long as the ticket does. The next waiter
//!   therefore removes it as soon as a read confirms that the ticket is gone (hazard H33).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::protocol::expiry::takeover_delay;
use crate::record::{EndReason, HolderEntry, Kind, MAX_HISTORY, Mode, Record, Ticket};
use crate::types::holder::HolderId;
use crate::types::time::{WallTime, micros};
use crate::types::token::FencingToken;

/// A record with more holders than this is *crowded*, and its holders form a *crowd*.
///
/// Some stores accept only one write per second per object. With the default TTL, four holders that
/// renew their own entries use less than half of that rate. To stay within it, the holders in a
/// crowd remain under their tickets, and renew and delete only the tickets.
pub const MAX_OWN_LEASES: usize = 4;

/// After this many consecutive quick acquisitions without a listing, the next contender must list
/// the queue.
///
/// A waiter announces itself by writing `wanted_since`, but that write always conflicts if the
/// record changes within the waiter's round trip. Without a forced listing, such a waiter would
/// starve unnoticed (hazard H69).
pub const MAX_UNLISTED_TURNS: u32 = 7;

/// Minimum number of consecutive conflicts before a process takes a *priority ticket*, which asks
/// all other processes to pause. A single conflict means nothing, because the expected version may
/// have been many seconds old.
pub const CONFLICTS_BEFORE_PRIORITY: u32 = 2;

/// The time at which queue listings start is a multiple of this, and at least this far in the past.
/// If it advanced on every turn, it would keep skipping the ticket that a distant waiter is still
/// creating.
const QUEUE_START_STEP: Duration = Duration::from_secs(30);

/// Returns the TTL to put in a ticket's name, for a contender that wants a lease of `ttl` in this
/// `mode`.
pub fn ticket_ttl(mode: Mode, ttl: Duration) -> Duration {
    match mode {
        Mode::Exclusive => ttl.min(Ticket::MAX_WAITING_TTL),
        // In a crowd, the ticket becomes the holder's lease and is extended to the full requested
        // TTL.
        Mode::Shared => ttl,
    }
}

/// Returns whether `record` has too many holders for each to write it directly. See
/// [`MAX_OWN_LEASES`].
pub fn is_crowded(record: &Record) -> bool {
    record.holders.len() > MAX_OWN_LEASES
}

/// If the record is crowded, marks every entry under a ticket as part of a crowd.
///
/// Deleting a ticket counts as a release only in a crowd, and the crowd may have shrunk by the time
/// another process finds the ticket deleted.
pub(crate) fn note_crowd(record: &mut Record) {
    if is_crowded(record) {
        for entry in record.holders.iter_mut().filter(|entry| entry.ticket.is_some()) {
            entry.was_in_crowd = true;
        }
    }
}

/// Returns whether `ticket` is dated before the start of `record`'s queue listings, so that no
/// process sees it.
pub fn is_below_start(ticket: &Ticket, record: &Record) -> bool {
    record.queue_from.is_some_and(|start| ticket.since < start)
}

/// Advances the start of the queue, so that later listings skip old tickets.
///
/// The new start is no later than `first`, and at least `QUEUE_START_STEP` before `now`. `now` is a
/// time that the store's clock is known to have reached.
///
/// In a versioned bucket, every deleted ticket leaves a delete marker that listings have to scan
/// past. Without a start, listing the queue would get slower with every waiter it has ever had.
pub fn move_start(record: &mut Record, first: WallTime, now: WallTime) {
    let latest = first.min(now.minus(QUEUE_START_STEP)).micros();
    let start = WallTime::from_micros(latest - latest.rem_euclid(micros(QUEUE_START_STEP)));

    // Move the start back only if it's well in the future, as after the store's clock was set back.
    // Such a start would give all waiters the same time. Tolerate one step: `now` lags, so a break
    // may have put the start just ahead of it.
    if record.queue_from.is_none_or(|before| before < start || before > now.plus(QUEUE_START_STEP))
    {
        record.queue_from = Some(start);
    }
}

/// One ticket in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListedTicket {
    /// The information encoded in the ticket's name.
    pub ticket: Ticket,
    /// A lower bound on the time since its last renewal. `None` if the store's listings have no
    /// timestamps.
    pub age: Option<Duration>,
}

impl ListedTicket {
    /// Estimates how long after the listing the ticket expires, assuming that it isn't renewed and
    /// hasn't been extended.
    pub fn time_left(&self) -> Option<Duration> {
        Some(takeover_delay(self.ticket.waiting_ttl()).saturating_sub(self.age?))
    }

    /// Like [`time_left`](Self::time_left), but assumes that a holder has extended the ticket to
    /// its full TTL. A listing doesn't show whether it has.
    pub fn time_left_if_extended(&self) -> Option<Duration> {
        Some(takeover_delay(self.ticket.ttl).saturating_sub(self.age?))
    }

    /// Returns whether the ticket's owner has probably died, whether it's a waiter or a holder in
    /// `record`.
    pub fn looks_dead(&self, record: &Record) -> bool {
        self.time_left_if_extended() == Some(Duration::ZERO)
            || (self.looks_expired() && !record.has_entry_under(self.ticket.id))
    }

    /// Returns whether the waiter has probably died.
    ///
    /// This is enough to skip the waiter, but not to remove an entry under its ticket. That
    /// requires the ticket to have ended.
    pub fn looks_expired(&self) -> bool {
        self.time_left() == Some(Duration::ZERO)
    }
}

/// A lock's tickets, as seen in one listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Listing {
    /// The tickets that are still waiting, in queue order.
    waiting: Vec<ListedTicket>,
    /// The tickets that aren't waiting, for example because they look expired or have had their
    /// turn.
    others: Vec<ListedTicket>,
    /// The record's counter when we last compared this listing with the record.
    seen_token: FencingToken,
}

impl Listing {
    /// Creates a listing of `tickets`. `seen_token` is the record's counter at the time the listing
    /// was requested.
    pub fn new(mut tickets: Vec<ListedTicket>, seen_token: FencingToken) -> Self {
        tickets.sort_unstable_by_key(|listed| listed.ticket.place());
        let (others, waiting) = tickets.into_iter().partition(ListedTicket::looks_expired);
        Self { waiting, others, seen_token }
    }

    /// Returns all tickets, whether or not they're waiting.
    pub fn all(&self) -> impl Iterator<Item = &ListedTicket> {
        self.waiting.iter().chain(&self.others)
    }

    /// Returns the waiting tickets, in queue order.
    pub fn waiting(&self) -> &[ListedTicket] {
        &self.waiting
    }

    /// Returns the waiting tickets that are ahead of `place`.
    pub fn ahead_of(&self, place: (WallTime, HolderId)) -> &[ListedTicket] {
        &self.waiting[..self.waiting.partition_point(|listed| listed.ticket.place() < place)]
    }

    /// Removes the ticket `id` from the listing, because it has ended or looks expired.
    pub fn forget(&mut self, id: HolderId) {
        self.waiting.retain(|listed| listed.ticket.id != id);
        self.others.retain(|listed| listed.ticket.id != id);
    }

    /// Updates the listing from `record`. A ticket stops counting as waiting if it:
    ///
    /// - has had its turn,
    /// - is dated before the start of the queue, or
    /// - requests access that this kind of lock doesn't offer.
    pub fn compare_with(&mut self, record: &Record) {
        let served = served_tickets(record);

        // The history is short. If it has dropped holds since our last comparison, we can't tell
        // which tickets had those turns, so we use `wanted_since` to see how far the queue has
        // advanced. It's better to drop too many: a wrongly dropped waiter is skipped only once,
        // whereas an unused entry would block every waiter.
        let has_gap = record.history.len() == MAX_HISTORY
            && record.recent_history().iter().all(|hold| hold.token > self.seen_token);
        let is_passed = |ticket: &Ticket| {
            has_gap && record.wanted_since.is_none_or(|first| ticket.since < first)
        };

        let no_longer_waits = |listed: &mut ListedTicket| {
            let ticket = &listed.ticket;
            let is_out_of_place =
                is_passed(ticket) || !record.kind.allows(ticket.mode, ticket.permits);
            // Check the start ourselves, since not every store omits earlier keys from a listing.
            served.contains(&ticket.id)
                || is_below_start(ticket, record)
                || (is_out_of_place && !ticket.has_priority())
        };
        self.others.extend(self.waiting.extract_if(.., no_longer_waits));
        self.seen_token = record.token;
    }
}

/// Returns the ids of the tickets that have had their turn, according to `record`'s holders and
/// history.
fn served_tickets(record: &Record) -> BTreeSet<HolderId> {
    let mut served = BTreeSet::new();
    for entry in &record.holders {
        served.insert(entry.id.at_token(entry.token));
        // Tasks in one process share a ticket, so it may outlive the entry it was created for.
        served.extend(entry.ticket_id());
    }
    served.extend(record.history.iter().map(|hold| hold.id.at_token(hold.token)));
    served
}

/// Returns whether the history shows that `ticket` had its turn, and that the hold was ended by a
/// break.
pub(crate) fn was_turn_broken(record: &Record, ticket: HolderId) -> bool {
    let mut broken = record.history.iter().filter(|hold| hold.ended == EndReason::Broken);
    broken.any(|hold| hold.id == ticket.at_token(hold.token))
}

/// Admits waiters from the front of `listing`, each with a new token, until one has to wait. Sets
/// `wanted_since` to the time when that one began waiting, or clears it if none is left.
///
/// If the caller knows of a waiter that is missing from the listing, `unlisted` is when that waiter
/// began waiting. No later waiter is admitted.
///
/// We don't check that the waiters are alive, which would cost one read each. A dead waiter's entry
/// ends with its ticket.
pub fn admit_waiters(
    record: &mut Record,
    listing: &Listing,
    unlisted: Option<WallTime>,
    now: WallTime,
) {
    // The owner of a priority ticket needs the record to stay unchanged, and each new holder would
    // write it again.
    if listing.waiting().first().is_some_and(|first| first.ticket.has_priority()) {
        return;
    }

    let served = served_tickets(record);
    record.wanted_since = None;

    for ListedTicket { ticket, .. } in listing.waiting() {
        // Admitting a ticket meant for another kind of lock would make the record unreadable.
        if served.contains(&ticket.id) || !record.kind.allows(ticket.mode, ticket.permits) {
            continue;
        }

        // Stop even if a later waiter would fit, because it must not overtake this one. Also stop
        // at the last token: a record with a larger one can't be written, so the whole write would
        // fail.
        let must_wait = !record.has_capacity(ticket.mode, ticket.permits)
            || unlisted.is_some_and(|since| since < ticket.since)
            || record.token >= FencingToken::LAST;
        if must_wait {
            record.wanted_since = Some(ticket.since);
            return;
        }

        record.token = record.token.next();
        record.add_holder(HolderEntry::admitted(ticket, record.token, now));
    }
}

/// Returns the first waiter in `ahead` that a contender would block by writing `record`, which
/// already includes that contender as a holder.
///
/// Returns `None` if all of them can be admitted alongside it. The owner of a priority ticket is
/// blocked by any write.
pub fn first_overtaken<'a>(record: &Record, ahead: &'a [ListedTicket]) -> Option<&'a Ticket> {
    // Almost no acquisition has waiters ahead of it, so avoid building the set below.
    if ahead.is_empty() {
        return None;
    }
    let served = served_tickets(record);
    let mut permits = record.permits_held();

    for ListedTicket { ticket, .. } in ahead {
        if served.contains(&ticket.id) {
            continue;
        }
        permits += u64::from(ticket.permits);
        let is_over_limit = record.kind == Kind::Semaphore && permits > u64::from(record.limit);
        if ticket.has_priority()
            || is_over_limit
            || !record.has_capacity(ticket.mode, ticket.permits)
        {
            return Some(ticket);
        }
    }
    None
}

/// Marks the entry `id` as the turn of `ticket`, so that other processes don't admit that ticket
/// again.
///
/// Called when the ticket's owner has just added the entry to `record` itself.
pub fn use_turn(record: &mut Record, id: HolderId, ticket: HolderId) {
    if let Some(entry) = record.entry_mut(id) {
        entry.id = ticket.at_token(entry.token);
    }
}

/// Puts the entry `id` under `ticket`. The contender has just added that entry to `record`, and the
/// ticket belongs to the same process.
pub fn hold_under(record: &mut Record, id: HolderId, ticket: Ticket) {
    if let Some(entry) = record.entry_mut(id) {
        entry.put_under(ticket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::lock::resize;
    use crate::protocol::testing::{
        NOW, TTL, admitted, listed, reader, ticket, token, wall, without_first_holder, writer,
    };
    use crate::record::MAX_HOLDERS;

    fn free(kind: Kind, limit: u32) -> Record {
        Record::free(kind, limit, token(0))
    }

    fn permits(number: u32, count: u32) -> Ticket {
        ticket(number, Mode::Shared, count)
    }

    /// Returns the pids of the holders.
    fn holders(record: &Record) -> Vec<u32> {
        record.holders.iter().filter_map(|entry| entry.owner.pid).collect()
    }

    /// Returns the pids of the waiters.
    fn waiters(listing: &Listing) -> Vec<u32> {
        listing.waiting().iter().filter_map(|listed| listed.ticket.owner().pid).collect()
    }

    #[test]
    fn readers_at_the_front_are_admitted_together_but_none_from_behind_a_writer() {
        let record =
            admitted(&free(Kind::RwLock, 1), &[reader(4), writer(3), reader(2), reader(1)]);

        assert_eq!(holders(&record), [1, 2]);
        assert_eq!(record.wanted_since, Some(wall(3)));
        let tokens: Vec<_> = record.holders.iter().map(|entry| entry.token).collect();
        assert_eq!(tokens, [token(1), token(2)]);
        assert_eq!(record.token, token(2));
    }

    #[test]
    fn priority_ticket_keeps_everybody_out_and_is_neither_admitted_nor_sets_wanted_since() {
        let priority = Ticket::with_priority(wall(5), writer(5).id, TTL);
        for record in [free(Kind::RwLock, 1), free(Kind::Semaphore, 3)] {
            let mut listing = Listing::new(listed(&[reader(1), priority.clone()]), token(0));
            listing.compare_with(&record);

            let mut after = record.clone();
            admit_waiters(&mut after, &listing, None, NOW.wall);

            assert_eq!(after, record);
            assert_eq!(
                first_overtaken(&record, listing.ahead_of(reader(1).place())),
                Some(&priority)
            );
        }
    }

    #[test]
    fn start_of_listings_moves_in_steps_and_back_only_from_the_future() {
        let at = |seconds: i64| WallTime::from_micros(seconds * 1_000_000);
        let mut record = free(Kind::Lock, 1);
        for (first, now, start) in [(100, 500, 90), (499, 500, 450), (10, 500, 450), (99, 100, 60)]
        {
            move_start(&mut record, at(first), at(now));
            assert_eq!(record.queue_from, Some(at(start)));
        }
    }

    #[test]
    fn large_request_is_not_starved() {
        let queue = [permits(1, 1), permits(2, 1), permits(3, 3), permits(4, 1)];
        let mut record = free(Kind::Semaphore, 3);
        for expected in [&[1, 2][..], &[2], &[3], &[4]] {
            record = admitted(&record, &queue);
            assert_eq!(holders(&record), expected);
            record = without_first_holder(&record);
        }
        assert_eq!(record.wanted_since, None);
    }

    #[test]
    fn larger_limit_makes_room_for_waiters() {
        let queue = [1, 2, 3, 4].map(reader);
        let record = admitted(&free(Kind::Semaphore, 1), &queue);
        assert_eq!(holders(&admitted(&resize(&record, 3), &queue)), [1, 2, 3]);
    }

    #[test]
    fn largest_crowd_fits_into_a_record() {
        let queue: Vec<_> = (0..=MAX_HOLDERS as u32).map(reader).collect();

        let record = admitted(&free(Kind::RwLock, 1), &queue);

        assert_eq!(record.holders.len(), MAX_HOLDERS);
        assert_eq!(record.wanted_since, Some(queue[MAX_HOLDERS].since));
        assert_eq!(Record::decode(&record.encode().unwrap()).unwrap(), record);
    }

    #[test]
    fn nobody_is_admitted_from_behind_an_unlisted_waiter() {
        let mut record = free(Kind::RwLock, 1);
        let listing = Listing::new(listed(&[reader(1), reader(3)]), record.token);

        admit_waiters(&mut record, &listing, Some(wall(2)), NOW.wall);

        assert_eq!(holders(&record), [1]);
    }

    #[test]
    fn ticket_for_another_kind_of_lock_is_passed_over() {
        assert_eq!(holders(&admitted(&free(Kind::Lock, 1), &[reader(1), writer(2)])), [2]);
        assert_eq!(holders(&admitted(&free(Kind::Semaphore, 2), &[writer(1), reader(2)])), [2]);
    }

    #[test]
    fn nobody_is_admitted_after_the_last_token() {
        let record = admitted(&Record::free(Kind::Lock, 1, FencingToken::LAST), &[writer(1)]);
        assert!(record.holders.is_empty());
    }

    #[test]
    fn ticket_is_admitted_again_only_if_the_history_has_forgotten_it_and_then_under_another_id() {
        let first = admitted(&free(Kind::Lock, 1), &[writer(1)]);
        let mut record = without_first_holder(&first);
        assert!(admitted(&record, &[writer(1)]).holders.is_empty());

        record.history.clear();
        let second = admitted(&record, &[writer(1)]);

        assert_eq!(second.holders[0].ticket, first.holders[0].ticket);
        assert_ne!(second.holders[0].id, first.holders[0].id);
    }

    #[test]
    fn ticket_that_looks_expired_does_not_wait_but_one_of_unknown_age_does() {
        let mut tickets = listed(&[writer(1), writer(2), writer(3)]);
        tickets[0].age = Some(takeover_delay(TTL));
        tickets[1].age = None;
        tickets[2].age = Some(TTL);

        let listing = Listing::new(tickets, token(0));

        assert_eq!(waiters(&listing), [2, 3]);
        assert_eq!(listing.all().count(), 3);
        assert_eq!(listing.ahead_of(writer(3).place()).len(), 1);
    }

    #[test]
    fn listing_follows_the_queue_even_if_the_history_has_forgotten_some_turns() {
        for turns in [2, MAX_HISTORY as u32 + 5] {
            let queue: Vec<_> = (0..turns + 2).map(writer).collect();
            let mut listing = Listing::new(listed(&queue), token(0));
            let mut record = free(Kind::Lock, 1);
            for turn in 0..turns as usize {
                record = without_first_holder(&admitted(&record, &queue[turn..]));
            }

            listing.compare_with(&record);

            assert_eq!(waiters(&listing), [turns, turns + 1]);
        }
    }

    #[test]
    fn contender_overtakes_only_those_who_have_no_room_beside_it() {
        let overtaken =
            |record: &Record, ahead: &[Ticket]| first_overtaken(record, &listed(ahead)).cloned();

        let reading = admitted(&free(Kind::RwLock, 1), &[reader(9)]);
        assert_eq!(overtaken(&reading, &[reader(1), reader(2)]), None);
        assert_eq!(overtaken(&reading, &[reader(1), writer(2)]), Some(writer(2)));

        let one_of_three = admitted(&free(Kind::Semaphore, 3), &[permits(9, 1)]);
        assert_eq!(overtaken(&one_of_three, &[permits(1, 2)]), None);
        assert_eq!(overtaken(&one_of_three, &[permits(1, 2), permits(2, 1)]), Some(permits(2, 1)));
    }

    #[test]
    fn only_the_ticket_of_an_exclusive_waiter_has_a_limited_ttl() {
        let hour = Duration::from_hours(1);
        assert_eq!(ticket_ttl(Mode::Exclusive, TTL), TTL);
        assert_eq!(ticket_ttl(Mode::Exclusive, hour), Ticket::MAX_WAITING_TTL);
        assert_eq!(ticket_ttl(Mode::Shared, hour), hour);
    }
}

//! This process's tickets (places in the queue) for one lock.
//!
//! ```text
//!  Opening ── created ──► Open ── nothing uses it any more ──► Closing ──► gone
//!     └────── failed ────────────────────────────────────────────▲
//! ```
//!
//! An entry *under* a ticket lasts as long as that ticket, so deleting a ticket ends all such
//! entries. A ticket therefore stays open while any acquisition or lease uses it, and nothing may
//! start using one that is closing. The benefit is that a waiter can give up just by deleting its
//! ticket, even if another process is admitting it as a holder at that very moment.

use std::time::Duration;

use crate::lease::ReleaseOutcome;
use crate::machine::context::Context;
use crate::machine::io::{Action, Reply};
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::record::{Mode, Record, Ticket};
use crate::types::holder::HolderId;

#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct OwnTickets {
    tickets: Vec<OwnTicket>,
    /// Closed tickets that we left to expire, because an entry under them was lost or broken.
    expiring: Vec<Ticket>,
}

#[derive(Clone, Debug)]
struct OwnTicket {
    ticket: Ticket,
    stage: Stage,
    /// Whether the store has acknowledged that the ticket's record has the full TTL given in the
    /// ticket's name, rather than the shorter `waiting_ttl`.
    has_full_ttl: bool,
    /// Whether the ticket must be left to expire rather than deleted. See [`TicketEnd::Lost`].
    must_expire: bool,
    /// Releases to answer once the ticket is gone. A program may exit or be frozen right after its
    /// release returns, and a leftover ticket would stall the queue.
    releases: Vec<OpId>,
    /// Like `releases`, but these wrote nothing, so they are unconfirmed if the deletion fails.
    releases_by_deletion: Vec<OpId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Opening,
    Open,
    /// We don't renew the ticket, for example because its creation failed, but its object may
    /// exist.
    Failed,
    Closing,
}

/// Why a lease stopped using its ticket.
#[derive(Clone, Copy, Debug)]
pub(in crate::machine) enum TicketEnd {
    /// The entry has left the record. The given release still needs a reply.
    Released(OpId),
    /// The entry is still in the record, and the given release relies on deleting the ticket.
    ReleasedByDeletion(OpId),
    /// The lease was lost or broken, so its work may still be running. Deleting the ticket would
    /// let the next holder start immediately, and would look like a clean release (hazard H47).
    Lost,
}

impl OwnTicket {
    fn new(ticket: Ticket, stage: Stage) -> Self {
        Self {
            has_full_ttl: ticket.waiting_ttl() == ticket.ttl,
            ticket,
            stage,
            must_expire: false,
            releases: Vec::new(),
            releases_by_deletion: Vec::new(),
        }
    }
}

impl OwnTickets {
    pub(in crate::machine) fn is_empty(&self) -> bool {
        let Self { tickets, expiring } = self;
        tickets.is_empty() && expiring.is_empty()
    }

    /// Whether the ticket `id` is ours, at any stage.
    pub(in crate::machine) fn contains(&self, id: HolderId) -> bool {
        self.get(id).is_some()
    }

    /// Whether the request to create the ticket `id` is still in flight.
    pub(in crate::machine) fn is_opening(&self, id: HolderId) -> bool {
        self.get(id).is_some_and(|own| own.stage == Stage::Opening)
    }

    /// Whether the request to create any of our tickets is still in flight.
    pub(in crate::machine) fn is_any_opening(&self) -> bool {
        self.tickets.iter().any(|own| own.stage == Stage::Opening)
    }

    /// Returns the ids of our tickets that may still be in the store, at any stage.
    pub(in crate::machine) fn ids(&self) -> impl Iterator<Item = HolderId> {
        self.tickets.iter().map(|own| own.ticket.id)
    }

    /// Whether an entry under the ticket `id` may be given to a guard now.
    pub(in crate::machine) fn is_usable(&self, id: HolderId, cx: &Context<'_>) -> bool {
        self.get(id).is_some_and(|own| own.stage == Stage::Open) && cx.is_ticket_held(id)
    }

    /// Returns the ticket `id` if it hasn't been extended to its full TTL yet. Until it is, other
    /// processes could end it before a guard under it would stop.
    pub(in crate::machine) fn unextended(&self, id: HolderId) -> Option<&Ticket> {
        let own = self.get(id)?;
        if own.has_full_ttl { None } else { Some(&own.ticket) }
    }

    /// Called when the store acknowledges the extension of the ticket `id`.
    pub(in crate::machine) fn on_extended(&mut self, id: HolderId) {
        if let Some(own) = self.get_mut(id) {
            own.has_full_ttl = true;
        }
    }

    /// Whether the ticket `id` may be deleted once nothing uses it.
    pub(in crate::machine) fn may_delete(&self, id: HolderId) -> bool {
        self.get(id).is_some_and(|own| !own.must_expire)
    }

    /// Finds a ticket that can keep one more shared entry with this `ttl` alive, and under which
    /// another of our tasks already holds the lock in `record`. This lets a hundred readers in one
    /// process share a single ticket.
    pub(in crate::machine) fn find_shared(
        &self,
        record: &Record,
        ttl: Duration,
        cx: &Context<'_>,
    ) -> Option<&Ticket> {
        let fits = |ticket: &&Ticket| {
            ticket.mode == Mode::Shared
                && ticket.ttl == ttl
                && self.is_usable(ticket.id, cx)
                && self.may_delete(ticket.id)
                && record.holders.iter().any(|entry| entry.ticket_id() == Some(ticket.id))
        };
        self.tickets.iter().map(|own| &own.ticket).find(fits)
    }

    fn get(&self, id: HolderId) -> Option<&OwnTicket> {
        self.tickets.iter().find(|own| own.ticket.id == id)
    }

    fn get_mut(&mut self, id: HolderId) -> Option<&mut OwnTicket> {
        self.tickets.iter_mut().find(|own| own.ticket.id == id)
    }

    /// Asks the driver to create `ticket` and keep renewing it until it is closed.
    pub(in crate::machine) fn open(&mut self, ticket: Ticket, outbox: &mut Outbox) {
        outbox.push_background_action(Action::OpenTicket(ticket.clone()));
        self.tickets.push(OwnTicket::new(ticket, Stage::Opening));
    }

    /// Handles the response to the creation of the ticket `id`.
    pub(in crate::machine) fn on_opened(&mut self, id: HolderId, is_open: bool) {
        if let Some(own) = self.get_mut(id) {
            own.stage = if is_open { Stage::Open } else { Stage::Failed };
        }
    }

    /// Records why a lease stopped using the ticket `id`.
    pub(in crate::machine) fn on_lease_ended(&mut self, id: HolderId, end: TicketEnd) {
        let Some(own) = self.get_mut(id) else {
            debug_assert!(false, "a ticket stays for as long as a lease uses it");
            return;
        };
        match end {
            TicketEnd::Released(op) => own.releases.push(op),
            TicketEnd::ReleasedByDeletion(op) => own.releases_by_deletion.push(op),
            TicketEnd::Lost => own.must_expire = true,
        }
    }

    /// Closes the tickets that nothing uses any more, and returns their ids.
    pub(in crate::machine) fn close_unused(
        &mut self,
        is_used: impl Fn(HolderId) -> bool,
        outbox: &mut Outbox,
    ) -> Vec<HolderId> {
        let mut closed = Vec::new();
        for own in &mut self.tickets {
            // Don't close an `Opening` ticket: if the deletion overtook the creation, the ticket
            // would be left behind.
            if matches!(own.stage, Stage::Opening | Stage::Closing) {
                continue;
            }
            if is_used(own.ticket.id) {
                // Other tasks still need the ticket, so there is no deletion to wait for.
                debug_assert!(own.releases_by_deletion.is_empty(), "only its last users delete it");
                answer(&mut own.releases, &ReleaseOutcome::Released, outbox);
                continue;
            }
            own.stage = Stage::Closing;
            let ticket = own.ticket.clone();
            outbox
                .push_background_action(Action::CloseTicket { ticket, deletes: !own.must_expire });
            closed.push(own.ticket.id);
        }
        closed
    }

    /// Forgets the closed ticket `id`, and answers the releases that were waiting for it.
    pub(in crate::machine) fn on_closed(
        &mut self,
        id: HolderId,
        has_ended: bool,
        outbox: &mut Outbox,
    ) {
        for mut own in self.tickets.extract_if(.., |own| own.ticket.id == id) {
            answer(&mut own.releases, &ReleaseOutcome::Released, outbox);
            let outcome =
                if has_ended { ReleaseOutcome::Released } else { ReleaseOutcome::Unconfirmed };
            answer(&mut own.releases_by_deletion, &outcome, outbox);
            if own.must_expire {
                self.expiring.push(own.ticket);
            }
        }
    }

    /// Passes tickets that were left to expire back to `close_unused` for deletion, once `record`
    /// has no entry under them. This happens, for example, after a broken lease is released. Such a
    /// ticket would otherwise look like the oldest waiter for the rest of its TTL.
    ///
    /// If `expects_news` is false, we won't see the record again, so the remaining expiring tickets
    /// are forgotten.
    pub(in crate::machine) fn delete_expiring(
        &mut self,
        record: Option<&Record>,
        expects_news: bool,
    ) {
        let is_free = |ticket: &mut Ticket| record.is_some_and(|it| !it.has_entry_under(ticket.id));
        for ticket in self.expiring.extract_if(.., is_free) {
            self.tickets.push(OwnTicket::new(ticket, Stage::Failed));
        }
        if !expects_news {
            self.expiring.clear();
        }
    }
}

/// Drains `releases`, replying to each with `outcome`.
fn answer(releases: &mut Vec<OpId>, outcome: &ReleaseOutcome, outbox: &mut Outbox) {
    for op in releases.drain(..) {
        outbox.reply(op, Ok(Reply::Released(outcome.clone())));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::machine::io::Event;
    use crate::machine::testing::{START, TTL, TestEnv, later, token};
    use crate::protocol::testing::{admitted, reader};
    use crate::record::Kind;

    /// Returns the state after `ticket` has been created.
    fn with_open(ticket: &Ticket) -> OwnTickets {
        let mut tickets = OwnTickets::default();
        tickets.open(ticket.clone(), &mut Outbox::default());
        tickets.on_opened(ticket.id, true);
        tickets
    }

    #[test]
    fn ticket_is_closed_once_and_only_after_its_creation_has_ended() {
        let ticket = reader(1);
        let mut tickets = OwnTickets::default();
        let mut outbox = Outbox::default();
        tickets.open(ticket.clone(), &mut outbox);
        assert!(tickets.close_unused(|_| false, &mut outbox).is_empty());

        // The object may exist even though the creation failed.
        tickets.on_opened(ticket.id, false);
        assert_eq!(tickets.close_unused(|_| false, &mut outbox), [ticket.id]);
        assert!(tickets.close_unused(|_| false, &mut outbox).is_empty());
    }

    #[test]
    fn release_does_not_wait_for_a_ticket_that_other_tasks_still_use() {
        let ticket = reader(1);
        let mut tickets = with_open(&ticket);
        let mut outbox = Outbox::default();
        let release = outbox.next_op();

        tickets.on_lease_ended(ticket.id, TicketEnd::Released(release));

        assert!(tickets.close_unused(|_| true, &mut outbox).is_empty());
        assert_matches!(outbox.take_events()[..], [Event::Reply(op, Ok(_))] if op == release);
    }

    #[test]
    fn tasks_share_only_a_sound_ticket_with_their_ttl_that_has_had_its_turn() {
        let ticket = reader(1);
        let mut tickets = with_open(&ticket);
        let free = Record::free(Kind::RwLock, 1, token(0));
        let held = admitted(&free, &[reader(1)]);
        let is_shared = |tickets: &OwnTickets, record, ttl, now| {
            let mut env = TestEnv::new();
            env.tickets.insert(ticket.id, START);
            tickets.find_shared(record, ttl, &Context::new(now, &mut env)).is_some()
        };

        assert!(is_shared(&tickets, &held, TTL, START));
        assert!(!is_shared(&tickets, &free, TTL, START));
        assert!(!is_shared(&tickets, &held, TTL * 2, START));
        assert!(!is_shared(&tickets, &held, TTL, later(TTL)));

        tickets.on_lease_ended(ticket.id, TicketEnd::Lost);
        assert!(!is_shared(&tickets, &held, TTL, START));
    }
}

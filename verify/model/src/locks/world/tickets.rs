//! Models the lock's queue: its tickets, its listings, and the crowd that a world may start with.
//!
//! A ticket is a lease, so the production state machine creates, renews and ends it. The
//! surrounding logic lives outside the machine, in the library's `driver/tickets.rs`, so we
//! reimplement it here:
//!
//! - A ticket is never used if creating it took half of its TTL.
//! - The owner relies on the ticket's short TTL until the store has acknowledged an extension.
//! - Before deleting its ticket, the owner stops renewing it and waits for any renewal in flight.
//!   If the deletion is refused, the owner ends the ticket with a write.
//! - An operator who removes the last entry under a ticket also ends and deletes the ticket.
//! - Any other process deletes a ticket only after a read has shown that it has ended.
//! - Even then, a shared ticket is kept if the store treats an update of a missing object as a
//!   creation.

use std::time::Duration;

use proto::machine::{QueryResult, Response, TicketState};
use proto::protocol::admission::queue::{ListedTicket, Listing, MAX_OWN_LEASES, admit_waiters};
use proto::protocol::expiry::{takeover_delay, ticket};
use proto::record::{Mode, Record, Ticket};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::holder::{HolderId, Owner};
use proto::types::token::FencingToken;

use crate::locks::shared::Shared;
use crate::locks::state::node::Input;
use crate::locks::state::past::Note;
use crate::locks::state::store::Operation;
use crate::locks::state::ticket::{BYSTANDERS, KnownTicket, TicketStage};
use crate::locks::state::{State, set};
use crate::locks::terms::action::RequestStep;
use crate::locks::terms::address::{AcquisitionId, Address, Key};
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

/// Longer than any path, so that the bystanders never need to renew.
const BYSTANDERS_TTL: Duration = Duration::from_hours(1);

// Operations by a ticket's owner.
impl World {
    pub(super) fn open_ticket(&mut self, state: &mut State, ticket: &Shared<Ticket>) {
        let id = AcquisitionId::of(ticket.id);
        let is_ahead = |other: &KnownTicket| {
            other.stage == TicketStage::Open
                && (other.ticket.has_priority() || other.ticket.place() < ticket.place())
        };
        let ahead = state.tickets.iter().filter(|(_, other)| is_ahead(other));
        let new = KnownTicket {
            behind: ahead.map(|(other, _)| *other).collect(),
            ..KnownTicket::new(ticket.clone(), TicketStage::Opening(state.tick))
        };
        set(&mut state.tickets, id, new);
        self.feed(state, Address::owner_of(id), Input::OpenTicket(ticket.waiting_ttl()));
    }

    pub(super) fn extend_ticket(&mut self, state: &mut State, ticket: &Ticket) {
        let at = Address::owner_of(AcquisitionId::of(ticket.id));
        self.feed(state, at, Input::ExtendTicket(ticket.ttl));
    }

    pub(super) fn on_ticket_extended(&mut self, state: &mut State, id: AcquisitionId, is_ok: bool) {
        let extended = if is_ok { state.ticket(id).map(|own| own.ticket.id) } else { None };
        let result = extended.ok_or_else(|| Error::new(ErrorKind::Unavailable, ""));
        let response = Response::Query(result.map(QueryResult::TicketExtended));
        self.respond(state, Address::lock(id.process), response);
    }

    /// Called when the machine for ticket `id` reports the outcome of its creation.
    pub(super) fn on_ticket_opened(&mut self, state: &mut State, id: AcquisitionId, is_ok: bool) {
        let now = self.config.clock(id.process, state.tick);
        let own = state.ticket_mut(id).expect("is opening");
        let TicketStage::Opening(began) = own.stage else { unreachable!("is opened once") };

        let took = now.since(self.config.clock(id.process, began));
        let is_in_time =
            took < own.ticket.waiting_ttl() / 2 || self.config.has(Mutant::SlowCreationUsed);
        self.milestones.note(!is_ok, Milestone::TicketFailed);
        self.milestones.note(is_ok && !is_in_time && own.has_ended, Milestone::TicketReopened);

        let mut result = Ok(());
        own.stage = TicketStage::Open;
        if !is_ok || !is_in_time {
            result = Err(Error::new(ErrorKind::Unavailable, ""));
            own.stage = TicketStage::Failed;
        }
        let response = Response::TicketOpened(own.ticket.id, result);
        self.milestones.note(state.priorities().count() > 1, Milestone::TwoPriorities);
        self.respond(state, Address::lock(id.process), response);
    }

    pub(super) fn close_ticket(&mut self, state: &mut State, ticket: HolderId, deletes: bool) {
        if self.config.has(Mutant::TicketLeft) {
            return;
        }
        let deletes = deletes || self.config.has(Mutant::LostTicketDeleted);
        let id = AcquisitionId::of(ticket);
        // An owner that has left its ticket to expire closes it again once its entry has gone. By
        // then, another process may have deleted the ticket, and the model has forgotten it.
        let Some(own) = state.ticket_mut(id) else {
            return self.respond(
                state,
                Address::lock(id.process),
                Response::TicketClosed { id: ticket, has_ended: true },
            );
        };
        own.stage = TicketStage::Closing { deletes };
        self.feed(state, Address::owner_of(id), Input::StopRenewals);
    }

    pub(super) fn on_renewals_stopped(&mut self, state: &mut State, id: AcquisitionId) {
        if state.ticket(id).expect("is closing").stage == (TicketStage::Closing { deletes: true }) {
            return self.send(state, Address::owner_of(id), Operation::DeleteOwn);
        }
        self.milestones.note(true, Milestone::TicketLeftToExpire);
        self.on_ticket_closed(state, id, false);
    }

    pub(super) fn on_ticket_closed(&mut self, state: &mut State, id: AcquisitionId, is_gone: bool) {
        let own = state.ticket_mut(id).expect("is closing");
        own.stage = TicketStage::Closed;
        let response = Response::TicketClosed { id: own.ticket.id, has_ended: is_gone };
        let has_waited = !own.was_admitted && !own.ticket.has_priority();
        self.milestones.note(is_gone && has_waited, Milestone::WaiterGaveUp);
        self.respond(state, Address::lock(id.process), response);
    }
}

// Operations on a ticket by processes other than its owner.
impl World {
    /// Called when a process believes that the ticket at `at` is dead.
    pub(super) fn remove_ticket(&mut self, state: &mut State, at: Address) {
        if self.config.has(Mutant::DeletedUnread) {
            return self.send(state, at, Operation::DeleteDead);
        }
        self.feed(state, at, Input::CheckForRemoval);
    }

    /// Deletes a ticket if the check before its removal showed that it has ended.
    pub(super) fn on_checked_for_removal(
        &mut self,
        state: &mut State,
        at: Address,
        verdict: &Result<TicketState>,
    ) {
        self.milestones.note(matches!(verdict, Ok(TicketState::Open(_))), Milestone::TicketSpared);
        let has_ended = matches!(verdict, Ok(TicketState::Ended | TicketState::Closed));
        if has_ended {
            self.delete_ended(state, at);
        }
    }

    /// Deletes a ticket if a contender's check showed that its owner has closed it. An expired
    /// ticket is kept until the lock's machine asks for its removal.
    pub(super) fn on_checked_for_query(
        &mut self,
        state: &mut State,
        at: Address,
        verdict: &Result<TicketState>,
    ) {
        let has_ended = state.record(at.key).is_some_and(|record| record.holders.is_empty());
        if has_ended && matches!(verdict, Ok(TicketState::Closed)) {
            self.delete_ended(state, at);
        }
    }

    /// Removes the ticket of a holder that an operator has declared dead, and that no longer has an
    /// entry.
    pub(super) fn remove_ticket_of_dead_holder(&mut self, state: &mut State, id: AcquisitionId) {
        let Some(found) = state.record(Key::Ticket(id)) else { return };
        for entry in found.holders.iter().map(|entry| entry.id).collect::<Vec<_>>() {
            state.past.add(Note::Overridden(entry));
        }
        self.milestones.note(true, Milestone::TicketBroken);
        self.delete_ticket(state, id);
    }

    fn delete_ended(&mut self, state: &mut State, at: Address) {
        if state.object(at.key).is_none() {
            return;
        }
        let ticket = at.key.ticket().and_then(|id| state.ticket(id));
        let may_be_renewed_late = ticket.is_some_and(|dead| dead.ticket.mode == Mode::Shared);
        let must_stay = may_be_renewed_late
            && self.config.updates_create
            && !self.config.has(Mutant::RemovedWhereUpdatesCreate);
        self.milestones.note(must_stay, Milestone::EndedTicketKept);
        if !must_stay {
            self.send(state, at, Operation::DeleteDead);
        }
    }
}

// The queue's folder in the store.
impl World {
    /// Returns what a listing would show now. `step` may omit or backdate one ticket.
    pub(super) fn list(&self, state: &State, step: RequestStep) -> Vec<ListedTicket> {
        let mut listing = Vec::new();
        for (id, known) in &state.tickets {
            let Some(object) = state.object(Key::Ticket(*id)) else { continue };
            // Skip a ticket that its owner has closed. The library recognises those by their size.
            if object.body.record.holders.is_empty() && object.body.record.history.is_empty() {
                continue;
            }
            let ticket = Ticket::clone(&known.ticket);
            // Only worlds with the store-clock rule track when an object was written.
            let has_times = self.config.store_clock.is_some();
            let age = has_times.then(|| self.config.tick * u32::from(state.tick - object.written));
            match step {
                RequestStep::Omit(omitted) if omitted == *id => {}
                RequestStep::Backdate(backdated) if backdated == *id => {
                    listing.push(ListedTicket {
                        age: Some(takeover_delay(ticket.waiting_ttl())),
                        ticket,
                    });
                }
                _ => listing.push(ListedTicket { ticket, age }),
            }
        }
        listing
    }

    /// Called when a ticket's deletion reaches the store.
    pub(super) fn delete_ticket(&mut self, state: &mut State, id: AcquisitionId) {
        let key = Key::Ticket(id);
        if state.object(key).is_some() {
            state.objects.retain(|(other, _)| *other != key);
            state.on_ticket_ended(id);
        }
    }

    /// Fills the record with as many shared holders as it can have without becoming crowded.
    pub(super) fn add_bystanders(&mut self, state: &mut State) {
        let (now, id) = (self.config.store_time(0), BYSTANDERS.first_id());
        let ticket = Ticket::new(now, id, BYSTANDERS_TTL, Mode::Shared, 1, &Owner::default());
        let listed = ListedTicket { ticket: ticket.clone(), age: None };

        let zero = FencingToken::new(0).expect("is a token");
        let mut record = Record::free(self.config.kind, self.config.limit(), zero);
        admit_waiters(&mut record, &Listing::new(vec![listed], zero), None, now);
        for number in 2..=MAX_OWN_LEASES as u64 {
            record.token = FencingToken::new(number).expect("is small");
            let mut entry = record.holders[0].clone();
            entry.id = id.at_token(record.token);
            entry.token = record.token;
            record.holders.push(entry);
        }

        let lease = ticket::placeholder(id, BYSTANDERS_TTL, now);
        self.write_as_operator(state, Key::Ticket(BYSTANDERS), lease);
        self.write_as_operator(state, Key::Lock(0), record);
        let known = KnownTicket::new(Shared::new(ticket), TicketStage::Closed);
        set(&mut state.tickets, BYSTANDERS, KnownTicket { was_admitted: true, ..known });
    }

    /// Adds the tickets of dead waiters to the front of the queue, ahead of all processes.
    pub(super) fn add_dead_tickets(&mut self, state: &mut State) {
        let (now, ttl) = (self.config.store_time(0), self.config.ttl);
        let since = now.minus(Duration::from_millis(1));
        for number in 1..=self.config.dead_tickets {
            let id = AcquisitionId::ticket(BYSTANDERS.process, number);
            let ticket =
                Ticket::new(since, id.first_id(), ttl, Mode::Exclusive, 1, &Owner::default());
            let lease = ticket::placeholder(ticket.id, ttl, now);
            self.write_as_operator(state, Key::Ticket(id), lease);
            set(&mut state.tickets, id, KnownTicket::new(Shared::new(ticket), TicketStage::Closed));
        }
    }
}

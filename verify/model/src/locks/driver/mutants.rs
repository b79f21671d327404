//! Applies the mutants that tamper with a state machine's inputs or outputs.

use std::sync::Arc;

use proto::machine::{AcquireRequest, Event, Grant, Reply, Role, Write};
use proto::protocol::admission::queue::ListedTicket;
use proto::protocol::expiry::{TicketStatuses, takeover_delay};
use proto::record::{Kind, Mode, Record};
use proto::storage::Read;
use proto::types::holder::{HolderId, Nonce};
use proto::types::time::ClockReading;
use proto::types::token::FencingToken;

use crate::locks::driver::Driver;
use crate::locks::state::node::{Input, Output};
use crate::locks::state::store::Operation;
use crate::locks::terms::address::AcquisitionId;
use crate::locks::terms::mutant::Mutant;

use Mutant as M;

impl Driver<'_> {
    /// Returns the clock reading that the machine sees. Some mutants stop the clocks, so that the
    /// machine doesn't notice that a lease has expired.
    pub(super) fn time_for_machine(&self) -> ClockReading {
        match (self.config.mutant, self.input) {
            (Some(M::HandedOnAfterLoss), Input::Release(..))
            | (Some(M::LateVoteCounts | M::NoSecondRead), Input::Applied(_))
                if !self.node.acquisitions.is_empty() =>
            {
                self.config.clock(self.circumstances.at.process, 0)
            }
            _ => self.judge.now,
        }
    }

    pub(super) fn mutate_request(&self, request: &mut AcquireRequest) {
        match (self.config.mutant, request.role) {
            (Some(M::OnePermitEach), _) => request.access.permits = 1,
            (Some(M::IssuedTokenCounts), Role::Vote(floor)) => {
                request.role = Role::Join(FencingToken::new(floor.get() + 1).expect("is small"))
            }
            (Some(M::RepairIssuesToken), Role::Join(_)) => request.role = Role::Single,
            _ => {}
        }
    }

    pub(super) fn mutate_read(&self, read: &mut Read, sent: u8) {
        let (Some(mutant), Some(record), last_modified) = (
            self.config.mutant,
            read.record.as_mut().map(std::sync::Arc::make_mut),
            &mut read.last_modified,
        ) else {
            return;
        };
        let (process, tickets) = (self.circumstances.at.process, TicketStatuses::new());
        let evidence = self.node.machine.snapshot().evidence(self.judge.now, None, &tickets);
        let known = self.node.machine.snapshot().record();
        for lease in
            record.holders.iter_mut().filter(|it| AcquisitionId::of(it.id).process != process)
        {
            match (mutant, known.and_then(|known| known.entry(lease.id))) {
                (M::NoContenderMargin, _) => {
                    lease.ttl = self.config.ttl * 2 - takeover_delay(self.config.ttl)
                }
                (M::TimerNotReset, Some(seen)) => {
                    read.received = evidence.observations.since(seen).unwrap_or(read.received)
                }
                _ => {}
            }
        }
        let has_own_entry =
            record.holders.iter().any(|it| AcquisitionId::of(it.id).process == process);
        match mutant {
            // A counter is never lifted beyond the store's time, so lowering this bound disables
            // the lift. Nothing else here depends on it.
            M::NoLift | M::NoAbandon if has_own_entry == (mutant == M::NoAbandon) => {
                if let Some(now) = &mut read.now {
                    now.at_most = self.config.store_time(0);
                }
            }
            M::TimerFromSend => read.received = self.config.clock(process, sent).boot,
            M::UnlistedTurnsIgnored => record.unlisted_turns = 0,
            M::ResultIgnored => record.done = None,
            M::NoRetentionMargin if record.done.is_some() => {
                *last_modified = last_modified
                    .zip(self.config.store_clock)
                    .map(|(time, margin)| time.minus(margin))
            }
            M::TicketsOwnId => exchange_ids(record),
            M::RepairRemovesHolder if self.joins() => record.holders.clear(),
            _ => {}
        }
    }

    pub(super) fn mutate_listing(&mut self, listing: &mut Vec<ListedTicket>) {
        let is_reader = self.config.program(self.circumstances.at.process).mode == Mode::Shared;
        match self.config.mutant {
            Some(M::ReaderPasses) if is_reader => {
                listing.retain(|listed| listed.ticket.mode == Mode::Shared)
            }
            Some(M::PriorityIgnored) => listing.retain(|listed| !listed.ticket.has_priority()),
            Some(M::ListingIsProof) => {
                self.node.listed = Some(listing.iter().map(|listed| listed.ticket.id).collect())
            }
            _ => {}
        }
    }

    pub(super) fn takes_listing_for_proof(&self, ticket: HolderId) -> bool {
        self.node.listed.as_ref().is_some_and(|listed| !listed.contains(&ticket))
    }

    pub(super) fn mutate_write(&self, write: &mut Write) {
        let Some(mutant) = self.config.mutant else { return };
        let record = Arc::make_mut(&mut write.record);
        if mutant == M::NonceReused {
            record.nonce = Nonce::from_random(self.circumstances.at.process.into());
        }
        if mutant == M::TicketsOwnId {
            exchange_ids(record);
        }
        let known = self.node.machine.snapshot().record();
        let Some((before, lease)) = known.zip(record.holders.first_mut()) else { return };
        match (mutant, before.entry(lease.id)) {
            (M::TokensNotReserved, _) => record.token = lease.token,
            (M::RepairLowersCounter, _) if self.joins() => record.token = lease.token,
            (M::ReleasedWithoutToken, None) if lease.ticket.is_some() => {
                (lease.token, record.token) = (before.token, before.token)
            }
            _ => {}
        }
    }

    pub(super) fn mutate_event(&self, event: &mut Event) {
        let Some(mutant) = self.config.mutant else { return };
        match (mutant, &mut *event) {
            (M::DeadlineFromResponse, Event::Renewed(guard, _))
            | (M::ExtendedWithoutAnswer, Event::RenewalFailed(guard, _)) => {
                *event = Event::Renewed(*guard, self.judge.now)
            }
            (_, Event::Reply(_, Ok(Reply::Granted(lease)))) => self.mutate_lease(mutant, lease),
            _ => {}
        }
    }

    fn mutate_lease(&self, mutant: Mutant, lease: &mut Grant) {
        let (now, is_handed_on) = (self.judge.now, lease.entry != lease.request.id);
        let known = self.node.machine.snapshot().record();
        match (mutant, self.input) {
            (M::DeadlineFromResponse | M::LateVoteCounts, _)
            | (M::FirstWriteForgotten, Input::Conflict(_))
            | (M::MeasuredFromRead, Input::Read { .. }) => lease.valid_from = now,
            (M::LeaseRestartedByHandoff, _) if is_handed_on => lease.valid_from = now,
            (M::HandedOnAfterLoss, _) if now.since(lease.valid_from) >= self.config.ttl => {
                lease.valid_from = now
            }
            (M::TokenNotAdvanced, _) => {
                let entry = known.and_then(|known| known.entry(lease.entry));
                lease.token = entry.map_or(lease.token, |entry| entry.token);
            }
            (M::LaterRenewalCounts, _) => {
                let ticket = known.and_then(|known| known.entry(lease.entry)?.ticket_id());
                let ticket = ticket.and_then(|id| self.judge.ticket(AcquisitionId::of(id)));
                lease.valid_from = ticket.map_or(lease.valid_from, |ticket| ticket.sent);
            }
            (M::TicketsOwnId, _) if self.circumstances.at.is_lock() => {
                lease.entry = exchange_id(lease.entry, lease.token)
            }
            (M::EnteredUnverified, _) => (lease.ticket, lease.valid_from) = (None, now),
            _ => {}
        }
    }

    /// Applies `CleanupNotRetried`: the process drops its machine while the machine still has
    /// something to remove from the record.
    pub(super) fn mutate_node(&mut self) {
        let is_write = |it: &Output| matches!(it, Output::Send(Operation::Write(..)));
        let drops = self.config.has(M::CleanupNotRetried)
            && matches!(self.input, Input::Unknown | Input::Failed);
        if drops && self.circumstances.at.is_lock() && self.node.tasks() == 0 {
            (self.node.machine, self.node.guards, self.node.wake) = Default::default();
            self.outputs.retain(|output| !is_write(output));
        }
    }

    fn joins(&self) -> bool {
        self.node.acquisitions.iter().any(|(.., role)| matches!(role, Role::Join(_)))
    }
}

/// Gives each entry that was created from a ticket the id of that ticket. This is its own inverse,
/// so a second call restores the ids that the machine expects.
fn exchange_ids(record: &mut Record) {
    if record.kind != Kind::Ticket {
        record.holders.iter_mut().for_each(|entry| entry.id = exchange_id(entry.id, entry.token));
    }
}

fn exchange_id(id: HolderId, token: FencingToken) -> HolderId {
    if AcquisitionId::of(id).is_ticket() { id.at_token(token) } else { id }
}

//! Mutants: deliberate mistakes, each of which must break an invariant. They test the model itself.
//!
//! The state machine that ships has no switches for mistakes. A mutant therefore changes what the
//! machine receives or returns, so that the process behaves as if it had made the mistake. For
//! example, it shortens the TTL in a record that a contender reads, which has the effect of a
//! missing margin. Mutants of the store, of guards, of tickets and of
//! quorums are applied in those modules.

use std::sync::Arc;

use leaselock::clock::ClockReading;
use leaselock::internals::machine::{
    AcquireRequest, Event, Grant, Read, Reply, Role, SessionLiveness, SessionState, Write,
};
use leaselock::internals::protocol::admission::queue::ListedTicket;
use leaselock::internals::protocol::expiry::{Sessions, takeover_delay};
use leaselock::internals::record::{Kind, Mode, Nonce, Record};
use leaselock::{FencingToken, HolderId, Result};

use crate::locks::driver::Driver;
use crate::locks::node::{AcquisitionId, Address, Input, Output};
use crate::locks::shared::Shared;
use crate::locks::store::{Fate, Operation};
use crate::locks::world::{State, World};

use Mutant as M;

/// A mistake that others have made, or that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutant {
    /// A process believes every refusal of a write.
    NoReadBack,
    /// A lease is measured from the answer to its write.
    DeadlineFromResponse,
    /// A contender waits only for the TTL.
    NoContenderMargin,
    /// A holder trusts its lease for the whole TTL.
    NoHolderMargin,
    /// All writes of an acquisition have the same nonce.
    NonceReused,
    /// A release deletes the record.
    ReleaseByDelete,
    /// A renewal that finds no record creates one.
    RenewalRecreates,
    /// A contender's timer starts when it sends the read.
    TimerFromSend,
    /// A renewal does not restart a contender's timer.
    TimerNotReset,
    /// A holder trusts its lease until the store acknowledges the release.
    TrustedUntilAcknowledged,
    /// A new record starts from token 1.
    TokenReset,
    /// A pruner deletes whatever version the record has by then.
    PlainDelete,
    /// A pruner does not compare the counter with the store's time.
    CounterNotTested,
    /// Those who find the late creation of another process keep its counter.
    NoLift,
    /// An acquisition uses its entry in a late creation.
    NoAbandon,
    /// A creator relies on its record without a read, however late the answer is.
    NoSecondRead,
    /// Equal contents have equal ETags.
    ETagReused,
    /// The store ignores If-Match.
    IfMatchIgnored,
    /// A contender trusts the store's clock without a margin.
    NoStoreClockMargin,
    /// A process abandons an acquisition and ignores its ambiguous write.
    AmbiguousWriteIgnored,
    /// A late answer to a renewal revives a lost lease.
    LateAnswerRevives,
    /// An overdue holder continues because a read shows its entry.
    ReadRevives,
    /// A renewal without an answer extends the lease.
    ExtendedWithoutAnswer,
    /// A contender forgets the time of its first write when the store refuses a later one.
    FirstWriteForgotten,
    /// An acquisition keeps its id although its entry may have been in the record and removed.
    IdKept,
    /// A run records its result although another run holds the record.
    ResultOfAnotherRun,
    /// A run repeats work whose result is in the record.
    ResultIgnored,
    /// A result expires by the store's clock without a margin.
    NoRetentionMargin,
    /// A hand-off keeps the old token.
    TokenNotAdvanced,
    /// A hand-off uses tokens whose reservation is not in the record.
    TokensNotReserved,
    /// A hand-off treats a lost lease as held.
    HandedOnAfterLoss,
    /// A lease is measured from its hand-off.
    LeaseRestartedByHandoff,
    /// A contender takes over from an expired session without ending it.
    SessionNotEnded,
    /// A contender ends a session that may have been renewed since it was last read.
    EndedUnconditionally,
    /// A renewal re-creates an ended session.
    RenewalRevives,
    /// A new holder does not check its session, and its lease is measured from its entry.
    EnteredUnverified,
    /// A ticket has no lease, and stays valid after the end of its session.
    TicketWithoutLease,
    /// A reader ignores waiting writers.
    ReaderPasses,
    /// A release hands the lock over without a new token.
    ReleasedWithoutToken,
    /// The record counts one permit for every holder.
    OnePermitEach,
    /// A waiter that gives up leaves its ticket in the queue.
    TicketLeft,
    /// A process does not retry a release without an answer, although its session continues.
    ReleaseNotRetried,
    /// An admitted waiter measures its lease from the read that showed the entry.
    MeasuredFromRead,
    /// An admitted waiter counts a renewal of its ticket that came after it read its entry.
    LaterRenewalCounts,
    /// A ticket is used although its creation has taken half of its TTL or more.
    SlowCreationUsed,
    /// A late renewal continues a session or a ticket that has never been renewed.
    NewSessionContinued,
    /// A ticket that a listing shows as expired is deleted without being read and ended.
    DeletedUnread,
    /// An ended session or shared ticket is deleted although a late renewal would create it again.
    RemovedWhereUpdatesCreate,
    /// A holder deletes its ticket when its lease is broken, although it may still be working.
    LostTicketDeleted,
    /// A ticket that the last listing did not show counts as deleted, without a read.
    ListingIsProof,
    /// An entry has the id of its ticket, whatever its token.
    TicketsOwnId,
    /// The break removes the entry.
    FreedAtOnce,
    /// The operator marks the entry before it tells the session.
    MarkedFirst,
    /// Renewals of the session move the deadline of a broken entry.
    DeadlineMoved,
    /// A contender proposes a token after it has read only one member.
    NoReadPhase,
    /// One vote less than a majority is enough.
    MinorityCounts,
    /// A member votes for a token that it has issued before.
    IssuedTokenCounts,
    /// A vote counts although its lease ended before the answer arrived.
    LateVoteCounts,
    /// The entries of a lost round stay, and count in the next one.
    RoundNotUndone,
    /// A late join removes a live holder.
    RepairRemovesHolder,
    /// A late join issues another token.
    RepairIssuesToken,
    /// A late join sets the member's counter to the acquisition's token.
    RepairLowersCounter,
    /// A lease that lost its majority continues when it regains one.
    RepairRevives,
}

impl Driver<'_> {
    /// The clocks that the machine sees. Stopped ones hide from it that a lease is over.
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
        let (process, sessions) = (self.circumstances.at.process, Sessions::new());
        let evidence = self.node.machine.snapshot().evidence(self.judge.now, None, &sessions);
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
            // No counter is lifted beyond the store's time, and nothing else here needs that bound.
            M::NoLift | M::NoAbandon if has_own_entry == (mutant == M::NoAbandon) => {
                if let Some(now) = &mut read.now {
                    now.at_most = self.config.store_time(0);
                }
            }
            M::TimerFromSend => read.received = self.config.clock(process, sent).boot,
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
        let Some((before, lease)) = write.before.as_ref().zip(record.holders.first_mut()) else {
            return;
        };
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
            | (M::MeasuredFromRead, Input::Read(..)) => lease.valid_from = now,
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
                let ticket = ticket.and_then(|id| self.judge.session(AcquisitionId::of(id)));
                lease.valid_from = ticket.map_or(lease.valid_from, |ticket| ticket.sent);
            }
            (M::TicketsOwnId, _) if self.circumstances.at.is_lock() => {
                lease.entry = exchange_id(lease.entry, lease.token)
            }
            (M::EnteredUnverified, _) => (lease.session, lease.valid_from) = (None, now),
            _ => {}
        }
    }

    /// Lets a process drop its machine while that still has something to remove from the record.
    pub(super) fn mutate_node(&mut self) {
        let is_write = |it: &Output| matches!(it, Output::Send(Operation::Write(..)));
        let drops = self.config.has(M::ReleaseNotRetried)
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

impl World {
    /// Whether this update is applied over any version.
    pub(super) fn ignores_condition(&self, state: &State, at: Address, record: &Record) -> bool {
        let (exists, is_held) = (state.object(at.key).is_some(), !record.holders.is_empty());
        match self.config.mutant {
            Some(M::IfMatchIgnored) => exists,
            Some(M::ReleaseByDelete) => !is_held,
            Some(M::RenewalRecreates) => !exists && record.holders.iter().any(|it| it.renewals > 0),
            Some(M::ResultOfAnotherRun) => record.done.is_some(),
            Some(M::EndedUnconditionally) => !at.is_lock() && !is_held,
            Some(M::RenewalRevives) => !at.is_lock() && is_held,
            _ => false,
        }
    }

    /// Whether an overdue holder takes an unchanged record for a renewal.
    pub(super) fn only_reads(&self, state: &State, at: Address, expected: Option<u64>) -> bool {
        self.config.has(M::ReadRevives)
            && expected == state.version(at.key)
            && state.guards(at).iter().any(|it| !it.is_released && !self.works(state, at, it))
    }

    pub(super) fn mutate_outcome(&self, outcome: Input, fate: Fate) -> Input {
        let was_refused = fate == Fate::ReadBack && matches!(outcome, Input::Applied(_));
        let is_denied = match self.config.mutant {
            Some(M::NoReadBack) => was_refused,
            Some(M::AmbiguousWriteIgnored) => matches!(outcome, Input::Unknown),
            _ => false,
        };
        if is_denied { Input::Failed } else { outcome }
    }

    pub(super) fn mutate_verdict(
        &self,
        state: &State,
        at: Address,
        verdict: &Shared<Result<SessionState>>,
    ) -> Shared<Result<SessionState>> {
        if self.config.has(M::TicketWithoutLease) && matches!(**verdict, Ok(SessionState::Ended)) {
            let until = self.config.clock(at.process, state.tick).boot.plus(self.config.ttl);
            return Shared::new(Ok(SessionState::Open(SessionLiveness {
                until,
                renewed_by: until,
            })));
        }
        verdict.clone()
    }
}

/// Gives each entry that was made from a ticket the id of that ticket. Doing it again restores the
/// ids that the machine expects.
fn exchange_ids(record: &mut Record) {
    if record.kind != Kind::Session {
        record.holders.iter_mut().for_each(|entry| entry.id = exchange_id(entry.id, entry.token));
    }
}

fn exchange_id(id: HolderId, token: FencingToken) -> HolderId {
    if AcquisitionId::of(id).is_ticket() { id.at_token(token) } else { id }
}

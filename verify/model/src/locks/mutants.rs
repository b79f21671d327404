//! Mutants: deliberate mistakes, each of which must break an invariant. They test the model itself.
//!
//! The state machine that ships has no switches for mistakes. A mutant therefore changes what the
//! machine receives or returns, so that the process behaves as if it had made the mistake. For
//! example, it shortens the TTL in a record that a contender reads, which has the effect of a
//! missing margin. Mutants of the store, of guards and of quorums are applied in those modules.

use std::sync::Arc;

use leaselock::FencingToken;
use leaselock::clock::ClockReading;
use leaselock::internals::machine::{
    AcquireRequest, Event, Grant, QueryResult, Read, Reply, Response, Role, SessionLiveness, Write,
};
use leaselock::internals::protocol::expiry::{Sessions, takeover_delay};
use leaselock::internals::record::{Mode, Nonce, Record};

use crate::locks::driver::Driver;
use crate::locks::milestones::Milestone;
use crate::locks::node::{AcquisitionId, Address, Input, Key, Output};
use crate::locks::shared::Shared;
use crate::locks::store::{Body, Fate, Operation};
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
    /// The watchdog frees a lease that its holder has left to another process.
    WitnessAfterLeaving,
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
    /// A run believes the refusal of its result.
    RefusedResultBelieved,
    /// A run reports that its result was not recorded, although the write may still be applied.
    UnknownResultDenied,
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
    /// A lease that a process has taken stays on offer to others of its host.
    LeftLeaseKept,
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
    /// A holder measures its provisional lease from the read that showed the entry.
    MeasuredFromRead,
    /// A holder relies on its session, and does not renew its entry.
    SessionTrusted,
    /// A contender takes over by the provisional lease that it saw, although the entry was renewed
    /// since.
    RenewalIgnored,
    /// A renewal does not end the provisional lease.
    ProvisionalTtlKept,
    /// A process leaves its entry in the record after it has lost the lock.
    LostEntryKept,
    /// A release adds tickets that had their turn.
    HistoryIgnored,
    /// A release uses a list of any age.
    OldListUsed,
    /// A list from long before its turn, with objects that are deleted by now, counts as new.
    ListedEarly,
    /// A process does not check the record after it has given up its ticket object.
    NotChecked,
    /// The check ends although a release with an old list may still be applied.
    CheckedOnce,
    /// The check removes the entry of a guard.
    GuardIgnored,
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
            | (Some(M::LateVoteCounts), Input::Applied(_))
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
                (M::RenewalIgnored, Some(seen)) if seen.provisional_ttl.is_some() => {
                    *lease = seen.clone()
                }
                _ => {}
            }
        }
        match mutant {
            M::TimerFromSend => read.received = self.config.clock(process, sent).boot,
            M::ResultIgnored => record.done = None,
            M::NoRetentionMargin if record.done.is_some() => {
                *last_modified = last_modified
                    .zip(self.config.store_clock)
                    .map(|(time, margin)| time.minus(margin))
            }
            M::HistoryIgnored => record.history.retain(|it| it.token.get() == 1),
            M::ReaderPasses if self.config.program(process).mode == Mode::Shared => {
                record.waiters.retain(|ticket| ticket.mode == Mode::Shared)
            }
            M::RepairRemovesHolder if self.joins() => record.holders.clear(),
            _ => {}
        }
    }

    pub(super) fn mutate_write(&self, write: &mut Write) {
        let Some(mutant) = self.config.mutant else { return };
        let record = Arc::make_mut(&mut write.record);
        if mutant == M::NonceReused {
            record.nonce = Nonce::from_random(self.circumstances.at.process.into());
        }
        let Some((before, lease)) = write.before.as_ref().zip(record.holders.first_mut()) else {
            return;
        };
        match (mutant, before.entry(lease.id)) {
            (M::TokensNotReserved, _) => record.token = lease.token,
            (M::RepairLowersCounter, _) if self.joins() => record.token = lease.token,
            (M::ProvisionalTtlKept, Some(old)) => lease.provisional_ttl = old.provisional_ttl,
            (M::ReleasedWithoutToken, None) if before.ticket(lease.id).is_some() => {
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
            (M::SessionTrusted, _) => lease.provisional_ttl = None,
            (M::EnteredUnverified, _) => (lease.session, lease.valid_from) = (None, now),
            _ => {}
        }
    }

    /// Lets a process drop its machine while that still has something to remove from the record.
    pub(super) fn mutate_node(&mut self) {
        let has_lost =
            || self.outputs.iter().any(|it| matches!(it, Output::Milestone(Milestone::Lost)));
        let is_write = |it: &Output| matches!(it, Output::Send(Operation::Write(..)));
        let writes = self.outputs.iter().any(is_write);
        let drops = match (self.config.mutant, self.input) {
            (Some(M::TicketLeft), Input::Cancel(_)) => writes,
            (Some(M::NotChecked), Input::Cancel(_)) | (Some(M::CheckedOnce), Input::Read(..)) => {
                !self.node.machine.has_unflushed_writes() && !self.node.is_reading
            }
            (Some(M::ReleaseNotRetried), Input::Unknown | Input::Failed) => true,
            (Some(M::LostEntryKept), _) => writes && has_lost(),
            _ => false,
        };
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

    pub(super) fn mutate_outcome(&self, outcome: Input, sent: &Body, fate: Fate) -> Input {
        let is_result = sent.record.done.is_some();
        let was_refused = fate == Fate::ReadBack && matches!(outcome, Input::Applied(_));
        let is_denied = match self.config.mutant {
            Some(M::NoReadBack) => was_refused,
            Some(M::RefusedResultBelieved) => was_refused && is_result,
            Some(M::AmbiguousWriteIgnored) => matches!(outcome, Input::Unknown),
            Some(M::UnknownResultDenied) => matches!(outcome, Input::Unknown) && is_result,
            _ => false,
        };
        if is_denied { Input::Failed } else { outcome }
    }

    pub(super) fn mutate_verdict(
        &self,
        state: &State,
        at: Address,
        verdict: &Shared<Response>,
    ) -> Shared<Response> {
        let mut waiters = state.record(Key::Lock(0)).into_iter().flat_map(|it| &it.waiters);
        match **verdict {
            Response::Query(Ok(QueryResult::Session(id, None)))
                if self.config.has(M::TicketWithoutLease) && waiters.any(|it| it.session == id) =>
            {
                let until = self.config.clock(at.process, state.tick).boot.plus(self.config.ttl);
                Shared::new(Response::Query(Ok(QueryResult::Session(
                    id,
                    Some(SessionLiveness { until, renewed_by: until }),
                ))))
            }
            _ => verdict.clone(),
        }
    }
}

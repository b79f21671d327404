//! Checks liveness: if there are no further faults, a waiter gets its reply within a bounded time.
//!
//! Every state leads to a *quiet* state, in which only the passage of time can help the waiters.
//! It's therefore enough to start the check from quiet states.

use std::time::Duration;

use proto::protocol::expiry::takeover_delay;
use proto::record::Ticket;

use crate::locks::config::{Listings, SLOW_RATE};
use crate::locks::state::State;
use crate::locks::state::ticket::BYSTANDERS;
use crate::locks::terms::action::{Action, Ending, RequestStep};
use crate::locks::terms::address::{AcquisitionId, Address, Key};
use crate::locks::terms::invariant::Invariant;
use crate::locks::world::World;

const MOST_ACTIONS: usize = 1000;

impl World {
    /// If `state` is quiet, runs it beyond its budget. Returns the violated invariant, if any, and
    /// the actions that lead to the violation.
    pub(crate) fn check_progress(
        &mut self,
        state: &State,
        actions: &[Action],
    ) -> Option<(Invariant, Vec<Action>)> {
        if self.is_quorum() {
            return self.check_undisturbed_round(state);
        }
        let waiting = waiting_acquisitions(state);
        if waiting == 0 || next_healthy_action(state, actions).is_some() {
            return None;
        }
        let (mut state, mut path, end) =
            (state.clone(), Vec::new(), state.tick + self.max_wait_ticks(state));
        while waiting_acquisitions(&state) == waiting && state.past.broken.is_none() {
            let action = next_healthy_action(&state, &self.actions(&state)).unwrap_or(Action::Tick);
            if (action == Action::Tick && state.tick == end) || path.len() == MOST_ACTIONS {
                return Some((Invariant::WaitsEnd, path));
            }
            self.act(&mut state, action);
            path.push(action);
        }
        Some((state.past.broken?, path))
    }

    /// Returns how many ticks the record's entries and the queue's tickets may delay waiters for.
    /// They all expire concurrently, so only the slowest one counts.
    fn max_wait_ticks(&self, state: &State) -> u8 {
        let tick = self.config.tick * SLOW_RATE / 1_000_000;
        let ticks = |time: Duration| time.as_micros().div_ceil(tick.as_micros()) as u8;
        let lease = |ttl| ticks(takeover_delay(ttl));
        // A ticket may have been renewed after it was first read, and must then be watched for a
        // second period.
        let under_ticket = |id| {
            let found = state.record(Key::Ticket(AcquisitionId::of(id)));
            let entry = found.and_then(|ticket| ticket.holders.first());
            2 * lease(entry.map_or(self.config.ttl, |entry| entry.ttl.min(self.config.ttl)))
        };
        // Even the shortest pause takes a whole tick, whether it's for a poll, a retry or the end
        // of a hand-off batch.
        let yields = self.config.processes.iter().any(|it| it.tasks > 1);
        let pauses = 2 * u8::from(self.config.is_timed) + u8::from(yields);
        // A waiter gives up on two listings: its first one, and the one before its write.
        let listings = 2 * u8::from(self.config.listings != Listings::Work);
        let holders = state.record(Key::Lock(0)).into_iter().flat_map(|record| &record.holders);
        let holders = holders.map(|it| it.ticket_id().map_or_else(|| lease(it.ttl), under_ticket));
        // A waiter checks the tickets ahead of it only after the queue has been stalled for a
        // while.
        let tickets = state.stored_tickets().map(|id| {
            let ttl = self.config.ttl.min(Ticket::MAX_WAITING_TTL);
            let has_owner = id.process != BYSTANDERS.process;
            let is_alive =
                id == BYSTANDERS || (has_owner && self.judge(state, id.process).holds_ticket(id));
            ticks(ttl / 3) + if is_alive { 0 } else { lease(ttl) }
        });
        // If a ticket appeared after the waiters' listings, they can't start timing it until they
        // list again.
        let has_late =
            state.stored_tickets().any(|id| state.ticket(id).is_some_and(|it| it.is_late));
        let unseen =
            if has_late && self.config.store_clock.is_none() { lease(self.config.ttl) } else { 0 };
        holders.chain(tickets).max().unwrap_or(0) + unseen + pauses + listings
    }
}

fn waiting_acquisitions(state: &State) -> usize {
    let locks = state.nodes.iter().filter(|(at, _)| at.is_lock());
    locks.map(|(_, node)| node.acquisitions.len()).sum()
}

/// Returns the next action that would occur with a healthy network and no frozen processes. Holders
/// release, unless their lease has been broken.
fn next_healthy_action(state: &State, actions: &[Action]) -> Option<Action> {
    actions.iter().copied().find(|action| match *action {
        Action::Exit(process, guard, Ending::Release) => {
            let entry = state.guards(Address::lock(process))[usize::from(guard)].entry;
            state.record(Key::Lock(0)).is_none_or(|record| record.break_of(entry).is_none())
        }
        Action::Request(.., RequestStep::Complete)
        | Action::Wake(_)
        | Action::Poll(_)
        | Action::Disperse => true,
        _ => false,
    })
}

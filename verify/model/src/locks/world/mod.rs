//! The transitions from one state to the next.
//!
//! The [`World`] holds what all states have in common: the configuration, and a cache of node
//! transitions. [`World::feed`] gives an input to one node and acts on its outputs, by sending
//! requests, answering queries and checking invariants.

mod actions;
mod invariants;
mod milestones;
mod mutants;
mod progress;
mod pruning;
mod quorum;
mod store;
mod tickets;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use foldhash::fast::FixedState;
use proto::lease::LeaseConfig;
use proto::machine::{Query, QueryResult, Response};
use proto::types::error::Result;
use proto::types::token::FencingToken;

use crate::locks::config::Config;
use crate::locks::driver::{Circumstances, Driver};
use crate::locks::judge::Judge;
use crate::locks::shared::{Shared, fingerprint};
use crate::locks::state::node::{Input, Node, Output, Purpose, Transition};
use crate::locks::state::past::Note;
use crate::locks::state::store::Stage;
use crate::locks::state::ticket::TicketStage;
use crate::locks::state::{State, set};
use crate::locks::terms::address::{Address, Key};
use crate::locks::terms::milestone::{Milestone, Milestones};
use crate::locks::terms::mutant::Mutant;

/// A world being explored, with a cache of every machine transition computed so far.
pub(super) struct World {
    pub(super) config: Config,
    pub(super) milestones: Milestones,
    pub(super) nodes: HashMap<u64, Shared<Node>, FixedState>,
    transitions: HashMap<u64, Transition, FixedState>,
    lease_config: HashMap<u8, Arc<LeaseConfig>, FixedState>,
}

impl World {
    pub(super) fn new(config: Config) -> Self {
        let (milestones, nodes, transitions, lease_config) = Default::default();
        Self { config, milestones, nodes, transitions, lease_config }
    }

    pub(super) fn processes(&self) -> std::ops::Range<u8> {
        0..self.config.processes.len() as u8
    }

    pub(super) fn judge<'a>(&'a self, state: &'a State, process: u8) -> Judge<'a> {
        let now = self.config.clock(process, state.tick);
        Judge { config: &self.config, now, process, state }
    }

    /// Returns the result of giving `input` to the machine at `at`, from the cache if possible.
    pub(super) fn transition(&mut self, state: &State, at: Address, input: &Input) -> Transition {
        let restarts = state.process(at.process).restarts;
        let circumstances = Circumstances { at, restarts, tick: state.tick };
        // Only a lock's machine depends on its process's tickets.
        let tickets = if at.is_lock() { state.tickets_of(at.process) } else { 0 };
        let key = fingerprint((state.node(at), circumstances, tickets, input));
        if let Some(known) = self.transitions.get(&key) {
            return known.clone();
        }
        let lease_config = self.lease_config.entry(at.process);
        let lease_config = Arc::clone(
            lease_config.or_insert_with(|| self.config.lease_config(at.process, self.config.ttl)),
        );
        let node = state.node(at).map_or_default(|node| Node::clone(node));
        let (config, judge, outputs) = (&self.config, self.judge(state, at.process), Vec::new());
        let (node, outputs) =
            Driver { config, circumstances, judge, lease_config, input, node, outputs }.run();
        let node = Shared::new(node);
        let node = self.nodes.entry(node.fingerprint()).or_insert(node).clone();
        self.transitions.entry(key).or_insert((node, Rc::from(outputs))).clone()
    }

    /// Gives `input` to the machine at `at`, and acts on its outputs.
    pub(super) fn feed(&mut self, state: &mut State, at: Address, input: Input) {
        let (node, outputs) = self.transition(state, at, &input);
        set(&mut state.nodes, at, node);
        let lock = Address::lock(at.process);
        let ticket = || at.key.ticket().expect("only a ticket has this output");
        for output in outputs.iter() {
            match output {
                Output::Send(operation) => self.send(state, at, operation.clone()),
                Output::Query(query) => self.ask(state, at, query),
                Output::CheckTicket(id) => {
                    self.feed(state, Address { key: Key::Ticket(*id), ..at }, Input::CheckTicket)
                }
                Output::Verdict(Purpose::Query, verdict) => {
                    self.on_checked_for_query(state, at, verdict);
                    let verdict = self.mutate_verdict(state, at, verdict);
                    self.feed(state, lock, Input::Verdict(verdict));
                }
                Output::Verdict(Purpose::Removal, verdict) => {
                    self.on_checked_for_removal(state, at, verdict)
                }
                Output::Verdict(Purpose::Closing, verdict) => {
                    self.milestones.note(verdict.is_ok(), Milestone::TicketClosedByWrite);
                    self.on_ticket_closed(state, ticket(), verdict.is_ok())
                }
                Output::TicketExtended(is_ok) => self.on_ticket_extended(state, ticket(), *is_ok),
                Output::OpenTicket(ticket) => self.open_ticket(state, ticket),
                Output::CloseTicket { id, deletes } => self.close_ticket(state, *id, *deletes),
                Output::RemoveTicket(id) => {
                    self.remove_ticket(state, Address { key: Key::Ticket(*id), ..at })
                }
                Output::RenewalsStopped => self.on_renewals_stopped(state, ticket()),
                Output::NotOpened => self.on_ticket_opened(state, ticket(), false),
                Output::Granted(_) if !at.is_lock() => self.on_ticket_opened(state, ticket(), true),
                Output::Granted(guard) if self.is_quorum() => self.count_vote(state, at, guard),
                Output::Granted(guard) => {
                    self.check_grant(state, at, guard);
                    if let (Some(id), true) = (guard.ticket, guard.renews_late) {
                        self.feed(state, Address::owner_of(id), Input::AllowLateRenewals);
                    }
                }
                Output::PreVoted { floor, is_free } => {
                    self.count_pre_vote(state, at, *floor, *is_free)
                }
                Output::Note(note) => state.past.add(*note),
                Output::Reported(token, invariant) => {
                    state.past.check(state.past.has(Note::Recorded(*token)), *invariant)
                }
                Output::Milestone(event) => self.milestones.note(true, *event),
                Output::Broke(invariant) => state.past.check(false, *invariant),
            }
        }
    }

    fn ask(&mut self, state: &mut State, at: Address, query: &Query) {
        match query {
            Query::InitialToken(_) if self.config.has_pruners() => {
                // Within a tick, each process asks slightly later than the previous one. If their
                // counters were equal, a late creation would never lower the counter.
                let micros = self.config.token_at(state.tick).get() + 1000 * u64::from(at.process);
                let token = FencingToken::new(micros).expect("is a token");
                self.tell(state, at, Ok(QueryResult::InitialToken(token)));
            }
            Query::InitialToken(_) => {
                // By the time a record is deleted, the store's time has passed all of its tokens.
                let deletions = self.config.budget.deletions - state.budget.deletions;
                let deletions = if self.config.has(Mutant::TokenReset) { 0 } else { deletions };
                let token = FencingToken::new(u64::from(deletions) << 32).expect("is small");
                self.tell(state, at, Ok(QueryResult::InitialToken(token)));
            }
            Query::StoreTime(_) => self.tell(state, at, Ok(QueryResult::StoreTime(None))),
            Query::CheckStore => unreachable!("the store is checked"),
            Query::ExtendTicket(ticket) => self.extend_ticket(state, ticket),
            Query::CheckTickets { .. } => unreachable!("the driver asks about each ticket"),
        }
    }

    fn tell(&mut self, state: &mut State, at: Address, result: Result<QueryResult>) {
        self.respond(state, at, Response::Query(result));
    }

    pub(super) fn respond(&mut self, state: &mut State, at: Address, response: Response) {
        self.feed(state, at, Input::Response(Shared::new(response)));
    }

    pub(super) fn crash(&mut self, state: &mut State, process: u8) {
        self.milestones.note(true, Milestone::Crashed);
        if self.config.has_watchdog {
            state.witnessed = state.guards(Address::lock(process)).first().map(|it| it.entry);
        }
        state.nodes.retain(|(at, _)| at.process != process);
        state.requests.retain(|it| it.at.process != process || it.may_be_applied());
        for request in state.requests.iter_mut().filter(|it| it.at.process == process) {
            request.stage = Stage::Orphaned;
        }
        for (_, ticket) in state.tickets.iter_mut().filter(|(id, _)| id.process == process) {
            ticket.stage = TicketStage::Closed;
        }
        let this = state.process_mut(process);
        (this.restarts, this.round) = (this.restarts + 1, None);
    }

    /// Drops the machines of processes that have finished.
    pub(super) fn tidy(&self, state: &mut State) {
        state.forget_tickets();
        for process in self.processes() {
            if !state.waits(process) {
                let this = state.process_mut(process);
                this.has_news = false;
                this.last_requests = 0;
            }
            let program = self.config.program(process);
            let is_own = |at: Address| at.process == process;
            let this = state.process(process);
            if this.acquisitions < program.acquisitions
                || this.round.is_some()
                || state.nodes.iter().any(|(at, node)| is_own(*at) && !node.is_idle())
                || state.requests.iter().any(|it| is_own(it.at) && it.is_awaited())
            {
                continue;
            }
            state.nodes.retain(|(at, _)| !is_own(*at));
        }
    }
}

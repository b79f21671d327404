//! Buffers the output of the machine's parts until the driver fetches it.

use crate::machine::io::{Action, Event, Reply};
use crate::machine::op::OpId;
use crate::types::error::Result;

/// Events and background actions that the driver hasn't fetched yet.
///
/// The outbox also issues operation ids, since any part that replies to an operation may need to
/// compare its id with a newer one.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    events: Vec<Event>,
    /// Ticket requests, which may run concurrently with any other request.
    background_actions: Vec<Action>,
    last_op: OpId,
}

impl Outbox {
    /// Issues a new id, which orders after every request sent so far.
    pub(super) fn next_op(&mut self) -> OpId {
        self.last_op = self.last_op.next();
        self.last_op
    }

    /// Returns the most recently issued id. Each request records this, so that its response answers
    /// only operations that are older than the request.
    pub(super) fn last_op(&self) -> OpId {
        self.last_op
    }

    pub(super) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Queues the result of `op` for its caller. An operation must get at most one reply.
    pub(super) fn reply(&mut self, op: OpId, reply: Result<Reply>) {
        debug_assert!(op <= self.last_op, "only an operation that exists can get a reply");
        self.emit(Event::Reply(op, reply));
    }

    pub(super) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Removes and returns the replies to releases and updates, after which a program may well
    /// exit.
    pub(super) fn take_final_replies(&mut self) -> Vec<Event> {
        let is_final = |event: &mut Event| {
            matches!(event, Event::Reply(_, Ok(Reply::Released(_) | Reply::Updated { .. })))
        };
        self.events.extract_if(.., is_final).collect()
    }

    /// Queues a request to create, list or delete tickets. These don't touch the record, so they
    /// are sent even while a write is in flight.
    pub(super) fn push_background_action(&mut self, action: Action) {
        self.background_actions.push(action);
    }

    /// Takes the newest background action. Nothing relies on their order, since they may run
    /// concurrently at the store.
    pub(super) fn pop_background_action(&mut self) -> Option<Action> {
        self.background_actions.pop()
    }
}

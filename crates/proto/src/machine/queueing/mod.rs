//! How acquisitions wait for a lock that another process holds.
//!
//! A lock's queue is a folder with one object per waiter, called a *ticket*. A waiter creates its
//! ticket, lists the folder to find its place, and polls the record. Only the first waiter and the
//! holders write the record. Such a write *admits* waiters from the front of the queue, making
//! holders of as many as the lock has capacity for. The number of writes is therefore linear in the
//! number of waiters, not quadratic.
//!
//! - [`Queue`] is this process's view of the folder.
//! - [`OwnTickets`] tracks this process's tickets. One is usually enough, because further
//!   acquisitions wait in memory behind the first.
//! - [`Waiter`] is the state of one acquisition, and decides when it takes a ticket.
//! - [`PollSchedule`] decides when to read the record again.
//! - [`Priority`] uses the queue to help a process that isn't a waiter, but whose writes keep
//!   conflicting.
//!
//! A listing only decides who tries to write, and when. Whether the write is allowed depends on the
//! record and on reads of individual tickets. So a bug in the handling of listings can make a wait
//! unfair, longer or more expensive, but can't give a lock two holders.

mod poll;
mod priority;
mod queue;
mod tickets;
mod waiter;

pub(super) use crate::machine::queueing::poll::{PollSchedule, WaitEstimate, longest_pause_with};
pub(super) use crate::machine::queueing::priority::{Priority, PriorityRank, Writer};
pub(super) use crate::machine::queueing::queue::Queue;
pub(super) use crate::machine::queueing::tickets::{OwnTickets, TicketEnd};
pub(super) use crate::machine::queueing::waiter::Waiter;

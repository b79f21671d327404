//! A request on its way from a process to the store.

use tokio::sync::oneshot;

use super::route::Route;
use crate::clock::Time;
use crate::objects::{DatedReply, Operation};

/// A request that has been sent.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) operator: bool,
    pub(crate) operation: Operation,
    /// The number of earlier requests of the same kind from the same process.
    pub(crate) nth: u64,
    pub(crate) route: Route,
    pub(crate) sent: Time,
    pub(crate) answer: Option<oneshot::Sender<DatedReply>>,
    /// Whether the store has applied any copy of the request.
    pub(crate) applied: bool,
}

/// A request that is waiting in the outbox to be sent.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) operator: bool,
    pub(crate) operation: Operation,
    pub(crate) answer: oneshot::Sender<DatedReply>,
}

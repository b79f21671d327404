//! The hand-off of leases between the processes of one host. It is off unless the program turns it
//! on, and the rest of the driver knows it only as a [`HostHandoff`](super::record::HostHandoff).
//!
//! Processes that want the same lock with the same config wait in a queue of the kernel. Only the
//! first of them contends at the store. When it is done with the lease, it writes the lease into a
//! file, and the next process takes it from there without a request. The store sees one long hold.
//!
//! - [`handoff`] connects a record's machine to its queue.
//! - [`member`] is the state of this process in a queue, and its transitions.
//! - [`queue`] is the queue itself: two files with kernel locks, and the offer in one of them.
//! - [`queue_dir`] names the queues, so that only compatible processes find each other.

mod handoff;
mod member;
mod queue;
mod queue_dir;

pub(super) use crate::driver::host::handoff::QueueHandoff;

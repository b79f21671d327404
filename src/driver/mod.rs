//! Runs each record's [state machine](proto::machine). The driver supplies the time, performs the
//! machine's actions, and delivers its events to callers and guards. The machine decides what to
//! write to its record.
//!
//! A record has no task of its own. Its machine sits behind a mutex, and whichever thread has an
//! input for it *drives* it: the thread locks the record, applies the input, collects the resulting
//! actions, unlocks the record, and spawns tasks for those actions. Each response becomes the next
//! input. As a result, a hand-off between two tasks in this process needs no third thread, and a
//! held lock costs only a timer entry.
//!
//! **Invariant.** While a record is locked, no request is sent, no task runs and no guard is
//! dropped. Any of these can drive the same record again, which would deadlock.
//!
//! Each file imports only from files further down this list:
//!
//! - [`target`] and [`client`] are the interface to the rest of the library: one lock, and one store.
//! - [`execute`] sends the requests for the machine's actions.
//! - [`tickets`], [`dead_if`], [`contention`], [`ticket_probe`] and [`acquire`] implement
//!   operations that take several requests.
//! - [`waiting`] reports an acquisition that has to wait.
//! - [`record`] is the core, which drives the machines. It calls `execute` only through a callback
//!   supplied by `client`.
//! - [`environment`] and [`attachments`] connect a machine to its callers, guards and tickets.
//! - [`list`], [`timer`] and [`services`] serve a whole store, and don't depend on any machine.
//! - The remaining files are small helpers for these.

mod acquire;
mod attachments;
mod candidate;
pub(crate) mod client;
mod contention;
mod dead_if;
mod environment;
mod execute;
mod guards;
pub(crate) mod list;
mod outcome;
mod panics;
mod record;
mod services;
mod slot_cache;
mod store_time;
mod target;
mod telemetry;
mod ticket_leases;
pub(crate) mod ticket_probe;
pub(crate) mod tickets;
mod timer;
pub(crate) mod update;
mod waiting;

pub(crate) use crate::driver::acquire::waiting_methods;
pub(crate) use crate::driver::outcome::AcquireOutcome;
pub(crate) use crate::driver::record::RecordHandle;
pub(crate) use crate::driver::store_time::{fetch_store_time, initial_token};
pub(crate) use crate::driver::target::{LockTarget, check_permits};

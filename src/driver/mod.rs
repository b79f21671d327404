//! Runs the [machine](proto::machine) of each record: gives it the time, performs its actions, and
//! delivers its events to callers and guards. What to write to a record is the machine's decision.
//!
//! A record has no task of its own. Its machine sits behind a mutex, and the thread that has an
//! input for it *drives* it: that thread locks the record, applies the input, collects the actions
//! that follow, unlocks, and starts a task for them. The response to an action is the next input. A
//! hand-off between two tasks of this process therefore needs no third thread, and a held lock
//! costs only an entry in the timer.
//!
//! **Invariant.** No request is sent, no task runs and no guard is dropped while a record is
//! locked. Each of these can drive the same record again, and would deadlock.
//!
//! Each file imports only files that are further down in this list:
//!
//! - [`client`] has what the rest of the library calls.
//! - [`execute`] sends the requests for the machine's actions.
//! - [`tickets`], [`dead_if`], [`ticket_probe`] and [`acquire`] are operations that take several
//!   requests.
//! - [`record`] is the core: it drives the machines. It reaches `execute` only through a callback
//!   that `client` supplies.
//! - [`environment`] and [`attachments`] are what surrounds one machine.
//! - [`list`], [`timer`] and [`services`] serve a whole store, and know no machine.
//! - The other files are small parts of those.

mod acquire;
mod attachments;
pub(crate) mod client;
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
mod telemetry;
mod ticket_leases;
pub(crate) mod ticket_probe;
pub(crate) mod tickets;
mod timer;
pub(crate) mod update;

pub(crate) use crate::driver::acquire::waiting_methods;
pub(crate) use crate::driver::client::LockTarget;
pub(crate) use crate::driver::outcome::AcquireOutcome;
pub(crate) use crate::driver::record::RecordHandle;
pub(crate) use crate::driver::store_time::{fetch_store_time, initial_token};

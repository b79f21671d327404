//! Tests the behaviour and the cost of each primitive.
//!
//! Plain locks are tested in `stores/conformance.rs`, which runs on every store.

mod attempts;
mod bad_input;
mod blocking;
mod breaks;
mod budget;
mod building_blocks;
mod busy_and_debug;
mod competing_writes;
mod contention;
mod crowds;
mod dead_if;
mod detached;
mod each;
mod each_page;
mod election;
mod errors_page;
mod fencing;
mod handoff;
mod history;
mod holder_knowledge;
mod listing;
mod lock_all;
mod many_names;
mod nesting;
pub(crate) mod once;
mod one_process;
mod options;
mod outcomes;
mod output;
mod padding;
mod periods;
mod plain_holds;
mod polling;
mod prune;
mod queue_rwlock_semaphore;
mod quorum;
mod steady;
mod tables_page;
mod testing;
mod testing_page;
mod testing_paused;
mod waiters;
mod waiting;
mod work_page;

//! The library, from outside. One program: each would link every cloud's client.

#![cfg_attr(
    windows,
    allow(dead_code, unused_imports, reason = "the tests of directories are missing")
)]

#[allow(dead_code, unreachable_pub, reason = "the fuzz targets' own library")]
#[path = "../../fuzz/src/lib.rs"]
mod checks;

mod alerts;
mod ambiguity;
mod architecture;
mod bad_input;
mod blocking;
mod breaks;
mod budget;
mod busy_and_debug;
mod changed_bucket;
mod check_cache;
mod check_crowds;
mod conformance;
mod connections;
mod contention;
mod corpus;
mod corruption;
mod crowds;
mod dead_if;
mod dead_sessions;
mod detached;
mod diagnosis;
mod election;
mod environment_faults;
mod fencing;
mod freezes;
mod handoff;
mod hazards;
mod holder_knowledge;
mod identity;
mod latch;
mod late_creation;
mod late_renewals;
mod lease_store;
mod listing;
mod lock_all;
mod once;
mod once_recording;
mod one_process;
mod options;
mod outcomes;
mod pause;
mod policies;
mod properties;
mod prune;
mod queue_rwlock_semaphore;
mod quorum;
mod record_format;
mod regressions;
mod renewal;
mod request_queue;
mod restored_bucket;
mod results_as_json;
mod s3_dialects;
mod shards;
mod shared_clients;
mod spellings;
mod store;
mod store_answers;
mod takeover;
mod testing;
mod testing_page;
mod testing_paused;
mod waiting;
mod wake_up_pipe;

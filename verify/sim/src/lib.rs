//! Simulates the whole library, exactly as it ships, in virtual time.
//!
//! A few processes contend for a few locks in one store, or share an `each` batch. Each process has
//! its own clocks, with their own rates and offsets. The store responds late, twice, wrongly or not
//! at all. Processes crash, pause and freeze. Records are deleted by hand, operators break leases
//! and forget keys, and pruners delete old records. A checker observes all of this, and checks the
//! guarantees in `docs/internals/protocol.md`.
//!
//! Runs are deterministic: the same seed gives the same run, down to the last event. This requires
//! building with `--cfg tokio_unstable`, as `cargo sim` does, because tokio makes random choices of
//! its own.
//!
//! **Clock rates.** The guarantees hold as long as clock rates differ by less than 13 %. Each run
//! draws a slowest rate between 0.92 and 0.956. Its fastest rate is 1.13 times that, so at most
//! 1.08. The store's clock and all process clocks run at rates in this range, often at its ends.
//! [`Options::rates_beyond`] allows 0.92 and 1.08 in the same run. That's outside the guarantees,
//! so the checker must then find overlapping holders.
//!
//! # Layers
//!
//! Each module imports only those below it, which `tests/it/architecture.rs` checks.
//!
//! | module | purpose |
//! | --- | --- |
//! | `shrink`, `report`, `svg` | shrinking, reporting and drawing the outcomes of runs |
//! | `sim` | the main loop of one run |
//! | `workload` | the users, operators and pruners, which call the library |
//! | `process` | a process's runtime, and the clock and store that the library uses in it |
//! | `world` | state shared by all processes; advances time, carries requests and applies faults |
//! | `checker` | checks the guarantees; is told what happens, but can't access the world |
//! | `events`, `host`, `objects`, `trace`, `counts` | the parts of the world, as plain data |
//! | `plan` | everything drawn from the seed before a run begins, including its faults |
//! | `cloud` | how the real clouds date their responses |
//! | `clock`, `rng`, `options` | time, random numbers, and a run's options |
//!
//! # Example
//!
//! ```
//! use leaselock_sim::{Options, run};
//!
//! let outcome = run(7, &Options::default());
//! assert!(outcome.violation.is_none());
//! assert_eq!(outcome.trace, run(7, &Options::default()).trace);
//! ```

mod checker;
mod clock;
mod cloud;
mod counts;
mod events;
mod host;
mod objects;
mod options;
mod plan;
mod process;
mod report;
mod rng;
mod shrink;
mod sim;
mod svg;
mod trace;
mod workload;
mod world;

pub use checker::Violation;
pub use counts::Counts;
pub use options::{Mutant, Options};
pub use process::seeded_runtime;
pub use report::{missing, table};
pub use shrink::{Shrunk, shrink};
pub use sim::{Outcome, run};
pub use svg::draw;
pub use trace::Timeline;

//! Simulates the whole library, as it ships, in virtual time.
//!
//! A few processes contend for a few locks on one store, or share a batch of `each`.
//! Each process has its own clocks, with their own rates and times. The store answers late, twice,
//! wrongly or not at all. Processes crash, pause and freeze. People delete records, operators break
//! leases and forget keys, and pruners delete old records.
//!
//! The seed determines everything: the same seed gives the same run to the last event. That needs a
//! build with `--cfg tokio_unstable`, as `cargo sim` makes it, because tokio has random choices of
//! its own. A checker sees everything and checks what `docs/internals/protocol.md` promises.
//!
//! **Clock rates.** The promise holds while rates differ by less than 13 %. A run draws a slowest
//! rate from 0.92 to 0.956. Its fastest rate is 1.13 times that, so at most 1.08. The clocks of the
//! store and of all processes run between the two, often at the ends. [`Options::rates_beyond`]
//! allows 0.92 and 1.08 together. That is outside the promise, and the checker must then find
//! overlaps.
//!
//! # Layers
//!
//! Each module imports only those below it, which `tests/it/architecture.rs` checks.
//!
//! | module | what it is |
//! | --- | --- |
//! | `shrink`, `report`, `svg` | what is made of the outcomes of runs |
//! | `sim` | the main loop of one run |
//! | `workload` | the users, operators and pruners, which call the library |
//! | `process` | a runtime, and the clock and the store that the library gets in it |
//! | `world` | what all processes share: it moves time on, carries requests and applies faults |
//! | `checker` | the promises. It is told what happens, and cannot reach the world |
//! | `events`, `host`, `objects`, `trace`, `counts` | the parts of the world, as plain data |
//! | `plan` | all that is drawn from the seed before a run begins, with its faults |
//! | `cloud` | how the real clouds date their answers |
//! | `clock`, `rng`, `options` | times, random numbers, and the options of a run |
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

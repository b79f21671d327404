//! Simulates the whole library, as it ships, in virtual time.
//!
//! A few processes contend for a few locks on one store. Each process has its own clocks, with
//! their own rates and times. The store answers late, twice, wrongly or not at all. Processes
//! crash, pause and freeze. People delete records, operators break leases, and pruners delete old
//! records.
//!
//! The seed determines everything: the same seed gives the same run to the last event. That needs a
//! build with `--cfg tokio_unstable`, as `cargo sim` makes it, because tokio has random choices of
//! its own. A checker sees everything and checks what `docs/PROTOCOL.md` promises.
//!
//! **Clock rates.** The promise holds while rates differ by less than 13 %. A run draws a slowest
//! rate from 0.92 to 0.956. Its fastest rate is 1.13 times that, so at most 1.08. The clocks of the
//! store and of all processes run between the two, often at the ends. [`Options::rates_beyond`]
//! allows 0.92 and 1.08 together. That is outside the promise, and the checker must then find
//! overlaps.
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
mod counts;
mod events;
mod faults;
mod host;
mod objects;
mod observations;
mod plan;
mod process;
mod pruning;
mod report;
mod rng;
mod route;
mod shrink;
mod sim;
mod store;
mod svg;
mod trace;
mod wire;
mod workload;
mod world;

pub use checker::Violation;
pub use counts::Counts;
pub use report::{missing, table};
pub use shrink::{Shrunk, shrink};
pub use sim::{Outcome, run};
pub use svg::draw;
pub use trace::Timeline;

/// A fault of the store, made on purpose to show that the simulation notices it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// ETags repeat although the bodies differ (hazard H3).
    ReusedEtag,
    /// The store applies updates without checking their condition (hazard H14).
    IgnoredIfMatch,
    /// The store passes the check of its conditional delete, but then deletes records whatever their
    /// version (hazard H59).
    PlainDelete,
}

/// Options of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Numbers of the faults to apply. `None` applies the whole schedule.
    pub keep: Option<Vec<usize>>,
    /// Lets clock rates differ by more than the protocol tolerates.
    pub rates_beyond: bool,
    /// Breaks the store in this way.
    pub mutant: Option<Mutant>,
    /// Records a timeline to read and to draw.
    pub timeline: bool,
    /// Checks only the histories of seeds that this number divides. 0 and 1 check all.
    pub histories_of: u64,
}

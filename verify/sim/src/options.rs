//! The settings for a run, other than its seed.

/// Options for one run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The numbers of the faults to apply. `None` applies the whole schedule.
    pub keep: Option<Vec<usize>>,
    /// Lets clock rates differ by more than the protocol tolerates.
    pub rates_beyond: bool,
    /// Runs an `each` batch in every seed.
    pub only_each: bool,
    /// Runs a scheduled job with a cursor in every seed.
    pub only_cursors: bool,
    /// Makes the store misbehave in this way.
    pub mutant: Option<Mutant>,
    /// Records a timeline that can be printed or drawn.
    pub timeline: bool,
    /// Checks histories only for seeds that are a multiple of this. 0 and 1 check every seed.
    pub histories_of: u64,
}

/// A deliberate bug in the store, used to show that the simulation detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// ETags repeat although the bodies differ (hazard H3).
    ReusedEtag,
    /// The store applies updates without checking their precondition (hazard H14).
    IgnoredIfMatch,
    /// The store's conditional delete passes the store check, but then deletes records regardless
    /// of their version (hazard H59).
    PlainDelete,
}

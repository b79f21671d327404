//! What the caller of a run can choose, beside its seed.

/// Options of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Numbers of the faults to apply. `None` applies the whole schedule.
    pub keep: Option<Vec<usize>>,
    /// Lets clock rates differ by more than the protocol tolerates.
    pub rates_beyond: bool,
    /// Gives every seed a batch of `each` as its work.
    pub only_each: bool,
    /// Breaks the store in this way.
    pub mutant: Option<Mutant>,
    /// Records a timeline to read and to draw.
    pub timeline: bool,
    /// Checks only the histories of seeds that this number divides. 0 and 1 check all.
    pub histories_of: u64,
}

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

//! Lets the leases of this process and its other callers take turns at the record.
//!
//! Only one write is in flight at a time, and that for leases normally goes first. But in a busy service
//! some guard ends during every write, and a guard may also call `renew` in a loop. Updates and
//! acquisitions would then never get a request. So they get a turn after each operation of a guard, and
//! after any other applied write of leases if the leases can spare the time:
//!
//! ```text
//!  leases write ──► first round ──► acquisitions write ──► second round ──► leases write ──► …
//! ```
//!
//! In a *round*, the acquisitions decide in their order, and those that have room join one write. Nobody is
//! answered from a write that may yet fail, so the round stops at the first caller that is to be told "busy",
//! or that needs a read or a query. If releases came next, that caller would take a freed permit after its
//! deadline, the next round would stop at a later one, and an overloaded semaphore would never turn anybody
//! away. So an unfinished round is repeated on the outcome of its write. That happens only once, or the
//! releases would starve instead.
//!
//! A turn only changes the order of requests that are allowed anyway, so a mistake here cannot give the
//! lock a second holder.

/// Whether updates and acquisitions may go before the releases that are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OthersTurn {
    #[default]
    Over,
    FirstRound,
    SecondRound,
}

impl OthersTurn {
    /// What is left of the turn if its round has been cut short.
    pub(super) fn after_unfinished_round(self) -> Self {
        match self {
            Self::FirstRound => Self::SecondRound,
            Self::SecondRound | Self::Over => Self::Over,
        }
    }
}

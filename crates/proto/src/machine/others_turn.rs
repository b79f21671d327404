//! Lets the leases of this process and its other callers take turns at the record.
//!
//! Only one write is in flight at a time, and that for leases normally goes first. But in a busy service
//! some guard ends during every write, and a guard may also call `renew` in a loop. Updates and
//! acquisitions would then never get a request. So they get a turn after each write of leases, unless
//! that would put a lease at risk:
//!
//! ```text
//!  leases write ──► first round ──► acquisitions write ──► second round ──► leases write ──► …
//! ```
//!
//! A *round* lets the acquisitions decide in their order. It is cut short at the first one that needs
//! more than a place in the write, such as a caller that has to be told "busy". If releases came next,
//! earlier callers would take their room, the next round would be cut short too, and nobody would ever be
//! turned away. So a round that was cut short is repeated on the outcome of its write. That happens only
//! once, or the releases would starve instead.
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

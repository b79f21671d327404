//! Lets the leases of this process and its other callers take turns at the record.
//!
//! Only one write is in flight at a time, and that for leases normally goes first. But in a busy service
//! some guard ends during every write, and a guard may also call `renew` in a loop. Updates and
//! acquisitions would then never get a request. So they get a turn after each operation of a guard. They
//! also get one after any other applied write of leases, if the leases can spare the time and [`TurnPace`]
//! allows it:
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

use std::time::Duration;

use crate::machine::in_flight::WriteSource;
use crate::storage::WriteOutcome;
use crate::types::time::BootTime;

/// While other processes write the record too, a turn comes only after this many writes of leases. With 4,
/// two busy processes on the simulated S3 still turned more callers away than without any turns.
pub(super) const LEASE_WRITES_PER_TURN: u32 = 8;

/// For how long after a lost race we assume that other processes still write the record. A process that wins
/// every race sees nothing of them, and on the simulated S3 it can go on for about 3 s before their
/// priority tickets stop it.
pub(super) const CONTENTION_MEMORY: Duration = Duration::from_secs(5);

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

/// Makes turns rare while other processes race for the record.
///
/// Turns lead to more and smaller writes, with no pause between them. Another process would then lose race
/// after race, and tell its callers "busy" although there is room.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TurnPace {
    last_lost_race: Option<BootTime>,
    /// The applied writes of leases since the last write of an update or an acquisition.
    lease_writes: u32,
}

impl TurnPace {
    pub(super) fn on_write_finished(
        &mut self,
        source: WriteSource,
        outcome: &WriteOutcome,
        now: BootTime,
    ) {
        if let WriteOutcome::Conflict(_) = outcome {
            self.last_lost_race = Some(now);
        }
        if source != WriteSource::Leases {
            self.lease_writes = 0;
        } else if let WriteOutcome::Applied(_) = outcome {
            self.lease_writes = self.lease_writes.saturating_add(1);
        }
    }

    pub(super) fn is_turn_due(&self, now: BootTime) -> bool {
        let is_alone = self.last_lost_race.is_none_or(|lost| now.since(lost) >= CONTENTION_MEMORY);
        is_alone || self.lease_writes >= LEASE_WRITES_PER_TURN
    }
}

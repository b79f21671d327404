//! The kinds of lock that workers contend for. Each kind has its own critical section on each
//! store.
//!
//! A store uses only two kinds at a time. The test is divided into *phases*, and moves on to the
//! next pair in `ROTATION` after each.

use std::time::Duration;

use fastrand::Rng;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LockKind {
    #[default]
    Lock,
    /// Work that runs once, and whose result is kept for [`RETENTION`].
    Once,
    /// A lock whose waiters join the queue immediately.
    Fair,
    RwLock,
    Semaphore,
    /// An election. A process that loses leadership campaigns again.
    Election,
    /// Two locks held together. Some runs hold only the first.
    TwoLocks,
}

const RETENTION: Duration = Duration::from_secs(2);
/// The semaphore's total number of permits.
const LIMIT: u32 = 2;
/// The kinds that a store uses together in each phase. The plain lock appears in two phases.
const ROTATION: [[LockKind; 2]; 4] = [
    [LockKind::Lock, LockKind::Once],
    [LockKind::Fair, LockKind::RwLock],
    [LockKind::Semaphore, LockKind::Election],
    [LockKind::Lock, LockKind::TwoLocks],
];

impl LockKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Lock,
        Self::Once,
        Self::Fair,
        Self::RwLock,
        Self::Semaphore,
        Self::Election,
        Self::TwoLocks,
    ];
    /// How many kinds are in use at the same time.
    pub(crate) const AT_ONCE: usize = ROTATION[0].len();
    /// How many phases it takes to use every kind.
    pub(crate) const PHASES: u32 = ROTATION.len() as u32;

    /// Returns the kind that `slot` uses in `phase`. `slot` must be less than
    /// [`AT_ONCE`](Self::AT_ONCE).
    pub(crate) fn in_phase(phase: usize, slot: usize) -> Self {
        ROTATION[phase % ROTATION.len()][slot]
    }

    /// Returns the index of this kind's section.
    pub(crate) fn section(self) -> usize {
        Self::ALL.iter().position(|kind| *kind == self).unwrap_or_default()
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Once => "once",
            Self::Fair => "fair",
            Self::RwLock => "rwlock",
            Self::Semaphore => "semaphore",
            Self::Election => "election",
            Self::TwoLocks => "two-locks",
        }
    }

    pub(crate) fn retention(self) -> Option<Duration> {
        (self == Self::Once).then_some(RETENTION)
    }

    /// Returns the total number of permits. An exclusive holder takes all of them.
    pub(crate) fn limit(self) -> u32 {
        match self {
            Self::RwLock => u32::MAX,
            Self::Semaphore => LIMIT,
            _ => 1,
        }
    }

    /// Chooses how many permits a new run asks for: sometimes all, otherwise one.
    pub(crate) fn draw_permits(self, rng: &mut Rng) -> u32 {
        match self {
            Self::RwLock if rng.u8(..10) < 4 => self.limit(),
            Self::Semaphore if rng.u8(..10) < 2 => self.limit(),
            _ => 1,
        }
    }

    /// Returns how many objects a waiter may have to watch expire in sequence: the lock's record
    /// and then the holder's ticket, or the records of two locks.
    pub(crate) fn expiring_records(self) -> u32 {
        match self {
            Self::Once | Self::Election => 1,
            Self::Lock | Self::Fair | Self::RwLock | Self::Semaphore | Self::TwoLocks => 2,
        }
    }

    /// Chooses whether a new run also holds the second lock. No run holds that lock on its own.
    pub(crate) fn draw_second(self, rng: &mut Rng) -> bool {
        self == Self::TwoLocks && rng.u8(..10) < 6
    }

    /// Returns the `leaselock` subcommand for this kind.
    pub(crate) fn subcommand(self) -> &'static str {
        if self == Self::Election { "elect" } else { "run" }
    }

    /// Returns the CLI arguments that select the lock, the permits and, if `second` is set, the
    /// second lock.
    pub(crate) fn arguments(self, permits: u32, second: bool) -> Vec<String> {
        let name = format!("chaos/{}", self.name());
        match self {
            Self::Lock | Self::Election => vec![name],
            // The CLI acquires the second lock (`/1`) first, and holds it while waiting for `/2`.
            Self::TwoLocks if second => vec![format!("{name}/2"), format!("{name}/1")],
            Self::TwoLocks => vec![format!("{name}/2")],
            Self::Once => {
                let retention = format!("{}ms", RETENTION.as_millis());
                vec!["--once".to_owned(), name, "--retention".to_owned(), retention]
            }
            Self::Fair => vec!["--fair".to_owned(), name],
            Self::RwLock if permits == self.limit() => vec!["--exclusive".to_owned(), name],
            Self::RwLock => vec!["--shared".to_owned(), name],
            Self::Semaphore => {
                let (limit, permits) = (LIMIT.to_string(), permits.to_string());
                ["--limit", &limit, "--permits", &permits, &name].map(str::to_owned).to_vec()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_that_is_also_held_alone_has_the_last_name() {
        let both = LockKind::TwoLocks.arguments(1, true);
        assert_eq!(LockKind::TwoLocks.arguments(1, false), [both.iter().max().unwrap().clone()]);
    }

    #[test]
    fn each_kind_has_a_turn_and_no_kind_has_two_slots() {
        let mut seen = Vec::new();
        for phase in 0..LockKind::PHASES as usize {
            let now: Vec<_> =
                (0..LockKind::AT_ONCE).map(|n| LockKind::in_phase(phase, n)).collect();
            assert_ne!(now[0], now[1]);
            seen.extend(now);
        }
        assert!(LockKind::ALL.iter().all(|kind| seen.contains(kind)));
    }
}

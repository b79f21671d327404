//! A short memory of signs that other processes want this lock too.
//!
//! Tickets and listings cost requests, which a lock that nobody competes for should not pay. So we
//! only use them for a while after such a sign. The memory outlasts each single acquisition.

use std::time::Duration;

use crate::types::time::BootTime;

/// For how long after its last sign a lock counts as contended. With a longer time, a lock that has
/// become quiet pays for tickets and listings for longer. With a shorter one, a busy lock has to
/// lose races again to find out.
const CONTENTION_MEMORY: Duration = Duration::from_secs(10);
/// After this many acquisitions without a read, we list the ticket objects in any case. This trades
/// a listing, which a lock without competitors pays too, against the turns that waiters miss.
const LIST_EVERY_N_BLIND_ACQUIRES: u32 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contention {
    until: BootTime,
    /// The acquisitions in a row that were written over our own release, without a read.
    blind_acquires: u32,
}

impl Contention {
    /// Whether the last sign is less than [`CONTENTION_MEMORY`] old. Without any sign it is not.
    pub(super) fn is_recent(&self, now: BootTime) -> bool {
        now < self.until
    }

    /// Notes a sign of other processes: repeated lost races, being overtaken while we wait, a
    /// release that leaves another holder, or a failed write of a lease.
    pub(super) fn on_sign(&mut self, now: BootTime) {
        self.until = now.plus(CONTENTION_MEMORY);
    }

    /// Counts an acquisition, and returns whether it should list the ticket objects.
    ///
    /// A process that acquires again right after each release never loses a race against waiters
    /// with ticket objects, since those do not write the record. It would starve them unnoticed.
    /// `is_blind` means that it writes over a version of our own, without having read the record.
    pub(super) fn on_acquire(&mut self, is_blind: bool, now: BootTime) -> bool {
        // The count runs from 1 to N and starts again. An acquisition that has read first resets
        // it.
        self.blind_acquires =
            if is_blind { self.blind_acquires % LIST_EVERY_N_BLIND_ACQUIRES + 1 } else { 0 };
        self.blind_acquires == LIST_EVERY_N_BLIND_ACQUIRES || self.is_recent(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::START;

    #[test]
    fn every_eighth_blind_acquisition_looks_for_waiters() {
        let mut contention = Contention::default();

        let lists: Vec<_> = (1..=20).filter(|_| contention.on_acquire(true, START.boot)).collect();

        assert_eq!(lists, [8, 16]);
    }
}

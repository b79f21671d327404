//! Decides whether another member has missed a renewal, and when to read its session again.
//!
//! A member that has missed a renewal is *silent*. There are two ways to tell:
//!
//! - **By age.** The session's `Last-Modified` time and the store's time show how old the last
//!   renewal is. This works at the first read, but needs clocks that agree: if the store's time is
//!   unknown, our wall clock takes its place.
//! - **By observation.** We have seen the same renewal for longer than an interval. This needs only
//!   our monotonic clock, but takes a second read.
//!
//! A wrong verdict here costs requests and time, never safety. A silent member keeps its shards
//! until its session has expired by the usual rules.

use std::time::Duration;

use crate::machine::Snapshot;
use crate::protocol::expiry::takeover_delay;
use crate::record::HolderEntry;
use crate::runtime::clock::{BootTime, ClockReading};

/// What one read of an open session shows about its last renewal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sighting {
    /// The number of renewals so far.
    renewals: u64,
    ttl: Duration,
    /// The time between two renewals.
    interval: Duration,
    /// How old the last renewal was at `measured_at`. `None` if the store gave no `Last-Modified`
    /// time, or one in the future.
    age: Option<Duration>,
    measured_at: BootTime,
    /// When we first saw this renewal.
    first_seen: BootTime,
    /// When the session expires at the latest, unless its owner renews it.
    expires_by: BootTime,
    /// How imprecise the store's times are.
    margin: Duration,
    now: BootTime,
}

impl Sighting {
    /// `entry` is the holder of the session in `snapshot`.
    pub(super) fn new(
        snapshot: &Snapshot,
        entry: &HolderEntry,
        expires_by: BootTime,
        now: ClockReading,
        margin: Duration,
    ) -> Self {
        let (measured_at, time) = match snapshot.store_time() {
            Some(store) => (store.at, store.at_least),
            None => (now.boot, now.wall),
        };

        // Nudges from other members rewrite the session, so the object may be younger than the
        // renewal. The entry then has the time of the renewal.
        let renewed_at = snapshot.last_modified().map(|written| entry.written_by_store(written));
        // A fresh renewal can be dated after the response that shows it, because dates lag.
        let age = renewed_at
            .filter(|renewed_at| *renewed_at <= time.plus(margin))
            .map(|renewed_at| time.since(renewed_at));

        Self {
            renewals: entry.renewals,
            ttl: entry.ttl,
            interval: entry.renews_in().unwrap_or(entry.ttl / 3),
            age,
            measured_at,
            first_seen: snapshot.unchanged_since(entry).unwrap_or(now.boot),
            expires_by,
            margin,
            now: now.boot,
        }
    }

    /// When the last renewal reaches this age. One of unknown age counts as new.
    fn reaches_age(&self, age: Duration) -> BootTime {
        self.measured_at.plus(age.saturating_sub(self.age.unwrap_or_default()))
    }
}

/// Whether a member renews its session, as of the last read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pulse {
    #[default]
    Renewing,
    /// The renewal after this many is overdue.
    Silent { renewals: u64 },
}

/// The result of one read of a session.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) pulse: Pulse,
    pub(super) read_again_at: BootTime,
}

/// Makes the verdicts of one worker, and remembers whether ages can be believed.
#[derive(Debug, Default)]
pub(super) struct SilenceDetector {
    /// Set while ages seem to be wrong. If our wall clock is ahead of the store's, every renewal
    /// looks old, and we would report live members as silent again and again.
    distrusts_ages: bool,
}

impl SilenceDetector {
    /// Assesses a session whose read began at `read_began`, and which had the pulse `previous`
    /// before.
    pub(super) fn assess(
        &mut self,
        sighting: &Sighting,
        previous: Pulse,
        read_began: BootTime,
    ) -> Verdict {
        let Sighting { renewals, ttl, interval, first_seen, expires_by, margin, now, .. } =
            *sighting;

        // The next renewal needs time to reach the store, whose times may be in whole seconds.
        let overdue_after = interval + ttl / 30 + margin.min(Duration::from_secs(1));
        let overdue_by_age_at = sighting.reaches_age(overdue_after);
        let overdue_by_observation_at = first_seen.plus(overdue_after + interval / 10);

        // A member that we took for silent has renewed, and its new renewal looks overdue too: the
        // clocks are probably off. A renewal that looks fresh restores our trust.
        let looks_overdue = now >= overdue_by_age_at;
        let was_false_alarm =
            matches!(previous, Pulse::Silent { renewals: then } if then != renewals);
        self.distrusts_ages = looks_overdue && (self.distrusts_ages || was_false_alarm);
        let knows_age = sighting.age.is_some() && !self.distrusts_ages;

        let is_silent = (looks_overdue && !self.distrusts_ages) || now >= overdue_by_observation_at;
        if is_silent {
            // Read again when the session can be ended. If the rules of expiry disagree with our
            // estimate, that time may have passed, so a minimum delay prevents a tight loop.
            let read_again_at = if knows_age {
                let expiry = sighting.reaches_age(takeover_delay(ttl) + margin);
                expiry.max(now.plus(interval / 10)).min(expires_by)
            } else {
                expires_by
            };
            return Verdict { pulse: Pulse::Silent { renewals }, read_again_at };
        }

        let read_again_at = if first_seen < read_began {
            // An earlier read has shown the same renewal, so the next one is probably missing.
            overdue_by_observation_at
        } else if knows_age {
            // Just after the second renewal from now is due. Skipping one halves the reads, and
            // still finds a death before the lease has expired.
            overdue_by_age_at.plus(interval)
        } else {
            // Observation is measured from the first sight of a renewal, so we must not skip one.
            now.plus(interval)
        };
        Verdict { pulse: Pulse::Renewing, read_again_at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    /// The first sight, at second 100, of a session that renews every 10 s. A renewal is overdue
    /// after 11 s.
    fn sighting(renewals: u64, age: Option<u64>) -> Sighting {
        Sighting {
            renewals,
            ttl: Duration::from_secs(30),
            interval: Duration::from_secs(10),
            age: age.map(Duration::from_secs),
            measured_at: at(100),
            first_seen: at(100),
            expires_by: at(131),
            margin: Duration::ZERO,
            now: at(100),
        }
    }

    fn assess(sighting: Sighting, previous: Pulse) -> Verdict {
        SilenceDetector::default().assess(&sighting, previous, sighting.now)
    }

    #[test]
    fn live_member_is_read_after_every_second_renewal() {
        let verdict = assess(sighting(5, Some(1)), Pulse::Renewing);
        assert_eq!(verdict, Verdict { pulse: Pulse::Renewing, read_again_at: at(120) });
    }

    #[test]
    fn silent_member_is_read_again_when_its_session_expires() {
        let verdict = assess(sighting(5, Some(20)), Pulse::Renewing);
        assert_eq!(verdict.pulse, Pulse::Silent { renewals: 5 });
        assert_eq!(verdict.read_again_at, at(80).plus(takeover_delay(Duration::from_secs(30))));
    }

    #[test]
    fn after_a_false_alarm_an_old_renewal_no_longer_means_silence() {
        let verdict = assess(sighting(6, Some(20)), Pulse::Silent { renewals: 5 });
        assert_eq!(verdict, Verdict { pulse: Pulse::Renewing, read_again_at: at(110) });
    }

    #[test]
    fn observation_finds_silence_without_an_age() {
        let verdict = assess(Sighting { first_seen: at(88), ..sighting(5, None) }, Pulse::Renewing);
        assert_eq!(
            verdict,
            Verdict { pulse: Pulse::Silent { renewals: 5 }, read_again_at: at(131) }
        );
    }
}

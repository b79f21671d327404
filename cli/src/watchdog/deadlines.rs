//! When CMD gets TERM and KILL, so that it never outlives the lease.

use std::time::Duration;

use leaselock::{LeasePhase, LeaseStatus};
use serde::{Deserialize, Serialize};

use crate::args::OnLost;
use crate::clock::Timestamp;

#[derive(Clone, Copy, Debug)]
pub(crate) struct StopPolicy {
    on_lost: OnLost,
    /// Between TERM and KILL.
    pub(crate) grace: Duration,
    /// Between KILL and the end of the lease. A busy machine needs time to deliver the signal.
    margin: Duration,
    /// How long CMD may be paused for a late renewal.
    pub(crate) max_pause: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignalDeadlines {
    pub(crate) term: Timestamp,
    pub(crate) kill: Timestamp,
    /// Whether CMD is paused instead, because a late renewal can move these times.
    pub(crate) pauses: bool,
}

impl SignalDeadlines {
    /// When CMD gets its first signal.
    pub(crate) fn first(self) -> Timestamp {
        self.term.earlier(self.kill)
    }
}

impl StopPolicy {
    /// `shortest` is the shorter of the TTL and of `--max-hold`. The default of `grace` is a sixth of it, at
    /// most 5 s.
    ///
    /// # Errors
    /// `grace` leaves no time for a renewal. A lease of 0.9 TTL is renewed at up to 0.44 TTL, so TERM must not
    /// come before TTL/2.
    pub(crate) fn new(
        on_lost: OnLost,
        shortest: Duration,
        grace: Option<Duration>,
    ) -> Result<Self, String> {
        let grace = grace.unwrap_or_else(|| Duration::from_secs(5).min(shortest / 6));
        if grace > shortest / 3 {
            return Err(format!(
                "--kill-grace {} is more than a third of {}, the shorter of --ttl and --max-hold: \
                 CMD would be stopped before the lease is renewed",
                humantime::format_duration(grace),
                humantime::format_duration(shortest),
            ));
        }
        let margin = Duration::from_millis(500).min(shortest / 20);
        Ok(Self { on_lost, grace, margin, max_pause: Duration::ZERO })
    }

    pub(crate) fn pausing(self, limit: Duration) -> Self {
        Self { max_pause: if self.stops() { limit } else { Duration::ZERO }, ..self }
    }

    /// Whether CMD is stopped at all.
    pub(crate) fn stops(&self) -> bool {
        self.on_lost != OnLost::Warn
    }

    /// The times for a lease in this state.
    pub(crate) fn times(&self, lease: &LeaseStatus, now: Timestamp) -> SignalDeadlines {
        let times = self.before(Timestamp::at(lease.boot_deadline, lease.wall_deadline));
        match lease.phase {
            LeasePhase::Held | LeasePhase::AtRisk => {
                SignalDeadlines { pauses: lease.renews_late, ..times }
            }
            _ => self.stop_now(times, now),
        }
    }

    fn before(&self, deadline: Timestamp) -> SignalDeadlines {
        let kill = deadline.minus(self.margin);
        self.allowed(kill.minus(self.grace), kill)
    }

    /// The times after a loss of the lease: at once, and no later than before.
    pub(crate) fn stop_now(&self, times: SignalDeadlines, now: Timestamp) -> SignalDeadlines {
        let grace = if self.on_lost == OnLost::Term { self.grace } else { Duration::ZERO };
        self.allowed(now, times.kill.earlier(now.plus(grace)))
    }

    /// Leaves out the signals that `--on-lost` excludes.
    fn allowed(&self, term: Timestamp, kill: Timestamp) -> SignalDeadlines {
        let (term, kill) = match self.on_lost {
            OnLost::Term => (term, kill),
            OnLost::Kill => (Timestamp::NEVER, kill),
            OnLost::Warn => (Timestamp::NEVER, Timestamp::NEVER),
        };
        SignalDeadlines { term, kill, pauses: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(seconds: f64) -> Timestamp {
        let time = Duration::from_secs_f64(seconds);
        Timestamp { boot: time, wall: time }
    }

    #[test]
    fn term_and_kill_come_before_the_deadline() {
        let ttl = Duration::from_secs(30);
        let policy = StopPolicy::new(OnLost::Term, ttl, None).unwrap();
        let times = policy.before(moment(27.0));
        assert_eq!(
            times,
            SignalDeadlines { term: moment(21.5), kill: moment(26.5), pauses: false }
        );
        let lost = policy.stop_now(times, moment(10.0));
        assert_eq!(lost, SignalDeadlines { term: moment(10.0), kill: moment(15.0), pauses: false });
        let late = policy.stop_now(times, moment(25.0));
        assert_eq!(late.kill, moment(26.5), "never later than the lease allows");
    }

    #[test]
    fn short_lease_has_a_short_grace_and_margin() {
        let policy = StopPolicy::new(OnLost::Term, Duration::from_secs(1), None).unwrap();
        assert_eq!(policy.grace, Duration::from_secs(1) / 6);
        assert_eq!(policy.margin, Duration::from_millis(50));
    }

    #[test]
    fn on_lost_kill_sends_no_term() {
        let policy = StopPolicy::new(OnLost::Kill, Duration::from_secs(30), None).unwrap();
        let times = policy.before(moment(27.0));
        assert_eq!(
            times,
            SignalDeadlines { term: Timestamp::NEVER, kill: moment(26.5), pauses: false }
        );
        assert_eq!(policy.stop_now(times, moment(3.0)).kill, moment(3.0));
    }

    #[test]
    fn grace_without_time_to_renew_is_refused() {
        let ttl = Duration::from_secs(30);
        assert!(StopPolicy::new(OnLost::Term, ttl, Some(Duration::from_secs(10))).is_ok());
        let error = StopPolicy::new(OnLost::Term, ttl, Some(Duration::from_secs(11))).unwrap_err();
        assert!(error.contains("11s") && error.contains("30s"), "{error}");
    }
}

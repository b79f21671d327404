//! [`Pace`]: how often a call polls while it has nothing to start, and how long it sits out an
//! outage. It performs no I/O.
//!
//! Polls come in small bursts, with a pause after each. Any polled item's holder may have died, so
//! a *pass* over the items takes at most half a TTL. Beyond [`MOST_PER_PASS`] items the rate stays
//! the same and the pass takes longer, or a fleet's reads would grow with the square of its size.

use std::time::Duration;

use proto::types::time::BootTime;

use crate::lease::options::LockOptions;

/// The most items that a call polls twice per TTL.
pub(super) const MOST_PER_PASS: usize = 64;

/// The first pause of a wait.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);

/// The pause grows to the time already waited divided by this. This is slower than polling a lock,
/// because all of a batch's calls wait at the same time.
const PAUSE_DIVISOR: u32 = 4;

/// How long a call keeps retrying during a store outage. A lock's waiters do the same.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

pub(super) struct Pace {
    ttl: Duration,
    /// The shortest and the longest pause.
    bounds: (Duration, Duration),
    /// How many polls may start before the next pause.
    polls_left: usize,
    waiting_since: Option<BootTime>,
    paused_until: Option<BootTime>,
    failing_since: Option<BootTime>,
}

impl Pace {
    pub(super) fn new(options: &LockOptions) -> Self {
        Self {
            ttl: options.ttl.unwrap_or(LockOptions::DEFAULT_TTL),
            bounds: options.polling.unwrap_or_default().bounds(),
            polls_left: 1,
            waiting_since: None,
            paused_until: None,
            failing_since: None,
        }
    }

    /// Returns what is left of the current pause, or `None` if it's over.
    pub(super) fn pause_left(&self, now: BootTime) -> Option<Duration> {
        let left = self.paused_until?.since(now);
        (!left.is_zero()).then_some(left)
    }

    /// Returns how long the call has had nothing to start.
    pub(super) fn waited(&self, now: BootTime) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Takes one poll from the current burst. Returns `false` if the burst is over.
    pub(super) fn take_poll(&mut self) -> bool {
        let Some(left) = self.polls_left.checked_sub(1) else { return false };
        self.polls_left = left;
        true
    }

    /// Lengthens the current burst by one poll.
    pub(super) fn allow_poll(&mut self) {
        self.polls_left += 1;
    }

    /// Ends the current pause, and doubles the burst up to `most` polls at a time. Called when
    /// there's reason to think that the polled items have changed.
    pub(super) fn hurry(&mut self, most: usize) {
        self.paused_until = None;
        self.polls_left = (self.polls_left + 2).min(most.max(self.polls_left));
    }

    /// Pauses before the next burst of polls over `open` items. Returns the size of that burst.
    pub(super) fn pause_polls(&mut self, open: usize, now: BootTime) -> usize {
        let open = open.clamp(1, MOST_PER_PASS) as u32;
        let per_item = self.ttl / 2 / open;
        let backoff = self.backoff(SHORTEST_PAUSE, now);
        let polls = (backoff.div_duration_f64(per_item) as u32).clamp(1, open);

        let (shortest, _) = self.bounds;
        self.pause_for(backoff.min(per_item * polls).max(shortest), now);
        self.polls_left = polls as usize;
        self.polls_left
    }

    /// Pauses for `at_least`, or longer if the call has already waited for a while.
    pub(super) fn pause(&mut self, at_least: Duration, now: BootTime) {
        self.pause_for(self.backoff(at_least.max(SHORTEST_PAUSE), now), now);
    }

    /// Called when the call has found something to do, so that its next wait starts afresh.
    pub(super) fn on_wait_ended(&mut self) {
        self.waiting_since = None;
    }

    pub(super) fn is_in_outage(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Called after a transient error. Pauses and returns `true`, unless the outage has lasted too
    /// long to try again.
    pub(super) fn sit_out(&mut self, now: BootTime) -> bool {
        self.pause(SHORTEST_PAUSE, now);
        now.since(*self.failing_since.get_or_insert(now)) < MAX_OUTAGE
    }

    /// Called when the store has answered, or the caller has been told of its error.
    pub(super) fn on_outage_ended(&mut self) {
        self.failing_since = None;
    }

    fn backoff(&self, at_least: Duration, now: BootTime) -> Duration {
        let (shortest, longest) = self.bounds;
        (self.waited(now) / PAUSE_DIVISOR).max(at_least).max(shortest).min(longest)
    }

    fn pause_for(&mut self, time: Duration, now: BootTime) {
        self.waiting_since.get_or_insert(now);
        self.paused_until = Some(now.plus(time));
    }
}

//! Checks histories of locks that several users can hold at once: semaphores and read-write locks.
//!
//! Each holder has some permits, and their sum must stay within the limit. We treat a read-write
//! lock as a semaphore in which a reader takes one permit and a writer takes them all.
//!
//! No search is needed, because the tokens give the order in which holders entered. It's enough to
//! check the linearization in which every hold is as short as possible:
//!
//! - A holder enters as late as it can, which is when its own acquisition or one with a larger
//!   token returns.
//! - A holder leaves as early as it can, which is when it calls `End`.
//!
//! In any other linearization, the holds are longer.

use std::collections::BTreeMap;

use super::{Event, History, NotLinearizable, Operation, Outcome, describe};

/// The span of one hold, as indices into the history's events.
#[derive(Clone, Copy, Debug)]
struct HoldSpan {
    user: usize,
    permits: u32,
    asked: usize,
    told: usize,
    /// `None` if the holder never called `End`.
    leaving: Option<usize>,
}

impl History {
    /// Checks that a lock with `limit` permits could have produced this history. `permits` maps
    /// each token to the number of permits that its holder took.
    ///
    /// # Errors
    /// Returns the part of the history that isn't linearizable.
    ///
    /// # Panics
    /// Panics if the history has a return without a call.
    pub fn check_shared(
        &self,
        limit: u32,
        permits: impl Fn(u64) -> u32,
    ) -> Result<(), NotLinearizable> {
        let spans = self.spans(permits)?;
        // Holders enter just before an event and leave just after one. On a tie, leaving sorts
        // first.
        let mut boundaries: Vec<(usize, bool, u64)> = Vec::new();
        let mut latest = usize::MAX;
        for (token, span) in spans.iter().rev() {
            latest = latest.min(span.told);
            if latest <= span.asked {
                return Err(self.unexplained(latest));
            }
            boundaries.push((latest * 2, true, *token));
            boundaries.extend(span.leaving.map(|leaving| (leaving * 2 + 2, false, *token)));
        }
        boundaries.sort_unstable();
        let mut held = 0;
        for (place, enters, token) in boundaries {
            let permits = u64::from(spans[&token].permits);
            if !enters {
                held -= permits;
                continue;
            }
            held += permits;
            if held > u64::from(limit) {
                return Err(self.unexplained(place / 2));
            }
        }
        Ok(())
    }

    fn spans(
        &self,
        permits: impl Fn(u64) -> u32,
    ) -> Result<BTreeMap<u64, HoldSpan>, NotLinearizable> {
        let mut asking = BTreeMap::new();
        let mut spans: BTreeMap<u64, HoldSpan> = BTreeMap::new();
        for (place, (user, event)) in self.events.iter().enumerate() {
            let user = *user;
            match *event {
                Event::Call(Operation::Acquire) => drop(asking.insert(user, place)),
                Event::Return(Outcome::NotAcquired) => drop(asking.remove(&user)),
                Event::Return(Outcome::Acquired(token)) => {
                    let asked = asking.remove(&user).expect("each result follows a call");
                    let permits = permits(token);
                    let span = HoldSpan { user, permits, asked, told: place, leaving: None };
                    if spans.insert(token, span).is_some() {
                        return Err(self.unexplained(place));
                    }
                }
                Event::Call(Operation::Trust(token) | Operation::End(token)) => {
                    let span = spans.get_mut(&token).filter(|span| span.user == user);
                    let Some(span) = span.filter(|span| span.leaving.is_none()) else {
                        return Err(self.unexplained(place));
                    };
                    if *event == Event::Call(Operation::End(token)) {
                        span.leaving = Some(place);
                    }
                }
                Event::Return(Outcome::Trusted | Outcome::Ended) => {}
            }
        }
        Ok(spans)
    }

    /// Builds an error from the last relevant events up to and including index `place`.
    fn unexplained(&self, place: usize) -> NotLinearizable {
        let known = self.events.iter().take(place + 1).rev();
        let telling = known.filter(|(_, event)| {
            !matches!(event, Event::Call(Operation::Trust(_)) | Event::Return(Outcome::Trusted))
        });
        let mut events: Vec<_> = telling.take(SHOWN).map(describe).collect();
        events.reverse();
        NotLinearizable { events }
    }
}

/// The maximum number of events to show in an error.
const SHOWN: usize = 20;

#[cfg(test)]
mod tests {
    use super::super::tests::history;

    #[test]
    fn as_many_as_there_are_permits_is_a_history_of_a_semaphore() {
        for script in [
            "1+ 2+ 1=7 2=8 1?7 2?8 1~7 1. 2?8 3+ 3=9 2~8 2. 3?9",
            // User 3 may enter as soon as user 1 begins to leave, regardless of when that call
            // returns.
            "1+ 2+ 3+ 1=7 2=8 1~7 3=9 3?9 1. 2?8",
            // User 1's acquisition returned late, but it had entered before the other two left.
            "1+ 2+ 2=8 3+ 2~8 2. 3=9 1=7 1?7 3?9",
        ] {
            history(script).check_shared(2, |_| 1).unwrap();
        }
    }

    #[test]
    fn one_too_many_or_a_token_again_is_not() {
        for script in [
            "1+ 2+ 3+ 1=7 2=8 3=9",
            "1+ 2+ 3+ 1=7 2=8 3=9 1~7 1.",
            "1+ 1=7 1~7 1. 2+ 2=7",
            "1+ 1=8 2+ 2=7",
            "1+ 1=7 1~7 1?7",
        ] {
            assert!(history(script).check_shared(2, |_| 1).is_err(), "{script}");
        }
    }

    #[test]
    fn a_writer_is_alone_and_readers_are_not() {
        // Odd tokens are writers.
        let permits = |token| if token % 2 == 1 { u32::MAX } else { 1 };
        for (script, fits) in [
            ("1+ 2+ 1=6 2=8 1?6 2?8 3+ 1~6 1. 2~8 2. 3=9 3?9", true),
            ("1+ 2+ 1=6 2=8 1?6 2?8 3+ 1~6 1. 3=9 2~8 2.", false),
            ("1+ 2+ 1=7 2=8 1~7 1.", false),
        ] {
            assert_eq!(history(script).check_shared(u32::MAX, permits).is_ok(), fits, "{script}");
        }
    }

    /// With one permit, `check` and `check_shared` must agree on any history of three users.
    #[test]
    #[ignore = "slow"]
    fn one_permit_is_a_lock() {
        let mut counts = [0; 2];
        for seed in 0..20_000 {
            let script = script(seed);
            let history = history(&script);
            let is_lock = history.check().is_ok();
            assert_eq!(history.check_shared(1, |_| 1).is_ok(), is_lock, "{script}");
            counts[usize::from(is_lock)] += 1;
        }
        assert!(counts.iter().all(|count| *count > 1000), "{counts:?}");
    }

    /// Generates a short random script, using a linear congruential generator (Knuth's MMIX
    /// constants).
    fn script(seed: u64) -> String {
        let mut state = seed;
        let mut below = |most: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % most
        };
        // Each user's state (0 idle, 1 acquiring, 2 holding, 3 ending) and token.
        let mut doing = [(0, 0); 3];
        let (mut next, mut words) = (1, Vec::new());
        for _ in 0..10 {
            let user = below(3) as usize;
            let (what, token) = doing[user];
            let (word, now) = match (what, below(4)) {
                (0, _) => ("+".to_owned(), (1, 0)),
                (1, 0) => ("=-".to_owned(), (0, 0)),
                (1, _) => {
                    // Usually the next token, but sometimes one that was skipped.
                    next += 1 + below(2);
                    let token = next - below(3).min(1);
                    (format!("={token}"), (2, token))
                }
                (2, 0) => (format!("?{token}"), (2, token)),
                (2, _) => (format!("~{token}"), (3, token)),
                _ => (".".to_owned(), (0, 0)),
            };
            doing[user] = now;
            words.push(format!("{user}{word}"));
        }
        words.join(" ")
    }
}

//! Checks lock histories for linearizability.
//!
//! A history records what each user of a lock observed: when it began to acquire the lock, which
//! token it got, when it trusted the lock, and when it knew that its hold had ended.
//!
//! A history is linearizable (Herlihy and Wing 1990) if every operation can be assigned an instant
//! between its call and its return, such that the lock never has two holders and its tokens
//! increase. We use Stateright to search for those instants. For locks that several users can hold
//! at once, see [`History::check_shared`].
//!
//! ```
//! use leaselock_history::History;
//!
//! let mut history = History::default();
//! history.acquiring(1);
//! history.acquired(1, Some(7));
//! history.acquiring(2);
//! history.trusted(1, 7);
//! history.ending(1, 7);
//! history.ended(1);
//! history.acquired(2, Some(8));
//! history.check().unwrap();
//! ```

mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

/// An operation that a user performs on the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Acquires the lock.
    Acquire,
    /// Relies on holding the lock with this token.
    Trust(u64),
    /// Stops trusting the lock, because the user releases it, loses it or dies.
    End(u64),
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The user holds the lock with this token.
    Acquired(u64),
    /// The user did not acquire the lock.
    NotAcquired,
    /// The user trusted the lock.
    Trusted,
    /// The user knows that it no longer holds the lock.
    Ended,
}

/// The sequential specification of a lock: at most one holder at a time, and increasing tokens.
#[derive(Clone, Debug)]
struct Lock {
    holder: Option<u64>,
    /// The tokens of the remaining acquisitions, in descending order. Tokens must increase, so only
    /// one order of acquisitions can be valid, and fixing it in advance keeps the search short.
    to_come: Arc<[u64]>,
    left: usize,
}

impl SequentialSpec for Lock {
    type Op = Operation;
    type Ret = Outcome;

    /// Completes an operation that never returned. An acquisition counts as failed, which implies
    /// nothing about the lock.
    fn invoke(&mut self, operation: &Operation) -> Outcome {
        match *operation {
            Operation::Acquire => Outcome::NotAcquired,
            Operation::Trust(_) => Outcome::Trusted,
            Operation::End(token) => {
                self.holder.take_if(|holder| *holder == token);
                Outcome::Ended
            }
        }
    }

    fn is_valid_step(&mut self, operation: &Operation, outcome: &Outcome) -> bool {
        match (*operation, *outcome) {
            (Operation::Acquire, Outcome::Acquired(token)) => {
                let next = self.left.checked_sub(1).map(|next| self.to_come[next]);
                let valid = self.holder.is_none() && next == Some(token);
                self.holder = Some(token);
                self.left = self.left.saturating_sub(1);
                valid
            }
            (Operation::Acquire, Outcome::NotAcquired) => true,
            (Operation::Trust(token), Outcome::Trusted) => self.holder == Some(token),
            (Operation::End(token), Outcome::Ended) => self.holder.take() == Some(token),
            _ => false,
        }
    }
}

/// The history of one lock, in the order in which its events were observed.
///
/// Each user is identified by a number, and performs one operation at a time.
#[derive(Clone, Debug, Default)]
pub struct History {
    events: Vec<(usize, Event)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Call(Operation),
    Return(Outcome),
}

/// The error for a history that no correct lock could have produced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotLinearizable {
    /// The shortest prefix of the history that isn't linearizable.
    pub events: Vec<String>,
}

impl fmt::Display for NotLinearizable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no lock can have this history:")?;
        self.events.iter().try_for_each(|event| write!(f, "\n  {event}"))
    }
}

impl std::error::Error for NotLinearizable {}

impl History {
    /// Records that `user` begins to acquire the lock.
    pub fn acquiring(&mut self, user: usize) {
        self.call(user, Operation::Acquire);
    }

    /// Records that `user` acquired the lock with `token`, or gave up if that is `None`.
    pub fn acquired(&mut self, user: usize, token: Option<u64>) {
        self.end(user, token.map_or(Outcome::NotAcquired, Outcome::Acquired));
    }

    /// Records that `user` holds the lock with `token`, and trusts it at this instant.
    pub fn trusted(&mut self, user: usize, token: u64) {
        self.call(user, Operation::Trust(token));
        self.end(user, Outcome::Trusted);
    }

    /// Records that `user` may lose the lock at any time from now on. Either it's starting to
    /// release the lock, or it has just checked the lock for the last time before losing it.
    pub fn ending(&mut self, user: usize, token: u64) {
        self.call(user, Operation::End(token));
    }

    /// Records that `user` now knows that it doesn't hold the lock. For a user that died, the last
    /// event is [`ending`](Self::ending) instead.
    pub fn ended(&mut self, user: usize) {
        self.end(user, Outcome::Ended);
    }

    /// Returns the number of calls and returns.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns whether the history has no events.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    fn call(&mut self, user: usize, operation: Operation) {
        self.events.push((user, Event::Call(operation)));
    }

    fn end(&mut self, user: usize, outcome: Outcome) {
        self.events.push((user, Event::Return(outcome)));
    }

    /// Checks that an exclusive lock could have produced this history.
    ///
    /// # Errors
    /// Returns the part of the history that isn't linearizable.
    ///
    /// # Panics
    /// Panics if a user has two operations in progress at once, or a return without a call.
    pub fn check(&self) -> Result<(), NotLinearizable> {
        let mut last = 0;
        let mut all = BTreeSet::new();
        for part in self.parts() {
            let tokens = part.iter().filter_map(given);
            // Tokens must be unique, and larger than all tokens in earlier parts.
            let rises = tokens.clone().all(|token| token > last && all.insert(token));
            if !rises || !is_linearizable(&part) {
                let events = shortest(&part, |part| rises && is_linearizable(part));
                return Err(NotLinearizable { events: events.iter().map(describe).collect() });
            }
            last = tokens.fold(last, u64::max);
        }
        Ok(())
    }

    /// Splits the history into parts that can be checked independently, because the search takes
    /// quadratic time.
    ///
    /// A part ends once every holder is known to have ended, so each part begins with a free lock.
    /// Two kinds of operation need care:
    ///
    /// - An acquisition that is still in flight carries over to the next part. That is sound even
    ///   if its user already holds the lock, because no other user can have held it in between.
    /// - An `End` that returns late or never is made to return when the next larger token is
    ///   acquired, since it can't have taken effect any later.
    fn parts(&self) -> Vec<Vec<(usize, Event)>> {
        let mut parts = vec![Vec::new()];
        let mut asking = BTreeMap::new();
        let mut holding: BTreeMap<u64, usize> = BTreeMap::new();
        let mut ending: BTreeMap<u64, usize> = BTreeMap::new();
        for (user, event) in self.events.iter().copied() {
            let part = parts.last_mut().expect("there is always a part");
            match event {
                Event::Call(Operation::Acquire) => drop(asking.insert(user, ())),
                Event::Return(Outcome::Acquired(token)) => {
                    asking.remove(&user);
                    let later = ending.split_off(&token);
                    for (token, user) in std::mem::replace(&mut ending, later) {
                        part.push((user, Event::Return(Outcome::Ended)));
                        holding.remove(&token);
                    }
                    holding.insert(token, user);
                }
                Event::Return(Outcome::NotAcquired) => drop(asking.remove(&user)),
                Event::Call(Operation::End(token)) => drop(ending.insert(token, user)),
                Event::Return(Outcome::Ended) => {
                    let Some(token) = ending.iter().find(|(_, by)| **by == user).map(|(t, _)| *t)
                    else {
                        // We already inserted this return, when a larger token was acquired.
                        continue;
                    };
                    ending.remove(&token);
                    holding.remove(&token);
                }
                Event::Call(Operation::Trust(_)) | Event::Return(Outcome::Trusted) => {}
            }
            part.push((user, event));
            if holding.is_empty() && event == Event::Return(Outcome::Ended) {
                parts.push(
                    asking.keys().map(|user| (*user, Event::Call(Operation::Acquire))).collect(),
                );
            }
        }
        parts
    }
}

fn given((_, event): &(usize, Event)) -> Option<u64> {
    match event {
        Event::Return(Outcome::Acquired(token)) => Some(*token),
        _ => None,
    }
}

fn describe((user, event): &(usize, Event)) -> String {
    match event {
        Event::Call(operation) => format!("{user} calls {operation:?}"),
        Event::Return(outcome) => format!("{user} returns {outcome:?}"),
    }
}

/// Returns the shortest prefix of `events` that isn't linearizable. Bisection works because no
/// longer prefix is linearizable either.
fn shortest(
    events: &[(usize, Event)],
    is_good: impl Fn(&[(usize, Event)]) -> bool,
) -> &[(usize, Event)] {
    let (mut good, mut bad) = (0, events.len());
    while bad - good > 1 {
        let middle = good.midpoint(bad);
        if is_good(&events[..middle]) { good = middle } else { bad = middle }
    }
    &events[..bad]
}

fn is_linearizable(events: &[(usize, Event)]) -> bool {
    let mut to_come: Vec<_> = events.iter().filter_map(given).collect();
    to_come.sort_unstable_by(|a, b| b.cmp(a));
    let left = to_come.len();
    let lock = Lock { holder: None, to_come: to_come.into(), left };
    let mut tester = LinearizabilityTester::new(lock);
    for (user, event) in events {
        let recorded = match *event {
            Event::Call(operation) => tester.on_invoke(*user, operation),
            Event::Return(outcome) => tester.on_return(*user, outcome),
        };
        if let Err(fault) = recorded {
            panic!("the history was recorded wrongly: {fault}");
        }
    }
    tester.is_consistent()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a history from a script, whose words have these forms:
    ///
    /// - `1+`: user 1 begins to acquire.
    /// - `1=7`: it gets token 7.
    /// - `1=-`: it gives up.
    /// - `1?7`: it trusts token 7.
    /// - `1~7`: it begins to end its hold.
    /// - `1.`: its hold has ended.
    pub(crate) fn history(script: &str) -> History {
        let mut history = History::default();
        for word in script.split_whitespace() {
            let (user, rest) = word.split_at(1);
            let user = user.parse().unwrap();
            let token = rest[1..].parse();
            match rest.as_bytes()[0] {
                b'+' => history.acquiring(user),
                b'=' => history.acquired(user, token.ok()),
                b'?' => history.trusted(user, token.unwrap()),
                b'~' => history.ending(user, token.unwrap()),
                _ => history.ended(user),
            }
        }
        history
    }

    #[test]
    fn one_after_the_other_is_a_history_of_a_lock() {
        for script in [
            "1+ 1=7 1?7 1~7 1. 2+ 2=8 2?8 2~8 2.",
            // A user may wait while another holds the lock.
            "1+ 2+ 1=7 1?7 3+ 1~7 2=8 1. 2?8 2~8 3=9 3?9 2.",
            // The first holder died at an unknown time, but before the second acquired the lock.
            "1+ 1=7 1?7 1~7 2+ 2=8 2?8 2~8 2. 3+ 3=11",
            // The first holder noticed its loss late, but didn't trust the lock in the meantime.
            "1+ 2+ 1=7 1?7 1~7 2=8 2?8 1. 2?8 1+ 2~8 2. 1=9",
            "1+ 2+ 2=- 1=7 2+ 1~7 1. 2=-",
        ] {
            history(script).check().unwrap();
        }
    }

    #[test]
    fn two_holders_or_a_token_again_are_not() {
        for script in [
            "1+ 1=7 2+ 2=8",
            "1+ 2+ 1=7 2=8 1?7",
            // User 1 trusts the lock after its successor acquired it.
            "1+ 1=7 2+ 1~7 2=8 1. 1?7",
            // User 1 only begins to end its hold after its successor acquired the lock.
            "1+ 1=7 2+ 2=8 1~7 1.",
            "1+ 1=7 1~7 1. 2+ 2=7",
            "1+ 1=7 1~7 1. 2+ 2=6",
            "1+ 1=7 1~7 2+ 2=6",
            "1+ 1=7 1~7 2+ 2=7",
            // Both users waited, but user 1 held the lock after user 2 had acquired it.
            "1+ 2+ 2=8 1=7 1~7 1.",
        ] {
            assert!(history(script).check().is_err(), "{script}");
        }
    }

    #[test]
    fn what_has_no_explanation_is_cut_short() {
        let fault = history("3+ 3=5 3~5 3. 1+ 1=7 2+ 2=8 2~8 2. 1?7").check().unwrap_err();
        assert_eq!(fault.events.len(), 4, "{fault}");
        assert!(fault.to_string().ends_with("2 returns Acquired(8)"), "{fault}");
    }

    #[test]
    fn long_histories_are_checked_part_by_part() {
        let mut history = History::default();
        for round in 0..2000 {
            for user in 0..5 {
                if round == 0 {
                    history.acquiring(user);
                }
                let token = round * 5 + user as u64 + 1;
                history.acquired(user, Some(token));
                history.trusted(user, token);
                history.ending(user, token);
                history.ended(user);
                history.acquiring(user);
            }
        }
        history.check().unwrap();
    }
}

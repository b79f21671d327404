//! Checks that a critical section has one holder at a time, and that fencing tokens increase.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What an [`ExclusionChecker`] has observed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of times that a holder entered.
    pub entries: u64,
    /// The largest number of holders that were inside at once.
    pub most_inside: usize,
    /// The highest token so far, or `None` before the first holder.
    pub last_token: Option<u64>,
    /// The violations, in the order that they happened.
    pub violations: Vec<String>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} entries, at most {} inside", self.entries, self.most_inside)?;
        if let Some(token) = self.last_token {
            write!(f, ", last token {token}")?;
        }
        write!(f, ", {} violations", self.violations.len())?;
        for violation in &self.violations {
            write!(f, "\n  {violation}")?;
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
struct State {
    inside: Vec<u64>,
    summary: Summary,
}

/// Watches a critical section. Clones watch the same section.
#[derive(Clone, Debug)]
pub struct ExclusionChecker {
    state: Arc<Mutex<State>>,
    panics: bool,
}

impl Default for ExclusionChecker {
    fn default() -> Self {
        Self::new()
    }
}

impl ExclusionChecker {
    /// Creates a checker that records violations and panics on the first one.
    pub fn new() -> Self {
        Self { state: Arc::default(), panics: true }
    }

    /// Creates a checker that records violations without panicking. Check for them with
    /// [`ExclusionChecker::summary`] or [`ExclusionChecker::assert_clean`].
    pub fn recording() -> Self {
        Self { state: Arc::default(), panics: false }
    }

    /// Enters the section with the given fencing token. Drop the returned value to leave.
    ///
    /// # Panics
    /// Panics if another holder is inside, or if the token isn't greater than every earlier one. A
    /// checker created by [`recording`](Self::recording) never panics here.
    #[track_caller]
    pub fn enter(&self, token: u64) -> Inside {
        let mut state = self.lock();
        let mut violations = Vec::new();
        if !state.inside.is_empty() {
            violations.push(format!("token {token} entered while {:?} inside", state.inside));
        }
        if let Some(last) = state.summary.last_token.filter(|last| token <= *last) {
            violations.push(format!("token {token} came after {last}"));
        }
        state.inside.push(token);
        let now_inside = state.inside.len();
        let summary = &mut state.summary;
        summary.entries += 1;
        summary.most_inside = summary.most_inside.max(now_inside);
        summary.last_token = summary.last_token.max(Some(token));
        summary.violations.extend(violations.iter().cloned());
        drop(state);
        let inside = Inside { checker: self.clone(), token };
        assert!(!self.panics || violations.is_empty(), "{}", violations.join("; "));
        inside
    }

    /// Returns the number of holders currently inside.
    pub fn inside(&self) -> usize {
        self.lock().inside.len()
    }

    /// Returns the observations so far.
    pub fn summary(&self) -> Summary {
        self.lock().summary.clone()
    }

    /// Asserts that there were no violations, and returns the observations so far.
    ///
    /// # Panics
    /// Panics if there was a violation.
    #[track_caller]
    pub fn assert_clean(&self) -> Summary {
        let summary = self.summary();
        assert!(summary.violations.is_empty(), "{summary}");
        summary
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A holder inside the section. Dropping it leaves the section.
#[derive(Debug)]
#[must_use = "dropping it leaves the section at once"]
pub struct Inside {
    checker: ExclusionChecker,
    token: u64,
}

impl Inside {
    /// Returns the token that the holder entered with.
    pub fn token(&self) -> u64 {
        self.token
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        let mut state = self.checker.lock();
        if let Some(at) = state.inside.iter().position(|token| *token == self.token) {
            state.inside.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_holders_are_no_violation() {
        let checker = ExclusionChecker::new();
        drop(checker.enter(1));
        drop(checker.enter(5));
        let summary = checker.assert_clean();
        assert_eq!((summary.entries, summary.most_inside, summary.last_token), (2, 1, Some(5)));
        assert_eq!(checker.inside(), 0);
    }

    #[test]
    fn overlap_and_repeated_token_are_recorded() {
        let checker = ExclusionChecker::recording();
        let first = checker.enter(1);
        let second = checker.enter(1);
        assert_eq!(checker.inside(), 2);
        drop((first, second));
        let summary = checker.summary();
        assert_eq!(summary.most_inside, 2);
        assert_eq!(summary.violations.len(), 2, "{summary}");
    }

    #[test]
    #[should_panic(expected = "token 3 came after 4")]
    fn smaller_token_panics() {
        let checker = ExclusionChecker::new();
        drop(checker.enter(4));
        drop(checker.enter(3));
    }
}

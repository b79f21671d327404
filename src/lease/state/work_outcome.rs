//! Tracks how the work under a lease went, so that the release can record it.
//!
//! The holder can report the outcome explicitly, by marking its guard. The library also tracks when
//! work passed to `run` starts and returns. If the lease is released in between, the work was
//! dropped or is still running, so it is recorded as interrupted.

use proto::record::Explanation;

#[derive(Debug, Default)]
pub(super) struct WorkOutcome {
    /// The number of pieces of work that have started but not returned.
    unfinished: u32,
    /// Whether any work is known to have run under the lease, in this process or an earlier one.
    is_used: bool,
    mark: Option<Box<Explanation>>,
}

impl WorkOutcome {
    pub(super) fn on_resumed(&mut self) {
        self.is_used = true;
    }

    pub(super) fn is_unused(&self) -> bool {
        !self.is_used && self.mark.is_none()
    }

    pub(super) fn on_work_begun(&mut self) {
        self.is_used = true;
        self.unfinished = self.unfinished.saturating_add(1);
    }

    pub(super) fn on_work_returned(&mut self) {
        self.unfinished = self.unfinished.saturating_sub(1);
    }

    /// Sets the holder's own explanation, replacing any earlier one.
    pub(super) fn mark(&mut self, explanation: Explanation) {
        self.mark = Some(Box::new(explanation));
    }

    /// Sets an explanation that the library inferred, unless one is already set. The earlier one is
    /// closer to the root cause: for example, a shutdown must not hide the failure that preceded
    /// it.
    pub(super) fn mark_by_default(&mut self, explanation: Explanation) {
        if self.mark.is_none() {
            self.mark(explanation);
        }
    }

    /// Returns the explanation that a release would record now, or `None` if nothing is known to
    /// have gone wrong.
    pub(super) fn explanation(&self) -> Option<Explanation> {
        match &self.mark {
            Some(mark) => Some(Explanation::clone(mark)),
            None if self.unfinished > 0 => {
                Some(Explanation::interrupted("the work did not finish"))
            }
            None => None,
        }
    }
}

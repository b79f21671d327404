//! What the release of a lease will say about the work that ran under it.
//!
//! The holder can say that itself, by marking its guard. The library also knows of work that was
//! given to `run`: we count such work when it begins, and again when it returns. If the lease is
//! released in between, the work was dropped or is still running, so it was interrupted.

use proto::record::Explanation;

#[derive(Debug, Default)]
pub(super) struct WorkOutcome {
    /// How many pieces of work have begun and have not returned.
    unfinished: u32,
    /// Whether any work is known to have run under the lease, here or in an earlier process.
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

    /// Takes the holder's own word, which replaces whatever was said before.
    pub(super) fn mark(&mut self, explanation: Explanation) {
        self.mark = Some(Box::new(explanation));
    }

    /// Takes what the library has noticed, unless the hold has a mark. An earlier mark is nearer to
    /// the cause: a shutdown that follows a failure must not hide it.
    pub(super) fn mark_by_default(&mut self, explanation: Explanation) {
        if self.mark.is_none() {
            self.mark(explanation);
        }
    }

    /// What a release has to say now. `None` if nothing is known to have gone wrong.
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

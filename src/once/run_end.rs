//! [`RunEnd`]: how a run tells its batch what became of it.

use std::sync::Arc;

use proto::record::Explanation;
use proto::types::holder::HolderId;

use crate::driver::LockTarget;
use crate::lease::guard::LockGuard;
use crate::lease::state::LeaseState;
use crate::once::seen::Seen;

/// How a [`Run`](super::Run) has ended.
#[derive(Debug)]
pub(crate) enum RunEnd {
    /// The store has acknowledged the success. Has the record as that write left it, or later.
    Succeeded(Option<Seen>),
    /// The attempt was unsuccessful. Has the record, if the store has acknowledged the release.
    Failed(Explanation, Option<Seen>),
    /// The run was released without an outcome, which doesn't count as an attempt.
    Abandoned,
    /// The run was released before its work began.
    Unused,
}

type Hook = Box<dyn FnOnce(RunEnd) + Send + Sync>;

/// Reports a run's end exactly once. If it's dropped, it reports what the lease knows.
pub(super) struct EndReporter {
    hook: Option<Hook>,
    target: LockTarget,
    entry: HolderId,
    lease: Arc<LeaseState>,
}

impl EndReporter {
    pub(super) fn new(hook: Hook, target: LockTarget, guard: &LockGuard) -> Self {
        Self { hook: Some(hook), target, entry: guard.id(), lease: Arc::clone(&guard.state) }
    }

    /// Called when we've stopped trying to record the success.
    pub(super) fn on_recording_ended(mut self, is_recorded: bool) {
        let end = if is_recorded {
            RunEnd::Succeeded(Seen::last(&self.target))
        } else {
            self.failed(Explanation::failed("its success was not recorded"))
        };
        self.report(end);
    }

    pub(super) fn on_unused(mut self) {
        self.report(RunEnd::Unused);
    }

    fn failed(&self, explanation: Explanation) -> RunEnd {
        // A version that still has our entry would make the next try wait for ourselves.
        let seen = Seen::last(&self.target).filter(|seen| !seen.has_entry(self.entry));
        RunEnd::Failed(explanation, seen)
    }

    fn report(&mut self, end: RunEnd) {
        if let Some(hook) = self.hook.take() {
            hook(end);
        }
    }
}

impl Drop for EndReporter {
    fn drop(&mut self) {
        if self.hook.is_none() {
            return;
        }
        let end = match (self.lease.explanation(), self.lease.loss()) {
            (Some(explanation), _) => self.failed(explanation),
            (None, Some(loss)) => self.failed(Explanation::interrupted(loss.to_string())),
            (None, None) => RunEnd::Abandoned,
        };
        self.report(end);
    }
}

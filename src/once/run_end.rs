//! [`RunEnd`]: how a run tells its batch what became of it.

use std::sync::Arc;

use proto::record::Explanation;

use crate::driver::LockTarget;
use crate::lease::guard::LockGuard;
use crate::lease::state::LeaseState;
use crate::once::seen::Seen;

/// How a [`Run`](super::Run) has ended.
#[derive(Debug)]
pub(crate) enum RunEnd {
    /// The store has acknowledged the success. Has the record as that write left it, or later.
    Succeeded(Option<Box<Seen>>),
    Failed(Explanation),
    /// The store has acknowledged a release without an outcome, which doesn't count as an attempt.
    Abandoned,
    /// The run was released before its work began.
    Unused,
}

type Hook = Box<dyn FnOnce(RunEnd) + Send + Sync>;

/// Reports a run's end exactly once. If it's dropped, it reports a failure.
pub(super) struct EndReporter {
    hook: Option<Hook>,
    target: LockTarget,
    lease: Arc<LeaseState>,
}

impl EndReporter {
    pub(super) fn new(hook: Hook, target: LockTarget, guard: &LockGuard) -> Self {
        Self { hook: Some(hook), target, lease: Arc::clone(&guard.state) }
    }

    /// Called when we've stopped trying to record the success.
    pub(super) fn on_recording_ended(mut self, is_recorded: bool) {
        let end = if is_recorded {
            RunEnd::Succeeded(Seen::last(&self.target).map(Box::new))
        } else {
            RunEnd::Failed(Explanation::failed("its success was not recorded"))
        };
        self.report(end);
    }

    pub(super) fn on_unused(mut self) {
        self.report(RunEnd::Unused);
    }

    /// Called when the store has acknowledged the release.
    pub(super) fn on_released(mut self) {
        self.report(self.lease.explanation().map_or(RunEnd::Abandoned, RunEnd::Failed));
    }

    fn report(&mut self, end: RunEnd) {
        if let Some(hook) = self.hook.take() {
            hook(end);
        }
    }
}

impl Drop for EndReporter {
    fn drop(&mut self) {
        let unconfirmed = || Explanation::interrupted("its release was not confirmed");
        self.report(RunEnd::Failed(self.lease.explanation().unwrap_or_else(unconfirmed)));
    }
}

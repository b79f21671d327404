//! Detects work that calls its own key again.
//!
//! The inner call would wait for the outer run, which waits for the inner call. The lease is
//! renewed in the background, so not even a TTL would end that deadlock. We therefore keep a list
//! of the runs whose work is being polled. A task that the work spawns does not inherit the list.

use crate::driver::LockTarget;

tokio::task_local! {
    /// The runs whose work is being polled right now, outermost first. It needs no tokio runtime.
    static ENCLOSING_RUNS: Vec<LockTarget>;
}

/// Wraps `work`, so that it counts as inside a run of `target` whenever it is polled.
pub(super) fn inside_run<F: Future>(
    target: &LockTarget,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    // The list is unset outside of any run.
    let mut enclosing = ENCLOSING_RUNS.try_with(Vec::clone).unwrap_or_default();
    enclosing.push(target.clone());
    ENCLOSING_RUNS.scope(enclosing, work)
}

/// Whether the caller is part of the work of a run of `target`, at any depth.
pub(super) fn is_inside_run(target: &LockTarget) -> bool {
    ENCLOSING_RUNS
        .try_with(|runs| runs.iter().any(|run| is_same_record(run, target)))
        .unwrap_or(false)
}

fn is_same_record(one: &LockTarget, other: &LockTarget) -> bool {
    // The work may have opened the same store again, which gives it another client.
    one.name == other.name && one.client.has_same_records(&other.client)
}

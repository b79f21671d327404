//! Pruners, which run the real `Store::prune` concurrently with the users.

use leaselock::prune::{KeptReason, PruneOptions, PruneProgress};
use leaselock::{ErrorKind, Store};

use crate::process::SimClock;
use crate::world::lock;

/// Prunes the whole store once, including the quorum's member stores.
pub(crate) async fn prune(store: Store, clock: SimClock) {
    let pruning = lock(&clock.world).plan.pruning.expect("only such a run has pruners");
    let progress = PruneProgress::new();
    let options = PruneOptions::new()
        .progress(&progress)
        .older_than(PruneOptions::MIN_AGE)
        .payloads(pruning.payloads)
        .crashes(pruning.crashes);
    let result = store.prune("", &options).await;

    let mut world = lock(&clock.world);
    let lacked_time = progress.report().kept.contains_key(&KeptReason::NoTime);
    let report = match result {
        Ok(report) => report,
        // The pruner may distrust the store's clock, if its rate differs too much from the pruner's
        // own.
        Err(error) if error.kind() == ErrorKind::UnfitStore && lacked_time => progress.report(),
        Err(error) => return world.judge_error(clock.process, "pruning", error.kind()),
    };
    world.count("runs of a pruner");
    for (kind, count) in report.deleted {
        world.counts.add_many(&format!("pruners deleted: {}", kind.as_str()), count);
    }
    for (reason, count) in report.kept {
        world.counts.add_many(&format!("pruners kept: {}", reason.as_str()), count);
    }

    // Pruning is unsafe if an update can create an object, because that would bring back a pruned
    // record with its old counter.
    if report.unfit.is_some() != world.plan.store.updates_create {
        world.violate("pruning refuses exactly the stores on which it is unsafe", || {
            format!("{:?}", report.unfit)
        });
    }
}

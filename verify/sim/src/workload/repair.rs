//! An operator who repairs a key with `Store::forget`.

use std::time::Duration;

use leaselock::{ErrorKind, Result, Store};

use crate::checker::RepairOrder;
use crate::process::SimClock;
use crate::world::lock;

/// Repairs the key at index `which`, and sets its `cursor`, which 0 clears. The operator takes
/// `prompt` to confirm the plan.
pub(crate) async fn repair(
    store: Store,
    clock: SimClock,
    which: usize,
    cursor: Option<u64>,
    prompt: Duration,
) {
    let mut request = store.forget([lock(&clock.world).plan.name_of(which)]);
    request = match cursor {
        Some(0) => request.clear_cursor(),
        Some(row) => request.cursor(row.to_string()),
        None => request,
    };

    let result: Result<()> = async {
        let plan = request.plan().await?;
        let has_seen_success = plan.keys().any(|key| key.done.is_some());
        let order = RepairOrder { has_seen_success, cursor };
        clock.sleep(prompt).await;
        plan.forget(Some("an operator"), Some(&order.to_string())).await
    }
    .await;

    let Err(error) = result else { return };
    let mut world = lock(&clock.world);
    // Until its first run, a job with another key below its name looks like a folder.
    let folder = format!("{}/", world.plan.name_of(which));
    let is_folder = world.plan.once_keys().any(|key| world.plan.name_of(key).starts_with(&folder));
    let may_be_refused =
        cursor.is_some() && (is_folder || world.checker.has_looked_unscheduled(which));
    if !(may_be_refused && error.kind() == ErrorKind::InvalidOptions) {
        world.judge_error(clock.process, "a repair", error.kind());
    }
}

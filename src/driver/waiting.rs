//! Notices that an acquisition has to wait, and reports the `waiting` event. This sends no request.

use futures::future::{BoxFuture, FutureExt};
use leaselock_io::runtime::log_queue;
use proto::types::holder::Owner;

use crate::driver::record::RecordHandle;
use crate::lease::events::Call;

/// Runs `acquisition`, and reports at most once that `call` is waiting for `record`.
pub(super) async fn report_during<T>(
    record: RecordHandle,
    call: &Call,
    mut acquisition: BoxFuture<'_, T>,
) -> T {
    tokio::select! {
        biased;
        output = &mut acquisition => return output,
        () = record.blocked() => {}
    }
    // The blocked acquisition may be another task's, which is waiting for the lease that ours has
    // just been granted.
    if let Some(output) = (&mut acquisition).now_or_never() {
        return output;
    }

    let holder = record.snapshot().holder().map(|holder| Owner::clone(&holder.owner));
    call.report_waiting(record.name(), holder);
    log_queue::flush();
    acquisition.await
}

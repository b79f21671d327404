//! Breaking a lease, which lets an operator end a lease that another process holds.
//!
//! Simply removing the holder's entry from the lock's record would let the next holder start while
//! the old one is still working. A break therefore normally just adds a *pending break* to the
//! record. The holder sees this at its next renewal and stops. Its entry stays in the record until
//! it is released or expires (hazard H47).
//!
//! [`request`] defines the public types, and [`operation`] performs the break.

mod operation;
mod request;

use futures::future::BoxFuture;
use proto::types::error::Result;

use crate::admin::break_lease::operation::{BreakOperation, StoreClock};
pub(crate) use crate::admin::break_lease::request::operator_name;
pub use crate::admin::break_lease::request::{Break, BreakOutcome};
use crate::driver::LockTarget;
use crate::lease::options::LockOptions;

/// Breaks the lock `target`. Runs in a library task, so that cancelling the caller can't leave the
/// break half done.
pub(crate) fn run<'a>(
    target: &'a LockTarget,
    request: Break,
    options: &'a LockOptions,
) -> BoxFuture<'a, Result<BreakOutcome>> {
    Box::pin(async move {
        let handle = target.record()?;
        let store_clock =
            if options.store_clock { StoreClock::Trusted } else { StoreClock::Ignored };
        let LockTarget { kind, access, .. } = target.clone();
        let work = async move {
            BreakOperation::new(&handle, request, store_clock).execute(kind, access.limit).await
        };
        target.client.call(work).await
    })
}

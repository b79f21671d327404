//! Arrival objects, by which members arrive at a latch without writing its record.
//!
//! An arrival object is empty, and its name encodes its member. So a member has only one however
//! often it arrives, its creation conflicts with no other member's, and one listing shows who has
//! arrived.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{Attributes, PutMode};

use crate::record::{arrival_name, key, member_of_arrival};
use crate::runtime::backoff::THROTTLING_PATIENCE;
use crate::storage::outcome::RetryPolicy;
use crate::storage::retry::Retries;
use crate::storage::transport::Transport;
use crate::storage::transport::hints::is_transient;
use crate::storage::transport::rtt::MIN_TIMEOUT;
use crate::storage::version::last_modified;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::Nonce;
use crate::types::time::WallTime;

/// More would finish sooner, but could take all connections from the next round of a barrier.
const CONCURRENT_DELETIONS: usize = 16;
/// The limits for the deletion of one object. A shutdown waits for it, so it must end soon.
const MAX_DELETION_ATTEMPTS: u32 = 5;
const MAX_DELETION_TIME: Duration = Duration::from_secs(15);

/// Makes sure that `member` has an object in `folder`.
///
/// # Errors
/// The object was not seen to exist. It may yet appear.
pub(super) async fn create(
    transport: &Transport,
    folder: Nonce,
    member: &str,
    timeout: Duration,
) -> Result<()> {
    let key = arrival_key(transport, folder, member);
    let created = transport.put(&key, "".into(), PutMode::Create, Attributes::new(), timeout).await;
    let Err(error) = created else { return Ok(()) };

    // Even "already exists" proves nothing, because S3 also says so of a concurrent write that
    // then fails (hazard H4). A member that believed it would never be counted.
    if error.may_have_been_applied()
        && let Ok(found) = transport.get(&key, None, 0, timeout).await
        // A login page is not empty (hazard H30).
        && found.meta.size == 0
    {
        return Ok(());
    }
    Err(error.into_error(&key))
}

/// Lists the members that have objects in `folder`, each with the time of its arrival. Other objects
/// are skipped.
///
/// # Errors
/// The listing failed.
pub(super) async fn list(
    transport: &Transport,
    folder: Nonce,
) -> Result<BTreeMap<String, WallTime>> {
    let mut listing = transport.list(&key::arrival_folder(transport.prefix(), folder));
    let now = transport.clock().now().wall;

    let mut members = BTreeMap::new();
    while let Some(object) = listing.try_next().await.map_err(explain_denial)? {
        if let Some(member) = object.location.filename().and_then(member_of_arrival) {
            // A `ConditionalStore` lists no times.
            members.insert(member, last_modified(&object).unwrap_or(now));
        }
    }
    Ok(members)
}

/// Deletes the objects of `members`. Those that stay do no harm, so a failure is only logged.
pub(super) async fn delete(transport: &Transport, folder: Nonce, members: Vec<String>) {
    let mut deletions = stream::iter(members)
        .map(|member| delete_with_retries(transport, arrival_key(transport, folder, &member)))
        .buffer_unordered(CONCURRENT_DELETIONS);

    while let Some(deleted) = deletions.next().await {
        // After one failure, the other deletions would most likely fail too.
        if let Err(error) = deleted {
            tracing::debug!(%error, "the arrival objects of an open latch were not all deleted");
            return;
        }
    }
}

/// The crowd that has just arrived may have made the store throttle, which soon passes.
async fn delete_with_retries(transport: &Transport, key: Path) -> Result<()> {
    let until = transport.now().plus(MAX_DELETION_TIME);
    let policy = RetryPolicy {
        request: MIN_TIMEOUT,
        until,
        attempts: MAX_DELETION_ATTEMPTS,
        throttling_patience: THROTTLING_PATIENCE,
    };
    // Like a read, a deletion can be repeated without a look at what became of it.
    let delete = |timeout| transport.delete(&key, timeout);
    Retries::new(transport, policy).read(delete, is_transient).await
}

fn arrival_key(transport: &Transport, folder: Nonce, member: &str) -> Path {
    key::arrival_folder(transport.prefix(), folder).join(arrival_name(member))
}

/// Plain locks work without the permission to list, so its absence would be a surprise here.
fn explain_denial(error: Error) -> Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    let message = "a latch counts its members by listing objects, and the store denied that";
    Error::new(ErrorKind::PermissionDenied, message)
        .with_hint("allow this user to list the objects below `.leaselock/arrivals/`")
        .caused_by(error)
}

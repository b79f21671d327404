//! Ends the lease of a process that a witness knows to be dead.
//!
//! A *witness* is someone who can vouch that a holder's work has stopped, such as the watchdog of
//! `leaselock run`. Unlike a break, this does not wait for the holder, so all safety rests on that
//! promise (hazard H42).

use std::sync::{Arc, OnceLock};

use crate::driver::LockTarget;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{Snapshot, Update};
use crate::protocol::lock::remove;
use crate::record::{EndReason, HolderEntry, key};
use crate::storage::is_transient;
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// How often the removal is tried while the store is unavailable. With the backoff between the
/// attempts, that takes about ten seconds. Giving up is harmless, because the lease also expires by
/// itself.
const MAX_ATTEMPTS: usize = 12;

/// Removes the entry that `holders` identifies from the record of `target`, and deletes its
/// session.
pub(crate) async fn expire(target: &LockTarget, holders: &[HolderId]) -> Result<()> {
    let record = target.record()?;
    let holders = holders.to_vec();
    let store = Arc::clone(&target.client.store);

    // We remember the session as soon as any attempt sees the entry. If that attempt is applied but
    // its response is lost, the next one finds no entry, and could no longer tell which session to
    // delete.
    let dead_session = Arc::new(OnceLock::new());
    let remove_entry = {
        let dead_session = Arc::clone(&dead_session);
        move |snapshot: &Snapshot, now| {
            let Some(current) = snapshot.record() else { return Ok(None) };
            let Some(dead) = current.holders.iter().find(|entry| is_listed(entry, &holders)) else {
                return Ok(None);
            };
            if let Some(session) = dead.session_address() {
                let _ = dead_session.set(session);
            }
            Ok(Some(remove(current, dead.id, EndReason::Expired, now)))
        }
    };

    let work = async move {
        let mut backoff = store.backoff();
        let mut attempts = 1;
        while let Err(error) = record.update(Update::DEFAULT, remove_entry.clone()).await {
            if !is_transient(&error) || attempts >= MAX_ATTEMPTS {
                return Err(error);
            }
            attempts += 1;
            store.clock.sleep_until(store.clock.now().boot.plus(backoff.next())).await;
        }

        // A session without a record counts as ended. Deleting it therefore also frees whatever
        // else the dead process held under it.
        if let Some(session) = dead_session.get() {
            let key = key::session_key(&store.prefix, record.key(), session);
            store.delete(&key, DEFAULT_REQUEST_TIMEOUT).await;
        }
        Ok(())
    };
    target.client.call(work).await
}

/// Whether `entry` belongs to the dead process. An entry under a session is also identified by
/// the session, since the lease that the process reported may be the session's, as for a worker
/// with shards.
fn is_listed(entry: &HolderEntry, holders: &[HolderId]) -> bool {
    holders.contains(&entry.id) || entry.session.is_some_and(|session| holders.contains(&session))
}

//! Finds out who leads by reading the election's record, without taking part.

use std::sync::Arc;
use std::time::SystemTime;

use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::machine::{Snapshot, Wait};
use proto::record::{Payload, rfc3339_or_null};
use proto::types::backoff::{Backoff, POLLING};
use proto::types::error::{Error, Result};
use proto::types::holder::{HolderId, Owner};
use proto::types::token::FencingToken;
use serde::Serialize;
use tokio::sync::mpsc;

use crate::driver::LockTarget;
use crate::inspect::{LockInfo, LockState};
use crate::primitives::outage::{AfterFailure, StoreOutage};

/// The leader, as the record shows it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Leader {
    /// Its term: the fencing token of its acquisition.
    pub term: FencingToken,
    /// The id of its acquisition.
    pub id: HolderId,
    /// The owner: label, host and process.
    pub owner: Owner,
    /// Its data for others to read.
    pub payload: Option<Payload>,
    /// The time of its election, by its own wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
}

/// The leader that `snapshot` shows, unless the store's clock proves that its lease has expired.
pub(super) async fn current_leader(
    target: &LockTarget,
    snapshot: &Snapshot,
) -> Result<Option<Leader>> {
    let store = &target.client.store;
    let Some(record) = snapshot.readable(&target.name)? else { return Ok(None) };

    // The entry of a crashed leader stays in the record until it has a successor.
    let store_time =
        store.time_without_request(snapshot.store_time(), DEFAULT_REQUEST_TIMEOUT).await;
    let info = LockInfo::with_expiry_checked(
        &target.name,
        record,
        snapshot.last_modified(),
        store_time,
        store.clock.now(),
        store.time_margin(),
    );
    if info.state != LockState::Held {
        return Ok(None);
    }

    Ok(info.holders.into_iter().next().map(|holder| Leader {
        term: holder.token,
        id: holder.id,
        owner: holder.owner,
        payload: info.payload,
        since: holder.acquired_at,
    }))
}

/// Polls the record, and sends each change of leader and each new kind of error. It never returns
/// by itself, except for an invalid name: the client drops it when the stream is dropped.
pub(super) async fn send_changes(target: LockTarget, sender: mpsc::Sender<Result<Option<Leader>>>) {
    let record = match target.record() {
        Ok(record) => record,
        Err(error) => {
            let _ = sender.try_send(Err(error));
            return;
        }
    };

    let clock = &target.client.store.clock;
    let mut backoff = Backoff::new(POLLING, Arc::clone(&target.client.store.rng));
    let mut outage = StoreOutage::default();
    let mut snapshot = Snapshot::default();
    let mut last_sent = None;

    loop {
        let leader = match record.poll(&mut snapshot, DEFAULT_REQUEST_TIMEOUT).await {
            Ok(()) => current_leader(&target, &snapshot).await,
            Err(error) => Err(error),
        };

        // We keep a short outage to ourselves, since an error tells the reader that the leader is
        // unknown.
        let should_report = match &leader {
            Ok(_) => true,
            Err(error) => {
                outage.on_failure(error, clock.now().boot, Wait::Forever) == AfterFailure::GiveUp
            }
        };
        if should_report {
            outage.reset();

            // Errors are compared by their kind, so that a lasting one is reported only once.
            let seen = Some(leader.as_ref().cloned().map_err(Error::kind));
            if seen != last_sent {
                last_sent = seen;
                let _ = sender.send(leader).await;
                // Changes come in groups: a resignation is usually followed by an election.
                backoff.reset();
            }
        }
        clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
    }
}

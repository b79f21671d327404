//! The leader as the record shows it.

use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::mpsc;

use crate::driver::LockTarget;
use crate::inspect::{LockInfo, LockState};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{Snapshot, Wait};
use crate::primitives::outage::StoreOutage;
use crate::record::Payload;
use crate::runtime::backoff::{Backoff, POLLING};
use crate::types::error::{Error, Result};
use crate::types::holder::{HolderId, Owner};
use crate::types::token::FencingToken;

/// The leader, as the record shows it.
#[derive(Clone, Debug, PartialEq)]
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
    pub since: SystemTime,
}

impl Leader {
    /// The leader that the election's record shows.
    pub(super) async fn of(target: &LockTarget, known: &Snapshot) -> Result<Option<Self>> {
        let store = &target.client.store;
        let Some(record) = known.readable(&target.name)? else { return Ok(None) };
        let now = store.time_without_request(known.store_time, DEFAULT_REQUEST_TIMEOUT).await;
        let info = LockInfo::judged(&target.name, record, known.last_modified, now, store);
        // A released entry can stay for its shortest hold.
        let holder = info.holders.into_iter().find(|holder| holder.released_at.is_none());
        Ok(holder.filter(|_| info.state == LockState::Held).map(|holder| Self {
            term: holder.token,
            id: holder.id,
            owner: holder.owner,
            payload: info.payload,
            since: holder.acquired_at,
        }))
    }
}

/// Sends each change of leader, and each new kind of error.
pub(super) async fn send_changes(
    target: LockTarget,
    receiver: mpsc::Sender<Result<Option<Leader>>>,
) {
    let record = match target.record() {
        Ok(record) => record,
        Err(error) => return drop(receiver.try_send(Err(error))),
    };
    let clock = &target.client.store.clock;
    let mut pauses = Backoff::new(POLLING, Arc::clone(&target.client.store.rng));
    let (mut outage, mut known, mut last_sent) =
        (StoreOutage::default(), Snapshot::default(), None);
    loop {
        let leader = match record.poll(&mut known, DEFAULT_REQUEST_TIMEOUT).await {
            Ok(()) => Leader::of(&target, &known).await,
            Err(error) => Err(error),
        };
        let seen = Some(leader.as_ref().cloned().map_err(Error::kind));
        let is_passing = |error| outage.allows_retry(error, clock.now().boot, Wait::Forever);
        if !leader.as_ref().is_err_and(is_passing) {
            outage.end();
            if seen != last_sent {
                last_sent = seen;
                let _ = receiver.send(leader).await;
                pauses.reset();
            }
        }
        clock.sleep_until(clock.now().boot.plus(pauses.next())).await;
    }
}

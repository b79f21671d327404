//! The leader as the record shows it.

use std::sync::Arc;
use std::time::SystemTime;

use tokio::sync::mpsc;

use crate::inspect::lock_info::{LockInfo, LockState};
use crate::lease::options::UNHURRIED;
use crate::machine::Wait;
use crate::primitives::poller::{Poller, StoreOutage};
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
    fn of(info: LockInfo) -> Option<Self> {
        if info.state != LockState::Held {
            return None;
        }
        // A released entry can stay for its shortest hold.
        let holder = info.holders.into_iter().find(|holder| holder.released_at.is_none())?;
        Some(Self {
            term: holder.token,
            id: holder.id,
            owner: holder.owner,
            payload: info.payload,
            since: holder.acquired_at,
        })
    }
}

/// Reads who leads, with one request.
pub(super) async fn leader(poller: &mut Poller) -> Result<Option<Leader>> {
    poller.poll(UNHURRIED).await?;
    let Poller { store, name, last: Some(read), .. } = poller else { return Ok(None) };
    let now = store.time_for_free(read.now, UNHURRIED).await;
    Ok(Leader::of(LockInfo::of_read(name, read, now, store)))
}

/// Sends each change of leader, and each new kind of error.
pub(super) async fn send_changes(
    poller: Result<Poller>,
    receiver: mpsc::Sender<Result<Option<Leader>>>,
) {
    let mut poller = match poller {
        Ok(poller) => poller,
        Err(error) => return drop(receiver.try_send(Err(error))),
    };
    let clock = Arc::clone(poller.store.clock());
    let mut pauses = Backoff::new(POLLING, Arc::clone(poller.store.rng()));
    let (mut outage, mut last_sent) = (StoreOutage::default(), None);
    loop {
        let leader = leader(&mut poller).await;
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

//! Tracks who holds a lock by polling its record, without contending for it. See
//! [`Lock::observe`](crate::Lock::observe).

use std::sync::Arc;

use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::machine::{Snapshot, Wait};
use proto::record::Payload;
use proto::types::backoff::{Backoff, POLLING};
use proto::types::error::{ErrorKind, Result};
use proto::types::holder::{HolderId, Owner};
use tokio::sync::mpsc;

use crate::driver::LockTarget;
use crate::inspect::{LockInfo, LockState};
use crate::lock::outage::{AfterFailure, StoreOutage};

/// The part of a poll's result that is compared to detect changes. Renewals don't affect it.
#[derive(PartialEq)]
enum Observation {
    NotHeld,
    Held {
        holders: Vec<(HolderId, Owner)>,
        payload: Option<Payload>,
    },
    /// Only the kind is compared, so that a persistent error is reported only once.
    Failed(ErrorKind),
}

/// Polls the record, sending an item whenever the holders change or a new kind of error occurs.
///
/// Returns only if the name is invalid. Otherwise the client drops this future when the stream is
/// dropped.
pub(super) async fn send_changes(target: LockTarget, sender: mpsc::Sender<Result<LockInfo>>) {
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
        let info = match record.poll(&mut snapshot, DEFAULT_REQUEST_TIMEOUT).await {
            Ok(()) => describe(&target, &snapshot).await,
            Err(error) => Err(error),
        };

        // Don't report a short outage, because an error tells the consumer that the holders are
        // unknown.
        let should_report = match &info {
            Ok(_) => true,
            Err(error) => {
                outage.on_failure(error, clock.now().boot, Wait::Forever) == AfterFailure::GiveUp
            }
        };
        if should_report {
            outage.reset();

            let seen = Some(Observation::of(&info));
            if seen != last_sent {
                last_sent = seen;
                let _ = sender.send(info).await;
                // Changes come in bursts: a release is usually followed by an acquisition.
                backoff.reset();
            }
        }
        clock.sleep_until(clock.now().boot.plus(backoff.next_delay())).await;
    }
}

/// Converts `snapshot` to a [`LockInfo`], marking leases as expired if the store's clock proves
/// that they are.
async fn describe(target: &LockTarget, snapshot: &Snapshot) -> Result<LockInfo> {
    let store = &target.client.store;
    let Some(record) = snapshot.readable(&target.name)? else {
        return Ok(LockInfo::absent(&target.name));
    };

    // Check for expiry, because a crashed holder's entry stays in the record until a takeover.
    let store_time =
        store.time().without_request(snapshot.store_time(), DEFAULT_REQUEST_TIMEOUT).await;
    Ok(LockInfo::with_expiry_checked(
        &target.name,
        record,
        snapshot.last_modified(),
        store_time,
        store.clock.now(),
        store.time().margin(),
    ))
}

impl Observation {
    fn of(outcome: &Result<LockInfo>) -> Self {
        match outcome {
            Ok(info) if info.state == LockState::Held => Self::Held {
                holders: info.holders.iter().map(|it| (it.id, it.owner.clone())).collect(),
                payload: info.payload.clone(),
            },
            Ok(_) => Self::NotHeld,
            Err(error) => Self::Failed(error.kind()),
        }
    }
}

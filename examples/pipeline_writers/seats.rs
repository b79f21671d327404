//! **The part to copy** if workers share partitions: it needs only plain locks.
//!
//! Each worker holds a *seat*, which is the first free one of the locks `seats/0`, `seats/1` and so on. It keeps
//! counting the seats that are held. If its own is the second of three, its *share* is the second third of the
//! partitions, and it locks each of those. The seat of a dead worker expires, so the shares of the others grow.
//!
//! Workers count at different moments, so two may briefly want the same partition. Its lock lets only one have it.

#![allow(clippy::disallowed_methods, reason = "a program may use tokio's timers")]

use std::ops::Range;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join_all;
use leaselock::ErrorKind::{Busy, Lost, Unavailable, Unconfirmed};
use leaselock::inspect::LockState;
use leaselock::{LockGuard, Result, Store};
use tokio::sync::watch;
use tokio::time::sleep;

pub(crate) struct Worker {
    store: Store,
    partitions: u32,
    ttl: Duration,
    share: watch::Sender<Range<u32>>,
}

/// A partition that this worker has locked. Dropping it releases the lock.
pub(crate) struct Partition {
    pub(crate) number: u32,
    pub(crate) guard: LockGuard,
    share: watch::Receiver<Range<u32>>,
}

impl Partition {
    /// False once another worker should get the partition.
    pub(crate) fn is_in_share(&self) -> bool {
        self.share.borrow().contains(&self.number)
    }
}

impl Worker {
    pub(crate) fn new(store: Store, partitions: u32, ttl: Duration) -> Self {
        Self { store, partitions, ttl, share: watch::Sender::new(0..0) }
    }

    /// Calls `work` for each partition that this worker gets. It ends only with an error, so drop it to stop.
    pub(crate) async fn run(&self, work: impl AsyncFn(Partition)) -> Result<()> {
        let partitions = (0..self.partitions).map(|number| self.serve(number, &work));
        tokio::try_join!(self.follow_seats(), try_join_all(partitions))?;
        Ok(())
    }

    /// Locks the partition and works on it whenever it is in our share.
    async fn serve(&self, number: u32, work: impl AsyncFn(Partition)) -> Result<()> {
        let name = format!("partitions/{number}");
        loop {
            let is_in_share = self.share.borrow().contains(&number);
            if is_in_share && let Some(guard) = self.try_lock(&name).await? {
                work(Partition { number, guard, share: self.share.subscribe() }).await;
            }
            sleep(self.ttl / 5).await;
        }
    }

    /// Keeps our share up to date. A pause that is longer than the TTL costs us the seat, so we take another.
    async fn follow_seats(&self) -> Result<()> {
        loop {
            let seat = self.take_seat().await?;
            while seat.is_held() {
                if let Some(share) = unless_temporary(self.find_share(&seat).await)? {
                    self.share.send_replace(share);
                }
                sleep(self.ttl / 2).await;
            }
            self.share.send_replace(0..0);
        }
    }

    async fn take_seat(&self) -> Result<LockGuard> {
        let mut number = 0;
        loop {
            if let Some(seat) = self.try_lock(&format!("seats/{number}")).await? {
                return Ok(seat);
            }
            number += 1;
        }
    }

    async fn find_share(&self, own_seat: &LockGuard) -> Result<Range<u32>> {
        let seats: Vec<_> = self.store.listing("seats/").records().try_collect().await?;
        let (mut workers, mut rank) = (1, 0);
        for seat in seats {
            if seat.state != LockState::Held || seat.name == own_seat.name() {
                continue;
            }
            // A listing goes by a bucket's coarse clock, and shows a dead worker's seat as held for some seconds
            // too long. An attempt to lock the seat succeeds after one TTL, and dropping the guard then frees it.
            if self.try_lock(&seat.name).await?.is_none() {
                workers += 1;
                rank += u32::from(seat.name.as_str() < own_seat.name());
            }
        }
        Ok(self.partitions * rank / workers..self.partitions * (rank + 1) / workers)
    }

    async fn try_lock(&self, name: &str) -> Result<Option<LockGuard>> {
        unless_temporary(self.store.lock(name).ttl(self.ttl).try_acquire().await)
    }
}

/// Returns `None` for an error after which we simply try again later.
fn unless_temporary<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), Busy | Lost | Unavailable | Unconfirmed) => Ok(None),
        Err(error) => Err(error),
    }
}

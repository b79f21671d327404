//! Divides partitions among workers using only plain locks. **Copy this file** if your workers
//! share partitions.
//!
//! Each worker holds a *seat*: the first free lock among `seats/0`, `seats/1` and so on. It
//! periodically counts the held seats to work out its *share* of the partitions. For example, the
//! worker in the second of three held seats gets the middle third, and locks each partition in it.
//! When a worker dies, its seat expires and the other workers' shares grow.
//!
//! Workers count at different times, so two may briefly want the same partition. The partition's
//! lock ensures that only one of them gets it.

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
    /// Whether the partition is still in our share. If not, another worker should get it.
    pub(crate) fn is_in_share(&self) -> bool {
        self.share.borrow().contains(&self.number)
    }
}

impl Worker {
    pub(crate) fn new(store: Store, partitions: u32, ttl: Duration) -> Self {
        Self { store, partitions, ttl, share: watch::Sender::new(0..0) }
    }

    /// Calls `work` for each partition that this worker locks. This only returns on error, so drop
    /// the future to stop it.
    pub(crate) async fn run(&self, work: impl AsyncFn(Partition)) -> Result<()> {
        let partitions = (0..self.partitions).map(|number| self.serve(number, &work));
        tokio::try_join!(self.follow_seats(), try_join_all(partitions))?;
        Ok(())
    }

    /// Whenever partition `number` is in our share, locks it and runs `work` on it.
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

    /// Keeps our share up to date. If this process stalls for longer than the TTL, we lose our seat
    /// and take a new one.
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
            // A listing relies on the bucket's coarse clock, so it shows a dead worker's seat as
            // held for a few seconds too long. Trying to lock the seat is quicker: it succeeds
            // after one TTL, and dropping the guard then frees the seat.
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

/// Converts errors that we can simply retry later into `None`.
fn unless_temporary<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), Busy | Lost | Unavailable | Unconfirmed) => Ok(None),
        Err(error) => Err(error),
    }
}

//! Redlock, which locks a majority of independent Redis servers. This follows the published
//! algorithm and node-redlock.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use futures::future::{join_all, try_join_all};
use redis::aio::MultiplexedConnection;

use super::redis::{connect, delete, set, unique_value};
use crate::clock;
use crate::lock_client::{HeldLock, LockClient};

/// Matches node-redlock's defaults: 200 ms, with 100 ms of jitter.
const RETRY_DELAY_MILLIS: std::ops::RangeInclusive<u64> = 100..=300;

pub struct Redlock {
    connections: Vec<MultiplexedConnection>,
    ttl: Duration,
}

struct Majority {
    connections: Vec<MultiplexedConnection>,
    name: String,
    value: String,
}

impl Redlock {
    /// Connects to every server in the comma-separated `addresses`.
    pub async fn open(addresses: &str, ttl: Duration) -> Result<Self> {
        let connections = try_join_all(addresses.split(',').map(connect)).await?;
        Ok(Self { connections, ttl })
    }

    /// Returns how long the lock is guaranteed to be held on a majority, measured from just before
    /// the first request.
    fn validity(&self) -> Duration {
        let drift = self.ttl / 100 + Duration::from_millis(2);
        self.ttl.saturating_sub(drift)
    }
}

impl Majority {
    /// Sets the key on all servers concurrently, and returns how many accepted it. Errors count as
    /// refusals.
    async fn acquire(&mut self, ttl: Duration) -> usize {
        let (name, value) = (&self.name, &self.value);
        let answers = join_all(self.connections.iter_mut().map(|one| set(one, name, value, ttl)));
        answers.await.into_iter().filter(|answer| matches!(answer, Ok(true))).count()
    }

    async fn release(&mut self) -> usize {
        let (name, value) = (&self.name, &self.value);
        let answers = join_all(self.connections.iter_mut().map(|one| delete(one, name, value)));
        answers.await.into_iter().filter(|answer| matches!(answer, Ok(true))).count()
    }

    fn is_reached(&self, votes: usize) -> bool {
        votes > self.connections.len() / 2
    }
}

#[async_trait]
impl LockClient for Redlock {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        loop {
            let mut majority = Majority {
                connections: self.connections.clone(),
                name: name.to_owned(),
                value: unique_value(),
            };
            let set_at = clock::now();
            let votes = majority.acquire(self.ttl).await;
            if majority.is_reached(votes) && clock::since(set_at) < self.validity() {
                return Ok(Box::new(majority));
            }
            majority.release().await;
            tokio::time::sleep(Duration::from_millis(fastrand::u64(RETRY_DELAY_MILLIS))).await;
        }
    }
}

#[async_trait]
impl HeldLock for Majority {
    async fn unlock(mut self: Box<Self>) -> Result<()> {
        let votes = self.release().await;
        anyhow::ensure!(self.is_reached(votes), "only {votes} servers still had the key");
        Ok(())
    }
}

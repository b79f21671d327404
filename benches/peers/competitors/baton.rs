//! Not a lock: the processes pass a baton, each writing which process goes next. This shows the
//! rate that is achievable with one write per turn and back-to-back reads.

use std::sync::Arc;

use anyhow::{Context, Result};
use async_trait::async_trait;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions};

use crate::clock;
use crate::lock_client::{HeldLock, LockClient};
use crate::test_store::TestStore;

pub struct Baton {
    objects: Arc<dyn ObjectStore>,
    /// The index of this process, starting from 0.
    rank: u32,
    processes: u32,
}

struct Turn {
    objects: Arc<dyn ObjectStore>,
    key: Path,
    next: u32,
}

impl Baton {
    /// Opens the store, and reads this process's rank from `PEERS_RANK`, where `3/8` means rank 3
    /// of 8.
    pub fn open(store: &TestStore) -> Result<Self> {
        let rank = std::env::var("PEERS_RANK").context("PEERS_RANK")?;
        let (rank, processes) = rank.split_once('/').context("PEERS_RANK")?;
        let (rank, processes) = (rank.parse()?, processes.parse()?);
        Ok(Self { objects: store.objects()?, rank, processes })
    }

    /// Returns the rank of the process whose turn it is. The first process to ask goes first.
    async fn turn(&self, key: &Path) -> Result<u32> {
        match self.objects.get(key).await {
            Ok(turn) => return Ok(std::str::from_utf8(&turn.bytes().await?)?.parse()?),
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        let create = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        match self.objects.put_opts(key, self.rank.to_string().into(), create).await {
            Ok(_) => Ok(self.rank),
            Err(Error::AlreadyExists { .. }) => Box::pin(self.turn(key)).await,
            Err(error) => Err(error.into()),
        }
    }
}

#[async_trait]
impl LockClient for Baton {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        let key = Path::from(format!("baton/{name}"));
        loop {
            let began = clock::now();
            let turn = self.turn(&key).await?;
            let ahead = (self.rank + self.processes - turn) % self.processes;
            if ahead == 0 {
                let next = (self.rank + 1) % self.processes;
                return Ok(Box::new(Turn { objects: Arc::clone(&self.objects), key, next }));
            }
            // The process that is next in line polls continuously. The others sleep for less than
            // the turns ahead of them will take, at one round trip per turn. Without jitter, every
            // read could just miss the write that it's waiting for.
            let longest = clock::since(began) * (ahead - 1);
            tokio::time::sleep(longest.mul_f64(fastrand::f64())).await;
        }
    }

    fn lock_is_cancel_safe(&self) -> bool {
        true
    }
}

#[async_trait]
impl HeldLock for Turn {
    async fn unlock(self: Box<Self>) -> Result<()> {
        self.objects.put(&self.key, self.next.to_string().into()).await?;
        Ok(())
    }
}

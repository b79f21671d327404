//! ZooKeeper's lock recipe, using ephemeral sequential nodes. Each waiter watches its predecessor's
//! node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use zookeeper_client::{Acls, Client, CreateMode, LockOptions, LockPrefix};

use crate::lock_client::{HeldLock, LockClient};

pub struct ZooKeeper(Arc<Client>);

struct Node {
    client: Arc<Client>,
    path: String,
}

impl ZooKeeper {
    pub async fn open(address: &str, ttl: Duration) -> Result<Self> {
        let client = Client::connector().with_session_timeout(ttl).connect(address).await?;
        Ok(Self(Arc::new(client)))
    }
}

#[async_trait]
impl LockClient for ZooKeeper {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        let directory = format!("/{name}");
        let prefix = LockPrefix::new_curator(&directory, "lock-")?;
        let above = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(above)?;
        let node = self.0.lock(prefix, b"", options).await?;
        let path = node.lock_path().to_owned();
        // Dropping `node` would delete it in the background, and `unlock` couldn't wait for the
        // deletion.
        std::mem::forget(node);
        Ok(Box::new(Node { client: Arc::clone(&self.0), path }))
    }

    fn lock_is_cancel_safe(&self) -> bool {
        true
    }
}

#[async_trait]
impl HeldLock for Node {
    async fn unlock(self: Box<Self>) -> Result<()> {
        Ok(self.client.delete(&self.path, None).await?)
    }
}

//! A lock on a single Redis server. It acquires with `SET NX PX`, and releases with a script that
//! deletes the key if it still has the holder's value. As in redis-py's `Lock`, waiters retry every
//! 100 ms and holders don't renew.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use redis::aio::MultiplexedConnection;

use crate::lock_client::{HeldLock, LockClient};

/// The default retry interval of redis-py's `Lock`.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const DELETE_IF_OWN: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";

pub struct Redis {
    connection: MultiplexedConnection,
    ttl: Duration,
}

struct Key {
    connection: MultiplexedConnection,
    name: String,
    value: String,
}

impl Redis {
    pub async fn open(address: &str, ttl: Duration) -> Result<Self> {
        Ok(Self { connection: connect(address).await?, ttl })
    }
}

#[async_trait]
impl LockClient for Redis {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        let value = unique_value();
        let mut connection = self.connection.clone();
        loop {
            if set(&mut connection, name, &value, self.ttl).await? {
                return Ok(Box::new(Key { connection, name: name.to_owned(), value }));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

#[async_trait]
impl HeldLock for Key {
    async fn unlock(mut self: Box<Self>) -> Result<()> {
        let deleted = delete(&mut self.connection, &self.name, &self.value).await?;
        anyhow::ensure!(deleted, "the key has another value");
        Ok(())
    }
}

pub async fn connect(address: &str) -> Result<MultiplexedConnection> {
    let client = redis::Client::open(format!("redis://{address}/"))?;
    Ok(client.get_multiplexed_async_connection().await?)
}

/// Returns a value that is unique to this holder.
pub fn unique_value() -> String {
    format!("{}-{:032x}", std::process::id(), fastrand::u128(..))
}

pub async fn set(
    connection: &mut MultiplexedConnection,
    name: &str,
    value: &str,
    ttl: Duration,
) -> Result<bool> {
    let mut set = redis::cmd("SET");
    set.arg(name).arg(value).arg("NX").arg("PX").arg(ttl.as_millis() as u64);
    let answer: Option<String> = set.query_async(connection).await?;
    Ok(answer.is_some())
}

pub async fn delete(
    connection: &mut MultiplexedConnection,
    name: &str,
    value: &str,
) -> Result<bool> {
    // Send only the script's hash, as common client libraries do.
    static SCRIPT: std::sync::LazyLock<redis::Script> =
        std::sync::LazyLock::new(|| redis::Script::new(DELETE_IF_OWN));
    let deleted: u64 = SCRIPT.key(name).arg(value).invoke_async(connection).await?;
    Ok(deleted == 1)
}

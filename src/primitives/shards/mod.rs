//! Numbered parts of some work, spread over the live workers of a group.
//!
//! [`Store::shards`](crate::Store::shards) names a group, and [`Shards`] has an example. Joining the
//! group gives a [`ShardWorker`], which yields a [`Shard`] for each part that it should work on.

// A *group* is one record of the kind `semaphore`. Each *worker* takes a ticket in its queue, and
// holds a permit under that ticket, which is the worker's *session*. That entry makes it a *member*.
// The record's payload is the *assignment*, which gives each shard to at most one member. There is
// no coordinator: any member may write the next assignment, by the rules in `protocol::shards`.
//
// A shard only leaves a member if that member gives it up after its guard has ended, or if the
// member's session has ended. To move a shard, its worker therefore first *revokes* it, which asks
// the user to finish and drop the guard.
//
// - `handles` has what users hold: the worker and its shards. They send `commands`.
// - `worker` is the task behind them, which does all reading and writing.
// - `group` is what that task knows of the record, and `local` the guards that it has issued.
// - `liveness` notices the deaths of other members, at the times that `schedule` computes.

mod commands;
mod group;
mod handles;
mod liveness;
mod local;
mod schedule;
mod worker;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::try_join_all;
use serde::Serialize;

use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::lease::options::LockOptions;
use crate::lease::setters::option_methods;
pub use crate::primitives::shards::handles::{Shard, ShardWorker};
use crate::primitives::shards::worker::WorkerTask;
use crate::protocol::shards::{Assignment, MAX_SHARDS};
use crate::record::{HolderEntry, Kind, Payload, rfc3339_or_null};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Owner};

/// A group of workers that share numbered parts of some work, such as the partitions of a table.
/// Cheap to clone. Nothing is sent before the first [`join`](Self::join).
///
/// Every live worker has its fair share, to within one shard. When a worker joins, the others
/// finish some shards and give them up. When one dies, the others get its shards as soon as its
/// lease has ended. There is no coordinator.
///
/// A worker costs one write and one read in a third of the TTL, whatever the number of shards. A
/// group has up to 256 workers and 4,096 shards. Workers need the rights to list and to delete
/// objects, because they join through a queue.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// # async fn work_on(shard: u32, token: u64) {}
/// let worker = store.shards("ingest", 4).join().await?;
/// for _ in 0..4 {
///     let shard = worker.next().await.expect("the worker has not left");
///     tokio::spawn(async move {
///         while shard.guard().is_held() && !shard.is_revoked() {
///             work_on(shard.number(), shard.guard().token().get()).await;
/// #           break;
///         }
///     }); // another worker may get the shard after its guard was dropped
/// }
/// worker.leave().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Shards {
    client: Arc<Client>,
    name: String,
    count: u32,
    options: LockOptions,
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards")
            .field("name", &self.name)
            .field("store", &self.client.url)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

/// A live worker of a group.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Member {
    /// The identity of the worker.
    pub id: HolderId,
    /// The owner.
    pub owner: Owner,
    /// Since when it has been a member, by its wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
    /// What it last [told the others](ShardWorker::set_payload).
    pub payload: Option<Payload>,
    /// The shards that it has.
    pub shards: BTreeSet<u32>,
}

impl Shards {
    pub(crate) fn new(client: Arc<Client>, name: String, count: u32) -> Self {
        Self { client, name, count, options: LockOptions::default() }
    }

    /// The group's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    option_methods!(r#"let group = store.shards("ingest", 64)"#);

    /// Joins the group as another worker. If the group has 256 workers, this waits until one has gone.
    ///
    /// # Errors
    /// As [`Lock::acquire`](crate::Lock::acquire). [`InvalidOptions`](ErrorKind::InvalidOptions)
    /// also means that the number of shards is not 1 to 4,096, and
    /// [`LimitMismatch`](ErrorKind::LimitMismatch) that the group has another number.
    ///
    /// # Cancel safety
    /// Cancel safe: the worker leaves in the background.
    pub async fn join(&self) -> Result<ShardWorker> {
        if !(1..=MAX_SHARDS).contains(&self.count) {
            let message = format!("a group has 1 to {MAX_SHARDS} shards, not {}", self.count);
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        WorkerTask::start(&self.client, &self.name, self.count, &self.options).await
    }

    /// The live workers, the first to join first. Reads the record of the group, and one for each
    /// worker.
    ///
    /// # Errors
    /// The name is invalid, the store does not answer, or a record is corrupt.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let client = Arc::clone(&self.client);
        let name = self.name.clone();
        let work = async move {
            let record = client.record(Kind::Semaphore, &name)?;
            let snapshot = record.read_once().await?;
            let Some(group) = snapshot.readable(&name)? else { return Ok(Vec::new()) };
            let assignment = Assignment::from_record(group).unwrap_or_default();

            let reads = group.holders.iter().map(|entry| read_member(&record, entry, &assignment));
            Ok(try_join_all(reads).await?.into_iter().flatten().collect())
        };
        self.client.call(work).await
    }
}

/// Describes the worker behind `entry`, with the payload from its session. Returns `None` if that
/// session has ended, since a dead worker's entry stays until another one removes it.
async fn read_member(
    group: &RecordHandle,
    entry: &HolderEntry,
    assignment: &Assignment,
) -> Result<Option<Member>> {
    let Some(address) = entry.session_address() else { return Ok(None) };
    let snapshot = group.session(&address).read_once().await?;
    let Some(session) = snapshot.readable(&address.id.to_string())? else { return Ok(None) };
    if session.holders.is_empty() {
        return Ok(None);
    }

    Ok(Some(Member {
        id: entry.id,
        owner: entry.owner.known.clone(),
        since: entry.acquired_at.into(),
        payload: session.payload.clone(),
        shards: assignment.shards_of(entry.id).into_keys().collect(),
    }))
}

//! Who waits for whom, and which of them are in a deadlock: the result of
//! [`Store::waits`](crate::Store::waits).
//!
//! # Which waiters are seen
//!
//! - A caller that holds other locks, after 3 seconds.
//! - A caller of [`once`](crate::Store::once), after 15 seconds.
//! - Any process with a ticket in the queue of a lock. A plain lock takes one after half of its TTL at
//!   the latest.
//!
//! The waiters of a [quorum](crate::quorum) are never seen. Neither are the candidates of an election
//! and the tasks that wait for another task of their process, unless they hold other locks.
//!
//! # What a waiter holds
//!
//! A waiter counts as holding a lock if it is awaited inside [`Lock::with`](crate::Lock::with),
//! [`LockGuard::run`](crate::LockGuard::run), [`Once::run`](crate::once::Once::run) or a method like
//! them, if [`lock_all`](crate::Store::lock_all) has acquired that lock for it, and if its process
//! runs under a `leaselock run` of that lock. A guard that merely exists does not count, because it
//! may belong to any task. So write `outer.run(inner.acquire())`, which also ends the wait if the
//! outer lock is lost.

mod deadlocks;
mod waiters;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

pub use crate::admin::waits::deadlocks::{Deadlock, DeadlockedWait};
pub use crate::admin::waits::waiters::Waiter;
use crate::admin::waits::waiters::{WantedLock, with_waiters};
use crate::driver::client::Client;
use crate::driver::list;
use crate::inspect::{HolderInfo, Kind, LockInfo, LockState};
pub use crate::lease::holding::Holding;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
pub use crate::record::HeldLock;
use crate::record::Notice;
use crate::record::key::{self, OwnObject};
use crate::storage::RecordStore;
use crate::types::error::{Error, ErrorKind, Result};

const CONCURRENT_READS: usize = 16;

/// The waiters of a store. It is put together from several reads, and only informs.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Waits {
    /// The locks and keys that have waiters, sorted by name.
    pub locks: Vec<ContendedLock>,
    /// The deadlocks in which one of them has a part.
    pub deadlocks: Vec<Deadlock>,
}

/// A lock, or a key of work that runs once, for which somebody waits.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ContendedLock {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The kind; `None` without a readable record.
    pub kind: Option<Kind>,
    /// The state.
    pub state: LockState,
    /// Those for whom the waiters wait.
    pub holders: Vec<HolderInfo>,
    /// The waiters: first those in the queue, in its order.
    pub waiters: Vec<Waiter>,
}

/// Finds the waiters of the names that start with `prefix`.
pub(crate) async fn find(client: &Client, prefix: &str) -> Result<Waits> {
    // A deadlock may lead through any other name, so the prefix only applies to the result.
    let wanted = client.call_cancellable(read_wanted_locks(Arc::clone(&client.store))).await?;

    let mut deadlocks = deadlocks::find(&wanted);
    deadlocks.retain(|deadlock| deadlock.waits.iter().any(|wait| wait.holds.starts_with(prefix)));

    let mut locks = Vec::new();
    for WantedLock { info, pending } in wanted {
        if info.name.starts_with(prefix) && !pending.is_empty() {
            let LockInfo { name, kind, state, holders, .. } = info;
            let waiters = pending.into_iter().map(|pending| pending.waiter).collect();
            locks.push(ContendedLock { name, kind, state, holders, waiters });
        }
    }
    Ok(Waits { locks, deadlocks })
}

/// Reads the records that a notice or a ticket names, and no others.
async fn read_wanted_locks(store: Arc<RecordStore>) -> Result<Vec<WantedLock>> {
    let mut wanted: BTreeMap<String, Vec<Notice>> = BTreeMap::new();
    for notice in store.live_notices(DEFAULT_REQUEST_TIMEOUT).await.map_err(explain_denial)? {
        wanted.entry(notice.name.clone()).or_default().push(notice);
    }

    let mut tickets = store.list(&key::queues_root(&store.prefix));
    while let Some(listed) = tickets.try_next().await.map_err(explain_denial)? {
        if let Some(OwnObject::Ticket { lock, .. }) =
            key::own_object(&store.prefix, &listed.location)
            && let Some(name) = key::record_name(Kind::Lock, &store.prefix, &lock)
        {
            wanted.entry(name).or_default();
        }
    }

    let mut reads = Vec::new();
    for (name, notices) in wanted {
        // Any client of the store can write a notice, and a wrong one must not hide the others.
        let Ok(key) = key::key_of(Kind::Lock, &store.prefix, &name) else { continue };
        let info = list::read(Arc::clone(&store), name, key);
        reads.push(async move { info.await.map(|info| with_waiters(info, notices)) });
    }
    stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await
}

/// Going on without these objects would report that there is no deadlock.
fn explain_denial(error: Error) -> Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    error.with_hint("allow listing and reading below `.leaselock/queue/` and `.leaselock/waits/`")
}

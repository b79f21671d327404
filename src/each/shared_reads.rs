//! [`SharedReads`]: lets the workers of one call in one process wait for the same read of an item.
//!
//! A process sends one read of a record at a time. Without sharing, a worker that arrived during a
//! teammate's read would wait for it and then send its own, which takes twice as long.
//!
//! A joined read was sent during this call, which is all that [`Seen`] requires.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use proto::types::error::Result;

use crate::each::items::Index;
use crate::once::{Once, Seen};

type Read = BoxFuture<'static, Result<Seen>>;

#[derive(Clone, Default)]
pub(super) struct SharedReads {
    /// Weak, so that a read is cancelled once no worker waits for it.
    in_flight: Arc<Mutex<BTreeMap<Index, WeakShared<Read>>>>,
}

impl SharedReads {
    /// Reads `once`, which is the item at `index`, or joins a teammate's unfinished read of it.
    pub(super) async fn read(&self, index: Index, once: Once) -> Result<Seen> {
        let seen = self.join_or_start(index, once).await;
        // At worst this removes a later read, which then isn't shared any further.
        self.in_flight().remove(&index);
        seen
    }

    fn join_or_start(&self, index: Index, once: Once) -> Shared<Read> {
        let mut in_flight = self.in_flight();
        let earlier = in_flight.get(&index).and_then(WeakShared::upgrade);
        if let Some(read) = earlier.filter(|read| read.peek().is_none()) {
            return read;
        }

        let read = async move { once.read().await }.boxed().shared();
        in_flight.extend(read.downgrade().map(|weak| (index, weak)));
        read
    }

    fn in_flight(&self) -> MutexGuard<'_, BTreeMap<Index, WeakShared<Read>>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

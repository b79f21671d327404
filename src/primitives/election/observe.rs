//! The leader as the record shows it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use object_store::path::Path;
use tokio::sync::mpsc;

use crate::acquire::client::Client;
use crate::acquire::unreadable;
use crate::inspect::lock_info::{LockInfo, LockState};
use crate::lease::options::UNHURRIED;
use crate::primitives::rewrite::version;
use crate::record::Payload;
use crate::runtime::backoff::{Backoff, POLLING};
use crate::runtime::clock::BootTime;
use crate::storage::{Content, Polled, Read, RecordStore};
use crate::types::error::{ErrorKind, Result};
use crate::types::holder::{HolderId, Owner};
use crate::types::token::FencingToken;

/// An outage of the store is reported after this time, when an acquisition would give up.
const LONGEST_OUTAGE: Duration = Duration::from_secs(30);

/// The leader, as the record shows it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Leader {
    /// Its term: the fencing token of its acquisition.
    pub term: FencingToken,
    /// The id of its acquisition.
    pub id: HolderId,
    /// The owner: label, host and process.
    pub owner: Owner,
    /// Its data for others to read.
    pub payload: Option<Payload>,
    /// The time of its election, by its own wall clock.
    pub since: SystemTime,
}

impl Leader {
    fn of(info: LockInfo) -> Option<Self> {
        if info.state != LockState::Held {
            return None;
        }
        // A released entry can stay for its shortest hold.
        let holder = info.holders.into_iter().find(|holder| holder.released_at.is_none())?;
        Some(Self {
            term: holder.token,
            id: holder.id,
            owner: holder.owner,
            payload: info.payload,
            since: holder.acquired_at,
        })
    }
}

/// Reads once who leads.
pub(super) async fn leader(client: &Client, name: &str, key: &Path) -> Result<Option<Leader>> {
    let read = read(&client.store, key, None).await?;
    leader_in(&client.store, name, &read)
}

fn leader_in(store: &RecordStore, name: &str, read: &Read) -> Result<Option<Leader>> {
    if let Content::Unreadable { error, .. } = &read.content {
        return Err(unreadable(name, error.clone()));
    }
    Ok(Leader::of(LockInfo::of_read(name, read, read.now, store)))
}

/// Reads the record and the store's time, with one request. After a `known` read, that is a poll.
async fn read(store: &RecordStore, key: &Path, known: Option<Read>) -> Result<Read> {
    let mut read = match known.and_then(|known| Some((version(&known)?.clone(), known))) {
        Some((version, known)) => match store.poll(key, &version, UNHURRIED).await? {
            Polled::Changed(read) => *read,
            Polled::Unchanged { now } => Read { now, ..known },
        },
        None => store.read(key, UNHURRIED).await?,
    };
    read.now = store.time_for_free(read.now, UNHURRIED).await;
    Ok(read)
}

/// Sends each change of leader to one receiver.
#[derive(Debug)]
pub(super) struct Observer {
    client: Arc<Client>,
    name: String,
    key: Path,
    receiver: mpsc::Sender<Result<Option<Leader>>>,
    last_sent: Option<Result<Option<Leader>, ErrorKind>>,
    /// The start of the store's present outage.
    failing_since: Option<BootTime>,
}

impl Observer {
    pub(super) fn new(
        client: Arc<Client>,
        name: String,
        key: Path,
        receiver: mpsc::Sender<Result<Option<Leader>>>,
    ) -> Self {
        Self { client, name, key, receiver, last_sent: None, failing_since: None }
    }

    pub(super) async fn run(mut self) {
        let None = self.observe().await;
    }

    /// Runs until the receiver is dropped or the store shut down.
    async fn observe(&mut self) -> Option<Infallible> {
        let store = Arc::clone(&self.client.store);
        let mut polling = Backoff::new(POLLING, Arc::clone(store.rng()));
        let mut known = None;
        loop {
            let leader = match self.unless_ended(read(&store, &self.key, known.take())).await? {
                Ok(read) => leader_in(&store, &self.name, known.insert(read)),
                Err(error) => Err(error),
            };
            if self.is_new(&leader) {
                self.last_sent =
                    Some(leader.as_ref().map(Clone::clone).map_err(|error| error.kind()));
                self.unless_ended(self.receiver.send(leader)).await?.ok()?;
                polling.reset();
            }
            let wake = store.clock().now().boot.plus(polling.next());
            self.unless_ended(store.clock().sleep_until(wake)).await?;
        }
    }

    fn is_new(&mut self, leader: &Result<Option<Leader>>) -> bool {
        let leader = leader.as_ref().map_err(|error| error.kind());
        if leader == Err(ErrorKind::Unavailable) {
            let now = self.client.store.clock().now().boot;
            if now.since(*self.failing_since.get_or_insert(now)) < LONGEST_OUTAGE {
                return false;
            }
        } else {
            self.failing_since = None;
        }
        self.last_sent.as_ref().map(|sent| sent.as_ref().map_err(|kind| *kind)) != Some(leader)
    }

    async fn unless_ended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut closing = self.client.closing();
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => None,
            () = self.receiver.closed() => None,
            output = work => Some(output),
        }
    }
}

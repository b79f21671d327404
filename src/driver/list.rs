//! Listings: [`Store::list`](crate::Store::list) and [`Store::list_names`](crate::Store::list_names).
//!
//! A task of the library lists and reads. It reports the end of a listing with a message. Without that
//! message, the listing ends with an error, and never looks complete.

use std::future::ready;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::path::Path;
use tokio::sync::mpsc;

use crate::driver::client::Client;
use crate::inspect::{LockInfo, LockState};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::record::{Kind, key};
use crate::storage::RecordStore;
use crate::types::error::{Error, ErrorKind, Result, shut_down};

/// The largest number of locks that are being read, or wait for the caller.
const AHEAD: usize = 16;

/// A lock's name and the key of its record.
type Listed = Result<(String, Path)>;

impl Client {
    /// Reads the record of this kind and name.
    pub(crate) async fn inspect(&self, kind: Kind, name: &str) -> Result<LockInfo> {
        let key = key::key_of(kind, &self.store.prefix, name)?;
        self.call(read(Arc::clone(&self.store), Ok((name.to_owned(), key)))).await
    }

    /// All records at keys of this kind whose names start with `prefix`.
    pub(crate) fn list(
        self: &Arc<Self>,
        kind: Kind,
        prefix: &str,
    ) -> BoxStream<'static, Result<LockInfo>> {
        let store = Arc::clone(&self.store);
        self.listing(kind, prefix, move |listed| read(Arc::clone(&store), listed))
    }

    /// All names of locks that start with `prefix`.
    pub(crate) fn names(self: &Arc<Self>, prefix: &str) -> BoxStream<'static, Result<String>> {
        self.listing(Kind::Lock, prefix, |listed| ready(listed.map(|(name, _)| name)))
    }

    /// Starts a task that lists, and returns its items.
    fn listing<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        self: &Arc<Self>,
        kind: Kind,
        prefix: &str,
        read: impl Fn(Listed) -> F + Send + 'static,
    ) -> BoxStream<'static, Result<T>> {
        let (client, prefix, closing) = (Arc::clone(self), prefix.to_owned(), self.closing());
        let items = self.stream(AHEAD, |send| async move {
            send_all(client.names_and_keys(kind, &prefix), read, send).await;
        });
        let cut_short = stream::once(async move {
            let message = "the listing is incomplete: its task has ended early";
            let internal = Error::new(ErrorKind::Internal, message);
            Some(Err(if *closing.borrow() { shut_down() } else { internal }))
        });
        items.chain(cut_short).scan((), |(), item| ready(item)).boxed()
    }

    /// The items that a task sends, at most `ahead` of the reader. The task ends with the stream, or at a shutdown.
    pub(crate) fn stream<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        ahead: usize,
        task: impl FnOnce(mpsc::Sender<T>) -> F,
    ) -> BoxStream<'static, T> {
        let (send, mut receive) = mpsc::channel(ahead);
        let (work, client) = (task(send.clone()), Arc::clone(self));
        self.spawn(async move {
            // The stream may outlive all handles of its store.
            let mut closing = client.closing();
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => {}
                () = send.closed() => {}
                () = work => {}
            }
        });
        stream::poll_fn(move |waker| receive.poll_recv(waker)).boxed()
    }

    fn names_and_keys(&self, kind: Kind, prefix: &str) -> BoxStream<'static, Listed> {
        // A store lists by whole segments. The filter compares the rest of the prefix.
        let folder = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
        let (root, prefix) = (self.store.prefix.clone(), prefix.to_owned());
        let folder: Path = root.parts().chain(Path::from(folder).parts()).collect();
        let records = self.store.list(&folder).try_filter_map(move |meta| {
            let name = key::record_name(kind, &root, &meta.location);
            ready(Ok(name.filter(|name| name.starts_with(&prefix)).zip(Some(meta.location))))
        });
        records.boxed()
    }
}

pub(crate) async fn read(store: Arc<RecordStore>, listed: Listed) -> Result<LockInfo> {
    let (name, key) = listed?;
    let read = store.read(&key, None, false, DEFAULT_REQUEST_TIMEOUT).await?;
    if let Some(damage) = read.corruption {
        let (state, problem) = (LockState::Unreadable, Some(damage.0.to_string()));
        return Ok(LockInfo { name, state, problem, ..LockInfo::default() });
    }
    let Some(record) = read.record else { return Ok(LockInfo::absent(&name)) };
    let now = store.time_without_request(read.now, DEFAULT_REQUEST_TIMEOUT).await;
    Ok(LockInfo::with_expiry_checked(&name, &record, read.last_modified, now, &store))
}

/// Reads and sends all locks, and then `None` as the end.
async fn send_all<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    listed: BoxStream<'static, Listed>,
    read: impl Fn(Listed) -> F + Send + 'static,
    send: mpsc::Sender<Option<Result<T>>>,
) {
    let room = send.clone();
    // Room for the answer is reserved before the read. A slow caller therefore never stalls a request under
    // way, which would time out.
    listed
        .then(move |listed| room.clone().reserve_owned().map(|room| (room, listed)))
        .map(move |(room, listed)| read(listed).map(|item| (room, item)))
        .buffered(AHEAD)
        .for_each(|(room, item)| {
            if let Ok(room) = room {
                room.send(Some(item));
            }
            ready(())
        })
        .await;
    let _ = send.send(None).await;
}

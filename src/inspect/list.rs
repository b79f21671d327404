//! Listings: [`Store::list`](crate::Store::list) and [`Store::names`](crate::Store::names).
//!
//! A task of the library lists and reads. It reports the end of a listing with a message. Without that
//! message, the listing ends with an error, and never looks complete.

use std::future::ready;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use object_store::ObjectMeta;
use object_store::path::Path;
use tokio::sync::{mpsc, watch};

use crate::inspect::lock_info::LockInfo;
use crate::lease::context::Context;
use crate::lease::options::UNHURRIED;
use crate::record::{Kind, key};
use crate::storage::RecordStore;
use crate::types::error::{Error, ErrorKind, Result, shut_down};

/// The largest number of locks that are being read, or wait for the caller.
const AHEAD: usize = 16;

enum Message<T> {
    Item(Result<T>),
    End,
}

/// A lock's name and the key of its record.
type Listed = Result<(String, Path)>;

impl Context {
    /// Reads the record of one lock.
    pub(crate) async fn inspect(&self, name: String, key: Path) -> Result<LockInfo> {
        self.call(read(Arc::clone(&self.store), Ok((name, key)))).await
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
        let (send, receive) = mpsc::channel(AHEAD);
        let (context, prefix) = (Arc::clone(self), prefix.to_owned());
        self.spawn(async move {
            let mut closing = context.closing();
            let work = send_all(context.names_and_keys(kind, &prefix), read, send.clone());
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => {}
                () = send.closed() => {}
                () = work => {}
            }
        });
        received(receive, self.closing())
    }

    fn names_and_keys(self: &Arc<Self>, kind: Kind, prefix: &str) -> BoxStream<'static, Listed> {
        // A store lists by whole segments. `listed` compares the rest of the prefix.
        let folder = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
        let root = self.store.prefix();
        let folder: Path = root.parts().chain(Path::from(folder).parts()).collect();
        let (context, prefix) = (Arc::clone(self), prefix.to_owned());
        let listed = self.store.list(&folder);
        listed.filter_map(move |entry| ready(context.listed(kind, entry, &prefix))).boxed()
    }

    /// The lock of a listed object, if it is a lock's record and its name starts with `prefix`.
    fn listed(&self, kind: Kind, entry: Result<ObjectMeta>, prefix: &str) -> Option<Listed> {
        match entry {
            Ok(meta) => key::record_name(kind, self.store.prefix(), &meta.location)
                .filter(|name| name.starts_with(prefix))
                .map(|name| Ok((name, meta.location))),
            Err(error) => Some(Err(error)),
        }
    }
}

pub(crate) async fn read(store: Arc<RecordStore>, listed: Listed) -> Result<LockInfo> {
    let (name, key) = listed?;
    let read = store.read(&key, UNHURRIED).await?;
    let now = store.time_for_free(read.now, UNHURRIED).await;
    Ok(LockInfo::of_read(&name, &read, now, &store))
}

/// Reads and sends all locks, and then the end.
async fn send_all<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    listed: BoxStream<'static, Listed>,
    read: impl Fn(Listed) -> F + Send + 'static,
    send: mpsc::Sender<Message<T>>,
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
                room.send(Message::Item(item));
            }
            ready(())
        })
        .await;
    let _ = send.send(Message::End).await;
}

/// The items of a task as a stream. If its end is missing, the last item is an error.
fn received<T: Send + 'static>(
    receive: mpsc::Receiver<Message<T>>,
    closing: watch::Receiver<bool>,
) -> BoxStream<'static, Result<T>> {
    stream::unfold(Some((receive, closing)), async |listing| {
        let (mut receive, closing) = listing?;
        match receive.recv().await {
            Some(Message::Item(item)) => Some((item, Some((receive, closing)))),
            Some(Message::End) => None,
            None if *closing.borrow() => Some((Err(shut_down()), None)),
            None => {
                let message = "the listing is incomplete: its task has ended early";
                Some((Err(Error::new(ErrorKind::Internal, message)), None))
            }
        }
    })
    .boxed()
}

//! [`Listing`]: chooses which records to list, and whether to read them.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::Stream;
use proto::types::error::Result;
use proto::types::time::WallTime;

use crate::driver::client::Client;
use crate::driver::list::Selection;
use crate::inspect::{ListedName, LockInfo};

/// A listing of the locks, and of the work that runs once, whose names start with a prefix. Create
/// one with [`Store::listing`](crate::Store::listing).
///
/// A bucket lists about 1,000 names with one request, but it takes a request for each record to see
/// who holds it. So in a large store, ask for the [`names`](Self::names) only, or narrow the
/// listing by its prefix or with [`since`](Self::since).
///
/// ```
/// # use std::time::Duration;
/// # use futures::TryStreamExt;
/// # #[tokio::main]
/// # async fn main() -> leaselock::Result<()> {
/// let store = leaselock::open("memory:///").await?;
/// store.lock("payments/42").acquire().await?.release().await?;
///
/// let day = Duration::from_secs(24 * 60 * 60);
/// let used: Vec<_> = store.listing("payments/").since(day).records().try_collect().await?;
/// assert_eq!(used[0].name, "payments/42");
/// # Ok(())
/// # }
/// ```
///
/// Items come in the store's order, which need not be sorted, and the memory of a listing does not
/// grow with its length. It is not a snapshot: records that are created or deleted meanwhile may be
/// missing.
#[derive(Clone)]
#[must_use = "`records` or `names` starts the listing"]
pub struct Listing {
    client: Arc<Client>,
    selection: Selection,
}

impl fmt::Debug for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listing").field("prefix", &self.selection.prefix).finish_non_exhaustive()
    }
}

impl Listing {
    pub(crate) fn new(client: Arc<Client>, prefix: String) -> Self {
        Self { client, selection: Selection { prefix, since: None } }
    }

    /// Lists only the records that were written within the last `age`, and reads no others.
    ///
    /// This can leave out a lock that is held. Acquisitions, renewals and releases write the
    /// record, but a holder in a crowd renews only its ticket, and one with a long
    /// TTL is renewed rarely.
    ///
    /// The store's timestamp for each write is compared with this host's clock. If the store's listings have no
    /// timestamps, as with a [`ConditionalStore`](crate::conditional_store::ConditionalStore), nothing is left out.
    pub fn since(mut self, age: Duration) -> Self {
        self.selection.since = Some(age);
        self
    }

    /// Starts the listing, and reads each record, up to 96 at a time. A store with a
    /// [request limit](crate::StoreBuilder::max_requests) uses three quarters of that instead.
    ///
    /// With [`TaskRuntime::Current`](crate::TaskRuntime::Current), call it within that runtime.
    ///
    /// # Errors
    /// The stream yields errors as items. A record that cannot be read does not end the listing. Any
    /// other error is the last item: the store refused to list or keeps failing, or the handle was
    /// shut down. A listing without an error is complete.
    ///
    /// A failed request is retried for 30 s. But in a directory or in your own `ObjectStore`, the
    /// list of names cannot be resumed once a part of it has arrived.
    pub fn records(self) -> impl Stream<Item = Result<LockInfo>> + Send + Unpin + use<> {
        self.client.list(self.selection)
    }

    /// Starts the listing, and reads no record. It runs a little ahead of its reader. Only a
    /// record tells whether its name is that of a lock, a key or another primitive.
    ///
    /// With [`TaskRuntime::Current`](crate::TaskRuntime::Current), call it within that runtime.
    ///
    /// # Errors
    /// An error is the last item, as in [`records`](Self::records). A listing without an error is
    /// complete.
    pub fn names(self) -> impl Stream<Item = Result<ListedName>> + Send + Unpin + use<> {
        self.client.names(self.selection)
    }

    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client)
    }

    /// The time at which the age that was given to [`since`](Self::since) begins.
    pub(crate) fn start_time(&self) -> Option<SystemTime> {
        let now = self.client.store.clock.now().wall;
        let age = self.selection.since?;
        Some(now.minus(age).max(WallTime::from_micros(0)).into())
    }
}

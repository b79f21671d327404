//! Listings, with a timeout and retries for each page. [`pages`] sends the requests.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use object_store::path::{Path, PathPart};
use proto::types::error::{Error, Result};

use crate::backend::limit::{Access, RequestLimiter};
use crate::runtime::clock::{self, Clock};
use crate::transport::error::RequestError;
use crate::transport::pages::Pages;
use crate::transport::retry::{OnOutage, ReadRetrier};
use crate::transport::{Transport, pages, wait_for_slot};

/// The timeout for one page of a listing. Pages are large, so it's several times the usual request
/// timeout.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);
/// The page timeouts for a listing with retries, before and after its first timeout.
///
/// If they were equal, a page that consistently takes slightly longer would never arrive. Their sum
/// is how long it takes to report an unresponsive store.
const FIRST_LISTING_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_LISTING_TIMEOUT: Duration = Duration::from_secs(30);

impl Transport {
    /// Lists all objects under `folder`, without retries. The stream ends after an error.
    pub fn list(&self, folder: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_matching(folder, &PathPart::default(), OnOutage::Fail)
    }

    /// Like [`list`](Self::list), but may omit objects whose first key segment after `folder`
    /// doesn't begin with `start`. Not all stores support this, so the caller must filter the keys
    /// too.
    pub fn list_matching(
        &self,
        folder: &Path,
        start: &PathPart<'_>,
        on_outage: OnOutage,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_pages(folder, start, None, on_outage)
    }

    /// Like [`list`](Self::list), but may omit objects up to the key `offset`.
    pub fn list_after(
        &self,
        folder: &Path,
        offset: Option<&Path>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_pages(folder, &PathPart::default(), offset, OnOutage::Fail)
    }

    /// Runs a listing. The timeout applies to each page, since a listing can be arbitrarily long.
    fn list_pages(
        &self,
        folder: &Path,
        start: &PathPart<'_>,
        offset: Option<&Path>,
        on_outage: OnOutage,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let bucket = self.listing.as_ref();
        let reader = PageReader {
            pages: pages::list(&self.objects, &self.backend, bucket, folder, start, offset),
            folder: folder.clone(),
            on_outage,
            has_timed_out: false,
            clock: Arc::clone(&self.clock),
            retrier: self.retrier.clone(),
            limiter: self.limiter.clone(),
        };
        let pages = stream::try_unfold(reader, |mut reader| async move {
            let page = reader.next_page().await?;
            Ok::<_, Error>(page.map(|page| (page, reader)))
        });
        pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed()
    }
}

/// Adds timeouts and retries to a listing. Owns its state, since a listing can outlive its borrow
/// of the transport.
struct PageReader {
    pages: Pages,
    folder: Path,
    on_outage: OnOutage,
    has_timed_out: bool,
    clock: Arc<dyn Clock>,
    retrier: ReadRetrier,
    /// Cleared after the first page, so only that page waits for a slot. Otherwise a listing in a
    /// busy process would queue again just to learn that it has ended. Holding the slot throughout
    /// could deadlock, because the caller reads objects while it lists them.
    limiter: Option<Arc<RequestLimiter>>,
}

impl PageReader {
    async fn next_page(&mut self) -> Result<Option<Vec<ObjectMeta>>> {
        let on_outage = if self.pages.can_repeat() { self.on_outage } else { OnOutage::Fail };
        let retrier = self.retrier.clone();
        let mut attempts = retrier.begin(on_outage);
        loop {
            let timeout = match on_outage {
                _ if self.has_timed_out => SLOW_LISTING_TIMEOUT,
                OnOutage::Retry => FIRST_LISTING_TIMEOUT,
                OnOutage::Fail => LISTING_TIMEOUT,
            };
            let error = match self.request_page(timeout).await {
                Ok(page) => {
                    self.limiter = None;
                    return Ok(page);
                }
                Err(error) => error.into_error_of_listing(&self.folder),
            };
            self.clock.sleep_until(attempts.on_failure(error)?).await;
        }
    }

    async fn request_page(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<Vec<ObjectMeta>>, RequestError> {
        let clock = &*self.clock;
        let _slot =
            wait_for_slot(self.limiter.as_deref(), Access::Read, clock, LISTING_TIMEOUT).await?;
        match clock::timeout(clock, timeout, self.pages.next()).await {
            Ok(answer) => answer.map_err(RequestError::classify_unobserved),
            Err(timed_out) => {
                self.has_timed_out = true;
                Err(RequestError::Indeterminate(timed_out.into()))
            }
        }
    }
}

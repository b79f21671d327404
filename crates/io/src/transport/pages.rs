//! Lists the objects with a given key prefix, one page at a time.
//!
//! [`ObjectStore::list`] only accepts whole folders, so finding `payments/1999` would mean listing
//! all payments. Starting at an offset and stopping after the last match would only work if
//! listings were sorted. However, the cloud APIs and our directory store accept any string as a
//! prefix, so we let the store do the filtering wherever possible.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::list::PaginatedListOptions;
use object_store::path::{Path, PathPart};
use object_store::{ObjectMeta, ObjectStore, Result};

use crate::backend::{Backend, Bucket, BucketListing};

type PageStream = BoxStream<'static, Result<Vec<ObjectMeta>>>;

/// A listing in progress. Each page takes at most one request, or a few file operations.
pub(super) struct Pages(Source);

enum Source {
    Bucket(BucketPages),
    /// A stream that hasn't yielded a page yet, and so can be reopened.
    Unopened(Box<dyn Fn() -> PageStream + Send>),
    Opened(PageStream),
}

impl Pages {
    /// Returns the next page, which may be empty, or `None` after the last page.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<ObjectMeta>>> {
        match &mut self.0 {
            Source::Bucket(pages) => pages.next().await,
            Source::Opened(stream) => stream.try_next().await,
            Source::Unopened(open) => {
                let mut stream = open();
                let page = stream.try_next().await?;
                self.0 = Source::Opened(stream);
                Ok(page)
            }
        }
    }

    /// Whether [`next`](Self::next) requests the same page again after it fails or is cancelled.
    ///
    /// False once a stream has yielded a page. The stream may simply end after an error, which
    /// would look like a complete listing. We can't resume from its last key either, because it may
    /// not be sorted.
    pub(super) fn can_repeat(&self) -> bool {
        !matches!(self.0, Source::Opened(_))
    }

    fn from_stream(open: impl Fn() -> PageStream + Send + 'static) -> Self {
        Self(Source::Unopened(Box::new(open)))
    }
}

/// Lists the objects under `folder`, in no particular order.
///
/// If the store supports it, this omits objects whose first key segment after `folder` doesn't
/// begin with `start`, and objects up to the key `offset`.
#[cfg_attr(windows, allow(unused, reason = "Windows has no store in a directory"))]
pub(super) fn list(
    objects: &Arc<dyn ObjectStore>,
    backend: &Backend,
    bucket: Option<&BucketListing>,
    folder: &Path,
    start: &PathPart<'_>,
    offset: Option<&Path>,
) -> Pages {
    let folder = folder.clone();
    if let Backend::Directory(directory) = backend {
        let directory = directory.clone();
        let start = start.as_ref().to_owned();
        return Pages::from_stream(move || directory.list_pages(&folder, &start));
    }
    let Some(listing) = bucket else {
        let objects = Arc::clone(objects);
        let offset = offset.cloned();
        return Pages::from_stream(move || {
            let listed = match &offset {
                Some(offset) => objects.list_with_offset(Some(&folder), offset),
                None => objects.list(Some(&folder)),
            };
            // In-memory and user-supplied stores don't expose pages, so treat each object as a
            // page.
            listed.map_ok(|object| vec![object]).boxed()
        });
    };

    let mut prefix = folder.to_string();
    if !prefix.is_empty() {
        prefix.push('/');
    }
    if !listing.needs_whole_folders {
        prefix.push_str(start.as_ref());
    }
    let offset = if listing.takes_offset { offset.map(Path::to_string) } else { None };
    Pages(Source::Bucket(BucketPages::new(listing, prefix, offset)))
}

/// The next page to request in a bucket listing.
enum NextPage {
    /// The first page, which starts after this key if one is given.
    First(Option<String>),
    /// The store's continuation token.
    After(String),
    None,
}

struct BucketPages {
    bucket: Arc<dyn Bucket>,
    prefix: String,
    next: NextPage,
}

impl BucketPages {
    fn new(listing: &BucketListing, prefix: String, offset: Option<String>) -> Self {
        Self { bucket: Arc::clone(&listing.bucket), prefix, next: NextPage::First(offset) }
    }

    /// Fetches the next page. The listing only advances once the page has arrived.
    async fn next(&mut self) -> Result<Option<Vec<ObjectMeta>>> {
        let mut options = PaginatedListOptions::default();
        match &self.next {
            NextPage::First(offset) => options.offset.clone_from(offset),
            NextPage::After(token) => options.page_token = Some(token.clone()),
            NextPage::None => return Ok(None),
        }
        let prefix = if self.prefix.is_empty() { None } else { Some(self.prefix.as_str()) };
        let page = self.bucket.list_paginated(prefix, options).await?;

        // Stores may return short or empty pages, so only the token shows whether there are more.
        // Treat an empty token as the end, since sending it would restart the listing.
        self.next = match page.page_token {
            Some(token) if !token.is_empty() => NextPage::After(token),
            _ => NextPage::None,
        };
        Ok(Some(page.result.objects))
    }
}

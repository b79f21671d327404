//! Lists the objects whose keys begin with some text, one page at a time.
//!
//! [`ObjectStore::list`] only takes whole folders. To find `payments/1999` with it, we would list
//! all payments. Starting at an offset and stopping after the last match would only be right where
//! listings are sorted. But the clouds themselves take any text as the prefix of a listing, and so
//! does our directory store, so we leave the choice to them wherever we can.

use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::list::PaginatedListOptions;
use object_store::path::{Path, PathPart};
use object_store::{ObjectMeta, ObjectStore, Result};

use crate::storage::backend::{Backend, Bucket, BucketListing};

/// Each page takes at most one request, or a few file operations. A page may be empty.
pub(super) type Pages = BoxStream<'static, Result<Vec<ObjectMeta>>>;

/// Lists the objects below `folder`, in any order. If the store is able to, it leaves out those
/// whose next part of the key does not begin with `start`, and those up to the key `offset`.
pub(super) fn list(
    objects: &dyn ObjectStore,
    backend: &Backend,
    bucket: Option<&BucketListing>,
    folder: &Path,
    start: &PathPart<'_>,
    offset: Option<&Path>,
) -> Pages {
    if let Backend::Directory(directory) = backend {
        return directory.list_pages(folder, start.as_ref());
    }
    let Some(listing) = bucket else {
        let listed = match offset {
            Some(offset) => objects.list_with_offset(Some(folder), offset),
            None => objects.list(Some(folder)),
        };
        // We cannot see the pages of memory or of the caller's own store, so each object is one.
        return listed.map_ok(|object| vec![object]).boxed();
    };

    let mut prefix = folder.to_string();
    if !prefix.is_empty() {
        prefix.push('/');
    }
    if !listing.needs_whole_folders {
        prefix.push_str(start.as_ref());
    }
    let offset = if listing.takes_offset { offset.map(Path::to_string) } else { None };
    list_bucket(Arc::clone(&listing.bucket), prefix, None, offset)
}

/// Whether a bucket that lists in order shows an object at `key`. The cost does not depend on how
/// many others are beside it.
pub(super) async fn shows(listing: &BucketListing, key: &Path) -> Result<bool> {
    // Of all keys that begin like this one, it comes first. We ask for two, because MinIO may answer
    // a listing of one by a read, and it is a read that the caller doubts.
    let mut pages = list_bucket(Arc::clone(&listing.bucket), key.to_string(), Some(2), None);
    while let Some(page) = pages.try_next().await? {
        if let Some(first) = page.first() {
            return Ok(first.location == *key);
        }
    }
    Ok(false)
}

/// The page that a listing of a bucket asks for next.
enum NextPage {
    /// It starts after this key, if there is one.
    First(Option<String>),
    /// The store's token for the rest of the listing.
    After(String),
    None,
}

fn list_bucket(
    bucket: Arc<dyn Bucket>,
    prefix: String,
    max_keys: Option<usize>,
    offset: Option<String>,
) -> Pages {
    let fetch = move |next| fetch_page(Arc::clone(&bucket), prefix.clone(), max_keys, next);
    stream::try_unfold(NextPage::First(offset), fetch).boxed()
}

/// Returns the page and what follows it, or `None` after the last page.
async fn fetch_page(
    bucket: Arc<dyn Bucket>,
    prefix: String,
    max_keys: Option<usize>,
    next: NextPage,
) -> Result<Option<(Vec<ObjectMeta>, NextPage)>> {
    let (offset, page_token) = match next {
        NextPage::First(offset) => (offset, None),
        NextPage::After(token) => (None, Some(token)),
        NextPage::None => return Ok(None),
    };
    let prefix = if prefix.is_empty() { None } else { Some(prefix.as_str()) };
    let options =
        PaginatedListOptions { offset, page_token, max_keys, ..PaginatedListOptions::default() };
    let page = bucket.list_paginated(prefix, options).await?;

    // Only the token tells whether there is more, because a store may send short and empty pages.
    // An empty token would ask for the first page again.
    let next = match page.page_token {
        Some(token) if !token.is_empty() => NextPage::After(token),
        _ => NextPage::None,
    };
    Ok(Some((page.result.objects, next)))
}

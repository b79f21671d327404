//! Tests a directory store as seen through a network file system's cache. Directory stores wait in
//! real time.

use std::fs;
use std::path::{Path, PathBuf};

use futures::future::join;
use leaselock::{ErrorKind, open};
use leaselock_test_support::clock::eventually_async;
use leaselock_test_support::timing::seconds;

fn entry(folder: &Path, part: &str) -> PathBuf {
    let mut entries = fs::read_dir(folder).expect("is there").map(|entry| entry.expect("is read"));
    entries.find(|entry| entry.file_name().to_string_lossy().contains(part)).expect(part).path()
}

/// The cached listing of a ticket still names a version that no longer exists.
#[tokio::test]
async fn cached_view_of_a_share_is_no_corruption() {
    let folder = tempfile::tempdir().expect("is made");
    let url = format!("file://{}", folder.path().display());
    let store = open(&url).await.expect("opens");
    let first = store.lock("x").acquire().await.expect("acquires");
    let waiter = open(&url).await.expect("opens").lock("x").fair().ttl(seconds(60));
    let releases = async {
        let has_waiter = async || !store.waiters("").await.expect("lists").is_empty();
        eventually_async("the waiter is in the queue", has_waiter).await;
        first.release().await.expect("releases");
    };
    let (held, ()) = join(waiter.acquire(), releases).await;
    let _held = held.expect("acquires");
    assert!(waiter.inspect().await.expect("reads").holders[0].ticket.is_some());

    let ticket = entry(&folder.path().join(".leaselock/queue/x.lock"), ".ticket");
    fs::remove_file(entry(&ticket, "v.")).expect("is removed");
    let error = open(&url).await.expect("opens").lock("x").try_acquire().await.err();
    let is_corruption =
        error.as_ref().is_some_and(|error| error.kind() == ErrorKind::UnreadableRecord);
    assert!(!is_corruption, "{error:?}");
}

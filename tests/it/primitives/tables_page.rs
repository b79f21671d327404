//! Tests the example "A table with a manifest" in the documentation of `leaselock::fencing`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::future::try_join_all;
use leaselock::once::Forget;
use leaselock::{ErrorKind, LockGuard, Store};
use object_store::local::LocalFileSystem;

async fn load_day(store: &Store, day: &str, rows: Vec<u8>) -> io::Result<()> {
    let commit = async |guard: &LockGuard| {
        let fence = guard.fence(&store.objects());
        // From here on, an earlier holder can no longer write the manifest.
        let mut manifest = fence.claim("orders/manifest.json").await?;
        let mut files: BTreeMap<String, String> = match manifest.bytes() {
            Some(json) => serde_json::from_slice(json)?,
            None => BTreeMap::new(),
        };

        let file = format!("orders/{day}-{}.csv", guard.token());
        fence.put_new(file.as_str(), rows).await?;
        // A repetition replaces the day's file, so it doubles no row.
        files.insert(day.to_owned(), file);
        manifest.put(serde_json::to_vec(&files)?).await?;
        io::Result::Ok(())
    };

    let table = store.rwlock("orders").writer();
    store.once(format!("loads/{day}")).run(async |_| table.with(commit).await).await?;
    Ok(())
}

/// Returns the contents of the manifest's files, ordered by day.
async fn rows_of(store: &Store) -> Vec<String> {
    let read = async |path: &str| {
        store.objects().read(path).await.expect("reads").expect("exists").into_bytes()
    };
    let files: BTreeMap<String, String> =
        serde_json::from_slice(&read("orders/manifest.json").await).expect("is a manifest");
    let mut rows = Vec::new();
    for file in files.values() {
        rows.push(String::from_utf8_lossy(&read(file).await).into_owned());
    }
    rows
}

#[tokio::test]
async fn writers_lose_no_day_and_double_none() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let writers = ["1", "2", "3", "1", "2", "3"].map(|day| {
        let store = store.clone();
        tokio::spawn(async move { load_day(&store, day, day.into()).await.expect("loads") })
    });
    try_join_all(writers).await.expect("do not panic");
    assert_eq!(rows_of(&store).await, ["1", "2", "3"]);

    load_day(&store, "2", "skipped".into()).await.expect("is done");
    // Simulate a crash after the commit, but before the key was recorded as done.
    store.once("loads/3").forget(Forget::force()).await.expect("is done");
    load_day(&store, "3", "again".into()).await.expect("loads");
    assert_eq!(rows_of(&store).await, ["1", "2", "again"]);
}

#[tokio::test]
async fn load_that_fails_is_not_done() {
    let store = leaselock::open("memory:///").await.expect("opens");
    store.objects().put_new("orders/manifest.json", "no JSON").await.expect("writes");

    assert!(load_day(&store, "1", "1".into()).await.is_err());
    assert_eq!(store.once("loads/1").inspect().await.expect("reads").attempts, 1);
}

#[tokio::test]
async fn local_file_system_is_refused_with_the_remedy() {
    let folder = tempfile::tempdir().expect("is made");
    let local = LocalFileSystem::new_with_prefix(folder.path()).expect("is there");
    let store = Store::from_object_store(Arc::new(local)).open().await.expect("opens");

    let error = store.lock("a").acquire().await.expect_err("cannot update conditionally");
    assert_eq!(error.kind(), ErrorKind::UnfitStore);
    assert_eq!(format!("{error:#}").matches("file:///var").count(), 1, "{error:#}");

    let report = serde_json::json!(store.diagnose().await.expect("ends"));
    assert!(report["features"].to_string().contains("file:///var"), "{report}");
    assert!(!report["findings"].to_string().contains("file:///var"), "{report}");
}

//! Four threads increment a shared counter using compare-and-swap, so no increment is lost.
//!
//! `cargo run -p leaselock-directory --example counter`

use futures::executor::block_on;
use leaselock_directory::DirectoryStore;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    let root = tempfile::tempdir()?;
    let (store, key) = (DirectoryStore::open(root.path())?, Path::parse("counter")?);
    block_on(store.put(&key, "0".into()))?;
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| println!("{}", block_on(increment(&store, &key)).expect("increments")));
        }
    });
    assert_eq!(block_on(increment(&store, &key))?, 5);
    Ok(())
}

async fn increment(store: &DirectoryStore, key: &Path) -> Result<u64> {
    loop {
        let found = store.get(key).await?;
        let mode =
            PutMode::Update(UpdateVersion { e_tag: found.meta.e_tag.clone(), version: None });
        let next = std::str::from_utf8(&found.bytes().await?)?.parse::<u64>()? + 1;
        match store.put_opts(key, next.to_string().into(), mode.into()).await {
            Ok(_) => return Ok(next),
            // Another writer got there first. Read the new value and retry.
            Err(Error::Precondition { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

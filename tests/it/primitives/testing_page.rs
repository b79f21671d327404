//! Tests the Rust example in `docs/tasks/testing.md`, and the same code with a busy lock.

use std::time::Duration;

use leaselock::testing::FakeStore;
use leaselock::{ErrorKind, Store};

/// The code under test.
async fn export(store: &Store, job: impl Future<Output = ()>) -> leaselock::Result<()> {
    let guard = store.lock("export").acquire_timeout(Duration::from_secs(60)).await?;
    guard.run(job).await?; // Drops the job if the lease is lost.
    guard.release().await?;
    Ok(())
}

#[tokio::test]
async fn export_stops_when_its_lease_is_lost() {
    let fake = FakeStore::new();
    let work = async { fake.lose_lease("export").await.unwrap() };

    let error = export(fake.store(), work).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn export_gives_up_if_another_one_runs() {
    let fake = FakeStore::new().skip_waits();
    let _busy = fake.make_busy("export").await.unwrap();

    let error = export(fake.store(), async {}).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Busy);
}

//! Tests the `timeout` setter of each primitive that has a `with` method.

use std::time::Duration;

use leaselock::quorum::Quorum;
use leaselock::testing::FakeStore;
use leaselock::{Error, ErrorKind};

const LIMIT: Duration = Duration::from_secs(60);

async fn never<G>(_: &G) -> Result<(), Error> {
    panic!("the work has run")
}

#[tokio::test(start_paused = true)]
async fn with_gives_up_after_the_timeout() {
    let fake = FakeStore::new();
    let (own, other) = (fake.store(), fake.other_process());
    let _lock = other.lock("a").acquire().await.unwrap();
    let _writer = other.rwlock("b").writer().acquire().await.unwrap();
    let _permit = other.semaphore("c", 1).permits(1).acquire().await.unwrap();

    for lock in [
        own.lock("a").timeout(LIMIT),
        own.rwlock("b").timeout(LIMIT).reader(),
        own.rwlock("b").timeout(LIMIT).writer(),
        own.semaphore("c", 1).timeout(LIMIT).permits(1),
    ] {
        let began = own.clock().now();
        assert_eq!(lock.with(never).await.unwrap_err().kind(), ErrorKind::Busy);
        assert!((LIMIT..LIMIT * 2).contains(&own.clock().now().since(began)), "{lock:?}");
    }

    let locks = own.lock_all(["a", "z"]).timeout(LIMIT);
    assert_eq!(locks.with(never).await.unwrap_err().kind(), ErrorKind::Busy);
}

#[tokio::test]
async fn quorum_has_a_timeout_too() {
    let open = async |name| leaselock::open(&format!("memory:///{name}")).await.unwrap();
    let stores = futures::future::join_all(["x", "y", "z"].map(open)).await;
    let lock = Quorum::new(stores).unwrap().lock("a").timeout(Duration::ZERO);
    let _held = lock.acquire().await.unwrap();

    assert_eq!(lock.with(never).await.unwrap_err().kind(), ErrorKind::Busy);
}

#[tokio::test(start_paused = true)]
async fn timeout_limits_neither_the_work_nor_a_call_with_its_own() {
    let fake = FakeStore::new();
    let lock = fake.store().lock("a").timeout(Duration::from_secs(1));
    lock.with(async |_| fake.store().sleep(LIMIT).await).await.unwrap();

    let busy = fake.make_busy("a").await.unwrap();
    let release = async {
        fake.advance(LIMIT).await;
        drop(busy);
    };
    assert!(tokio::join!(lock.acquire_timeout(None), release).0.is_ok());
}

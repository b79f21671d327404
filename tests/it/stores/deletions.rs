//! Tests that every deletion is a plain `DELETE`, never a batch. Batch deletes need an extra
//! permission on Azure, and OneLake rejects them. On Google they use a different API, which a
//! gateway may not offer.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::TryStreamExt;
use leaselock::Store;
use leaselock_test_support::clock::{eventually, eventually_async};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_http_store;
use leaselock_test_support::proxy::{Fault, FaultProxy};
use leaselock_test_support::test_store::TestStore;

on_every_http_store!(
    test_store => test_store;
    queue_works_where_batches_are_refused,
);

/// A ticket's key contains its lock's name, so the ticket's URL and signature have to encode these
/// characters.
const NAME: &str = "pay/Zoë & 100% +x=y?#";

/// Has a waiter join a held lock's queue, take its turn and leave.
async fn take_a_turn(test_store: &TestStore, proxy: &FaultProxy, url: &str) {
    let holder = test_store.open().await.lock(NAME).acquire().await.expect("acquires");
    let store = Store::builder(url).check_preconditions(false).open().await.expect("opens");

    let lock = store.lock(NAME).fair();
    let has_ticket =
        || proxy.log().iter().any(|it| it.method == "PUT" && it.path.contains("queue"));
    let turn = async { lock.acquire().await.expect("gets its turn") };
    let release = async {
        eventually("the waiter has a ticket", has_ticket).await;
        holder.release().await.expect("releases");
    };
    let (guard, ()) = tokio::join!(turn, release);
    guard.release().await.expect("releases");

    let is_deleted = async || tickets(test_store).await == 0;
    eventually_async("the ticket is deleted", is_deleted).await;
}

async fn tickets(test_store: &TestStore) -> usize {
    let listing = test_store.object_store().list(Some(&test_store.path(".leaselock/queue")));
    listing.try_collect::<Vec<_>>().await.expect("lists").len()
}

async fn queue_works_where_batches_are_refused(test_store: TestStore) {
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(|request| match request.method.as_str() {
        "POST" => Fault::Status(403),
        _ => Fault::Pass,
    });

    take_a_turn(&test_store, &proxy, &url).await;

    // There are at least two, because a process deletes a non-existent ticket before it creates its
    // first one.
    assert!(proxy.requests("DELETE") >= 2, "{:?}", proxy.log());
    assert_eq!(proxy.requests("POST"), 0);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn login_page_does_not_acknowledge_a_deletion() {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let is_logged_out = AtomicBool::new(false);
    proxy.plan(move |request| match request.method.as_str() {
        "PUT" if request.path.contains("queue") => {
            is_logged_out.store(true, Ordering::SeqCst);
            Fault::Pass
        }
        "DELETE" if is_logged_out.swap(false, Ordering::SeqCst) => Fault::Page(200),
        _ => Fault::Pass,
    });

    take_a_turn(&test_store, &proxy, &url).await;

    assert!(proxy.log().iter().any(|entry| entry.fault == "Page"));
}

//! Tests sending more concurrent requests than a store allows in flight.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use leaselock::{ErrorKind, Store, TaskRuntime};
use leaselock_test_support::clock::{ManualClock, eventually};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::Fault;
use leaselock_test_support::test_store::TestStore;

/// Returns how many writes may be in flight, not counting holders' writes, as described in
/// `limit.rs`.
fn max_writes() -> usize {
    #[cfg(unix)]
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(windows)]
    let limit = None;
    let descriptors = limit.unwrap_or(u64::MAX);
    (descriptors / 8).clamp(16, 256) as usize / 4 * 3
}

#[tokio::test]
async fn max_requests_is_checked_when_the_store_is_opened() {
    let bucket =
        |value| format!("s3://b?aws_region=r&aws_skip_signature=true&max_requests={value}");
    leaselock::open(&bucket("200")).await.expect("opens");
    for value in ["15", "4097", "-1", "many", "1.5", ""] {
        let error = leaselock::open(&bucket(value)).await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::InvalidUrl);
        assert!(error.message().contains("max_requests must be an integer from 16 to 4096"));
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn crowd_of_writes_waits_without_timing_out_and_delays_no_renewal_or_check() {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let clock = ManualClock::new();
    let store = Store::builder(url).check_preconditions(false).runtime(TaskRuntime::Current);
    let store = store.clock(Arc::new(clock.clone())).open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");

    proxy.plan(|request| match request.path.contains("/crowd/") {
        true => Fault::CommitThenHold,
        false => Fault::Pass,
    });
    let answered = |part| proxy.log().iter().filter(|entry| entry.path.contains(part)).count();
    let (wave, objects) = (max_writes(), store.objects());
    let writes = (0..wave + 20).map(|number| objects.put_new(format!("crowd/{number}"), "1"));

    let steps = async {
        eventually("the slots are full", || proxy.held_responses() >= wave).await;
        guard.renew().await.expect("a renewal has slots of its own");
        tokio::select! {
            _ = store.diagnose() => {}
            () = eventually("the check needs no slots", || answered(".leaselock/") > 3) => {}
        }
        assert_eq!(proxy.held_responses(), wave, "the other writes wait");

        // Each wave takes 4 s, so the second wave finishes later than a single request's 5 s
        // timeout.
        clock.advance(Duration::from_secs(4));
        proxy.release_responses();
        let is_second_wave_held = || answered("/crowd/") == wave && proxy.held_responses() == 20;
        eventually("the second wave is sent", is_second_wave_held).await;
        clock.pass(Duration::from_secs(4)).await;
        proxy.pass();
        proxy.release_responses();
    };
    let (written, ()) = tokio::join!(try_join_all(writes), steps);

    written.expect("all are written");
    assert_eq!(answered("/crowd/"), wave + 20, "no write was repeated or read back");
}

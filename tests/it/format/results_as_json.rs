//! Tests that results serialise to the same JSON shapes, whichever method returned them.

use leaselock::quorum::Quorum;
use leaselock::{Break, Store};
use leaselock_test_support::bucket::Bucket;
use serde_json::{Value, json};

async fn memory() -> Store {
    leaselock::open("memory:///").await.expect("opens")
}

/// Returns the first holder of `name`, as `inspect` reports it.
async fn holder(store: &Store, name: &str) -> Value {
    json!(store.lock(name).inspect().await.expect("reads").holders[0])
}

#[tokio::test]
async fn leader_has_the_owner_and_the_time_of_its_holder() {
    let store = memory().await;
    let election = store.election("x").owner("ada");
    let _leadership = election.campaign().await.expect("is elected");

    let of_leader = holder(&store, "x").await;
    let leader = json!({
        "term": of_leader["token"],
        "id": of_leader["id"],
        "owner": of_leader["owner"],
        "payload": null,
        "since": of_leader["acquired_at"],
    });
    assert_eq!(json!(election.leader().await.expect("reads")), leader);
}

#[tokio::test]
async fn durations_are_milliseconds_and_times_are_text() {
    let store = memory().await;
    let guard = store.lock("detached").auto_renew(false).acquire().await.expect("is free");
    let lease = json!(guard.detach().await.expect("detaches"));
    assert_eq!(lease["holder"], holder(&store, "detached").await["id"]);
    assert_eq!(lease["ttl_ms"], 30_000);
    assert!(lease["expires_at"].as_str().is_some_and(|time| time.ends_with('Z')), "{lease}");

    let _guard = store.lock("x").acquire().await.expect("is free");
    let former = holder(&store, "x").await;
    let broken = json!(store.lock("x").break_lease(Break::force()).await.expect("breaks"));
    assert_eq!(broken["holder"]["owner"], former["owner"]);
    assert_eq!(broken["pending_ms"], 30_000);

    assert_eq!(
        json!(memory().await.shutdown().await),
        json!({ "released": 0, "unconfirmed": 0, "in_use": 0 })
    );
}

#[tokio::test]
async fn member_of_a_quorum_has_its_record_or_its_problem() {
    let down = Bucket::in_memory();
    down.fail_gets(true);
    let unreadable = Store::from_object_store(down.as_store()).open().await.expect("opens");
    let lock =
        Quorum::new([memory().await, memory().await, unreadable]).expect("are three").lock("x");

    let info = json!(lock.inspect().await.expect("has a majority"));

    let [answered, failed] = [&info["members"][1], &info["members"][2]];
    assert!(answered["lock"]["state"] == "absent" && answered["problem"].is_null(), "{info}");
    assert!(failed["lock"].is_null() && failed["problem"].is_string(), "{info}");
}

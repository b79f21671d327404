//! The access policies of `docs/policies/`. Each role works on a store that grants exactly what its
//! policy says, and needs all of it. `rules.rs` interprets the files. Only a test with a cloud account could
//! show how the clouds themselves read them.

mod rules;
mod store;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::inspect::LockState;
use leaselock::prune::{PruneOptions, PruneReport};
use leaselock::{Break, ErrorKind, LockGuard, Store};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::eventually_async;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use serde_json::Value;
use tokio::task::JoinHandle;

use rules::{Aws, Azure, Google, Request, Rules};
use store::PolicyStore;

const PREFIX: &str = "PREFIX";

fn folder() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/policies")
}

fn text(file: &str) -> String {
    let path = folder().join(file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn json(file: &str) -> Value {
    serde_json::from_str(&text(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The policies of a role on each cloud, by a name for messages.
fn policies_of(role: &str) -> Vec<(String, Arc<dyn Rules>)> {
    // Google and Azure grant a role on a whole bucket or container, not on one application. Operators use the
    // holder's role there.
    let of_bucket = if role == "operator" { "holder" } else { role };
    let aws = json(&format!("aws/{role}.json"));
    let google = json(&format!("gcp/{of_bucket}.json"));
    let azure = json(&format!("azure/{of_bucket}.json"));
    vec![
        (format!("aws {role}"), Arc::new(Aws::new(&[&aws]))),
        (format!("aws {role}, bucket"), Arc::new(Aws::new(&[&aws, &json("aws/bucket.json")]))),
        (format!("gcp {role}"), Arc::new(Google::new(&google, None))),
        (
            format!("gcp {role}, prefix"),
            Arc::new(Google::new(&google, Some(&json("gcp/condition.json")))),
        ),
        (format!("azure {role}"), Arc::new(Azure::new(&azure, None))),
        (
            format!("azure {role}, condition"),
            Arc::new(Azure::new(&azure, Some(&text("azure/condition.txt")))),
        ),
    ]
}

async fn open(objects: &PolicyStore) -> Store {
    let builder = Store::from_object_store(Arc::new(objects.clone())).prefix(PREFIX);
    builder.conditional_delete(Arc::new(objects.clone())).open().await.expect("opens")
}

/// Uses every kind of lock.
async fn work_as_holder(store: &Store) -> leaselock::Result<()> {
    let lock = store.lock("APP/nightly");
    let guard = lock.acquire().await?;
    guard.renew().await?;
    assert!(lock.try_acquire().await.unless_busy()?.is_none(), "it is held");
    lock.inspect().await?;
    guard.release().await?;
    store.lock_all(["APP/a", "APP/b"]).acquire().await?.release().await?;
    store.lock("APP/fair").fair().acquire().await?.release().await?;
    store.rwlock("APP/table").reader().acquire().await?.release().await?;
    store.semaphore("APP/licences", 2).permits(1).acquire().await?.release().await?;
    store.election("APP/leader").campaign().await?.resign().await?;
    store.latch("APP/latch", 1).arrive_and_wait("only").await?;
    store.latch("APP/closed", 2).arrive("first").await?;
    store.barrier("APP/barrier", 1).wait(0, "only").await?;
    let once = store.once("APP/close").run(async |_| Ok::<_, ()>(7)).await?;
    assert!(matches!(once, leaselock::once::Outcome::Ran(7)));
    let session = store.session().open().await?;
    session.lock("APP/under").acquire().await?.release().await?;
    session.close().await?;
    store.shutdown().await;
    Ok(())
}

/// Another process with the same rights joins the queue of a lock that `store` holds.
async fn join_queue(
    store: &Store,
    objects: &PolicyStore,
) -> leaselock::Result<(LockGuard, JoinHandle<leaselock::Result<LockGuard>>)> {
    let lock = store.lock("APP/queued");
    let held = lock.acquire().await?;
    let other = open(objects).await.lock("APP/queued").fair();
    let waiting = tokio::spawn(async move { other.acquire().await });
    let has_joined = async || {
        waiting.is_finished() || lock.inspect().await.is_ok_and(|info| !info.waiters.is_empty())
    };
    eventually_async("the waiter has a ticket", has_joined).await;
    Ok((held, waiting))
}

/// Creates, lists, reads and deletes a ticket.
async fn work_as_waiter(objects: &PolicyStore) -> leaselock::Result<()> {
    let store = open(objects).await;
    let (held, waiting) = join_queue(&store, objects).await?;
    held.release().await?;
    let next = waiting.await.expect("no panic")?;
    assert!(store.lock("APP/queued").try_acquire().await.is_busy());
    next.release().await?;
    Ok(())
}

/// The requests of `ls`, `show` and `history`.
async fn work_as_observer(store: &Store) -> leaselock::Result<()> {
    let locks: Vec<_> = store.listing("").only_locks().records().try_collect().await?;
    assert!(locks.len() > 5, "there are locks to see: {}", locks.len());
    let below: Vec<_> = store
        .listing("APP/")
        .only_locks()
        .names()
        .map_ok(|listed| listed.name)
        .try_collect()
        .await?;
    assert_eq!(below.len(), locks.len());
    store.lock("APP/nightly").inspect().await?;
    store.lock("APP/never-used").inspect().await?;
    store.once("APP/close").inspect().await?;
    store.latch("APP/latch", 1).inspect().await?;
    assert_eq!(store.latch("APP/closed", 2).inspect().await?.arrived, 1);
    assert!(store.election("APP/leader").leader().await?.is_none());
    Ok(())
}

/// The requests of `break`, `break --once` and `doctor`.
async fn work_as_operator(store: &Store, holder: &Store) -> leaselock::Result<()> {
    work_as_observer(store).await?;
    let held = holder.lock("APP/nightly").acquire().await?;
    let order = Break::expecting(held.token()).reason("hangs");
    store.lock("APP/nightly").break_lease(order).await?;
    // This holder has a session, which a break ends as well.
    let session = holder.session().open().await?;
    let held = session.rwlock("APP/table").reader().acquire().await?;
    store.lock("APP/table").break_lease(Break::force()).await?;
    drop(held);
    store.once("APP/close").forget(leaselock::once::Forget::force()).await?;
    assert!(store.diagnose().await?.is_fit());
    store.shutdown().await;
    Ok(())
}

/// A store with the records of `work_as_holder`, and a holder on it without restrictions.
async fn store_with_locks() -> (Arc<InMemory>, Store) {
    let objects = Arc::new(InMemory::new());
    let anything: Arc<dyn Rules> = Arc::new(rules::AllowAll);
    let store = open(&PolicyStore::new(Arc::clone(&objects), anything)).await;
    work_as_holder(&open(&PolicyStore::new(Arc::clone(&objects), Arc::new(rules::AllowAll))).await)
        .await
        .expect("holds");
    (objects, store)
}

/// Fails if the policy refused a request, or grants a permission that no request needed.
fn assert_exact(what: &str, objects: &PolicyStore, rules: &dyn Rules) {
    assert_eq!(objects.refused(), [""; 0], "{what}: refused");
    assert_eq!(rules.unused(), BTreeSet::new(), "{what}: granted without need");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_policy_grants_exactly_what_holders_need() {
    for (what, rules) in policies_of("holder") {
        let objects = PolicyStore::new(Arc::new(InMemory::new()), Arc::clone(&rules));
        let held = work_as_holder(&open(&objects).await).await;
        held.unwrap_or_else(|error| panic!("{what}: {error}"));
        work_as_waiter(&objects).await.unwrap_or_else(|error| panic!("{what}: {error}"));
        // The permission to list is needed because a read of an absent object is denied without it.
        assert_exact(&what, &objects, &*rules);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observer_policy_grants_exactly_what_observers_need() {
    for (what, rules) in policies_of("observer") {
        let (inner, holder) = store_with_locks().await;
        let unrestricted = PolicyStore::new(Arc::clone(&inner), Arc::new(rules::AllowAll));
        let (_held, waiting) = join_queue(&holder, &unrestricted).await.expect("waits");
        let objects = PolicyStore::new(inner, Arc::clone(&rules));
        let store = open(&objects).await;
        work_as_observer(&store).await.unwrap_or_else(|error| panic!("{what}: {error}"));
        let queued = store.lock("APP/queued").inspect().await.expect("reads");
        assert_eq!(queued.waiters.len(), 1, "{what}");
        waiting.abort();
        assert_exact(&what, &objects, &*rules);
        for refused in [
            store.lock("APP/nightly").try_acquire().await.map(drop),
            store.lock("APP/nightly").break_lease(Break::force()).await.map(drop),
        ] {
            let error = refused.expect_err("observers change nothing");
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{what}: {error}");
        }
        assert_eq!(objects.written(), 0, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_policy_grants_exactly_what_operators_need() {
    for (what, rules) in policies_of("operator") {
        let (inner, holder) = store_with_locks().await;
        let objects = PolicyStore::new(inner, Arc::clone(&rules));
        let done = work_as_operator(&open(&objects).await, &holder).await;
        done.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_exact(&what, &objects, &*rules);
        holder.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruner_policy_grants_exactly_what_pruners_need() {
    let (inner, _) = store_with_locks().await;
    let holder = open(&PolicyStore::new(Arc::clone(&inner), Arc::new(rules::AllowAll))).await;
    holder.once("APP/close").forget(leaselock::once::Forget::force()).await.expect("has a result");
    let rules = Arc::new(Aws::new(&[&json("aws/pruner.json"), &json("aws/bucket.json")]));
    let objects = PolicyStore::new(inner, Arc::clone(&rules) as Arc<dyn Rules>);
    let store = open(&objects).await;

    // Even without a least age, a record has to be older than the margin of the store's clock.
    let options = PruneOptions::new().allow_any_age().older_than(Duration::ZERO);
    let has_pruned_all = async || {
        let PruneReport { unfit, .. } = store.prune("", &options).await.expect("is permitted");
        assert!(unfit.is_none(), "{unfit:?}");
        let lock = holder.lock("APP/nightly").inspect().await.expect("reads");
        let key = holder.once("APP/close").inspect().await.expect("reads");
        lock.state == LockState::Absent && key.state == LockState::Absent
    };
    eventually_async("a lock and a key are deleted", has_pruned_all).await;

    assert_exact("aws pruner", &objects, &*rules);
}

#[tokio::test]
async fn bucket_policy_refuses_to_delete_or_overwrite_records() {
    let anything = serde_json::json!({
        "Version": "2012-10-17",
        "Statement": [{ "Effect": "Allow", "Action": "s3:*", "Resource": "*" }],
    });
    let rules = Aws::new(&[&anything, &json("aws/bucket.json")]);
    let (inner, _) = store_with_locks().await;
    let objects = PolicyStore::new(inner, Arc::new(rules));
    for key in ["PREFIX/APP/nightly.lock", "PREFIX/APP/close.once"] {
        let key = object_store::path::Path::from(key);
        assert!(objects.get(&key).await.is_ok(), "{key} is there");
        assert!(objects.delete(&key).await.is_err(), "{key} was deleted");
        let body = PutPayload::from_static(b"{}");
        assert!(objects.put(&key, body).await.is_err(), "{key} was overwritten");
    }
    let elsewhere = object_store::path::Path::from("reports/today.csv");
    objects.put(&elsewhere, PutPayload::from_static(b"1")).await.expect("is not a record");
    objects.delete(&elsewhere).await.expect("is not a record");
}

#[test]
fn only_the_pruner_deletes_records_and_only_on_a_condition() {
    let administrator = serde_json::json!({
        "Statement": [{ "Effect": "Allow", "Action": "s3:*", "Resource": "*" }],
    });
    let azure = Azure::new(&json("azure/holder.json"), Some(&text("azure/condition.txt")));
    // Google is missing, because there every role that may replace an object may also delete it.
    let roles: [(&str, Box<dyn Rules>, bool); 5] = [
        ("aws pruner", Box::new(Aws::new(&[&json("aws/pruner.json")])), true),
        ("aws bucket", Box::new(Aws::new(&[&administrator, &json("aws/bucket.json")])), true),
        ("aws holder", Box::new(Aws::new(&[&json("aws/holder.json")])), false),
        ("aws operator", Box::new(Aws::new(&[&json("aws/operator.json")])), false),
        ("azure holder", Box::new(azure), false),
    ];

    for (role, rules, may_prune) in roles {
        for key in ["PREFIX/APP/nightly.lock", "PREFIX/APP/close.once"] {
            assert_eq!(rules.permits(&Request::DeleteIf, key), may_prune, "{role}: {key}");
            for request in [Request::Delete, Request::DeleteAnyVersion, Request::DeleteVersion] {
                assert!(!rules.permits(&request, key), "{role}: {request:?} {key}");
            }
        }
        let ticket = "PREFIX/.leaselock/queue/APP/nightly.lock/waiter.session";
        assert!(rules.permits(&Request::Delete, ticket), "{role}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_without_permission_to_delete() {
    let mut policy = json("aws/holder.json");
    let statements = policy["Statement"].as_array_mut().expect("has statements");
    statements.retain(|statement| statement["Action"] != "s3:DeleteObject");
    let inner = Arc::new(InMemory::new());
    let objects = PolicyStore::new(Arc::clone(&inner), Arc::new(Aws::new(&[&policy])));
    work_as_holder(&open(&objects).await).await.expect("holds");
    let left: Vec<_> = inner.list(None).try_collect().await.expect("lists");
    let left: Vec<_> = left.iter().map(|meta| meta.location.as_ref()).collect();
    let scratch = left.iter().filter(|key| key.starts_with("PREFIX/.leaselock/"));
    assert!(scratch.count() > 1, "{left:?}");
    assert!(objects.refused().iter().all(|ask| ask.starts_with("Delete")), "{left:?}");
}

/// This is why the holder's policy has no condition on the prefix of a listing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_without_permission_to_list_is_denied() {
    let condition = serde_json::json!({ "StringLike": { "s3:prefix": "PREFIX/*" } });
    for condition in [None, Some(condition)] {
        let mut policy = json("aws/holder.json");
        let statements = policy["Statement"].as_array_mut().expect("has statements");
        match &condition {
            None => statements.retain(|statement| statement["Action"] != "s3:ListBucket"),
            Some(condition) => statements[0]["Condition"] = condition.clone(),
        }
        let rules: Arc<dyn Rules> = Arc::new(Aws::new(&[&policy]));
        let listed = rules.permits(&Request::List, "PREFIX/");
        assert_eq!(listed, condition.is_some(), "listing below the prefix");
        let objects = PolicyStore::new(Arc::new(InMemory::new()), rules);
        let error = open(&objects).await.lock("APP/new").acquire().await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    }
}

#[test]
fn every_policy_is_well_formed_and_named_in_the_guide() {
    let guide = folder().join("../OPERATIONS.md");
    let guide = std::fs::read_to_string(guide).expect("there is a guide");
    let mut files = 0;
    for cloud in ["aws", "gcp", "azure"] {
        for entry in std::fs::read_dir(folder().join(cloud)).expect("is a folder") {
            let name = entry.expect("is readable").file_name().into_string().expect("is text");
            let file = format!("{cloud}/{name}");
            assert!(guide.contains(&format!("policies/{file}")), "the guide does not name {file}");
            files += 1;
            match name.as_str() {
                "lifecycle.json" => assert_only_old_versions_expire(&file),
                name if name.ends_with(".json") => assert_well_formed(cloud, &file),
                _ => assert!(rules::has_placeholders(&text(&file)), "{file}"),
            }
        }
    }
    assert!(files >= 12, "only {files} files were found");
}

fn assert_well_formed(cloud: &str, file: &str) {
    let policy = json(file);
    let known: BTreeSet<_> = rules::known_actions(cloud).iter().copied().collect();
    let actions = rules::actions(cloud, &policy);
    let conditions = policy.get("expression").is_some();
    assert!(conditions || !actions.is_empty(), "{file} grants nothing");
    for action in &actions {
        assert!(known.contains(action.as_str()), "{file}: {action}");
    }
    let scoped = cloud == "aws" || cloud == "azure" || conditions;
    assert!(!scoped || rules::has_placeholders(&text(file)), "{file} names a real place");
    if cloud == "aws" {
        assert_eq!(policy["Version"], "2012-10-17", "{file}");
        let is_of_a_bucket = file == "aws/bucket.json";
        for statement in policy["Statement"].as_array().expect("has statements") {
            let effect = if is_of_a_bucket { "Deny" } else { "Allow" };
            assert_eq!(statement["Effect"], effect, "{file}");
            assert_eq!(statement.get("Principal").is_some(), is_of_a_bucket, "{file}");
            for resource in rules::strings(&statement["Resource"]) {
                assert!(resource.starts_with("arn:aws:s3:::BUCKET"), "{file}: {resource}");
            }
        }
    }
    if cloud == "azure" && !conditions {
        assert_eq!(policy["IsCustom"], true, "{file}");
        assert_eq!(policy["Actions"].as_array().map(Vec::len), Some(0), "{file}");
    }
}

/// Fails if a lifecycle rule expires more than old versions: it would delete records.
fn assert_only_old_versions_expire(file: &str) {
    let rules = json(file);
    let body = rules.to_string();
    assert!(body.contains("PREFIX/"), "{file} is not limited to the prefix");
    let allowed: &[&str] = match file {
        "aws/lifecycle.json" => &["NoncurrentVersionExpiration", "Expiration"],
        "gcp/lifecycle.json" => &["daysSinceNoncurrentTime", "matchesPrefix"],
        _ => &["version"],
    };
    let actions = match file {
        "aws/lifecycle.json" => {
            let rule = rules["Rules"][0].as_object().expect("is a rule");
            let marker = serde_json::json!({ "ExpiredObjectDeleteMarker": true });
            assert_eq!(rule["Expiration"], marker, "nothing else may expire");
            let fixed = ["ID", "Status", "Filter"];
            rule.keys().filter(|key| !fixed.contains(&key.as_str())).cloned().collect::<Vec<_>>()
        }
        "gcp/lifecycle.json" => {
            let conditions = rules["rule"][0]["condition"].as_object().expect("has conditions");
            assert!(conditions.contains_key("daysSinceNoncurrentTime"));
            conditions.keys().cloned().collect()
        }
        _ => {
            let actions = rules["rules"][0]["definition"]["actions"].as_object();
            actions.expect("has actions").keys().cloned().collect()
        }
    };
    assert!(!actions.is_empty());
    for action in actions {
        assert!(allowed.contains(&action.as_str()), "{file}: {action}");
    }
}

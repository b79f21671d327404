//! Tests the access policies in `docs/policies/`. Each role runs against a bucket that grants
//! exactly what its policy says, and must need every permission granted. `./test permissions` does
//! the equivalent over HTTP, with real programs.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::diagnosis::{Feature, Status};
use leaselock::inspect::LockState;
use leaselock::prune::{PruneOptions, PruneReport};
use leaselock::schedule::Schedule;
use leaselock::{Break, Error, ErrorKind, LockGuard, Store};
use leaselock_test_support::bucket::{Bucket, Cloud};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::eventually_async;
use leaselock_test_support::permissions::{Operation, Policy, folder, shipped, strings};
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::crowd::under_ticket;

const PREFIX: &str = "PREFIX";
/// An S3 policy that allows everything.
const ADMINISTRATOR: &str =
    r#"{ "Statement": [{ "Effect": "Allow", "Action": "s3:*", "Resource": "*" }] }"#;

fn json(file: &str) -> Value {
    serde_json::from_str(&shipped(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn policy_of(cloud: Cloud, role: &str) -> Policy {
    Policy::of_role(cloud, role, PREFIX, &["APP"])
}

/// Returns `role`'s policy on each cloud, with a label for failure messages.
fn policies_of(role: &str) -> Vec<(String, Policy)> {
    Cloud::ALL.map(|cloud| (format!("{role} on {cloud:?}"), policy_of(cloud, role))).into()
}

/// Returns the AWS policy for `role`, minus the statements that match `is_unwanted`.
fn aws_without(role: &str, is_unwanted: impl Fn(&Value) -> bool) -> Policy {
    let mut policy = json(&format!("aws/{role}.json"));
    let statements = policy["Statement"].as_array_mut().expect("has statements");
    let before = statements.len();
    statements.retain(|statement| !is_unwanted(statement));
    assert!(statements.len() < before);
    Policy::new(Cloud::S3, &[policy.to_string()])
}

async fn open(objects: &Bucket) -> Store {
    let builder = Store::from_object_store(objects.as_store()).prefix(PREFIX);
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
    let once = store.once("APP/close").run(async |_| Ok::<_, Error>(7)).await?;
    assert_matches!(once, leaselock::once::Outcome::Ran(7));
    let job = store.once_per("APP/job", Schedule::parse("3650d", Some("UTC"))?);
    drop(job.run(async |_| Ok::<_, Error>(())).await?);
    assert!(store.status().of(["APP/"]).read().await?.is_ok, "the job has its marker");
    under_ticket(store.rwlock("APP/under").reader()).await.release().await?;
    store.shutdown().await;
    Ok(())
}

/// Acquires a lock through `store`, and has another process with the same permissions join its
/// queue.
async fn join_queue(
    store: &Store,
    objects: &Bucket,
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
async fn work_as_waiter(objects: &Bucket) -> leaselock::Result<()> {
    let store = open(objects).await;
    let (held, waiting) = join_queue(&store, objects).await?;
    held.release().await?;
    let next = waiting.await.expect("no panic")?;
    assert!(store.lock("APP/queued").try_acquire().await.is_busy());
    next.release().await?;
    Ok(())
}

/// Sends the requests that `ls`, `show`, `history` and `status` would.
async fn work_as_observer(store: &Store) -> leaselock::Result<()> {
    let locks: Vec<_> = store.listing("").records().try_collect().await?;
    assert!(locks.len() > 5, "there are locks to see: {}", locks.len());
    let below: Vec<_> =
        store.listing("APP/").names().map_ok(|listed| listed.name).try_collect().await?;
    assert_eq!(below.len(), locks.len(), "only the marker is elsewhere, and is not listed");
    store.lock("APP/nightly").inspect().await?;
    store.lock("APP/never-used").inspect().await?;
    store.once("APP/close").inspect().await?;
    assert!(store.status().of(["APP/nightly"]).succeeded_within(Duration::MAX).read().await?.is_ok);
    assert!(store.status().read().await?.is_ok);
    assert!(store.election("APP/leader").leader().await?.is_none());
    Ok(())
}

/// Sends the requests that `break` and `doctor` would.
async fn work_as_operator(store: &Store, holder: &Store) -> leaselock::Result<()> {
    work_as_observer(store).await?;
    let held = holder.lock("APP/nightly").acquire().await?;
    let order = Break::expecting(held.token()).reason("hangs");
    store.lock("APP/nightly").break_lease(order).await?;
    // This holder is under a ticket, so the break has to write the ticket too.
    let held = under_ticket(holder.rwlock("APP/table").reader()).await;
    store.lock("APP/table").break_lease(Break::force()).await?;
    drop(held);
    store.once("APP/close").forget(leaselock::once::Forget::force()).await?;
    store.retire("APP/job").await?;
    assert!(store.diagnose().await?.is_fit());
    store.shutdown().await;
    Ok(())
}

/// Returns a bucket with the records that `work_as_holder` leaves, and an unrestricted store on it.
async fn bucket_with_locks() -> (Bucket, Store) {
    let bucket = Bucket::in_memory();
    work_as_holder(&open(&bucket).await).await.expect("holds");
    let store = open(&bucket).await;
    (bucket, store)
}

/// Acquires and releases seven readers. Those that stayed under their tickets remain in the record.
async fn leave_a_crowd_behind(bucket: &Bucket) {
    let mut guards = Vec::new();
    for _ in 0..7 {
        let reader = open(bucket).await.rwlock("APP/crowd").reader();
        guards.push(reader.acquire().await.expect("is shared"));
    }
    for guard in guards {
        guard.release().await.expect("is released");
    }
}

/// Asserts that the policy denied no request, and grants no permission that went unused.
fn assert_exact(what: &str, policy: &Policy) {
    // A diagnosis requests this record on purpose, to find out whether that is denied.
    let mut denied = policy.denied();
    denied.retain(|(_, key)| !key.starts_with("PREFIX/leaselock-check-"));
    assert_eq!(denied, [], "{what}: denied");
    assert_eq!(policy.unused(), [""; 0], "{what}: granted without need");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_policy_grants_exactly_what_holders_need() {
    let narrow = ("the narrow holder".to_owned(), policy_of(Cloud::S3, "holder-prefix"));
    for (what, policy) in policies_of("holder").into_iter().chain([narrow]) {
        let objects = policy.connect(&Bucket::in_memory());
        let held = work_as_holder(&open(&objects).await).await;
        held.unwrap_or_else(|error| panic!("{what}: {error}"));
        work_as_waiter(&objects).await.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_exact(&what, &policy);
    }
}

#[test]
fn narrow_holder_differs_only_by_its_condition_on_listings() {
    let mut narrow = json("aws/holder-prefix.json");
    narrow["Statement"][0].as_object_mut().expect("is a statement").remove("Condition");
    assert_eq!(narrow, json("aws/holder.json"));

    for (role, sees_other_names) in [("holder", true), ("holder-prefix", false)] {
        let policy = policy_of(Cloud::S3, role);
        assert_eq!(policy.permits(Operation::List, "reports/"), sees_other_names);
        assert_eq!(policy.permits(Operation::List, ""), sees_other_names);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observer_policy_grants_exactly_what_observers_need() {
    for (what, policy) in policies_of("observer") {
        let (bucket, holder) = bucket_with_locks().await;
        leave_a_crowd_behind(&bucket).await;
        let (_held, waiting) = join_queue(&holder, &bucket).await.expect("waits");
        let store = open(&policy.connect(&bucket)).await;
        work_as_observer(&store).await.unwrap_or_else(|error| panic!("{what}: {error}"));
        let queued = store.lock("APP/queued").inspect().await.expect("reads");
        assert_eq!(queued.waiters.len(), 1, "{what}");
        assert_eq!(store.waiters("").await.expect("reads").len(), 1, "{what}");
        let crowd = store.lock("APP/crowd").inspect().await.expect("reads");
        assert_eq!(crowd.state, LockState::Free, "{what}");
        waiting.abort();
        assert_exact(&what, &policy);
        for refused in [
            store.lock("APP/nightly").try_acquire().await.map(drop),
            store.lock("APP/nightly").break_lease(Break::force()).await.map(drop),
        ] {
            let error = refused.expect_err("observers change nothing");
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{what}: {error}");
        }
        for change in [Operation::Create, Operation::Update, Operation::Delete, Operation::DeleteIf]
        {
            for key in ["PREFIX/APP/nightly.lock", "PREFIX/.leaselock/queue/APP/crowd.lock/ticket"]
            {
                assert!(!policy.permits(change, key), "{what}: {change:?} {key}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observer_that_may_not_read_tickets_sees_the_record_as_it_is() {
    let (bucket, _) = bucket_with_locks().await;
    leave_a_crowd_behind(&bucket).await;
    let policy = aws_without("observer", |it| it["Resource"].to_string().contains(".leaselock"));
    let store = open(&policy.connect(&bucket)).await;

    work_as_observer(&store).await.expect("lists");
    let crowd = store.lock("APP/crowd").inspect().await.expect("reads");

    assert!(!crowd.holders.is_empty(), "{crowd:?}");
    assert!(!policy.denied().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_policy_grants_exactly_what_operators_need() {
    for (what, policy) in policies_of("operator") {
        let (bucket, holder) = bucket_with_locks().await;
        let done = work_as_operator(&open(&policy.connect(&bucket)).await, &holder).await;
        done.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_exact(&what, &policy);
        holder.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruner_policy_grants_exactly_what_pruners_need() {
    let prune_under = async |(what, policy): (String, Policy)| {
        let (bucket, holder) = bucket_with_locks().await;
        let forget = leaselock::once::Forget::force();
        holder.once("APP/close").forget(forget).await.expect("has a result");
        let store = open(&policy.connect(&bucket)).await;

        // Even with no minimum age, a record has to be older than the store clock's margin.
        let options = PruneOptions::new().allow_any_age().older_than(Duration::ZERO);
        let has_pruned_all = async || {
            let PruneReport { unfit, .. } = store.prune("", &options).await.expect("is permitted");
            assert!(unfit.is_none(), "{unfit:?}");
            let lock = holder.lock("APP/nightly").inspect().await.expect("reads");
            let key = holder.once("APP/close").inspect().await.expect("reads");
            lock.state == LockState::Absent && key.state == LockState::Absent
        };
        eventually_async("a lock and a key are deleted", has_pruned_all).await;

        assert_exact(&what, &policy);
    };
    futures::future::join_all(policies_of("pruner").into_iter().map(prune_under)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diagnosis_says_what_each_role_can_do() {
    use Status::{Fails, Limited, Works};
    // The expected statuses are for plain locks, queues, retention and pruning, in that order.
    for (cloud, role, expected) in [
        (Cloud::S3, "holder", [Limited, Limited, Limited, Fails]),
        (Cloud::S3, "holder-prefix", [Limited, Limited, Limited, Fails]),
        (Cloud::S3, "operator", [Works, Works, Works, Fails]),
        (Cloud::S3, "pruner", [Limited, Limited, Limited, Works]),
        (Cloud::S3, "observer", [Fails; 4]),
        (Cloud::Azure, "holder", [Works, Works, Works, Fails]),
        (Cloud::Azure, "pruner", [Works; 4]),
        (Cloud::Google, "holder", [Works; 4]),
    ] {
        let bucket = Bucket::in_memory();
        let store = open(&policy_of(cloud, role).connect(&bucket)).await;

        let diagnosis = store.diagnose().await.expect("is open");

        let found: Vec<_> = diagnosis.features.iter().map(|support| support.status).collect();
        assert_eq!(found, expected, "{role} on {cloud:?}: {:?}", diagnosis.features);
        assert_eq!(diagnosis.obstacle().is_some(), role == "observer");
        let left: Vec<_> = bucket.list(None).try_collect().await.expect("lists");
        let is_pass = |key: &str| key.starts_with("PREFIX/.leaselock/checked-1-");
        assert!(left.iter().all(|object| is_pass(object.location.as_ref())), "{left:?}");
        assert_eq!(
            left.len(),
            usize::from(role != "observer"),
            "{role} on {cloud:?} saves its pass"
        );
    }
}

#[tokio::test]
async fn bucket_policy_refuses_to_delete_or_overwrite_records() {
    let policy = Policy::new(Cloud::S3, &[ADMINISTRATOR.to_owned(), shipped("aws/bucket.json")]);
    let (bucket, _) = bucket_with_locks().await;
    let objects = policy.connect(&bucket);
    for key in ["PREFIX/APP/nightly.lock", "PREFIX/APP/close.lock"] {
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
    let aws = |role: &str| Policy::new(Cloud::S3, &[shipped(&format!("aws/{role}.json"))]);
    let bucket = Policy::new(Cloud::S3, &[ADMINISTRATOR.to_owned(), shipped("aws/bucket.json")]);
    // Google is left out, because there any role that can replace an object can also delete it.
    let roles = [
        ("aws pruner", aws("pruner"), true),
        ("aws bucket", bucket, true),
        ("aws holder", aws("holder"), false),
        ("aws operator", aws("operator"), false),
        ("azure holder", policy_of(Cloud::Azure, "holder"), false),
    ];

    for (role, policy, may_prune) in roles {
        for key in ["PREFIX/APP/nightly.lock", "PREFIX/APP/close.lock"] {
            assert_eq!(policy.permits(Operation::DeleteIf, key), may_prune, "{role}: {key}");
            for plain in [Operation::Delete, Operation::DeleteAnyVersion, Operation::DeleteVersion]
            {
                assert!(!policy.permits(plain, key), "{role}: {plain:?} {key}");
            }
        }
        let ticket = "PREFIX/.leaselock/queue/APP/nightly.lock/waiter.ticket";
        assert!(policy.permits(Operation::Delete, ticket), "{role}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_without_permission_to_delete() {
    let policy = aws_without("holder", |statement| statement["Action"] == "s3:DeleteObject");
    let bucket = Bucket::in_memory();
    work_as_holder(&open(&policy.connect(&bucket)).await).await.expect("holds");
    let left: Vec<_> = bucket.list(None).try_collect().await.expect("lists");
    let left: Vec<_> = left.iter().map(|meta| meta.location.as_ref()).collect();
    let scratch = left.iter().filter(|key| key.starts_with("PREFIX/.leaselock/"));
    assert!(scratch.count() > 1, "{left:?}");
    assert!(policy.denied().iter().all(|(denied, _)| *denied == Operation::Delete), "{left:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_cannot_write_the_markers_of_another_application() {
    for role in ["holder", "holder-prefix"] {
        let objects = policy_of(Cloud::S3, role).connect(&Bucket::in_memory());
        let write = async |key: &str| {
            objects.put_opts(&key.into(), "{}".into(), PutMode::Create.into()).await
        };
        write("PREFIX/=jobs/APP/job.lock").await.expect("is its own");
        write("PREFIX/=jobs/other/job.lock").await.expect_err("is denied");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_without_permission_to_list_is_denied_and_the_diagnosis_says_why() {
    let policy = aws_without("holder", |statement| statement["Action"] == "s3:ListBucket");
    let store = open(&policy.connect(&Bucket::in_memory())).await;

    let error = store.lock("APP/new").acquire().await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");

    let diagnosis = store.diagnose().await.expect("is open");
    let obstacle = diagnosis.obstacle().expect("no new lock can be acquired");
    assert_eq!(obstacle.feature, Feature::PlainLocks);
    assert!(
        obstacle.problems[0].hint().is_some_and(|it| it.contains("s3:ListBucket")),
        "{obstacle:?}"
    );
}

#[tokio::test]
async fn diagnosis_says_that_google_needs_the_permission_to_delete() {
    let role = shipped("gcp/holder.json").replace("\"storage.objects.delete\",", "");
    let store = open(&Policy::new(Cloud::Google, &[role]).connect(&Bucket::in_memory())).await;

    let diagnosis = store.diagnose().await.expect("is open");

    let problem = &diagnosis.obstacle().expect("no lease can be renewed").problems[0];
    assert!(problem.hint().is_some_and(|it| it.contains("storage.objects.delete")), "{problem:?}");
}

/// Google warns that conditions on a listing's prefix fail unexpectedly in a role binding.
#[test]
fn the_guide_checks_listings_and_google_needs_no_condition() {
    let guide = shipped("../operate/clouds.md");
    assert!(guide.contains("\nleaselock ls"));
    assert!(!guide.contains("--condition-from-file"));
}

#[test]
fn every_policy_is_well_formed_and_named_in_the_guide() {
    let guide = shipped("../operate/clouds.md") + &shipped("../operate/cleaning-up.md");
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
                _ => assert!(has_placeholders(&shipped(&file)), "{file}"),
            }
        }
    }
    assert!(files >= 12, "only {files} files were found");
}

fn assert_well_formed(cloud: &str, file: &str) {
    let policy = json(file);
    let actions = match cloud {
        "aws" => {
            let statements = policy["Statement"].as_array().into_iter().flatten();
            statements.flat_map(|statement| strings(&statement["Action"])).collect()
        }
        "gcp" => strings(&policy["includedPermissions"]),
        _ => strings(&policy["DataActions"]),
    };
    assert!(!actions.is_empty(), "{file} grants nothing");
    let known = known_actions();
    for action in &actions {
        assert!(known.contains(action), "{file}: {action}");
    }
    assert!(cloud == "gcp" || has_placeholders(&shipped(file)), "{file} names a real place");
    if cloud == "aws" {
        assert_eq!(policy["Version"], "2012-10-17", "{file}");
        let is_of_a_bucket = file == "aws/bucket.json";
        for statement in policy["Statement"].as_array().expect("has statements") {
            let effect = if is_of_a_bucket { "Deny" } else { "Allow" };
            assert_eq!(statement["Effect"], effect, "{file}");
            assert_eq!(statement.get("Principal").is_some(), is_of_a_bucket, "{file}");
            for resource in strings(&statement["Resource"]) {
                assert!(resource.starts_with("arn:aws:s3:::BUCKET"), "{file}: {resource}");
            }
        }
    }
    if cloud == "azure" {
        assert_eq!(policy["IsCustom"], true, "{file}");
        assert_eq!(policy["Actions"].as_array().map(Vec::len), Some(0), "{file}");
    }
}

/// Returns the object actions that exist on the three clouds.
fn known_actions() -> BTreeSet<String> {
    use Operation::{Create, Delete, DeleteVersion, List, Read};
    let needed = Cloud::ALL.into_iter().flat_map(|cloud| {
        [Read, Create, Delete, DeleteVersion, List].map(|it| cloud.permissions_for(it, "key"))
    });
    needed.flatten().map(|permission| permission.action).collect()
}

/// Returns whether `text` names a placeholder rather than a real bucket or subscription.
fn has_placeholders(text: &str) -> bool {
    ["BUCKET", "PREFIX", "SUBSCRIPTION"].iter().any(|name| text.contains(name))
}

/// Asserts that a lifecycle rule expires only old versions. Anything more would delete records.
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

use std::assert_matches;
use std::sync::Mutex;

use futures::FutureExt;
use object_store::ObjectStoreExt;

use super::*;
use crate::clock::{ManualClock, run_ready_tasks};

const SECOND: Duration = Duration::from_secs(1);

fn create() -> PutOptions {
    PutOptions::from(PutMode::Create)
}

#[tokio::test]
async fn counts_requests_by_kind() {
    let store = Bucket::in_memory().ignoring("probe");
    let path = Path::from("a");
    let put = store.put_opts(&path, "1".into(), create()).await.expect("a new key");
    let again = store.put_opts(&path, "1".into(), create()).await;
    assert_matches!(again, Err(Error::AlreadyExists { .. }));
    let e_tag = put.e_tag.clone();
    let version = UpdateVersion { e_tag: put.e_tag, version: put.version };
    let update = PutOptions::from(PutMode::Update(version));
    let put = store.put_opts(&path, "2".into(), update).await.expect("the current version");
    store.put(&path, "2".into()).await.expect("an overwrite");
    store.put(&Path::from("probe/x"), "2".into()).await.expect("an overwrite");
    let meta = store.head(&path).await.expect("the key");
    assert_ne!(meta.e_tag, e_tag);
    assert_ne!(meta.e_tag, put.e_tag);
    let options = GetOptions { if_none_match: meta.e_tag, ..Default::default() };
    let unchanged = store.get_opts(&path, options).await;
    assert_matches!(unchanged, Err(Error::NotModified { .. }));
    assert_eq!(store.list(None).count().await, 2);
    let before = store.counts();
    store.delete(&path).await.expect("the key");
    let deletes = Counts { deletes: 1, ..Default::default() };
    assert_eq!(store.counts() - before, deletes);
    let expected = Counts {
        gets: 1,
        conditional_gets: 1,
        not_modified: 1,
        creates: 2,
        updates: 1,
        overwrites: 1,
        deletes: 1,
        lists: 1,
    };
    assert_eq!(store.counts(), expected);
    assert_eq!((expected.reads(), expected.writes(), expected.total()), (2, 4, 8));
    store.reset();
    assert_eq!(store.counts(), Counts::default());
}

#[tokio::test]
async fn write_fails_before_or_after_it_is_applied() {
    let store = Bucket::in_memory();
    for (name, kind, written) in [
        ("a", FailKind::BeforeGeneric, false),
        ("b", FailKind::AfterGeneric, true),
        ("c", FailKind::AfterAlreadyExists, true),
        ("d", FailKind::AfterPrecondition, true),
        ("e", FailKind::BeforeConflict409, false),
    ] {
        store.fail_next_puts(1, kind);
        let path = Path::from(name);
        let error = store.put_opts(&path, "1".into(), create()).await.expect_err("a failure");
        let fits = match kind {
            FailKind::BeforeGeneric | FailKind::AfterGeneric => {
                matches!(error, Error::Generic { .. })
            }
            FailKind::AfterPrecondition => matches!(error, Error::Precondition { .. }),
            _ => matches!(error, Error::AlreadyExists { .. }),
        };
        assert!(fits, "{kind:?}: {error}");
        assert_eq!(store.head(&path).await.is_ok(), written, "{kind:?}");
    }
    store.put_opts(&Path::from("f"), "1".into(), create()).await.expect("no more failures");
    store.fail_gets(true);
    assert!(store.get(&Path::from("f")).await.is_err());
    store.fail_gets(false);
    assert!(store.get(&Path::from("f")).await.is_ok());
}

#[tokio::test]
async fn writes_and_responses_are_held_until_released() {
    let store = Bucket::in_memory();
    let path = Path::from("a");
    let put = |store: &Bucket| {
        let (store, path) = (store.clone(), path.clone());
        tokio::spawn(async move { store.put(&path, "1".into()).await })
    };
    store.hold_puts();
    let held = put(&store);
    store.wait_for_held(1).await;
    assert!(store.head(&path).await.is_err());
    store.release_puts();
    held.await.expect("no panic").expect("a write");
    assert!(store.head(&path).await.is_ok());
    assert_eq!(store.held(), 0);

    store.delete(&path).await.expect("the key");
    store.hold_put_answers();
    let held = put(&store);
    store.wait_for_held(1).await;
    assert!(store.head(&path).await.is_ok());
    assert!(!held.is_finished());
    store.release_puts();
    held.await.expect("no panic").expect("a write");
}

#[tokio::test]
async fn abandoned_write_is_applied_late() {
    let store = Bucket::in_memory();
    let path = Path::from("a");
    store.hold_puts();
    let held = tokio::spawn({
        let (store, path) = (store.clone(), path.clone());
        async move { store.put_opts(&path, "late".into(), create()).await }
    });
    store.wait_for_held(1).await;
    held.abort();
    assert!(held.await.expect_err("aborted").is_cancelled());
    store.release_puts();
    assert_eq!((store.abandoned(), store.held()), (1, 0));
    assert!(store.head(&path).await.is_err());
    assert!(store.apply_abandoned().await.remove(0).is_ok());
    let body = store.get(&path).await.expect("the key").bytes().await.expect("its bytes");
    assert_eq!(body, "late");
    assert_eq!(store.abandoned(), 0);
}

#[tokio::test]
async fn hook_sees_each_write() {
    let store = Bucket::in_memory();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let hook = Arc::clone(&seen);
    store.on_put(move |path, options, bytes| {
        let create = options.mode == PutMode::Create;
        hook.lock().expect("no panic").push((path.to_string(), create, bytes.to_vec()));
    });
    store.put_opts(&Path::from("a"), "xy".into(), create()).await.expect("a new key");
    let seen = seen.lock().expect("no panic");
    assert_eq!(*seen, [("a".to_owned(), true, b"xy".to_vec())]);
}

#[tokio::test]
async fn request_fails_or_hangs_while_the_store_is_cut_off() {
    let store = Bucket::in_memory();
    let path = Path::from("a");
    store.put(&path, "1".into()).await.expect("is up");
    store.set_line(Line::Down);
    assert!(store.get(&path).await.is_err());
    assert!(store.put(&path, "2".into()).await.is_err());
    assert!(store.connect().get(&path).await.is_ok(), "another connection is up");
    store.set_line(Line::Hanging);
    let mut hanging = Box::pin(store.get(&path));
    assert!((&mut hanging).now_or_never().is_none());
    store.set_line(Line::Up);
    let body = hanging.await.expect("is up again").bytes().await.expect("its bytes");
    assert_eq!(body, "1");
}

#[tokio::test]
async fn each_connection_has_its_own_distance() {
    let (clock, near) = (ManualClock::new(), Bucket::in_memory());
    let (far, path) = (near.connect(), Path::from("a"));
    far.answer_after(&clock, 2 * SECOND);
    let mut put = Box::pin(far.put(&path, "1".into()));

    for is_applied in [false, true] {
        assert!((&mut put).now_or_never().is_none());
        assert_eq!(near.head(&path).await.is_ok(), is_applied);
        clock.advance(SECOND);
    }

    put.now_or_never().expect("is answered").expect("a write");
    assert_eq!((near.counts().writes(), far.counts().writes()), (0, 1));
}

#[tokio::test]
async fn fate_decides_how_often_a_write_arrives_after_its_caller_has_gone() {
    for (outcome, at_once, later) in [
        (RequestOutcome::Lost, 0, 0),
        (RequestOutcome::THROTTLED, 0, 0),
        (RequestOutcome::Unanswered, 1, 1),
        (RequestOutcome::Late(SECOND), 0, 1),
        (RequestOutcome::Doubled(SECOND), 1, 2),
    ] {
        let (clock, store) = (ManualClock::new(), Bucket::in_memory());
        let (applied, arrivals) = std::sync::mpsc::channel();
        store.answer_after(&clock, Duration::ZERO);
        store.on_request(move |_| outcome);
        store.on_applied(move |_| applied.send(()).expect("the test waits"));

        let answer = store.put(&Path::from("a"), "1".into()).now_or_never();

        assert!(answer.is_none_or(|answer| answer.is_err()), "{outcome:?}");
        run_ready_tasks().await;
        assert_eq!(arrivals.try_iter().count(), at_once, "{outcome:?}");
        clock.pass(SECOND).await;
        assert_eq!(arrivals.try_iter().count(), later - at_once, "{outcome:?}");
    }
}

#[tokio::test]
async fn only_changes_use_up_the_limit_of_an_object() {
    let (clock, store) = (ManualClock::new(), Bucket::in_memory());
    let path = Path::from("a");
    store.limit_writes(&clock, SECOND);
    store.delete(&path).await.expect("is absent");
    store.put_opts(&path, "1".into(), create()).await.expect("a new key");
    let refused = store.put_opts(&path, "1".into(), create()).await;
    assert_matches!(refused, Err(Error::AlreadyExists { .. }));
    store.put(&path, "2".into()).await.expect("one write may come early");

    let throttled = store.connect().delete(&path).await.expect_err("is too early");

    assert!(throttled.to_string().contains("429 Too Many Requests"), "{throttled}");
    clock.advance(SECOND);
    store.delete(&path).await.expect("is in time");
}

#[tokio::test]
async fn listing_is_as_old_and_has_as_many_pages_as_the_profile_says() {
    let (clock, store) = (ManualClock::new(), Bucket::in_memory());
    store.stamp_by(&clock);
    store.configure(|profile| profile.listing_age = SECOND);
    store.configure(|profile| profile.page_size = Some(2));
    for key in ["a", "b", "c", "d"] {
        store.put(&Path::from(key), "1".into()).await.expect("a write");
    }
    assert_eq!(store.list(None).count().await, 0);
    clock.advance(SECOND);
    store.delete(&Path::from("a")).await.expect("the key");
    store.reset();

    assert_eq!(store.list(None).count().await, 4);

    assert_eq!((store.counts().lists, store.listed_after_deletion()), (2, 1));
}

#[tokio::test]
async fn equal_bodies_have_equal_versions_where_these_are_digests() {
    let (store, path) = (Bucket::in_memory(), Path::from("a"));
    store.configure(|profile| profile.versions_are_digests = true);
    let first: UpdateVersion = store.put(&path, "1".into()).await.expect("a write").into();
    let update = || store.put_opts(&path, "2".into(), PutMode::Update(first.clone()).into());
    store.delete_if(&path, &first).await.expect("the current version");
    assert!(update().await.is_err());
    store.put(&path, "1".into()).await.expect("a write");

    update().await.expect("the first version is back");

    assert!(store.delete_if(&path, &first).await.is_err());
}

fn imitation(cloud: Cloud) -> Bucket {
    let store = Bucket::in_memory();
    store.imitate(cloud);
    store
}

#[tokio::test]
async fn each_cloud_has_its_own_dates_and_listings() {
    for (cloud, read_ms, listed_ms) in
        [(Cloud::S3, 1000, 1000), (Cloud::Azure, 0, 0), (Cloud::Google, 0, 250)]
    {
        let (clock, store, path) = (ManualClock::new(), imitation(cloud), Path::from("a"));
        store.stamp_by(&clock);
        let whole_second = clock.now().wall.micros() / 1000;
        clock.advance(SECOND / 4);
        store.put(&path, "1".into()).await.expect("a write");

        let read = store.head(&path).await.expect("the key");
        let listed = store.list(None).next().await.expect("one object").expect("lists");

        let millis = |object: &ObjectMeta| object.last_modified.timestamp_millis() - whole_second;
        assert_eq!((millis(&read), millis(&listed)), (read_ms, listed_ms), "{cloud:?}");
        assert_eq!(read.e_tag != listed.e_tag, cloud == Cloud::Azure, "{cloud:?}");
    }
}

#[tokio::test]
async fn each_cloud_has_its_own_rules_for_keys() {
    for cloud in Cloud::ALL {
        let store = imitation(cloud);
        let takes = async |key: String| store.put(&key.into(), "1".into()).await.is_ok();
        assert!(takes("k".repeat(1024)).await && !takes("k".repeat(1025)).await, "{cloud:?}");
        assert_eq!(takes(["k"; 300].join("/")).await, cloud != Cloud::Azure, "{cloud:?}");

        assert!(takes("Inc./7".into()).await);
        assert_eq!(store.head(&"Inc/7".into()).await.is_ok(), cloud == Cloud::Azure, "{cloud:?}");
        store.delete(&"Inc./7".into()).await.expect("the key");
        assert_eq!(store.delete(&"Inc./7".into()).await.is_ok(), cloud == Cloud::S3, "{cloud:?}");
    }
}

#[tokio::test]
async fn generation_tells_equal_bodies_apart() {
    let (store, path) = (imitation(Cloud::Google), Path::from("a"));
    let first: UpdateVersion = store.put(&path, "1".into()).await.expect("a write").into();
    let update = || store.put_opts(&path, "1".into(), PutMode::Update(first.clone()).into());

    let second: UpdateVersion = update().await.expect("the current version").into();

    assert_eq!(first.e_tag, second.e_tag);
    assert_matches!(update().await, Err(Error::Precondition { .. }));
    assert!(store.delete_if(&path, &first).await.is_err());
    store.delete_if(&path, &second).await.expect("the current version");
}

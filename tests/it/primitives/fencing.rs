//! Tests fenced objects and optimistic updates, first on every store, then with injected faults.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leaselock::fencing::{Claimed, Fence, Objects};
use leaselock::{Error, ErrorKind, FencingToken, LockGuard, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, Counts, FailKind};
use leaselock_test_support::clock::eventually;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{Attribute, Attributes, ObjectStore, ObjectStoreExt, PutOptions};
use proto::record::MAX_WRITE_IDS;

use crate::work::{failed, failure_of};

on_every_store!(
    later_claim_fences_out_earlier_holders,
    absent_object_can_be_claimed,
    equal_content_does_not_admit_a_fenced_writer,
    put_new_never_replaces_an_object,
    put_new_finds_an_object_however_often_it_was_written,
    put_fenced_claims_and_writes,
    users_attributes_are_kept,
    no_write_keeps_the_time_or_checksum_of_former_bytes,
    concurrent_updates_lose_no_increment,
    unfenced_changes_cause_a_conflict,
    plain_upload_is_blamed_on_another_program,
    keys_of_locks_are_refused,
    string_and_path_name_exactly_their_key,
    no_fence_makes_a_file_that_its_readers_refuse,
    objects_on_the_users_own_store_are_fenced,
);

/// The fences from two consecutive acquisitions of one lock.
struct Generations {
    objects: Objects,
    old: Fence,
    new: Fence,
    _guard: LockGuard,
}

impl Generations {
    async fn on(store: &Store, objects: Objects) -> Self {
        let first = store.lock("writers").acquire().await.expect("acquires");
        let old = first.fence(&objects);
        assert_eq!(first.release().await.expect("releases"), ReleaseOutcome::Released);
        let guard = store.lock("writers").acquire().await.expect("acquires");
        let new = guard.fence(&objects);
        assert!(new.token() > old.token());
        Self { objects, old, new, _guard: guard }
    }
}

/// Simulates a holder that claims `path` and then freezes. The lock is released, so later holders
/// can acquire it.
async fn claim_and_pause(store: &Store, objects: &Objects, path: &Path) -> (FencingToken, Claimed) {
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let claimed = guard.fence(objects).claim(path.clone()).await.expect("claims");
    let token = guard.token();
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    (token, claimed)
}

async fn content(objects: &Objects, path: &Path) -> Option<Bytes> {
    objects.read(path.clone()).await.expect("reads").map(leaselock::fencing::Object::into_bytes)
}

#[track_caller]
fn assert_fenced(result: leaselock::Result<()>, by_token: FencingToken) {
    let error = result.expect_err("the store refuses it");
    assert_eq!((error.kind(), error.detail()), (ErrorKind::Fenced, Some(&by_token)), "{error:?}");
}

#[tokio::test]
async fn guard_that_is_refused_while_it_is_held_is_told_of_other_keys() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let mut guards = Vec::new();
    for item in ["load/a", "load/b"] {
        guards.push(store.lock(item).acquire().await.expect("acquires"));
    }
    guards.sort_by_key(LockGuard::token);
    let [smaller, other] = guards.try_into().expect("are two");
    // Two locks can start with the same token, so reacquire one to get a larger token.
    let other_lock = store.lock(other.name());
    other.release().await.expect("releases");
    let larger = other_lock.acquire().await.expect("acquires");
    let fence = smaller.fence(&store.objects());
    let mut claimed = fence.claim("manifest").await.expect("is the first claim");
    larger.fence(&store.objects()).claim("manifest").await.expect("has the larger token");

    for refused in [
        claimed.put("a").await,
        fence.claim("manifest").await.map(drop),
        fence.put_fenced("manifest", "a").await,
    ] {
        let error = refused.expect_err("has the smaller token");
        let hint = error.hint().expect("has a hint");
        assert!(hint.contains("another lock or key") && hint.contains("another store"), "{hint}");
    }

    // A former holder is rejected for the usual reason, and gets no hint.
    smaller.release().await.expect("releases");
    assert_eq!(claimed.put("a").await.expect_err("is refused").hint(), None);
}

async fn no_fence_makes_a_file_that_its_readers_refuse(test_store: TestStore) {
    let store = test_store.open().await;
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let fence = guard.fence(&store.objects());
    for (number, file) in
        [&b"PAR1...PAR1"[..], b"a,b\n1,2\n", b"\x1f\x8b...", b"7"].iter().enumerate()
    {
        let (new, old) = (format!("new-{number}"), format!("old-{number}"));
        test_store.put(&old, file).await;
        let written = fence.put_fenced(&*new, Bytes::from_static(file)).await;
        match fence.claim(&*old).await.map(drop).and(written) {
            Ok(()) => assert_eq!(test_store.get(&new).await, *file),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::InvalidOptions, "{error}");
                assert!(error.message().contains("JSON"), "{error}");
            }
        }
        assert_eq!(test_store.get(&old).await, *file, "a claim has changed the file");
    }
}

async fn later_claim_fences_out_earlier_holders(test_store: TestStore) {
    let store = test_store.open().await;
    let (objects, path) = (store.objects(), Path::from("manifest.json"));
    let (first, mut paused) = claim_and_pause(&store, &objects, &path).await;
    paused.put("[1]").await.expect("is the latest claim");
    assert_eq!(
        objects.read(path.clone()).await.expect("is there").expect("is there").token(),
        Some(first)
    );

    let guard = store.lock("writers").acquire().await.expect("acquires");
    let mut claimed = guard.fence(&objects).claim(path.clone()).await.expect("claims");
    assert_eq!(claimed.bytes().map(|bytes| &bytes[..]), Some(&b"[1]"[..]));
    assert_fenced(paused.put("[2]").await, guard.token());
    claimed.put("[1,3]").await.expect("the latest holder writes");
    claimed.put("[1,3,4]").await.expect("again on the same claim");
    assert_fenced(paused.put("[2]").await, guard.token());
    assert_eq!(content(&objects, &path).await.expect("is there"), "[1,3,4]");
}

async fn absent_object_can_be_claimed(test_store: TestStore) {
    let store = test_store.open().await;
    let (objects, path) = (store.objects(), Path::from("absent"));
    let (_, mut paused) = claim_and_pause(&store, &objects, &path).await;
    assert_eq!(paused.bytes(), None);
    assert_eq!(content(&objects, &path).await, None, "a claim alone creates no content");

    let guard = store.lock("writers").acquire().await.expect("acquires");
    let mut claimed = guard.fence(&objects).claim(path.clone()).await.expect("claims");
    assert_eq!(claimed.bytes(), None);
    assert_fenced(paused.put(r#"["late"]"#).await, guard.token());
    claimed.put("").await.expect("puts");
    assert_eq!(content(&objects, &path).await.expect("is there"), "", "an empty object exists");
}

/// On S3 the ETag is a digest of the body, so changing only the token in the metadata wouldn't
/// change it.
async fn equal_content_does_not_admit_a_fenced_writer(test_store: TestStore) {
    let store = test_store.open().await;
    let (objects, path) = (store.objects(), Path::from("state"));
    objects
        .update(path.clone(), |_| Ok::<_, Error>(Some(r#"["same"]"#)))
        .await
        .expect("creates it");
    let (_, mut paused) = claim_and_pause(&store, &objects, &path).await;
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let mut claimed = guard.fence(&objects).claim(path.clone()).await.expect("claims");
    assert_fenced(paused.put(r#"["old"]"#).await, guard.token());
    claimed.put(r#"["other"]"#).await.expect("puts");
    claimed.put(r#"["same"]"#).await.expect("puts what was there before");
    assert_fenced(paused.put(r#"["old"]"#).await, guard.token());
    assert_eq!(content(&objects, &path).await.expect("is there"), r#"["same"]"#);
}

async fn put_new_never_replaces_an_object(test_store: TestStore) {
    let store = test_store.open().await;
    let generations = Generations::on(&store, store.objects()).await;
    let path = Path::from("data/part-1");
    generations.old.put_new(path.clone(), "rows").await.expect("is new");
    for fence in [&generations.old, &generations.new] {
        let error = fence.put_new(path.clone(), "other").await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error:?}");
    }
    assert_eq!(content(&generations.objects, &path).await.expect("is there"), "rows");
    assert_eq!(test_store.get("data/part-1").await, b"rows", "no padding is added on any store");
}

async fn put_new_finds_an_object_however_often_it_was_written(test_store: TestStore) {
    let objects = test_store.open().await.objects();
    for writes in 1..=MAX_WRITE_IDS + 1 {
        objects.update("manifest", |_| Ok::<_, Error>(Some("[1]"))).await.expect("updates");
        let error = objects.put_new("manifest", "[]").await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::AlreadyExists, "after {writes} writes: {error:?}");
    }
}

async fn put_fenced_claims_and_writes(test_store: TestStore) {
    let store = test_store.open().await;
    let generations = Generations::on(&store, store.objects()).await;
    let path = Path::from("pointer");
    generations.old.put_fenced(path.clone(), "[1]").await.expect("is the first claim");
    generations.new.put_fenced(path.clone(), "[2]").await.expect("is a later holder");
    assert_fenced(generations.old.put_fenced(path.clone(), "[1]").await, generations.new.token());
    generations.new.put_fenced(path.clone(), "[3]").await.expect("again");
    assert_eq!(content(&generations.objects, &path).await.expect("is there"), "[3]");
    let error = generations.old.claim(path.clone()).await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Lost, "its lease is released: {error:?}");
}

async fn users_attributes_are_kept(test_store: TestStore) {
    let store = test_store.open().await;
    let path = Path::from("annotated.jsonl");
    let original = Attributes::from_iter([
        (Attribute::ContentType, "application/jsonl"),
        (Attribute::CacheControl, "max-age=60"),
        (Attribute::Metadata("author".into()), "ann"),
    ]);
    let options = PutOptions { attributes: original.clone(), ..PutOptions::default() };
    let place = test_store.path("annotated.jsonl");
    test_store.object_store().put_opts(&place, "[1]\n".into(), options).await.expect("is put");

    let generations = Generations::on(&store, store.objects()).await;
    let mut claimed = generations.new.claim(path.clone()).await.expect("claims");
    assert_eq!(claimed.path(), &path);
    assert_eq!(users_attributes(claimed.attributes()), users_attributes(&original));
    claimed.put("[1]\n[2]\n").await.expect("puts");
    let read = generations.objects.read(path.clone()).await.expect("is there").expect("is there");
    assert_eq!(users_attributes(read.attributes()), users_attributes(&original));
    claimed.attributes_mut().insert(Attribute::Metadata("author".into()), "me".into());
    claimed.put("").await.expect("puts");
    let read = generations.objects.read(path).await.expect("is there").expect("is there");
    let author = read.attributes().get(&Attribute::Metadata("author".into()));
    assert_eq!(author.map(|author| author.as_ref()), Some("me"));
}

async fn no_write_keeps_the_time_or_checksum_of_former_bytes(test_store: TestStore) {
    let kept = Attributes::from_iter([
        (Attribute::ContentType, "application/json"),
        (Attribute::Metadata("source_mtime".into()), "1"),
    ]);
    let mut names = vec!["Mtime", "md5chksum", "gcsfuse_mtime", "modtime"];
    // Azure only accepts identifiers as metadata names, and a real bucket may be on Azure.
    if !matches!(test_store.backend(), Backend::Azurite | Backend::Bucket) {
        names.extend([
            "s3cmd-attrs",
            "goog-reserved-file-mtime",
            "mc-attrs",
            "mm-source-mtime",
            "file-mtime",
        ]);
    }
    let mut uploaded = kept.clone();
    for name in names {
        uploaded.insert(Attribute::Metadata(name.into()), "1".into());
    }

    let store = test_store.open().await;
    let generations = Generations::on(&store, store.objects()).await;
    let Generations { objects, new: fence, .. } = &generations;
    let stored = async |path| {
        users_attributes(objects.read(path).await.expect("reads").expect("exists").attributes())
    };
    for path in ["claim", "put_fenced", "update"] {
        let options = PutOptions::from(uploaded.clone());
        let key = test_store.path(path);
        test_store.object_store().put_opts(&key, "[1]".into(), options).await.expect("is put");
        assert_eq!(stored(path).await.len(), uploaded.len(), "a read shows all names");
    }
    // This object already has our token, so claiming it writes nothing.
    fence.clone().attributes(uploaded).put_new("put", "[1]").await.expect("is new");

    fence.claim("claim").await.expect("claims");
    fence.claim("put").await.expect("claims").put("[2]").await.expect("puts");
    fence.put_fenced("put_fenced", "[2]").await.expect("puts");
    objects.update("update", |_| Ok::<_, Error>(Some("[2]"))).await.expect("updates");

    for path in ["claim", "put", "put_fenced", "update"] {
        assert_eq!(stored(path).await, users_attributes(&kept), "{path}");
    }
}

#[tokio::test]
async fn users_own_modification_time_is_written_with_one_content() {
    let fixture = Fixture::new().await;
    let mtime = Attribute::Metadata("mtime".into());
    let fence = fixture.fence().attributes(Attributes::from_iter([(mtime.clone(), "1")]));
    let stored = async |path| {
        let object = fixture.objects.read(path).await.expect("reads").expect("exists");
        object.attributes().get(&mtime).map(|value| value.to_string())
    };

    fence.put_new("new", "[]").await.expect("puts");
    fence.put_fenced("fenced", "[]").await.expect("puts");
    fence.claim("claimed-and-fenced").await.expect("claims");
    fence.put_fenced("claimed-and-fenced", "[]").await.expect("puts");
    let mut claimed = fence.claim("claimed").await.expect("claims");
    claimed.put("[]").await.expect("puts");
    for path in ["new", "fenced", "claimed-and-fenced", "claimed"] {
        assert_eq!(stored(path).await.as_deref(), Some("1"), "{path}");
    }

    claimed.attributes_mut().insert(mtime.clone(), "2".into());
    claimed.put("[2]").await.expect("puts");
    assert_eq!(stored("claimed").await.as_deref(), Some("2"));
    claimed.put("[3]").await.expect("puts");
    assert_eq!(stored("claimed").await, None);
}

/// Returns only the kinds of attribute that these tests set, because servers add their own.
fn users_attributes(attributes: &Attributes) -> Vec<(String, String)> {
    let mut found: Vec<_> = attributes
        .iter()
        .filter(|(attribute, _)| {
            matches!(
                attribute,
                Attribute::ContentType | Attribute::CacheControl | Attribute::Metadata(_)
            )
        })
        .map(|(attribute, value)| (format!("{attribute:?}"), value.to_string()))
        .collect();
    found.sort();
    found
}

async fn concurrent_updates_lose_no_increment(test_store: TestStore) {
    let writers = 4;
    let rounds = 5;
    let path = Path::from("counter");
    let mut tasks = Vec::new();
    for _ in 0..writers {
        let (objects, path) = (test_store.open().await.objects(), path.clone());
        tasks.push(tokio::spawn(async move {
            for _ in 0..rounds {
                let count = |old: Option<&Bytes>| {
                    let [old]: [u32; 1] =
                        old.map_or([0], |old| serde_json::from_slice(old).expect("is JSON"));
                    Ok::<_, Error>(Some(format!("[{}]", old + 1)))
                };
                objects.update(path.clone(), count).await.expect("updates").expect("is written");
            }
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    let objects = test_store.open().await.objects();
    let total = content(&objects, &path).await.expect("is there");
    assert_eq!(text(&total), format!("[{}]", writers * rounds));
    let declined =
        objects.update(path.clone(), |_| Ok::<_, Error>(None::<Bytes>)).await.expect("reads");
    assert_eq!(declined, None);
    assert_eq!(content(&objects, &path).await.expect("is there"), total);
}

fn text(bytes: &Bytes) -> &str {
    std::str::from_utf8(bytes).expect("is text")
}

async fn unfenced_changes_cause_a_conflict(test_store: TestStore) {
    let store = test_store.open().await;
    let generations = Generations::on(&store, store.objects()).await;
    let path = Path::from("shared");
    let mut claimed = generations.new.claim(path.clone()).await.expect("claims");
    generations
        .objects
        .update(path.clone(), |_| Ok::<_, Error>(Some(r#"["unfenced"]"#)))
        .await
        .expect("updates");
    let error = claimed.put(r#"["mine"]"#).await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error:?}");

    let mut claimed = generations.new.claim(path.clone()).await.expect("claims again");
    assert_eq!(claimed.bytes().expect("is there"), r#"["unfenced"]"#);
    test_store.delete("shared").await;
    if test_store.recreates().await {
        return;
    }
    let error = claimed.put(r#"["mine"]"#).await.expect_err("is refused");
    assert_blames_another_program(&test_store, &error);
}

async fn plain_upload_is_blamed_on_another_program(test_store: TestStore) {
    let store = test_store.open().await;
    let (_, mut claimed) = claim_and_pause(&store, &store.objects(), &"shared".into()).await;

    test_store.put("shared", b"[1]").await;
    let error = claimed.put("[2]").await.expect_err("finds no fence metadata");
    assert_blames_another_program(&test_store, &error);

    store.objects().update("shared", |_| Ok::<_, Error>(Some("[3]"))).await.expect("updates");
    let error = claimed.put("[2]").await.expect_err("finds a new list of write ids");
    assert_blames_another_program(&test_store, &error);
}

/// Asserts that `error` blames another program. A plain `Conflict` is only accepted where requests
/// can't be duplicated, because only there is a rejection conclusive.
#[track_caller]
fn assert_blames_another_program(test_store: &TestStore, error: &Error) {
    if test_store.backend() == Backend::File && error.kind() == ErrorKind::Conflict {
        return;
    }
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
    let expected = "another program has overwritten or deleted shared";
    assert!(error.message().contains(expected), "{error:?}");
}

async fn string_and_path_name_exactly_their_key(test_store: TestStore) {
    let objects = test_store.open().await.objects();
    let own_client = test_store.object_store();
    for text in ["city=Köln/a", "city=New%20York/a", "city=New York/a", "a%2Fb", "run~1[2]?#"] {
        objects.put_new(text, text).await.expect("writes");

        let path = Path::parse(text).expect("is a path");
        let key: Path = test_store.path("").parts().chain(path.parts()).collect();
        assert_eq!(own_client.get(&key).await.expect(text).bytes().await.expect("arrives"), text);
        assert_eq!(content(&objects, &path).await.expect("exists"), text);
    }
}

async fn keys_of_locks_are_refused(test_store: TestStore) {
    let store = test_store.open().await;
    let generations = Generations::on(&store, store.objects()).await;
    for key in ["writers.lock", ".leaselock/check-1"] {
        let path = Path::from(key);
        for error in [
            generations.new.claim(path.clone()).await.expect_err("is refused"),
            generations.new.put_new(path.clone(), "").await.expect_err("is refused"),
            generations.new.put_fenced(path.clone(), "").await.expect_err("is refused"),
            generations
                .objects
                .update(path.clone(), |_| Ok::<_, Error>(Some("")))
                .await
                .expect_err("is refused"),
        ] {
            assert_eq!(error.kind(), ErrorKind::InvalidName, "{key}: {error:?}");
        }
    }
}

/// The locks are in memory, while the objects are on another store, behind a client that the user
/// built.
async fn objects_on_the_users_own_store_are_fenced(test_store: TestStore) {
    let store = leaselock::open("memory:///").await.expect("opens");
    let objects = store.objects_on(test_store.object_store());
    let path = test_store.path("elsewhere");
    let (_, mut paused) = claim_and_pause(&store, &objects, &path).await;
    paused.put(r#"["same"]"#).await.expect("puts");
    let (second, mut claimed) = claim_and_pause(&store, &objects, &path).await;
    assert_fenced(paused.put(r#"["late"]"#).await, second);
    claimed.put(r#"["same"]"#).await.expect("puts");
    assert_fenced(paused.put(r#"["late"]"#).await, second);
    assert_eq!(content(&objects, &path).await.expect("is there"), r#"["same"]"#);
}

#[tokio::test]
async fn store_without_metadata_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let local =
        object_store::local::LocalFileSystem::new_with_prefix(folder.path()).expect("is there");
    let store = leaselock::open("memory:///").await.expect("opens");
    let objects = store.objects_on(Arc::new(local));
    let guard = store.lock("x").acquire().await.expect("acquires");
    let error = guard.fence(&objects).claim("y").await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::UnfitStore);
    assert!(error.message().contains("metadata"), "{error}");
    assert_eq!(
        std::fs::read_dir(folder.path()).expect("is there").count(),
        0,
        "the check leaves no object"
    );
}

#[tokio::test]
async fn corrupt_token_is_reported_and_left_unchanged() {
    // The second token is larger than any that a lock can issue.
    for token in ["many", "4503599627370497"] {
        let test_store = TestStore::on(Backend::Memory);
        let store = test_store.open().await;
        let attributes = Attributes::from_iter([
            (Attribute::Metadata("leaselocktoken".into()), token),
            (Attribute::Metadata("leaselockmarks".into()), "0123456789abcdef"),
        ]);
        let options = PutOptions { attributes, ..PutOptions::default() };
        let path = test_store.path("x");
        test_store.object_store().put_opts(&path, "content".into(), options).await.expect("is put");
        let guard = store.lock("l").acquire().await.expect("acquires");
        let fence = guard.fence(&store.objects());
        for error in [
            fence.claim("x").await.expect_err("is refused"),
            fence.put_fenced("x", "y").await.expect_err("is refused"),
            store.objects().read("x").await.expect_err("is refused"),
        ] {
            assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
            let cause = std::error::Error::source(&error).expect("has a cause").to_string();
            assert!(cause.contains("leaselocktoken") && cause.contains(token), "{cause}");
        }
        assert_eq!(test_store.get("x").await, b"content");
    }
}

/// A held in-memory lock, and objects on a store that counts requests and can inject faults.
struct Fixture {
    store: Store,
    inner: Arc<InMemory>,
    counting: Bucket,
    objects: Objects,
    guard: LockGuard,
}

impl Fixture {
    async fn new() -> Self {
        let store = leaselock::open("memory:///").await.expect("opens");
        let inner = Arc::new(InMemory::new());
        let counting = Bucket::new(Arc::clone(&inner) as _).ignoring(".leaselock");
        let objects = store.objects_on(counting.as_store());
        let guard = store.lock("writers").acquire().await.expect("acquires");
        // The first write runs the store check, which we don't want in the request counts.
        guard.fence(&objects).put_new("warm", "").await.expect("is written");
        counting.reset();
        Self { store, inner, counting, objects, guard }
    }

    fn fence(&self) -> Fence {
        self.guard.fence(&self.objects)
    }

    /// Returns the objects as another process sees them. These requests aren't counted.
    fn uncounted_objects(&self) -> Objects {
        self.store.objects_on(Arc::clone(&self.inner) as _)
    }

    /// Breaks the fixture's own lease, and returns the next holder's guard and fence.
    async fn successor(&self) -> (LockGuard, Fence) {
        self.store
            .lock("writers")
            .break_lease(leaselock::Break::force().now())
            .await
            .expect("breaks");
        let guard = self.store.lock("writers").acquire().await.expect("acquires");
        let fence = guard.fence(&self.uncounted_objects());
        (guard, fence)
    }

    /// Returns the request counts since the last call.
    fn take_counts(&self) -> Counts {
        let counts = self.counting.counts();
        self.counting.reset();
        counts
    }
}

fn counts(gets: u64, creates: u64, updates: u64) -> Counts {
    Counts { gets, creates, updates, ..Counts::default() }
}

#[tokio::test]
async fn each_fenced_operation_costs_one_or_two_requests() {
    let fixture = Fixture::new().await;
    let fence = fixture.fence();
    let mut claimed = fence.claim("x").await.expect("claims");
    assert_eq!(fixture.take_counts(), counts(1, 1, 0), "a claim of an absent object");
    claimed.put("[1]").await.expect("puts");
    assert_eq!(fixture.take_counts(), counts(0, 0, 1), "a put");
    claimed.put("[2]").await.expect("puts");
    assert_eq!(fixture.take_counts(), counts(0, 0, 1), "another put");
    fence.claim("x").await.expect("claims");
    assert_eq!(fixture.take_counts(), counts(1, 0, 0), "a repeated claim");
    fence.put_fenced("x", "[3]").await.expect("puts");
    assert_eq!(fixture.take_counts(), counts(1, 0, 1), "a fenced put");
    fence.put_new("y", "[3]").await.expect("puts");
    assert_eq!(fixture.take_counts(), counts(0, 1, 0), "a new object");
    fixture.objects.update("y", |_| Ok::<_, Error>(Some("[4]"))).await.expect("updates");
    assert_eq!(fixture.take_counts(), counts(1, 0, 1), "an update");
    let (_guard, _) = fixture.successor().await;
    let guard = fixture.store.lock("other").acquire().await.expect("acquires");
    drop(guard.fence(&fixture.objects).claim("y").await.expect("claims"));
    assert_eq!(fixture.take_counts(), counts(1, 0, 1), "a claim of an existing object");
}

#[tokio::test]
async fn own_writes_are_recognised_after_every_failure() {
    for kind in [
        FailKind::BeforeGeneric,
        FailKind::AfterGeneric,
        FailKind::AfterAlreadyExists,
        FailKind::AfterPrecondition,
        FailKind::BeforeConflict409,
    ] {
        let fixture = Fixture::new().await;
        let fence = fixture.fence();
        let fail = || fixture.counting.fail_next_puts(1, kind);
        fail();
        let mut claimed = fence.claim("x").await.unwrap_or_else(|e| panic!("{kind:?}: {e:?}"));
        fail();
        claimed.put("[1]").await.unwrap_or_else(|e| panic!("{kind:?}: {e:?}"));
        fail();
        fence.put_fenced("x", "[2]").await.unwrap_or_else(|e| panic!("{kind:?}: {e:?}"));
        fail();
        fence.put_new("y", "[3]").await.unwrap_or_else(|e| panic!("{kind:?}: {e:?}"));
        fail();
        let mut calls = 0;
        let append = |old: Option<&Bytes>| {
            calls += 1;
            Ok::<_, Error>(Some([old.expect("is there"), &b"[4]"[..]].concat()))
        };
        fixture.objects.update("y", append).await.unwrap_or_else(|e| panic!("{kind:?}: {e:?}"));
        assert_eq!(calls, 1, "{kind:?}: its own write is no conflict");
        assert_eq!(
            content(&fixture.uncounted_objects(), &"x".into()).await.expect("is there"),
            "[2]",
            "{kind:?}"
        );
        assert_eq!(
            content(&fixture.uncounted_objects(), &"y".into()).await.expect("is there"),
            "[3][4]",
            "{kind:?}"
        );
    }
}

/// The response to a put is lost, and a later holder claims the object before the writer can read
/// it back.
#[tokio::test]
async fn put_before_a_later_claim_succeeds_only_if_it_was_applied() {
    for (kind, applied) in [(FailKind::AfterGeneric, true), (FailKind::BeforeGeneric, false)] {
        let fixture = Fixture::new().await;
        let mut claimed = fixture.fence().claim("x").await.expect("claims");
        claimed.put("[1]").await.expect("puts");
        let (guard, successor) = fixture.successor().await;
        fixture.counting.fail_gets(true);
        fixture.counting.fail_next_puts(1, kind);
        fixture.counting.reset();
        let writing = tokio::spawn(async move {
            let result = claimed.put("[2]").await;
            (result, claimed)
        });
        eventually("the writer reads the object", || fixture.counting.counts().gets > 0).await;
        let later = successor.claim("x").await.expect("claims");
        let expected = if applied { "[2]" } else { "[1]" };
        assert_eq!(later.bytes().expect("is there"), expected);
        fixture.counting.fail_gets(false);
        let (result, mut claimed) = writing.await.expect("does not panic");
        if applied {
            result.expect("was written before the later claim");
        } else {
            assert_fenced(result, guard.token());
        }
        assert_fenced(claimed.put("[3]").await, guard.token());
        assert_eq!(
            content(&fixture.uncounted_objects(), &"x".into()).await.expect("is there"),
            expected
        );
    }
}

#[tokio::test]
async fn put_new_before_many_later_writes_succeeds_only_if_it_was_applied() {
    for (kind, expected) in [
        (FailKind::AfterGeneric, Ok(())),
        (FailKind::AfterAlreadyExists, Ok(())),
        (FailKind::BeforeGeneric, Err(ErrorKind::AlreadyExists)),
    ] {
        let fixture = Fixture::new().await;
        let (_guard, successor) = fixture.successor().await;
        fixture.counting.fail_gets(true);
        fixture.counting.fail_next_puts(1, kind);
        let objects = fixture.objects.clone();
        let creating = tokio::spawn(async move { objects.put_new("x", "[]").await });
        eventually("the creator reads the object", || fixture.counting.counts().gets > 0).await;

        for _ in 0..2 * MAX_WRITE_IDS {
            successor.put_fenced("x", "[1]").await.expect("puts");
        }
        fixture.counting.fail_gets(false);

        let result = creating.await.expect("does not panic");
        assert_eq!(result.map_err(|error| error.kind()), expected, "{kind:?}");
    }
}

/// After enough later writes, a put's outcome can't be determined, even though the object still
/// remembers the claim that created it (hazard H81).
#[tokio::test]
async fn put_before_many_later_writes_is_unconfirmed() {
    for kind in [FailKind::AfterGeneric, FailKind::BeforeGeneric] {
        let fixture = Fixture::new().await;
        let mut claimed = fixture.fence().claim("x").await.expect("claims");
        let (_guard, successor) = fixture.successor().await;
        fixture.counting.fail_gets(true);
        fixture.counting.fail_next_puts(1, kind);
        fixture.counting.reset();
        let writing = tokio::spawn(async move { claimed.put("[2]").await });
        eventually("the writer reads the object", || fixture.counting.counts().gets > 0).await;
        let mut later = successor.claim("x").await.expect("claims");
        for round in 0..24 {
            later.put(format!("[{round}]")).await.expect("puts");
        }
        fixture.counting.fail_gets(false);
        let error = writing.await.expect("does not panic").expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{kind:?}: {error:?}");
        assert!(!error.message().contains("another program"), "{kind:?}: {error:?}");
    }
}

#[tokio::test]
async fn dropped_put_is_applied_and_does_not_block_the_next() {
    let fixture = Fixture::new().await;
    let mut claimed = fixture.fence().claim("x").await.expect("claims");
    fixture.counting.hold_put_answers();
    {
        let mut dropped = Box::pin(claimed.put(r#"["dropped"]"#));
        let held = eventually("it has been applied", || fixture.counting.held() > 0);
        tokio::select! {
            _ = &mut dropped => panic!("its response is held back"),
            () = held => {}
        }
    }
    assert_eq!(
        content(&fixture.uncounted_objects(), &"x".into()).await.expect("is there"),
        r#"["dropped"]"#
    );
    fixture.counting.release_puts();
    claimed.put(r#"["next"]"#).await.expect("replaces its own write");
    assert_eq!(
        content(&fixture.uncounted_objects(), &"x".into()).await.expect("is there"),
        r#"["next"]"#
    );
}

#[tokio::test]
async fn put_during_an_outage_is_unconfirmed_and_the_claim_stays_valid() {
    let fixture = Fixture::new().await;
    let objects = fixture.objects.clone().timeout(Duration::from_millis(300));
    let mut claimed = fixture.guard.fence(&objects).claim("x").await.expect("claims");
    fixture.counting.fail_gets(true);
    fixture.counting.fail_next_puts(1, FailKind::AfterGeneric);
    let error = claimed.put("[1]").await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
    fixture.counting.fail_gets(false);
    claimed.put("[2]").await.expect("continues from the write that was applied");
    assert_eq!(content(&fixture.uncounted_objects(), &"x".into()).await.expect("is there"), "[2]");
    let error = {
        fixture.counting.fail_gets(true);
        objects.read("x").await.expect_err("is refused")
    };
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

#[tokio::test]
async fn error_of_a_change_comes_back_and_nothing_is_written() {
    let objects = Fixture::new().await.objects;
    let path = Path::from("x");
    let unparsable = |_: Option<&Bytes>| failed::<Option<Bytes>>("is no number");

    assert_eq!(failure_of(objects.update(path.clone(), unparsable).await), "is no number");
    assert_eq!(content(&objects, &path).await, None);

    objects.update(path.clone(), |_| Ok::<_, Error>(Some(r#"["one"]"#))).await.expect("creates it");
    assert_eq!(failure_of(objects.update(path.clone(), unparsable).await), "is no number");
    assert_eq!(content(&objects, &path).await.expect("is there"), r#"["one"]"#);
}

#[tokio::test]
async fn update_with_endless_conflicts_ends_after_its_timeout() {
    let fixture = Fixture::new().await;
    let objects = fixture.objects.clone().timeout(Duration::from_millis(500));
    let (path, mut calls) = (Path::from("x"), 0_u32);
    let error = objects
        .update(path.clone(), |_| {
            calls += 1;
            let conflicting = fixture.inner.put(&path, calls.to_string().into());
            futures::executor::block_on(conflicting).expect("is written");
            Ok::<_, Error>(Some(r#"["mine"]"#))
        })
        .await
        .expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error:?}");
    assert!((2..100).contains(&calls), "it pauses between attempts: {calls}");
    let found = content(&fixture.uncounted_objects(), &path).await.expect("is there");
    assert_eq!(text(&found), calls.to_string());
}

/// Two tasks of the same holder share a token, but neither may overwrite the other's content.
#[tokio::test]
async fn concurrent_claims_of_one_holder_conflict() {
    let fixture = Fixture::new().await;
    let (mut one, mut two) = (
        fixture.fence().claim("x").await.expect("is there"),
        fixture.fence().claim("x").await.expect("is there"),
    );
    one.put("[1]").await.expect("puts");
    let error = two.put("[2]").await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error:?}");
    assert_eq!(content(&fixture.uncounted_objects(), &"x".into()).await.expect("is there"), "[1]");
}

#[tokio::test]
async fn bodies_are_padded_only_if_etags_may_repeat() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    let raw: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let length = async |path: &str| raw.head(&path.into()).await.expect("is there").size;

    let unknown = store.objects_on(Arc::clone(&raw));
    guard.fence(&unknown).put_fenced("padded", "[1,2,3]").await.expect("puts");
    assert_eq!(length("padded").await, 7 + 64);
    unknown.update("updated", |_| Ok::<_, Error>(Some("[1,2,3]"))).await.expect("updates");
    assert_eq!(length("updated").await, 7 + 64);
    let distinct = unknown.clone().etags_are_unique(true);
    guard.fence(&distinct).put_fenced("plain", "[1,2,3]").await.expect("puts");
    assert_eq!(length("plain").await, 7);
    // The next writer removes the padding.
    assert_eq!(content(&distinct, &"padded".into()).await.expect("is there"), "[1,2,3]");
    guard.fence(&distinct).claim("padded").await.expect("is there").put("new").await.expect("puts");
    assert_eq!(length("padded").await, 3);
}

/// There is no proxy between a process and its directory that could repeat a write, so a rejection
/// needs no further check.
#[tokio::test]
#[cfg(unix)]
async fn refusal_without_a_network_is_final() {
    let folder = tempfile::tempdir().expect("a folder");
    for url in [format!("file://{}", folder.path().display()), "memory:///".to_owned()] {
        let store = leaselock::open(&url).await.expect("opens");
        let (objects, path) = (store.objects(), Path::from("busy"));
        let (_, mut paused) = claim_and_pause(&store, &objects, &path).await;
        let guard = store.lock("writers").acquire().await.expect("acquires");
        let mut claimed = guard.fence(&objects).claim(path.clone()).await.expect("claims");
        for round in 0..30 {
            claimed.put(format!("[{round}]")).await.expect("puts");
        }
        assert_fenced(paused.put(r#"["late"]"#).await, guard.token());
    }
}

#[tokio::test]
async fn objects_can_be_written_without_a_lock() {
    let store = Store::builder("memory:///").prefix("locks").open().await.expect("opens");
    let objects = store.objects();
    let path = Path::from(format!("{}/part-1", store.prefix()));
    objects.put_new(path.clone(), "rows").await.expect("is new");
    let error = objects.put_new(path.clone(), "rows").await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    let read = objects.read(path).await.expect("reads").expect("is there");
    assert_eq!((read.bytes().as_ref(), read.token()), (&b"rows"[..], None));
}

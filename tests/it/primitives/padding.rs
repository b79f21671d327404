//! Tests the padding that a fence adds to objects on a store whose ETags may repeat, as seen by
//! other programs.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use leaselock::{Error, ErrorKind, block_on};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Reads an object's raw body, bypassing the library.
async fn body(bucket: &InMemory, path: &str) -> Bytes {
    bucket.get(&path.into()).await.expect("is there").bytes().await.expect("reads")
}

#[tokio::test]
async fn content_other_than_json_is_refused_before_it_is_written() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let bucket = Arc::new(InMemory::new());
    let objects = store.objects_on(bucket.clone());
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let fence = guard.fence(&objects);
    let mut claimed = fence.claim("state").await.expect("claims");

    for file in [&b"id,city\n1,Rome\n"[..], b"rows: 3\n", b"7", b"\x81\xa1a\n"] {
        bucket.put(&"theirs".into(), file.into()).await.expect("is put");
        claimed.put("{}").await.expect("the claim outlasts a refusal");
        let state = body(&bucket, "state").await;

        for result in [
            fence.claim("theirs").await.map(drop),
            claimed.put(file).await,
            fence.put_fenced("state", file).await,
            objects.update("state", |_| Ok::<_, Error>(Some(file))).await.map(drop),
        ] {
            let error = result.expect_err("is not JSON");
            assert_eq!(error.kind(), ErrorKind::InvalidOptions, "{error}");
            for way_out in ["JSON object or array", "put_new", "draft", "allow_padding"] {
                assert!(error.hint().is_some_and(|hint| hint.contains(way_out)), "{error:?}");
            }
        }
        assert_eq!(body(&bucket, "theirs").await, file);
        assert_eq!(body(&bucket, "state").await, state);
    }
}

/// Checks a claim made in the documentation of `leaselock::testing`.
#[tokio::test]
async fn fake_store_refuses_other_content_only_with_a_client_of_its_user() {
    let fake = leaselock::testing::FakeStore::new();
    let guard = fake.store().lock("writers").acquire().await.expect("acquires");
    guard.fence(&fake.store().objects()).put_fenced("watermark", "1234").await.expect("puts");

    let as_on_s3 = fake.store().objects_on(Arc::new(InMemory::new()));
    let error = guard.fence(&as_on_s3).put_fenced("watermark", "1234").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidOptions, "{error}");
}

/// Writes `content` from two holders in turn, and checks that the library reads it back unchanged.
/// Returns every raw body that was stored.
async fn round_trip(content: Bytes, allow_padding: bool) -> BTreeSet<Bytes> {
    let store = leaselock::open("memory:///").await.expect("opens");
    let bucket = Arc::new(InMemory::new());
    let data = leaselock::Store::from_object_store(bucket.clone()).check_preconditions(false);
    let reader = data.open().await.expect("opens").objects();
    let writer = reader.clone().allow_padding(allow_padding);
    let mut bodies = BTreeSet::new();
    let mut check = async || {
        assert_eq!(reader.read("x").await.expect("reads").expect("is there").bytes(), &content);
        assert!(bodies.insert(body(&bucket, "x").await), "a body has repeated (hazard H3)");
    };

    let first = store.lock("writers").acquire().await.expect("acquires");
    first.fence(&writer).put_fenced("x", content.clone()).await.expect("puts");
    check().await;
    first.release().await.expect("releases");

    let second = store.lock("writers").acquire().await.expect("acquires");
    let mut claimed = second.fence(&writer).claim("x").await.expect("claims");
    assert_eq!(claimed.bytes(), Some(&content));
    check().await;
    claimed.put(content.clone()).await.expect("puts");
    check().await;
    writer.update("x", |old| Ok::<_, Error>(old.cloned())).await.expect("updates");
    check().await;
    bodies
}

/// Generates trailing whitespace that could be mistaken for padding, or for the line break after
/// it.
fn ending() -> impl Strategy<Value = String> {
    "([ \t\r\n]|\r\n|[ \t]{64}){0,4}"
}

proptest! {
    #[test]
    fn json_comes_back_exactly_and_gets_no_further_line(
        json in select(&["{}", "\u{feff}[NaN]", "{\"a\": 1}\r\n{\"a\": 2}"][..]),
        ending in ending(),
        allow_padding: bool,
    ) {
        let content = format!("{json}{ending}");
        for body in block_on(round_trip(content.clone().into(), allow_padding)) {
            let lines = str::from_utf8(&body).expect("is text").lines();
            prop_assert!(lines.map(str::trim_end).eq(content.lines().map(str::trim_end)));
        }
    }

    #[test]
    fn other_content_comes_back_exactly_and_is_padded_at_its_very_end(
        bytes in vec(any::<u8>(), 0..80),
        ending in ending(),
    ) {
        let content = [b"no JSON", &bytes[..], ending.as_bytes()].concat();
        for body in block_on(round_trip(content.clone().into(), true)) {
            prop_assert!(body.starts_with(&content));
        }
    }
}

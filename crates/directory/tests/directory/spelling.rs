//! Tests keys that differ only in case. A rename imitates a file system that ignores case, where
//! one spelling leads to the files of another. `tests/interop/directories.sh` uses a real one.

use std::fs;

use futures::TryStreamExt;
use leaselock_directory::{DirectoryError, DirectoryStore};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};

use crate::store;

async fn text(store: &DirectoryStore, key: &str) -> String {
    let body = store.get(&key.into()).await.unwrap().bytes().await.unwrap();
    String::from_utf8(body.to_vec()).unwrap()
}

async fn listed(store: &DirectoryStore, prefix: &str) -> Vec<String> {
    let objects = store.list(Some(&prefix.into())).map_ok(|object| object.location.to_string());
    objects.try_collect().await.unwrap()
}

#[tokio::test]
async fn second_spelling_cannot_read_replace_or_delete_the_object() {
    let (directory, store) = store();
    let (first, second) = (directory.path().join("pay/Ab#"), directory.path().join("pay/aB#"));
    store.put(&"pay/Ab".into(), "receipt".into()).await.unwrap();
    fs::rename(&first, &second).unwrap();

    let key = Path::from("pay/aB");
    for error in [
        store.get(&key).await.unwrap_err(),
        store.head(&key).await.unwrap_err(),
        store.put(&key, "other".into()).await.unwrap_err(),
        store.put_opts(&key, "other".into(), PutMode::Create.into()).await.unwrap_err(),
        store.delete(&key).await.unwrap_err(),
    ] {
        let Error::Generic { source, .. } = error else { panic!("{error:?}") };
        let expected = DirectoryError::OtherCase("pay/aB".into(), "pay/Ab".into());
        assert_eq!(source.downcast_ref(), Some(&expected));
    }

    fs::rename(&second, &first).unwrap();
    assert_eq!(text(&store, "pay/Ab").await, "receipt");
}

#[tokio::test]
async fn listing_uses_the_spelling_of_each_object() {
    let (directory, store) = store();
    for key in ["Pay/1", "pay/2"] {
        store.put(&key.into(), "x".into()).await.unwrap();
    }
    fs::rename(directory.path().join("pay/2#"), directory.path().join("Pay/2#")).unwrap();

    assert_eq!(listed(&store, "").await, ["Pay/1", "pay/2"]);
    assert_eq!(listed(&store, "Pay").await, ["Pay/1"]);
    assert_eq!(store.list_with_delimiter(Some(&"Pay".into())).await.unwrap().objects.len(), 1);
}

#[tokio::test]
async fn object_is_readable_from_another_root_and_after_a_move() {
    let (directory, store) = store();
    store.put(&"shop/pay/1".into(), "receipt".into()).await.unwrap();
    let inner = DirectoryStore::open(directory.path().join("shop")).unwrap();
    assert_eq!(text(&inner, "pay/1").await, "receipt");

    fs::rename(directory.path().join("shop"), directory.path().join("old")).unwrap();
    assert_eq!(text(&store, "old/pay/1").await, "receipt");
}

#[tokio::test]
async fn versions_that_record_no_key_are_readable() {
    let (directory, store) = store();
    let names = ["ab", "Ab", "AB"];
    for name in names {
        let object = directory.path().join(format!("{name}#"));
        fs::create_dir(&object).unwrap();
        fs::write(object.join(format!("now.{:032x}", 1)), "").unwrap();
        let version = format!("{{\"size\":2,\"attributes\":{{}}}}\n{name}");
        fs::write(object.join(format!("v.{:032x}", 1)), version).unwrap();
    }

    for name in names {
        assert_eq!(text(&store, name).await, name);
    }
}

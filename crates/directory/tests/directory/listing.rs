//! Tests paged listings of large directory trees.

use std::fs;

use futures::TryStreamExt;
use leaselock_directory::DirectoryStore;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use crate::store;

/// More entries than a listing reads from a directory in one batch.
const MANY: usize = 2_500;

/// Creates a store with the objects `flat/0` to `flat/2499`. Writes their files directly, because
/// each `put` would wait for a disk sync.
fn flat_store() -> (tempfile::TempDir, DirectoryStore) {
    let (directory, store) = store();
    for number in 0..MANY {
        let object = directory.path().join(format!("flat/{number}#"));
        fs::create_dir_all(&object).unwrap();
        fs::write(object.join(format!("now.{number:032x}")), "").unwrap();
        let version = "{\"size\":0,\"attributes\":{}}\n";
        fs::write(object.join(format!("v.{number:032x}")), version).unwrap();
    }
    (directory, store)
}

fn keys(objects: Vec<ObjectMeta>) -> Vec<String> {
    objects.into_iter().map(|object| object.location.to_string()).collect()
}

#[tokio::test]
async fn small_tree_is_listed_in_the_order_of_its_keys() {
    let (_directory, store) = store();
    let sorted = ["a", "a b", "a.lock", "a/b", "a/b.c", "a/b/c", "a0", "b"];
    for key in sorted.into_iter().rev() {
        store.put(&Path::from(key), "x".into()).await.unwrap();
    }
    assert_eq!(keys(store.list(None).try_collect().await.unwrap()), sorted);
}

#[tokio::test]
async fn large_folder_is_not_read_before_its_first_page() {
    let (directory, store) = flat_store();
    let mut listing = store.list(None);
    listing.try_next().await.unwrap().unwrap();

    fs::remove_dir_all(directory.path().join("flat")).unwrap();
    let rest: Vec<_> = listing.try_collect().await.unwrap();
    assert!(rest.len() < 100, "{} objects had been read ahead", rest.len());
}

#[tokio::test]
async fn objects_that_stay_are_listed_once_while_others_are_removed() {
    let (directory, store) = flat_store();
    let mut listing = store.list(None);
    let mut listed = Vec::new();
    while let Some(object) = listing.try_next().await.unwrap() {
        if listed.len() % 2 == 0 {
            fs::remove_dir_all(directory.path().join(format!("{}#", object.location))).unwrap();
        }
        listed.push(object.location.to_string());
    }

    let mut expected: Vec<_> = (0..MANY).map(|number| format!("flat/{number}")).collect();
    expected.sort();
    listed.sort();
    assert_eq!(listed, expected);
}

#[tokio::test]
async fn start_selects_objects_and_folders_by_their_names() {
    let (_directory, store) = flat_store();
    store.put(&Path::from("flat/249x/y"), "x".into()).await.unwrap();

    let listing = store.list_pages(&Path::from("flat"), "249");
    let mut listed = keys(listing.try_concat().await.unwrap());
    listed.sort();
    let mut expected = vec!["flat/249".to_owned()];
    expected.extend((2490..2500).map(|number| format!("flat/{number}")));
    expected.push("flat/249x/y".to_owned());
    assert_eq!(listed, expected);
}

/// Deleting objects leaves empty directories behind. Walking many of them must keep yielding pages,
/// or a caller with a per-page timeout would conclude that the file system had hung.
#[tokio::test]
async fn folders_without_objects_yield_empty_pages() {
    let (directory, store) = store();
    for number in 0..200 {
        fs::create_dir(directory.path().join(number.to_string())).unwrap();
    }
    let pages: Vec<_> = store.list_pages(&Path::default(), "").try_collect().await.unwrap();
    assert!(pages.len() > 5 && pages.iter().all(Vec::is_empty), "{pages:?}");
}

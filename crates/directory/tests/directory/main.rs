//! Single-process tests of `DirectoryStore`, covering `ObjectStore` semantics and the on-disk
//! layout.
#![cfg(unix)]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test")]

mod listing;
mod processes;
mod spelling;

use std::assert_matches;
use std::fs;
use std::fs::Permissions;
use std::mem::DropGuard;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path as FilePath;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use leaselock_directory::{DirectoryError, DirectoryStore};
use object_store::path::Path;
use object_store::{
    Attribute, AttributeValue, Attributes, Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UpdateVersion, integration,
};

fn store() -> (tempfile::TempDir, DirectoryStore) {
    let directory = tempfile::tempdir().unwrap();
    let store = DirectoryStore::open(directory.path()).unwrap();
    (directory, store)
}

fn small_attributes() -> Attributes {
    Attributes::from_iter([
        (Attribute::ContentType, "application/json"),
        (Attribute::CacheControl, "no-store"),
        (Attribute::ContentDisposition, "inline"),
        (Attribute::ContentEncoding, "identity"),
        (Attribute::ContentLanguage, "en"),
        (Attribute::StorageClass, "hot"),
        (Attribute::Metadata("owner".into()), "Zoë \"1\"\n"),
    ])
}

/// Returns attributes that are too long to fit in a single buffered read.
fn large_attributes() -> Attributes {
    let mut attributes = small_attributes();
    attributes.insert(Attribute::Metadata("pad".into()), "x".repeat(70_000).into());
    attributes
}

async fn put(
    store: &DirectoryStore,
    path: &Path,
    body: &str,
    mode: PutMode,
    attributes: &Attributes,
) -> Result<PutResult> {
    let options = PutOptions { mode, attributes: attributes.clone(), ..PutOptions::default() };
    store.put_opts(path, PutPayload::from(body.to_owned()), options).await
}

fn update(e_tag: impl Into<Option<String>>) -> PutMode {
    PutMode::Update(UpdateVersion { e_tag: e_tag.into(), version: None })
}

async fn read(store: &DirectoryStore, path: &Path) -> (String, String, Attributes) {
    let result = store.get(path).await.unwrap();
    let e_tag = result.meta.e_tag.clone().unwrap();
    let attributes = result.attributes.clone();
    let body = result.bytes().await.unwrap();
    (String::from_utf8(body.to_vec()).unwrap(), e_tag, attributes)
}

async fn names(store: &DirectoryStore, prefix: Option<&Path>) -> Vec<String> {
    let listed: Vec<_> = store.list(prefix).try_collect().await.unwrap();
    let mut names: Vec<_> = listed.iter().map(|meta| meta.location.to_string()).collect();
    names.sort();
    names
}

fn files(directory: &FilePath) -> Vec<String> {
    let name = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string();
    fs::read_dir(directory).unwrap().map(|entry| name(entry).unwrap()).collect()
}

#[tokio::test]
async fn directory_store_passes_the_tests_of_object_store() {
    let (_directory, store) = store();
    integration::put_get_delete_list(&store).await;
    integration::put_get_attributes(&store).await;
    integration::get_opts(&store).await;
    integration::put_opts(&store, true).await;
    integration::list_uses_directories_correctly(&store).await;
    integration::list_with_delimiter(&store).await;
    integration::list_with_offset_exclusivity(&store).await;
    integration::rename_and_copy(&store).await;
    integration::copy_if_not_exists(&store).await;
    integration::copy_rename_nonexistent_object(&store).await;
    integration::multipart_out_of_order(&store).await;
    integration::get_nonexistent_object(&store, None).await.unwrap_err();
}

#[tokio::test]
async fn every_put_mode_keeps_its_attributes() {
    for attributes in [Attributes::new(), small_attributes(), large_attributes()] {
        let (directory, store) = store();
        let path = Path::from("locks/a.json");

        let absent = put(&store, &path, "0", update("\"0\"".to_owned()), &attributes).await;
        assert_matches!(absent, Err(Error::Precondition { .. }));
        let created = put(&store, &path, "1", PutMode::Create, &attributes).await.unwrap();
        let e_tag = created.e_tag.unwrap();
        assert_eq!(e_tag.len(), 34);
        assert_eq!(read(&store, &path).await, ("1".to_owned(), e_tag.clone(), attributes.clone()));
        let again = put(&store, &path, "2", PutMode::Create, &attributes).await;
        assert_matches!(again, Err(Error::AlreadyExists { .. }));

        let updated = put(&store, &path, "22", update(e_tag.clone()), &attributes).await.unwrap();
        let stale = put(&store, &path, "3", update(e_tag.clone()), &attributes).await;
        assert_matches!(stale, Err(Error::Precondition { .. }));
        let none = put(&store, &path, "3", update(None), &attributes).await;
        assert_matches!(none, Err(Error::Generic { .. }));
        assert_eq!(
            read(&store, &path).await,
            ("22".to_owned(), updated.e_tag.unwrap(), attributes.clone())
        );
        let left = files(&directory.path().join("locks/a.json#"));
        assert_eq!(left.len(), 2, "{left:?}");

        for next in [small_attributes(), large_attributes(), Attributes::new(), attributes.clone()]
        {
            let put = put(&store, &path, "next", PutMode::Overwrite, &next).await;
            let e_tag = put.unwrap().e_tag.unwrap();
            assert_eq!(read(&store, &path).await, ("next".to_owned(), e_tag, next));
        }
        assert_eq!(names(&store, None).await, ["locks/a.json"]);
        let copy = Path::from("copy");
        store.copy(&path, &copy).await.unwrap();
        assert_eq!(read(&store, &copy).await.2, attributes);
        assert_ne!(read(&store, &copy).await.1, read(&store, &path).await.1);

        store.delete(&path).await.unwrap();
        let gone = store.delete(&path).await;
        assert_matches!(gone, Err(Error::NotFound { .. }));
        assert_eq!(files(&directory.path().join("locks")), [""; 0]);
        assert_eq!(names(&store, None).await, ["copy"]);
    }
}

#[tokio::test]
async fn reads_honour_ranges_and_conditions() {
    let (_directory, store) = store();
    let path = Path::from("a");
    store.put(&path, "0123456789".into()).await.unwrap();
    let meta = store.head(&path).await.unwrap();
    assert_eq!(meta.size, 10);
    assert_eq!(store.get_range(&path, 2..5).await.unwrap(), "234");
    let ranges = store.get_ranges(&path, &[0..1, 8..10]).await.unwrap();
    assert_eq!(ranges, ["0", "89"]);
    let unchanged = GetOptions::new().with_if_none_match(meta.e_tag.clone());
    let unchanged = store.get_opts(&path, unchanged).await;
    assert_matches!(unchanged, Err(Error::NotModified { .. }));
    let head = GetOptions::new().with_head(true).with_if_match(Some("\"no\""));
    let head = store.get_opts(&path, head).await;
    assert_matches!(head, Err(Error::Precondition { .. }));
    let beyond = store.get_range(&path, 10..11).await;
    assert_matches!(beyond, Err(Error::Generic { .. }));
}

#[tokio::test]
async fn multipart_upload_keeps_attributes() {
    let (_directory, store) = store();
    let path = Path::from("big");
    let options =
        PutMultipartOptions { attributes: small_attributes(), ..PutMultipartOptions::default() };
    let mut upload = store.put_multipart_opts(&path, options).await.unwrap();
    let second = {
        upload.put_part("first ".into()).await.unwrap();
        upload.put_part("second".into())
    };
    second.await.unwrap();
    let e_tag = upload.complete().await.unwrap().e_tag.unwrap();
    let expected = ("first second".to_owned(), e_tag, small_attributes());
    assert_eq!(read(&store, &path).await, expected);
}

#[tokio::test]
async fn equal_bodies_have_different_etags() {
    let (_directory, store) = store();
    let path = Path::from("same");
    let mut seen = std::collections::HashSet::new();
    for _ in 0..200 {
        let result = store.put(&path, "same".into()).await.unwrap();
        assert!(seen.insert(result.e_tag.unwrap()));
    }
}

#[test]
#[ignore = "slow"]
fn racing_threads_have_one_winner() {
    const THREADS: usize = 8;
    const ROUNDS: usize = 50;
    for attributes in [small_attributes(), large_attributes()] {
        let (_directory, store) = store();
        for round in 0..ROUNDS {
            let path = Path::from(format!("race/{round}"));
            race(&store, &path, PutMode::Create, &attributes, THREADS);
            let (_, e_tag, _) = futures::executor::block_on(read(&store, &path));
            let body = race(&store, &path, update(e_tag), &attributes, THREADS);
            let found = futures::executor::block_on(read(&store, &path));
            assert_eq!((found.0, found.2), (body, attributes.clone()));
        }
    }
}

/// Races `threads` writers, asserts that exactly one wins, and returns the winner's body.
fn race(
    store: &DirectoryStore,
    path: &Path,
    mode: PutMode,
    attributes: &Attributes,
    threads: usize,
) -> String {
    let barrier = Barrier::new(threads);
    let refused = AtomicUsize::new(0);
    let winners: Vec<String> = std::thread::scope(|scope| {
        let started: Vec<_> = (0..threads)
            .map(|thread| {
                let (barrier, refused, mode) = (&barrier, &refused, mode.clone());
                scope.spawn(move || {
                    let body = format!("thread {thread}");
                    barrier.wait();
                    let put = put(store, path, &body, mode, attributes);
                    match futures::executor::block_on(put) {
                        Ok(_) => Some(body),
                        Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                            refused.fetch_add(1, Ordering::Relaxed);
                            None
                        }
                        Err(error) => panic!("{error}"),
                    }
                })
            })
            .collect();
        let joined = started.into_iter().map(|thread| thread.join().unwrap());
        joined.flatten().collect()
    });
    assert_eq!(winners.len(), 1);
    assert_eq!(refused.into_inner(), threads - 1);
    winners.into_iter().next().unwrap()
}

#[tokio::test]
async fn plain_file_blocks_an_object_of_its_name() {
    let (directory, store) = store();
    fs::create_dir(directory.path().join("b#")).unwrap();
    fs::write(directory.path().join("a"), "by hand").unwrap();
    fs::write(directory.path().join("c#"), "by hand").unwrap();
    assert_matches!(store.get(&Path::from("a")).await, Err(Error::NotFound { .. }));
    for name in ["a", "c"] {
        let put = store.put(&Path::from(name), "x".into()).await.unwrap_err();
        assert_matches!(put, Error::PermissionDenied { .. }, "{put}");
        assert!(put.to_string().contains("in the way"), "{put}");
    }
    store.put(&Path::from("b"), "x".into()).await.unwrap();
    assert_eq!(names(&store, None).await, ["b"]);
}

/// `chgrp locks D && chmod 2770 D` must be enough to share a directory, regardless of the users'
/// umasks.
#[tokio::test]
async fn files_inherit_the_permissions_of_the_directory() {
    for mode in [0o2770, 0o700, 0o1777] {
        let (directory, store) = store();
        fs::set_permissions(directory.path(), Permissions::from_mode(mode)).unwrap();
        let path = Path::from("team/x.lock");
        store.put(&path, "1".into()).await.unwrap();
        // Links have no mode, so write a body that is too long to be stored as a link target.
        store.put(&path, "2".repeat(5000).into()).await.unwrap();
        let mode_of = |path: &FilePath| path.metadata().unwrap().mode() & 0o7777;
        let object = directory.path().join("team/x.lock#");
        // The sticky bit isn't inherited, because it would stop other users from renaming files.
        assert_eq!(mode_of(&directory.path().join("team")), mode & 0o2777);
        assert_eq!(mode_of(&object), mode & 0o2777);
        for name in files(&object) {
            assert!(name.starts_with("now.") || mode_of(&object.join(&name)) == 0o444, "{name}");
        }
    }
}

/// A file can be incomplete temporarily, on a network file system, or permanently, if the disk lost
/// its end. A read waits for the rest, and eventually returns what is there.
#[tokio::test]
async fn incomplete_file_is_read_only_after_a_wait() {
    let (directory, store) = store();
    let path = Path::from("a");
    let body = "0123456789".repeat(500);
    store.put(&path, body.clone().into()).await.unwrap();
    let object = directory.path().join("a#");
    let name = files(&object).into_iter().find(|name| name.starts_with("v.")).unwrap();
    let whole = fs::read(object.join(&name)).unwrap();
    let replace = |bytes: &[u8]| {
        fs::write(object.join("new"), bytes).unwrap();
        fs::rename(object.join("new"), object.join(&name)).unwrap();
    };
    replace(&whole[..whole.len() - 4]);
    let reading = read(&store, &path);
    let completing = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        replace(&whole);
    };
    assert_eq!(tokio::join!(reading, completing).0.0, body);
    replace(&whole[..whole.len() - 4]);
    let (remaining, e_tag, _) = read(&store, &path).await;
    assert_eq!(remaining, body[..body.len() - 4]);
    put(&store, &path, "new", update(e_tag), &small_attributes()).await.unwrap();
}

#[tokio::test]
async fn links_out_of_the_root_are_refused() {
    let (directory, store) = store();
    let outside = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    fs::write(outside.path().join("secret"), "secret").unwrap();
    symlink(outside.path(), root.join("out")).unwrap();
    symlink(outside.path().join("secret"), root.join("object#")).unwrap();
    symlink(outside.path().join("missing"), root.join("dangling#")).unwrap();
    fs::create_dir(root.join("real")).unwrap();
    symlink(root.join("real"), root.join("in")).unwrap();
    symlink(root.join("real/x"), root.join("link#")).unwrap();

    for name in ["out/new", "out/secret", "out/a/b", "object", "dangling"] {
        let path = Path::from(name);
        let results = [
            store.put(&path, "x".into()).await.map(drop),
            store.get(&path).await.map(drop),
            store.delete(&path).await,
        ];
        for result in results {
            let Err(Error::PermissionDenied { source, .. }) = result else {
                panic!("{name}: {result:?}");
            };
            assert_matches!(source.downcast_ref(), Some(DirectoryError::OutsideRoot(_)));
        }
    }
    let listed: Result<Vec<_>> = store.list(Some(&Path::from("out"))).try_collect().await;
    assert_matches!(listed, Err(Error::PermissionDenied { .. }));
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    let secret = fs::read_to_string(outside.path().join("secret"));
    assert_eq!(secret.unwrap(), "secret");

    store.put(&Path::from("in/x"), "x".into()).await.unwrap();
    assert_eq!(read(&store, &Path::from("real/x")).await.0, "x");
    let link = store.put(&Path::from("link"), "y".into()).await;
    assert_matches!(link, Err(Error::PermissionDenied { .. }));
    assert_eq!(names(&store, None).await, ["real/x"]);
}

#[tokio::test]
async fn writes_survive_the_removal_of_their_empty_folders() {
    let (directory, store) = store();
    let (top, path) = (Path::from("top"), Path::from("top/a/b/x"));

    for _ in 0..200 {
        // Both calls run on the store's thread pool, so they interleave differently each time.
        let (put, removed) =
            futures::join!(store.put(&path, "x".into()), store.remove_empty_folders(&top, None));
        put.unwrap();
        removed.unwrap();
        assert_eq!(read(&store, &path).await.0, "x");

        store.delete(&path).await.unwrap();
    }

    store.remove_empty_folders(&top, None).await.unwrap();
    assert_eq!(files(&directory.path().join("top")), [""; 0]);
}

#[tokio::test]
async fn names_map_to_files_and_lists_follow_prefixes() {
    let (directory, store) = store();
    for name in ["a/b", "a/b c~d%e", "a/ü", "ab", "a/d/.hidden", "a/d/e"] {
        let path = Path::from(name);
        store.put(&path, name.to_owned().into()).await.unwrap();
        assert_eq!(read(&store, &path).await.0, name);
        assert!(directory.path().join(format!("{path}#")).is_dir());
    }
    fs::write(directory.path().join("a/by hand"), "").unwrap();
    fs::create_dir(directory.path().join("a/line\nfeed#")).unwrap();
    fs::create_dir_all(directory.path().join("a/empty/empty")).unwrap();
    assert_eq!(
        names(&store, Some(&Path::from("a"))).await,
        ["a/%C3%BC", "a/b", "a/b c%7Ed%25e", "a/d/.hidden", "a/d/e"]
    );
    for nothing in ["a/b", "none", "a/empty"] {
        assert!(names(&store, Some(&Path::from(nothing))).await.is_empty(), "{nothing}");
    }
    let level = store.list_with_delimiter(Some(&Path::from("a"))).await.unwrap();
    assert_eq!(level.common_prefixes, [Path::from("a/d")]);
    assert_eq!(level.objects.len(), 3);

    for name in ["a", "a/empty", "none", "none/none", "ab/c", ".leaselock-dir.lock", ""] {
        let path = Path::from(name);
        let got = store.get(&path).await;
        assert_matches!(got, Err(Error::NotFound { .. }), "{name}");
        let deleted = store.delete(&path).await;
        assert_matches!(deleted, Err(Error::NotFound { .. }), "{name}");
    }
    // An object can have the same name as a directory of other objects.
    store.put(&Path::from("a"), "x".into()).await.unwrap();
    store.put(&Path::from("ab/c"), "x".into()).await.unwrap();
    for name in ["a#/b", ".leaselock-dir.lock", ".leaselock-x/y", ""] {
        let put = store.put(&Path::parse(name).unwrap(), "x".into()).await;
        let is_refused = matches!(put, Err(Error::Generic { .. } | Error::PermissionDenied { .. }));
        assert!(is_refused, "{name}");
    }
    assert!(!directory.path().join(".leaselock-x").exists());
}

#[tokio::test]
async fn names_over_255_bytes_are_refused() {
    let (_directory, store) = store();
    let longest = Path::from("n".repeat(254));
    store.put(&longest, "x".into()).await.unwrap();
    assert_eq!(read(&store, &longest).await.0, "x");
    store.put(&longest, "y".into()).await.unwrap();
    store.delete(&longest).await.unwrap();
    for too_long in ["n".repeat(255), format!("{}/a", "n".repeat(255))] {
        let error = store.put(&Path::from(too_long), "x".into()).await;
        assert!(error.unwrap_err().to_string().contains("255 bytes"));
    }
}

#[tokio::test]
async fn only_old_files_of_killed_writers_are_removed() {
    let (directory, store) = store();
    let make = |name: &str, age: u64| {
        let path = directory.path().join(name);
        fs::create_dir(&path).unwrap();
        fs::write(path.join("v.x"), "").unwrap();
        let file = fs::File::open(&path).unwrap();
        let now = file.metadata().unwrap().modified().unwrap();
        file.set_modified(now - Duration::from_secs(age)).unwrap();
        path
    };
    store.store_time().await.unwrap();
    let stale = make(".leaselock-1.tmp", 601);
    let young = make(".leaselock-2.tmp", 500);
    let other = make("old.tmp", 601);

    store.put(&Path::from("a"), "x".into()).await.unwrap();
    assert!(stale.exists(), "files are removed at most once a minute");
    let next = DirectoryStore::open(directory.path()).unwrap();
    assert!(stale.exists(), "opening changes nothing");
    next.put(&Path::from("b"), "x".into()).await.unwrap();
    assert!(!stale.exists() && young.exists() && other.exists());
}

#[tokio::test]
async fn store_time_is_the_time_of_the_file_system() {
    let (directory, store) = store();
    let path = Path::from("a");
    for _ in 0..50 {
        let before = store.store_time().await.unwrap();
        store.put(&path, "x".into()).await.unwrap();
        let modified = store.head(&path).await.unwrap().last_modified;
        let after = store.store_time().await.unwrap();
        assert!(before <= modified && modified <= after);
    }
    assert_eq!(files(directory.path()), ["a#"]);
}

#[tokio::test]
async fn lag_may_be_seconds_until_a_timestamp_has_a_fraction() {
    let directory = tempfile::tempdir().unwrap();
    fs::File::open(directory.path()).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let store = DirectoryStore::open(directory.path()).unwrap();
    assert_eq!(store.max_lag(), Duration::from_secs(2));
    let has_fraction = store.store_time().await.unwrap().timestamp_subsec_nanos() != 0;
    assert_eq!(store.max_lag() == Duration::from_millis(100), has_fraction);
}

#[tokio::test]
async fn open_needs_a_directory_and_create_makes_one() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("a/b/c");
    let absent = DirectoryStore::open(&root).unwrap_err();
    assert_matches!(absent, Error::NotFound { .. }, "{absent}");
    let store = DirectoryStore::create(&root).unwrap();
    assert_eq!(
        store.to_string(),
        format!("DirectoryStore({})", root.canonicalize().unwrap().display())
    );
    fs::write(root.join("file"), "x").unwrap();
    let file = DirectoryStore::open(root.join("file")).unwrap_err();
    assert!(file.to_string().contains("is not a directory"), "{file}");
    DirectoryStore::create(root.join("file/below")).unwrap_err();
}

#[test]
#[ignore = "slow"]
fn readers_never_see_a_mixture() {
    for pad in [10, 70_000] {
        let (_directory, store) = store();
        let path = Path::from("a");
        let write = |n: usize| {
            let mut attributes = Attributes::new();
            attributes.insert(Attribute::Metadata("n".into()), n.to_string().into());
            let padding = AttributeValue::from("x".repeat(pad));
            attributes.insert(Attribute::Metadata("pad".into()), padding);
            let body = n.to_string();
            let put = put(&store, &path, &body, PutMode::Overwrite, &attributes);
            futures::executor::block_on(put).unwrap().e_tag.unwrap()
        };
        let mut written = vec![write(0)];
        let reading = AtomicBool::new(true);
        let changes = AtomicUsize::new(0);
        let seen = std::thread::scope(|scope| {
            let readers: Vec<_> = (0..2)
                .map(|_| {
                    scope.spawn(|| {
                        let mut seen = Vec::new();
                        while reading.load(Ordering::Relaxed) {
                            let (body, e_tag, attributes) =
                                futures::executor::block_on(read(&store, &path));
                            let n = attributes.get(&Attribute::Metadata("n".into()));
                            assert_eq!(n.map(|n| n.to_string()), Some(body.clone()));
                            let found = (body.parse::<usize>().unwrap(), e_tag);
                            if seen.last() != Some(&found) {
                                changes.fetch_add(1, Ordering::Relaxed);
                                seen.push(found);
                            }
                        }
                        seen
                    })
                })
                .collect();
            // The readers must exit even if the writer panics.
            let stop = DropGuard::new((), |()| reading.store(false, Ordering::Relaxed));
            for n in 1..20_000 {
                written.push(write(n));
                if n >= 200 && changes.load(Ordering::Relaxed) >= 50 {
                    break;
                }
            }
            drop(stop);
            let joined = readers.into_iter().map(|reader| reader.join().unwrap());
            joined.flatten().collect::<Vec<_>>()
        });
        assert!(seen.len() >= 50, "the readers saw few writes");
        for (n, e_tag) in &seen {
            assert_eq!(&written[*n], e_tag);
        }
    }
}

#[tokio::test]
async fn conditional_delete_removes_only_the_current_version() {
    let (_directory, store) = store();
    let key = Path::from("x");
    let old = store.put(&key, "1".into()).await.unwrap().e_tag.unwrap();
    let new = store.put(&key, "2".into()).await.unwrap().e_tag.unwrap();

    assert_matches!(store.delete_if(&key, &old).await, Err(Error::Precondition { .. }));
    store.head(&key).await.unwrap();

    store.delete_if(&key, &new).await.unwrap();
    assert_matches!(store.head(&key).await, Err(Error::NotFound { .. }));
    assert_matches!(store.delete_if(&key, &new).await, Err(Error::Precondition { .. }));
}

#[tokio::test]
async fn conditional_delete_takes_away_the_version_of_a_frozen_creator() {
    let (directory, store) = store();
    let key = Path::from("folder/x");
    let e_tag = store.put(&key, "1".into()).await.unwrap().e_tag.unwrap();

    let staged = directory.path().join("folder/.leaselock-1.tmp");
    fs::create_dir(&staged).unwrap();
    let file = fs::File::open(&staged).unwrap();
    let now = file.metadata().unwrap().modified().unwrap();
    file.set_modified(now - Duration::from_hours(1)).unwrap();

    let pruner = DirectoryStore::open(directory.path()).unwrap();
    pruner.delete_if(&key, &e_tag).await.unwrap();
    assert!(!staged.exists());
}

//! Tests that a file that a user has put into a directory store never reads as missing.
#![cfg(unix)]

use std::fs;

use leaselock::{Error, ErrorKind};

#[tokio::test]
async fn every_read_of_a_plain_file_fails() {
    let root = tempfile::tempdir().expect("is created");
    let store = leaselock::open(format!("file://{}", root.path().display())).await.expect("opens");
    let objects = store.objects();
    let guard = store.lock("writers").acquire().await.expect("acquires");
    let fence = guard.fence(&objects);

    for path in ["watermark.json", "state/Köln 100%.json", "C#/notes.json"] {
        assert!(objects.read(path).await.expect("reads").is_none(), "{path}");
        let file = root.path().join(path);
        fs::create_dir_all(file.parent().expect("has a parent")).expect("is created");
        fs::write(&file, "[1]").expect("is written");

        let change = |_: Option<&_>| -> Result<Option<&str>, Error> { panic!("saw no {path}") };
        for result in [
            objects.read(path).await.map(drop),
            objects.update(path, change).await.map(drop),
            fence.claim(path).await.map(drop),
            fence.put_fenced(path, "[2]").await,
        ] {
            assert_eq!(result.map_err(|it| it.kind()), Err(ErrorKind::UnreadableRecord), "{path}");
        }
    }

    // As in a bucket, neither a folder nor a path below a file is an object.
    for path in ["state", "watermark.json/part"] {
        assert!(objects.read(path).await.expect("reads").is_none(), "{path}");
    }
}

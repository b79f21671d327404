//! Tests `DirectoryStore` with several concurrent processes, some of which are killed mid-write.
//!
//! Each child process re-executes this test binary, and reads its role from an environment
//! variable.

use std::assert_matches;
use std::path::Path as FilePath;
use std::process::{Child, Command, Stdio};

use leaselock_directory::DirectoryStore;
use object_store::path::Path;
use object_store::{
    Attribute, AttributeValue, Attributes, Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions,
    Result, UpdateVersion,
};

const ROLE: &str = "LEASELOCK_TEST_ROLE";
const ROOT: &str = "LEASELOCK_TEST_ROOT";
const PADDING: &str = "LEASELOCK_TEST_PADDING";

const PROCESSES: u64 = 4;
const INCREMENTS: u64 = 100;
const KILLS: usize = 60;

/// A counter whose value is encoded in the object's body, size and attributes, so that a read which
/// mixes two versions is detected.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Counter {
    value: u64,
    e_tag: Option<String>,
}

impl Counter {
    /// Encodes `value`. The length varies with the value, so that a torn body is detected.
    fn body(value: u64) -> String {
        let padding = "=".repeat(usize::try_from(value % 97).unwrap() * 50);
        format!("{value}:{}:{padding}:{value}", padding.len())
    }

    fn attributes(value: u64, padding: usize) -> Attributes {
        Attributes::from_iter([
            (Attribute::ContentType, AttributeValue::from("text/plain")),
            (Attribute::Metadata("value".into()), value.to_string().into()),
            (Attribute::Metadata("pad".into()), "x".repeat(padding).into()),
        ])
    }

    async fn read(store: &DirectoryStore, path: &Path, padding: usize) -> Result<Self> {
        let result = store.get(path).await?;
        let (e_tag, attributes) = (result.meta.e_tag.clone(), result.attributes.clone());
        let size = result.meta.size;
        let body = result.bytes().await?;
        let body = std::str::from_utf8(&body).unwrap();
        let value = body.split_once(':').unwrap().0.parse().unwrap();
        assert_eq!(body, Self::body(value), "a torn body");
        assert_eq!(size, body.len() as u64);
        assert_eq!(attributes, Self::attributes(value, padding), "mixed attributes");
        Ok(Self { value, e_tag })
    }

    async fn write(&self, store: &DirectoryStore, path: &Path, padding: usize) -> Result<Self> {
        let value = self.value + 1;
        let mode = match &self.e_tag {
            None => PutMode::Create,
            Some(_) => PutMode::Update(UpdateVersion { e_tag: self.e_tag.clone(), version: None }),
        };
        let options = PutOptions {
            mode,
            attributes: Self::attributes(value, padding),
            ..PutOptions::default()
        };
        let put = store.put_opts(path, Self::body(value).into(), options).await?;
        Ok(Self { value, e_tag: put.e_tag })
    }
}

fn path() -> Path {
    Path::from("made/by/the/first/counter")
}

/// Kills the child process on drop, so that a failed test doesn't leave it running.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn spawn(role: &str, root: &FilePath, padding: usize) -> Process {
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "processes::child_process", "--ignored", "--nocapture"])
        .env(ROLE, role)
        .env(ROOT, root)
        .env(PADDING, padding.to_string())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    Process(child)
}

/// The entry point of the child processes started by `spawn`.
#[tokio::test]
#[ignore = "is a child process of other tests"]
async fn child_process() {
    let role = std::env::var(ROLE).expect("another test has started this process");
    let store = DirectoryStore::open(std::env::var(ROOT).unwrap()).unwrap();
    let padding = std::env::var(PADDING).unwrap().parse().unwrap();
    let increments = match role.as_str() {
        "increment" => INCREMENTS,
        "until killed" => u64::MAX,
        other => panic!("unknown role: {other}"),
    };
    let mut conflicts = 0_u64;
    for _ in 0..increments {
        loop {
            let current = match Counter::read(&store, &path(), padding).await {
                Ok(current) => current,
                Err(Error::NotFound { .. }) => Counter { value: 0, e_tag: None },
                Err(error) => panic!("{error}"),
            };
            match current.write(&store, &path(), padding).await {
                Ok(_) => break,
                Err(Error::Precondition { .. } | Error::AlreadyExists { .. }) => conflicts += 1,
                Err(error) => panic!("{error}"),
            }
        }
    }
    let report = Path::from(format!("conflicts/{}", std::process::id()));
    store.put(&report, conflicts.to_string().into()).await.unwrap();
}

async fn check_concurrent_increments(padding: usize) {
    let root = tempfile::tempdir().unwrap();
    let children: Vec<_> =
        (0..PROCESSES).map(|_| spawn("increment", root.path(), padding)).collect();
    let ids: Vec<_> = children.iter().map(|child| child.0.id()).collect();
    for mut child in children {
        assert!(child.0.wait().unwrap().success());
    }
    let store = DirectoryStore::open(root.path()).unwrap();
    let counter = Counter::read(&store, &path(), padding).await.unwrap();
    assert_eq!(counter.value, PROCESSES * INCREMENTS);
    let mut conflicts = 0;
    for id in ids {
        let report = store.get(&Path::from(format!("conflicts/{id}"))).await;
        let report = report.unwrap().bytes().await.unwrap();
        conflicts += std::str::from_utf8(&report).unwrap().parse::<u64>().unwrap();
    }
    assert!(conflicts > 0, "no two processes wrote at the same time");
}

async fn check_killed_writers(padding: usize) {
    let root = tempfile::tempdir().unwrap();
    let store = DirectoryStore::open(root.path()).unwrap();
    let files = || std::fs::read_dir(root.path().join(format!("{}#", path()))).unwrap().count();
    let (mut last, mut interrupted) = (0, 0);
    for kill in 0..KILLS {
        let mut children = [
            spawn("until killed", root.path(), padding),
            spawn("until killed", root.path(), padding),
        ];
        // Wait for a few writes, then for a delay that varies in steps much shorter than a write,
        // so that the kills land at different points in a write.
        let goal = last + 1 + kill as u64 % 3;
        while !matches!(Counter::read(&store, &path(), padding).await, Ok(now) if now.value >= goal)
        {
            for child in &mut children {
                assert_eq!(child.0.try_wait().unwrap(), None, "a writer failed");
            }
        }
        std::thread::sleep(std::time::Duration::from_micros(kill as u64 * 137 % 5000));
        for child in &mut children {
            child.0.kill().unwrap();
        }
        for child in &mut children {
            child.0.wait().unwrap();
        }
        let found = Counter::read(&store, &path(), padding).await.unwrap();
        assert!(found.value >= goal, "a write was lost");
        assert_eq!(Counter::read(&store, &path(), padding).await.unwrap(), found);
        // Normally there are two files: the reference and the current version. Any others were left
        // by killed writers.
        interrupted += files().saturating_sub(2);
        let next = found.write(&store, &path(), padding).await.unwrap();
        assert_eq!(files(), 2, "the next writer removes the files of killed writers");
        assert_eq!(Counter::read(&store, &path(), padding).await.unwrap(), next);
        let stale = found.write(&store, &path(), padding).await;
        assert_matches!(stale, Err(Error::Precondition { .. }));
        last = next.value;
    }
    println!("{last} writes, {interrupted} writers killed while writing");
    assert!(interrupted > 0, "no writer was killed while writing");
}

#[tokio::test]
async fn concurrent_processes_lose_no_increment() {
    check_concurrent_increments(0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn concurrent_processes_lose_no_increment_with_long_attributes() {
    check_concurrent_increments(70_000).await;
}

#[tokio::test]
async fn killed_writers_leave_whole_objects() {
    check_killed_writers(0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn killed_writers_leave_whole_objects_with_long_attributes() {
    check_killed_writers(70_000).await;
}

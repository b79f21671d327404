//! Runs the check against correct stores and against stores with injected faults.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use leaselock_check::{Check, Depth, Diagnosis, Failure, Object, RequestResult, Subject, Verdict};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, PutMode, PutOptions, UpdateVersion};

enum Fault {
    IgnoresConditions,
    /// Other writers can get in between the condition check and the write.
    NotAtomic,
    /// Creates are atomic, but updates are slow and not atomic.
    SlowUpdates,
    /// Each write arrives twice, and the client gets the response to the second copy.
    Copies,
    /// Like `NotAtomic`, but `needs_races` returns `false`.
    NotAtomicButVouchedFor,
    /// Like `NotAtomic`, but about one write in four also fails to reach the store.
    NotAtomicAndHardToReach(AtomicUsize),
    /// Responds as if it honoured conditions, but applies every write.
    AppliesRefusedWrites,
}

struct Faulty(InMemory, Fault);

#[async_trait]
impl Subject<Error> for Faulty {
    async fn write(
        &self,
        key: &Path,
        body: Bytes,
        mut options: PutOptions,
    ) -> RequestResult<UpdateVersion, Error> {
        let expected = match &options.mode {
            PutMode::Update(version) => version.e_tag.clone(),
            _ => None,
        };
        if let Fault::NotAtomicAndHardToReach(writes) = &self.1 {
            // Let the first five writes through, so that the steps before the races pass.
            let count = writes.fetch_add(1, Ordering::SeqCst);
            if count > 5 && count.is_multiple_of(4) {
                let error = Error::Generic { store: "Faulty", source: "no connection".into() };
                return Err(Failure::Unreachable(error));
            }
        }
        match self.1 {
            Fault::AppliesRefusedWrites => {
                let answer = self.0.write(key, body.clone(), options).await;
                if answer.is_err() {
                    self.0.write(key, body, PutMode::Overwrite.into()).await?;
                }
                return answer;
            }
            Fault::IgnoresConditions => options.mode = PutMode::Overwrite,
            Fault::Copies => drop(self.0.write(key, body.clone(), options.clone()).await),
            Fault::SlowUpdates if expected.is_none() => {}
            Fault::NotAtomic
            | Fault::NotAtomicButVouchedFor
            | Fault::NotAtomicAndHardToReach(_)
            | Fault::SlowUpdates => {
                if self.read(key, None).await.ok().and_then(|it| it.meta.e_tag) != expected {
                    return Err(Failure::Refused);
                }
                self.sleep(Duration::from_millis(2)).await;
                options.mode = PutMode::Overwrite;
            }
        }
        self.0.write(key, body, options).await
    }

    async fn read(
        &self,
        key: &Path,
        if_none_match: Option<String>,
    ) -> RequestResult<Object, Error> {
        self.0.read(key, if_none_match).await
    }

    async fn remove(&self, key: &Path) {
        self.0.remove(key).await;
    }

    async fn listing(&self, folder: &Path) -> Result<Vec<ObjectMeta>, Error> {
        self.0.listing(folder).await
    }

    fn needs_races(&self) -> bool {
        !matches!(self.1, Fault::NotAtomicButVouchedFor)
    }
}

/// A correct store whose clock moves 1 ms with each write, and jumps by 20 s at one of them.
#[derive(Default)]
struct Freezing {
    store: InMemory,
    writes: AtomicUsize,
    frozen_at: usize,
}

#[async_trait]
impl Subject<Error> for Freezing {
    async fn write(
        &self,
        key: &Path,
        body: Bytes,
        options: PutOptions,
    ) -> RequestResult<UpdateVersion, Error> {
        self.writes.fetch_add(1, Ordering::SeqCst);
        self.store.write(key, body, options).await
    }

    async fn read(&self, key: &Path, tag: Option<String>) -> RequestResult<Object, Error> {
        self.store.read(key, tag).await
    }

    async fn remove(&self, key: &Path) {
        self.store.remove(key).await;
    }

    async fn listing(&self, folder: &Path) -> Result<Vec<ObjectMeta>, Error> {
        self.store.listing(folder).await
    }

    fn now(&self) -> (Duration, SystemTime) {
        let writes = self.writes.load(Ordering::SeqCst);
        let frozen = if writes > self.frozen_at { 20_000 } else { 0 };
        (Duration::from_millis(writes as u64 + frozen), UNIX_EPOCH)
    }
}

#[tokio::test]
async fn freeze_does_not_shorten_the_races() {
    let mut writes = Vec::new();
    for frozen_at in [usize::MAX, 20, 100, 400] {
        let store = Freezing { frozen_at, ..Freezing::default() };
        assert!(check(&store).run(Depth::Full).await.is_fit());
        writes.push(store.writes.into_inner());
    }
    assert!(writes[0] > 2 * 20 * 16);
    assert_eq!(writes, [writes[0]; 4]);
}

fn check(store: &dyn Subject<Error>) -> Check<'_, Error> {
    Check::new(store, "scratch".into())
}

fn steps(diagnosis: &Diagnosis, verdict: Verdict) -> Vec<&str> {
    diagnosis.findings.iter().filter(|it| it.verdict == verdict).map(|it| it.check).collect()
}

async fn together(stores: [&dyn Subject<Error>; 2], limit: Duration) -> Vec<Diagnosis> {
    futures::future::join_all(stores.map(|store| check(store).run_together("here", limit))).await
}

#[tokio::test]
async fn fit_store_passes_at_every_depth_and_stays_clean() {
    let store = InMemory::new();
    for (depth, count) in
        [(Depth::Metadata, 1), (Depth::Short, 5), (Depth::Full, 9), (Depth::Report, 13)]
    {
        let diagnosis = check(&store).run(depth).await;
        assert_eq!(steps(&diagnosis, Verdict::Passed).len(), count, "{diagnosis:?}");
        assert_eq!(diagnosis.findings.len(), count);
        assert_eq!(store.listing(&Path::default()).await.expect("lists"), []);
    }
}

#[tokio::test]
async fn store_without_updates_fails_and_skips_the_rest() {
    let root = tempfile::tempdir().expect("is made");
    let store = LocalFileSystem::new_with_prefix(root.path()).expect("opens");
    let diagnosis = check(&store).run(Depth::Report).await;
    assert_eq!(steps(&diagnosis, Verdict::Failed), ["update its version"]);
    assert_eq!(steps(&diagnosis, Verdict::NotTried).len(), 9);
}

#[tokio::test]
async fn only_a_report_continues_after_an_ignored_condition() {
    let store = Faulty(InMemory::new(), Fault::IgnoresConditions);
    for (depth, failures) in [(Depth::Full, 1), (Depth::Report, 4)] {
        assert_eq!(steps(&check(&store).run(depth).await, Verdict::Failed).len(), failures);
    }
}

#[tokio::test]
async fn races_detect_conditions_without_atomicity() {
    let diagnosis = check(&Faulty(InMemory::new(), Fault::NotAtomic)).run(Depth::Report).await;
    assert_eq!(steps(&diagnosis, Verdict::Failed), ["races of 16 creates", "races of 16 updates"]);
    let json = format!("{:#}", serde_json::json!(diagnosis));
    assert!(json.contains("\"fit\": false") && json.contains("two concurrent holders"), "{json}");
}

#[tokio::test]
async fn races_of_updates_detect_what_creates_do_not_show() {
    let store = Faulty(InMemory::new(), Fault::SlowUpdates);
    let diagnosis = check(&store).run(Depth::Full).await;
    assert_eq!(steps(&diagnosis, Verdict::Failed), ["races of 16 updates"]);
    assert_eq!(store.listing(&Path::default()).await.expect("lists"), []);
}

#[tokio::test]
async fn only_an_acknowledged_write_that_had_to_be_refused_is_proof() {
    for (fault, is_proof) in [
        (Fault::IgnoresConditions, true),
        (Fault::SlowUpdates, true),
        (Fault::NotAtomicAndHardToReach(AtomicUsize::new(0)), true),
        (Fault::AppliesRefusedWrites, false),
    ] {
        let diagnosis = check(&Faulty(InMemory::new(), fault)).run(Depth::Full).await;
        assert_eq!(steps(&diagnosis, Verdict::Failed).len(), 1, "{diagnosis:?}");
        assert_eq!(diagnosis.findings.iter().any(|it| it.is_proof), is_proof, "{diagnosis:?}");
    }
}

#[tokio::test]
async fn only_a_report_races_on_a_subject_that_needs_no_races() {
    let store = Faulty(InMemory::new(), Fault::NotAtomicButVouchedFor);
    let full = check(&store).run(Depth::Full).await;
    assert!(full.is_fit() && full.dialect.keeps_metadata, "{full:?}");
    assert!(!check(&store).run(Depth::Report).await.is_fit());
}

#[tokio::test]
async fn refused_copies_fail_no_step() {
    let diagnosis = check(&Faulty(InMemory::new(), Fault::Copies)).run(Depth::Report).await;
    assert_eq!(steps(&diagnosis, Verdict::Passed).len(), 13, "{diagnosis:?}");
}

#[tokio::test]
async fn joint_check_detects_two_winners() {
    for (fault, seen) in [(Fault::NotAtomic, "both created"), (Fault::SlowUpdates, "were lost")] {
        let store = Faulty(InMemory::new(), fault);
        let found = together([&store, &store], Duration::from_secs(4)).await;
        assert!(
            found.iter().any(|it| !it.is_fit() && serde_json::json!(it).to_string().contains(seen)),
            "{found:?}"
        );
    }
}

#[tokio::test]
async fn joint_check_of_different_stores_is_unclear() {
    for diagnosis in together([&InMemory::new(), &InMemory::new()], Duration::ZERO).await {
        assert_eq!(steps(&diagnosis, Verdict::Unclear), ["find the other process"]);
    }
}

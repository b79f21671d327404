//! Whether a store has passed the check of its conditional writes, and the note that tells other processes
//! (hazards H14, H52). `docs/PROTOCOL.md` has the format of the note.
//!
//! A write that admits a holder needs a fit store: [`RecordStore::ensure_fit`]. Other writes need less:
//! [`RecordStore::ensure_rewritable`], which returns at once for a fit store.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use leaselock_check::Depth;
use object_store::path::Path;

use crate::record::key::SCRATCH;
use crate::runtime::clock::WallTime;
use crate::runtime::mutex::Mutex;
use crate::storage::diagnosis::{Diagnosis, Dialect, Finding, LIMIT, Verdict};
use crate::storage::requests::FetchedObject;
use crate::storage::requests::failure::Failure;
use crate::storage::{Backend, RecordStore, USUAL_REQUEST, Version, uncached};
use crate::types::error::{Error, ErrorKind, Result};

/// The name of the note. Its number rises when the check gets stricter.
const NOTE: &str = "checked-1";
/// How long a pass counts. A server can change without a sign.
const VALID_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// The largest number of passes in a note: one for each endpoint or mount.
const MOST_PASSES: usize = 32;
const LARGEST_NOTE: usize = 64 << 10;

/// This process's knowledge of one store.
#[derive(Debug, Default)]
pub(super) struct Fitness {
    trust: Mutex<Trust>,
    /// False if the store needs no check, or its place is unknown. A note is only valid for its place.
    has_note: bool,
    /// Known from a note of any age, or from a check of conditions.
    dialect: Mutex<Option<Dialect>>,
    pub(super) keeps_metadata: AtomicBool,
    has_read_note: AtomicBool,
    checking: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Trust {
    #[default]
    Unchecked,
    /// By the note. Only a write shows whether the bucket has versions now.
    Noted {
        has_versions: bool,
    },
    /// A write has contradicted the note.
    Contradicted,
    Fit,
}

impl Fitness {
    /// A store needs no check if the user vouches for it, or if it is fit by construction.
    pub(super) fn new(needs_check: bool, backend: &Backend) -> Self {
        let trust = Mutex::new(if needs_check { Trust::Unchecked } else { Trust::Fit });
        let has_note = needs_check && !matches!(backend, Backend::Custom);
        Self { trust, has_note, keeps_metadata: (!needs_check).into(), ..Self::default() }
    }
}

impl RecordStore {
    /// Whether the store needs no more checks before a record is written.
    pub(crate) fn is_verified(&self) -> bool {
        matches!(*self.fitness.trust.lock(), Trust::Noted { .. } | Trust::Fit)
    }

    pub(crate) fn is_being_checked(&self) -> bool {
        self.fitness.checking.try_lock().is_err()
    }

    /// Refuses a store that does not honour conditional writes. A usable note saves the check.
    ///
    /// # Errors
    /// [`UnfitStore`](crate::ErrorKind::UnfitStore), or the check had no clear result.
    pub(crate) async fn ensure_verified(&self) -> Result<()> {
        let _turn = self.fitness.checking.lock().await;
        // Another process may have left a note since the first read.
        Box::pin(self.read_note(USUAL_REQUEST)).await;
        if self.is_verified() {
            return Ok(());
        }
        tracing::info!("checking whether the store can hold locks");
        self.check(Depth::Full).await
    }

    /// Prepares a write that admits no holder. A lease may not outlast the full check, so a note of any age
    /// suffices, or else the short check.
    pub(crate) async fn ensure_basic_check(&self) -> Result<()> {
        let is_ready = || self.is_verified() || self.fitness.dialect.lock().is_some();
        if !is_ready() {
            let _turn = self.fitness.checking.lock().await;
            Box::pin(self.read_note(USUAL_REQUEST)).await;
            if !is_ready() {
                self.check(Depth::Short).await?;
            }
        }
        Ok(())
    }

    /// Whether the store needs no more checks before an object is written.
    pub(crate) fn is_verified_for_objects(&self) -> bool {
        self.fitness.keeps_metadata.load(SeqCst) && self.is_verified()
    }

    /// As [`ensure_fit`](Self::ensure_fit), and also refuses a store that does not keep metadata.
    pub(crate) async fn ensure_verified_for_objects(&self) -> Result<()> {
        if !self.fitness.keeps_metadata.load(SeqCst) {
            let finding = self.diagnose(Depth::Metadata).await.findings.remove(0);
            if finding.verdict != Verdict::Passed {
                let message = "the store does not keep the metadata of objects, where fences write their tokens";
                let other = finding.error.filter(|error| error.kind() != ErrorKind::UnfitStore);
                return Err(other.unwrap_or_else(|| Error::new(ErrorKind::UnfitStore, message)));
            }
        }
        self.ensure_verified().await
    }

    async fn check(&self, depth: Depth) -> Result<()> {
        let mut findings = self.diagnose(depth).await.findings.into_iter();
        let Some(finding) = findings.find(Finding::speaks_against) else { return Ok(()) };
        let (kind, message) = match finding.verdict {
            Verdict::Failed => (ErrorKind::UnfitStore, "the store cannot hold locks"),
            _ => (ErrorKind::Unavailable, "the store gave its check too few clear answers"),
        };
        let Finding { check, seen, error, .. } = finding;
        Err(error.unwrap_or_else(|| Error::new(kind, format!("{message} ({check}: {seen})"))))
    }

    pub(super) fn dialect(&self) -> Dialect {
        self.fitness.dialect.lock().unwrap_or_default()
    }

    /// Awaits a read that a write may follow. The first one reads the note at the same time.
    pub(crate) async fn with_cache_prefetch<T>(
        &self,
        limit: Duration,
        read: impl Future<Output = T>,
    ) -> T {
        if self.is_verified() || self.fitness.has_read_note.swap(true, SeqCst) {
            return read.await;
        }
        Box::pin(futures::future::join(read, self.read_note(limit))).await.0
    }

    /// Checks the store after all if the first write contradicts the note: Ceph ignores conditions as soon as
    /// a bucket has versions.
    pub(super) async fn confirm_note(&self, written: &Version) -> Result<()> {
        match &mut *self.fitness.trust.lock() {
            Trust::Unchecked | Trust::Fit => return Ok(()),
            trust if *trust == (Trust::Noted { has_versions: written.is_kept() }) => {
                *trust = Trust::Fit;
                return Ok(());
            }
            trust => *trust = Trust::Contradicted,
        }
        self.ensure_verified().await
    }

    /// The folder of the note and of scratch objects.
    pub(super) fn scratch(&self) -> Path {
        self.prefix.clone().join(SCRATCH)
    }

    /// The place and the server from which an object below [`SCRATCH`] came, in one line.
    pub(super) fn origin(&self, object: &FetchedObject) -> String {
        if let Backend::Directory(directory) = &self.backend {
            return format!("{:?} {}", directory.share().unwrap_or_default(), self.prefix);
        }
        let Some(response) = &object.response else { return String::new() };
        let (uri, server) = (&response.uri, &response.server);
        let host =
            uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default();
        // Some clients encode the slashes and the dot.
        let (folder, _) = uri.path().rsplit_once("leaselock").unwrap_or_default();
        let weak = if Version::of(&object.meta).is_weak() { " weak" } else { "" };
        format!("{}://{host}{folder} {server:?}{weak}", uri.scheme_str().unwrap_or_default())
    }

    async fn read_note(&self, limit: Duration) -> Option<()> {
        if !self.fitness.has_note || *self.fitness.trust.lock() != Trust::Unchecked {
            return None;
        }
        let note = self.get(&self.scratch().join(NOTE), None, LARGEST_NOTE, limit).await.ok()?;
        let origin = self.origin(&note);
        let (pass, _) = passes(&note).find(|(_, from)| *from == origin)?;
        let (seconds, traits) = pass.split_once(' ')?;
        let passed = WallTime::from_micros(i64::from(seconds.parse::<u32>().ok()?) * 1_000_000);
        let now = note.now.map_or_else(|| self.clock.now().wall, |now| now.at_least);
        let traits: Vec<bool> =
            traits.split(' ').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let [has_versions, bare_e_tags, keeps_metadata] = traits.try_into().ok()?;
        let is_fresh = now.since(passed) < VALID_FOR && passed.since(now) < VALID_FOR / 30;
        let mut trust = self.fitness.trust.lock();
        if *trust == Trust::Unchecked {
            *self.fitness.dialect.lock() =
                Some(Dialect { has_versions, bare_e_tags, keeps_metadata });
        }
        (is_fresh && *trust == Trust::Unchecked).then(|| {
            self.fitness.keeps_metadata.fetch_or(keeps_metadata, SeqCst);
            *trust = Trust::Noted { has_versions };
        })
    }

    /// Records the result of a check. A pass with races leaves a note, and any failure withdraws it.
    pub(super) async fn record_result(&self, origin: &str, diagnosis: &Diagnosis, depth: Depth) {
        let Dialect { has_versions, bare_e_tags, keeps_metadata } = diagnosis.dialect;
        self.fitness.keeps_metadata.fetch_or(keeps_metadata, SeqCst);
        let has_failed = diagnosis.findings.iter().any(|it| it.verdict == Verdict::Failed);
        if diagnosis.is_fit() && depth != Depth::Metadata {
            *self.fitness.dialect.lock() = Some(diagnosis.dialect);
        }
        let has_passed = diagnosis.is_fit() && matches!(depth, Depth::Full | Depth::Report);
        let pass = has_passed.then(|| format!("{has_versions} {bare_e_tags} {keeps_metadata}"));
        if self.fitness.has_note && (has_passed || has_failed) {
            // A check that failed early has not found the form of ETags.
            let bare_e_tags = bare_e_tags || self.dialect().bare_e_tags;
            let dialect = Dialect { bare_e_tags, ..diagnosis.dialect };
            // A refusal mostly means that another process has just noted the same.
            let write = || self.write_note(origin, pass.as_deref(), dialect);
            if write().await.is_err() && write().await.is_err_and(|failure| !failure.is_refusal()) {
                tracing::warn!(folder = %self.scratch(), "the result of the check was not recorded");
            }
        }
        if has_passed {
            *self.fitness.trust.lock() = Trust::Fit;
        }
    }

    async fn write_note(
        &self,
        origin: &str,
        pass: Option<&str>,
        dialect: Dialect,
    ) -> Result<(), Failure> {
        let key = self.scratch().join(NOTE);
        let (now, note) = match self.get(&key, None, LARGEST_NOTE, LIMIT).await {
            Err(Failure::Absent { .. }) if pass.is_none() => return Ok(()),
            Err(Failure::Absent { now, .. }) => (now, None),
            read => read.map(|note| (note.now, Some(note)))?,
        };
        let now = now.map_or_else(|| self.clock.now().wall, |now| now.at_least);
        let pass = pass.map(|traits| format!("{} {traits}", now.micros() / 1_000_000));
        let others = note.iter().flat_map(passes).filter(|(_, from)| *from != origin);
        let all = pass.iter().map(|pass| (&**pass, origin)).chain(others).take(MOST_PASSES);
        let text: String = all.flat_map(|(pass, from)| [pass, "\t", from, "\n"]).collect();
        let mode = dialect.condition(note.map(|note| Version::of(&note.meta).into()));
        self.put(&key, text.into(), mode, uncached("text/plain"), LIMIT).await.map(drop)
    }
}

/// The passes in a note, each with its origin.
fn passes(note: &FetchedObject) -> impl Iterator<Item = (&str, &str)> {
    let text = note.body.as_deref().and_then(|body| std::str::from_utf8(body).ok());
    text.unwrap_or_default().lines().filter_map(|line| line.split_once('\t'))
}

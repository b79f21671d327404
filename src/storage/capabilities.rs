//! Knows whether a store honours conditional writes, and checks it if not.
//!
//! Some S3-compatible servers accept `If-Match` and ignore it, or test it without atomicity. On
//! those, two contenders would both acquire a lock, and neither would see an error (hazard H14).
//! So we try the store out on scratch objects before we rely on it. There are three checks:
//!
//! - The *full check* lets writers race, with some 750 requests. A store that has passed it is
//!   *verified*, which it must be before a write admits a holder.
//! - The *short check* only tries conditions one after the other, with some 10 requests. That is
//!   enough for writes that admit nobody, such as a renewal or a break. They still need to know the
//!   store's *dialect*, above all whether it wants ETags with or without quotes.
//! - The *metadata check* tries whether the store keeps the metadata of objects, where fenced
//!   writes put their tokens.
//!
//! A passed full check is written to the *check cache*, an object in the store, so that other
//! processes can skip it. [`CheckState`] follows how far we rely on which:
//!
//! ```text
//! Unchecked ── fresh line in the cache ──► Cached ── first write disagrees ──► Contradicted
//!     │                                      │ first write agrees                   │
//!     └──────── full check passes ──────► Verified ◄────── full check passes ───────┘
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock_check::Depth;

use crate::runtime::mutex::Mutex;
use crate::storage::backend::Backend;
use crate::storage::check_cache::{self, CacheHit, CacheUpdate};
use crate::storage::diagnosis::{self, Diagnosis, Dialect, Finding, Verdict};
use crate::storage::transport::Transport;
use crate::storage::transport::rtt::MIN_TIMEOUT;
use crate::storage::version::Version;
use crate::types::error::{Error, ErrorKind, Result};

/// What this process knows about the abilities of one store.
#[derive(Debug, Default)]
pub(super) struct Capabilities {
    knowledge: Mutex<Knowledge>,
    /// Whether we read and write the check cache.
    uses_cache: bool,
    /// Whether a read of a record has already been accompanied by a read of the cache.
    has_prefetched_cache: AtomicBool,
    /// Held during a check for which writes wait. Tasks that start together thus share one check,
    /// instead of each sending hundreds of requests.
    check_turn: tokio::sync::Mutex<()>,
}

impl Capabilities {
    /// For a store that has to pass the checks. That is any store that is reached over a network or
    /// supplied by the caller, unless the user has turned the check off.
    pub(super) fn unverified(backend: &Backend) -> Self {
        // A cached result is only valid for the server that earned it, and we cannot see which
        // server is behind the caller's own store.
        let uses_cache = !matches!(backend, Backend::Custom);
        Self { uses_cache, ..Self::default() }
    }

    /// For a store that needs no check at all: a local one, or one for which the user vouches.
    pub(super) fn trusted() -> Self {
        let knowledge =
            Knowledge { state: CheckState::Verified, dialect: None, keeps_metadata: true };
        Self { knowledge: Mutex::new(knowledge), ..Self::default() }
    }

    /// For a store that needs the metadata check only. Its clock cannot sleep, as the other checks
    /// require, so the user vouches for its conditions.
    pub(super) fn trusted_except_for_metadata() -> Self {
        let knowledge =
            Knowledge { state: CheckState::Verified, dialect: None, keeps_metadata: false };
        Self { knowledge: Mutex::new(knowledge), ..Self::default() }
    }

    /// Whether a write that admits a holder may be sent without a check. If it is false, the store
    /// may be one that ignores conditions, and such a write could give a lock two holders.
    pub(super) fn is_verified(&self) -> bool {
        self.knowledge.lock().is_verified()
    }

    /// Whether a fenced object may be written without a check. A store that drops metadata would
    /// lose the fencing token, and one that ignores conditions would accept a former holder's
    /// write.
    pub(super) fn is_verified_for_objects(&self) -> bool {
        let knowledge = self.knowledge.lock();
        knowledge.keeps_metadata && knowledge.is_verified()
    }

    /// Whether a task is reading the cache or running a check, while writes wait for it. A check
    /// that the user has asked for, and the metadata check, do not take the turn, and so do not
    /// count.
    pub(super) fn is_being_checked(&self) -> bool {
        self.check_turn.try_lock().is_err()
    }

    /// The store's quirks. Until a check or the cache has shown any, we assume that it has none.
    /// Conditions are then sent with ETags as the store gave them. A trusted store stays at that
    /// unless the user has it diagnosed.
    pub(super) fn dialect(&self) -> Dialect {
        self.knowledge.lock().dialect.unwrap_or_default()
    }

    /// Makes sure that the store has passed the full check, by the cache or by running it.
    ///
    /// # Errors
    /// [`UnfitStore`](ErrorKind::UnfitStore) if it fails, or another kind if access is denied or
    /// the result is unclear. No error is remembered, so the next call checks again.
    pub(super) async fn ensure_verified(&self, transport: &Transport) -> Result<()> {
        let _turn = self.check_turn.lock().await;

        // Even if a prefetch found nothing, another process may have filled the cache since.
        Box::pin(self.consult_cache(transport, MIN_TIMEOUT)).await;
        // The cache, or the task that had the turn before us, may have saved us the check.
        if self.is_verified() {
            return Ok(());
        }

        tracing::info!("checking whether the store can hold locks");
        self.require_pass(transport, Depth::Full).await
    }

    /// Prepares a write that admits no holder.
    ///
    /// Such a write may renew a lease, which could expire during the full check. So we accept a
    /// cached result of any age, or else run the short check.
    ///
    /// # Errors
    /// As for [`ensure_verified`](Self::ensure_verified).
    pub(super) async fn ensure_basic_check(&self, transport: &Transport) -> Result<()> {
        // We look before we take the turn, or a renewal could wait for another task's full check.
        // We look again afterwards, because that task or the cache may have saved us the check.
        if self.knowledge.lock().has_passed_basic_check() {
            return Ok(());
        }

        let _turn = self.check_turn.lock().await;
        Box::pin(self.consult_cache(transport, MIN_TIMEOUT)).await;
        if self.knowledge.lock().has_passed_basic_check() {
            return Ok(());
        }
        self.require_pass(transport, Depth::Short).await
    }

    /// As [`ensure_verified`](Self::ensure_verified), but also refuses a store that drops metadata.
    /// There, an object would forget its fencing token, and a former holder could overwrite it.
    pub(super) async fn ensure_verified_for_objects(&self, transport: &Transport) -> Result<()> {
        // An earlier check or a cached result may have shown it already, which saves the requests.
        // This check comes first, because it can refuse a store with three requests instead of
        // hundreds. A failure is not remembered, so the next call tries again.
        if !self.knowledge.lock().keeps_metadata {
            // This check has a single step.
            let finding = self.diagnose(transport, Depth::Metadata).await.findings.remove(0);
            if finding.verdict != Verdict::Passed {
                return Err(metadata_error(finding));
            }
        }
        self.ensure_verified(transport).await
    }

    /// Awaits `read`, the read of a record that a write may follow.
    ///
    /// The first time, we read the cache concurrently, which saves the first acquisition a round
    /// trip. We do it only once, or each poll of an unverified store would cost two requests.
    pub(super) async fn with_cache_prefetch<T>(
        &self,
        transport: &Transport,
        timeout: Duration,
        read: impl Future<Output = T>,
    ) -> T {
        if self.is_verified() {
            return read.await;
        }
        // A verified store, above, has no use for the cache. Of all other reads, only the first
        // fetches it.
        let has_prefetched = self.has_prefetched_cache.swap(true, Ordering::SeqCst);
        if has_prefetched {
            return read.await;
        }

        let prefetch = self.consult_cache(transport, timeout);
        let (result, ()) = Box::pin(futures::future::join(read, prefetch)).await;
        result
    }

    /// Compares a write that the store has applied with the cached result on which we relied, and
    /// runs the full check after all if they disagree.
    ///
    /// Somebody may have turned on versioning since the check. Ceph then ignores conditions, and
    /// the only sign of it is that writes return a version number (hazard H52).
    ///
    /// # Errors
    /// That check did not pass, so the write does not prove that it has won against all rivals.
    pub(super) async fn on_record_written(
        &self,
        transport: &Transport,
        written: &Version,
    ) -> Result<()> {
        let state = self.knowledge.lock().on_record_written(written.shows_versioning());
        // In all other states there is nothing to correct: the write agrees with the cache, or no
        // cached result has let us skip the full check. The state stays `Contradicted` until a
        // check passes, so each later write of a record tries again.
        if state == CheckState::Contradicted {
            self.ensure_verified(transport).await?;
        }
        Ok(())
    }

    /// Runs a check whatever we know already, and remembers its result.
    pub(super) async fn diagnose(&self, transport: &Transport, depth: Depth) -> Diagnosis {
        let (diagnosis, origin) = diagnosis::run(transport, depth).await;

        // A check that could not read a single object has not found out whom it was talking to, so
        // there is no line of the cache that it could change. Nor can it have passed, so this
        // process has nothing to remember either.
        if let Some(origin) = origin {
            Box::pin(self.on_check_finished(transport, &origin, &diagnosis, depth)).await;
        }
        diagnosis
    }

    /// Runs a check, and turns the first step that speaks against the store into an error.
    async fn require_pass(&self, transport: &Transport, depth: Depth) -> Result<()> {
        let findings = self.diagnose(transport, depth).await.findings;
        let Some(finding) = findings.into_iter().find(Finding::speaks_against) else {
            return Ok(());
        };

        // The error of a request, such as a denial, tells the user more than our summary would.
        if let Some(error) = finding.error {
            return Err(error);
        }
        // A step speaks against the store if it has failed, or if it was unclear. The second may be
        // an outage, so it gets a kind that callers retry.
        let (kind, summary) = match finding.verdict {
            Verdict::Failed => (ErrorKind::UnfitStore, "the store cannot hold locks"),
            _ => (ErrorKind::Unavailable, "the store gave its check too few clear answers"),
        };
        Err(Error::new(kind, format!("{summary} ({}: {})", finding.check, finding.seen)))
    }

    /// Reads the cache and takes in what it says, unless we know better already.
    async fn consult_cache(&self, transport: &Transport, timeout: Duration) {
        // In the states `Cached` and `Verified` the read would be wasted, and in `Contradicted` the
        // cache is known to be wrong.
        if !self.uses_cache || self.knowledge.lock().state != CheckState::Unchecked {
            return;
        }
        if let Some(hit) = check_cache::look_up(transport, timeout).await {
            self.knowledge.lock().on_cache_hit(hit);
        }
    }

    /// Remembers the result of a check, in this process and in the line of `origin` in the cache.
    async fn on_check_finished(
        &self,
        transport: &Transport,
        origin: &str,
        diagnosis: &Diagnosis,
        depth: Depth,
    ) {
        // False may only mean that this check has not tried metadata, so it must not erase what we
        // know.
        if diagnosis.dialect.keeps_metadata {
            self.knowledge.lock().keeps_metadata = true;
        }
        // To know the dialect counts as having passed the short check. So it must not come from a
        // check that did not pass, nor from the metadata check, which tries no conditions and has
        // not found the form of ETags. Writes would otherwise go to a store that may ignore their
        // conditions.
        if diagnosis.is_fit() && depth != Depth::Metadata {
            self.knowledge.lock().dialect = Some(diagnosis.dialect);
        }

        // Only these depths let writers race, and a store without atomicity passes the others.
        let has_raced = matches!(depth, Depth::Full | Depth::Report);
        // An unclear result, as during an outage, is neither a pass nor a failure.
        let has_failed = diagnosis.findings.iter().any(|step| step.verdict == Verdict::Failed);

        // A failure removes the cached result, or other processes would go on trusting the store.
        // It does not take back our own state: like any other process that is already running, one
        // that has verified the store goes on using it. A pass without races and an unclear result
        // prove too little to change either.
        if diagnosis.is_fit() && has_raced {
            // The cache comes first. A short program may exit as soon as it may use the store, and
            // the next one would have to check again.
            let update = CacheUpdate::Insert(diagnosis.dialect);
            self.update_cache(transport, origin, update, diagnosis.dialect).await;
            self.knowledge.lock().state = CheckState::Verified;
        } else if has_failed {
            self.update_cache(transport, origin, CacheUpdate::Remove, diagnosis.dialect).await;
        }
    }

    /// Tries twice to change the cache, after a check that has `found` these quirks. If that fails
    /// we only warn, because the result of our own check stands without the cache.
    async fn update_cache(
        &self,
        transport: &Transport,
        origin: &str,
        update: CacheUpdate,
        found: Dialect,
    ) {
        // A trusted store and the caller's own never read the cache, so nobody would use the line.
        if !self.uses_cache {
            return;
        }

        // A check that failed early has not found out that the store wants ETags without quotes.
        // Unless we add what we knew before, the store would reject the removal of its line.
        let bare_e_tags = found.bare_e_tags || self.dialect().bare_e_tags;
        let dialect = Dialect { bare_e_tags, ..found };

        // The first attempt may lose a race against the line of another origin, or meet a brief
        // outage.
        if check_cache::update(transport, origin, update, dialect).await.is_ok() {
            return;
        }
        match check_cache::update(transport, origin, update, dialect).await {
            Ok(()) => {}
            // This mostly means that other processes are just writing the same result.
            Err(error) if error.is_precondition_failure() => {}
            Err(_) => {
                let folder = transport.scratch_folder();
                tracing::warn!(%folder, "the result of the check was not recorded");
            }
        }
    }
}

/// The error for a metadata check that did not pass.
fn metadata_error(finding: Finding) -> Error {
    match finding.error {
        // An outage or a denial says nothing about metadata, and must not be reported as if it did.
        Some(error) if error.kind() != ErrorKind::UnfitStore => error,
        // The store has accepted the write and dropped the metadata, or has refused metadata as
        // something that it does not support.
        _ => Error::new(
            ErrorKind::UnfitStore,
            "the store does not keep the metadata of objects, where fences write their tokens",
        ),
    }
}

/// The results of checks so far, our own and cached ones.
#[derive(Debug, Default)]
struct Knowledge {
    state: CheckState,
    /// Set by a cached result of any age, or by a check of conditions that has passed.
    dialect: Option<Dialect>,
    /// False until we know that the store keeps metadata.
    keeps_metadata: bool,
}

/// Whether the store has passed the full check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CheckState {
    #[default]
    Unchecked,
    /// The cache says so, and we admit holders on the strength of that. Only a write can show
    /// whether the bucket's versioning is still the same.
    Cached { has_versions: bool },
    /// A write has shown that the cache is out of date, so only a check of our own will do.
    Contradicted,
    /// It has passed or needs no check. This state is final.
    Verified,
}

impl Knowledge {
    /// Whether a new holder may be admitted. A fresh cached pass counts, or every short program
    /// would have to run the full check. `Contradicted` does not, since that pass no longer
    /// describes the bucket.
    fn is_verified(&self) -> bool {
        matches!(self.state, CheckState::Cached { .. } | CheckState::Verified)
    }

    /// Whether a write that admits no holder may be sent. A known dialect means that some check of
    /// conditions has passed, however long ago. A trusted store is verified without having one.
    fn has_passed_basic_check(&self) -> bool {
        self.is_verified() || self.dialect.is_some()
    }

    /// Takes in a pass that the cache has recorded for this server. A fresh one lets us admit
    /// holders without a check of our own, and a stale one only allows the other writes.
    fn on_cache_hit(&mut self, hit: CacheHit) {
        // Another task may have learned more while the read was in flight. Above all, a slow read
        // must not restore our trust in a result that a write has contradicted meanwhile.
        if self.state != CheckState::Unchecked {
            return;
        }
        match hit {
            // The server may have been replaced since, so a new holder has to wait for the full
            // check. A renewal cannot wait that long, and makes do with the old result.
            CacheHit::Stale(dialect) => self.dialect = Some(dialect),
            CacheHit::Fresh(dialect) => {
                self.dialect = Some(dialect);
                self.keeps_metadata |= dialect.keeps_metadata;
                self.state = CheckState::Cached { has_versions: dialect.has_versions };
            }
        }
    }

    /// Confirms or contradicts a cached result by a write, and returns the new state.
    fn on_record_written(&mut self, shows_versioning: bool) -> CheckState {
        // Only a cached result is in doubt. If the bucket's versioning has changed since that
        // check, the server may now treat conditions differently.
        if let CheckState::Cached { has_versions } = self.state {
            self.state = if has_versions == shows_versioning {
                CheckState::Verified
            } else {
                CheckState::Contradicted
            };
        }
        self.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNVERSIONED: Dialect =
        Dialect { has_versions: false, bare_e_tags: false, keeps_metadata: true };

    #[test]
    fn fresh_cached_result_is_confirmed_by_the_first_write() {
        let mut knowledge = Knowledge::default();
        knowledge.on_cache_hit(CacheHit::Fresh(UNVERSIONED));
        assert!(knowledge.is_verified() && knowledge.keeps_metadata);

        let shows_versioning = false;
        assert_eq!(knowledge.on_record_written(shows_versioning), CheckState::Verified);
    }

    #[test]
    fn stale_cached_result_allows_renewals_but_no_new_holder() {
        let mut knowledge = Knowledge::default();
        knowledge.on_cache_hit(CacheHit::Stale(UNVERSIONED));

        assert!(knowledge.has_passed_basic_check());
        assert!(!knowledge.is_verified());
    }

    #[test]
    fn contradicted_result_is_not_believed_again() {
        let mut knowledge = Knowledge::default();
        knowledge.on_cache_hit(CacheHit::Fresh(UNVERSIONED));

        let shows_versioning = true;
        assert_eq!(knowledge.on_record_written(shows_versioning), CheckState::Contradicted);

        knowledge.on_cache_hit(CacheHit::Fresh(UNVERSIONED));
        assert!(!knowledge.is_verified());
    }

    #[tokio::test]
    async fn short_check_does_not_verify_a_store() {
        let transport = Transport::in_memory(Backend::Custom);
        let capabilities = Capabilities::unverified(transport.backend());

        capabilities.ensure_basic_check(&transport).await.unwrap();

        assert!(capabilities.knowledge.lock().has_passed_basic_check());
        assert!(!capabilities.is_verified());
    }
}

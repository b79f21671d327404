//! Tracks whether a store honours conditional writes, and runs the store check to find out.
//!
//! Some S3-compatible servers accept `If-Match` but ignore it, or don't evaluate it atomically. Two
//! contenders could then both acquire a lock without either seeing an error (hazard H14). So we
//! test the store on scratch objects before relying on it. There are three checks:
//!
//! - The *full check* races concurrent writers, and takes about 700 requests. The races are skipped
//!   for endpoints that [`providers`](leaselock_io::transport::providers) recognises. A store
//!   that has passed is *verified*, which is required before any write that adds a holder.
//! - The *short check* only tests conditions sequentially, and takes about 10 requests. That's
//!   enough for writes that add no holder, such as a renewal or a break. They still need to know
//!   the store's *dialect* (its quirks), chiefly whether it wants ETags quoted or unquoted.
//! - The *metadata check* tests whether the store preserves object metadata, which is where fenced
//!   writes keep their tokens.
//!
//! A passed full check (a *pass*) is saved in the *check cache*, an object in the store, so that
//! other processes can skip it. If several processes need a check at once, the one that gets the
//! [claim] runs it. A cached pass counts regardless of age: a job that has worked for a month must
//! not suddenly block on a check that it has no time for. Once the pass is stale, one process
//! *refreshes* it in the background. A user-supplied client can skip only the races; see
//! [`own_client`](super::own_client).
//!
//! A bucket can change while in use. Ceph, for example, ignores conditions once versioning is
//! enabled. So we compare the versioning and server of each acknowledged write with those that
//! passed. If they differ, no new holder is accepted until the store passes again (hazard H52).
//! [`CheckState`] tracks this.
//!
//! Most failures only remove the pass, so the next call checks again. The exception is a [`Proof`]
//! that the store lets two writers win: while we know of one, no pass counts. Proofs are saved in
//! the cache for later processes.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock_check::{Depth, Failure};
use leaselock_io::runtime::clock::BootTime;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::runtime::mutex::Mutex;
use leaselock_io::transport::Transport;
use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::storage::Version;
use proto::types::error::{Error, ErrorKind, Result};
use tokio::sync::Notify;

use crate::storage::check::cache::{self, ALERT_TARGET, CacheHit, CacheUpdate, Entry};
use crate::storage::check::claim::{self, Claim, ClaimOutcome, Claimant};
use crate::storage::check::diagnosis::{self, CheckOutcome, Dialect, Finding, Steps, Verdict};
use crate::storage::check::leftovers;
use crate::storage::check::own_client::SavedRaces;
use crate::storage::check::proof::{self, Proof};
use crate::storage::check::results::{CheckResults, CheckState, KnownProof};

/// Delay between reading a stale pass and starting to refresh it. By then, the acquisition that
/// triggered the read has usually finished, so it doesn't compete with the races. A process that
/// exits sooner couldn't have finished the refresh, and would only have left scratch objects
/// behind.
const REFRESH_DELAY: Duration = Duration::from_secs(1);
/// Interval between background checks of a bucket that has changed, until one passes.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// What this process knows about one store's capabilities.
#[derive(Debug, Default)]
pub(in crate::storage) struct Verifier {
    results: Mutex<CheckResults>,
    policy: Policy,
    /// Whether a record read has already prefetched the check cache.
    has_prefetched_cache: AtomicBool,
    /// Held during any check that blocks writes, so that concurrent tasks share one check instead
    /// of each sending hundreds of requests.
    check_mutex: tokio::sync::Mutex<()>,
    /// Wakes [`refresh_when_stale`](Self::refresh_when_stale).
    found_stale_pass: Notify,
    /// Wakes [`recheck_when_changed`](Self::recheck_when_changed).
    found_change: Notify,
}

/// How much of the check a process may skip.
#[derive(Debug, Default)]
enum Policy {
    /// Skip the whole check if the check cache has a pass.
    #[default]
    Cached,
    /// Skip the races if a client with the same name has passed them.
    OwnClient(SavedRaces),
    /// Always skip the check. Locks keep working even if the store is proved unfit.
    Trusted,
}

impl Verifier {
    /// Creates a verifier for a store that must pass the checks: any store reached over a network,
    /// unless the user has disabled the check.
    pub(in crate::storage) fn unverified() -> Self {
        Self::default()
    }

    /// Like [`unverified`](Self::unverified), but for a user-supplied client. `name` is the
    /// client's `Display` output.
    pub(in crate::storage) fn of_own_client(name: &str) -> Self {
        Self { policy: Policy::OwnClient(SavedRaces::new(name)), ..Self::default() }
    }

    /// Creates a verifier for a store that needs no check, because it's local or the user has
    /// disabled the check.
    pub(in crate::storage) fn trusted() -> Self {
        let results = CheckResults {
            state: CheckState::Trusted,
            keeps_metadata: true,
            ..CheckResults::default()
        };
        Self { results: Mutex::new(results), policy: Policy::Trusted, ..Self::default() }
    }

    /// Whether a write that adds a holder may be sent without checking first. If not, the store
    /// might ignore conditions, and such a write could give a lock two holders.
    pub(in crate::storage) fn is_verified(&self) -> bool {
        self.results.lock().is_verified()
    }

    pub(in crate::storage) fn is_trusted(&self) -> bool {
        matches!(self.policy, Policy::Trusted)
    }

    fn uses_cache(&self) -> bool {
        matches!(self.policy, Policy::Cached)
    }

    /// Whether the bucket has changed since it passed, and hasn't passed again yet.
    pub(in crate::storage) fn is_contradicted(&self) -> bool {
        matches!(self.results.lock().state, CheckState::Contradicted { .. })
    }

    /// Fails if the store is known to have been proved unfit. Sends no request.
    pub(in crate::storage) fn ensure_no_proof(&self) -> Result<()> {
        match self.results.lock().proof() {
            Some(proof) => Err(proof.to_error()),
            None => Ok(()),
        }
    }

    /// Whether a fenced object may be written without checking first. A store that drops metadata
    /// would lose the fencing token, and one that ignores conditions would accept a former holder's
    /// write.
    pub(in crate::storage) fn is_verified_for_objects(&self) -> bool {
        let results = self.results.lock();
        results.keeps_metadata && results.is_verified()
    }

    /// Whether writes are blocked on a task that is reading the cache, running a check, or waiting
    /// for another process's check.
    ///
    /// Refreshes, user-requested checks and the metadata check don't lock `check_mutex`, so they
    /// don't count.
    pub(crate) fn is_being_checked(&self) -> bool {
        self.check_mutex.try_lock().is_err()
    }

    /// Returns how long writes waited for the store's latest pass, counting only time after
    /// `since`.
    pub(in crate::storage) fn check_time_since(&self, since: BootTime) -> Duration {
        let Range { start, end } = self.results.lock().last_wait_for_pass;
        end.since(start.max(since))
    }

    /// Returns the store's quirks.
    ///
    /// We assume none until a check or the cache shows otherwise, so conditions use ETags exactly
    /// as the store returned them. A trusted store keeps this default unless the user runs a
    /// diagnosis.
    pub(in crate::storage) fn dialect(&self) -> Dialect {
        self.results.lock().dialect.unwrap_or_default()
    }

    /// Ensures that the store has passed the full check, in this process or another.
    ///
    /// # Errors
    /// [`UnfitStore`](ErrorKind::UnfitStore) if the store fails, or another kind if access is
    /// denied or the result is inconclusive. Only a proof is remembered; after any other error, the
    /// next call checks again.
    pub(in crate::storage) async fn ensure_verified(&self, transport: &Transport) -> Result<()> {
        let began = transport.now();
        let _guard = self.check_mutex.lock().await;

        // The previous holder of `check_mutex` may have verified the store already.
        if self.is_verified() {
            return Ok(());
        }
        let result = match &self.policy {
            Policy::Cached => Box::pin(self.check_or_wait(transport)).await,
            Policy::OwnClient(saved) => Box::pin(self.check_own_client(transport, saved)).await,
            Policy::Trusted => Ok(()),
        };

        match result {
            Ok(()) => self.results.lock().last_wait_for_pass = began..transport.now(),
            // This recheck wasn't needless, even if the check that failed ran in another process.
            // Without the reset, we'd stop comparing writes once a misconfiguration had been made
            // and reverted twice.
            Err(_) => self.results.lock().needless_checks = 0,
        }
        result
    }

    /// Runs the full check on a user-supplied client, skipping the races if a saved pass covers
    /// them.
    async fn check_own_client(&self, transport: &Transport, saved: &SavedRaces) -> Result<()> {
        self.ensure_no_proof()?;

        if let Some(passed_with) = saved.fresh_pass(transport).await {
            let diagnosis = self.run(transport, Depth::WithoutRaces, None).await.diagnosis;
            let dialect = diagnosis.dialect;
            to_result(diagnosis)?;

            // If the versioning or any quirk differs, this isn't the store that passed the races
            // (hazard H52).
            if dialect == passed_with {
                self.results.lock().on_cache_hit(CacheHit::Fresh(dialect));
            }
            if self.is_verified() {
                return Ok(());
            }
        }
        self.require_pass(transport, Depth::Full).await
    }

    /// Runs the full check, unless the cache has a result or another process produces one while we
    /// wait.
    async fn check_or_wait(&self, transport: &Transport) -> Result<()> {
        let mut claimant = Claimant::new(transport, claim::CLAIM_TIMEOUT);
        loop {
            // Even if a prefetch found nothing, another process may have filled the cache since.
            self.consult_cache(transport, transport.optional_request_timeout()).await;
            if self.is_verified() {
                return Ok(());
            }
            self.ensure_no_proof()?;
            match claimant.try_claim().await {
                ClaimOutcome::Ours(claim) => return self.check_under_claim(transport, claim).await,
                ClaimOutcome::NotYet => claimant.pause().await,
                ClaimOutcome::Unfit(message) => {
                    return Err(Error::new(ErrorKind::UnfitStore, message));
                }
                ClaimOutcome::Uncoordinated => {
                    return self.require_pass(transport, Depth::Full).await;
                }
            }
        }
    }

    /// Runs the full check, then ends `claim` so that waiting processes learn the result.
    async fn check_under_claim(&self, transport: &Transport, claim: Claim<'_>) -> Result<()> {
        let CheckOutcome { diagnosis, origin } =
            claim.with_heartbeats(self.run(transport, Depth::Full, None)).await;
        let result = to_result(diagnosis);
        match (&result, origin) {
            (Err(error), Some(origin)) if error.kind() == ErrorKind::UnfitStore => {
                claim.end_with_failure(origin, error.message().to_owned()).await;
            }
            // A pass is already in the cache. A denial or an outage may affect only this process,
            // so let the next process run its own check.
            _ => claim.release().await,
        }
        result
    }

    /// Runs the background checks. Never returns.
    pub(in crate::storage) async fn keep_checked(&self, transport: &Transport) {
        let refresh = self.refresh_when_stale(transport);
        futures::future::join(refresh, self.recheck_when_changed(transport)).await;
    }

    /// Rechecks the bucket whenever it changes. Acquisitions do this too, but a process that only
    /// renews leases would otherwise never notice a failure or withdraw the cached pass.
    async fn recheck_when_changed(&self, transport: &Transport) {
        loop {
            self.found_change.notified().await;
            transport.pause_until(transport.now().plus(REFRESH_DELAY)).await;

            while let Err(error) = Box::pin(self.ensure_verified(transport)).await {
                if error.kind() == ErrorKind::UnfitStore {
                    alert_failure(&error);
                }
                transport.pause_until(transport.now().plus(RECHECK_INTERVAL)).await;
            }
        }
    }

    /// Waits until we're relying on a stale pass, then retries until this or another process has
    /// refreshed it.
    async fn refresh_when_stale(&self, transport: &Transport) {
        self.found_stale_pass.notified().await;
        transport.pause_until(transport.now().plus(REFRESH_DELAY)).await;

        // Keep trying, since the process with the claim may exit before it finishes.
        while Box::pin(self.try_refresh(transport)).await == Refresh::StillDue {
            transport.pause_until(transport.now().plus(claim::REFRESH_INTERVAL)).await;
        }
    }

    /// Repeats the full check, unless another process is doing so or already has.
    async fn try_refresh(&self, transport: &Transport) -> Refresh {
        match cache::look_up(transport, transport.optional_request_timeout()).await {
            Some(Entry::Pass { hit: CacheHit::Fresh(_), .. }) => return Refresh::Done,
            Some(Entry::Proof(proof)) => {
                alert_failure(&proof.to_error());
                self.results.lock().on_proof(KnownProof::Saved(proof));
                return Refresh::Done;
            }
            _ => {}
        }
        let mut claimant = Claimant::new(transport, claim::REFRESH_INTERVAL);
        let ClaimOutcome::Ours(claim) = claimant.try_claim().await else {
            return Refresh::StillDue;
        };

        // Remove leftovers first. Otherwise they'd pile up if every process exited mid-refresh.
        leftovers::remove(transport).await;
        let diagnosis = self.run(transport, Depth::Full, None).await.diagnosis;

        let is_unfit = diagnosis::shows_unfit_store(&diagnosis);
        match to_result(diagnosis) {
            Ok(()) => {}
            Err(error) if is_unfit => {
                self.results.lock().state = CheckState::Revoked;
                alert_failure(&error);
            }
            // Keep the old pass. Keep the claim too, so that other processes also wait out the
            // interval.
            Err(error) => {
                log_later!(
                    INFO,
                    error = displayed(&error),
                    "the store check will be repeated later"
                );
                return Refresh::StillDue;
            }
        }
        claim.release().await;
        Refresh::Done
    }

    /// Ensures that the store is ready for a write that adds no holder.
    ///
    /// Such a write may be renewing a lease that could expire during a full check, so we use a
    /// cached result or else run the short check. A proof also counts as a result: it blocks new
    /// holders, but existing ones must still be able to renew and release.
    ///
    /// # Errors
    /// Same as [`ensure_verified`](Self::ensure_verified).
    pub(in crate::storage) async fn ensure_basic_check(&self, transport: &Transport) -> Result<()> {
        // Test before locking `check_mutex`, so that a renewal doesn't wait for another task's full
        // check. Test again afterwards, in case that task or the cache has supplied a result.
        if self.results.lock().has_passed_basic_check() {
            return Ok(());
        }

        let _guard = self.check_mutex.lock().await;
        // Without this test, every task that waited for a short check would read the cache in turn.
        if !self.results.lock().has_passed_basic_check() {
            Box::pin(self.consult_cache(transport, transport.optional_request_timeout())).await;
        }
        if self.results.lock().has_passed_basic_check() {
            return Ok(());
        }
        let result = self.require_pass(transport, Depth::Short).await;
        // If this check found a proof, allow the write anyway, just as we would for a cached proof.
        if self.results.lock().has_passed_basic_check() { Ok(()) } else { result }
    }

    /// Like [`ensure_verified`](Self::ensure_verified), but also rejects a store that drops
    /// metadata. On such a store, an object would lose its fencing token and a former holder could
    /// overwrite it.
    pub(in crate::storage) async fn ensure_verified_for_objects(
        &self,
        transport: &Transport,
    ) -> Result<()> {
        // An earlier check or a cached result may already show that metadata is kept. Allow the
        // default timeout, since this may be the process's first request and have to connect and
        // fetch credentials.
        Box::pin(self.consult_cache(transport, DEFAULT_REQUEST_TIMEOUT)).await;

        // Run the metadata check first: it can reject a store in three requests instead of
        // hundreds. Failures aren't remembered, so the next call tries again.
        if !self.results.lock().keeps_metadata {
            // This check has a single step.
            let mut diagnosis = self.run(transport, Depth::Metadata, None).await.diagnosis;
            let finding = diagnosis.findings.remove(0);
            if finding.verdict != Verdict::Passed {
                return Err(metadata_error(finding));
            }
        }
        self.ensure_verified(transport).await
    }

    /// Awaits `read`, a record read that may be followed by a write.
    ///
    /// The first call also reads the check cache concurrently, which saves the first acquisition a
    /// round trip. Later calls don't, or every poll of an unverified store would cost two requests.
    pub(in crate::storage) async fn with_cache_prefetch<T>(
        &self,
        transport: &Transport,
        timeout: Duration,
        read: impl Future<Output = T>,
    ) -> T {
        if self.is_verified() {
            return read.await;
        }
        // The store is unverified, so the cache is useful. Fetch it on the first read only.
        let has_prefetched = self.has_prefetched_cache.swap(true, Ordering::SeqCst);
        if has_prefetched {
            return read.await;
        }

        let prefetch = self.consult_cache(transport, timeout);
        let (result, ()) = Box::pin(futures::future::join(read, prefetch)).await;
        result
    }

    /// Called when the store has just applied a write. If `version` or the responding server shows
    /// that the bucket has changed since it passed, the store is no longer verified.
    ///
    /// The write itself stands, because renewals and releases must not wait for a check. Callers
    /// must test [`is_verified`](Self::is_verified) before making a guard from it.
    pub(in crate::storage) fn on_recent_write(&self, transport: &Transport, version: &Version) {
        let is_new_server = transport.take_new_server();
        let has_changed = self.results.lock().on_write(version.shows_versioning(), is_new_server);
        if has_changed {
            log_later!(INFO, "the bucket's versioning or its server has changed since its check");
            self.found_change.notify_one();
        }
    }

    /// Like [`on_recent_write`](Self::on_recent_write), but for a write that was confirmed by
    /// reading it back.
    pub(in crate::storage) fn on_write_read_back(&self, transport: &Transport, version: &Version) {
        // Some stores omit the version number from reads, so a missing one tells us nothing.
        if version.shows_versioning() {
            self.on_recent_write(transport, version);
        }
    }

    /// Runs every step of the check, regardless of earlier results, and records the outcome.
    pub(in crate::storage) async fn diagnose(
        &self,
        transport: &Transport,
        purpose: Purpose,
    ) -> Steps {
        // Read the proof before the check starts. One that appears later may postdate the repair,
        // so this check must not lift it.
        if self.uses_cache() {
            self.read_cache(transport, transport.optional_request_timeout()).await;
        }
        let lifts = match purpose {
            Purpose::Routine => None,
            Purpose::AfterRepair => self.results.lock().proof().cloned(),
        };

        let CheckOutcome { mut diagnosis, origin } =
            self.run(transport, Depth::Report, lifts.as_ref()).await;
        if self.uses_cache()
            && let Some(ours) = origin
        {
            if purpose == Purpose::AfterRepair {
                let remaining = self.results.lock().proof().cloned();
                proof::report_lifting(lifts.as_ref(), remaining.as_ref(), &ours, &mut diagnosis);
            }
            for (origin, proof) in Box::pin(cache::other_proofs(transport, &ours)).await {
                proof.warn_of_origin(&origin, &ours, &mut diagnosis);
            }
        }
        if diagnosis.is_fit() {
            Box::pin(leftovers::remove(transport)).await;
        }
        diagnosis
    }

    /// Runs a check and records its result.
    ///
    /// If a proof is known afterwards, it's inserted as the first step, so the check fails. A pass
    /// removes only the proof given in `lifts`.
    async fn run(
        &self,
        transport: &Transport,
        depth: Depth,
        lifts: Option<&Proof>,
    ) -> CheckOutcome {
        if depth == Depth::Full {
            log_later!(INFO, "checking whether the store can hold locks");
        }
        let began_in = self.results.lock().state;
        let CheckOutcome { mut diagnosis, origin } = diagnosis::run(transport, depth).await;

        // Never reset the flag: false may only mean that this check didn't test metadata.
        if diagnosis.dialect.keeps_metadata {
            self.results.lock().keeps_metadata = true;
        }
        // The metadata check doesn't test conditions, so there's nothing else to record.
        if depth == Depth::Metadata {
            return CheckOutcome { diagnosis, origin };
        }

        // The origin is unknown if the check couldn't read any object. Then we can't tell which
        // cache line to update, and the check can't have passed, so there's nothing to record
        // locally either.
        if let Some(origin) = &origin {
            if !diagnosis.is_fit() {
                Box::pin(self.on_check_failed(transport, origin, &diagnosis)).await;
            } else if matches!(depth, Depth::Short | Depth::WithoutRaces) {
                // These checks have no races, so a non-atomic store passes too. Keep only the
                // dialect.
                self.results.lock().dialect = Some(diagnosis.dialect);
            } else {
                let passed = self.on_check_passed(transport, origin, diagnosis.dialect, lifts);
                match Box::pin(passed).await {
                    Ok(()) => self.results.lock().on_pass(diagnosis.dialect.has_versions, began_in),
                    Err(error) => diagnosis.findings.push(unread_cache_finding(error)),
                }
            }
        }

        if let Some(proof) = self.results.lock().proof() {
            diagnosis.findings.insert(0, proof.to_finding());
        }
        CheckOutcome { diagnosis, origin }
    }

    /// Runs a check, and returns an error for its first failed or inconclusive step.
    async fn require_pass(&self, transport: &Transport, depth: Depth) -> Result<()> {
        let diagnosis = self.run(transport, depth, None).await.diagnosis;
        to_result(diagnosis)
    }

    /// Reads the cache and applies its result, unless we already have better information.
    async fn consult_cache(&self, transport: &Transport, timeout: Duration) {
        if !self.uses_cache() || self.is_verified() {
            return;
        }
        let (hit, is_overdue) = match self.read_cache(transport, timeout).await {
            Some(Entry::Pass { hit, is_overdue }) => (hit, is_overdue),
            Some(Entry::Incomplete(dialect)) => {
                self.results.lock().dialect.get_or_insert(dialect);
                return;
            }
            Some(Entry::Proof(_) | Entry::Missing) | None => return,
        };
        if is_overdue {
            log_later!(
                WARN,
                target: ALERT_TARGET,
                "the store was last checked over 90 days ago: if this warning recurs, no process \
                 lives long enough to repeat the check, so run `leaselock doctor` once"
            );
        }
        self.results.lock().on_cache_hit(hit);
        if matches!(hit, CacheHit::Stale(_)) && self.is_verified() {
            self.found_stale_pass.notify_one();
        }
    }

    /// Reads the cache, and records whether it contains a proof. Returns `None` if the read fails.
    async fn read_cache(&self, transport: &Transport, timeout: Duration) -> Option<Entry> {
        // A missing proof counts as lifted only if it was in the cache before this read. An unsaved
        // proof is missing from the cache too, but must not be forgotten.
        let saved = match &self.results.lock().proof {
            Some(KnownProof::Saved(proof)) => Some(proof.clone()),
            Some(KnownProof::Unsaved(_)) | None => None,
        };
        let entry = cache::look_up(transport, timeout).await?;
        match (&entry, saved) {
            (Entry::Proof(proof), _) => {
                self.results.lock().on_proof(KnownProof::Saved(proof.clone()));
            }
            (_, Some(lifted)) => self.results.lock().on_proof_lifted(&lifted),
            (_, None) => {}
        }
        Some(entry)
    }

    /// Saves the pass of a check that included the races, unless the cache has a proof other than
    /// `lifts`.
    ///
    /// This runs before the store is marked verified. Otherwise a short-lived program could exit
    /// before its pass was saved, and the next one would have to check again.
    ///
    /// # Errors
    /// Fails if we can't tell whether there is a proof. The pass must not count then.
    async fn on_check_passed(
        &self,
        transport: &Transport,
        origin: &str,
        dialect: Dialect,
        lifts: Option<&Proof>,
    ) -> Result<()> {
        self.results.lock().dialect = Some(dialect);

        // Another task may have just found a proof that isn't in the cache yet.
        if self.results.lock().proof().is_some_and(|proof| Some(proof) != lifts) {
            return Ok(());
        }
        match &self.policy {
            Policy::Cached => {
                let update = CacheUpdate::Insert { dialect, lifts };
                if let Some(proof) = cache::update(transport, origin, update, dialect).await? {
                    self.results.lock().on_proof(KnownProof::Saved(proof));
                    return Ok(());
                }
            }
            Policy::OwnClient(saved) => saved.save_pass(transport, dialect).await,
            Policy::Trusted => {}
        }
        if let Some(lifted) = lifts {
            self.results.lock().on_proof_lifted(lifted);
        }
        Ok(())
    }

    /// Handles a check that didn't pass. If the store is at fault, saves the proof or removes the
    /// pass so that other processes don't rely on it.
    async fn on_check_failed(&self, transport: &Transport, origin: &str, diagnosis: &Steps) {
        // A check that failed early may not have detected that the store needs unquoted ETags.
        // Merge in what we already knew, or the store would reject our cache write.
        let bare_e_tags = diagnosis.dialect.bare_e_tags || self.dialect().bare_e_tags;
        let dialect = Dialect { bare_e_tags, ..diagnosis.dialect };

        if let Some(finding) = diagnosis.findings.iter().find(|finding| finding.is_proof) {
            let (now, nonce) = (transport.clock().now().wall, transport.rng().bits() as u64);
            let proof = Proof::new(finding, now, nonce, bare_e_tags);
            return self.on_proof_found(transport, origin, proof, dialect).await;
        }

        // An outage or a denial doesn't show that the store is unfit, so change nothing.
        if !diagnosis::shows_unfit_store(diagnosis) {
            return;
        }
        match &self.policy {
            Policy::Cached => {
                match cache::update(transport, origin, CacheUpdate::Remove, dialect).await {
                    Ok(Some(proof)) => self.results.lock().on_proof(KnownProof::Saved(proof)),
                    Ok(None) => {}
                    Err(error) => {
                        log_later!(
                            WARN,
                            error = displayed(&error),
                            "could not remove the earlier check result"
                        );
                    }
                }
            }
            Policy::OwnClient(saved) => saved.withdraw_pass(transport, None, dialect).await,
            Policy::Trusted => {}
        }
    }

    /// Blocks new holders: immediately in this process, and through the cache in later ones.
    async fn on_proof_found(
        &self,
        transport: &Transport,
        origin: &str,
        proof: Proof,
        dialect: Dialect,
    ) {
        if self.is_trusted() {
            return;
        }
        self.results.lock().on_proof(KnownProof::Unsaved(proof.clone()));
        if let Policy::OwnClient(saved) = &self.policy {
            return saved.withdraw_pass(transport, Some(&proof), dialect).await;
        }

        if cache::save_proof(transport, origin, &proof).await {
            self.results.lock().on_proof(KnownProof::Saved(proof));
        } else {
            log_later!(
                WARN,
                target: ALERT_TARGET,
                "the store let two writers win, but that could not be saved in {}, so other \
                 processes may keep using it",
                transport.scratch_folder()
            );
        }
    }
}

/// Why the user requested a diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To find out whether the store is fit. Scripts may repeat this until it passes, so it never
    /// lifts a proof.
    Routine,
    /// The store has been repaired, so a pass lifts the existing proof.
    AfterRepair,
}

/// Returns the step that invalidates a pass when reading the cache failed with `error`.
fn unread_cache_finding(error: Error) -> Finding {
    let mut finding = Finding::from(Failure::Unclear(error));
    finding.check = "read the result of earlier checks";
    finding
}

/// Logs the failure of a background check, since there's no caller to return `error` to.
fn alert_failure(error: &Error) {
    log_later!(ERROR, target: ALERT_TARGET, "the store no longer passes its check: {error}");
}

/// Returns an error for the first failed or inconclusive step, if any.
fn to_result(diagnosis: Steps) -> Result<()> {
    let Some(finding) = diagnosis.findings.into_iter().find(Finding::speaks_against) else {
        return Ok(());
    };

    // Prefer the request's own error, such as a denial. It's more informative than our summary.
    if let Some(error) = finding.error {
        return Err(error);
    }
    // An inconclusive step may be due to an outage, so give it an error kind that callers retry.
    let (kind, summary) = match finding.verdict {
        Verdict::Failed => (ErrorKind::UnfitStore, "the store cannot hold locks"),
        _ => (ErrorKind::Unavailable, "the store check got too few clear responses"),
    };
    Err(Error::new(kind, format!("{summary} ({}: {})", finding.check, finding.seen)))
}

/// Returns the error for a metadata check that didn't pass.
fn metadata_error(finding: Finding) -> Error {
    match finding.error {
        // An outage or a denial says nothing about metadata support, so pass it on unchanged.
        Some(error) if error.kind() != ErrorKind::UnfitStore => error,
        // The store either accepted the write and dropped the metadata, or rejected metadata as
        // unsupported.
        _ => Error::new(
            ErrorKind::UnfitStore,
            "the store does not keep object metadata, where fences write their tokens",
        ),
    }
}

/// The outcome of an attempt to refresh a stale pass.
#[derive(Debug, PartialEq, Eq)]
enum Refresh {
    /// A check has passed or failed, in this process or another.
    Done,
    StillDue,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leaselock_io::backend::OpenedStore;
    use leaselock_io::runtime::clock::SystemClock;
    use object_store::memory::InMemory;
    use object_store::path::Path;
    use proto::types::rng::SeededRandomness;

    use super::*;

    #[tokio::test]
    async fn short_check_does_not_verify_a_store() {
        let opened = OpenedStore::custom(Arc::new(InMemory::new()), Path::default());
        let transport =
            Transport::new(opened, Arc::new(SystemClock), Arc::new(SeededRandomness::new(1)));
        let verifier = Verifier::of_own_client("InMemory");

        verifier.ensure_basic_check(&transport).await.unwrap();

        assert!(verifier.results.lock().has_passed_basic_check());
        assert!(!verifier.is_verified());
    }
}

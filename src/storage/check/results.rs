//! What this process has learned from checks, the check cache and its own writes. There's no I/O
//! here: the [verifier](super::verifier) runs the checks.
//!
//! [`CheckState`] says whether the store has passed:
//!
//! ```text
//!                                     ── a write differs ──►
//! Unchecked ── a pass ──► Verified                            Contradicted
//!                          │    ▲     ◄───── a new pass ─────
//!            refresh fails ▼    │ a new pass
//!                          Revoked
//! ```

use std::ops::Range;

use leaselock_io::runtime::clock::BootTime;

use crate::storage::check::cache::CacheHit;
use crate::storage::check::diagnosis::Dialect;
use crate::storage::check::proof::Proof;

/// A recheck is needless if it passes, but finds different versioning than the write that triggered
/// it. After this many in a row, we stop comparing both the versioning and the server of writes.
/// Versioning must then vary by key, which MinIO allows, and every lock would otherwise cost a
/// check.
const MAX_NEEDLESS_CHECKS: u32 = 2;

/// The combined results of our own checks and cached ones.
#[derive(Debug, Default)]
pub(super) struct CheckResults {
    pub(super) state: CheckState,
    /// While this is set, `state` is never verified.
    pub(super) proof: Option<KnownProof>,
    /// Set by a cached result of any age, a passed check of conditions, or a proof.
    pub(super) dialect: Option<Dialect>,
    /// False until we know that the store keeps metadata.
    pub(super) keeps_metadata: bool,
    /// See [`MAX_NEEDLESS_CHECKS`].
    pub(super) needless_checks: u32,
    /// The most recent period during which writes waited for a full check that passed. Empty if
    /// they never have.
    pub(super) last_wait_for_pass: Range<BootTime>,
}

#[derive(Debug)]
pub(super) enum KnownProof {
    /// Seen in the cache, so another process can lift it for us.
    Saved(Proof),
    /// Known only to this process.
    Unsaved(Proof),
}

/// Whether the store has passed the full check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CheckState {
    #[default]
    Unchecked,
    /// The store passed with this versioning, according to our own check or the cache.
    Verified { has_versions: bool },
    /// A write showed that the bucket has changed since it passed, and now has this versioning.
    /// Only a check of the changed bucket can verify it again.
    Contradicted { has_versions: bool },
    /// The store needs no check, and writes aren't watched for changes.
    Trusted,
    /// The store failed a refresh or was proved unfit, so no new holder is accepted until it passes
    /// again. Leases are still renewed and released: abandoning them would only let a second holder
    /// in sooner.
    Revoked,
}

impl CheckResults {
    /// Whether a new holder may be added. A cached pass counts, or every short-lived program would
    /// have to run the full check. `Contradicted` doesn't, since its pass no longer describes the
    /// bucket.
    pub(super) fn is_verified(&self) -> bool {
        matches!(self.state, CheckState::Verified { .. } | CheckState::Trusted)
    }

    /// Whether a write that adds no holder may be sent.
    ///
    /// A known dialect means that a check of conditions either passed, however long ago, or
    /// produced a proof. A trusted store is verified even without a known dialect.
    pub(super) fn has_passed_basic_check(&self) -> bool {
        self.is_verified() || self.dialect.is_some()
    }

    pub(super) fn proof(&self) -> Option<&Proof> {
        let (KnownProof::Saved(proof) | KnownProof::Unsaved(proof)) = self.proof.as_ref()?;
        Some(proof)
    }

    /// Records a proof, which invalidates any pass.
    pub(super) fn on_proof(&mut self, known: KnownProof) {
        let (KnownProof::Saved(proof) | KnownProof::Unsaved(proof)) = &known;
        let bare_e_tags = proof.bare_e_tags();
        self.dialect.get_or_insert(Dialect { bare_e_tags, ..Dialect::default() });
        self.proof = Some(known);
        if self.is_verified() {
            self.state = CheckState::Revoked;
        }
    }

    /// Forgets the `lifted` proof, but not a newer one. The store still has to pass a check.
    pub(super) fn on_proof_lifted(&mut self, lifted: &Proof) {
        if self.proof() == Some(lifted) {
            self.proof = None;
        }
    }

    /// Applies a cached pass for this server, unless we have better information.
    pub(super) fn on_cache_hit(&mut self, hit: CacheHit) {
        if self.proof.is_some() {
            return;
        }
        let (CacheHit::Fresh(dialect) | CacheHit::Stale(dialect)) = hit;
        let is_believed = match self.state {
            CheckState::Unchecked => true,
            // Don't accept the same pass that a write or a refresh has disproved. Do accept a newer
            // pass from another process, or every process would run its own check.
            CheckState::Contradicted { has_versions } => dialect.has_versions == has_versions,
            CheckState::Revoked => matches!(hit, CacheHit::Fresh(_)),
            // Another task verified the store while the read was in flight.
            CheckState::Verified { .. } | CheckState::Trusted => false,
        };
        if is_believed {
            self.dialect = Some(dialect);
            self.keeps_metadata |= dialect.keeps_metadata;
            self.state = CheckState::Verified { has_versions: dialect.has_versions };
        }
    }

    /// Records that our own check passed. `began_in` is the state in which that check started.
    pub(super) fn on_pass(&mut self, has_versions: bool, began_in: CheckState) {
        if self.proof.is_some() {
            return;
        }
        match self.state {
            CheckState::Trusted => return,
            // The bucket changed during this check, so the pass may predate the change.
            CheckState::Contradicted { .. } if self.state != began_in => return,
            CheckState::Contradicted { has_versions: shown } if shown != has_versions => {
                self.needless_checks += 1;
            }
            _ => self.needless_checks = 0,
        }
        self.state = if self.needless_checks < MAX_NEEDLESS_CHECKS {
            CheckState::Verified { has_versions }
        } else {
            CheckState::Trusted
        };
    }

    /// Records what a write revealed about the bucket. Returns whether it contradicts the pass.
    pub(super) fn on_write(&mut self, shows_versioning: bool, is_new_server: bool) -> bool {
        let CheckState::Verified { has_versions } = self.state else { return false };
        let has_changed = has_versions != shows_versioning || is_new_server;
        if has_changed {
            self.state = CheckState::Contradicted { has_versions: shows_versioning };
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNVERSIONED: Dialect =
        Dialect { has_versions: false, bare_e_tags: false, keeps_metadata: true };

    #[test]
    fn check_that_began_before_a_change_does_not_count_for_it() {
        let mut results = CheckResults::default();
        results.on_cache_hit(CacheHit::Fresh(UNVERSIONED));
        assert!(results.is_verified() && results.keeps_metadata);
        let before = results.state;

        assert!(!results.on_write(false, false));
        assert!(results.on_write(true, false));
        results.on_pass(false, before);
        assert!(!results.is_verified());

        results.on_pass(true, results.state);
        assert_eq!(results.state, CheckState::Verified { has_versions: true });
    }

    #[test]
    fn stale_cached_result_admits_holders_unless_its_refresh_has_failed() {
        let mut results = CheckResults::default();
        results.on_cache_hit(CacheHit::Stale(UNVERSIONED));
        assert!(results.is_verified());

        results.state = CheckState::Revoked;
        results.on_cache_hit(CacheHit::Stale(UNVERSIONED));
        assert!(results.has_passed_basic_check());
        assert!(!results.is_verified());
    }

    #[test]
    fn contradicted_result_is_not_believed_again() {
        let mut results = CheckResults::default();
        results.on_cache_hit(CacheHit::Fresh(UNVERSIONED));

        let shows_versioning = true;
        results.on_write(shows_versioning, false);
        assert_eq!(results.state, CheckState::Contradicted { has_versions: true });

        results.on_cache_hit(CacheHit::Fresh(UNVERSIONED));
        assert!(!results.is_verified());

        // Another process has checked the changed bucket.
        results.on_cache_hit(CacheHit::Fresh(Dialect { has_versions: true, ..UNVERSIONED }));
        assert!(results.is_verified());
    }
}

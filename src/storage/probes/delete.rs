//! Checks whether a store can delete records safely (hazard H63).
//!
//! Some servers ignore the condition on a delete. Others honour it for sequential requests, but let
//! a concurrent update and delete of the same version both succeed. Either bug could remove a
//! holder's entry, so every prune first tests for both on scratch objects. The result isn't cached:
//! the check is cheap compared with a prune, and the server can change between prunes.

use std::time::Duration;

use futures::future::{join, join_all};
use leaselock_check::{RacingTime, SCRATCH_PREFIX};
use leaselock_io::backend::delete::DeleteTarget;
use leaselock_io::transport::error::RequestError;
use object_store::path::Path;
use proto::storage::{RetryPolicy, Version, WriteOutcome};
use proto::types::error::{Error, ErrorKind, Result};

use crate::storage::check::advice::INSTEAD_OF_PRUNING;
use crate::storage::check::diagnosis::Steps;
use crate::storage::records::delete::{Candidate, Deletion};
use crate::storage::records::store::RecordStore;

/// Number of races to run. SeaweedFS 4.48 with versioning fails about a third of them. Much rarer
/// faults go undetected.
const RACES: usize = 50;
/// Races run concurrently, each on its own object. Running them serially would be slow on a distant
/// store.
const RACES_AT_ONCE: usize = 5;
/// No new race starts once this long has passed since the first.
const RACING_TIME: Duration = Duration::from_secs(15);
/// Delay between writing an object and racing on it, used once any race has been inconclusive. Some
/// stores accept one write per second per object, and would throttle both sides of a race that
/// immediately follows the object's creation.
const DELAY_BEFORE_RACE: Duration = Duration::from_millis(1100);

/// The result of the deletion check.
#[derive(Debug)]
pub(crate) struct DeletionCheck {
    /// If set, records must not be deleted, and this says why.
    pub(crate) unfit: Option<Error>,
    /// Whether updating a missing object creates it. If so, a late renewal would resurrect a
    /// deleted ticket.
    pub(crate) updates_create: bool,
}

/// The outcome of a race in which the store didn't misbehave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Race {
    /// Both requests got a definite response.
    Decided,
    /// A request got no definite response, so the race proves nothing.
    Unclear,
}

impl RecordStore {
    /// Tests conditional deletes on scratch objects. Takes about 350 requests.
    ///
    /// # Errors
    /// Fails if the store denies a request, gives too few definite responses, or can't hold locks
    /// at all.
    pub(crate) async fn check_deletion(&self) -> Result<DeletionCheck> {
        // This determines the format in which the store expects conditions.
        self.check().ensure_basic_check().await?;
        // Unlike a renewal or a release, pruning can wait until the store is repaired.
        self.verifier.ensure_no_proof()?;

        let updates_create = self.with_scratch_key(|key| self.update_missing_object(key)).await?;
        let unfit = match self.check_conditional_delete().await {
            Ok(()) => None,
            Err(fault) if fault.kind() == ErrorKind::UnfitStore => {
                let message = "this store cannot delete records safely, so none are deleted";
                let unfit =
                    Error::new(ErrorKind::UnfitStore, message).with_hint(INSTEAD_OF_PRUNING);
                Some(unfit.caused_by(fault))
            }
            Err(error) => return Err(error),
        };
        Ok(DeletionCheck { unfit, updates_create })
    }

    /// Runs the deletion check on a store that can hold locks, and adds the result to `steps`.
    ///
    /// Locks don't need conditional deletes, so a failure is only a warning. No step is added if
    /// the store has no conditional delete, as with a user-supplied client.
    ///
    /// # Errors
    /// Same as [`check_conditional_delete`](Self::check_conditional_delete).
    pub(super) async fn diagnose_deletion(&self, steps: &mut Steps) -> Result<()> {
        let began = self.transport.now();
        let checked = self.check_conditional_delete().await;
        let took = self.transport.now().since(began);

        if self.transport.has_conditional_delete() {
            let step = "races of an update and a delete";
            match &checked {
                Ok(()) => {
                    steps.add_pass(step, "the update and the delete never both succeeded", took)
                }
                Err(fault) => {
                    steps.add_warning(step, fault.to_string(), "prune deletes no records", took);
                }
            }
        }
        checked
    }

    /// Tests whether we have permission to prune, by reading and deleting the nonexistent record
    /// `absent` with the version of `scratch`. The store must have passed the deletion check.
    pub(super) async fn try_record_deletion(
        &self,
        scratch: &DeleteTarget,
        absent: Path,
    ) -> Result<()> {
        self.read_candidate(&absent).await?;
        self.delete_if_unchanged(&scratch.redirected_to(absent)).await.map(drop)
    }

    /// # Errors
    /// Returns [`UnfitStore`](ErrorKind::UnfitStore) if the store fails the check. Any other kind
    /// is inconclusive.
    async fn check_conditional_delete(&self) -> Result<()> {
        if !self.transport.has_conditional_delete() {
            return Err(fault("leaselock has no conditional delete for this kind of store"));
        }
        self.with_scratch_key(|key| self.delete_in_sequence(key)).await?;

        let began = self.transport.now();
        let mut time = RacingTime::new(RACING_TIME, Duration::ZERO);
        let mut races = Vec::new();
        while races.len() < RACES {
            let rest =
                if races.contains(&Race::Unclear) { DELAY_BEFORE_RACE } else { Duration::ZERO };
            let race = |_| self.with_scratch_key(move |key| self.race(key, rest));
            let round = (0..RACES_AT_ONCE).map(race);
            for race in join_all(round).await {
                races.push(race?);
            }
            if !time.end_round(self.transport.now().since(began)) {
                break;
            }
        }

        let decided = races.iter().filter(|race| **race == Race::Decided).count();
        if decided * 2 < races.len() {
            let message = format!("only {decided} of {} races had a clear outcome", races.len());
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    /// Returns whether updating an object that has never existed creates it. The update borrows the
    /// version of a new scratch object at `key`.
    async fn update_missing_object(&self, key: Path) -> Result<bool> {
        let (_, version) = self.create_scratch(&key).await?;
        let update = |missing: Path| async move {
            self.does_update_create(&missing, &version, self.prune_retry_policy()).await
        };
        self.with_scratch_key(update).await
    }

    /// Tests the sequential cases: deleting a stale version, deleting the current version, and
    /// updating the deleted object.
    async fn delete_in_sequence(&self, key: Path) -> Result<()> {
        let (stale, version) = self.create_scratch(&key).await?;
        if self.write_scratch(&key, Some(&version)).await?.is_none() {
            return Err(fault("an update of the current version is refused"));
        }
        let (current, version) = self.read_scratch(&key).await?;

        let deletion = self.delete_if_unchanged(&stale.target).await?;
        if deletion == Deletion::Gone {
            return Err(fault("the condition of a delete is ignored"));
        }

        self.delete_if_unchanged(&current.target).await?;
        // A leftover object with a different version comes from a delayed duplicate of our create.
        let left = self.read_candidate(&key).await?.and_then(|left| left.read.version);
        if left.is_some_and(|left| left.is(&version)) {
            return Err(fault("a delete of the current version leaves the object"));
        }

        // If updates can create objects, a process that read a record before its deletion could
        // resurrect it with its old counter.
        if self.does_update_create(&key, &version, self.prune_retry_policy()).await? {
            return Err(fault("an update of a deleted object creates it again"));
        }
        Ok(())
    }

    /// Creates an object, waits for `rest`, then races an update against a delete. At most one may
    /// succeed.
    async fn race(&self, key: Path, rest: Duration) -> Result<Race> {
        let created = self.write_scratch(&key, None).await?;

        // Race on the second version. A delayed duplicate of the create could restore the first one
        // between the delete and the update, and even a correct store would then apply both.
        if let Some(first) = created
            && self.transport.backend().may_repeat_versions()
        {
            self.pause(rest).await;
            match self.write_scratch(&key, Some(&first)).await {
                Ok(_) => {}
                // The store may be throttling this object.
                Err(error) if error.kind() == ErrorKind::Unavailable => return Ok(Race::Unclear),
                Err(error) => return Err(error),
            }
        }
        let (contested, version) = self.read_scratch(&key).await?;
        self.pause(rest).await;
        let policy = RetryPolicy {
            attempts: 1,
            throttling_retry_timeout: Duration::ZERO,
            ..self.prune_retry_policy()
        };

        let record = self.empty_record(&key);
        let update = self.compare_and_swap(&key, Some(&version), &record, policy);
        // Delay the delete. It has no body, so it would usually finish before the store even
        // evaluated the update.
        let delay = self.rng.up_to(self.latency().write_time());
        let delete = async {
            self.pause(delay).await;
            self.transport.delete_if(&contested.target, policy.request).await
        };

        let both_won = || fault("an update and a delete of the same version both succeeded");
        match join(update, delete).await {
            (WriteOutcome::Applied(_), Ok(())) => Err(both_won()),
            // The store may have deleted the new version despite returning an error.
            (WriteOutcome::Applied(_), Err(_)) if self.read_candidate(&key).await?.is_none() => {
                Err(both_won())
            }
            (
                WriteOutcome::Applied(_) | WriteOutcome::Conflict(_),
                Ok(()) | Err(RequestError::PreconditionFailed(_)),
            ) => Ok(Race::Decided),
            // A store with a strict rate limit throttles the loser before evaluating its condition.
            // But the store might just be overloaded, which proves nothing, so retry the delete and
            // require it to be refused.
            (WriteOutcome::Applied(_), Err(error)) if error.is_throttled() => {
                match self.delete_if_unchanged(&contested.target).await {
                    Ok(Deletion::Refused) => Ok(Race::Decided),
                    Ok(Deletion::Gone) => Err(both_won()),
                    Err(_) => Ok(Race::Unclear),
                }
            }
            _ => Ok(Race::Unclear),
        }
    }

    async fn pause(&self, time: Duration) {
        if !time.is_zero() {
            self.transport.pause_until(self.transport.now().plus(time)).await;
        }
    }

    /// Runs `step` with a fresh scratch key, then tries to delete the object at that key.
    pub(super) async fn with_scratch_key<T, F: Future<Output = T>>(
        &self,
        step: impl FnOnce(Path) -> F,
    ) -> T {
        let key = self.scratch_key();
        let result = step(key.clone()).await;
        self.transport.delete_best_effort(&key, self.prune_retry_policy().request).await;
        result
    }

    pub(super) fn scratch_key(&self) -> Path {
        self.transport.scratch_folder().join(format!("{SCRATCH_PREFIX}{:032x}", self.rng.bits()))
    }

    /// Creates the object at `key`, and reads it back.
    pub(super) async fn create_scratch(&self, key: &Path) -> Result<(Candidate, Version)> {
        self.write_scratch(key, None).await?;
        self.read_scratch(key).await
    }

    async fn read_scratch(&self, key: &Path) -> Result<(Candidate, Version)> {
        let Some(found) = self.read_candidate(key).await? else {
            let message = format!("{key} disappeared during the store check");
            return Err(Error::new(ErrorKind::Unavailable, message));
        };
        let version = found.read.version.clone().expect("an object that was found has a version");
        Ok((found, version))
    }

    /// Writes a scratch object the same way as a record. Returns the new version, or `None` on a
    /// conflict.
    async fn write_scratch(
        &self,
        key: &Path,
        expected: Option<&Version>,
    ) -> Result<Option<Version>> {
        let record = self.empty_record(key);
        match self.compare_and_swap(key, expected, &record, self.prune_retry_policy()).await {
            WriteOutcome::Applied(version) => Ok(Some(version)),
            WriteOutcome::Conflict(_) => Ok(None),
            WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => Err(error),
        }
    }
}

fn fault(seen: &str) -> Error {
    Error::new(ErrorKind::UnfitStore, seen)
}

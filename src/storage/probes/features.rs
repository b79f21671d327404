//! Tests the requests that queues, retention and pruning need, as part of a diagnosis.
//!
//! An access policy may treat records, queues and scratch objects differently, so testing a scratch
//! object alone doesn't show what is permitted. But a store checks permissions before it looks up
//! the object, so we can update and delete nonexistent objects at keys of each kind. That changes
//! nothing, and leaves nothing behind if this process is killed.

use std::time::Duration;

use futures::TryStreamExt;
use leaselock_check::{Verdict, step};
use leaselock_io::backend::Backend;
use leaselock_io::backend::version::last_modified;
use leaselock_io::runtime::clock::BootTime;
use leaselock_io::transport::error::RequestError;
use leaselock_io::transport::retry::OnOutage;
use leaselock_io::transport::{CHECK_REQUEST_TIMEOUT, FetchedObject, uncached};
use object_store::path::{Path, PathPart};
use object_store::{PutMode, UpdateVersion};
use proto::record::Kind;
use proto::storage::Version;
use proto::types::error::{Error, ErrorKind, Result};

use crate::storage::check::advice::{self, ProbeResults, Support};
use crate::storage::check::diagnosis::{Diagnosis, Steps};
use crate::storage::check::verifier::Purpose;
use crate::storage::key;
use crate::storage::records::store::RecordStore;

/// Number of successful responses, and of error responses, that the clock probe samples. The date
/// monitor has also seen all responses from the preceding store check.
const DATED_RESPONSES: usize = 3;

impl RecordStore {
    /// Runs every check and probe, regardless of earlier results.
    pub(crate) async fn diagnose_features(&self, purpose: Purpose) -> Diagnosis {
        let mut steps = self.check().diagnose(purpose).await;
        let features = match advice::problem_of_check(&steps) {
            Some(problem) => advice::without_locks(&problem),
            None => {
                let tried = self.with_scratch_key(|key| self.try_features(key, &mut steps)).await;
                tried.unwrap_or_else(|problem| advice::without_locks(&problem))
            }
        };
        self.check().diagnose_replica(&mut steps).await;
        Diagnosis::new(steps, features)
    }

    /// # Errors
    /// Fails if even the object at `scratch` can't be created.
    async fn try_features(&self, scratch: Path, steps: &mut Steps) -> Result<Vec<Support>> {
        let conditional_delete = self.diagnose_deletion(steps).await;

        let began = self.transport.now();
        let (found, version) = self.create_scratch(&scratch).await?;
        self.diagnose_versioning(&version, steps);

        let clock = self.try_clock(&scratch, began).await;
        if let Err(error) = &clock {
            let consequence = "results of once that never expire, a prune that fails, and takeovers \
                               that are slower or use this host's clock alone";
            let took = self.transport.now().since(began);
            steps.add_warning(
                "date its responses by one clock",
                error.message().to_owned(),
                consequence,
                took,
            );
        }

        let name = format!("leaselock-check-{:032x}", self.rng.bits());
        let record = key::key_of(Kind::Lock, &self.prefix, &name)?;
        let ticket = key::ticket_folder(&self.prefix, &record).join("waiter");

        // Skip these probes if updating a missing object might create it, which would leave objects
        // behind.
        let is_safe = |it: &leaselock_check::Finding<Error>| {
            it.check == step::MISSING && it.verdict == Verdict::Passed
        };
        let (mut write_record, mut write_ticket, mut delete_record) = (Ok(()), Ok(()), Ok(()));
        if self.has_policies() && steps.findings.iter().any(is_safe) {
            write_record = self.try_update(&record, &found.target.version).await;
            write_ticket = self.try_update(&ticket, &found.target.version).await;
        }
        if self.has_policies() && conditional_delete.is_ok() {
            delete_record = self.try_record_deletion(&found.target, record).await;
        }

        Ok(advice::judge(ProbeResults {
            write_record,
            write_ticket,
            list_own: self.try_listing(&scratch, &ticket).await,
            list_records: self.start_listing(&self.prefix).await,
            delete_own: self.try_deletion(&scratch, &ticket).await,
            conditional_delete,
            delete_record,
            clock,
        }))
    }

    /// Whether the store may have access policies, and so allow a request for one key but deny it
    /// for another, nonexistent one.
    fn has_policies(&self) -> bool {
        matches!(self.transport.backend(), Backend::Cloud { .. } | Backend::Custom)
    }

    /// Warns if the `version` of a new object shows that the bucket keeps old versions.
    fn diagnose_versioning(&self, version: &Version, steps: &mut Steps) {
        // GCS gives every write a generation number, even without versioning.
        let name = version.number();
        let is_generation = name.is_some_and(|name| name.parse::<u64>().is_ok());
        if version.shows_versioning() && !is_generation {
            let consequence = "higher bills and slower queues. Each write leaves a copy, 8,640 a day for \
                               a lock that is always held, and each waiter leaves a delete marker that \
                               listings may have to pass. Let a lifecycle rule expire both: see \
                               docs/operate/cleaning-up.md#bucket-versioning-and-noncurrent-versions";
            let seen = "the bucket has versioning";
            steps.add_warning("keep only the current version", seen, consequence, Duration::ZERO);
        }
    }

    /// Tests whether a reader can tell an object's age by the store's clock. The object at `key`
    /// must have been created after `began`.
    async fn try_clock(&self, key: &Path, began: BootTime) -> Result<()> {
        // Sample errors too: some stores, including S3, date them differently from successes.
        let absent = self.scratch_key();
        let mut object = self.fetch(key).await?;
        for _ in 0..DATED_RESPONSES {
            let _not_found = self.transport.get(&absent, None, 0, CHECK_REQUEST_TIMEOUT).await;
            object = self.fetch(key).await?;
        }

        let Some(written) = last_modified(&object.meta) else {
            return Err(unfit("the store does not report when an object was written"));
        };
        let Some(response) = &object.response else {
            let now = self.time().fetch(None, CHECK_REQUEST_TIMEOUT).await;
            return now
                .map(drop)
                .ok_or_else(|| unfit("the store does not report a consistent time"));
        };
        if !response.has_date {
            return Err(unfit("the store's responses have no current Date header"));
        }
        let Some(now) = object.now else {
            return Err(unfit("the dates of the store's responses contradict each other"));
        };

        // A proxy with a wrong clock may send consistent `Date` headers that disagree with
        // `Last-Modified`.
        let excess_age = now.at_least.since(written).saturating_sub(now.at.since(began));
        if excess_age > self.time().margin() || written > now.at_most {
            let seconds = excess_age.max(written.since(now.at_least)).as_secs();
            return Err(unfit(format!("Date and Last-Modified are {seconds} s apart")));
        }
        Ok(())
    }

    /// Reads an object without its body.
    async fn fetch(&self, key: &Path) -> Result<FetchedObject> {
        self.with_retries(|timeout| async move {
            self.transport.get(key, None, 0, timeout).await.map_err(|error| error.into_error(key))
        })
        .await
    }

    /// Tests write permission by updating the nonexistent object `absent` with another object's
    /// `version`. The precondition is expected to fail.
    async fn try_update(&self, absent: &Path, version: &UpdateVersion) -> Result<()> {
        self.with_retries(|timeout| async move {
            let (mode, attributes) = (PutMode::Update(version.clone()), uncached("text/plain"));
            match self.transport.put(absent, "check\n".into(), mode, attributes, timeout).await {
                Ok(_) | Err(RequestError::PreconditionFailed(_)) => Ok(()),
                Err(error) => Err(error.into_error(absent)),
            }
        })
        .await
    }

    /// Checks that a listing includes the object at `scratch`, and that the folder of `ticket` can
    /// be listed.
    async fn try_listing(&self, scratch: &Path, ticket: &Path) -> Result<()> {
        // Drop the last character: on Azure, `object_store` omits an object whose key equals the
        // listing prefix.
        let mut name = scratch.filename().unwrap_or_default().to_owned();
        name.pop();
        let name = &PathPart::from(name);
        let is_listed = self.with_retries(|_| {
            let listing = self.transport.list_matching(
                &self.transport.scratch_folder(),
                name,
                OnOutage::Fail,
            );
            listing.try_any(|listed| std::future::ready(listed.location == *scratch))
        });
        if !is_listed.await? {
            return Err(unfit("a listing does not show an object that exists"));
        }
        self.start_listing(&ticket.parent().unwrap_or_default()).await
    }

    /// Requests the first page of a listing.
    async fn start_listing(&self, folder: &Path) -> Result<()> {
        self.with_retries(|_| async move { self.transport.list(folder).try_next().await.map(drop) })
            .await
    }

    /// Tests deletion on the object at `scratch` and on the nonexistent `ticket`.
    async fn try_deletion(&self, scratch: &Path, ticket: &Path) -> Result<()> {
        self.delete_own_object(scratch).await?;
        if self.read_candidate(scratch).await?.is_some() {
            return Err(unfit("the store acknowledges a deletion, but keeps the object"));
        }
        if self.has_policies() { self.delete_own_object(ticket).await } else { Ok(()) }
    }
}

fn unfit(seen: impl Into<String>) -> Error {
    Error::new(ErrorKind::UnfitStore, seen)
}

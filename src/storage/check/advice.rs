//! Works out from a store's responses which features it supports, and how to fix those that don't
//! work.
//!
//! Plain locks only read and write their own records. The other features need more from the store:
//!
//! | feature | listing | deletion | the store's clock | conditional deletion of records |
//! | --- | --- | --- | --- | --- |
//! | queues | yes | yes | | |
//! | retention | | | yes | |
//! | pruning | yes | yes | yes | yes |

use std::fmt;

use leaselock_check::{Verdict, step};
use leaselock_io::transport::error::{is_refusal, may_lack_permission};
use proto::types::error::{Error, ErrorKind, Result};
use serde::{Serialize, Serializer};

/// Advice for operators whose store has no safe conditional delete.
pub(in crate::storage) const INSTEAD_OF_PRUNING: &str = "put a date into the names of your locks, and let a \
     bucket lifecycle rule expire the prefixes that will never be used again. Never delete records \
     whose names are still in use";

const TRY_AGAIN: &str = "try again";

/// A part of leaselock that has its own requirements on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Feature {
    /// Locks with a single holder, elections and run-once work. All other features build on these.
    PlainLocks,
    /// Fair locks, read-write locks and semaphores, which store a separate object for each waiter.
    Queues,
    /// Expiry of the results of run-once work.
    Retention,
    /// Deleting unused records with [`Store::prune`](crate::Store::prune).
    Pruning,
}

/// Whether a feature works on a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Status {
    /// None of the feature's requirements failed.
    Works,
    /// The feature works only for the names that an access policy allows. The diagnosis can't tell
    /// which names those are, or whether there are any.
    Limited,
    /// The store gave no clear response. Try again.
    Unclear,
    /// The feature doesn't work on this store with these credentials.
    Fails,
}

/// How well a store supports one feature, according to a diagnosis.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Support {
    /// The feature that was tested.
    pub feature: Feature,
    /// Whether the feature works.
    pub status: Status,
    /// The reasons why the feature doesn't work, most certain first.
    ///
    /// Each error's [hint](Error::hint) says what to change. Its kind is `Unavailable` for an
    /// unclear response, `PermissionDenied` for a denial, and usually `UnfitStore` otherwise.
    #[serde(serialize_with = "serialize_problems")]
    pub problems: Vec<Error>,
}

impl Feature {
    const ALL: [Self; 4] = [Self::PlainLocks, Self::Queues, Self::Retention, Self::Pruning];
}

/// Formats the feature's human-readable name, such as `plain locks`.
impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PlainLocks => "plain locks",
            Self::Queues => "queues (fair and read-write locks, semaphores)",
            Self::Retention => "the retention of once",
            Self::Pruning => "pruning",
        })
    }
}

impl Support {
    pub(super) fn new(feature: Feature, problems: impl IntoIterator<Item = Error>) -> Self {
        let is_unclear = |problem: &Error| problem.kind() == ErrorKind::Unavailable;
        let mut problems: Vec<Error> = problems.into_iter().collect();
        problems.sort_by_key(is_unclear);
        let status = match problems.first() {
            None => Status::Works,
            Some(problem) if is_unclear(problem) => Status::Unclear,
            Some(_) => Status::Fails,
        };
        Self { feature, status, problems }
    }
}

/// Serialises each problem with the fields `seen` and `remedy`.
fn serialize_problems<S: Serializer>(problems: &[Error], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Problem<'a> {
        seen: &'a str,
        remedy: Option<&'a str>,
    }
    let problems = problems.iter().map(|it| Problem { seen: it.message(), remedy: it.hint() });
    serializer.collect_seq(problems)
}

/// The results of probing the requests that features need in addition to those of plain locks.
#[derive(Debug)]
pub(in crate::storage) struct ProbeResults {
    /// Writing a record under an arbitrary name.
    pub(in crate::storage) write_record: Result<()>,
    pub(in crate::storage) write_ticket: Result<()>,
    /// Listing the library's own objects.
    pub(in crate::storage) list_own: Result<()>,
    pub(in crate::storage) list_records: Result<()>,
    /// Deleting the library's own objects, without a condition.
    pub(in crate::storage) delete_own: Result<()>,
    /// Checking that conditional deletes are safe.
    pub(in crate::storage) conditional_delete: Result<()>,
    /// Reading a record and deleting it conditionally.
    pub(in crate::storage) delete_record: Result<()>,
    pub(in crate::storage) clock: Result<()>,
}

/// Turns probe results into a verdict on each feature, for a store that can hold locks.
pub(in crate::storage) fn judge(probes: ProbeResults) -> Vec<Support> {
    let write_ticket = problem(
        probes.write_ticket,
        "a waiter cannot join a queue",
        "allow writing below `.leaselock/`",
        "let the requests for `.leaselock/queue/` reach the store",
    );
    let use_another_store = "use a store, or an endpoint, that can list objects";
    let list_own = problem(
        probes.list_own,
        "objects cannot be listed",
        "allow listing below `.leaselock/`. On Google Cloud, remove any condition from the role \
         binding",
        use_another_store,
    );
    let list_records = problem(
        probes.list_records,
        "records cannot be listed",
        "allow listing below the store's prefix, which `leaselock ls` needs too",
        use_another_store,
    );
    let delete_own = problem(
        probes.delete_own,
        "objects cannot be deleted",
        "allow deleting below `.leaselock/`, and check that the policy names the prefix of the \
         store's URL",
        "use a store, or an endpoint, that accepts an ordinary DELETE",
    );
    let clock = problem(
        probes.clock,
        "the store's clock cannot be used",
        "allow reading below `.leaselock/`",
        "set the clocks of the store and of any proxy in front of it, and let its Date and \
         Last-Modified headers through",
    );
    let as_pruner = "run `prune` with credentials that may read and delete records. Your jobs do \
                     not need that permission";
    let conditional_delete = problem(
        probes.conditional_delete,
        "records cannot be deleted safely",
        as_pruner,
        INSTEAD_OF_PRUNING,
    );
    let delete_record =
        problem(probes.delete_record, "records cannot be deleted", as_pruner, INSTEAD_OF_PRUNING);

    // Report only the first of these problems. Each failure causes the later ones, whose remedies
    // would be misleading.
    let deletion = delete_own.clone().or(conditional_delete).or(delete_record);
    let locks = plain_locks(probes.write_record);
    if let (Status::Fails | Status::Unclear, [problem, ..]) = (locks.status, &locks.problems[..]) {
        return without_locks(problem);
    }
    let mut queues =
        Support::new(Feature::Queues, [write_ticket, list_own, delete_own].into_iter().flatten());
    let mut retention = Support::new(Feature::Retention, clock.clone());
    // Queues and retention also write records, so any limit on names for plain locks applies to
    // them too.
    for support in [&mut queues, &mut retention] {
        if support.status == Status::Works {
            support.status = locks.status;
        }
    }
    let pruning =
        Support::new(Feature::Pruning, [list_records, deletion, clock].into_iter().flatten());
    vec![locks, queues, retention, pruning]
}

fn plain_locks(write_record: Result<()>) -> Support {
    let feature = Feature::PlainLocks;
    let problem = problem(
        write_record,
        "a record with an arbitrary name cannot be written",
        "try one of your names with `leaselock run NAME -- true`",
        "let the requests for all keys below the prefix reach the store",
    );
    match problem {
        // It's reasonable for a policy to restrict a job to its own application's names, so a
        // denial doesn't count as a failure.
        Some(problem) if problem.kind() == ErrorKind::PermissionDenied => {
            Support { feature, status: Status::Limited, problems: vec![problem] }
        }
        problem => Support::new(feature, problem),
    }
}

/// Returns the verdict on each feature when `problem` prevents even plain locks from working.
pub(in crate::storage) fn without_locks(problem: &Error) -> Vec<Support> {
    let consequence = Error::new(problem.kind(), "plain locks have to work first");
    let support = |feature| {
        let problem = if feature == Feature::PlainLocks { problem } else { &consequence };
        Support::new(feature, Some(problem.clone()))
    };
    Feature::ALL.map(support).into()
}

/// Returns the reason why the store didn't pass the store check, or `None` if it passed.
///
/// The reason is the first failed step, or else the first unclear one. Failures take precedence
/// because they are final, and the user shouldn't be told to try again.
pub(in crate::storage) fn problem_of_check(
    steps: &leaselock_check::Diagnosis<Error>,
) -> Option<Error> {
    let first = |verdict| steps.findings.iter().find(|finding| finding.verdict == verdict);
    let finding = first(Verdict::Failed).or(first(Verdict::Unclear))?;

    Some(match &finding.error {
        Some(error) if may_lack_permission(error) => {
            error.clone().with_hint(missing_permission(finding.check, error))
        }
        // Keep the original error. Missing credentials or an outage don't make the store unfit.
        Some(error) => error.clone(),
        None if finding.verdict == Verdict::Unclear => {
            Error::new(ErrorKind::Unavailable, "the store gave too few clear responses")
                .with_hint(TRY_AGAIN)
        }
        None => {
            let message =
                format!("this store cannot hold locks ({}: {})", finding.check, finding.seen);
            let consequence = finding.consequence.unwrap_or("locks that do not work");
            Error::new(ErrorKind::UnfitStore, message)
                .with_hint(format!("do not keep locks there; the result would be {consequence}"))
        }
    })
}

/// Returns a hint about which permission to grant, given that the step `check` ended in `denial`
/// and all earlier steps passed.
fn missing_permission(check: &str, denial: &Error) -> String {
    let general = denial.hint().unwrap_or("allow reading, writing and listing below the prefix");
    match check {
        step::UPDATE => {
            "allow replacing objects, which on Google Cloud needs storage.objects.delete".to_owned()
        }
        // Both steps read an object that doesn't exist.
        step::MISSING | step::DELETE => {
            "allow listing the bucket (on S3, s3:ListBucket). Without that, a store may respond \
             with \"access denied\" instead of \"not found\" for a lock that is new"
                .to_owned()
        }
        _ => format!("{general}. Read-only credentials are only enough to inspect locks"),
    }
}

/// If `trial` failed, returns an error that describes the failure, with a remedy suited to its
/// cause.
fn problem(trial: Result<()>, what: &str, if_denied: &str, if_refused: &str) -> Option<Error> {
    let error = trial.err()?;
    let (kind, remedy) = match error.kind() {
        // A status such as 400 means that the store rejects this kind of request, whatever error
        // kind a lock would report for it. It can't be an outage either, since the store has just
        // served hundreds of other requests.
        _ if is_refusal(&error) => (ErrorKind::UnfitStore, if_refused),
        ErrorKind::PermissionDenied => (ErrorKind::PermissionDenied, if_denied),
        ErrorKind::Unavailable => (ErrorKind::Unavailable, TRY_AGAIN),
        ErrorKind::StoreNotFound => (ErrorKind::StoreNotFound, error.hint().unwrap_or(if_refused)),
        _ => (ErrorKind::UnfitStore, if_refused),
    };
    let message = if is_refusal(&error) {
        format!("{what}, because the store refuses such requests")
    } else {
        format!("{what}: {}", error.message())
    };
    let problem = Error::new(kind, message).with_hint(remedy);
    Some(problem.caused_by(error))
}

//! The results of a check: one finding per step, and whether the store can be used for locks.

use std::fmt::Display;
use std::time::Duration;

use object_store::{PutMode, UpdateVersion};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::Failure;

// Consequences of failed steps. Each is a noun phrase that completes "the result would be ...".
pub(crate) const TWO_HOLDERS: &str = "two concurrent holders of one lock";
pub(crate) const NO_LOCKS: &str = "locks that cannot be acquired, renewed or released";
pub(crate) const NO_WAITERS: &str = "waiters that fail, or never take over from a dead holder";

/// The result of checking a store.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis<E = object_store::Error> {
    /// The result of each step, in order.
    pub findings: Vec<Finding<E>>,
    /// The store's properties, to the extent that the steps revealed them.
    pub dialect: Dialect,
}

/// Behaviour that varies among stores that are suitable for locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// Whether the bucket has versioning enabled. Google Cloud Storage buckets always appear to.
    pub has_versions: bool,
    /// Whether ETags in conditions must be sent without quotes.
    ///
    /// Ceph and stores based on it refuse every update with a quoted ETag, while Cloudflare R2
    /// refuses every update with an unquoted one.
    pub bare_e_tags: bool,
    /// Whether the store preserves object metadata.
    pub keeps_metadata: bool,
}

/// The result of one step.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finding<E = object_store::Error> {
    /// A short description of the step.
    pub check: &'static str,
    /// Whether the step passed.
    pub verdict: Verdict,
    /// What the store was observed to do.
    pub seen: String,
    /// How locks would be affected, if the step didn't pass.
    pub consequence: Option<&'static str>,
    /// Whether the store acknowledged a write that it should have refused, letting two writers win.
    ///
    /// This is conclusive: an outage can't explain it, and a later pass doesn't disprove it.
    pub is_proof: bool,
    /// The error that ended the step, if any.
    pub error: Option<E>,
    /// How long the whole step took. In a race, the requests are sent concurrently.
    pub took: Duration,
}

/// Whether a step passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// The store behaved correctly.
    Passed,
    /// Plain locks work, but another feature is unavailable or more expensive.
    Warning,
    /// The store's response was inconclusive. Run the check again.
    Unclear,
    /// The store can't be used for locks, at least not with these credentials.
    Failed,
    /// The step was skipped because an earlier one failed.
    NotTried,
}

impl Dialect {
    /// Builds a write condition in the form that this store accepts.
    ///
    /// The object must have the `expected` version or, if that is `None`, must not exist.
    pub fn condition(self, expected: Option<UpdateVersion>) -> PutMode {
        let Some(mut version) = expected else { return PutMode::Create };
        if self.bare_e_tags {
            version.e_tag = version.e_tag.map(|it| it.trim_matches('"').to_owned());
        }
        PutMode::Update(version)
    }
}

impl Verdict {
    /// Returns the verdict as a lowercase string, such as `not_tried`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Warning => "warning",
            Self::Unclear => "unclear",
            Self::Failed => "failed",
            Self::NotTried => "not_tried",
        }
    }
}

impl<E> Finding<E> {
    /// Returns whether the step failed or was unclear.
    pub fn speaks_against(&self) -> bool {
        matches!(self.verdict, Verdict::Failed | Verdict::Unclear)
    }

    /// Creates a finding. `check` and `took` are filled in when it's added to the diagnosis.
    pub(crate) fn new(verdict: Verdict, seen: impl Into<String>) -> Self {
        let seen = seen.into();
        let took = Duration::ZERO;
        Self { check: "", verdict, seen, consequence: None, is_proof: false, error: None, took }
    }

    pub(crate) fn passed(seen: impl Into<String>) -> Self {
        Self::new(Verdict::Passed, seen)
    }

    pub(crate) fn failed(seen: impl Into<String>, consequence: &'static str) -> Self {
        Self { consequence: Some(consequence), ..Self::new(Verdict::Failed, seen) }
    }

    pub(crate) fn proof(seen: impl Into<String>) -> Self {
        Self { is_proof: true, ..Self::failed(seen, TWO_HOLDERS) }
    }

    pub(crate) fn warning(seen: impl Into<String>, consequence: &'static str) -> Self {
        Self { consequence: Some(consequence), ..Self::new(Verdict::Warning, seen) }
    }
}

impl<E: Display> From<Failure<E>> for Finding<E> {
    /// Creates the finding for a step that got no usable response.
    fn from(failure: Failure<E>) -> Self {
        let unclear =
            Self { verdict: Verdict::Unclear, ..Self::failed("no clear response", NO_LOCKS) };
        match failure {
            Failure::Refused | Failure::Absent => unclear,
            Failure::Unclear(it) | Failure::Unreachable(it) => Self { error: Some(it), ..unclear },
            Failure::NoVersion => Self::failed("the store sends no ETags", NO_LOCKS),
            Failure::Rejected(error) => {
                let failed = Self::failed(error.to_string(), NO_LOCKS);
                Self { error: Some(error), ..failed }
            }
        }
    }
}

impl<E: Display> Diagnosis<E> {
    /// Returns whether the store can be used for locks, meaning that no step failed or was unclear.
    ///
    /// Faults that occur only rarely may go undetected.
    pub fn is_fit(&self) -> bool {
        !self.findings.iter().any(Finding::speaks_against)
    }

    /// Records that a custom step passed.
    pub fn add_pass(&mut self, check: &'static str, seen: impl Into<String>, took: Duration) {
        self.findings.push(Finding { check, took, ..Finding::passed(seen) });
    }

    /// Records a warning for a custom step that didn't pass, but that plain locks don't depend on.
    pub fn add_warning(
        &mut self,
        check: &'static str,
        seen: impl Into<String>,
        consequence: &'static str,
        took: Duration,
    ) {
        self.findings.push(Finding { check, took, ..Finding::warning(seen, consequence) });
    }
}

/// Serializes the fields `fit` and `findings`.
impl<E: Display> Serialize for Diagnosis<E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json!({ "fit": self.is_fit(), "findings": self.findings }).serialize(serializer)
    }
}

/// Serializes the fields `check`, `verdict`, `seen`, `consequence`, `error` and `took_ms`.
impl<E: Display> Serialize for Finding<E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json!({
            "check": self.check,
            "verdict": self.verdict.as_str(),
            "seen": self.seen,
            "consequence": self.consequence,
            "error": self.error.as_ref().map(ToString::to_string),
            "took_ms": self.took.as_secs_f64() * 1000.0,
        })
        .serialize(serializer)
    }
}

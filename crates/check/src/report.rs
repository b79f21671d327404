//! The result of a check: whether a store can hold locks, step by step.

use std::fmt::Display;
use std::time::Duration;

use object_store::{PutMode, UpdateVersion};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::Failure;

// The consequences of failed steps are noun phrases, so that they fit after "the result would be".
pub(crate) const TWO_HOLDERS: &str = "two concurrent holders of one lock";
pub(crate) const NO_LOCKS: &str = "locks that cannot be acquired, renewed or released";
pub(crate) const NO_WAITERS: &str = "waiters that fail, or never take over from a dead holder";

/// The report about one store.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis<E = object_store::Error> {
    /// The result of each step, in order.
    pub findings: Vec<Finding<E>>,
    /// The store's properties, as far as the steps have shown them.
    pub dialect: Dialect,
}

/// The differences between stores that can hold locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// Whether the bucket keeps versions. Google's always seem to.
    pub has_versions: bool,
    /// Whether conditions need ETags without their quotes. Ceph and stores based on it refuse every update
    /// with quotes. Cloudflare R2 refuses every update without them.
    pub bare_e_tags: bool,
    /// Whether the store keeps the metadata of objects.
    pub keeps_metadata: bool,
}

/// The result of one step.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finding<E = object_store::Error> {
    /// The step, in a few words.
    pub check: &'static str,
    /// Whether the step passed.
    pub verdict: Verdict,
    /// The store's behaviour.
    pub seen: String,
    /// The effect on locks, if the step did not pass.
    pub consequence: Option<&'static str>,
    /// Whether the store has acknowledged a write that it had to refuse, so that two writers won. No
    /// outage explains that, and no later pass disproves it.
    pub is_proof: bool,
    /// The error, if the step ended with one.
    pub error: Option<E>,
    /// The duration of the whole step. The requests of a race are sent at the same time.
    pub took: Duration,
}

/// Whether a step passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// The store did the right thing.
    Passed,
    /// Plain locks work, but something else does not work, or costs more.
    Warning,
    /// The store gave no clear response. Try again.
    Unclear,
    /// The store cannot hold locks, or not with these credentials.
    Failed,
    /// An earlier step failed, so this one did not run.
    NotTried,
}

impl Dialect {
    /// The condition that an object has the `expected` version, or does not exist, in the form that
    /// this store accepts.
    pub fn condition(self, expected: Option<UpdateVersion>) -> PutMode {
        let Some(mut version) = expected else { return PutMode::Create };
        if self.bare_e_tags {
            version.e_tag = version.e_tag.map(|it| it.trim_matches('"').to_owned());
        }
        PutMode::Update(version)
    }
}

impl Verdict {
    /// The verdict as a lowercase string, such as `not_tried`.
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
    /// Whether the step failed, or was unclear.
    pub fn speaks_against(&self) -> bool {
        matches!(self.verdict, Verdict::Failed | Verdict::Unclear)
    }

    /// A finding that gets its step and its duration when it joins the report.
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
    /// A step that ended without a usable response.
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
    /// Whether the store can hold locks: no step failed, and none was unclear. Rare faults may stay
    /// undetected.
    pub fn is_fit(&self) -> bool {
        !self.findings.iter().any(Finding::speaks_against)
    }

    /// Adds a step of your own that has passed.
    pub fn add_pass(&mut self, check: &'static str, seen: impl Into<String>, took: Duration) {
        self.findings.push(Finding { check, took, ..Finding::passed(seen) });
    }

    /// Adds a step of your own that has not passed, and without which plain locks still work.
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

/// The fields are `fit` and `findings`.
impl<E: Display> Serialize for Diagnosis<E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json!({ "fit": self.is_fit(), "findings": self.findings }).serialize(serializer)
    }
}

/// The fields are `check`, `verdict`, `seen`, `consequence`, `error` and `took_ms`.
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

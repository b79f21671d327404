//! The report of [`Store::diagnose`](crate::Store::diagnose): whether a store can hold locks, step by step.

use std::time::Duration;

use serde::Serialize;

use crate::record::to_pretty_json;
use crate::types::error::Error;

/// The report about one store.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The result of each step, in order.
    pub findings: Vec<Finding>,
}

/// The result of one step.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finding {
    /// The step, in a few words.
    pub check: &'static str,
    /// Whether the step passed.
    pub verdict: Verdict,
    /// The store's behaviour.
    pub seen: String,
    /// The effect on locks, if the step did not pass.
    pub consequence: Option<&'static str>,
    /// The error, if the step ended with one.
    pub error: Option<Error>,
    /// The duration of the whole step. The requests of a race are sent at the same time.
    pub took: Duration,
}

/// Whether a step passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// The store did the right thing.
    Passed,
    /// Locks work, but something else does not work, or costs more.
    Warning,
    /// The store gave no clear answer. Try again.
    Unclear,
    /// The store cannot hold locks, or not with these credentials.
    Failed,
    /// An earlier step failed, so this one did not run.
    NotTried,
}

impl Verdict {
    /// The verdict as a word in lower case, such as `not_tried`.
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

impl Finding {
    pub(super) fn speaks_against(&self) -> bool {
        matches!(self.verdict, Verdict::Failed | Verdict::Unclear)
    }
}

impl Diagnosis {
    /// Whether the store can hold locks: no step failed, and none was unclear. Rare faults may stay
    /// undetected.
    pub fn is_fit(&self) -> bool {
        !self.findings.iter().any(Finding::speaks_against)
    }

    /// The report as pretty JSON: `fit` and `findings`. Each finding has `check`, `verdict`, `seen`,
    /// `consequence`, `error` and `took_ms`.
    pub fn to_json(&self) -> String {
        let findings = self.findings.iter().map(|finding| FindingJson {
            check: finding.check,
            verdict: finding.verdict.as_str(),
            seen: &finding.seen,
            consequence: finding.consequence,
            error: finding.error.as_ref().map(ToString::to_string),
            took_ms: finding.took.as_secs_f64() * 1000.0,
        });
        to_pretty_json(&DiagnosisJson { fit: self.is_fit(), findings: findings.collect() })
    }
}

#[derive(Serialize)]
struct DiagnosisJson<'a> {
    fit: bool,
    findings: Vec<FindingJson<'a>>,
}

#[derive(Serialize)]
struct FindingJson<'a> {
    check: &'static str,
    verdict: &'static str,
    seen: &'a str,
    consequence: Option<&'static str>,
    error: Option<String>,
    took_ms: f64,
}

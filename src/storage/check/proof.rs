//! Proof that a store is unfit: it acknowledged a write that it should have rejected.
//!
//! A store that violates conditions only occasionally passes most checks, and cron or a retry loop
//! will repeat the check until it does. A pass is therefore weak evidence, while a single wrongly
//! accepted write is conclusive (hazard H14). The proof replaces the pass in the [check
//! cache](super::cache) and never expires. It is *lifted* (removed) only when a user explicitly
//! requests a check after a repair, and that check passes.

use std::fmt;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use leaselock_check::{Diagnosis, Failure, Finding};
use leaselock_io::runtime::clock::WallTime;
use proto::types::error::{Error, ErrorKind};
use proto::types::text::printable;

/// The first word of a serialised proof. A pass starts with a number instead.
const MARK: &str = "unfit";

const HINT: &str = "keep your locks in another store. Once this store is repaired, run `leaselock \
     doctor --force` with the same URL and endpoint: the store is refused until that check passes. \
     If you use a library, get that command from the package leaselock-cli, or in Rust call \
     `Store::diagnose_after_repair`";

/// What the check observed, and when. Serialised with the fields in declaration order:
///
/// ```text
/// unfit 1798162800 7391845620 false races of 16 updates: 2 of 16 won, in race 4
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Proof {
    /// When the proof was found, in Unix seconds.
    seconds: i64,
    /// Distinguishes proofs from the same second, so that a check lifts only the proof that existed
    /// before it started.
    nonce: u64,
    /// Whether the store needs unquoted ETags. Renewals and releases continue despite a proof, so
    /// they still need this.
    bare_e_tags: bool,
    /// The step that failed, and how the store behaved in it.
    seen: String,
}

impl Proof {
    pub(super) fn new(
        finding: &Finding<Error>,
        time: WallTime,
        nonce: u64,
        bare_e_tags: bool,
    ) -> Self {
        let seconds = time.since(WallTime::from_micros(0)).as_secs() as i64;
        Self { seconds, nonce, bare_e_tags, seen: format!("{}: {}", finding.check, finding.seen) }
    }

    /// Returns `None` if `text` isn't a serialised proof.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<&str> = text.splitn(5, ' ').collect();
        let [MARK, seconds, nonce, bare_e_tags, seen] = fields[..] else { return None };
        Some(Self {
            seconds: seconds.parse().ok()?,
            nonce: nonce.parse().ok()?,
            bare_e_tags: bare_e_tags.parse().ok()?,
            // Strip control characters: the text comes from the store and is shown on a terminal.
            seen: printable(seen),
        })
    }

    pub(super) fn bare_e_tags(&self) -> bool {
        self.bare_e_tags
    }

    /// Returns the error for callers that try to acquire a lock.
    pub(super) fn to_error(&self) -> Error {
        let message = format!(
            "the store cannot hold locks, because at {} it accepted a write that it should have \
             refused ({})",
            self.date(),
            self.seen
        );
        Error::new(ErrorKind::UnfitStore, message).with_hint(HINT)
    }

    /// Returns the failed step that goes first in every report on this store.
    pub(super) fn to_finding(&self) -> Finding<Error> {
        let mut finding = Finding::from(Failure::Rejected(self.to_error()));
        finding.seen = format!("two writers won at {}", self.date());
        finding.check = "never let two writers win";
        finding.consequence = Some("two concurrent holders of one lock");
        finding
    }

    /// Adds a warning that this proof applies to `origin`, whereas the check ran against `ours`.
    /// These may be the same server under two names, or before and after an upgrade.
    pub(super) fn warn_of_origin(&self, origin: &str, ours: &str, steps: &mut Diagnosis<Error>) {
        let seen = format!(
            "at {}, two writers won at {origin}. This check reached {ours}, so that proof does not \
             count here, and cannot be lifted from here",
            self.date()
        );
        let consequence = "two holders of one lock, if both are the same server and it was not \
                           repaired. Jobs that use the other address stay refused until `leaselock \
                           doctor --force` passes with their URL and endpoint";
        steps.add_warning(
            "have no proof against another address",
            seen,
            consequence,
            Duration::ZERO,
        );
    }

    fn date(&self) -> String {
        let time = DateTime::from_timestamp(self.seconds, 0).unwrap_or_default();
        time.to_rfc3339_opts(SecondsFormat::Secs, true)
    }
}

/// Adds a step that reports whether a post-repair check lifted the proof for `origin`, and if not,
/// why. `before` and `after` are the proofs known before and after that check.
pub(super) fn report_lifting(
    before: Option<&Proof>,
    after: Option<&Proof>,
    origin: &str,
    steps: &mut Diagnosis<Error>,
) {
    const STEP: &str = "lift the refusal";

    let Some(proof) = after else {
        let seen = match before {
            Some(lifted) => format!("the proof from {} is lifted", lifted.date()),
            None => format!("nothing was lifted, because no proof was found for {origin}"),
        };
        return steps.add_pass(STEP, seen, Duration::ZERO);
    };
    // The proof itself counts as one failed step.
    let failures = steps.findings.iter().filter(|finding| finding.speaks_against()).count();
    let reason = if failures > 1 {
        "the store did not pass this check"
    } else if before == Some(proof) {
        "the passing result could not be written to .leaselock/"
    } else {
        "the proof was only found after this check had begun"
    };
    let seen = format!("nothing was lifted, because {reason}");
    steps.add_warning(STEP, seen, "jobs that stay refused", Duration::ZERO);
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seconds, nonce, bare_e_tags, seen } = self;
        write!(f, "{MARK} {seconds} {nonce} {bare_e_tags} {seen}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_survives_a_round_trip_and_names_its_date() {
        let text = "unfit 1798162800 7 true races of 16 updates: 2 of 16 won, in race 4";
        let proof = Proof::parse(text).unwrap();
        assert_eq!(proof.to_string(), text);
        assert!(proof.to_error().to_string().contains("at 2026-12-25T01:40:00Z"));
        assert_eq!(Proof::parse("1798162800 false false true"), None);
    }
}

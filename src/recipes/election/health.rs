//! The health of a candidate, for liveness probes.
//!
//! The dangerous candidate is one whose lease is lost while its work goes on, for example because
//! the work blocks its thread. We cannot see the work, but it borrows the `Leadership`. So a term
//! counts as *active* until its `Leadership` is dropped, and an active term with a lost lease is
//! unhealthy.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use leaselock::{FencingToken, LeasePhase, LeaseWatch, LockGuard, LossReason};

/// The health of a candidate: see [`Election::health`](crate::election::Election::health).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CandidateHealth {
    /// It does not lead.
    Following,
    /// It leads, and its lease is renewed in time.
    Leading {
        /// Its term.
        term: FencingToken,
    },
    /// It leads, but no renewal has succeeded for half of the TTL.
    AtRisk {
        /// Its term.
        term: FencingToken,
    },
    /// It no longer leads, but still has its [`Leadership`](crate::election::Leadership): its work may not
    /// have stopped.
    Lost {
        /// The former term.
        term: FencingToken,
        /// The reason for the loss.
        reason: LossReason,
    },
}

impl CandidateHealth {
    /// The result for a liveness probe: false if [`AtRisk`](Self::AtRisk) or [`Lost`](Self::Lost).
    pub fn is_healthy(&self) -> bool {
        matches!(self, Self::Following | Self::Leading { .. })
    }
}

impl fmt::Display for CandidateHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Following => f.write_str("does not lead"),
            Self::Leading { term } => write!(f, "leads with term {term}"),
            Self::AtRisk { term } => write!(f, "leads with term {term}, but cannot renew it"),
            Self::Lost { term, reason } => {
                write!(f, "lost term {term}, but its work has not stopped: {reason}")
            }
        }
    }
}

/// The active terms of one election handle and its clones, oldest first.
#[derive(Debug, Default)]
pub(super) struct ActiveTerms {
    /// Each `Leadership` owns its term, so a reference here is dead once that is dropped.
    terms: Mutex<Vec<Weak<ActiveTerm>>>,
}

/// The term of a [`Leadership`](crate::election::Leadership), active until it is dropped.
#[derive(Debug)]
pub(super) struct ActiveTerm {
    term: FencingToken,
    watch: LeaseWatch,
}

impl ActiveTerms {
    /// Registers the term of `guard`. It is active until the result is dropped.
    pub(super) fn add(&self, guard: &LockGuard) -> Arc<ActiveTerm> {
        let active = Arc::new(ActiveTerm { term: guard.token(), watch: guard.watch() });
        let mut terms = self.lock();
        // Without this, the list would grow with every term of a long-lived candidate.
        terms.retain(|term| term.strong_count() > 0);
        terms.push(Arc::downgrade(&active));
        active
    }

    /// The health of the first unhealthy term, or else of the last one. A new, healthy term must
    /// not hide an earlier one whose work has not stopped.
    pub(super) fn health(&self) -> CandidateHealth {
        let mut health = CandidateHealth::Following;
        let terms = self.lock();
        for active in terms.iter().filter_map(Weak::upgrade) {
            health = active.health();
            if !health.is_healthy() {
                break;
            }
        }
        health
    }

    /// A clock of the user may panic while we hold the mutex. The list is intact then.
    fn lock(&self) -> MutexGuard<'_, Vec<Weak<ActiveTerm>>> {
        self.terms.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ActiveTerm {
    fn health(&self) -> CandidateHealth {
        let term = self.term;
        match self.watch.status().phase {
            LeasePhase::Held => CandidateHealth::Leading { term },
            LeasePhase::AtRisk => CandidateHealth::AtRisk { term },
            LeasePhase::Overdue => CandidateHealth::Lost { term, reason: LossReason::Expired },
            LeasePhase::Lost(reason) => CandidateHealth::Lost { term, reason },
            // The candidate has resigned.
            _ => CandidateHealth::Following,
        }
    }
}

//! The health of a candidate, for liveness probes.
//!
//! The dangerous case is a candidate whose work keeps running after its lease is lost, for example
//! because the work blocks its thread. We can't observe the work directly, but it borrows the
//! `Leadership`. So a term counts as *active* until its `Leadership` is dropped, and an active term
//! whose lease is lost is unhealthy.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use proto::lease::LossReason;
use proto::types::token::FencingToken;

use crate::lease::guard::LockGuard;
use crate::lease::state::{LeasePhase, LeaseWatch};

/// The health of a candidate, as returned by
/// [`Election::health`](crate::election::Election::health).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CandidateHealth {
    /// The candidate isn't the leader.
    Following,
    /// The candidate is the leader, and its lease is being renewed on time.
    Leading {
        /// The current term.
        term: FencingToken,
    },
    /// The candidate is the leader, but no renewal has succeeded for half the TTL.
    AtRisk {
        /// The current term.
        term: FencingToken,
    },
    /// The candidate is no longer the leader, but hasn't dropped its
    /// [`Leadership`](crate::election::Leadership), so its work may still be running.
    Lost {
        /// The former term.
        term: FencingToken,
        /// The reason for the loss.
        reason: LossReason,
    },
}

impl CandidateHealth {
    /// Returns whether a liveness probe should pass: false for [`AtRisk`](Self::AtRisk) and
    /// [`Lost`](Self::Lost).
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
    /// Each `Leadership` owns its term, so dropping it invalidates the weak reference here.
    terms: Mutex<Vec<Weak<ActiveTerm>>>,
}

/// The term of a [`Leadership`](crate::election::Leadership) that hasn't been dropped yet.
#[derive(Debug)]
pub(super) struct ActiveTerm {
    term: FencingToken,
    watch: LeaseWatch,
}

impl ActiveTerms {
    /// Registers the term of `guard`, which stays active until the returned value is dropped.
    pub(super) fn add(&self, guard: &LockGuard) -> Arc<ActiveTerm> {
        let active = Arc::new(ActiveTerm { term: guard.token(), watch: guard.watch() });
        let mut terms = self.lock();
        // Remove ended terms, or the list would keep growing in a long-lived candidate.
        terms.retain(|term| term.strong_count() > 0);
        terms.push(Arc::downgrade(&active));
        active
    }

    /// Returns the health of the oldest unhealthy term, or of the newest term if all are healthy. A
    /// new, healthy term must not hide an earlier one whose work is still running.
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

    /// Ignores poisoning. A user's clock may panic while we hold the mutex, but that leaves the
    /// list intact.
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

//! Adds missing members to a quorum lock that is held.
//!
//! A member is missing if it was too slow for the round, was down, lost its record, or lost its lease. Each
//! guard has one task, which ends with the lease. A member whose entry an operator has broken stays out:
//! otherwise a break at a majority would only work at all of them between two renewals.
//!
//! **Why a member may join after the acquisition.** The lock is held by the owner of the entries of a
//! majority *at that moment*, each within its own validity. A member is acquired by the rules for every
//! contender, over the version that was judged. So no holder there loses its entry early, and no other
//! contender enters before ours has expired. The majority may consist of other members over time. At each
//! moment there is one, and any two share a member, which has one holder. An entry that is written after the
//! lease has ended revives nothing: it is released, or expires, as a minority's.
//!
//! **Hazard.** The entry has a new identity for each stay. The token and the number of renewals do not
//! distinguish a second stay from the first one, which another process may have observed for long enough.

use std::sync::Arc;

use crate::lease::composite::MemberSender;
use crate::lease::renewal::until_renewal;
use crate::lease::state::{LeasePhase, LeaseState};
use crate::quorum::round::{MemberReport, QuorumContext, Round};
use crate::runtime::clock::BootTime;

/// The longest pause of a failing member, in intervals: two renewals fit into a lease.
const LONGEST_PAUSE: u32 = 2;

pub(super) struct Repair {
    context: Arc<QuorumContext>,
    /// The round that was won. Members that were too slow still report to it.
    round: Round,
    /// The composite.
    lease: Arc<LeaseState>,
    members: Vec<MemberSlot>,
    joining: MemberSender,
}

struct MemberSlot {
    /// The present or former entry.
    lease: Option<Arc<LeaseState>>,
    /// Whether an attempt is running, and will report.
    busy: bool,
    /// Intervals without an attempt from now on.
    rest: u32,
    /// The same after another failure.
    next_rest: u32,
}

impl Repair {
    pub(super) fn new(
        context: Arc<QuorumContext>,
        round: Round,
        lease: Arc<LeaseState>,
        leases: Vec<Option<Arc<LeaseState>>>,
        late: &[usize],
        joining: MemberSender,
    ) -> Self {
        let slot = |(number, lease)| {
            let busy = late.contains(&number);
            MemberSlot { lease, busy, rest: 0, next_rest: 0 }
        };
        let members = leases.into_iter().enumerate().map(slot).collect();
        Self { context, round, lease, members, joining }
    }

    pub(super) async fn run(mut self) {
        let clock = Arc::clone(self.context.clock());
        let ended = self.lease.wait_for(|phase| match phase {
            LeasePhase::Lost(_) | LeasePhase::Released => Some(()),
            LeasePhase::Held | LeasePhase::AtRisk => None,
        });
        let mut ended = std::pin::pin!(ended);
        let mut next = self.next_attempt();
        loop {
            tokio::select! {
                biased;
                () = &mut ended => return,
                (number, report) = self.round.report() => self.apply(number, report),
                () = clock.sleep_until(next) => {
                    self.retry_missing();
                    next = self.next_attempt();
                }
            }
        }
    }

    /// One interval of renewals from now, with jitter.
    fn next_attempt(&self) -> BootTime {
        let every = self.context.terms.renew_every.unwrap_or(self.context.terms.ttl / 3);
        let rng = self.context.members[0].0.store.rng();
        self.context.clock().now().boot.plus(until_renewal(every, &**rng))
    }

    fn retry_missing(&mut self) {
        for (number, member) in self.members.iter_mut().enumerate() {
            let is_done = |lease: &Arc<LeaseState>| {
                lease.watch().status().phase.is_live() || lease.is_broken()
            };
            if member.busy || member.lease.as_ref().is_some_and(is_done) {
                continue;
            }
            if member.rest > 0 {
                member.rest -= 1;
                continue;
            }
            member.busy = true;
            self.round.join(number, self.lease.token);
        }
    }

    fn apply(&mut self, number: usize, report: MemberReport) {
        let member = &mut self.members[number];
        match report {
            // Its attempt continues.
            MemberReport::Open(_) => {}
            // Another holder may have had this member since the deadline (hazard H43).
            MemberReport::Landed(_) if self.lease.is_overdue() => member.busy = false,
            MemberReport::Landed(guard) => {
                tracing::info!(lock = %self.lease.name, member = number, "acquired one more member");
                (member.busy, member.rest, member.next_rest) = (false, 0, 0);
                member.lease = Some(Arc::clone(guard.state()));
                // If the lease has just ended, the guard is dropped and releases the member.
                let _ = self.joining.send(guard);
            }
            MemberReport::Taken { .. } | MemberReport::Refused(_) | MemberReport::Failed(_) => {
                member.busy = false;
                member.rest = member.next_rest;
                member.next_rest = (member.next_rest * 2 + 1).min(LONGEST_PAUSE - 1);
            }
        }
    }
}

//! The two faults that belong to runs with pruners.
//!
//! A conditional delete may arrive late or twice. And the creation of a record may be held back for
//! a whole lull, so that it arrives after others have created the record, used it, and had it
//! pruned.

use object_store::PutMode;

use super::World;
use crate::objects::Operation;
use crate::plan::faults::{Failure, RequestFault};
use crate::rng::{Draw, stream};

impl World {
    /// The fault of a request that `process` sends now, if it has one of those that belong to
    /// pruning. The process may be paused until its request arrives.
    pub(crate) fn inject_pruning_fault(
        &mut self,
        process: usize,
        operation: &Operation,
    ) -> Option<RequestFault> {
        let pruning = self.plan.pruning?;
        let mut rng = stream(self.plan.seed, &[28, self.sent]);

        match operation {
            Operation::DeleteIf { .. } if rng.chance(40) => {
                let delay = rng.up_to(pruning.busy);
                Some(rng.one_of(&[
                    RequestFault::Late(delay),
                    RequestFault::Ghost(Failure::Generic, delay),
                    RequestFault::Twice { apart: delay, second: false },
                    RequestFault::Twice { apart: delay, second: true },
                ]))
            }
            Operation::Put { mode: PutMode::Create, key, body, .. }
                if self.checker.is_lock(key.as_ref()) =>
            {
                let is_first_copy = self.creations.insert(body.clone());
                if !rng.chance(30) {
                    return None;
                }
                // With one in each lull, nothing else of an acquisition is as late as its creation.
                // The guarantees do not cover that.
                let end = pruning.next_end_of_lull(self.now)?;
                if self.late_creation_due.replace(end) == Some(end) {
                    return None;
                }
                let delay = end - self.now + rng.up_to(self.plan.round_trip() * 3);
                // If an earlier copy has been applied, a paused process would update that version just as
                // late. `docs/internals/protocol.md` lists that among its limits.
                if rng.chance(50) && is_first_copy {
                    self.pause(process, delay + self.plan.round_trip(), false);
                }
                Some(RequestFault::Late(delay))
            }
            _ => None,
        }
    }
}

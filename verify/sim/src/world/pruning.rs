//! The two faults that occur only in runs with pruners:
//!
//! - A conditional delete may arrive late or twice.
//! - A record's create may be held back for a whole lull. It then arrives after other processes
//!   have created, used and pruned the record.

use object_store::PutMode;

use super::World;
use crate::objects::Operation;
use crate::plan::faults::{Failure, RequestFault};
use crate::rng::{Draw, stream};

impl World {
    /// Returns the pruning fault, if any, for a request that `process` is sending now. May also
    /// pause the process until the request arrives.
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
                // Hold back at most one create per lull, so that no other request from an
                // acquisition is as late as its create. The guarantees don't cover that case.
                let end = pruning.next_end_of_lull(self.now)?;
                if self.late_creation_due.replace(end) == Some(end) {
                    return None;
                }
                let delay = end - self.now + rng.up_to(self.plan.round_trip() * 3);
                // Pause only for the first copy. If an earlier copy was applied, the paused process
                // would update that version just as late, which is a limit listed in
                // `docs/internals/protocol.md`.
                if rng.chance(50) && is_first_copy {
                    self.pause(process, delay + self.plan.round_trip(), false);
                }
                Some(RequestFault::Late(delay))
            }
            _ => None,
        }
    }
}

//! Leaves a lease to another process of the same machine, as the library's `lease/host/` does.
//!
//! The kernel frees the holder lock of a process that has ended. So a process gets that lock if no
//! other one holds by the lease. A process that releases a lease that nobody took does the same first.

use super::holding;
use crate::config::Sabotage;
use crate::coverage::Event;
use crate::decisions::{self, NextHandoff};
use crate::state::{HolderActivity, Role, State};
use crate::world::{Step, World};

impl World {
    /// Steps between the processes of one machine.
    pub(crate) fn host_steps(&self, state: &State, process: usize, steps: &mut Vec<Step>) {
        let limit = self.config.host_handoffs;
        if limit == 0 || process > 1 {
            return;
        }
        match &state.processes[process].role {
            Role::Holding(this)
                if this.activity == HolderActivity::Idle
                    && !this.unresolved
                    && this.handoffs < limit
                    && self.trusts_lease(state, process)
                    && matches!(decisions::next_handoff(this), NextHandoff::To(_)) =>
            {
                steps.push(Step::Leave(process));
            }
            Role::Idle => {
                let is_free = |id| {
                    !state.processes.iter().any(|other| match &other.role {
                        Role::Holding(other) => other.id == id,
                        _ => false,
                    })
                };
                if state.left.is_some_and(|left| is_free(left.id)) {
                    steps.push(Step::Take(process));
                }
            }
            _ => {}
        }
    }

    /// A holder leaves its lease, with the next token, to the next process.
    pub(crate) fn leave(&self, state: &mut State, process: usize) {
        let mut left = *holding(state, process);
        let NextHandoff::To(token) = decisions::next_handoff(&left) else { return };
        left.handoffs += 1;
        if !self.config.has(Sabotage::TokenNotAdvanced) {
            left.token = token;
        }
        state.left = Some(left);
        if self.config.has(Sabotage::WitnessAfterLeaving) {
            state.past.witnessed = Some(left.id);
        }
        state.processes[process].role = Role::Idle;
    }

    /// A process takes the lease that another one has left, unless it has expired.
    pub(crate) fn take(&self, state: &mut State, process: usize) {
        let Some(mut left) = state.left else { return };
        if !self.config.has(Sabotage::LeftLeaseKept) {
            state.left = None;
        }
        if self.config.has(Sabotage::LeaseRestartedByHandoff) {
            left.age = 0;
        }
        state.processes[process].role = Role::Holding(left);
        if !self.trusts_lease(state, process) {
            state.processes[process].role = Role::Idle;
            return;
        }
        self.coverage.note(Event::TakenFromProcess);
        self.check_new_holder(state, left.id, left.token);
    }
}

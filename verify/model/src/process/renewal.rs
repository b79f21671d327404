//! Renews a lease, releases it or records a result, as the library's `lease/renewal/` does.

use super::{CasOutcome, holding};
use crate::config::Sabotage;
use crate::coverage::Event;
use crate::decisions::{self, HolderOutcome};
use crate::state::{HolderActivity, Put, Rec, Request, Role, State, Violation};
use crate::world::World;

impl World {
    /// The holder renews its lease and reserves `reserve` tokens.
    pub(crate) fn renew(&self, state: &mut State, process: usize, reserve: u8) {
        let this = *holding(state, process);
        let is_unchanged = state.object.is_some_and(|object| object.rec == this.rec);
        if self.config.has(Sabotage::ReadRevives)
            && is_unchanged
            && !self.trusts_lease(state, process)
        {
            return holding(state, process).age = 0;
        }
        let nonce = self.nonce(process, state.processes[process].written, this.id);
        match decisions::renew(&this, reserve, nonce) {
            HolderOutcome::Write(rec) => {
                let write = self.send(state, process, Some(self.version(&this.rec)), rec);
                holding(state, process).activity = HolderActivity::Renewing(write);
            }
            HolderOutcome::Gone | HolderOutcome::Finished => self.lose(state, process),
            HolderOutcome::Cloned => state.past.violation = Some(Violation::TookOwnWriteForRival),
        }
    }

    /// Continues after a renewal.
    pub(super) fn renewal_ended(&self, state: &mut State, process: usize, outcome: CasOutcome) {
        let this = holding(state, process);
        let HolderActivity::Renewing(write) = this.activity else { return };
        this.activity = HolderActivity::Idle;
        match outcome {
            CasOutcome::Applied => {
                if write.put.rec.token > this.rec.token {
                    this.reserved = this.reserved.max(write.put.rec.token);
                }
                this.rec = write.put.rec;
                this.renewals += 1;
                this.unresolved = false;
                if this.live || self.config.has(Sabotage::LateAnswerRevives) {
                    let is_alive = |age| decisions::is_alive(&self.config, process, age);
                    if !is_alive(this.age) && is_alive(write.age) {
                        self.coverage.note(Event::Continued);
                    }
                    this.live = true;
                    this.age =
                        if self.config.has(Sabotage::DeadlineFromResponse) { 0 } else { write.age };
                    self.coverage.note(Event::Renewed);
                } else {
                    self.coverage.note(Event::RenewedTooLate);
                }
            }
            CasOutcome::Conflict(None) if self.config.has(Sabotage::RenewalRecreates) => {
                let put = Put { expected: None, rec: write.put.rec, delete: false };
                if state.processes[process].writes > 0 {
                    state.processes[process].writes -= 1;
                    state.send(Request { process, put });
                }
            }
            CasOutcome::Conflict(None) => return self.lose(state, process),
            CasOutcome::Conflict(Some(object)) => {
                // The renewal landed unheard, and another process has rewritten the record (hazard H27).
                this.unresolved |= object.rec.entry == write.put.rec.entry;
                self.rebase(state, process, object.rec);
                match decisions::renew(holding(state, process), 0, 0) {
                    // An expired lease needs no further decision.
                    _ if !holding(state, process).live => {}
                    HolderOutcome::Write(_) => {}
                    HolderOutcome::Gone | HolderOutcome::Finished => {
                        return self.lose(state, process);
                    }
                    HolderOutcome::Cloned => {
                        state.past.violation = Some(Violation::TookOwnWriteForRival)
                    }
                }
            }
            CasOutcome::Unknown => {
                this.unresolved = true;
                if self.config.has(Sabotage::ExtendedWithoutAnswer) {
                    this.age = write.age;
                }
            }
            CasOutcome::NotApplied => {}
        }
        self.apply_clock(state, process);
    }

    /// Continues from a newer record.
    fn rebase(&self, state: &mut State, process: usize, rec: Rec) {
        let this = holding(state, process);
        if let Some(entry) = rec.entry.filter(|entry| entry.id == this.id) {
            let landed = this.unresolved && entry.renewals == this.renewals + 1;
            this.renewals += u8::from(landed);
            this.unresolved &= !landed;
        }
        this.rec = rec;
    }

    /// The holder releases the lock. Its guard ends before it sends anything.
    pub(crate) fn release(&self, state: &mut State, process: usize) {
        let this = holding(state, process);
        if !self.config.has(Sabotage::TrustedUntilReleaseAcknowledged) {
            this.live = false;
        }
        let (copy, expected) = (*this, self.version(&this.rec));
        let nonce = self.nonce(process, state.processes[process].written, copy.id);
        match decisions::release(&copy, nonce) {
            HolderOutcome::Write(rec) => {
                let mut write = self.send(state, process, Some(expected), rec);
                if self.config.has(Sabotage::ReleaseByDelete) {
                    write.put.delete = true;
                    state.network.retain(|request| request.put.rec.serial != write.put.rec.serial);
                    state.send(Request { process, put: write.put });
                }
                holding(state, process).activity = HolderActivity::Releasing(write);
            }
            HolderOutcome::Gone | HolderOutcome::Finished => {
                state.processes[process].role = Role::Idle
            }
            HolderOutcome::Cloned => state.past.violation = Some(Violation::TookOwnWriteForRival),
        }
    }

    /// Continues after a release.
    pub(super) fn release_ended(&self, state: &mut State, process: usize, outcome: CasOutcome) {
        let this = holding(state, process);
        let HolderActivity::Releasing(write) = this.activity else { return };
        match outcome {
            CasOutcome::Applied => {
                self.coverage.note(Event::Released);
                let this = &mut state.processes[process];
                this.role = Role::Idle;
                this.cache.highest = this.cache.highest.max(write.put.rec.token);
                this.cache.freed = (!write.put.delete).then_some(write.put.rec);
            }
            CasOutcome::Conflict(Some(object)) => {
                self.rebase(state, process, object.rec);
                let alive = decisions::is_alive(&self.config, process, holding(state, process).age);
                if alive && state.processes[process].writes > 0 {
                    self.release(state, process);
                } else {
                    state.processes[process].role = Role::Idle;
                }
            }
            CasOutcome::Conflict(None) | CasOutcome::Unknown | CasOutcome::NotApplied => {
                state.processes[process].role = Role::Idle;
            }
        }
    }

    /// The run is done. Its result replaces the holder on record.
    pub(crate) fn finish(&self, state: &mut State, process: usize) {
        let this = holding(state, process);
        let first = this.activity == HolderActivity::Idle;
        if !self.config.has(Sabotage::TrustedUntilReleaseAcknowledged) {
            this.live = false;
        }
        let (copy, expected) = (*this, self.version(&this.rec));
        let nonce = self.nonce(process, state.processes[process].written, copy.id);
        // The library reads this from the record's history, which the model leaves out.
        let recorded = state.past.recorded.has(copy.id);
        match decisions::finish(&self.config, &copy, recorded, nonce) {
            HolderOutcome::Write(rec) => {
                let in_time = first || decisions::is_alive(&self.config, process, copy.age);
                if in_time && state.processes[process].writes > 0 {
                    if !first {
                        self.coverage.note(Event::ResultRedone);
                    }
                    let write = self.send(state, process, Some(expected), rec);
                    holding(state, process).activity = HolderActivity::Finishing(write);
                } else {
                    self.report_refused(state, process);
                }
            }
            HolderOutcome::Finished => {
                self.coverage.note(Event::ResultRemembered);
                self.report_recorded(state, process);
            }
            HolderOutcome::Gone => {
                self.coverage.note(Event::ResultRefused);
                self.report_refused(state, process);
            }
            HolderOutcome::Cloned => state.past.violation = Some(Violation::TookOwnWriteForRival),
        }
    }

    /// Continues after the write of a result.
    pub(super) fn finish_ended(&self, state: &mut State, process: usize, outcome: CasOutcome) {
        match outcome {
            CasOutcome::Applied => self.report_recorded(state, process),
            CasOutcome::Conflict(Some(object)) => {
                self.rebase(state, process, object.rec);
                self.finish(state, process);
            }
            CasOutcome::Unknown if !self.config.has(Sabotage::UnknownResultDenied) => {
                state.processes[process].role = Role::Idle;
            }
            CasOutcome::Conflict(None) | CasOutcome::Unknown | CasOutcome::NotApplied => {
                self.report_refused(state, process);
            }
        }
    }

    /// The run learns that its result is on record.
    fn report_recorded(&self, state: &mut State, process: usize) {
        let id = holding(state, process).id;
        state.processes[process].role = Role::Idle;
        if !self.is_on_record(state, id) {
            state.past.violation = Some(Violation::ResultMissing);
        }
    }

    /// The run learns that its result is not on record.
    fn report_refused(&self, state: &mut State, process: usize) {
        let id = holding(state, process).id;
        state.processes[process].role = Role::Idle;
        state.past.refused.insert(id);
    }

    fn lose(&self, state: &mut State, process: usize) {
        self.coverage.note(Event::Lost);
        state.processes[process].role = Role::Idle;
    }

    /// Ends a lease that has expired by the holder's own clock. It stays ended. With late renewals, it is
    /// only overdue.
    pub(crate) fn apply_clock(&self, state: &mut State, process: usize) {
        let Role::Holding(this) = &mut state.processes[process].role else { return };
        if this.live
            && !self.config.late_renewals
            && !decisions::is_alive(&self.config, process, this.age)
        {
            this.live = false;
            state.past.lost.insert(this.id);
            self.coverage.note(Event::Lost);
        }
        if !this.live && this.activity == HolderActivity::Idle {
            state.processes[process].role = Role::Idle;
        }
    }

    /// Whether the guard of this process is held.
    pub(crate) fn trusts_lease(&self, state: &State, process: usize) -> bool {
        match &state.processes[process].role {
            Role::Holding(this) => {
                this.live && decisions::is_alive(&self.config, process, this.age)
            }
            _ => false,
        }
    }
}

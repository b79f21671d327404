//! Breaks, as the holder's process knows them.

use std::collections::BTreeMap;

use crate::lease::state::{LeaseFacts, LeaseState, LossReason};
use crate::record::PendingBreak;
use crate::runtime::clock::ClockReading;
use crate::types::holder::HolderId;

/// The reason of a loss, and the last renewal of the session that counts for the broken entry.
type Broken = (LossReason, ClockReading);

#[derive(Clone, Debug, Default)]
pub(super) struct Breaks {
    /// The broken entries under this session. One may get its guard only later.
    entries: BTreeMap<HolderId, Broken>,
    /// The entry whose break ends this session.
    sole: Option<HolderId>,
    /// Whether the holder of this broken lease has stopped.
    stopped: bool,
}

impl LeaseState {
    /// Ends the marked acquisitions under this session, before a renewal can move their deadline (hazard H48).
    pub(crate) fn on_breaks_seen(&self, marks: &[PendingBreak]) {
        for PendingBreak { id, by, reason } in marks.iter().cloned() {
            self.change_if_live(|facts, now| {
                let (reason, breaks) =
                    (LossReason::Broken { by, reason }, facts.breaks.get_or_insert_default());
                breaks.entries.entry(id).or_insert((reason.clone(), facts.sent));
                if breaks.sole == Some(id) {
                    self.lose(facts, reason, now);
                }
            });
        }
    }

    /// Lets a later break of the entry `id` end this whole session.
    pub(crate) fn end_if_broken(&self, id: HolderId) {
        self.change_if_live(|facts, _| facts.breaks.get_or_insert_default().sole = Some(id));
    }

    pub(super) fn break_in<'a>(&self, session: &'a LeaseFacts) -> Option<&'a Broken> {
        session.breaks.as_ref()?.entries.get(&self.entry)
    }

    pub(crate) fn is_broken(&self) -> bool {
        matches!(self.loss(), Some(LossReason::Broken { .. }))
    }

    /// Whether work may rely on the entry. A broken one keeps others out until its holder has stopped.
    pub(crate) fn is_in_use(&self) -> bool {
        let stopped = self.facts.lock().breaks.as_ref().is_some_and(|breaks| breaks.stopped);
        self.is_live() || (self.is_broken() && !stopped)
    }

    /// Notes that the holder has stopped. Returns whether the caller has to release a broken entry: once (hazard H47).
    pub(crate) fn acknowledge_break(&self) -> bool {
        self.is_broken()
            && !std::mem::replace(
                &mut self.facts.lock().breaks.get_or_insert_default().stopped,
                true,
            )
    }
}

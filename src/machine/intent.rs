//! One write serves several intents. Each changes its draft by a pure function of [`crate::protocol`].

use std::borrow::Cow;

use crate::machine::holding::Held;
use crate::machine::{Context, LeaseOp, OpId, ReleaseKind, Snapshot};
use crate::protocol::expiry::ExpiryRule;
use crate::protocol::lock::{EntryLost, Renewal, downgrade, release, remove, renew};
use crate::protocol::once::finish;
use crate::record::{EndReason, Record};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};

/// What a write does for one id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// Writes the entry of a call, or renews it for its first guard.
    Enter,
    Queue,
    Announce,
    Renew,
    /// Renews, and reserves tokens for hand-offs.
    Reserve {
        tokens: u64,
        leaves_session: bool,
    },
    Order(OpId),
    Exit,
    Withdraw,
}

/// The next write, while intents change it one after the other.
#[derive(Default)]
pub(super) struct Draft {
    /// `None` before the first change.
    pub(super) record: Option<Box<Record>>,
    pub(super) intents: Vec<(HolderId, Intent)>,
    /// When the write is of no more use.
    pub(super) until: Option<BootTime>,
    pub(super) takeover: Option<ExpiryRule>,
}

impl Draft {
    /// The record as the intents so far leave it.
    pub(super) fn on<'a>(&'a self, known: &'a Snapshot) -> Option<&'a Record> {
        self.record.as_deref().or(known.record.as_deref())
    }

    pub(super) fn add(
        &mut self,
        record: Box<Record>,
        id: HolderId,
        intent: Intent,
        until: BootTime,
    ) {
        self.record = Some(record);
        self.intents.push((id, intent));
        self.until = Some(self.until.map_or(until, |before| before.min(until)));
    }
}

impl Held {
    /// What the next write has to do for it.
    pub(super) fn due(&self, moment: &mut Context<'_>) -> Option<Intent> {
        let writes = |order: &LeaseOp| matches!(order, LeaseOp::Renew(_) | LeaseOp::Downgrade);
        if let Some((number, ..)) = self.orders.iter().find(|(_, order, _)| writes(order)) {
            return Some(Intent::Order(*number));
        }
        if let Some(leaving) = &self.leaving {
            return leaving.intent;
        }
        // Both clocks count: only the wall clock may show a sleep (hazard H7).
        let left = self.renews_in?.saturating_sub(moment.now.since(self.sent));
        moment.has_come(moment.after(left)).then_some(Intent::Renew)
    }

    /// The record after one intent.
    pub(super) fn apply(
        &self,
        found: &Record,
        intent: Intent,
        moment: &Context<'_>,
    ) -> Result<Record, EntryLost> {
        let (own, now) = (self.own, moment.now.wall);
        let order = self.orders.iter().find(|(number, ..)| intent == Intent::Order(*number));
        let mut with = Renewal::default();
        match (intent, order.map(|(_, order, _)| order), &self.leaving) {
            (Intent::Exit, _, Some(leaving)) => {
                return self.leave(found, &leaving.exit, moment.now);
            }
            (_, Some(LeaseOp::Downgrade), _) => return downgrade(found, own, now),
            (_, Some(LeaseOp::Renew(payload)), _) => with.payload = payload.as_deref(),
            (Intent::Reserve { tokens, leaves_session }, ..) => {
                (with.reserve, with.leaves_session) = (tokens, leaves_session)
            }
            _ => {}
        }
        if self.session.is_none() || with.leaves_session {
            with.next_in = self.terms.until_renewal(moment.env.rng());
        }
        renew(found, own, with, now)
    }

    fn leave(
        &self,
        found: &Record,
        exit: &ReleaseKind,
        now: ClockReading,
    ) -> Result<Record, EntryLost> {
        let mut found = match &self.listed {
            Some(listed) => Cow::Owned(listed.added_to(found, now.boot)),
            None => Cow::Borrowed(found),
        };
        if let Some(mark) = &self.broken {
            // The session may have the mark before the record does.
            found.to_mut().add_break(mark);
        }
        if let Some(at) = self.granted_at {
            // Waiters plan by the lengths of past holds, so both ends must come from one clock.
            let own = found.to_mut().holders.iter_mut().filter(|lease| lease.id == self.own.id);
            own.for_each(|lease| lease.acquired_at = at);
        }
        if let ReleaseKind::Explained(explanation) = exit {
            for lease in &mut found.to_mut().holders {
                if lease.id == self.own.id {
                    lease.explanation = Some(explanation.clone());
                }
            }
        }
        match exit {
            ReleaseKind::Finish(result) => finish(&found, self.own, result, now.wall),
            ReleaseKind::Abandon if !self.was_handed_off() => {
                Ok(remove(&found, self.own.id, EndReason::Abandoned, now.wall))
            }
            _ => release(&found, self.own, self.rest_of_hold(now), now.wall),
        }
    }
}

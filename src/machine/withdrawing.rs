//! The removal of entries, tickets and late writes that no call and no guard uses (hazards H2, H26, H33).

use std::sync::Arc;
use std::time::Duration;

use crate::machine::entering::Wanted;
use crate::machine::holding::Held;
use crate::machine::intent::Intent;
use crate::machine::{Action, Context, Draft, LeaseConfig, Query, RecordMachine};
use crate::protocol::admission::LIST_LIFETIME;
use crate::protocol::expiry::takeover_delay;
use crate::protocol::lock::remove;
use crate::record::{EndReason, Kind, Record};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// The first pause between two reads for a ticket that others may still add. Pauses double.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// An id that has to leave the record.
#[derive(Clone, Debug)]
pub(super) struct Withdrawal {
    id: HolderId,
    pub(super) terms: Arc<LeaseConfig>,
    /// It keeps the entry valid. Without one, the entry expires.
    session: Option<HolderId>,
    /// When to begin: an entry stays for its minimum hold.
    from: BootTime,
    /// For the history.
    ended: EndReason,
    /// The kind and the limit of a record that a late write may create.
    creates: Option<(Kind, u32)>,
    announced: Option<WallTime>,
    /// Whether another process may add its ticket from a list of objects.
    may_be_listed: bool,
    /// Whether the store has shown a record without it.
    pub(super) is_absent: bool,
}

impl Withdrawal {
    pub(super) fn of_call(wanted: &Wanted, moment: &Context<'_>) -> Self {
        Self {
            id: wanted.call.id,
            terms: Arc::clone(&wanted.call.config),
            session: wanted.session,
            from: moment.now.boot,
            ended: EndReason::Abandoned,
            creates: Some((wanted.call.kind, wanted.call.access.limit)),
            announced: wanted.place.announced.map(|_| wanted.call.since.wall),
            may_be_listed: wanted.place.had_object,
            is_absent: false,
        }
    }

    pub(super) fn of_entry(held: &Held, moment: &Context<'_>) -> Self {
        let rest = held.leaving.as_ref().and(held.rest_of_hold(moment.now));
        Self {
            id: held.own.id,
            terms: Arc::clone(&held.terms),
            session: held.session,
            from: moment.after(rest.unwrap_or_default()),
            ended: EndReason::Released,
            creates: None,
            announced: None,
            may_be_listed: false,
            is_absent: false,
        }
    }

    /// An entry that stays for its minimum hold ends by itself.
    fn is_in(&self, record: &Record) -> bool {
        record.entry(self.id).is_some_and(|lease| lease.released_at.is_none())
            || record.ticket(self.id).is_some()
            || (self.announced.is_some() && self.announced == record.wanted_since)
    }
}

impl RecordMachine {
    /// Forgets the withdrawals that are done, or that the end of a lease has made needless.
    pub(super) fn settle_withdrawals(&mut self, moment: &mut Context<'_>) {
        let Self { snapshot: known, doubt, retries, .. } = self;
        self.withdrawals.retain_mut(|it| {
            let is_there = known.record.as_ref().is_some_and(|record| it.is_in(record));
            it.is_absent = !is_there && doubt.is_none() && !known.is_unknown();
            let lasts = match it.session {
                // An overdue session may continue. A shutdown closes one while its calls leave the queue.
                Some(session) => {
                    moment.env.session_end(session).is_some()
                        || (is_there && it.creates.is_some() && retries.failures == 0)
                }
                None => !moment.has_come(it.from.plus(takeover_delay(it.terms.ttl))),
            };
            // A ticket that comes later ends with its first lease (hazard H46).
            let may_come = it.may_be_listed && known.last_seen.since(it.from) < LIST_LIFETIME * 2;
            lasts && (!it.is_absent || may_come)
        });
    }

    /// Asks where the tokens of a free record start, if that has to void a late creation.
    pub(super) fn ask_for_withdrawals(&mut self, moment: &Context<'_>) -> Option<Action> {
        let creates =
            self.snapshot.version.is_none() && self.doubt.is_some() && !self.withdrawals.is_empty();
        let asks = creates && self.snapshot.first_token.is_none() && self.waiting.asking.is_none();
        asks.then(|| self.ask(0, Query::InitialToken(None), moment))
    }

    /// Adds the withdrawals that are due. Returns whether one needs a read.
    pub(super) fn draft_withdrawals(&self, draft: &mut Draft, moment: &mut Context<'_>) -> bool {
        let mut reads = false;
        for it in &self.withdrawals {
            if !moment.has_come(it.from) {
                continue;
            }
            if it.is_absent || self.snapshot.is_unknown() {
                let read = self.snapshot.last_seen;
                reads |= read < it.from
                    || moment.has_come(read.plus(read.since(it.from).max(FIRST_PAUSE)));
                continue;
            }
            // After this write, the one in doubt can never land.
            let mut record = match (draft.on(&self.snapshot), it.creates) {
                (Some(found), _) if !it.is_in(found) => found.clone(),
                (Some(found), _) => remove(found, it.id, it.ended.clone(), moment.now.wall),
                (None, Some((kind, limit)))
                    if self.snapshot.first_token.is_some() || kind == Kind::Session =>
                {
                    Record::free(kind, limit, self.snapshot.token_floor())
                }
                (None, _) => continue,
            };
            record.wanted_since.take_if(|since| Some(*since) == it.announced);
            let until = moment.after(it.terms.request_timeout);
            draft.add(record.into(), it.id, Intent::Withdraw, until);
        }
        reads
    }
}

//! Waiting in the queue of a lock, with a ticket on its record.

use std::sync::Arc;

use crate::acquire::{
    ClockReading, Contender, HolderId, LandedWrite, LeaseSource, ObservedRecord, Record, Result,
    Wait, WriteOutcome,
};
use crate::lease::ticket_object::{self, TicketObject};
use crate::protocol::queue::ListedTickets;
use crate::record::{Kind, MAX_WAITERS, Mode, Ticket, hold_times};
use crate::runtime::mutex::Mutex;

/// A turn of fewer round trips is short: a ticket in the record would often conflict with other writes.
const SHORT_TURN: u32 = 10;
/// How many other holders a waiter sees before it writes its ticket into the record itself. Holders of older
/// versions list no objects. In a long queue, where they are listed rarely, it waits three times as long.
const MAX_IN_VAIN: u32 = 3;
/// With this many waiters behind it, the next holder usually lists no ticket objects.
const LONG_QUEUE: usize = 6;
/// One of this many holders lists them all the same.
const RARELY: u128 = 8;

/// A ticket object whose id is not on record yet.
#[derive(Debug)]
pub(super) struct WaitingTicket {
    pub(super) object: TicketObject,
    holder: Option<HolderId>,
    /// How many new holders were seen since its creation, in thirds.
    in_vain: u32,
}

impl Contender {
    /// Whether another process is expected to add the ticket of this waiter to the record.
    pub(super) fn waits_by_object(&self) -> bool {
        let waits = |ticket: &WaitingTicket| {
            ticket.in_vain < 3 * MAX_IN_VAIN && !ticket.object.has_failed()
        };
        !self.queued && self.ticket.as_ref().is_some_and(waits)
    }

    /// Creates a ticket object if this acquisition should queue, and a ticket in the record would cost more.
    ///
    /// # Errors
    /// The session to wait under cannot be opened.
    pub(super) async fn create_ticket_object(&mut self, seen: &ObservedRecord) -> Result<()> {
        if !self.needs_ticket_object(seen) {
            return Ok(());
        }
        self.open_session().await?;
        let Some(session) = self.session.as_ref().filter(|_| self.may_wait_in_queue()) else {
            return Ok(());
        };
        let (now, owner) = (self.clock().now(), self.config.owner.clone());
        let (mode, ttl) = (Mode::Exclusive, self.config.ttl);
        let mut ticket = Ticket::new(self.id, session.id, mode, 1, ttl, now.wall, owner);
        ticket.earliest_token = seen.found.as_ref().map(|record| record.token.next());
        self.first_sent.get_or_insert(now);
        let object = TicketObject::create(self.stale_entry(), ticket);
        self.ticket = Some(WaitingTicket { object, holder: None, in_vain: 0 });
        Ok(())
    }

    fn needs_ticket_object(&self, seen: &ObservedRecord) -> bool {
        let Some(record) = &seen.found else { return false };
        let is_new = !self.queued && self.ticket.is_none() && record.lease(self.id).is_none();
        if !is_new
            || self.target.kind != Kind::Lock
            || !self.may_wait_in_queue()
            || !self.client().cache.may_create_ticket_objects()
        {
            return false;
        }
        let times = hold_times(&record.history);
        let short = self.store().round_trip() * SHORT_TURN;
        let is_short = times.get(times.len() / 2).is_some_and(|median| *median < short);
        self.lost_races > 1
            || (is_short && !(record.holders.is_empty() && record.waiters.is_empty()))
    }

    /// Whether other waiters come before this one.
    pub(super) fn is_behind_others(&self, seen: &ObservedRecord) -> bool {
        let first = seen.found.as_ref().and_then(|record| record.waiters.first());
        first.is_some_and(|ticket| ticket.id != self.id)
    }

    /// Lists the ticket objects for the release, in the background.
    pub(super) fn list_tickets(&mut self, record: &Record) {
        self.turns.note(record);
        let turns = self.turns.clone();
        let list = Arc::<Mutex<Option<ListedTickets>>>::default();
        self.listed = Some(Arc::clone(&list));
        let (context, key) = (Arc::clone(&self.client().context), self.call.key.clone());
        let limit = self.config.request_timeout;
        Arc::clone(&context).spawn_untracked(async move {
            match ticket_object::list(&context, &key, &[], limit).await {
                Ok(mut listed) => {
                    listed.tickets.retain(|ticket| turns.is_new(ticket));
                    *list.lock() = Some(listed);
                }
                Err(error) => tracing::debug!(%key, %error, "ticket objects were not listed"),
            }
        });
    }

    /// Deletes the ticket objects of dead owners, whose entries `after` has no more. Otherwise they would
    /// return from a list.
    pub(super) fn delete_dead_tickets(&self, before: &Record, after: &Record) {
        let ids = before.waiters.iter().map(|ticket| ticket.id);
        let holders = before.holders.iter().filter(|lease| lease.session.is_some());
        let ids = ids.chain(holders.map(|lease| lease.id)).filter(|id| *id != self.id);
        let is_gone = |id: &HolderId| after.ticket(*id).is_none() && after.lease(*id).is_none();
        let ended: Vec<_> = ids.filter(is_gone).collect();
        if ended.is_empty() || self.target.kind != Kind::Lock {
            return;
        }
        let (context, key) = (Arc::clone(&self.client().context), self.call.key.clone());
        let limit = self.config.request_timeout;
        Arc::clone(&context).spawn(async move {
            let _ = ticket_object::list(&context, &key, &ended, limit).await;
        });
    }

    /// Notes the present holder. The next waiter lists ticket objects.
    pub(super) fn follow_queue(&mut self, seen: &ObservedRecord, holder: HolderId) {
        let Some(record) = &seen.found else { return };
        if let Some(ticket) = self.ticket.as_mut().filter(|_| !self.queued) {
            let before = ticket.holder.replace(holder);
            if before.is_some_and(|before| before != holder) {
                ticket.in_vain += match record.waiters.len() {
                    MAX_WAITERS.. => 0,
                    LONG_QUEUE.. => 1,
                    _ => 3,
                };
            }
        }
        let is_next = record.waiters.first().is_some_and(|ticket| ticket.id == self.id);
        if is_next && self.target.kind == Kind::Lock && self.listed.is_none() {
            self.forget_old_sessions();
            let is_long = record.waiters.len() > LONG_QUEUE;
            if is_long && self.store().rng().bits() % RARELY != 0 {
                self.listed = Some(Arc::default());
            } else {
                self.list_tickets(record);
            }
        }
    }

    /// Joins the queue if other processes were faster to take the free lock twice.
    pub(super) fn queue_after_lost_races(&mut self) {
        // The list was sent before this acquisition was next.
        self.listed = None;
        let races = self.lost_races;
        let may_queue = self.target.may_queue && !self.target.want.queue;
        if races > 1 && may_queue && self.call.wait != Wait::No {
            self.client().cache.overtaken(&self.call.key, self.clock().now().boot);
            self.switch_to_queue();
            self.lost_races = races;
        }
    }

    /// Whether another owner got the lock while this one waited, or did so lately before this process.
    /// The waiter should queue then: a holder that releases the lock and wants it again would win every race.
    pub(super) fn lost_race(&mut self, holder: HolderId) -> bool {
        let before = self.rival.replace(holder);
        if !self.target.may_queue || self.target.want.queue {
            return false;
        }
        let (now, memory) = (self.clock().now().boot, &self.client().cache);
        let lost = before.is_some_and(|before| before != holder);
        if lost {
            memory.overtaken(&self.call.key, now);
        }
        lost || memory.was_overtaken(&self.call.key, now)
    }

    /// Continues as an acquisition that waits in the queue.
    pub(super) fn switch_to_queue(&mut self) {
        tracing::debug!(lock = %self.target.name, "joins the queue after a lost race");
        (self.target.want.queue, self.target.under) = (true, LeaseSource::SharedSession);
        self.restart_with_new_id();
    }

    /// Continues without a ticket, because no session can be opened for one.
    pub(super) fn disable_queueing(&mut self) {
        (self.target.want.queue, self.target.under) = (false, LeaseSource::Itself);
        self.target.may_queue = false;
        self.restart_with_new_id();
    }

    /// Joins the queue by writing `record`, and returns what is known then.
    pub(super) async fn enqueue(
        &mut self,
        record: Record,
        seen: ObservedRecord,
        decided: ClockReading,
    ) -> Result<ObservedRecord> {
        let (now, last_modified, observations) =
            (seen.now, seen.last_modified, seen.observations.clone());
        match self.write(record, None, seen, decided).await? {
            WriteOutcome::Retry(seen) => Ok(seen),
            WriteOutcome::Landed(LandedWrite { record, version, .. }) => {
                self.queued = true;
                if let Some(waiting) = &self.ticket {
                    waiting.object.on_record();
                }
                let (found, version) = (Some(record), Some(version));
                Ok(ObservedRecord { found, version, last_modified, now, observations })
            }
        }
    }
}

//! Delivers a machine's events to callers and guards. This is where a grant becomes a guard.
//!
//! All of this runs while the record is locked, so anything that could drive the record again is
//! deferred.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use leaselock_io::runtime::clock::ClockReading;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use proto::lease::{LossReason, ReleaseOutcome};
use proto::machine::{Event, Grant, OpId, Reply};
use proto::record::Kind;
use proto::types::error::{ErrorKind, Result};

use crate::driver::attachments::{Caller, ReleaseReply};
use crate::driver::outcome::AcquireOutcome;
use crate::driver::panics::{catch_panic, retry_on_panic};
use crate::driver::record::LockedRecord;
use crate::driver::record::backend::RecordBackend;
use crate::driver::telemetry;
use crate::driver::update::Updated;
use crate::lease::events::End;
use crate::lease::guard::LockGuard;
use crate::lease::state::{LeaseState, Occupancy};
use crate::storage::key;

impl LockedRecord<'_> {
    /// Delivers all of the machine's pending events to the relevant callers and guards.
    pub(super) fn deliver_events(&mut self) {
        for event in self.machine.take_events() {
            match event {
                Event::Reply(op, reply) => self.deliver_reply(op, reply),
                // Guards call user code (the clock and the logger), which may panic. We've already
                // taken the events from the machine, so unwinding out of this loop would lose the
                // remaining ones (hazard H31).
                event => {
                    retry_on_panic(|| self.deliver_notification(&event));
                }
            }
        }
    }

    /// Delivers an event other than a reply. Events for unregistered guards are dropped. Safe to
    /// repeat after a panic.
    fn deliver_notification(&mut self, event: &Event) {
        match event {
            Event::Renewed(guard, sent) => self.on_renewed(*guard, *sent),
            // The lease still lasts until its deadline. The guard just stores the error, to explain
            // a later loss.
            Event::RenewalFailed(guard, error) => {
                if let Some(state) = self.attachments.guard(*guard) {
                    state.on_renewal_failed(error);
                }
            }
            // The entry was broken, taken over or deleted, or it expired. Tell the guard, which
            // would otherwise trust its lease until its own deadline.
            Event::Lost(guard, reason) => {
                // Contenders delete a ticket when they remove its entries, so report a deleted
                // ticket as a takeover. `RecordDeleted` would send the user looking for a program
                // that deletes records.
                let is_ticket = key::kind_of(self.record.key()) == Kind::Ticket;
                let reason = match reason {
                    LossReason::RecordDeleted if is_ticket => LossReason::TakenOver { by: None },
                    other => other.clone(),
                };
                if let Some(state) = self.attachments.guard(*guard) {
                    state.end(reason);
                }
            }
            // The machine stopped tracking the guard after a release, hand-off, loss or detach.
            // Unregister it, or it would leak.
            Event::Ended(guard) => {
                self.pass_on_loss_of_ticket(*guard);
                self.attachments.remove_guard(*guard);
            }
            // Each new snapshot reports since when the lock has had a waiter, so that a holder can
            // tell when to make way.
            Event::WaitersSeen(since) => {
                for state in self.attachments.guards() {
                    state.on_waiters_seen(*since);
                }
            }
            // This record is one of our tickets, and it lists the broken entries under that ticket.
            // The guards of those entries never read their locks' records, so the ticket's state is
            // their only way to learn of the break (hazard H48).
            Event::BreaksSeen(breaks) => {
                for state in self.attachments.guards().cloned().collect::<Vec<_>>() {
                    state.on_breaks_seen(breaks);
                    let services = Arc::clone(self.record.services());
                    self.defer(move || services.guards.wake_broken(&state));
                }
            }
            Event::TookOver(rule) => telemetry::report_takeover(self.record.name(), *rule),
            // Acquisitions keep retrying, so without this warning their callers would see no sign
            // of the outage. The machine reports each outage once.
            Event::Outage(error) => {
                log_later!(
                    WARN,
                    error = displayed(error.message()),
                    "the store is not responding: retrying"
                );
            }
            // Handled in `deliver_events`.
            Event::Reply(..) => {}
        }
    }

    /// If `guard` is a ticket's and was lost, ends the leases under it. They have no timers, so
    /// their losses would otherwise be reported only when the program checks them.
    fn pass_on_loss_of_ticket(&mut self, guard: OpId) {
        if let Some(state) = self.attachments.guard(guard)
            && state.loss().is_some()
            && key::kind_of(self.record.key()) == Kind::Ticket
        {
            let (ticket, services) = (Arc::clone(state), Arc::clone(self.record.services()));
            self.defer(move || services.guards.refresh_under(&ticket));
        }
    }

    /// Extends the lease of `guard`, measured from when the renewal was `sent`. Does nothing if the
    /// guard isn't registered.
    ///
    /// The store may have applied the renewal at any time after `sent`, so a lease measured from a
    /// later point could outlast a takeover.
    fn on_renewed(&mut self, guard: OpId, sent: ClockReading) {
        let Some(state) = self.attachments.guard(guard) else { return };
        // If the store has started ignoring conditions, a late renewal may have overwritten a
        // takeover. So an overdue lease stays overdue until the store passes a new store check
        // (hazard H52).
        if self.record.store().check().is_verified() || state.is_held() {
            state.extend(sent);
        }
    }

    /// Converts the machine's reply to `op` into the type that its caller expects, and sends it
    /// once the record is unlocked.
    fn deliver_reply(&mut self, op: OpId, reply: Result<Reply>) {
        // Defensive: a caller stays registered until it's answered or cancels.
        let Some(caller) = self.attachments.take_caller(op) else { return };

        match (caller, reply) {
            (Caller::Acquire(reply_to), Ok(Reply::Granted(grant))) => {
                let outcome = AcquireOutcome::Acquired(self.new_guard(op, grant));
                self.defer(move || {
                    // If the caller has gone, `send` returns the guard to us. Abandon it, which
                    // releases the lock and marks the hold as unused in the history.
                    if let Err(Ok(unused)) = reply_to.send(Ok(outcome)) {
                        unused.abandon();
                    }
                });
            }
            // We don't turn this into an error yet, because some callers need the snapshot.
            (Caller::Acquire(reply_to), Ok(Reply::Busy { snapshot, until, is_contended })) => {
                let busy = AcquireOutcome::Busy { snapshot, until, is_contended };
                self.defer_reply(reply_to, Ok(busy));
            }
            (Caller::Acquire(reply_to), Ok(Reply::Free(snapshot))) => {
                self.defer_reply(reply_to, Ok(AcquireOutcome::Free(snapshot)));
            }
            // The `once` work already has a result, so there's no lease to acquire.
            (Caller::Acquire(reply_to), Ok(Reply::Done(result))) => {
                self.defer_reply(reply_to, Ok(AcquireOutcome::Done(result)));
            }
            (Caller::Acquire(reply_to), Err(error)) => self.defer_reply(reply_to, Err(error)),

            // The guard only needs to know whether its operation succeeded.
            (Caller::LeaseOp(reply_to), reply) => self.defer_reply(reply_to, reply.map(|_| ())),

            // A release may have no caller, so unlike other operations, its failures are logged.
            (Caller::Release(reply_to, lease), Ok(Reply::Released(outcome))) => {
                self.finish_release(reply_to, lease, Ok(outcome));
            }
            (Caller::Release(reply_to, lease), Err(error)) => {
                self.finish_release(reply_to, lease, Err(error));
            }

            (Caller::Update(_, reply_to), Ok(Reply::Updated { snapshot, sent })) => {
                self.defer_reply(reply_to, Ok(Updated { snapshot: *snapshot, sent }));
            }
            (Caller::Update(_, reply_to), Err(error)) => self.defer_reply(reply_to, Err(error)),

            // The reply doesn't match the operation, which would be a bug in the machine. The
            // caller sees its channel close.
            (_, Ok(reply)) => debug_assert!(false, "no such caller waits for {reply:?}"),
        }
    }

    /// Logs a release that failed or wasn't confirmed, and replies to the caller, if any. A dropped
    /// guard's release has no caller, so the log is the only sign of its failure.
    fn finish_release(
        &mut self,
        reply_to: ReleaseReply,
        lease: Option<Arc<LeaseState>>,
        outcome: Result<ReleaseOutcome>,
    ) {
        if let Some(lease) = lease {
            lease.report_end(End::of_release(outcome.as_ref().err()));
        }

        let name = self.record.name();
        let outcome = match outcome {
            // Only a loss is returned as an error. In every other case the lock protected the work
            // until it finished. If we returned the store's refusal, the caller would treat
            // finished work as failed, and might repeat it.
            Err(error) if error.kind() != ErrorKind::Lost => {
                catch_panic(|| telemetry::report_refused_release(name, &error));
                Ok(ReleaseOutcome::Unconfirmed)
            }
            Ok(ReleaseOutcome::Unconfirmed) => {
                catch_panic(|| telemetry::report_unconfirmed_release(name));
                Ok(ReleaseOutcome::Unconfirmed)
            }
            // The guard reports a loss itself.
            released_or_lost => released_or_lost,
        };
        if let Some(reply_to) = reply_to {
            self.defer_reply(reply_to, outcome);
        }
    }

    /// Creates the guard for acquisition `op`, and registers it to receive the machine's events.
    fn new_guard(&mut self, op: OpId, grant: Grant) -> LockGuard {
        let Grant {
            request,
            entry,
            token,
            valid_from,
            renewals,
            ticket,
            held_since,
            previous,
            failed_attempts,
        } = grant;
        let record = self.record;

        let name = Arc::clone(record.name());
        let clock = Arc::clone(&record.store().clock);
        let mut state = LeaseState::new(name, request.id, token, self.now, &request.config, clock);
        // An entry under a ticket lasts as long as the ticket does. Link the guard to the ticket,
        // or it would expire after one TTL and wouldn't notice the ticket ending. The lookup
        // succeeds because `release_unused` keeps a ticket while the machine uses it.
        if let Some(ticket) = ticket.and_then(|id| self.attachments.ticket(id)) {
            state = state.under_ticket(Arc::clone(&ticket.state));
        }
        // Late renewals are enabled on a ticket only when the first guard is created under it.
        let is_ticket = request.kind == Kind::Ticket;
        if record.services().allows_late_renewals && !is_ticket {
            state = state.with_late_renewals();
        }
        if let Some(start) = held_since {
            state = state.held_since(start);
        }
        let limit = self.machine.snapshot().record().map_or(request.access.limit, |it| it.limit);
        let occupancy =
            Occupancy::new(&record.services().store, request.kind, request.access.permits, limit);
        let state = state.occupying(occupancy).after_failed_attempts(failed_attempts);
        let state = Arc::new(state.with_entry(entry, valid_from, renewals, previous));
        self.attachments.add_guard(op, Arc::clone(&state));

        // An uncaught panic here would leave the machine renewing a lease that has no guard.
        catch_panic(|| telemetry::report_grant(&request, entry, self.now));
        if let Some(current) = self.machine.snapshot().record() {
            catch_panic(|| telemetry::report_if_resized(record.name(), &request, current));
        }

        let backend = RecordBackend {
            record: record.clone(),
            guard: op,
            kind: request.kind,
            mode: request.access.mode,
            can_detach: request.kind == Kind::Lock && ticket.is_none() && !request.can_hand_off(),
            has_released: AtomicBool::new(false),
        };
        let backend = Arc::new(backend);

        // Keep tickets out of the guard list, because a shutdown releases the guards in it. Only
        // the lock's machine knows whether a ticket may be removed. If the holder's release failed,
        // the ticket must be left to expire, or the next holder wouldn't learn that the hold ended
        // badly.
        if is_ticket {
            return LockGuard::new(state, backend);
        }
        record.services().guards.new_guard(request.kind, state, backend)
    }
}

//! Between a machine and its guards: notices go to them, and their commands come back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::oneshot;

use crate::driver::update::{Decide, Updated};
use crate::driver::{AcquireOutcome, Locked, RecordHandle, despite_panics, unless_it_panics};
use crate::lease::guard::{GuardCommand, LeaseBackend, LeaseOp, LockGuard, ReleaseOutcome};
use crate::lease::state::LeaseState;
use crate::machine::{Event, Grant, OpId, Reply};
use crate::record::{Kind, key};
use crate::runtime::tasks::Spawn;
use crate::types::error::{Result, shut_down};

/// The receiver of a [`Reply`].
pub(super) enum Caller {
    Call(oneshot::Sender<Result<AcquireOutcome>>),
    Order(oneshot::Sender<Result<()>>),
    Exit(Option<oneshot::Sender<Result<ReleaseOutcome>>>),
    Edit(Decide, oneshot::Sender<Result<Updated>>),
}

/// What a guard has of its record.
#[derive(Debug)]
struct RecordWriter {
    record: RecordHandle,
    guard: OpId,
    kind: Kind,
    can_detach: bool,
    has_exited: AtomicBool,
}

impl Locked<'_> {
    pub(super) fn deliver(&mut self) {
        for notice in self.local.take_events() {
            match notice {
                Event::Reply(number, reply) => self.reply(number, reply),
                Event::Offered(release, saved) => self.leave_to_host(release, *saved),
                notice => drop(despite_panics(|| self.tell_guards(&notice))),
            }
        }
    }

    fn tell_guards(&mut self, notice: &Event) -> Option<()> {
        let (attached, lock) = (&mut *self.process.attached, &self.process.record.slot.name);
        match notice {
            Event::Renewed(guard, sent) => {
                let state = Arc::clone(attached.guard(*guard)?);
                state.extend(*sent);
                let record = self.process.record;
                if state.allows_pause() && key::kind_of(&record.slot.key) == Kind::Session {
                    let client = Arc::clone(&record.client);
                    self.later(move || client.withdraw_lost_guards(&state));
                }
            }
            Event::RenewalFailed(guard, error) => attached.guard(*guard)?.on_renewal_failed(error),
            Event::Lost(guard, reason) => attached.guard(*guard)?.end(reason.clone()),
            Event::Ended(guard) => attached.guards.retain(|(number, _)| number != guard),
            Event::WaitersSeen(since) => {
                attached.guards.iter().for_each(|(_, it)| it.on_waiters_seen(*since))
            }
            Event::BreaksSeen(marks) => {
                attached.guards.iter().for_each(|(_, it)| it.on_breaks_seen(marks))
            }
            Event::TicketUsed(id) => attached.tickets.retain(|(of, _)| of != id),
            Event::TookOver(rule) => {
                tracing::info!(%lock, rule = rule.as_str(), "took over an expired lease");
                metrics::counter!("leaselock_takeovers_total", "rule" => rule.as_str())
                    .increment(1);
            }
            Event::Outage(error) => {
                tracing::warn!(%error, "the store does not respond: trying again")
            }
            Event::Reply(..) | Event::Offered(..) => {}
        }
        None
    }

    fn reply(&mut self, number: OpId, reply: Result<Reply>) {
        let Some(caller) = self.process.attached.callers.remove(&number) else { return };
        match (caller, reply) {
            (Caller::Call(to), Ok(Reply::Granted(grant))) => {
                let outcome = AcquireOutcome::Acquired(self.new_guard(number, grant));
                self.later(move || to.send(Ok(outcome)).unwrap_or_else(AcquireOutcome::abandon));
            }
            (Caller::Call(to), Ok(Reply::Busy(known, until))) => {
                self.send(to, Ok(AcquireOutcome::Busy(known, until)))
            }
            (Caller::Call(to), Ok(Reply::Done(done))) => {
                self.send(to, Ok(AcquireOutcome::Done(done)))
            }
            (Caller::Call(to), Err(error)) => self.send(to, Err(error)),
            (Caller::Order(to), reply) => self.send(to, reply.map(drop)),
            (Caller::Exit(to), Ok(Reply::Released(outcome))) => self.released(to, Ok(outcome)),
            (Caller::Exit(to), Err(error)) => self.released(to, Err(error)),
            (Caller::Edit(_, to), Ok(Reply::Updated(known, sent))) => {
                self.send(to, Ok(Updated { snapshot: *known, sent }))
            }
            (Caller::Edit(_, to), Err(error)) => self.send(to, Err(error)),
            (_, Ok(reply)) => debug_assert!(false, "no such caller waits for {reply:?}"),
        }
    }

    pub(super) fn cancel(&mut self, call: OpId) {
        if let Some(Caller::Call(to)) = self.process.attached.callers.remove(&call) {
            self.with(|local, moment| local.cancel(call, moment));
            self.send(to, Err(shut_down()));
        }
    }

    /// Ends all calls, because the store is shut down.
    pub(super) fn refuse_calls(&mut self) {
        let callers = self.process.attached.callers.iter();
        let calls = callers.filter(|(_, caller)| matches!(caller, Caller::Call(_)));
        let calls: Vec<_> = calls.map(|(number, _)| *number).collect();
        calls.into_iter().for_each(|number| self.cancel(number));
    }

    /// The caller may have stopped waiting.
    pub(super) fn send<T: 'static>(&mut self, to: oneshot::Sender<T>, answer: T) {
        self.later(move || drop(to.send(answer)));
    }

    fn released(
        &mut self,
        to: Option<oneshot::Sender<Result<ReleaseOutcome>>>,
        outcome: Result<ReleaseOutcome>,
    ) {
        let lock = &self.process.record.slot.name;
        unless_it_panics(|| match &outcome {
            Ok(ReleaseOutcome::Unconfirmed) => {
                tracing::warn!(%lock, "the release is not confirmed")
            }
            Err(error) => tracing::warn!(%lock, %error, "the release failed"),
            Ok(_) => {}
        });
        if let Some(to) = to {
            self.send(to, outcome);
        }
    }

    fn new_guard(&mut self, number: OpId, grant: Grant) -> LockGuard {
        let (record, attached) = (self.process.record, &mut *self.process.attached);
        let Grant {
            request: call,
            entry,
            token,
            valid_from: sent,
            renewals,
            session,
            provisional_ttl: first_ttl,
            previous,
        } = grant;
        let (name, clock) = (Arc::clone(&record.slot.name), Arc::clone(&record.client.store.clock));
        let mut state = LeaseState::new(name, call.id, token, self.now, &call.config, clock);
        if let Some(session) = session.and_then(|id| attached.session(id)) {
            state = state.under_session(Arc::clone(&session.state), first_ttl);
        }
        let state = Arc::new(state.with_entry(entry, sent, renewals, previous));
        attached.guards.reserve_exact(1);
        attached.guards.push((number, Arc::clone(&state)));
        unless_it_panics(|| {
            if call.kind != Kind::Session {
                metrics::counter!("leaselock_acquired_total").increment(1);
                metrics::histogram!("leaselock_wait_seconds").record(self.now.since(call.since));
            }
            if entry == call.id {
                tracing::info!(lock = %state.name, %token, holder = %call.id, "acquired");
            } else {
                metrics::counter!("leaselock_local_handovers_total").increment(1);
            }
        });
        let writer = RecordWriter {
            record: record.clone(),
            guard: number,
            kind: call.kind,
            can_detach: session.is_none() && !call.can_hand_off(),
            has_exited: AtomicBool::new(false),
        };
        record.client.guard(call.kind, state, Arc::new(writer))
    }

    /// The sender for the confirmation of an entry. Under a session, the confirmation of that follows.
    fn with_session(
        &mut self,
        guard: OpId,
        done: oneshot::Sender<Result<()>>,
    ) -> oneshot::Sender<Result<()>> {
        let attached = &self.process.attached;
        let state = attached.guard(guard);
        let session = attached
            .sessions
            .iter()
            .find(|it| state.is_some_and(|state| state.is_under(&it.state)));
        let Some(session) = session.cloned() else { return done };
        let (client, (first, entry)) =
            (Arc::clone(&self.process.record.client), oneshot::channel());
        // A session never opens again, so it was open when the entry was read.
        let both = async move {
            match entry.await {
                Ok(Ok(())) => drop(done.send(session.guard.confirm().await)),
                Ok(failure) => drop(done.send(failure)),
                Err(_) => {}
            }
        };
        self.later(move || client.detached_tasks.spawn(both));
        first
    }
}

impl LeaseBackend for RecordWriter {
    fn submit(self: Arc<Self>, command: GuardCommand, spawn: Spawn) {
        self.record.drive(spawn == Spawn::Inline, |locked| {
            let is_broken =
                || locked.process.attached.guard(self.guard).is_some_and(|it| it.is_broken());
            let (number, caller) = match command {
                GuardCommand::Op(LeaseOp::Confirm, done) => (
                    locked.local.submit(self.guard, LeaseOp::Confirm),
                    Caller::Order(locked.with_session(self.guard, done)),
                ),
                GuardCommand::Op(order, done) => {
                    (locked.local.submit(self.guard, order), Caller::Order(done))
                }
                // The work under a broken session may go on, so the session expires (hazard H47).
                GuardCommand::Release(..) if self.kind == Kind::Session && is_broken() => return,
                GuardCommand::Release(exit, done) => {
                    self.has_exited.store(true, Ordering::Relaxed);
                    (locked.local.release(self.guard, exit), Caller::Exit(done))
                }
            };
            locked.process.attached.callers.extend(number.map(|number| (number, caller)));
        });
    }

    fn handle_loss(&self) {
        // The machine asks its guards for losses before each step.
        self.record.drive(false, |_| {});
    }

    fn can_detach(&self) -> bool {
        self.can_detach
    }
}

/// A guard that was lost or detached orders no release.
impl Drop for RecordWriter {
    fn drop(&mut self) {
        if !*self.has_exited.get_mut() {
            // The machine first learns of a loss, after which it may have to withdraw the entry.
            self.handle_loss();
            self.record.drive(false, |locked| locked.local.detach(self.guard));
        }
    }
}

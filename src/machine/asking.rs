//! What calls ask beside the record, and how long they go on while the store fails.

use std::time::Duration;

use crate::machine::entering::{Progress, Wanted};
use crate::machine::{
    AcquireRequest, Action, Context, Event, OpId, Query, QueryResult, RecordMachine,
    SessionLiveness, Wait, is_transient,
};
use crate::protocol::expiry::{Expiry, SessionStatus, Sessions};
use crate::record::{Kind, MAX_TTL};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::time::BootTime;

/// An unlimited wait fails after the store has failed for two timeouts, within these bounds.
const OUTAGE: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(45));
/// A call that does not wait fails at this failure. A call that waits logs it.
const FAILURES: u32 = 4;
/// How long a waiter presumes that the session before it is alive while the queue moves, at most.
const PRESUMED: Duration = Duration::from_secs(20);

impl RecordMachine {
    /// Asks for the call of this number, or with 0 for withdrawals.
    pub(super) fn ask(&mut self, asker: OpId, question: Query, moment: &Context<'_>) -> Action {
        self.waiting.asking = Some(Box::new((question, asker, self.begin(moment))));
        self.waiting.is_undecided = true;
        Action::Query(question, self.read_timeout(moment))
    }

    pub(super) fn learn_fact(&mut self, fact: Result<QueryResult>, moment: &Context<'_>) {
        let Some((question, asker, begun)) = self.waiting.asking.take().map(|it| *it) else {
            return;
        };
        let index = self.wanted.iter().position(|wanted| wanted.number == asker);
        let is_absent = self.snapshot.record.is_none();
        match (fact, question) {
            // The check takes time, and the tokens of a new record start from the time of a read.
            (Ok(QueryResult::Yes), Query::CheckStore)
                if is_absent && self.wanted.iter().any(|it| it.call.kind != Kind::Session) =>
            {
                self.poll_now()
            }
            (Ok(QueryResult::Yes), _) => {}
            (Ok(QueryResult::StoreTime(now)), _) => {
                (self.snapshot.store_time, self.snapshot.has_asked_time) = (now, true)
            }
            (Ok(QueryResult::InitialToken(token)), _) => {
                self.snapshot.first_token = is_absent.then_some(token)
            }
            (Ok(QueryResult::Session(id, alive)), _) => self.waiting.verdicts.push((id, alive)),
            (Err(error), Query::OpenSession(..)) => match index {
                Some(index) if self.wanted[index].call.access.queue => {
                    // The opening has had the retries of its caller, and of those that have waited as long.
                    for wanted in &mut self.wanted {
                        wanted.failing.get_or_insert((begun.at.boot, 0));
                    }
                    self.end_call(index, Err(error.clone()), moment);
                    self.calls_failed(&error, |_| false, moment);
                }
                Some(index) => {
                    // It tries again later: without a ticket, a busy queue would never let it in.
                    let Wanted { call, place, .. } = &mut self.wanted[index];
                    (place.queues, place.queues_from) = (false, moment.after(call.config.ttl / 2));
                }
                None => {}
            },
            (Err(_), _) if asker == 0 => self.retries.fail(moment),
            (Err(error), Query::CheckStore) => {
                self.calls_failed(&error, |wanted| wanted.number <= begun.after, moment)
            }
            (Err(error), _) => self.calls_failed(&error, |wanted| wanted.number == asker, moment),
        }
    }

    /// Finds out whether a session is alive. Waiters behind others need to know only if the queue stops moving.
    pub(super) fn judge_session(
        &mut self,
        index: usize,
        id: HolderId,
        moment: &Context<'_>,
    ) -> Progress {
        let Wanted { call, place, .. } = &mut self.wanted[index];
        if let Some(until) = moment.env.session_end(id).filter(|end| moment.now.boot < *end) {
            self.waiting.verdicts.push((id, Some(SessionLiveness { until, renewed_by: until })));
            return Progress::Again;
        }
        let Some(record) = &self.snapshot.record else { return Progress::Reads };
        let is_behind = record.waiters.first().is_some_and(|ticket| ticket.id != call.id);
        if let Some(lease) = record.holders.first().filter(|_| is_behind) {
            let until = moment.after(PRESUMED.min(lease.ttl));
            // A newcomer has not seen the queue move: all in it may have died long ago.
            let has_moved = place
                .presumed_under
                .map_or(moment.now.wall < lease.expires_at, |before| before != lease.id);
            if has_moved && !call.wait.is_over(until) {
                place.presumed_under = Some(lease.id);
                self.waiting
                    .verdicts
                    .push((id, Some(SessionLiveness { until, renewed_by: moment.now.boot })));
                return Progress::Again;
            }
        }
        let holders = record.holders.iter().map(|lease| (lease.session, lease.ttl));
        let all =
            holders.chain(record.waiters.iter().map(|ticket| (Some(ticket.session), ticket.ttl)));
        let ttl =
            all.filter(|(of, _)| *of == Some(id)).map(|(_, ttl)| ttl).max().unwrap_or(MAX_TTL);
        Progress::Asks(Query::Session { id, ttl, store_clock: call.config.store_clock })
    }

    /// The sessions of others, each alive until it has to be read again.
    pub(super) fn verdicts(&self) -> Sessions {
        let open =
            |id, alive| SessionStatus::Open(Expiry::AliveUntil(self.trusted_until(id, alive)));
        let verdicts = self.waiting.verdicts.iter();
        verdicts
            .map(|&(id, alive)| (id, alive.map_or(SessionStatus::Ended, |alive| open(id, alive))))
            .collect()
    }

    /// The session of a single holder is read after each renewal, so that its death shows soon.
    fn trusted_until(&self, id: HolderId, alive: SessionLiveness) -> BootTime {
        match self.snapshot.record.as_ref().map(|record| &record.holders[..]) {
            Some([holder]) if holder.session == Some(id) => alive.renewed_by.min(alive.until),
            _ => alive.until,
        }
    }

    /// Verdicts last to the end of a decision. Otherwise one that needs many might never end.
    pub(super) fn forget_old_verdicts(&mut self, moment: &Context<'_>) {
        if !std::mem::take(&mut self.waiting.is_undecided) {
            let mut verdicts = std::mem::take(&mut self.waiting.verdicts);
            verdicts.retain(|&(id, alive)| {
                alive.is_none_or(|alive| moment.now.boot < self.trusted_until(id, alive))
            });
            self.waiting.verdicts = verdicts;
        }
    }

    /// The timeout of a read. Limited waits leave their last request its usual time.
    pub(super) fn read_timeout(&self, moment: &Context<'_>) -> Duration {
        let timeout = self.timeout();
        let left = |call: &AcquireRequest| {
            call.wait.clamp_to_deadline(moment.after(timeout)).since(moment.now.boot)
        };
        let needed =
            self.wanted.iter().map(|it| left(&it.call).max(it.call.config.request_allowance()));
        needed.max().map_or(timeout, |needed| needed.min(timeout))
    }

    /// The error for a call that has waited too long behind a request with the timeout of others.
    pub(super) fn is_stalled(&self, wanted: &Wanted, moment: &mut Context<'_>) -> Option<Error> {
        let call = &wanted.call;
        // The check of a store comes on top of all limits.
        let asking = self
            .waiting
            .asking
            .as_deref()
            .filter(|(question, ..)| !matches!(question, Query::CheckStore));
        let begun = self.writing.as_ref().map(|write| write.begun);
        let begun =
            begun.or(self.reading.map(|read| read.begun)).or(asking.map(|(.., begun)| *begun))?;
        let end = match call.wait {
            Wait::Until(end) => {
                end.max(begun.at.boot).plus(call.config.request_allowance() * 5 / 4)
            }
            _ if wanted.contends_from <= begun.after => return None,
            _ => call.since.boot.max(begun.at.boot).plus(outage(call)),
        };
        let message =
            || format!("the store has not answered a request for {:?} in time", self.name);
        moment.has_come(end).then(|| Error::new(ErrorKind::Unavailable, message()))
    }

    /// Notes a failed request. An error that no retry helps ends only the calls that `sent` it.
    pub(super) fn calls_failed(
        &mut self,
        error: &Error,
        sent: impl Fn(&Wanted) -> bool,
        moment: &Context<'_>,
    ) {
        if self.wanted.is_empty() {
            return;
        }
        self.waiting.retries.fail(moment);
        self.poll_now();
        let (now, resume, may_pass) =
            (moment.now.boot, self.waiting.retries.resume, is_transient(error));
        let gives_up = |call: &AcquireRequest, (since, failures): (BootTime, u32)| match call.wait {
            Wait::Try => failures >= FAILURES,
            Wait::Until(end) => resume >= end,
            Wait::Forever => now.since(since.max(call.since.boot)) >= outage(call),
        };
        for index in (0..self.wanted.len()).rev() {
            let wanted = &mut self.wanted[index];
            let (since, failures) = wanted.failing.unwrap_or((now, 0));
            let failing = *wanted.failing.insert((since, failures + 1));
            if if may_pass { gives_up(&wanted.call, failing) } else { sent(wanted) } {
                // The calls in its line have waited for the same requests.
                let behind = self
                    .handoffs
                    .take_behind(&wanted.call, |call| may_pass && gives_up(call, failing));
                behind.into_iter().for_each(|number| self.reply(number, Err(error.clone())));
                self.end_call(index, Err(error.clone()), moment);
            }
        }
        if self.waiting.retries.failures == FAILURES && !self.wanted.is_empty() {
            self.take_events.push(Event::Outage(error.clone()));
        }
    }
}

fn outage(call: &AcquireRequest) -> Duration {
    (call.config.request_timeout * 2).clamp(OUTAGE.0, OUTAGE.1)
}

//! Scripted tests of a whole `RecordMachine`. Each test plays both the callers and the store: it
//! feeds the machine an input, and then asserts which request or event comes out.

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use crate::lease::{LeaseOp, LossReason, ReleaseKind, ReleaseOutcome};
use crate::machine::lease_yield::{CONTENTION_MEMORY, LEASE_WRITES_PER_YIELD};
use crate::machine::retry::MAX_CONFLICTS;
use crate::machine::testing::{
    START, TTL, TestEnv, UPDATE, absent, found, id, later, request, token, unavailable, version,
};
use crate::machine::{
    AcquireRequest, Action, Context, Event, Grant, OpId, Query, QueryResult, RecordMachine, Reply,
    Response, TicketLiveness, TicketState, Update, Wait, Write,
};
use crate::protocol::admission::queue::{ListedTicket, note_crowd};
use crate::protocol::expiry::{takeover_delay, ticket};
use crate::protocol::late_creation::MAX_DELAY;
use crate::protocol::testing::{admitted, listed, without_first_holder};
use crate::record::{
    EndReason, HolderEntry, Kind, Mode, OnceResult, PendingBreak, Record, StoredResult, Ticket,
};
use crate::storage::{Read, StoreTimeBounds, Throttled, WriteOutcome};
use crate::types::error::{Error, ErrorKind};
use crate::types::holder::Owner;
use crate::types::time::{BootTime, ClockReading};

mod contention;

const SECOND: Duration = Duration::from_secs(1);

struct Conversation {
    machine: RecordMachine,
    env: TestEnv,
    now: ClockReading,
    /// The wake-up time that the machine last requested.
    timeout: Option<BootTime>,
    last_version: u64,
}

impl Conversation {
    fn new() -> Self {
        let machine = RecordMachine::new("lock".into());
        Self { machine, env: TestEnv::new(), now: START, timeout: None, last_version: 0 }
    }

    /// Acquires a free lock with the id 1. Returns the conversation, the guard and the record.
    fn holding() -> (Self, OpId, Record) {
        let mut talk = Self::new();
        let guard = talk.acquire(1, Wait::Forever);
        talk.expect_read_and_return(&free());
        let record = talk.expect_write_and_apply();
        talk.expect_grant(guard);
        (talk, guard, record)
    }

    fn acquire(&mut self, number: u128, wait: Wait) -> OpId {
        self.begin(request(number, wait))
    }

    fn begin(&mut self, request: AcquireRequest) -> OpId {
        self.machine.acquire(request, &Context::new(self.now, &mut self.env))
    }

    fn respond(&mut self, response: Response) {
        self.machine.handle_response(response, &mut Context::new(self.now, &mut self.env));
    }

    fn next_action(&mut self) -> Option<Action> {
        let mut cx = Context::new(self.now, &mut self.env);
        let action = self.machine.poll_action(&mut cx);
        self.timeout = cx.poll_timeout();
        action
    }

    fn pass(&mut self, time: Duration) {
        self.now = later(self.now.boot.since(START.boot) + time);
    }

    /// Asserts that the machine is idle, and advances the clock to its timer.
    #[track_caller]
    fn sleep_until_timeout(&mut self) {
        self.expect_no_action();
        self.pass(self.timeout.expect("a timer is set").since(self.now.boot));
    }

    /// Returns a read that found `record` at a new version.
    fn read_of(&mut self, record: &Record) -> Box<Read> {
        self.last_version += 1;
        Box::new(Read { received: self.now.boot, ..found(record.clone(), self.last_version) })
    }

    /// Returns a "not modified" response to a read.
    fn not_modified(&self) -> Response {
        let read = Read { is_unchanged: true, received: self.now.boot, ..Read::default() };
        Response::Read(Ok(read.into()))
    }

    #[track_caller]
    fn expect_no_action(&mut self) {
        let action = self.next_action();
        assert!(action.is_none(), "{action:?}");
    }

    #[track_caller]
    fn expect_read(&mut self) {
        let action = self.next_action();
        assert_matches!(action, Some(Action::Read { .. }));
    }

    #[track_caller]
    fn expect_read_and_return(&mut self, record: &Record) {
        self.expect_read();
        let read = self.read_of(record);
        self.respond(Response::Read(Ok(read)));
    }

    #[track_caller]
    fn expect_query(&mut self) -> Query {
        match self.next_action() {
            Some(Action::Query(query, _)) => query,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn expect_write(&mut self) -> Write {
        match self.next_action() {
            Some(Action::Write(write)) => write,
            other => panic!("{other:?}"),
        }
    }

    fn acknowledge_write(&mut self) {
        self.last_version += 1;
        self.respond(Response::Write(WriteOutcome::Applied(version(self.last_version))));
    }

    #[track_caller]
    fn expect_write_and_apply(&mut self) -> Record {
        let write = self.expect_write();
        self.acknowledge_write();
        Record::clone(&write.record)
    }

    /// Makes all transitions that need no request, and returns the machine's events.
    fn events(&mut self) -> Vec<Event> {
        self.machine.advance(&mut Context::new(self.now, &mut self.env));
        self.machine.take_events()
    }

    /// Drains the events, and returns the reply to `op` if there is one.
    fn reply_to(&mut self, op: OpId) -> Option<Reply> {
        self.events().into_iter().find_map(|event| match event {
            Event::Reply(to, reply) if to == op => Some(reply.unwrap()),
            _ => None,
        })
    }

    #[track_caller]
    fn expect_grant(&mut self, op: OpId) -> Grant {
        match self.reply_to(op) {
            Some(Reply::Granted(grant)) => grant,
            other => panic!("{other:?}"),
        }
    }
}

/// A free lock whose last token was 7.
fn free() -> Record {
    Record::free(Kind::Lock, 1, token(7))
}

/// The lock from `free`, after another process has acquired it.
fn held_by_another() -> Record {
    let mut record = Record::free(Kind::Lock, 1, token(8));
    record.add_holder(HolderEntry::acquired(id(99), token(8), TTL, START.wall, Owner::default()));
    record
}

#[test]
fn uncontended_lock_takes_a_read_a_write_and_a_write_to_release() {
    let mut talk = Conversation::new();
    let guard = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&free());

    let write = talk.expect_write();
    assert_eq!(write.expected, Some(version(1)));
    assert!(talk.reply_to(guard).is_none(), "the store has not acknowledged it yet");

    talk.pass(SECOND);
    talk.acknowledge_write();
    let grant = talk.expect_grant(guard);
    assert_eq!(grant.token, token(8));
    assert_eq!(grant.valid_from, START, "a lease is measured from before its write");

    let release = talk.machine.release(guard, ReleaseKind::Release).unwrap();
    assert!(talk.expect_write_and_apply().holders.is_empty());
    assert_matches!(talk.reply_to(release), Some(Reply::Released(ReleaseOutcome::Released)));
    talk.expect_no_action();
}

#[test]
fn new_record_starts_its_tokens_from_the_stores_time() {
    let mut talk = Conversation::new();
    talk.acquire(1, Wait::Try);
    talk.expect_read();
    talk.respond(Response::Read(Ok(absent().into())));

    assert_matches!(talk.next_action(), Some(Action::Query(Query::InitialToken(_), _)));
    talk.respond(Response::Query(Ok(QueryResult::InitialToken(token(5000)))));

    let write = talk.expect_write();
    assert_eq!(write.expected, None);
    assert_eq!(write.record.token, token(5001));
}

#[test]
fn snapshot_that_a_late_creation_may_have_brought_back_is_read_in_full() {
    let is_conditional = [MAX_DELAY / 2, MAX_DELAY].map(|pause| {
        let mut talk = Conversation::new();
        talk.acquire(1, Wait::Try);
        talk.expect_read_and_return(&held_by_another());
        talk.expect_no_action();

        talk.pass(pause);
        talk.machine.update(UPDATE);
        matches!(talk.next_action(), Some(Action::Read { if_none_match: Some(_), .. }))
    });

    assert_eq!(is_conditional, [true, false]);
}

#[test]
fn lost_race_ends_a_single_attempt_as_busy() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Try);
    talk.expect_read_and_return(&free());
    talk.expect_write();

    let winner = talk.read_of(&held_by_another());
    talk.respond(Response::Write(WriteOutcome::Conflict(winner)));

    talk.expect_no_action();
    assert_matches!(talk.reply_to(op), Some(Reply::Busy { is_contended: false, .. }));
}

#[test]
fn race_that_another_task_loses_ends_a_single_attempt_too() {
    let mut talk = Conversation::new();
    talk.machine.update(UPDATE);
    let op = talk.acquire(1, Wait::Try);
    talk.expect_read_and_return(&free());

    // The update goes first, and blocks the acquisition for as long as its writes keep conflicting.
    talk.expect_write_and_refuse(&held_by_another());

    assert_matches!(talk.reply_to(op), Some(Reply::Busy { .. }));
}

#[test]
fn backoff_after_conflicts_stays_brief_for_a_caller_whose_wait_is_over() {
    let mut talk = Conversation::new();
    talk.env = TestEnv::with_longest_delays();
    talk.acquire(1, Wait::Try);
    talk.expect_read_and_return(&free());
    talk.expect_write_and_refuse(&free());

    for expected_millis in [50, 100, 200, 250, 250] {
        talk.expect_write_and_refuse(&free());
        let refused_at = talk.now.boot;
        talk.sleep_until_timeout();
        assert_eq!(talk.now.boot.since(refused_at).as_millis(), expected_millis);
        talk.expect_read_and_return(&free());
    }
}

#[test]
fn caller_does_not_fail_by_a_check_of_the_store_that_began_before_it_asked() {
    let mut talk = Conversation::new();
    talk.env.is_store_verified = false;
    let earlier = talk.acquire(1, Wait::Try);
    talk.expect_read_and_return(&free());
    assert_matches!(talk.expect_query(), Query::CheckStore);
    talk.acquire(2, Wait::Try);

    talk.respond(Response::Query(Err(Error::new(ErrorKind::PermissionDenied, "denied"))));

    assert_matches!(talk.events()[..], [Event::Reply(failed, Err(_))] if failed == earlier);
    talk.sleep_until_timeout();
    talk.expect_read_and_return(&free());
    assert_matches!(talk.expect_query(), Query::CheckStore);
}

#[test]
fn failed_check_of_the_store_ends_all_waits_that_it_has_outlasted() {
    let mut talk = Conversation::new();
    talk.env.is_store_verified = false;
    let wait = Wait::Until(later(SECOND).boot);
    talk.acquire(1, wait);
    talk.acquire(2, wait);
    talk.expect_read_and_return(&free());
    assert_matches!(talk.expect_query(), Query::CheckStore);
    talk.pass(2 * SECOND);
    talk.expect_no_action();

    talk.respond(Response::Query(Err(unavailable())));

    assert_matches!(talk.events()[..], [Event::Reply(_, Err(_)), Event::Reply(_, Err(_))]);
}

#[test]
fn caller_is_not_told_busy_by_a_read_that_was_sent_before_it_asked() {
    let mut talk = Conversation::new();
    talk.acquire(1, Wait::Try);
    talk.expect_read();
    let latecomer = talk.acquire(2, Wait::Try);

    let read = talk.read_of(&held_by_another());
    talk.respond(Response::Read(Ok(read)));

    talk.expect_read();
    assert!(talk.reply_to(latecomer).is_none());
}

#[test]
fn waiter_takes_over_only_after_it_has_watched_the_holder_for_longer_than_its_ttl() {
    let mut talk = Conversation::new();
    talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&held_by_another());

    // The holder never renews. Meanwhile the waiter polls, takes a ticket and sets `wanted_since`.
    let takeover = loop {
        match talk.next_action() {
            Some(Action::Read { .. }) => talk.respond(talk.not_modified()),
            Some(Action::OpenTicket(ticket)) => talk.acknowledge_ticket(&ticket),
            Some(Action::ListTickets { .. }) => talk.respond(Response::Tickets(Ok(Vec::new()))),
            Some(Action::Write(write)) if write.record.entry(id(99)).is_none() => break write,
            Some(Action::Write(_)) => talk.acknowledge_write(),
            Some(other) => panic!("{other:?}"),
            None => talk.sleep_until_timeout(),
        }
        assert!(talk.now.boot < START.boot.plus(TTL * 2), "no takeover");
    };

    assert_eq!(talk.now.boot, START.boot.plus(takeover_delay(TTL)));
    assert_eq!(takeover.record.history_entry(id(99)).unwrap().ended, EndReason::Expired);
}

#[test]
fn write_that_timed_out_but_was_applied_is_recognised_by_a_read() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&free());
    let write = talk.expect_write();

    talk.pass(SECOND * 5);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));
    talk.sleep_until_timeout();
    talk.expect_read_and_return(&write.record);

    assert_eq!(talk.expect_grant(op).valid_from, START);
}

#[test]
fn entry_that_is_found_late_is_renewed_before_it_is_trusted() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&free());
    let write = talk.expect_write();
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    talk.pass(TTL / 2);
    talk.expect_read_and_return(&write.record);
    assert!(talk.reply_to(op).is_none());

    assert_eq!(talk.expect_write_and_apply().holders[0].renewals, 1);
    assert_eq!(talk.expect_grant(op).valid_from, later(TTL / 2));
}

#[test]
fn cancelling_during_the_write_removes_the_entry_again() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&free());
    talk.expect_write();

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));
    talk.acknowledge_write();

    let record = talk.expect_write_and_apply();
    assert_eq!(record.history_entry(id(1)).unwrap().ended, EndReason::Abandoned);
    talk.expect_no_action();
    assert!(!talk.machine.has_unflushed_writes());
}

#[test]
fn cancelling_after_a_timeout_rewrites_the_record_so_that_the_late_write_must_fail() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&free());
    let late = talk.expect_write();
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));

    let rewrite = talk.expect_write();
    assert_eq!(rewrite.expected, late.expected);
    assert!(rewrite.record.holders.is_empty());
}

/// The creation may have been applied, and the record may since have issued tokens and been
/// deleted.
#[test]
fn cleanup_of_an_ambiguous_creation_asks_again_where_tokens_start() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read();
    talk.respond(Response::Read(Ok(absent().into())));
    talk.expect_query();
    talk.respond(Response::Query(Ok(QueryResult::InitialToken(token(5000)))));
    talk.expect_write();
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));

    assert_matches!(talk.expect_query(), Query::InitialToken(None));
    talk.respond(Response::Query(Ok(QueryResult::InitialToken(token(9000)))));
    let record = talk.expect_write_and_apply();
    assert!(record.holders.is_empty());
    assert_eq!(record.token, token(9000));
}

/// If a store has no timestamps, only a response can tell its time. A cleanup that just repeated its
/// query would never end, and a semaphore's acquisitions would wait for it.
#[test]
fn cleanup_that_gets_no_initial_token_reads_again() {
    let dated = |now: BootTime| {
        let time = StoreTimeBounds::from_date(START.wall, Duration::ZERO, now, now);
        (Response::Read(Ok(Read::absent(now, Some(time)).into())), time)
    };
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read();
    talk.respond(dated(talk.now.boot).0);
    talk.expect_query();
    talk.respond(Response::Query(Ok(QueryResult::InitialToken(token(5000)))));
    talk.expect_write();
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));
    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));

    // The time from before the creation must not be used again.
    assert_matches!(talk.expect_query(), Query::InitialToken(None));
    talk.respond(Response::Query(Err(unavailable())));
    talk.sleep_until_timeout();

    talk.expect_read();
    let (response, time) = dated(talk.now.boot);
    talk.respond(response);
    assert_matches!(talk.expect_query(), Query::InitialToken(Some(it)) if it == time);
}

#[test]
fn only_an_acknowledged_renewal_extends_the_lease() {
    let (mut talk, guard, _) = Conversation::holding();
    let is_renewed = |event: &Event| matches!(event, Event::Renewed(..));

    talk.sleep_until_timeout();
    talk.expect_write();
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));
    assert!(!talk.events().iter().any(is_renewed));

    talk.sleep_until_timeout();
    let sent = talk.now;
    talk.expect_write();
    talk.pass(SECOND);
    talk.acknowledge_write();
    assert_matches!(talk.events()[0], Event::Renewed(of, from) if of == guard && from == sent);
}

#[test]
fn throttled_renewal_is_repeated_only_after_a_pause_although_a_release_waits() {
    let (mut talk, guard, _) = Conversation::holding();
    talk.machine.submit(guard, LeaseOp::Renew(None)).unwrap();
    talk.expect_write();
    talk.machine.release(guard, ReleaseKind::Release).unwrap();

    talk.respond(Response::Write(WriteOutcome::Failed(unavailable().with_detail(Throttled))));

    talk.sleep_until_timeout();
    assert_eq!(talk.expect_write_and_apply().holders[0].renewals, 1);
    assert!(talk.expect_write_and_apply().holders.is_empty());
}

#[test]
fn lost_lease_is_never_written_again() {
    let (mut talk, guard, _) = Conversation::holding();

    talk.pass(TTL);
    talk.env.has_expired = true;

    talk.expect_no_action();
    assert_eq!(talk.machine.release(guard, ReleaseKind::Release), None);
}

#[test]
fn retention_is_not_judged_by_the_time_of_a_read_before_our_own_writes() {
    let mut talk = Conversation::new();
    let runner = HolderEntry::acquired(id(99), token(7), TTL, START.wall, Owner::default());
    let result = StoredResult::Missing("none".to_owned());
    let mut record = Record::free(Kind::Once, 1, token(7));
    record.done =
        Some(Box::new(OnceResult::new(&runner, result, None, None, Some(SECOND), START.wall)));
    talk.acquire(1, Wait::Forever);
    talk.expect_read();
    let mut read = talk.read_of(&record);
    read.last_modified = Some(START.wall);
    read.now = Some(StoreTimeBounds::from_date(START.wall, Duration::ZERO, START.boot, START.boot));
    talk.respond(Response::Read(Ok(read)));
    let held = talk.expect_write_and_apply();

    // The plain hold's renewal overtakes the caller's read.
    let caller = talk.begin(AcquireRequest { kind: Kind::Once, ..request(2, Wait::Try) });
    talk.expect_read();
    talk.pass(TTL / 2);
    talk.expect_write_and_apply();
    let stale = talk.read_of(&held);
    talk.respond(Response::Read(Ok(stale)));

    talk.expect_read();
    assert!(talk.reply_to(caller).is_none(), "the result has expired");
}

#[test]
fn slow_read_does_not_undo_a_renewal_that_overtook_it() {
    let (mut talk, guard, _) = Conversation::holding();
    talk.machine.submit(guard, LeaseOp::Confirm).unwrap();
    talk.expect_read();

    talk.pass(TTL / 2);
    talk.expect_write_and_apply();
    let stale = talk.read_of(&free());
    talk.respond(Response::Read(Ok(stale)));

    assert!(!talk.events().iter().any(|event| matches!(event, Event::Lost(..))));
}

#[test]
fn hand_off_reserves_tokens_once_and_then_needs_no_request() {
    let (mut talk, first, _) = Conversation::holding();
    let second = talk.acquire(2, Wait::Forever);
    let third = talk.acquire(3, Wait::Forever);
    talk.expect_no_action();

    talk.machine.release(first, ReleaseKind::Release).unwrap();
    let reservation = talk.expect_write();
    assert!(reservation.record.token > token(10));
    assert!(talk.reply_to(second).is_none(), "its token is not reserved yet");
    talk.acknowledge_write();
    assert_eq!(talk.expect_grant(second).token, token(9));

    talk.pass(Duration::from_millis(100));
    talk.machine.release(second, ReleaseKind::Release).unwrap();
    talk.expect_no_action();
    let grant = talk.expect_grant(third);
    assert_eq!((grant.entry, grant.token), (id(1), token(10)));
    assert_eq!(grant.valid_from, START, "a hand-off does not extend the lease");
}

#[test]
fn lost_lease_is_not_handed_off() {
    let (mut talk, first, _) = Conversation::holding();
    let second = talk.acquire(2, Wait::Forever);
    let third = talk.acquire(3, Wait::Forever);
    talk.machine.release(first, ReleaseKind::Release).unwrap();
    // This also reserves a token for the third task, so a hand-off to it would need no request.
    talk.expect_write_and_apply();
    talk.expect_grant(second);

    talk.env.has_expired = true;

    talk.expect_read();
    assert!(talk.reply_to(third).is_none());
}

#[test]
fn broken_lease_stays_in_the_record_until_its_guard_ends() {
    let (mut talk, guard, mut record) = Conversation::holding();
    record.add_break(&PendingBreak { id: id(1), by: None, reason: None });

    talk.sleep_until_timeout();
    talk.expect_write();
    let broken = talk.read_of(&record);
    talk.respond(Response::Write(WriteOutcome::Conflict(broken)));
    let is_broken = |event: &Event| matches!(event, Event::Lost(_, LossReason::Broken { .. }));
    assert!(talk.events().iter().any(is_broken));

    talk.pass(SECOND * 15);
    talk.expect_no_action();

    talk.machine.release(guard, ReleaseKind::Release).unwrap();
    let record = talk.expect_write_and_apply();
    assert_eq!(record.history_entry(id(1)).unwrap().ended, EndReason::Broken);
}

// Many tasks in one lock.

fn reader(number: u128) -> AcquireRequest {
    AcquireRequest { id: id(number), ..fair_request(Mode::Shared) }
}

/// Returns a request for one of `limit` permits, with the id `number`.
fn permit(number: u128, limit: u32, wait: Wait) -> AcquireRequest {
    let mut request = fair_request(Mode::Shared);
    request.access.limit = limit;
    AcquireRequest { id: id(number), kind: Kind::Semaphore, wait, ..request }
}

impl Conversation {
    /// Acquires `N` leases on one lock, with ids from 1. Returns the conversation and the guards.
    fn holding_shared<const N: usize>(
        request: impl Fn(u128) -> AcquireRequest,
    ) -> (Self, [OpId; N]) {
        let mut talk = Self::new();
        let guards = std::array::from_fn(|index| talk.begin(request(index as u128 + 1)));
        let AcquireRequest { kind, access, .. } = request(1);
        talk.expect_read_and_return(&Record::free(kind, access.limit, token(7)));
        talk.expect_write_and_apply();
        assert_eq!(talk.outcomes(), guards.map(|guard| (guard, true)));
        (talk, guards)
    }

    fn holding_permits<const N: usize>(limit: u32) -> (Self, [OpId; N]) {
        Self::holding_shared(|number| permit(number, limit, Wait::Forever))
    }

    fn release(&mut self, guard: OpId) {
        self.machine.release(guard, ReleaseKind::Release).unwrap();
    }

    /// Drains the events. Returns each answered acquisition, and whether it got the lock.
    fn outcomes(&mut self) -> Vec<(OpId, bool)> {
        let outcome = |event| match event {
            Event::Reply(op, Ok(Reply::Granted(_))) => Some((op, true)),
            Event::Reply(op, Ok(Reply::Busy { .. })) => Some((op, false)),
            _ => None,
        };
        self.events().into_iter().filter_map(outcome).collect()
    }
}

#[test]
fn steady_releases_do_not_keep_out_a_reader() {
    let (mut talk, [first, second]) = Conversation::holding_shared(reader);
    talk.release(first);
    talk.expect_write();
    talk.release(second);
    let caller = talk.begin(reader(3));
    talk.acknowledge_write();

    talk.expect_write_and_apply();

    talk.expect_grant(caller);
    assert!(talk.expect_write_and_apply().entry(id(2)).is_none(), "the release comes next");
}

#[test]
fn turns_are_rare_for_a_while_after_a_lost_race() {
    let mut talk = Conversation::new();
    let guards: Vec<_> = (1..=20).map(|number| talk.begin(reader(number))).collect();
    talk.expect_read_and_return(&Record::free(Kind::RwLock, 1, token(7)));
    talk.expect_ticket_and_create();
    let record = talk.expect_write_and_apply();
    assert_eq!(talk.outcomes().len(), guards.len());

    let mut guards = guards.into_iter();
    talk.release(guards.next().unwrap());
    talk.expect_write_and_refuse(&record);

    let mut releases_before = |talk: &mut Conversation, number| {
        talk.begin(reader(number));
        let mut releases = 0;
        while talk.expect_write().record.entry(id(number)).is_none() {
            talk.release(guards.next().unwrap());
            talk.acknowledge_write();
            releases += 1;
        }
        talk.acknowledge_write();
        releases
    };
    assert_eq!(releases_before(&mut talk, 50), LEASE_WRITES_PER_YIELD);
    assert_eq!(releases_before(&mut talk, 51), LEASE_WRITES_PER_YIELD);

    talk.pass(CONTENTION_MEMORY);
    assert_eq!(releases_before(&mut talk, 52), 1);
}

#[test]
fn permit_overtakes_later_releases_but_not_earlier_ones() {
    let (mut talk, [first, second, third]) = Conversation::holding_permits(4);
    talk.release(first);
    talk.expect_write();
    talk.release(second);
    let caller = talk.begin(permit(4, 4, Wait::Forever));
    talk.acknowledge_write();

    let write = talk.expect_write();
    assert!(write.record.entry(id(2)).is_none(), "its task would occupy two permits");
    talk.release(third);
    talk.acknowledge_write();

    assert!(talk.expect_write_and_apply().entry(id(3)).is_some());
    talk.expect_grant(caller);
}

#[test]
fn steady_releases_do_not_keep_a_caller_waiting_that_has_no_room() {
    let (mut talk, [first, second]) = Conversation::holding_permits(2);
    talk.release(first);
    let callers = [3, 4].map(|number| talk.begin(permit(number, 2, Wait::Try)));
    talk.expect_write_and_apply();

    // The first caller takes the permit, and another guard ends during that write.
    talk.expect_write();
    talk.release(second);
    talk.acknowledge_write();

    talk.expect_write();
    assert_eq!(talk.outcomes(), [(callers[0], true), (callers[1], false)]);
}

#[test]
fn steady_callers_do_not_keep_a_release_waiting() {
    let (mut talk, [first, second]) = Conversation::holding_shared(reader);
    talk.release(first);
    talk.expect_write();
    talk.release(second);

    // Two callers arrive during each write. The reader can acquire. The other asks for the wrong
    // kind of lock, which cuts the round short.
    let has_released = [10, 20, 30].map(|number| {
        talk.begin(reader(number));
        let mistaken = talk.begin(request(number + 1, Wait::Try));
        talk.acknowledge_write();
        let write = talk.expect_write();
        talk.machine.cancel(mistaken, &Context::new(talk.now, &mut talk.env));
        write.record.entry(id(2)).is_none()
    });

    assert_eq!(has_released, [false, false, true]);
}

#[test]
fn renewal_that_is_due_goes_before_the_turn_of_a_caller() {
    let (mut talk, [first, _]) = Conversation::holding_shared(reader);
    // The second lease's renewal becomes due while the first lease is being released.
    let second = talk.machine.snapshot().record().unwrap().entry(id(2)).unwrap();
    talk.pass(second.renews_in().unwrap().saturating_sub(SECOND / 2));
    talk.release(first);
    talk.expect_write();
    let caller = talk.begin(reader(3));
    talk.pass(SECOND / 2);
    talk.acknowledge_write();

    assert_eq!(talk.expect_write_and_apply().entry(id(2)).unwrap().renewals, 1);

    talk.expect_write_and_apply();
    talk.expect_grant(caller);
}

#[test]
fn callers_get_no_turn_while_writes_are_too_slow_for_the_leases() {
    let (mut talk, [first, second]) = Conversation::holding_shared(reader);
    talk.release(first);
    talk.expect_write();
    talk.begin(reader(3));
    talk.release(second);
    talk.pass(TTL / 10);
    talk.acknowledge_write();

    assert!(talk.expect_write_and_apply().holders.is_empty());
}

#[test]
fn manual_renewal_goes_before_the_turn_of_a_caller_but_only_once() {
    let (mut talk, [first, second]) = Conversation::holding_shared(reader);
    talk.release(first);
    talk.expect_write();
    let caller = talk.begin(reader(3));
    talk.machine.submit(second, LeaseOp::Renew(None)).unwrap();
    talk.acknowledge_write();

    assert_eq!(talk.expect_write_and_apply().entry(id(2)).unwrap().renewals, 1);

    talk.machine.submit(second, LeaseOp::Renew(None)).unwrap();
    talk.expect_write_and_apply();
    talk.expect_grant(caller);
}

#[test]
fn reader_that_drops_its_guard_and_tries_to_write_does_not_find_it_in_its_way() {
    let (mut talk, [first, second]) = Conversation::holding_shared(reader);
    talk.release(first);
    talk.expect_write();
    talk.release(second);
    let writer =
        talk.begin(AcquireRequest { id: id(3), wait: Wait::Try, ..fair_request(Mode::Exclusive) });
    talk.acknowledge_write();

    assert!(talk.expect_write_and_apply().holders.is_empty());
    talk.expect_write_and_apply();

    talk.expect_grant(writer);
}

#[test]
fn caller_gets_a_permit_that_was_released_just_before_its_deadline() {
    let (mut talk, [first, second]) = Conversation::holding_permits(2);
    talk.release(first);
    let earlier = talk.begin(permit(3, 2, Wait::Forever));
    let caller = talk.begin(permit(4, 2, Wait::Until(later(SECOND / 2).boot)));
    talk.expect_write();
    talk.release(second);
    talk.pass(SECOND / 2);
    talk.acknowledge_write();

    for _ in 0..3 {
        talk.expect_write_and_apply();
    }

    assert_eq!(talk.outcomes(), [(earlier, true), (caller, true)]);
}

/// Returns how long a `Wait::Try` caller takes to get `Busy` while its own process is releasing the
/// only permit, and each write of that release fails after `write_time`.
fn time_until_busy(write_time: Duration) -> Duration {
    let (mut talk, [guard]) = Conversation::holding_permits(1);
    talk.release(guard);
    let caller = talk.begin(permit(2, 1, Wait::Try));

    loop {
        let action = talk.next_action();
        if talk.outcomes() == [(caller, false)] {
            return talk.now.boot.since(START.boot);
        }
        match action {
            Some(Action::Write(_)) => {
                talk.pass(write_time);
                talk.respond(Response::Write(WriteOutcome::Failed(unavailable())));
            }
            Some(Action::Read { .. }) => talk.respond(talk.not_modified()),
            Some(other) => panic!("{other:?}"),
            None => talk.pass(talk.timeout.expect("a timer is set").since(talk.now.boot)),
        }
    }
}

#[test]
fn caller_waits_for_a_failing_release_of_its_process_but_not_for_long() {
    assert_eq!(time_until_busy(Duration::ZERO), SECOND);
    assert_eq!(time_until_busy(SECOND * 5), SECOND * 5, "one write that hangs is enough");
}

/// Fails six reads with `error` for a caller that waits forever, which raises the backoff to its
/// cap. Then adds a second caller with a timeout of one second, and fails one more read. Returns
/// the conversation and the second caller.
fn caller_late_in_an_outage(error: &Error) -> (Conversation, OpId) {
    let mut talk = Conversation::new();
    talk.env = TestEnv::with_longest_delays();
    talk.acquire(1, Wait::Forever);
    for _ in 0..6 {
        talk.expect_read();
        talk.respond(Response::Read(Err(error.clone())));
        talk.sleep_until_timeout();
    }
    let caller = talk.begin(permit(2, 1, Wait::Until(talk.now.boot.plus(SECOND))));
    talk.expect_read();
    talk.respond(Response::Read(Err(error.clone())));
    (talk, caller)
}

#[test]
fn backoff_of_others_does_not_fail_a_caller_long_before_its_timeout() {
    let (mut talk, caller) = caller_late_in_an_outage(&unavailable());
    let failed_at = talk.now.boot;

    assert!(talk.reply_to(caller).is_none());
    talk.sleep_until_timeout();
    assert_eq!(talk.now.boot.since(failed_at).as_millis(), 250);
    talk.expect_read();
}

#[test]
fn backoff_is_not_shortened_while_the_store_throttles() {
    let (mut talk, _) = caller_late_in_an_outage(&unavailable().with_detail(Throttled));
    let failed_at = talk.now.boot;

    talk.sleep_until_timeout();

    assert_eq!(talk.now.boot.since(failed_at), SECOND * 2);
}

// Waiting in the queue.

/// A waiter that is first in the queue, and has set `wanted_since`.
struct FirstWaiter {
    talk: Conversation,
    op: OpId,
    ticket: Ticket,
    record: Record,
}

impl FirstWaiter {
    /// Starts a fair acquisition of a read-write lock that another process holds for writing. The
    /// listing also shows the tickets `behind`.
    fn new(mode: Mode, behind: &[Ticket]) -> Self {
        let mut talk = Conversation::new();
        let op = talk.begin(fair_request(mode));
        talk.expect_read_and_return(&held_by_a_writer());

        let ticket = talk.expect_ticket_and_create();
        let mut queue = vec![ticket.clone()];
        queue.extend_from_slice(behind);
        talk.expect_listing_and_return(&queue);

        let record = talk.expect_write_and_apply();
        assert_eq!(record.wanted_since, Some(ticket.since));
        talk.expect_no_action();
        Self { talk, op, ticket, record }
    }

    /// Returns the record after the holder has released the lock and admitted this waiter and
    /// `others`.
    fn record_after_admission(&self, others: &[Ticket]) -> Record {
        let mut queue = vec![self.ticket.clone()];
        queue.extend_from_slice(others);
        admitted(&without_first_holder(&self.record), &queue)
    }

    /// Admits the waiter together with `others`, and returns the grant from its next poll.
    fn admit_with(&mut self, others: &[Ticket]) -> Grant {
        self.record = self.record_after_admission(others);
        self.talk.sleep_until_timeout();
        self.talk.expect_read_and_return(&self.record);
        self.talk.expect_grant(self.op)
    }
}

impl Conversation {
    fn acknowledge_ticket(&mut self, ticket: &Ticket) {
        self.env.tickets.insert(ticket.id, self.now);
        self.respond(Response::TicketOpened(ticket.id, Ok(())));
    }

    #[track_caller]
    fn expect_ticket_and_create(&mut self) -> Ticket {
        let action = self.next_action();
        let Some(Action::OpenTicket(ticket)) = action else { panic!("{action:?}") };
        self.acknowledge_ticket(&ticket);
        ticket
    }

    #[track_caller]
    fn expect_listing(&mut self) {
        let action = self.next_action();
        assert_matches!(action, Some(Action::ListTickets { .. }));
    }

    #[track_caller]
    fn expect_listing_and_return(&mut self, tickets: &[Ticket]) {
        self.expect_listing();
        self.respond(Response::Tickets(Ok(listed(tickets))));
    }

    #[track_caller]
    fn expect_listing_and_deny(&mut self) {
        self.expect_listing();
        self.respond(Response::Tickets(Err(Error::new(ErrorKind::PermissionDenied, "denied"))));
    }

    #[track_caller]
    fn expect_write_and_refuse(&mut self, winner: &Record) {
        self.expect_write();
        let read = self.read_of(winner);
        self.respond(Response::Write(WriteOutcome::Conflict(read)));
    }

    /// Expects the machine to close the ticket `expected`, and returns whether it also deletes it.
    #[track_caller]
    fn expect_closing(&mut self, expected: &Ticket) -> bool {
        let action = self.next_action();
        let Some(Action::CloseTicket { ticket, deletes }) = action else { panic!("{action:?}") };
        assert_eq!(&ticket, expected);
        self.env.tickets.remove(&ticket.id);
        deletes
    }
}

/// A read-write lock that another process holds for writing.
fn held_by_a_writer() -> Record {
    let mut record = held_by_another();
    record.kind = Kind::RwLock;
    record
}

/// A request for a read-write lock.
fn fair_request(mode: Mode) -> AcquireRequest {
    let mut request = request(1, Wait::Forever);
    request.kind = Kind::RwLock;
    request.access.mode = mode;
    request.access.queue = true;
    // This host's name might be too long for a ticket's name.
    Arc::get_mut(&mut request.config).unwrap().owner = Owner::default();
    request
}

/// The ticket of another process that arrived `number` seconds after `START`.
fn later_ticket(number: u32, mode: Mode) -> Ticket {
    let since = later(SECOND * number).wall;
    Ticket::new(since, id(100 + u128::from(number)), TTL, mode, 1, &Owner::default())
}

/// The ticket of a writer in another process that arrived `number` seconds before `START`.
fn earlier_ticket(number: u32) -> Ticket {
    let since = START.wall.minus(SECOND * number);
    Ticket::new(since, id(200 + u128::from(number)), TTL, Mode::Exclusive, 1, &Owner::default())
}

/// Enough readers to make a crowd, which is more than four holders.
fn crowd() -> Vec<Ticket> {
    (1..=5).map(|number| later_ticket(number, Mode::Shared)).collect()
}

#[test]
fn release_of_a_wanted_lock_admits_the_first_waiter_in_the_same_write() {
    let (mut talk, guard, mut record) = Conversation::holding();
    let queue = [1, 2].map(|number| later_ticket(number, Mode::Exclusive));
    record.wanted_since = Some(queue[0].since);

    talk.machine.release(guard, ReleaseKind::Release).unwrap();
    talk.expect_write_and_refuse(&record);
    talk.expect_listing_and_return(&queue);

    let record = talk.expect_write_and_apply();
    assert_eq!(record.history_entry(id(1)).unwrap().ended, EndReason::Released);
    assert_eq!(record.entry_from_ticket(queue[0].id).unwrap().token, token(9));
    assert_eq!(record.wanted_since, Some(queue[1].since));
    talk.expect_no_action();
}

#[test]
fn admitted_waiter_gets_its_guard_without_a_write() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);

    let grant = waiter.admit_with(&[]);

    assert_eq!((grant.entry, grant.token), (waiter.record.holders[0].id, token(9)));
    assert_eq!(grant.valid_from, START, "the lease is measured from the ticket's last write");
    assert_eq!(grant.ticket, None);
    waiter.talk.expect_no_action();
}

#[test]
fn renewal_of_a_ticket_does_not_count_for_an_entry_that_was_read_before_it() {
    let waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    let admission = waiter.record_after_admission(&[]);
    let FirstWaiter { mut talk, op, ticket, .. } = waiter;

    talk.sleep_until_timeout();
    talk.expect_read();
    let requested = talk.now;
    // An operator could break the entry while the response is in flight.
    talk.pass(SECOND * 5);
    talk.env.tickets.insert(ticket.id, talk.now);
    let read = talk.read_of(&admission);
    talk.respond(Response::Read(Ok(read)));

    assert_eq!(talk.expect_grant(op).valid_from, requested);
}

#[test]
fn admitted_waiter_gets_no_guard_while_its_own_renewal_is_ambiguous() {
    let waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    let admission = waiter.record_after_admission(&[]);
    let FirstWaiter { mut talk, op, ticket, .. } = waiter;

    // The ticket's renewal is late, so the waiter renews the entry before using it.
    talk.pass(TTL * 2 / 3);
    talk.expect_read_and_return(&admission);
    let renewal = talk.expect_write();
    talk.env.tickets.insert(ticket.id, talk.now);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));
    assert!(talk.reply_to(op).is_none());

    talk.sleep_until_timeout();
    talk.expect_read_and_return(&renewal.record);
    assert_eq!(talk.expect_grant(op).renewals, 1);
}

#[test]
fn release_is_answered_only_after_its_ticket_is_deleted() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    waiter.admit_with(&[]);
    let FirstWaiter { mut talk, op, ticket, .. } = waiter;

    let release = talk.machine.release(op, ReleaseKind::Release).unwrap();
    talk.expect_listing_and_return(std::slice::from_ref(&ticket));
    assert!(talk.expect_write_and_apply().holders.is_empty());
    assert!(talk.expect_closing(&ticket));
    assert!(talk.reply_to(release).is_none());

    talk.respond(Response::TicketClosed { id: ticket.id, has_ended: true });
    assert_matches!(talk.reply_to(release), Some(Reply::Released(ReleaseOutcome::Released)));
}

#[test]
fn first_waiter_admits_a_crowd_with_its_own_acquisition() {
    let writer = later_ticket(6, Mode::Exclusive);
    let mut behind = crowd();
    behind.extend([writer.clone(), later_ticket(7, Mode::Shared)]);
    let FirstWaiter { mut talk, op, ticket, record } = FirstWaiter::new(Mode::Shared, &behind);

    talk.sleep_until_timeout();
    talk.expect_read_and_return(&without_first_holder(&record));

    let record = talk.expect_write_and_apply();
    let mut expected = vec![ticket.id];
    expected.extend(crowd().iter().map(|reader| reader.id));
    let under: Vec<_> = record.holders.iter().filter_map(HolderEntry::ticket_id).collect();
    assert_eq!(under, expected);
    assert_eq!(record.wanted_since, Some(writer.since));
    assert_eq!(talk.expect_grant(op).ticket, Some(ticket.id));
}

#[test]
fn lost_leases_under_a_ticket_are_removed_even_if_the_users_clock_panics() {
    let mut waiter = FirstWaiter::new(Mode::Shared, &crowd());
    waiter.admit_with(&crowd());
    let FirstWaiter { mut talk, op, ticket, record } = waiter;
    talk.begin(AcquireRequest { id: id(99), ..fair_request(Mode::Shared) });
    talk.expect_read_and_return(&record);
    let mut queue = crowd();
    queue.push(ticket.clone());
    talk.expect_listing_and_return(&queue);
    let both = talk.expect_write_and_apply();
    assert_eq!(both.entry(id(99)).unwrap().ticket_id(), Some(ticket.id));
    talk.events();

    talk.env.has_expired = true;
    talk.env.panicking_guard = Some(op);
    assert!(catch_unwind(AssertUnwindSafe(|| talk.next_action())).is_err());
    talk.env.panicking_guard = None;

    assert!(!talk.expect_write().record.has_entry_under(ticket.id));
}

#[test]
fn second_admission_of_a_ticket_does_not_continue_the_lease_from_its_first() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    waiter.admit_with(&[]);

    // The entry is gone from both holders and history, but an old listing still shows the ticket.
    let forgotten = Record::free(Kind::RwLock, 1, token(50));
    let again = admitted(&forgotten, std::slice::from_ref(&waiter.ticket));
    waiter.talk.sleep_until_timeout();
    waiter.talk.expect_write_and_refuse(&again);

    assert!(waiter.talk.events().iter().any(|event| matches!(event, Event::Lost(..))));
    waiter.talk.expect_closing(&waiter.ticket);
    waiter.talk.expect_no_action();
}

#[test]
fn waiter_that_gives_up_while_it_is_admitted_leaves_nothing_behind() {
    let waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    let admission = waiter.record_after_admission(&[]);
    let FirstWaiter { mut talk, op, ticket, .. } = waiter;

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));
    talk.expect_listing();
    assert!(talk.expect_closing(&ticket));
    talk.respond(Response::Tickets(Ok(listed(&[]))));
    talk.expect_write_and_refuse(&admission);

    let record = talk.expect_write_and_apply();
    assert!(record.holders.is_empty());
    assert_eq!(record.history.last().unwrap().ended, EndReason::Abandoned);
    assert!(talk.machine.has_unflushed_writes());

    talk.respond(Response::TicketClosed { id: ticket.id, has_ended: true });
    talk.expect_no_action();
    assert!(!talk.machine.has_unflushed_writes());
}

#[test]
fn waiter_that_gives_up_while_it_is_admitted_has_priority_while_its_cleanup_keeps_losing() {
    let waiter = FirstWaiter::new(Mode::Shared, &[]);
    let admission = waiter.record_after_admission(&[]);
    let FirstWaiter { mut talk, op, ticket, .. } = waiter;
    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));
    talk.expect_listing();
    talk.expect_closing(&ticket);
    talk.respond(Response::Tickets(Ok(listed(&[]))));

    let mut conflicts = 0;
    let priority = loop {
        assert!(conflicts <= 2 * MAX_CONFLICTS, "it would go on losing for ever");
        match talk.next_action() {
            Some(Action::OpenTicket(ticket)) => break ticket,
            Some(Action::Write(_)) => {
                let read = talk.read_of(&admission);
                talk.respond(Response::Write(WriteOutcome::Conflict(read)));
                conflicts += 1;
            }
            Some(other) => panic!("{other:?}"),
            None => talk.sleep_until_timeout(),
        }
    };

    assert!(priority.has_priority());
    talk.acknowledge_ticket(&priority);

    // Another process removes the entry, so nothing is left to write.
    talk.sleep_until_timeout();
    talk.expect_write_and_refuse(&without_first_holder(&admission));
    assert!(talk.expect_closing(&priority));
}

#[test]
fn first_waiter_that_gives_up_passes_wanted_since_to_one_that_has_come_since_its_listing() {
    let FirstWaiter { mut talk, op, ticket, .. } = FirstWaiter::new(Mode::Exclusive, &[]);
    let next = later_ticket(1, Mode::Exclusive);

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));
    talk.expect_listing();
    talk.expect_closing(&ticket);
    talk.respond(Response::Tickets(Ok(listed(&[ticket, next.clone()]))));

    assert_eq!(talk.expect_write_and_apply().wanted_since, Some(next.since));
}

#[test]
fn first_waiter_that_gives_up_writes_only_once_if_the_next_has_the_same_time() {
    let FirstWaiter { mut talk, op, ticket, .. } = FirstWaiter::new(Mode::Exclusive, &[]);
    let next = Ticket::new(ticket.since, id(100), TTL, Mode::Exclusive, 1, &Owner::default());

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));
    talk.expect_listing();
    talk.expect_closing(&ticket);
    talk.respond(Response::Tickets(Ok(listed(&[next]))));

    assert_eq!(talk.expect_write_and_apply().wanted_since, Some(ticket.since));
    talk.expect_no_action();
}

#[test]
fn holder_in_a_crowd_releases_by_deleting_its_ticket() {
    for (has_ended, expected) in
        [(true, ReleaseOutcome::Released), (false, ReleaseOutcome::Unconfirmed)]
    {
        let mut waiter = FirstWaiter::new(Mode::Shared, &[]);
        waiter.admit_with(&crowd());
        let FirstWaiter { mut talk, op, ticket, .. } = waiter;

        let release = talk.machine.release(op, ReleaseKind::Release).unwrap();
        assert!(talk.expect_closing(&ticket));
        talk.expect_no_action();
        assert!(talk.reply_to(release).is_none());

        talk.respond(Response::TicketClosed { id: ticket.id, has_ended });
        assert_matches!(talk.reply_to(release), Some(Reply::Released(got)) if got == expected);
    }
}

#[test]
fn priority_ticket_is_given_up_once_the_release_needs_no_write_any_more() {
    let mut waiter = FirstWaiter::new(Mode::Shared, &[]);
    waiter.admit_with(&crowd());
    let FirstWaiter { mut talk, op: first, ticket, record } = waiter;
    let second = talk.begin(reader(2));
    talk.expect_read_and_return(&record);
    talk.expect_listing_and_return(&[crowd(), vec![ticket.clone()]].concat());
    let record = talk.expect_write_and_apply();
    talk.expect_grant(second);

    // The second reader still needs the ticket, so the first has to write the record to release.
    talk.release(first);
    for _ in 0..MAX_CONFLICTS {
        talk.expect_write_and_refuse(&record);
    }
    talk.sleep_until_timeout();
    talk.expect_write();
    let priority = talk.expect_ticket_and_create();
    assert!(priority.has_priority());

    talk.release(second);
    talk.begin(reader(3));
    let read = talk.read_of(&record);
    talk.respond(Response::Write(WriteOutcome::Conflict(read)));

    let closes_priority =
        |action| matches!(action, Action::CloseTicket { ticket, .. } if ticket == priority);
    assert!(std::iter::from_fn(|| talk.next_action()).any(closes_priority));
}

#[test]
fn priority_ticket_stays_between_two_manual_renewals() {
    let mut manual = request(1, Wait::Forever);
    Arc::get_mut(&mut manual.config).unwrap().renew_every = None;
    let mut talk = Conversation::new();
    let guard = talk.begin(manual);
    talk.expect_read_and_return(&free());
    let record = talk.expect_write_and_apply();
    talk.expect_grant(guard);

    let renewal = talk.machine.submit(guard, LeaseOp::Renew(None)).unwrap();
    let mut has_priority_ticket = false;
    let mut conflicts = 0;
    while !talk.events().iter().any(|it| matches!(it, Event::Reply(op, Err(_)) if *op == renewal)) {
        conflicts += 1;
        assert!(conflicts <= 1000, "the renewal never gives up");
        if talk.next_action().is_none() {
            talk.sleep_until_timeout();
            talk.expect_write();
        }
        if !has_priority_ticket && let Some(Action::OpenTicket(ticket)) = talk.next_action() {
            talk.acknowledge_ticket(&ticket);
            has_priority_ticket = true;
        }
        let read = talk.read_of(&record);
        talk.respond(Response::Write(WriteOutcome::Conflict(read)));
    }

    assert!(has_priority_ticket);
    talk.expect_no_action();
}

#[test]
fn lost_lease_leaves_its_ticket_to_expire() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    waiter.admit_with(&[]);

    waiter.talk.env.has_expired = true;

    assert!(!waiter.talk.expect_closing(&waiter.ticket));
    waiter.talk.expect_no_action();
}

#[test]
fn lost_lease_deletes_its_ticket_if_a_renewal_in_flight_moves_the_entry_off_it() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    waiter.admit_with(&[]);
    let FirstWaiter { mut talk, ticket, .. } = waiter;
    talk.sleep_until_timeout();
    assert_eq!(talk.expect_write().record.holders[0].ticket, None);

    talk.env.has_expired = true;
    assert!(!talk.expect_closing(&ticket));
    talk.respond(Response::TicketClosed { id: ticket.id, has_ended: false });
    talk.expect_no_action();

    talk.acknowledge_write();
    assert!(talk.expect_closing(&ticket));
}

#[test]
fn broken_lease_leaves_its_ticket_to_expire() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    let entry = waiter.admit_with(&[]).entry;
    let FirstWaiter { mut talk, ticket, mut record, .. } = waiter;
    record.add_break(&PendingBreak { id: entry, by: None, reason: None });

    talk.sleep_until_timeout();
    talk.expect_write_and_refuse(&record);

    assert!(!talk.expect_closing(&ticket));
    talk.expect_no_action();
}

/// The machine in this test manages the ticket's own record, not the lock's.
#[test]
fn break_that_reaches_a_ticket_before_its_creation_is_acknowledged_is_reported() {
    let mut talk = Conversation::new();
    talk.begin(AcquireRequest { kind: Kind::Ticket, ..request(1, Wait::Forever) });
    let mut record = Record::clone(&talk.expect_write().record);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    record.breaks.push(PendingBreak { id: id(2), by: None, reason: None });
    talk.sleep_until_timeout();
    talk.expect_read_and_return(&record);

    let is_break =
        |event: &Event| matches!(event, Event::BreaksSeen(seen) if *seen == record.breaks);
    assert!(talk.events().iter().any(is_break));
}

#[test]
fn ticket_that_others_end_before_its_creation_is_acknowledged_is_not_opened_again() {
    let mut talk = Conversation::new();
    let op = talk.begin(AcquireRequest { kind: Kind::Ticket, ..request(1, Wait::Forever) });
    let created = Record::clone(&talk.expect_write().record);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    talk.sleep_until_timeout();
    talk.expect_read_and_return(&ticket::end(&created, talk.now.wall));

    talk.expect_no_action();
    assert_matches!(talk.events()[..], [Event::Reply(failed, Err(_))] if failed == op);
}

#[test]
fn ticket_stays_until_the_renewal_that_leaves_it_is_acknowledged() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    waiter.admit_with(&[]);
    let FirstWaiter { mut talk, ticket, .. } = waiter;

    talk.sleep_until_timeout();
    assert_eq!(talk.expect_write().record.holders[0].ticket, None);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    // The entry may still be under the ticket, so deleting the ticket would let the next waiter in.
    talk.sleep_until_timeout();
    talk.expect_write_and_apply();
    assert!(talk.expect_closing(&ticket));
}

#[test]
fn waiter_takes_a_new_ticket_if_listings_have_come_to_start_behind_its_own() {
    let mut talk = Conversation::new();
    talk.begin(fair_request(Mode::Exclusive));
    let mut record = held_by_a_writer();
    record.wanted_since = Some(START.wall.minus(SECOND));
    talk.expect_read_and_return(&record);
    let old = talk.expect_ticket_and_create();
    talk.expect_listing_and_return(std::slice::from_ref(&old));

    let start = START.wall.plus(SECOND);
    record.queue_from = Some(start);
    talk.sleep_until_timeout();
    talk.expect_read_and_return(&record);
    talk.expect_read_and_return(&record);

    let actions: Vec<_> = std::iter::from_fn(|| talk.next_action()).collect();
    assert!(actions.iter().any(|it| matches!(it, Action::OpenTicket(new) if new.since == start)));
    assert!(
        actions.iter().any(|it| matches!(it, Action::CloseTicket { ticket, .. } if *ticket == old))
    );
}

#[test]
fn holder_does_not_set_wanted_since_for_its_own_ticket() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&free());
    let late = talk.expect_write();
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));
    talk.pass(TTL / 2);
    talk.expect_read();
    talk.respond(talk.not_modified());
    let ticket = talk.expect_ticket_and_create();
    talk.expect_listing_and_return(&[ticket]);

    // The first write is applied after all. Its entry doesn't name the ticket, and needs a renewal.
    talk.expect_write_and_refuse(&late.record);

    assert_eq!(talk.expect_write_and_apply().wanted_since, None);
    talk.expect_grant(op);
}

#[test]
fn cleanup_outlasts_its_ticket_while_an_entry_with_its_own_lease_may_still_arrive() {
    let mut talk = Conversation::new();
    let op = talk.begin(fair_request(Mode::Shared));
    talk.expect_read_and_return(&without_first_holder(&held_by_a_writer()));
    let late = talk.expect_write();
    assert_eq!(late.record.holders[0].ticket_id(), None);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    // The second attempt finds a crowd, so it puts the entry under a ticket.
    talk.sleep_until_timeout();
    talk.expect_read();
    talk.respond(talk.not_modified());
    let ticket = talk.expect_ticket_and_create();
    talk.expect_listing_and_return(&crowd());
    assert_eq!(talk.expect_write().record.holders[0].ticket_id(), Some(ticket.id));

    talk.machine.cancel(op, &Context::new(talk.now, &mut talk.env));
    talk.expect_closing(&ticket);
    talk.respond(Response::Write(WriteOutcome::Unknown(unavailable())));

    let rewrite = talk.expect_write();
    assert_eq!(rewrite.expected, late.expected);
    assert!(rewrite.record.entry(id(1)).is_none());
}

#[test]
fn listing_resets_the_count_of_unlisted_turns_only_if_nobody_has_had_a_turn_since() {
    for (turns_since_listing, expected) in [(0, 0), (1, 4)] {
        let FirstWaiter { mut talk, record, .. } = FirstWaiter::new(Mode::Exclusive, &[]);
        let mut record = without_first_holder(&record);
        record.token = token(8 + turns_since_listing);
        record.unlisted_turns = 3;

        talk.sleep_until_timeout();
        talk.expect_read_and_return(&record);

        assert_eq!(talk.expect_write().record.unlisted_turns, expected);
    }
}

#[test]
fn single_attempt_does_not_chase_tickets_that_appear_ahead_of_it() {
    let (first, second) = (earlier_ticket(2), earlier_ticket(1));
    let mut record = free();
    record.wanted_since = Some(first.since);
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Try);
    talk.expect_read_and_return(&record);
    talk.expect_listing_and_return(std::slice::from_ref(&first));
    assert_matches!(talk.expect_query(), Query::CheckTickets { .. });

    let states = vec![(first, TicketState::Closed)];
    talk.respond(Response::Query(Ok(QueryResult::TicketsChecked(states))));
    talk.expect_listing_and_return(&[second]);

    talk.expect_no_action();
    assert_matches!(talk.reply_to(op), Some(Reply::Busy { .. }));
}

/// Makes a single attempt on `record`, whose holders have all deleted their tickets. Only `waiter`
/// is still in the queue, ahead of the caller.
fn attempt_after_a_crowd_has_left(
    request: AcquireRequest,
    record: &Record,
    waiter: &Ticket,
) -> (Conversation, OpId) {
    assert_eq!(record.holders.len(), crowd().len());
    let mut talk = Conversation::new();
    let op = talk.begin(AcquireRequest { wait: Wait::Try, ..request });
    talk.expect_read_and_return(record);
    talk.expect_listing_and_return(std::slice::from_ref(waiter));
    (talk, op)
}

impl Conversation {
    /// Expects a read of exactly the `expected` tickets, and reports each of them as `state`.
    #[track_caller]
    fn expect_ticket_reads(&mut self, expected: &[Ticket], state: TicketState) {
        let query = self.expect_query();
        let Query::CheckTickets { tickets, .. } = query else { panic!("{query:?}") };
        assert_eq!(tickets, expected);
        let states = tickets.into_iter().map(|ticket| (ticket, state)).collect();
        self.respond(Response::Query(Ok(QueryResult::TicketsChecked(states))));
    }
}

/// A ticket that stays alive for the rest of the test.
fn alive() -> TicketState {
    let until = START.boot.plus(TTL);
    TicketState::Open(TicketLiveness { until, renewed_by: until })
}

/// A single attempt at one of six permits. Five belong to a crowd that the listing doesn't show,
/// and an earlier waiter needs two. The crowd's tickets turn out to be in `state`.
fn attempt_beside_unlisted_permits(state: TicketState) -> (Conversation, OpId, Ticket) {
    let record = admitted(&Record::free(Kind::Semaphore, 6, token(7)), &crowd());
    let since = START.wall.minus(SECOND);
    let waiter = Ticket::new(since, id(200), TTL, Mode::Shared, 2, &Owner::default());
    let (mut talk, op) = attempt_after_a_crowd_has_left(permit(1, 6, Wait::Try), &record, &waiter);
    talk.expect_ticket_reads(&crowd(), state);
    (talk, op, waiter)
}

#[test]
fn permits_of_a_crowd_that_has_left_do_not_make_a_single_attempt_busy() {
    let (mut talk, op, _) = attempt_beside_unlisted_permits(TicketState::Closed);
    talk.expect_write_and_apply();
    talk.expect_grant(op);
}

/// A single attempt at one of six permits, after a crowd has shrunk to three holders. An earlier
/// waiter needs three. Returns before the listing, with the holders' tickets and the waiter's.
fn attempt_beside_the_rest_of_a_crowd() -> (Conversation, OpId, Vec<Ticket>, Ticket) {
    let mut record = admitted(&Record::free(Kind::Semaphore, 6, token(7)), &crowd());
    note_crowd(&mut record);
    record.holders.truncate(3);
    let since = START.wall.minus(SECOND);
    record.wanted_since = Some(since);
    let waiter = Ticket::new(since, id(200), TTL, Mode::Shared, 3, &Owner::default());

    let mut talk = Conversation::new();
    let op = talk.begin(permit(1, 6, Wait::Try));
    talk.expect_read_and_return(&record);
    (talk, op, crowd()[..3].to_vec(), waiter)
}

#[test]
fn last_entries_of_a_crowd_that_has_left_do_not_make_a_single_attempt_busy() {
    let (mut talk, op, holders, waiter) = attempt_beside_the_rest_of_a_crowd();
    talk.expect_listing_and_return(&[waiter]);
    talk.expect_ticket_reads(&holders, TicketState::Closed);
    talk.expect_write_and_apply();
    talk.expect_grant(op);
}

#[test]
fn last_holders_of_a_crowd_cost_no_reads_while_they_are_listed() {
    let (mut talk, op, holders, _) = attempt_beside_the_rest_of_a_crowd();
    talk.expect_listing_and_return(&holders);
    talk.expect_write_and_apply();
    talk.expect_grant(op);
}

#[test]
fn unlisted_permits_that_are_still_held_keep_a_single_attempt_from_overtaking() {
    let (mut talk, op, waiter) = attempt_beside_unlisted_permits(alive());
    talk.expect_ticket_reads(&[waiter], alive());
    talk.expect_no_action();
    assert_matches!(talk.reply_to(op), Some(Reply::Busy { .. }));
}

#[test]
fn reader_behind_a_waiting_writer_reads_no_tickets_of_a_crowd_that_has_left() {
    let record = admitted(&Record::free(Kind::RwLock, 1, token(7)), &crowd());
    let writer = earlier_ticket(1);
    let (mut talk, op) = attempt_after_a_crowd_has_left(reader(1), &record, &writer);
    talk.expect_ticket_reads(&[writer], alive());
    talk.expect_no_action();
    assert_matches!(talk.reply_to(op), Some(Reply::Busy { .. }));
}

/// Returns whether the second waiter for `record` lists the queue again within 20 seconds if
/// nothing changes. Its first listing shows the ticket ahead of it with this `age`.
fn second_waiter_lists_again(mut record: Record, age: Option<Duration>) -> bool {
    let ahead = earlier_ticket(60);
    record.wanted_since = Some(ahead.since);
    let mut talk = Conversation::new();
    talk.begin(fair_request(Mode::Exclusive));
    talk.expect_read_and_return(&record);
    talk.expect_ticket_and_create();
    talk.expect_listing();
    talk.respond(Response::Tickets(Ok(vec![ListedTicket { ticket: ahead.clone(), age }])));

    let until = START.boot.plus(takeover_delay(TTL));
    let open = TicketState::Open(TicketLiveness { until, renewed_by: until });
    while talk.now.boot < START.boot.plus(SECOND * 20) {
        match talk.next_action() {
            Some(Action::ListTickets { .. }) => return true,
            Some(Action::Read { .. }) => talk.respond(talk.not_modified()),
            Some(Action::Query(Query::CheckTickets { .. }, _)) => {
                let states = vec![(ahead.clone(), open)];
                talk.respond(Response::Query(Ok(QueryResult::TicketsChecked(states))));
            }
            Some(other) => panic!("{other:?}"),
            None => talk.sleep_until_timeout(),
        }
    }
    false
}

/// A ticket created later can still go ahead of ours, and its owner can die. If listings have no
/// ages, that ticket expires a TTL after we first see it.
#[test]
fn waiter_keeps_listing_only_where_listings_tell_no_ages() {
    assert!(second_waiter_lists_again(held_by_a_writer(), None));
    assert!(!second_waiter_lists_again(held_by_a_writer(), Some(Duration::ZERO)));
}

#[test]
fn waiter_for_a_free_lock_lists_again_once_the_ticket_ahead_may_look_expired() {
    let record = without_first_holder(&held_by_a_writer());

    assert!(second_waiter_lists_again(record.clone(), Some(TTL - SECOND * 5)));
    assert!(!second_waiter_lists_again(record, Some(Duration::ZERO)));
}

#[test]
fn waiter_that_removes_an_expired_holder_does_not_admit_the_silent_one_ahead() {
    let ahead = earlier_ticket(60);
    let mut talk = Conversation::new();
    talk.begin(fair_request(Mode::Exclusive));
    talk.expect_read_and_return(&held_by_a_writer());
    // The holder's lease runs out before the listing, so the listing is still recent when the
    // holder is removed.
    talk.pass(TTL * 2);
    let own = talk.expect_ticket_and_create();
    talk.expect_listing_and_return(&[ahead.clone(), own]);
    talk.expect_read();
    talk.respond(talk.not_modified());

    let written = talk.expect_write_and_apply();

    assert!(written.holders.is_empty(), "{written:?}");
    assert_eq!(written.wanted_since, Some(ahead.since));
}

#[test]
fn new_ticket_keeps_the_time_of_the_lost_one_although_the_stores_time_has_shifted() {
    let mut talk = Conversation::new();
    talk.begin(fair_request(Mode::Exclusive));
    let record = held_by_a_writer();
    talk.expect_read_and_return(&record);
    let ticket = talk.expect_ticket_and_create();
    talk.expect_listing_and_return(&[earlier_ticket(60), ticket.clone()]);
    let date = talk.now.wall.plus(SECOND * 10);
    let store_time = StoreTimeBounds::from_date(date, SECOND, talk.now.boot, talk.now.boot);

    // The waiter loses its ticket.
    talk.env.tickets.remove(&ticket.id);
    let new_ticket = loop {
        match talk.next_action() {
            Some(Action::OpenTicket(ticket)) => break ticket,
            Some(Action::CloseTicket { .. }) => {}
            Some(Action::Read { .. }) => {
                let read = Read { now: Some(store_time), ..*talk.read_of(&record) };
                talk.respond(Response::Read(Ok(read.into())));
            }
            other => panic!("{other:?}"),
        }
    };

    assert_eq!(new_ticket.since, ticket.since);
}

#[test]
fn priority_ticket_that_a_release_has_seen_makes_the_next_acquisition_list() {
    let mut waiter = FirstWaiter::new(Mode::Exclusive, &[]);
    waiter.admit_with(&[]);
    let FirstWaiter { mut talk, op, ticket, .. } = waiter;
    talk.machine.release(op, ReleaseKind::Release).unwrap();
    talk.expect_listing_and_return(&[Ticket::with_priority(START.wall, id(100), TTL)]);
    assert_eq!(talk.expect_write_and_apply().wanted_since, None, "the record does not show it");
    talk.expect_closing(&ticket);

    talk.begin(AcquireRequest { id: id(2), ..fair_request(Mode::Exclusive) });

    talk.expect_listing();
}

#[test]
fn update_uses_up_no_attempts_while_its_priority_ticket_is_being_created() {
    let mut talk = Conversation::new();
    let op = talk.machine.update(Update { may_take_priority: true, ..UPDATE });
    talk.expect_read_and_return(&held_by_another());

    for _ in 0..100 {
        talk.expect_write_and_refuse(&held_by_another());
    }

    assert!(talk.reply_to(op).is_none());
}

#[test]
fn fair_waiter_fails_if_it_may_not_list_the_queue() {
    let mut talk = Conversation::new();
    talk.begin(fair_request(Mode::Exclusive));
    talk.expect_read_and_return(&held_by_a_writer());
    let ticket = talk.expect_ticket_and_create();

    talk.expect_listing_and_deny();

    let events = talk.events();
    let [Event::Reply(_, Err(error))] = &events[..] else { panic!("{events:?}") };
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(error.hint().unwrap().contains(".leaselock/queue/"));
    assert!(talk.expect_closing(&ticket));
}

#[test]
fn caller_does_not_fail_by_a_listing_that_was_sent_before_it_asked() {
    let mut talk = Conversation::new();
    let earlier = talk.begin(fair_request(Mode::Exclusive));
    talk.expect_read_and_return(&held_by_a_writer());
    let ticket = talk.expect_ticket_and_create();
    talk.expect_listing();
    talk.machine.cancel(earlier, &Context::new(talk.now, &mut talk.env));
    talk.expect_closing(&ticket);
    let later = talk.begin(AcquireRequest { id: id(2), ..fair_request(Mode::Exclusive) });
    talk.expect_read_and_return(&held_by_a_writer());
    talk.expect_ticket_and_create();
    talk.expect_no_action();

    talk.respond(Response::Tickets(Err(Error::new(ErrorKind::PermissionDenied, "denied"))));

    assert!(talk.reply_to(later).is_none());
}

#[test]
fn plain_waiter_polls_if_it_may_not_list_the_queue() {
    let mut wanted = held_by_another();
    wanted.wanted_since = Some(START.wall.minus(SECOND));
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Forever);
    talk.expect_read_and_return(&wanted);
    let ticket = talk.expect_ticket_and_create();

    talk.expect_listing_and_deny();
    talk.expect_read_and_return(&wanted);
    assert!(talk.expect_closing(&ticket));

    talk.sleep_until_timeout();
    talk.expect_read_and_return(&without_first_holder(&wanted));
    talk.expect_write_and_apply();
    assert_eq!(talk.expect_grant(op).token, token(9));
}

//! Tests that a reply says whether the lock was busy, or the acquisition only lost races.

use super::*;

/// A read-write lock that is free, but whose queue must be listed before the next acquisition.
fn wanted_rwlock() -> Record {
    let mut record = Record::free(Kind::RwLock, 1, token(7));
    record.wanted_since = Some(earlier_ticket(1).since);
    record
}

fn reader_that_does_not_wait(number: u128) -> AcquireRequest {
    AcquireRequest { wait: Wait::Try, ..reader(number) }
}

/// The priority ticket of another process, taken at `since`.
fn priority(since: ClockReading) -> Ticket {
    Ticket::with_priority(since.wall, id(300), TTL)
}

impl Conversation {
    /// Plays a store that has `record` and the live tickets `queue`, and refuses every write.
    /// Returns the first action or reply for which `pick` returns a value.
    fn lose_until<T>(
        &mut self,
        record: &Record,
        queue: &[Ticket],
        pick: impl Fn(&mut Self, Option<&Action>) -> Option<T>,
    ) -> T {
        for _ in 0..5000 {
            let action = self.next_action();
            let picked = pick(self, action.as_ref());
            match action {
                Some(Action::Read { .. }) => {
                    let read = self.read_of(record);
                    self.respond(Response::Read(Ok(read)));
                }
                Some(Action::Write(_)) => {
                    let read = self.read_of(record);
                    self.respond(Response::Write(WriteOutcome::Conflict(read)));
                }
                Some(Action::Query(Query::CheckTickets { tickets, .. }, _)) => {
                    let states = tickets.into_iter().map(|ticket| (ticket, alive())).collect();
                    self.respond(Response::Query(Ok(QueryResult::TicketsChecked(states))));
                }
                Some(Action::ListTickets { .. }) => {
                    self.respond(Response::Tickets(Ok(listed(queue))));
                }
                Some(Action::OpenTicket(ticket)) => self.acknowledge_ticket(&ticket),
                Some(Action::CloseTicket { .. }) => {}
                Some(other) => panic!("{other:?}"),
                None if picked.is_some() => {}
                None => self.pass(self.timeout.expect("a timer is set").since(self.now.boot)),
            }
            if let Some(picked) = picked {
                return picked;
            }
        }
        panic!("the machine would go on for ever");
    }

    /// Loses every race until `op` gives up. Returns whether its reply is contended.
    fn lose_until_reply(&mut self, op: OpId, record: &Record, queue: &[Ticket]) -> bool {
        self.lose_until(record, queue, |talk, _| match talk.reply_to(op)? {
            Reply::Busy { is_contended, .. } => Some(is_contended),
            other => panic!("{other:?}"),
        })
    }
}

#[test]
fn attempt_that_only_loses_races_is_contended() {
    let timeout = Wait::Until(later(SECOND / 10).boot);
    for request in [request(1, Wait::Try), permit(1, 9, Wait::Try), permit(1, 9, timeout)] {
        let record = Record::free(request.kind, request.access.limit, token(7));
        let mut talk = Conversation::new();
        let op = talk.begin(request);

        assert!(talk.lose_until_reply(op, &record, &[]));
    }
}

#[test]
fn timeout_that_saw_the_lock_held_is_busy_although_it_ends_in_lost_races() {
    let mut talk = Conversation::new();
    let op = talk.acquire(1, Wait::Until(later(SECOND).boot));
    talk.expect_read_and_return(&held_by_another());
    talk.expect_no_action();

    talk.pass(SECOND);

    assert!(!talk.lose_until_reply(op, &without_first_holder(&held_by_another()), &[]));
}

#[test]
fn pause_for_a_priority_ticket_is_contended() {
    let mut talk = Conversation::new();
    let op = talk.begin(reader_that_does_not_wait(1));

    assert!(talk.lose_until_reply(op, &wanted_rwlock(), &[priority(START)]));
    assert_eq!(talk.now, later(SECOND * 2));
}

#[test]
fn pause_for_a_priority_ticket_ends_at_the_deadline() {
    let mut talk = Conversation::new();
    let deadline = later(SECOND / 2);
    let op = talk.begin(AcquireRequest { wait: Wait::Until(deadline.boot), ..reader(1) });

    assert!(talk.lose_until_reply(op, &wanted_rwlock(), &[priority(START)]));
    assert_eq!(talk.now, deadline);
}

#[test]
fn no_write_follows_a_lost_race_after_the_deadline() {
    let deadline = later(SECOND / 2);
    let request = permit(1, 9, Wait::Until(deadline.boot));
    let record = Record::free(request.kind, request.access.limit, token(7));
    let mut talk = Conversation::new();
    let op = talk.begin(request);

    talk.lose_until(&record, &[], |talk, action| {
        assert!(talk.now.boot < deadline.boot || !matches!(action, Some(Action::Write(_))));
        talk.reply_to(op)
    });

    assert_eq!(talk.now, deadline);
}

#[test]
fn waiting_writer_behind_a_priority_ticket_makes_the_lock_busy_at_once() {
    let mut talk = Conversation::new();
    let op = talk.begin(reader_that_does_not_wait(1));

    assert!(!talk.lose_until_reply(op, &wanted_rwlock(), &[priority(START), earlier_ticket(1)]));
    assert_eq!(talk.now, START);
}

#[test]
fn paused_task_makes_the_lock_busy_only_for_one_that_cannot_share_with_it() {
    for (mode, is_contended) in [(Mode::Shared, true), (Mode::Exclusive, false)] {
        let mut talk = Conversation::new();
        talk.begin(reader_that_does_not_wait(1));
        let op = talk.begin(AcquireRequest { id: id(2), wait: Wait::Try, ..fair_request(mode) });

        assert_eq!(talk.lose_until_reply(op, &wanted_rwlock(), &[priority(START)]), is_contended);
    }
}

#[test]
fn starved_reader_pauses_only_for_older_priority_tickets() {
    for (other, writes) in [(priority(START), false), (priority(later(TTL)), true)] {
        let mut talk = Conversation::new();
        talk.pass(SECOND);
        let op = talk.begin(reader_that_does_not_wait(1));
        talk.lose_until(&wanted_rwlock(), &[], |_, action| match action? {
            Action::OpenTicket(ticket) if ticket.has_priority() => Some(()),
            _ => None,
        });
        // Let the listing grow old, so that the next write needs another.
        talk.pass(SECOND * 5 / 2);

        let has_written = talk.lose_until(&wanted_rwlock(), &[other], |talk, action| {
            if matches!(action, Some(Action::Write(_))) {
                return Some(true);
            }
            talk.reply_to(op).map(|_| false)
        });

        assert_eq!(has_written, writes);
    }
}

//! The mutants: mistakes that others have made, or that are easy to make.

pub(crate) struct Mutant {
    pub(crate) name: &'static str,
    /// The faulty behaviour.
    pub(crate) what: &'static str,
    pub(crate) how: How,
}

pub(crate) enum How {
    /// Edits of the library's source.
    Library(&'static [Edit]),
    /// Edits that the simulation detects rarely or never. This test of `tests/it` does.
    Tested(&'static [Edit], &'static str),
    /// A fault of the simulated store: a value of the simulation's option `--mutant`.
    Store(&'static str),
}

impl How {
    pub(crate) const fn edits(&self) -> &'static [Edit] {
        match self {
            Self::Library(edits) | Self::Tested(edits, _) => edits,
            Self::Store(_) => &[],
        }
    }
}

/// Replaces a text that occurs exactly once in a file.
pub(crate) struct Edit {
    pub(crate) file: &'static str,
    pub(crate) from: &'static str,
    pub(crate) to: &'static str,
}

const fn library(name: &'static str, what: &'static str, edits: &'static [Edit]) -> Mutant {
    Mutant { name, what, how: How::Library(edits) }
}

const fn tested(
    name: &'static str,
    what: &'static str,
    test: &'static str,
    edits: &'static [Edit],
) -> Mutant {
    Mutant { name, what, how: How::Tested(edits, test) }
}

const fn store(name: &'static str, what: &'static str) -> Mutant {
    Mutant { name, what, how: How::Store(name) }
}

const fn edit(file: &'static str, from: &'static str, to: &'static str) -> Edit {
    Edit { file, from, to }
}

pub(crate) const ALL: &[Mutant] = &[
    library(
        "no-read-back",
        "a refused write counts as another process's write, without a read",
        &[
            edit(
                "src/storage/retry.rs",
                "|record| record.nonce == nonce",
                "|record| false && record.nonce == nonce",
            ),
            edit("crates/proto/src/machine/leases/held.rs", "written.is_same_write(found)", "false && written.is_same_write(found)"),
        ],
    ),
    tested(
        "resumed-from-response",
        "a resumed lease starts at the response to its renewal",
        "primitives::detached::resumed_lease_is_measured_from_before_its_write",
        &[edit(
            "src/primitives/detached.rs",
            "resume(config, entry, sent)",
            "resume(config, entry, client.store.clock.now())",
        )],
    ),
    library(
        "releases-any-holder",
        "the release of a detached lease ends the lease of any current holder",
        &[edit(
            "src/primitives/detached.rs",
            "match lock::release(",
            "let holder = current.holders.first().map_or(holder, |entry| entry.id);
            match lock::release(",
        )],
    ),
    library(
        "deadline-from-response",
        "a lease starts at the response to its write",
        &[
            edit("crates/proto/src/machine/mod.rs", "// Leases and acquisitions learn the outcome before", "let mut write = write;
        if write.source != WriteSource::Update { write.start.at = cx.now; }
        //"),
        ],
    ),
    library(
        "no-contender-margin",
        "a contender waits no longer than the TTL",
        &[edit("crates/proto/src/protocol/expiry/mod.rs", "ttl + ttl / 50 + Duration::from_millis(50)", "ttl")],
    ),
    library(
        "no-holder-margin",
        "a holder trusts its lease for the whole TTL",
        &[edit("crates/proto/src/protocol/expiry/mod.rs", "ttl / 10 * 9", "ttl")],
    ),
    library(
        "nonce-reused",
        "all writes of an acquisition have the same nonce",
        &[
            edit("crates/proto/src/machine/mod.rs", "Nonce::from_random(cx.env.rng().bits())", "match batch.mutations.first() {
                Some((id, _)) => id.to_string().replace('-', \"\").parse().expect(\"is hexadecimal\"),
                None => Nonce::from_random(cx.env.rng().bits()),
            }"),
        ],
    ),
    library(
        "release-by-delete",
        "a release deletes the record",
        &[
            edit("crates/proto/src/machine/mod.rs", "record.kind == Kind::Ticket && pending", "pending"),
        ],
    ),
    library(
        "renewal-recreates",
        "a renewal creates a deleted record again",
        &[edit(
            "src/driver/execute.rs",
            "if write.closes_ticket &&",
            "if matches!(&outcome, WriteOutcome::Conflict(read) if read.version.is_none())
                && write.record.holders.iter().any(|lease| lease.renewals > 0)
            {
                return store.compare_and_swap(key, None, &write.record, write.policy).await;
            }
            if write.closes_ticket &&",
        )],
    ),
    library(
        "timer-from-send",
        "a contender's timer starts when it sends the read",
        &[edit(
            "src/storage/mod.rs",
            "let result = self.transport.get_hedged(key, if_none_match, max_bytes, timeout).await;
        let received = self.clock.now().boot;",
            "let received = self.clock.now().boot;
        let result = self.transport.get_hedged(key, if_none_match, max_bytes, timeout).await;",
        )],
    ),
    library(
        "timer-not-reset",
        "a renewal does not restart a contender's timer",
        &[edit(
            "crates/proto/src/protocol/expiry/mod.rs",
            "renewals: entry.renewals",
            "renewals: 0",
        )],
    ),
    library(
        "trusted-until-release-acknowledged",
        "a holder trusts its lease until the store acknowledges the release",
        &[edit(
            "src/lease/guard.rs",
            "self.release_as(ReleaseKind::Release).await",
            "if self.is_held() {
                let (reply_to, reply) = oneshot::channel();
                let command = GuardCommand::Release(ReleaseKind::Release, Some(reply_to));
                Arc::clone(&self.backend).submit(command, Spawn::Inline);
                reply.await.unwrap_or(Ok(ReleaseOutcome::Unconfirmed))
            } else {
                self.release_as(ReleaseKind::Release).await
            }",
        )],
    ),
    library(
        "token-reset",
        "a new record starts at token 1",
        &[edit("src/driver/store_time.rs", "at_most.micros()", "at_most.micros() * 0")],
    ),
    store("reused-etag", "equal contents have equal ETags"),
    store("ignored-if-match", "the store ignores If-Match"),
    store("plain-delete", "a pruner deletes whatever version a record has by then"),
    library(
        "no-store-clock-margin",
        "a contender trusts the store's clock to the second",
        &[edit(
            "src/storage/clock.rs",
            "=> DATE_MARGIN,",
            "=> Duration::ZERO,",
        )],
    ),
    library(
        "unclear-write-ignored",
        "an abandoned acquisition does not undo its unclear write",
        &[
            edit("crates/proto/src/machine/cleanup.rs", "is_in_record || in_flight.has_ambiguous_write()", "is_in_record"),
        ],
    ),
    tested(
        "late-response-revives",
        "a late response to a renewal revives a lost lease",
        "faults::hazards::h11_answer_after_the_deadline_does_not_revive_the_lease",
        &[edit(
            "src/lease/state/lease_state.rs",
            "let has_ended = !inner.phase.is_live();",
            "let has_ended = inner.phase == LeasePhase::Released;",
        )],
    ),
    library(
        "overdue-is-held",
        "an overdue lease counts as held",
        &[edit(
            "src/lease/state/lease_state.rs",
            "is_held = inner.phase.is_held();",
            "is_held = inner.phase.is_live();",
        )],
    ),
    tested(
        "wall-clock-revives",
        "a wall clock that is set back makes an overdue lease held",
        "faults::late_renewals::wall_clock_that_is_set_back_does_not_make_an_overdue_lease_held",
        &[edit(
            "src/lease/state/lease_state.rs",
            "Basis::OwnRenewals => inner.phase == LeasePhase::Overdue,",
            "Basis::OwnRenewals => false,",
        )],
    ),
    tested(
        "old-renewal-revives",
        "a renewal from before a pause counts after the wall clock was set back",
        "faults::late_renewals::answer_from_before_a_pause_does_not_count_after_the_wall_clock_was_set_back",
        &[edit("src/lease/state/overdue.rs", "sent.boot > after", "sent.boot <= after")],
    ),
    tested(
        "work-polled-after-suspend",
        "work runs after a suspend until the library's timer has fired",
        "faults::pause::work_gets_no_step_after_a_suspend_that_no_timer_has_noticed",
        &[edit(
            "src/lease/state/watch.rs",
            "answer(this.phase()).map_or(",
            "answer(this.last_status().phase).map_or(",
        )],
    ),
    library(
        "extended-without-response",
        "a renewal without a response extends the lease",
        &[
            edit("crates/proto/src/machine/leases/mod.rs", "let Some(error) = error else { continue };", "if let WriteOutcome::Unknown(_) = outcome {
                outbox.emit(Event::Renewed(lease.guard(), cx.now));
            }
            let Some(error) = error else { continue };"),
        ],
    ),
    library(
        "first-write-forgotten",
        "a contender forgets the time of its first write when a later one is refused",
        &[
            edit("crates/proto/src/machine/acquire/pending.rs", "if !self.may_be_in_record() {\n            self.presence", "if true {
            self.presence"),
        ],
    ),
    library(
        "id-kept",
        "an acquisition keeps its id although it may have been removed from the record",
        &[
            edit("crates/proto/src/machine/acquire/pending.rs", "self.request.id = self.id().next_incarnation(cx.env.rng().bits());", ""),
        ],
    ),
    library(
        "result-ignored",
        "work runs again although its result is on record",
        &[edit(
            "crates/proto/src/protocol/lock.rs",
            "&& !is_result_expired(",
            "&& false && !is_result_expired(",
        )],
    ),
    tested(
        "result-of-another-run",
        "a run records its result after another run has taken over",
        "primitives::once::run_with_a_stopped_clock_cannot_record_after_a_takeover",
        &[edit("crates/proto/src/protocol/once.rs", "current.entry(id)?;", "current.holders.first()?;")],
    ),
    tested(
        "finished-work-runs-again",
        "a caller runs work whose success its own process is still recording",
        "faults::once_recording::duplicate_in_the_same_process_does_not_repeat_work_that_is_being_recorded",
        &[edit("src/primitives/once/success.rs", "if success.has_outlived_retention(target) ||", "if true ||")],
    ),
    library(
        "success-for-a-later-period",
        "a success that has lost its entry is recorded for whichever period has begun",
        &[
            edit(
                "crates/proto/src/protocol/once.rs",
                "if current.period_start() != period {",
                "if false && current.period_start() != period {",
            ),
            edit(
                "src/primitives/once/success.rs",
                "record.period_start() != self.period",
                "false && record.period_start() != self.period",
            ),
        ],
    ),
    library(
        "store-clock-wins",
        "a call goes by the store's clock if its own is far from that",
        &[edit(
            "src/primitives/once/periods.rs",
            "return Ok(own.max(by_store));\n    }",
            "return Ok(own.max(by_store));\n    } else if true { return Ok(by_store); }",
        )],
    ),
    library(
        "busy-ends-recording",
        "a success that has lost its entry is given up if anybody holds the key",
        &[edit(
            "src/primitives/once/success.rs",
            "if !self.is_superseded(target) =>",
            "if false && !self.is_superseded(target) =>",
        )],
    ),
    library(
        "unbegun-periods-not-missed",
        "a period in which nobody has called does not count as missed",
        &[edit("crates/proto/src/protocol/period.rs", "count_since(previous.end)", "if true { 0 } else { count_since(previous.end) }")],
    ),
    library(
        "plain-hold-is-attempt",
        "a plain hold of a key that goes wrong counts as an attempt",
        &[edit(
            "crates/proto/src/record/document.rs",
            "if hold.is_run && hold.ended.may_be_half_done()",
            "if (hold.is_run || true && self.kind == Kind::Once) && hold.ended.may_be_half_done()",
        )],
    ),
    library(
        "plain-hold-prolongs-result",
        "a retention counts from the last write of a plain holder",
        &[edit(
            "crates/proto/src/protocol/expiry/mod.rs",
            "done.written_by_store(store.last_modified)",
            "if true { store.last_modified } else { done.written_by_store(store.last_modified) }",
        )],
    ),
    library(
        "no-retention-margin",
        "a result expires without a margin for the store's clock",
        &[edit(
            "crates/proto/src/protocol/expiry/mod.rs",
            "when_older_than(retention,",
            "when_older_than(retention.saturating_sub(store.margin),",
        )],
    ),
    library(
        "several-locks-need-one",
        "a guard of several locks is held while one of them is held",
        &[edit("src/primitives/lock_all.rs", "self.guards.iter().all(", "self.guards.iter().any(")],
    ),
    library(
        "claim-skipped",
        "a holder reads an object for an update without writing its token first",
        &[edit(
            "src/fencing/fence.rs",
            "Claim::Write(metadata) => metadata,",
            "Claim::Write(_) if current.is_some() => return Ok(self.claimed(path, current.unwrap())),
            Claim::Write(metadata) => metadata,",
        )],
    ),
    library(
        "no-padding",
        "a claim changes only metadata although ETags are digests of bodies",
        &[edit(
            "src/storage/objects.rs",
            "let needs_padding = self.may_pad",
            "let needs_padding = false && self.may_pad",
        )],
    ),
    tested(
        "write-ids-ignored",
        "a write that landed and was overwritten counts as refused",
        "primitives::fencing::put_before_a_later_claim_succeeds_only_if_it_was_applied",
        &[edit(
            "crates/proto/src/protocol/fencing.rs",
            "if listed.contains(&write_id) {",
            "if false && listed.contains(&write_id) {",
        )],
    ),
    library(
        "ticket-not-ended",
        "a contender takes over a lease under an expired ticket without ending the ticket",
        &[edit(
            "src/driver/ticket_probe.rs",
            "record.replace(&snapshot, ended, update)",
            "true || record.replace(&snapshot, ended, update)",
        )],
    ),
    tested(
        "lost-ticket-kept",
        "a waiter that has lost its ticket takes no new one",
        "primitives::contention::waiter_that_lost_its_ticket_takes_a_new_one_for_the_same_place",
        &[edit(
            "crates/proto/src/machine/acquire/pending.rs",
            "is_lost(ticket) || does_without",
            "does_without",
        )],
    ),
    library(
        "lease-under-ticket-by-time",
        "a lease under a ticket expires by the time since its acquisition",
        &[edit(
            "crates/proto/src/protocol/admission/mod.rs",
            "if entry.own_ttl().is_some() {",
            "if true {",
        )],
    ),
    library(
        "break-without-ticket",
        "a break of a lease under a ticket does not tell the ticket",
        &[edit(
            "src/admin/break_lease/breaker.rs",
            "ticket::add_breaks(open, breaks)",
            "ticket::add_breaks(open, &breaks[..0])",
        )],
    ),
    tested(
        "ticket-loss-unreported",
        "a guard does not report the loss of its ticket",
        "faults::regressions::guard_is_lost_with_its_ticket_before_the_deadline",
        &[edit(
            "src/lease/state/lease_state.rs",
            "LeasePhase::Lost(reason) => Some(reason.clone()),",
            "LeasePhase::Lost(_) => None,",
        )],
    ),
    tested(
        "ticket-loss-hidden-by-change",
        "a watcher misses the loss of the ticket just before another change",
        "faults::regressions::watch_of_a_lock_reports_the_loss_of_its_ticket",
        &[edit(
            "src/lease/state/watch.rs",
            "state.refresh();
        self.seen =",
            "self.seen =",
        )],
    ),
    library(
        "token-not-advanced-by-handoff",
        "a hand-off inside a process keeps the token",
        &[edit("crates/proto/src/protocol/admission/handoff.rs", "        self.last_token = self.last_token.next();\n", "")],
    ),
    library(
        "tokens-not-reserved",
        "a hand-off uses a token that no write has reserved",
        &[edit(
            "crates/proto/src/protocol/admission/handoff.rs",
            "        if self.last_token >= self.reserved {",
            "        if false && self.last_token >= self.reserved {",
        )],
    ),
    library(
        "failed-reservation-believed",
        "a hand-off uses tokens although the write that reserves them has failed",
        &[
            edit("crates/proto/src/machine/leases/mod.rs", "lease.on_write_failed(mutation, error, cx.now.boot, outbox);", "if let Mutation::ReserveTokens { .. } = mutation {
                    lease.on_tokens_reserved(&write.record);
                    continue;
                }
                lease.on_write_failed(mutation, error, cx.now.boot, outbox);"),
            edit("crates/proto/src/machine/leases/held.rs", "    fn on_tokens_reserved(", "    pub(super) fn on_tokens_reserved("),
            edit("crates/proto/src/machine/leases/held.rs", "!self.entry.has_ambiguous_renewal;", "true;"),
        ],
    ),
    library(
        "endless-handoffs",
        "a process does not release a lock while it has waiters of its own",
        &[edit(
            "crates/proto/src/protocol/admission/handoff.rs",
            ">= batch_time;",
            ">= batch_time * 1000;",
        )],
    ),
    library(
        "handoff-after-loss",
        "a process hands off a lost lease",
        &[
            edit("crates/proto/src/machine/leases/mod.rs", "Some(reason) => {", "Some(_) if lease.hands_off_to(lease.config()) && !lease.is_releasing() => {
                    lease.begin_release(outbox.next_op(), ReleaseKind::Release);
                    return None;
                }
                Some(reason) => {"),
            edit("crates/proto/src/machine/leases/held.rs", " && self.is_healthy(cx)", ""),
        ],
    ),
    tested(
        "lease-restarted-by-handoff",
        "a hand-off restarts the lease",
        "primitives::handoff::handoff_keeps_the_deadline",
        &[
            edit("crates/proto/src/machine/mod.rs", "self.outbox.emit(Event::Ended(lease.guard()));", "self.outbox.emit(Event::Ended(lease.guard()));
                lease.valid_from = cx.now;"),
            edit("crates/proto/src/machine/leases/held.rs", "    valid_from: ClockReading,\n    ///", "    pub(crate) valid_from: ClockReading,
    ///"),
        ],
    ),
    library(
        "queue-misses-loss",
        "the waiters in a process do not learn that their shared lease is lost",
        &[
            edit("crates/proto/src/machine/mod.rs", "let cleanup = self.leases.advance(", "self.leases.ignores_losses = !self.handoff.is_empty();
                let cleanup = self.leases.advance("),
            edit("crates/proto/src/machine/leases/mod.rs", "leases: Vec<HeldLease>,", "leases: Vec<HeldLease>, pub(super) ignores_losses: bool,"),
            edit("crates/proto/src/machine/leases/mod.rs", ".loss(lease.guard())", ".loss(lease.guard()).filter(|_| !self.ignores_losses)"),
        ],
    ),
    library(
        "release-without-token",
        "a release grants the lock to the next waiter under the old token",
        &[edit(
            "crates/proto/src/protocol/admission/queue.rs",
            "record.token = record.token.next();",
            "",
        )],
    ),
    library(
        "readers-pass-writers",
        "readers overtake waiting writers",
        &[edit(
            "crates/proto/src/machine/acquire/decide/turn.rs",
            "self.acquire.request().access.queue || self.queue.is_usable(cx.now.boot)",
            "let request = self.acquire.request();
            let is_reader = request.kind == Kind::RwLock && request.access.mode == Mode::Shared;
            !is_reader && (request.access.queue || self.queue.is_usable(cx.now.boot))",
        )],
    ),
    library(
        "permits-not-counted",
        "a semaphore does not count its permits",
        &[edit(
            "crates/proto/src/record/document.rs",
            "u64::from(permits) <= u64::from(self.limit)",
            "u64::from(permits) > 0",
        )],
    ),
    library(
        "writers-beside-readers",
        "a writer enters while readers hold the lock",
        &[edit(
            "crates/proto/src/record/document.rs",
            "Mode::Exclusive => self.holders.is_empty(),",
            "Mode::Exclusive => self.holders.iter().all(|entry| entry.mode == Mode::Shared),",
        )],
    ),
    tested(
        "dead-waiters-kept",
        "a waiter with an expired ticket keeps its place in the queue",
        "primitives::crowds::dead_waiters_cost_one_ttl_together_and_their_tickets_are_deleted",
        &[
            edit(
                "crates/proto/src/protocol/admission/queue.rs",
                "self.time_left() == Some(Duration::ZERO)",
                "false",
            ),
            edit(
                "crates/proto/src/machine/mod.rs",
                "TicketState::Ended => self.queue.on_dead_ticket(ticket),",
                "TicketState::Ended => {}",
            ),
        ],
    ),
    tested(
        "ticket-left",
        "a cancelled waiter leaves its ticket in the queue",
        "primitives::crowds::queue_goes_on_after_a_stale_listing_has_admitted_a_waiter_that_left",
        &[edit(
            "crates/proto/src/machine/queueing/tickets.rs",
            "must_expire: false,",
            "must_expire: true,",
        )],
    ),
    tested(
        "admitted-lease-from-read",
        "an admitted waiter counts its lease from the read that showed its entry",
        "primitives::contention::lease_from_the_queue_is_measured_from_its_ticket_and_leaves_it_with_a_renewal",
        &[edit(
            "crates/proto/src/machine/acquire/pending.rs",
            "if is_older { renewed } else { self.snapshot_requested }",
            "cx.now",
        )],
    ),
    tested(
        "renewal-stays-under-ticket",
        "the first renewal leaves an entry under its ticket",
        "primitives::contention::lease_from_the_queue_is_measured_from_its_ticket_and_leaves_it_with_a_renewal",
        &[edit(
            "crates/proto/src/machine/leases/held.rs",
            "renewal.leaves_ticket = true;",
            "",
        )],
    ),
    tested(
        "dead-ticket-left",
        "a writer passes over the ticket of a dead waiter, but does not delete it",
        "primitives::crowds::dead_waiters_cost_one_ttl_together_and_their_tickets_are_deleted",
        &[edit(
            "src/driver/tickets.rs",
            "store.delete_ended_ticket(record.key(), version, timeout).await",
            "let _ = version; Ok(())",
        )],
    ),
    library(
        "listing-proves-end",
        "a holder whose ticket a listing does not show counts as gone, without a read",
        &[
            edit(
                "crates/proto/src/machine/acquire/decide/turn.rs",
                "// In a crowd, one listing saves us",
                "if let Some(listing) = self.queue.listing() {
                    for ticket in record.holders.iter().filter_map(HolderEntry::ticket_id) {
                        if listing.all().all(|listed| listed.ticket.id != ticket) {
                            assume_gone.push(ticket);
                        }
                    }
                }
                //",
            ),
            edit(
                "crates/proto/src/machine/acquire/decide/turn.rs",
                "let mut assume_alive =",
                "let mut assume_gone = Vec::new(); let mut assume_alive =",
            ),
            edit(
                "crates/proto/src/machine/acquire/decide/turn.rs",
                "        statuses\n    }",
                "for id in assume_gone { statuses.entry(id).or_insert(TicketStatus::Closed); } statuses }",
            ),
        ],
    ),
    library(
        "shared-ticket-deleted-early",
        "a task releases by deleting a ticket under which other tasks still work",
        &[edit(
            "crates/proto/src/machine/leases/mod.rs",
            "!are_all_ready || ",
            "",
        )],
    ),
    tested(
        "broken-ticket-deleted",
        "a broken holder deletes its ticket before its work has stopped",
        "primitives::crowds::next_waiter_follows_a_broken_holder_from_the_queue_only_after_it_has_stopped",
        &[edit(
            "crates/proto/src/machine/queueing/tickets.rs",
            "TicketEnd::Lost => own.must_expire = true,",
            "TicketEnd::Lost => {}",
        )],
    ),
    tested(
        "unused-entry-counts-as-hold",
        "the entry of a waiter that had left is recorded as a released hold",
        "primitives::crowds::queue_goes_on_after_a_stale_listing_has_admitted_a_waiter_that_left",
        &[edit(
            "crates/proto/src/protocol/admission/mod.rs",
            "else { EndReason::Abandoned }",
            "else { EndReason::Released }",
        )],
    ),
    tested(
        "failure-handed-off",
        "a lease whose work has failed is handed off, so that nobody learns of the failure",
        "primitives::outcomes::failure_is_not_lost_in_a_hand_off",
        &[edit(
            "crates/proto/src/machine/leases/held.rs",
            "ReleaseKind::Explained(_) => false,",
            "ReleaseKind::Explained(_) => true,",
        )],
    ),
    library(
        "waiters-admitted-without-room",
        "a write admits all shared waiters, even beyond a semaphore's limit",
        &[edit(
            "crates/proto/src/protocol/admission/queue.rs",
            "let must_wait = !record.has_room(ticket.mode, ticket.permits)",
            "let must_wait = !record.has_room(ticket.mode, ticket.permits) && (record.kind != Kind::Semaphore)",
        )],
    ),
    tested(
        "last-waiter-first",
        "waiters are admitted in the reverse order of their arrival",
        "primitives::crowds::crowd_gets_a_plain_lock_in_the_order_of_arrival",
        &[edit(
            "crates/proto/src/protocol/admission/queue.rs",
            "in listing.waiting() {",
            "in listing.waiting().iter().rev() {",
        )],
    ),
    tested(
        "slow-creation-used",
        "a waiter uses a ticket whose creation has taken half of its TTL",
        "primitives::contention::ticket_whose_creation_was_slow_is_replaced",
        &[edit("src/driver/tickets.rs", "if !is_in_time {", "if false && !is_in_time {")],
    ),
    tested(
        "busy-record-never-listed",
        "nobody looks for a waiter that is too slow to leave its sign",
        "faults::distances::distant_waiter_is_served_beside_a_busy_neighbour",
        &[edit(
            "crates/proto/src/machine/acquire/decide/turn.rs",
            "|turns| turns >= MAX_UNLISTED_TURNS",
            "|turns| turns > MAX_UNLISTED_TURNS",
        )],
    ),
    tested(
        "priority-never-taken",
        "a holder that keeps losing races asks nobody to pause",
        "faults::distances::distant_shared_holder_keeps_its_lease_and_leaves_the_neighbour_most_of_its_turns",
        &[edit(
            "crates/proto/src/machine/queueing/priority.rs",
            "|| !has_tried_enough {",
            "|| !has_tried_enough || true {",
        )],
    ),
    tested(
        "last-attempt-repeated",
        "a call whose wait is over writes again after each lost race",
        "faults::distances::call_whose_wait_is_over_returns_after_a_few_round_trips",
        &[edit(
            "crates/proto/src/machine/acquire/pending.rs",
            "self.is_beaten = true;",
            "self.is_beaten = false;",
        )],
    ),
    tested(
        "only-first-waiter-takes-over",
        "a waiter that is not the first leaves an expired entry alone",
        "faults::distances::dead_holder_is_removed_although_newcomers_keep_going_first",
        &[edit(
            "crates/proto/src/machine/acquire/decide/watch.rs",
            "in_its_way.and_then(",
            "in_its_way.filter(|_| false).and_then(",
        )],
    ),
    tested(
        "dead-tickets-timed-in-turn",
        "a waiter times only the ticket before its own, although listings have no times",
        "faults::distances::dead_waiters_expire_side_by_side_where_listings_have_no_times",
        &[edit(
            "crates/proto/src/machine/acquire/decide/watch.rs",
            "predecessor.age.is_none()",
            "false && predecessor.age.is_none()",
        )],
    ),
    tested(
        "listing-awaited-for-ever",
        "a fair waiter leaves a lock free until a listing has succeeded",
        "faults::distances::fair_waiter_gets_a_free_lock_whatever_becomes_of_its_listings",
        &[edit(
            "crates/proto/src/machine/acquire/decide/turn.rs",
            "if self.queue.poll_is_overdue(cx) { None }",
            "if false && self.queue.poll_is_overdue(cx) { None }",
        )],
    ),
    tested(
        "ticket-before-the-listings",
        "a waiter dates its ticket before the start of the listings",
        "faults::distances::listings_start_behind_old_tickets_and_a_waiter_from_before_that_is_still_served",
        &[
            edit(
                "crates/proto/src/machine/queueing/waiter.rs",
                "|start| since.max(start)",
                "|_| since",
            ),
            edit(
                "crates/proto/src/machine/acquire/pending.rs",
                "&& is_below_start(ticket, record)",
                "&& false && is_below_start(ticket, record)",
            ),
        ],
    ),
    tested(
        "guard-before-extension",
        "a holder in a crowd relies on the short TTL of a waiting ticket",
        "faults::dead_tickets::no_guard_is_made_before_the_extension_is_acknowledged",
        &[edit(
            "crates/proto/src/machine/queueing/tickets.rs",
            "has_full_ttl: ticket.waiting_ttl() == ticket.ttl,",
            "has_full_ttl: true,",
        )],
    ),
    tested(
        "extension-not-written",
        "the owner of a ticket goes by a longer TTL than the ticket states",
        "faults::dead_tickets::crowd_has_its_whole_ttl_without_writing_the_record",
        &[edit("crates/proto/src/protocol/lock.rs", "entry.ttl = entry.ttl.max(ttl);", "let _ = ttl;")],
    ),
    tested(
        "hedge-refusal-believed",
        "a write counts as failed while its copy may still be applied",
        "faults::hedging::h71_write_has_only_failed_if_its_copy_has_too",
        &[edit(
            "src/storage/transport/hedge.rs",
            "copy.await.unwrap_or(result),",
            "{ drop(copy); result }",
        )],
    ),
    tested(
        "ticket-hedged",
        "a slow write of a ticket gets a copy, which can bring the deleted ticket back",
        "faults::hedging::h71_tickets_are_not_written_twice",
        &[edit(
            "src/storage/hedged_write.rs",
            "return Some(Hedge::Read);",
            "return Some(if true { Hedge::Copy } else { Hedge::Read });",
        )],
    ),
    tested(
        "limit-under-ticket-ignored",
        "a lease under a ticket stays on record after its own time limit",
        "faults::regressions::lock_under_a_ticket_is_released_at_its_maximum_hold",
        &[edit("src/lease/state/lease_state.rs", " || self.config.max_hold.is_some())", ")")],
    ),
    library(
        "downgrade-not-recorded",
        "a downgraded writer stays a writer on record",
        &[edit(
            "crates/proto/src/protocol/lock.rs",
            "entry.mode = Mode::Shared;",
            "let _ = &mut entry.mode;",
        )],
    ),
    library(
        "quorum-without-read-phase",
        "a contender proposes a token to the members without reading them",
        &[edit(
            "src/primitives/quorum/round.rs",
            "self.tally.floors()",
            "self.tally.floors().take(0)",
        )],
    ),
    library(
        "quorum-votes-for-any-token",
        "a member votes for a token although it has issued that one or a larger one",
        &[
            edit("crates/proto/src/machine/acquire/decide/mod.rs", "Role::Join(token) =>", "Role::Vote(token) => join(current, &evidence, &params, token.next()),
                Role::Join(token) =>"),
            edit("crates/proto/src/machine/acquire/decide/mod.rs", "!is_vote(&record, proposed)", "false && !is_vote(&record, proposed)"),
        ],
    ),
    library(
        "quorum-of-a-minority",
        "a quorum lock needs no majority of its members",
        &[edit("src/primitives/quorum/mod.rs", "self.members.len() / 2 + 1\n", "self.members.len() / 2\n")],
    ),
    library(
        "quorum-lease-needs-one",
        "a quorum lease lasts while one member has it",
        &[
            edit("src/lease/state/members.rs", "self.live.len() < self.needed", "self.live.is_empty()"),
            edit(
                "src/lease/state/members.rs",
                "[..self.needed]",
                "[..self.needed.min(self.validities.len())]",
            ),
        ],
    ),
    library(
        "quorum-votes-kept",
        "a contender without a majority keeps its votes",
        &[edit(
            "src/primitives/quorum/acquire.rs",
            "self.abandon(minority).await;",
            "std::mem::forget(minority);",
        )],
    ),
    library(
        "confirm-believes-itself",
        "a holder confirms its lock although the record has another holder or none",
        &[
            edit("crates/proto/src/machine/leases/held.rs", "LeaseOp::Confirm => snapshot.was_requested_after(pending.id),", "LeaseOp::Confirm => true,"),
        ],
    ),
    library(
        "previous-is-the-first",
        "a holder takes the oldest hold on record for the last one",
        &[edit(
            "crates/proto/src/record/document.rs",
            ".rfind(|hold| hold.concerns_next_holder())",
            ".find(|hold| hold.concerns_next_holder())",
        )],
    ),
    library(
        "wanted-forever",
        "a waiter of the last holder counts as one of the next holder",
        &[edit("crates/proto/src/protocol/admission/queue.rs", "    record.wanted_since = None;\n", "")],
    ),
    tested(
        "wanted-by-itself",
        "a holder that may not list mistakes its own earlier wait for another waiter",
        "primitives::crowds::waiter_that_may_not_list_does_not_leave_its_sign_behind",
        &[edit(
            "crates/proto/src/machine/acquire/decide/mod.rs",
            "record.wanted_since = None;",
            "",
        )],
    ),
    tested(
        "throttled-delete-has-lost",
        "the check before pruning counts a race in which the delete never got through",
        "faults::write_limit::races_whose_deletes_never_get_through_pass_no_store_for_pruning",
        &[edit(
            "src/storage/check/deletion_check.rs",
            "Err(_) => Ok(Race::Unclear),",
            "Err(_) => Ok(Race::Decided),",
        )],
    ),
    tested(
        "link-is-no-other-place",
        "a record says under which name it was written, but not where that name leads",
        "stores::spellings::h56_links_never_give_one_record_two_holders",
        &[edit("src/storage/codec.rs", "if real.as_os_str() != key.as_ref() {", "if false {")],
    ),
];

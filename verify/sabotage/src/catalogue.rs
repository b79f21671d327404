//! The sabotages: mistakes that others have made, or that are easy to make.

pub(crate) struct Sabotage {
    pub(crate) name: &'static str,
    /// The faulty behaviour.
    pub(crate) what: &'static str,
    pub(crate) how: How,
}

pub(crate) enum How {
    /// Edits of the library's source.
    Library(&'static [Edit]),
    /// Edits that the simulation does not detect, because nothing unsafe happens. This test of `tests/it` does.
    Tested(&'static [Edit], &'static str),
    /// A fault of the simulated store: a value of the simulation's option `--sabotage`.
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

const fn library(name: &'static str, what: &'static str, edits: &'static [Edit]) -> Sabotage {
    Sabotage { name, what, how: How::Library(edits) }
}

const fn tested(
    name: &'static str,
    what: &'static str,
    test: &'static str,
    edits: &'static [Edit],
) -> Sabotage {
    Sabotage { name, what, how: How::Tested(edits, test) }
}

const fn store(name: &'static str, what: &'static str) -> Sabotage {
    Sabotage { name, what, how: How::Store(name) }
}

const fn edit(file: &'static str, from: &'static str, to: &'static str) -> Edit {
    Edit { file, from, to }
}

pub(crate) const ALL: &[Sabotage] = &[
    library(
        "no-read-back",
        "a refused write counts as another process's write, without a read",
        &[edit(
            "src/storage/mod.rs",
            "Some((version, record.nonce == nonce))",
            "Some((version, false && record.nonce == nonce))",
        ), edit(
            "src/lease/renewal/entry.rs",
            "if landed || tried.is_some_and(|tried| tried.is_same_write(lease)) {",
            "if landed || tried.is_some_and(|tried| false && tried.is_same_write(lease)) {",
        )],
    ),
    library(
        "resumed-from-response",
        "a resumed lease starts at the response to its renewal",
        &[edit(
            "src/primitives/detached.rs",
            "LeaseState::new(name, holder, lease.token, decided, &terms, clock)",
            "LeaseState::new(name, holder, lease.token, clock.now(), &terms, clock)",
        )],
    ),
    library(
        "releases-any-holder",
        "the release of a detached lease ends the lease of any current holder",
        &[edit(
            "src/primitives/detached.rs",
            "match release(found, OwnEntry::on_record(found, holder), None, nonce, now) {",
            "let holder = found.holders.first().map_or(holder, |lease| lease.id);
            match release(found, OwnEntry::on_record(found, holder), None, nonce, now) {",
        )],
    ),
    library(
        "deadline-from-response",
        "a lease starts at the response to its write",
        &[
            edit(
                "src/acquire/mod.rs",
                "Ok(WriteOutcome::Landed(LandedWrite { record, version, sent: decided }))",
                "Ok(WriteOutcome::Landed(LandedWrite { record, version, sent: self.clock().now() }))",
            ),
            edit(
                "src/lease/renewal/entry.rs",
                "if self.state.extend(decided) {",
                "if self.state.extend(self.context.store.clock().now()) {",
            ),
        ],
    ),
    library(
        "no-contender-margin",
        "a contender waits no longer than the TTL",
        &[edit("src/protocol/expiry.rs", "ttl + ttl / 50 + Duration::from_millis(50)", "ttl")],
    ),
    library(
        "no-holder-margin",
        "a holder trusts its lease for the whole TTL",
        &[edit("src/protocol/expiry.rs", "ttl / 10 * 9", "ttl")],
    ),
    library(
        "nonce-reused",
        "all writes of an acquisition have the same nonce",
        &[
            edit(
                "src/acquire/decide.rs",
                "nonce: self.store().nonce(),",
                "nonce: self.id.to_string().replace('-', \"\").parse().expect(\"is hexadecimal\"),",
            ),
            edit(
                "src/lease/renewal/entry.rs",
                "let (nonce, decided) = (store.nonce(), store.clock().now());",
                "let nonce = self.own.id.to_string().replace('-', \"\").parse();
            let (nonce, decided) = (nonce.expect(\"is hexadecimal\"), store.clock().now());",
            ),
        ],
    ),
    library(
        "release-by-delete",
        "a release deletes the record",
        &[
            edit(
                "src/lease/renewal/entry.rs",
                "            let patience = RetryPolicy { until, ..self.patience(u32::MAX) };\n",
                "            if matches!(how, FinalWrite::Release) {
                self.context.store.delete(&self.key, self.request_timeout).await;
                return Ok(FinalOutcome::Landed);
            }
            let patience = RetryPolicy { until, ..self.patience(u32::MAX) };\n",
            ),
        ],
    ),
    library(
        "renewal-recreates",
        "a renewal creates a deleted record again",
        &[edit(
            "src/lease/renewal/entry.rs",
            "                CasOutcome::Conflict(read) => {
                    if let Some(reason) = self.rebase(*read, record.lease(self.own.id)) {
                        return Err(self.lose(reason));
                    }
                }
                CasOutcome::Unknown(error) => {",
            "                CasOutcome::Conflict(read) if matches!(read.content, Content::Absent) => {
                    let patience = self.patience(1);
                    let made = self.context.store.swap(&self.key, None, &record, patience).await?;
                    if let CasOutcome::Applied { version } = made {
                        self.own = self.own.having_written(record.lease(self.own.id));
                        (self.record, self.version) = (*record, version);
                        return Ok(decided);
                    }
                }
                CasOutcome::Conflict(read) => {
                    if let Some(reason) = self.rebase(*read, record.lease(self.own.id)) {
                        return Err(self.lose(reason));
                    }
                }
                CasOutcome::Unknown(error) => {",
        )],
    ),
    library(
        "timer-from-send",
        "a contender's timer starts when it sends the read",
        &[edit(
            "src/storage/mod.rs",
            "        let answer = self.get(key, if_none_match, kind.max_bytes(), limit).await;
        let received = self.clock.now().boot;",
            "        let received = self.clock.now().boot;
        let answer = self.get(key, if_none_match, kind.max_bytes(), limit).await;",
        )],
    ),
    library(
        "timer-not-reset",
        "a renewal does not restart a contender's timer",
        &[edit(
            "src/protocol/expiry.rs",
            "(self.id, self.token, self.renewals) == (lease.id, lease.token, lease.renewals)",
            "let _ = self.renewals;
        (self.id, self.token) == (lease.id, lease.token)",
        )],
    ),
    library(
        "trusted-until-release-acknowledged",
        "a holder trusts its lease until the store acknowledges the release",
        &[edit(
            "src/lease/guard.rs",
            "        match self.begin_release().await {
            Ok(()) => self.write_release().await,
            Err(reason) => Ok(ReleaseOutcome::AlreadyLost(reason)),
        }",
            "        let answer = self.write_release().await;
        let _ = self.state.begin_release();
        answer",
        )],
    ),
    library(
        "token-reset",
        "a new record starts at token 1",
        &[edit(
            "src/lease/first_token.rs",
            "    let start = u64::try_from(at_most.micros()).ok().and_then(FencingToken::new);",
            "    let start = u64::try_from(at_most.micros() * 0).ok().and_then(FencingToken::new);",
        )],
    ),
    store("reused-etag", "equal contents have equal ETags"),
    store("ignored-if-match", "the store ignores If-Match"),
    library(
        "no-store-clock-margin",
        "a contender trusts the store's clock to the second",
        &[edit(
            "src/storage/time.rs",
            "            Backend::Cloud { .. } | Backend::Custom => RESOLUTION + TOLERANCE,",
            "            Backend::Cloud { .. } | Backend::Custom => Duration::ZERO * { let _ = TOLERANCE; 1 },",
        )],
    ),
    library(
        "unclear-write-ignored",
        "an abandoned acquisition does not undo its unclear write",
        &[edit(
            "src/acquire/abandon.rs",
            "        StaleEntry { late_write, ..self.stale_entry() }.clear().await;",
            "        if self.queued {
            StaleEntry { late_write, ..self.stale_entry() }.clear().await;
        }",
        )],
    ),
    library(
        "late-response-revives",
        "a late response to a renewal revives a lost lease",
        &[edit(
            "src/lease/state.rs",
            "            if !facts.phase.is_live() {
                return false;
            }
            *facts = LeaseFacts {",
            "            if matches!(facts.phase, LeasePhase::Released) {
                return false;
            }
            *facts = LeaseFacts {",
        )],
    ),
    library(
        "extended-without-response",
        "a renewal without a response extends the lease",
        &[edit(
            "src/lease/renewal/entry.rs",
            "                    self.own.unresolved = true;
                    return Err(error);",
            "                    self.own.unresolved = true;
                    self.state.extend(self.context.store.clock().now());
                    return Err(error);",
        )],
    ),
    library(
        "first-write-forgotten",
        "a contender forgets the time of its first write when a later one is refused",
        &[edit(
            "src/acquire/mod.rs",
            "                // The conflict may be with an earlier write of this acquisition: `observe` finds out.
                self.call.succeeded();",
            "                self.settled();
                self.first_sent = None;",
        )],
    ),
    library(
        "id-kept",
        "an acquisition keeps its id although it may have been removed from the record",
        &[edit(
            "src/acquire/read.rs",
            "        if self.first_sent.take().is_some() {",
            "        if self.first_sent.take().is_some() && false {",
        )],
    ),
    library(
        "result-ignored",
        "work runs again although its result is on record",
        &[edit(
            "src/protocol/lock.rs",
            "is_some_and(|done| !is_past(done, evidence.store))",
            "is_some_and(|done| false && !is_past(done, evidence.store))",
        )],
    ),
    library(
        "result-of-another-run",
        "a run records its result after another run has taken over",
        &[edit(
            "src/protocol/once.rs",
            "let Some(lease) = entry(&mut record, own) else {",
            "let Some(lease) = record.holders.first_mut() else {
        let _ = entry;",
        )],
    ),
    library(
        "no-retention-margin",
        "a result expires without a margin for the store's clock",
        &[edit(
            "src/protocol/expiry.rs",
            "store.after(retention,",
            "store.after(retention.saturating_sub(store.margin),",
        )],
    ),
    library(
        "several-locks-need-one",
        "a guard of several locks is held while one of them is held",
        &[edit("src/primitives/lock_all.rs", "self.guards.iter().all(", "self.guards.iter().any(")],
    ),
    library(
        "member-counted-twice",
        "a member that arrives again counts again",
        &[edit("src/protocol/latch.rs", "arrival.member == member", "false && arrival.member == member")],
    ),
    library(
        "refused-arrival-believed",
        "a member believes that its refused arrival counts",
        &[edit("src/primitives/latch.rs", "unwritten => unwritten.err(),", "unwritten => unwritten.err().filter(|_| false),")],
    ),
    library(
        "arrivals-carried-over",
        "all rounds of a barrier use one latch",
        &[edit("src/primitives/latch.rs", "self.round(round).arrive_and_wait", "self.round(round.min(0)).arrive_and_wait")],
    ),
    library(
        "claim-skipped",
        "a holder reads an object for an update without writing its token first",
        &[edit(
            "src/fencing/fence.rs",
            "                Claim::Write(stamp) => stamp,",
            "                Claim::Write(_) if found.is_some() => {
                    return Ok(self.claimed(path, found.ok_or_else(internal)?));
                }
                Claim::Write(stamp) => stamp,",
        )],
    ),
    library(
        "no-padding",
        "a claim changes only metadata although ETags are digests of bodies",
        &[edit(
            "src/storage/objects.rs",
            "mark.filter(|_| new.pad && has_digests)",
            "mark.filter(|_| false && new.pad && has_digests)",
        )],
    ),
    library(
        "write-ids-ignored",
        "a write that landed and was overwritten counts as refused",
        &[edit(
            "src/protocol/fencing.rs",
            "    if write_ids.contains(&write_id) {",
            "    if false && write_ids.contains(&write_id) {",
        )],
    ),
    library(
        "session-not-ended",
        "a contender takes over a lease under an expired session without ending the session",
        &[edit(
            "src/protocol/queue.rs",
            "Some(SessionStatus::Open(LeaseVerdict::Expired(_))) => Err(SessionCheck::End(session)),",
            "Some(SessionStatus::Open(LeaseVerdict::Expired(_))) => Ok(None),",
        )],
    ),
    library(
        "session-changed-while-waiting",
        "a waiter that lost its session keeps its ticket and holds under a new session",
        &[
            edit(
                "src/acquire/sessions.rs",
                "        self.restart_with_new_id();
        Ok(())",
                "        self.session = None;
        Ok(())",
            ),
            edit(
                "src/acquire/mod.rs",
                "under == Some(session.id) && session.state.is_held()",
                "under.is_some() && session.state.is_held()",
            ),
        ],
    ),
    library(
        "lease-under-session-by-time",
        "a lease under a session expires by the time since its acquisition",
        &[edit(
            "src/protocol/queue.rs",
            "match lease.own_ttl().map(|_| judge(lease, evidence)) {",
            "match Some(judge(lease, evidence)) {",
        )],
    ),
    library(
        "break-without-session",
        "a break of a lease under a session does not tell the session",
        &[edit(
            "src/primitives/break_lease.rs",
            "session::tell(record, marks, nonce)",
            "session::tell(record, &marks[..0], nonce)",
        )],
    ),
    library(
        "session-ended-while-used",
        "a process ends its shared session while it holds a lock under it",
        &[edit(
            "src/acquire/shared_session.rs",
            "            Some(open) if Arc::strong_count(open) == 1 || !open.state.is_live() => {
                present.take();",
            "            Some(open) => {
                open.hold.end(crate::lease::state::LossReason::SessionClosed);
                present.take();",
        )],
    ),
    library(
        "session-loss-unreported",
        "a guard does not report the loss of its session",
        &[edit(
            "src/lease/state.rs",
            "LeasePhase::Lost(reason) => return Some(reason.clone()),
                LeasePhase::Released => return",
            "LeasePhase::Lost(_) => {}
                LeasePhase::Released => return",
        )],
    ),
    library(
        "session-loss-hidden-by-change",
        "a watcher misses the loss of the session just before another change",
        &[edit(
            "src/lease/state.rs",
            "        let SeenChanges { session, .. } = self.seen();
        self.apply_clock();",
            "        let SeenChanges { session, .. } = self.seen();",
        )],
    ),
    library(
        "token-not-advanced-by-handoff",
        "a hand-off inside a process keeps the token",
        &[edit("src/protocol/handoff.rs", "        self.last_token = self.last_token.next();\n", "")],
    ),
    library(
        "tokens-not-reserved",
        "a hand-off uses a token that no write has reserved",
        &[edit(
            "src/protocol/handoff.rs",
            "        if self.last_token >= self.reserved {",
            "        if false && self.last_token >= self.reserved {",
        )],
    ),
    library(
        "failed-reservation-believed",
        "a hand-off uses tokens although the write that reserves them has failed",
        &[edit(
            "src/lease/renewal.rs",
            "done.send(result.is_ok().then(|| TokenRange::of(&self.record)));",
            "let mut reserved = TokenRange::of(&self.record);
                if result.is_err() {
                    reserved.up_to = reserved.up_to.plus(more);
                }
                done.send(Some(reserved));",
        )],
    ),
    library(
        "endless-handoffs",
        "a process does not release a lock while it has waiters of its own",
        &[edit(
            "src/protocol/handoff.rs",
            "let over = now.since(self.started) >= lasts;",
            "let over = now.since(self.started) >= lasts * 1000;",
        )],
    ),
    library(
        "handoff-after-loss",
        "a process hands off a lost lease",
        &[edit(
            "src/acquire/handoff/queue.rs",
            "        if !lease.hold.is_held() {",
            "        if false && !lease.hold.is_held() {",
        )],
    ),
    library(
        "lease-restarted-by-handoff",
        "a hand-off restarts the lease",
        &[edit(
            "src/lease/state.rs",
            "            session: Some(Arc::clone(lease)),
            scope: ReportScope::Holder,",
            "            session: None,
            scope: ReportScope::Holder,",
        )],
    ),
    library(
        "queue-misses-loss",
        "the waiters in a process do not learn that their shared lease is lost",
        &[edit("src/acquire/handoff/queue.rs", "            drop(watcher);", "            std::mem::forget(watcher);")],
    ),
    library(
        "release-without-token",
        "a release grants the lock to the next waiter under the old token",
        &[edit(
            "src/protocol/queue.rs",
            "        record.token = record.token.next();\n",
            "",
        )],
    ),
    library(
        "readers-pass-writers",
        "readers overtake waiting writers",
        &[edit(
            "src/protocol/queue.rs",
            "    for index in (0..own.unwrap_or(record.waiters.len())).rev() {",
            "    for index in (0..own.unwrap_or(record.waiters.len())).rev() {
        if found.kind == Kind::RwLock && want.mode == Mode::Shared {
            break;
        }",
        )],
    ),
    library(
        "permits-not-counted",
        "a semaphore does not count its permits",
        &[edit(
            "src/protocol/queue.rs",
            "            return held <= u64::from(self.limit) && self.holders.len() < MAX_HOLDERS;",
            "            return held > 0 && self.holders.len() < MAX_HOLDERS;",
        )],
    ),
    library(
        "writers-beside-readers",
        "a writer enters while readers hold the lock",
        &[edit(
            "src/protocol/queue.rs",
            "let all_share = beside(mode) && self.holders",
            "let all_share = self.holders",
        )],
    ),
    library(
        "dead-waiters-kept",
        "a waiter with an expired session keeps its place in the queue",
        &[edit(
            "src/protocol/queue.rs",
            "            Ok(None) => drop(record.waiters.remove(index)),",
            "            Ok(None) => return Admission::Closed { record, until: evidence.now.boot },",
        )],
    ),
    library(
        "ticket-left",
        "a cancelled waiter leaves its ticket in the queue",
        &[edit(
            "src/acquire/mod.rs",
            "        self.doubt.is_some() || self.queued",
            "        self.doubt.is_some()",
        )],
    ),
    library(
        "first-lease-from-read",
        "a waiter counts its first lease from the read that showed its entry",
        &[edit(
            "src/acquire/mod.rs",
            "        let (own, now) = (OwnEntry::on_record(record, self.id), self.clock().now());",
            "        let (own, now) = (OwnEntry::on_record(record, self.id), self.clock().now());
        let sent = if record.lease(self.id).is_some_and(|own| own.first_ttl.is_some()) { now } else { sent };",
        )],
    ),
    library(
        "first-lease-kept",
        "a renewal under a session does not end the first lease",
        &[edit("src/protocol/lock.rs", "    lease.first_ttl = None;\n", "")],
    ),
    tested(
        "first-lease-entry-left",
        "a process leaves an entry on record whose first renewal came too late",
        "contention::lock_is_free_again_after_its_first_renewal_was_confirmed_too_late",
        &[edit(
            "src/lease/under_session.rs",
            "Arc::clone(&stale.context).spawn(stale.clear());",
            "drop(stale);",
        )],
    ),
    tested(
        "dead-ticket-object-left",
        "a contender removes the entry of a dead waiter, but not its ticket object",
        "contention::ticket_object_of_a_dead_waiter_is_deleted_with_its_entry",
        &[edit("src/acquire/mod.rs", "self.delete_dead_tickets(before, &record);", "")],
    ),
    tested(
        "ticket-object-only",
        "a waiter relies on its ticket object although no holder takes it in",
        "contention::waiters_queue_on_record_if_no_holder_can_list_their_ticket_objects",
        &[edit(
            "src/acquire/queueing.rs",
            "ticket.in_vain < 3 * MAX_IN_VAIN && !ticket.object.has_failed()",
            "!ticket.object.has_failed()",
        )],
    ),
    library(
        "limit-under-session-ignored",
        "a lease under a session stays on record after its own time limit",
        &[edit("src/lease/state.rs", "self.max_hold.is_some() || self.heartbeat_every.is_some()", "false")],
    ),
    library(
        "downgrade-not-recorded",
        "a downgraded writer stays a writer on record",
        &[edit(
            "src/protocol/lock.rs",
            "    lease.mode = Mode::Shared;",
            "    let _ = &mut lease.mode;",
        )],
    ),
    library(
        "quorum-without-read-phase",
        "a contender proposes a token to the members without reading them",
        &[edit(
            "src/quorum/round.rs",
            "let reported = self.reports.iter().flatten().filter_map(MemberReport::floor);",
            "let reported = self.reports.iter().flatten().filter_map(MemberReport::floor).take(0);",
        )],
    ),
    library(
        "quorum-votes-for-any-token",
        "a member votes for a token although it has issued that one or a larger one",
        &[
            edit(
                "src/acquire/vote.rs",
                "MemberEntry::Vote(proposed) => this.decide(&seen, proposed, acquire).await,",
                "MemberEntry::Vote(proposed) => {
                    this.decide(&seen, proposed, |found, evidence, intent| {
                        join(found, evidence, intent, proposed.next())
                    })
                    .await
                }",
            ),
            edit(
                "src/acquire/vote.rs",
                "if !is_vote(&record, proposed) =>",
                "if !is_vote(&record, proposed) && false =>",
            ),
        ],
    ),
    library(
        "quorum-of-a-minority",
        "a quorum lock needs no majority of its members",
        &[edit("src/quorum/mod.rs", "self.members.len() / 2 + 1\n", "self.members.len() / 2\n")],
    ),
    library(
        "quorum-lease-needs-one",
        "a quorum lease lasts while one member has it",
        &[
            edit("src/lease/state/members.rs", "if left < self.needed &&", "if left == 0 &&"),
            edit(
                "src/lease/state/members.rs",
                "readings[..self.needed].iter()",
                "readings[..self.needed.min(readings.len())].iter()",
            ),
        ],
    ),
    library(
        "quorum-votes-kept",
        "a contender without a majority keeps its votes",
        &[edit(
            "src/quorum/acquire.rs",
            "            // Our entries would block the next round.
            self.release(guards).await;",
            "            std::mem::forget(guards);",
        )],
    ),
    library(
        "confirm-believes-itself",
        "a holder confirms its lock although the record has another holder or none",
        &[edit(
            "src/lease/renewal/entry.rs",
            "            if let Err(gone) = confirm(&self.record, self.own) {
                return Err(self.lose(gone.into()));
            }",
            "            let _ = confirm(&self.record, self.own);",
        )],
    ),
    library(
        "previous-is-the-first",
        "a holder takes the oldest hold on record for the last one",
        &[edit("src/acquire/grant.rs", "record.history.last()", "record.history.first()")],
    ),
    library(
        "wanted-forever",
        "a waiter of the last holder counts as one of the next holder",
        &[edit("src/record/mod.rs", "        self.wanted_since = None;\n", "")],
    ),
    library(
        "silent-member-is-dead",
        "the others take the shards of a member that has missed a renewal",
        &[
            edit(
                "src/primitives/shards/worker.rs",
                "                Some(check) => {",
                "                Some(check) if !check.is_silent => {",
            ),
            edit(
                "src/primitives/shards/worker.rs",
                "None => dead.push(lease.id)",
                "_ => dead.push(lease.id)",
            ),
        ],
    ),
    library(
        "surplus-moves-at-once",
        "a member gives shards up before their guards have ended",
        &[edit(
            "src/protocol/shards.rs",
            "grant.shards.retain(|shard| !own.finished.contains(shard));",
            "grant.shards.truncate(self.count as usize / members.len());",
        )],
    ),
    library(
        "last-member-watches-none",
        "the last member of a group does not watch the first one",
        &[edit(
            "src/primitives/shards/worker.rs",
            "after.iter().skip(1).chain(before)",
            "after.iter().skip(1).chain(&before[..0])",
        )],
    ),
];

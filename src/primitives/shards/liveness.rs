//! How the workers of a group notice deaths.
//!
//! If every member read the session of every other one, a group would cost a number of reads that grows with the square
//! of its size. So the members form a ring, and each one normally watches only the next one. That alone would let a
//! dead worker keep its shards for as long as its watchers keep dying too. Three rules prevent this:
//!
//! 1. The ring is in the order of the members' ids, which are random. A rolling restart kills workers in the order of
//!    their age, and would otherwise kill each watcher just before it notices the last death.
//! 2. When the next member falls silent or disappears, nobody may be watching those behind it. The worker then checks
//!    all members once.
//! 3. A member that has missed a renewal is named as *silent* in the group's record, and from then on every worker
//!    watches it.
//!
//! This module decides only when a session is read. Whether it has expired is decided as for any contender.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};

use crate::driver::client::Client;
use crate::driver::sessions::SessionProbe;
use crate::machine::Snapshot;
use crate::primitives::shards::AT_ONCE;
use crate::protocol::expiry::takeover_delay;
use crate::record::Record;
use crate::runtime::clock::BootTime;
use crate::storage::{RecordStore, USUAL_REQUEST};
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// What one worker knows of the sessions of the other members, and when it reads them.
#[derive(Debug, Default)]
pub(super) struct MemberWatcher {
    others: BTreeMap<HolderId, OtherMember>,
    /// The member after this worker in the ring.
    next: Option<HolderId>,
    /// Whether a session was renewed that was silent by the clock. Our clock may be wrong, if the store's time is
    /// unknown.
    distrusts_clock: bool,
}

#[derive(Clone, Copy, Debug)]
struct OtherMember {
    session: HolderId,
    ttl: Duration,
    /// When to read its session. `None` while it is not watched.
    due: Option<BootTime>,
    /// The number of its renewals, if it was silent at the last check.
    silent_after: Option<u64>,
    /// Whether the group's record names it as silent.
    is_reported: bool,
}

/// What a round of checks has to add to the group's record.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Members whose sessions have ended.
    pub(super) dead: Vec<HolderId>,
    /// Members that have missed a renewal.
    pub(super) silent: Vec<HolderId>,
}

/// A session that was open when it was read.
struct OpenSession {
    known: Snapshot,
    /// When it expires at the latest, unless its owner renews it.
    end: BootTime,
}

struct Verdict {
    /// When to read the session again.
    again: BootTime,
    /// The number of its renewals, if the next one is missing.
    silent_after: Option<u64>,
}

impl MemberWatcher {
    /// Follows a new version of the group's record, in which the members `silent` have missed a renewal.
    pub(super) fn handle_group(
        &mut self,
        group: &Record,
        own: HolderId,
        silent: &[HolderId],
        now: BootTime,
    ) {
        self.others.retain(|id, _| group.entry(*id).is_some());
        for lease in group.holders.iter().filter(|lease| lease.id != own) {
            let Some(session) = lease.session else { continue };
            let member = self.others.entry(lease.id).or_insert(OtherMember {
                session,
                ttl: lease.ttl,
                due: None,
                silent_after: None,
                is_reported: false,
            });
            member.is_reported = silent.contains(&lease.id);
        }

        if self.next.is_some_and(|next| !self.others.contains_key(&next)) {
            self.check_all(now);
        }
        let mut ring = self.others.range(own..).chain(&self.others);
        self.next = ring.next().map(|(id, _)| *id);

        for (id, member) in &mut self.others {
            if member.is_reported || self.next == Some(*id) {
                member.due.get_or_insert(now);
            }
        }
    }

    /// When [`check_due`](Self::check_due) has something to do.
    pub(super) fn next_check(&self) -> Option<BootTime> {
        self.others.values().filter_map(|member| member.due).min()
    }

    /// Reads the sessions that are due, and ends those that have expired. `interval` is the worker's time between
    /// two renewals.
    pub(super) async fn check_due(
        &mut self,
        client: &Arc<Client>,
        group: &str,
        interval: Duration,
    ) -> Findings {
        let began = client.store.clock.now().boot;
        let mut checks = Vec::new();
        for (&id, &member) in &self.others {
            if member.due.is_some_and(|due| due <= began) {
                checks.push(async move { (id, member, check(client, group, member).await) });
            }
        }
        let answers: Vec<_> = stream::iter(checks).buffered(AT_ONCE).collect().await;

        let now = client.store.clock.now().boot;
        let mut findings = Findings::default();
        for (id, mut member, answer) in answers {
            // This applies after an error, and to a dead member whose removal fails.
            member.due = Some(now.plus(interval));
            match answer {
                Ok(Some(open)) => {
                    let verdict = self.judge(&client.store, &open, member.silent_after, began);
                    if verdict.silent_after.is_some() && verdict.silent_after != member.silent_after
                    {
                        findings.silent.push(id);
                    }
                    member.silent_after = verdict.silent_after;
                    member.due = self.due_again(id, &member, verdict.again, interval);
                }
                Ok(None) => findings.dead.push(id),
                Err(error) => {
                    tracing::debug!(group, member = %id, %error, "a member's session was not checked");
                }
            }
            self.others.insert(id, member);
        }

        if self.next.is_some_and(|next| findings.silent.contains(&next)) {
            self.check_all(now);
        }
        findings
    }

    /// Plans one check of each member that is not watched.
    fn check_all(&mut self, now: BootTime) {
        for member in self.others.values_mut() {
            member.due.get_or_insert(now);
        }
    }

    /// When to read the session of a member again, if at all.
    fn due_again(
        &self,
        id: HolderId,
        member: &OtherMember,
        again: BootTime,
        interval: Duration,
    ) -> Option<BootTime> {
        if self.next == Some(id) {
            Some(again)
        } else if member.is_reported || member.silent_after.is_some() {
            // Its own watcher goes first. Otherwise all workers would race to end the same session.
            Some(again.plus(interval / 4))
        } else {
            None
        }
    }

    /// Judges a session that was read after `began`. Every second renewal is read, right after it should have landed.
    /// If the store's time is unknown, this machine's wall clock takes its place: only the time of reads depends on it.
    fn judge(
        &mut self,
        store: &RecordStore,
        open: &OpenSession,
        was_silent_after: Option<u64>,
        began: BootTime,
    ) -> Verdict {
        let (seen, end) = (&open.known, open.end);
        let Some(lease) = seen.holder() else { return Verdict { again: end, silent_after: None } };
        let now = store.clock.now();
        let margin = store.time_margin();
        let interval = lease.renews_in().unwrap_or(lease.ttl / 3);
        // The renewal takes a moment, and so do the stamps of a store with whole seconds.
        let late = interval + lease.ttl / 30 + margin / 3;

        // News from other members rewrite the session, so the stamp of the object may be later than the renewal.
        let renewed = seen.last_modified.map(|written| lease.stamp(written));
        let (at, time) =
            seen.store_time.map_or((now.boot, now.wall), |store| (store.at, store.at_least));
        let age = renewed.map(|renewed| time.since(renewed)).unwrap_or_default();
        let due = at.plus(late.saturating_sub(age));

        let is_late = now.boot >= due;
        let false_alarm = was_silent_after.is_some_and(|renewals| renewals != lease.renewals);
        self.distrusts_clock = is_late && (self.distrusts_clock || false_alarm);
        let first_seen = seen.observations.since(lease).unwrap_or(now.boot);
        let certainly_late = first_seen.plus(late + interval / 10);
        let is_silent = (is_late && !self.distrusts_clock) || now.boot >= certainly_late;

        let has_age = renewed.is_some_and(|renewed| renewed <= time);
        let again = match (has_age && !self.distrusts_clock, is_silent) {
            (true, true) => {
                let expiry = at.plus((takeover_delay(lease.ttl) + margin).saturating_sub(age));
                // Not at once, if the clocks disagree about the expiry.
                expiry.max(now.boot.plus(interval / 10)).min(end)
            }
            (false, true) => end,
            // An earlier check has shown the same renewal, so the next one is probably missing.
            (_, false) if first_seen < began => certainly_late,
            (true, false) => due.plus(interval),
            // Only the first sight of a renewal counts then.
            (false, false) => now.boot.plus(interval),
        };
        Verdict { again, silent_after: is_silent.then_some(lease.renewals) }
    }
}

/// Reads the session of a member, and ends it if it has expired. `None` after its end.
///
/// # Errors
/// The store does not answer.
async fn check(
    client: &Arc<Client>,
    group: &str,
    member: OtherMember,
) -> Result<Option<OpenSession>> {
    let record = client.session_record(member.session)?;
    let checkup =
        SessionProbe { lock: group, ttl: member.ttl, store_clock: true, timeout: USUAL_REQUEST };
    let alive = checkup.run(&record, true).await?;
    Ok(alive.map(|alive| OpenSession { known: record.snapshot(), end: alive.until }))
}

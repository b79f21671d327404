//! How the workers of a group notice deaths.
//!
//! If every member read the session of every other one, a group would cost a number of reads that
//! grows with the square of its size. So the members form a ring, and each one normally watches
//! only the next one. That alone would let a dead worker keep its shards for as long as its
//! watchers keep dying too. Three rules prevent this:
//!
//! 1. The ring is in the order of the members' ids, which are random. A rolling restart kills
//!    workers in the order of their age, and would otherwise kill each watcher just before it
//!    notices the last death.
//! 2. When the next member falls silent or disappears, nobody may be watching those behind it. The
//!    worker then checks all members once.
//! 3. A member that has missed a renewal is named as *silent* in the group's record, and from then
//!    on every worker watches it.
//!
//! This module decides only whose session is read. Whether it has expired is decided as for any
//! contender.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};

use crate::driver::RecordHandle;
use crate::driver::sessions::{Freshness, SessionProbe};
use crate::machine::Snapshot;
use crate::primitives::shards::schedule::{Pulse, Sighting, SilenceDetector, Verdict};
use crate::protocol::expiry::{SessionStatus, session};
use crate::record::{Record, SessionAddress};
use crate::runtime::clock::BootTime;
use crate::storage::{RecordStore, USUAL_REQUEST};
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// The largest number of simultaneous requests of one worker for the sessions of the others.
pub(super) const MAX_CONCURRENT_REQUESTS: usize = 16;

/// What one worker knows of the sessions of the other members, and when it reads them.
#[derive(Debug, Default)]
pub(super) struct MemberWatcher {
    others: BTreeMap<HolderId, OtherMember>,
    /// The member after this worker in the ring.
    next: Option<HolderId>,
    detector: SilenceDetector,
}

#[derive(Clone, Debug)]
struct OtherMember {
    session: SessionAddress,
    ttl: Duration,
    /// When to read its session. `None` while it is not watched.
    due: Option<BootTime>,
    pulse: Pulse,
    /// Whether the group's record names it as silent.
    is_reported: bool,
}

/// What a round of checks has to add to the group's record.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Members whose sessions have expired and were ended. Their shards can be assigned again.
    pub(super) dead: Vec<HolderId>,
    /// The same for members that have closed their sessions themselves, as in a shutdown.
    pub(super) departed: Vec<HolderId>,
    /// Members that have missed a renewal.
    pub(super) silent: Vec<HolderId>,
}

/// What the check of a session has shown.
enum Checked {
    Open(Box<OpenSession>),
    /// Unless it `has_expired`, its owner has closed it.
    Ended {
        has_expired: bool,
    },
}

/// A session that was open when it was read.
struct OpenSession {
    snapshot: Snapshot,
    /// When it expires at the latest, unless its owner renews it.
    expires_by: BootTime,
}

impl MemberWatcher {
    /// Follows a new version of the group's record, which names the members `silent`. This worker
    /// is `own`.
    pub(super) fn on_group_changed(
        &mut self,
        group: &Record,
        own: HolderId,
        silent: &[HolderId],
        now: BootTime,
    ) {
        self.others.retain(|id, _| group.entry(*id).is_some());
        for entry in group.holders.iter().filter(|entry| entry.id != own) {
            let Some(session) = entry.session_address() else { continue };
            let member = self.others.entry(entry.id).or_insert(OtherMember {
                session,
                ttl: entry.ttl,
                due: None,
                pulse: Pulse::Renewing,
                is_reported: false,
            });
            member.is_reported = silent.contains(&entry.id);
        }

        // The member that we watched is gone, and those behind it may have died unnoticed (rule 2).
        if self.next.is_some_and(|next| !self.others.contains_key(&next)) {
            self.schedule_all(now);
        }

        // The ring wraps around, or nobody would watch the member with the smallest id.
        let mut ring = self.others.range(own..).chain(&self.others);
        self.next = ring.next().map(|(id, _)| *id);

        // We watch the next member, and every silent one (rule 3).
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

    /// Reads the sessions that are due, ends those that have expired, and plans the next reads.
    /// `interval` is this worker's time between two renewals, and `store_clock` its option.
    pub(super) async fn check_due(
        &mut self,
        group: &RecordHandle,
        interval: Duration,
        store_clock: bool,
    ) -> Findings {
        let store = group.store();
        let began = store.clock.now().boot;
        let mut checks = Vec::new();
        for (&id, member) in &self.others {
            if member.due.is_some_and(|due| due <= began) {
                let member = member.clone();
                checks.push(async move {
                    let result = check_session(group, &member, store_clock).await;
                    (id, member, result)
                });
            }
        }
        let results: Vec<_> =
            stream::iter(checks).buffered(MAX_CONCURRENT_REQUESTS).collect().await;

        let now = store.clock.now().boot;
        let mut findings = Findings::default();
        for (id, mut member, result) in results {
            match result {
                Ok(Checked::Open(open)) => {
                    let verdict = self.assess(store, &open, member.pulse, began);
                    // Each missed renewal is reported once. A live member takes itself off the
                    // list, and we must not put it back for the same silence.
                    if verdict.pulse != Pulse::Renewing && verdict.pulse != member.pulse {
                        findings.silent.push(id);
                    }
                    member.pulse = verdict.pulse;
                    member.due = self.next_due(id, &member, verdict.read_again_at, interval);
                }
                Ok(Checked::Ended { has_expired }) => {
                    if has_expired {
                        findings.dead.push(id);
                    } else {
                        findings.departed.push(id);
                    }
                    // If its removal from the record fails, this makes us find it again.
                    member.due = Some(now.plus(interval));
                }
                Err(error) => {
                    tracing::debug!(group = %group.name(), member = %id, %error, "a member's session was not checked");
                    member.due = Some(now.plus(interval));
                }
            }
            self.others.insert(id, member);
        }

        // The member that we watch may be dead, and those behind it too (rule 2).
        if self.next.is_some_and(|next| findings.silent.contains(&next)) {
            self.schedule_all(now);
        }
        findings
    }

    /// Plans one check of each member that is not watched.
    fn schedule_all(&mut self, now: BootTime) {
        for member in self.others.values_mut() {
            member.due.get_or_insert(now);
        }
    }

    /// When to read the session of a member again. `None` stops watching it: it renews, and it is
    /// another worker's neighbour.
    fn next_due(
        &self,
        id: HolderId,
        member: &OtherMember,
        read_again_at: BootTime,
        interval: Duration,
    ) -> Option<BootTime> {
        if self.next == Some(id) {
            Some(read_again_at)
        } else if member.is_reported || member.pulse != Pulse::Renewing {
            // Its own watcher goes first. Otherwise all workers would race to end the same session.
            Some(read_again_at.plus(interval / 4))
        } else {
            None
        }
    }

    /// Whether an open session has missed a renewal, and when its next read would tell us more.
    fn assess(
        &mut self,
        store: &RecordStore,
        open: &OpenSession,
        previous: Pulse,
        read_began: BootTime,
    ) -> Verdict {
        // A corrupt session counts as open, but shows no renewals. We can only await its expiry.
        let Some(entry) = open.snapshot.holder() else {
            return Verdict { pulse: Pulse::Renewing, read_again_at: open.expires_by };
        };
        let sighting = Sighting::new(
            &open.snapshot,
            entry,
            open.expires_by,
            store.clock.now(),
            store.time_margin(),
        );
        self.detector.assess(&sighting, previous, read_began)
    }
}

/// Reads the session of a member, and ends it if it has expired.
///
/// # Errors
/// The store does not answer.
async fn check_session(
    group: &RecordHandle,
    member: &OtherMember,
    store_clock: bool,
) -> Result<Checked> {
    let record = group.session(&member.session);
    let probe =
        SessionProbe { lock: group.name(), ttl: member.ttl, store_clock, timeout: USUAL_REQUEST };
    let liveness = probe.run(&record, Freshness::AlwaysRead).await?;

    let snapshot = record.snapshot();
    Ok(match liveness {
        Some(alive) => Checked::Open(Box::new(OpenSession { snapshot, expires_by: alive.until })),
        None => {
            let status = session::how_ended(snapshot.record());
            Checked::Ended { has_expired: matches!(status, SessionStatus::Ended) }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::shards::MAX_WORKERS;
    use crate::record::{HolderEntry, Kind};
    use crate::runtime::clock::WallTime;
    use crate::types::holder::Owner;
    use crate::types::token::FencingToken;

    fn id(number: u128) -> HolderId {
        HolderId::from_random(number)
    }

    fn group(members: &[u128]) -> Record {
        let token = FencingToken::ZERO.next();
        let ttl = Duration::from_secs(30);
        let mut record = Record::free(Kind::Semaphore, MAX_WORKERS, token);
        for &member in members {
            let mut entry = HolderEntry::acquired(
                id(member),
                token,
                ttl,
                WallTime::from_micros(0),
                Owner::default(),
            );
            entry.session = Some(id(100 + member));
            record.holders.push(entry);
        }
        record
    }

    fn watched(watcher: &MemberWatcher) -> Vec<HolderId> {
        watcher
            .others
            .iter()
            .filter(|(_, member)| member.due.is_some())
            .map(|(id, _)| *id)
            .collect()
    }

    #[test]
    fn last_member_watches_the_first() {
        let mut watcher = MemberWatcher::default();
        watcher.on_group_changed(&group(&[1, 2, 3]), id(3), &[], BootTime::default());
        assert_eq!(watched(&watcher), [id(1)]);
    }

    #[test]
    fn silent_member_is_watched_besides_the_next_one() {
        let mut watcher = MemberWatcher::default();
        watcher.on_group_changed(&group(&[1, 2, 3, 4]), id(1), &[id(4)], BootTime::default());
        assert_eq!(watched(&watcher), [id(2), id(4)]);
    }

    #[test]
    fn all_members_are_checked_when_the_next_one_disappears() {
        let mut watcher = MemberWatcher::default();
        watcher.on_group_changed(&group(&[1, 2, 3, 4]), id(1), &[], BootTime::default());
        watcher.on_group_changed(&group(&[1, 3, 4]), id(1), &[], BootTime::default());
        assert_eq!(watched(&watcher), [id(3), id(4)]);
    }
}

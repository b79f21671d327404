//! A group of workers that share numbered shards: who may trust which shard, and how long a shard has no worker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leaselock::internals::protocol::shards::Assignment;
use leaselock::internals::record::{Kind, Record};
use leaselock::{HolderId, LeaseStatus, LeaseWatch};

use super::Checker;
use super::guards::is_trusted;
use super::ledger::shards::{AssignedShard, GroupMember, ShardGroup, TrackedShard};
use super::ledger::users::Writer;
use crate::clock::Time;
use crate::events::{Check, Event, Events};
use crate::host::{Host, State};
use crate::plan::Plan;

impl Checker {
    /// A write of the group's record has been applied.
    pub(super) fn shards_applied(&mut self, now: Time, writer: Writer, body: &Bytes) {
        let process = writer.process;
        let record = match Record::decode_of(Kind::Semaphore, body) {
            Ok(record) => record,
            Err(fault) => {
                let promise = "every record that the library writes is readable";
                return self.violate(now, promise, || format!("p{process}: {fault}"));
            }
        };
        self.shards.poll_pending = true;
        let assignment = record.payload.as_ref().map(leaselock::Payload::deserialize::<Assignment>);
        let assignment = assignment.and_then(Result::ok).unwrap_or_default();
        self.note_members(now, writer, &record, &assignment.silent);
        for shard in self.shards.assigned.values_mut() {
            shard.is_current = false;
        }
        let mut last = None;
        let shards = assignment.grants.iter().flat_map(|grant| {
            grant.shards.iter().map(|shard| (*shard, grant.token.get(), grant.member))
        });
        let mut shards: Vec<_> = shards.collect();
        shards.sort_unstable();
        for (shard, token, member) in shards {
            if last.replace(shard) == Some(shard) {
                self.violate(now, "a shard has one worker in the record", || format!("{shard}"));
            }
            let Some(session) = self.shards.members.get(&member).map(|member| member.session)
            else {
                continue;
            };
            if let Some(known) = self.shards.assigned.get_mut(&(shard, token)) {
                known.is_current = known.member == member;
                continue;
            }
            let highest = self.shards.highest.insert(shard, token);
            if highest >= Some(token) {
                self.violate(now, "tokens of a shard rise", || {
                    format!("p{process} wrote {token} for {shard} after {highest:?}")
                });
            }
            self.counts.add("shards assigned");
            let assigned = AssignedShard { member, session, is_current: true };
            self.shards.assigned.insert((shard, token), assigned);
        }
    }

    fn note_members(&mut self, now: Time, writer: Writer, record: &Record, silent: &[HolderId]) {
        let group = &mut self.shards;
        let mut before = std::mem::take(&mut group.members);
        for lease in &record.holders {
            let Some(session) = lease.session else { continue };
            self.sessions.mark_named(session);
            // Another process may have admitted the worker.
            let origin = self.sessions.origin(session);
            let (process, opened) = origin.unwrap_or((writer.process, writer.sent));
            let mut member = before.remove(&lease.id).unwrap_or(GroupMember {
                process,
                session,
                joined: now,
                // The write with which a worker joins may be applied after its death.
                is_dead: group.deaths.get(&process).is_some_and(|died| opened <= *died),
                reported: None,
                left: None,
            });
            member.reported = silent.contains(&lease.id).then(|| member.reported.unwrap_or(now));
            group.members.insert(lease.id, member);
        }
        for (id, member) in before {
            group.departed.insert(id, GroupMember { left: Some(now), ..member });
        }
    }

    /// Requests a poll of the guards after the current event.
    pub(super) fn request_poll_of_shards(&mut self) {
        self.shards.poll_pending = true;
    }

    /// A worker has got a shard.
    pub(crate) fn shard_begins(
        &mut self,
        now: Time,
        process: usize,
        held: (u32, u64),
        watch: Arc<LeaseWatch>,
        status: LeaseStatus,
    ) -> usize {
        self.counts.add("shards handed out");
        if !self.shards.assigned.contains_key(&held) {
            self.violate(now, "a worker gets only shards in the record", || {
                format!("p{process} got {held:?}")
            });
        }
        self.shards.poll_pending = true;
        self.shards.guards.push(TrackedShard { process, held, watch, status, over: false });
        self.shards.guards.len() - 1
    }

    /// A worker gives a shard up.
    pub(crate) fn shard_ends(&mut self, number: usize) {
        self.shards.guards[number].over = true;
    }

    /// Whether the shard belongs to the worker by the store.
    pub(crate) fn owns_shard(&self, number: usize) -> bool {
        let assigned = self.shards.assigned.get(&self.shards.guards[number].held);
        assigned.is_some_and(|shard| shard.is_current && !self.sessions.is_over(shard.session))
    }

    /// A confirmation has succeeded. `owned` says whether it could, when it began.
    pub(crate) fn shard_confirmed(&mut self, now: Time, number: usize, owned: bool) {
        self.counts.add("shards confirmed");
        if !owned {
            let TrackedShard { process, held, .. } = self.shards.guards[number];
            self.violate(now, "only a worker that has a shard can confirm it", || {
                format!("p{process} confirmed {held:?}")
            });
        }
    }

    pub(super) fn shards_died(&mut self, now: Time, process: usize) {
        self.shards.deaths.insert(process, now);
        for guard in self.shards.guards.iter_mut().filter(|guard| guard.process == process) {
            guard.over = true;
        }
        for member in self.shards.members.values_mut().filter(|member| member.process == process) {
            member.is_dead = true;
        }
    }

    /// Whether each shard has a worker that may trust its guard.
    pub(crate) fn all_shards_attended(&self, now: Time, count: u32, hosts: &[Host]) -> bool {
        let guards = self.shards.guards.iter();
        let trusted = guards
            .filter(|guard| !guard.over && is_trusted(guard.process, &guard.status, now, hosts));
        let attended: std::collections::BTreeSet<_> = trusted.map(|guard| guard.held.0).collect();
        attended.len() == count as usize
    }

    /// Checks the status of all guards at the same instant.
    pub(crate) fn judge_shards(
        &mut self,
        now: Time,
        answers: Vec<(usize, LeaseStatus)>,
        hosts: &[Host],
    ) {
        for (number, status) in answers {
            self.shards.guards[number].status = status;
        }
        let mut trusted = BTreeMap::new();
        for number in 0..self.shards.guards.len() {
            let guard = &self.shards.guards[number];
            if guard.over || !is_trusted(guard.process, &guard.status, now, hosts) {
                continue;
            }
            let (process, held) = (guard.process, guard.held);
            if let Some(other) = trusted.insert(held.0, (process, held.1)) {
                self.violate(now, "two workers never trust one shard at once", || {
                    format!("p{process} has {held:?}, and p{} {}", other.0, other.1)
                });
            }
            if !self.owns_shard(number) {
                self.violate(now, "a shard is lost before another worker may get it", || {
                    format!("p{process} trusts {held:?}")
                });
            }
        }
    }

    /// Schedules checks whether others have taken the shards of a dead process.
    pub(super) fn expect_shards_to_move(&self, now: Time, process: usize, events: &mut Events) {
        for (id, member) in &self.shards.members {
            if member.process == process {
                let check = Check::Shards { member: *id, died: now };
                events.add(now + self.until_shards_move(), Event::Check(check));
            }
        }
    }

    /// The promised time is for a store whose time is known. Here clocks may be wrong by days, so a worker may see the
    /// last renewal two intervals late.
    fn until_shards_move(&self) -> Time {
        let lease = self.ttl.as_secs_f64() * 2.0 + 8.0;
        Duration::from_secs_f64(lease * self.slow_second) + self.round_trip * 4
    }

    /// Demands of every worker that can do so that it has removed the dead member `id`.
    pub(super) fn check_shards_moved(
        &mut self,
        now: Time,
        (id, died): (HolderId, Time),
        hosts: &[Host],
        events: &mut Events,
    ) {
        let Some(dead) = self.shards.members.get(&id) else {
            return self.counts.add("dead workers replaced");
        };
        // "A request of a dead process can arrive late", and the lease is measured from the last
        // renewal.
        let since = died.max(self.sessions.last_renewal(dead.session).applied);

        // A worker that joins or recovers from now on has no earlier deadline than this.
        let mut next_check = now + self.until_shards_move();
        for (&survivor, member) in &self.shards.members {
            let Some(undisturbed) = self.undisturbed_since(now, member, hosts) else { continue };
            let since = since.max(undisturbed);
            let hidden_until = self.hidden_until(survivor, id, since);
            let visible = dead.reported.map_or(hidden_until, |reported| reported.min(hidden_until));
            let due = since.max(visible) + self.until_shards_move();
            if due <= now {
                let (process, survivor) = (dead.process, member.process);
                return self.violate(now, "the shards of a dead worker move in time", || {
                    let died = died.as_secs_f64();
                    format!("p{process} died at {died:.3} s, and p{survivor} has not removed {id}")
                });
            }
            next_check = next_check.min(due);
        }
        events.add(next_check, Event::Check(Check::Shards { member: id, died }));
    }

    /// Since when a worker has been running with a store that answers, which is the condition of promise 4. `None`
    /// if it does not work now.
    fn undisturbed_since(&self, now: Time, member: &GroupMember, hosts: &[Host]) -> Option<Time> {
        let host = &hosts[member.process];
        let disturbed = host.disturbed_at.unwrap_or_default().max(host.late_until);
        // A disturbance may cost a worker its session, and "a holder that lost its lease writes nothing more". This
        // excuses only that worker, and only if it stopped renewing around the time of the disturbance.
        let renewed = self.sessions.last_renewal(member.session).sent;
        let has_lost_session =
            !disturbed.is_zero() && now >= renewed + self.ttl && disturbed + self.ttl >= renewed;
        let works = !member.is_dead
            && host.state == State::Running
            && !self.sessions.is_over(member.session)
            && !has_lost_session;
        works.then_some(disturbed.max(member.joined))
    }

    /// Until when the members between `survivor` and `dead` in the ring may keep the survivor from looking at the
    /// dead one, if it has been watching since `since`.
    ///
    /// A worker has one read "in each renewal interval", so it relies on those members while they renew. It gets one
    /// TTL to notice that they have stopped, however many they are. "Takeover after a crash" in
    /// `docs/reference/bounds.md` would allow more: about two TTLs and a poll, for each dead holder.
    fn hidden_until(&self, survivor: HolderId, dead: HolderId, since: Time) -> Time {
        let is_between = |id: HolderId| match survivor < dead {
            true => survivor < id && id < dead,
            false => survivor < id || id < dead,
        };
        let mut until = since;
        for (&id, member) in self.shards.members.iter().chain(&self.shards.departed) {
            if is_between(id) {
                let last_sign =
                    self.sessions.last_renewal(member.session).applied.max(member.joined);
                let noticed = last_sign.max(since) + self.ttl.mul_f64(self.slow_second);
                until = until.max(member.left.map_or(noticed, |left| left.min(noticed)));
            }
        }
        until
    }

    /// The guards to poll, if an event may have affected one.
    pub(crate) fn shards_to_poll(&mut self, hosts: &[Host]) -> Vec<(usize, Arc<LeaseWatch>)> {
        if !std::mem::take(&mut self.shards.poll_pending) {
            return Vec::new();
        }
        let guards = self.shards.guards.iter().enumerate();
        guards
            .filter(|(_, guard)| !guard.over && hosts[guard.process].state == State::Running)
            .map(|(number, guard)| (number, Arc::clone(&guard.watch)))
            .collect()
    }
}

const _: () = assert!(Plan::SHARDS.len() + 5 == ShardGroup::KEY.len());

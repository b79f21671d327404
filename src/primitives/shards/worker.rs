//! The task of one worker: it takes part in the assignment, and removes dead members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use futures::stream;
use tokio::sync::{mpsc, oneshot, watch};

use crate::driver::LockTarget;
use crate::driver::client::Client;
use crate::driver::sessions::{SessionHandle, open_session};
use crate::lease::guard::{GuardCommand, LockGuard, ReleaseOutcome, lost};
use crate::lease::options::{LeaseConfig, until_renewal};
use crate::lease::state::{LeaseState, LossReason};
use crate::machine::{Update, Wait};
use crate::primitives::semaphore::Semaphore;
use crate::primitives::shards::liveness::{Findings, MemberWatcher};
use crate::primitives::shards::writer::{ShardWriter, WorkerCommand};
use crate::primitives::shards::{AT_ONCE, Shard, ShardWorker, Shards};
use crate::protocol::expiry::session;
use crate::protocol::lock::{OwnEntry, confirm};
use crate::protocol::shards::{Assignment, MAX_SHARDS, MemberChanges, assign};
use crate::record::{EndReason, Kind, MAX_PERMITS, Record};
use crate::runtime::clock::{BootTime, timeout};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

struct HeldShard {
    state: Arc<LeaseState>,
    revoked: watch::Sender<bool>,
}

/// The task of one worker. Only it writes the assignment for this worker.
pub(super) struct WorkerTask {
    client: Arc<Client>,
    watcher: MemberWatcher,
    count: u32,
    config: Arc<LeaseConfig>,
    /// The entry in the group's record.
    membership: LockGuard,
    session: Arc<SessionHandle>,
    /// The group's record, and when this worker saw or made its last change.
    group: Option<Record>,
    changed: BootTime,
    assignment: Assignment,
    next_read: BootTime,
    /// When another member last asked this one to read the record.
    notified: Option<SystemTime>,
    held: BTreeMap<u32, HeldShard>,
    /// Shards whose guards have ended, and who waits for that to be on record.
    finished: BTreeMap<u32, Option<oneshot::Sender<Result<ReleaseOutcome>>>>,
    commands: mpsc::WeakUnboundedSender<WorkerCommand>,
    shards: mpsc::UnboundedSender<Shard>,
    changes: watch::Sender<()>,
}

impl WorkerTask {
    /// Joins the group, and waits for the first assignment.
    pub(super) async fn start(group: &Shards) -> Result<ShardWorker> {
        let Shards { client, name, count, options } = group.clone();
        let config = options.check()?.into();
        let session = open_session(&client, &options, Wait::Forever).await?;
        let mut target = client.target(Kind::Semaphore, name);
        target.session = Some(Arc::clone(&session));
        let permits = Semaphore::new(target, MAX_PERMITS);
        let membership = permits.owner(options.owner.unwrap_or_default()).acquire().await?;
        membership.state.pause_with_session();
        let (commands, received) = mpsc::unbounded_channel();
        let (sender, shards) = mpsc::unbounded_channel();
        let (changes, changed) = watch::channel(());
        let now = client.store.clock.now().boot;
        let task = Self {
            watcher: MemberWatcher::default(),
            count,
            config,
            membership,
            session: Arc::clone(&session),
            group: None,
            changed: now,
            assignment: Assignment::new(count),
            next_read: now,
            notified: None,
            held: BTreeMap::new(),
            finished: BTreeMap::new(),
            commands: commands.downgrade(),
            shards: sender,
            changes,
            client,
        };
        let (joined, first) = oneshot::channel();
        group.client.spawn(task.run(received, joined));
        let worker = ShardWorker { shards, commands, session, changed };
        first.await.unwrap_or_else(|_| Err(lost(&LossReason::DriverStopped)))?;
        Ok(worker)
    }

    async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<WorkerCommand>,
        joined: oneshot::Sender<Result<()>>,
    ) {
        let clock = Arc::clone(&self.client.store.clock);
        self.session.state.end_if_broken(self.member());
        let first = async {
            self.membership.check()?;
            self.update(false).await
        }
        .await;
        let failed = first.is_err();
        if joined.send(first).is_err() || failed {
            return self.end(None).await;
        }
        // The others may have to give up shards for this worker.
        let members = self.members();
        self.notify(|id| !self.assignment.surplus(id, &members).is_empty());
        let mut closing = self.client.closing();
        let mut renewals = self.session.state.watch();
        let (mut leaving, mut batch, mut unconfirmed) = (None, Vec::new(), Vec::new());
        while renewals.status().phase.is_live() {
            let check = self.watcher.next_check().unwrap_or(self.next_read);
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => break,
                // Guards often end together, and need one write then.
                received = commands.recv_many(&mut batch, MAX_SHARDS as usize) => {
                    if received == 0 {
                        break;
                    }
                }
                _ = renewals.changed() => {}
                () = clock.sleep_until(self.next_read.min(check)) => {}
            }
            for command in batch.drain(..) {
                match command {
                    WorkerCommand::OfGuard(shard, guard, GuardCommand::Release(_, done)) => {
                        if self.has(shard, guard) {
                            self.held.remove(&shard);
                            self.finished.insert(shard, done);
                        } else if let Some(done) = done {
                            let reason = LossReason::TakenOver { by: None };
                            let _ = done.send(Ok(ReleaseOutcome::AlreadyLost(reason)));
                        }
                    }
                    WorkerCommand::OfGuard(shard, guard, GuardCommand::Op(_, done)) => {
                        unconfirmed.push((shard, guard, done));
                    }
                    WorkerCommand::Leave { done } => {
                        leaving = Some(leaving.flatten().or(done));
                        self.next_read = clock.now().boot;
                        self.shards = mpsc::unbounded_channel().0;
                        for shard in self.held.values() {
                            shard.revoked.send_replace(true);
                        }
                    }
                }
            }
            if !unconfirmed.is_empty() {
                self.confirm(std::mem::take(&mut unconfirmed)).await;
            }
            if leaving.is_some() && self.held.is_empty() {
                break;
            }
            if let Err(error) = self.update(leaving.is_some()).await {
                tracing::debug!(group = %self.membership.name(), %error, "the shards were not updated");
                // Not at once.
                self.next_read = clock.now().boot.plus(self.interval());
            }
        }
        let mut left = leaving.flatten();
        // After a break, the others get the shards once their guards have ended (hazard H47).
        self.shards = mpsc::unbounded_channel().0;
        self.changes = watch::Sender::default();
        self.held.values_mut().for_each(|shard| shard.revoked = watch::Sender::default());
        while self.session.state.is_broken() && !self.held.is_empty() {
            let rest = self.session.state.write_deadline().since(clock.now().boot);
            match timeout(&*clock, rest, commands.recv()).await {
                Ok(Some(WorkerCommand::OfGuard(_, guard, GuardCommand::Release(..)))) => {
                    self.held.retain(|_, shard| shard.state.id != guard)
                }
                Ok(Some(WorkerCommand::Leave { done })) => left = left.or(done),
                Ok(Some(WorkerCommand::OfGuard(..))) => {}
                Ok(None) | Err(_) => break,
            }
        }
        self.end(left).await;
    }

    fn member(&self) -> HolderId {
        self.membership.id()
    }

    /// Whether this guard has the shard.
    fn has(&self, shard: u32, guard: HolderId) -> bool {
        self.held.get(&shard).is_some_and(|held| held.state.id == guard)
    }

    /// The time between two renewals, with jitter.
    fn interval(&self) -> Duration {
        let every = self.config.renew_every.unwrap_or(self.config.ttl / 3);
        until_renewal(every, &*self.client.store.rng)
    }

    /// Takes part in the assignment, and hands out new shards, if something is due or has changed.
    async fn update(&mut self, leaving: bool) -> Result<()> {
        let interval = self.interval();
        let Findings { dead, silent } =
            self.watcher.check_due(&self.client, self.membership.name(), interval).await;
        let news = self.session.state.wanted_since();
        let is_notified = news.is_some() && std::mem::replace(&mut self.notified, news) != news;
        let is_due = self.client.store.clock.now().boot >= self.next_read;
        let is_unreported = |member| !self.assignment.silent.contains(member);
        let has_news = !dead.is_empty() || silent.iter().any(is_unreported);
        if !is_due && !is_notified && !has_news && self.finished.is_empty() {
            return Ok(());
        }
        let ended = dead.into_iter().map(|member| (member, EndReason::Expired)).collect();
        self.rebalance(leaving, ended, silent).await?;
        self.hand_out(leaving);
        self.next_read = self.client.store.clock.now().boot.plus(self.until_read());
        Ok(())
    }

    /// The time until the next read of the group's record. A worker that soon gets shards reads often.
    fn until_read(&self) -> Duration {
        let expects_shards = !self.assignment.silent.is_empty()
            || self.assignment.lacks_shards(self.member(), &self.members());
        let now = self.client.store.clock.now().boot;
        if expects_shards && now.since(self.changed) < self.config.ttl * 5 / 4 {
            return self.interval() / 8;
        }
        // The watched session is read once in two intervals. Together, that is at most one read in each.
        self.interval() * 9 / 4
    }

    fn members(&self) -> Vec<HolderId> {
        let holders = self.group.as_ref().map(|record| &record.holders);
        holders.into_iter().flatten().map(|lease| lease.id).collect()
    }

    /// Reads the group's record if it has changed. The worker ends if it has no entry there.
    async fn read(&mut self) -> Result<()> {
        let edit = Update {
            expect_present: true,
            request_timeout: self.config.request_timeout,
            ..Update::DEFAULT
        };
        let known = self.client.record(Kind::Semaphore, self.membership.name())?.read(edit).await?;
        let found = known.readable(self.membership.name())?;
        if let Err(reason) = with_member(found, self.membership.id()) {
            // This also ends the shards, and the task.
            self.session.state.end(reason);
        }
        if found.map(|record| record.nonce) != self.group.as_ref().map(|record| record.nonce) {
            self.note(found.cloned());
        }
        Ok(())
    }

    /// Notes a new version of the group's record.
    fn note(&mut self, group: Option<Record>) {
        let assigned = group.as_ref().and_then(Assignment::on_record);
        self.assignment = assigned.unwrap_or_else(|| Assignment::new(self.count));
        self.group = group;
        self.changed = self.client.store.clock.now().boot;
        self.next_read = self.changed;
        if let Some(group) = &self.group {
            let own = self.membership.id();
            self.watcher.handle_group(group, own, &self.assignment.silent, self.changed);
        }
    }

    /// Reads the record, and writes another assignment if one is needed. It removes the members that have `ended`,
    /// and names those that are `silent`.
    async fn rebalance(
        &mut self,
        leaves: bool,
        ended: BTreeMap<HolderId, EndReason>,
        silent: Vec<HolderId>,
    ) -> Result<()> {
        self.read().await?;
        let (name, count, member) = (self.membership.name().to_owned(), self.count, self.member());
        let target = self.client.target(Kind::Semaphore, name.clone());
        let finished = self.finished.keys().copied().collect();
        let removes_dead = ended.values().any(|how| *how == EndReason::Expired);
        let decide = move |found: Option<&Record>, now| {
            let own = MemberChanges { member, finished: &finished, leaves, silent: &silent };
            let record = match found {
                Some(record) if ended.contains_key(&member) => record,
                _ => with_member(found, member).map_err(|reason| lost(&reason))?,
            };
            let present = Assignment::on_record(record).unwrap_or_else(|| Assignment::new(count));
            if present.count != count {
                let stored = present.count;
                let message = format!("the group {name:?} has {stored} shards, not {count}");
                return Err(Error::new(ErrorKind::LimitMismatch { stored }, message));
            }
            let holders = record.holders.iter().map(|lease| lease.id);
            let members: Vec<_> = holders.filter(|id| !ended.contains_key(id)).collect();
            let next = present.rebalanced(&members, own, record.token.next());
            if next.is_none() && members.len() == record.holders.len() {
                return Ok(None);
            }
            assign(record, &next.unwrap_or(present), &ended, now).map(Some)
        };
        // Most polls show nothing to change, and need no other request.
        let store = &self.client.store;
        if decide(self.group.as_ref(), store.clock.now().wall)?.is_some() {
            let was_calm = self.assignment.silent.is_empty();
            let total = self.config.ttl / 3;
            let edit = Update {
                needs_fresh_read: false,
                expect_present: true,
                total_timeout: total,
                ..Update::DEFAULT
            };
            match target.rewrite(edit, decide).await? {
                Some(written) => self.note(Some(written)),
                None => self.read().await?,
            }
            // While nobody is silent, the others read rarely, and would learn late of the shards that they get.
            if was_calm && (removes_dead || !self.assignment.silent.is_empty()) {
                self.notify(|id| !self.assignment.silent.contains(&id));
            }
        }
        self.settle(ReleaseOutcome::Released);
        Ok(())
    }

    /// Lets some of the other members read the group's record after their next renewal, and not only in their turn. This
    /// costs a read and a write for each of them.
    fn notify(&self, whom: impl Fn(HolderId) -> bool) {
        let Some(record) = self.group.as_ref() else { return };
        let others =
            record.holders.iter().filter(|lease| lease.id != self.member() && whom(lease.id));
        let sessions: Vec<_> = others.filter_map(|lease| lease.session).collect();
        let client = Arc::clone(&self.client);
        self.client.spawn(stream::iter(sessions).for_each_concurrent(AT_ONCE, move |session| {
            notify(client.target(Kind::Session, session.to_string()))
        }));
    }

    /// Answers those who wait until their shards are given up.
    fn settle(&mut self, outcome: ReleaseOutcome) {
        for done in std::mem::take(&mut self.finished).into_values().flatten() {
            let _ = done.send(Ok(outcome.clone()));
        }
    }

    /// Hands out new shards, and revokes those that other members should get.
    fn hand_out(&mut self, leaving: bool) {
        let own = self.assignment.shards_of(self.member());
        self.held.retain(|number, shard| {
            let is_own = own.contains_key(number);
            if !is_own {
                // An operator has removed this worker, or the record was deleted.
                shard.state.end(LossReason::TakenOver { by: None });
                shard.revoked.send_replace(true);
                self.changes.send_replace(());
            }
            is_own
        });
        if leaving {
            return;
        }
        for (number, token) in own {
            if !self.held.contains_key(&number)
                && let Some((held, shard)) = self.shard(number, token)
            {
                self.held.insert(number, held);
                // If the worker was dropped, so is the shard, which gives it up.
                let _ = self.shards.send(shard);
                self.changes.send_replace(());
            }
        }
        for number in self.assignment.surplus(self.member(), &self.members()) {
            let held = self.held.get(&number);
            if held.is_some_and(|shard| !shard.revoked.send_replace(true)) {
                self.changes.send_replace(());
            }
        }
    }

    fn shard(&self, number: u32, token: FencingToken) -> Option<(HeldShard, Shard)> {
        let (commands, store) = (self.commands.upgrade()?, &self.client.store);
        let (id, clock) = (HolderId::from_random(store.rng.bits()), Arc::clone(&store.clock));
        let name = format!("{}/{number}", self.membership.name());
        let state = LeaseState::new(name, id, token, clock.now(), &self.config, clock);
        let state = Arc::new(state.under_session(Arc::clone(&self.session.state), None));
        state.pause_with_session();
        let writer = Arc::new(ShardWriter { shard: number, guard: id, commands });
        let (revoked, receiver) = watch::channel(false);
        let guard = self.client.guard(Kind::Semaphore, Arc::clone(&state), writer);
        // A shutdown that has begun misses this guard, and releases the worker's entry.
        self.client.ensure_open().ok()?;
        Some((HeldShard { state, revoked }, Shard { guard, number, revoked: receiver }))
    }

    /// Answers whether these guards still have their shards, with one read of the group's record for all of them.
    async fn confirm(&mut self, guards: Vec<(u32, HolderId, oneshot::Sender<Result<()>>)>) {
        let confirmed = self.confirm_worker().await;
        for (shard, guard, done) in guards {
            let is_own = self.assignment.shards_of(self.member()).contains_key(&shard);
            let _ = done.send(match &confirmed {
                Ok(()) if is_own && self.has(shard, guard) => Ok(()),
                Ok(()) => Err(lost(&LossReason::TakenOver { by: None })),
                Err(error) => Err(error.clone()),
            });
        }
    }

    /// Proves that this worker is on record, and its session open.
    async fn confirm_worker(&mut self) -> Result<()> {
        self.read().await?;
        with_member(self.group.as_ref(), self.member()).map_err(|reason| lost(&reason))?;
        self.session.guard.confirm().await
    }

    /// Leaves the group, and gives its shards to the others.
    async fn end(mut self, left: Option<oneshot::Sender<Result<()>>>) {
        let ended = BTreeMap::from([(self.member(), EndReason::Released)]);
        // The write below removes the member, which is no loss. Only that write may remove a broken one.
        let _ = self.membership.state.begin_release();
        self.membership.state.acknowledge_break();
        let may_write = self.session.state.is_held() || self.session.state.is_broken();
        let departed = if may_write && self.held.is_empty() {
            self.rebalance(true, ended, Vec::new()).await
        } else {
            self.session.state.loss().map_or(Ok(()), |reason| Err(lost(&reason)))
        };
        self.settle(ReleaseOutcome::Unconfirmed);
        let _ = self.membership.release().await;
        if let Some(left) = left {
            let _ = left.send(departed);
        }
    }
}

/// The group's record, or why it has no entry of `member` any more.
fn with_member(found: Option<&Record>, member: HolderId) -> Result<&Record, LossReason> {
    let record = found.ok_or(LossReason::RecordDeleted)?;
    confirm(record, OwnEntry::from_record(record, member))?;
    Ok(record)
}

/// Tells the owner of a session to read the group's record. Nothing depends on it: every member also reads by itself.
async fn notify(session: LockTarget) {
    let written = session.rewrite(Update::DEFAULT, |found, now| {
        Ok(found.and_then(|found| session::nudge(found, now)))
    });
    if let Err(error) = written.await {
        tracing::debug!(session = %session.name, %error, "a member was not notified");
    }
}

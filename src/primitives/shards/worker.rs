//! The task of one worker: it takes part in the assignment, and removes dead members.
//!
//! The worker is a *member* of its group through an entry in the group's record, which is held
//! under the worker's *session*: the ticket with which it has joined. The guards of its *shards* are
//! under that session too, so they need no renewals, and all end with it. A member is *silent* if it
//! has missed a renewal.
//!
//! The task lives through four steps, in [`WorkerTask::run`]:
//!
//! 1. It writes or reads its first assignment, and reports that to `join`. Hundreds of workers may
//!    have been admitted together, so the newest member acts for all of them.
//! 2. It serves: it waits for commands and timers, and after each of them updates the assignment if
//!    there is a reason to. Members read the record rarely, so one that has changed something for
//!    others *nudges* them, by a write to their sessions that they see with their next renewal.
//! 3. If an operator has broken the worker, it waits until the guards of its shards have ended.
//! 4. It removes its entry, and gives its shards to the others in the same write. Its ticket is
//!    then deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use futures::stream;
use tokio::sync::{mpsc, oneshot, watch};

use crate::driver::client::Client;
use crate::driver::sessions::SessionHandle;
use crate::driver::{RecordHandle, tickets};
use crate::lease::guard::{LockGuard, ReleaseOutcome, lost};
use crate::lease::options::{LeaseConfig, LockOptions, until_renewal};
use crate::lease::primitive::Primitive;
use crate::lease::state::{LeaseState, LeaseWatch, LossReason};
use crate::machine::{Update, Wait};
use crate::primitives::shards::commands::{ConfirmRequest, GuardId, ShardBackend, WorkerCommand};
use crate::primitives::shards::group::{GroupView, Rebalance, require_member};
use crate::primitives::shards::handles::ShardWorker;
use crate::primitives::shards::liveness::{Findings, MAX_CONCURRENT_REQUESTS, MemberWatcher};
use crate::primitives::shards::local::LocalShards;
use crate::protocol::admission::queue::is_crowded;
use crate::protocol::admission::{Access, reason_for_closing};
use crate::protocol::expiry::session;
use crate::protocol::shards::{MAX_SHARDS, MAX_WORKERS, previous_hold};
use crate::record::{EndReason, Explanation, HolderEntry, Kind, Mode, Record, Ticket};
use crate::runtime::clock::{BootTime, timeout};
use crate::types::error::Result;
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// When nobody has joined a group for this long, we take it that all who started together are in.
const ARRIVAL_GAP: Duration = Duration::from_secs(1);
/// How long a leaving worker waits for the user's shards before it warns.
const LEAVE_WARNING_DELAY: Duration = Duration::from_secs(2);

type Commands = mpsc::UnboundedReceiver<WorkerCommand>;

/// The task of one worker. Nothing else writes the assignment on this worker's behalf.
pub(super) struct WorkerTask {
    client: Arc<Client>,
    /// The number of shards of the group.
    count: u32,
    config: Arc<LeaseConfig>,
    /// The group's record.
    record: RecordHandle,
    /// The guard of our entry in that record.
    membership: LockGuard,
    session: Arc<SessionHandle>,
    stage: Stage,
    group: GroupView,
    watcher: MemberWatcher,
    /// When to read the group's record, if nothing else makes us do so.
    next_read: BootTime,
    /// The time in the last nudge that we have acted on.
    last_nudge: Option<SystemTime>,
    /// For the guards of new shards. It is weak, so that the channel closes with the user's last
    /// handle.
    commands: mpsc::WeakUnboundedSender<WorkerCommand>,
    shards: LocalShards,
}

enum Stage {
    Working,
    /// The worker takes no more shards.
    Leaving {
        /// When to warn of shards that the user still has. `None` if that is done, or of no use.
        warn_at: Option<BootTime>,
    },
}

impl Stage {
    fn is_leaving(&self) -> bool {
        matches!(self, Self::Leaving { .. })
    }

    fn warn_at(&self) -> Option<BootTime> {
        match self {
            Self::Working => None,
            Self::Leaving { warn_at } => *warn_at,
        }
    }
}

impl WorkerTask {
    /// Joins the group `name`, starts the task, and waits for the first assignment.
    pub(super) async fn start(
        client: &Arc<Client>,
        name: &str,
        count: u32,
        options: &LockOptions,
    ) -> Result<ShardWorker> {
        let config = options.check()?.into();

        // Moving the entry from its ticket to another session would cost each worker of a crowd a
        // write of the one record. So the ticket is the worker's session.
        let mut target = client.target(Kind::Semaphore, name);
        target.primitive = Primitive::ShardWorker;
        target.access = Access {
            mode: Mode::Shared,
            permits: 1,
            limit: MAX_WORKERS,
            session: None,
            queue: true,
            keeps_ticket: true,
        };
        let record = target.record()?;
        let membership = target.guard(options, Wait::Forever).await?;
        let Some(session) = tickets::session_of(&record, &membership) else {
            return Err(lost(&membership.state.loss().unwrap_or(LossReason::SessionClosed)));
        };

        let (command_sender, commands) = mpsc::unbounded_channel();
        let (deliveries, shards) = mpsc::unbounded_channel();
        let (changes, changed) = watch::channel(());
        let now = client.store.clock.now().boot;
        let task = Self {
            client: Arc::clone(client),
            count,
            config,
            record,
            membership,
            session: Arc::clone(&session),
            stage: Stage::Working,
            group: GroupView::new(None, count, now),
            watcher: MemberWatcher::default(),
            next_read: now,
            last_nudge: None,
            commands: command_sender.downgrade(),
            shards: LocalShards::new(deliveries, changes),
        };
        let (joined, first_update) = oneshot::channel();
        let (departed, departure) = oneshot::channel();
        client.spawn(task.run(commands, joined, departed));

        // The handle exists before we wait, so that cancelling this future makes the worker leave.
        let worker = ShardWorker::new(shards, command_sender, session, changed, departure);
        first_update.await.unwrap_or_else(|_| Err(lost(&LossReason::DriverStopped)))?;
        Ok(worker)
    }

    /// The whole life of the worker. `joined` is told the result of the first update, and
    /// `departed` that of the departure.
    async fn run(
        mut self,
        mut commands: Commands,
        joined: oneshot::Sender<Result<()>>,
        departed: oneshot::Sender<Result<()>>,
    ) {
        // A break names our entry, but the shards' guards only follow the session. So a break, or
        // any other loss of the entry, has to end the session.
        self.session.state.end_with_entry(self.member());

        // That only covers losses from now on. An earlier one has ended the membership.
        let first_update = match self.membership.check() {
            Ok(()) => self.first_update().await,
            Err(error) => Err(error),
        };
        let has_joined = first_update.is_ok();
        let caller_waits = joined.send(first_update).is_ok();

        if has_joined && caller_waits {
            // We only get our share once the others have revoked their surplus. If somebody has
            // joined after us, that member tells them.
            if self.group.joined_after(self.member()) == 0 {
                let members = self.group.members();
                self.nudge_members(|id| !self.group.assignment().surplus(id, &members).is_empty());
            }

            self.serve(&mut commands).await;
            self.shards.disconnect();
            self.await_guards_after_break(&mut commands).await;
        }
        let _ = departed.send(self.depart().await);
    }

    /// Gets the first assignment that takes account of us.
    async fn first_update(&mut self) -> Result<()> {
        let clock = Arc::clone(&self.client.store.clock);
        let mut closing = self.client.closing();
        // Workers may keep arriving for ever, and the shards must not lie idle meanwhile.
        let deadline = self.now().plus(self.jittered_interval());

        self.read_group().await?;
        while self.now() < deadline && self.leaves_assigning_for_later()? {
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => self.client.ensure_open()?,
                () = clock.sleep_until(deadline.min(self.now().plus(ARRIVAL_GAP))) => {}
            }
            self.read_group().await?;
        }

        self.write_changes(BTreeMap::new(), Vec::new()).await?;
        self.follow_assignment();
        self.next_read = self.now().plus(self.read_delay());
        Ok(())
    }

    /// Whether there are shards to assign, but we are new in a crowd and should not write yet.
    ///
    /// If the shards were assigned while workers are still arriving, every member would have to give
    /// some up again, and all those writes would compete. So the newest member waits for a gap in the
    /// arrivals, and then writes for all. In case it has died, each earlier one waits a gap longer.
    fn leaves_assigning_for_later(&self) -> Result<bool> {
        let change = self.change(BTreeMap::new(), Vec::new());
        let needs_write =
            change.apply(self.group.record(), self.client.store.clock.now().wall)?.is_some();

        let gaps = 1 + self.group.joined_after(self.member()) as u32;
        let is_our_turn = self.now().since(self.group.seen_at()) >= ARRIVAL_GAP * gaps;
        Ok(needs_write && !is_our_turn && self.group.record().is_some_and(is_crowded))
    }

    /// Handles commands and keeps the assignment up to date. Returns when the session has ended,
    /// the store is shut down, or the worker wants to leave and all its guards have ended.
    async fn serve(&mut self, commands: &mut Commands) {
        let clock = Arc::clone(&self.client.store.clock);
        let mut closing = self.client.closing();
        let mut renewals = LeaseWatch::new(&self.session.state);
        let mut batch = Vec::new();

        while renewals.status().phase.is_live() {
            let next_check = self.watcher.next_check().unwrap_or(self.next_read);
            let warn_at = self.stage.warn_at().unwrap_or(self.next_read);
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => return,
                // Guards often end together. Taking all their commands lets one write serve them.
                received = commands.recv_many(&mut batch, MAX_SHARDS as usize) => {
                    if received == 0 {
                        // The handle and all guards are gone.
                        return;
                    }
                }
                // A renewal may have brought a nudge, or ended the session.
                _ = renewals.changed() => {}
                () = clock.sleep_until(self.next_read.min(next_check).min(warn_at)) => {}
            }

            let mut confirmations = Vec::new();
            for command in batch.drain(..) {
                match command {
                    WorkerCommand::Release { guard, kind, reply } => {
                        self.shards.on_guard_ended(guard, kind, reply)
                    }
                    WorkerCommand::Confirm(request) => confirmations.push(request),
                    WorkerCommand::Leave => {
                        // The record should say soon that we leave, or others would keep assigning
                        // shards to us.
                        self.stage =
                            Stage::Leaving { warn_at: Some(self.now().plus(LEAVE_WARNING_DELAY)) };
                        self.next_read = clock.now().boot;
                        self.shards.revoke_all();
                    }
                }
            }
            if !confirmations.is_empty() {
                self.confirm_guards(confirmations).await;
            }
            if self.stage.is_leaving() && !self.shards.holds_any() {
                return;
            }
            self.warn_of_held_shards();

            // A lost holder must not write, not even to give up the shards whose guards have ended.
            if !self.session.state.is_live() {
                return;
            }

            if let Err(error) = self.update().await {
                tracing::debug!(group = %self.membership.name(), %error, "the shards were not updated");
                // `next_read` may be in the past, and we would then retry in a tight loop.
                self.next_read = clock.now().boot.plus(self.jittered_interval());
            }
        }
    }

    /// Names the shards that keep the worker from leaving, if that is due. A program that has
    /// forgotten to drop one would otherwise hang without a hint.
    fn warn_of_held_shards(&mut self) {
        if self.stage.warn_at().is_none_or(|warn_at| self.now() < warn_at) {
            return;
        }
        self.stage = Stage::Leaving { warn_at: None };

        let held: Vec<_> = self.shards.held_numbers().map(|number| number.to_string()).collect();
        tracing::warn!(
            group = %self.membership.name(),
            "the worker leaves when the program has released its shards: it still has {}",
            held.join(", ")
        );
    }

    /// After a break, waits until the user has ended the guards of all shards.
    ///
    /// Our entry is what keeps others from these shards, and it must stay while work on them may
    /// still be running (hazard H47). We stop waiting at the lease's deadline, after which the
    /// entry expires anyway.
    async fn await_guards_after_break(&mut self, commands: &mut Commands) {
        let clock = Arc::clone(&self.client.store.clock);
        while self.session.state.is_broken() && self.shards.holds_any() {
            let time_left = self.session.state.write_deadline().since(clock.now().boot);
            let Ok(Some(command)) = timeout(&*clock, time_left, commands.recv()).await else {
                return;
            };

            // Guards need no reply: they know of the loss, and report that.
            match command {
                WorkerCommand::Release { guard, .. } => self.shards.forget_guard(guard.id),
                WorkerCommand::Confirm(_) | WorkerCommand::Leave => {}
            }
        }
    }

    /// Leaves the group. If possible, one write removes our entry and gives our shards to the
    /// others.
    async fn depart(mut self) -> Result<()> {
        self.stage = Stage::Leaving { warn_at: None };

        // End the membership's guard first, or it would take our removal of its entry for a loss.
        // We also acknowledge a break here. Releasing the guard below would otherwise remove the
        // broken entry, even while shards are still in use (hazard H47).
        let _ = self.membership.state.begin_release();
        self.membership.state.acknowledge_break();

        // A lost holder must not write, except that a broken one releases. And while a shard has a
        // guard, giving it to another member could let both work on it.
        let may_write = self.session.state.is_held() || self.membership.state.is_broken();
        let result = if may_write && !self.shards.holds_any() {
            let removed = BTreeMap::from([(self.member(), EndReason::Released)]);
            self.rebalance(removed, Vec::new()).await
        } else {
            match self.session.state.loss() {
                Some(reason) => Err(lost(&reason)),
                None => Ok(()),
            }
        };

        // Without that write, the release of our entry below gives up all our shards, and is all
        // that their next holders hear.
        let mut holds = self.shards.finished_holds().into_iter();
        if let Some(explanation) = holds.find_map(|hold| hold.explanation) {
            self.membership.state.mark(explanation);
        } else if self.shards.holds_any() {
            let explanation = Explanation::interrupted("the worker left with unfinished shards");
            self.membership.state.mark_by_default(explanation);
        }

        // A successful write has completed these releases already, so any that remain were not
        // written.
        self.shards.complete_releases(ReleaseOutcome::Unconfirmed);

        // A shutdown may get us here before it has ended the guards of our shards. Other members
        // can take those as soon as our entry has gone, so no guard may still claim to be held.
        self.shards.end_guards();
        let _ = self.membership.release().await;

        // The program may exit as soon as we reply. A ticket that it left behind would look like a
        // waiter's, and could be admitted again.
        if result.is_ok() {
            self.record.flush().await;
        }
        result
    }

    /// Our id among the members.
    fn member(&self) -> HolderId {
        self.membership.id()
    }

    fn now(&self) -> BootTime {
        self.client.store.clock.now().boot
    }

    /// The time between two renewals. Its jitter keeps the members from acting in step.
    fn jittered_interval(&self) -> Duration {
        let every = self.config.renew_every.unwrap_or(self.config.ttl / 3);
        until_renewal(every, &*self.client.store.rng)
    }

    /// Checks the sessions that are due. Then, if there is a reason to, updates the assignment and
    /// the guards of our shards.
    async fn update(&mut self) -> Result<()> {
        let interval = self.jittered_interval();
        let Findings { dead, departed, silent } =
            self.watcher.check_due(&self.record, interval, self.config.store_clock).await;
        let dead = dead.into_iter().map(|member| (member, EndReason::Expired));
        let holders = self.group.record().into_iter().flat_map(|record| &record.holders);
        let departed = holders
            .filter(|entry| departed.contains(&entry.id))
            .map(|entry| (entry.id, reason_for_closing(entry)));
        let removed: BTreeMap<_, _> = dead.chain(departed).collect();

        // We are woken far more often than the record changes, for example by each renewal. Reading
        // it every time would multiply the cost of a worker.
        let is_nudged = self.take_nudge();
        let is_read_due = self.now() >= self.next_read;
        let has_findings =
            !removed.is_empty() || silent.iter().any(|id| !self.group.is_silent(*id));
        if !(is_read_due || is_nudged || has_findings || self.shards.has_finished()) {
            return Ok(());
        }

        self.rebalance(removed, silent).await?;
        self.follow_assignment();
        self.next_read = self.now().plus(self.read_delay());
        Ok(())
    }

    /// Consumes the nudge in our session, and returns whether it is new. A nudge stays in the
    /// session's record, so only a different time means a new one.
    fn take_nudge(&mut self) -> bool {
        let nudge = self.session.state.wanted_since();
        if nudge.is_none() || nudge == self.last_nudge {
            return false;
        }
        self.last_nudge = nudge;
        true
    }

    /// The time until the next read of the group's record.
    fn read_delay(&self) -> Duration {
        // Nobody works on a shard between its assignment to us and our next read, so we read often
        // while we expect one. A silent member expires within about a TTL. If the record has not
        // changed for longer, someone is just slow to give up a shard, and that may last for ever.
        let expects_shards = self.group.has_silent_members()
            || self.group.assignment().lacks_shards(self.member(), &self.group.members());
        let unchanged_for = self.now().since(self.group.seen_at());
        if expects_shards && unchanged_for < self.config.ttl * 5 / 4 {
            return self.jittered_interval() / 8;
        }

        // The watched session is read once in two intervals. Together, that is at most one read in
        // each interval.
        self.jittered_interval() * 9 / 4
    }

    /// Reads the group's record, and ends our session if we are no longer a member.
    async fn read_group(&mut self) -> Result<()> {
        // We have written the record, so a 404 that does not look like the store's must not end the
        // worker (hazard H30).
        let read = Update {
            expect_present: true,
            request_timeout: self.config.request_timeout,
            ..Update::DEFAULT
        };
        let name = self.membership.name();
        let snapshot = self.record.read(read).await?;
        let current = snapshot.readable(name)?;

        // Others may have our shards by now. Ending the session ends all their guards, and this
        // task.
        if let Err(reason) = require_member(current, self.member()) {
            self.session.state.end(reason);
        }
        if !self.group.has_version_of(current) {
            self.on_new_version(current.cloned());
        }
        Ok(())
    }

    /// Adopts a version of the group's record that we have just read or written.
    fn on_new_version(&mut self, record: Option<Record>) {
        let now = self.now();
        self.group = GroupView::new(record, self.count, now);

        // A read for a confirmation also comes here. The next update must then act on what it
        // found.
        self.next_read = now;

        if let Some(record) = self.group.record() {
            self.watcher.on_group_changed(
                record,
                self.membership.id(),
                &self.group.assignment().silent,
                now,
            );
        }
    }

    /// Reads the group's record, and writes another assignment if one is needed. That write gives
    /// up our finished shards, takes out the `removed` members, and reports the `silent` ones.
    async fn rebalance(
        &mut self,
        removed: BTreeMap<HolderId, EndReason>,
        silent: Vec<HolderId>,
    ) -> Result<()> {
        self.read_group().await?;
        self.write_changes(removed, silent).await
    }

    /// What we have to report, with these findings about members.
    fn change(&self, removed: BTreeMap<HolderId, EndReason>, silent: Vec<HolderId>) -> Rebalance {
        Rebalance {
            name: self.membership.name().to_owned(),
            count: self.count,
            member: self.member(),
            finished: self.shards.finished(),
            holds: self.shards.finished_holds(),
            leaves: self.stage.is_leaving(),
            removed,
            silent,
        }
    }

    /// As [`rebalance`](Self::rebalance), for a record that we have just read.
    async fn write_changes(
        &mut self,
        removed: BTreeMap<HolderId, EndReason>,
        silent: Vec<HolderId>,
    ) -> Result<()> {
        let removes_others = removed.keys().any(|member| *member != self.member());
        let dead_tickets = self.tickets_of_dead(&removed);
        let change = self.change(removed, silent);

        // Most reads show nothing to change, and need no other request.
        if change.apply(self.group.record(), self.client.store.clock.now().wall)?.is_some() {
            let had_silent_members = self.group.has_silent_members();
            self.write_group(change).await?;
            self.delete_tickets(dead_tickets);

            // While nobody is silent, the others read rarely. They would learn late of a dead
            // member's shards, or that they should watch a silent one. Silent members are left out,
            // because a write to their sessions would delay their expiry (hazard H39).
            if !had_silent_members && (removes_others || self.group.has_silent_members()) {
                self.nudge_members(|id| !self.group.is_silent(id));
            }
        }

        self.shards.complete_releases(ReleaseOutcome::Released);
        Ok(())
    }

    /// Applies `change` to the record that we have just read, and again after each conflict.
    async fn write_group(&mut self, change: Rebalance) -> Result<()> {
        // The task handles no commands meanwhile, so it retries for only a third of the TTL.
        let update = Update {
            needs_fresh_read: false,
            expect_present: true,
            // All workers make much the same change, and whoever wins makes it for the others.
            may_take_priority: false,
            total_timeout: self.config.ttl / 3,
            ..Update::DEFAULT
        };
        match self.record.rewrite(update, move |current, now| change.apply(current, now)).await? {
            Some(written) => self.on_new_version(Some(written)),
            // A conflict showed that nothing is left to change, so our view is out of date.
            None => self.read_group().await?,
        }
        Ok(())
    }

    /// The tickets of the `removed` members that have expired. Others delete their own.
    fn tickets_of_dead(&self, removed: &BTreeMap<HolderId, EndReason>) -> Vec<Ticket> {
        let holders = self.group.record().into_iter().flat_map(|record| &record.holders);
        let dead = holders.filter(|entry| removed.get(&entry.id) == Some(&EndReason::Expired));
        dead.filter_map(|entry| Ticket::from_name(entry.ticket.as_deref()?)).collect()
    }

    /// Deletes the tickets of dead members in the background. A listing does not show that a ticket
    /// has ended, so the next worker to join could otherwise admit them again.
    fn delete_tickets(&self, dead: Vec<Ticket>) {
        if dead.is_empty() {
            return;
        }
        let record = self.record.clone();
        let timeout = self.config.request_timeout;
        self.client.spawn(async move { tickets::remove_dead(&record, &dead, timeout).await });
    }

    /// Nudges the chosen other members in the background, so that they read the group's record
    /// after their next renewal. This costs a read and a write for each of them.
    fn nudge_members(&self, is_chosen: impl Fn(HolderId) -> bool) {
        let Some(record) = self.group.record() else { return };
        let chosen =
            record.holders.iter().filter(|entry| entry.id != self.member() && is_chosen(entry.id));
        let sessions: Vec<_> = chosen.filter_map(HolderEntry::session_address).collect();

        let group = self.record.clone();
        let nudges = stream::iter(sessions)
            .for_each_concurrent(MAX_CONCURRENT_REQUESTS, move |it| nudge(group.session(&it)));
        self.client.spawn(nudges);
    }

    /// Makes the user's guards match the assignment: ends those of shards that we no longer have,
    /// delivers new shards, and revokes those beyond our share.
    fn follow_assignment(&mut self) {
        let assigned = self.group.assignment().shards_of(self.member());
        self.shards.lose_unassigned(&assigned);

        // All guards are revoked already, and a new one would only delay the departure.
        if self.stage.is_leaving() {
            return;
        }

        // The store may have begun to ignore conditions, so that two members have got one shard. A
        // later update delivers ours, once it has passed a new check (hazard H52).
        if !self.client.store.is_verified() {
            return;
        }

        for (number, token) in assigned {
            if !self.shards.holds(number)
                && let Some(guard) = self.new_guard(number, token)
            {
                self.shards.deliver(number, guard, self.client.store.clock.now().wall);
            }
        }
        for number in self.group.assignment().surplus(self.member(), &self.group.members()) {
            self.shards.revoke(number);
        }
    }

    /// Makes the guard for a shard that is assigned to us. Returns `None` if the user has dropped
    /// all handles, or the store is shutting down.
    fn new_guard(&self, shard: u32, token: FencingToken) -> Option<LockGuard> {
        let commands = self.commands.upgrade()?;
        let store = &self.client.store;
        let id = HolderId::from_random(store.rng.bits());

        // The shard stays ours for as long as the session does, even over a pause.
        let name = format!("{}/{shard}", self.membership.name());
        let state = LeaseState::new(
            name,
            id,
            token,
            store.clock.now(),
            &self.config,
            Arc::clone(&store.clock),
        );
        let previous = self.group.record().and_then(|record| previous_hold(record, shard));
        let state = state.with_previous(previous.cloned());
        let state = Arc::new(state.under_session(Arc::clone(&self.session.state)));

        let backend = Arc::new(ShardBackend::new(GuardId { shard, id }, commands));
        let guard = self.client.guard(Kind::Semaphore, state, backend);

        // A shutdown that began before the guard was registered has missed it. It would release our
        // entry while the guard still claims to be held. So we check only now.
        self.client.ensure_open().ok()?;
        Some(guard)
    }

    /// Tells each guard whether it still has its shard, with one confirmation of the worker for all
    /// of them.
    async fn confirm_guards(&mut self, requests: Vec<ConfirmRequest>) {
        let worker_confirmed = self.confirm_worker().await;
        let assigned = self.group.assignment().shards_of(self.member());

        for ConfirmRequest { guard, reply } in requests {
            // The shard may also have left us and come back, with a new guard.
            let has_shard = assigned.contains_key(&guard.shard) && self.shards.is_current(guard);
            let _ = reply.send(match &worker_confirmed {
                Ok(()) if has_shard => Ok(()),
                Ok(()) => Err(lost(&LossReason::TakenOver { by: None })),
                Err(error) => Err(error.clone()),
            });
        }
    }

    /// Proves that we are in the group's record, and that our session is open.
    ///
    /// The session is read last. An ended session never returns, so if it is open then, it was also
    /// open at the read of the record.
    async fn confirm_worker(&mut self) -> Result<()> {
        self.read_group().await?;
        require_member(self.group.record(), self.member()).map_err(|reason| lost(&reason))?;
        self.session.guard.confirm().await
    }
}

/// Tells the owner of a session to read the group's record. A failure only costs time, because
/// every member also reads by itself.
async fn nudge(record: RecordHandle) {
    let written = record.rewrite(Update::DEFAULT, |current, now| {
        Ok(current.and_then(|record| session::nudge(record, now)))
    });
    if let Err(error) = written.await {
        tracing::debug!(session = %record.name(), %error, "a member was not notified");
    }
}

//! [`Batch`]: one worker. It joins its batch, and performs the steps that its [`Agenda`] chooses.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use leaselock::clock::{BootTime, WallTime};
use leaselock::inspect::{Completed, EndReason, LockInfo, PastHolder};
use leaselock::once::{Run, Start};
use leaselock::{Error, ErrorKind, FencingToken, Result};

use crate::recipes::each::agenda::{Agenda, Step, TryOutcome};
use crate::recipes::each::blame::{Blame, Decision, Others, Past};
use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::record::{BatchRecord, Notes};
use crate::recipes::each::report::{Failure, Progress, Report, describe, last_reason};
use crate::recipes::each::settings::Settings;
use crate::recipes::each::survey::{Polled, Survey};
use crate::recipes::each::team::Team;

/// The first pause of a worker that waits for others. Later ones are a quarter of the time that it has
/// waited. That is slower than a waiter of a lock, because all workers of a batch wait at once.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);

/// About how long a survey takes for each item, on a fast store. Polling sooner would be in vain.
const SURVEY_TIME_PER_ITEM: Duration = Duration::from_micros(250);

/// For how long a worker tries again while the store fails, as a waiter of a lock does.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

/// One worker's cursor over the items of a batch. Create one with
/// [`Each::start`](super::Each::start).
#[must_use = "`next` claims the items"]
pub struct Batch {
    settings: Settings,
    items: Items,
    record: BatchRecord,
    /// `None` for a worker that is alone in its call, and after the end.
    team: Option<Box<dyn Team>>,
    started_at: WallTime,
    /// The token of the batch's record when this worker joined.
    token_at_start: Option<FencingToken>,

    stage: Stage,
    agenda: Agenda,
    survey: Survey,
    blame: Blame,

    /// The item that `next` returned last. We keep it until we have learned how its run has ended.
    running: Option<Running>,
    /// Keeps the record from which we learn that. Without it, we could take a success for a failure.
    record_of_running: Option<Box<dyn Send + Sync>>,
    /// The token of our last run of each item that is still on the agenda.
    own_tokens: HashMap<Index, FencingToken>,
    done: usize,
    ran_here: usize,
    given_up: BTreeMap<Index, Failure>,
    /// Those of them that we have given up before our first success, when we might have been broken.
    given_up_in_doubt: Vec<Index>,
    /// The items that have failed here, and are neither done nor given up.
    failed_here: BTreeMap<Index, Failure>,
    failed_attempts: usize,
    is_halted: bool,
    observed: Option<Progress>,

    waiting_since: Option<BootTime>,
    paused_until: Option<BootTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Joining,
    Working,
    Ended,
}

#[derive(Clone, Copy, Debug)]
struct Running {
    index: Index,
    attempt: u32,
    /// Whether its previous attempt went wrong before this call.
    has_failed_earlier: bool,
}

/// An item that this worker is to run.
#[derive(Debug)]
#[must_use = "the run counts as interrupted if it is dropped"]
#[non_exhaustive]
pub struct Claim {
    /// The item, as it was in the list.
    pub item: String,
    /// Its key, for [`Store::once`](crate::Store::once).
    pub key: String,
    /// The lease under which its work runs. End it before you ask for the next item. If you
    /// [abandon](Run::abandon) it without a mark, no attempt is counted, so the worker gives the item up.
    pub run: Run,
}

/// What has come of a try to start an item.
enum Tried {
    Started(Start),
    /// It has gone wrong before, and this worker does not take its next attempt now.
    Refused(Decision, Box<LockInfo>),
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("prefix", &self.settings.prefix)
            .field("progress", &self.progress())
            .finish_non_exhaustive()
    }
}

impl Batch {
    pub(super) fn new(settings: Settings, items: Items, team: Option<Box<dyn Team>>) -> Self {
        Self {
            record: BatchRecord::new(&settings),
            started_at: settings.store.clock().now().wall,
            token_at_start: None,
            stage: Stage::Joining,
            agenda: Agenda::new(items.len(), settings.waits),
            survey: Survey::new(&settings, &items),
            blame: Blame::new(&settings, team.is_some()),
            running: None,
            record_of_running: None,
            own_tokens: HashMap::new(),
            done: 0,
            ran_here: 0,
            given_up: BTreeMap::new(),
            given_up_in_doubt: Vec::new(),
            failed_here: BTreeMap::new(),
            failed_attempts: 0,
            is_halted: false,
            observed: None,
            waiting_since: None,
            paused_until: None,
            settings,
            items,
            team,
        }
    }

    /// Claims an item to run. If others are running all that are left, it waits until one of those
    /// is free again, because its work has failed or its worker has died. Returns `None` when every
    /// item is done or given up, at the [limit on failures](super::Each::max_failures), or in place of a
    /// [wait](super::Each::wait).
    ///
    /// The batch detects how you ended the previous run.
    ///
    /// # Errors
    /// As [`Once::start`](crate::once::Once::start), for example after the store has failed for 30 s.
    /// You can call it again afterwards. The unreadable record of an item is only a [`Failure`].
    /// [`Deadlock`](ErrorKind::Deadlock) if you call it within work that holds one of its items.
    ///
    /// # Cancel safety
    /// Cancel safe: no item gets lost. But a check of which items are done, which can take a read for each, starts
    /// again. So use [`on_progress`](super::Each::on_progress), and not a timeout, to show progress.
    pub async fn next(&mut self) -> Result<Option<Claim>> {
        self.boxed_claim_next().await
    }

    fn boxed_claim_next(&mut self) -> BoxFuture<'_, Result<Option<Claim>>> {
        self.claim_next().boxed()
    }

    async fn claim_next(&mut self) -> Result<Option<Claim>> {
        self.settle();
        self.record_of_running = None;
        let mut failing_since = None;

        loop {
            self.tell_observer();
            if let Some(until) = self.paused_until {
                self.settings.store.sleep(until.since(self.settings.now())).await?;
                self.paused_until = None;
            }

            let outcome = match self.stage {
                Stage::Joining => self.join().await.map(|()| None),
                Stage::Working if self.must_halt() => {
                    self.is_halted = true;
                    self.end_work();
                    Ok(None)
                }
                Stage::Working => self.step().await,
                Stage::Ended => return Ok(None),
            };
            match outcome {
                Ok(Some(claim)) => return Ok(Some(claim)),
                Ok(None) => failing_since = None,
                Err(error) => {
                    let now = self.settings.now();
                    let outage = now.since(*failing_since.get_or_insert(now));
                    // Only the batch's own record can be lost here, and we then take it again.
                    let may_pass = error.is_transient() || error.kind() == ErrorKind::Lost;
                    if !may_pass || outage >= MAX_OUTAGE {
                        return Err(error);
                    }
                    self.pause(SHORTEST_PAUSE);
                }
            }
        }
    }

    /// The batch's progress. It sends no request.
    pub fn progress(&self) -> Progress {
        let (done, ran_here) = self.successes();
        // Without a limit, most items that have failed here are given up in the end.
        let failing = if self.settings.max_attempts.is_none() { self.failed_here.len() } else { 0 };
        Progress { total: self.items.len(), done, failed: self.given_up.len() + failing, ran_here }
    }

    /// What this worker knows for certain. It sends no request. Until [`next`](Self::next) has
    /// returned `None`, some items may be neither done nor failures.
    pub fn report(&self) -> Report {
        let (done, ran_here) = self.successes();
        let mut failures = self.given_up.clone();
        if self.is_halted {
            failures.extend(self.failed_here.clone());
        }
        let failures = failures.into_values().collect();

        let mut open_items = Vec::new();
        if self.stage == Stage::Ended && !self.is_halted {
            let held = self.agenda.polled().iter();
            open_items.extend(held.map(|&index| self.items.text(index).to_owned()));
        }
        let total = self.items.len();
        let open = open_items.len();
        Report { total, done, ran_here, failures, open, open_items, is_halted: self.is_halted }
    }

    // The beginning and the end.

    async fn join(&mut self) -> Result<()> {
        self.record.join(&self.items).await?;
        let info = self.record.read().await?;
        self.token_at_start = info.token;

        let Self { items, record, .. } = self;
        if let Some(list) = Notes::of(&info).list_to_repair {
            self.blame.on_repetition();
            // Our list may have new items, whose failures later workers must not take for old ones.
            if list != items.id() && !items.is_empty() {
                record.set_list_to_repair(None).await?;
            }
        }

        // The workers of a team begin evenly spread over the list, or all would race for its first item.
        let first = self.team.as_ref().map_or(0, |team| team.number() * items.len() / team.size());
        self.agenda.add(items.indices().skip(first).chain(items.indices().take(first)));
        self.stage = Stage::Working;
        Ok(())
    }

    fn must_halt(&self) -> bool {
        let failures = self.team.as_ref().map_or(self.failed_attempts, |team| team.failures());
        self.settings.max_failures.is_some_and(|limit| failures >= limit as usize)
    }

    /// Ends the worker when its agenda has nothing more to try.
    async fn conclude(&mut self) {
        if self.blame.has_succeeded() && !self.given_up_in_doubt.is_empty() {
            for index in self.given_up_in_doubt.drain(..) {
                self.given_up.remove(&index);
                self.agenda.add([index]);
            }
            return;
        }

        let has_reached_end = self.agenda.polled().is_empty();
        if has_reached_end && let Err(error) = self.note_end().await {
            tracing::debug!(%error, "the end of a list was not noted, so a repair may begin slowly");
        }
        self.end_work();
    }

    /// Notes in the batch's record that we have reached the end of the list.
    ///
    /// A call that has run something writes the record even if the note is unchanged. `history` reads only
    /// what was written recently, and would otherwise not know that these keys belong to a batch.
    async fn note_end(&self) -> Result<()> {
        if self.progress().ran_here == 0 && self.given_up.is_empty() {
            return Ok(());
        }
        let list = if self.given_up.is_empty() { None } else { Some(self.items.id().to_owned()) };
        let info = self.record.read().await?;
        let has_run = self.progress().ran_here + self.failed_attempts > 0;
        let is_unwritten = has_run && info.token == self.token_at_start;
        if is_unwritten || Notes::of(&info).list_to_repair != list {
            self.record.set_list_to_repair(list).await?;
        }
        Ok(())
    }

    fn end_work(&mut self) {
        self.team = None;
        self.stage = Stage::Ended;
    }

    // How the caller's items have ended.

    /// Takes in how the caller's last item has ended.
    fn settle(&mut self) {
        let has_succeeded = self.has_running_succeeded();
        let Some(running) = self.running.take() else { return };
        if has_succeeded {
            self.own_tokens.remove(&running.index);
            self.done += 1;
            self.on_success(running.index);
            return;
        }

        let token = self.own_tokens.get(&running.index).copied();
        let history = self.last_seen(running.index).unwrap_or_default().history;
        match history.iter().rfind(|hold| Some(hold.token) == token) {
            Some(hold) if hold.ended == EndReason::Abandoned => {}
            // The store has counted no attempt, so no limit would keep us from repeating this for ever.
            Some(hold) if hold.ended == EndReason::Released => {
                self.on_failure(running, "its run was abandoned".to_owned());
                self.given_up.extend(self.failed_here.remove_entry(&running.index));
                return;
            }
            Some(hold) => self.on_failure(running, describe(hold)),
            None => self.on_failure(running, "its end is not on record".to_owned()),
        }
        self.agenda.add([running.index]);
    }

    fn on_success(&mut self, index: Index) {
        // After a `forget` or the end of a retention, two workers of a team can succeed with the same item. A team that
        // halts adds up their counts, so the second success would make up for an item that has failed.
        let is_first = self.team.as_ref().is_none_or(|team| team.count_success(index as usize));
        if is_first {
            self.ran_here += 1;
        }
        self.blame.on_success();
    }

    fn on_failure(&mut self, running: Running, reason: String) {
        let failure = self.failure(running.index, running.attempt, reason);
        self.failed_here.insert(running.index, failure);
        self.failed_attempts += 1;
        if let Some(team) = &self.team {
            team.count_failure(running.index as usize);
        }
        self.blame.on_failure(running.has_failed_earlier, self.settings.now());
    }

    /// Whether the store has acknowledged the success of the caller's last item.
    fn has_running_succeeded(&self) -> bool {
        let Some(Running { index, .. }) = self.running else { return false };
        let token = self.last_seen(index).and_then(|record| record.done).map(|done| done.token);
        token.is_some() && token == self.own_tokens.get(&index).copied()
    }

    /// The items that are known to be done, and how many of them this worker has run.
    fn successes(&self) -> (usize, usize) {
        let last = usize::from(self.has_running_succeeded());
        (self.done + last, self.ran_here + last)
    }

    // The steps.

    async fn step(&mut self) -> Result<Option<Claim>> {
        match self.agenda.next_step() {
            Step::Try(index) => return self.try_item(index).await,
            Step::List if self.survey.has_abandoned_listing() => self.read_queue().await?,
            Step::List => self.list().await?,
            Step::Survey => self.poll_survey().await?,
            Step::AwaitTeam => {
                if self.team.as_mut().is_none_or(|team| team.try_run_alone()) {
                    self.blame.on_alone();
                    self.agenda.on_alone();
                } else {
                    self.pause(SHORTEST_PAUSE);
                }
            }
            Step::End => self.conclude().await,
        }
        Ok(None)
    }

    async fn try_item(&mut self, index: Index) -> Result<Option<Claim>> {
        let was_polled = self.agenda.is_waiting();
        let mut claim = None;
        self.survey.on_item_tried();

        let outcome = match self.try_start(index).await {
            Ok(Tried::Started(Start::Run(run))) => {
                // The start may have taken so long that its lease is lost already.
                if !run.guard().is_held() {
                    // If the release fails, the lease expires.
                    let _ = run.release_unused().await;
                    return Ok(None);
                }
                claim = Some(self.on_started(index, run));
                TryOutcome::Claimed
            }
            Ok(Tried::Started(Start::Done(done))) => {
                self.on_found_done(index, &done, was_polled);
                TryOutcome::Done
            }
            Ok(Tried::Refused(Decision::GiveUp, info)) => {
                self.given_up.insert(index, self.failure(index, info.attempts, last_reason(&info)));
                if self.settings.max_attempts.is_none() && !self.blame.has_succeeded() {
                    self.given_up_in_doubt.push(index);
                }
                if was_polled && !self.blame.is_deserted() {
                    self.blame.on_others_acting(Others::Working, self.settings.now());
                }
                TryOutcome::GivenUp
            }
            Ok(Tried::Refused(Decision::RunAlone, _)) => TryOutcome::Postponed,
            Ok(Tried::Refused(..)) => TryOutcome::Left,
            Err(error) => match (error.kind(), error.lock_info()) {
                (ErrorKind::Busy, Some(info)) if self.settings.store.is_held_by_caller(info) => {
                    return Err(deadlock(&info.name));
                }
                (ErrorKind::Busy, Some(info)) if !info.holders.is_empty() => TryOutcome::Held,
                (ErrorKind::Busy, Some(info)) if info.retry_in.is_some() => TryOutcome::NotDue,
                // Another worker has won a race for it, and may have ended since.
                (ErrorKind::Busy, _) => {
                    self.blame.on_others_acting(Others::Working, self.settings.now());
                    TryOutcome::Outrun
                }
                // One bad record must not keep the other items from running.
                (ErrorKind::UnreadableRecord | ErrorKind::WrongKind, _) => {
                    self.given_up.insert(index, self.failure(index, 0, error.without_hint()));
                    TryOutcome::GivenUp
                }
                _ => return Err(error),
            },
        };

        let mut must_wait = was_polled && self.agenda.pauses_after(outcome);
        self.agenda.on_tried(outcome, || self.settings.store.random());
        if matches!(outcome, TryOutcome::Claimed | TryOutcome::Done | TryOutcome::GivenUp) {
            self.failed_here.remove(&index);
        }

        let now = self.settings.now();
        if outcome == TryOutcome::Held {
            self.blame.on_others_acting(Others::Working, now);
        } else if was_polled
            && matches!(outcome, TryOutcome::Outrun | TryOutcome::NotDue | TryOutcome::Left)
        {
            must_wait |= self.blame.on_quiet_item(self.agenda.polled().len(), now);
        }
        if must_wait {
            self.pause(SHORTEST_PAUSE);
        }
        Ok(claim)
    }

    /// Starts the item without waiting, if this worker may take its next attempt.
    async fn try_start(&mut self, index: Index) -> Result<Tried> {
        let mut once = self.settings.once(&self.items.key(&self.settings.prefix, index));
        if let Some(time) = self.settings.retry_after {
            once = once.retry_after(time);
        }

        // We have to judge the earlier attempts before we add one. So our limit covers only those that
        // we have judged, and `once` refuses the key if there was another.
        let mut limit = self.blame.free_attempts(self.settings.now());
        loop {
            let error = match once.clone().max_attempts(limit).try_start().await {
                Err(error) if error.kind() == ErrorKind::GaveUp => error,
                outcome => return outcome.map(Tried::Started),
            };
            let Some(info) = error.lock_info() else { return Err(error) };
            match self.judge(index, info) {
                Decision::Try => limit = info.attempts + 1,
                decision => return Ok(Tried::Refused(decision, Box::new(info.clone()))),
            }
        }
    }

    /// What to do about an item of which an attempt has gone wrong. `info` is its record.
    fn judge(&mut self, index: Index, info: &LockInfo) -> Decision {
        if info.attempts >= self.settings.max_attempts.unwrap_or(u32::MAX) {
            return Decision::GiveUp;
        }
        // Another attempt is under way. A higher limit lets us wait for it, or find its lease expired.
        if info.run().is_some() {
            return Decision::Try;
        }

        let failures = info.history.iter().filter(|it| it.is_run && it.ended == EndReason::Failed);
        let was_tried_here = self.agenda.was_claimed(index);
        let has_failed_in_team = self.team.as_ref().is_some_and(|it| it.has_failed(index as usize));
        let past = Past {
            attempts: info.attempts,
            recent_failures: failures.filter(|hold| self.is_during_call(hold.to)).count(),
            has_crashed: info.last_failure().is_some_and(|hold| hold.ended != EndReason::Failed),
            was_tried_here,
            was_tried_in_call: was_tried_here || has_failed_in_team,
        };
        if past.recent_failures > 0 && !past.was_tried_here {
            self.blame.on_trace_of(Others::Working);
        }
        self.blame.decision(past, self.agenda.may_find_new(), self.settings.now())
    }

    fn on_started(&mut self, index: Index, run: Run) -> Claim {
        let attempt = run.attempt();
        let is_old = |hold: PastHolder| !self.is_during_call(hold.to);
        let has_failed_earlier = attempt > 1 && run.guard().previous().is_some_and(is_old);
        self.running = Some(Running { index, attempt, has_failed_earlier });
        self.own_tokens.insert(index, run.guard().token());
        self.waiting_since = None;

        let key = self.items.key(&self.settings.prefix, index);
        self.record_of_running = Some(self.settings.store.keep_last_seen(&key));
        Claim { item: self.items.text(index).to_owned(), key, run }
    }

    fn on_found_done(&mut self, index: Index, done: &Completed, was_polled: bool) {
        self.done += 1;
        if self.own_tokens.remove(&index) == Some(done.token) {
            // Our own success was recorded in the background.
            self.on_success(index);
        } else if was_polled {
            self.blame.on_others_acting(Others::Succeeding, self.settings.now());
        } else if self.is_during_call(done.at) {
            self.blame.on_trace_of(Others::Succeeding);
        }
    }

    async fn list(&mut self) -> Result<()> {
        let prefix = &self.settings.prefix;
        match self.survey.list().await {
            Ok(Some((writes, names))) => self.agenda.on_listed(writes, names),
            // The agenda asks again, and we then read the queue instead.
            Ok(None) => {}
            // If the store is down, the next item shows that. We list again later.
            Err(error) if error.is_transient() => self.agenda.on_listing_failed(),
            Err(error) if error.kind() == ErrorKind::ShutDown => return Err(error),
            Err(error) => {
                let message = "the keys of a batch cannot be listed, so this worker reads each one";
                tracing::warn!(prefix, %error, "{message}");
                self.agenda.stop_listing();
            }
        }
        Ok(())
    }

    async fn read_queue(&mut self) -> Result<()> {
        match self.survey.read(self.agenda.unclaimed()).await {
            Ok(found) => self.done += self.agenda.on_read(&found),
            Err(error) => self.on_survey_failed(error)?,
        }
        Ok(())
    }

    async fn poll_survey(&mut self) -> Result<()> {
        let waited = self.waited();
        match self.survey.poll(&self.record, self.agenda.to_survey(), waited).await {
            Ok(Polled::Known(done)) => {
                let is_done = |index| done[index as usize];
                self.done += self.agenda.on_surveyed(is_done);
                self.failed_here.retain(|&index, _| !is_done(index));
                self.waiting_since = None;
            }
            Ok(Polled::ListAgain) => self.list().await?,
            Ok(Polled::Wait) => {
                let total = u32::try_from(self.items.len()).unwrap_or(u32::MAX);
                self.pause(SHORTEST_PAUSE.max(SURVEY_TIME_PER_ITEM * total));
            }
            Err(error) => self.on_survey_failed(error)?,
        }
        Ok(())
    }

    /// Goes on without surveys, unless the store may recover or has been shut down. Then it returns the error.
    fn on_survey_failed(&mut self, error: Error) -> Result<()> {
        if error.is_transient() || error.kind() == ErrorKind::ShutDown {
            return Err(error);
        }
        let message = "the survey of a batch failed, so this worker reads each key";
        tracing::warn!(prefix = self.settings.prefix, %error, "{message}");
        self.agenda.stop_listing();
        self.agenda.on_surveyed(|_| false);
        Ok(())
    }

    // What the steps share.

    fn failure(&self, index: Index, attempts: u32, reason: String) -> Failure {
        let key = self.items.key(&self.settings.prefix, index);
        Failure { item: self.items.text(index).to_owned(), key, attempts, reason }
    }

    fn last_seen(&self, index: Index) -> Option<LockInfo> {
        self.settings.store.last_seen(&self.items.key(&self.settings.prefix, index))
    }

    /// This compares the clocks of two hosts. If they differ, an item gets one attempt more or less,
    /// and is still reported as what it is.
    fn is_during_call(&self, time: impl Into<WallTime>) -> bool {
        let time = time.into();
        self.started_at < time && time <= self.settings.store.clock().now().wall
    }

    /// For how long this worker has had nothing to do.
    fn waited(&self) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| self.settings.now().since(since))
    }

    /// Delays the next step, the more the longer this worker has had nothing to do.
    fn pause(&mut self, at_least: Duration) {
        let now = self.settings.now();
        self.waiting_since.get_or_insert(now);
        let (shortest, longest) = self.settings.options.polling.bounds();
        let pause = (self.waited() / 4).max(at_least).max(shortest).min(longest);
        self.paused_until = Some(now.plus(pause));
    }

    fn tell_observer(&mut self) {
        let Some(observer) = &self.settings.observer else { return };
        let progress = self.progress();
        if self.observed != Some(progress) {
            observer(progress);
            self.observed = Some(progress);
        }
    }
}

/// The error for a worker that has found `name` held by the run within which it was called.
fn deadlock(name: &str) -> Error {
    let message = format!(
        "{name:?} is held by the work that this batch runs under, so it would wait for itself"
    );
    Error::new(ErrorKind::Deadlock, message).with_hint("give the inner batch another prefix")
}

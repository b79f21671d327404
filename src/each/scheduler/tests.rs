//! Checks the scheduler's invariants in random calls, whose tasks and runs end in any way and order.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt;
use proto::record::Record;

use super::*;
use crate::lease::state::testing::{ManualClock, at};
use crate::once::Start;
use crate::{Store, TaskRuntime};

/// Far more than any call needs, because every try may end its item.
const MAX_STEPS: usize = 100_000;

/// What a slot is doing, or the claim that it has made early.
#[derive(Clone, Copy, Debug)]
enum Slot {
    Free,
    Performing(Task),
    /// Has claimed an item, which its caller hasn't got yet.
    Claimed(Index, FencingToken),
    Running(Index, FencingToken),
    /// The run has ended, and isn't settled yet.
    Settling {
        index: Index,
        is_success: bool,
    },
    Gone,
}

/// Real reads of keys in different states, all made at [`READ_AT`].
struct Samples {
    reads: Vec<Seen>,
    /// The records of the keys that have had an unsuccessful attempt.
    failed: Vec<LockInfo>,
}

/// The reads count as recent until shortly after this second, and as old from then on.
const READ_AT: u64 = 60;

impl Samples {
    async fn new() -> Self {
        let builder = Store::builder("memory:///").clock(ManualClock::new(at(READ_AT)));
        let store = builder.runtime(TaskRuntime::Current).open().await.unwrap();
        let mut samples = Self { reads: Vec::new(), failed: Vec::new() };

        // A key's letters are its attempts, each of which failed, crashed or is running.
        for key in ["", "f", "c", "ff", "fc", "fff", "r", "fr"] {
            let once = store.once(format!("key-{key}"));
            let mut running = None;
            for attempt in key.chars() {
                let Start::Run(run) = once.start().await.unwrap() else { panic!("is done") };
                match attempt {
                    'r' => running = Some(run),
                    'c' => {
                        run.guard().mark_interrupted("killed");
                        run.abandon().await.unwrap();
                    }
                    _ => drop(run.fail("exit 1").await.unwrap()),
                }
            }
            samples.reads.push(once.read().await.unwrap());
            if key.contains(['f', 'c']) {
                samples.failed.push(once.inspect().await.unwrap());
            }
            drop(running);
        }
        samples
    }
}

struct World {
    samples: Arc<Samples>,
    rng: Rng,
    now: ClockReading,
    scheduler: Scheduler,
    /// The call's slots, followed by one entry for each early claim.
    slots: Vec<Slot>,
    /// The items that the scheduler has been told are done.
    done: BTreeSet<Index>,
    /// The runs that were settled before they had reported.
    unreported: Vec<(Index, FencingToken)>,
    reads: Vec<oneshot::Sender<Seen>>,
    ran_here: usize,
    last_token: FencingToken,
    has_slot_left: bool,
    /// The interesting cases that have occurred.
    events: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64, samples: Arc<Samples>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let items = Items::new((0..rng.u32(0..80)).map(|item| item.to_string())).unwrap();
        let policy = Policy {
            waits: rng.bool(),
            max_attempts: rng.choice([None, Some(3)]).unwrap(),
            max_failures: rng.choice([None, None, Some(5)]).unwrap(),
            ..Policy::default()
        };
        let (count, now) = (rng.usize(1..6), ClockReading::default());
        Self {
            scheduler: Scheduler::new("job", &items, policy, &LockOptions::default(), count, now),
            samples,
            rng,
            now,
            slots: vec![Slot::Free; count],
            done: BTreeSet::new(),
            unreported: Vec::new(),
            reads: Vec::new(),
            ran_here: 0,
            last_token: FencingToken::new(1).unwrap(),
            has_slot_left: false,
            events: BTreeSet::new(),
        }
    }

    /// Lets some time pass, and moves one slot on.
    fn step(&mut self) {
        let time = Duration::from_millis(self.rng.u64(0..500));
        self.now = ClockReading { boot: self.now.boot.plus(time), wall: self.now.wall.plus(time) };
        self.end_some_reads();
        let is_settling = |slot: &Slot| matches!(slot, Slot::Settling { .. });
        if self.rng.u8(..50) == 0
            && !self.slots.iter().any(is_settling)
            && let Some((index, token)) = self.unreported.pop()
        {
            self.events.insert("late report");
            self.scheduler.on_run_ended(index, token, RunEnd::Succeeded(None));
        }

        let number = self.rng.usize(..self.slots.len());
        let is_early_claim = number >= self.scheduler.slots;
        self.slots[number] = match self.slots[number] {
            Slot::Free => self.poll(),
            Slot::Performing(task) => self.end_task(task),
            Slot::Claimed(index, token) => self.hand_out(index, token, is_early_claim),
            Slot::Running(index, token) => self.end_run(index, token),
            Slot::Settling { index, is_success } => {
                let is_abandoned =
                    matches!(self.scheduler.running[&index].end, Some(RunEnd::Abandoned));
                let latest = if self.rng.bool() { Some(self.sample_read()) } else { None };
                assert_eq!(self.scheduler.settle(index, latest, self.now), is_success);
                let is_requeued = self.scheduler.agenda.items().contains(&index);
                assert_eq!(is_requeued, !is_success && !is_abandoned);
                self.ran_here += usize::from(is_success);
                self.done.extend(is_success.then_some(index));
                Slot::Free
            }
            Slot::Gone => Slot::Gone,
        };
        if is_early_claim && matches!(self.slots[number], Slot::Free | Slot::Gone) {
            self.slots.swap_remove(number);
        }

        for (index, reply_to) in self.scheduler.take_unsent_reads() {
            self.events.insert("read ahead");
            assert!(self.scheduler.agenda.items().contains(&index), "reads an item in use");
            self.reads.push(reply_to);
        }
    }

    /// Completes some reads, and lets others fail.
    fn end_some_reads(&mut self) {
        while !self.reads.is_empty() && self.rng.u8(..3) > 0 {
            let reply_to = self.reads.swap_remove(self.rng.usize(..self.reads.len()));
            if self.rng.u8(..4) > 0 {
                drop(reply_to.send(self.sample_read()));
            }
        }
    }

    fn sample_read(&mut self) -> Seen {
        self.rng.choice(&self.samples.reads).unwrap().clone()
    }

    fn poll(&mut self) -> Slot {
        if self.rng.u16(..2000) == 0 {
            self.events.insert("asked to halt");
            self.scheduler.halt();
        }
        if self.rng.u16(..2000) == 0 {
            return self.leave("slot left");
        }
        let is_idle = self.slots.iter().all(|slot| matches!(slot, Slot::Free | Slot::Gone));
        match self.scheduler.next_task(self.now.boot, self.rng.f64()) {
            Poll::Pending => {
                let is_paused = self.scheduler.pause_left(self.now.boot).is_some();
                assert!(is_paused || !is_idle, "nothing would wake this slot");
                Slot::Free
            }
            Poll::Ready(Some(task)) => {
                self.check_may_begin(task);
                assert!(is_idle || !matches!(task, Task::Conclude), "concludes too early");
                Slot::Performing(task)
            }
            Poll::Ready(None) => {
                assert!(is_idle || self.has_slot_left, "ends too early");
                Slot::Gone
            }
        }
    }

    fn check_may_begin(&self, task: Task) {
        let serves_call =
            |slot: &Slot| matches!(slot, Slot::Performing(it) if !matches!(it, Task::Try(_)));
        assert!(!self.has_slot_left, "{task:?} begins after a slot has left");
        assert!(!self.scheduler.is_asked_to_halt, "{task:?} begins after a halt");
        assert!(!self.slots.iter().any(serves_call), "{task:?} begins beside {:?}", self.slots);
    }

    fn leave(&mut self, event: &'static str) -> Slot {
        self.events.insert(event);
        assert_eq!(self.scheduler.stop(), !self.has_slot_left);
        self.has_slot_left = true;
        Slot::Gone
    }

    fn end_task(&mut self, task: Task) -> Slot {
        match self.rng.u16(..1000) {
            ..30 => {
                self.events.insert("cancelled task");
                self.scheduler.take_back(task);
                return Slot::Free;
            }
            30..60 => return self.fail_task(task, ErrorKind::Unavailable),
            60 => return self.fail_task(task, ErrorKind::PermissionDenied),
            _ => self.scheduler.on_task_succeeded(),
        }
        match task {
            Task::Try(turn) => return self.end_turn(turn),
            Task::Join => self.scheduler.on_joined(),
            Task::List => self.list(),
            Task::Survey if self.rng.bool() => self.scheduler.on_survey_busy(self.now.boot),
            Task::Survey => {
                self.events.insert("survey");
                let done = self.mark_some_done(self.scheduler.agenda.to_survey());
                self.scheduler.on_surveyed(|index| done.contains(&index));
            }
            Task::Conclude => self.scheduler.on_concluded(),
        }
        self.scheduler.take_back(task);
        Slot::Free
    }

    fn fail_task(&mut self, task: Task, kind: ErrorKind) -> Slot {
        self.scheduler.take_back(task);
        match self.scheduler.on_error(Error::new(kind, "failed"), self.now.boot) {
            Ok(()) => {
                self.events.insert("retried task");
                Slot::Free
            }
            Err(_) => {
                let is_running = |slot: &Slot| matches!(slot, Slot::Running(..));
                assert!(kind != ErrorKind::Unavailable || !self.slots.iter().any(is_running));
                self.leave("error")
            }
        }
    }

    fn list(&mut self) {
        let indices = self.scheduler.items.indices();
        if self.rng.bool() {
            let writes = indices.map(|_| NonZeroU32::new(self.rng.u32(..3))).collect();
            return self.scheduler.on_listed(writes, 0);
        }
        self.events.insert("read queue");
        let done = self.mark_some_done(self.scheduler.agenda.unclaimed());
        let found: Vec<_> = indices.map(|it| done.contains(&it).then_some(Found::Done)).collect();
        self.scheduler.on_queue_read(&found);
    }

    fn mark_some_done(&mut self, mut items: Vec<Index>) -> Vec<Index> {
        items.retain(|_| self.rng.bool());
        self.done.extend(&items);
        items
    }

    fn end_turn(&mut self, turn: Turn) -> Slot {
        self.last_token = self.last_token.next();
        let (index, token) = (turn.index, self.last_token);
        if let Some(Some(seen)) = self.scheduler.take_early_read(index).and_then(Read::now_or_never)
        {
            let is_recent = seen.is_recent(self.now.boot);
            self.events.insert(if is_recent { "recent read" } else { "old read" });
        }

        let claim = TryOutcome::Claimed(RunStart { token, attempt: 1, previous_ended_at: None });
        let outcome = match self.rng.u8(..16) {
            0 => TryOutcome::Held(Some(token)),
            1 => TryOutcome::Held(None),
            2 => TryOutcome::Conflict,
            3 => TryOutcome::NotDue,
            4..8 => match self.judge(index) {
                Decision::Try => claim,
                Decision::Leave => TryOutcome::LeftToOthers,
                Decision::RunAlone => TryOutcome::Postponed,
                Decision::GiveUp => {
                    let failure = self.scheduler.items.failure("job", index, 1, String::new());
                    TryOutcome::GivenUp(failure)
                }
            },
            8 | 9 => {
                self.done.insert(index);
                TryOutcome::Done(Box::new(completed(token, self.now.wall)), None)
            }
            _ => claim,
        };
        self.scheduler.on_tried(turn, &outcome, self.now, self.rng.f64());
        match outcome {
            TryOutcome::Claimed(_) => Slot::Claimed(index, token),
            _ => Slot::Free,
        }
    }

    /// Lets the scheduler decide about an item that has had unsuccessful attempts.
    fn judge(&mut self, index: Index) -> Decision {
        let info = self.rng.choice(&self.samples.failed).unwrap();
        let decision = self.scheduler.judge(index, info, self.now);

        if self.scheduler.policy.max_attempts.is_some_and(|limit| info.attempts >= limit) {
            assert_eq!(decision, Decision::GiveUp, "has no attempt left");
        } else if info.run().is_some() {
            assert_eq!(decision, Decision::Try, "only a try finds out how the run ends");
        }
        assert!(!(self.scheduler.is_alone && decision == Decision::RunAlone), "is never run");
        self.events.insert(match decision {
            Decision::Try => "judged to try",
            Decision::Leave => "judged to leave",
            Decision::RunAlone => "judged to run alone",
            Decision::GiveUp => "judged to give up",
        });
        decision
    }

    fn hand_out(&mut self, index: Index, token: FencingToken, is_early_claim: bool) -> Slot {
        assert!(self.scheduler.must_halt() || !self.has_slot_left);
        if !(is_early_claim || self.scheduler.must_halt()) {
            return Slot::Running(index, token);
        }
        self.events.insert("unused claim");
        self.scheduler.on_unused(index);
        Slot::Free
    }

    fn end_run(&mut self, index: Index, token: FencingToken) -> Slot {
        let end = match self.rng.u8(..12) {
            0 => {
                self.unreported.push((index, token));
                return Slot::Settling { index, is_success: false };
            }
            1 => RunEnd::Unused,
            2 => RunEnd::Abandoned,
            3 | 4 => RunEnd::Failed(Explanation::failed("exit 1")),
            _ => {
                self.begin_success(index);
                RunEnd::Succeeded(None)
            }
        };
        let is_success = matches!(end, RunEnd::Succeeded(_));
        self.scheduler.on_run_ended(index, token, end);
        Slot::Settling { index, is_success }
    }

    fn begin_success(&mut self, index: Index) {
        if !self.scheduler.given_up_in_doubt.is_empty() {
            self.events.insert("reopened item");
        }
        if let Some(turn) = self.scheduler.on_work_succeeded(index, self.rng.bool(), self.now.boot)
        {
            self.events.insert("early claim");
            self.check_may_begin(Task::Try(turn));
            self.slots.push(Slot::Performing(Task::Try(turn)));
        }
    }

    fn check_each_item_is_in_one_place(&self) {
        let mut places = self.scheduler.agenda.items();
        let mut unsettled = 0;
        for slot in &self.slots {
            match *slot {
                Slot::Performing(Task::Try(Turn { index, .. }))
                | Slot::Claimed(index, _)
                | Slot::Running(index, _) => places.push(index),
                Slot::Settling { index, is_success } => {
                    places.push(index);
                    unsettled += usize::from(is_success);
                }
                Slot::Free | Slot::Performing(_) | Slot::Gone => {}
            }
        }
        places.extend(&self.done);
        let given_up = self.scheduler.tally.report(false).failures;
        places.extend(given_up.iter().map(|failure| failure.item.parse::<Index>().unwrap()));

        assert_eq!(self.scheduler.progress().done, self.done.len() + unsettled);
        assert_eq!(self.scheduler.progress().ran_here, self.ran_here + unsettled);
        if self.scheduler.stage != Stage::Joining {
            places.sort_unstable();
            assert_eq!(places, Vec::from_iter(self.scheduler.items.indices()));
        }
    }

    fn check_end(&mut self) {
        let report = self.scheduler.report();
        if self.scheduler.stage == Stage::Ended {
            assert_eq!(report.done + report.failures.len() + report.open, report.total);
            assert!(report.open == 0 || !self.scheduler.policy.waits);
            self.events.insert(if report.open == 0 { "complete end" } else { "open end" });
        } else if report.is_halted {
            self.events.insert("halt");
        } else {
            assert!(self.has_slot_left || (self.scheduler.is_asked_to_halt && report.is_success()));
        }
        if self.scheduler.is_alone {
            self.events.insert("run alone");
        }
    }
}

fn completed(token: FencingToken, at: WallTime) -> Completed {
    let record = Record::decode(include_bytes!("../../../tests/it/format/golden/once_done.json"));
    let mut done = Completed::from(*record.unwrap().done.unwrap());
    done.token = token;
    done.at = at.into();
    done
}

#[tokio::test]
async fn invariants_hold_however_tasks_and_runs_end() {
    let samples = Arc::new(Samples::new().await);
    let mut events = BTreeSet::new();
    for seed in 0..300 {
        println!("seed {seed}");
        let mut world = World::new(seed, Arc::clone(&samples));
        let mut steps = 0;
        while world.slots.iter().any(|slot| !matches!(slot, Slot::Gone)) {
            steps += 1;
            assert!(steps < MAX_STEPS, "the call does not end");
            world.step();
            world.check_each_item_is_in_one_place();
        }
        world.check_end();
        events.append(&mut world.events);
    }

    let expected = "asked to halt,cancelled task,complete end,early claim,error,halt,\
                    judged to give up,judged to leave,judged to run alone,judged to try,\
                    late report,old read,open end,read ahead,read queue,recent read,\
                    reopened item,retried task,run alone,slot left,survey,unused claim";
    assert_eq!(events, expected.split(',').collect());
}

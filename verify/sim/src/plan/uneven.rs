//! Plans runs on an uneven network, where one process has up to forty times the latency of another,
//! and some requests stall.
//!
//! A distant process loses every race for a record to a nearby one. That shows only while the
//! nearby process is busy, and ordinary users are idle too often. Most of these runs therefore have
//! a [`Scene`], in which all processes contend for one lock.

use std::time::Duration;

use rand::rngs::SmallRng;

use super::faults::{Fault, FaultKind, FaultTime};
use super::{Habits, Latency, Part, Plan, QueueLock, QueueLocksPlan, Scene, SceneKind};
use crate::cloud::Cloud;
use crate::rng::{Draw, number, stream};

const NEAREST: Duration = Duration::from_millis(10);
const HOUR: i64 = 3_600_000_000;
/// Users in a service that is the run's only process. The checker allows a call dozens of round
/// trips. To show that releases can starve a caller, some user has to release during each of them.
const LONE_SERVICE_USERS: usize = 120;
/// Users in a service that runs alongside other processes. Its holds are then short, and more users
/// would only slow the run down.
const SERVICE_USERS: usize = 30;

/// The parts of an uneven run that must be known before the rest of its plan is drawn.
pub(super) struct Uneven {
    pub(super) scene: Option<Scene>,
    /// Overrides the usual TTL, in seconds.
    pub(super) ttl: Option<u64>,
    rng: SmallRng,
}

impl Uneven {
    /// Returns `Some` for one seed in four.
    pub(super) fn draw(seed: u64) -> Option<Self> {
        if !number(seed, &[132_792]).is_multiple_of(4) {
            return None;
        }
        let mut rng = stream(seed, &[43]);
        let (kind, ttl) = match rng.below(25) {
            0..=9 => (Some(SceneKind::SteadyTraffic), Some(rng.one_of(&[8, 10, 10, 20, 30]))),
            10..=13 => (Some(SceneKind::DeadWaiters), Some(rng.one_of(&[8, 10, 30, 30, 90]))),
            14..=15 => (Some(SceneKind::Newcomers), Some(rng.one_of(&[10, 30]))),
            16..=18 => (Some(SceneKind::Service), Some(rng.one_of(&[10, 20, 20, 30]))),
            // Sometimes make the lease longer than a ticket's 60 s.
            _ => (None, rng.chance(15).then_some(90)),
        };
        let locks: &[_] =
            if kind == Some(SceneKind::Service) { &QueueLock::SHARED } else { &QueueLock::ALL };
        let scene = kind.map(|kind| Scene { kind, lock: rng.one_of(locks) });
        Some(Self { scene, ttl, rng })
    }

    /// Makes `plan` uneven. It must not have any faults yet. Returns whether the usual faults
    /// should be added.
    pub(super) fn apply(mut self, plan: &mut Plan) -> bool {
        let rng = &mut self.rng;
        if let Some(scene) = self.scene {
            plan.set_scene(scene, rng);
        }
        let is_calm = rng.chance(if self.scene.is_some() { 50 } else { 25 });
        if is_calm {
            plan.calm_down();
        }
        plan.has_stalls = !is_calm && rng.chance(60);
        plan.spread_out(rng);

        match self.scene.map(|scene| scene.kind) {
            Some(SceneKind::SteadyTraffic) => plan.add_steady_traffic(rng),
            Some(SceneKind::DeadWaiters) => plan.add_dead_waiters(rng),
            Some(SceneKind::Newcomers) => plan.add_newcomers(rng),
            Some(SceneKind::Service) => plan.add_service(rng),
            None => {}
        }
        // Other faults would mask the effect of the stalls.
        let has_only_stalls = plan.has_stalls && rng.chance(50);
        !is_calm && !has_only_stalls
    }
}

impl Plan {
    /// Makes the scene's lock the only one in use.
    fn set_scene(&mut self, scene: Scene, rng: &mut SmallRng) {
        let has_crowd = QueueLock::SHARED.contains(&scene.lock) && rng.chance(25);
        rng.skip_draw();
        self.scene = Some(scene);
        self.queue_locks =
            Some(QueueLocksPlan { permits: if has_crowd { 6 } else { 4 }, has_crowd });
        self.locks = 1;
        self.once = None;
        self.quorum = false;
        self.multi_lock = false;
        self.local_handoff = None;
        self.habits.idle = self.ttl / 10;
        self.habits.check_interval = self.ttl / 4;

        let count = match scene.kind {
            SceneKind::SteadyTraffic => rng.one_of(&[2, 3, 3, 4]),
            SceneKind::DeadWaiters => rng.one_of(&[4, 5, 7]),
            SceneKind::Newcomers => 3,
            SceneKind::Service => rng.one_of(&[1, 1, 2, 3]),
        };
        self.processes = self.processes.iter().cycle().take(count).cloned().collect();
        for process in &mut self.processes {
            process.handles = 1;
            process.users = if has_crowd { rng.one_of(&[1, 2, 3]) } else { 1 };
        }

        // Without object timestamps, a first token can only come from the dates on responses.
        if rng.chance(if scene.kind == SceneKind::DeadWaiters { 50 } else { 10 }) {
            self.store.dates_objects = false;
            self.store.set_cloud(Some(self.store.cloud.unwrap_or(Cloud::Google)));
        }
    }

    /// Puts the first process near the store, the last one far away, and the rest anywhere in
    /// between.
    fn spread_out(&mut self, rng: &mut SmallRng) {
        // A scene stays within the latencies at which a holder is guaranteed to keep its lease.
        let limit = match self.scene {
            Some(_) => (self.ttl - Duration::from_secs(4)) / 40,
            None => self.ttl / 16,
        };
        let farthest = Duration::from_millis(rng.one_of(&[100, 200, 400, 400])).min(limit);
        // The cost of simulating steady traffic grows with the number of round trips per TTL.
        let nearest = match self.scene {
            Some(Scene { kind: SceneKind::SteadyTraffic, .. }) => NEAREST.max(self.ttl / 500),
            Some(Scene { kind: SceneKind::Service, .. }) => farthest / rng.one_of(&[1, 1, 2]),
            _ => NEAREST,
        };

        let last = self.processes.len() - 1;
        for (number, process) in self.processes.iter_mut().enumerate() {
            let between = rng.between(nearest, farthest);
            let round_trip = match number {
                0 => nearest,
                _ if number == last => farthest,
                _ => rng.one_of(&[nearest, between, farthest]),
            };
            process.latency = Some(Latency::of_round_trip(round_trip));
        }
        self.latency = Latency::of_round_trip(farthest.max(nearest));
    }

    /// Makes the nearby process use the lock nonstop, while distant operators break it.
    fn add_steady_traffic(&mut self, rng: &mut SmallRng) {
        self.length = self.ttl * 2;
        self.habits.hold = self.ttl * 2;

        let near = &mut self.processes[0];
        near.part = Part::Busy;
        near.is_short_lived = rng.chance(30);
        near.users = rng.one_of(&[1, 1, 1, 2, 3]);
        if self.processes.len() > 2 && rng.chance(25) {
            self.processes[1].part = Part::Busy;
        }

        let (process, lock) = (self.processes.len() - 1, self.first_queue_lock());
        for _ in 0..rng.one_of(&[0, 0, 1, 2]) {
            let kind = FaultKind::Break { process, lock, force: rng.chance(70) };
            self.faults.push(Fault { time: FaultTime::At(rng.up_to(self.length)), kind });
        }
    }

    /// Gives one process more users than the semaphore has permits. Other processes may hold the
    /// lock for longer than a TTL, so they have to renew their leases despite that traffic.
    fn add_service(&mut self, rng: &mut SmallRng) {
        self.length = self.ttl * 3 / 2;
        self.habits.hold = self.ttl * 2;
        self.queue_locks = Some(QueueLocksPlan { permits: 8, has_crowd: true });

        let number = rng.below(self.processes.len());
        self.processes[number].part = Part::Service;
        self.processes[number].users =
            if self.processes.len() == 1 { LONE_SERVICE_USERS } else { SERVICE_USERS };
    }

    /// Kills all but one process at the same time, while one process holds the lock and the rest
    /// wait.
    fn add_dead_waiters(&mut self, rng: &mut SmallRng) {
        self.leave_time_for_a_takeover();
        let at = rng.between(self.ttl / 2, self.ttl * 3 / 2);
        let survivor = rng.below(self.processes.len());
        for process in (0..self.processes.len()).filter(|process| *process != survivor) {
            let kind = FaultKind::Crash { process, restart: None };
            self.faults.push(Fault { time: FaultTime::At(at), kind });
        }
    }

    /// Kills a holder while newcomers keep jumping to the front of the queue, because their clocks
    /// are an hour behind. No newcomer stays long enough to see the lease expire.
    fn add_newcomers(&mut self, rng: &mut SmallRng) {
        self.leave_time_for_a_takeover();
        self.is_calm = false;
        // Usually remove the dates on responses, which would let newcomers correct their clocks.
        if self.store.dates_objects && rng.chance(70) {
            self.store.cloud = None;
        }

        let newcomers = &mut self.processes[0];
        newcomers.part = Part::Newcomer;
        newcomers.is_short_lived = true;
        newcomers.users = 3;
        newcomers.wall_offset = self.store.wall_offset - HOUR;

        let kind = FaultKind::Crash { process: 1 + rng.below(2), restart: None };
        let at = rng.between(self.ttl / 2, self.ttl * 3 / 2);
        self.faults.push(Fault { time: FaultTime::At(at), kind });
    }

    /// Lengthens holds so that a queue forms, and lengthens the run so that a late takeover shows
    /// up.
    fn leave_time_for_a_takeover(&mut self) {
        self.habits.hold = self.ttl * 2;
        self.length = self.ttl * 7 / 2 + Duration::from_secs(30);
    }

    /// Returns the habits of the users in `process`.
    pub(crate) fn habits_of(&self, process: usize) -> Habits {
        let hold = Duration::from_millis(5);
        let brief = Habits { hold, check_interval: hold, max_hold: 0, ..self.habits };
        match self.processes[process].part {
            Part::Usual => self.habits,
            Part::Busy | Part::Service => Habits { idle: Duration::ZERO, ..brief },
            Part::Newcomer => brief,
        }
    }
}

impl Latency {
    /// Returns a latency whose round trips take between nine tenths of `round_trip` and all of it.
    fn of_round_trip(round_trip: Duration) -> Self {
        Self { least: round_trip * 9 / 20, spread: round_trip / 20, tail: 0 }
    }
}

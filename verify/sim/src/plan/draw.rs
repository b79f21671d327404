//! Draws a run's plan from its seed.
//!
//! Changing the order of the draws changes the run for every seed. A new feature should therefore
//! draw from its own random stream, so that seeds without the feature keep their runs.

use std::time::Duration;

use rand::rngs::SmallRng;

use super::batch::has_batch;
use super::faults::FaultKind;
use super::uneven::Uneven;
use super::{
    Habits, HandoffPlan, Latency, OncePlan, Part, Plan, ProcessPlan, QueueLocksPlan, StorePlan,
    schedule,
};
use crate::clock::Rate;
use crate::cloud::Cloud;
use crate::options::Options;
use crate::rng::{Draw, stream};

/// The ratio of the fastest clock rate to the slowest. `docs/internals/protocol.md` guarantees
/// safety below 1.02 / 0.9 = 1.133.
const WITHIN: (Rate, Rate) = (113, 100);
const SLOWEST: Rate = 920_000;
const FASTEST: Rate = 1_080_000;
const DAY: i64 = 86_400_000_000;

impl Plan {
    pub(crate) fn of_seed(seed: u64, options: &Options) -> Self {
        let mut rng = stream(seed, &[1]);
        let seconds = rng.one_of(&[1, 2, 3, 5, 10, 10, 10, 20, 20, 30, 30, 60]);
        let has_batch = has_batch(seed, options) && !options.only_cursors;
        let allows_scene = !has_batch && !options.only_cursors;
        let uneven = Uneven::draw(seed).filter(|uneven| allows_scene || uneven.scene.is_none());
        let seconds = uneven.as_ref().and_then(|uneven| uneven.ttl).unwrap_or(seconds);
        let ttl = Duration::from_secs(seconds);
        let exact = rng.chance(5);
        let rates = Rates::draw(&mut rng, options.rates_beyond, exact);
        let processes = processes(&mut rng, &rates, ttl);
        let store = store(&mut rng, &rates);
        let latency = latency(&mut rng, ttl);
        let ttls = if seconds < 10 { 9 } else { 5 };
        let length = (ttl * ttls).clamp(Duration::from_secs(11), Duration::from_mins(3));
        let habits = habits(&mut rng, ttl);
        let mut plan = Self {
            seed,
            locks: if rng.chance(80) { 1 } else { 2 },
            batch: None,
            once: once(&mut stream(seed, &[8]), ttl),
            queue_locks: queue_locks(&mut stream(seed, &[10])),
            quorum: stream(seed, &[12]).chance(15),
            elections: stream(seed, &[15]).chance(10),
            multi_lock: false,
            local_handoff: None,
            pruning: None,
            detaches: stream(seed, &[19]).chance(30),
            table: stream(seed, &[9]).chance(30),
            scene: None,
            has_stalls: false,
            is_calm: false,
            ttl,
            processes,
            store,
            latency,
            length,
            habits,
            faults: Vec::new(),
        };
        if options.only_cursors {
            plan.add_scheduled_job(&mut stream(seed, &[71]));
        }
        plan.multi_lock = plan.locks > 1 && stream(seed, &[16]).chance(50);
        plan.add_local_handoff(&mut stream(seed, &[17]));
        if uneven.as_ref().is_none_or(|uneven| uneven.scene.is_none()) {
            plan.add_lasting_crowd(&mut stream(seed, &[20]));
        }
        plan.store.updates_create = stream(seed, &[21]).chance(15);
        plan.store.choose_cloud(&mut stream(seed, &[42]));
        plan.add_crowd(&mut stream(seed, &[22]));
        plan.add_late_renewals(&mut stream(seed, &[41]));

        let calm_runs = if plan.queue_locks.is_some() || plan.once.is_some() { 12 } else { 2 };
        let has_faults = match uneven {
            Some(uneven) => uneven.apply(&mut plan),
            None if stream(seed, &[23]).chance(calm_runs) => {
                plan.calm_down();
                false
            }
            None => true,
        };
        if has_batch {
            plan.set_batch(&mut stream(seed, &[61]));
        }
        if !options.only_cursors {
            plan.vary_keys(&mut stream(seed, &[50]));
        }
        if has_faults {
            plan.add_faults();
        }
        plan
    }

    fn add_faults(&mut self) {
        let rng = |purpose| stream(self.seed, &[purpose]);
        let mut faults = schedule::schedule(self, &mut rng(2));
        faults.extend(schedule::queue_lock_breaks(self, &mut rng(11)));
        faults.extend(schedule::quorum_outages(self, &mut rng(13)));
        faults.extend(schedule::slow_reader(self, &mut rng(18)));
        faults.extend(schedule::queue_faults(self, &mut rng(24)));
        faults.extend(schedule::crowd_faults(self, &mut rng(25)));
        faults.extend(schedule::slow_table(self, &mut rng(26)));
        faults.extend(schedule::key_faults(self, &mut rng(51)));
        let repairs = schedule::repairs(self, &mut rng(52));
        faults.extend_from_slice(&repairs);
        faults.extend(schedule::rival_operators(self, &repairs, &mut rng(53)));
        faults.extend(schedule::batch_faults(self, &mut rng(62)));
        faults.extend(schedule::absent_worker(self, &mut rng(64)));
        faults.extend(schedule::survey_faults(self, &mut rng(65)));
        // Short-lived users shut their own stores down.
        faults.retain(|fault| match fault.kind {
            FaultKind::ShutDown { process, .. } => !self.processes[process].is_short_lived,
            _ => true,
        });
        self.faults.extend(faults);

        if self.scene.is_none() {
            self.add_pruning(&mut stream(self.seed, &[27]));
        }
    }

    /// In some runs that have only plain locks, adds a crowd whose holds last for several TTLs.
    /// Only such long holders renew their tickets, so only they can learn of a break from a ticket,
    /// or renew one late.
    fn add_lasting_crowd(&mut self, rng: &mut SmallRng) {
        let plain = self.once.is_none() && self.queue_locks.is_none() && !self.quorum;
        rng.skip_draw();
        if !plain || self.local_handoff.is_some() || !rng.chance(40) {
            return;
        }
        self.queue_locks = Some(QueueLocksPlan { permits: 6, has_crowd: true });
        self.habits.hold = self.ttl * 3;
        for process in &mut self.processes {
            process.renews_late = rng.chance(60);
        }
    }

    /// Adds the users that a crowd needs. They make many requests, so we shorten the run and remove
    /// the quorum.
    fn add_crowd(&mut self, rng: &mut SmallRng) {
        if !self.has_crowd() {
            return;
        }
        let least = 7_usize.div_ceil(self.processes.len());
        for process in &mut self.processes {
            process.users = (least + rng.below(2)).div_ceil(process.handles);
        }
        self.quorum = false;
        self.once = None;
        self.length = self.length * 2 / 3;
        self.habits.idle = self.habits.idle.min(self.habits.hold / 4);
    }

    /// Enables late renewals for most processes, in some runs.
    fn add_late_renewals(&mut self, rng: &mut SmallRng) {
        if rng.chance(30) {
            for process in &mut self.processes {
                process.renews_late = rng.chance(80);
            }
        }
    }

    /// Adds the hand-off workload. It needs many users, so only runs with plain locks get it. Other
    /// runs disable hand-offs for some processes.
    fn add_local_handoff(&mut self, rng: &mut SmallRng) {
        let plain = self.once.is_none() && self.queue_locks.is_none() && !self.quorum;
        let plan = HandoffPlan {
            share: rng.one_of(&[50, 90, 100]),
            usual_hold: Duration::from_millis(rng.one_of(&[2, 10, 50, 200])),
        };
        self.local_handoff = (plain && rng.chance(40)).then_some(plan);
        for process in &mut self.processes {
            let (users, hands_off) = (rng.one_of(&[2, 3, 5]), rng.chance(50));
            process.hands_off = hands_off;
            if self.local_handoff.is_some() && rng.chance(70) {
                process.users = users;
            }
        }
    }
}

/// Draws the plan for run-once work. `rng` is a separate stream, so the rest of the run doesn't
/// depend on these draws.
fn once(rng: &mut SmallRng, ttl: Duration) -> Option<OncePlan> {
    let second = Duration::from_secs(1);
    let retention = match rng.below(4) {
        0 => None,
        1 => Some(second),
        _ => Some(second.max(rng.up_to(ttl))),
    };
    // A record stores whole milliseconds.
    let whole = |time: Duration| Duration::from_millis(time.as_millis() as u64);
    rng.chance(25).then_some(OncePlan {
        keys: 1,
        share: 50,
        retention: retention.map(whole),
        period: None,
        limits: None,
        plain_holds: 0,
        handoff: None,
        has_operators: false,
    })
}

/// Draws the plan for queue locks, also from a separate stream.
fn queue_locks(rng: &mut SmallRng) -> Option<QueueLocksPlan> {
    let permits = rng.one_of(&[2, 3]);
    rng.skip_draw();
    if !rng.chance(25) {
        return None;
    }
    let has_crowd = rng.chance(25);
    Some(QueueLocksPlan { permits: if has_crowd { 6 } else { permits }, has_crowd })
}

struct Rates {
    least: Rate,
    most: Rate,
    spread: bool,
}

impl Rates {
    fn draw(rng: &mut SmallRng, beyond: bool, exact: bool) -> Self {
        if beyond {
            return Self { least: SLOWEST, most: FASTEST, spread: true };
        }
        let least = rng.one_of(&[SLOWEST, 940_000, FASTEST * WITHIN.1 / WITHIN.0]);
        Self { least, most: least * WITHIN.0 / WITHIN.1, spread: !exact && rng.chance(75) }
    }

    fn one(&self, rng: &mut SmallRng) -> Rate {
        if !self.spread {
            return 1_000_000;
        }
        let middle =
            rng.between(Duration::from_micros(self.least), Duration::from_micros(self.most));
        rng.one_of(&[self.least, self.least, self.most, self.most, middle.as_micros() as Rate])
    }
}

fn processes(rng: &mut SmallRng, rates: &Rates, ttl: Duration) -> Vec<ProcessPlan> {
    let count = rng.one_of(&[2, 2, 3, 3, 4]);
    let synchronized = rng.chance(50);
    (0..count)
        .map(|_| ProcessPlan {
            rate: rates.one(rng),
            wall_offset: if synchronized { 0 } else { wall_offset(rng) },
            boot: rng.between(Duration::from_secs(1), Duration::from_hours(25)),
            ttl: if rng.chance(15) { ttl * 2 } else { ttl },
            handles: if rng.chance(20) { 2 } else { 1 },
            users: if rng.chance(20) { 2 } else { 1 },
            hands_off: true,
            renews_late: false,
            max_timer_delay: rng.one_of(&[Duration::ZERO, Duration::from_millis(3)]),
            latency: None,
            part: Part::Usual,
            is_short_lived: false,
        })
        .collect()
}

fn wall_offset(rng: &mut SmallRng) -> i64 {
    match rng.below(4) {
        0 => 0,
        1 => rng.up_to(Duration::from_secs(10)).as_micros() as i64 - 5_000_000,
        2 => DAY,
        _ => rng.up_to(Duration::from_hours(2 * 24)).as_micros() as i64 - DAY,
    }
}

fn store(rng: &mut SmallRng, rates: &Rates) -> StorePlan {
    StorePlan {
        rate: rates.one(rng),
        wall_offset: rng.up_to(Duration::from_secs(2)).as_micros() as i64,
        cloud: None,
        behind_proxy: false,
        dates_objects: true,
        whole_seconds: rng.chance(60),
        skew: if rng.chance(30) { Duration::from_secs(1) } else { Duration::ZERO },
        digests: rng.chance(50),
        ignores_if_none_match: rng.chance(15),
        checked: rng.chance(10),
        updates_create: false,
    }
}

impl StorePlan {
    fn choose_cloud(&mut self, rng: &mut SmallRng) {
        self.set_cloud(rng.one_of(&[
            Some(Cloud::S3),
            Some(Cloud::Azure),
            Some(Cloud::Google),
            None,
        ]));
        self.behind_proxy = rng.chance(30);
    }
}

fn latency(rng: &mut SmallRng, ttl: Duration) -> Latency {
    let millis = rng.one_of(&[1, 5, 20, 50]);
    let usual = Duration::from_millis(millis).min(ttl / 60);
    let spread = match rng.below(4) {
        // Slow enough for reads and writes to overtake each other and time out.
        0 => ttl.min(Duration::from_secs(30)) / 8,
        1 => ttl.min(Duration::from_secs(30)) / 16,
        _ => usual,
    };
    Latency { least: usual / 2, spread, tail: if rng.chance(50) { 2 } else { 0 } }
}

fn habits(rng: &mut SmallRng, ttl: Duration) -> Habits {
    let store_clock = rng.one_of(&[0, 50, 100, 100]);
    let manual = rng.one_of(&[0, 0, 20, 60]);
    rng.skip_draw();
    let max_hold = rng.one_of(&[0, 0, 10]);
    rng.skip_draw();
    Habits {
        store_clock,
        manual,
        max_hold,
        hold: ttl.mul_f64(rng.one_of(&[0.3, 1.0, 3.0])),
        idle: ttl.mul_f64(rng.one_of(&[0.02, 0.5, 1.5])),
        check_interval: ttl.mul_f64(rng.one_of(&[0.1, 0.25, 0.6])),
    }
}

//! The plan of a run: everything that is drawn from the seed before the run begins.
//!
//! It has the processes and their clocks, the behaviour of the store, the latency of the network,
//! the habits of the users, and the faults. Each run uses only some of the library's features, so
//! that different seeds try different combinations. A change to the order of the draws gives every
//! seed another run.

use std::time::Duration;

use leaselock::internals::record::Kind;
use rand::rngs::SmallRng;

use crate::Options;
use crate::clock::{ClockControl, EPOCH, Rate};
use crate::faults::{self, Fault};
use crate::pruning::PruningPlan;
use crate::rng::{Draw, stream};

/// Everything that is decided before a run begins.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) locks: usize,
    /// Adds work that runs once.
    pub(crate) once: Option<OncePlan>,
    /// Adds locks under sessions: a queue, a read-write lock, a semaphore.
    pub(crate) session_locks: Option<SessionLocksPlan>,
    /// Adds a lock over three stores.
    pub(crate) quorum: bool,
    /// Whether some users campaign in the election of a lock's name.
    pub(crate) elections: bool,
    /// Whether some users acquire both locks together.
    pub(crate) multi_lock: bool,
    /// Lets many users of one store contend for its locks, with hand-offs inside the process.
    pub(crate) local_handoff: Option<HandoffPlan>,
    /// Adds a latch and a barrier for this number of members.
    pub(crate) latches: Option<u32>,
    /// Adds a group of workers that share this number of shards.
    pub(crate) shards: Option<u32>,
    /// Adds lulls, and pruners at their ends.
    pub(crate) pruning: Option<PruningPlan>,
    /// Whether some holders detach their leases and resume them.
    pub(crate) detaches: bool,
    /// Whether holders write a fenced table.
    pub(crate) table: bool,
    /// Whether the run has no faults and exact clocks, so that the order of waiters can be checked.
    pub(crate) is_calm: bool,
    /// The base TTL, from which other times derive.
    pub(crate) ttl: Duration,
    pub(crate) processes: Vec<ProcessPlan>,
    pub(crate) store: StorePlan,
    pub(crate) latency: Latency,
    /// Time at which faults end. After it every user must get its locks.
    pub(crate) length: Duration,
    pub(crate) habits: Habits,
    pub(crate) faults: Vec<Fault>,
}

/// Work that runs once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OncePlan {
    /// How long the store keeps its results.
    pub(crate) retention: Option<Duration>,
}

/// Users that hand a lock on inside their process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandoffPlan {
    /// Percentage of rounds that use hand-offs.
    pub(crate) share: u32,
    /// The usual longest hold. A few last longer.
    pub(crate) usual_hold: Duration,
}

/// Locks under sessions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionLocksPlan {
    /// Initial limit of the semaphore.
    pub(crate) permits: u32,
    /// Percentage of rounds that hold several locks under an explicit session.
    pub(crate) sessions: u32,
    /// Whether many users mostly read or take single permits, so that more than four hold one lock.
    pub(crate) has_crowd: bool,
}

/// One lock that is held under a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionLock {
    /// A lock that most users wait for in a queue.
    Fair,
    /// A lock that is not fair.
    Plain,
    /// A read-write lock.
    RwLock,
    /// A semaphore.
    Semaphore,
}

/// One process.
#[derive(Clone, Debug)]
pub(crate) struct ProcessPlan {
    pub(crate) rate: Rate,
    /// Offset of its wall clock, in microseconds.
    pub(crate) wall_offset: i64,
    /// Initial reading of its monotonic clock.
    pub(crate) boot: Duration,
    pub(crate) ttl: Duration,
    /// Number of stores that it opens. Each has its own record cache.
    pub(crate) handles: usize,
    /// Users of each store.
    pub(crate) users: usize,
    /// Whether its users hand locks on to each other.
    pub(crate) hands_off: bool,
    /// Whether its leases become overdue at their deadlines, and may be renewed late.
    pub(crate) renews_late: bool,
    /// Longest delay of its timers.
    pub(crate) max_timer_delay: Duration,
}

/// The store.
#[derive(Clone, Debug)]
pub(crate) struct StorePlan {
    pub(crate) rate: Rate,
    pub(crate) wall_offset: i64,
    /// Whether its timestamps have whole seconds.
    pub(crate) whole_seconds: bool,
    /// Largest clock difference between its hosts.
    pub(crate) skew: Duration,
    /// Whether ETags are digests of the bodies. Otherwise they are numbers.
    pub(crate) digests: bool,
    /// Whether it ignores If-None-Match and always sends the object.
    pub(crate) ignores_if_none_match: bool,
    /// Whether it takes the update of a missing object for a creation, as older MinIO does.
    pub(crate) updates_create: bool,
    /// Whether the library checks its preconditions before the first write.
    pub(crate) checked: bool,
}

/// Travel time of requests, one way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latency {
    /// Shortest time.
    pub(crate) least: Duration,
    /// Usual addition.
    pub(crate) spread: Duration,
    /// Percentage of requests that take up to ten times as long.
    pub(crate) tail: u32,
}

impl Latency {
    /// A latency at which no request is too slow.
    pub(crate) fn calm(self, ttl: Duration) -> Self {
        let most = ttl / 60;
        Self { least: self.least.min(most), spread: self.spread.min(most), tail: 0 }
    }
}

/// Behaviour of the users. Plain numbers are percentages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Habits {
    pub(crate) store_clock: u32,
    pub(crate) manual: u32,
    pub(crate) min_hold: u32,
    pub(crate) max_hold: u32,
    pub(crate) heartbeat: u32,
    /// Longest hold.
    pub(crate) hold: Duration,
    /// Longest time between two acquisitions.
    pub(crate) idle: Duration,
    /// Longest time between two checks of a guard.
    pub(crate) check_interval: Duration,
}

/// Ratio of the fastest to the slowest clock rate. `docs/PROTOCOL.md` promises safety below 1.02 /
/// 0.9 = 1.133.
const WITHIN: (Rate, Rate) = (113, 100);
const SLOWEST: Rate = 920_000;
const FASTEST: Rate = 1_080_000;
const DAY: i64 = 86_400_000_000;

impl Plan {
    pub(crate) fn of_seed(seed: u64, options: &Options) -> Self {
        let mut rng = stream(seed, &[1]);
        let seconds = rng.one_of(&[1, 2, 3, 5, 10, 10, 10, 20, 20, 30, 30, 60]);
        let ttl = Duration::from_secs(seconds);
        let exact = rng.chance(5);
        let rates = Rates::draw(&mut rng, options.rates_beyond, exact);
        let processes = processes(&mut rng, &rates, ttl);
        let store = store(&mut rng, &rates);
        let latency = latency(&mut rng, ttl);
        let turns = if seconds < 10 { 9 } else { 5 };
        let length = (ttl * turns).clamp(Duration::from_secs(11), Duration::from_secs(180));
        let habits = habits(&mut rng, ttl);
        let mut plan = Self {
            seed,
            locks: if rng.chance(80) { 1 } else { 2 },
            once: once(&mut stream(seed, &[8]), ttl),
            session_locks: session_locks(&mut stream(seed, &[10])),
            quorum: stream(seed, &[12]).chance(15),
            elections: stream(seed, &[15]).chance(10),
            multi_lock: false,
            local_handoff: None,
            latches: None,
            shards: None,
            pruning: None,
            detaches: stream(seed, &[19]).chance(30),
            table: stream(seed, &[9]).chance(30),
            is_calm: false,
            ttl,
            processes,
            store,
            latency,
            length,
            habits,
            faults: Vec::new(),
        };
        plan.multi_lock = plan.locks > 1 && stream(seed, &[16]).chance(50);
        plan.add_local_handoff(&mut stream(seed, &[17]));
        plan.latches = latches(&mut stream(seed, &[14]), &plan);
        plan.shards = shards(&mut stream(seed, &[20]), &plan);
        plan.store.updates_create = stream(seed, &[21]).chance(15);
        plan.add_crowd(&mut stream(seed, &[22]));
        plan.add_late_renewals(&mut stream(seed, &[41]));

        let calm_runs = if plan.session_locks.is_some() { 12 } else { 2 };
        if stream(seed, &[23]).chance(calm_runs) {
            plan.calm_down();
            return plan;
        }
        plan.faults = faults::schedule(&plan, &mut stream(seed, &[2]));
        plan.faults.extend(faults::session_lock_breaks(&plan, &mut stream(seed, &[11])));
        plan.faults.extend(faults::quorum_outages(&plan, &mut stream(seed, &[13])));
        plan.faults.extend(faults::slow_reader(&plan, &mut stream(seed, &[18])));
        plan.faults.extend(faults::queue_faults(&plan, &mut stream(seed, &[24])));
        plan.faults.extend(faults::crowd_faults(&plan, &mut stream(seed, &[25])));
        plan.faults.extend(faults::slow_table(&plan, &mut stream(seed, &[26])));
        plan.add_pruning(&mut stream(seed, &[27]));
        plan
    }

    /// Gives a crowd its users. They make many requests, so the run is shorter and has no quorum.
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

    /// In some runs, most processes renew late.
    fn add_late_renewals(&mut self, rng: &mut SmallRng) {
        if rng.chance(30) {
            for process in &mut self.processes {
                process.renews_late = rng.chance(80);
            }
        }
    }

    /// Makes all clocks agree and all requests quick.
    fn calm_down(&mut self) {
        self.is_calm = true;
        self.latency = self.latency.calm(self.ttl);
        self.store.rate = 1_000_000;
        for process in &mut self.processes {
            process.rate = 1_000_000;
            process.wall_offset = self.store.wall_offset;
        }
    }

    /// Whether more than four users hold one lock at times.
    pub(crate) fn has_crowd(&self) -> bool {
        self.session_locks.is_some_and(|plan| plan.has_crowd)
    }

    /// Number of a lock under a session, among all locks.
    pub(crate) fn number_of(&self, lock: SessionLock) -> usize {
        let place = self.all_session_locks().iter().position(|one| *one == lock);
        self.first_session_lock() + place.unwrap_or_default()
    }

    /// Adds hand-offs only to runs with plain locks, because they need many users. Other runs turn
    /// hand-offs off for some processes.
    fn add_local_handoff(&mut self, rng: &mut SmallRng) {
        let plain = self.once.is_none() && self.session_locks.is_none() && !self.quorum;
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

    /// The participants, as text.
    pub(crate) fn participants(&self) -> Vec<String> {
        let mut participants =
            vec![format!("TTL {:?}, {:?}, {:?}", self.ttl, self.latency, self.habits)];
        participants.push(format!("{:?}", self.store));
        participants.extend(
            self.processes.iter().enumerate().map(|(n, process)| format!("p{n} {process:?}")),
        );
        participants
    }

    /// The object that holders of the first lock write.
    pub(crate) const TABLE: &'static str = "table/manifest";

    /// Name of the work that runs once.
    pub(crate) const ONCE: &'static str = "delta";

    /// Name of the group of workers.
    pub(crate) const SHARDS: &'static str = "crew";

    /// Name of the lock over three stores.
    pub(crate) const QUORUM: &'static str = "vote";

    /// The member stores of the quorum, by the prefix of their keys.
    pub(crate) const QUORUM_STORES: [&'static str; 3] = ["east", "north", "west"];

    /// The member store that a key belongs to.
    pub(crate) fn quorum_store_of(key: &str) -> Option<usize> {
        let (store, _) = key.split_once('/')?;
        Self::QUORUM_STORES.iter().position(|one| *one == store)
    }

    /// Number of the quorum lock among all locks.
    pub(crate) fn quorum_lock(&self) -> usize {
        self.first_session_lock() + self.all_session_locks().len()
    }

    /// Number of locks, as a measure of the time that everything takes. A quorum counts once more
    /// for each store, and a latch or a group for the wait for others.
    pub(crate) fn keys(&self) -> usize {
        let quorum = if self.quorum { Self::QUORUM_STORES.len() } else { 0 };
        let waits_for_others = self.latches.is_some() || self.shards.is_some();
        self.quorum_lock() + quorum + if waits_for_others { 6 } else { 0 }
    }

    /// The locks under sessions, in the order in which users acquire several of them.
    pub(crate) fn all_session_locks(&self) -> &'static [SessionLock] {
        match self.session_locks {
            Some(plan) if plan.has_crowd => &SessionLock::SHARED,
            Some(_) => &SessionLock::ALL,
            None => &[],
        }
    }

    /// Number of the first lock under a session, among all locks.
    pub(crate) fn first_session_lock(&self) -> usize {
        self.locks + usize::from(self.once.is_some())
    }

    /// Name of a plain lock.
    pub(crate) fn name(lock: usize) -> &'static str {
        ["alpha", "beta/gamma"][lock]
    }

    /// Name of a lock that an operator can break, by its number.
    pub(crate) fn name_of(&self, which: usize) -> &'static str {
        match self.all_session_locks().get(which.wrapping_sub(self.first_session_lock())) {
            Some(member) => member.name(),
            None => Self::name(which),
        }
    }

    /// The longest TTL of any process.
    pub(crate) fn longest_ttl(&self) -> Duration {
        self.processes.iter().map(|process| process.ttl).max().unwrap_or_default()
    }

    /// The longest usual round trip of a request.
    pub(crate) fn round_trip(&self) -> Duration {
        (self.latency.least + self.latency.spread * 10) * 2
    }

    /// True time in which the slowest clock advances by `time`.
    pub(crate) fn on_slowest_clock(&self, time: Duration) -> Duration {
        let slowest = self.processes.iter().map(|process| process.rate).min().unwrap_or(1_000_000);
        time.mul_f64(1_000_000.0 / slowest as f64)
    }
}

impl SessionLock {
    pub(crate) const ALL: [Self; 4] = [Self::Fair, Self::Plain, Self::RwLock, Self::Semaphore];
    /// Those that can have several holders.
    pub(crate) const SHARED: [Self; 2] = [Self::RwLock, Self::Semaphore];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fair => "desk/queue",
            Self::Plain => "desk/shelf",
            Self::RwLock => "rows",
            Self::Semaphore => "permits",
        }
    }

    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::Fair | Self::Plain => Kind::Lock,
            Self::RwLock => Kind::RwLock,
            Self::Semaphore => Kind::Semaphore,
        }
    }
}

impl StorePlan {
    /// The store's clock, which is never set.
    pub(crate) fn clock(&self) -> ClockControl {
        ClockControl::new(Duration::ZERO, self.rate, Duration::ZERO, EPOCH + self.wall_offset)
    }
}

/// Draws from a stream of its own, so the rest of the run does not depend on it.
fn once(rng: &mut SmallRng, ttl: Duration) -> Option<OncePlan> {
    let second = Duration::from_secs(1);
    let retention = match rng.below(4) {
        0 => None,
        1 => Some(second),
        _ => Some(second.max(rng.up_to(ttl))),
    };
    // A record stores whole milliseconds.
    let whole = |time: Duration| Duration::from_millis(time.as_millis() as u64);
    rng.chance(25).then_some(OncePlan { retention: retention.map(whole) })
}

/// Draws from a stream of its own, too.
fn session_locks(rng: &mut SmallRng) -> Option<SessionLocksPlan> {
    let mut plan = SessionLocksPlan {
        permits: rng.one_of(&[2, 3]),
        sessions: rng.one_of(&[0, 20, 50]),
        has_crowd: false,
    };
    if !rng.chance(25) {
        return None;
    }
    if rng.chance(25) {
        plan = SessionLocksPlan { permits: 6, sessions: rng.one_of(&[0, 10]), has_crowd: true };
    }
    Some(plan)
}

/// Adds a latch and a barrier only to runs with plain locks.
fn latches(rng: &mut SmallRng, plan: &Plan) -> Option<u32> {
    let plain = plan.once.is_none() && plan.session_locks.is_none() && !plan.quorum;
    let plain = plain && plan.local_handoff.is_none();
    let members = rng.one_of(&[2, 3]).min(plan.processes.len() as u32);
    (plain && rng.chance(20)).then_some(members)
}

/// Adds a group of workers only to runs with plain locks, too.
fn shards(rng: &mut SmallRng, plan: &Plan) -> Option<u32> {
    let plain = plan.once.is_none() && plan.session_locks.is_none() && !plan.quorum;
    let plain = plain && plan.local_handoff.is_none() && plan.latches.is_none();
    let count = rng.one_of(&[1, 3, 5, 8]);
    (plain && rng.chance(40)).then_some(count)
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
            boot: rng.between(Duration::from_secs(1), Duration::from_secs(90_000)),
            ttl: if rng.chance(15) { ttl * 2 } else { ttl },
            handles: if rng.chance(20) { 2 } else { 1 },
            users: if rng.chance(20) { 2 } else { 1 },
            hands_off: true,
            renews_late: false,
            max_timer_delay: rng.one_of(&[Duration::ZERO, Duration::from_millis(3)]),
        })
        .collect()
}

fn wall_offset(rng: &mut SmallRng) -> i64 {
    match rng.below(4) {
        0 => 0,
        1 => rng.up_to(Duration::from_secs(10)).as_micros() as i64 - 5_000_000,
        2 => DAY,
        _ => rng.up_to(Duration::from_secs(2 * 86_400)).as_micros() as i64 - DAY,
    }
}

fn store(rng: &mut SmallRng, rates: &Rates) -> StorePlan {
    StorePlan {
        rate: rates.one(rng),
        wall_offset: rng.up_to(Duration::from_secs(2)).as_micros() as i64,
        whole_seconds: rng.chance(60),
        skew: if rng.chance(30) { Duration::from_secs(1) } else { Duration::ZERO },
        digests: rng.chance(50),
        ignores_if_none_match: rng.chance(15),
        checked: rng.chance(10),
        updates_create: false,
    }
}

fn latency(rng: &mut SmallRng, ttl: Duration) -> Latency {
    let millis = rng.one_of(&[1, 5, 20, 50]);
    let usual = Duration::from_millis(millis).min(ttl / 60);
    let spread = match rng.below(4) {
        // Reads and writes overtake each other, and time out.
        0 => ttl.min(Duration::from_secs(30)) / 8,
        1 => ttl.min(Duration::from_secs(30)) / 16,
        _ => usual,
    };
    Latency { least: usual / 2, spread, tail: if rng.chance(50) { 2 } else { 0 } }
}

fn habits(rng: &mut SmallRng, ttl: Duration) -> Habits {
    Habits {
        store_clock: rng.one_of(&[0, 50, 100, 100]),
        manual: rng.one_of(&[0, 0, 20, 60]),
        min_hold: rng.one_of(&[0, 0, 0, 30]),
        max_hold: rng.one_of(&[0, 0, 10]),
        heartbeat: rng.one_of(&[0, 0, 10]),
        hold: ttl.mul_f64(rng.one_of(&[0.3, 1.0, 3.0])),
        idle: ttl.mul_f64(rng.one_of(&[0.02, 0.5, 1.5])),
        check_interval: ttl.mul_f64(rng.one_of(&[0.1, 0.25, 0.6])),
    }
}

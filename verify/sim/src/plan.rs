//! The plan of a run: everything that is drawn from the seed before the run begins.
//!
//! It has the processes and their clocks, the behaviour of the store, the latency of the network,
//! the habits of the users, and the faults. Each run uses only some of the library's features, so
//! that different seeds try different combinations.

mod batch;
mod draw;
pub(crate) mod faults;
pub(crate) mod items;
mod keys;
mod pruning;
mod schedule;
mod uneven;

use std::ops::Range;
use std::time::Duration;

use proto::record::Kind;
use rand::rngs::SmallRng;

use crate::clock::{ClockControl, EPOCH, Rate, Time};
use crate::cloud::Cloud;
use crate::rng::Draw;
use faults::{Fault, FaultKind};

/// Everything that is decided before a run begins.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) locks: usize,
    /// Replaces all other work by a batch of `each`.
    pub(crate) batch: Option<BatchPlan>,
    /// Adds work that runs once.
    pub(crate) once: Option<OncePlan>,
    /// Adds locks with busy queues: a fair one, a plain one, a read-write lock and a semaphore.
    pub(crate) queue_locks: Option<QueueLocksPlan>,
    /// Adds a lock over three stores.
    pub(crate) quorum: bool,
    /// Whether some users campaign in the election of a lock's name.
    pub(crate) elections: bool,
    /// Whether some users acquire both locks together.
    pub(crate) multi_lock: bool,
    /// Lets many users of one store contend for its locks, with hand-offs inside the process.
    pub(crate) local_handoff: Option<HandoffPlan>,
    /// Adds lulls, and pruners at their ends.
    pub(crate) pruning: Option<PruningPlan>,
    /// Whether some holders detach their leases and resume them.
    pub(crate) detaches: bool,
    /// Whether holders write a fenced table.
    pub(crate) table: bool,
    /// Lets all processes contend for one lock, in a way that the usual users would hardly ever do.
    pub(crate) scene: Option<Scene>,
    /// Whether one request in a hundred takes 1 to 5 s longer.
    pub(crate) has_stalls: bool,
    /// Whether the clocks are exact and no request has a fault, so that the order of waiters can be
    /// checked. The processes may still be at different distances, and a scene has crashes and breaks.
    pub(crate) is_calm: bool,
    /// The base TTL, from which other times derive.
    pub(crate) ttl: Duration,
    pub(crate) processes: Vec<ProcessPlan>,
    pub(crate) store: StorePlan,
    /// The latency of all processes, or of the most distant one.
    pub(crate) latency: Latency,
    /// Time at which faults end. After it every user must get its locks.
    pub(crate) length: Duration,
    pub(crate) habits: Habits,
    pub(crate) faults: Vec<Fault>,
}

/// What happens to the one lock of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scene {
    pub(crate) kind: SceneKind,
    pub(crate) lock: QueueLock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SceneKind {
    /// A process near the store takes and releases it without a rest.
    SteadyTraffic,
    /// Its holder and several waiters die together.
    DeadWaiters,
    /// Its holder dies, and newcomers keep going to the front of its queue.
    Newcomers,
    /// One process has many readers or permits, which keep coming and going.
    Service,
}

/// What the users of a process do in a scene.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// As in any other run.
    Usual,
    /// They hold the lock for a few milliseconds, again and again.
    Busy,
    /// They wait for less than a TTL.
    Newcomer,
    /// They are so many that one of them releases during nearly every write.
    Service,
}

/// Work that runs once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OncePlan {
    /// Number of keys.
    pub(crate) keys: usize,
    /// Percentage of rounds that use a key.
    pub(crate) share: u32,
    /// How long the store keeps its results.
    pub(crate) retention: Option<Duration>,
    /// The length of a period, in whole seconds, if the work has a schedule.
    pub(crate) period: Option<Duration>,
    /// The limits of most calls. The others have none.
    pub(crate) limits: Option<AttemptLimits>,
    /// Percentage of the rounds on a key that hold it as a plain lock.
    pub(crate) plain_holds: u32,
    /// Lets half of those rounds hand the key on inside their process.
    pub(crate) handoff: Option<HandoffPlan>,
    /// Whether operators forget keys and break their holders.
    pub(crate) has_operators: bool,
}

/// A batch of `each`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPlan {
    /// Number of items in all lists together.
    pub(crate) items: usize,
    /// Number of records that listings show of items that are in no list any more.
    pub(crate) history: usize,
    pub(crate) retention: Option<Duration>,
    /// The limits of most calls.
    pub(crate) limits: AttemptLimits,
    /// Percentage of attempts that fail by chance.
    pub(crate) failures: u32,
    /// An item whose attempts all fail, until the faults end.
    pub(crate) bad_item: Option<usize>,
    /// A process whose attempts all fail until then.
    pub(crate) broken_process: Option<usize>,
}

/// A caller's limits on repeating work that has gone wrong. The default has none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AttemptLimits {
    pub(crate) max_attempts: Option<u32>,
    pub(crate) retry_after: Duration,
}

/// Users that hand a lock on inside their process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandoffPlan {
    /// Percentage of rounds that use hand-offs.
    pub(crate) share: u32,
    /// The usual longest hold. A few last longer.
    pub(crate) usual_hold: Duration,
}

/// Locks with busy queues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLocksPlan {
    /// Initial limit of the semaphore.
    pub(crate) permits: u32,
    /// Whether many users mostly read or take single permits, so that more than four hold one lock.
    pub(crate) has_crowd: bool,
}

/// One lock with a busy queue, whose holders are often under tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueLock {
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
    /// Its own latency, on an uneven network.
    pub(crate) latency: Option<Latency>,
    pub(crate) part: Part,
    /// Whether it stands for a stream of processes, because its users open a store for each round.
    pub(crate) is_short_lived: bool,
}

/// The store.
#[derive(Clone, Debug)]
pub(crate) struct StorePlan {
    pub(crate) rate: Rate,
    pub(crate) wall_offset: i64,
    /// The cloud whose dates and versions it has. Without one it stands for a user's own
    /// `ObjectStore`, whose answers have no dates.
    pub(crate) cloud: Option<Cloud>,
    /// Whether its objects have the time of their last write.
    pub(crate) dates_objects: bool,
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

    /// The longest round trip without a fault.
    pub(crate) fn longest_round_trip(self) -> Duration {
        let spread = if self.tail > 0 { self.spread * 10 } else { self.spread };
        (self.least + spread) * 2
    }
}

/// Behaviour of the users. Plain numbers are percentages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Habits {
    pub(crate) store_clock: u32,
    pub(crate) manual: u32,
    pub(crate) max_hold: u32,
    /// Longest hold.
    pub(crate) hold: Duration,
    /// Longest time between two acquisitions.
    pub(crate) idle: Duration,
    /// Longest time between two checks of a guard.
    pub(crate) check_interval: Duration,
}

impl Plan {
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
        self.queue_locks.is_some_and(|plan| plan.has_crowd)
    }

    pub(crate) fn has_steady_traffic(&self) -> bool {
        self.scene.is_some_and(|scene| scene.kind == SceneKind::SteadyTraffic)
    }

    /// Whether the host of `process` freezes at some time of the run.
    pub(crate) fn freezes(&self, process: usize) -> bool {
        self.faults.iter().any(
            |fault| matches!(fault.kind, FaultKind::Freeze { process: whose, .. } if whose == process),
        )
    }

    /// Whether `process` is sure to learn the store's time with each read. It distrusts dates that have
    /// run differently from its own monotonic clock.
    pub(crate) fn knows_time(&self, process: usize) -> bool {
        self.store.cloud.is_some()
            && self.processes[process].rate == self.store.rate
            && !self.freezes(process)
    }

    pub(crate) fn latency_of(&self, process: usize) -> Latency {
        self.processes[process].latency.unwrap_or(self.latency)
    }

    /// Number of a lock with a busy queue, among all locks.
    pub(crate) fn number_of(&self, lock: QueueLock) -> usize {
        let place = self.all_queue_locks().iter().position(|one| *one == lock);
        self.first_queue_lock() + place.unwrap_or_default()
    }

    /// The participants, as text.
    pub(crate) fn participants(&self) -> Vec<String> {
        let mut participants =
            vec![format!("TTL {:?}, {:?}, {:?}", self.ttl, self.latency, self.habits)];
        participants.extend(self.scene.map(|scene| format!("{scene:?}")));
        participants.extend(self.once.map(|once| format!("{once:?}")));
        participants.extend(self.batch.map(|batch| format!("{batch:?}")));
        participants.push(format!("{:?}", self.store));
        participants.extend(
            self.processes.iter().enumerate().map(|(n, process)| format!("p{n} {process:?}")),
        );
        participants
    }

    /// The object that holders of the first lock write.
    pub(crate) const TABLE: &'static str = "table/manifest";

    /// The keys of work that runs once.
    const ONCE: [&'static str; 2] = ["delta", "delta/epsilon"];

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
        self.first_queue_lock() + self.all_queue_locks().len()
    }

    /// Number of locks, as a measure of the time that everything takes. A quorum counts once more
    /// for each store, and a batch for each item.
    pub(crate) fn keys(&self) -> usize {
        let quorum = if self.quorum { Self::QUORUM_STORES.len() } else { 0 };
        self.quorum_lock() + quorum + self.batch.map_or(0, |batch| batch.items)
    }

    /// The locks with busy queues.
    pub(crate) fn all_queue_locks(&self) -> &'static [QueueLock] {
        if let Some(scene) = self.scene {
            return scene.lock.alone();
        }
        match self.queue_locks {
            Some(plan) if plan.has_crowd => &QueueLock::SHARED,
            Some(_) => &QueueLock::ALL,
            None => &[],
        }
    }

    /// Number of the first lock with a busy queue, among all locks.
    pub(crate) fn first_queue_lock(&self) -> usize {
        self.once_keys().end
    }

    /// Numbers of the keys of work that runs once, among all locks.
    pub(crate) fn once_keys(&self) -> Range<usize> {
        self.locks..self.locks + self.once.map_or(0, |once| once.keys)
    }

    /// Name of a plain lock.
    pub(crate) fn name(lock: usize) -> &'static str {
        ["alpha", "beta/gamma"][lock]
    }

    /// Name of a lock or a key that an operator can break, by its number.
    pub(crate) fn name_of(&self, which: usize) -> &'static str {
        if let Some(batch) = self.batch {
            return items::records(batch.items)[which];
        }
        if self.once_keys().contains(&which) {
            return Self::ONCE[which - self.locks];
        }
        match self.all_queue_locks().get(which.wrapping_sub(self.first_queue_lock())) {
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

impl QueueLock {
    pub(crate) const ALL: [Self; 4] = [Self::Fair, Self::Plain, Self::RwLock, Self::Semaphore];
    /// Those that can have several holders.
    pub(crate) const SHARED: [Self; 2] = [Self::RwLock, Self::Semaphore];

    fn alone(self) -> &'static [Self] {
        match self {
            Self::Fair => &[Self::Fair],
            Self::Plain => &[Self::Plain],
            Self::RwLock => &[Self::RwLock],
            Self::Semaphore => &[Self::Semaphore],
        }
    }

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

    fn set_cloud(&mut self, cloud: Option<Cloud>) {
        self.cloud = cloud;
        if let Some(cloud) = cloud {
            self.whole_seconds = true;
            self.digests = cloud.has_digest_etags();
        }
    }
}

/// Long enough for an hour to pass on the slowest clock after the last lease has ended.
const LULL: Duration = Duration::from_secs(90 * 60);
const LULLS: u32 = 2;

/// When pruners run, and what they may delete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PruningPlan {
    /// The length of each busy period.
    pub(crate) busy: Duration,
    /// How long the pruners are ahead of the first user after a lull.
    head_start: Duration,
    pub(crate) payloads: bool,
    pub(crate) crashes: bool,
}

impl PruningPlan {
    /// When the lull with this `number` ends, counted from one.
    fn end_of_lull(self, number: u32) -> Time {
        (self.busy + LULL) * number
    }

    /// The end of the lull that has begun, or else of the next. `None` after the last.
    pub(crate) fn next_end_of_lull(self, now: Time) -> Option<Time> {
        (1..=LULLS).map(|number| self.end_of_lull(number)).find(|end| now < *end)
    }

    /// For how long a user has to rest that would begin a round `now`.
    pub(crate) fn rest(self, now: Time, plan: &Plan, rng: &mut SmallRng) -> Option<Duration> {
        let left = self.next_end_of_lull(now)? - now;
        if left > LULL {
            return None;
        }
        Some(left + self.head_start + rng.up_to(plan.round_trip() * 3))
    }
}

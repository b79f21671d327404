//! The worlds in which the state machine is explored, and the mutants that they must expose.
//!
//! A single world with every feature and every fault would have too many states. Each world
//! therefore targets one scenario, with a few processes and a small budget of faults. It names a
//! milestone, which proves that the scenario actually occurred. Each mutant names the world in
//! which it must violate an invariant.

use std::time::Duration;

use proto::lease::LeaseOp;
use proto::machine::Wait;
use proto::protocol::admission::queue::MAX_UNLISTED_TURNS;
use proto::record::{Kind, Mode};
use proto::types::error::ErrorKind;

use crate::locks::config::{ANY, BOOTED, Budget, Config, FAST_RATE, Listings, Program, SLOW_RATE};
use crate::locks::terms::action::Action::{
    self, Acquire, AcquireRefused, AcquireUnheard, Crash, Disperse, Exit, Poll, Quorum,
    ReleaseSlowly, RenewOutrun, Tick, Wake,
};
use crate::locks::terms::action::Ending::Release;
use crate::locks::terms::action::QuorumAction::{PreVote, Vote};
use crate::locks::terms::address::{AcquisitionId, Address};
use crate::locks::terms::milestone::{Milestone, Milestone as Seen};
use crate::locks::terms::mutant::{Mutant, Mutant as M};

/// A tick that exposes a missing contender margin. After one tick, the slow holder still trusts its
/// lease (8.93 s of 9 s), while a contender without its margin would already take over (10.07 s of
/// 10 s).
const TICK: Duration = Duration::from_millis(9_500);
/// A tick that exposes a missing holder margin. After one tick, a slow holder without its margin
/// would still trust its lease (9.4 s of 10 s), while the fast contender may take over (10.6 s of
/// 10.25 s).
const LONGER_TICK: Duration = Duration::from_millis(10_000);
/// A tick long enough for every lease and every retained result to expire, by all clocks.
const ENDS_ALL: Duration = Duration::from_millis(14_500);
/// A tick such that every lease survives one tick and has expired after two, by all clocks.
const LASTS_ONE: Duration = Duration::from_millis(8_400);
/// Like `LASTS_ONE`, but for a lease of a [`MINUTE`], the maximum TTL of a waiting ticket.
const MINUTE_LASTS_ONE: Duration = Duration::from_millis(50_400);
const MINUTE: Duration = Duration::from_secs(60);
/// Half of [`TICK`], for renewals and hand-offs in the middle of a lease.
const FINE_TICK: Duration = Duration::from_millis(4_750);
/// A tick long enough for an untouched record to become eligible for pruning.
const AGES_ALL: Duration = Duration::from_mins(70);
/// The margin of error in a cloud store's Last-Modified times.
const STORE_MARGIN: Option<Duration> = Some(Duration::from_secs(3));

const SLOW: Program = Program {
    rate: SLOW_RATE,
    acquisitions: 1,
    tasks: 1,
    wait: Wait::Forever,
    mode: Mode::Exclusive,
    permits: 1,
    local_handoff: true,
    overlooks_crashes: false,
};
const FAST: Program = Program { rate: FAST_RATE, ..SLOW };
const SLOW_TWICE: Program = Program { acquisitions: 2, ..SLOW };
const FAST_TWICE: Program = Program { acquisitions: 2, ..FAST };
const SLOW_TRY: Program = Program { wait: Wait::Try, ..SLOW };
const FAST_TRY: Program = Program { wait: Wait::Try, ..FAST };
const WITH_TIMEOUT: Program = Program { wait: Wait::Until(BOOTED.plus(FINE_TICK)), ..FAST };
const TWO_TASKS: Program = Program { tasks: 2, ..SLOW_TWICE };
const READER: Program = Program { mode: Mode::Shared, ..FAST };
const SLOW_READER: Program = Program { mode: Mode::Shared, ..SLOW };

const FIRST_HOLDS: &[Action] = &[Acquire(0)];
const SECOND_WAITS: &[Action] = &[Acquire(0), Acquire(1)];
/// The second process is admitted before it knows that its ticket exists, which uses up one fault.
/// The third process also waits, because otherwise the first wouldn't list the queue.
const ADMITTED_UNHEARD: &[Action] =
    &[Acquire(0), Acquire(2), AcquireUnheard(1), Exit(0, 0, Release)];

/// The first process holds the lock under its ticket, and the bystanders have left.
const OUTLASTS_CROWD: &[Action] = &[Acquire(0), Disperse];

/// Builds a budget with the given items, and zero for all others.
macro_rules! budget {
    ($($item:ident: $count:expr),*) => { Budget { $($item: $count,)* ..NOTHING } };
}

const NOTHING: Budget = Budget {
    ticks: 0,
    delays: 0,
    slow_reads: 0,
    false_listings: 0,
    forgettings: 0,
    faults: 0,
    duplicates: 0,
    hedges: 0,
    races: 0,
    cancels: 0,
    ops: 0,
    crashes: 0,
    breaks: 0,
    marks: 0,
    deletions: 0,
    prunes: 0,
    joins: 0,
};

const LOCK: Config = Config {
    kind: Kind::Lock,
    processes: &[SLOW, FAST],
    members: 1,
    ttl: Duration::from_secs(10),
    tick: TICK,
    budget: NOTHING,
    opening: &[],
    ops: &[LeaseOp::Renew(None)],
    failure: ErrorKind::Unavailable,
    store_clock: None,
    retention: None,
    may_queue: true,
    is_fair: false,
    disturbs_queue: false,
    listings: Listings::Work,
    dead_tickets: 0,
    most_passes: None,
    most_last_requests: None,
    has_bystanders: false,
    has_counter_ahead: false,
    updates_create: false,
    is_timed: false,
    renews_late: false,
    has_watchdog: false,
    mutant: None,
};
/// Disables the queue. Tickets multiply the number of states, so the worlds with the most lease
/// faults leave them out.
const POLLING: Config = Config { may_queue: false, ..LOCK };
const FAIR: Config = Config { is_fair: true, disturbs_queue: true, tick: LASTS_ONE, ..LOCK };
/// The reader joins four bystanders to form a crowd, and so stays under its ticket.
const CROWD: Config =
    Config { kind: Kind::RwLock, processes: &[SLOW_READER, FAST], has_bystanders: true, ..FAIR };
/// The second process has been admitted, but doesn't know it yet. The third can take over
/// immediately.
const ADMITTED: Config = Config {
    processes: &[FAST, SLOW, FAST_TRY],
    opening: &[Acquire(0), Acquire(1), Exit(0, 0, Release)],
    store_clock: Some(Duration::ZERO),
    ..FAIR
};

/// A world's name, the milestone that it must reach, its configuration and its budget.
type Row = (&'static str, Milestone, Config, Budget);

/// Returns each world's name, required milestone and configuration. `deep` adds one fault to every
/// budget.
pub(crate) fn worlds(deep: bool) -> Vec<(&'static str, &'static str, Config)> {
    let rows = [
        locks(),
        once(),
        handoffs(),
        queues(),
        races(),
        standstills(),
        crowds(),
        marks(),
        quorums(),
        pruning(),
    ]
    .concat();
    let world = |(name, event, config, mut budget): Row| {
        budget.faults += u8::from(deep);
        (name, event.text(), Config { budget, ..config })
    };
    rows.into_iter().map(world).collect()
}

fn locks() -> Vec<Row> {
    let usual = budget!(ticks: 2, delays: ANY, faults: 1);
    let crash = Budget { crashes: 1, ..usual };
    let quick = Config { tick: LONGER_TICK, ..POLLING };
    let stamped = Config { store_clock: STORE_MARGIN, ..POLLING };
    let again = Config { processes: &[SLOW_TWICE, FAST], ..POLLING };
    let three = Config { processes: &[SLOW, FAST, FAST], tick: LONGER_TICK, ..LOCK };
    let exact = Config {
        processes: &[SLOW_TRY, FAST_TRY],
        tick: FINE_TICK,
        store_clock: Some(Duration::ZERO),
        ..LOCK
    };
    let confirming = Config { ops: &[LeaseOp::Confirm], ..LOCK };
    vec![
        ("observation", Seen::TakenOver, POLLING, budget!(ticks: 2, delays: 1, faults: 1, ops: 1)),
        ("two faults", Seen::LateWriteApplied, quick, budget!(ticks: 1, delays: ANY, faults: 2)),
        ("giving up", Seen::AbandonedWriteRefused, quick, Budget { ticks: 1, cancels: 1, ..usual }),
        (
            "store clock",
            Seen::TakenByStoreClock,
            Config { processes: &[SLOW_TRY, FAST_TRY], ..stamped },
            usual,
        ),
        ("both rules", Seen::TakenByStoreClock, stamped, usual),
        ("longer tick", Seen::TakenOver, quick, usual),
        (
            "fine tick",
            Seen::TakenOver,
            Config { tick: FINE_TICK, ..POLLING },
            budget!(ticks: 3, delays: ANY),
        ),
        (
            "fine tick, a fault",
            Seen::LateWriteApplied,
            exact,
            budget!(ticks: 3, delays: 2, faults: 1),
        ),
        (
            "only timers",
            Seen::TakenOver,
            Config { is_timed: true, ..LOCK },
            budget!(ticks: 3, delays: 1, faults: 1),
        ),
        (
            "a limited wait",
            Seen::AcquisitionUndone,
            Config { processes: &[SLOW, WITH_TIMEOUT], ..quick },
            Budget { ticks: 1, ..usual },
        ),
        ("a crash", Seen::Crashed, POLLING, crash),
        ("a break", Seen::Broken, quick, Budget { ticks: 1, breaks: 1, ..usual }),
        ("sleep: late renewals", Seen::Continued, Config { renews_late: true, ..POLLING }, usual),
        (
            "watchdog: a crash",
            Seen::Witnessed,
            Config { has_watchdog: true, ..LOCK },
            budget!(ticks: 1, delays: ANY, faults: 1, crashes: 1),
        ),
        ("a deletion", Seen::Deleted, quick, Budget { ticks: 1, deletions: 1, ..usual }),
        ("slow reads", Seen::TakenOver, LOCK, budget!(ticks: 2, faults: 1, slow_reads: 1)),
        (
            "a slow confirmation",
            Seen::ReadInvalidated,
            confirming,
            budget!(ticks: 2, delays: 1, slow_reads: 1, ops: 1),
        ),
        ("three processes", Seen::HandedOver, three, budget!(ticks: 1, delays: 1)),
        (
            "a write sent twice",
            Seen::DuplicateRefused,
            quick,
            Budget { ticks: 1, duplicates: 1, ..usual },
        ),
        ("acquired again", Seen::TakenOver, again, budget!(ticks: 2, delays: ANY)),
        (
            "crash and return",
            Seen::Crashed,
            Config { tick: LONGER_TICK, ..again },
            budget!(ticks: 1, delays: ANY, crashes: 1),
        ),
    ]
}

fn once() -> Vec<Row> {
    let usual = budget!(ticks: 2, delays: ANY, faults: 1);
    let short = Budget { ticks: 1, ..usual };
    let once = Config { kind: Kind::Once, ..LOCK };
    let quick = Config { tick: LONGER_TICK, ..once };
    // Without the margin, the store's clock would show the result as expired after one tick.
    let kept = Config { retention: Some(once.ttl), store_clock: STORE_MARGIN, ..once };
    let denied = Config { failure: ErrorKind::PermissionDenied, ..quick };
    vec![
        ("once: a result", Seen::ResultRefused, once, usual),
        ("once: access denied", Seen::Recorded, denied, Budget { faults: 2, ..short }),
        (
            "once: a result for a while",
            Seen::ResultRemembered,
            Config { tick: ENDS_ALL, ..kept },
            short,
        ),
        ("once: nearly expired", Seen::ResultPast, kept, budget!(ticks: 2, delays: ANY)),
        (
            "once: renewals of one process",
            Seen::ResultRedone,
            Config { processes: &[SLOW], ..once },
            budget!(ticks: 1, delays: ANY, faults: 3, ops: 1),
        ),
        ("once: a crash", Seen::Crashed, quick, Budget { crashes: 1, ..short }),
        ("once: a break", Seen::Broken, quick, Budget { breaks: 1, ..short }),
        (
            "once: acquired again",
            Seen::Retried,
            Config { processes: &[SLOW_TWICE, FAST], ..quick },
            budget!(ticks: 1, delays: 1, faults: 1),
        ),
    ]
}

/// Worlds with several acquisitions in one process.
fn handoffs() -> Vec<Row> {
    let line = Config {
        processes: &[TWO_TASKS, FAST],
        tick: FINE_TICK,
        opening: &[Acquire(0), Acquire(0)],
        ..LOCK
    };
    // An acquisition reserves tokens only if its process has held the lock before.
    let returning = Config {
        processes: &[Program { acquisitions: 3, ..TWO_TASKS }, FAST_TWICE],
        opening: &[
            Acquire(0),
            Exit(0, 0, Release),
            Acquire(1),
            Acquire(0),
            Acquire(0),
            Exit(1, 0, Release),
        ],
        may_queue: false,
        ..line
    };
    let together = Config { processes: &[TWO_TASKS, FAST], tick: LONGER_TICK, ..LOCK };
    let apart =
        Config { processes: &[Program { local_handoff: false, ..TWO_TASKS }, FAST], ..together };
    let readers = Config {
        kind: Kind::RwLock,
        processes: &[Program { mode: Mode::Shared, ..TWO_TASKS }, FAST],
        ..FAIR
    };
    let permits =
        Config { kind: Kind::Semaphore, processes: &[TWO_TASKS, FAST], tick: ENDS_ALL, ..FAIR };
    vec![
        (
            "hand-off: tokens from acquisition",
            Seen::HandedOnWhileRenewing,
            returning,
            budget!(ticks: 3, delays: 1),
        ),
        (
            "hand-off: tokens from a renewal",
            Seen::HandedOnByRenewal,
            Config { tick: TICK, ..line },
            budget!(ticks: 2, delays: 1, faults: 1),
        ),
        (
            "hand-off: giving up",
            Seen::HandedOnByRenewal,
            together,
            budget!(delays: ANY, faults: 1, cancels: 1),
        ),
        (
            "hand-off: a mark",
            Seen::BrokenHolderWorks,
            line,
            budget!(delays: ANY, faults: 1, marks: 1),
        ),
        (
            "two acquisitions: an old record",
            Seen::TakenByStoreClock,
            Config { store_clock: STORE_MARGIN, tick: ENDS_ALL, ..apart },
            budget!(ticks: 1, slow_reads: 1),
        ),
        (
            "two acquisitions: store clock",
            Seen::SeveralIntents,
            Config { store_clock: STORE_MARGIN, ..permits },
            budget!(ticks: 1, slow_reads: 1),
        ),
        (
            "two acquisitions: an invalidated read",
            Seen::ReadInvalidated,
            apart,
            budget!(ticks: 1, delays: 1, slow_reads: 1),
        ),
        (
            "two acquisitions: a fault",
            Seen::LateWriteApplied,
            apart,
            budget!(ticks: 1, delays: 1, faults: 1),
        ),
        (
            "two acquisitions: readers",
            Seen::SeveralIntents,
            readers,
            budget!(delays: 1, faults: 1, cancels: 1),
        ),
        ("two acquisitions: permits", Seen::SeveralIntents, permits, budget!(ticks: 1, delays: 2)),
    ]
}

/// Worlds in which waiters take tickets, and the record isn't crowded.
fn queues() -> Vec<Row> {
    let held = Config { opening: FIRST_HOLDS, ..FAIR };
    let waiting = Config { opening: SECOND_WAITS, ..FAIR };
    let twice = Config { processes: &[SLOW_TWICE, FAST_TWICE], ..held };
    let again = Config {
        processes: &[FAST_TWICE, SLOW],
        opening: &[Acquire(0), Acquire(1), Exit(0, 0, Release), Acquire(0)],
        store_clock: Some(Duration::ZERO),
        ..FAIR
    };
    let three = Config { processes: &[SLOW, FAST, FAST], ..waiting };
    let all_wait = Config { opening: &[Acquire(0), Acquire(1), Acquire(2)], ..three };
    let with_timeout = Config { processes: &[SLOW, WITH_TIMEOUT], ..held };
    let unheard = Config { processes: &[FAST, SLOW, FAST], opening: ADMITTED_UNHEARD, ..FAIR };
    let stamped = Config { store_clock: STORE_MARGIN, tick: ENDS_ALL, ..unheard };
    // The first process was admitted from the queue, so it lists the queue when it releases. The
    // second is still waiting for the response to its ticket's creation. The third is queued behind
    // that ticket, and can now end and delete it.
    const WATCHED: &[Action] = &[
        Acquire(2),
        Acquire(0),
        Exit(2, 0, Release),
        Poll(0),
        AcquireUnheard(1),
        Acquire(2),
        Tick,
        Wake(Address::owner_of(AcquisitionId::ticket(2, 4))),
        Wake(Address::lock(0)),
        ReleaseSlowly(0),
        Tick,
    ];
    let watched = Config { processes: &[SLOW, SLOW, FAST_TWICE], opening: WATCHED, ..ADMITTED };
    let old_minio = Config { updates_create: true, ..waiting };
    let rwlock =
        |processes| Config { kind: Kind::RwLock, processes, ops: &[LeaseOp::Downgrade], ..held };
    let permits = Config {
        kind: Kind::Semaphore,
        processes: &[Program { permits: 2, ..SLOW_READER }, READER, READER],
        ..waiting
    };
    vec![
        (
            "queue: a crash",
            Seen::HandedToDeadWaiter,
            held,
            budget!(ticks: 2, delays: 1, crashes: 1),
        ),
        ("queue: slow renewals", Seen::TakenFromEndedTicket, again, budget!(ticks: 2, delays: 1)),
        (
            "queue: late renewals",
            Seen::Continued,
            Config { renews_late: true, ..again },
            budget!(ticks: 2),
        ),
        (
            "queue: fine tick",
            Seen::LeftTicket,
            Config { tick: FINE_TICK, ..ADMITTED },
            budget!(ticks: 3, delays: 1),
        ),
        ("queue: one fault", Seen::LateWriteApplied, held, budget!(ticks: 1, delays: 1, faults: 1)),
        (
            "queue: admitted unheard",
            Seen::AdmittedWhileOpening,
            unheard,
            budget!(ticks: 1, faults: 1, cancels: 1),
        ),
        ("queue: more faults", Seen::WaiterGaveUp, held, budget!(delays: 1, faults: 2, cancels: 1)),
        (
            "queue: access denied",
            Seen::TicketFailed,
            Config { failure: ErrorKind::PermissionDenied, ..held },
            budget!(faults: 2),
        ),
        (
            "queue: a slow creation",
            Seen::TicketReopened,
            stamped,
            budget!(ticks: 2, delays: 1, faults: 1),
        ),
        (
            "queue: ended while it opens",
            Seen::TicketReopened,
            watched,
            budget!(ticks: 2, delays: 1, slow_reads: 1, faults: 1),
        ),
        (
            "queue: a write sent twice",
            Seen::DuplicateRefused,
            held,
            budget!(ticks: 2, duplicates: 1),
        ),
        (
            "queue: a limited wait",
            Seen::GoneTicketAdmitted,
            with_timeout,
            budget!(ticks: 1, delays: 1, faults: 1),
        ),
        (
            "queue: giving up",
            Seen::TakenFromDeletedTicket,
            three,
            budget!(ticks: 1, slow_reads: 1, cancels: 1),
        ),
        ("queue: a false listing", Seen::TicketSpared, three, budget!(ticks: 1, false_listings: 1)),
        ("queue: a short history", Seen::AdmittedTwice, twice, budget!(delays: 1, forgettings: 1)),
        ("queue: a break", Seen::Broken, held, budget!(delays: 1, faults: 1, breaks: 1)),
        (
            "queue: a deletion",
            Seen::Deleted,
            held,
            budget!(ticks: 1, delays: 1, faults: 1, deletions: 1),
        ),
        ("queue: acquired twice", Seen::HandedOver, twice, budget!(ticks: 1, delays: 1)),
        ("queue: three in turn", Seen::HandedOver, three, budget!(ticks: 1, delays: 1)),
        ("queue: three, a fault", Seen::LateWriteApplied, all_wait, budget!(ticks: 1, faults: 1)),
        ("queue: three, a crash", Seen::TicketRemoved, all_wait, budget!(ticks: 2, crashes: 1)),
        ("queue: older MinIO", Seen::TicketRecreated, old_minio, budget!(ticks: 2, faults: 1)),
        (
            "queue: a reader and a writer",
            Seen::ReadTogether,
            rwlock(&[SLOW, READER]),
            budget!(ticks: 1, faults: 1, ops: 1),
        ),
        (
            "queue: a writer and two readers",
            Seen::AdmittedByWaiter,
            rwlock(&[SLOW, READER, READER]),
            budget!(ticks: 1, ops: 1),
        ),
        (
            "queue: a writer among readers",
            Seen::ReadTogether,
            Config { ops: &[], ..rwlock(&[SLOW_READER, FAST, READER]) },
            budget!(ticks: 1, slow_reads: 1),
        ),
        ("queue: permits", Seen::PermitsTogether, permits, budget!(ticks: 2)),
    ]
}

/// Worlds in which a process loses races for the record, as happens when it's further from the
/// store than its rivals.
fn races() -> Vec<Row> {
    const BUSY: Program = Program { acquisitions: 5, ..FAST_TRY };
    // The first process has a ticket, but hasn't set `wanted_since`. The other two have overtaken
    // it six times.
    #[rustfmt::skip]
    const PASSED: &[Action] = &[
        Acquire(1), AcquireUnheard(0), Exit(1, 0, Release),
        Acquire(2), Exit(2, 0, Release), Acquire(1), Exit(1, 0, Release),
        Acquire(2), Exit(2, 0, Release), Acquire(1), Exit(1, 0, Release),
        Acquire(2), Exit(2, 0, Release), Acquire(1),
    ];
    let passed = Config {
        processes: &[SLOW, BUSY, BUSY],
        opening: PASSED,
        most_passes: Some(MAX_UNLISTED_TURNS as u8),
        ..FAIR
    };
    let outrun = Config {
        kind: Kind::RwLock,
        processes: &[SLOW_READER, FAST],
        opening: &[Acquire(0), RenewOutrun(0)],
        ..FAIR
    };
    let releasing = Config { opening: FIRST_HOLDS, ..outrun };
    let beside = Config {
        processes: &[SLOW_READER, READER, FAST],
        opening: &[Acquire(0), Acquire(1), Acquire(2), RenewOutrun(0)],
        ..outrun
    };
    let both = Config {
        opening: &[Acquire(0), Acquire(1), Acquire(2), RenewOutrun(0), RenewOutrun(1)],
        ..beside
    };
    let joining = Config { opening: &[Acquire(0), Acquire(2), RenewOutrun(0)], ..beside };
    let trying = Config {
        processes: &[SLOW, FAST_TRY],
        opening: &[Acquire(0), Exit(0, 0, Release)],
        // One read and one write.
        most_last_requests: Some(2),
        ..FAIR
    };
    let reading = Config {
        kind: Kind::RwLock,
        processes: &[SLOW_READER, Program { wait: Wait::Try, ..READER }],
        opening: FIRST_HOLDS,
        // One read and one write for each of eight races.
        most_last_requests: Some(16),
        ..trying
    };
    let limited = Config {
        processes: &[SLOW, WITH_TIMEOUT],
        opening: SECOND_WAITS,
        // A read from before the deadline doesn't end the wait, so a second read may be needed.
        most_last_requests: Some(3),
        is_fair: false,
        ..trying
    };
    vec![
        ("races: no wanted_since", Seen::SeenUnannounced, passed, budget!(faults: 1, delays: 1)),
        ("races: a slow holder", Seen::WrittenWithPriority, outrun, budget!(ticks: 2, delays: 1)),
        (
            "races: a fault",
            Seen::WrittenWithPriority,
            outrun,
            budget!(ticks: 1, delays: 1, faults: 1),
        ),
        (
            "races: a release",
            Seen::WrittenWithPriority,
            releasing,
            budget!(ticks: 1, delays: 2, races: 2),
        ),
        (
            "races: a crash",
            Seen::DeadPriorityRemoved,
            outrun,
            budget!(ticks: 2, delays: 1, crashes: 1),
        ),
        (
            "races: beside a release",
            Seen::ReleasedBesidePriority,
            beside,
            budget!(ticks: 1, delays: 1),
        ),
        ("races: two losers", Seen::TwoPriorities, both, budget!(ticks: 1, delays: 2)),
        ("races: a newcomer", Seen::HeldBackByPriority, joining, budget!(ticks: 1, delays: 1)),
        ("races: a writer tries", Seen::BusyAfterRace, trying, budget!(delays: 1, races: 3)),
        ("races: a reader tries", Seen::BusyAfterRace, reading, budget!(races: 10)),
        (
            "races: slow reads at the deadline",
            Seen::BusyAtDeadline,
            limited,
            budget!(ticks: 1, slow_reads: 4),
        ),
    ]
}

/// Worlds whose queue would stall if progress depended entirely on the first waiter, or on a
/// listing.
fn standstills() -> Vec<Row> {
    let overlooked = Config {
        processes: &[SLOW, Program { overlooks_crashes: true, ..SLOW }, FAST],
        opening: &[Acquire(0), Acquire(1), Acquire(2), Crash(0)],
        ..FAIR
    };
    let dead = Config { dead_tickets: 3, opening: SECOND_WAITS, ..FAIR };
    let hanging = Config { listings: Listings::NeverEnd, opening: FIRST_HOLDS, ..FAIR };
    // Use timers, or a failed listing would be retried endlessly. The tick must also be no longer
    // than the listing timeout. Otherwise each retry would come so late that the timeout would
    // restart.
    let failing = Config {
        listings: Listings::Fail,
        is_timed: true,
        ttl: MINUTE,
        tick: Duration::from_secs(4),
        ..hanging
    };
    // After one tick, the start of the listings may move past the tickets taken before that tick.
    let old = Config {
        ttl: MINUTE,
        tick: MINUTE_LASTS_ONE,
        store_clock: Some(Duration::ZERO),
        opening: SECOND_WAITS,
        ..FAIR
    };
    let stuck = Config { listings: Listings::NeverEnd, ..old };
    const RENEWED: &[Action] = &[
        Acquire(0),
        Acquire(1),
        Tick,
        Wake(Address::lock(0)),
        Wake(Address::owner_of(AcquisitionId::ticket(1, 1))),
    ];
    let missed = Config { processes: &[SLOW, SLOW, SLOW], opening: RENEWED, ..old };
    vec![
        (
            "standstill: a slow first waiter",
            Seen::RemovedForAnother,
            overlooked,
            budget!(ticks: 2, delays: 1, crashes: 1),
        ),
        (
            "standstill: three dead waiters",
            Seen::TicketRemoved,
            dead,
            budget!(ticks: 3, crashes: 1),
        ),
        (
            "standstill: listings never end",
            Seen::AcquiredUnlisted,
            hanging,
            budget!(ticks: 2, delays: 1),
        ),
        (
            "standstill: listings fail",
            Seen::AcquiredUnlisted,
            failing,
            budget!(ticks: 2, delays: 1),
        ),
        (
            "standstill: a ticket is skipped",
            Seen::TicketLeftBehind,
            missed,
            budget!(ticks: 1, delays: 1, false_listings: 1),
        ),
        (
            "standstill: all tickets are skipped",
            Seen::TicketLeftBehind,
            stuck,
            budget!(ticks: 2, delays: 1),
        ),
    ]
}

/// Worlds in which shared holders stay under their tickets, because four bystanders also hold the
/// lock.
fn crowds() -> Vec<Row> {
    let held = Config { opening: FIRST_HOLDS, ..CROWD };
    let alone = Config { opening: OUTLASTS_CROWD, ..CROWD };
    let tasks = Config { processes: &[Program { mode: Mode::Shared, ..TWO_TASKS }, FAST], ..held };
    let permits = Config { kind: Kind::Semaphore, processes: &[SLOW_READER, READER], ..CROWD };
    // The first process admits the second before the second knows that its ticket exists.
    let unheard = Config {
        processes: &[READER, SLOW_READER, FAST_TRY],
        opening: &[AcquireUnheard(1), Acquire(0), Exit(0, 0, Release), Disperse],
        store_clock: Some(Duration::ZERO),
        ..CROWD
    };
    let paused = Config {
        processes: &[SLOW_READER, FAST_TRY],
        renews_late: true,
        store_clock: Some(Duration::ZERO),
        ..CROWD
    };
    const RENEWED: &[Action] =
        &[Acquire(0), Tick, Wake(Address::owner_of(AcquisitionId::ticket(0, 1))), Tick];
    let late = Config { processes: &[SLOW_READER, FAST], opening: RENEWED, ..paused };
    // A waiting ticket lasts for one tick, and an extended one for three.
    let long = Config { ttl: 3 * MINUTE, tick: MINUTE_LASTS_ONE, renews_late: false, ..paused };
    vec![
        (
            "crowd: a reader and a writer",
            Seen::ReleasedByDeletion,
            CROWD,
            budget!(ticks: 1, delays: 1),
        ),
        ("crowd: a fault", Seen::LateWriteApplied, CROWD, budget!(faults: 1, cancels: 1)),
        ("crowd: slow renewals", Seen::EndRefused, held, budget!(ticks: 2, delays: 2)),
        (
            "crowd: a fault and a takeover",
            Seen::TakenFromEndedTicket,
            alone,
            budget!(ticks: 2, delays: 1, faults: 1),
        ),
        (
            "crowd: a false listing",
            Seen::TicketSpared,
            permits,
            budget!(ticks: 1, delays: 1, false_listings: 1),
        ),
        ("crowd: a shared ticket", Seen::TicketShared, tasks, budget!(ticks: 1)),
        ("crowd: two tasks, giving up", Seen::TicketShared, tasks, budget!(faults: 1, cancels: 1)),
        ("crowd: late renewals", Seen::TicketContinued, late, budget!(ticks: 3, delays: 2)),
        (
            "crowd: older MinIO",
            Seen::EndedTicketKept,
            Config { updates_create: true, ..late },
            budget!(ticks: 3, delays: 1),
        ),
        (
            "crowd: a write sent twice",
            Seen::DuplicateRefused,
            paused,
            budget!(ticks: 3, duplicates: 1),
        ),
        ("crowd: a late creation", Seen::TicketContinued, paused, budget!(ticks: 3, faults: 1)),
        (
            "crowd: broken while opening",
            Seen::BrokenWhileOpening,
            unheard,
            budget!(ticks: 2, faults: 1, marks: 1),
        ),
        ("crowd: a mark", Seen::TicketLeftToExpire, held, budget!(ticks: 2, marks: 1)),
        ("crowd: a break", Seen::TicketBroken, tasks, budget!(breaks: 1)),
        (
            "crowd: a refused deletion",
            Seen::TicketClosedByWrite,
            held,
            budget!(ticks: 1, delays: 1, faults: 1),
        ),
        ("crowd: a slow extension", Seen::TicketExtended, long, budget!(ticks: 2, delays: 1)),
        ("crowd: a failed extension", Seen::ExtensionFailed, long, budget!(ticks: 2, faults: 1)),
    ]
}

/// Worlds with *marks*, which are breaks that wait for the holder to stop.
fn marks() -> Vec<Row> {
    let own = Config { opening: FIRST_HOLDS, ..POLLING };
    let under_ticket = Config { opening: OUTLASTS_CROWD, ..CROWD };
    let opening = Config { processes: &[FAST, SLOW, FAST], opening: ADMITTED_UNHEARD, ..FAIR };
    let admitted = Config { tick: FINE_TICK, disturbs_queue: false, ..ADMITTED };
    vec![
        (
            "mark: own lease",
            Seen::BrokenHolderWorks,
            own,
            budget!(ticks: 2, delays: ANY, faults: 1, marks: 1),
        ),
        (
            "mark: under a ticket",
            Seen::BrokenHolderWorks,
            under_ticket,
            budget!(ticks: 2, delays: 1, marks: 1),
        ),
        (
            "mark: while a ticket opens",
            Seen::BrokenWhileOpening,
            opening,
            budget!(ticks: 1, faults: 1, marks: 1),
        ),
        (
            "mark: an admitted waiter",
            Seen::TicketLeftToExpire,
            admitted,
            budget!(ticks: 3, slow_reads: 1, marks: 1),
        ),
    ]
}

fn quorums() -> Vec<Row> {
    // Members are interchangeable, so we can let the first contender start with the last ones.
    const WON: &[Action] =
        &[Quorum(0, PreVote(1)), Quorum(0, PreVote(2)), Quorum(0, Vote(1)), Quorum(0, Vote(2))];
    let two = Config {
        members: 3,
        processes: &[SLOW_TRY, FAST_TRY],
        tick: ENDS_ALL,
        store_clock: STORE_MARGIN,
        opening: &WON[..2],
        ..LOCK
    };
    let rounds = Config {
        processes: &[Program { acquisitions: 2, ..SLOW_TRY }, FAST_TRY],
        opening: &WON[..3],
        ..two
    };
    let three = Config {
        processes: &[SLOW_TRY, FAST_TRY, FAST_TRY],
        opening: &[
            Quorum(0, PreVote(1)),
            Quorum(0, PreVote(2)),
            Quorum(1, PreVote(0)),
            Quorum(1, PreVote(1)),
        ],
        ..two
    };
    let five = Config {
        members: 5,
        opening: &[
            Quorum(0, PreVote(2)),
            Quorum(0, PreVote(3)),
            Quorum(0, PreVote(4)),
            Quorum(0, Vote(4)),
            Quorum(1, PreVote(0)),
            Quorum(1, PreVote(1)),
        ],
        ..two
    };
    let won = Config { opening: WON, ..two };
    vec![
        ("quorum: two contend", Seen::VotesWithOneToken, two, budget!(ticks: 1, joins: 1)),
        ("quorum: a late vote", Seen::VoteAfterRound, two, budget!(delays: 2)),
        (
            "quorum: an outage",
            Seen::HeldDespiteFailure,
            Config { failure: ErrorKind::PermissionDenied, ..two },
            budget!(faults: 1, joins: 1),
        ),
        (
            "quorum: a late answer",
            Seen::AcquiredLate,
            Config { opening: &WON[..3], ..two },
            budget!(ticks: 1, faults: 1),
        ),
        (
            "quorum: repairs",
            Seen::HeldByOthersThanVoted,
            Config { tick: LASTS_ONE, ..won },
            budget!(ticks: 2, joins: 2),
        ),
        (
            "quorum: sleep",
            Seen::Continued,
            Config { renews_late: true, ..won },
            budget!(ticks: 1, joins: 1),
        ),
        ("quorum: two rounds", Seen::MajorityAcquired, rounds, budget!(joins: 1)),
        ("quorum: three contend", Seen::VotesWithOneToken, three, NOTHING),
        ("quorum: five members", Seen::VotesWithOneToken, five, NOTHING),
    ]
}

/// Worlds in which pruners run alongside holders, waiters and each other, and in which creations
/// arrive after a deletion.
fn pruning() -> Vec<Row> {
    let short = Config { tick: AGES_ALL, store_clock: STORE_MARGIN, ..POLLING };
    // These leases outlast all ticks, so a holder is still working when its record becomes old.
    let long = Config { ttl: Duration::from_hours(12), ..short };
    let returning = Config { processes: &[SLOW, FAST_TWICE], ..long };
    // The third process has never seen the second one's tokens.
    let tries = Config { processes: &[SLOW_TRY, FAST_TRY, FAST_TRY], ..short };
    let under_ticket =
        Config { tick: AGES_ALL, store_clock: STORE_MARGIN, opening: OUTLASTS_CROWD, ..CROWD };
    let queued = Config { may_queue: true, is_fair: true, opening: SECOND_WAITS, ..short };
    // Two readers fail to create the record, and wait in the queue. The first then admits the
    // second.
    let readers = Config {
        kind: Kind::RwLock,
        processes: &[SLOW_READER, SLOW_READER, FAST_TRY],
        opening: &[AcquireRefused(1), AcquireRefused(0)],
        may_queue: true,
        is_fair: true,
        ..long
    };
    let once = Config { kind: Kind::Once, retention: Some(AGES_ALL * 3 / 2), ..short };
    // The first contender has proposed its token, and the second uses the same two members.
    let quorum = Config {
        members: 3,
        processes: &[SLOW_TRY, FAST_TRY],
        opening: &[
            Quorum(0, PreVote(1)),
            Quorum(0, PreVote(2)),
            Quorum(1, PreVote(1)),
            Quorum(1, PreVote(2)),
            Quorum(1, Vote(1)),
            Quorum(1, Vote(2)),
        ],
        ..long
    };
    vec![
        ("prune: two pruners", Seen::LateDeleteRefused, returning, budget!(ticks: 2, prunes: 2)),
        (
            "prune: a paused creator",
            Seen::CreatedLate,
            returning,
            budget!(ticks: 1, delays: 2, prunes: 1),
        ),
        (
            "prune: a hedged creation",
            Seen::CreatedLate,
            returning,
            budget!(ticks: 1, delays: 1, hedges: 1, prunes: 1),
        ),
        (
            "prune: a dead creator",
            Seen::CreatedLate,
            tries,
            budget!(ticks: 2, delays: 1, crashes: 1, prunes: 1),
        ),
        (
            "prune: giving up",
            Seen::CreatedLate,
            short,
            budget!(ticks: 1, faults: 1, cancels: 1, prunes: 1),
        ),
        (
            "prune: late renewals",
            Seen::PrunedWithEntry,
            Config { renews_late: true, ..short },
            budget!(ticks: 2, delays: 2, prunes: 2),
        ),
        (
            "prune: a counter ahead",
            Seen::KeptByPruner,
            Config { has_counter_ahead: true, ..short },
            budget!(ticks: 1, delays: 1, prunes: 1),
        ),
        (
            "prune: a dead ticket",
            Seen::PrunedWithEntry,
            under_ticket,
            budget!(ticks: 1, delays: 2, prunes: 1),
        ),
        (
            "prune: a live ticket",
            Seen::KeptByPruner,
            Config { ttl: long.ttl, ..under_ticket },
            budget!(ticks: 2, delays: 1, prunes: 1),
        ),
        ("prune: a queue", Seen::PrunedWithEntry, queued, budget!(ticks: 1, delays: 1, prunes: 1)),
        (
            "prune: admitted by a late creation",
            Seen::AdmittedByLateCreation,
            readers,
            budget!(ticks: 1, delays: 2, faults: 2, prunes: 1),
        ),
        ("prune: results", Seen::ResultPruned, once, budget!(ticks: 2, delays: 1, prunes: 2)),
        ("prune: a quorum", Seen::CreatedLate, quorum, budget!(ticks: 1, delays: 1, prunes: 2)),
    ]
}

/// Returns every mutant, each in a world that satisfies all invariants without it.
pub(crate) fn mutants() -> Vec<(&'static str, Config)> {
    let worlds = worlds(false);
    let mutated = |&(name, mutant, world): &(&'static str, Mutant, &str)| {
        let (.., config) = worlds.iter().find(|(name, ..)| *name == world).expect("is a world");
        (name, Config { mutant: Some(mutant), ..*config })
    };
    MUTANTS.iter().map(mutated).collect()
}

/// Each mutant, with its own name and the name of its world.
const MUTANTS: &[(&str, Mutant, &str)] = &[
    ("no read-back on conflict", M::NoReadBack, "observation"),
    ("deadline from the response", M::DeadlineFromResponse, "observation"),
    ("no contender's margin", M::NoContenderMargin, "observation"),
    ("no holder's margin", M::NoHolderMargin, "longer tick"),
    ("nonce reused", M::NonceReused, "observation"),
    ("release by delete", M::ReleaseByDelete, "observation"),
    ("renewal re-creates", M::RenewalRecreates, "a deletion"),
    ("timer from the start of the read", M::TimerFromSend, "slow reads"),
    ("timer not reset by a renewal", M::TimerNotReset, "observation"),
    ("trusted until release acknowledged", M::TrustedUntilAcknowledged, "observation"),
    ("sleep: a read revives", M::ReadRevives, "sleep: late renewals"),
    ("token reset", M::TokenReset, "a deletion"),
    ("prune: a plain delete", M::PlainDelete, "prune: two pruners"),
    ("prune: no test of the token", M::CounterNotTested, "prune: a counter ahead"),
    ("prune: no lift", M::NoLift, "prune: a dead creator"),
    ("prune: no abandon", M::NoAbandon, "prune: a paused creator"),
    ("prune: no second read", M::NoSecondRead, "prune: a paused creator"),
    ("ETag reused", M::ETagReused, "giving up"),
    ("If-Match ignored", M::IfMatchIgnored, "observation"),
    ("no store-clock margin", M::NoStoreClockMargin, "store clock"),
    ("ambiguous write ignored", M::AmbiguousWriteIgnored, "giving up"),
    ("late answer revives", M::LateAnswerRevives, "observation"),
    ("extended without an answer", M::ExtendedWithoutAnswer, "observation"),
    ("first write forgotten", M::FirstWriteForgotten, "fine tick, a fault"),
    ("id kept", M::IdKept, "a break"),
    ("hand-off: token not advanced", M::TokenNotAdvanced, "hand-off: tokens from acquisition"),
    ("hand-off: tokens not reserved", M::TokensNotReserved, "hand-off: tokens from a renewal"),
    ("hand-off: after the loss", M::HandedOnAfterLoss, "hand-off: tokens from acquisition"),
    (
        "hand-off: restarts the lease",
        M::LeaseRestartedByHandoff,
        "hand-off: tokens from acquisition",
    ),
    ("once: result of another run", M::ResultOfAnotherRun, "once: a result"),
    ("once: result ignored", M::ResultIgnored, "once: a result"),
    ("once: trusted until recorded", M::TrustedUntilAcknowledged, "once: a result"),
    ("once: no retention margin", M::NoRetentionMargin, "once: nearly expired"),
    ("queue: entered unverified", M::EnteredUnverified, "queue: slow renewals"),
    ("queue: measured from the read", M::MeasuredFromRead, "queue: fine tick"),
    ("queue: ticket not ended", M::TicketNotEnded, "queue: slow renewals"),
    ("queue: ticket without lease", M::TicketWithoutLease, "queue: three, a crash"),
    ("queue: reader passes a writer", M::ReaderPasses, "queue: a writer among readers"),
    ("queue: release without token", M::ReleasedWithoutToken, "queue: three in turn"),
    ("queue: one permit each", M::OnePermitEach, "queue: permits"),
    ("queue: ticket left behind", M::TicketLeft, "queue: giving up"),
    ("queue: slow creation used", M::SlowCreationUsed, "queue: ended while it opens"),
    ("queue: deleted before it is ended", M::DeletedUnread, "queue: a false listing"),
    ("queue: listing taken for proof", M::ListingIsProof, "queue: a false listing"),
    ("queue: entry with its ticket's id", M::TicketsOwnId, "queue: a short history"),
    ("races: unlisted turns ignored", M::UnlistedTurnsIgnored, "races: no wanted_since"),
    ("races: priority ignored", M::PriorityIgnored, "races: a newcomer"),
    ("crowd: ticket not ended", M::TicketNotEnded, "crowd: slow renewals"),
    ("crowd: ended unconditionally", M::EndedUnconditionally, "crowd: slow renewals"),
    ("crowd: renewal revives", M::RenewalRevives, "crowd: slow renewals"),
    ("crowd: cleanup not retried", M::CleanupNotRetried, "crowd: a fault"),
    ("crowd: listing taken for proof", M::ListingIsProof, "crowd: a false listing"),
    ("crowd: slow creation used", M::SlowCreationUsed, "crowd: broken while opening"),
    ("crowd: extension believed", M::ExtensionBelieved, "crowd: a slow extension"),
    ("crowd: new ticket continued", M::NewTicketContinued, "crowd: a late creation"),
    ("crowd: shared ticket removed", M::RemovedWhereUpdatesCreate, "crowd: older MinIO"),
    ("crowd: broken holder's ticket deleted", M::LostTicketDeleted, "crowd: a mark"),
    ("quorum: no read phase", M::NoReadPhase, "quorum: two contend"),
    ("quorum: minority counts", M::MinorityCounts, "quorum: two contend"),
    ("quorum: issued token counts", M::IssuedTokenCounts, "quorum: two contend"),
    ("quorum: late vote counts", M::LateVoteCounts, "quorum: a late answer"),
    ("quorum: round not undone", M::RoundNotUndone, "quorum: two rounds"),
    ("quorum: repair removes a live holder", M::RepairRemovesHolder, "quorum: two contend"),
    ("quorum: repair issues a token", M::RepairIssuesToken, "quorum: two contend"),
    ("quorum: repair lowers a counter", M::RepairLowersCounter, "quorum: two rounds"),
    ("quorum: repair revives", M::RepairRevives, "quorum: repairs"),
    ("quorum: repair ends a sleep", M::RepairRevives, "quorum: sleep"),
    ("mark: freed at once", M::FreedAtOnce, "mark: under a ticket"),
    ("mark: before the ticket has it", M::MarkedFirst, "mark: under a ticket"),
    ("mark: a later renewal counts", M::LaterRenewalCounts, "mark: an admitted waiter"),
    ("mark: the deadline moves on", M::DeadlineMoved, "mark: under a ticket"),
];

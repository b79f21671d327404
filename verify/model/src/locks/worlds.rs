//! The worlds of the machine, and the mutants to find in them.

use std::time::Duration;

use leaselock::ErrorKind;
use leaselock::internals::machine::{LeaseOp, Wait};
use leaselock::internals::record::{Kind, Mode};

use crate::locks::actions::Action::{self, Call, Exit, Quorum, Take};
use crate::locks::config::{ANY, BOOTED, Budget, Config, FAST_RATE, Program, SLOW_RATE};
use crate::locks::events::{Milestone, Milestone as E};
use crate::locks::mutants::{Mutant, Mutant as M};
use crate::locks::node::Ending::Release;
use crate::locks::quorum::QuorumAction::{Survey, Vote};

/// This tick shows a missing contender margin. After one tick the slow holder still trusts its lease (8.93 s of
/// 9 s). A contender without its margin would already take over (10.07 s of 10 s).
const TICK: Duration = Duration::from_millis(9_500);
/// This tick shows a missing holder margin. After one tick a slow holder without its margin would still trust its
/// lease (9.4 s of 10 s). The fast contender may take over (10.6 s of 10.25 s).
const LONGER_TICK: Duration = Duration::from_millis(10_000);
/// With this tick every lease and every kept result ends within one tick, by all clocks.
const ENDS_ALL: Duration = Duration::from_millis(14_500);
/// With this tick every lease lasts for one tick and has ended after two, by all clocks.
const LASTS_ONE: Duration = Duration::from_millis(8_400);
/// Half of [`TICK`], for renewals and hand-offs in the middle of a lease.
const FINE_TICK: Duration = Duration::from_millis(4_750);
/// The same for a first lease of 3 s.
const FIRST_TICK: Duration = Duration::from_millis(1_425);
/// The margin of a cloud's stamps.
const STAMPS: Option<Duration> = Some(Duration::from_secs(3));

const SLOW: Program = Program {
    rate: SLOW_RATE,
    calls: 1,
    tasks: 1,
    wait: Wait::Forever,
    mode: Mode::Exclusive,
    permits: 1,
    hands_off: true,
    queues_late: false,
    shares_host: false,
    has_ticket_objects: false,
};
const FAST: Program = Program { rate: FAST_RATE, ..SLOW };
const SLOW_TWICE: Program = Program { calls: 2, ..SLOW };
const FAST_TWICE: Program = Program { calls: 2, ..FAST };
const SLOW_TRY: Program = Program { wait: Wait::Try, ..SLOW };
const FAST_TRY: Program = Program { wait: Wait::Try, ..FAST };
const IMPATIENT: Program = Program { wait: Wait::Until(BOOTED.plus(FINE_TICK)), ..FAST };
const TWO_TASKS: Program = Program { tasks: 2, ..SLOW_TWICE };
const READER: Program = Program { mode: Mode::Shared, ..FAST };
const ON_HOST: Program = Program { shares_host: true, ..SLOW };
const BY_OBJECT: Program = Program { has_ticket_objects: true, ..FAST };

const FIRST_HOLDS: &[Action] = &[Call(0)];

/// A budget with only these items.
macro_rules! budget {
    ($($item:ident: $count:expr),*) => { Budget { $($item: $count,)* ..NOTHING } };
}

const NOTHING: Budget = Budget {
    ticks: 0,
    delays: 0,
    slow_reads: 0,
    faults: 0,
    duplicates: 0,
    cancels: 0,
    orders: 0,
    crashes: 0,
    breaks: 0,
    marks: 0,
    deletions: 0,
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
    orders: &[LeaseOp::Renew(None)],
    failure: ErrorKind::Unavailable,
    store_clock: None,
    retention: None,
    is_fair: false,
    is_busy: false,
    is_timed: false,
    renews_late: false,
    has_identity: false,
    has_watchdog: false,
    mutant: None,
};
const FAIR: Config = Config { is_fair: true, tick: LASTS_ONE, ..LOCK };

/// A name, the event for which the world exists, the world, and its budget.
type Row = (&'static str, Milestone, Config, Budget);

/// Each world with its name, and the event that must happen in it. A `deep` world has one more fault.
pub(crate) fn worlds(deep: bool) -> Vec<(&'static str, &'static str, Config)> {
    let rows = [locks(), once(), handoffs(), sessions(), grants(), quorums()].concat();
    let world = |(name, event, config, mut budget): Row| {
        budget.faults += u8::from(deep);
        (name, event.text(), Config { budget, ..config })
    };
    rows.into_iter().map(world).collect()
}

fn locks() -> Vec<Row> {
    let usual = budget!(ticks: 2, delays: ANY, faults: 1);
    let crash = Budget { crashes: 1, ..usual };
    let quick = Config { tick: LONGER_TICK, ..LOCK };
    let stamped = Config { store_clock: STAMPS, ..LOCK };
    let again = Config { processes: &[SLOW_TWICE, FAST], ..LOCK };
    let three = Config { processes: &[SLOW, FAST, FAST], tick: LONGER_TICK, ..LOCK };
    let exact = Config {
        processes: &[SLOW_TRY, FAST_TRY],
        tick: FINE_TICK,
        store_clock: Some(Duration::ZERO),
        ..LOCK
    };
    let confirming = Config { orders: &[LeaseOp::Confirm], ..LOCK };
    vec![
        ("observation", E::TakenOver, LOCK, budget!(ticks: 2, delays: 1, faults: 1, orders: 1)),
        ("two faults", E::LateWriteLanded, quick, budget!(ticks: 1, delays: ANY, faults: 2)),
        ("giving up", E::AbandonedWriteRefused, quick, Budget { ticks: 1, cancels: 1, ..usual }),
        (
            "store clock",
            E::TakenByStoreClock,
            Config { processes: &[SLOW_TRY, FAST_TRY], ..stamped },
            usual,
        ),
        ("both rules", E::TakenByStoreClock, stamped, usual),
        ("longer tick", E::TakenOver, quick, usual),
        (
            "fine tick",
            E::TakenOver,
            Config { tick: FINE_TICK, ..LOCK },
            budget!(ticks: 3, delays: ANY),
        ),
        ("fine tick, a fault", E::LateWriteLanded, exact, budget!(ticks: 3, delays: 2, faults: 1)),
        (
            "only timers",
            E::TakenOver,
            Config { is_timed: true, ..LOCK },
            budget!(ticks: 3, delays: 1, faults: 1),
        ),
        (
            "a limited wait",
            E::AcquisitionUndone,
            Config { processes: &[SLOW, IMPATIENT], ..quick },
            Budget { ticks: 1, ..usual },
        ),
        ("a crash", E::Crashed, LOCK, crash),
        (
            "a known crash",
            E::TakenAfterCrash,
            Config { has_identity: true, ..again },
            budget!(ticks: 1, delays: 1, faults: 1, crashes: 1),
        ),
        ("a break", E::Broken, quick, Budget { ticks: 1, breaks: 1, ..usual }),
        ("sleep: late renewals", E::Continued, Config { renews_late: true, ..LOCK }, usual),
        (
            "watchdog: a crash",
            E::Witnessed,
            Config { has_watchdog: true, ..LOCK },
            budget!(ticks: 1, delays: ANY, faults: 1, crashes: 1),
        ),
        ("a deletion", E::Deleted, quick, Budget { ticks: 1, deletions: 1, ..usual }),
        ("slow reads", E::TakenOver, LOCK, budget!(ticks: 2, faults: 1, slow_reads: 1)),
        (
            "a slow confirmation",
            E::ReadMadeVoid,
            confirming,
            budget!(ticks: 2, delays: 1, slow_reads: 1, orders: 1),
        ),
        ("three processes", E::HandedOver, three, budget!(ticks: 1, delays: ANY)),
        ("a write sent twice", E::CopyRefused, quick, Budget { ticks: 1, duplicates: 1, ..usual }),
        ("acquired again", E::TakenOver, again, budget!(ticks: 2, delays: ANY)),
        (
            "crash and return",
            E::Crashed,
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
    // Without its margin, the store's clock would show the result as expired after one tick.
    let kept = Config { retention: Some(once.ttl), store_clock: STAMPS, ..once };
    let denied = Config { failure: ErrorKind::PermissionDenied, ..quick };
    vec![
        ("once: a result", E::ResultRefused, once, usual),
        ("once: access denied", E::Recorded, denied, Budget { faults: 2, ..short }),
        (
            "once: a result for a while",
            E::ResultRemembered,
            Config { tick: ENDS_ALL, ..kept },
            short,
        ),
        ("once: nearly expired", E::ResultPast, kept, budget!(ticks: 2, delays: ANY)),
        (
            "once: renewals of one process",
            E::ResultRedone,
            Config { processes: &[SLOW], ..once },
            budget!(ticks: 1, delays: ANY, faults: 3, orders: 1),
        ),
        ("once: a crash", E::Crashed, quick, Budget { crashes: 1, ..short }),
        ("once: a break", E::Broken, quick, Budget { breaks: 1, ..short }),
        (
            "once: acquired again",
            E::Retried,
            Config { processes: &[SLOW_TWICE, FAST], ..quick },
            budget!(ticks: 1, delays: 1, faults: 1),
        ),
    ]
}

/// Several calls in one process, or on one host.
fn handoffs() -> Vec<Row> {
    let line = Config {
        processes: &[TWO_TASKS, FAST],
        tick: FINE_TICK,
        opening: &[Call(0), Call(0)],
        ..LOCK
    };
    // Only a process that has held the lock reserves tokens with an acquisition.
    let returning = Config {
        processes: &[Program { calls: 3, ..TWO_TASKS }, FAST_TWICE],
        opening: &[Call(0), Exit(0, 0, Release), Call(1), Call(0), Call(0), Exit(1, 0, Release)],
        ..line
    };
    let host = Config {
        processes: &[Program { calls: 2, ..ON_HOST }, ON_HOST, FAST_TRY],
        opening: &[Call(0), Call(1), Exit(0, 0, Release), Take(1), Call(0)],
        store_clock: Some(Duration::ZERO),
        ..line
    };
    let back = Config {
        processes: &[Program { calls: 2, ..ON_HOST }, ON_HOST],
        tick: ENDS_ALL,
        opening: FIRST_HOLDS,
        ..LOCK
    };
    let together = Config { processes: &[TWO_TASKS, FAST], tick: LONGER_TICK, ..LOCK };
    let apart =
        Config { processes: &[Program { hands_off: false, ..TWO_TASKS }, FAST], ..together };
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
            E::HandedOnWhileRenewing,
            returning,
            budget!(ticks: 3, delays: 1),
        ),
        (
            "hand-off: tokens from a renewal",
            E::HandedOnByRenewal,
            Config { tick: TICK, ..line },
            budget!(ticks: 2, delays: 1, faults: 1),
        ),
        (
            "hand-off: giving up",
            E::HandedOnByRenewal,
            together,
            budget!(delays: ANY, faults: 1, cancels: 1),
        ),
        ("hand-off: between processes", E::TakenFromProcess, host, budget!(ticks: 3, delays: 1)),
        (
            "hand-off: between processes, a crash",
            E::TakenFromProcess,
            back,
            budget!(ticks: 1, delays: 1, crashes: 1),
        ),
        (
            "hand-off: between processes, a fault",
            E::TakenFromProcess,
            back,
            budget!(delays: 1, faults: 1, cancels: 1),
        ),
        (
            "hand-off: between processes, a slow read",
            E::TakenFromProcess,
            back,
            budget!(delays: 1, faults: 1, slow_reads: 1),
        ),
        ("hand-off: a mark", E::BrokenHolderWorks, line, budget!(delays: ANY, faults: 1, marks: 1)),
        (
            "two calls: an old record",
            E::TakenByStoreClock,
            Config { store_clock: STAMPS, tick: ENDS_ALL, ..apart },
            budget!(ticks: 1, slow_reads: 1),
        ),
        (
            "two calls: store clock",
            E::SeveralIntents,
            Config { store_clock: STAMPS, ..permits },
            budget!(ticks: 1, slow_reads: 1),
        ),
        (
            "two calls: a void read",
            E::ReadMadeVoid,
            apart,
            budget!(ticks: 1, delays: 1, slow_reads: 1),
        ),
        ("two calls: a fault", E::LateWriteLanded, apart, budget!(ticks: 1, delays: 1, faults: 1)),
        (
            "two calls: readers",
            E::SeveralIntents,
            readers,
            budget!(delays: 1, faults: 1, cancels: 1),
        ),
        ("two calls: permits", E::SeveralIntents, permits, budget!(ticks: 1, delays: 2)),
    ]
}

fn sessions() -> Vec<Row> {
    let held = Config { opening: FIRST_HOLDS, ..FAIR };
    let twice = Config { processes: &[SLOW_TWICE, FAST_TWICE], ..held };
    let three = Config { processes: &[SLOW, FAST, FAST], opening: &[Call(0), Call(1)], ..FAIR };
    let rwlock =
        |processes| Config { kind: Kind::RwLock, processes, orders: &[LeaseOp::Downgrade], ..held };
    let permits = Config {
        kind: Kind::Semaphore,
        processes: &[Program { permits: 2, ..SLOW }, FAST, FAST],
        ..three
    };
    vec![
        (
            "sessions: a fair lock, a crash",
            E::HandedToDeadWaiter,
            FAIR,
            budget!(ticks: 2, delays: 1, crashes: 1),
        ),
        ("sessions: slow renewals", E::EndRefused, held, budget!(ticks: 2, delays: 2)),
        (
            "sessions: late renewals",
            E::Continued,
            Config { renews_late: true, ..held },
            budget!(ticks: 2, delays: 2),
        ),
        (
            "sessions: a fault",
            E::TakenFromEndedSession,
            held,
            budget!(ticks: 2, delays: 1, faults: 1),
        ),
        (
            "sessions: more faults",
            E::WaiterGaveUp,
            FAIR,
            budget!(delays: ANY, faults: 2, cancels: 1),
        ),
        (
            "sessions: a break",
            E::Broken,
            held,
            budget!(delays: ANY, faults: 1, breaks: 1, cancels: 1),
        ),
        (
            "sessions: a deletion",
            E::Deleted,
            held,
            budget!(ticks: 1, delays: 1, faults: 1, deletions: 1),
        ),
        ("sessions: acquired twice", E::HandedOver, twice, budget!(ticks: 2)),
        ("sessions: twice, a fault", E::LateWriteLanded, twice, budget!(delays: ANY, faults: 1)),
        (
            "sessions: three in turn",
            E::HandedOver,
            Config { opening: &[], ..three },
            budget!(ticks: 1, delays: 1),
        ),
        (
            "sessions: three, a slow renewal",
            E::LateRenewalRefused,
            three,
            budget!(ticks: 2, delays: 1),
        ),
        ("sessions: three, a fault", E::LateWriteLanded, three, budget!(ticks: 1, faults: 1)),
        ("sessions: three, a crash", E::DeadWaiterSkipped, three, budget!(ticks: 2, crashes: 1)),
        (
            "sessions: three, giving up",
            E::WaiterGaveUp,
            three,
            budget!(ticks: 1, delays: 1, cancels: 1),
        ),
        (
            "sessions: a reader and a writer",
            E::AdmittedByDowngrade,
            rwlock(&[SLOW, READER]),
            budget!(ticks: 2, faults: 1, orders: 1),
        ),
        (
            "sessions: a writer and two readers",
            E::ReadTogether,
            rwlock(&[SLOW, READER, READER]),
            budget!(ticks: 1, orders: 1),
        ),
        (
            "sessions: two writers and a reader",
            E::ReadTogether,
            rwlock(&[SLOW, READER, FAST]),
            budget!(ticks: 1, orders: 1),
        ),
        (
            "sessions: a late ticket",
            E::LeftSession,
            Config {
                processes: &[SLOW_TWICE, SLOW, Program { queues_late: true, ..FAST }],
                opening: &[Call(0), Call(1), Call(2)],
                ..FAIR
            },
            budget!(ticks: 1),
        ),
        ("sessions: permits", E::PermitsTogether, permits, budget!(ticks: 2)),
    ]
}

/// Entries under a session that end by time: first leases, tickets from objects, and marked entries.
fn grants() -> Vec<Row> {
    // No session needs a renewal within the ticks of these worlds.
    let busy = Config { is_busy: true, ttl: Duration::from_secs(60), opening: FIRST_HOLDS, ..FAIR };
    let two = Config {
        processes: &[FAST_TWICE, SLOW],
        tick: FIRST_TICK,
        opening: &[Call(0), Call(1), Exit(0, 0, Release)],
        ..busy
    };
    let stamped =
        Config { store_clock: Some(Duration::ZERO), processes: &[SLOW, SLOW, FAST], ..two };
    let three = Config { processes: &[FAST, SLOW, FAST], opening: &[Call(0), Call(1)], ..two };
    let again = Config { processes: &[FAST_TWICE, SLOW, FAST], ..two };
    // After one tick, a list is old, and a process stops watching for its ticket.
    let objects = |processes| Config { processes, tick: Duration::from_secs(11), ..busy };
    let one = objects(&[SLOW, SLOW, BY_OBJECT]);
    let twice = objects(&[SLOW, SLOW, Program { calls: 2, ..BY_OBJECT }]);
    let returning = objects(&[SLOW_TWICE, SLOW, BY_OBJECT]);
    let marked = Config { opening: FIRST_HOLDS, ..LOCK };
    vec![
        (
            "first lease: two in turn",
            E::FirstLeaseTaken,
            two,
            budget!(ticks: 4, delays: 1, faults: 1),
        ),
        (
            "first lease: store clock",
            E::TakenByStoreClock,
            stamped,
            budget!(ticks: 3, delays: 1, faults: 1),
        ),
        (
            "first lease: three in turn",
            E::FirstLeaseTaken,
            three,
            budget!(ticks: 3, crashes: 1, orders: 1),
        ),
        ("first lease: three, one again", E::FirstLeaseTaken, again, budget!(ticks: 3)),
        ("tickets: three wait", E::TicketAdded, returning, budget!(delays: 1, slow_reads: 1)),
        (
            "tickets: giving up",
            E::ReturnedRemoved,
            one,
            budget!(ticks: 1, cancels: 1, slow_reads: 1),
        ),
        ("tickets: a crash", E::TicketReturned, one, budget!(ticks: 1, crashes: 1, faults: 1)),
        (
            "tickets: three, giving up",
            E::TicketReturned,
            one,
            budget!(ticks: 1, delays: 1, cancels: 1),
        ),
        (
            "tickets: twice, giving up",
            E::TicketAdded,
            twice,
            budget!(delays: 1, faults: 1, cancels: 1),
        ),
        (
            "mark: own lease",
            E::BrokenHolderWorks,
            marked,
            budget!(ticks: 2, delays: ANY, faults: 1, marks: 1),
        ),
        (
            "mark: under a session",
            E::BrokenHolderWorks,
            Config { opening: FIRST_HOLDS, ..FAIR },
            budget!(ticks: 2, delays: 1, marks: 1),
        ),
    ]
}

fn quorums() -> Vec<Row> {
    // Members are equivalent, so the first contender may as well begin with the last ones.
    const WON: &[Action] =
        &[Quorum(0, Survey(1)), Quorum(0, Survey(2)), Quorum(0, Vote(1)), Quorum(0, Vote(2))];
    let two = Config {
        members: 3,
        processes: &[SLOW_TRY, FAST_TRY],
        tick: ENDS_ALL,
        store_clock: STAMPS,
        opening: &WON[..2],
        ..LOCK
    };
    let rounds = Config {
        processes: &[Program { calls: 2, ..SLOW_TRY }, FAST_TRY],
        opening: &WON[..3],
        ..two
    };
    let three = Config {
        processes: &[SLOW_TRY, FAST_TRY, FAST_TRY],
        opening: &[
            Quorum(0, Survey(1)),
            Quorum(0, Survey(2)),
            Quorum(1, Survey(0)),
            Quorum(1, Survey(1)),
        ],
        ..two
    };
    let five = Config {
        members: 5,
        opening: &[
            Quorum(0, Survey(2)),
            Quorum(0, Survey(3)),
            Quorum(0, Survey(4)),
            Quorum(0, Vote(4)),
            Quorum(1, Survey(0)),
            Quorum(1, Survey(1)),
        ],
        ..two
    };
    let won = Config { opening: WON, ..two };
    vec![
        ("quorum: two contend", E::VotesWithOneToken, two, budget!(ticks: 1, joins: 1)),
        ("quorum: a late vote", E::VoteAfterRound, two, budget!(delays: 2)),
        (
            "quorum: an outage",
            E::HeldDespiteFailure,
            Config { failure: ErrorKind::PermissionDenied, ..two },
            budget!(faults: 1, joins: 1),
        ),
        (
            "quorum: a late answer",
            E::AcquiredLate,
            Config { opening: &WON[..3], ..two },
            budget!(ticks: 1, faults: 1),
        ),
        (
            "quorum: repairs",
            E::HeldByOthersThanVoted,
            Config { tick: LASTS_ONE, ..won },
            budget!(ticks: 2, joins: 2),
        ),
        (
            "quorum: sleep",
            E::Continued,
            Config { renews_late: true, ..won },
            budget!(ticks: 1, joins: 1),
        ),
        ("quorum: two rounds", E::MajorityAcquired, rounds, budget!(joins: 1)),
        ("quorum: three contend", E::VotesWithOneToken, three, NOTHING),
        ("quorum: five members", E::VotesWithOneToken, five, NOTHING),
    ]
}

/// Every mutant, in a world that keeps all invariants without it.
pub(crate) fn mutants() -> Vec<(&'static str, Config)> {
    let worlds = worlds(false);
    let mutated = |&(name, mutant, world): &(&'static str, Mutant, &str)| {
        let (.., config) = worlds.iter().find(|(name, ..)| *name == world).expect("is a world");
        (name, Config { mutant: Some(mutant), ..*config })
    };
    MUTANTS.iter().map(mutated).collect()
}

/// The name of each, and the name of its world.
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
    (
        "watchdog: frees a lease that was left",
        M::WitnessAfterLeaving,
        "hand-off: between processes",
    ),
    ("token reset", M::TokenReset, "a deletion"),
    ("ETag reused", M::ETagReused, "giving up"),
    ("If-Match ignored", M::IfMatchIgnored, "observation"),
    ("no store-clock margin", M::NoStoreClockMargin, "store clock"),
    ("unclear write ignored", M::UnclearWriteIgnored, "giving up"),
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
    (
        "between processes: left lease kept",
        M::LeftLeaseKept,
        "hand-off: between processes, a crash",
    ),
    ("between processes: old token", M::TokenNotAdvanced, "hand-off: between processes"),
    (
        "between processes: restarts the lease",
        M::LeaseRestartedByHandoff,
        "hand-off: between processes",
    ),
    ("once: result of another run", M::ResultOfAnotherRun, "once: a result"),
    ("once: result ignored", M::ResultIgnored, "once: a result"),
    ("once: refused result believed", M::RefusedResultBelieved, "once: access denied"),
    ("once: unknown result denied", M::UnknownResultDenied, "once: access denied"),
    ("once: trusted until recorded", M::TrustedUntilAcknowledged, "once: a result"),
    ("once: no retention margin", M::NoRetentionMargin, "once: nearly expired"),
    ("sessions: session not ended", M::SessionNotEnded, "sessions: slow renewals"),
    ("sessions: ended unconditionally", M::EndedUnconditionally, "sessions: slow renewals"),
    ("sessions: renewal revives", M::RenewalRevives, "sessions: slow renewals"),
    ("sessions: entered unverified", M::EnteredUnverified, "sessions: acquired twice"),
    ("sessions: ticket without lease", M::TicketWithoutLease, "sessions: three, a crash"),
    ("sessions: reader passes a writer", M::ReaderPasses, "sessions: two writers and a reader"),
    ("sessions: release without token", M::ReleasedWithoutToken, "sessions: slow renewals"),
    ("sessions: one permit each", M::OnePermitEach, "sessions: permits"),
    ("sessions: ticket left behind", M::TicketLeft, "sessions: three, giving up"),
    ("sessions: release not retried", M::ReleaseNotRetried, "sessions: a fault"),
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
    ("tickets: history ignored", M::HistoryIgnored, "tickets: three wait"),
    ("tickets: old list used", M::OldListUsed, "tickets: giving up"),
    ("tickets: listed early", M::ListedEarly, "tickets: giving up"),
    ("tickets: record not checked", M::NotChecked, "tickets: giving up"),
    ("tickets: checked once", M::CheckedOnce, "tickets: giving up"),
    ("tickets: guard ignored", M::GuardIgnored, "tickets: giving up"),
    ("mark: freed at once", M::FreedAtOnce, "mark: under a session"),
    ("mark: before the session has it", M::MarkedFirst, "mark: under a session"),
    ("mark: the deadline moves on", M::DeadlineMoved, "mark: under a session"),
    ("first lease: counted from the read", M::CountedFromRead, "first lease: two in turn"),
    ("first lease: session trusted", M::SessionTrusted, "first lease: two in turn"),
    ("first lease: renewal ignored", M::RenewalIgnored, "first lease: two in turn"),
    ("first lease: kept by the renewal", M::FirstTtlKept, "first lease: three in turn"),
    ("first lease: lost entry kept", M::LostEntryKept, "first lease: two in turn"),
];

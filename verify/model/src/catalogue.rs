//! The worlds to check, and the sabotages to find in them.

use std::time::Duration;

use leaselock::record::Kind;

use crate::breaks::{BreakSabotage, BreakWorld};
use crate::config::{
    Config, ENDS_ALL, FAST, FINE_TICK, LASTS_ONE, LONGER_TICK, LocalHandoff, Once, Rules, SLOW,
    Sabotage,
};
use crate::fence::{FenceSabotage, FenceWorld};
use crate::first_lease::{FirstLeaseSabotage, FirstLeaseWorld};
use crate::latch::{LatchSabotage, LatchWorld};
use crate::quorum::{QuorumSabotage, QuorumWorld};
use crate::session_locks::{ProcessConfig, SessionLockSabotage, SessionLockWorld};
use crate::tickets::{TicketSabotage, TicketWorld};

/// A world without violations, and the number of its states.
#[derive(Debug)]
pub(crate) struct Entry<W> {
    pub(crate) name: &'static str,
    pub(crate) world: W,
    /// Pinned, so that every change of the protocol or of the model shows.
    pub(crate) states: usize,
    /// Whether only `--deep` checks it.
    pub(crate) deep: bool,
}

const STORE_CLOCK: Rules = Rules { observation: false, store_clock: true, crash: false };
/// Contenders also know which holders have crashed, as by an identity.
const CRASH: Rules = Rules { observation: true, store_clock: false, crash: true };
/// A result that is kept forever.
const KEPT_FOREVER: Option<Once> = Some(Once { retention: None });
/// A result that is kept for a little more than a tick. Without its margin, the store's clock would
/// show it as expired after one.
const KEPT_BRIEFLY: Option<Once> = Some(Once { retention: Some(Duration::from_secs(10)) });
/// Hand-offs with tokens that an acquisition reserves.
const RESERVES_AT_ACQUISITION: Option<LocalHandoff> =
    Some(LocalHandoff { handoffs: 1, reserved_by_acquisition: 1, reserved_by_renewal: 0 });
/// Hand-offs with tokens that renewals reserve.
const RESERVES_AT_RENEWAL: Option<LocalHandoff> =
    Some(LocalHandoff { handoffs: 1, reserved_by_acquisition: 0, reserved_by_renewal: 2 });
/// Tokens for hand-offs between processes only.
const RESERVES_FOR_PROCESSES: Option<LocalHandoff> =
    Some(LocalHandoff { handoffs: 0, reserved_by_acquisition: 2, reserved_by_renewal: 0 });
const BOTH: Rules = Rules { observation: true, store_clock: true, crash: false };

const TWO_HOLDERS: FenceWorld = FenceWorld {
    holders: 2,
    updaters: 0,
    puts: 2,
    sends: 2,
    faults: 2,
    digests: false,
    sabotage: None,
};
const AMONG_UPDATES: FenceWorld = FenceWorld { updaters: 1, puts: 1, ..TWO_HOLDERS };
const ON_S3: FenceWorld = FenceWorld { digests: true, ..TWO_HOLDERS };

/// All worlds of fenced objects, the standard ones first.
pub(crate) fn fence_worlds() -> Vec<Entry<FenceWorld>> {
    let entry = |name, states, world, deep| Entry { name, world, states, deep };
    let three = FenceWorld { holders: 3, puts: 1, sends: 1, faults: 0, ..TWO_HOLDERS };
    let one_fault = |world: FenceWorld| FenceWorld { faults: 1, ..world };
    vec![
        entry("fence: two holders", 279_219, TWO_HOLDERS, false),
        entry("fence: ETags are digests", 279_219, ON_S3, false),
        entry("fence: updates without a lock", 453_592, one_fault(AMONG_UPDATES), false),
        entry("fence: three holders", 363_232, three.clone(), false),
        entry("fence: updates, more faults", 3_532_204, AMONG_UPDATES, true),
        entry("fence: three holders, a fault", 3_887_062, one_fault(three), true),
    ]
}

/// Every fence sabotage, in a world that can show it.
pub(crate) fn fence_sabotages() -> Vec<(&'static str, FenceWorld)> {
    use FenceSabotage as S;
    let with = |sabotage, world| FenceWorld { sabotage: Some(sabotage), ..world };
    vec![
        ("fence: claim skipped", with(S::ClaimSkipped, TWO_HOLDERS)),
        ("fence: unconditional write", with(S::Unconditional, TWO_HOLDERS)),
        ("fence: no padding on S3", with(S::NoPadding, ON_S3)),
        ("fence: write ids ignored", with(S::WriteIdsIgnored, TWO_HOLDERS)),
        ("fence: no read-back", with(S::NoReadBack, TWO_HOLDERS)),
        ("fence: token removed", with(S::TokenRemoved, AMONG_UPDATES)),
    ]
}

const BARRIER: LatchWorld =
    LatchWorld { members: 3, rounds: 2, faults: 1, crashes: 0, deletions: 0, sabotage: None };
const PAIR: LatchWorld = LatchWorld { members: 2, faults: 2, ..BARRIER };
const CRASHED: LatchWorld = LatchWorld { crashes: 1, ..PAIR };
const DELETED: LatchWorld = LatchWorld { deletions: 1, ..CRASHED };
const LATCH: LatchWorld = LatchWorld { rounds: 1, ..BARRIER };

/// All worlds of latches and barriers, the standard ones first.
pub(crate) fn latch_worlds() -> Vec<Entry<LatchWorld>> {
    let entry = |name, states, world, deep| Entry { name, world, states, deep };
    vec![
        entry("barrier: three, two rounds", 17_583, BARRIER, false),
        entry("barrier: a pair, more faults", 2_615, PAIR, false),
        entry("barrier: a crash", 11_344, CRASHED, false),
        entry("barrier: a deletion", 8_384, LatchWorld { faults: 1, ..DELETED }, false),
        entry("latch: three", 1_263, LATCH, false),
        entry("latch: a crash", 7_496, LatchWorld { crashes: 1, ..LATCH }, false),
        entry("latch: a deletion", 2_637, LatchWorld { deletions: 1, ..LATCH }, false),
        entry("barrier: a deletion, more faults", 34_860, DELETED, true),
        entry("latch: crashes", 29_500, LatchWorld { crashes: 2, ..LATCH }, true),
    ]
}

/// Every sabotage of latches and barriers, in a world that can show it.
pub(crate) fn latch_sabotages() -> Vec<(&'static str, LatchWorld)> {
    use LatchSabotage as S;
    let with = |sabotage, world| LatchWorld { sabotage: Some(sabotage), ..world };
    vec![
        ("barrier: member counted twice", with(S::CountedTwice, PAIR)),
        ("barrier: unconditional write", with(S::Unconditional, PAIR)),
        ("barrier: no read-back", with(S::NoReadBack, PAIR)),
        ("barrier: not closed", with(S::NotClosed, BARRIER)),
        ("latch: member counted twice", with(S::CountedTwice, LATCH)),
    ]
}

const SLOW_WRITER: ProcessConfig = ProcessConfig { rate: SLOW, shared: false, permits: 1 };
const FAST_WRITER: ProcessConfig = ProcessConfig { rate: FAST, shared: false, permits: 1 };
const SLOW_READER: ProcessConfig = ProcessConfig { shared: true, ..SLOW_WRITER };
const FAST_READER: ProcessConfig = ProcessConfig { shared: true, ..FAST_WRITER };
const SLOW_WITH_TWO: ProcessConfig = ProcessConfig { permits: 2, ..SLOW_WRITER };

fn fair(members: &[ProcessConfig]) -> SessionLockWorld {
    SessionLockWorld::new(Kind::Lock, 1, members)
}

fn rwlock(members: &[ProcessConfig]) -> SessionLockWorld {
    SessionLockWorld::new(Kind::RwLock, 1, members)
}

fn semaphore(members: &[ProcessConfig]) -> SessionLockWorld {
    SessionLockWorld::new(Kind::Semaphore, 2, members)
}

/// The same world with longer ticks, and without slow or lost writes.
fn without_faults(world: SessionLockWorld) -> SessionLockWorld {
    SessionLockWorld { tick: LASTS_ONE, slow_renewals: 0, faults: 0, giving_up: false, ..world }
}

/// All worlds of locks under sessions, the standard ones first.
pub(crate) fn session_lock_worlds() -> Vec<Entry<SessionLockWorld>> {
    let quick = |name, states, world| Entry { name, world, states, deep: false };
    let deep = |name, states, world| Entry { name, world, states, deep: true };
    let two = || fair(&[SLOW_WRITER, FAST_WRITER]);
    let three = || without_faults(fair(&[SLOW_WRITER, FAST_WRITER, FAST_WRITER]));
    let twice = |world: SessionLockWorld| SessionLockWorld { acquisitions: 2, ..world };
    vec![
        quick("sessions: a fair lock, a crash", 172_142, SessionLockWorld { crashes: 1, ..two() }),
        quick("sessions: slow renewals", 305_814, SessionLockWorld { slow_renewals: 2, ..two() }),
        quick(
            "sessions: acquired twice",
            189_049,
            twice(SessionLockWorld { faults: 0, giving_up: false, ..two() }),
        ),
        quick("sessions: three in turn", 647_306, three()),
        quick("sessions: a reader and a writer", 209_240, rwlock(&[SLOW_WRITER, FAST_READER])),
        quick(
            "sessions: a writer and two readers",
            1_174_195,
            without_faults(rwlock(&[SLOW_WRITER, FAST_READER, FAST_READER])),
        ),
        quick(
            "sessions: permits",
            471_196,
            without_faults(semaphore(&[SLOW_WITH_TWO, FAST_WRITER, FAST_WRITER])),
        ),
        deep(
            "sessions: more faults",
            1_197_537,
            SessionLockWorld { slow_renewals: 2, faults: 2, ..two() },
        ),
        deep(
            "sessions: twice, a fault",
            2_723_939,
            twice(SessionLockWorld { tick: LASTS_ONE, ..two() }),
        ),
        deep(
            "sessions: three, a slow renewal",
            3_609_945,
            SessionLockWorld { slow_renewals: 1, ..three() },
        ),
        deep("sessions: three, a fault", 5_428_094, SessionLockWorld { faults: 1, ..three() }),
        deep("sessions: three, a crash", 1_086_773, SessionLockWorld { crashes: 1, ..three() }),
        deep(
            "sessions: three, giving up",
            1_614_496,
            SessionLockWorld { giving_up: true, ..three() },
        ),
        deep(
            "sessions: two writers and a reader",
            1_561_056,
            without_faults(rwlock(&[SLOW_WRITER, FAST_READER, FAST_WRITER])),
        ),
    ]
}

/// Every sabotage of queues and sessions, in a world that can show it.
pub(crate) fn session_lock_sabotages() -> Vec<(&'static str, SessionLockWorld)> {
    use SessionLockSabotage as S;
    let with = |sabotage, world| SessionLockWorld { sabotage: Some(sabotage), ..world };
    let two = || fair(&[SLOW_WRITER, FAST_WRITER]);
    let three = || without_faults(fair(&[SLOW_WRITER, FAST_WRITER, FAST_WRITER]));
    let readers = || without_faults(rwlock(&[SLOW_READER, FAST_WRITER, FAST_READER]));
    let permits = || semaphore(&[SLOW_WITH_TWO, FAST_WRITER]);
    vec![
        ("sessions: session not ended", with(S::SessionNotEnded, two())),
        ("sessions: ended unconditionally", with(S::EndedUnconditionally, two())),
        ("sessions: renewal revives", with(S::RenewalRevives, two())),
        ("sessions: entered unverified", with(S::EnteredUnverified, two())),
        ("sessions: ticket without lease", with(S::TicketWithoutLease, three())),
        ("sessions: reader passes a writer", with(S::ReaderPasses, readers())),
        ("sessions: release without token", with(S::ReleasedWithoutToken, two())),
        ("sessions: one permit each", with(S::OnePermitEach, permits())),
        ("sessions: ticket left behind", with(S::TicketLeft, two())),
        ("sessions: release not retried", with(S::ReleaseNotRetried, two())),
    ]
}

const TWO_CONTEND: QuorumWorld = QuorumWorld {
    members: 3,
    rounds: &[2, 1],
    joins: 1,
    outages: 0,
    late_renewals: false,
    sabotage: None,
};
const ASLEEP: QuorumWorld = QuorumWorld { rounds: &[1, 1], late_renewals: true, ..TWO_CONTEND };
const IN_AN_OUTAGE: QuorumWorld =
    QuorumWorld { rounds: &[1, 1], joins: 3, outages: 1, ..TWO_CONTEND };

/// All worlds of quorum locks, the standard ones first.
pub(crate) fn quorum_worlds() -> Vec<Entry<QuorumWorld>> {
    let entry = |name, states, world, deep| Entry { name, world, states, deep };
    let again = QuorumWorld { joins: 0, outages: 1, ..TWO_CONTEND };
    let three = QuorumWorld { rounds: &[1, 1, 1], joins: 0, ..TWO_CONTEND };
    let of_five = QuorumWorld { members: 5, rounds: &[1, 1], ..TWO_CONTEND };
    vec![
        entry("quorum: two contend", 789_155, TWO_CONTEND, false),
        entry("quorum: an outage", 187_582, IN_AN_OUTAGE, false),
        entry("quorum: sleep", 49_161, ASLEEP, false),
        entry("quorum: an outage, two rounds", 3_225_398, again, true),
        entry("quorum: three contend", 6_705_192, three, true),
        entry("quorum: five members", 1_965_209, of_five, true),
    ]
}

/// Every sabotage of quorum locks, in a world that can show it.
pub(crate) fn quorum_sabotages() -> Vec<(&'static str, QuorumWorld)> {
    use QuorumSabotage as S;
    let with = |sabotage| QuorumWorld { sabotage: Some(sabotage), ..TWO_CONTEND };
    vec![
        ("quorum: no read phase", with(S::NoReadPhase)),
        ("quorum: minority counts", with(S::MinorityCounts)),
        ("quorum: issued token counts", with(S::IssuedTokenCounts)),
        ("quorum: late vote counts", with(S::LateVoteCounts)),
        ("quorum: round not undone", with(S::RoundNotUndone)),
        ("quorum: repair removes a live holder", with(S::RepairRemovesHolder)),
        ("quorum: repair issues a token", with(S::RepairIssuesToken)),
        ("quorum: repair lowers a counter", with(S::RepairLowersCounter)),
        ("quorum: repair revives", with(S::RepairRevives)),
        ("quorum: repair ends a sleep", QuorumWorld { sabotage: Some(S::RepairRevives), ..ASLEEP }),
    ]
}

const THREE_TICKETS: TicketWorld =
    TicketWorld { rounds: &[1, 1, 1], crashes: 0, giving_up: false, sabotage: None };
const GIVING_UP: TicketWorld = TicketWorld { rounds: &[1, 1], giving_up: true, ..THREE_TICKETS };

const THREE_GIVING_UP: TicketWorld = TicketWorld { giving_up: true, ..THREE_TICKETS };

/// All worlds of ticket objects, the standard ones first.
pub(crate) fn ticket_worlds() -> Vec<Entry<TicketWorld>> {
    let entry = |name, states, world, deep| Entry { name, world, states, deep };
    let again = TicketWorld { rounds: &[2, 1], ..THREE_TICKETS };
    vec![
        entry("tickets: three wait", 64_926, THREE_TICKETS, false),
        entry("tickets: giving up", 1_251, GIVING_UP, false),
        entry("tickets: a crash", 17_962, TicketWorld { crashes: 1, ..again.clone() }, false),
        entry("tickets: three, giving up", 91_096, THREE_GIVING_UP, true),
        entry("tickets: twice, giving up", 22_221, TicketWorld { giving_up: true, ..again }, true),
    ]
}

/// Every sabotage of ticket objects, in a world that can show it.
pub(crate) fn ticket_sabotages() -> Vec<(&'static str, TicketWorld)> {
    use TicketSabotage as S;
    let with = |sabotage, world| TicketWorld { sabotage: Some(sabotage), ..world };
    vec![
        ("tickets: history ignored", with(S::HistoryIgnored, THREE_TICKETS)),
        ("tickets: old list used", with(S::OldListUsed, THREE_GIVING_UP)),
        ("tickets: listed early", with(S::ListedEarly, THREE_TICKETS)),
        ("tickets: record not checked", with(S::NotChecked, GIVING_UP)),
        ("tickets: checked once", with(S::CheckedOnce, GIVING_UP)),
        ("tickets: guard ignored", with(S::GuardIgnored, GIVING_UP)),
    ]
}

const TWO_IN_TURN: FirstLeaseWorld = FirstLeaseWorld {
    rates: &[FAST, SLOW],
    rounds: &[2, 2],
    store_clock: false,
    faults: 2,
    crashes: 1,
    sabotage: None,
};

/// All worlds of first leases, the standard ones first.
pub(crate) fn first_lease_worlds() -> Vec<Entry<FirstLeaseWorld>> {
    let entry = |name, states, world, deep| Entry { name, world, states, deep };
    let clock = FirstLeaseWorld { store_clock: true, ..TWO_IN_TURN };
    let three = FirstLeaseWorld { rates: &[FAST, SLOW, FAST], rounds: &[1, 1, 1], ..TWO_IN_TURN };
    let again = FirstLeaseWorld { rounds: &[2, 1, 1], faults: 1, ..three.clone() };
    vec![
        entry("first lease: two in turn", 28_162, TWO_IN_TURN, false),
        entry("first lease: store clock", 69_446, clock, false),
        entry("first lease: three in turn", 86_973, three, false),
        entry("first lease: three, one again", 493_002, again, true),
    ]
}

/// All worlds of breaks that wait for the holder.
pub(crate) fn break_worlds() -> Vec<Entry<BreakWorld>> {
    let entry = |name, states, under_session| Entry {
        name,
        world: BreakWorld { under_session, sabotage: None },
        states,
        deep: false,
    };
    vec![entry("mark: own lease", 924, false), entry("mark: under a session", 2_553, true)]
}

/// Every sabotage of breaks.
pub(crate) fn break_sabotages() -> Vec<(&'static str, BreakWorld)> {
    let with = |sabotage| BreakWorld { under_session: true, sabotage: Some(sabotage) };
    vec![
        ("mark: freed at once", with(BreakSabotage::FreedAtOnce)),
        ("mark: before the session has it", with(BreakSabotage::MarkedFirst)),
        ("mark: the deadline moves on", with(BreakSabotage::DeadlineMoved)),
    ]
}

/// Every sabotage of first leases, in a world that can show it.
pub(crate) fn first_lease_sabotages() -> Vec<(&'static str, FirstLeaseWorld)> {
    use FirstLeaseSabotage as S;
    let with = |sabotage| FirstLeaseWorld { sabotage: Some(sabotage), ..TWO_IN_TURN };
    vec![
        ("first lease: counted from the read", with(S::CountedFromRead)),
        ("first lease: session trusted", with(S::SessionTrusted)),
        ("first lease: renewal ignored", with(S::RenewalIgnored)),
        ("first lease: kept by the renewal", with(S::FirstTtlKept)),
        ("first lease: lost entry kept", with(S::LostEntryKept)),
    ]
}

/// Two processes of one machine, and one of another.
fn shared_machine() -> Config {
    Config {
        rates: vec![SLOW, SLOW, FAST],
        writes: 1,
        local_handoff: RESERVES_FOR_PROCESSES,
        host_handoffs: 2,
        ..Config::default()
    }
}

/// All worlds of a plain lock, the standard ones first.
pub(crate) fn lock_worlds() -> Vec<Entry<Config>> {
    let base = Config::default();
    let again = Config { acquisitions: 2, ..base.clone() };
    let third = Config { rates: vec![SLOW, FAST, FAST], writes: 1, ..base.clone() };
    let once = Config { once: KEPT_FOREVER, ..base.clone() };
    let for_a_while = Config { once: KEPT_BRIEFLY, rules: STORE_CLOCK, ..base.clone() };
    let one_host = shared_machine();
    let quick = |name, states, world| Entry { name, world, states, deep: false };
    let deep = |name, states, world| Entry { name, world, states, deep: true };
    vec![
        quick("observation", 1_149_747, base.clone()),
        quick("store clock", 2_760_507, Config { rules: STORE_CLOCK, ..base.clone() }),
        quick("both rules", 2_760_507, Config { rules: BOTH, ..base.clone() }),
        quick("longer tick", 1_182_545, Config { tick: LONGER_TICK, ..base.clone() }),
        quick("fine tick", 2_162_763, Config { tick: FINE_TICK, ..base.clone() }),
        quick("a crash", 1_310_808, Config { crashes: 1, ..base.clone() }),
        quick("a known crash", 1_335_277, Config { crashes: 1, rules: CRASH, ..base.clone() }),
        quick("a break", 3_471_627, Config { breaks: 1, ..base.clone() }),
        quick("sleep: late renewals", 1_272_120, Config { late_renewals: true, ..base.clone() }),
        quick("watchdog: a crash", 1_381_444, Config { crashes: 1, witness: true, ..base.clone() }),
        quick("a deletion", 2_575_190, Config { deletions: 1, ..base.clone() }),
        quick("slow reads", 2_390_369, Config { slow_reads: true, ..base.clone() }),
        quick("three processes", 1_597_224, third),
        quick("once: a result", 1_274_521, once.clone()),
        quick(
            "once: a result for a while",
            1_088_270,
            Config { tick: ENDS_ALL, ..for_a_while.clone() },
        ),
        quick(
            "once: renewals of one process",
            173_729,
            Config { rates: vec![SLOW], writes: 5, ..once.clone() },
        ),
        quick(
            "hand-off: tokens from acquisition",
            1_591_304,
            Config { local_handoff: RESERVES_AT_ACQUISITION, ..base.clone() },
        ),
        quick(
            "hand-off: tokens from a renewal",
            1_337_313,
            Config { local_handoff: RESERVES_AT_RENEWAL, ..base.clone() },
        ),
        quick("hand-off: between processes", 3_477_477, one_host.clone()),
        quick("hand-off: between processes, a crash", 4_725_043, Config { crashes: 1, ..one_host }),
        deep("once: nearly expired", 3_074_053, for_a_while),
        deep("once: a crash", 1_450_598, Config { crashes: 1, ..once.clone() }),
        deep("once: a break", 3_831_398, Config { breaks: 1, ..once.clone() }),
        deep("once: acquired again", 9_631_701, Config { acquisitions: 2, ..once }),
        deep("a write sent twice", 3_654_259, Config { duplicates: 1, ..base.clone() }),
        deep("acquired again", 8_721_847, again.clone()),
        deep("crash and return", 20_287_402, Config { crashes: 1, ..again }),
    ]
}

/// Every sabotage of a plain lock, in a world that can show it.
pub(crate) fn lock_sabotages() -> Vec<(&'static str, Config)> {
    use Sabotage as S;
    let base = Config::default();
    let once = Config { once: KEPT_FOREVER, ..base.clone() };
    let handing = Config { local_handoff: RESERVES_AT_ACQUISITION, ..base.clone() };
    let reserving = Config { local_handoff: RESERVES_AT_RENEWAL, ..base.clone() };
    let with = |sabotage, config: Config| Config { sabotage: Some(sabotage), ..config };
    vec![
        ("no read-back on conflict", with(S::NoReadBack, base.clone())),
        ("deadline from the response", with(S::DeadlineFromResponse, base.clone())),
        ("no contender's margin", with(S::NoContenderMargin, base.clone())),
        (
            "no holder's margin",
            with(S::NoHolderMargin, Config { tick: LONGER_TICK, ..base.clone() }),
        ),
        ("nonce reused", with(S::NonceReused, base.clone())),
        (
            "release by delete",
            with(S::ReleaseByDelete, Config { acquisitions: 2, writes: 3, ..base.clone() }),
        ),
        (
            "renewal re-creates",
            with(S::RenewalRecreates, Config { deletions: 1, writes: 3, ..base.clone() }),
        ),
        (
            "timer from the start of the read",
            with(S::TimerFromSend, Config { slow_reads: true, ..base.clone() }),
        ),
        ("timer not reset by a renewal", with(S::TimerNotReset, base.clone())),
        (
            "trusted until release acknowledged",
            with(S::TrustedUntilReleaseAcknowledged, base.clone()),
        ),
        (
            "sleep: a read revives",
            with(S::ReadRevives, Config { late_renewals: true, ..base.clone() }),
        ),
        ("watchdog: frees a lease that was left", with(S::WitnessAfterLeaving, shared_machine())),
        ("token reset", with(S::TokenReset, Config { deletions: 1, ..base.clone() })),
        ("ETag reused", with(S::ETagReused, Config { writes: 3, ..base.clone() })),
        ("If-Match ignored", with(S::IfMatchIgnored, base.clone())),
        (
            "no store-clock margin",
            with(S::NoStoreClockMargin, Config { rules: STORE_CLOCK, ..base.clone() }),
        ),
        ("unclear write ignored", with(S::UnclearWriteIgnored, base.clone())),
        ("late answer revives", with(S::LateAnswerRevives, base.clone())),
        ("extended without an answer", with(S::ExtendedWithoutAnswer, base.clone())),
        ("first write forgotten", with(S::FirstWriteForgotten, base.clone())),
        ("id kept", with(S::IdKept, base.clone())),
        ("hand-off: token not advanced", with(S::TokenNotAdvanced, handing.clone())),
        ("hand-off: tokens not reserved", with(S::TokensNotReserved, reserving)),
        ("hand-off: after the loss", with(S::HandedOnAfterLoss, handing.clone())),
        ("hand-off: restarts the lease", with(S::LeaseRestartedByHandoff, handing)),
        (
            "between processes: left lease kept",
            with(S::LeftLeaseKept, Config { crashes: 1, ..shared_machine() }),
        ),
        ("between processes: old token", with(S::TokenNotAdvanced, shared_machine())),
        (
            "between processes: restarts the lease",
            with(S::LeaseRestartedByHandoff, shared_machine()),
        ),
        (
            "once: result of another run",
            with(S::ResultOfAnotherRun, Config { writes: 3, breaks: 1, ..once.clone() }),
        ),
        ("once: result ignored", with(S::ResultIgnored, once.clone())),
        ("once: refused result believed", with(S::RefusedResultBelieved, once.clone())),
        ("once: unknown result denied", with(S::UnknownResultDenied, once.clone())),
        ("once: trusted until recorded", with(S::TrustedUntilReleaseAcknowledged, once.clone())),
        (
            "once: no retention margin",
            with(
                S::NoRetentionMargin,
                Config { once: KEPT_BRIEFLY, rules: STORE_CLOCK, ..base.clone() },
            ),
        ),
    ]
}

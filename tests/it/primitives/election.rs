//! Tests leader election, first on every store, then with a manual clock and injected faults.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::cell::Cell;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use leaselock::clock::Clock;
use leaselock::election::{CandidateHealth, Election, Leader, Leadership};
use leaselock::inspect::LockState;
use leaselock::{
    Break, Error, ErrorKind, FencingToken, LockOptions, LossReason, Payload, ReleaseOutcome, Result,
};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, eventually, run_ready_tasks};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::exclusion::ExclusionChecker;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::{FAST_RENEWAL, SHORT_TTL};
use leaselock_test_support::world::World;
use tokio::sync::{mpsc, oneshot};

const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a slow, busy host.
const LONG: Duration = Duration::from_secs(60);

on_every_store!(
    one_candidate_leads_at_a_time_and_terms_rise,
    resigned_or_dropped_leadership_passes_to_the_next_candidate,
    crashed_leader_is_replaced,
    observer_sees_every_change_in_order,
    observer_sees_a_crash_by_the_stores_clock,
    work_is_dropped_after_a_loss_and_starts_again,
    finished_work_resigns_and_returns_its_output,
    shutdown_resigns_and_ends_campaigns_and_observers,
    election_uses_the_lock_of_its_name,
);

async fn election(test_store: &TestStore) -> Election {
    test_store.open().await.election("x")
}

async fn with_timeout<T>(what: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(LONG, work).await {
        Ok(output) => output,
        Err(_) => panic!("not within {LONG:?}: {what}"),
    }
}

async fn win_election(election: &Election) -> Leadership {
    with_timeout("is elected", election.campaign()).await.expect("campaigns")
}

/// Waits for the observer's next report, and returns the leader, or `None` if there isn't one.
async fn next_leader(
    observer: &mut (impl Stream<Item = Result<Option<Leader>>> + Unpin),
) -> Option<Leader> {
    with_timeout("a change", observer.next()).await.expect("continues").expect("can be read")
}

async fn state(election: &Election) -> LockState {
    election.inspect().await.expect("reads").state
}

fn text(text: &str) -> Payload {
    Payload::from_serialize(&text).expect("is small")
}

async fn one_candidate_leads_at_a_time_and_terms_rise(test_store: TestStore) {
    let checker = Arc::new(ExclusionChecker::new());
    let candidates = 8;
    let terms = 3;
    let mut tasks = Vec::new();
    for _ in 0..candidates {
        let store = test_store.open().await;
        let checker = Arc::clone(&checker);
        tasks.push(tokio::spawn(async move {
            let election = store.election("x");
            for _ in 0..terms {
                let checker = Arc::clone(&checker);
                let work = async move |leadership: &Leadership| {
                    // The checker panics if there are two leaders, or if the term doesn't increase.
                    let inside = checker.enter(leadership.term().get());
                    tokio::task::yield_now().await;
                    assert!(leadership.is_leader() && !leadership.guard().remaining().is_zero());
                    drop(inside);
                    Ok::<_, Error>(())
                };
                election.lead(work).await.expect("leads");
            }
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    assert_eq!(checker.assert_clean().entries, (candidates * terms) as u64);
}

async fn resigned_or_dropped_leadership_passes_to_the_next_candidate(test_store: TestStore) {
    let (first, second) = (election(&test_store).await, election(&test_store).await);
    let leading = win_election(&first.clone().owner("first")).await;
    let info = second.try_campaign().await.expect_busy();
    assert_eq!(
        (info.holders[0].token, info.holders[0].owner.label.as_str()),
        (leading.term(), "first")
    );
    let waited = second.campaign_timeout(Duration::from_millis(50)).await;
    assert!(waited.is_busy());
    let candidate = second.clone();
    let campaign = tokio::spawn(async move { win_election(&candidate).await });
    let before = leading.term();
    assert_eq!(leading.resign().await.expect("resigns"), ReleaseOutcome::Released);
    let next = campaign.await.expect("no panic");
    assert!(next.term() > before);
    let after = next.term();
    drop(next);
    assert!(win_election(&first).await.term() > after);
}

async fn crashed_leader_is_replaced(test_store: TestStore) {
    let candidate = election(&test_store).await;
    let mut observer = candidate.observe();
    assert_eq!(next_leader(&mut observer).await, None);
    let term = crashed_leader(&test_store).await;
    assert_eq!(next_leader(&mut observer).await.expect("is in the record").term, term);
    let leading = win_election(&candidate).await;
    assert!(leading.term() > term);
    // The observer may first report that the lease has ended.
    let leader = match next_leader(&mut observer).await {
        None => next_leader(&mut observer).await,
        leader => leader,
    };
    assert_eq!(leader.expect("leads").term, leading.term());
    let last = candidate.inspect().await.expect("reads").history.pop().expect("has a history");
    assert_eq!((last.token, last.ended.as_str()), (term, "expired"));
}

/// Simulates a crashed leader, whose lease is neither renewed nor released, and returns its term.
async fn crashed_leader(test_store: &TestStore) -> FencingToken {
    let lock = test_store.open().await.lock("x").ttl(SHORT_TTL).auto_renew(false);
    let guard = lock.acquire().await.expect("is free");
    let term = guard.token();
    std::mem::forget(guard);
    term
}

async fn observer_sees_every_change_in_order(test_store: TestStore) {
    let (here, there) = (election(&test_store).await, election(&test_store).await);
    let mut observer = election(&test_store).await.observe();
    assert_eq!(next_leader(&mut observer).await, None, "nobody ever led");
    let first = win_election(&here.owner("here").note("n").payload(text("10.0.0.1"))).await;
    let seen = next_leader(&mut observer).await.expect("leads");
    assert_eq!((seen.term, seen.id), (first.term(), first.guard().id()));
    assert_eq!((seen.owner.label.as_str(), seen.owner.pid), ("here", Some(std::process::id())));
    assert_eq!(seen.payload, Some(text("10.0.0.1")));
    assert_eq!(there.leader().await.expect("reads"), Some(seen.clone()));
    // An observer that starts later gets the current leader immediately.
    assert_eq!(next_leader(&mut there.observe()).await, Some(seen));
    let before = first.term();
    first.resign().await.expect("resigns");
    assert_eq!(next_leader(&mut observer).await, None);
    assert_eq!(there.leader().await.expect("reads"), None);
    let second = win_election(&there.clone().owner("there")).await;
    let seen = next_leader(&mut observer).await.expect("leads");
    assert!(seen.term == second.term() && seen.term > before);
    assert_eq!(seen.payload, None, "the address of a former leader is gone");
    second.guard().set_payload(text("10.0.0.2")).await.expect("leads");
    let changed = next_leader(&mut observer).await.expect("still leads");
    assert_eq!((changed.id, changed.payload), (seen.id, Some(text("10.0.0.2"))));
    let order = Break::expecting(second.term()).now();
    test_store.open().await.lock("x").break_lease(order).await.expect("breaks");
    assert_eq!(next_leader(&mut observer).await, None);
}

async fn observer_sees_a_crash_by_the_stores_clock(test_store: TestStore) {
    let term = crashed_leader(&test_store).await;
    let mut observer = election(&test_store).await.observe();
    assert_eq!(next_leader(&mut observer).await.expect("is in the record").term, term);
    if test_store.backend() == Backend::Memory {
        // The in-memory store has no clock, so only a successor can end this leadership.
        assert!(tokio::time::timeout(SHORT_TTL * 3 / 2, observer.next()).await.is_err());
        return;
    }
    assert_eq!(next_leader(&mut observer).await, None);
    assert_eq!(state(&election(&test_store).await).await, LockState::Expired);
}

async fn work_is_dropped_after_a_loss_and_starts_again(test_store: TestStore) {
    let election =
        election(&test_store).await.options(LockOptions::new().renew_every(FAST_RENEWAL));
    let (started, mut terms) = mpsc::unbounded_channel();
    let dropped = Arc::new(AtomicBool::new(false));
    let leading = tokio::spawn({
        let (election, dropped) = (election.clone(), Arc::clone(&dropped));
        async move {
            let work = async move |leadership: &Leadership| {
                let again = dropped.load(Ordering::SeqCst);
                started.send((leadership.term(), again)).expect("the test listens");
                if !again {
                    let _set_on_drop =
                        DropGuard::new((), |()| dropped.store(true, Ordering::SeqCst));
                    std::future::pending::<()>().await;
                }
                Ok::<_, Error>(leadership.term())
            };
            election.lead(work).await
        }
    });
    let (first, _) = with_timeout("leads", terms.recv()).await.expect("starts");
    let order = Break::force().reason("stuck");
    test_store.open().await.lock("x").break_lease(order).await.expect("breaks");
    let (second, again) = with_timeout("leads again", terms.recv()).await.expect("starts");
    assert!(again, "the first work is dropped before the second starts");
    assert!(second > first);
    assert_eq!(leading.await.expect("no panic").expect("leads"), second);
    let ended: Vec<_> = election.inspect().await.expect("reads").history;
    let ended: Vec<_> = ended.iter().map(|term| (term.token, term.ended.as_str())).collect();
    assert_eq!(ended, [(first, "broken"), (second, "released")]);
}

async fn finished_work_resigns_and_returns_its_output(test_store: TestStore) {
    let election = election(&test_store).await;
    let runs = AtomicU32::new(0);
    let output = election
        .lead(async |leadership| {
            runs.fetch_add(1, Ordering::SeqCst);
            assert_eq!(election.health(), CandidateHealth::Leading { term: leadership.term() });
            assert_eq!(state(&election).await, LockState::Held);
            Ok::<_, Error>("done")
        })
        .await;
    assert_eq!((output.expect("leads"), runs.into_inner()), ("done", 1));
    assert_eq!(state(&election).await, LockState::Free);
    assert_eq!(election.health(), CandidateHealth::Following);
}

async fn shutdown_resigns_and_ends_campaigns_and_observers(test_store: TestStore) {
    let (leader, follower) = (test_store.open().await, test_store.open().await);
    let mut observer = election(&test_store).await.observe();
    assert_eq!(next_leader(&mut observer).await, None);
    let mut own_observer = leader.election("x").observe();
    let dropped = Arc::new(AtomicBool::new(false));
    let follower_runs = Arc::new(AtomicU32::new(0));
    let leads = Arc::new(AtomicBool::new(false));
    let leading = tokio::spawn({
        let (election, dropped) = (leader.election("x"), Arc::clone(&dropped));
        let leads = Arc::clone(&leads);
        async move {
            let work = async move |_: &Leadership| {
                leads.store(true, Ordering::SeqCst);
                let _set_on_drop = DropGuard::new((), |()| dropped.store(true, Ordering::SeqCst));
                std::future::pending::<Result<()>>().await
            };
            election.lead(work).await
        }
    });
    assert!(next_leader(&mut observer).await.is_some());
    // Observers can see the leader slightly before its work starts.
    eventually("the work starts", || leads.load(Ordering::SeqCst)).await;
    let following = tokio::spawn({
        let (election, follower_runs) = (follower.election("x"), Arc::clone(&follower_runs));
        async move {
            let work = async move |_: &Leadership| {
                Ok::<_, Error>(follower_runs.fetch_add(1, Ordering::SeqCst))
            };
            election.lead(work).await
        }
    });
    // The follower is never elected, so its work never starts.
    follower.shutdown().await;
    let error = following.await.expect("no panic").expect_err("is shut down");
    assert_eq!((error.kind(), follower_runs.load(Ordering::SeqCst)), (ErrorKind::ShutDown, 0));
    assert!(!dropped.load(Ordering::SeqCst));

    let report = leader.shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (1, 0));
    let error = leading.await.expect("no panic").expect_err("is shut down");
    assert_eq!(error.kind(), ErrorKind::ShutDown);
    assert!(dropped.load(Ordering::SeqCst));
    assert_eq!(next_leader(&mut observer).await, None);
    while let Some(before) = with_timeout("the end", own_observer.next()).await {
        drop(before.expect("can be read"));
    }
    let error = leader.election("x").campaign().await.expect_err("is shut down");
    assert_eq!(error.kind(), ErrorKind::ShutDown);
}

async fn election_uses_the_lock_of_its_name(test_store: TestStore) {
    let store = test_store.open().await;
    let election = store.election("x");
    assert_eq!(election.name(), "x");
    let leading = win_election(&election).await;
    let info = test_store.open().await.lock("x").inspect().await.expect("reads");
    assert_eq!((info.state, info.holders[0].token), (LockState::Held, leading.term()));
    leading.resign().await.expect("resigns");
    // Whoever holds the lock is the leader.
    let guard = store.lock("x").owner("by hand").acquire().await.expect("acquires");
    let leader = election.leader().await.expect("reads").expect("leads");
    assert_eq!((leader.term, leader.owner.label.as_str()), (guard.token(), "by hand"));
    guard.release().await.expect("releases");
    assert_eq!(election.leader().await.expect("reads"), None);
    // An unreadable record must be an error, rather than "no leader".
    test_store.put("x.lock", b"nonsense").await;
    let error = election.leader().await.expect_err("is corrupt");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
    let error = election.lead(async |_| Ok::<_, Error>(())).await.expect_err("is corrupt");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
}

/// The leader drops its guard on another thread just as the shutdown starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_releases_a_guard_that_is_dropped_meanwhile() {
    for _ in 0..500 {
        let store = leaselock::open("memory:///").await.expect("opens");
        let election = store.election("x");
        let (elected, is_elected) = oneshot::channel();
        let leading = tokio::spawn(async move {
            let leadership = election.campaign().await.expect("is elected");
            elected.send(()).expect("the test waits");
            leadership.guard().run(std::future::pending::<()>()).await
        });
        is_elected.await.expect("is elected");
        let report = store.shutdown().await;
        // The lock is in use if the other thread is polling the work at that moment.
        assert_eq!((report.released + report.in_use, report.unconfirmed), (1, 0));
        let error = leading.await.expect("no panic").expect_err("is shut down");
        assert_eq!(error.kind(), ErrorKind::ShutDown);
    }
}

// ----------------------------------------------------------------------------- with a manual clock

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock").with_stopped_store_clock()
}

/// Returns the election `x` as seen from a new process.
async fn new_candidate(world: &World<ManualClock>) -> Election {
    let store = world.builder();
    store.open().await.expect("opens").election("x").ttl(SECOND * 30)
}

fn set_store_available(world: &World<ManualClock>, on: bool) {
    let failing = if on { 0 } else { u64::MAX };
    world.bucket.fail_next_puts(failing, FailKind::BeforeGeneric);
    world.bucket.fail_gets(!on);
}

#[tokio::test]
async fn leader_that_cannot_renew_is_unhealthy_until_its_guard_is_dropped() {
    let world = new_world();
    let election = new_candidate(&world).await;
    let probe = election.clone();
    assert_eq!(probe.health(), CandidateHealth::Following);
    let leading = election.campaign().await.expect("is elected");
    let term = leading.term();
    world.clock.pass(SECOND * 60).await;
    assert_eq!(probe.health(), CandidateHealth::Leading { term });
    assert!(probe.health().is_healthy());
    assert_eq!(
        new_candidate(&world).await.health(),
        CandidateHealth::Following,
        "another candidate"
    );

    set_store_available(&world, false);
    // The health changes within half a TTL plus one renewal interval.
    for _ in 0..60 {
        if probe.health().is_healthy() {
            world.clock.pass(SECOND / 2).await;
        }
    }
    assert_eq!(probe.health(), CandidateHealth::AtRisk { term });
    assert!(!probe.health().is_healthy() && leading.is_leader());
    set_store_available(&world, true);
    world.clock.pass(SECOND * 3).await;
    assert_eq!(probe.health(), CandidateHealth::Leading { term }, "the next renewal succeeded");

    set_store_available(&world, false);
    world.clock.pass(SECOND * 30).await;
    let lost = probe.health();
    assert_matches!(
        lost,
        CandidateHealth::Lost { reason: LossReason::Unreachable { .. }, .. },
        "{lost}"
    );
    assert!(!probe.health().is_healthy() && !leading.is_leader());
    assert!(probe.health().to_string().contains("a failure before the write"));

    // Re-elect the candidate while the guard from its previous term still exists.
    set_store_available(&world, true);
    let next = world.clock.passing(election.campaign()).await.expect("is elected");
    assert_eq!(probe.health(), lost);
    drop(leading);
    assert_eq!(probe.health(), CandidateHealth::Leading { term: next.term() });
    drop(next);
    assert_eq!(probe.health(), CandidateHealth::Following);
}

#[tokio::test]
async fn output_of_work_that_outlived_its_leadership_is_discarded() {
    let world = new_world();
    let election = new_candidate(&world).await;
    let terms = Mutex::new(Vec::new());
    let work = async |leadership: &Leadership| {
        let mut terms = terms.lock().unwrap();
        terms.push(leadership.term());
        if terms.len() == 1 {
            // Simulate work that blocks its thread until the lease has expired.
            world.clock.advance(SECOND * 30);
        }
        Ok::<_, Error>(terms.len())
    };
    assert_eq!(world.clock.passing(election.lead(work)).await.expect("leads"), 2);
    let terms = terms.into_inner().unwrap();
    assert!(terms[0] < terms[1]);
}

#[tokio::test]
async fn output_is_returned_even_if_the_resignation_fails() {
    for kind in [FailKind::BeforeGeneric, FailKind::BeforeDenied] {
        let world = new_world();
        let election = new_candidate(&world).await;
        let work = async |_: &Leadership| {
            world.bucket.fail_next_puts(u64::MAX, kind);
            Ok::<_, Error>(7)
        };
        let output = world.clock.passing(election.lead(work)).await;
        assert_eq!(output.expect("leads"), 7);
        assert_eq!(election.health(), CandidateHealth::Following);
        assert_eq!(state(&election).await, LockState::Held, "{kind:?}");
    }
}

/// A candidate running in its own task, whose work is a series of 20 s batches.
struct Service {
    stop: Option<oneshot::Sender<()>>,
    /// Resolves to the number of finished batches.
    task: tokio::task::JoinHandle<Result<Option<u32>>>,
    begun: Arc<AtomicU32>,
}

impl Service {
    async fn start(world: &World<ManualClock>) -> Self {
        let election = new_candidate(world).await;
        let (stop, stopped) = oneshot::channel();
        let begun = Arc::new(AtomicU32::new(0));
        let (clock, counter) = (world.clock.clone(), Arc::clone(&begun));
        let work = async move |leadership: &Leadership| {
            let mut finished = 0;
            while !leadership.is_stopping() {
                counter.fetch_add(1, Ordering::SeqCst);
                clock.sleep_until(clock.now().boot.plus(SECOND * 20)).await;
                finished += 1;
            }
            Ok(finished)
        };
        let task = tokio::spawn(async move { election.lead_until(stopped, work).await });
        world.clock.pass(SECOND).await;
        Self { stop: Some(stop), task, begun }
    }

    /// Signals the service to stop, without advancing the clock.
    async fn stop(&mut self) {
        self.stop.take().expect("runs").send(()).expect("listens");
        run_ready_tasks().await;
    }

    fn batches_begun(&self) -> u32 {
        self.begun.load(Ordering::SeqCst)
    }

    fn output(self) -> Result<Option<u32>> {
        self.task.now_or_never().expect("has ended").expect("no panic")
    }
}

#[tokio::test]
async fn stopped_standby_returns_at_once_even_in_an_outage() {
    for is_available in [true, false] {
        let world = new_world();
        let _leader = Service::start(&world).await;
        let mut standby = Service::start(&world).await;
        set_store_available(&world, is_available);
        world.clock.pass(SECOND * 10).await;

        standby.stop().await;

        assert_eq!(standby.batches_begun(), 0);
        assert_eq!(standby.output().expect("stops"), None);
    }
}

#[tokio::test]
async fn stopped_leader_finishes_its_batch_and_the_next_needs_no_ttl() {
    let world = new_world();
    let mut leader = Service::start(&world).await;
    let standby = Service::start(&world).await;

    leader.stop().await;
    world.clock.pass(SECOND * 15).await;
    assert!(!leader.task.is_finished() && standby.batches_begun() == 0, "the batch goes on");

    // The batch ends within 4 s, and a standby polls at least every 2 s.
    world.clock.pass(SECOND * 10).await;
    assert_eq!(leader.output().expect("stops"), Some(1));
    assert_eq!(standby.batches_begun(), 1);
    let history = new_candidate(&world).await.inspect().await.expect("reads").history;
    assert_eq!(history[0].ended.as_str(), "released");
}

/// The process may exit as soon as the call returns, so no work can be left to background tasks.
#[tokio::test]
async fn stopped_leader_returns_only_when_it_has_resigned() {
    let world = new_world();
    let election = new_candidate(&world).await;
    world.bucket.answer_after(&world.clock, SECOND / 2);
    let (stop, stopped) = oneshot::channel();
    let stop = Cell::new(Some(stop));
    let stopped_at = Cell::new(None);
    let work = async |leadership: &Leadership| {
        stop.take().expect("has one term").send(()).expect("listens");
        leadership.stopping().await;
        stopped_at.set(Some(world.clock.now().boot));
        Ok::<_, Error>(())
    };

    let output = world.clock.passing(election.lead_until(stopped, work)).await;

    assert_eq!(output.expect("leads"), Some(()));
    assert!(world.clock.now().boot.since(stopped_at.get().expect("was asked")) >= SECOND / 2);
    assert_eq!(world.clock.passing(state(&election)).await, LockState::Free);
}

#[tokio::test]
async fn candidate_that_is_stopped_while_it_is_elected_undoes_that_before_it_returns() {
    let world = new_world();
    let work = async |_: &Leadership| Ok::<_, Error>(());
    new_candidate(&world).await.lead(work).await.expect("creates the record");
    let election = new_candidate(&world).await;
    world.clock.passing(state(&election)).await;
    let (written, mut is_written) = mpsc::unbounded_channel();
    world.bucket.on_put(move |_, _, _| {
        let _ = written.send(());
    });
    world.bucket.answer_after(&world.clock, SECOND / 4);
    world.bucket.reset();

    let output = world.clock.passing(election.lead_until(is_written.recv(), work)).await;

    assert_eq!(output.expect("stops"), None);
    assert_eq!(world.bucket.counts().writes(), 2, "it has entered the record, and left it");
    assert_eq!(world.clock.passing(state(&election)).await, LockState::Free);
}

#[tokio::test]
async fn candidate_that_is_stopped_beforehand_sends_nothing() {
    let world = new_world();
    let election = new_candidate(&world).await;

    let output = election.lead_until(async {}, async |_| Ok::<_, Error>(())).await;

    assert_eq!(output.expect("stops"), None);
    assert_eq!(world.bucket.counts().total(), 0);
}

#[tokio::test]
async fn loss_after_the_stop_is_an_error_and_starts_no_new_term() {
    let world = new_world();
    let mut leader = Service::start(&world).await;
    leader.stop().await;

    // Simulate the host being suspended for longer than the lease.
    world.clock.advance(SECOND * 60);
    world.clock.pass(SECOND * 3).await;

    assert_eq!(leader.batches_begun(), 1);
    assert_eq!(leader.output().expect_err("was cut off").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn campaign_outlasts_an_outage_of_any_length() {
    for outage in [25, 40, 600] {
        let world = new_world();
        let leading = new_candidate(&world).await.campaign().await.expect("is elected");
        let candidate = new_candidate(&world).await;
        let lead = candidate.lead(async |leadership| Ok::<_, Error>(leadership.term()));
        let mut lead = std::pin::pin!(lead);
        assert!((&mut lead).now_or_never().is_none());
        world.clock.pass(SECOND * 5).await;
        let before = leading.term();

        set_store_available(&world, false);
        tokio::select! {
            led = &mut lead => panic!("ended within an outage of {outage} s: {led:?}"),
            () = world.clock.pass(SECOND * outage) => {}
        }
        set_store_available(&world, true);
        drop(leading);

        assert!(world.clock.passing(lead).await.expect("leads") > before);
    }
}

#[tokio::test]
async fn campaign_gives_up_on_a_store_that_has_never_answered() {
    let world = new_world();
    set_store_available(&world, false);
    let candidate = new_candidate(&world).await;

    let error = world.clock.passing(candidate.campaign()).await.expect_err("gives up");

    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn observer_ignores_renewals_and_costs_nothing_once_dropped() {
    let world = new_world();
    let leading = new_candidate(&world).await.campaign().await.expect("is elected");
    let mut observer = new_candidate(&world).await.observe();
    assert!(world.clock.passing(next_leader(&mut observer)).await.is_some());
    world.bucket.reset();
    world.clock.pass(SECOND * 60).await;
    assert!(leading.guard().watch().status().renewals >= 4);
    assert!(observer.next().now_or_never().is_none());
    let counts = world.bucket.counts();
    // After the first few polls, the interval averages 1.5 s.
    assert!((20..120).contains(&counts.conditional_gets), "{counts:?}");
    assert_eq!(counts.gets, 0, "{counts:?}");
    assert!(counts.not_modified > counts.conditional_gets / 2, "{counts:?}");
    drop(observer);
    run_ready_tasks().await;
    world.bucket.reset();
    world.clock.pass(SECOND * 60).await;
    assert_eq!(world.bucket.counts().reads(), 0);
}

#[tokio::test]
async fn observer_reports_a_long_outage_once_and_its_end() {
    let world = new_world();
    let mut observer = new_candidate(&world).await.observe();
    assert_eq!(world.clock.passing(next_leader(&mut observer)).await, None);
    // A 25 s outage is too short to be reported.
    world.bucket.fail_gets(true);
    world.clock.pass(SECOND * 25).await;
    world.bucket.fail_gets(false);
    world.clock.pass(SECOND * 10).await;
    assert!(observer.next().now_or_never().is_none());
    world.bucket.fail_gets(true);
    world.clock.pass(SECOND * 120).await;
    let error = observer.next().now_or_never().expect("is reported").expect("continues");
    assert_eq!(error.expect_err("an outage").kind(), ErrorKind::Unavailable);
    assert!(observer.next().now_or_never().is_none(), "once");
    world.bucket.fail_gets(false);
    assert_eq!(
        world.clock.passing(next_leader(&mut observer)).await,
        None,
        "the observer continues"
    );
}

#[tokio::test]
async fn invalid_names_and_options_are_refused_by_every_call() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let bad = store.election("/x");
    assert_eq!(bad.campaign().await.expect_err("bad").kind(), ErrorKind::InvalidName);
    assert_eq!(bad.try_campaign().await.expect_err("bad").kind(), ErrorKind::InvalidName);
    assert_eq!(bad.leader().await.expect_err("bad").kind(), ErrorKind::InvalidName);
    let error = bad.lead(async |_| Ok::<_, Error>(())).await.expect_err("bad");
    assert_eq!(error.kind(), ErrorKind::InvalidName);
    let reported: Vec<_> = bad.observe().collect().await;
    assert_eq!(reported.len(), 1);
    assert_eq!(reported[0].as_ref().expect_err("bad").kind(), ErrorKind::InvalidName);
    for bad in [
        store.election("x").ttl(Duration::from_millis(999)),
        store.election("x").options(LockOptions::new().ttl(SECOND * 10).renew_every(SECOND * 9)),
        store.election("x").owner("o".repeat(129)),
        store.election("x").note("n".repeat(1025)),
    ] {
        let error = bad.lead(async |_| Ok::<_, Error>(())).await.expect_err("bad");
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert_eq!(state(&bad).await, LockState::Absent);
    }
}

#[tokio::test]
async fn observers_do_not_delay_a_candidate_of_their_process() {
    let world = new_world();
    let election = new_candidate(&world).await;
    world.bucket.answer_after(&world.clock, SECOND / 2);
    for _ in 0..100 {
        tokio::spawn(election.observe().count());
    }
    world.clock.pass(SECOND * 10).await;
    let campaign = tokio::spawn(async move { election.campaign().await });
    world.clock.pass(SECOND * 5).await;
    let _leadership =
        campaign.now_or_never().expect("has ended").expect("no panic").expect("leads");
}

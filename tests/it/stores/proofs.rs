//! Tests, in virtual time, that a store stays rejected once it has been seen to let two writers
//! win, even though its next check would pass (hazard H14). Such an observation is called a
//! *proof*.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock::diagnosis::Diagnosis;
use leaselock::once::Start;
use leaselock::prune::PruneOptions;
use leaselock::{Break, ErrorKind, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Request, RequestOutcome, Verb};
use leaselock_test_support::world::World;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutMode};

const CACHE: &str = ".leaselock/checked-1";
const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

fn new_world() -> World {
    World::new().with_round_trip(Duration::from_millis(30))
}

async fn process(world: &World) -> Store {
    process_on(world, &world.bucket).await
}

async fn process_on(world: &World, line: &Bucket) -> Store {
    let builder = world.builder_on(line);
    builder.check_preconditions(true).simulate_bucket().open().await.expect("opens")
}

/// Returns a connection to the bucket whose requests the test can handle separately from all
/// others.
fn line(world: &World) -> Bucket {
    Bucket::new(world.bucket.as_store())
}

/// Returns a connection on which the bucket's rare fault shows up.
fn faulty_line(world: &World) -> Bucket {
    let line = line(world);
    line.configure(|profile| profile.has_racy_writes = true);
    line
}

/// Runs a diagnosis in another process that sees two writers win.
async fn prove_unfit(world: &World) {
    let store = process_on(world, &faulty_line(world)).await;
    assert!(!store.diagnose().await.expect("is open").is_fit());
}

async fn use_lock(store: &Store) -> leaselock::Result<()> {
    store.lock("x").acquire().await?.release().await.map(drop)
}

#[track_caller]
fn assert_refused(result: leaselock::Result<()>) {
    let error = result.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
    assert!(error.hint().is_some_and(|hint| hint.contains("doctor --force")), "{error:?}");
}

/// Asserts that the store passed every step of this diagnosis, but is still rejected.
#[track_caller]
fn assert_only_the_proof_fails(diagnosis: leaselock::Result<Diagnosis>) {
    let diagnosis = diagnosis.expect("is open");
    let failed: Vec<_> = diagnosis.findings.iter().filter(|it| it.speaks_against()).collect();
    assert_matches!(failed[..], [only] if only.check == "never let two writers win", "{failed:?}");
    assert_refused(Err(diagnosis.obstacle().expect("has one").problems[0].clone()));
}

fn is_for_cache(request: &Request, verb: Verb) -> bool {
    request.verb == verb && request.key.as_ref() == CACHE
}

/// Delays the first request that matches `is_meant`, long enough for a diagnosis elsewhere to
/// finish but not long enough to time out. The returned flag is set once that request has been
/// sent.
fn delay_first(line: &Bucket, is_meant: fn(&Request) -> bool) -> Arc<AtomicBool> {
    let is_sent = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_sent);
    line.on_request(move |request| {
        if is_meant(request) && !flag.swap(true, Ordering::SeqCst) {
            return RequestOutcome::Late(4 * SECOND);
        }
        RequestOutcome::Plain
    });
    is_sent
}

async fn prove_unfit_once(world: &World, is_sent: &AtomicBool) {
    while !is_sent.load(Ordering::SeqCst) {
        world.clock.pass(SECOND / 100).await;
    }
    world.clock.within(3 * SECOND, prove_unfit(world)).await;
}

async fn cache(world: &World) -> String {
    let object = world.raw.get(&Path::from(CACHE)).await.expect("exists");
    String::from_utf8(object.bytes().await.expect("reads").into()).expect("is text")
}

#[tokio::test(start_paused = true)]
async fn store_that_has_let_two_writers_win_stays_refused() {
    let world = new_world();
    let line = faulty_line(&world);
    let finder = process_on(&world, &line).await;
    let found = use_lock(&finder).await.expect_err("is unfit");
    line.configure(|profile| profile.has_racy_writes = false);

    world.clock.pass(1000 * DAY).await;
    world.bucket.reset();
    for store in [finder, process(&world).await] {
        let refused = use_lock(&store).await;
        assert_eq!(refused.clone().expect_err("is refused").to_string(), found.to_string());
        assert_refused(refused);
    }
    assert_eq!(world.bucket.counts().writes(), 0, "nobody checks again");

    use_lock(&world.process().await).await.expect("has the check turned off");
}

#[tokio::test(start_paused = true)]
async fn only_a_diagnosis_after_a_repair_that_passes_lifts_the_proof() {
    let world = new_world();
    use_lock(&process(&world).await).await.expect("passes by luck");
    prove_unfit(&world).await;
    let waiting = process(&world).await;
    assert_refused(use_lock(&waiting).await);

    assert_only_the_proof_fails(process(&world).await.diagnose().await);
    let (one, other) = (process(&world).await, process(&world).await);
    let limit = 10 * SECOND;
    let met = tokio::join!(one.diagnose_together("a", limit), other.diagnose_together("a", limit));
    assert!(met.0.expect("is open").is_fit());
    let unrepaired = process_on(&world, &faulty_line(&world)).await;
    assert!(!unrepaired.diagnose_after_repair().await.expect("is open").is_fit());
    let unchecked = world.process().await.diagnose_after_repair().await;
    assert_eq!(unchecked.expect_err("can lift nothing").kind(), ErrorKind::InvalidOptions);
    let line = line(&world);
    line.on_request(|it| {
        if is_for_cache(it, Verb::Put) { RequestOutcome::DENIED } else { RequestOutcome::Plain }
    });
    assert_only_the_proof_fails(process_on(&world, &line).await.diagnose_after_repair().await);
    assert_refused(use_lock(&process(&world).await).await);

    let operator = process(&world).await;
    assert!(operator.diagnose_after_repair().await.expect("is open").is_fit());
    for store in [operator, waiting, process(&world).await] {
        use_lock(&store).await.expect("is accepted again");
    }
}

#[tokio::test(start_paused = true)]
async fn diagnosis_after_a_repair_says_why_it_has_lifted_nothing() {
    async fn lifting(world: &World, line: &Bucket) -> String {
        let diagnosis = process_on(world, line).await.diagnose_after_repair().await;
        let mut findings = diagnosis.expect("is open").findings.into_iter();
        findings.find(|it| it.check == "lift the refusal").expect("has that step").seen
    }
    let world = new_world();
    let denying = line(&world);
    denying.on_request(|it| {
        if is_for_cache(it, Verb::Put) { RequestOutcome::DENIED } else { RequestOutcome::Plain }
    });

    assert!(lifting(&world, &world.bucket).await.contains("no proof was found"));
    prove_unfit(&world).await;
    assert!(lifting(&world, &faulty_line(&world)).await.contains("did not pass"));
    assert!(lifting(&world, &denying).await.contains("could not be written"));
    assert!(lifting(&world, &world.bucket).await.contains("is lifted"));
}

#[tokio::test(start_paused = true)]
async fn check_that_was_under_way_does_not_overwrite_a_proof() {
    let before_the_races: fn(&Request) -> bool = |it| it.key.as_ref().contains("/check-");
    let as_the_pass_is_written: fn(&Request) -> bool = |it| is_for_cache(it, Verb::Put);

    for moment in [before_the_races, as_the_pass_is_written] {
        let world = new_world();
        let line = line(&world);
        let is_sent = delay_first(&line, moment);
        let lucky = process_on(&world, &line).await;

        let (result, ()) = tokio::join!(use_lock(&lucky), prove_unfit_once(&world, &is_sent));

        assert_refused(result);
        assert_refused(use_lock(&process(&world).await).await);
    }
}

#[tokio::test(start_paused = true)]
async fn diagnosis_after_a_repair_does_not_lift_a_proof_from_after_its_start() {
    for has_earlier_proof in [false, true] {
        let world = new_world();
        if has_earlier_proof {
            prove_unfit(&world).await;
        }
        let line = line(&world);
        let is_sent = delay_first(&line, |it| it.key.as_ref().contains("/check-"));
        let operator = process_on(&world, &line).await;

        let (diagnosis, ()) =
            tokio::join!(operator.diagnose_after_repair(), prove_unfit_once(&world, &is_sent));

        assert_only_the_proof_fails(diagnosis);
        assert_refused(use_lock(&process(&world).await).await);
    }
}

#[tokio::test(start_paused = true)]
async fn proof_is_written_again_if_the_store_lets_a_pass_overwrite_it() {
    let world = new_world();
    use_lock(&process(&world).await).await.expect("passes by luck");
    let pass = cache(&world).await;

    tokio::join!(prove_unfit(&world), async {
        while cache(&world).await == pass {
            world.clock.pass(SECOND / 100).await;
        }
        // Wait before overwriting the proof, so that a read right after its write would still find
        // it.
        world.clock.pass(SECOND / 2).await;
        world.raw.put(&Path::from(CACHE), pass.clone().into()).await.expect("writes");
    });

    assert_refused(use_lock(&process(&world).await).await);
}

#[tokio::test(start_paused = true)]
async fn failure_of_another_kind_does_not_remove_a_proof() {
    let world = new_world();
    prove_unfit(&world).await;
    let line = line(&world);
    line.on_request(|request| match request.options.mode {
        PutMode::Update(_) if !is_for_cache(request, Verb::Put) => {
            RequestOutcome::Fails(FailKind::BeforeNotSupported)
        }
        _ => RequestOutcome::Plain,
    });

    let diagnosis = process_on(&world, &line).await.diagnose_after_repair().await;

    assert!(!diagnosis.expect("is open").is_fit());
    assert_refused(use_lock(&process(&world).await).await);
}

#[tokio::test(start_paused = true)]
async fn pass_does_not_count_while_the_cache_cannot_be_read() {
    let world = new_world();
    prove_unfit(&world).await;
    let line = line(&world);
    line.on_request(|it| {
        if is_for_cache(it, Verb::Get) { RequestOutcome::THROTTLED } else { RequestOutcome::Plain }
    });
    let store = process_on(&world, &line).await;

    let error = store.lock("x").try_acquire().await.expect_err("gets no lock");

    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    assert!(line.counts().writes() > 600, "the check has not run to its end");
}

#[tokio::test(start_paused = true)]
async fn proof_that_cannot_be_saved_still_stops_its_own_process() {
    let world = new_world();
    use_lock(&process(&world).await).await.expect("passes by luck");
    let line = faulty_line(&world);
    line.on_request(|it| {
        if is_for_cache(it, Verb::Put) { RequestOutcome::DENIED } else { RequestOutcome::Plain }
    });
    // The second store is a user-supplied `ObjectStore`, which no saved proof rejects.
    let own = world.builder_on(&line).check_preconditions(true).open().await.expect("opens");

    for store in [process_on(&world, &line).await, own] {
        line.configure(|profile| profile.has_racy_writes = true);
        assert!(!store.diagnose().await.expect("is open").is_fit());
        line.configure(|profile| profile.has_racy_writes = false);

        assert_refused(use_lock(&store).await);
        assert!(store.diagnose_after_repair().await.expect("is open").is_fit());
        use_lock(&store).await.expect("is accepted again");
    }
}

#[tokio::test(start_paused = true)]
async fn process_with_an_aged_pass_learns_of_a_proof_instead_of_repeating_the_check() {
    let world = new_world();
    use_lock(&process(&world).await).await.expect("passes by luck");
    world.clock.pass(31 * DAY).await;
    // Another process holds the claim, so ours retries after ten minutes.
    let claim = r#"{"checker": "another", "nonce": 1}"#;
    world.bucket.put(&Path::from(".leaselock/checking"), claim.into()).await.expect("writes");
    let store = process(&world).await;
    use_lock(&store).await.expect("trusts the old pass");
    world.clock.pass(5 * SECOND).await;

    prove_unfit(&world).await;
    world.bucket.reset();
    world.clock.pass(700 * SECOND).await;

    assert_refused(use_lock(&store).await);
    assert_eq!(world.bucket.counts().writes(), 0);
}

#[tokio::test(start_paused = true)]
async fn proof_stops_no_renewal_release_break_or_recording() {
    let world = new_world();
    let line = line(&world);
    let holder = process_on(&world, &line).await;
    let guard = holder.lock("held").acquire().await.expect("acquires");
    let _stuck = holder.lock("stuck").acquire().await.expect("acquires");
    let detached = holder.lock("detached").auto_renew(false).ttl(DAY).acquire().await;
    let detached = detached.expect("acquires").detach().await.expect("detaches").holder;
    let Start::Run(run) = holder.once("key").start().await.expect("starts") else {
        panic!("nobody has run it");
    };

    line.configure(|profile| profile.has_racy_writes = true);
    assert!(!holder.diagnose().await.expect("is open").is_fit());
    assert_refused(use_lock(&holder).await);
    world.clock.pass(100 * SECOND).await;

    run.finish(&1).await.expect("records the success");
    assert_eq!(guard.release().await.expect("was renewed"), ReleaseOutcome::Released);

    let resumed = process(&world).await.lock("detached").resume(detached).await;
    resumed.expect("renews").detach().await.expect("detaches");
    process(&world).await.lock("detached").release_detached(detached).await.expect("releases");
    process(&world).await.lock("stuck").break_lease(Break::force()).await.expect("breaks");

    let pruned = process(&world).await.prune("", &PruneOptions::new()).await;
    assert_refused(pruned.map(drop));
}

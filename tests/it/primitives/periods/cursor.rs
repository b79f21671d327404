//! Tests the cursor that a scheduled job's success leaves for later periods.

use leaselock::once::{Forget, Run};
use leaselock::prune::{KeptReason, PruneOptions};
use leaselock::{Break, ErrorKind};
use leaselock_test_support::bucket::{FailKind, Line};
use leaselock_test_support::world::World;

use super::hosts::{new_job, new_process};
use super::{DAY, HOUR, MINUTE, NIGHTLY, run_of, world};

/// Starts a run in a new process, and checks which cursor it receives.
async fn start(world: &World, expected: Option<&str>) -> Run {
    let run = run_of(new_job(world, NIGHTLY).await.start().await);
    assert_eq!(run.guard().cursor(), expected);
    run
}

/// Runs the job, which must receive `expected`, and succeeds with the cursor `new`.
async fn load(world: &World, expected: Option<&str>, new: &str) {
    let run = start(world, expected).await;
    run.guard().set_cursor(new).expect("is valid");
    assert_eq!(run.guard().cursor(), expected);
    run.finish(&()).await.expect("records");
}

/// Returns a world in the period after a success that left the cursor `100`.
async fn world_at_100() -> World {
    let world = world();
    load(&world, None, "100").await;
    world.clock.pass(DAY).await;
    world
}

/// Forgets the job, and returns the cursor that it says the next run will receive.
async fn forget(world: &World) -> Option<String> {
    new_job(world, NIGHTLY).await.forget(Forget::force()).await.expect("forgets").next_cursor
}

#[tokio::test(start_paused = true)]
async fn only_a_success_moves_the_cursor() {
    let world = world_at_100().await;

    let failing = start(&world, Some("100")).await;
    failing.guard().set_cursor("150").expect("is valid");
    failing.fail("exit 1").await.expect("releases");
    let process = new_process(&world).await;
    let crashing = run_of(process.job(NIGHTLY).start().await);
    crashing.guard().set_cursor("160").expect("is valid");
    crashing.guard().renew().await.expect("renews");
    process.connection.set_line(Line::Down);
    drop(crashing);
    start(&world, Some("100")).await.abandon().await.expect("releases");
    world.clock.pass(3 * DAY).await;
    load(&world, Some("100"), "200").await;

    let info = new_job(&world, NIGHTLY).await.inspect().await.expect("reads");
    assert_eq!(info.cursor.as_deref(), Some("100"));
    assert_eq!(info.done.expect("is done").cursor.as_deref(), Some("200"));
    world.clock.pass(DAY).await;
    load(&world, Some("200"), "300").await;
}

#[tokio::test(start_paused = true)]
async fn success_that_sets_nothing_keeps_the_cursor() {
    let world = world_at_100().await;
    for _ in 0..3 {
        start(&world, Some("100")).await.finish(&()).await.expect("records");
        world.clock.pass(DAY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn last_valid_cursor_is_stored_even_if_the_result_is_not() {
    let world = world();
    let run = start(&world, None).await;
    for text in ["50", "100", "null", ""] {
        run.guard().set_cursor(text).expect("is valid");
    }
    let refused = run.guard().set_cursor("x".repeat(20_000)).expect_err("is refused");
    assert_eq!(refused.kind(), ErrorKind::InvalidOptions);

    let unstored = run.finish(&f64::NAN).await.expect_err("is not JSON");

    assert_eq!(unstored.kind(), ErrorKind::ResultMissing);
    world.clock.pass(DAY).await;
    load(&world, Some("100"), "200").await;
}

#[tokio::test(start_paused = true)]
async fn night_without_rows_succeeds_and_keeps_the_cursor() {
    let world = world_at_100().await;

    for missing in ["NaT", "null", "<NA>\n", " "] {
        load(&world, Some("100"), missing).await;
        world.clock.pass(DAY).await;
    }

    load(&world, Some("100"), "200").await;
}

#[tokio::test(start_paused = true)]
async fn guard_without_a_schedule_has_no_cursor() {
    let world = world_at_100().await;
    let store = new_process(&world).await.store;
    let plain_hold = store.lock("job").acquire().await.expect("acquires");
    let run = run_of(store.once("key").start().await);

    for guard in [&plain_hold, run.guard()] {
        assert_eq!(guard.cursor(), None);
        let refused = guard.set_cursor("200").expect_err("is refused");
        assert_eq!(refused.kind(), ErrorKind::InvalidOptions);
    }
    plain_hold.release().await.expect("releases");
    load(&world, Some("100"), "200").await;
}

#[tokio::test(start_paused = true)]
async fn forget_undoes_a_cursor_until_the_next_period_has_begun() {
    let world = world();
    load(&world, None, "90").await;
    assert_eq!(forget(&world).await, None);
    load(&world, None, "100").await;
    world.clock.pass(DAY).await;

    for new in ["200", "210"] {
        load(&world, Some("100"), new).await;
        assert_eq!(forget(&world).await.as_deref(), Some("100"));
    }
    load(&world, Some("100"), "220").await;
    world.clock.pass(DAY).await;
    start(&world, Some("220")).await.fail("exit 1").await.expect("releases");

    assert_eq!(forget(&world).await.as_deref(), Some("220"));
    load(&world, Some("220"), "300").await;
}

#[tokio::test(start_paused = true)]
async fn rewind_is_a_success_that_another_forget_undoes() {
    let world = world_at_100().await;
    load(&world, Some("100"), "200").await;

    for _ in 0..2 {
        forget(&world).await;
        load(&world, Some("100"), "40").await;
    }

    world.clock.pass(DAY).await;
    load(&world, Some("40"), "300").await;
}

#[tokio::test(start_paused = true)]
async fn cursor_outlasts_a_changed_schedule() {
    let world = world_at_100().await;

    let run = run_of(new_job(&world, "@hourly").await.start().await);
    assert_eq!(run.guard().cursor(), Some("100"));
    run.guard().set_cursor("200").expect("is valid");
    run.finish(&()).await.expect("records");

    world.clock.pass(DAY + HOUR).await;
    load(&world, Some("200"), "300").await;
}

#[tokio::test(start_paused = true)]
async fn pruning_keeps_a_forgotten_job_only_if_it_has_a_cursor() {
    for has_cursor in [false, true] {
        let world = if has_cursor { world_at_100().await } else { world() };
        let cursor = has_cursor.then_some("100");
        load(&world, cursor, "200").await;
        forget(&world).await;
        world.clock.pass(60 * DAY).await;

        let everything = PruneOptions::new().older_than(DAY).payloads(true).crashes(true);
        let store = new_process(&world).await.store;
        let report = store.prune("", &everything).await.expect("prunes");

        assert_eq!(report.kept.contains_key(&KeptReason::Cursor), has_cursor, "{report:?}");
        assert_eq!(store.lock("job").inspect().await.expect("reads").kind.is_some(), has_cursor);
        load(&world, cursor, "300").await;
    }
}

#[tokio::test(start_paused = true)]
async fn success_left_over_from_an_outage_gives_its_cursor_to_the_next_period() {
    let world = world_at_100().await;
    let process = new_process(&world).await;
    let job = process.job(NIGHTLY).record_timeout(MINUTE);
    let run = run_of(job.start().await);
    run.guard().set_cursor("200").expect("is valid");
    process.connection.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    assert_eq!(run.finish(&()).await.expect_err("is refused").kind(), ErrorKind::Unconfirmed);
    process.connection.fail_next_puts(0, FailKind::BeforeDenied);

    world.clock.pass(DAY).await;

    assert_eq!(run_of(job.start().await).guard().cursor(), Some("200"));
}

/// The second run has replaced the output `after-100` with more rows than the first one wrote. From
/// 200, the next period would load those rows again, under another name.
#[tokio::test(start_paused = true)]
async fn late_success_keeps_the_old_cursor_if_another_run_has_followed_it() {
    for (is_followed, expected) in [(false, "200"), (true, "100")] {
        let world = world_at_100().await;
        let late = start(&world, Some("100")).await;
        late.guard().set_cursor("200").expect("is valid");
        new_job(&world, NIGHTLY).await.break_lease(Break::force().now()).await.expect("breaks");
        if is_followed {
            start(&world, Some("100")).await.fail("exit 1").await.expect("releases");
        }

        late.finish(&()).await.expect("records");

        world.clock.pass(DAY).await;
        load(&world, Some(expected), "300").await;
    }
}

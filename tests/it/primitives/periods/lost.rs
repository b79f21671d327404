//! Tests whether a scheduled job that has lost its lease starts further steps.

use leaselock::inspect::LockState;
use leaselock::once::Run;
use leaselock::{Break, Error, ErrorKind, Result};
use leaselock_test_support::bucket::Line;
use leaselock_test_support::world::World;

use super::hosts::{Process, new_job, new_process};
use super::{MINUTE, NIGHTLY, call, run_of, world};

async fn sit_out_outage(world: &World, process: &Process) {
    process.connection.set_line(Line::Down);
    world.clock.pass(2 * MINUTE).await;
    process.connection.set_line(Line::Up);
}

/// Returns a run that has lost its lease, but whose entry is intact.
async fn expired_job(world: &World) -> (Process, Run) {
    let process = new_process(world).await;
    let run = run_of(process.job(NIGHTLY).start().await);
    sit_out_outage(world, &process).await;
    (process, run)
}

async fn check(run: &Run) -> Result<()> {
    run.check_before_step().expect("needs a read").await
}

async fn refusal(run: &Run) -> &'static str {
    check(run).await.expect_err("is refused").loss_reason().expect("is a loss").as_str()
}

#[tokio::test(start_paused = true)]
async fn no_key_starts_inside_a_lost_job() {
    let world = world();
    let process = new_process(&world).await;
    let step = process.store.once("step");

    let job = process.job(NIGHTLY);
    let outcome = job.run(async |_guard| {
        sit_out_outage(&world, &process).await;
        step.run(async |_guard| Ok::<_, Error>(())).await.map(drop)
    });

    assert_eq!(outcome.await.expect_err("is dropped").kind(), ErrorKind::Lost);
    process.connection.set_line(Line::Up);
    assert_eq!(step.inspect().await.expect("reads").state, LockState::Absent);
}

#[tokio::test(start_paused = true)]
async fn only_a_scheduled_job_that_has_lost_its_lease_needs_a_read() {
    let world = world();
    let process = new_process(&world).await;
    let job = run_of(process.job(NIGHTLY).start().await);
    let key = run_of(process.store.once("key").start().await);
    assert!(job.check_before_step().is_none());

    sit_out_outage(&world, &process).await;
    assert!(!key.guard().is_held());
    assert!(key.check_before_step().is_none());

    process.connection.reset();
    check(&job).await.expect("goes on");
    let counts = process.connection.counts();
    assert_eq!((counts.reads(), counts.writes()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn job_stops_once_it_is_broken_although_an_earlier_step_went_on() {
    let world = world();
    let (_process, run) = expired_job(&world).await;
    check(&run).await.expect("goes on");

    new_job(&world, NIGHTLY).await.break_lease(Break::force()).await.expect("breaks");

    assert_eq!(refusal(&run).await, "broken");
}

#[tokio::test(start_paused = true)]
async fn job_stops_while_its_successor_runs_and_after_that_has_succeeded() {
    let world = world();
    let (_process, run) = expired_job(&world).await;

    let successor = run_of(new_job(&world, NIGHTLY).await.start().await);
    assert_eq!(refusal(&run).await, "taken_over");

    successor.finish(&()).await.expect("records");
    assert_eq!(refusal(&run).await, "taken_over");
}

#[tokio::test(start_paused = true)]
async fn step_that_outlives_the_success_of_its_job_goes_on() {
    let world = world();
    let (process, run) = expired_job(&world).await;
    let read = run.check_before_step().expect("needs a read");

    run.finish(&"result".to_owned()).await.expect("records");

    read.await.expect("goes on");
    assert_eq!(call(&process.job(NIGHTLY)).await.expect("reads"), "done result");
}

#[tokio::test(start_paused = true)]
async fn failed_read_is_neither_a_refusal_nor_a_permission() {
    let world = world();
    let (process, run) = expired_job(&world).await;

    process.connection.set_line(Line::Down);

    assert_eq!(check(&run).await.expect_err("fails").kind(), ErrorKind::Unavailable);
}

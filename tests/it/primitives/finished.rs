//! Tests the endings in `docs/concepts/finished.md` that `once.rs` doesn't cover.

use std::env;
use std::future::pending;
use std::process::{self, Command};
use std::time::Duration;

use leaselock::once::{Once, Outcome};
use leaselock::{Break, Error, ErrorKind, LockOptions};
use leaselock_test_support::world::World;
use tokio::sync::oneshot;

const SHORT_HOLD: Duration = Duration::from_secs(2);

async fn runs_again(once: &Once) -> bool {
    let outcome = once.run(async |_| Ok::<_, Error>(())).await.expect("succeeds");
    outcome == Outcome::Ran(())
}

#[tokio::test]
async fn task_that_the_work_leaves_running_does_not_change_its_outcome() {
    for succeeds in [true, false] {
        let once = leaselock::open("memory:///").await.expect("opens").once("x");
        let (finish, finished) = oneshot::channel();
        let mut task = None;

        let work = async |_: &leaselock::LockGuard| {
            task = Some(tokio::spawn(finished));
            if succeeds { Ok(()) } else { Err(Error::new(ErrorKind::Conflict, "bad file")) }
        };
        assert_eq!(once.run(work).await.is_ok(), succeeds);

        assert_eq!(runs_again(&once).await, !succeeds);
        finish.send(()).expect("the task is still running");
        assert_eq!(task.expect("was started").await.expect("joins"), Ok(()));
    }
}

#[tokio::test]
async fn work_that_is_unaware_of_a_loss_is_dropped_at_its_next_await() {
    let world = World::manual();
    let once = world.process().await.once("x");
    let limited = once.clone().options(LockOptions::new().max_hold(SHORT_HOLD));

    let outcome = world.clock.passing(limited.run(async |_| pending::<Result<(), Error>>().await));

    assert_eq!(outcome.await.expect_err("is dropped").kind(), ErrorKind::Lost);
    assert!(world.clock.passing(runs_again(&once)).await);
}

#[tokio::test]
async fn key_does_not_start_inside_a_lost_lock() {
    // `with` drops its work at an await that has to wait, as any real request does.
    let world = World::manual().with_round_trip(Duration::from_millis(10));
    let store = world.clock.passing(world.process()).await;
    let (lock, once) = (store.lock("outer").max_hold(SHORT_HOLD), store.once("x"));
    let mut has_started = false;

    let work = lock.with(async |_| {
        world.clock.advance(2 * SHORT_HOLD);
        once.run(async |_| {
            has_started = true;
            Ok::<_, Error>(())
        })
        .await
    });

    assert_eq!(world.clock.passing(work).await.expect_err("is dropped").kind(), ErrorKind::Lost);
    assert!(!has_started);
    assert!(world.clock.passing(runs_again(&once)).await);
}

/// Runs itself in a child process, which does the work.
#[tokio::test]
async fn work_that_exits_its_process_with_0_runs_again() {
    const STORE: &str = "EXITING_WORK_STORE";
    if let Ok(url) = env::var(STORE) {
        let once = leaselock::open(&url).await.expect("opens").once("x");
        let outcome = once.run(async |_| -> Result<(), Error> { process::exit(0) }).await;
        panic!("the work did not run: {outcome:?}");
    }
    let folder = tempfile::tempdir().expect("is created");
    let url = url::Url::from_directory_path(folder.path()).expect("is absolute").to_string();

    let mut child = Command::new(env::current_exe().expect("has a path"));
    child.arg("finished::work_that_exits_its_process").env(STORE, &url);
    assert!(child.output().expect("runs").status.success());

    let once = leaselock::open(&url).await.expect("opens").once("x");
    once.break_lease(Break::force().now()).await.expect("the child has left its run");
    assert!(runs_again(&once).await);
}

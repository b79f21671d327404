//! Tests the pool in `examples/pool.rs`.

#[allow(dead_code, reason = "the tests do not run its `main`")]
#[path = "../../../examples/pool.rs"]
mod example;

use std::collections::HashSet;
use std::sync::mpsc;
use std::time::Duration;

use example::Pool;
use futures::future::{join_all, pending};
use leaselock::clock::Clock;
use leaselock::{Break, Error, ErrorKind, Result, Store};
use leaselock_test_support::bucket::{Line, RequestOutcome};
use leaselock_test_support::timing::{ms, seconds};
use leaselock_test_support::world::World;

const PATIENCE: Duration = Duration::from_secs(60);

fn pool_of(store: &Store, size: usize) -> Pool {
    Pool::new(store, (0..size).map(|number| store.lock(format!("pool/{number}"))))
        .expect("has locks")
}

async fn use_permit(pool: &Pool, timeout: Duration) -> Result<String> {
    pool.with(timeout, async |guard| Ok(guard.name().to_owned())).await
}

#[tokio::test(start_paused = true)]
async fn last_permit_comes_first_and_the_others_at_random() {
    let world = World::new();
    let (store, other) = (world.process().await, world.process().await);
    let mut second_choices = HashSet::new();
    for _ in 0..10 {
        let pool = pool_of(&store, 64);
        let last = use_permit(&pool, PATIENCE).await.expect("has room");
        assert_eq!(use_permit(&pool, PATIENCE).await.expect("has room"), last);

        let _taken = other.lock(&last).acquire().await.expect("is free");
        let next = use_permit(&pool, PATIENCE).await.expect("has room");
        assert_ne!(next, last);
        assert_eq!(use_permit(&pool, PATIENCE).await.expect("has room"), next);
        second_choices.insert(next);
    }
    assert!(second_choices.len() > 2, "{second_choices:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_get_different_permits_and_reuse_them() {
    let world = World::new();
    let store = world.process().await;
    let pool = pool_of(&store, 64);
    let call = || {
        pool.with(PATIENCE, async |guard| {
            store.sleep(seconds(1)).await.map(|()| guard.name().to_owned())
        })
    };
    let use_four = async || -> HashSet<String> {
        let names = join_all((0..4).map(|_| call())).await;
        names.into_iter().map(|name| name.expect("has room")).collect()
    };
    let first = use_four().await;
    assert_eq!(first.len(), 4);
    assert_eq!(use_four().await, first);
}

#[tokio::test(start_paused = true)]
async fn full_pool_times_out_and_keeps_no_permit() {
    let world = World::new();
    let pool = pool_of(&world.process().await, 2);
    let other = world.process().await;
    let everything = other.lock_all(["pool/0", "pool/1"]).acquire().await.expect("is free");

    let began = world.clock.now().boot;
    let error = use_permit(&pool, seconds(2)).await.expect_err("is full");
    let waited = world.clock.now().boot.since(began);
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert!((seconds(2)..ms(2100)).contains(&waited), "{waited:?}");

    everything.release().await.expect("releases");
    other.sleep(seconds(2)).await.expect("sleeps");
    assert!(["pool/0", "pool/1"].iter().all(|name| world.record(name).holders.is_empty()));
    use_permit(&pool, Duration::ZERO).await.expect("has room");
}

#[tokio::test(start_paused = true)]
async fn call_gets_past_two_busy_permits_after_its_timeout() {
    let world = World::new().with_round_trip(ms(60));
    let (store, other) = (world.process().await, world.process().await);
    let pool = pool_of(&store, 3);
    for _ in 0..10 {
        // The pool starts with its last permit, so its first try always fails.
        let last = use_permit(&pool, PATIENCE).await.expect("has room");
        let mut busy = vec!["pool/0", "pool/1", "pool/2"];
        let free = busy.remove(usize::from(last == "pool/0"));
        let taken = other.lock_all(busy).acquire().await.expect("is free");
        assert_eq!(use_permit(&pool, ms(10)).await.expect("has room"), free);
        taken.release().await.expect("releases");
    }
}

#[tokio::test(start_paused = true)]
async fn full_pool_refuses_after_three_permits() {
    for (size, tries) in [(1, 1), (2, 2), (8, 3)] {
        let world = World::new();
        let names = (0..size).map(|number| format!("pool/{number}"));
        let _taken = world.process().await.lock_all(names).acquire().await.expect("is free");
        let pool = pool_of(&world.process().await, size);

        let (sender, keys) = mpsc::channel();
        world.bucket.on_request(move |request| {
            sender.send(request.key.to_string()).ok();
            RequestOutcome::Plain
        });
        let error = use_permit(&pool, Duration::ZERO).await.expect_err("is full");
        assert_eq!(error.kind(), ErrorKind::Busy);
        let tried: HashSet<_> = keys.try_iter().filter(|key| key.starts_with("pool/")).collect();
        assert_eq!(tried.len(), tries, "{tried:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_store_delays_a_call_no_longer_than_with_a_plain_lock() {
    let world = World::new();
    let (store, connection) = world.process_with_connection().await;
    let pool = pool_of(&store, 64);
    use_permit(&pool, PATIENCE).await.expect("has room");
    connection.set_line(Line::Hanging);

    let began = world.clock.now().boot;
    store.lock("plain").acquire_timeout(ms(100)).await.expect_err("hangs");
    let plain = world.clock.now().boot.since(began);
    let error = use_permit(&pool_of(&store, 64), ms(100)).await.expect_err("hangs");
    let waited = world.clock.now().boot.since(began) - plain;
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(waited <= plain + ms(100), "{waited:?} against {plain:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_lease_cancels_the_work() {
    let world = World::new();
    let pool = pool_of(&world.process().await, 2);
    let operator = world.process().await;
    let outcome = pool.with(PATIENCE, async |guard| -> Result<(), Error> {
        operator.lock(guard.name()).break_lease(Break::force()).await?;
        pending().await
    });
    assert_eq!(outcome.await.expect_err("is lost").kind(), ErrorKind::Lost);
}

#[tokio::test(start_paused = true)]
async fn empty_pool_is_refused() {
    let refusal = Pool::new(&World::new().process().await, []).err();
    assert_eq!(refusal.map(|error| error.kind()), Some(ErrorKind::InvalidOptions));
}

/// Runs itself in a child process, which holds the only permit.
#[cfg(unix)]
#[tokio::test]
async fn permit_of_a_killed_holder_returns() {
    use std::env;
    use std::process::Stdio;

    use leaselock_test_support::timing::SHORT_TTL;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::process::Command;

    const STORE: &str = "POOL_HOLDER_STORE";
    let open_pool = async |url: &str| {
        let store = leaselock::open(url).await.expect("opens");
        Pool::new(&store, [store.lock("pool/0").ttl(SHORT_TTL)]).expect("has a lock")
    };
    if let Ok(url) = env::var(STORE) {
        let hold = async |_: &_| -> Result<()> {
            println!("holding");
            pending().await
        };
        panic!("the hold has ended: {:?}", open_pool(&url).await.with(PATIENCE, hold).await);
    }
    let folder = tempfile::tempdir().expect("is created");
    let url = url::Url::from_directory_path(folder.path()).expect("is absolute").to_string();

    let mut command = Command::new(env::current_exe().expect("has a path"));
    command.args(["pool::permit_of_a_killed_holder_returns", "--nocapture"]).env(STORE, &url);
    let mut holder = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("starts");
    let mut lines = BufReader::new(holder.stdout.take().expect("is piped")).lines();
    while !lines.next_line().await.expect("reads").expect("the child holds").ends_with("holding") {}

    let pool = open_pool(&url).await;
    let error = use_permit(&pool, Duration::ZERO).await.expect_err("is full");
    assert_eq!(error.kind(), ErrorKind::Busy);
    holder.kill().await.expect("is killed");
    assert_eq!(use_permit(&pool, PATIENCE).await.expect("takes over"), "pool/0");
}

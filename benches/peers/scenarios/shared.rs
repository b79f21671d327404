//! Measures many tasks in one process that hold a lock at the same time, on a high-latency store.

use anyhow::{Context, Result};
use futures::future::try_join_all;
use leaselock::ReleaseOutcome;

use crate::clock;
use crate::competitor::{Competitor, Kind};
use crate::competitors::leaselock::{Leaselock, Waiting};
use crate::requests::Requests;
use crate::results::Figures;
use crate::run::{Run, TTL};
use crate::test_store::TestStore;
use crate::worker::{Command, Holders, Worker};

const TASKS: u32 = 100;

pub async fn run(run: &mut Run) {
    let competitor = Competitor::on(Kind::Leaselock, &TestStore::Delayed("50".to_owned()));
    if !run.includes(&competitor) {
        return;
    }
    for (holders, name) in [(Holders::Readers, "readers"), (Holders::Permits, "permits")] {
        let cases = ["acquire", "release"].map(|step| format!("{name}: {step}"));
        let command = Command::Share { name: run.name("shared"), holders };
        let outcomes = Worker::measure(&competitor, &command).await;
        run.record_all("shared", &cases, &competitor, 0, outcomes);
    }
}

/// Runs the measurement inside the worker process. Returns one set of figures for all the
/// acquisitions, and another for all the releases.
pub async fn measure(store: &TestStore, name: &str, holders: Holders) -> Result<Vec<Figures>> {
    let proxy = store.proxy().context("needs a high-latency store")?;
    let library = Leaselock::open(Waiting::Default, store, TTL).await?;
    let store = library.store();
    // Warm up, because a handle's first acquisition also runs the store check.
    store.lock(format!("{name}-first")).acquire().await?.release().await?;
    let acquisitions = (0..TASKS).map(async |_| match holders {
        Holders::Readers => store.rwlock(name).reader().acquire().await,
        Holders::Permits => store.semaphore(name, TASKS).permits(1).acquire().await,
    });
    let (guards, acquired) = counted(&proxy, try_join_all(acquisitions)).await?;
    let releases = guards.into_iter().map(async |guard| guard.release().await);
    let (outcomes, mut released) = counted(&proxy, try_join_all(releases)).await?;
    // A release that keeps losing write races until its deadline ends up unconfirmed.
    let failed = outcomes.iter().filter(|outcome| **outcome != ReleaseOutcome::Released).count();
    released.insert("not_released".to_owned(), failed as f64);
    Ok(vec![acquired, released])
}

/// Runs `work`, and returns its result, its duration and the requests that went through `proxy`.
async fn counted<T>(
    proxy: &str,
    work: impl Future<Output = leaselock::Result<T>>,
) -> Result<(T, Figures)> {
    let before = Requests::through(proxy).await?;
    let began = clock::now();
    let result = work.await?;
    let mut figures = Figures::from([("time_s".to_owned(), clock::since(began).as_secs_f64())]);
    Requests::through(proxy).await?.since(&before).add_to(&mut figures, 1);
    Ok((result, figures))
}

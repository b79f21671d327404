//! Contenders that acquire and release locks in a loop.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::checker::Checker;
use crate::clock::{self, Nanos};
use crate::lock_client::LockClient;
use crate::requests::Requests;
use crate::results::Figures;
use crate::statistics::{jain, percentile};

/// How long a call of `lock` may last after the end, if it is not cancel-safe.
const GRACE_PERIOD: Nanos = 10_000_000_000;

/// The waiting times and requests of one contender.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Contender {
    /// The wait before each acquisition, in milliseconds.
    pub waits: Vec<f64>,
    /// The wait that the end of the measurement cut off, in milliseconds.
    pub unfinished_wait: f64,
    /// Its requests to the store, if they are counted.
    pub requests: Option<Requests>,
}

/// The time in which acquisitions count.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub from: Nanos,
    pub end: Nanos,
}

impl Window {
    pub fn from_now(length: Duration) -> Self {
        Self { from: clock::now(), end: clock::after(length) }
    }
}

/// Acquires and releases the lock until the end of `window`, and holds it for `hold` each time.
///
/// # Errors
/// With a checker: two contenders held the lock at once.
pub async fn contend(
    client: &dyn LockClient,
    name: &str,
    checker: Option<&Checker>,
    hold: Duration,
    window: Window,
) -> Result<Contender> {
    let mut contender = Contender::default();
    let Window { from, end } = window;
    let limit = if client.lock_is_cancel_safe() { end } else { end + GRACE_PERIOD };
    let mut before = None;
    while clock::now() < end {
        let began = clock::now();
        let mut locking = client.lock(name);
        let held = loop {
            tokio::select! {
                () = clock::sleep_until(from), if before.is_none() => {
                    before = Some(client.requests());
                }
                held = &mut locking => break Some(held?),
                () = clock::sleep_until(limit) => break None,
            }
        };
        drop(locking);
        // An acquisition after the end does not count: it would favour slow competitors.
        let now = clock::now();
        let waited = millis(now.min(end).saturating_sub(began));
        if now >= end {
            contender.unfinished_wait = waited;
        } else if now >= from {
            contender.waits.push(waited);
        }
        let Some(held) = held else { break };
        checker.map_or(Ok(()), Checker::enter)?;
        if now < end && !hold.is_zero() {
            tokio::time::sleep(hold).await;
        }
        checker.map_or(Ok(()), Checker::leave)?;
        held.unlock().await?;
    }
    let requests = client.requests().zip(before.flatten());
    contender.requests = requests.map(|(now, then)| now.since(&then));
    Ok(contender)
}

/// Acquires one lock per task, twice. After that all connections are open.
pub async fn warm_up(client: &dyn LockClient, tasks: usize, prefix: &str) -> Result<()> {
    let cycles = (0..tasks).map(|task| async move {
        for _ in 0..2 {
            client.lock(&format!("{prefix}-{task}")).await?.unlock().await?;
        }
        anyhow::Ok(())
    });
    try_join_all(cycles).await?;
    Ok(())
}

/// The locks that the tasks acquire.
#[derive(Clone, Copy)]
pub enum Locks<'a> {
    /// One lock for all tasks, with a checker.
    Shared(&'a str),
    /// One lock for each task. Their names begin with this prefix.
    PerTask(&'a str),
}

/// Measures `tasks` tasks of this process.
pub async fn tasks(
    client: &Arc<dyn LockClient>,
    tasks: usize,
    locks: Locks<'_>,
    length: Duration,
) -> Result<Figures> {
    let window = Window::from_now(length);
    let mut running = Vec::new();
    for task in 0..tasks {
        let client = Arc::clone(client);
        let (name, checker) = match locks {
            Locks::Shared(name) => (name.to_owned(), Some(Checker::of(name)?)),
            Locks::PerTask(prefix) => (format!("{prefix}-{task}"), None),
        };
        running.push(tokio::spawn(async move {
            contend(&*client, &name, checker.as_ref(), Duration::ZERO, window).await
        }));
    }
    let contenders: Result<Vec<Contender>> = try_join_all(running).await?.into_iter().collect();
    Ok(figures(&contenders?, length))
}

/// The figures of all contenders together.
pub fn figures(contenders: &[Contender], length: Duration) -> Figures {
    let waits = || contenders.iter().map(|contender| &contender.waits);
    let counts: Vec<f64> = waits().map(|waits| waits.len() as f64).collect();
    let all: Vec<f64> = waits().flatten().copied().collect();
    let unfinished = contenders.iter().map(|contender| contender.unfinished_wait);
    let longest = all.iter().copied().chain(unfinished).fold(0.0, f64::max);
    let figures = [
        ("rate_per_s", all.len() as f64 / length.as_secs_f64()),
        ("jain", jain(&counts)),
        ("wait_p50_ms", percentile(&all, 0.5)),
        ("wait_p99_ms", percentile(&all, 0.99)),
        ("wait_max_ms", longest),
    ];
    // JSON has no NaN.
    let finite = figures.into_iter().filter(|(_, value)| value.is_finite());
    finite.map(|(name, value)| (name.to_owned(), value)).collect()
}

fn millis(nanos: Nanos) -> f64 {
    nanos as f64 / 1e6
}

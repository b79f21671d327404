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

/// How long a `lock` call that isn't cancel-safe may keep running after the window ends.
const GRACE_PERIOD: Nanos = 10_000_000_000;

/// One contender's wait times and request counts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Contender {
    /// The wait before each acquisition, in milliseconds.
    pub waits: Vec<f64>,
    /// The wait that was still in progress when the measurement ended, in milliseconds.
    pub unfinished_wait: f64,
    /// The contender's store requests, if its client counts them.
    pub requests: Option<Requests>,
}

/// The period during which acquisitions are counted.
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

/// Acquires and releases the lock in a loop until `window` ends, holding it for `hold` each time.
///
/// # Errors
/// Fails if `checker` detects two contenders holding the lock at once.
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
        // Don't count an acquisition after the window ends, because that would favour slow
        // competitors.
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

/// Acquires and releases one lock per task, twice, so that all connections are open afterwards.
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

/// Which locks the tasks acquire.
#[derive(Clone, Copy)]
pub enum Locks<'a> {
    /// All tasks share this lock, and a `Checker` verifies mutual exclusion.
    Shared(&'a str),
    /// Each task has its own lock, whose name starts with this prefix.
    PerTask(&'a str),
}

/// Runs `tasks` contending tasks in this process for `length`, and returns their figures.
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

/// Computes the combined figures for all contenders.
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
    // Drop non-finite values, because JSON can't represent NaN.
    let finite = figures.into_iter().filter(|(_, value)| value.is_finite());
    finite.map(|(name, value)| (name.to_owned(), value)).collect()
}

fn millis(nanos: Nanos) -> f64 {
    nanos as f64 / 1e6
}

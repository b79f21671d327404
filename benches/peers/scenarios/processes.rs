//! Measures processes that contend for the same lock.

use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::try_join_all;

use crate::clock::{self, Nanos};
use crate::competitor::Competitor;
use crate::contention;
use crate::requests::Requests;
use crate::run::{Outcome, Run, TTL, rotated};
use crate::test_store::TestStore;
use crate::worker::{Command, Reply, Worker};

const PROCESSES: usize = 8;
/// The minimum warm-up. All processes start at the same time, so nothing is counted for this long,
/// or for a quarter of the window's length if that's longer.
const WARM_UP: Duration = Duration::from_secs(1);
const HOLD: Duration = Duration::from_millis(5);

pub async fn run(run: &mut Run) {
    let competitors = run.competitors();
    let case = format!("held {} ms", HOLD.as_millis());
    for round in 0..run.plan.long_rounds {
        for competitor in rotated(&competitors, round) {
            let name = run.name("processes");
            let outcome = measure(&competitor, &name, HOLD, run.plan.contention_window).await;
            run.record("processes", &case, &competitor, round, outcome);
        }
    }
}

pub async fn measure(
    competitor: &Competitor,
    name: &str,
    hold: Duration,
    length: Duration,
) -> Result<Outcome> {
    let mut workers = Worker::start_all(competitor, TTL, PROCESSES).await?;
    let proxy = competitor.store.as_ref().and_then(TestStore::proxy);
    let outcome = contend(&mut workers, name, hold, length, proxy).await?;
    try_join_all(workers.into_iter().map(Worker::end)).await?;
    Ok(outcome)
}

async fn contend(
    workers: &mut [Worker],
    name: &str,
    hold: Duration,
    length: Duration,
    proxy: Option<String>,
) -> Result<Outcome> {
    let begin = clock::after(Duration::from_millis(20));
    let from = begin + WARM_UP.max(length / 4).as_nanos() as u64;
    let end = from + length.as_nanos() as u64;
    let command = Command::Contend { name: name.to_owned(), hold, begin, from, end };
    try_join_all(workers.iter_mut().map(|worker| worker.send(&command))).await?;
    let replies = try_join_all(workers.iter_mut().map(Worker::reply));
    let (replies, proxied) = tokio::try_join!(replies, proxied_requests(proxy, from, end))?;
    let mut contenders = Vec::new();
    let mut requests = Some(Requests::default());
    for reply in replies {
        match reply {
            Reply::Contended { contender } => {
                requests =
                    requests.zip(contender.requests.as_ref()).map(|(sum, more)| sum.plus(more));
                contenders.push(contender);
            }
            other => bail!("expected the end of a contention, not {other:?}"),
        }
    }
    let mut figures = contention::figures(&contenders, length);
    let acquisitions: usize = contenders.iter().map(|contender| contender.waits.len()).sum();
    // Prefer the proxy's counts, which include retries made by layers below the client.
    if let Some(requests) = proxied.or(requests) {
        requests.add_to(&mut figures, acquisitions);
    }
    Ok(Outcome { figures, samples: Vec::new() })
}

/// Counts the requests that pass through `proxy` between `from` and `end`.
async fn proxied_requests(
    proxy: Option<String>,
    from: Nanos,
    end: Nanos,
) -> Result<Option<Requests>> {
    let Some(proxy) = proxy else { return Ok(None) };
    clock::sleep_until(from).await;
    let before = Requests::through(&proxy).await?;
    clock::sleep_until(end).await;
    Ok(Some(Requests::through(&proxy).await?.since(&before)))
}

//! The time from the death of a holder until the next process has acquired its lock.

use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::join_all;

use crate::clock::Nanos;
use crate::competitor::{Competitor, Kind};
use crate::run::{Outcome, Run};
use crate::test_store::TestStore;
use crate::worker::{Command, Reply, Worker};

/// ZooKeeper makes 4 s of this: its shortest session timeout is two ticks of 2 s.
const TTL: Duration = Duration::from_secs(3);

struct Takeover {
    acquired: Nanos,
    killed: Nanos,
    /// When the holder sent its last renewal, if that is known.
    renewed: Option<Nanos>,
}

pub async fn run(run: &mut Run) {
    let mut competitors = run.competitors(&[Kind::Leaselock, Kind::Newcomer], &TestStore::all());
    competitors.retain(Competitor::is_shared);
    for round in 0..run.plan.takeovers {
        let names: Vec<_> = competitors.iter().map(|_| run.name("takeover")).collect();
        // In parallel: they only wait, for seconds.
        let takeovers = competitors.iter().zip(&names).map(|(one, name)| measure(one, name));
        for (competitor, takeover) in competitors.iter().zip(join_all(takeovers).await) {
            let (kill, renewal) = ("from the kill", "from the last renewal");
            match takeover {
                Ok(takeover) => {
                    run.record("takeover", kill, competitor, round, Ok(takeover.after_kill()));
                    if let Some(outcome) = takeover.after_renewal() {
                        run.record("takeover", renewal, competitor, round, Ok(outcome));
                    }
                }
                Err(error) => run.record("takeover", kill, competitor, round, Err(error)),
            }
        }
    }
}

async fn measure(competitor: &Competitor, name: &str) -> Result<Takeover> {
    let lock = Command::Lock { name: name.to_owned() };
    let is_newcomer = competitor.kind == Kind::Newcomer;
    let holder_kind = if is_newcomer { Kind::Leaselock } else { competitor.kind };
    let holder = Competitor { kind: holder_kind, ..competitor.clone() };
    let mut holder = Worker::start(&holder, TTL).await?;
    holder.send(&lock).await?;
    let mut renewed = holder.locked().await?;
    holder.send(&Command::ReportRenewals).await?;
    let mut successor = Worker::start(competitor, TTL).await?;
    if !is_newcomer {
        successor.send(&lock).await?;
    }
    // A random time, independent of the renewals.
    let alive = TTL.mul_f64(0.3 + 0.5 * fastrand::f64());
    tokio::time::sleep(alive).await;
    let killed = holder.kill()?;
    if is_newcomer {
        successor.send(&lock).await?;
    }
    let mut is_known = false;
    while let Ok(reply) = holder.reply().await {
        match reply {
            Reply::Renewed { at } => (renewed, is_known) = (at, true),
            other => bail!("expected a renewal, not {other:?}"),
        }
    }
    let acquired = successor.locked().await?;
    successor.unlock().await?;
    successor.end().await?;
    Ok(Takeover { acquired, killed, renewed: is_known.then_some(renewed) })
}

impl Takeover {
    fn after_kill(&self) -> Outcome {
        sample(self.acquired.saturating_sub(self.killed))
    }

    fn after_renewal(&self) -> Option<Outcome> {
        self.renewed.map(|renewed| sample(self.acquired.saturating_sub(renewed)))
    }
}

fn sample(nanos: Nanos) -> Outcome {
    Outcome { samples: vec![nanos as f64 / 1e6], ..Outcome::default() }
}

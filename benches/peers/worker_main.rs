//! The main loop of a [worker](crate::worker) process, which reads commands and replies to each.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::checker::Checker;
use crate::clock;
use crate::competitor::Competitor;
use crate::contention::{Window, contend};
use crate::footprint;
use crate::lock_client::{HeldLock, LockClient};
use crate::scenarios::{in_memory, shared};
use crate::worker::{Command, Reply};

/// The worker process's entry point.
pub async fn main(competitor: &Competitor, ttl: Duration) -> Result<()> {
    let done = run(competitor, ttl).await;
    if let Err(error) = &done {
        write(&Reply::Failed { error: format!("{error:#}") })?;
    }
    done
}

async fn run(competitor: &Competitor, ttl: Duration) -> Result<()> {
    let client = competitor.open(ttl).await?;
    client.lock(&format!("ready/{}", fastrand::u64(..))).await?.unlock().await?;
    write(&Reply::Ready)?;
    let mut held = None;
    let mut commands = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = commands.next_line().await? {
        let command = serde_json::from_str(&line)?;
        write(&execute(command, competitor, ttl, &*client, &mut held).await?)?;
    }
    Ok(())
}

async fn execute(
    command: Command,
    competitor: &Competitor,
    ttl: Duration,
    client: &dyn LockClient,
    held: &mut Option<Box<dyn HeldLock>>,
) -> Result<Reply> {
    match command {
        Command::Contend { name, hold, begin, from, end } => {
            clock::sleep_until(begin).await;
            let checker = Checker::of(&name)?;
            let window = Window { from, end };
            let contender = contend(client, &name, Some(&checker), hold, window).await?;
            Ok(Reply::Contended { contender })
        }
        Command::Lock { name } => {
            *held = Some(client.lock(&name).await?);
            Ok(Reply::Locked { at: clock::now() })
        }
        Command::Unlock => {
            let held = held.take().context("no lock is held")?;
            let before = clock::now();
            held.unlock().await?;
            Ok(Reply::Unlocked { before })
        }
        Command::HoldMany { held_by, count, length } => {
            let store = competitor.store.as_ref().context("needs a store")?;
            Ok(Reply::HeldMany(footprint::measure(store, held_by, ttl, count, length).await?))
        }
        Command::Share { name, holders } => {
            let store = competitor.store.as_ref().context("needs a store")?;
            Ok(Reply::Measured(shared::measure(store, &name, holders).await?))
        }
        Command::TakeTurns { tasks, length } => {
            let measuring = tokio::task::spawn_blocking(move || in_memory::measure(tasks, length));
            Ok(Reply::Measured(vec![measuring.await??]))
        }
    }
}

fn write(reply: &Reply) -> Result<()> {
    use std::io::Write;
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(reply)?)?;
    Ok(out.flush()?)
}

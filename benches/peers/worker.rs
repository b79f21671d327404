//! Runs a contender in its own process. `peers measure` starts this program again as
//! `peers worker …`, and the two communicate in JSON lines.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use crate::clock::{self, Nanos};
use crate::competitor::Competitor;
use crate::contention::Contender;
use crate::footprint::{Footprint, HeldBy};
use crate::results::Figures;
use crate::run::{Outcome, TTL};

/// Must be longer than any command takes. The longest is contention on GCS, which runs for 225 s.
const REPLY_TIMEOUT: Duration = Duration::from_secs(360);

/// A message to a worker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Acquire and release the lock in a loop from `begin` to `end`, counting only the acquisitions
    /// after `from`.
    Contend { name: String, hold: Duration, begin: Nanos, from: Nanos, end: Nanos },
    /// Acquire the lock and keep it.
    Lock { name: String },
    /// Release the lock taken by `Lock`.
    Unlock,
    /// Hold many locks at once.
    HoldMany { held_by: HeldBy, count: usize, length: Duration },
    /// Have many tasks acquire one lock together, and then release it.
    Share { name: String, holders: Holders },
    /// Have tasks take turns with one lock in an in-memory store.
    TakeTurns { tasks: usize, length: Duration },
}

/// How the tasks share a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Holders {
    Readers,
    Permits,
}

/// A message from a worker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The worker is connected, and has acquired and released a lock once.
    Ready,
    Contended {
        contender: Contender,
    },
    Locked {
        at: Nanos,
    },
    /// The lock was released. `before` is the time just before the release.
    Unlocked {
        before: Nanos,
    },
    HeldMany(Footprint),
    /// The figures for each case.
    Measured(Vec<Figures>),
    Failed {
        error: String,
    },
}

/// A handle to a worker process. Dropping it kills the process.
pub struct Worker {
    child: Child,
    commands: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    /// Starts a worker and waits until it is ready.
    pub async fn start(competitor: &Competitor, ttl: Duration) -> Result<Self> {
        Self::start_ranked(competitor, ttl, 0, 1).await
    }

    /// Starts a worker, has it run the measurement in `command` on its own, and returns the outcome
    /// of each case.
    pub async fn measure(competitor: &Competitor, command: &Command) -> Result<Vec<Outcome>> {
        let mut worker = Self::start(competitor, TTL).await?;
        worker.send(command).await?;
        let outcome = |figures| Outcome { figures, samples: Vec::new() };
        match worker.reply().await? {
            Reply::Measured(cases) => Ok(cases.into_iter().map(outcome).collect()),
            other => bail!("expected figures, not {other:?}"),
        }
    }

    /// Starts workers that will contend for the same locks.
    pub async fn start_all(
        competitor: &Competitor,
        ttl: Duration,
        count: usize,
    ) -> Result<Vec<Self>> {
        let start = |rank| Self::start_ranked(competitor, ttl, rank, count);
        try_join_all((0..count).map(start)).await
    }

    async fn start_ranked(
        competitor: &Competitor,
        ttl: Duration,
        rank: usize,
        count: usize,
    ) -> Result<Self> {
        let mut child = tokio::process::Command::new(std::env::current_exe()?)
            .args(["worker", &competitor.to_string(), &ttl.as_millis().to_string()])
            .env("PEERS_RANK", format!("{rank}/{count}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let commands = child.stdin.take().context("has standard input")?;
        let replies = child.stdout.take().context("has standard output")?;
        let mut worker = Self { child, commands, replies: BufReader::new(replies).lines() };
        match worker.reply().await? {
            Reply::Ready => Ok(worker),
            other => bail!("expected ready, not {other:?}"),
        }
    }

    pub async fn send(&mut self, command: &Command) -> Result<()> {
        let mut line = serde_json::to_vec(command)?;
        line.push(b'\n');
        Ok(self.commands.write_all(&line).await?)
    }

    pub async fn reply(&mut self) -> Result<Reply> {
        let line = tokio::time::timeout(REPLY_TIMEOUT, self.replies.next_line()).await;
        let line = line.context("a worker does not reply")??.context("a worker has ended")?;
        match serde_json::from_str(&line)? {
            Reply::Failed { error } => bail!("{error}"),
            reply => Ok(reply),
        }
    }

    /// Waits for the worker to acquire the lock, and returns the time at which it did.
    pub async fn locked(&mut self) -> Result<Nanos> {
        match self.reply().await? {
            Reply::Locked { at } => Ok(at),
            other => bail!("expected locked, not {other:?}"),
        }
    }

    /// Tells the worker to release the lock, and returns the time just before the release.
    pub async fn unlock(&mut self) -> Result<Nanos> {
        self.send(&Command::Unlock).await?;
        match self.reply().await? {
            Reply::Unlocked { before } => Ok(before),
            other => bail!("expected unlocked, not {other:?}"),
        }
    }

    /// Sends SIGKILL, and returns the time just before the signal was sent.
    pub fn kill(&mut self) -> Result<Nanos> {
        let at = clock::now();
        self.child.start_kill()?;
        Ok(at)
    }

    /// Closes the worker's stdin, and waits up to 5 s for it to exit.
    pub async fn end(self) -> Result<()> {
        let Self { mut child, commands, .. } = self;
        drop(commands);
        let _ = tokio::time::timeout(Duration::from_secs(5), child.wait()).await;
        Ok(())
    }
}

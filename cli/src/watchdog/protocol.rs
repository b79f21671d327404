//! Messages between `leaselock` and its watchdog: lines of JSON in two pipes.

use std::io::{self, PipeReader, PipeWriter, Write};

use leaselock::HolderId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;

use crate::sys::process::{ChildStatus, Environment};
use crate::watchdog::deadlines::SignalDeadlines;

/// From `leaselock` to the watchdog.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWatchdog {
    Start {
        environment: Environment,
        gets_terminal: bool,
        times: SignalDeadlines,
    },
    /// The lease was renewed or lost.
    Times(SignalDeadlines),
    /// The entries on record that the watchdog frees if `leaselock` dies.
    Holders(Vec<HolderId>),
    /// A signal to pass on.
    Signal(i32),
}

/// From the watchdog to `leaselock`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FromWatchdog {
    /// CMD has this number. Its exec may still fail.
    Forked(i32),
    NotStarted {
        code: u8,
        message: String,
    },
    /// CMD was stopped by this signal.
    Suspended(i32),
    /// The tree waits for a renewal.
    Paused,
    Resumed,
    /// The tree must end because of the lease.
    Stopping,
    /// A message for the user.
    Warning(String),
    /// CMD has ended, and all its processes that can be stopped.
    Ended(ChildStatus),
}

pub(crate) fn send(mut pipe: &PipeWriter, message: &impl Serialize) {
    if let Ok(line) = serde_json::to_string(message) {
        // An error means that the other process is dead. The receiver reports that.
        let _ = pipe.write_all((line + "\n").as_bytes());
    }
}

#[derive(Debug)]
pub(crate) struct Receiver(Lines<BufReader<pipe::Receiver>>);

impl Receiver {
    /// Call it within the runtime.
    pub(crate) fn new(pipe: &PipeReader) -> io::Result<Self> {
        Ok(Self(BufReader::new(pipe::Receiver::from_owned_fd(pipe.try_clone()?.into())?).lines()))
    }

    /// `None` after the death of the other process. Cancel safe.
    pub(crate) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

//! The messages between the supervisor and its watchdog: lines of JSON, in one pipe each way.
//!
//! For each child, the supervisor sends [`ToWatchdog::Start`], and the watchdog's last answer is
//! [`FromWatchdog::NotStarted`] or [`FromWatchdog::Ended`]. No message is acknowledged, and none
//! says goodbye: the end of a pipe means that the other process has died. The watchdog is a fork of
//! the supervisor, so both always have the same version, and the format may change freely.
//!
//! The workers of `each` talk to their parent in the same way.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::marker::PhantomData;

use leaselock::HolderId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;

use crate::sys::process::{ChildStatus, Environment};
use crate::watchdog::deadlines::SignalDeadlines;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWatchdog {
    /// From now on, the lock and the command are those of this item of `each`.
    Item(Item),
    /// The lock is held: start the child.
    Start {
        environment: Environment,
        /// Whether the child starts in the foreground of the terminal.
        gets_terminal: bool,
        deadlines: SignalDeadlines,
    },
    /// The lease was renewed or lost, so these deadlines replace the previous ones.
    Deadlines(SignalDeadlines),
    /// The entries and tickets that the watchdog removes from the store if the supervisor dies.
    /// This replaces the previous list.
    Holders(Vec<HolderId>),
    /// The tickets that the watchdog removes if the supervisor dies while it waits for the lock.
    /// This replaces the previous list, and `Start` empties it.
    Tickets(Vec<HolderId>),
    /// Forward this signal to the child.
    Signal(i32),
}

/// One run of an item of `each`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) text: String,
    pub(crate) key: String,
    /// The user's command with the item in it.
    pub(crate) command: Vec<OsString>,
    /// Tells this run from the others of its worker.
    pub(crate) number: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FromWatchdog {
    /// The child has this pid, which is also the id of its process group. Its exec may still fail.
    Forked(i32),
    /// The child could not be started, and the supervisor should exit with this error.
    NotStarted { code: u8, message: String },
    /// The child was stopped by this signal of job control, for example after ^Z.
    Suspended(i32),
    /// No renewal came in time, so the watchdog has stopped the tree until one does.
    Paused,
    /// A renewal has ended the pause.
    Resumed,
    /// The watchdog has begun to end the tree because of the lease. No renewal will change that.
    Stopping,
    /// The child has ended, and left processes in its session. The watchdog ends them if it may.
    LeftWorkBehind,
    /// A message for the user.
    Warning(String),
    /// The child has ended, and so have all its descendants that the watchdog can and may stop.
    Ended(ChildStatus),
}

/// Writes one message. It blocks while the pipe is full.
pub(crate) fn send(mut pipe: &PipeWriter, message: &impl Serialize) {
    // Only defensive: our messages are plain data, which always serializes.
    if let Ok(line) = serde_json::to_string(message) {
        // An error means that the other process is dead. We learn that from our own `Receiver`, so
        // that there is one place to handle it.
        let _ = pipe.write_all((line + "\n").as_bytes());
    }
}

/// Reads messages of type `T` from a pipe.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    lines: Lines<BufReader<pipe::Receiver>>,
    message: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Receiver<T> {
    /// Registers a duplicate of `pipe` with the runtime, so it must be called within one.
    pub(crate) fn new(pipe: &PipeReader) -> io::Result<Self> {
        let pipe = pipe::Receiver::from_owned_fd(pipe.try_clone()?.into())?;
        Ok(Self { lines: BufReader::new(pipe).lines(), message: PhantomData })
    }

    /// Returns the next message, or `None` if the other process has died. A line that does not
    /// parse counts as its death too, since it may have been killed in the middle of a write.
    ///
    /// # Cancel safety
    /// No message is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<T> {
        let Ok(Some(line)) = self.lines.next_line().await else { return None };
        serde_json::from_str(&line).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_arrive_in_order_until_the_sender_dies() {
        let (reader, writer) = io::pipe().unwrap();
        let mut receiver = Receiver::new(&reader).unwrap();

        send(&writer, &FromWatchdog::Warning("two\nlines".to_owned()));
        send(&writer, &FromWatchdog::Ended(ChildStatus::Exited(3)));
        drop(writer);

        assert_eq!(receiver.next().await, Some(FromWatchdog::Warning("two\nlines".to_owned())));
        assert_eq!(receiver.next().await, Some(FromWatchdog::Ended(ChildStatus::Exited(3))));
        assert_eq!(receiver.next().await, None);
    }

    #[tokio::test]
    async fn half_a_message_means_that_the_sender_has_died() {
        let (reader, mut writer) = io::pipe().unwrap();
        let mut receiver = Receiver::<FromWatchdog>::new(&reader).unwrap();

        writer.write_all(br#"{"Forked":12"#).unwrap();
        drop(writer);

        assert_eq!(receiver.next().await, None);
    }
}

//! The faults of a run: what goes wrong, and when.
//!
//! A fault occurs at a fixed time, or is tied to a certain request of a process, so that it can hit
//! a moment as short as a write in flight. All faults are drawn before the run begins. They form an
//! explicit list, so that shrinking can remove them one by one.

use std::fmt;
use std::time::Duration;

use crate::clock::Time;

/// One fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) time: FaultTime,
    pub(crate) kind: FaultKind,
}

/// Time of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultTime {
    /// At this time.
    At(Time),
    /// This long after a process's write number `nth`, counted from zero, has been applied.
    Applied { process: usize, nth: u64, after: Duration },
    /// Together with a process's write number `nth`, counted from zero.
    Write { process: usize, nth: u64 },
    /// Together with a process's read number `nth`, counted from zero.
    Read { process: usize, nth: u64 },
    /// When a process begins its attempt number `nth` at the items of a batch, counted from zero.
    Attempt { process: usize, nth: u64 },
}

/// Kind of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultKind {
    /// The process dies. With `restart`, it starts again after that time.
    Crash { process: usize, restart: Option<Duration> },
    /// The process is paused. Its clocks continue.
    Pause { process: usize, length: Duration },
    /// The host is frozen. Its monotonic clock stops, and its wall clock catches up.
    Freeze { process: usize, length: Duration },
    /// The process's wall clock jumps, by this many microseconds.
    Jump { process: usize, micros: i64 },
    /// The process shuts its stores down and ends. It starts again after `restart`.
    ShutDown { process: usize, restart: Duration },
    /// A person deletes a record.
    Delete { lock: usize },
    /// This process prunes the store.
    Prune { process: usize },
    /// An operator breaks a lease, from this process.
    Break { process: usize, lock: usize, force: bool },
    /// An operator forgets the key with this number, from this process.
    Forget { process: usize, lock: usize },
    /// The network is faulty for one process, or for all.
    Network { process: Option<usize>, length: Duration, network_faults: NetworkFaults },
    /// As `Network`, but only for some requests.
    Targeted {
        process: Option<usize>,
        target: Target,
        length: Duration,
        network_faults: NetworkFaults,
    },
    /// One request has a fault.
    Request(RequestFault),
}

/// The requests that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Everything,
    /// Those for this member store of the quorum.
    QuorumStore(usize),
    /// The writes of the record of the lock with this name.
    WritesOf(&'static str),
    /// The writes of the fenced table.
    TableWrites,
    /// All requests in the folders of the queues.
    Queues,
    /// The listings of those folders, and of a batch.
    Listings,
    /// The deletions in those folders.
    Deletions,
}

/// Network faults, as they affect every request in a window of time. Numbers are percentages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkFaults {
    /// All requests and answers are lost.
    Cut,
    /// Requests arrive, but all answers are lost.
    Mute,
    /// The store refuses requests with 429 or 503.
    Storm(u32),
    /// The store denies access.
    Denied,
    /// The store applies requests, but some answers turn into 5xx.
    Flaky(u32),
    /// Requests arrive later, by up to this time.
    Slow(Duration),
    /// Answers arrive later, by up to this time.
    SlowAnswers(Duration),
    /// Some requests are sent twice on the way.
    Twice(u32),
    /// Listings are wrong.
    Listings(ListingFault),
}

/// Fault of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestFault {
    /// The request is lost.
    Lost,
    /// The request arrives, and its answer is lost.
    Unanswered,
    /// The request arrives later by this time.
    Late(Duration),
    /// The answer arrives later by this time.
    SlowAnswer(Duration),
    /// The request fails, and the store does not apply it.
    Before(Failure),
    /// The store applies the request, but the process receives this failure.
    After(Failure),
    /// The process receives a failure at once. The request still arrives, later by this time.
    Ghost(Failure, Duration),
    /// The request arrives twice. The answer is about the second copy, or about the first.
    Twice { apart: Duration, second: bool },
}

/// Failure that a process receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// 429, 5xx or a reset connection.
    Generic,
    /// 409, as `object_store` reports it.
    Exists,
    /// 412.
    Precondition,
    /// 403.
    Denied,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time {
            FaultTime::At(at) => write!(f, "at {:.3} s: ", at.as_secs_f64())?,
            FaultTime::Applied { process, nth, after } => {
                write!(
                    f,
                    "{:.3} s after p{process}'s write {nth} was applied: ",
                    after.as_secs_f64()
                )?;
            }
            FaultTime::Write { process, nth } => write!(f, "p{process}'s write {nth}: ")?,
            FaultTime::Attempt { process, nth } => write!(f, "p{process}'s attempt {nth}: ")?,
            FaultTime::Read { process, nth } => write!(f, "p{process}'s read {nth}: ")?,
        }
        match self.kind {
            FaultKind::Request(fate) => write!(f, "{fate:?}"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// Whether the operator at this process frees locks at once, without a wait for their holders.
pub(crate) fn breaks_now(process: usize) -> bool {
    process % 2 == 1
}

/// The way in which a listing of a queue or a batch is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListingFault {
    /// It shows the folder as it was this long ago.
    Stale(Duration),
    /// It leaves out this percentage of the objects.
    Incomplete(u32),
}

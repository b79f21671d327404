//! A run's faults: what goes wrong, and when.
//!
//! A fault either occurs at a fixed time or is tied to one of a process's requests, which lets it
//! hit a window as short as a write in flight. All faults are drawn before the run begins. They
//! form an explicit list, so that shrinking can remove them one by one.

use std::fmt;
use std::time::Duration;

use crate::clock::Time;

/// A scheduled fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) time: FaultTime,
    pub(crate) kind: FaultKind,
}

/// When a fault occurs. Each `nth` counts from zero.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultTime {
    /// At a fixed time.
    At(Time),
    /// A delay of `after` from when the process's `nth` write is applied.
    Applied { process: usize, nth: u64, after: Duration },
    /// On the process's `nth` write.
    Write { process: usize, nth: u64 },
    /// On the process's `nth` read.
    Read { process: usize, nth: u64 },
    /// When the process starts its `nth` attempt at a batch item.
    Attempt { process: usize, nth: u64 },
}

/// What goes wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultKind {
    /// The process dies. If `restart` is set, it starts again after that delay.
    Crash { process: usize, restart: Option<Duration> },
    /// The process is paused. Its clocks keep running.
    Pause { process: usize, length: Duration },
    /// The host is frozen. Its monotonic clock stops, and its wall clock catches up.
    Freeze { process: usize, length: Duration },
    /// The process's wall clock jumps by `micros`.
    Jump { process: usize, micros: i64 },
    /// The process shuts down its stores and exits. It starts again after `restart`.
    ShutDown { process: usize, restart: Duration },
    /// A record is deleted by hand.
    Delete { lock: usize },
    /// This process prunes the store.
    Prune { process: usize },
    /// An operator in this process breaks a lease.
    Break { process: usize, lock: usize, force: bool },
    /// An operator in this process forgets the key at index `lock`.
    Forget { process: usize, lock: usize },
    /// An operator in this process repairs the key at index `lock`, and takes `prompt` to confirm.
    Repair { process: usize, lock: usize, kind: RepairKind, prompt: Duration },
    /// The network is faulty for one process, or for all if `process` is `None`.
    Network { process: Option<usize>, length: Duration, network_faults: NetworkFaults },
    /// Like `Network`, but only for the requests in `target`.
    Targeted {
        process: Option<usize>,
        target: Target,
        length: Duration,
        network_faults: NetworkFaults,
    },
    /// One request has a fault.
    Request(RequestFault),
}

/// What an operator asks of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepairKind {
    /// Forgets the key by its name.
    Key,
    /// Forgets the key's folder, which has no other key.
    Folder,
    /// Forgets the job by its name, and sets its cursor, which 0 clears.
    Cursor(u64),
}

/// The requests that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Everything,
    /// Requests to this member store of the quorum.
    QuorumStore(usize),
    /// Writes to the record of the lock with this name.
    WritesOf(&'static str),
    /// Writes to the fenced table.
    TableWrites,
    /// All requests in queue folders.
    Queues,
    /// Listings of queue folders and of a batch.
    Listings,
    /// Deletes in queue folders.
    Deletions,
}

/// A network fault that applies to all requests in a time window. Integers are percentages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkFaults {
    /// All requests and responses are lost.
    Cut,
    /// Requests arrive, but all responses are lost.
    Mute,
    /// The store rejects requests with 429 or 503.
    Storm(u32),
    /// The store denies access.
    Denied,
    /// The store applies requests, but some responses turn into 5xx errors.
    Flaky(u32),
    /// Requests are delayed by up to this long.
    Slow(Duration),
    /// Responses are delayed by up to this long.
    SlowAnswers(Duration),
    /// Some requests are duplicated in transit.
    Twice(u32),
    /// Listings are wrong.
    Listings(ListingFault),
}

/// A fault that affects a single request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestFault {
    /// The request is lost.
    Lost,
    /// The request arrives, but its response is lost.
    Unanswered,
    /// The request is delayed by this long.
    Late(Duration),
    /// The response is delayed by this long.
    SlowAnswer(Duration),
    /// The request fails, and the store does not apply it.
    Before(Failure),
    /// The store applies the request, but the process receives this failure.
    After(Failure),
    /// The process receives a failure straight away, but the request still arrives after this
    /// delay.
    Ghost(Failure, Duration),
    /// The request arrives twice. The response is for the second copy if `second` is set, and
    /// otherwise for the first.
    Twice { apart: Duration, second: bool },
}

/// An error that a process receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// 429, 5xx or a connection reset.
    Generic,
    /// 409 (already exists), as `object_store` reports it.
    Exists,
    /// 412 (precondition failed).
    Precondition,
    /// 403 (permission denied).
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
            FaultKind::Request(fault) => write!(f, "{fault:?}"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// Whether this process's operator frees locks immediately, without waiting for their holders.
pub(crate) fn breaks_now(process: usize) -> bool {
    process % 2 == 1
}

/// How a listing of a queue or a batch is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListingFault {
    /// The listing shows the folder as it was this long ago.
    Stale(Duration),
    /// The listing omits this percentage of the objects.
    Incomplete(u32),
}

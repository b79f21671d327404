//! Whether a job has succeeded recently: see [`Store::check`](crate::Store::check).
//!
//! A success is dated by the store's clock. By that of its host, one that is a year ahead would keep
//! the check content for a year.

use std::fmt;
use std::time::{Duration, SystemTime};

use leaselock::clock::WallTime;
use leaselock::inspect::{EndReason, HolderInfo, Kind, LockInfo, LockState, PastHolder};
use leaselock::{Error, ErrorKind, Result, Store};
use serde::Serialize;

use crate::recipes::each::{BatchState, Each, Summary};
use crate::recipes::json::{ms, rfc3339_or_null};
use crate::recipes::readable::inspect_readable;

/// How far a host's date may be from the store's without any clock being wrong. The dates of buckets have
/// whole seconds, and lag by a few.
const USUAL_SKEW: Duration = Duration::from_secs(10);

/// A question about one job. Make one with [`Store::check`](crate::Store::check).
#[derive(Clone)]
#[must_use = "`succeeded_within` asks the question"]
pub struct Check {
    store: Store,
    name: String,
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The answer to a [`Check`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
#[must_use = "`is_ok` says whether the job has succeeded in time"]
pub struct Verdict {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The kind of the record that was judged; `None` if the job has never started.
    pub kind: Option<Kind>,
    /// The present state, which is [`Held`](LockState::Held) while the job runs.
    pub state: LockState,
    /// Whether the job has succeeded in time.
    #[serde(rename = "ok")]
    pub is_ok: bool,
    /// The greatest age of a success that was asked for.
    #[serde(rename = "within_ms", serialize_with = "ms")]
    pub within: Duration,
    /// The end of the last success that counts, by the store's clock if it dates its objects.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub succeeded_at: Option<SystemTime>,
    /// How long ago that was, by the store's clock if it tells the time, and otherwise by ours.
    #[serde(rename = "age_ms", serialize_with = "ms")]
    pub age: Option<Duration>,
    /// That success, as the history has it.
    pub last_success: Option<PastHolder>,
    /// The last hold that went wrong, before or after that success.
    pub last_failure: Option<PastHolder>,
    /// The present holders, which tell a running job from a paused one.
    #[serde(skip)]
    pub holders: Vec<HolderInfo>,
    /// A sentence about the host of that success, if its clock was wrong.
    pub warning: Option<String>,
    /// How the job stands, if it is a batch of [`each`](crate::each). It succeeds when its list becomes
    /// complete, and has neither holders nor a history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<Summary>,
}

impl Check {
    pub(crate) fn new(store: Store, name: String) -> Self {
        Self { store, name }
    }

    /// Finds out whether the job has succeeded within the last `within`. It reads one record, or
    /// two if there is no lock or key of that name, and writes nothing.
    ///
    /// # Errors
    /// A job that is late is no error: look at [`Verdict::is_ok`].
    /// - [`InvalidName`](ErrorKind::InvalidName), or [`InvalidOptions`](ErrorKind::InvalidOptions) if
    ///   `within` is zero.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord), or an error of the store.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn succeeded_within(&self, within: Duration) -> Result<Verdict> {
        if within.is_zero() {
            let message = "no job can have succeeded within a time of zero";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        let info = inspect_readable(&self.store.lock(&self.name)).await?;
        let now = self.store.time_of_read(&info).await?;
        let mut verdict = judge(&info, within, now.into());
        if info.state == LockState::Absent
            && let Some(batch) = self.batch().await?
        {
            verdict.judge_batch(batch, now);
        }
        Ok(verdict)
    }

    async fn batch(&self) -> Result<Option<Summary>> {
        match Each::new(self.store.clone(), self.name.clone()).inspect().await {
            // The name is too long to be a prefix.
            Err(error) if error.kind() == ErrorKind::InvalidName => Ok(None),
            outcome => outcome,
        }
    }
}

impl Verdict {
    fn judge_batch(&mut self, batch: Summary, now: SystemTime) {
        self.kind = Some(Kind::Once);
        self.state = match batch.state {
            BatchState::Complete => LockState::Done,
            BatchState::Failed => LockState::Failed,
            BatchState::Unfinished => LockState::Free,
        };
        self.succeeded_at = batch.completed_at;
        self.age = batch.completed_at.map(|at| now.duration_since(at).unwrap_or_default());
        self.is_ok = self.age.is_some_and(|age| age <= self.within);
        self.batch = Some(batch);
    }
}

fn judge(info: &LockInfo, within: Duration, now: WallTime) -> Verdict {
    // If we have had to use our own clock, it may be behind.
    let now = info.last_modified.map_or(now, |written| now.max(written.into()));

    let success = info.history.iter().rfind(|hold| {
        let is_success = info.kind.is_some_and(|kind| hold.ended.is_success_of(kind));
        is_success && !is_forgotten(info, hold)
    });

    // A store without dates leaves us with the host's, which some platform may be unable to show.
    let at =
        success.map(|hold| WallTime::from(hold.ended_at()).min(now).max(WallTime::from_micros(0)));
    let age = at.map(|at| now.since(at));
    Verdict {
        name: info.name.clone(),
        kind: info.kind,
        state: info.state,
        is_ok: age.is_some_and(|age| age <= within),
        within,
        succeeded_at: at.map(SystemTime::from),
        age,
        last_success: success.cloned(),
        last_failure: info.last_failure().cloned(),
        holders: info.holders.clone(),
        warning: success.and_then(describe_wrong_clock),
        batch: None,
    }
}

/// Whether an operator has erased this `success`.
fn is_forgotten(info: &LockInfo, success: &PastHolder) -> bool {
    info.history.iter().any(|it| it.token == success.token && it.ended == EndReason::Forgotten)
}

/// Says by how much the clock of the host that has ended `hold` was wrong, unless it was about right.
fn describe_wrong_clock(hold: &PastHolder) -> Option<String> {
    let (by_host, by_store) = (WallTime::from(hold.to), WallTime::from(hold.ended_at()));
    let (error, direction) = if by_host > by_store {
        (by_host.since(by_store), "ahead of")
    } else {
        (by_store.since(by_host), "behind")
    };
    if error <= USUAL_SKEW {
        return None;
    }
    let (host, seconds) = (&hold.owner.host, error.as_secs());
    Some(format!("the clock of {host:?} was {seconds} s {direction} the store's"))
}

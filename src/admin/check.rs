//! Whether a job has succeeded recently: see [`Store::check`](crate::Store::check).
//!
//! # Wrong clocks
//!
//! A success is dated by the clock of the host that ran the job, and one that is a year ahead would
//! keep the check content for a year. So the date is compared with the store's time of the record's
//! last write:
//!
//! - If the same host has made that write, the difference shows how far ahead its clock is, and the
//!   date is corrected by as much.
//! - Otherwise a success does not count if it is dated after that write, or after a run that followed
//!   it. It could have any age, because each later failure rewrites the record.
//!
//! A clock that is behind can only make the check fail.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::try_join;
use serde::Serialize;

use crate::driver::client::Client;
use crate::inspect::{Kind, LockInfo, LockState, PastHolder};
use crate::record::{is_forgotten, ms, rfc3339_or_null};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::time::WallTime;

/// How far a date may be ahead of the store's without any clock being wrong. The dates of buckets have
/// whole seconds, and lag by a few.
const USUAL_SKEW: Duration = Duration::from_secs(10);

/// A question about one job. Make one with [`Store::check`](crate::Store::check).
#[derive(Clone)]
#[must_use = "`succeeded_within` asks the question"]
pub struct Check {
    client: Arc<Client>,
    name: String,
    /// `None` is either the lock or the key.
    kind: Option<Kind>,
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
    /// The end of the last success that counts, corrected if its host's clock is ahead.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub succeeded_at: Option<SystemTime>,
    /// How long ago that was, by the store's clock if it tells the time, and otherwise by ours.
    #[serde(rename = "age_ms", serialize_with = "ms")]
    pub age: Option<Duration>,
    /// That success, as the history has it.
    pub last_success: Option<PastHolder>,
    /// The last hold that went wrong, before or after that success.
    pub last_failure: Option<PastHolder>,
    /// A sentence about a clock that is wrong, if the record shows one.
    pub warning: Option<String>,
}

impl Check {
    pub(crate) fn new(client: Arc<Client>, name: String) -> Self {
        Self { client, name, kind: None }
    }

    /// Asks only about the lock of this name.
    pub fn only_lock(mut self) -> Self {
        self.kind = Some(Kind::Lock);
        self
    }

    /// Asks only about the work that runs [once](crate::Store::once) under this name.
    pub fn only_once(mut self) -> Self {
        self.kind = Some(Kind::Once);
        self
    }

    /// Finds out whether the job has succeeded within the last `within`. It reads two records, and
    /// writes nothing.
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
        let info = match self.kind {
            Some(kind) => self.read(kind).await?,
            None => {
                let (lock, key) = try_join(self.read(Kind::Lock), self.read(Kind::Once)).await?;
                // A job that has changed from one to the other has left the old record behind.
                let recency = |info: &LockInfo| (info.kind.is_some(), info.last_modified);
                if recency(&lock) > recency(&key) { lock } else { key }
            }
        };

        let now = match info.read_at {
            Some(now) => now,
            None => self.client.time_for_readers().await?,
        };
        Ok(judge(&info, within, now))
    }

    async fn read(&self, kind: Kind) -> Result<LockInfo> {
        let info = self.client.inspect(kind, &self.name).await?;
        match &info.problem {
            None => Ok(info),
            Some(problem) => {
                let message = format!("the record of {:?} is unreadable: {problem}", self.name);
                Err(Error::new(ErrorKind::UnreadableRecord, message))
            }
        }
    }
}

fn judge(info: &LockInfo, within: Duration, now: WallTime) -> Verdict {
    let written = info.last_modified.map_or(now, WallTime::from);
    // If we have had to use our own clock, it may be behind.
    let now = now.max(written);
    // A few minutes should not fail a check that allows a day.
    let tolerance = (within / 10).max(USUAL_SKEW);

    let mut found = None;
    let mut warning = None;
    for (index, hold) in info.history.iter().enumerate().rev() {
        let later = &info.history[index + 1..];
        let is_success = info.kind.is_some_and(|kind| hold.ended.is_success_of(kind));
        if !is_success || is_forgotten(hold.token, later.iter().map(|it| (it.token, &it.ended))) {
            continue;
        }

        let host = &hold.owner.host;
        let dated = WallTime::from(hold.to);
        let ahead = info.last_date_by(host).map(|date| date.since(written)).unwrap_or_default();
        if ahead > USUAL_SKEW {
            let seconds = ahead.as_secs();
            warning.get_or_insert(format!(
                "the clock of {host:?} is {seconds} s ahead of the store's"
            ));
            found = Some((hold, dated.minus(ahead)));
            break;
        }

        let at_latest = later.iter().map(|it| WallTime::from(it.to)).fold(written, WallTime::min);
        if dated.since(at_latest) <= tolerance {
            found = Some((hold, dated));
            break;
        }
        warning.get_or_insert(format!(
            "a success on {host:?} does not count, because it is dated {} s after something that \
             happened later: check the clocks of the hosts",
            dated.since(at_latest).as_secs()
        ));
    }

    // A correction of centuries must not lead to a time that some platform cannot show.
    let at = found.map(|(_, at)| at.min(now).max(WallTime::from_micros(0)));
    let age = at.map(|at| now.since(at));
    Verdict {
        name: info.name.clone(),
        kind: info.kind,
        state: info.state,
        is_ok: age.is_some_and(|age| age <= within),
        within,
        succeeded_at: at.map(SystemTime::from),
        age,
        last_success: found.map(|(hold, _)| hold.clone()),
        last_failure: info.last_failure().cloned(),
        warning,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::{EndReason, Owner};
    use crate::types::holder::HolderId;
    use crate::types::token::FencingToken;

    const HOUR: Duration = Duration::from_secs(3600);
    const YEAR: u32 = 365 * 24;

    fn at(hours: u32) -> WallTime {
        WallTime::from_micros(1_795_000_000_000_000).plus(HOUR * hours)
    }

    /// Judges a lock with these holds, each by its host and its date, at the hour `now`.
    fn verdict(holds: &[(&str, u32, EndReason)], written: u32, now: u32) -> Verdict {
        let past = |(host, date, ended): &(&str, u32, EndReason)| PastHolder {
            id: HolderId::from_random(1),
            token: FencingToken::ZERO,
            owner: Owner { host: (*host).to_owned(), ..Owner::default() },
            from: at(*date).into(),
            to: at(*date).into(),
            ended: ended.clone(),
            by: None,
            reason: None,
            shards: Vec::new(),
        };
        let info = LockInfo {
            kind: Some(Kind::Lock),
            history: holds.iter().map(past).collect(),
            last_modified: Some(at(written).into()),
            ..LockInfo::default()
        };
        judge(&info, 26 * HOUR, at(now))
    }

    #[test]
    fn date_is_corrected_by_the_last_write_of_its_host() {
        let success = ("ahead", YEAR, EndReason::Released);
        let alone = std::slice::from_ref(&success);
        assert!(verdict(alone, 0, 26).is_ok);
        assert!(!verdict(alone, 0, 27).is_ok);

        let after_failure = verdict(&[success, ("ahead", YEAR + 48, EndReason::Failed)], 48, 49);
        assert_eq!((after_failure.is_ok, after_failure.age), (false, Some(49 * HOUR)));
        assert!(after_failure.warning.unwrap().contains("ahead of the store's"));
    }

    #[test]
    fn success_from_the_future_never_counts_once_another_host_has_written() {
        let holds = [
            ("right", 0, EndReason::Released),
            ("ahead", 72, EndReason::Released),
            ("right", 48, EndReason::Failed),
            ("right", 73, EndReason::Failed),
        ];
        for (count, written) in [(3, 48), (4, 73)] {
            let verdict = verdict(&holds[..count], written, written);
            assert_eq!((verdict.is_ok, verdict.succeeded_at), (false, Some(at(0).into())));
            assert!(verdict.warning.unwrap().contains("does not count"));
        }
    }

    #[test]
    fn small_disagreement_does_not_fail_the_check() {
        let holds = [("ahead", 2, EndReason::Released), ("right", 1, EndReason::Failed)];
        assert!(verdict(&holds, 1, 3).is_ok);
    }
}

//! [`LockChecks`]: finds the named locks that are held for too long, or that have no leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use proto::types::error::{Error, ErrorKind, Result};

use crate::inspect::LockState;
use crate::status::holds::Holds;
use crate::status::judge::describe_duration;
use crate::status::verdict::{LockHealth, LockStatus};
use crate::store::Store;

/// The maximum number of locks to read concurrently.
const CONCURRENT_LOCKS: usize = 64;

/// The locks that a query names.
#[derive(Clone, Debug, Default)]
pub(super) struct LockChecks {
    /// The longest acceptable hold of each lock.
    pub(super) limits: BTreeMap<String, Duration>,
    pub(super) elections: BTreeSet<String>,
}

impl LockChecks {
    pub(super) fn is_empty(&self) -> bool {
        self.limits.is_empty() && self.elections.is_empty()
    }

    /// Reads and evaluates the locks. Those that need attention come first.
    pub(super) async fn judge(&self, store: &Store) -> Result<Vec<LockStatus>> {
        let mut checks = Vec::new();
        for (name, limit) in &self.limits {
            if limit.is_zero() {
                let message = format!("the maximum hold of {name:?} must be more than zero");
                return Err(Error::new(ErrorKind::InvalidOptions, message));
            }
            checks.push(judge_lock(store, name, Some(*limit)));
        }
        for name in &self.elections {
            checks.push(judge_lock(store, name, None));
        }

        let mut locks: Vec<_> =
            stream::iter(checks).buffered(CONCURRENT_LOCKS).boxed().try_collect().await?;
        locks.sort_by(|one, other| (one.is_ok, &one.name).cmp(&(other.is_ok, &other.name)));
        Ok(locks)
    }
}

/// Evaluates a lock against `limit`, or as an election if there is no limit.
async fn judge_lock(store: &Store, name: &str, limit: Option<Duration>) -> Result<LockStatus> {
    let holds = match Holds::read(store, name).await {
        Ok(holds) => holds,
        // One bad record must not hide the status of everything else.
        Err(error) if error.kind() == ErrorKind::UnreadableRecord => {
            return Ok(LockStatus {
                name: name.to_owned(),
                health: LockHealth::Unreadable,
                why: Some(error.message().to_owned()),
                state: LockState::Unreadable,
                held_at_most: limit,
                ..LockStatus::default()
            });
        }
        Err(error) => return Err(error),
    };

    let held_for = holds.longest();
    let (health, why) = match (held_for, limit) {
        // Without this, a monitor with a mistyped name or store URL would never alert.
        _ if holds.info.state == LockState::Absent => {
            (LockHealth::Absent, Some("has no record; check the name and the store".to_owned()))
        }
        (Some(time), Some(limit)) if time > limit => {
            let limit = describe_duration(limit);
            (LockHealth::Overdue, holds.describe().map(|by| format!("{by}; the limit is {limit}")))
        }
        (Some(_), _) => (LockHealth::Held, holds.describe()),
        (None, Some(_)) => (LockHealth::Free, None),
        (None, None) if holds.info.state == LockState::Expired => {
            (LockHealth::Leaderless, Some("its last leader died or was cut off".to_owned()))
        }
        (None, None) => (LockHealth::Leaderless, Some("has no leader".to_owned())),
    };
    Ok(LockStatus {
        name: name.to_owned(),
        is_ok: matches!(health, LockHealth::Free | LockHealth::Held),
        health,
        why,
        state: holds.info.state,
        held_for,
        held_at_most: limit,
        holders: holds.info.holders,
    })
}

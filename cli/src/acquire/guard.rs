//! The guard that is held while CMD runs, and its tokens.

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use leaselock::once::Run;
use leaselock::{
    FencingToken, LeasePhase, LeaseWatch, LockGuard, MultiLockGuard, PastHolder, ReleaseOutcome,
};

use crate::acquire::shards::ShardSet;

#[derive(Debug)]
pub(crate) enum AnyGuard {
    Lock(LockGuard),
    Locks(MultiLockGuard),
    /// A run of `--once`.
    Run(Run),
    Shards(ShardSet),
}

/// How others recognise what is held.
#[derive(Clone, Debug)]
pub(crate) struct Tokens {
    /// Each lock has its own token.
    by_name: Vec<(String, FencingToken)>,
    /// The id of the holder, unless there are several locks.
    pub(crate) holder: Option<String>,
}

impl AnyGuard {
    pub(crate) fn is_held(&self) -> bool {
        match self {
            Self::Lock(guard) => guard.is_held(),
            Self::Locks(guard) => guard.is_held(),
            Self::Run(run) => run.guard().is_held(),
            Self::Shards(set) => {
                matches!(set.watch.status().phase, LeasePhase::Held | LeasePhase::AtRisk)
            }
        }
    }

    /// Renews a lease that lasts for less than half of `ttl`: a lock that was granted in a queue may begin with a
    /// first lease of seconds. CMD would have to end before that.
    pub(crate) async fn renew_first_lease(&self, ttl: Duration) {
        let guard = match self {
            Self::Lock(guard) => guard,
            Self::Run(run) => run.guard(),
            Self::Locks(_) | Self::Shards(_) => return,
        };
        if guard.remaining() < ttl / 2 {
            // After an error, the lease that is left applies.
            let _ = guard.renew().await;
        }
    }

    pub(crate) fn watch(&self) -> LeaseWatch {
        match self {
            Self::Lock(guard) => guard.watch(),
            Self::Locks(guard) => guard.watch(),
            Self::Run(run) => run.guard().watch(),
            Self::Shards(set) => set.watch.clone(),
        }
    }

    /// `name` is the name of the lock, if there is one.
    pub(crate) fn tokens(&self, name: &str) -> Tokens {
        let guard = match self {
            Self::Lock(guard) => guard,
            Self::Run(run) => run.guard(),
            Self::Shards(set) => {
                let of = |(number, token): &(u32, _)| (format!("{name}/{number}"), *token);
                return Tokens { by_name: set.tokens.iter().map(of).collect(), holder: None };
            }
            Self::Locks(guard) => {
                let tokens = guard.tokens().into_iter();
                let by_name = tokens.map(|(name, token)| (name.to_owned(), token)).collect();
                return Tokens { by_name, holder: None };
            }
        };
        let by_name = vec![(name.to_owned(), guard.token())];
        Tokens { by_name, holder: Some(guard.id().to_string()) }
    }

    /// The hold before this one.
    pub(crate) fn previous(&self) -> Option<PastHolder> {
        match self {
            Self::Lock(guard) => guard.previous(),
            Self::Locks(guard) => guard.previous(),
            Self::Run(run) => run.guard().previous(),
            Self::Shards(_) => None,
        }
    }

    /// Completes when another process waits for the lock, or for some of the shards.
    pub(crate) fn wanted(&self) -> BoxFuture<'static, ()> {
        match self {
            Self::Lock(guard) => Box::pin(guard.wanted().map(drop)),
            Self::Locks(guard) => Box::pin(guard.wanted().map(drop)),
            Self::Run(run) => Box::pin(run.guard().wanted().map(drop)),
            Self::Shards(set) => Box::pin(set.changed.clone()),
        }
    }

    /// Proves with a read that the lock is on record.
    pub(crate) async fn confirm(&self) -> leaselock::Result<()> {
        match self {
            Self::Lock(guard) => guard.confirm().await,
            Self::Locks(guard) => guard.confirm().await,
            Self::Run(run) => run.guard().confirm().await,
            Self::Shards(set) => set.first.confirm().await,
        }
    }

    /// Reads the lock's record after each renewal that has not touched it.
    ///
    /// A session has a record of its own. Without these reads, its holder would work on beside a second one after
    /// the lock's record was deleted or replaced. The loss appears in [`watch`](Self::watch) like any other.
    pub(crate) async fn confirm_at_each_renewal(&self) -> Infallible {
        let mut watch = self.watch();
        // The lease of a worker with shards is the session itself.
        if !watch.is_under_session() && !matches!(self, Self::Shards(_)) {
            return std::future::pending().await;
        }

        let mut confirmed = watch.status().renewals;
        loop {
            let renewals = watch.changed().await.renewals;
            if renewals != confirmed {
                confirmed = renewals;
                // A store that does not answer proves nothing. We ask again after the next renewal.
                let _ = self.confirm().await;
            }
        }
    }

    /// The numbers of the shards, one a line.
    pub(crate) fn shards(&self) -> Option<String> {
        let Self::Shards(set) = self else { return None };
        let numbers: Vec<_> = set.tokens.iter().map(|(number, _)| number.to_string()).collect();
        Some(numbers.join("\n"))
    }

    /// Releases the lock, with a reason for its history or without. A run of `--once` counts as failed.
    pub(crate) async fn release(self, reason: Option<String>) -> leaselock::Result<ReleaseOutcome> {
        match (self, reason) {
            (Self::Lock(guard), None) => guard.release().await,
            (Self::Lock(guard), Some(reason)) => guard.release_with_reason(reason).await,
            (Self::Locks(guard), None) => guard.release().await,
            (Self::Locks(guard), Some(reason)) => guard.release_with_reason(reason).await,
            (Self::Run(run), reason) => {
                run.fail(reason.unwrap_or_else(|| "no reason was given".to_owned())).await
            }
            // The next CMD may get the same ones. The worker leaves when this program ends.
            (Self::Shards(set), _) => Ok(match set.watch.status().phase {
                LeasePhase::Lost(reason) => ReleaseOutcome::AlreadyLost(reason),
                _ => ReleaseOutcome::Released,
            }),
        }
    }
}

impl Tokens {
    /// The token, unless there are several locks.
    pub(crate) fn one(&self) -> Option<FencingToken> {
        match self.by_name.as_slice() {
            [(_, token)] => Some(*token),
            _ => None,
        }
    }

    /// `NAME=TOKEN` for each lock.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.by_name.iter().map(|(name, token)| format!("{name}={token}")).collect()
    }

    /// The tokens of several locks by their names.
    pub(crate) fn to_json(&self) -> Option<serde_json::Value> {
        let pair = |(name, token): &(String, FencingToken)| (name.clone(), token.get().into());
        let all = || self.by_name.iter().map(pair).collect::<serde_json::Map<_, _>>();
        (self.by_name.len() > 1).then(|| all().into())
    }
}

//! One interface for whatever a command has acquired.
//!
//! The library has a guard type for each primitive. [`AnyGuard`] wraps them, so that the code that
//! supervises the work does not depend on the kind of lock. [`Tokens`] is the part that the work
//! needs to know: the fencing tokens.

use std::convert::Infallible;
use std::slice;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, try_join_all};
use leaselock::inspect::PastHolder;
use leaselock::once::Run;
use leaselock::schedule::Period;
use leaselock::{FencingToken, LeaseWatch, LockGuard, MultiLockGuard, ReleaseOutcome};

use crate::acquire::work_end::WorkEnd;

/// What an acquisition has returned. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) enum AnyGuard {
    /// A single lock of any kind: plain, read-write, semaphore or quorum.
    Lock(LockGuard),
    /// Several locks that were acquired together.
    Locks(MultiLockGuard),
    /// The right to run the work of a key of `--once`, or of an item of `each`.
    Run(Run),
}

/// The fencing tokens of a guard, and the id by which the record knows its holder.
#[derive(Clone, Debug)]
pub(crate) struct Tokens {
    /// Each lock has its own token.
    by_name: Vec<(String, FencingToken)>,
    /// `None` for several locks, which have no single id.
    pub(crate) holder: Option<String>,
}

impl AnyGuard {
    /// The library's guards, one for each lock.
    fn guards(&self) -> &[LockGuard] {
        match self {
            Self::Lock(guard) => slice::from_ref(guard),
            Self::Locks(guard) => guard.guards(),
            Self::Run(run) => slice::from_ref(run.guard()),
        }
    }

    /// Whether work may rely on the lease, by our own clocks. It sends no request.
    pub(crate) fn is_held(&self) -> bool {
        self.watch().is_held()
    }

    /// Follows the lease. Several locks count as one lease, which ends with the first of them.
    pub(crate) fn watch(&self) -> LeaseWatch {
        match self {
            Self::Lock(guard) => guard.watch(),
            Self::Locks(guard) => guard.watch(),
            Self::Run(run) => run.guard().watch(),
        }
    }

    /// The fencing token of each lock, to be passed on to the work. `name` is that of a single
    /// lock. Several locks know their own names.
    pub(crate) fn tokens(&self, name: &str) -> Tokens {
        let guard = match self {
            Self::Lock(guard) => guard,
            Self::Run(run) => run.guard(),
            Self::Locks(guard) => {
                let tokens = guard.tokens().into_iter();
                let by_name = tokens.map(|(name, token)| (name.to_owned(), token)).collect();
                return Tokens { by_name, holder: None };
            }
        };
        let by_name = vec![(name.to_owned(), guard.token())];
        Tokens { by_name, holder: Some(guard.id().to_string()) }
    }

    /// The history entry of the previous holder, which tells whether the work may have to clean up
    /// after it. Of several locks, one whose work may be half done wins. `None` for the first
    /// holder of a lock.
    pub(crate) fn previous(&self) -> Option<PastHolder> {
        match self {
            Self::Lock(guard) => guard.previous(),
            Self::Locks(guard) => guard.previous(),
            Self::Run(run) => run.guard().previous(),
        }
    }

    /// The number of this attempt at the work of `--once`, from 1. Locks have none.
    pub(crate) fn attempt(&self) -> Option<u32> {
        match self {
            Self::Run(run) => Some(run.attempt()),
            Self::Lock(_) | Self::Locks(_) => None,
        }
    }

    /// With `--once-per`: the run's period, and how many before it have had no success.
    pub(crate) fn period(&self) -> Option<(&Period, u32)> {
        let Self::Run(run) = self else { return None };
        Some((run.guard().period()?, run.guard().missed_periods()))
    }

    /// Completes when another process waits for one of the locks.
    pub(crate) fn wanted(&self) -> BoxFuture<'static, ()> {
        match self {
            Self::Lock(guard) => Box::pin(guard.wanted().map(drop)),
            Self::Locks(guard) => Box::pin(guard.wanted().map(drop)),
            Self::Run(run) => Box::pin(run.guard().wanted().map(drop)),
        }
    }

    /// Reads the record, and fails unless it still names us as a holder. This proves that we hold
    /// the lock whatever the clocks say. The error `Lost` means that we do not. After any other
    /// error, it is unknown.
    pub(crate) async fn confirm(&self) -> leaselock::Result<()> {
        try_join_all(self.guards().iter().map(LockGuard::confirm)).await?;
        Ok(())
    }

    /// Runs [`LockGuard::confirm_at_each_renewal`] until dropped, so that one of many readers
    /// notices the deletion of its record. The loss appears in [`watch`](Self::watch).
    pub(crate) async fn confirm_at_each_renewal(&self) -> Infallible {
        join_all(self.guards().iter().map(LockGuard::confirm_at_each_renewal)).await;
        std::future::pending().await
    }

    /// Releases the lock, and notes in its history how the work has ended. A run of `--once` never
    /// counts as a success here, so the next caller does the work again.
    pub(crate) async fn release(self, end: WorkEnd) -> leaselock::Result<ReleaseOutcome> {
        match (self, end) {
            (Self::Lock(guard), end) => {
                end.mark(&guard);
                guard.release().await
            }
            (Self::Locks(guard), end) => {
                for one in guard.guards() {
                    end.mark(one);
                }
                guard.release().await
            }
            (Self::Run(run), WorkEnd::Succeeded) => run.fail("no reason was given").await,
            (Self::Run(run), WorkEnd::Failed(reason)) => run.fail(reason).await,
            (Self::Run(run), WorkEnd::Interrupted(reason)) => {
                run.guard().mark_interrupted(reason);
                run.abandon().await
            }
        }
    }
}

impl Tokens {
    /// The token, if there is exactly one lock. Several have a token each, so work that took one
    /// of them for all would fence with the wrong number.
    pub(crate) fn one(&self) -> Option<FencingToken> {
        match self.by_name.as_slice() {
            [(_, token)] => Some(*token),
            _ => None,
        }
    }

    pub(crate) fn by_name(&self) -> &[(String, FencingToken)] {
        &self.by_name
    }

    /// `NAME=TOKEN` for each lock. The child gets these lines in its environment, where a nested
    /// command looks for the locks that it must not wait for.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.by_name.iter().map(|(name, token)| format!("{name}={token}")).collect()
    }

    /// An object of the tokens by name. `None` unless there are several locks, because a single
    /// token is reported by [`one`](Self::one) instead.
    pub(crate) fn to_json(&self) -> Option<serde_json::Value> {
        let pair = |(name, token): &(String, FencingToken)| (name.clone(), token.get().into());
        let all = || self.by_name.iter().map(pair).collect::<serde_json::Map<_, _>>();
        (self.by_name.len() > 1).then(|| all().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(pairs: &[(&str, u64)]) -> Tokens {
        let pair = |&(name, token): &(&str, u64)| (name.into(), FencingToken::new(token).unwrap());
        Tokens { by_name: pairs.iter().map(pair).collect(), holder: None }
    }

    #[test]
    fn one_lock_has_a_token_and_several_have_an_object() {
        let one = tokens(&[("a", 7)]);
        assert_eq!(one.one(), FencingToken::new(7));
        assert_eq!(one.to_json(), None);

        let two = tokens(&[("a", 7), ("b", 9)]);
        assert_eq!(two.one(), None);
        assert_eq!(two.to_json(), Some(serde_json::json!({ "a": 7, "b": 9 })));
        assert_eq!(two.lines(), ["a=7", "b=9"]);
    }
}

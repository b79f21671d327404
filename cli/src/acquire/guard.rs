//! A common interface to the library's guard types.
//!
//! [`AnyGuard`] wraps the guard of any primitive, so that the code supervising the work doesn't
//! depend on the kind of lock. [`Tokens`] holds the fencing tokens to pass on to the work.

use std::convert::Infallible;
use std::slice;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, try_join_all};
use leaselock::inspect::PastHolder;
use leaselock::once::Run;
use leaselock::schedule::Period;
use leaselock::{FencingToken, LeaseWatch, LockGuard, MultiLockGuard, ReleaseOutcome};

use crate::acquire::work_end::WorkEnd;

/// The guard from a successful acquisition. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) enum AnyGuard {
    /// A single lock of any kind: plain, read-write, semaphore or quorum.
    Lock(LockGuard),
    /// Several locks that were acquired together.
    Locks(MultiLockGuard),
    /// The right to run the work for a `--once` key or an `each` item.
    Run(Run),
}

/// A guard's fencing tokens and holder id.
#[derive(Clone, Debug)]
pub(crate) struct Tokens {
    /// Each lock has its own token.
    pub(crate) by_name: Vec<(String, FencingToken)>,
    /// The id of our entry in the record. `None` for several locks, which have no single id.
    pub(crate) holder: Option<String>,
}

impl AnyGuard {
    /// Returns the underlying guards, one per lock.
    fn guards(&self) -> &[LockGuard] {
        match self {
            Self::Lock(guard) => slice::from_ref(guard),
            Self::Locks(guard) => guard.guards(),
            Self::Run(run) => slice::from_ref(run.guard()),
        }
    }

    /// Returns whether work may rely on the lease, according to the local clocks. Sends no request.
    pub(crate) fn is_held(&self) -> bool {
        self.watch().is_held()
    }

    /// Returns a watch on the lease. Several locks count as one lease, which ends as soon as any of
    /// theirs does.
    pub(crate) fn watch(&self) -> LeaseWatch {
        match self {
            Self::Lock(guard) => guard.watch(),
            Self::Locks(guard) => guard.watch(),
            Self::Run(run) => run.guard().watch(),
        }
    }

    /// Returns each lock's fencing token, to pass on to the work. `name` labels the token of a
    /// single lock, and is ignored for several.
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

    /// Returns the previous holder's history entry, which tells the work whether it may have to
    /// clean up. Returns `None` if we're the lock's first holder.
    ///
    /// With several locks, prefers a holder whose work may be half done.
    pub(crate) fn previous(&self) -> Option<PastHolder> {
        match self {
            Self::Lock(guard) => guard.previous(),
            Self::Locks(guard) => guard.previous(),
            Self::Run(run) => run.guard().previous(),
        }
    }

    /// Returns the `--once` attempt number, starting at 1, or `None` for a lock.
    pub(crate) fn attempt(&self) -> Option<u32> {
        match self {
            Self::Run(run) => Some(run.attempt()),
            Self::Lock(_) | Self::Locks(_) => None,
        }
    }

    /// With `--once`, returns the work's idempotency key.
    pub(crate) fn key(&self) -> Option<&str> {
        let Self::Run(run) = self else { return None };
        Some(run.guard().key())
    }

    /// With `--once-per`, returns the run's period and the number of consecutive periods just
    /// before it that had no success.
    pub(crate) fn period(&self) -> Option<(&Period, u32)> {
        let Self::Run(run) = self else { return None };
        Some((run.guard().period()?, run.guard().missed_periods()))
    }

    /// With `--once-per`, returns the run's guard, which has the job's cursor.
    pub(crate) fn scheduled(&self) -> Option<&LockGuard> {
        self.guards().first().filter(|guard| guard.period().is_some())
    }

    /// Completes when another process is waiting for one of the locks.
    pub(crate) fn wanted(&self) -> BoxFuture<'static, ()> {
        match self {
            Self::Lock(guard) => Box::pin(guard.wanted().map(drop)),
            Self::Locks(guard) => Box::pin(guard.wanted().map(drop)),
            Self::Run(run) => Box::pin(run.guard().wanted().map(drop)),
        }
    }

    /// Reads the record to prove that we still hold the lock, regardless of what the clocks say.
    ///
    /// Fails with `Lost` if the record no longer lists us as a holder. After any other error, we
    /// don't know whether we hold the lock.
    pub(crate) async fn confirm(&self) -> leaselock::Result<()> {
        try_join_all(self.guards().iter().map(LockGuard::confirm)).await?;
        Ok(())
    }

    /// Runs [`LockGuard::confirm_at_each_renewal`] until dropped, so that we notice a deleted
    /// record even as one of many readers. A loss is reported through [`watch`](Self::watch).
    pub(crate) async fn confirm_at_each_renewal(&self) -> Infallible {
        join_all(self.guards().iter().map(LockGuard::confirm_at_each_renewal)).await;
        std::future::pending().await
    }

    /// Releases the lock, recording `end` in its history. This never records a success for a
    /// `--once` run, so the next caller will repeat the work.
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
    /// Returns the token if there is exactly one lock. With several, each has its own token, and
    /// work that used one for all of them would fence with the wrong number.
    pub(crate) fn one(&self) -> Option<FencingToken> {
        match self.by_name.as_slice() {
            [(_, token)] => Some(*token),
            _ => None,
        }
    }

    /// Returns a `NAME=TOKEN` line per lock, for the child's environment. A nested command uses
    /// them to find the locks that it must not wait for.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.by_name.iter().map(|(name, token)| format!("{name}={token}")).collect()
    }

    /// Returns a JSON object that maps lock names to tokens, or `None` unless there are several
    /// locks. A single token is reported through [`one`](Self::one) instead.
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

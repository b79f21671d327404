//! The library's guards, as one type.

use std::collections::BTreeMap;
use std::time::SystemTime;

use futures::future::{BoxFuture, FutureExt};
use leaselock::{
    Leadership, LeaseWatch, LockGuard, MultiLockGuard, PastHolder, ReleaseOutcome,
    RwLockWriteGuard, Shard,
};

#[derive(Debug)]
pub(crate) enum Held {
    Lock(LockGuard),
    Write(RwLockWriteGuard),
    All(MultiLockGuard),
    Leadership(Leadership),
    Shard(Shard),
}

impl Held {
    /// The guard of one lock, or the guard of several.
    pub(crate) fn one_or_all(&self) -> Result<&LockGuard, &MultiLockGuard> {
        match self {
            Self::Lock(guard) => Ok(guard),
            Self::Write(guard) => Ok(guard),
            Self::Leadership(leadership) => Ok(leadership),
            Self::Shard(shard) => Ok(shard),
            Self::All(guard) => Err(guard),
        }
    }

    pub(crate) fn watch(&self) -> LeaseWatch {
        self.one_or_all().map_or_else(MultiLockGuard::watch, LockGuard::watch)
    }

    pub(crate) fn remaining(&self) -> f64 {
        self.one_or_all().map_or_else(MultiLockGuard::remaining, LockGuard::remaining).as_secs_f64()
    }

    pub(crate) fn previous(&self) -> Option<PastHolder> {
        self.one_or_all().map_or_else(MultiLockGuard::previous, LockGuard::previous)
    }

    pub(crate) fn wanted(&self) -> BoxFuture<'static, SystemTime> {
        self.one_or_all().map_or_else(|all| all.wanted().boxed(), |one| one.wanted().boxed())
    }

    pub(crate) fn tokens(&self) -> BTreeMap<String, u64> {
        match self.one_or_all() {
            Ok(guard) => BTreeMap::from([(guard.name().to_owned(), guard.token().get())]),
            Err(guard) => {
                let tokens = guard.tokens().into_iter();
                tokens.map(|(name, token)| (name.to_owned(), token.get())).collect()
            }
        }
    }

    pub(crate) async fn release(self) -> leaselock::Result<ReleaseOutcome> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Write(guard) => guard.release().await,
            Self::Leadership(leadership) => leadership.resign().await,
            Self::Shard(shard) => shard.release().await,
            Self::All(guard) => guard.release().await,
        }
    }
}

//! The list of competitors: leaselock, other lock services, a naive lock, and no lock at all.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::competitors::leaselock::{Leaselock, Waiting};
use crate::competitors::{baseline, baton, naive};
use crate::lock_client::LockClient;
use crate::test_store::TestStore;

/// A lock implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// leaselock with default options.
    Leaselock,
    /// leaselock in fair mode, where waiters join the queue immediately.
    Fair,
    /// A lock that creates an object to acquire, and deletes it to release.
    Naive,
    /// Not a lock: each process writes which process goes next.
    Baton,
    /// Not a lock: sends only the requests that any lock would need.
    Baseline,
    Redis,
    Redlock,
    Etcd,
    ZooKeeper,
    Postgres,
}

impl Kind {
    const ALL: [(Self, &str); 10] = [
        (Self::Leaselock, "leaselock"),
        (Self::Fair, "leaselock-fair"),
        (Self::Naive, "naive"),
        (Self::Baton, "baton"),
        (Self::Baseline, "baseline"),
        (Self::Redis, "redis"),
        (Self::Redlock, "redlock"),
        (Self::Etcd, "etcd"),
        (Self::ZooKeeper, "zookeeper"),
        (Self::Postgres, "postgres"),
    ];
    /// The lock services that need a server.
    const PEERS: [Self; 5] =
        [Self::Redis, Self::Redlock, Self::Etcd, Self::ZooKeeper, Self::Postgres];

    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(kind, _)| *kind == self).map_or("?", |(_, name)| name)
    }

    /// Returns the name of the environment variable that holds this peer's server address.
    fn variable(self) -> String {
        format!("PEERS_{}", self.name().to_uppercase())
    }
}

/// A kind of lock, plus its store if it needs one. The text form looks like `leaselock:file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Competitor {
    pub kind: Kind,
    pub store: Option<TestStore>,
}

impl Competitor {
    pub fn on(kind: Kind, store: &TestStore) -> Self {
        Self { kind, store: Some(store.clone()) }
    }

    fn peer(kind: Kind) -> Self {
        Self { kind, store: None }
    }

    /// Returns the competitors in the table that compares leaselock with the lock servers.
    pub fn compared() -> Vec<Self> {
        let stores = TestStore::shared();
        let leaselock = stores.iter().map(|store| Self::on(Kind::Leaselock, store));
        let naive = Self::on(Kind::Naive, &TestStore::Emulator("ministack".to_owned()));
        leaselock.chain([naive]).chain(Kind::PEERS.map(Self::peer)).collect()
    }

    /// Whether the competitor's server or store is running.
    pub fn is_available(&self) -> bool {
        match &self.store {
            Some(store) => store.is_available(),
            None => std::env::var(self.kind.variable()).is_ok(),
        }
    }

    /// Connects a client. `ttl` is the lease length, for competitors that have leases.
    pub async fn open(&self, ttl: Duration) -> Result<Arc<dyn LockClient>> {
        let store = || self.store.as_ref().context("needs a store");
        let leaselock = async |waiting| Leaselock::open(waiting, store()?, ttl).await;
        Ok(match self.kind {
            Kind::Leaselock => Arc::new(leaselock(Waiting::Default).await?),
            Kind::Fair => Arc::new(leaselock(Waiting::Fair).await?),
            Kind::Naive => Arc::new(naive::Naive::open(store()?)?),
            Kind::Baton => Arc::new(baton::Baton::open(store()?)?),
            Kind::Baseline => Arc::new(baseline::Baseline::open(store()?)?),
            #[cfg(feature = "servers")]
            peer => connect(peer, ttl).await?,
            #[cfg(not(feature = "servers"))]
            _ => bail!("{self} needs the feature `servers`"),
        })
    }
}

#[cfg(feature = "servers")]
async fn connect(peer: Kind, ttl: Duration) -> Result<Arc<dyn LockClient>> {
    use crate::competitors::{etcd, postgres, redis, redlock, zookeeper};

    let address = std::env::var(peer.variable()).context(peer.variable())?;
    Ok(match peer {
        Kind::Redis => Arc::new(redis::Redis::open(&address, ttl).await?),
        Kind::Redlock => Arc::new(redlock::Redlock::open(&address, ttl).await?),
        Kind::Etcd => Arc::new(etcd::Etcd::open(&address, ttl).await?),
        Kind::ZooKeeper => Arc::new(zookeeper::ZooKeeper::open(&address, ttl).await?),
        Kind::Postgres => Arc::new(postgres::Postgres::open(&address).await?),
        other => bail!("{} has no server", other.name()),
    })
}

impl fmt::Display for Competitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.name())?;
        self.store.as_ref().map_or(Ok(()), |store| write!(f, ":{store}"))
    }
}

impl FromStr for Competitor {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, store) = match text.split_once(':') {
            Some((name, store)) => (name, Some(store.parse()?)),
            None => (text, None),
        };
        match Kind::ALL.iter().find(|(_, known)| *known == name) {
            Some((kind, _)) => Ok(Self { kind: *kind, store }),
            None => bail!("unknown competitor {name}"),
        }
    }
}

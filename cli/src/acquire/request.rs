//! What a command asks for: a lock of some kind, several locks, or a run of `--once`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::try_join_all;
use leaselock::once::{Completed, Start};
use leaselock::{
    Lock, LockInfo, LockState, MultiLock, Once, Quorum, QuorumLock, RwLock, Semaphore, Store,
};

use crate::acquire::dead_if;
use crate::acquire::guard::AnyGuard;
use crate::acquire::shards::ShardGroup;
use crate::args::RunArgs;
use crate::output::exit::{self, CliError};
use crate::output::format;

#[derive(Debug)]
pub(crate) enum AcquireRequest {
    Lock(Lock),
    /// With a queue.
    FairLock(Lock),
    Shared(RwLock),
    Exclusive(RwLock),
    /// A number of permits.
    Permits(Semaphore, u32),
    Once(Once),
    /// The shards that this worker has.
    Shards(Box<ShardGroup>),
    /// Several locks together, and each of them.
    Locks(MultiLock, Vec<Lock>),
    /// One lock on several stores.
    Quorum(QuorumLock),
}

#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Acquired(AnyGuard),
    Busy(Box<LockInfo>),
    /// The work of `--once` has succeeded before.
    Done(Box<Completed>),
    /// A signal ended the wait.
    Interrupted(i32),
}

/// The LOCKs, sorted and without duplicates.
pub(crate) fn lock_names(args: &RunArgs) -> Vec<String> {
    args.locks.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Refuses combinations that clap cannot express, before any store is opened.
pub(crate) fn check(args: &RunArgs, locks: usize, stores: usize) -> Result<(), CliError> {
    let usage = |message: String| CliError::new(exit::USAGE, message);
    if let Some(key) = args.locks.iter().find(|key| args.once && key.split('/').any(str::is_empty))
    {
        return Err(usage(format!(
            "the key {key:?} has an empty part, so it does not identify the work"
        ))
        .hint("check that every variable in the key is set"));
    }
    if stores > 1 && stores.is_multiple_of(2) {
        let message = format!("{stores} --store: a majority needs an odd number of stores");
        let hint = "add or remove one: an even number tolerates no more failures";
        return Err(usage(message).hint(hint));
    }
    let single = match (locks, stores) {
        (..=1, ..=1) => return Ok(()),
        (..=1, _) => "one --store",
        (_, ..=1) => "one LOCK",
        _ => return Err(usage("several LOCKs need a single --store".to_owned())),
    };
    for (given, option) in [
        (args.shared, "--shared"),
        (args.exclusive, "--exclusive"),
        (args.limit.is_some(), "--limit"),
        (args.fair, "--fair"),
        (args.shards.is_some(), "--shards"),
        (args.once, "--once"),
        (args.min_hold.is_some(), "--min-hold"),
        (args.identity.is_some(), "--identity"),
        (args.owner.dead_if.is_some() && stores > 1, "--dead-if"),
    ] {
        if given {
            return Err(usage(format!("{option} works with {single} only")));
        }
    }
    Ok(())
}

impl AcquireRequest {
    /// `locks` are the names from [`lock_names`].
    ///
    /// # Errors
    /// The stores make no quorum.
    pub(crate) fn new(
        args: &RunArgs,
        locks: &[String],
        stores: &[Store],
    ) -> Result<Self, CliError> {
        let owner = args.owner.label();
        let note = args.owner.note.clone().or_else(|| program_name(args));
        // The builders share these options, but no type.
        macro_rules! with_lease_options {
            ($builder:expr) => {{
                let mut builder = $builder.ttl(args.ttl).owner(owner);
                if let Some(note) = &note {
                    builder = builder.note(note);
                }
                if let Some(time) = args.max_hold {
                    builder = builder.max_hold(time);
                }
                builder
            }};
        }
        macro_rules! with_options {
            ($builder:expr) => {{
                let builder = with_lease_options!($builder);
                match &args.owner.dead_if {
                    Some(command) => builder.dead_if(dead_if::callback(command)),
                    None => builder,
                }
            }};
        }
        macro_rules! with_min_hold {
            ($builder:expr) => {{
                let builder = with_options!($builder);
                match args.min_hold {
                    Some(time) => builder.min_hold(time),
                    None => builder,
                }
            }};
        }
        let (store, name) = match (stores, locks) {
            ([store], [name]) => (store, name),
            ([store], names) => {
                let each = names.iter().map(|name| store.lock(name)).collect();
                return Ok(Self::Locks(with_options!(store.lock_all(names)), each));
            }
            (_, names) => {
                let quorum = Quorum::new(stores.iter().cloned())?;
                return Ok(Self::Quorum(with_lease_options!(quorum.lock(names.concat()))));
            }
        };
        if args.once {
            let mut once = with_min_hold!(store.once(name));
            if let Some(time) = args.retention {
                once = once.retention(time);
            }
            if let Some(request) = &args.fingerprint {
                once = once.fingerprint(request);
            }
            return Ok(Self::Once(once));
        }
        if let Some(count) = args.shards {
            let shards = store.shards(name, count).ttl(args.ttl).owner(owner);
            let members = store.semaphore(name, 1);
            return Ok(Self::Shards(Box::new(ShardGroup::new(shards, members))));
        }
        if let Some(limit) = args.limit {
            let semaphore = with_options!(store.semaphore(name, limit));
            return Ok(Self::Permits(semaphore, args.permits.unwrap_or(1)));
        }
        Ok(match (args.shared, args.exclusive) {
            (true, _) => Self::Shared(with_options!(store.rwlock(name))),
            (false, true) => Self::Exclusive(with_options!(store.rwlock(name))),
            (false, false) if args.fair => Self::FairLock(with_min_hold!(store.lock(name)).fair()),
            // Waiting commands are often killed. A dead waiter in the queue delays the others by a TTL.
            (false, false) => {
                Self::Lock(with_min_hold!(store.lock(name)).queue_after_lost_race(false))
            }
        })
    }

    /// Only a plain lock has an identity.
    pub(crate) fn set_identity(&mut self, identity: &str) {
        if let Self::Lock(lock) = self {
            *lock = lock.clone().identity(identity);
        }
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Self::Lock(lock) | Self::FairLock(lock) => vec![lock.name()],
            Self::Shared(lock) | Self::Exclusive(lock) => vec![lock.name()],
            Self::Permits(semaphore, _) => vec![semaphore.name()],
            Self::Once(once) => vec![once.key()],
            Self::Shards(group) => vec![group.name()],
            Self::Locks(locks, _) => locks.names().collect(),
            Self::Quorum(lock) => vec![lock.name()],
        }
    }

    /// The records that name the holders, and how many of them exclude other holders.
    pub(crate) async fn records(&self) -> leaselock::Result<(Vec<LockInfo>, usize)> {
        let record = match self {
            Self::Lock(lock) | Self::FairLock(lock) => lock.inspect().await?,
            Self::Shared(lock) | Self::Exclusive(lock) => lock.inspect().await?,
            Self::Permits(semaphore, _) => semaphore.inspect().await?,
            Self::Once(once) => once.inspect().await?,
            Self::Shards(group) => group.inspect().await?,
            Self::Locks(_, each) => {
                return Ok((try_join_all(each.iter().map(Lock::inspect)).await?, 1));
            }
            Self::Quorum(lock) => {
                let members = lock.inspect().await?.members;
                let majority = members.len() / 2 + 1;
                let answers = members.into_iter().filter_map(|member| member.answer.ok());
                return Ok((answers.collect(), majority));
            }
        };
        Ok((vec![record], 1))
    }

    /// The number of permits, of a semaphore.
    pub(crate) fn permits(&self) -> Option<u32> {
        match self {
            Self::Permits(_, permits) => Some(*permits),
            _ => None,
        }
    }

    /// Whether requests may still be under way after the release: to end the session, or to undo an
    /// acquisition at a slow store of a quorum.
    pub(crate) fn needs_cleanup(&self) -> bool {
        !matches!(self, Self::Lock(_) | Self::Once(_))
    }

    /// A limit of zero does not wait; `None` waits forever.
    pub(crate) async fn acquire(
        &self,
        limit: Option<Duration>,
    ) -> leaselock::Result<AcquireOutcome> {
        match self.acquire_or_fail(limit).await {
            Err(error) => match error.lock_info() {
                Some(busy) => Ok(AcquireOutcome::Busy(Box::new(busy.clone()))),
                None => Err(error),
            },
            outcome => outcome,
        }
    }

    /// As [`acquire`](Self::acquire), but a busy lock is the library's error.
    async fn acquire_or_fail(&self, limit: Option<Duration>) -> leaselock::Result<AcquireOutcome> {
        let held = match self {
            Self::Lock(lock) | Self::FairLock(lock) => {
                AnyGuard::Lock(lock.acquire_timeout(limit).await?)
            }
            Self::Shared(lock) => AnyGuard::Lock(lock.read_timeout(limit).await?),
            Self::Exclusive(lock) => AnyGuard::Lock(lock.write_timeout(limit).await?.into_guard()),
            Self::Permits(semaphore, permits) => {
                AnyGuard::Lock(semaphore.acquire_many_timeout(*permits, limit).await?)
            }
            Self::Quorum(lock) => AnyGuard::Lock(lock.acquire_timeout(limit).await?),
            Self::Locks(locks, _) => AnyGuard::Locks(locks.acquire_timeout(limit).await?),
            Self::Once(once) => match once.start_timeout(limit).await? {
                Start::Run(run) => AnyGuard::Run(run),
                Start::Done(done) => return Ok(AcquireOutcome::Done(done)),
            },
            Self::Shards(group) => match group.next_set(limit).await? {
                Some(set) => AnyGuard::Shards(set),
                None => return Ok(AcquireOutcome::Busy(Box::new(group.inspect().await?))),
            },
        };
        Ok(AcquireOutcome::Acquired(held))
    }

    /// One line about the holder that blocks this request.
    pub(crate) async fn summary(&self) -> leaselock::Result<String> {
        match self {
            Self::Quorum(lock) => Ok(format::quorum_summary(&lock.inspect().await?)),
            Self::Locks(_, each) => {
                for lock in each {
                    let info = lock.inspect().await?;
                    if is_held_by_another_process(&info) {
                        return Ok(format::lock_summary(&info));
                    }
                }
                Ok(format!("{} were free a moment ago", self.names().join(", ")))
            }
            _ => {
                let (records, _) = self.records().await?;
                Ok(records.first().map(format::lock_summary).unwrap_or_default())
            }
        }
    }
}

/// The file name of CMD, which tells an operator what hangs. Its arguments stay out of the store, because they may
/// contain secrets.
fn program_name(args: &RunArgs) -> Option<String> {
    /// Characters. Even the longest ones then fit into a note.
    const LONGEST: usize = 100;

    let name = Path::new(args.command.first()?).file_name()?.to_string_lossy();
    Some(name.chars().take(LONGEST).collect())
}

fn is_held_by_another_process(info: &LockInfo) -> bool {
    matches!(info.state, LockState::Held | LockState::Expired)
        && !info.holders.iter().any(|holder| format::is_this_process(&holder.owner))
}

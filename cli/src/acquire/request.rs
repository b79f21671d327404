//! Turns the options of a command into the library's primitive that it asks for.
//!
//! [`check`] refuses a command that names no single primitive. [`AcquireRequest::new`] then picks
//! the primitive and gives it the options, of which the library refuses those that do not apply.
//! The other methods hide which primitive it is. A request sends nothing until it is acquired, and
//! can be acquired again and again.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::each::Each;
use leaselock::inspect::{Completed, HolderInfo, LockInfo, LockState, Mode};
use leaselock::once::{Once, Start};
use leaselock::quorum::{Quorum, QuorumLock};
use leaselock::{ErrorKind, Lock, LockOptions, MultiLock, Store};

#[cfg(unix)]
use crate::acquire::dead_if;
use crate::acquire::guard::AnyGuard;
use crate::args::{OwnerArgs, RunArgs};
use crate::output::exit::{self, CliError};
use crate::output::format;

#[derive(Debug)]
pub(crate) enum AcquireRequest {
    /// A plain lock, one side of a read-write lock, or permits of a semaphore.
    Lock(Lock, Share),
    /// The right to run the work of a key, unless it has succeeded before.
    Once(Once),
    /// Several locks, all or none. The single locks are only used to inspect their records.
    Locks(MultiLock, Vec<Lock>),
    /// One lock on several stores.
    Quorum(QuorumLock),
}

/// How much of a lock a request wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Share {
    Whole,
    Reader,
    Permits(u32),
}

/// How a wait for a lock has ended, unless with an error.
#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Acquired(AnyGuard),
    /// We did not get the lock in time. This is the record as we last saw it.
    Busy(Box<LockInfo>),
    /// The work of `--once` has succeeded before.
    Done(Box<Completed>),
    /// A signal ended the wait.
    Interrupted(i32),
}

/// The current records of the locks of a request.
#[derive(Debug)]
pub(crate) struct Records {
    /// One for each lock, or for each store of a quorum that has answered.
    pub(crate) records: Vec<LockInfo>,
    /// In how many of them a holder must appear to block the request: a majority of a quorum's
    /// stores, and otherwise one.
    pub(crate) needed_to_block: usize,
}

/// The names of the locks, sorted and without duplicates. So `run a a` is a request for one lock,
/// and may use the options that several locks do not support.
pub(crate) fn lock_names(args: &RunArgs) -> Vec<String> {
    args.locks.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Refuses combinations that clap cannot express, given the numbers of locks and stores. Call it
/// before [`AcquireRequest::new`], which would have to choose between two primitives.
pub(crate) fn check(args: &RunArgs, locks: usize, stores: usize) -> Result<(), CliError> {
    let usage = |message: String| CliError::new(exit::USAGE, message);

    // `pay/$ID` with an unset variable would give all such callers the same key, and only the first
    // of them would do its work.
    let has_empty_part = |key: &&String| key.split('/').any(str::is_empty);
    if args.once
        && let Some(key) = args.locks.iter().find(has_empty_part)
    {
        return Err(usage(format!(
            "the key {key:?} has an empty part, so it does not identify the work"
        ))
        .hint(
            "check that every variable in the key is set; `leaselock escape` makes a valid part \
             from a file path",
        ));
    }
    // A wrong schedule is reported before the store is opened, which may be slow or fail.
    let is_scheduled = args.schedule.parse()?.is_some();
    // Four stores need three for a majority, so they survive one failure just as three do, and have
    // one more store that can fail. No store at all means the single default store.
    if stores > 1 && stores.is_multiple_of(2) {
        let message = format!("{stores} --store: a majority needs an odd number of stores");
        let hint = "add or remove one: an even number tolerates no more failures";
        return Err(usage(message).hint(hint));
    }

    // Several locks, and a lock on several stores, exist only as plain locks. `single` names what
    // the user would have to reduce in order to have any other primitive.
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
        (is_scheduled, "--once-per"),
        (args.once, "--once"),
    ] {
        if given {
            return Err(usage(format!("{option} works with {single} only")));
        }
    }
    Ok(())
}

/// The options that describe the holder, and that check the description of another.
pub(crate) fn owner_options(args: &OwnerArgs) -> LockOptions {
    let mut options = LockOptions::new().owner(args.label());
    options.note = args.note.clone();
    #[cfg(unix)]
    if let Some(command) = &args.dead_if {
        options = options.dead_if(dead_if::callback(command));
    }
    options
}

/// The options of the command, as the library takes them for every primitive.
fn lock_options(args: &RunArgs) -> LockOptions {
    let mut options = owner_options(&args.owner).ttl(args.ttl);
    if options.note.is_none() {
        options.note = program_name(args);
    }
    options.max_hold = args.max_hold;
    options.fair = args.fair;
    options
}

/// The list of `each`, whose items get the options that a key of `--once` would.
pub(crate) fn each(args: &RunArgs, prefix: &str, store: &Store) -> Each {
    let mut each =
        store.each(prefix).options(lock_options(args)).record_timeout(args.stop.max_pause);
    each = each.trust_key(args.key.trust_key);
    if let Some(time) = args.key.retention {
        each = each.retention(time);
    }
    if let Some(attempts) = args.key.max_attempts {
        each = each.max_attempts(attempts);
    }
    if let Some(time) = args.key.retry_after {
        each = each.retry_after(time);
    }
    each
}

impl AcquireRequest {
    /// Chooses and configures the primitive. `locks` are the names from [`lock_names`], and the
    /// options must have passed [`check`].
    ///
    /// # Errors
    /// The stores do not form a valid quorum.
    pub(crate) fn new(
        args: &RunArgs,
        locks: &[String],
        stores: &[Store],
    ) -> Result<Self, CliError> {
        let options = lock_options(args);

        // Several locks or several stores decide the primitive by themselves. With several stores,
        // `check` has made sure that there is only one name. `concat` is therefore that name.
        let (store, name) = match (stores, locks) {
            ([store], [name]) => (store, name),
            ([store], names) => {
                let each = names.iter().map(|name| store.lock(name)).collect();
                return Ok(Self::Locks(store.lock_all(names).options(options), each));
            }
            (_, names) => {
                let quorum = Quorum::new(stores.iter().cloned())?;
                return Ok(Self::Quorum(quorum.lock(names.concat()).options(options)));
            }
        };

        // clap allows at most one of `--once`, `--limit`, `--shared` and `--exclusive`, so the
        // order of these tests does not matter.
        if args.once {
            let once = match args.schedule.parse()? {
                Some(schedule) => store.once_per(name, schedule),
                None => store.once(name),
            };
            let once = once.options(options);
            let mut once = once.trust_key(args.key.trust_key).record_timeout(args.stop.max_pause);
            if let Some(time) = args.key.retention {
                once = once.retention(time);
            }
            if let Some(request) = &args.key.fingerprint {
                once = once.fingerprint(request);
            }
            if let Some(limit) = args.key.max_attempts {
                once = once.max_attempts(limit);
            }
            return Ok(Self::Once(once.retry_after(args.key.retry_after.unwrap_or_default())));
        }

        let (lock, share) = if let Some(limit) = args.limit {
            let permits = args.permits.unwrap_or(1);
            (store.semaphore(name, limit).permits(permits), Share::Permits(permits))
        } else if args.shared {
            (store.rwlock(name).reader(), Share::Reader)
        } else if args.exclusive {
            (store.rwlock(name).writer(), Share::Whole)
        } else if args.is_election {
            // A candidate takes no ticket, whose renewals would be most of the cost of standing by.
            return Ok(Self::Lock(store.election(name).options(options).to_lock(), Share::Whole));
        } else {
            (store.lock(name), Share::Whole)
        };
        Ok(Self::Lock(lock.options(options), share))
    }

    /// The names of what we acquire, for messages and to recognise the locks of an outer command.
    /// For `--once` that is the key.
    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Self::Lock(lock, _) => vec![lock.name()],
            Self::Once(once) => vec![once.key()],
            Self::Locks(locks, _) => locks.names().collect(),
            Self::Quorum(lock) => vec![lock.name()],
        }
    }

    /// Reads the records of all locks of this request. It takes no lock. A failed read fails the
    /// whole call, except that a quorum leaves out single stores that do not answer. There are no
    /// retries, because the acquisition has its own, within the user's timeout.
    pub(crate) async fn records(&self) -> leaselock::Result<Records> {
        let record = match self {
            Self::Lock(lock, _) => lock.try_inspect().await?,
            Self::Once(once) => once.try_inspect().await?,
            Self::Locks(_, each) => {
                let records = try_join_all(each.iter().map(Lock::try_inspect)).await?;
                return Ok(Records { records, needed_to_block: 1 });
            }
            Self::Quorum(lock) => {
                let members = lock.try_inspect().await?.members;
                let majority = members.len() / 2 + 1;
                // The majority is one of all stores. One that has not answered is left out of the
                // records, so it never counts as blocking us.
                let answers = members.into_iter().filter_map(|member| member.result.ok());
                return Ok(Records { records: answers.collect(), needed_to_block: majority });
            }
        };
        Ok(Records { records: vec![record], needed_to_block: 1 })
    }

    /// The number of permits, if this is a request to a semaphore. The child gets it in
    /// `LEASELOCK_PERMITS`. All other requests have no permits, and give `None`.
    pub(crate) fn permits(&self) -> Option<u32> {
        match self {
            Self::Lock(_, Share::Permits(permits)) => Some(*permits),
            _ => None,
        }
    }

    /// Waits until a wait that has ended without the lock has left the queue, by deleting its
    /// ticket. During an outage that can take a TTL, so the caller must bound the wait.
    pub(crate) async fn leave_queue(&self) {
        match self {
            Self::Lock(lock, _) => lock.flush().await,
            Self::Locks(_, each) => {
                join_all(each.iter().map(Lock::flush)).await;
            }
            // A call that has given up at the end of its period may still have a write in flight.
            Self::Once(once) => once.flush().await,
            // Quorums have no queue.
            Self::Quorum(_) => {}
        }
    }

    /// Acquires the lock. A `timeout` of zero does not wait, and `None` waits forever.
    ///
    /// The library reports a busy lock as an error that carries the record. For a command that is
    /// an ordinary outcome. All other errors are passed on.
    pub(crate) async fn acquire(
        &self,
        timeout: Option<Duration>,
    ) -> leaselock::Result<AcquireOutcome> {
        match self.acquire_or_fail(timeout).await {
            Err(error) => match error.lock_info() {
                Some(busy) if error.kind() == ErrorKind::Busy => {
                    Ok(AcquireOutcome::Busy(Box::new(busy.clone())))
                }
                _ => Err(error),
            },
            outcome => outcome,
        }
    }

    /// As [`acquire`](Self::acquire), but a busy lock is the library's error.
    async fn acquire_or_fail(
        &self,
        timeout: Option<Duration>,
    ) -> leaselock::Result<AcquireOutcome> {
        let guard = match self {
            Self::Lock(lock, _) => AnyGuard::Lock(lock.acquire_timeout(timeout).await?),
            Self::Quorum(lock) => AnyGuard::Lock(lock.acquire_timeout(timeout).await?),
            Self::Locks(locks, _) => AnyGuard::Locks(locks.acquire_timeout(timeout).await?),
            Self::Once(once) => match once.start_timeout(timeout).await? {
                Start::Run(run) => AnyGuard::Run(run),
                // The work has succeeded before, perhaps while we waited, and must not run again.
                Start::Done(done) => return Ok(AcquireOutcome::Done(done)),
            },
        };
        Ok(AcquireOutcome::Acquired(guard))
    }

    /// One line about why we did not get the lock, whose record was `info` when we gave up.
    pub(crate) fn busy_summary(&self, info: &LockInfo) -> String {
        // The library does not list the queue for its error. If the holders have left room for us,
        // naming only them would not explain the refusal.
        if !info.waiters.is_empty() || !self.has_room_in(info) {
            format::lock_summary(info)
        } else if info.holders.is_empty() {
            format!("{} is free, but other waiters are ahead", info.name)
        } else {
            format!("{}; other waiters are ahead", format::lock_summary(info))
        }
    }

    /// Whether this request waits in a queue, and would fit beside the holders in `info`.
    fn has_room_in(&self, info: &LockInfo) -> bool {
        match self {
            Self::Lock(_, Share::Whole) | Self::Locks(..) => info.state == LockState::Free,
            Self::Lock(_, Share::Reader) => {
                let is_reader = |holder: &HolderInfo| holder.mode == Mode::Shared;
                info.kind.is_some() && info.holders.iter().all(is_reader)
            }
            Self::Lock(_, Share::Permits(wanted)) => {
                let held: u32 = info.holders.iter().map(|holder| holder.permits).sum();
                info.limit.is_some_and(|limit| held.saturating_add(*wanted) <= limit)
            }
            Self::Once(_) | Self::Quorum(_) => false,
        }
    }

    /// One line about the holder that blocks this request. It reads the records anew on each call,
    /// and is only for display.
    pub(crate) async fn summary(&self) -> leaselock::Result<String> {
        match self {
            Self::Quorum(lock) => Ok(format::quorum_summary(&lock.try_inspect().await?)),
            Self::Locks(_, each) => {
                // The locks are acquired in this order, so the first that another process has is
                // normally the one that we are waiting for.
                for lock in each {
                    let info = lock.try_inspect().await?;
                    if is_held_by_another_process(&info) {
                        return Ok(format::lock_summary(&info));
                    }
                }
                // Each lock was free or ours when we read it, so there is no holder to name.
                Ok(format::slow_store(&self.names().join(", ")))
            }
            _ => {
                // All other requests have exactly one record.
                let records = self.records().await?.records;
                Ok(records.first().map(format::lock_summary).unwrap_or_default())
            }
        }
    }
}

/// The file name of the child's program. As the default note, it tells an operator what hangs. The
/// arguments stay out of the store, because they may contain secrets. `None` if there is no child,
/// as for `hold`, or if its path ends in no name, such as `..`. The holder then has no note.
fn program_name(args: &RunArgs) -> Option<String> {
    /// In characters. The name then fits into the 1024 bytes of a note even if each takes four, so
    /// a long name cannot make the acquisition fail.
    const MAX_LENGTH: usize = 100;

    let name = Path::new(args.command.first()?).file_name()?.to_string_lossy();
    Some(name.chars().take(MAX_LENGTH).collect())
}

/// Whether a lock is in our way, for the message of a waiter. While we acquire several locks we may
/// hold some of them, and those are not what blocks us. The message would name this very process as
/// the one that it waits for. An expired entry counts, because it is in our way until we have taken
/// it over.
fn is_held_by_another_process(info: &LockInfo) -> bool {
    matches!(info.state, LockState::Held | LockState::Expired)
        && !info.holders.iter().any(|holder| format::is_this_process(&holder.owner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_and_unique() {
        let args = RunArgs { locks: ["b", "a", "b"].map(Into::into).into(), ..RunArgs::default() };
        assert_eq!(lock_names(&args), ["a", "b"]);
    }

    #[test]
    fn quorum_is_one_plain_lock_on_an_odd_number_of_stores() {
        let plain = RunArgs::default();
        assert!(check(&plain, 1, 3).is_ok());
        assert!(check(&plain, 1, 2).is_err());
        assert!(check(&plain, 2, 3).is_err());

        let shared = RunArgs { shared: true, ..RunArgs::default() };
        assert_eq!(
            check(&shared, 1, 3).unwrap_err().message,
            "--shared works with one --store only"
        );
    }

    #[test]
    fn note_has_the_program_but_no_arguments() {
        let command = ["/usr/bin/curl", "--user", "me:secret"].map(Into::into).into();
        assert_eq!(program_name(&RunArgs { command, ..RunArgs::default() }).unwrap(), "curl");
    }
}

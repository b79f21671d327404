//! Turns a subcommand's options into a request for one of the library's primitives.
//!
//! [`check`] rejects options that don't describe exactly one primitive. [`AcquireRequest::new`]
//! then picks the primitive and configures it, leaving the library to reject options that don't
//! apply. The remaining methods work the same way for every primitive.
//!
//! Creating a request sends nothing to the store, and a request can be acquired repeatedly.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::each::Each;
use leaselock::inspect::{Completed, HolderInfo, LockInfo, LockState, Mode};
use leaselock::once::{Once, Start, Written, check_expanded};
use leaselock::quorum::{Quorum, QuorumLock};
use leaselock::{ErrorKind, Lock, LockOptions, MultiLock, Store, set_given};

#[cfg(unix)]
use crate::acquire::dead_if;
use crate::acquire::guard::AnyGuard;
use crate::args::{OwnerArgs, RunArgs};
use crate::output::exit::{self, CliError};
use crate::output::summary;

#[derive(Debug)]
pub(crate) enum AcquireRequest {
    /// A plain lock, one side of a read-write lock, or permits of a semaphore.
    Lock(Lock, LockMode),
    /// The right to run a key's work, unless it has already succeeded.
    Once(Once),
    /// Several locks, all or none. The `Vec` has the individual locks, for inspecting their records
    /// and flushing them.
    Locks(MultiLock, Vec<Lock>),
    /// One lock on several stores.
    Quorum(QuorumLock),
}

/// How much of a lock a request wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LockMode {
    Whole,
    Reader,
    Permits(u32),
}

/// The result of waiting for a lock, other than an error.
#[derive(Debug)]
pub(crate) enum AcquireOutcome {
    Acquired(AnyGuard),
    /// We didn't get the lock in time. Contains the record as we last saw it.
    Busy(Box<LockInfo>),
    /// The `--once` work has already succeeded.
    Done(Box<Completed>),
    /// A signal ended the wait.
    Interrupted(i32),
}

/// The current records of a request's locks.
#[derive(Debug)]
pub(crate) struct Records {
    /// One per lock or, for a quorum, one per store that responded.
    pub(crate) records: Vec<LockInfo>,
    /// How many records a holder must appear in to block the request: a majority of a quorum's
    /// stores, otherwise one.
    pub(crate) needed_to_block: usize,
}

/// Returns the lock names, sorted and deduplicated. `run a a` is therefore a request for one lock,
/// and may use options that aren't supported for several.
pub(crate) fn lock_names(args: &RunArgs) -> Vec<String> {
    args.locks.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Rejects invalid option combinations that clap can't express, given the number of locks and
/// stores. Call this before [`AcquireRequest::new`], which assumes that the options describe a
/// single primitive.
pub(crate) fn check(args: &RunArgs, locks: usize, stores: usize) -> Result<(), CliError> {
    let usage = |message: String| CliError::new(exit::USAGE, message);

    // If `$ID` in `pay/$ID` were unset, all such callers would share one key, and only the first
    // would do its work.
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
    // The library accepts `$NAME`, which may be data in a key that a program has built.
    if args.once && !args.key.trust_key {
        args.locks.iter().try_for_each(|key| check_expanded(key, Written::InSettings))?;
    }
    // Report an invalid schedule now, because opening the store may be slow or fail.
    let is_scheduled = args.schedule.parse()?.is_some();
    // An even number gains nothing: four stores need three for a majority, so they tolerate one
    // failure just as three do, but have one more store that can fail. Zero is an error when
    // we open the stores.
    if stores > 1 && stores.is_multiple_of(2) {
        let message =
            format!("{stores} stores were given, but a majority needs an odd number of stores");
        let hint = "add or remove one --store: an even number adds no fault tolerance";
        return Err(usage(message).hint(hint));
    }

    // Only plain locks support several names or several stores. `single` tells the user what to
    // reduce in order to use another primitive.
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

/// Returns the options that describe us as a holder, plus the `--dead-if` check for other holders.
pub(crate) fn owner_options(args: &OwnerArgs) -> LockOptions {
    let mut options = LockOptions::new().owner(args.label());
    set_given!(options: note(&args.note));
    #[cfg(unix)]
    if let Some(command) = &args.dead_if {
        options = options.dead_if(dead_if::callback(command));
    }
    options
}

/// Returns the library options that are common to all primitives.
fn lock_options(args: &RunArgs) -> LockOptions {
    let mut options = owner_options(&args.owner).ttl(args.ttl);
    if args.owner.note.is_none() {
        set_given!(options: note(program_name(args)));
    }
    set_given!(options: max_hold(args.max_hold));
    if args.fair { options.fair() } else { options }
}

/// Builds the `Each` for the `each` subcommand. Its items get the same options as a `--once` key.
pub(crate) fn each(args: &RunArgs, prefix: &str, store: &Store) -> Each {
    let mut each =
        store.each(prefix).options(lock_options(args)).record_timeout(args.stop.max_pause);
    each = each.trust_key(args.key.trust_key);
    each = each.heed_permanent_failures(args.key.retention);
    set_given!(each: retention(args.key.retention));
    set_given!(each: max_attempts(args.key.max_attempts));
    set_given!(each: retry_after(args.key.retry_after));
    each
}

impl AcquireRequest {
    /// Chooses and configures the primitive. `locks` are the names from [`lock_names`], and the
    /// options must have passed [`check`].
    ///
    /// # Errors
    /// Fails if the stores don't form a valid quorum.
    pub(crate) fn new(
        args: &RunArgs,
        locks: &[String],
        stores: &[Store],
    ) -> Result<Self, CliError> {
        let options = lock_options(args);

        // Having several locks or several stores already determines the primitive. With several
        // stores, `check` guarantees a single name, so `concat` just returns that name.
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
            let once = once.options(options).heed_permanent_failures(args.key.retention);
            let mut once = once.trust_key(args.key.trust_key).record_timeout(args.stop.max_pause);
            set_given!(once: retention(args.key.retention));
            set_given!(once: fingerprint(&args.key.fingerprint));
            set_given!(once: max_attempts(args.key.max_attempts));
            return Ok(Self::Once(once.retry_after(args.key.retry_after.unwrap_or_default())));
        }

        let (lock, share) = if let Some(limit) = args.limit {
            let permits = args.permits.unwrap_or(1);
            (store.semaphore(name, limit).permits(permits), LockMode::Permits(permits))
        } else if args.shared {
            (store.rwlock(name).reader(), LockMode::Reader)
        } else if args.exclusive {
            (store.rwlock(name).writer(), LockMode::Whole)
        } else if args.is_election {
            // A candidate doesn't take a ticket (a place in the lock's queue), because renewing it
            // would be most of the cost of standing by.
            return Ok(Self::Lock(
                store.election(name).options(options).to_lock(),
                LockMode::Whole,
            ));
        } else {
            (store.lock(name), LockMode::Whole)
        };
        Ok(Self::Lock(lock.options(options), share))
    }

    /// Returns the lock names, or the key for `--once`. Used in messages, and to recognise an outer
    /// command's locks.
    pub(crate) fn names(&self) -> Vec<&str> {
        match self {
            Self::Lock(lock, _) => vec![lock.name()],
            Self::Once(once) => vec![once.key()],
            Self::Locks(locks, _) => locks.names().collect(),
            Self::Quorum(lock) => vec![lock.name()],
        }
    }

    /// Reads the records of all the request's locks, without acquiring anything.
    ///
    /// Any failed read fails the call, except that a quorum omits individual stores that don't
    /// respond. Reads aren't retried, because the acquisition does its own retries within the
    /// user's timeout.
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
                // The majority is computed over all stores. A store that didn't respond is omitted
                // from the records, so it never counts as blocking us.
                let answers = members.into_iter().filter_map(|member| member.result.ok());
                return Ok(Records { records: answers.collect(), needed_to_block: majority });
            }
        };
        Ok(Records { records: vec![record], needed_to_block: 1 })
    }

    /// Returns the number of permits for a semaphore request, and `None` otherwise. The child gets
    /// this in `LEASELOCK_PERMITS`.
    pub(crate) fn permits(&self) -> Option<u32> {
        match self {
            Self::Lock(_, LockMode::Permits(permits)) => Some(*permits),
            _ => None,
        }
    }

    /// Waits until an unsuccessful acquisition has left the queue by deleting its ticket. During an
    /// outage this can take a TTL, so the caller must apply a timeout.
    pub(crate) async fn leave_queue(&self) {
        match self {
            Self::Lock(lock, _) => lock.flush().await,
            Self::Locks(_, each) => {
                join_all(each.iter().map(Lock::flush)).await;
            }
            // A call that gave up at the end of its period may still have a write in flight.
            Self::Once(once) => once.flush().await,
            // Quorums have no queue.
            Self::Quorum(_) => {}
        }
    }

    /// Acquires the lock. A `timeout` of zero does not wait, and `None` waits forever.
    ///
    /// The library reports a busy lock as an error that carries the record. For the CLI that is a
    /// normal outcome, so it becomes `AcquireOutcome::Busy`. All other errors are returned
    /// unchanged.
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

    /// Like [`acquire`](Self::acquire), but returns a busy lock as the library's error.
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
                // The work has already succeeded, perhaps while we waited, and must not run again.
                Start::Done(done) => return Ok(AcquireOutcome::Done(done)),
            },
        };
        Ok(AcquireOutcome::Acquired(guard))
    }

    /// Explains in one line why we didn't get the lock. `info` is its record when we gave up.
    pub(crate) fn busy_summary(&self, info: &LockInfo) -> String {
        // The library doesn't list the queue when it builds its error. If the lock had capacity for
        // us, the holders alone wouldn't explain the refusal, so mention the waiters.
        if !info.waiters.is_empty() || !self.can_be_admitted(info) {
            summary::lock_summary(info)
        } else if info.holders.is_empty() {
            format!("{} is free, but other waiters are ahead", info.name)
        } else {
            format!("{}; other waiters are ahead", summary::lock_summary(info))
        }
    }

    /// Returns whether this request could be admitted alongside the holders in `info`. Always false
    /// for requests that don't queue.
    fn can_be_admitted(&self, info: &LockInfo) -> bool {
        match self {
            Self::Lock(_, LockMode::Whole) | Self::Locks(..) => info.state == LockState::Free,
            Self::Lock(_, LockMode::Reader) => {
                let is_reader = |holder: &HolderInfo| holder.mode == Mode::Shared;
                info.kind.is_some() && info.holders.iter().all(is_reader)
            }
            Self::Lock(_, LockMode::Permits(wanted)) => {
                let held: u32 = info.holders.iter().map(|holder| holder.permits).sum();
                info.limit.is_some_and(|limit| held.saturating_add(*wanted) <= limit)
            }
            Self::Once(_) | Self::Quorum(_) => false,
        }
    }

    /// Describes in one line the holder that blocks this request. Reads the records on every call,
    /// and is only for display.
    pub(crate) async fn summary(&self) -> leaselock::Result<String> {
        match self {
            Self::Quorum(lock) => Ok(summary::quorum_summary(&lock.try_inspect().await?)),
            Self::Locks(_, each) => {
                // The locks are acquired in this order, so we're normally waiting for the first one
                // that another process holds.
                for lock in each {
                    let info = lock.try_inspect().await?;
                    if is_held_by_another_process(&info) {
                        return Ok(summary::lock_summary(&info));
                    }
                }
                // Each lock was free or ours when we read it, so there is no holder to name.
                Ok(summary::slow_store(&self.names().join(", ")))
            }
            _ => {
                // All other requests have exactly one record.
                let records = self.records().await?.records;
                Ok(records.first().map_or_default(summary::lock_summary))
            }
        }
    }
}

/// Returns the file name of the child's program, as the default note. It tells an operator which
/// program is hanging. The arguments are kept out of the store because they may contain secrets.
///
/// Returns `None` if there is no child, as with `hold`, or if the path has no file name, as with
/// `..`. The holder then has no note.
fn program_name(args: &RunArgs) -> Option<String> {
    /// In characters. Even at four bytes each, this fits a note's limit of 1024 bytes, so a long
    /// name can't make the acquisition fail.
    const MAX_LENGTH: usize = 100;

    let name = Path::new(args.command.first()?).file_name()?.to_string_lossy();
    Some(name.chars().take(MAX_LENGTH).collect())
}

/// Returns whether to name this lock as the one we're waiting for.
///
/// While acquiring several locks we may already hold some. Skip those, or the message would say
/// that this process is waiting for itself. An expired entry counts, because it blocks us until
/// we've taken it over.
fn is_held_by_another_process(info: &LockInfo) -> bool {
    matches!(info.state, LockState::Held | LockState::Expired)
        && !info.holders.iter().any(|holder| summary::is_this_process(&holder.owner))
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

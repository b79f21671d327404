//! Reads the record that an operator means by a name.
//!
//! Locks and the keys of `run --once` are stored apart, so one name can be both.

use leaselock::Store;
use leaselock::inspect::{LockInfo, LockState};

use crate::args::GlobalArgs;
use crate::output::exit::CliError;
use crate::output::format;

/// Which of the two records of a name is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Namespace {
    Locks,
    /// The keys of `run --once`.
    Keys,
}

impl Namespace {
    /// The namespace that the option `--once` chooses.
    pub(super) fn from_once_option(once: bool) -> Self {
        if once { Self::Keys } else { Self::Locks }
    }
}

/// Reads the record of `name` in exactly this namespace. A record that is missing or unreadable is
/// no error, but has the state `Absent` or `Unreadable`. `Locks` also finds read-write locks and
/// semaphores, which are stored under the same names.
pub(super) async fn inspect(
    store: &Store,
    name: &str,
    namespace: Namespace,
) -> Result<LockInfo, CliError> {
    Ok(match namespace {
        Namespace::Locks => store.lock(name).inspect().await?,
        Namespace::Keys => store.once(name).inspect().await?,
    })
}

/// Like [`inspect`], but falls back to the key of this name if there is no such lock. An operator
/// who is looking for a job that hangs may not know that it was started with `--once`.
pub(super) async fn find(
    global: &GlobalArgs,
    store: &Store,
    name: &str,
    namespace: Namespace,
) -> Result<LockInfo, CliError> {
    let info = inspect(store, name, namespace).await?;
    // With `--once` the user has said what they mean. And a lock that is held, expired or
    // unreadable may be the job that hangs, so a key must not take its place.
    if namespace == Namespace::Keys || !matches!(info.state, LockState::Absent | LockState::Free) {
        return Ok(info);
    }

    // We ignore an error, so that a user who may read only locks still gets the lock.
    let Ok(key) = store.once(name).inspect().await else { return Ok(info) };
    // Only the key exists, so "absent" would hide the very job that the user is looking for. If
    // neither exists, we answer for the lock, which is what the user has asked about.
    if info.state == LockState::Absent && key.state != LockState::Absent {
        return Ok(key);
    }

    // Either the lock exists and is free, or there is no key and so no holder. We show the lock,
    // whose history the user may be after, but "free" must not suggest that nothing runs.
    if !key.holders.is_empty() && !global.quiet {
        format::print_status(
            "the lock is free, but a key of this name is running: add --once to see it",
        );
    } else if key.last_modified > info.last_modified && !global.quiet {
        format::print_status("a key of this name was used after the lock: add --once to see it");
    }
    Ok(info)
}

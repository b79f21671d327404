//! What a command has to mind if it runs under another one.
//!
//! An outer `--once` takes the exit code 0 for a success, so an inner command must not exit with 0
//! unless its work is done. It recognises such a command by `LEASELOCK_DONE_FILE`.
//!
//! It must not wait for itself either.
//! In `leaselock run a -- leaselock run a -- work`, the *outer* command releases the lock only when
//! the inner one has ended, so the inner one would wait forever. To let it notice, each `run` lists
//! its locks in the child's `LEASELOCK_HELD`.
//!
//! A name alone proves nothing: the outer lock may be in another store, or its lease may have been
//! lost. So we read the record, and look for a holder with the same fencing token. All of this can
//! only keep a process from waiting. It never grants a lock.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use leaselock::HeldLock;
use leaselock::inspect::{HolderInfo, LockInfo, LockState, Mode};

use crate::acquire::guard::Tokens;
use crate::acquire::request::{AcquireRequest, Records, Share};
use crate::output::{exit, format};

/// The variable that has a line `NAME=TOKEN` for each lock of the outer commands.
pub(crate) const HELD: &str = "LEASELOCK_HELD";
/// The variable with the file by which the child of `--once` can say that its work is complete. It
/// is empty if there is no place for such a file.
pub(crate) const DONE_FILE: &str = "LEASELOCK_DONE_FILE";

/// The value of [`HELD`] for our child: the outer locks, followed by our own. We keep the outer
/// ones, so that a command that is nested more deeply still notices when it would wait for the
/// outermost. The variable is unset if no command is above us.
pub(crate) fn held_with(tokens: &Tokens) -> OsString {
    let outer = env::var(HELD).unwrap_or_default();
    let outer = outer.lines().map(str::to_owned);
    outer.chain(tokens.lines()).collect::<Vec<_>>().join("\n").into()
}

/// The locks of the commands that this process runs under.
pub(crate) fn outer_locks() -> Vec<HeldLock> {
    let mut values = given_by_ancestors(HELD);
    values.extend(env::var(HELD));
    HeldLock::from_lines(&values.join("\n"))
}

/// Whether this process runs under a `--once` whose work has not been declared complete, and which
/// may take our exit code 0 for a success.
pub(crate) fn is_under_outer_once() -> bool {
    let of_ancestor = || given_by_ancestors(DONE_FILE).into_iter().next().map(OsString::from);
    let done_file = env::var_os(DONE_FILE).or_else(of_ancestor).map(PathBuf::from);
    done_file.is_some_and(|file| !file.exists())
}

/// The exit code for the busy lock `name`, if the user has asked for `wanted`.
///
/// `--skip-if-busy` and `-E 0` ask for 0, but an outer `--once` would then record work that has
/// never begun. We refuse that, and say so even with `-q`.
pub(crate) fn exit_code_if_busy(name: &str, wanted: u8) -> u8 {
    if wanted != 0 || !is_under_outer_once() {
        return wanted;
    }
    format::print_status(&format!("{name}: busy, so no success for the outer --once"));
    format::print_status("hint: wait for the lock, or move --skip-if-busy to the outer command");
    exit::UNFINISHED
}

/// What stands between a request and its lock until the outer command ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Blocker {
    /// The outer command holds the lock in a way that excludes the request. Waiting is hopeless.
    Holder,
    /// The request could share the lock with the outer command, but would queue behind a waiter
    /// that cannot. That waiter may give up.
    Waiter,
}

/// A lock for which this process would wait on the command that it runs under.
#[derive(Debug)]
pub(crate) struct SelfDeadlock {
    info: Box<LockInfo>,
    blocker: Blocker,
}

impl SelfDeadlock {
    /// Returns `None` if none of the [`outer_locks`] in `held` blocks `request`, or if we cannot tell.
    pub(crate) async fn find(request: &AcquireRequest, held: &[HeldLock]) -> Option<Self> {
        // Nearly all commands return here, and so do not pay for a read. No outer command holds any
        // of our names, so none can be in our way.
        if !request.names().iter().any(|name| held.iter().any(|outer| outer.name == *name)) {
            return None;
        }

        // If the store does not answer, the acquisition reports that.
        let Records { records, needed_to_block } = request.records().await.ok()?;
        let mut deadlocks = Vec::new();
        for info in records {
            if let Some(blocker) = find_blocker(request, &info, held) {
                deadlocks.push(Self { info: Box::new(info), blocker });
            }
        }

        // An entry at a minority of a quorum's stores does not keep us from winning the others.
        // For any other request, one blocked record is enough, since it needs all of its locks.
        if deadlocks.len() < needed_to_block {
            return None;
        }
        // A holder comes before a waiter, because it makes the deadlock certain.
        deadlocks.into_iter().min_by_key(Self::blocker)
    }

    pub(crate) fn blocker(&self) -> Blocker {
        self.blocker
    }

    /// The record that shows the deadlock.
    pub(crate) fn into_info(self) -> Box<LockInfo> {
        self.info
    }

    /// Tells the user why we do not wait for this lock.
    pub(crate) fn message(&self) -> String {
        let name = &self.info.name;
        let outer = "the `leaselock` that this command runs under";
        match self.blocker {
            Blocker::Holder => format!("{name} is held by {outer}, so it would wait for itself"),
            Blocker::Waiter => format!("a waiter for {name} waits for {outer}"),
        }
    }
}

/// The values of `variable` that outer commands have given to their children, read from `/proc`. The
/// nearest command comes first.
///
/// Our own environment is not enough, because `sudo` and `env -i` remove the variable. So we read
/// the environment of each process that an outer command has started as its child. That process
/// still has the variable, unless it has itself executed a program with a new environment, as in
/// `leaselock run a -- env -i …`.
#[cfg(unix)]
fn given_by_ancestors(variable: &str) -> Vec<String> {
    use nix::unistd::getppid;

    use crate::sys::procfs::{self, ProcessInfo};

    let mut values = Vec::new();

    // In the `/proc` of another pid namespace, our parent's pid means an unrelated process. We
    // would take the locks of its ancestors for those of ours, and might refuse a wait that can
    // succeed.
    if !procfs::is_proc_of_this_namespace() {
        return values;
    }

    let prefix = format!("{variable}=");
    let mut next = ProcessInfo::read(getppid().as_raw());
    while let Some(process) = next {
        next = ProcessInfo::read(process.parent);

        // A watchdog is the process of `leaselock run` that starts the user's command. Only its
        // direct child has the variable straight from a command that is still above us. Another
        // ancestor may have inherited it from a command that does not wait for us, and waiting for
        // that one is no deadlock. An environment that we may not read counts as empty.
        if !next.as_ref().is_some_and(ProcessInfo::is_watchdog) {
            continue;
        }
        let environment =
            procfs::read(&format!("/proc/{}/environ", process.pid)).unwrap_or_default();
        for value in environment.split('\0').filter_map(|entry| entry.strip_prefix(&prefix)) {
            values.push(value.to_owned());
        }
    }
    values
}

/// Windows has no `run`, so no ancestor can be one.
#[cfg(windows)]
fn given_by_ancestors(_variable: &str) -> Vec<String> {
    Vec::new()
}

/// How the locks in `held`, those of outer commands, block `request` in the record `info`. `None`
/// means that they do not: the lock is free, or only others are in the way, and waiting for them
/// can succeed.
fn find_blocker(request: &AcquireRequest, info: &LockInfo, held: &[HeldLock]) -> Option<Blocker> {
    // An entry that was broken or has expired goes away even if the outer command runs on. Waiting
    // for such an entry is no deadlock. The token tells the outer command's entry from that of a
    // later holder, or of the same name in another store.
    let is_outer = |holder: &&HolderInfo| {
        !holder.broken
            && held.iter().any(|outer| outer.name == info.name && outer.token == holder.token)
    };
    let outer: Vec<_> = info.holders.iter().filter(is_outer).collect();
    if info.state == LockState::Expired || outer.is_empty() {
        return None;
    }

    match request {
        AcquireRequest::Lock(_, Share::Reader) => {
            // Readers can share the lock with an outer reader. But they queue behind a waiting
            // writer, which in turn waits for the outer command.
            if outer.iter().any(|holder| holder.mode == Mode::Exclusive) {
                Some(Blocker::Holder)
            } else if info.waiters.iter().any(|waiter| waiter.mode == Mode::Exclusive) {
                Some(Blocker::Waiter)
            } else {
                None
            }
        }
        AcquireRequest::Lock(_, Share::Permits(wanted)) => {
            // We count only the outer permits, because other holders will return theirs. The queue
            // is served in order, so a waiter that never fits blocks us even if our own permits
            // would fit.
            let taken: u32 = outer.iter().map(|holder| holder.permits).sum();
            // A record without a limit is no semaphore, which the acquisition will report.
            let never_fits = |permits: u32| {
                info.limit.is_some_and(|limit| taken.saturating_add(permits) > limit)
            };
            if never_fits(*wanted) {
                Some(Blocker::Holder)
            } else if info.waiters.iter().any(|waiter| never_fits(waiter.permits)) {
                Some(Blocker::Waiter)
            } else {
                None
            }
        }
        // These need the lock for themselves: a plain or fair lock, a writer, a key of `--once`,
        // several locks, or a quorum.
        _ => Some(Blocker::Holder),
    }
}

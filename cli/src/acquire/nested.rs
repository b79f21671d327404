//! The locks of the `leaselock run` that this process runs under.

use std::env;
use std::ffi::OsString;

use leaselock::Mode;
use leaselock::{FencingToken, HolderInfo, LockInfo, LockState};
use nix::unistd::getppid;

use crate::acquire::guard::Tokens;
use crate::acquire::request::AcquireRequest;
use crate::sys::procfs::{self, ProcessInfo};

/// A line NAME=TOKEN for each lock.
pub(crate) const HELD: &str = "LEASELOCK_HELD";

/// `LEASELOCK_HELD` for CMD: the outer locks, and those of this process.
pub(crate) fn held_with(tokens: &Tokens) -> OsString {
    let outer = env::var(HELD).unwrap_or_default();
    let outer = outer.lines().map(str::to_owned);
    outer.chain(tokens.lines()).collect::<Vec<_>>().join("\n").into()
}

/// A lock that cannot be acquired before the outer command ends.
#[derive(Debug)]
pub(crate) struct SelfDeadlock {
    pub(crate) info: Box<LockInfo>,
    /// The outer command holds the lock. Otherwise only a waiter in the queue is in the way, which may
    /// give up.
    pub(crate) is_held: bool,
}

impl SelfDeadlock {
    pub(crate) async fn find(request: &AcquireRequest) -> Option<Self> {
        let lines = [env::var(HELD).unwrap_or_default(), held_by_ancestors()].join("\n");
        let held: Vec<_> = lines.lines().filter_map(parse).collect();
        if !request.names().iter().any(|name| held.iter().any(|(other, _)| other == name)) {
            return None;
        }
        // If the store does not answer, the acquisition reports that.
        let (records, enough) = request.records().await.ok()?;
        let conflicts = records.into_iter().filter_map(|info| {
            let is_held = conflict(request, &info, &held)?;
            Some(Self { info: Box::new(info), is_held })
        });
        let mut conflicts: Vec<_> = conflicts.collect();
        conflicts.sort_by_key(|conflict| !conflict.is_held);
        (conflicts.len() >= enough).then(|| conflicts.swap_remove(0))
    }

    pub(crate) fn text(&self) -> String {
        let name = &self.info.name;
        match self.is_held {
            true => format!(
                "{name} is held by the `leaselock` that this command runs under, so it would wait for itself"
            ),
            false => {
                format!(
                    "a waiter for {name} waits for the `leaselock` that this command runs under"
                )
            }
        }
    }
}

/// `LEASELOCK_HELD` of each CMD above: `sudo` and `env -i` remove it from this process. These lines can only
/// keep this process from waiting.
fn held_by_ancestors() -> String {
    let mut lines = String::new();
    if !procfs::is_proc_of_this_namespace() {
        return lines;
    }
    let prefix = format!("{HELD}=");
    let mut next = ProcessInfo::read(getppid().as_raw());
    while let Some(process) = next {
        next = ProcessInfo::read(process.parent);
        if !next.as_ref().is_some_and(ProcessInfo::is_watchdog) {
            continue;
        }
        let environment =
            procfs::read(&format!("/proc/{}/environ", process.pid)).unwrap_or_default();
        for value in environment.split('\0').filter_map(|it| it.strip_prefix(&prefix)) {
            lines.extend([value, "\n"]);
        }
    }
    lines
}

fn parse(line: &str) -> Option<(&str, FencingToken)> {
    let (name, token) = line.rsplit_once('=')?;
    Some((name, FencingToken::new(token.parse().ok()?)?))
}

/// Whether the `held` locks block the request: `Some(true)` directly, `Some(false)` only through a waiter.
fn conflict(
    request: &AcquireRequest,
    info: &LockInfo,
    held: &[(&str, FencingToken)],
) -> Option<bool> {
    let is_outer = |holder: &&HolderInfo| {
        // A broken entry ends by time, even if the outer command runs on.
        !holder.broken
            && holder.released_at.is_none()
            && held.contains(&(info.name.as_str(), holder.token))
    };
    let outer: Vec<_> = info.holders.iter().filter(is_outer).collect();
    if info.state != LockState::Held || outer.is_empty() {
        return None;
    }
    let taken: u32 = outer.iter().map(|holder| holder.permits).sum();
    let is_full =
        |wanted: u32| info.limit.is_some_and(|limit| taken.saturating_add(wanted) > limit);
    let (now, later) = match request {
        AcquireRequest::Shared(_) => (
            outer.iter().any(|holder| holder.mode == Mode::Exclusive),
            info.waiters.iter().any(|waiter| waiter.mode == Mode::Exclusive),
        ),
        AcquireRequest::Permits(_, wanted) => {
            (is_full(*wanted), info.waiters.iter().any(|waiter| is_full(waiter.permits)))
        }
        _ => (true, false),
    };
    (now || later).then_some(now)
}

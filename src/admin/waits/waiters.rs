//! Makes one list of the waiters of a record, from its tickets and from the notices about it.

use std::time::SystemTime;

use serde::Serialize;

use crate::inspect::{LockInfo, Mode, Owner, WaiterInfo};
use crate::record::{HeldLock, Notice, rfc3339_or_null};

/// A caller that waits. The tasks of a process appear as one, unless they hold different locks.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Waiter {
    /// Who waits.
    pub owner: Owner,
    /// Exclusive or shared.
    pub mode: Mode,
    /// The requested number of permits of a semaphore; otherwise 1.
    pub permits: u32,
    /// The start of the wait, by the waiter's wall clock.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub since: SystemTime,
    /// When it will give up, by its wall clock. `None` if it will not, or if it has not said so.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub until: Option<SystemTime>,
    /// What it holds meanwhile, up to 256 locks.
    pub holds: Vec<HeldLock>,
}

/// A record, and those who wait for it.
pub(super) struct WantedLock {
    pub(super) info: LockInfo,
    pub(super) pending: Vec<Pending>,
}

pub(super) struct Pending {
    pub(super) waiter: Waiter,
    /// The index of its ticket in [`LockInfo::waiters`], if it has one.
    pub(super) place: Option<usize>,
}

/// Joins the tickets in `info` with the `notices` about the same record. A waiter may have both.
pub(super) fn with_waiters(info: LockInfo, mut notices: Vec<Notice>) -> WantedLock {
    // Without a holder, these waits are about to end, or their callers have died.
    if info.holders.is_empty() && info.waiters.is_empty() {
        notices.clear();
    }
    notices.sort_by_key(|notice| notice.since);

    let mut pending = Vec::new();
    for (place, ticket) in info.waiters.iter().enumerate() {
        let own = notices.extract_if(.., |notice| is_of_ticket(notice, ticket));
        let mut waiters: Vec<_> = own.map(Waiter::from_notice).collect();
        if waiters.is_empty() {
            waiters.push(Waiter::from_ticket(ticket));
        }
        pending.extend(waiters.into_iter().map(|waiter| Pending { waiter, place: Some(place) }));
    }
    let unqueued = notices.into_iter().map(Waiter::from_notice);
    pending.extend(unqueued.map(|waiter| Pending { waiter, place: None }));
    WantedLock { info, pending }
}

/// Whether both come from one process, and ask for the same.
fn is_of_ticket(notice: &Notice, ticket: &WaiterInfo) -> bool {
    let is_same = |whole: &str, in_ticket: &str| match in_ticket.strip_suffix(Owner::CUT) {
        Some(start) => whole.starts_with(start),
        None => whole == in_ticket,
    };
    notice.owner.pid == ticket.owner.pid
        && is_same(&notice.owner.host, &ticket.owner.host)
        && is_same(&notice.owner.label, &ticket.owner.label)
        && (notice.mode, notice.permits) == (ticket.mode, ticket.permits)
}

impl Waiter {
    fn from_notice(notice: Notice) -> Self {
        let Notice { owner, mode, permits, since, until, holds, .. } = notice;
        Self { owner, mode, permits, since: since.into(), until: until.map(Into::into), holds }
    }

    fn from_ticket(ticket: &WaiterInfo) -> Self {
        let WaiterInfo { owner, mode, permits, since, .. } = ticket.clone();
        Self { owner, mode, permits, since, until: None, holds: Vec::new() }
    }
}

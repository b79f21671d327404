//! Finds the deadlocks among waiters.
//!
//! A cycle alone proves nothing, because the waiter of a semaphore may get its permit from a holder
//! outside the cycle. So we proceed as databases do, by *reducing* the graph. A holder is *pinned* if
//! a waiter says that it holds that lock. Every other holder will release sooner or later, so a waiter
//! that fits beside the pinned ones will get its turn, and what it holds is not pinned after all. We
//! repeat that until nothing changes. The waiters that remain are stuck, and the deadlocks are the
//! cycles among them. The rest of them merely wait behind a deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use serde::Serialize;

use crate::admin::waits::waiters::{Pending, WantedLock};
use crate::inspect::{HolderInfo, LockInfo, LockState, Mode, Owner};
use crate::record::{HeldLock, rfc3339_or_null};

/// Callers that wait for each other, so that none of them can go on.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Deadlock {
    /// False if it only is a deadlock provided that no caller has passed a guard to somebody else.
    /// See [`HeldLock::is_certain`].
    #[serde(rename = "certain")]
    pub is_certain: bool,
    /// The waits that it consists of, sorted by the name of the lock that is held.
    pub waits: Vec<DeadlockedWait>,
}

/// One step of a deadlock: the holder of one lock waits for another, or for the same one again.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct DeadlockedWait {
    /// The name of the lock, or the key, that is held.
    pub holds: String,
    /// Its holder.
    pub holder: HolderInfo,
    /// The name of the lock, or the key, that is waited for.
    pub waits_for: String,
    /// Who waits. For nested commands, that is a process below the holder.
    pub waiter: Owner,
    /// When the waiter will give up, by its wall clock. `None` if it will not.
    #[serde(serialize_with = "rfc3339_or_null")]
    pub until: Option<SystemTime>,
}

/// The holder of one lock waits for another. Locks are named by their index.
#[derive(Clone, Copy)]
struct Edge<'a> {
    held: usize,
    holder: &'a HolderInfo,
    wanted: usize,
    pending: &'a Pending,
    is_certain: bool,
}

pub(super) fn find(locks: &[WantedLock]) -> Vec<Deadlock> {
    let all = edges(locks);
    let certain = all.iter().copied().filter(|edge| edge.is_certain).collect();
    let certain = cycles(&reduce(locks, certain));

    // A possible deadlock that contains a certain one would only blur it.
    let in_certain: BTreeSet<_> = certain.iter().flatten().map(|edge| edge.held).collect();
    let mut possible = cycles(&reduce(locks, all));
    possible.retain(|cycle| cycle.iter().all(|edge| !in_certain.contains(&edge.held)));

    let step = |edge: &Edge<'_>| DeadlockedWait {
        holds: locks[edge.held].info.name.clone(),
        holder: edge.holder.clone(),
        waits_for: locks[edge.wanted].info.name.clone(),
        waiter: edge.pending.waiter.owner.clone(),
        until: edge.pending.waiter.until,
    };
    let mut deadlocks = Vec::new();
    for (cycles, is_certain) in [(certain, true), (possible, false)] {
        for cycle in cycles {
            deadlocks.push(Deadlock { is_certain, waits: cycle.iter().map(step).collect() });
        }
    }
    deadlocks
}

/// An edge for each lock that a waiter holds, if the record of that lock agrees.
fn edges(locks: &[WantedLock]) -> Vec<Edge<'_>> {
    // A lock and a key may have the same name.
    let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, lock) in locks.iter().enumerate() {
        by_name.entry(&lock.info.name).or_default().push(index);
    }

    let mut edges = Vec::new();
    for (wanted, lock) in locks.iter().enumerate() {
        for pending in &lock.pending {
            for hold in &pending.waiter.holds {
                for &held in by_name.get(hold.name.as_str()).into_iter().flatten() {
                    if let Some(holder) = holder_of(hold, &locks[held].info) {
                        let is_certain = hold.is_certain;
                        edges.push(Edge { held, holder, wanted, pending, is_certain });
                    }
                }
            }
        }
    }
    edges.sort_by_key(|edge| edge.held);
    edges
}

/// The entry of `hold`. `None` if there is none, or if it will go whatever its holder does. The token
/// tells it from that of a later holder, and from that of the same name in another store.
fn holder_of<'a>(hold: &HeldLock, info: &'a LockInfo) -> Option<&'a HolderInfo> {
    if info.state != LockState::Held {
        return None;
    }
    let is_match = |holder: &&HolderInfo| match holder.mode {
        // After a hand-off, the guard has one of the later tokens that its entry has reserved.
        Mode::Exclusive => holder.token <= hold.token && Some(hold.token) <= info.token,
        Mode::Shared => holder.token == hold.token,
    };
    info.holders.iter().filter(|holder| !holder.broken).find(is_match)
}

/// Removes the edges of the waiters that will get their turn.
fn reduce<'a>(locks: &[WantedLock], mut edges: Vec<Edge<'a>>) -> Vec<Edge<'a>> {
    loop {
        let mut pinned: BTreeMap<usize, Pinned> = BTreeMap::new();
        let mut counted = BTreeSet::new();
        for edge in &edges {
            // Several tasks of one holder may be waiting.
            if counted.insert((edge.held, edge.holder.id)) {
                pinned.entry(edge.held).or_default().add(edge.holder);
            }
        }

        let before = edges.len();
        edges.retain(|edge| {
            let info = &locks[edge.wanted].info;
            pinned.get(&edge.wanted).is_some_and(|pinned| pinned.blocks(edge.pending, info))
        });
        if edges.len() == before {
            return edges;
        }
    }
}

/// What the pinned holders of one lock take together. There is at least one.
#[derive(Default)]
struct Pinned {
    is_exclusive: bool,
    permits: u32,
}

impl Pinned {
    fn add(&mut self, holder: &HolderInfo) {
        self.is_exclusive |= holder.mode == Mode::Exclusive;
        self.permits = self.permits.saturating_add(holder.permits);
    }

    /// Whether they keep `pending` out of the lock `info`. A queue is served in order, so they also do
    /// if they keep out a ticket before its own, as a reader does with a writer.
    fn blocks(&self, pending: &Pending, info: &LockInfo) -> bool {
        let has_no_room = |mode, permits: u32| {
            let is_over_limit = |limit| self.permits.saturating_add(permits) > limit;
            self.is_exclusive || mode == Mode::Exclusive || info.limit.is_some_and(is_over_limit)
        };
        let ahead = &info.waiters[..pending.place.unwrap_or(0)];
        has_no_room(pending.waiter.mode, pending.waiter.permits)
            || ahead.iter().any(|ticket| has_no_room(ticket.mode, ticket.permits))
    }
}

/// The edges that lie on a cycle, in one list for each set of locks that all lead to each other.
fn cycles<'a>(edges: &[Edge<'a>]) -> Vec<Vec<Edge<'a>>> {
    let mut successors: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    for edge in edges {
        successors.entry(edge.held).or_default().insert(edge.wanted);
    }
    // Only stuck waiters are left, of which there are few, so we simply search from each lock.
    let reachable: BTreeMap<_, _> =
        successors.keys().map(|&lock| (lock, reachable_from(lock, &successors))).collect();
    let leads_to =
        |from: usize, to: usize| reachable.get(&from).is_some_and(|all| all.contains(&to));

    let mut by_first_lock: BTreeMap<usize, Vec<Edge<'a>>> = BTreeMap::new();
    for edge in edges.iter().filter(|edge| leads_to(edge.wanted, edge.held)) {
        let first = reachable[&edge.held].iter().copied().find(|&lock| leads_to(lock, edge.held));
        by_first_lock.entry(first.unwrap_or(edge.held)).or_default().push(*edge);
    }
    by_first_lock.into_values().collect()
}

/// The locks to which one or more edges lead from `start`.
fn reachable_from(start: usize, successors: &BTreeMap<usize, BTreeSet<usize>>) -> BTreeSet<usize> {
    let mut reached = BTreeSet::new();
    let mut to_visit = vec![start];
    while let Some(lock) = to_visit.pop() {
        for &next in successors.get(&lock).into_iter().flatten() {
            if reached.insert(next) {
                to_visit.push(next);
            }
        }
    }
    reached
}

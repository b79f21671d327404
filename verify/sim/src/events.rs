//! The queue of future events, which drives the simulation.
//!
//! A run takes the earliest event, sets the true time to that of the event, and handles it, which
//! usually schedules more. Events of the same instant keep the order in which they were added, so
//! that a seed always gives the same run.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use leaselock::HolderId;

use crate::clock::Time;
use crate::objects::DatedReply;

/// Something that happens at one instant.
#[derive(Debug)]
pub(crate) enum Event {
    /// A sleeper of this process may be due.
    Wake(usize),
    /// A request, or a duplicate of it, reaches the store.
    Arrive { request: u64, copy: usize },
    /// An answer reaches the process that sent the request.
    Answer { request: u64, reply: DatedReply },
    /// A scheduled fault.
    Fault(usize),
    /// A paused process of this incarnation resumes.
    Resume { process: usize, incarnation: u32 },
    /// A process starts again.
    Start(usize),
    /// The checker checks a promise.
    Check(Check),
    /// All faults end.
    FaultsEnd,
    /// All users must have finished.
    End,
}

/// Events by time. Those of one instant keep the order in which they were added.
#[derive(Debug, Default)]
pub(crate) struct Events {
    queue: BinaryHeap<Reverse<Entry>>,
    added: u64,
}

#[derive(Debug)]
struct Entry {
    at: Time,
    number: u64,
    event: Event,
}

impl Events {
    pub(crate) fn add(&mut self, at: Time, event: Event) {
        self.added += 1;
        self.queue.push(Reverse(Entry { at, number: self.added, event }));
    }

    pub(crate) fn next(&mut self) -> Option<(Time, Event)> {
        self.queue.pop().map(|Reverse(entry)| (entry.at, entry.event))
    }

    /// Lets every message arrive by `latest`, and drops all later faults.
    pub(crate) fn hurry(&mut self, latest: Time) {
        let mut entries = std::mem::take(&mut self.queue).into_vec();
        entries.sort_unstable();
        for Reverse(entry) in entries.into_iter().rev() {
            let Entry { at, event, .. } = entry;
            match event {
                Event::Arrive { .. } | Event::Answer { .. } => self.add(at.min(latest), event),
                Event::Fault(_) | Event::Start(_) | Event::Resume { .. } => {}
                Event::Wake(_) | Event::Check(_) | Event::FaultsEnd | Event::End => {
                    self.add(at, event)
                }
            }
        }
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// A check that is due later.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Check {
    /// No process may have left this acquisition's entry behind.
    Orphan { lock: usize, id: HolderId },
    /// A contender must have replaced the entry of a dead holder, or taken a free lock.
    Successor(Vacancy),
    /// This call must have returned, because its wait is over, unless it may still pause for a
    /// priority ticket.
    Return { call: usize, may_pause: bool },
    /// No process may keep this ticket without need.
    Ticket(HolderId),
}

/// A lock that nobody uses, so that a waiter should get it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vacancy {
    pub(crate) lock: usize,
    /// When its holder died or released it.
    pub(crate) since: Time,
    /// Whether its holder has died.
    pub(crate) is_takeover: bool,
    /// When it has to be taken, unless other waiters hold up the queue.
    pub(crate) due: Time,
    /// A shared lease that is still trusted, although an operator has freed the lock at once. The
    /// other users of its group wait in memory behind it, until it learns of the break.
    pub(crate) unaware: Option<HolderId>,
}

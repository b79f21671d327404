//! The queue of future events, which drives the simulation.
//!
//! A run repeatedly pops the earliest event, advances the true time to it, and handles it, which
//! usually schedules more events. Simultaneous events keep their insertion order, so a seed always
//! produces the same run.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use leaselock::HolderId;

use crate::clock::Time;
use crate::objects::DatedReply;

/// Something that happens at one instant.
#[derive(Debug)]
pub(crate) enum Event {
    /// One of this process's timers may be due.
    Wake(usize),
    /// A request, or a duplicate of it, reaches the store.
    Arrive { request: u64, copy: usize },
    /// A response reaches the process that sent the request.
    Answer { request: u64, reply: DatedReply },
    /// A scheduled fault.
    Fault(usize),
    /// A paused process resumes, if it's still the same incarnation.
    Resume { process: usize, incarnation: u32 },
    /// A process restarts.
    Start(usize),
    /// A scheduled check is due.
    Check(Check),
    /// All faults end.
    FaultsEnd,
    /// The deadline for all users to finish.
    End,
}

/// A queue of events, ordered by time and then by insertion.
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

    /// Makes every message arrive by `latest`, and drops all remaining faults.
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

/// A check that is scheduled for later.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Check {
    /// This acquisition's entry must not have been left behind.
    Orphan { lock: usize, id: HolderId },
    /// A contender must have replaced a dead holder's entry, or taken a free lock.
    Successor(Vacancy),
    /// This call's wait is over, so it must have returned, unless it may still pause for a priority
    /// ticket.
    Return { call: usize, may_pause: bool },
    /// No process may keep this ticket without needing it.
    Ticket(HolderId),
}

/// An unused lock, which a waiter should acquire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vacancy {
    pub(crate) lock: usize,
    /// When the holder died or released the lock.
    pub(crate) since: Time,
    /// Whether the holder died.
    pub(crate) is_takeover: bool,
    /// The deadline for acquiring the lock, unless other waiters hold up the queue.
    pub(crate) due: Time,
    /// A shared lease that is still trusted, although an operator has freed the lock immediately.
    /// The other users in its hand-off group wait behind it in memory until its holder learns of
    /// the break.
    pub(crate) unaware: Option<HolderId>,
}

//! Hand-off between the processes of one host. They wait in a [line](files) of the kernel, and only the first one
//! contends at the store. It saves its machine's state for the next one, which loads it.
//!
//! The hand-off is off unless the program turns it on. The [`bell`] is in this folder too, but is always on.
//!
//! **Invariant.** A process that leaves a lease attends to it. It reports the release once another process has
//! taken the lease, or once it has released the lease at the store itself (hazard H34).

mod bell;
mod files;
mod folder;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use crate::driver::events::Caller;
pub(super) use crate::driver::host::bell::{Bell, Listener};
use crate::driver::host::files::{HolderLock, HostLine, PendingOffer};
pub(crate) use crate::driver::host::folder::HostLines;
use crate::driver::{Locked, RecordHandle};
use crate::lease::guard::ReleaseOutcome;
use crate::lease::options::LeaseConfig;
use crate::machine::{HandoffOffer, HostWaiters, OpId, RecordMachine};
use crate::runtime::clock::BootTime;
use crate::storage::Version;
use crate::types::error::Result;
use crate::types::holder::Owner;

/// How long a process keeps a lease for its own tasks while other processes of its host wait.
const PROCESS_TURN: Duration = Duration::from_millis(5);
/// How long a lease without a waiter stays on the host: a quarter of a request, within these bounds.
const LINGER: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));
/// The same with a waiter, which may be suspended.
const LINGER_FOR_WAITER: Duration = Duration::from_millis(50);
/// How long a release waits on its own thread for the next process. A task would need longer to start.
const SPIN: Duration = Duration::from_micros(300);
/// The pause between two checks of a lease that was left.
const CHECK_LEFT: Duration = Duration::from_millis(1);

/// Limits the threads that wait in the kernel, which cannot be cancelled.
static THREADS: Semaphore = Semaphore::const_new(64);
/// Limits the lines that stay open between two calls.
static OPEN_LINES: Semaphore = Semaphore::const_new(64);

/// This process among those of its host that want one lock with equal terms.
pub(super) struct HostTurns {
    terms: Arc<LeaseConfig>,
    lines: HostLines,
    position: Position,
    /// The call, and the version of the record, for which it last looked for a line.
    looked: (Option<OpId>, Option<Version>),
}

#[derive(Default)]
enum Position {
    #[default]
    Outside,
    /// It keeps the line open for its next call.
    Between(
        HostLine,
        #[allow(dead_code, reason = "exists to be dropped")] SemaphorePermit<'static>,
    ),
    /// A thread waits in the line of this number.
    Waits { line: Option<u64>, remove: Box<dyn FnOnce() + Send> },
    /// It holds the lock, or contends at the store for all.
    First { lock: HolderLock, since: BootTime, has_loaded: bool, has_held: bool },
}

impl Locked<'_> {
    /// Moves this process in the line of its host, before its machine sends anything.
    pub(super) fn take_host_turns(&mut self) {
        if !self.process.record.client.has_host_handoff {
            return;
        }
        self.with(RecordMachine::advance);
        self.deliver();
        let Some(mut host) = self.host_turns() else { return };
        let (record, now) = (self.process.record, self.now.boot);
        let call =
            self.local.contenders().find(|(_, terms)| **terms == host.terms).map(|(call, _)| call);
        let holds = self.local.has_lease_for(&host.terms);
        host.end_turn(self.local, holds, call.is_some(), now);
        host.position = match std::mem::take(&mut host.position) {
            Position::Between(line, _) if call.is_some() => join(record, line, now),
            Position::Waits { remove, .. } if holds => {
                // The line has stalled, and would delay each later process too (hazard H53).
                remove();
                Position::Outside
            }
            position => position,
        };
        host.follow_record(record, self.local, call.filter(|_| !holds), now);
        if let Some(call) = call {
            let is_behind = matches!(host.position, Position::Waits { .. });
            self.with(|local, moment| local.set_behind_on_host(call, is_behind, moment));
        }
        if let Position::First { lock, has_loaded, has_held, .. } = &mut host.position {
            if self.local.can_accept_offer()
                && !std::mem::replace(has_loaded, true)
                && let Some(saved) = lock.take()
            {
                self.with(|local, moment| local.accept_offer(saved, &host.terms, moment));
                self.deliver();
            }
            *has_held = self.local.has_lease_for(&host.terms);
        }
        self.process.attached.host = Some(host);
    }

    /// The turns that matter now. A lock without a rival needs none.
    fn host_turns(&mut self) -> Option<Box<HostTurns>> {
        let terms = self.local.contenders().next().map(|(_, terms)| terms);
        let present = self.process.attached.host.take().filter(|host| match host.position {
            Position::Outside => terms == Some(&host.terms),
            Position::Between(..) => terms.is_none_or(|terms| *terms == host.terms),
            Position::Waits { .. } | Position::First { .. } => true,
        });
        present.or_else(|| {
            let (terms, record) = (Arc::clone(terms?), self.process.record);
            self.local.snapshot().record().filter(|_| self.local.can_accept_offer())?;
            (self.local.remote_holder().is_some() || HostLines::exist()).then_some(())?;
            let common = LeaseConfig {
                owner: Owner { pid: None, ..terms.owner.clone() },
                ..(*terms).clone()
            };
            // A copy of a store has the same ids on record, so only the store's identity tells their lines apart.
            let lines = HostLines::new(&(record.client.store.identity?, &record.slot.key, common))?;
            Some(Box::new(HostTurns {
                terms,
                lines,
                position: Position::Outside,
                looked: (None, None),
            }))
        })
    }

    /// Offers a lease to the next process. If that fails, the machine takes it back and releases it.
    pub(super) fn leave_to_host(&mut self, release: Option<OpId>, saved: HandoffOffer) {
        let (record, attached) = (self.process.record.clone(), &mut *self.process.attached);
        let to = match release.and_then(|op| attached.callers.remove(&op)) {
            Some(Caller::Exit(to)) => to,
            _ => None,
        };
        let Some(host) = &mut attached.host else { return };
        let terms = Arc::clone(&host.terms);
        let linger = match host.demand(&terms, saved.at) >= HostWaiters::Waiting {
            true => LINGER_FOR_WAITER,
            false => (record.client.store.round_trip() / 4).clamp(LINGER.0, LINGER.1),
        };
        let Some(left) = host.offer(&saved) else { return self.release_saved(saved, &terms, to) };
        let running = record.client.running();
        self.later(move || {
            let client = Arc::clone(&record.client);
            while to.is_some()
                && !left.is_taken()
                && client.store.clock.now().boot < saved.at.plus(SPIN)
            {
                thread::yield_now();
            }
            client.detached_tasks.spawn_inline(async move {
                let outcome = attend(&record, &terms, &left, saved.at.plus(linger)).await;
                drop((to.map(|to| to.send(outcome)), running));
            });
        });
    }

    fn release_saved(
        &mut self,
        saved: HandoffOffer,
        terms: &Arc<LeaseConfig>,
        to: Option<oneshot::Sender<Result<ReleaseOutcome>>>,
    ) {
        match self.local.reclaim_offer(saved, terms) {
            Some(release) => drop(self.process.attached.callers.insert(release, Caller::Exit(to))),
            None => to.into_iter().for_each(|to| self.send(to, Ok(ReleaseOutcome::Released))),
        }
    }
}

impl HostTurns {
    pub(super) fn demand(&self, terms: &LeaseConfig, now: BootTime) -> HostWaiters {
        match &self.position {
            Position::First { lock, since, .. } if *self.terms == *terms => match lock.is_awaited()
            {
                true if now.since(*since) >= PROCESS_TURN => HostWaiters::Overdue,
                true => HostWaiters::Waiting,
                false => HostWaiters::Recent,
            },
            _ => HostWaiters::None,
        }
    }

    /// Lets the next process go on after a release at the store, or if no call is left.
    fn end_turn(&mut self, local: &RecordMachine, holds: bool, wants: bool, now: BootTime) {
        let Position::First { lock, has_held, .. } = &self.position else { return };
        if holds || (wants && !has_held) {
            return;
        }
        // A free record saves the next process a read.
        let is_useful = *has_held && local.snapshot().holder().is_none() && lock.is_awaited();
        if local
            .snapshot_offer(now)
            .filter(|_| is_useful)
            .and_then(|saved| self.offer(&saved))
            .is_none()
        {
            self.position = Position::Outside;
        }
    }

    /// Ends the turn, and leaves this state to the next process.
    fn offer(&mut self, saved: &HandoffOffer) -> Option<PendingOffer> {
        let Position::First { mut lock, .. } = std::mem::take(&mut self.position) else {
            return None;
        };
        let left = lock.save(saved).ok().and_then(|()| lock.offer())?;
        if let Some((line, permit)) = lock.unlock().zip(OPEN_LINES.try_acquire().ok()) {
            self.position = Position::Between(line, permit);
        }
        Some(left)
    }

    /// Joins the line that has the name of a recent holder, or begins one. The first process keeps the name recent.
    fn follow_record(
        &mut self,
        handle: &RecordHandle,
        local: &RecordMachine,
        call: Option<OpId>,
        now: BootTime,
    ) {
        let known = local.snapshot();
        let is_new =
            (call.is_some() && call != self.looked.0) || known.version() != self.looked.1.as_ref();
        let Some(record) = known.record().filter(|_| is_new) else { return };
        let own = match &self.position {
            // The last process may have left a newer record.
            Position::First { has_loaded: false, .. } => return,
            Position::Waits { .. } if known.version() == self.looked.1.as_ref() => return,
            Position::First { lock, .. } => lock.number(),
            Position::Waits { line, .. } => *line,
            Position::Outside | Position::Between(..) => None,
        };
        self.looked = (call, known.version().cloned());
        let past = record.history.iter().rev().map(|tenure| tenure.id);
        let ids = record.holders.iter().map(|lease| lease.id).chain(past);
        let Some(newest) = ids.clone().next() else { return };
        let find = || call.and_then(|_| ids.clone().find_map(|id| HostLine::find(&self.lines, id)));
        let mut found = find();
        if found.is_none() && own.is_none() && call.is_some() && local.remote_holder().is_some() {
            match HostLine::create(&self.lines, newest) {
                Some(lock) => return self.position = Position::first(lock, now),
                None => found = find(),
            }
        }
        match (found, &self.position) {
            (Some(line), _) if line.number != own => self.position = join(handle, line, now),
            (_, Position::First { lock, .. }) => lock.rename(&self.lines, newest),
            _ => {}
        }
    }
}

impl Position {
    fn first(lock: HolderLock, since: BootTime) -> Self {
        Self::First { lock, since, has_loaded: false, has_held: false }
    }
}

/// Takes the last place in a line.
fn join(record: &RecordHandle, line: HostLine, now: BootTime) -> Position {
    let line = match line.try_lock() {
        Ok(lock) => return lock.map_or(Position::Outside, |lock| Position::first(lock, now)),
        Err(line) => line,
    };
    let Ok(permit) = THREADS.try_acquire() else { return Position::Outside };
    let (number, remove, record) = (line.number, Box::new(line.remover()), record.clone());
    let wait = move || {
        let lock = line.lock();
        drop(permit);
        record.drive(false, |locked| {
            let Some(host) = &mut locked.process.attached.host else { return };
            if matches!(host.position, Position::Waits { line, .. } if line == number) {
                host.position =
                    lock.map_or(Position::Outside, |lock| Position::first(lock, locked.now.boot));
                host.looked.0 = None;
            }
        });
    };
    // Threads of the runtime have to stay free: they look up addresses of stores.
    match thread::Builder::new().name("leaselock-line".to_owned()).spawn(wait) {
        Ok(_) => Position::Waits { line: number, remove },
        Err(_) => Position::Outside,
    }
}

/// Waits until another process has taken a lease. From `deadline` on, releases it, whichever process left it.
async fn attend(
    record: &RecordHandle,
    terms: &Arc<LeaseConfig>,
    left: &PendingOffer,
    deadline: BootTime,
) -> Result<ReleaseOutcome> {
    let clock = &record.client.store.clock;
    while !left.is_taken() {
        let now = clock.now().boot;
        if now >= deadline.plus(terms.ttl) {
            return Ok(ReleaseOutcome::Unconfirmed);
        }
        if now >= deadline
            && let Some(lock) = left.lock()
        {
            let (to, outcome) = oneshot::channel();
            let taken = record.drive(true, |locked| {
                let saved = locked.local.can_accept_offer().then(|| lock.take())??;
                locked.release_saved(saved, terms, Some(to));
                Some(())
            });
            if taken.flatten().is_some() {
                return outcome.await.unwrap_or(Ok(ReleaseOutcome::Unconfirmed));
            }
        }
        clock.sleep_until(now.plus(CHECK_LEFT)).await;
    }
    Ok(ReleaseOutcome::Released)
}

//! Implements `dead_if`: a waiter asks the program whether the lock's holders are dead, and
//! force-releases those that are.
//!
//! A crashed holder normally blocks the lock until its lease expires. The program may know about
//! the crash sooner, for example because its scheduler reports that the job has ended. So while an
//! acquisition waits, we periodically call the `dead_if` callback for each holder. A dead waiter's
//! ticket (its place in the queue) blocks the lock in the same way, so we also ask about the
//! waiters ahead of us.
//!
//! **Invariant.** An answer only ever ends the holder that we asked about. It never ends a lease
//! that has moved to another process since we asked.

use std::convert::Infallible;
use std::time::Duration;

use leaselock_io::runtime::clock::timeout;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::runtime::tasks::Spawn;
use proto::machine::{Snapshot, Update, Wait};
use proto::protocol::admission::queue::ListedTicket;
use proto::protocol::expiry::ticket;
use proto::protocol::lock::{break_lease, may_be_declared_dead};
use proto::record::{HolderEntry, Mode, PendingBreak, Ticket};
use proto::types::error::Result;
use proto::types::holder::Owner;
use proto::types::token::FencingToken;

use crate::driver::acquire::AcquireHandle;
use crate::driver::outcome::AcquireOutcome;
use crate::driver::record::RecordHandle;
use crate::driver::{list, tickets};
use crate::inspect::HolderInfo;
use crate::lease::options::DeadIf;

/// The delay between rounds of callbacks doubles from `MIN_DELAY` up to `MAX_DELAY`. We back off
/// because a callback may use a rate-limited API: GitHub, for example, allows a workflow 1,000
/// requests an hour.
const MIN_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(30);

/// A callback that takes longer than this is treated as answering "alive". Otherwise a hung
/// callback would prevent all further checks, and would block an acquisition that isn't supposed to
/// wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

impl DeadIf {
    /// Calls `start` to begin an acquisition for `waiter`, and checks for dead holders while it
    /// waits.
    ///
    /// A `Wait::Try` acquisition ends before any check could run. If it finds the lock busy, we
    /// check once and then start a second acquisition.
    pub(super) async fn acquire(
        &self,
        start: impl Fn() -> Result<AcquireHandle>,
        waiter: &Owner,
        wait: Wait,
    ) -> Result<AcquireOutcome> {
        let mut acquisition = start()?;
        let record = acquisition.record().clone();

        // Poll the reply first, so that no new force-release starts once the acquisition is over.
        // One that has already started runs to completion in the machine. `keep_checking` never
        // returns.
        let outcome = tokio::select! {
            biased;
            outcome = acquisition.reply() => outcome?,
            never = self.keep_checking(&record, waiter, wait), if wait != Wait::Try => match never {},
        };

        // Only `Wait::Try` skipped the checks above. Here, failing to end a lease is an error,
        // because this caller can't get the lock by waiting. We try again even if no holder was
        // dead, and return that outcome even if the lock is still busy.
        if wait == Wait::Try && matches!(outcome, AcquireOutcome::Busy { .. }) {
            self.remove_dead(&record, waiter).await?;
            return start()?.reply().await;
        }
        Ok(outcome)
    }

    /// Checks for dead holders and waiters, with exponential backoff, until the future is dropped.
    async fn keep_checking(&self, record: &RecordHandle, waiter: &Owner, wait: Wait) -> Infallible {
        let clock = &record.store().clock;

        // The first check comes after `MIN_DELAY`, or halfway to the deadline if that's sooner.
        // Otherwise a short wait would end before any check ran.
        let now = clock.now().boot;
        let mut delay = wait.clamp_to_deadline(now.plus(MIN_DELAY * 2)).since(now) / 2;

        loop {
            clock.sleep_until(clock.now().boot.plus(delay)).await;
            delay = (delay * 2).clamp(MIN_DELAY, MAX_DELAY);

            // The acquisition can still succeed by waiting, so just log a failure.
            if let Err(error) = self.remove_dead(record, waiter).await {
                log_later!(
                    WARN,
                    lock = record.name().to_string(),
                    error = displayed(&error),
                    "cannot end the lease of a dead holder"
                );
            }
        }
    }

    /// Runs one round of checks: first the holders, and then the waiters if they are what's
    /// blocking us.
    async fn remove_dead(&self, record: &RecordHandle, waiter: &Owner) -> Result<()> {
        // A dead waiter only blocks us once the lock has capacity for another holder.
        let has_capacity =
            record.last_seen().is_some_and(|current| current.has_capacity(Mode::Shared, 1));
        let has_freed_any = self.release_dead_holders(record, waiter).await?;
        if has_capacity || has_freed_any {
            self.remove_dead_waiters(record).await?;
        }
        Ok(())
    }

    /// Removes dead waiters from the front of the queue, stopping at the first one that is alive or
    /// is ours.
    async fn remove_dead_waiters(&self, record: &RecordHandle) -> Result<()> {
        let store = record.store();
        let snapshot = record.snapshot();
        let Some(current) = snapshot.record() else {
            return Ok(());
        };
        // Ignore a failed listing. The acquisition will hit the same error and report it.
        let listing =
            list::queue_or_empty(store, record.key(), current, snapshot.store_time()).await;

        for ListedTicket { ticket, age } in listing.waiting() {
            // A priority ticket doesn't name its owner, and soon disappears by itself.
            if ticket.has_priority() {
                continue;
            }
            let is_ours =
                record.drive(Spawn::Background, |locked| locked.machine().uses_ticket(ticket.id));
            // The callback may look at the timestamps, so don't let a long wait look like an
            // expired lease.
            let renewed_at = store.clock.now().wall.minus(age.unwrap_or_default());
            let mut entry = HolderEntry::admitted(ticket, FencingToken::ZERO, renewed_at);
            entry.acquired_at = ticket.since;
            if is_ours != Some(false) || !may_be_declared_dead(&entry) {
                break;
            }
            let waiter = HolderInfo::from_entry(current, &entry, None);
            if timeout(&*store.clock, ANSWER_TIMEOUT, self.is_dead(waiter)).await != Ok(true) {
                break;
            }

            // The waiter may have been admitted since our snapshot. If so, leave it to be checked
            // as a holder.
            let latest = record.read(Update::DEFAULT).await?;
            if latest.record().is_some_and(|it| it.has_entry_under(ticket.id)) {
                break;
            }
            log_later!(
                WARN,
                lock = displayed(record.name()),
                waiter = displayed(ticket.owner()),
                "the waiter is dead"
            );
            tickets::remove_vouched(record, ticket).await?;
        }
        Ok(())
    }

    /// Calls the callback for each holder, and force-releases the dead ones. Returns whether any
    /// was dead.
    ///
    /// The holders come from the acquisition's latest snapshot, so asking costs no request.
    async fn release_dead_holders(&self, record: &RecordHandle, waiter: &Owner) -> Result<bool> {
        let lock: &str = record.name();
        let clock = &*record.store().clock;

        let snapshot = record.snapshot();
        // If the record is absent, corrupt or not yet read, there are no holders to ask about.
        let Some(current) = snapshot.record() else { return Ok(false) };

        let mut was_any_dead = false;
        for (entry, holder) in current.holders.iter().zip(snapshot.info(lock).holders) {
            // A truncated owner name could be mistaken for a different owner, whose death would say
            // nothing about this holder (hazard H54).
            if !may_be_declared_dead(entry) {
                log_later!(
                    INFO,
                    lock = lock.to_owned(),
                    "`dead_if` is not called: this holder cannot be declared dead, so its lease \
                     must expire"
                );
                continue;
            }

            // Act only on a "dead" answer within the timeout. If in doubt, leave the holder alone,
            // or two holders could work at once.
            if timeout(clock, ANSWER_TIMEOUT, self.is_dead(holder.clone())).await == Ok(true) {
                log_later!(
                    WARN,
                    lock = lock.to_owned(),
                    holder = displayed(&holder.owner),
                    "the holder is dead"
                );
                force_release(record, holder, entry.ticket.clone(), waiter).await?;
                was_any_dead = true;
            }
        }
        Ok(was_any_dead)
    }
}

/// Removes the entry of `dead` immediately, recording it as a break by `waiter`.
async fn force_release(
    record: &RecordHandle,
    dead: HolderInfo,
    ticket: Option<Ticket>,
    waiter: &Owner,
) -> Result<()> {
    let breaks = [PendingBreak {
        id: dead.id,
        by: Some(waiter.to_string()),
        reason: Some("found dead".to_owned()),
    }];

    // The callback may be wrong and the holder still alive. A holder under a ticket renews only the
    // ticket and never reads the lock's record, so it would never learn of its loss unless we write
    // the break to the ticket (hazard H48). Do that first, so that once the entry is gone, the
    // holder can't renew the ticket without seeing the break.
    //
    // This needs no check like `is_unchanged` below. An entry leaves its ticket before it can move
    // to another process, so this break only reaches the process that was declared dead.
    if let Some(ticket) = &ticket {
        let breaks = breaks.clone();
        let add_breaks = move |snapshot: &Snapshot, _| match snapshot.record() {
            Some(open) if !open.holders.is_empty() => Ok(ticket::add_breaks(open, &breaks)),
            // The ticket has ended, or its record is corrupt and can't be renewed. There's no need
            // to notify the owner, because its entries end with the ticket.
            _ => Ok(None),
        };
        record.ticket(ticket).update(Update::DEFAULT, add_breaks).await?;
    }

    let removal = record.rewrite(Update::DEFAULT, move |current, now| {
        // If the record was deleted, the entry is already gone.
        let Some(current) = current else { return Ok(None) };

        // Since we asked, another process may have taken the entry with `resume`, which starts with
        // a renewal (hazard H54). The answer wouldn't apply to that process, and we could evict a
        // live holder. There's also nothing to do if the entry is gone.
        let is_unchanged =
            current.entry(dead.id).is_some_and(|entry| entry.renewals == dead.renewals);
        if !is_unchanged {
            return Ok(None);
        }

        // An ordinary break keeps the entry until its holder reports that it has stopped. A dead
        // holder never does, so we'd still have to wait for the lease to expire.
        let remove_at_once = |_: &_| true;
        Ok(Some(break_lease(current, &breaks, remove_at_once, now)))
    });

    // Remove the holder's ticket too, unless other tasks in its process still hold the lock under
    // it.
    if let Some(written) = removal.await?
        && let Some(ticket) = ticket
        && !written.has_entry_under(ticket.id)
    {
        tickets::remove_with_entry(record, &ticket).await;
    }
    Ok(())
}

//! Lets a waiter ask the program whether the holders are dead, and force-releases those that are.
//!
//! A crashed holder normally blocks the lock until its lease expires. A program may know better,
//! for example because its scheduler reports that the job has ended. It says so through the
//! callback of `dead_if`, which we call from time to time while an acquisition waits. A dead waiter
//! blocks a lock in the same way, so we also ask about those that are ahead of us.
//!
//! **Invariant.** An answer ends only the holder that it is about. It never ends a lease that has
//! passed to another process since the question.

use std::convert::Infallible;
use std::time::Duration;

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
use crate::runtime::clock::timeout;
use crate::runtime::tasks::Spawn;

/// The delay between two rounds of questions doubles within these bounds. A callback may use an API
/// with a rate limit: GitHub, for example, allows a workflow 1,000 requests an hour.
const MIN_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(30);

/// A callback that takes longer counts as having answered "alive". One that hangs would otherwise
/// stop all further questions, and block an acquisition that does not wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

impl DeadIf {
    /// Runs the acquisition that `start` begins for `waiter`, and asks about the holders meanwhile.
    ///
    /// An acquisition that does not wait leaves no time for that. If it finds the lock busy, we ask
    /// once, and then start a second one.
    pub(super) async fn acquire(
        &self,
        start: impl Fn() -> Result<AcquireHandle>,
        waiter: &Owner,
        wait: Wait,
    ) -> Result<AcquireOutcome> {
        let mut acquisition = start()?;
        let record = acquisition.record().clone();

        // The reply comes first, so that we begin no further force-release once the acquisition is
        // over. One that has begun runs to its end in the machine. The questions never end by
        // themselves.
        let outcome = tokio::select! {
            biased;
            outcome = acquisition.reply() => outcome?,
            never = self.keep_asking(&record, waiter, wait), if wait != Wait::Try => match never {},
        };

        // Any other wait has had its questions above. Unlike there, a failure to end a lease is an
        // error, since this caller cannot get the lock by waiting. The second acquisition runs even
        // if nobody was dead. It may find the lock busy too, and that is then the outcome.
        if wait == Wait::Try && matches!(outcome, AcquireOutcome::Busy(..)) {
            self.remove_dead(&record, waiter).await?;
            return start()?.reply().await;
        }
        Ok(outcome)
    }

    /// Asks about the holders, with growing delays, until the future is dropped.
    async fn keep_asking(&self, record: &RecordHandle, waiter: &Owner, wait: Wait) -> Infallible {
        let clock = &record.store().clock;

        // The first question comes after `MIN_DELAY`, or halfway through a short wait, which would
        // otherwise end before anybody was asked.
        let now = clock.now().boot;
        let mut delay = wait.clamp_to_deadline(now.plus(MIN_DELAY * 2)).since(now) / 2;

        loop {
            clock.sleep_until(clock.now().boot.plus(delay)).await;
            delay = (delay * 2).clamp(MIN_DELAY, MAX_DELAY);

            // The acquisition can still succeed by waiting, so a failure here does not end it.
            if let Err(error) = self.remove_dead(record, waiter).await {
                let lock: &str = record.name();
                tracing::warn!(lock, %error, "cannot end the lease of a dead holder");
            }
        }
    }

    /// One round of questions: about the holders, and then about the waiters if those are what keeps
    /// us out.
    async fn remove_dead(&self, record: &RecordHandle, waiter: &Owner) -> Result<()> {
        // While the holders leave no room, a dead waiter is not in our way yet.
        let has_room = record.last_seen().is_some_and(|current| current.has_room(Mode::Shared, 1));
        let has_freed_any = self.release_dead_holders(record, waiter).await?;
        if has_room || has_freed_any {
            self.remove_dead_waiters(record).await?;
        }
        Ok(())
    }

    /// Asks about the first waiter, and removes it if it is dead, until one is alive or is ours.
    async fn remove_dead_waiters(&self, record: &RecordHandle) -> Result<()> {
        let store = record.store();
        let snapshot = record.snapshot();
        let Some(current) = snapshot.record() else {
            return Ok(());
        };
        // If we cannot list the queue, the acquisition cannot either, and reports that itself.
        let listing =
            list::queue_or_empty(store, record.key(), current, snapshot.store_time()).await;

        for ListedTicket { ticket, age } in listing.waiting() {
            // Such a ticket names no owner, and soon goes by itself.
            if ticket.has_priority() {
                continue;
            }
            let is_ours =
                record.drive(Spawn::Background, |locked| locked.machine().uses_ticket(ticket.id));
            // A callback may go by the times, so a long wait must not look like an expired lease.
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

            // It may have been admitted since our snapshot, and is then asked about as a holder.
            let latest = record.read(Update::DEFAULT).await?;
            if latest.record().is_some_and(|it| it.has_entry_under(ticket.id)) {
                break;
            }
            tracing::warn!(lock = %record.name(), waiter = %ticket.owner(), "the waiter is dead");
            tickets::remove_vouched(record, ticket).await?;
        }
        Ok(())
    }

    /// Asks about each holder, and force-releases the dead ones. We use the acquisition's latest
    /// snapshot, so a question costs no request. Returns whether any was dead.
    async fn release_dead_holders(&self, record: &RecordHandle, waiter: &Owner) -> Result<bool> {
        let lock: &str = record.name();
        let clock = &*record.store().clock;

        let snapshot = record.snapshot();
        // The record is absent, corrupt or not read yet, so we know no holder to ask about.
        let Some(current) = snapshot.record() else { return Ok(false) };

        let mut was_any_dead = false;
        for (entry, holder) in current.holders.iter().zip(snapshot.info(lock).holders) {
            // An owner whose name was cut short may be mistaken for another, whose death would prove
            // nothing (hazard H54).
            if !may_be_declared_dead(entry) {
                tracing::info!(lock, "`dead_if` is not called: this lease only expires");
                continue;
            }

            // Only a timely "dead" counts. In doubt the holder stays, since two could otherwise
            // work at once.
            if timeout(clock, ANSWER_TIMEOUT, self.is_dead(holder.clone())).await == Ok(true) {
                tracing::warn!(lock, holder = %holder.owner, "the holder is dead");
                force_release(record, holder, entry.ticket.clone(), waiter).await?;
                was_any_dead = true;
            }
        }
        Ok(was_any_dead)
    }
}

/// Removes the entry of `dead` at once, as a break by `waiter`.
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

    // The answer may be wrong. A holder under a ticket renews only the ticket, and never reads
    // the lock. Unless we write the break there, it would never learn of its loss (hazard H48).
    // We do that first, so that no renewal of the ticket can succeed unwarned once the entry is
    // gone. It needs no check like `is_unchanged` below: an entry leaves its ticket before it can
    // pass to another process, so this break reaches only the process that was declared dead.
    if let Some(ticket) = &ticket {
        let breaks = breaks.clone();
        let add_breaks = move |snapshot: &Snapshot, _| match snapshot.record() {
            Some(open) if !open.holders.is_empty() => Ok(ticket::add_breaks(open, &breaks)),
            // The ticket has ended, or its record is corrupt and cannot be renewed. Its owner
            // need not be told then, because its entries end with the ticket.
            _ => Ok(None),
        };
        record.ticket(ticket).update(Update::DEFAULT, add_breaks).await?;
    }

    let removal = record.rewrite(Update::DEFAULT, move |current, now| {
        // The record has been deleted, and the entry with it.
        let Some(current) = current else { return Ok(None) };

        // Since the question, the entry may have passed to another process by a `resume`, which
        // begins with a renewal (hazard H54). The answer does not apply then, and we could evict a
        // live holder. An entry that has gone needs no removal.
        let is_unchanged =
            current.entry(dead.id).is_some_and(|entry| entry.renewals == dead.renewals);
        if !is_unchanged {
            return Ok(None);
        }

        // An ordinary break leaves the entry until its holder has stopped. A dead one never reports
        // that, so we would still have to wait for the expiry.
        let remove_at_once = |_: &_| true;
        Ok(Some(break_lease(current, &breaks, remove_at_once, now)))
    });

    // Its ticket goes too, unless other tasks of its process still hold the lock under that.
    if let Some(written) = removal.await?
        && let Some(ticket) = ticket
        && !written.has_entry_under(ticket.id)
    {
        tickets::remove_with_entry(record, &ticket).await;
    }
    Ok(())
}

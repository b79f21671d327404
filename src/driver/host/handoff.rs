//! Connects the machine of a record to the queue of this host's processes for that lock.
//!
//! Before each poll of the machine, we move this process along in the queue. We tell the machine
//! whether another process is ahead, and give it that process's offer when our turn comes. In the
//! other direction, we publish the leases that the machine offers.
//!
//! **Invariant.** A process that offers a lease stays responsible for it. It reports the release
//! only when another process has taken the lease, or when it has released the lease at the store
//! itself. Otherwise the lock would stay taken until the lease expires (hazard H34). If it can do
//! neither, it reports an error or an unconfirmed release, at the latest when the lease has expired
//! anyway.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::driver::bindings::{Caller, HostState, ReleaseReply};
use crate::driver::host::member::QueueMember;
use crate::driver::host::queue::PendingOffer;
use crate::driver::host::queue_dir::HostQueueDir;
use crate::driver::record::{HostHandoff, LockedRecord, RecordHandle};
use crate::lease::guard::ReleaseOutcome;
use crate::lease::options::LeaseConfig;
use crate::machine::{HandoffOffer, HostWaiters, OpId, RecordMachine};
use crate::runtime::clock::BootTime;
use crate::runtime::tasks::Spawn;
use crate::types::error::Result;

/// If no process is waiting, an offer stays for a quarter of a round trip, within these bounds. A
/// process that comes back in that time saves both a release and an acquisition at the store. A
/// longer time would delay the release, and with it the waiters on other hosts. All times here are
/// judgment calls.
const MIN_OFFER_TIME: Duration = Duration::from_millis(2);
const MAX_OFFER_TIME: Duration = Duration::from_millis(20);
/// How long an offer stays for a process that is waiting. It may be suspended, and never take it.
const OFFER_TIME_WITH_WAITER: Duration = Duration::from_millis(50);

/// How long a release spins on its own thread until the offer is taken. The next process usually
/// needs less time for that than a task needs to sleep and wake up.
const SPIN_TIME: Duration = Duration::from_micros(300);
/// The delay between two checks of an offer after that.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The hand-off through a queue in the runtime directory. Its state is in each record's bindings.
#[derive(Debug)]
pub(in crate::driver) struct QueueHandoff;

impl HostHandoff for QueueHandoff {
    fn before_poll(&self, locked: &mut LockedRecord<'_>) {
        // The machine first takes the steps that need no request, such as making an offer or
        // granting a lease. We would otherwise move in the queue by what it wanted before the
        // input.
        locked.with_machine(RecordMachine::advance);
        locked.deliver_events();

        // Without a member we are in no queue, and the machine contends at the store as usual.
        let Some(mut member) = take_or_create_member(locked) else { return };
        let record = locked.record();
        let now = locked.now();

        let machine = locked.machine();
        // Contenders are our acquisitions that are willing to wait for another process's lease. A
        // queue only passes on leases with its own config. An acquisition with another would get a
        // TTL and an owner that it has not asked for, so it goes to the store as usual.
        let contender = machine.contenders().find(|(_, config)| *config == member.config());
        let acquisition = contender.map(|(op, _)| op);
        let has_lease = machine.has_lease_for(member.config());

        member.end_turn_if_over(machine, acquisition, now);
        // If we have got the lease from the store while we wait in the queue, its first process is
        // probably frozen. We remove the queue, or it would delay each later process too (hazard
        // H53). Otherwise a new acquisition goes back into the queue of our last turn, if we have
        // kept that open.
        if has_lease && member.is_waiting() {
            member.remove_stalled_queue();
        } else if acquisition.is_some() {
            member.rejoin(record, now);
        }
        // While we have the lease, our acquisitions wait for that, and need no place in a queue.
        let seeker = if has_lease { None } else { acquisition };
        member.follow_record(record, machine, seeker, now);

        // An acquisition that is behind another process leaves a free lock to that process for a
        // while, and does not queue early at the store. It would otherwise overtake it.
        if let Some(op) = acquisition {
            let is_behind = member.is_waiting();
            locked.with_machine(|machine, cx| machine.set_behind_on_host(op, is_behind, cx));
        }

        // While a write of ours is in flight, the offer stays in the file until a later poll. The
        // response to that write could be older than the offer's record, and would replace it.
        if locked.machine().can_accept_offer()
            && let Some(offer) = member.take_offer()
        {
            locked.with_machine(|machine, cx| machine.accept_offer(offer, member.config(), cx));
            locked.deliver_events();
        }
        member.observe_lease(locked.machine());

        *locked.bindings().host_state() = Some(member);
    }

    fn offer(&self, locked: &mut LockedRecord<'_>, release: Option<OpId>, offer: HandoffOffer) {
        let record = locked.record().clone();
        let reply_to = match release.and_then(|op| locked.bindings().take_caller(op)) {
            Some(Caller::Release(reply_to)) => reply_to,
            // The machine has started the release itself, or has answered it already, when the
            // lease was still meant for a task of this process.
            _ => None,
        };

        // The machine only makes an offer if the member has told it of other processes, so this is
        // merely defensive. The lease would then expire.
        let Some(member) = QueueMember::find_in(locked.bindings()) else { return };
        let config = Arc::clone(member.config());
        // A process that is known to wait (`Waiting` or `Next`) will almost certainly take the
        // lease, so it gets more time than one that only might come back.
        let offer_time = if member.waiters(&config, offer.at) >= HostWaiters::Waiting {
            OFFER_TIME_WITH_WAITER
        } else {
            (record.store().round_trip() / 4).clamp(MIN_OFFER_TIME, MAX_OFFER_TIME)
        };

        // If the offer cannot be published, nobody will take it, and the lock would stay taken.
        let Some(pending) = member.end_turn_with_offer(&offer) else {
            release_at_store(locked, offer, &config, reply_to);
            return;
        };

        // The machine has forgotten the lease, so it no longer makes a shutdown wait for it.
        let services = Arc::clone(record.services());
        let shutdown_token = services.shutdown_token();
        let offered_at = offer.at;
        locked.defer(move || {
            // Spinning only pays if somebody waits for the outcome of the release.
            if reply_to.is_some() {
                spin_until_taken(&record, &pending, offered_at.plus(SPIN_TIME));
            }
            services.detached_tasks.spawn_inline(async move {
                let reclaim_at = offered_at.plus(offer_time);
                let outcome = await_pickup(&record, &config, &pending, reclaim_at).await;
                if let Some(reply_to) = reply_to {
                    let _ = reply_to.send(outcome);
                }
                drop(shutdown_token);
            });
        });
    }
}

/// Takes the record's member out of its bindings, or makes one if an acquisition could use a queue.
fn take_or_create_member(locked: &mut LockedRecord<'_>) -> Option<Box<QueueMember>> {
    let record = locked.record();
    let existing = QueueMember::take_from(locked.bindings());
    let machine = locked.machine();
    let wanted = machine.contenders().next().map(|(_, config)| config);

    // A member that is no longer needed is dropped, which makes room for one with another config.
    if let Some(member) = existing
        && member.is_needed(wanted)
    {
        return Some(member);
    }
    // No acquisition could take a lease from another process, so a queue would be of no use.
    let config = wanted?;

    // A queue is found by the ids in the record, so we need one. `can_accept_offer` is false while
    // a write of ours is in flight. A queue could give us nothing then, and that write may be about
    // to get us the lock. Neither condition is needed for safety, and both only put the member off
    // until a later poll.
    if machine.snapshot().record().is_none() || !machine.can_accept_offer() {
        return None;
    }
    // Without a rival we would not create a queue, and if the host has none we cannot join one. An
    // uncontended lock then does not pay for hashing its config and looking for files.
    if machine.remote_holder().is_none() && !HostQueueDir::may_have_queues() {
        return None;
    }
    QueueMember::new(record, config).map(Box::new)
}

/// Gives an offer that no process will take back to the machine, which releases its lease.
fn release_at_store(
    locked: &mut LockedRecord<'_>,
    offer: HandoffOffer,
    config: &Arc<LeaseConfig>,
    reply_to: ReleaseReply,
) {
    match locked.machine().reclaim_offer(offer, config) {
        Some(release) => locked.bindings().add_caller(release, Caller::Release(reply_to)),
        // The offer had only a snapshot. It is that of a later process, which has taken our lease
        // and no longer has it, so there is nothing left to do.
        None => {
            if let Some(reply_to) = reply_to {
                locked.defer_reply(reply_to, Ok(ReleaseOutcome::Released));
            }
        }
    }
}

/// Keeps this thread until another process has taken the offer, but not beyond `deadline`, since it
/// may be a thread of the program's runtime. The caller has to check again either way.
fn spin_until_taken(record: &RecordHandle, pending: &PendingOffer, deadline: BootTime) {
    while !pending.is_taken() && record.store().clock.now().boot < deadline {
        thread::yield_now();
    }
}

/// Waits until another process has taken our offer, which counts as our release: the entry stays,
/// but that process is now responsible for it. From `reclaim_at` on, it tries to take the offer
/// back, and to release its lease at the store.
async fn await_pickup(
    record: &RecordHandle,
    config: &Arc<LeaseConfig>,
    pending: &PendingOffer,
    reclaim_at: BootTime,
) -> Result<ReleaseOutcome> {
    let clock = &record.store().clock;
    while !pending.is_taken() {
        // A frozen process may have the holder lock, and keep us from reclaiming the offer forever.
        // After a TTL the lease has expired anyway.
        let now = clock.now().boot;
        if now >= reclaim_at.plus(config.ttl) {
            return Ok(ReleaseOutcome::Unconfirmed);
        }

        // The holder lock keeps another process from taking the lease while we release it. By the
        // time we have it, the file may have the offer of a later process, and we release that. Its
        // maker then finds it taken, and leaves the lease to us.
        if now >= reclaim_at
            && let Some(lock) = pending.try_lock()
        {
            let (reply_to, outcome) = oneshot::channel();
            let is_reclaimed = record.drive(Spawn::Inline, |locked| {
                // With a write in flight the machine cannot take the offer, because the response
                // could replace its newer record. It stays in the file, and we try again.
                if !locked.machine().can_accept_offer() {
                    return false;
                }
                // Another process has taken it just now, which the loop then sees, or it cannot be
                // read.
                let Some(offer) = lock.take_offer() else { return false };
                release_at_store(locked, offer, config, Some(reply_to));
                true
            });
            // We keep the holder lock until the release is over. If the record has stopped, we
            // cannot release, and go on waiting for another process or for the TTL.
            if is_reclaimed == Some(true) {
                return outcome.await.unwrap_or(Ok(ReleaseOutcome::Unconfirmed));
            }
        }

        clock.sleep_until(now.plus(CHECK_INTERVAL)).await;
    }
    Ok(ReleaseOutcome::Released)
}

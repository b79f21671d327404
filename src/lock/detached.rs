//! Detached leases, which outlive their process and can be resumed or released by id.
//!
//! *Detaching* ends a guard but leaves its entry in the record. Anyone who knows the entry's id can
//! later *resume* the lease, and gets a new guard with the same token.
//!
//! Finding the entry in the record isn't enough to resume safely, because a contender may be about
//! to take it over. Resuming therefore renews the entry, which changes the record's version and
//! makes that takeover fail. The guard is created only after the renewal is acknowledged, so a
//! failed or cancelled attempt releases nothing and can be retried (hazard H38).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, FutureExt};
use leaselock_io::runtime::log_queue;
use proto::lease::{LeaseConfig, LeaseOp, LossReason};
use proto::machine::{Snapshot, Update, wrong_kind};
use proto::protocol::expiry::remaining;
use proto::protocol::lock;
use proto::protocol::lock::{EntryLost, OwnEntry, Renewal, why_entry_is_lost};
use proto::record::{Explanation, HolderEntry, Record, ms, rfc3339_or_null};
use proto::types::error::{Error, ErrorKind, Result, shut_down};
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;
use serde::Serialize;

use crate::driver::LockTarget;
use crate::lease::events::End;
use crate::lease::guard::{LockGuard, lost};
use crate::lease::options::LockOptions;
use crate::lease::primitive::Primitive;
use crate::lease::state::BeginRelease;

/// A lease that isn't tied to a process. Any process can [resume](crate::Lock::resume) or
/// [release](crate::Lock::release_detached) it.
///
/// Nothing renews a detached lease. It's held until [`deadline`](Self::deadline), and blocks
/// contenders for slightly longer. Keep the holder id secret, because it's the only credential for
/// the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DetachedLease {
    /// The lock's name.
    pub name: String,
    /// The id of the acquisition, used to resume or release the lease.
    pub holder: HolderId,
    /// The fencing token. It stays the same when the lease is resumed.
    pub token: FencingToken,
    /// How long the lease lasts after each renewal.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// When the lease ends, by this host's wall clock. If that clock is set back, this value is too
    /// late, but the lease in the record still ends in time.
    #[serde(rename = "expires_at", serialize_with = "rfc3339_or_null")]
    pub deadline: SystemTime,
}

/// # Passing the lease to another process
impl LockGuard {
    /// Ends this guard but leaves its lease in the record for another process, such as the next
    /// step of a pipeline.
    ///
    /// This waits for any write in flight. It sends a request of its own only if the lease was
    /// granted through the lock's queue and hasn't been renewed since.
    ///
    /// The lease must belong to a plain lock, and must not be shared with other holders. Acquire it
    /// with [`auto_renew(false)`](crate::Lock::auto_renew) or
    /// [`local_handoff(false)`](crate::Lock::local_handoff). Limits such as
    /// [`max_hold`](crate::Lock::max_hold) stop applying when this guard ends.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let lock = store.lock("deploy/production").auto_renew(false);
    /// let lease = lock.acquire().await?.detach().await?;
    ///
    /// // In another process, before `lease.deadline`:
    /// let guard = lock.resume(lease.holder).await?;
    /// assert_eq!(guard.token(), lease.token);
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost): the lease has ended.
    /// - [`ShutDown`](ErrorKind::ShutDown): the store was shut down in the meantime.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the lease is shared within this process, or
    ///   is under a ticket. The lock is released.
    ///
    /// # Cancel safety
    /// Dropping the future before it completes releases the lock.
    pub async fn detach(self) -> Result<DetachedLease> {
        self.boxed_leave_lease().await
    }

    fn boxed_leave_lease(self) -> BoxFuture<'static, Result<DetachedLease>> {
        self.leave_lease().boxed()
    }

    async fn leave_lease(self) -> Result<DetachedLease> {
        // An entry still depends on this process if it's handed off between our tasks, or is kept
        // alive by our ticket.
        if !self.backend.can_detach() {
            let message = "only a plain lock whose lease is not shared can be detached: acquire it \
                           with store.lock(name).auto_renew(false)";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }

        // Wait until we have no renewal in flight. If one were applied later, the next process
        // would mistake it for a clone's renewal and end its guard (hazard H12).
        self.execute(LeaseOp::StopRenewals).await?;

        // End the guard without submitting a release, so that dropping `self` writes nothing.
        // `AlreadyReleased` means that a shutdown got there first, and will also remove the entry.
        let status = self.state.status();
        match self.state.begin_release() {
            BeginRelease::Started => {}
            BeginRelease::AlreadyReleased => return Err(shut_down()),
            BeginRelease::Lost(reason) => return Err(lost(self.name(), &reason)),
        }
        self.state.report_end(End::Detached);
        log_queue::flush();

        Ok(DetachedLease {
            name: self.name().to_owned(),
            holder: self.id(),
            token: self.token(),
            ttl: self.state.config.ttl,
            deadline: status.wall_deadline,
        })
    }
}

/// Renews the detached entry `holder` and returns a guard for it. See
/// [`Lock::resume`](crate::Lock::resume).
pub(super) async fn resume(
    target: &LockTarget,
    options: &LockOptions,
    holder: HolderId,
) -> Result<LockGuard> {
    // Reject invalid options before sending any request.
    target.primitive.ensure_supports(options)?;
    options.check()?;
    let client = &target.client;
    let call = target.begin_call(options);

    // The driver keeps running an update even after its future is dropped. `caller` is dropped with
    // this future, so the update can use it to detect cancellation.
    let caller = Arc::new(());
    let renew = {
        let caller = Arc::downgrade(&caller);
        let target = target.clone();
        let options = options.clone();
        let rng = Arc::clone(&client.store.rng);
        move |snapshot: &Snapshot, now| {
            // Don't renew if the call was cancelled. A retry may have resumed the lease since, and
            // its guard would mistake our renewal for a clone's and end.
            if caller.strong_count() == 0 {
                return Ok(None);
            }

            // If the entry is missing, `config` is `None` and `renew` reports why it's gone.
            let current = record_of_detached(&target, snapshot, holder)?;
            let entry = current.entry(holder);
            let config = entry.map(|entry| config_for(&options, entry)).transpose()?;
            let next_in = config.as_ref().and_then(|config| config.until_renewal(&*rng));
            let renewal =
                Renewal { payload: options.payload.as_ref(), next_in, ..Renewal::default() };
            let own = OwnEntry::from_record(current, holder);
            let mut renewed = lock::renew(current, own, renewal, now)
                .map_err(|reason| entry_lost_error(&target.name, reason))?;

            // Make this process the entry's owner. Otherwise a waiter that found the previous
            // process dead would end our lease (hazard H54).
            if let Some(config) = &config {
                renewed.set_holder(holder, &config.owner);
            }
            Ok(Some(renewed))
        }
    };
    let handle = target.record()?;
    let updated = handle.update(Update::DEFAULT, renew).await?;
    let (record, sent) = updated.written().expect("the update writes while its caller waits");
    let entry = record.entry(holder).expect("a renewal keeps its entry");
    metrics::counter!("leaselock_renewals_total").increment(1);

    // If the bucket has started ignoring preconditions, our renewal may have overwritten a
    // takeover.
    client.store.check().ensure_unchanged().await?;

    let config = config_for(options, entry)?;
    // A shutdown already in progress would miss the new guard.
    client.ensure_open()?;

    // Measure the lease from before the write was sent, because contenders may have been timing it
    // since the store applied it. After a slow response, it may already have run out.
    if remaining(config.ttl, sent, client.store.clock.now()).is_zero() {
        let message = "the store confirmed the renewal too late: the lease had expired again";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    let guard = target.resume(config, entry, sent).await?;
    if let Some(call) = &call {
        guard.state.report_acquired(call);
    }
    Ok(guard)
}

/// Removes the detached entry `holder`. See
/// [`Lock::release_detached`](crate::Lock::release_detached).
pub(super) async fn release(
    target: &LockTarget,
    holder: HolderId,
    explanation: Option<Explanation>,
) -> Result<()> {
    let remove_entry = {
        let target = target.clone();
        move |snapshot: &Snapshot, now| {
            let current = record_of_detached(&target, snapshot, holder)?;
            let explanation = explanation.as_ref();
            match lock::release(current, OwnEntry::from_record(current, holder), explanation, now) {
                Ok(released) => Ok(Some(released)),
                // Releasing is idempotent, so that a caller can retry after a lost response.
                Err(EntryLost::Released) => Ok(None),
                Err(reason) => Err(entry_lost_error(&target.name, reason)),
            }
        }
    };
    let handle = target.record()?;
    let updated = handle.update(Update::DEFAULT, remove_entry).await?;
    let Some((record, _)) = updated.written() else { return Ok(()) };

    // Releasing a broken entry succeeds and lets the next holder in. Report the break anyway,
    // because the owner had no guard to learn of it from.
    if let reason @ EntryLost::Broken { .. } = why_entry_is_lost(&record, holder) {
        return Err(entry_lost_error(&target.name, reason));
    }
    tracing::info!(lock = %target.name, %holder, "ended a detached lease");
    Ok(())
}

/// Returns the record in `snapshot`, or an error if it can't contain a detached lease for `holder`.
fn record_of_detached<'a>(
    target: &LockTarget,
    snapshot: &'a Snapshot,
    holder: HolderId,
) -> Result<&'a Record> {
    // With any other primitive, the entry belongs to a guard whose holder would keep working.
    if target.primitive != Primitive::Lock {
        return Err(Error::new(ErrorKind::InvalidOptions, "only a plain lock can be detached"));
    }
    let Some(record) = snapshot.readable(&target.name)? else {
        return Err(lost(&target.name, &LossReason::RecordDeleted));
    };
    if !record.kind.accepts(target.kind) {
        return Err(wrong_kind(&target.name, target.kind, record.kind));
    }

    // An entry under a ticket can't have been detached. Its process doesn't watch the lock's
    // record, and would keep working if we took the entry away.
    if record.entry(holder).is_some_and(|entry| entry.ticket.is_some()) {
        let message = format!(
            "the holder {holder} is not detached: its own process renews it through a queue ticket"
        );
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    // A run can't have been detached either, and its process would likewise keep working.
    if record.run().is_some_and(|run| run.id == holder) {
        let message = format!("{holder} is running the work of a key, which cannot be detached");
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    Ok(record)
}

/// Validates `options` and builds a config with the TTL of `entry`.
///
/// Contenders use the entry's TTL to decide when the lease has expired, so a guard with a longer
/// TTL would outlast a takeover.
fn config_for(options: &LockOptions, entry: &HolderEntry) -> Result<LeaseConfig> {
    if let Some(ttl) = options.rounded_ttl()
        && ttl != entry.ttl
    {
        let message =
            format!("the requested TTL is {ttl:?}, but the lease's TTL is {:?}", entry.ttl);
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    LockOptions { ttl: Some(entry.ttl), ..options.clone() }.check()
}

/// Builds the [`Lost`](ErrorKind::Lost) error for an entry that is gone. A release doesn't count as
/// a loss, so in that case the error has no [`LossReason`].
pub(crate) fn entry_lost_error(name: &str, reason: EntryLost) -> Error {
    match reason {
        EntryLost::Released => {
            Error::new(ErrorKind::Lost, format!("the lease of {name:?} has been released"))
        }
        other => lost(name, &other.into()),
    }
}

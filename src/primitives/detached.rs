//! Leases that outlive their process: detached, and then resumed or released by id.
//!
//! To *detach* is to end a guard and leave its entry in the record. Whoever knows the entry's id
//! can later *resume* the lease, which gives a new guard with the same token.
//!
//! Finding the entry in the record does not prove that the lease is valid, because a contender may
//! be about to take it over. Resuming therefore renews the entry: the renewal changes the version,
//! so that such a takeover fails. Until the renewal is acknowledged there is no guard, so a failed
//! or cancelled attempt releases nothing, and the owner of the id can try again (hazard H38).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, FutureExt};
use proto::lease::{LeaseConfig, LeaseOp, LossReason, lost};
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
use crate::lease::guard::LockGuard;
use crate::lease::options::LockOptions;
use crate::lease::primitive::Primitive;
use crate::lease::state::BeginRelease;

/// A lease without a process: any process can [resume](crate::Lock::resume) or
/// [release](crate::Lock::release_detached) it.
///
/// Nothing renews it. It is held until [`deadline`](Self::deadline), and blocks others a little
/// longer. Keep the holder's id secret: it is the only key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DetachedLease {
    /// The lock's name.
    pub name: String,
    /// The id of the acquisition.
    pub holder: HolderId,
    /// The fencing token. It stays the same when the lease is resumed.
    pub token: FencingToken,
    /// How long the lease lasts from each renewal on.
    #[serde(rename = "ttl_ms", serialize_with = "ms")]
    pub ttl: Duration,
    /// The end of the lease, by this host's wall clock. If that clock is set back, this time is
    /// late, but the lease in the record still ends in time.
    #[serde(rename = "expires_at", serialize_with = "rfc3339_or_null")]
    pub deadline: SystemTime,
}

/// # Passing the lease to another process
impl LockGuard {
    /// Leaves the lease in the record for another process, such as the next step of a pipeline. It
    /// waits for a write that has begun. It only sends a request of its own if the lease came from
    /// the lock's queue and has not been renewed since.
    ///
    /// It must be the lease of a plain lock, and not shared with other holders. Acquire it with
    /// [`auto_renew(false)`](crate::Lock::auto_renew) or with
    /// [`local_handoff(false)`](crate::Lock::local_handoff). Limits such as
    /// [`max_hold`](crate::Lock::max_hold) end with this guard.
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
    /// - [`Lost`](ErrorKind::Lost): the lease has ended. [`ShutDown`](ErrorKind::ShutDown): a
    ///   shutdown came meanwhile.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the lease is shared in this process, or
    ///   under a ticket. The lock is released.
    ///
    /// # Cancel safety
    /// Dropping the future before it is done releases the lock.
    pub async fn detach(self) -> Result<DetachedLease> {
        self.boxed_leave_lease().await
    }

    fn boxed_leave_lease(self) -> BoxFuture<'static, Result<DetachedLease>> {
        self.leave_lease().boxed()
    }

    async fn leave_lease(self) -> Result<DetachedLease> {
        // An entry that tasks hand to each other, or that lives by our ticket, still depends on
        // this process.
        if !self.backend.can_detach() {
            let message = "only a plain lock whose lease is not shared can be detached: acquire it \
                           with store.lock(name).auto_renew(false)";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }

        // Wait until none of our renewals is in flight. One that was applied later would look to
        // the next process like the renewal of a clone, and end its guard (hazard H12).
        self.execute(LeaseOp::StopRenewals).await?;

        // This ends the guard without submitting a release, so dropping `self` writes nothing. If
        // the guard has been released already, that was a shutdown, which also removes the entry.
        let status = self.state.status();
        match self.state.begin_release() {
            BeginRelease::Started => {}
            BeginRelease::AlreadyReleased => return Err(shut_down()),
            BeginRelease::Lost(reason) => return Err(lost(&reason)),
        }

        Ok(DetachedLease {
            name: self.name().to_owned(),
            holder: self.id(),
            token: self.token(),
            ttl: self.state.config.ttl,
            deadline: status.wall_deadline,
        })
    }
}

/// Renews the detached entry `holder`, and returns a guard for it: see
/// [`Lock::resume`](crate::Lock::resume).
pub(super) async fn resume(
    target: &LockTarget,
    options: &LockOptions,
    holder: HolderId,
) -> Result<LockGuard> {
    // Invalid options should fail before the first request.
    target.primitive.ensure_supports(options)?;
    options.check()?;
    let client = &target.client;

    // The driver carries on with an update after its future is dropped. `caller` is dropped with
    // this future, which is how the update finds out.
    let caller = Arc::new(());
    let renew = {
        let caller = Arc::downgrade(&caller);
        let target = target.clone();
        let options = options.clone();
        let rng = Arc::clone(&client.store.rng);
        move |snapshot: &Snapshot, now| {
            // Our caller has gone, and may have resumed the lease by another attempt since. That
            // attempt's guard would take our renewal for a clone's, and end.
            if caller.strong_count() == 0 {
                return Ok(None);
            }

            // Without the entry there is no config, and `renew` reports why the entry is gone.
            let current = record_of_detached(&target, snapshot, holder)?;
            let entry = current.entry(holder);
            let config = entry.map(|entry| config_for(&options, entry)).transpose()?;
            let next_in = config.as_ref().and_then(|config| config.until_renewal(&*rng));
            let renewal =
                Renewal { payload: options.payload.as_ref(), next_in, ..Renewal::default() };
            let own = OwnEntry::from_record(current, holder);
            let mut renewed = lock::renew(current, own, renewal, now).map_err(entry_lost_error)?;

            // If the entry still named the former process, a waiter that finds that process dead
            // would end our lease (hazard H54).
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

    // If the bucket has begun to ignore conditions, our renewal may have overwritten a takeover.
    client.store.ensure_unchanged().await?;

    let config = config_for(options, entry)?;
    // A shutdown that has begun would miss the new guard.
    client.ensure_open()?;

    // The lease is measured from before the write, because contenders may have been timing it since
    // the store applied it. After a slow response, nothing may be left of it.
    if remaining(config.ttl, sent, client.store.clock.now()).is_zero() {
        let message = "the store confirmed the renewal too late: the lease had expired again";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    target.resume(config, entry, sent).await
}

/// Removes the detached entry `holder`: see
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
                // Releasing twice is no error, so that a caller can retry after a lost response.
                Err(EntryLost::Released) => Ok(None),
                Err(reason) => Err(entry_lost_error(reason)),
            }
        }
    };
    let handle = target.record()?;
    let updated = handle.update(Update::DEFAULT, remove_entry).await?;
    let Some((record, _)) = updated.written() else { return Ok(()) };

    // The release of a broken entry succeeds, and lets the next holder in. The owner had no guard
    // that could have told it of the break, so it learns of it here.
    if let reason @ EntryLost::Broken { .. } = why_entry_is_lost(&record, holder) {
        return Err(entry_lost_error(reason));
    }
    tracing::info!(lock = %target.name, %holder, "released");
    Ok(())
}

/// The record in `snapshot`, unless it cannot contain a detached lease of `holder`.
fn record_of_detached<'a>(
    target: &LockTarget,
    snapshot: &'a Snapshot,
    holder: HolderId,
) -> Result<&'a Record> {
    // The entry of any other primitive belongs to a guard that would go on working.
    if target.primitive != Primitive::Lock {
        return Err(Error::new(ErrorKind::InvalidOptions, "only a plain lock can be detached"));
    }
    let Some(record) = snapshot.readable(&target.name)? else {
        return Err(lost(&LossReason::RecordDeleted));
    };
    if !record.kind.accepts(target.kind) {
        return Err(wrong_kind(&target.name, target.kind, record.kind));
    }

    // Such an entry cannot have been detached. Its process does not watch the lock's record, and
    // would go on working if we took the entry away.
    if record.entry(holder).is_some_and(|entry| entry.ticket.is_some()) {
        let message = format!("{holder} is under a ticket, which its own process renews");
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    // Nor can a run, whose process would go on working in the same way.
    if record.run().is_some_and(|run| run.id == holder) {
        let message = format!("{holder} is running the work of a key, which cannot be detached");
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    Ok(record)
}

/// Checks `options` with the TTL of `entry`. Contenders check the lease for expiry by that TTL, so
/// a guard with a longer one would outlast a takeover.
fn config_for(options: &LockOptions, entry: &HolderEntry) -> Result<LeaseConfig> {
    if let Some(ttl) = options.rounded_ttl()
        && ttl != entry.ttl
    {
        let message = format!("the TTL is {ttl:?}, but the lease has {:?}", entry.ttl);
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    LockOptions { ttl: Some(entry.ttl), ..options.clone() }.check()
}

/// The [`Lost`](ErrorKind::Lost) error for an entry that is gone. A release is no loss, so that
/// error has no [`LossReason`].
pub(crate) fn entry_lost_error(reason: EntryLost) -> Error {
    match reason {
        EntryLost::Released => Error::new(ErrorKind::Lost, "the lease has been released"),
        other => lost(&other.into()),
    }
}

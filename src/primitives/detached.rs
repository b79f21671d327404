//! Leases that outlive their process: detached, and then resumed or released by id.
//!
//! **Invariants.** A resumed lease is held from an acknowledged renewal on, counted from before that was
//! decided, and never by the word of a record. Until then nothing is released: the lease belongs to the owner
//! of its id, not to the call.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::driver::LockTarget;
use crate::lease::guard::{LeaseOp, LockGuard, lost};
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::lease::state::LossReason;
use crate::machine::{Snapshot, Update, wrong_kind};
use crate::primitives::lock::Lock;
use crate::protocol::expiry::remaining;
use crate::protocol::lock::{EntryLost, OwnEntry, Renewal, release, renew, why_entry_is_lost};
use crate::record::{HolderEntry, Record};
use crate::types::error::{Error, ErrorKind, Result, shut_down};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// A lease without a process: any process can [resume](Lock::resume) or [release](Lock::release_detached) it.
///
/// Nothing renews it. It is held until [`deadline`](Self::deadline), and blocks others a little longer. Keep
/// the holder's id secret: it is the only key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DetachedLease {
    /// The lock's name.
    pub name: String,
    /// The id of the acquisition.
    pub holder: HolderId,
    /// The fencing token. It stays the same when the lease is resumed.
    pub token: FencingToken,
    /// How long the lease lasts from each renewal on.
    pub ttl: Duration,
    /// The end of the lease, by this machine's wall clock. If that clock is set back, this time is late, but
    /// the lease on record still ends in time.
    pub deadline: SystemTime,
}

impl LockGuard {
    /// Leaves the lease on record for another process, such as the next step of a pipeline. It sends no
    /// request, but waits for a write that has begun.
    ///
    /// The lease must not be shared with other holders. Acquire it with
    /// [`auto_renew(false)`](Lock::auto_renew), or with [`local_handoff(false)`](Lock::local_handoff) and
    /// [`queue_after_lost_race(false)`](Lock::queue_after_lost_race). Limits such as
    /// [`max_hold`](Lock::max_hold) end with this guard.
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
    /// - [`Lost`](ErrorKind::Lost): the lease has ended. [`ShutDown`](ErrorKind::ShutDown): a shutdown came meanwhile.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the lease is shared in this process, or under a
    ///   session. The lock is released.
    ///
    /// # Cancel safety
    /// Dropping the future before it is done releases the lock.
    pub async fn detach(self) -> Result<DetachedLease> {
        if !self.backend.can_detach() {
            let message = "cannot detach a shared lease: acquire the lock with auto_renew(false)";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        // A renewal that lands later would look like a clone's to the next process (hazard H12).
        self.execute(LeaseOp::StopRenewals).await?;
        let status = self.state.status();
        if !self.state.begin_release().map_err(|reason| lost(&reason))? {
            return Err(shut_down());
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

impl Lock {
    /// Continues a [detached](LockGuard::detach) lease, with one read and one write that renews it. It works
    /// after the deadline too, unless another holder has taken over.
    ///
    /// The lease keeps its TTL. All other options are those of this lock. So the record then shows this process, with
    /// this lock's [`owner`](Self::owner), [`note`](Self::note) and [`identity`](Self::identity), or without them if
    /// they are not set. Otherwise the end of the former process could be taken for the end of the lease.
    ///
    /// Resume a lease in one process only: a second one also gets a guard. The first reports its [loss](LossReason::Cloned) at its next renewal,
    /// and until then both hold the lock.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire); also
    /// - [`Lost`](ErrorKind::Lost): the lease is no longer on record.
    /// - [`Unavailable`](ErrorKind::Unavailable): the store did not confirm the renewal. The lease stays on
    ///   record, so you can try again.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): this lock has another TTL, or the lease is under a
    ///   session.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a renewal that has begun, and does not release the lock.
    pub async fn resume(&self, holder: HolderId) -> Result<LockGuard> {
        // Wrong options are an error without a request.
        self.options.check()?;
        let client = &self.target.client;
        let (target, options, rng) =
            (self.target.clone(), self.options.clone(), Arc::clone(&client.store.rng));
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let record = self.target.record()?;
        let written = record.update(Update::DEFAULT, move |known, now| {
            // After a dropped call, another one may have resumed the lease. A renewal would end its guard.
            if waits.strong_count() == 0 {
                return Ok(None);
            }
            let found = on_record(&target, known, holder)?;
            let lease = found.entry(holder);
            let terms = lease.map(|lease| terms_of(&options, lease)).transpose()?;
            let next_in = terms.as_ref().and_then(|terms| terms.until_renewal(&*rng));
            let payload = options.payload.as_ref();
            let with = Renewal { payload, next_in, ..Renewal::default() };
            let mut renewed =
                renew(found, OwnEntry::from_record(found, holder), with, now).map_err(ended)?;
            if let Some(terms) = &terms {
                renewed.set_holder(holder, &terms.owner, terms.identity.as_ref());
            }
            Ok(Some(renewed))
        });
        let (record, decided) = written.await?.written().expect("the caller has waited");
        let lease = record.entry(holder).expect("a renewal keeps its entry");
        metrics::counter!("leaselock_renewals_total").increment(1);
        let terms = terms_of(&self.options, lease)?;
        client.ensure_open()?;
        if remaining(terms.ttl, decided, client.store.clock.now()).is_zero() {
            let message = "the store confirmed the renewal too late: the lease had expired again";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        self.target.resume(terms, lease, decided).await
    }

    /// Releases a [detached](LockGuard::detach) lease at once, with one read and one write. A lease that has
    /// expired or was released before is no error. A [shortest hold](Self::min_hold) does not count.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire), and the lock is free when the lease expires. [`Lost`](ErrorKind::Lost)
    /// means that another holder took over, or that the lease was released by force.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release.
    pub async fn release_detached(&self, holder: HolderId) -> Result<()> {
        let target = self.target.clone();
        let record = self.target.record()?;
        let written = record.update(Update::DEFAULT, move |known, now| {
            let found = on_record(&target, known, holder)?;
            match release(found, OwnEntry::from_record(found, holder), None, now) {
                Err(EntryLost::Released) => Ok(None),
                released => released.map(Some).map_err(ended),
            }
        });
        if let Some((record, _)) = written.await?.written() {
            if let gone @ EntryLost::Broken { .. } = why_entry_is_lost(&record, holder) {
                return Err(ended(gone));
            }
            tracing::info!(lock = %self.name(), %holder, "released");
        }
        Ok(())
    }
}

/// The record, if it can have a detached lease of `holder`.
fn on_record<'a>(target: &LockTarget, known: &'a Snapshot, holder: HolderId) -> Result<&'a Record> {
    let found = known.readable(&target.name)?.ok_or_else(|| lost(&LossReason::RecordDeleted))?;
    if found.kind != target.kind {
        return Err(wrong_kind(&target.name, target.kind, found.kind));
    }
    if found.entry(holder).is_some_and(|lease| lease.session.is_some()) {
        let message = format!("{holder} is under a session, which its own process renews");
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    Ok(found)
}

/// The options with the TTL on record, by which others judge the lease.
fn terms_of(options: &LockOptions, lease: &HolderEntry) -> Result<LeaseConfig> {
    if let Some(ttl) = options.rounded_ttl().filter(|ttl| *ttl != lease.ttl) {
        let message = format!("the TTL is {ttl:?}, but the lease has {:?}", lease.ttl);
        return Err(Error::new(ErrorKind::InvalidOptions, message));
    }
    LockOptions { ttl: Some(lease.ttl), ..options.clone() }.check()
}

pub(crate) fn ended(gone: EntryLost) -> Error {
    match gone {
        EntryLost::Released => Error::new(ErrorKind::Lost, "the lease has been released"),
        gone => lost(&gone.into()),
    }
}

//! A single attempt at a conditional write of a record or a user object.
//!
//! If the attempt isn't acknowledged, `read_back.rs` determines the outcome.

use bytes::Bytes;
use leaselock_io::backend::version::to_condition;
use leaselock_io::transport::Transport;
use leaselock_io::transport::error::{OnAbsence, RequestError};
use leaselock_io::transport::response::KmsKey;
use leaselock_io::transport::transfers::Transfers;
use object_store::path::Path;
use object_store::{Attributes, PutOptions};
use proto::storage::{RetryPolicy, Version};

use crate::storage::check::verifier::Verifier;

/// A write that may safely be sent any number of times.
///
/// The store applies it at most once: applying it changes the version, so the condition no longer
/// holds.
pub(in crate::storage) struct ConditionalWrite<'a> {
    pub(in crate::storage) key: &'a Path,
    /// The version that the object must have, or `None` if it must not exist.
    pub(in crate::storage) expected: Option<&'a Version>,
    pub(in crate::storage) body: Bytes,
    pub(in crate::storage) attributes: Attributes,
    pub(in crate::storage) kms_key: Option<&'a KmsKey>,
    /// Extends timeouts for large objects. `None` for records, where the lease limits the time
    /// regardless of size.
    pub(in crate::storage) transfers: Option<&'a Transfers>,
}

impl ConditionalWrite<'_> {
    /// Returns how a missing object is treated when this write is read back. A create is simply
    /// resent, whereas an update concludes that its object was deleted.
    pub(in crate::storage) fn on_absence(&self) -> OnAbsence {
        if self.expected.is_some() { OnAbsence::Act } else { OnAbsence::Create }
    }

    /// Sends the write once, and returns the new version.
    ///
    /// If the store has recently throttled writes to this object, first waits until the pacer
    /// expects another write to be accepted.
    pub(in crate::storage) async fn send(
        &self,
        transport: &Transport,
        verifier: &Verifier,
        policy: RetryPolicy,
    ) -> Result<Version, RequestError> {
        let pacer = transport.pacer();
        let mut sent = transport.now();

        // Usually `None`, meaning that the store hasn't throttled this object.
        let earliest = pacer.earliest_write(self.key, sent);
        if let Some(earliest) = earliest {
            // Pacing only saves requests, so spend at most a quarter of the remaining time on it.
            // Otherwise a renewal could wait here until its lease expired.
            let latest = sent.plus(policy.until.since(sent) / 4);
            let resume = earliest.min(latest);
            // Skip the pause if the interval has already passed or there's no time to spare. After
            // pausing, read the clock again, because the pacer learns from the actual intervals.
            if resume > sent {
                transport.pause_until(resume).await;
                sent = transport.now();
            }
        }

        // `If-Match` with the ETag in this store's format, or `If-None-Match: *` for a create.
        let mode = verifier.dialect().condition(self.expected.map(to_condition));
        let mut options = PutOptions { attributes: self.attributes.clone(), ..mode.into() };
        if let Some(kms_key) = self.kms_key {
            options.extensions.insert(kms_key.clone());
        }
        let result = transport
            .put_with(self.key, self.body.clone(), options, policy.request, self.transfers)
            .await;

        if let Ok(version) = &result {
            verifier.on_recent_write(transport, version);
        }
        match &result {
            // Most objects aren't paced, so their writes skip locking the pacer again.
            Ok(_) if earliest.is_some() => pacer.on_accepted(self.key, sent),
            // 429 or 503: start pacing this object, or lengthen its interval.
            Err(error) if error.is_throttled() => pacer.on_throttled(self.key, sent),
            // An unpaced success, or a failure that says nothing about the store's rate limit.
            _ => {}
        }
        result
    }
}

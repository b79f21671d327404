//! One attempt at a conditional write, of a record or of a user's object.
//!
//! `read_back.rs` takes over if the attempt is not acknowledged.

use bytes::Bytes;
use object_store::Attributes;
use object_store::path::Path;
use proto::storage::{RetryPolicy, Version};

use crate::storage::backend::version::to_condition;
use crate::storage::check::verifier::Verifier;
use crate::storage::transport::Transport;
use crate::storage::transport::error::{OnAbsence, RequestError};
use crate::storage::transport::transfers::Transfers;

/// A write that may safely be sent any number of times.
///
/// The store applies it at most once, because applying it changes the version, after which the
/// condition no longer holds.
pub(in crate::storage) struct ConditionalWrite<'a> {
    pub(in crate::storage) key: &'a Path,
    /// The version that the object must have, or `None` if there must be no object.
    pub(in crate::storage) expected: Option<&'a Version>,
    pub(in crate::storage) body: Bytes,
    pub(in crate::storage) attributes: Attributes,
    /// `None` for a record, whose lease limits its time whatever its size.
    pub(in crate::storage) transfers: Option<&'a Transfers>,
}

impl ConditionalWrite<'_> {
    /// What follows if the read-back of this write finds nothing. A creation is sent again, but the
    /// writer of an update concludes that its object was deleted.
    pub(in crate::storage) fn on_absence(&self) -> OnAbsence {
        if self.expected.is_some() { OnAbsence::Act } else { OnAbsence::Create }
    }

    /// Sends the write once, and returns the version that it has created.
    ///
    /// If the store has lately throttled writes of this object, we first wait until the pacer
    /// expects it to accept another.
    pub(in crate::storage) async fn send(
        &self,
        transport: &Transport,
        verifier: &Verifier,
        policy: RetryPolicy,
    ) -> Result<Version, RequestError> {
        let pacer = transport.pacer();
        let mut sent = transport.now();

        // `None` for an object that the store has not throttled, which is the usual case.
        let earliest = pacer.earliest_write(self.key, sent);
        if let Some(earliest) = earliest {
            // Pacing only saves requests. It gets a quarter of the remaining time at most, or a
            // renewal could wait here until its lease has expired.
            let latest = sent.plus(policy.until.since(sent) / 4);
            let resume = earliest.min(latest);
            // Otherwise the gap has passed already, or the caller has no time to spare. After a
            // pause we take the time again, because the pacer learns from the real gaps.
            if resume > sent {
                transport.pause_until(resume).await;
                sent = transport.now();
            }
        }

        // `If-Match` with the ETag in the form that this store wants, or else `If-None-Match: *`.
        let mode = verifier.dialect().condition(self.expected.map(to_condition));
        let attributes = self.attributes.clone();
        let result = transport
            .put_with(self.key, self.body.clone(), mode, attributes, policy.request, self.transfers)
            .await;

        if let Ok(version) = &result {
            verifier.on_recent_write(transport, version);
        }
        match &result {
            // Most objects are not paced, and their writes need not take the pacer's lock again.
            Ok(_) if earliest.is_some() => pacer.on_accepted(self.key, sent),
            // 429 or 503: begin to pace this object, or lengthen its interval.
            Err(error) if error.is_throttled() => pacer.on_throttled(self.key, sent),
            // An unpaced success, or a failure that says nothing about the store's rate limit.
            _ => {}
        }
        result
    }
}

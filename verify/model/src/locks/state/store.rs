//! The objects in the simulated store, and the requests in flight to it.

use std::sync::Arc;

use proto::machine::Response;
use proto::record::Record;
use proto::storage::Version;
use proto::types::holder::Nonce;
use proto::types::time::WallTime;

use crate::locks::config::Config;
use crate::locks::shared::Shared;
use crate::locks::terms::address::{AcquisitionId, Address};
use crate::locks::terms::mutant::Mutant;

#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) record: Arc<Record>,
    /// A digest of the record, like an S3 ETag.
    pub(crate) version: u64,
    /// Each holder's acquisition. `tickets` has the ticket that each holder is under, if any.
    pub(crate) acquisitions: Vec<AcquisitionId>,
    pub(crate) tickets: Vec<Option<AcquisitionId>>,
}

#[derive(Clone, Hash)]
pub(crate) struct Object {
    pub(crate) body: Shared<Body>,
    /// The tick at which the object was written. Only tracked in worlds with the store-clock rule.
    pub(crate) written: u8,
}

#[derive(Clone, Hash)]
pub(crate) struct Request {
    pub(crate) at: Address,
    pub(crate) operation: Operation,
    pub(crate) stage: Stage,
}

#[derive(Clone, Hash)]
pub(crate) enum Operation {
    /// Reads a record, passing the version that the sender already has.
    Read(Option<u64>),
    /// Writes a record if it still has the expected version.
    Write(Option<u64>, Shared<Body>),
    /// Lists the lock's tickets, starting at this time.
    List(Option<WallTime>),
    /// Deletes the sender's own ticket.
    DeleteOwn,
    /// Deletes a ticket that the sender has found to be dead.
    DeleteDead,
}

#[derive(Clone, Hash)]
pub(crate) enum Stage {
    /// The request has just been sent. Until the search chooses its step, the only other thing that
    /// can happen is the arrival of an orphaned write.
    Sent,
    /// The request is in flight. The `TimerFromSend` mutant stores the tick at which a read was
    /// sent, and the value is otherwise zero.
    Delayed(u8),
    /// The store read this object at this tick, and the response is in flight.
    Served(Option<Object>, u8),
    /// The store produced this listing, and the response is in flight.
    Listed(Shared<Response>),
    /// The store has applied the write, but the sender doesn't know yet.
    Applied,
    /// The write is still in flight, but its sender has stopped waiting for it.
    Orphaned,
}

impl Body {
    pub(crate) fn new(record: Arc<Record>, config: &Config) -> Shared<Self> {
        let mut digested = Arc::clone(&record);
        if config.has(Mutant::ETagReused) {
            Arc::make_mut(&mut digested).nonce = Nonce::from_random(0);
        }
        let acquisitions = record.holders.iter().map(|it| AcquisitionId::of(it.id)).collect();
        let tickets =
            record.holders.iter().map(|it| it.ticket_id().map(AcquisitionId::of)).collect();
        let version = Shared::new(digested).fingerprint();
        Shared::new(Self { record, version, acquisitions, tickets })
    }
}

pub(crate) fn to_version(digest: u64) -> Version {
    serde_json::from_str(&format!(r#"{{"e_tag":"{digest}"}}"#)).expect("is a version")
}

pub(crate) fn from_version(version: &Version) -> u64 {
    let text = serde_json::to_string(version).expect("is JSON");
    text.trim_matches(|it: char| !it.is_ascii_digit()).parse().expect("has one number")
}

impl Request {
    pub(crate) fn is_awaited(&self) -> bool {
        !matches!(self.stage, Stage::Orphaned)
    }

    pub(crate) fn is_listing(&self) -> bool {
        matches!(self.operation, Operation::List(_))
    }

    pub(crate) fn may_be_applied(&self) -> bool {
        !matches!(self.operation, Operation::Read(_) | Operation::List(_))
            && !matches!(self.stage, Stage::Applied)
    }
}

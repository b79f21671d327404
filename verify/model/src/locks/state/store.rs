//! The objects on the store, and the requests on their way to it.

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
    /// A digest, as the ETags of S3 are.
    pub(crate) version: u64,
    /// The acquisitions of its holders, and the tickets that these are under.
    pub(crate) acquisitions: Vec<AcquisitionId>,
    pub(crate) tickets: Vec<Option<AcquisitionId>>,
}

#[derive(Clone, Hash)]
pub(crate) struct Object {
    pub(crate) body: Shared<Body>,
    /// The tick of its write, in worlds with the store-clock rule.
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
    /// With the version that the sender knows.
    Read(Option<u64>),
    /// With the version that it expects.
    Write(Option<u64>, Shared<Body>),
    /// Lists the tickets of the lock, from this time on.
    List(Option<WallTime>),
    /// The owner of a ticket deletes it.
    DeleteOwn,
    /// A process deletes a ticket that it has found dead.
    DeleteDead,
}

#[derive(Clone, Hash)]
pub(crate) enum Stage {
    /// Only late writes arrive before its fate is chosen.
    Sent,
    /// It is on its way. A read has the tick since which it has been.
    Delayed(u8),
    /// The store has read this object at this tick. The answer is on its way.
    Served(Option<Object>, u8),
    /// The store has made this listing. The answer is on its way.
    Listed(Shared<Response>),
    /// The store has applied the write. The sender does not know yet.
    Applied,
    /// The write is on its way, and its sender no longer waits.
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

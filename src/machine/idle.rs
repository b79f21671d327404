//! A compact form of a machine that only holds one entry under a session.
//!
//! Such a machine has nothing to do until its guard ends, since the session's renewals keep the
//! entry alive. A process may hold tens of thousands of them, and in this form each takes a fifth
//! of the memory. The driver unpacks the machine before every input.

use crate::machine::leases::HeldLease;
use crate::machine::op::OpId;
use crate::machine::snapshot::Snapshot;
use crate::record::{Kind, Record};
use crate::storage::Version;
use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// The largest record, in bytes, that stays in memory. A larger one is read again for its release.
/// The bound trades memory for each held lock against that one read.
const MAX_KEPT_BYTES: usize = 1024;

#[derive(Debug)]
pub(crate) struct IdleMachine {
    lease: HeldLease,
    /// Keeping the record saves the release a read.
    record: Option<EncodedRecord>,
    max_token: Option<FencingToken>,
    last_op: OpId,
}

/// A record as JSON, which is much smaller than the decoded form.
#[derive(Debug)]
struct EncodedRecord {
    kind: Kind,
    body: Box<[u8]>,
    version: Version,
}

impl IdleMachine {
    /// Packs a machine. The largest token is kept even if the record is not, so that tokens do not
    /// fall if the record is deleted meanwhile. `last_op` keeps new ids from repeating the guard's.
    pub(super) fn new(lease: HeldLease, snapshot: &Snapshot, last_op: OpId) -> Self {
        let (record, max_token) = snapshot.lasting_parts();
        let record = record.and_then(|(record, version)| EncodedRecord::new(record, version));
        Self { lease, record, max_token, last_op }
    }

    /// The lease, the snapshot and the last operation id of the machine.
    pub(super) fn into_parts(self, now: BootTime) -> (HeldLease, Snapshot, OpId) {
        let mut snapshot = Snapshot::unknown_after(self.max_token);
        // Without a record the snapshot stays unknown, and the machine reads before it writes.
        // Decoding our own encoding should not fail, and would only cost that read.
        if let Some(encoded) = self.record
            && let Ok(record) = Record::decode_of(encoded.kind, &encoded.body)
        {
            snapshot.restore(record, encoded.version, now, self.last_op);
        }
        (self.lease, snapshot, self.last_op)
    }
}

impl EncodedRecord {
    /// `None` if the record is too large to be worth its memory. It fails to encode only beyond the
    /// limits of the format.
    fn new(record: &Record, version: &Version) -> Option<Self> {
        let body = record.encode().ok()?;
        if body.len() > MAX_KEPT_BYTES {
            return None;
        }
        Some(Self { kind: record.kind, body: body[..].into(), version: version.clone() })
    }
}

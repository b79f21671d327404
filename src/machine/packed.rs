//! A machine that only holds one entry, in a fifth of its memory. A session may have thousands of those.

use std::sync::Arc;

use crate::machine::holding::Held;
use crate::machine::{OpId, RecordMachine, Snapshot, Version};
use crate::record::{Kind, Record};
use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// The largest record in bytes that stays in memory. A larger one is read again for its release.
const MAX_KEPT: usize = 1024;

#[derive(Debug)]
pub(crate) struct IdleMachine {
    held: Held,
    record: Option<(Kind, Box<[u8]>, Version)>,
    highest: Option<FencingToken>,
    last_number: OpId,
}

impl RecordMachine {
    /// The packed form, if nothing happens before the next order or call.
    pub(crate) fn pack(&self) -> Option<IdleMachine> {
        let [held] = &self.held[..] else { return None };
        let has_requests =
            self.reading.is_some() || self.waiting.asking.is_some() || self.doubt.is_some();
        let has_work =
            self.has_unflushed_writes() || self.has_acquisitions() || !self.withdrawals.is_empty();
        if has_requests || has_work || !held.orders.is_empty() || held.renews_in.is_some() {
            return None;
        }
        let record = self.snapshot.record.as_ref().and_then(|record| {
            let body = record.encode().ok().filter(|body| body.len() <= MAX_KEPT)?;
            Some((record.kind, body[..].into(), self.snapshot.version.clone()?))
        });
        let (highest, last_number) = (self.snapshot.max_token, self.last_number);
        Some(IdleMachine { held: held.clone(), record, highest, last_number })
    }
}

impl IdleMachine {
    pub(crate) fn unpack(self, name: Arc<str>, now: BootTime) -> RecordMachine {
        let Self { held, record, highest, last_number } = self;
        let mut known = Snapshot { max_token: highest, ..Snapshot::default() };
        if let Some((kind, body, version)) = record
            && let Ok(record) = Record::decode_of(kind, &body)
        {
            known.observations.observe(&record, now);
            (known.record, known.version, known.seen_by) =
                (Some(record.into()), Some(version), last_number);
        }
        RecordMachine { held: vec![held], snapshot: known, last_number, ..RecordMachine::new(name) }
    }
}

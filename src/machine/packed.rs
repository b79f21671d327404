//! A machine that only holds one entry, in a fifth of its memory. A session may have thousands of those.

use std::sync::Arc;

use crate::machine::holding::Held;
use crate::machine::{Known, Local, Number, Version};
use crate::record::{Kind, Record};
use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// The largest record in bytes that stays in memory. A larger one is read again for its release.
const MAX_KEPT: usize = 1024;

#[derive(Debug)]
pub(crate) struct PackedLocal {
    held: Held,
    record: Option<(Kind, Box<[u8]>, Version)>,
    highest: Option<FencingToken>,
    last_number: Number,
}

impl Local {
    /// The packed form, if nothing happens before the next order or call.
    pub(crate) fn pack(&self) -> Option<PackedLocal> {
        let [held] = &self.held[..] else { return None };
        let has_requests =
            self.reading.is_some() || self.waiting.asking.is_some() || self.doubt.is_some();
        let has_work = self.has_last_writes() || self.has_calls() || !self.withdrawals.is_empty();
        if has_requests || has_work || !held.orders.is_empty() || held.renews_in.is_some() {
            return None;
        }
        let record = self.known.record.as_ref().and_then(|record| {
            let body = record.encode().ok().filter(|body| body.len() <= MAX_KEPT)?;
            Some((record.kind, body[..].into(), self.known.version.clone()?))
        });
        let (highest, last_number) = (self.known.highest, self.last_number);
        Some(PackedLocal { held: held.clone(), record, highest, last_number })
    }
}

impl PackedLocal {
    pub(crate) fn unpack(self, name: Arc<str>, now: BootTime) -> Local {
        let Self { held, record, highest, last_number } = self;
        let mut known = Known { highest, ..Known::default() };
        if let Some((kind, body, version)) = record
            && let Ok(record) = Record::decode_of(kind, &body)
        {
            known.observations.note(&record, now);
            (known.record, known.version, known.seen_by) =
                (Some(record.into()), Some(version), last_number);
        }
        Local { held: vec![held], known, last_number, ..Local::new(name) }
    }
}

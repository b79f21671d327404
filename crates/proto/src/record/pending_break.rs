//! An operator's request that a holder stop.

use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::record::fields::{Decoded, Fields};
use crate::types::holder::HolderId;

/// A break that is in the record, but has not removed its holder yet.
///
/// A holder only learns of a break when it next renews. Its entry therefore stays until it releases
/// or its lease expires: otherwise a waiter would start while it still works (hazard H47).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PendingBreak {
    /// The id of the acquisition that has to stop.
    pub id: HolderId,
    /// The author of the break.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The reason, if the author gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// One element of `breaks`, as it is stored.
///
/// One break can be for a thousand holders, and so many copies of its reason would not fit into a
/// record. An element therefore refers to the one before it if both have the same texts.
#[derive(Serialize)]
#[serde(untagged)]
enum StoredBreak<'a> {
    Whole(&'a PendingBreak),
    Repeated { id: HolderId, same: bool },
}

impl PendingBreak {
    /// Writes the field `breaks`.
    pub(super) fn encode_all<S: Serializer>(breaks: &[Self], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(breaks.iter().enumerate().map(|(index, pending)| {
            let before = breaks[..index].last();
            if before.is_some_and(|it| it.by == pending.by && it.reason == pending.reason) {
                StoredBreak::Repeated { id: pending.id, same: true }
            } else {
                StoredBreak::Whole(pending)
            }
        }))
    }

    /// Reads the field `breaks`, whose name is `key`.
    pub(super) fn decode_all(fields: &mut Fields, key: &str) -> Decoded<Vec<Self>> {
        let stored = fields.list(key, usize::MAX, "a list", |mut fields| {
            let is_repeated = fields.lenient("same", Value::as_bool) == Some(true);
            Ok((Self::decode(fields)?, is_repeated))
        })?;

        let mut breaks: Vec<Self> = Vec::with_capacity(stored.len());
        for (pending, is_repeated) in stored {
            let whole = match breaks.last() {
                Some(before) if is_repeated => Self { id: pending.id, ..before.clone() },
                _ => pending,
            };
            breaks.push(whole);
        }
        Ok(breaks)
    }

    fn decode(mut fields: Fields) -> Decoded<Self> {
        Ok(Self {
            id: fields.id("id")?,
            by: fields.optional("by", Fields::free_text)?,
            reason: fields.optional("reason", Fields::free_text)?,
        })
    }
}

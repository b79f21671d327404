//! A *break*: an operator's request for a holder to stop.

use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::record::fields::{Decoded, Fields};
use crate::types::holder::HolderId;

/// A break that has been recorded, but whose holder hasn't been removed yet.
///
/// A holder learns of a break only at its next renewal, so its entry stays until it releases or its
/// lease expires. Otherwise a waiter could start while the holder is still working (hazard H47).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PendingBreak {
    /// The id of the acquisition that must stop.
    pub id: HolderId,
    /// Who requested the break.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The reason for the break, if one was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The stored form of one element of `breaks`.
///
/// One break can apply to a thousand holders, and that many copies of its reason wouldn't fit in a
/// record. An element with the same author and reason as the previous one is therefore stored as
/// `Repeated`, without them.
#[derive(Serialize)]
#[serde(untagged)]
enum StoredBreak<'a> {
    Whole(&'a PendingBreak),
    Repeated { id: HolderId, same: bool },
}

impl PendingBreak {
    /// Encodes the `breaks` field.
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

    /// Decodes the list of breaks in the field `key`, filling in repeated authors and reasons.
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

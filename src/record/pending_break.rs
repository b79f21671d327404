//! An operator's request that a holder stop.

use serde::Serialize;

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

impl PendingBreak {
    /// Reads one element of `breaks`.
    pub(super) fn decode(mut fields: Fields) -> Decoded<Self> {
        Ok(Self {
            id: fields.id("id")?,
            by: fields.optional("by", Fields::free_text)?,
            reason: fields.optional("reason", Fields::free_text)?,
        })
    }
}

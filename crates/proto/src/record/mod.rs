//! The format of the data that we keep in the store.
//!
//! Each lock, semaphore, ticket or piece of run-once work is stored as one small JSON object,
//! called its *record*. This module defines [`Record`] and its parts, and is the only module that
//! knows their JSON encoding. `protocol` decides which changes to a record are allowed, and
//! `storage` writes them.
//!
//! Different versions of the library share records, so two rules apply throughout this module:
//!
//! - Unknown fields survive a rewrite. Otherwise an older version would erase what a newer one had
//!   stored.
//! - A record that violates the format is rejected as a whole, with a [`RecordError`] that gives
//!   the path of the bad value. The lock then counts as held, because assuming that it's free could
//!   admit a second holder (hazard H10).
//!
//! `docs/internals/protocol.md` specifies the format for other implementations.

mod document;
mod error;
mod fence_metadata;
mod fields;
pub mod fingerprint;
mod history;
mod holder;
mod json;
mod kind;
mod limits;
mod once_result;
mod owner;
mod padding;
mod payload;
mod pending_break;
mod period;
pub mod salvage;
mod ticket;

pub use crate::record::document::Record;
pub use crate::record::error::RecordError;
pub use crate::record::fence_metadata::{FenceMetadata, MAX_WRITE_IDS, WriteId};
pub(crate) use crate::record::history::counts_for;
pub use crate::record::history::{EndReason, Explanation, PastHolder, SharedHistoryEntry};
pub use crate::record::history::{cut_to_fit, hold_times};
pub use crate::record::holder::HolderEntry;
pub use crate::record::json::{is_zero, ms, rfc3339_or_null};
pub use crate::record::kind::{Kind, Mode};
pub use crate::record::limits::{MAX_CURSOR, MAX_HOLDERS, MAX_PERMITS};
pub use crate::record::limits::{
    MAX_HISTORY, MAX_RETENTION, MAX_TEXT, MAX_TTL, MIN_RETENTION, MIN_TTL,
};
pub use crate::record::once_result::{OnceResult, StoredResult};
pub use crate::record::padding::{find_padding, pad_at_end, pad_json};
pub use crate::record::payload::Payload;
pub use crate::record::pending_break::PendingBreak;
pub use crate::record::period::PastSuccess;
pub use crate::record::period::PeriodEntry;
pub use crate::record::salvage::SalvagedFields;
pub use crate::record::ticket::Ticket;

pub use crate::record::{history::HistoryEntry, owner::OwnerEntry};

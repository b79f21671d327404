//! The members that have arrived at a latch.
//!
//! A latch opens when its list `arrived` has as many entries as its `limit`. Members are told apart
//! by their names, so the list must not have one name twice, or two names that only look the same.

use std::collections::HashSet;

use serde::Serialize;
use serde_json::Value;

use crate::record::error::unexpected;
use crate::record::fields::{Decoded, Fields};
use crate::record::json::UnknownFields;
use crate::record::key::look_alike;
use crate::record::limits::MAX_MEMBER;
use crate::types::time::WallTime;

/// A member that has arrived.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Arrival {
    /// Its name: 1 to 128 bytes without control characters.
    pub member: String,
    /// The time of the arrival by the member's wall clock, for people.
    pub at: WallTime,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Arrival {
    pub(crate) fn new(member: String, at: WallTime) -> Self {
        Self { member, at, unknown: UnknownFields::new() }
    }

    /// Says why `member` cannot be the name of a member, or returns `None` if it can.
    pub(crate) fn fault(member: &str) -> Option<&'static str> {
        match member.len() {
            0 => Some("an empty text"),
            bytes if bytes > MAX_MEMBER => Some("more than 128 bytes"),
            _ if member.contains(char::is_control) => Some("a control character"),
            // Two spellings of one name would count twice, and open the latch too early.
            _ => look_alike(member),
        }
    }

    /// Reads the list `arrived` of a latch that waits for `limit` members.
    pub(super) fn decode_list(latch: &mut Fields, limit: u32) -> Decoded<Vec<Self>> {
        // A latch is first written by its first member. We also omit an empty list when we encode,
        // so we could not read such a record again after rewriting it.
        if latch.peek("arrived").and_then(Value::as_array).is_some_and(Vec::is_empty) {
            return Err(latch.error("arrived", unexpected("a member", "none")));
        }

        let mut seen = HashSet::new();
        latch.list("arrived", limit as usize, "at most `limit` members", |mut fields| {
            let member = fields.text("member", MAX_MEMBER)?;
            if let Some(fault) = Self::fault(&member) {
                return Err(fields.error("member", unexpected("a member's name", fault)));
            }
            let is_new = seen.insert(member.clone());
            if !is_new {
                let fault = unexpected("another member", format!("{member:?} again"));
                return Err(fields.error("member", fault));
            }
            Ok(Self { member, at: fields.time("at")?, unknown: fields.into_unknown() })
        })
    }
}

//! The description of a holder's process, as stored in its entry and in the history.

use std::ops::Deref;

use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::record::fields::{Decoded, Fields};
use crate::record::json::UnknownFields;
use crate::types::holder::Owner;

/// An [`Owner`] as stored in a record, including any fields that this version doesn't recognise.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnerEntry {
    /// The fields that this version recognises.
    pub known: Owner,
    unknown: UnknownFields,
}

impl OwnerEntry {
    pub(super) fn new(known: Owner) -> Self {
        Self { known, unknown: UnknownFields::new() }
    }

    /// Drops the owner's note.
    ///
    /// A note can be up to 1 KiB, and every request carries the whole record. To keep records
    /// small, notes are kept for current holders but not in the history.
    pub(super) fn without_note(mut self) -> Self {
        self.known.note = None;
        self
    }

    /// Decodes the `owner` field of `parent`.
    pub(super) fn decode(parent: &mut Fields) -> Decoded<Self> {
        let mut fields = parent.object("owner")?;
        let known = Owner {
            label: fields.text("label", Owner::MAX_LABEL)?,
            host: fields.text("host", Owner::MAX_HOST)?,
            pid: fields.optional("pid", |fields, key| {
                let pid = fields.integer(key, 0..=u64::from(u32::MAX), "0 to 2^32 - 1")?;
                Ok(u32::try_from(pid).unwrap_or(u32::MAX))
            })?,
            note: fields.optional("note", |fields, key| fields.text(key, Owner::MAX_NOTE))?,
        };
        Ok(Self { known, unknown: fields.into_unknown() })
    }
}

impl Deref for OwnerEntry {
    type Target = Owner;

    fn deref(&self) -> &Owner {
        &self.known
    }
}

/// Serialises known and unknown fields as one object, omitting those that are `None`.
impl Serialize for OwnerEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("label", &self.label)?;
        map.serialize_entry("host", &self.host)?;
        if let Some(pid) = &self.pid {
            map.serialize_entry("pid", pid)?;
        }
        if let Some(note) = &self.note {
            map.serialize_entry("note", note)?;
        }
        for (key, value) in &self.unknown {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

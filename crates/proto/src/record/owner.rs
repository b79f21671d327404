//! The description of a process, as it is stored with its entry and its past holds.

use std::ops::Deref;

use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::record::fields::{Decoded, Fields};
use crate::record::json::UnknownFields;
use crate::types::holder::Owner;

/// An [`Owner`] in a record, together with the fields that this version does not know.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnerEntry {
    /// The fields that this version knows.
    pub known: Owner,
    unknown: UnknownFields,
}

impl OwnerEntry {
    pub(super) fn new(known: Owner) -> Self {
        Self { known, unknown: UnknownFields::new() }
    }

    /// Drops the owner's note.
    ///
    /// A note can have 1 KiB, and every request carries the whole record. So only current holders
    /// keep theirs, and the many history entries do not.
    pub(super) fn without_note(mut self) -> Self {
        self.known.note = None;
        self
    }

    /// Reads the field `owner` of `parent`.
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

/// Writes known and unknown fields as one object, and leaves out those without a value.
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

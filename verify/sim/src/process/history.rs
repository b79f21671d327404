//! Fake records for items that left a batch's lists long ago.
//!
//! These records exist only as entries at the end of the batch's listings. They're in a separate
//! folder, so that `inspect` doesn't read them. If they were real objects, the run would be
//! dominated by thousands of reads from inspections and pruners.

use std::sync::Arc;

use chrono::DateTime;
use object_store::ObjectMeta;

use crate::plan::items::PREFIX;
use crate::world::{Shared, lock};

/// The old records in one listing. On drop, counts whether the library consumed them all.
pub(super) struct History {
    world: Shared,
    length: usize,
    listed: usize,
}

impl History {
    /// Returns the old records in `folder`. There are none unless it's the folder of a batch with a
    /// history.
    pub(super) fn below(folder: &str, world: &Shared) -> Self {
        let batch = lock(world).plan.batch;
        let length = match batch {
            Some(batch) if folder == PREFIX => batch.history,
            _ => 0,
        };
        Self { world: Arc::clone(world), length, listed: 0 }
    }
}

impl Iterator for History {
    type Item = ObjectMeta;

    fn next(&mut self) -> Option<ObjectMeta> {
        if self.listed == self.length {
            return None;
        }
        self.listed += 1;
        Some(ObjectMeta {
            location: format!("{PREFIX}/old/{}.lock", self.listed).into(),
            last_modified: DateTime::UNIX_EPOCH,
            size: 0,
            e_tag: Some("\"old\"".to_owned()),
            version: None,
        })
    }
}

impl Drop for History {
    fn drop(&mut self) {
        // No time passes between two names, so a listing that stopped partway was abandoned by the
        // library, not ended by a timeout or a fault.
        if self.listed == 0 {
            return;
        }
        lock(&self.world).count(if self.listed < self.length {
            "each: long listings abandoned"
        } else {
            "each: long listings taken to their end"
        });
    }
}

//! The records of items that have left the lists of a batch long ago.
//!
//! They exist only at the end of the batch's listings, and in a folder of their own, where `inspect` does not
//! read them. If they were objects, the thousands of reads by inspections and pruners would take up the run.

use std::sync::Arc;

use chrono::DateTime;
use object_store::ObjectMeta;

use crate::plan::items::PREFIX;
use crate::world::{Shared, lock};

/// The old records of one listing. It counts whether the library has taken all of them.
pub(super) struct History {
    world: Shared,
    length: usize,
    listed: usize,
}

impl History {
    /// It is empty unless `folder` is that of a batch with a history.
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
        // No time passes between two names, so neither a timeout nor a fault ends a listing in the middle.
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

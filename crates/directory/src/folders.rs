//! Removes the directories that are left when all objects in them have been deleted.

use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

use crate::error::found;
use crate::file_system::is_mount_point;
use crate::object::{OBJECT, RESERVED};
use crate::threads::IsAwaited;

/// Removes the empty directories below `folder`, except those that have changed after `limit`.
pub(crate) fn remove_empty(
    folder: &Path,
    limit: Option<SystemTime>,
    is_awaited: IsAwaited<'_>,
) -> io::Result<()> {
    let Some(entries) = found(fs::read_dir(folder))? else { return Ok(()) };
    for entry in entries.take_while(|_| is_awaited()) {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.ends_with(OBJECT) || name.starts_with(RESERVED) {
            continue;
        }

        // We take its time first, because the removal of a directory inside it changes that.
        let path = entry.path();
        let Some(meta) = found(entry.metadata())? else { continue };
        if !meta.is_dir() || is_mount_point(&path) {
            continue;
        }
        let changed = meta.modified()?;

        remove_empty(&path, limit, is_awaited)?;
        if limit.is_none_or(|limit| changed <= limit) {
            // This fails unless the directory is empty, which shares report in many ways.
            let _ = fs::remove_dir(&path);
        }
    }
    Ok(())
}

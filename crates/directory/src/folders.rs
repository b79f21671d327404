//! Removes the empty directories that remain after their objects have been deleted.

use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

use crate::error::found;
use crate::file_system::is_mount_point;
use crate::object::{OBJECT, RESERVED};
use crate::threads::IsAwaited;

/// Recursively removes the empty directories below `folder`, except those modified after `limit`.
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

        // Read the modification time before recursing, because removing a subdirectory updates it.
        let path = entry.path();
        let Some(meta) = found(entry.metadata())? else { continue };
        if !meta.is_dir() || is_mount_point(&path) {
            continue;
        }
        let changed = meta.modified()?;

        remove_empty(&path, limit, is_awaited)?;
        if limit.is_none_or(|limit| changed <= limit) {
            // This fails if the directory isn't empty. Network file systems report that with many
            // different errors, so ignore them all.
            let _ = fs::remove_dir(&path);
        }
    }
    Ok(())
}

//! Lists the objects of a directory store.

use std::fs;

use object_store::path::Path;
use object_store::{Error, ListResult, ObjectMeta, Result};

use crate::Directory;
use crate::object::{DirectoryObject, OBJECT, RESERVED};
use crate::path::{NAME_MAX, file_error, found};

impl Directory {
    /// All objects below `prefix`, sorted by name.
    pub(crate) fn list_all(&self, prefix: &Path) -> Result<Vec<ObjectMeta>> {
        let (mut objects, folders) = self.entries(prefix)?;
        for folder in folders {
            objects.extend(self.list_all(&folder)?);
        }
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(objects)
    }

    /// The objects directly below `prefix`, and the directories that contain others.
    pub(crate) fn list_level(&self, prefix: &Path) -> Result<ListResult> {
        let (mut objects, folders) = self.entries(prefix)?;
        let mut common_prefixes = Vec::new();
        for folder in folders {
            if self.has_objects(&folder)? {
                common_prefixes.push(folder);
            }
        }
        common_prefixes.sort();
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(ListResult { common_prefixes, objects, extensions: Default::default() })
    }

    fn has_objects(&self, prefix: &Path) -> Result<bool> {
        let (objects, folders) = self.entries(prefix)?;
        folders.iter().try_fold(!objects.is_empty(), |any, it| Ok(any || self.has_objects(it)?))
    }

    /// The objects and directories directly below `prefix`. It skips links, the store's own files, names that
    /// no object can have, and anything that is removed meanwhile.
    fn entries(&self, prefix: &Path) -> Result<(Vec<ObjectMeta>, Vec<Path>)> {
        let (mut objects, mut folders) = (Vec::new(), Vec::new());
        let directory = match self.root.directory(prefix, prefix.as_ref(), false) {
            Err(Error::NotFound { .. }) => return Ok((objects, folders)),
            directory => directory?,
        };
        let failed = |error| file_error(&directory, error);
        for entry in found(fs::read_dir(&directory)).map_err(failed)?.into_iter().flatten() {
            let entry = entry.map_err(failed)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let kind = found(entry.file_type()).map_err(failed)?;
            if name.starts_with(RESERVED) || !kind.is_some_and(|kind| kind.is_dir()) {
                continue;
            }
            let stem = name.strip_suffix(OBJECT).unwrap_or(&name);
            let Ok(location) = Path::parse(format!("{prefix}/{stem}")) else { continue };
            if name.ends_with(OBJECT) {
                let object = DirectoryObject { path: entry.path(), file_system: &self.file_system };
                let current = object.current().map_err(|error| file_error(&object.path, error))?;
                objects.extend(current.map(|(tag, version)| version.object_meta(location, tag)));
            } else if name.len() <= NAME_MAX {
                folders.push(location);
            }
        }
        Ok((objects, folders))
    }
}

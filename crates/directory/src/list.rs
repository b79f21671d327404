//! Lists the objects of a directory store.
//!
//! A directory may have millions of entries, which the file system returns in no useful order. To
//! sort them all, we would have to read and keep them all before the first result. So a [`Folder`]
//! reads its names in batches and sorts each batch, and a [`Walk`] goes through the tree one page
//! at a time. A listing of small directories is thus sorted, and one of large directories starts
//! at once and needs no more memory.

use std::fs::{self, DirEntry, ReadDir};
use std::path::PathBuf;

use object_store::path::Path;
use object_store::{Error, ListResult, ObjectMeta, Result};

use crate::directory::Directory;
use crate::error::{file_error, found};
use crate::file_system::is_mount_point;
use crate::object::{DirectoryObject, OBJECT, RESERVED};
use crate::path::NAME_MAX;

/// How many names of a directory are read and sorted together.
const NAMES_PER_BATCH: usize = 1024;
/// How many [steps](Folder::step) make a page. A step can take several round trips on a share, and
/// the caller may limit the time for a page, so this is small.
const STEPS_PER_PAGE: usize = 32;

/// A listing of a tree that is under way.
pub(crate) struct Walk {
    /// The directory that is being read, after those above it.
    folders: Vec<Folder>,
}

impl Walk {
    /// Begins to list the objects whose keys continue with `start` after `prefix` and its slash.
    pub(crate) fn begin(directory: &Directory, prefix: Path, start: String) -> Result<Self> {
        Ok(Self { folders: Folder::open(directory, prefix, start)?.into_iter().collect() })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.folders.is_empty()
    }

    /// Does a bounded amount of work, and returns the objects that this has found, if any.
    pub(crate) fn next_page(&mut self, directory: &Directory) -> Result<Vec<ObjectMeta>> {
        let mut objects = Vec::new();
        for _ in 0..STEPS_PER_PAGE {
            let Some(folder) = self.folders.last_mut() else { break };
            match folder.step(directory)? {
                Step::Object(object) => objects.push(object),
                Step::Folder(prefix) => {
                    self.folders.extend(Folder::open(directory, prefix, String::new())?);
                }
                Step::Nothing => {}
                Step::End => {
                    self.folders.pop();
                }
            }
        }
        Ok(objects)
    }
}

impl Directory {
    /// The objects directly below `prefix`, and the directories that contain others.
    pub(crate) fn list_level(&self, prefix: Path) -> Result<ListResult> {
        let mut objects = Vec::new();
        let mut common_prefixes = Vec::new();
        if let Some(mut folder) = Folder::open(self, prefix, String::new())? {
            loop {
                match folder.step(self)? {
                    Step::Object(object) => objects.push(object),
                    Step::Folder(below) if self.has_objects(&below)? => common_prefixes.push(below),
                    Step::Folder(_) | Step::Nothing => {}
                    Step::End => break,
                }
            }
        }
        common_prefixes.sort();
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(ListResult { common_prefixes, objects, extensions: Default::default() })
    }

    fn has_objects(&self, prefix: &Path) -> Result<bool> {
        let mut walk = Walk::begin(self, prefix.clone(), String::new())?;
        while !walk.is_finished() {
            if !walk.next_page(self)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// What one step through a directory has found.
enum Step {
    Object(ObjectMeta),
    Folder(Path),
    Nothing,
    End,
}

/// One directory that is being read.
struct Folder {
    prefix: Path,
    /// What the names have to begin with.
    start: String,
    path: PathBuf,
    /// `None` once all names have been read.
    unread: Option<ReadDir>,
    /// The rest of the current batch, with the next entry last.
    batch: Vec<Entry>,
}

struct Entry {
    /// What the entry adds to a key: the name of an object, or that of a directory and a slash.
    /// Sorting by it gives the order of whole keys, in which `a.lock` comes before `a/b.lock`.
    key_part: String,
    file: DirEntry,
}

impl Folder {
    /// `None` if there is no such directory.
    fn open(directory: &Directory, prefix: Path, start: String) -> Result<Option<Self>> {
        let Directory { root, file_system, .. } = directory;
        let path = match root.directory(file_system, &prefix, prefix.as_ref(), false) {
            Err(Error::NotFound { .. }) => return Ok(None),
            path => path?,
        };
        let opened = found(fs::read_dir(&path)).map_err(|error| file_error(&path, error))?;
        let Some(unread) = opened else { return Ok(None) };
        Ok(Some(Self { prefix, start, path, unread: Some(unread), batch: Vec::new() }))
    }

    /// Examines the next entry, or reads the next batch of names. It skips links, mount points, names
    /// that no object can have, and anything that is removed meanwhile.
    fn step(&mut self, directory: &Directory) -> Result<Step> {
        let Some(Entry { key_part, file }) = self.batch.pop() else { return self.read_batch() };

        let kind = found(file.file_type()).map_err(|error| file_error(&self.path, error))?;
        if !kind.is_some_and(|kind| kind.is_dir()) || is_mount_point(&file.path()) {
            return Ok(Step::Nothing);
        }
        let Ok(location) = Path::parse(format!("{}/{key_part}", self.prefix)) else {
            return Ok(Step::Nothing);
        };
        if let Some(name) = key_part.strip_suffix('/') {
            return Ok(if name.len() <= NAME_MAX { Step::Folder(location) } else { Step::Nothing });
        }

        let object = DirectoryObject { path: file.path(), file_system: &directory.file_system };
        match object.current().map_err(|error| file_error(&object.path, error))? {
            Some((tag, version)) => Ok(Step::Object(version.object_meta(location, tag))),
            None => Ok(Step::Nothing),
        }
    }

    /// Reads the next names, and keeps those that are asked for and are not the store's own.
    fn read_batch(&mut self) -> Result<Step> {
        let Some(unread) = &mut self.unread else { return Ok(Step::End) };
        for _ in 0..NAMES_PER_BATCH {
            let Some(file) = unread.next() else {
                self.unread = None;
                break;
            };
            let file = file.map_err(|error| file_error(&self.path, error))?;
            let Ok(mut key_part) = file.file_name().into_string() else { continue };
            if key_part.ends_with(OBJECT) {
                key_part.pop();
            } else {
                key_part.push('/');
            }
            if key_part.starts_with(&self.start) && !key_part.starts_with(RESERVED) {
                self.batch.push(Entry { key_part, file });
            }
        }
        self.batch.sort_unstable_by(|a, b| b.key_part.cmp(&a.key_part));
        Ok(Step::Nothing)
    }
}

//! Lists the objects in a directory store.
//!
//! A directory can have millions of entries, which the file system returns in arbitrary order.
//! Sorting them all would mean reading every entry into memory before returning the first result.
//! Instead, a [`Folder`] reads its entries in batches and sorts each batch, while a [`Walk`]
//! traverses the tree one page at a time. Small directories are therefore listed in order, and
//! large ones are listed without an initial delay and in bounded memory.

use std::fs::{self, DirEntry, ReadDir};
use std::path::PathBuf;

use object_store::path::Path;
use object_store::{Error, ListResult, ObjectMeta, Result};

use crate::directory::Directory;
use crate::error::{file_error, found};
use crate::file_system::is_mount_point;
use crate::object::{DirectoryObject, OBJECT, RESERVED};
use crate::path::NAME_MAX;
use crate::spelling;

/// Number of directory entries that are read and sorted together.
const NAMES_PER_BATCH: usize = 1024;
/// Number of [steps](Folder::step) per page. Kept small because a step can take several round trips
/// on a network file system, and the caller may have a timeout for each page.
const STEPS_PER_PAGE: usize = 32;

/// An in-progress, depth-first listing of a directory tree.
pub(crate) struct Walk {
    prefix: Path,
    /// A stack of open directories. The last is being read, and the others are its ancestors.
    folders: Vec<Folder>,
}

impl Walk {
    /// Starts listing the objects whose keys begin with `{prefix}/{start}`.
    pub(crate) fn begin(directory: &Directory, prefix: Path, start: String) -> Result<Self> {
        let folders = Folder::open(directory, prefix.clone(), start)?.into_iter().collect();
        Ok(Self { prefix, folders })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.folders.is_empty()
    }

    /// Does a bounded amount of work, and returns the objects found. The page may be empty.
    pub(crate) fn next_page(&mut self, directory: &Directory) -> Result<Vec<ObjectMeta>> {
        let mut objects = Vec::new();
        for _ in 0..STEPS_PER_PAGE {
            let Some(folder) = self.folders.last_mut() else { break };
            match folder.step(directory)? {
                Step::Object(object) if object.location.prefix_matches(&self.prefix) => {
                    objects.push(object);
                }
                Step::Folder(prefix) => {
                    self.folders.extend(Folder::open(directory, prefix, String::new())?);
                }
                Step::Object(_) | Step::Nothing => {}
                Step::End => {
                    self.folders.pop();
                }
            }
        }
        Ok(objects)
    }
}

impl Directory {
    /// Lists the objects directly below `prefix`, and the subdirectories that contain any objects.
    pub(crate) fn list_level(&self, prefix: Path) -> Result<ListResult> {
        let mut objects = Vec::new();
        let mut common_prefixes = Vec::new();
        if let Some(mut folder) = Folder::open(self, prefix.clone(), String::new())? {
            loop {
                match folder.step(self)? {
                    Step::Object(object) if object.location.prefix_matches(&prefix) => {
                        objects.push(object);
                    }
                    Step::Folder(below) if self.has_objects(&below)? => common_prefixes.push(below),
                    Step::Object(_) | Step::Folder(_) | Step::Nothing => {}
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

/// The result of one step through a directory.
enum Step {
    /// If the file system ignores case, the object may be outside the prefix that is being listed.
    Object(ObjectMeta),
    Folder(Path),
    Nothing,
    End,
}

/// A directory that is being read.
struct Folder {
    prefix: Path,
    /// Only entries whose names begin with this are listed.
    start: String,
    path: PathBuf,
    /// `None` once all names have been read.
    unread: Option<ReadDir>,
    /// The rest of the current batch, in reverse order so that `pop` returns the next entry.
    batch: Vec<Entry>,
}

struct Entry {
    /// The entry's part of the key: an object's name, or a directory's name followed by a slash.
    /// Sorting by this matches the order of full keys, where `a.lock` comes before `a/b.lock`.
    key_part: String,
    file: DirEntry,
}

impl Folder {
    /// Opens the directory for `prefix`. Returns `None` if it doesn't exist.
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

    /// Examines the next entry, or reads a new batch if the current one is exhausted.
    ///
    /// Skips links, mount points, names that aren't valid in a key, and entries that were removed
    /// after the batch was read.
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
        let current = object.current().map_err(|error| file_error(&object.path, error))?;
        let Some((tag, version)) = current else { return Ok(Step::Nothing) };

        // If the file system ignores case, `pay/1` and `Pay/2` share a folder. Report each object
        // under the key that can read it.
        let respelled = version.key().and_then(|key| spelling::respelled(location.as_ref(), key));
        let location = respelled.and_then(|key| Path::parse(key).ok()).unwrap_or(location);
        Ok(Step::Object(version.object_meta(location, tag)))
    }

    /// Reads the next batch of entries, keeping those that match `start` and aren't reserved.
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

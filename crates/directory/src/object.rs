//! One object as a directory: compare-and-swap by renaming.
//!
//! ```text
//! x.lock#/now.E      the only reference: version E is current. An empty file, only listed and renamed
//! x.lock#/gone.E     the reference of a deleted object
//! x.lock#/v.E        version E: complete before anything refers to it, and never changed
//! ```
//!
//! # Invariant
//!
//! There is at most one reference, and no name is used twice. Of all writers that replace version E, only one
//! finds `now.E` and renames it. No process holds anything that others wait for. A process that was stopped
//! no longer finds the name when it continues.
//!
//! A winner removes the versions that it observed before it wrote its own. Their writers started from a
//! reference that no longer exists, so they can only lose.
//!
//! `flock` would give the same guarantee on local file systems only. Several network file systems grant it on
//! each client separately.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Dir, DirEntry, OFlags, Timespec, Timestamps, UTIME_NOW, utimensat};
use rustix::io::Errno;

use crate::error::found;
use crate::file_system::FileSystem;
use crate::version::{NewVersion, StoredVersion, Tag};

#[cfg(test)]
use crate::pauses::pause_point;

/// A point at which tests pause a writer.
#[cfg(not(test))]
fn pause_point() {}

/// The beginning of the store's own names, which are never objects.
pub(crate) const RESERVED: &str = ".leaselock-";
const TEMPORARY: &str = ".tmp";

/// The end of the name of an object's directory. Paths that `object_store` makes from text never contain it.
pub(crate) const OBJECT: char = '#';

const NOW: &str = "now.";
const GONE: &str = "gone.";
const VERSION: &str = "v.";

/// How often to list an object's directory until its state is consistent.
///
/// A listing shows two references only while one is renamed, and misses a version only after it was replaced.
/// If that repeats, another process writes without pause, or the file system shows old names for a while.
const MAX_LISTINGS: u32 = 100;
/// How many listings run without a pause.
const QUICK_LISTINGS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(10);

/// The age at which a temporary name is left over from a killed process. A creator needs only milliseconds
/// between its first file and the rename.
const STALE_SECONDS: i64 = 10 * 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reference {
    /// Refers to the current version.
    Now(Tag),
    /// Refers to no version: the object was deleted.
    Gone(Tag),
}

impl Reference {
    fn name(self) -> String {
        match self {
            Self::Now(tag) => format!("{NOW}{tag}"),
            Self::Gone(tag) => format!("{GONE}{tag}"),
        }
    }
}

/// The content of an object's directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedObject {
    /// `None` shortly before the directory of a deleted object is removed, too.
    reference: Option<Reference>,
    versions: BTreeSet<Tag>,
}

impl ObservedObject {
    /// The current version, unless the object was deleted.
    pub(crate) fn current(&self) -> Option<Tag> {
        if let Some(Reference::Now(tag)) = self.reference { Some(tag) } else { None }
    }

    /// Whether only the empty directory of a deleted object is left. A new object may replace it.
    pub(crate) fn is_empty(&self) -> bool {
        self.reference.is_none() && self.versions.is_empty()
    }
}

/// The directory of one object, which need not exist.
#[derive(Debug)]
pub(crate) struct DirectoryObject<'a> {
    pub(crate) path: PathBuf,
    pub(crate) file_system: &'a FileSystem,
}

impl DirectoryObject<'_> {
    /// Lists the directory until its state is consistent. Returns `None` if there is no directory.
    pub(crate) fn observe(&self) -> io::Result<Option<ObservedObject>> {
        // The versions of the last listings that had no reference, and how many in a row showed just these.
        let mut without_reference: Option<(BTreeSet<Tag>, u32)> = None;
        for attempt in 0..MAX_LISTINGS {
            pause_before(attempt);
            if self.file_system.lists_late() && !self.refresh_listing() {
                return Ok(None);
            }

            let Some((references, versions)) = self.list()? else { return Ok(None) };
            if let [reference] = references[..] {
                return Ok(Some(ObservedObject { reference: Some(reference), versions }));
            }
            if !references.is_empty() {
                without_reference = None;
                continue;
            }

            let repeats = match without_reference {
                Some((before, repeats)) if before == versions => repeats + 1,
                _ => 1,
            };
            if repeats >= self.listings_that_prove_absence(&versions) {
                return Ok(Some(ObservedObject { reference: None, versions }));
            }
            without_reference = Some((versions, repeats));
        }
        Err(io::Error::new(
            // The cache of a share may have seen a rename half done, so a retry may help there.
            if self.file_system.is_local {
                io::ErrorKind::InvalidData
            } else {
                io::ErrorKind::Other
            },
            "two versions are current: the directory was copied during a write, or this file system lets two \
             writers win. If this persists, keep only the newer now.* and its v.*",
        ))
    }

    /// Makes the cache of sshfs forget the listing, by creating and removing a subdirectory named `look`. Returns
    /// false if the server does not have the object's directory, which the cache would list until it expires.
    ///
    /// A user without write permission sees changes late. So may one who does not own the directory, while other hosts
    /// read it too. If a process is killed here, the next one tidies up.
    fn refresh_listing(&self) -> bool {
        let name = self.path.join("look");
        let created = fs::create_dir(&name).is_ok();
        let removed = fs::remove_dir(&name).is_ok();

        // Only a call that succeeds clears the cache. Both can fail although the object exists, because readers on
        // other hosts create and remove `look` too. sshfs 3.7.3 even answers "not found" to a mkdir if one of them
        // removes `look` right afterwards. So the errors tell us nothing, and we ask in another way.
        created || removed || self.touch_finds_directory()
    }

    /// Sets the times of the object's directory, which no cache can answer, and returns whether the server has it.
    /// Any error but "not found" counts as yes, so that a holder never loses its lock over a doubt.
    ///
    /// A success clears the cache as well. But only the owner of a directory may set its times through sshfs, which
    /// is why this is only the fallback.
    fn touch_finds_directory(&self) -> bool {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        utimensat(CWD, &self.path, &times, AtFlags::empty()) != Err(Errno::NOENT)
    }

    /// How many equal listings without a reference show that there is none.
    ///
    /// One listing can miss a reference that is renamed meanwhile. On a local disk a second one settles that. A share
    /// may answer it from its cache, though, which other processes of this machine can fill with the same incomplete
    /// listing. A holder would then take its record for deleted, so we keep asking for a while. That is rarely
    /// needed for a deleted object, because its versions go before its reference does.
    fn listings_that_prove_absence(&self, versions: &BTreeSet<Tag>) -> u32 {
        if self.file_system.is_local || versions.is_empty() { 2 } else { QUICK_LISTINGS + 10 }
    }

    fn list(&self) -> io::Result<Option<(Vec<Reference>, BTreeSet<Tag>)>> {
        pause_point();
        let Some(entries) = found(fs::read_dir(&self.path))? else { return Ok(None) };
        let (mut references, mut versions) = (Vec::new(), BTreeSet::new());
        for entry in entries {
            let name = entry?.file_name();
            let name = name.to_str().unwrap_or_default();
            let tag = |prefix| name.strip_prefix(prefix).and_then(Tag::parse);
            references.extend(tag(NOW).map(Reference::Now).or(tag(GONE).map(Reference::Gone)));
            versions.extend(tag(VERSION));
        }
        Ok(Some((references, versions)))
    }

    /// The current version, or `None` if there is no object.
    pub(crate) fn current(&self) -> io::Result<Option<(Tag, StoredVersion)>> {
        for attempt in 0..MAX_LISTINGS {
            pause_before(attempt);
            let Some(tag) = self.observe()?.and_then(|it| it.current()) else { return Ok(None) };
            match StoredVersion::open(&self.version(tag)) {
                // Some file systems show only the beginning of a new file at first.
                Ok(version) if version.is_whole() || attempt + 1 == MAX_LISTINGS => {
                    return Ok(Some((tag, version)));
                }
                // Another process has replaced the version.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        // This proves neither damage nor a deletion: the listing may be old, and the object alive.
        Err(io::Error::other(
            "the listed version is missing. A share may list old names for a minute. If this persists, the \
             file is lost, or this client does not show symbolic links",
        ))
    }

    /// Replaces the `observed` object. Returns `None` if another process was faster.
    ///
    /// # Errors
    ///
    /// After an error, the object may be the old or the new one.
    pub(crate) fn replace(
        &self,
        observed: &ObservedObject,
        new: &NewVersion,
    ) -> io::Result<Option<Tag>> {
        let Some(reference) = observed.reference else {
            // Only versions of a deleted object are left. A listing cannot miss a reference for this long,
            // because each rename comes with a new version.
            std::thread::sleep(PAUSE);
            if self.observe()?.as_ref() == Some(observed) {
                self.remove_versions(observed);
            }
            return Ok(None);
        };
        pause_point();
        let tag = Tag::random();
        let lost = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let written = match new.write(&self.version(tag), self.file_system.is_local) {
            // A writer that has already lost skips the sync, which would only slow down the winner's disk.
            Ok(Some(file)) => self.find(reference).and_then(|_| file.sync_all()),
            written => written.map(drop),
        };
        pause_point();
        let renamed = match written {
            Ok(()) => self.rename_reference(reference, Reference::Now(tag)),
            Err(_) => Err(io::ErrorKind::NotFound.into()),
        };
        // After any other error, the rename may have happened, or may still happen.
        if renamed.as_ref().is_err_and(lost) {
            let _ = fs::remove_file(self.version(tag));
        }
        match written.and(renamed) {
            Err(error) if lost(&error) => return Ok(None),
            done => done?,
        }
        // The write has happened: no error from here on may look as if it had not.
        sync(&self.path).map_err(io::Error::other)?;
        self.remove_versions(observed);
        Ok(Some(tag))
    }

    /// Creates the object. Returns `None` if another process was faster.
    ///
    /// # Errors
    ///
    /// After an error, the object may exist or not.
    pub(crate) fn create(&self, new: &NewVersion, root: &Path) -> io::Result<Option<Tag>> {
        let parent = self.path.parent().unwrap_or(root);
        let staged = Staged::directory(parent)?;
        let tag = Tag::random();
        let version = staged.path.join(format!("{VERSION}{tag}"));
        if let Some(file) = new.write(&version, self.file_system.is_local)? {
            file.sync_all()?;
        }
        File::create_new(staged.path.join(Reference::Now(tag).name()))?;
        sync(&staged.path)?;
        pause_point();
        if let Err(error) = fs::rename(&staged.path, &self.path)
            && found(self.find(Reference::Now(tag)))?.is_none()
        {
            return self.clear_leftovers(error);
        }
        // The process that created a directory above may have died before it was durable.
        for above in parent.ancestors() {
            sync(above).map_err(io::Error::other)?;
            if above == root {
                break;
            }
        }
        Ok(Some(tag))
    }

    /// Removes what may have blocked the rename of a new object. Returns `None` if the caller can try again.
    fn clear_leftovers(&self, refused: io::Error) -> io::Result<Option<Tag>> {
        // On some file systems, the empty directory of a deleted object blocks the rename.
        let removed = fs::remove_dir(&self.path);
        match self.observe()? {
            None if removed.is_err() => Err(refused),
            Some(observed) if observed.is_empty() => match removed {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
                    let message =
                        "it contains files that are not the store's, and block a new object";
                    Err(io::Error::new(io::ErrorKind::InvalidData, message))
                }
                removed => removed.map(|()| None),
            },
            // Another process has created the object. Network file systems report that in many ways.
            _ => Ok(None),
        }
    }

    /// Deletes the `observed` object. Returns false if another process was faster.
    pub(crate) fn delete(&self, observed: &ObservedObject) -> io::Result<bool> {
        let Some(reference @ Reference::Now(_)) = observed.reference else { return Ok(false) };
        let gone = Reference::Gone(Tag::random());
        pause_point();
        match self.rename_reference(reference, gone) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            renamed => renamed?,
        }
        sync(&self.path).map_err(io::Error::other)?;
        self.remove_versions(observed);
        // In a sticky directory such as /tmp, other users could not replace this user's empty directory. So
        // the reference stays.
        let parent = self.path.parent().and_then(|parent| fs::metadata(parent).ok());
        if parent.is_some_and(|parent| parent.mode() & 0o1000 != 0) {
            return Ok(true);
        }
        // The next creator renames the reference, or finds no directory. Both cannot happen, because only an
        // empty directory is removed.
        pause_point();
        if fs::remove_file(self.path.join(gone.name())).is_ok() {
            pause_point();
            let _ = fs::remove_dir(&self.path);
        }
        Ok(true)
    }

    /// Renames the reference. This is the moment at which a write happens.
    ///
    /// # Errors
    ///
    /// [`NotFound`](io::ErrorKind::NotFound): the rename did not happen, and never will.
    fn rename_reference(&self, from: Reference, to: Reference) -> io::Result<()> {
        let renamed = fs::rename(self.path.join(from.name()), self.path.join(to.name()));
        // The client may have sent the rename twice, because the first response got lost.
        if renamed.is_err() && found(self.find(to))?.is_some() { Ok(()) } else { renamed }
    }

    fn find(&self, reference: Reference) -> io::Result<Metadata> {
        let meta = self.file_system.look_up(&self.path.join(reference.name()))?;
        meta.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Removes the versions that were observed before this write. Failures are ignored: the next writer
    /// removes them.
    fn remove_versions(&self, before: &ObservedObject) {
        for version in &before.versions {
            pause_point();
            let _ = fs::remove_file(self.version(*version));
        }
    }

    fn version(&self, tag: Tag) -> PathBuf {
        self.path.join(format!("{VERSION}{tag}"))
    }
}

fn pause_before(attempt: u32) {
    if attempt >= QUICK_LISTINGS {
        std::thread::sleep(PAUSE);
    }
}

/// A file or directory with a temporary name. Dropping it removes what still has that name.
#[derive(Debug)]
pub(crate) struct Staged {
    path: PathBuf,
}

impl Staged {
    fn new(parent: &Path) -> Self {
        Self { path: parent.join(format!("{RESERVED}{}{TEMPORARY}", Tag::random())) }
    }

    fn directory(parent: &Path) -> io::Result<Self> {
        let staged = Self::new(parent);
        fs::create_dir(&staged.path)?;
        inherit_owner(&staged.path, &fs::metadata(parent)?)?;
        Ok(staged)
    }

    /// The metadata of a new file, whose `mtime` is the file system's present time.
    pub(crate) fn clock(parent: &Path) -> io::Result<Metadata> {
        File::create_new(&Self::new(parent).path)?.metadata()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // After a rename, nothing has this name.
        let _ = fs::remove_file(&self.path).or_else(|_| fs::remove_dir_all(&self.path));
    }
}

/// Creates a directory for all users of its parent, unless another process is faster. It has the right owner
/// and mode from the first moment.
pub(crate) fn create_directory(file_system: &FileSystem, path: &Path) -> io::Result<Metadata> {
    let staged = Staged::directory(path.parent().unwrap_or(path))?;
    let renamed = fs::rename(&staged.path, path);
    let meta = file_system.look_up(path)?;
    meta.ok_or_else(|| renamed.err().unwrap_or_else(|| io::ErrorKind::NotFound.into()))
}

/// Gives a new directory the owner, group and mode of its parent.
fn inherit_owner(path: &Path, parent: &Metadata) -> io::Result<()> {
    // This process may be root in another user's directory, and that user could replace the new directory at
    // this moment. Changing the owner of an empty directory reveals nothing.
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
    // The flags are small positive numbers on every Unix.
    let made = OpenOptions::new().read(true).custom_flags(flags.bits() as i32).open(path)?;
    let is_own = |entry: &rustix::io::Result<DirEntry>| {
        entry.as_ref().is_ok_and(|entry| [&b"."[..], b".."].contains(&entry.file_name().to_bytes()))
    };
    if !Dir::read_from(&made)?.all(|entry| is_own(&entry)) {
        return Err(io::Error::other("another process put something into a new directory"));
    }
    // Failures are ignored: a file system without owners or modes keeps no user out. Only root may change the
    // owner. Other users may set a group that they are in.
    let (meta, group) = (made.metadata()?, Some(parent.gid()));
    if meta.uid() == parent.uid() || fchown(&made, Some(parent.uid()), group).is_err() {
        let _ = if meta.gid() == parent.gid() { Ok(()) } else { fchown(&made, None, group) };
    }
    // The sticky bit is left out: with it, users could not rename each other's references.
    let _ = made.set_permissions(Permissions::from_mode(parent.mode() & 0o2777));
    Ok(())
}

/// Removes temporary names that killed processes left in `directory`. `now` is the file system's time in
/// seconds since the epoch. It fails if one of them may have stayed, because a deletion relies on that.
pub(crate) fn sweep(directory: &Path, now: i64) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_temporary = name
            .to_str()
            .is_some_and(|name| name.starts_with(RESERVED) && name.ends_with(TEMPORARY));
        if !is_temporary {
            continue;
        }
        match remove_if_stale(&entry, directory, now) {
            // Its creator or another sweep has been faster.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

fn remove_if_stale(entry: &fs::DirEntry, directory: &Path, now: i64) -> io::Result<()> {
    if entry.metadata()?.mtime() >= now.saturating_sub(STALE_SECONDS) {
        return Ok(());
    }
    tracing::debug!(path = %entry.path().display(), "removing what a killed process left");
    // The rename takes it away in one step. Its creator may only be frozen, and must not publish it half
    // removed.
    let aside = Staged::new(directory);
    fs::rename(entry.path(), &aside.path)
}

pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        // Some network file systems do not support this call. Their renames are synchronous.
        Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    /// Only a change makes sshfs forget its cached listing.
    #[test]
    fn reader_on_sshfs_changes_the_directory_even_if_mkdir_and_rmdir_fail() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        // On sshfs, readers on other hosts make both calls fail. Here a file is in their way.
        fs::write(path.join("look"), "").unwrap();
        File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        let file_system = FileSystem { is_local: false, mount: "fuse.sshfs host:/srv".to_owned() };
        let object = DirectoryObject { path: path.to_owned(), file_system: &file_system };

        assert!(object.observe().unwrap().is_some());

        assert_ne!(path.metadata().unwrap().modified().unwrap(), UNIX_EPOCH);
    }

    #[test]
    fn sweep_fails_if_a_leftover_stays() {
        let directory = tempfile::tempdir().unwrap();
        let leftover = directory.path().join(format!("{RESERVED}1{TEMPORARY}"));
        fs::create_dir(&leftover).unwrap();
        let later = leftover.metadata().unwrap().mtime() + 2 * STALE_SECONDS;
        // Permissions would not stop root. So we spell the directory with so many dots that the path to
        // which the leftover is renamed becomes too long.
        let mut long_path = directory.path().to_owned();
        while Staged::new(&long_path).path.try_exists().is_ok() {
            long_path.push(".");
        }

        assert!(sweep(&long_path, later).is_err());
        assert!(leftover.exists());

        sweep(directory.path(), later).unwrap();
        assert!(!leftover.exists());
    }
}

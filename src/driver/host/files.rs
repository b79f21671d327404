//! The line of one machine's processes for a lock, and the lease that they hand on without a request.
//!
//! A line is a folder with two files. Each file has a kernel lock (`flock`). The *holder lock* belongs to
//! the process that holds the lock, or that contends for it at the store. The *line lock* belongs to the
//! process that is next. The kernel frees both when a process ends. The holder's file has the lease of a
//! process that has left.
//!
//! **Invariants.** Only the owner of the holder lock writes the file. The file offers a lease only after its
//! last holder has left, and no more once another process has taken it. A process that left a lease attends
//! to it until then: the next one may be suspended, or have been killed while a child still has its locks. A
//! folder's name contains the id of a lease on record, so a process that finds the folder wants the same lock
//! of the same store.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::fs::{FlockOperation, flock};
use rustix::io::retry_on_intr;
use serde::Deserialize;

use crate::driver::host::{HostLines, folder};
use crate::machine::HandoffOffer;
use crate::record::Record;
use crate::runtime::mutex::Mutex;
use crate::storage::Version;
use crate::types::holder::HolderId;

/// An open line. Each opening has locks of its own.
#[derive(Debug)]
pub(crate) struct HostLine {
    next: Arc<File>,
    holder: Arc<File>,
    /// The record in the file, as far as this process knows it.
    record: Mutex<Option<Box<KnownRecord>>>,
    /// A forked child shares the locks of its parent, and must not touch them (hazard H22).
    process: u32,
    /// Identifies the holder's file, and so the line while it is open.
    pub(super) number: Option<u64>,
}

/// A record in a holder's file, and its length there.
#[derive(Debug)]
struct KnownRecord {
    version: Version,
    record: Arc<Record>,
    length: usize,
}

/// A lease that this process has left in the holder's file.
#[derive(Debug)]
pub(crate) struct PendingOffer {
    next: Arc<File>,
    holder: Arc<File>,
    /// Each offer has another one. The first byte cannot tell: the next process may have left too.
    header: Vec<u8>,
}

/// The holder lock of a line, until it is dropped.
#[derive(Debug)]
pub(crate) struct HolderLock {
    /// Empty once unlocked.
    line: Option<HostLine>,
}

/// The first byte of the holder's file.
const HELD: u8 = b'h';
/// The same, after the holder has left.
const LEFT: u8 = b'l';
/// Where the record begins. The state's header is before it.
const RECORD: u16 = 4096;
/// A line without a holder is removed after this time. A lease that a process has left is taken or released
/// within milliseconds.
const ABANDONED: Duration = Duration::from_secs(60);

impl HostLine {
    /// The line whose present lease has the id `holder`, if that lease is on this machine.
    pub(crate) fn find(lines: &HostLines, holder: HolderId) -> Option<Self> {
        Self::open(&lines.folder(holder), false)
    }

    /// A new line for the lease `holder`, unless there is one. This process has its holder lock.
    pub(crate) fn create(lines: &HostLines, holder: HolderId) -> Option<HolderLock> {
        let folder = lines.folder(holder);
        let new = folder.with_extension(std::process::id().to_string());
        std::fs::create_dir(&new).ok()?;
        let line = Self::open(&new, true);
        let lock = line.and_then(|line| line.try_lock().ok().flatten());
        // Other processes find a line only once it is complete and locked.
        if lock.is_none() || std::fs::rename(&new, &folder).is_err() {
            remove(new);
            return None;
        }
        let created = lock.as_ref().and_then(|lock| lock.files()?.modified());
        created.inspect(|now| Self::sweep(lines, *now));
        lock
    }

    /// When a holder last wrote the file, by the file system's clock.
    fn modified(&self) -> Option<SystemTime> {
        self.holder.metadata().and_then(|file| file.modified()).ok()
    }

    /// Removes lines that killed processes have left.
    fn sweep(lines: &HostLines, now: SystemTime) {
        for line in lines.folders().filter_map(|folder| Self::open(&folder, false)) {
            let age = line.modified().and_then(|at| now.duration_since(at).ok());
            if age > Some(ABANDONED)
                && let Ok(Some(lock)) = line.try_lock()
            {
                // A lease that nobody took since then expires by itself.
                lock.take();
            }
        }
    }

    fn open(folder: &Path, is_new: bool) -> Option<Self> {
        let mut options = File::options();
        options.read(true).write(true).create_new(is_new);
        let open = |name| options.open(folder.join(name)).ok();
        Some(Self::new(open("next")?, open("holder")?))
    }

    fn new(next: File, holder: File) -> Self {
        let (next, holder) = (Arc::new(next), Arc::new(holder));
        let (process, number) = (std::process::id(), number(&holder));
        Self { next, holder, record: Mutex::default(), process, number }
    }

    /// Whether the files still have names. Other processes refuse the lock of a deleted line.
    fn exists(&self) -> bool {
        self.holder.metadata().is_ok_and(|file| file.nlink() > 0)
    }

    /// Whether this process may use the files. A program may have closed all descriptors, and have opened files of its
    /// own since.
    fn is_own(&self) -> bool {
        self.process == std::process::id() && self.number == number(&self.holder)
    }

    /// The holder lock if no other process has it or waits for it. `Ok(None)`: the line was removed.
    pub(crate) fn try_lock(self) -> Result<Option<HolderLock>, Self> {
        if !self.is_own() || !try_lock(&self.next) {
            return Err(self);
        }
        let locked = try_lock(&self.holder);
        unlock(&self.next);
        if locked { Ok(self.locked()) } else { Err(self) }
    }

    /// Waits in the kernel for the holder lock. `None`: the line was removed, or the system has no locks.
    pub(crate) fn lock(self) -> Option<HolderLock> {
        let lock = |file| retry_on_intr(|| flock(file, FlockOperation::LockExclusive));
        if !self.is_own() || !self.exists() {
            return None;
        }
        lock(&self.next).ok()?;
        let locked = lock(&self.holder);
        unlock(&self.next);
        locked.ok()?;
        self.locked()
    }

    fn locked(self) -> Option<HolderLock> {
        let lock = HolderLock { line: Some(self) };
        lock.files()?.exists().then_some(lock)
    }

    /// A function that removes the line, whichever process has its locks.
    pub(crate) fn remover(&self) -> impl FnOnce() + use<> {
        let holder = self.is_own().then(|| Arc::clone(&self.holder));
        move || holder.and_then(|holder| folder::of(&holder)).into_iter().for_each(remove)
    }
}

fn number(file: &File) -> Option<u64> {
    file.metadata().ok().map(|file| file.ino())
}

impl HolderLock {
    fn files(&self) -> Option<&HostLine> {
        self.line.as_ref().filter(|line| line.is_own())
    }

    /// Identifies the line while it is open.
    pub(crate) fn number(&self) -> Option<u64> {
        self.files()?.number
    }

    /// Whether another process of this machine waits for the holder lock.
    pub(crate) fn is_awaited(&self) -> bool {
        let Some(files) = self.files() else { return false };
        let free = try_lock(&files.next);
        if free {
            unlock(&files.next);
        }
        !free
    }

    /// What the last owner of the lock has left. Nobody finds a lease there again. A lease that is not legible
    /// stays there.
    pub(crate) fn take(&self) -> Option<HandoffOffer> {
        let files = self.files()?;
        let mut known = files.record.lock();
        // Another process may have written another record since.
        let before = known.take();
        let text = header(&files.holder)?;
        let mut json = serde_json::Deserializer::from_slice(text.strip_prefix(&[LEFT])?);
        let (mut saved, length) = <(HandoffOffer, usize)>::deserialize(&mut json).ok()?;
        let record = match before.filter(|before| before.version == saved.version) {
            Some(before) => before.record,
            None => {
                let mut text = vec![0; length];
                files.holder.read_exact_at(&mut text, RECORD.into()).ok()?;
                Record::decode(&text).ok()?.into()
            }
        };
        files.holder.write_all_at(&[HELD], 0).ok()?;
        saved.record = Some(Arc::clone(&record));
        *known = Some(Box::new(KnownRecord { version: saved.version.clone(), record, length }));
        Some(saved)
    }

    /// Saves what the next process needs. It counts only after [`offer`](Self::offer).
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn save(&self, state: &HandoffOffer) -> io::Result<()> {
        let files = self.files().ok_or(io::ErrorKind::NotFound)?;
        let mut known = files.record.lock();
        let same = known.as_ref().filter(|known| known.version == state.version);
        let length = match same {
            Some(known) => known.length,
            None => {
                let record = state.record.clone().ok_or(io::ErrorKind::NotFound)?;
                let text = record.encode().map_err(io::Error::other)?;
                // After a crash in between, the old header must not offer the new record.
                files.holder.write_all_at(&[HELD], 0)?;
                files.holder.write_all_at(&text, RECORD.into())?;
                let version = state.version.clone();
                *known = Some(Box::new(KnownRecord { version, record, length: text.len() }));
                text.len()
            }
        };
        let mut text = vec![HELD];
        serde_json::to_writer(&mut text, &(state, length))?;
        if text.len() > RECORD.into() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        files.holder.write_all_at(&text, 0)
    }

    /// Offers the saved state to the next process, which gets it once this lock is free. `None`: the line was
    /// deleted.
    pub(crate) fn offer(&self) -> Option<PendingOffer> {
        let files = self.files().filter(|files| files.exists())?;
        let header = [&[LEFT], &header(&files.holder)?[1..]].concat();
        files.holder.write_all_at(&[LEFT], 0).ok()?;
        let (next, holder) = (Arc::clone(&files.next), Arc::clone(&files.holder));
        Some(PendingOffer { next, holder, header })
    }

    /// Notes that the lease `holder` is now the one of this line.
    pub(crate) fn rename(&self, lines: &HostLines, holder: HolderId) {
        if let Some(old) = self.files().and_then(|files| folder::of(&files.holder)) {
            // Without the new name, other processes find no line, and contend at the store.
            let _ = std::fs::rename(old, lines.folder(holder));
        }
    }

    /// Frees the lock, and keeps the line open.
    pub(crate) fn unlock(&mut self) -> Option<HostLine> {
        self.files()?;
        let line = self.line.take()?;
        unlock(&line.holder);
        Some(line)
    }
}

impl PendingOffer {
    /// Whether another process has taken the lease.
    pub(crate) fn is_taken(&self) -> bool {
        header(&self.holder).is_some_and(|header| header != self.header)
    }

    /// The holder lock, unless another process has it. The next process may be suspended, so it does not count.
    pub(crate) fn lock(&self) -> Option<HolderLock> {
        // An opening has locks of its own.
        let open = |file: &File| {
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            File::options().read(true).write(true).open(path).ok()
        };
        let line = HostLine::new(open(&self.next)?, open(&self.holder)?);
        try_lock(&line.holder).then(|| HolderLock { line: Some(line) })
    }
}

/// A line without a waiter and without a lease is removed.
impl Drop for HolderLock {
    fn drop(&mut self) {
        let Some(files) = self.files() else { return };
        if try_lock(&files.next) {
            if header(&files.holder).is_some_and(|header| header[0] == HELD)
                && let Some(folder) = folder::of(&files.holder)
            {
                remove(folder);
            }
            unlock(&files.next);
        }
        self.unlock();
    }
}

fn remove(folder: PathBuf) {
    for name in ["holder", "next"] {
        let _ = std::fs::remove_file(folder.join(name));
    }
    let _ = std::fs::remove_dir(folder);
}

/// The holder's file before the record. An empty file counts as held.
fn header(holder: &File) -> Option<Vec<u8>> {
    let mut text = vec![HELD; RECORD.into()];
    holder.read_at(&mut text, 0).ok().map(|_| text)
}

fn try_lock(file: &File) -> bool {
    retry_on_intr(|| flock(file, FlockOperation::NonBlockingLockExclusive)).is_ok()
}

fn unlock(file: &File) {
    let _ = flock(file, FlockOperation::Unlock);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::OfferedLease;
    use crate::protocol::admission::handoff::HandoffBatch;
    use crate::record::Kind;
    use crate::runtime::clock::ClockReading;
    use crate::types::token::FencingToken;

    fn lines() -> (tempfile::TempDir, HostLines) {
        let folder = tempfile::tempdir().unwrap();
        let path = Box::leak(folder.path().to_owned().into_boxed_path());
        (folder, HostLines::at(path))
    }

    fn id(number: u128) -> HolderId {
        HolderId::from_random(number)
    }

    fn state(token: u64) -> HandoffOffer {
        let token = FencingToken::new(token).unwrap();
        let now = ClockReading::default();
        let batch = HandoffBatch::new(token, token, false, now.boot, Duration::ZERO);
        HandoffOffer {
            record: Some(Record::free(Kind::Lock, 1, token).into()),
            version: serde_json::from_str(&format!(r#"{{"e_tag":"{token}"}}"#)).unwrap(),
            at: now.boot,
            lease: Some(OfferedLease { sent: now, batch }),
            not_before: now.boot,
            tokens: 0,
        }
    }

    fn tokens(taken: Option<HandoffOffer>) -> (u64, Option<u64>) {
        let taken = taken.expect("a state is there");
        (taken.record.unwrap().token.get(), taken.lease.map(|lease| lease.batch.last_token().get()))
    }

    #[test]
    fn only_a_holder_that_left_offers_its_lease_and_only_once() {
        let (_folder, lines) = lines();
        let holder = HostLine::create(&lines, id(1)).unwrap();
        let next = HostLine::find(&lines, id(1)).unwrap().try_lock().unwrap_err();
        holder.save(&state(1_000_000)).unwrap();
        holder.save(&state(5)).unwrap();
        // The process has ended without leaving.
        holder.line.iter().for_each(|line| unlock(&line.holder));
        let next = next.try_lock().unwrap().unwrap();
        assert!(next.take().is_none());
        next.save(&state(6)).unwrap();
        let left = next.offer().unwrap();
        let next = { next }.unlock().unwrap().try_lock().unwrap().unwrap();
        assert!(!left.is_taken());
        assert_eq!(tokens(next.take()), (6, Some(6)));
        assert!(left.is_taken() && next.take().is_none());
        next.save(&state(7)).unwrap();
        assert!(!next.offer().unwrap().is_taken() && left.is_taken(), "this is another offer");
    }

    #[test]
    fn illegible_lease_stays_for_the_process_that_left_it() {
        let (_folder, lines) = lines();
        let holder = HostLine::create(&lines, id(1)).unwrap();
        holder.save(&state(5)).unwrap();
        let left = holder.offer().unwrap();
        let files = holder.files().unwrap();
        files.holder.write_all_at(b"?", RECORD.into()).unwrap();
        *files.record.lock() = None;
        assert!(holder.take().is_none());
        assert!(!left.is_taken());
    }

    #[test]
    fn deleted_line_takes_no_lease_and_leaves_a_new_one_alone() {
        let (_folder, lines) = lines();
        let holder = HostLine::create(&lines, id(1)).unwrap();
        holder.save(&state(5)).unwrap();
        std::fs::remove_dir_all(lines.folder(id(1))).unwrap();
        let new = HostLine::create(&lines, id(1)).unwrap();
        assert!(holder.offer().is_none());
        holder.rename(&lines, id(2));
        drop(holder);
        assert!(new.files().unwrap().exists());
        assert!(HostLine::find(&lines, id(1)).is_some());
    }

    #[test]
    fn holder_lock_is_available_to_the_process_that_left_although_another_one_is_next() {
        let (_folder, lines) = lines();
        let mut holder = HostLine::create(&lines, id(1)).unwrap();
        holder.save(&state(5)).unwrap();
        let left = holder.offer().unwrap();
        assert!(left.lock().is_none(), "it is held");
        let suspended = HostLine::find(&lines, id(1)).unwrap();
        assert!(try_lock(&suspended.next));
        let line = holder.unlock().unwrap();
        assert!(line.try_lock().is_err());
        assert_eq!(tokens(left.lock().unwrap().take()), (5, Some(5)));
    }

    #[test]
    fn waiting_process_is_seen_and_keeps_the_line() {
        let (folder, lines) = lines();
        let holder = HostLine::create(&lines, id(1)).unwrap();
        assert!(!holder.is_awaited());
        holder.rename(&lines, id(2));
        assert!(HostLine::find(&lines, id(1)).is_none());
        let waiter = HostLine::find(&lines, id(2)).unwrap();
        let late = HostLine::find(&lines, id(2)).unwrap();
        let waiter = std::thread::spawn(|| waiter.lock().unwrap());
        while !holder.is_awaited() {
            std::thread::yield_now();
        }
        drop(holder);
        drop(waiter.join().unwrap());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(late.lock().is_none(), "the line was removed");
    }

    #[test]
    fn lines_of_killed_processes_are_removed_after_a_while() {
        let (folder, lines) = lines();
        let present = || std::fs::read_dir(folder.path()).unwrap().count();
        let mut killed = HostLine::create(&lines, id(1)).unwrap();
        killed.save(&state(5)).unwrap();
        assert!(killed.offer().is_some());
        let held = HostLine::create(&lines, id(2)).unwrap();
        let line = killed.unlock().unwrap();
        drop(HostLine::create(&lines, id(3)).unwrap());
        assert_eq!(present(), 2, "its lease may be wanted");
        for file in [&line.holder, &held.files().unwrap().holder] {
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        drop(HostLine::create(&lines, id(3)).unwrap());
        assert_eq!(present(), 1, "the other one is held");
    }

    #[test]
    fn forked_child_leaves_the_locks_of_its_parent_alone() {
        let (_folder, lines) = lines();
        let mut lock = HostLine::create(&lines, id(1)).unwrap();
        lock.line.as_mut().unwrap().process = 0;
        assert!(lock.save(&state(1)).is_err());
        assert!(lock.take().is_none() && lock.unlock().is_none());
        let other = HostLine::find(&lines, id(1)).unwrap();
        assert!(other.try_lock().is_err());
    }
}

//! The queue of one host's processes for a lock, and the file through which they pass a lease on.
//!
//! A queue is a folder with two files, each of which has a kernel lock (`flock`). The *holder
//! lock*, on the file `holder`, belongs to the process that has the lease or contends for it at the
//! store. The lock on the file `next` belongs to the process that waits for the holder lock. It
//! shows the holder that somebody waits, and keeps the holder from overtaking that waiter when it
//! comes back. The kernel frees both locks when a process ends.
//!
//! The file `holder` also carries the *offer* that a process leaves to the next:
//!
//! ```text
//! byte 0       `l` while the offer can be taken, otherwise `h`    ┐ the header
//! from 1       the offer and the length of the record, as JSON    ┘
//! from 4096    the record, which is only rewritten when it has changed
//! ```
//!
//! **Invariants.** Only the owner of the holder lock writes that file. The file offers a lease only
//! after its last guard has ended, and no longer once a process has taken it. So no two processes
//! ever use the lease at once. A process that has offered a lease watches the offer until it is
//! taken or has expired, because the next process may be suspended, or have been killed while a
//! child still has its locks.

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

use crate::driver::host::queue_dir::HostQueueDir;
use crate::machine::HandoffOffer;
use crate::record::Record;
use crate::runtime::mutex::Mutex;
use crate::storage::Version;
use crate::types::holder::HolderId;

/// The first byte of the holder's file while it has no offer that could be taken.
const NO_OFFER: u8 = b'h';
/// The first byte while it has one.
const OFFERED: u8 = b'l';
/// The size of the header, and so the offset of the record.
const HEADER_SIZE: u16 = 4096;

/// A queue whose file has not been written for this long, and whose locks are free, was left by
/// killed processes. A live process has its offer taken or reclaimed within milliseconds, so the
/// value only has to be far above that.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Identifies a queue while it is open, whatever it is renamed to: the inode of its holder's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueueId(u64);

/// An open queue. Kernel locks belong to an opening, so two of these exclude each other even within
/// one process.
#[derive(Debug)]
pub(super) struct HostQueue {
    next: Arc<File>,
    holder: Arc<File>,
    /// The record that we last read from the file or wrote to it. Most hand-offs leave the record
    /// unchanged, and then need not encode or decode it.
    cached_record: Mutex<Option<Box<CachedRecord>>>,
    /// The process that has opened the files.
    pid: u32,
    id: Option<QueueId>,
}

#[derive(Debug)]
struct CachedRecord {
    version: Version,
    record: Arc<Record>,
    /// Its length in the file, in bytes.
    length: usize,
}

/// The result of [`HostQueue::try_lock`].
#[derive(Debug)]
pub(super) enum TryLock {
    Locked(HolderLock),
    /// Another process has the holder lock, or waits for it.
    Busy(HostQueue),
    Removed,
}

impl HostQueue {
    /// Opens the queue that is named after `holder`, if this host has one.
    pub(super) fn find(dir: &HostQueueDir, holder: HolderId) -> Option<Self> {
        Self::open(&dir.folder(holder))
    }

    /// Creates a queue that is named after `holder`, and returns its holder lock. Returns `None` if
    /// there is one already, or if it cannot be created.
    pub(super) fn create(dir: &HostQueueDir, holder: HolderId) -> Option<HolderLock> {
        // We build the queue under a private name, so that others find it only when it is complete
        // and locked. Renaming fails if another process has been faster.
        let folder = dir.folder(holder);
        let private = folder.with_extension(std::process::id().to_string());
        std::fs::create_dir(&private).ok()?;

        // Nobody else knows these files, so only an error of the system keeps us from locking them.
        // We leave no half-made folder behind, which would block our next attempt.
        let lock = match Self::create_files(&private).map(Self::try_lock) {
            Some(TryLock::Locked(lock)) => lock,
            _ => {
                remove_folder(&private);
                return None;
            }
        };
        if std::fs::rename(&private, &folder).is_err() {
            remove_folder(&private);
            return None;
        }

        // The new file tells us the current time by the clock that the other files' times are from.
        if let Some(now) = lock.queue().and_then(Self::last_modified) {
            Self::remove_abandoned(dir, now);
        }
        Some(lock)
    }

    /// Removes the queues that killed processes have left behind.
    fn remove_abandoned(dir: &HostQueueDir, now: SystemTime) {
        for path in dir.all_paths() {
            // The directory also has wake-up pipes, which are no queues.
            let Some(queue) = Self::open(&path) else { continue };
            let age = queue.last_modified().and_then(|modified| now.duration_since(modified).ok());

            // A young queue with free locks may have an offer that is about to be taken. An old one
            // that is locked is in use, by a process that holds its lease for long.
            if age.is_some_and(|age| age > ABANDONED_AFTER)
                && let TryLock::Locked(lock) = queue.try_lock()
            {
                // Dropping the lock removes the queue, but only if it has no offer. So we discard
                // the offer, whose lease expires at the store by itself.
                lock.take_offer();
            }
        }
    }

    /// Opens both files, and takes no lock. `None` if one does not open, usually because there is
    /// no such queue, or it has just been renamed or removed.
    fn open(folder: &Path) -> Option<Self> {
        let open = |name| File::options().read(true).write(true).open(folder.join(name)).ok();
        Some(Self::from_files(open("next")?, open("holder")?))
    }

    /// Creates the two empty files of a new queue. `None` if the system refuses, as when the disk
    /// is full or we have no descriptors left.
    fn create_files(folder: &Path) -> Option<Self> {
        let create = |name| File::create_new(folder.join(name)).ok();
        Some(Self::from_files(create("next")?, create("holder")?))
    }

    fn from_files(next: File, holder: File) -> Self {
        Self {
            id: queue_id(&holder),
            next: Arc::new(next),
            holder: Arc::new(holder),
            cached_record: Mutex::default(),
            pid: std::process::id(),
        }
    }

    /// Tells whether two openings are of the same queue. `None` if the system could not give us the
    /// file's inode.
    pub(super) fn id(&self) -> Option<QueueId> {
        self.id
    }

    /// Takes the holder lock, if no other process has it or waits for it.
    pub(super) fn try_lock(self) -> TryLock {
        // Going through `next` keeps us from overtaking a process that is just being woken. Files
        // that are not ours to use count as busy, and `lock` then refuses them too.
        if !self.is_own() || !try_flock(&self.next) {
            return TryLock::Busy(self);
        }
        let is_locked = try_flock(&self.holder);
        unlock(&self.next);

        // Another process has its turn. The caller gets the queue back, so that it can wait in it.
        if !is_locked {
            return TryLock::Busy(self);
        }
        match self.into_holder_lock() {
            Some(lock) => TryLock::Locked(lock),
            None => TryLock::Removed,
        }
    }

    /// Blocks the thread until it has the holder lock. Returns `None` if the queue was removed, or
    /// if the system refuses the lock.
    pub(super) fn lock(self) -> Option<HolderLock> {
        // A forked child must not touch its parent's locks. And a queue may have been removed
        // because its holder is frozen, so that we would wait for its lock forever.
        if !self.is_own() || !self.exists() {
            return None;
        }

        // We keep `next` while we wait for `holder`, which is how the holder sees that we wait.
        let lock = |file| retry_on_intr(|| flock(file, FlockOperation::LockExclusive));
        lock(&self.next).ok()?;
        let locked = lock(&self.holder);
        unlock(&self.next);

        locked.ok()?;
        self.into_holder_lock()
    }

    /// Wraps the holder lock that we have just got. If the queue was removed meanwhile, we free the
    /// lock again: other processes may have begun a new queue, and nobody would join ours.
    fn into_holder_lock(self) -> Option<HolderLock> {
        let lock = HolderLock { queue: Some(self) };
        if lock.queue()?.exists() { Some(lock) } else { None }
    }

    /// A way to remove this queue while a thread is blocked in [`lock`](Self::lock). If the files
    /// are not ours to use, it removes nothing, since the folder could be our parent's queue or one
    /// of the program's own.
    pub(super) fn remover(&self) -> QueueRemover {
        let holder = if self.is_own() { Some(Arc::clone(&self.holder)) } else { None };
        QueueRemover { holder }
    }

    /// When the holder's file was last written, by the file system's clock.
    fn last_modified(&self) -> Option<SystemTime> {
        self.holder.metadata().and_then(|file| file.modified()).ok()
    }

    /// Whether the queue has not been removed.
    fn exists(&self) -> bool {
        has_name(&self.holder)
    }

    /// Whether this process may use the files.
    ///
    /// A forked child shares the kernel locks of its parent, and would free them for both (hazard
    /// H22). A program may also have closed all descriptors, as daemons do, and the same numbers
    /// may now stand for its own files, which we must not write.
    fn is_own(&self) -> bool {
        self.pid == std::process::id() && self.id == queue_id(&self.holder)
    }
}

/// Removes a queue, whichever process has its locks.
#[derive(Debug)]
pub(super) struct QueueRemover {
    /// `None` if the files are not this process's to touch.
    holder: Option<Arc<File>>,
}

impl QueueRemover {
    pub(super) fn remove(self) {
        // There is nothing to do in a forked child, or if the queue has been removed already.
        if let Some(holder) = self.holder
            && let Some(folder) = current_folder(&holder)
        {
            remove_folder(&folder);
        }
    }
}

/// The holder lock of a queue. Dropping it lets the next process go on.
#[derive(Debug)]
pub(super) struct HolderLock {
    /// `None` after [`unlock`](Self::unlock).
    queue: Option<HostQueue>,
}

impl HolderLock {
    /// The queue, if this process may use its files. `None` after `unlock`, in a forked child, and
    /// if the program has closed our descriptors. The other methods then do nothing, because they
    /// would write without the lock, disturb the parent's locks, or damage a file of the program.
    fn queue(&self) -> Option<&HostQueue> {
        self.queue.as_ref().filter(|queue| queue.is_own())
    }

    pub(super) fn queue_id(&self) -> Option<QueueId> {
        self.queue()?.id
    }

    /// Whether another process waits for the holder lock. In a forked child the answer is no,
    /// because even the test would disturb its parent's locks.
    pub(super) fn has_waiter(&self) -> bool {
        let Some(queue) = self.queue() else { return false };
        // A waiter has the lock on `next`. If we get it ourselves, we must free it again, or nobody
        // could begin to wait.
        let is_next_free = try_flock(&queue.next);
        if is_next_free {
            unlock(&queue.next);
        }
        !is_next_free
    }

    /// Takes the offer out of the file, if there is one. Nobody can take it a second time.
    pub(super) fn take_offer(&self) -> Option<HandoffOffer> {
        let queue = self.queue()?;

        // Other processes may have written another record since we last had the lock. So the cache
        // is emptied, and only filled again if we learn what the file has now.
        let mut cache = queue.cached_record.lock();
        let cached = cache.take();

        // Without the first byte `OFFERED`, the rest is an offer that was taken or never published,
        // and we must not use it. The JSON may be followed by the rest of a longer one, so we parse
        // just one value.
        let header = read_header(&queue.holder)?;
        let mut json = serde_json::Deserializer::from_slice(header.strip_prefix(&[OFFERED])?);
        let (mut offer, length) = <(HandoffOffer, usize)>::deserialize(&mut json).ok()?;

        let record = match cached {
            // An equal version means an equal record, so we need not read and decode it.
            Some(cached) if cached.version == offer.version => cached.record,
            _ => {
                let mut bytes = vec![0; length];
                queue.holder.read_exact_at(&mut bytes, HEADER_SIZE.into()).ok()?;
                Arc::new(Record::decode(&bytes).ok()?)
            }
        };

        // This comes last, so that an offer which we cannot parse stays for its maker to deal with.
        // If it fails we must not use the lease, since the next process could take it too.
        queue.holder.write_all_at(&[NO_OFFER], 0).ok()?;

        offer.record = Some(Arc::clone(&record));
        *cache = Some(Box::new(CachedRecord { version: offer.version.clone(), record, length }));
        Some(offer)
    }

    /// Writes `offer` into the file. It cannot be taken before [`publish`](Self::publish), so a
    /// crash in the middle never offers half of it.
    ///
    /// # Errors
    /// The file cannot be written, or the offer has no record or is too large.
    pub(super) fn write_offer(&self, offer: &HandoffOffer) -> io::Result<()> {
        let queue = self.queue().ok_or(io::ErrorKind::NotFound)?;

        let mut cache = queue.cached_record.lock();
        let length = match &*cache {
            // The file has this very record already, because we took it from there or wrote it. No
            // other process has replaced it since, because `take_offer` checks the cache at the
            // start of each turn.
            Some(cached) if cached.version == offer.version => cached.length,
            _ => {
                let record = offer.record.clone().ok_or(io::ErrorKind::NotFound)?;
                let bytes = record.encode().map_err(io::Error::other)?;

                // If we crash before the header is written, an old offer must not go with the new
                // record.
                queue.holder.write_all_at(&[NO_OFFER], 0)?;
                queue.holder.write_all_at(&bytes, HEADER_SIZE.into())?;

                let version = offer.version.clone();
                *cache = Some(Box::new(CachedRecord { version, record, length: bytes.len() }));
                bytes.len()
            }
        };

        let mut header = vec![NO_OFFER];
        serde_json::to_writer(&mut header, &(offer, length))?;
        // A longer header would overwrite the record.
        if header.len() > HEADER_SIZE.into() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        queue.holder.write_all_at(&header, 0)
    }

    /// Lets the next owner of the holder lock take the written offer. Returns `None` if that fails,
    /// or if the queue was removed, since no process would ever take it then.
    pub(super) fn publish(&self) -> Option<PendingOffer> {
        let queue = self.queue().filter(|queue| queue.exists())?;

        let mut header = read_header(&queue.holder)?;
        header[0] = OFFERED;
        queue.holder.write_all_at(&[OFFERED], 0).ok()?;

        let next = Arc::clone(&queue.next);
        let holder = Arc::clone(&queue.holder);
        Some(PendingOffer { next, holder, header })
    }

    /// Names the queue after `holder`, so that processes which see that id in the record find it.
    pub(super) fn rename(&self, dir: &HostQueueDir, holder: HolderId) {
        // A queue that was removed, or that is our parent's, is not ours to rename.
        if let Some(old) = self.queue().and_then(|queue| current_folder(&queue.holder)) {
            // If this fails, others may find no queue, and then contend at the store.
            let _ = std::fs::rename(old, dir.folder(holder));
        }
    }

    /// Frees the lock, and returns the queue, still open. In a forked child it does nothing.
    pub(super) fn unlock(&mut self) -> Option<HostQueue> {
        let queue = self.queue.take_if(|queue| queue.is_own())?;
        unlock(&queue.holder);
        Some(queue)
    }
}

impl Drop for HolderLock {
    /// The last process removes the queue, unless it has an offer that somebody may yet take. If
    /// nobody ever does, `remove_abandoned` cleans up.
    fn drop(&mut self) {
        // The lock has been freed already, or we are a forked child, and it is our parent's.
        let Some(queue) = self.queue() else { return };

        // If we get `next`, nobody waits, and nobody can begin to while we remove the queue. A
        // waiter would otherwise wake up in a removed queue, and have to contend at the store.
        if try_flock(&queue.next) {
            let is_empty = read_header(&queue.holder).is_some_and(|header| header[0] == NO_OFFER);
            if is_empty && let Some(folder) = current_folder(&queue.holder) {
                remove_folder(&folder);
            }
            unlock(&queue.next);
        }

        // Closing the file would not free the lock while a forked child or an offer has it open.
        self.unlock();
    }
}

/// An offer that this process has published, and has to watch until it is taken.
#[derive(Debug)]
pub(super) struct PendingOffer {
    next: Arc<File>,
    holder: Arc<File>,
    /// The header as we left it.
    header: Vec<u8>,
}

impl PendingOffer {
    /// Whether a process has taken the offer. We compare the whole header, because that process may
    /// have published an offer of its own by now, and the first byte would be the same again. If
    /// the file cannot be read we say no, so that no release is reported for a lease that may still
    /// be there.
    pub(super) fn is_taken(&self) -> bool {
        read_header(&self.holder).is_some_and(|header| header != self.header)
    }

    /// Takes the holder lock in order to reclaim the offer, unless another process has that lock.
    /// This does not go through `next`, because the process that has it may be suspended. And
    /// unlike `HostQueue::try_lock`, it accepts a removed queue: nobody else will take an offer
    /// from there, so its lease would stay taken unless we reclaim it (hazard H34).
    pub(super) fn try_lock(&self) -> Option<HolderLock> {
        // Our files are shared with the queue that this process keeps open, and so are their locks.
        // Only a new opening excludes an acquisition of our own that has come back meanwhile.
        let reopen = |file: &File| File::options().read(true).write(true).open(fd_path(file)).ok();
        let queue = HostQueue::from_files(reopen(&self.next)?, reopen(&self.holder)?);

        if try_flock(&queue.holder) { Some(HolderLock { queue: Some(queue) }) } else { None }
    }
}

/// The inode behind the descriptor now. `None` if the system cannot tell, as when the program has
/// closed the descriptor.
fn queue_id(holder: &File) -> Option<QueueId> {
    holder.metadata().ok().map(|file| QueueId(file.ino()))
}

/// Whether an open file has not been deleted.
fn has_name(file: &File) -> bool {
    file.metadata().is_ok_and(|file| file.nlink() > 0)
}

/// A link that leads to an open file, wherever that is now.
fn fd_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// The folder of an open queue, which other processes may have renamed. `None` if the queue was
/// removed, because another queue may have its name now, and we must not rename or remove that.
fn current_folder(holder: &File) -> Option<PathBuf> {
    if !has_name(holder) {
        return None;
    }
    std::fs::read_link(fd_path(holder)).ok()?.parent().map(Path::to_owned)
}

/// Removes a queue, without regard to its locks. Processes that have it open can tell from the
/// moment that `holder` is unlinked, and it can no longer be opened once either file is gone, so
/// the order is not needed for safety. Errors are ignored: another process may be removing it too,
/// or it may be half-made, and what is left over can only cost hand-offs.
fn remove_folder(folder: &Path) {
    for name in ["holder", "next"] {
        let _ = std::fs::remove_file(folder.join(name));
    }
    let _ = std::fs::remove_dir(folder);
}

/// Reads the header of the holder's file. A shorter file is padded with `NO_OFFER`, so a new, empty
/// one says that there is no offer. `None` if the read fails.
fn read_header(holder: &File) -> Option<Vec<u8>> {
    let mut header = vec![NO_OFFER; HEADER_SIZE.into()];
    let _length = holder.read_at(&mut header, 0).ok()?;
    Some(header)
}

/// Takes the kernel lock of `file` if it is free, and returns whether we have it. An error of the
/// system counts as busy, so that nobody acts on a lock that it does not have.
fn try_flock(file: &File) -> bool {
    retry_on_intr(|| flock(file, FlockOperation::NonBlockingLockExclusive)).is_ok()
}

/// Frees the kernel lock of `file`. We could do nothing about a failure, and the kernel frees the
/// lock anyway when the last descriptor of this opening is closed.
fn unlock(file: &File) {
    let _ = flock(file, FlockOperation::Unlock);
}

// Only Linux has host queues, which need its `/proc`.
#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::OfferedLease;
    use crate::protocol::admission::handoff::HandoffBatch;
    use crate::record::Kind;
    use crate::runtime::clock::ClockReading;
    use crate::types::token::FencingToken;

    impl TryLock {
        fn expect_locked(self) -> HolderLock {
            let Self::Locked(lock) = self else { panic!("expected the lock, but got {self:?}") };
            lock
        }

        fn expect_busy(self) -> HostQueue {
            let Self::Busy(queue) = self else { panic!("expected a busy queue, but got {self:?}") };
            queue
        }
    }

    fn queue_dir() -> (tempfile::TempDir, HostQueueDir) {
        let folder = tempfile::tempdir().unwrap();
        let path = Box::leak(folder.path().to_owned().into_boxed_path());
        (folder, HostQueueDir::at(path))
    }

    fn id(number: u128) -> HolderId {
        HolderId::from_random(number)
    }

    fn offer(token: u64) -> HandoffOffer {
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
        let taken = taken.expect("there is an offer");
        (taken.record.unwrap().token.get(), taken.lease.map(|lease| lease.batch.last_token().get()))
    }

    #[test]
    fn only_a_holder_that_left_offers_its_lease_and_only_once() {
        let (_folder, dir) = queue_dir();
        let holder = HostQueue::create(&dir, id(1)).unwrap();
        let next = HostQueue::find(&dir, id(1)).unwrap().try_lock().expect_busy();
        holder.write_offer(&offer(1_000_000)).unwrap();
        holder.write_offer(&offer(5)).unwrap();
        // The process has ended without publishing its offer.
        unlock(&holder.queue().unwrap().holder);
        let next = next.try_lock().expect_locked();
        assert!(next.take_offer().is_none());
        next.write_offer(&offer(6)).unwrap();
        let pending = next.publish().unwrap();
        let next = { next }.unlock().unwrap().try_lock().expect_locked();
        assert!(!pending.is_taken());
        assert_eq!(tokens(next.take_offer()), (6, Some(6)));
        assert!(pending.is_taken() && next.take_offer().is_none());
        next.write_offer(&offer(7)).unwrap();
        assert!(!next.publish().unwrap().is_taken() && pending.is_taken(), "this is another offer");
    }

    #[test]
    fn unparseable_lease_stays_for_the_process_that_left_it() {
        let (_folder, dir) = queue_dir();
        let holder = HostQueue::create(&dir, id(1)).unwrap();
        holder.write_offer(&offer(5)).unwrap();
        let pending = holder.publish().unwrap();
        let queue = holder.queue().unwrap();
        queue.holder.write_all_at(b"?", HEADER_SIZE.into()).unwrap();
        *queue.cached_record.lock() = None;
        assert!(holder.take_offer().is_none());
        assert!(!pending.is_taken());
    }

    #[test]
    fn deleted_queue_takes_no_lease_and_leaves_a_new_one_alone() {
        let (_folder, dir) = queue_dir();
        let holder = HostQueue::create(&dir, id(1)).unwrap();
        holder.write_offer(&offer(5)).unwrap();
        std::fs::remove_dir_all(dir.folder(id(1))).unwrap();
        let new = HostQueue::create(&dir, id(1)).unwrap();
        assert!(holder.publish().is_none());
        holder.rename(&dir, id(2));
        drop(holder);
        assert!(new.queue().unwrap().exists());
        assert!(HostQueue::find(&dir, id(1)).is_some());
    }

    #[test]
    fn holder_lock_is_available_to_the_process_that_left_although_another_one_is_next() {
        let (_folder, dir) = queue_dir();
        let mut holder = HostQueue::create(&dir, id(1)).unwrap();
        holder.write_offer(&offer(5)).unwrap();
        let pending = holder.publish().unwrap();
        assert!(pending.try_lock().is_none(), "it is held");
        let suspended = HostQueue::find(&dir, id(1)).unwrap();
        assert!(try_flock(&suspended.next));
        let queue = holder.unlock().unwrap();
        queue.try_lock().expect_busy();
        assert_eq!(tokens(pending.try_lock().unwrap().take_offer()), (5, Some(5)));
    }

    #[test]
    fn waiting_process_is_seen_and_keeps_the_queue() {
        let (folder, dir) = queue_dir();
        let holder = HostQueue::create(&dir, id(1)).unwrap();
        assert!(!holder.has_waiter());
        holder.rename(&dir, id(2));
        assert!(HostQueue::find(&dir, id(1)).is_none());
        let waiter = HostQueue::find(&dir, id(2)).unwrap();
        let late = HostQueue::find(&dir, id(2)).unwrap();
        let waiter = std::thread::spawn(|| waiter.lock().unwrap());
        while !holder.has_waiter() {
            std::thread::yield_now();
        }
        drop(holder);
        drop(waiter.join().unwrap());
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(late.lock().is_none(), "the queue was removed");
    }

    #[test]
    fn queues_of_killed_processes_are_removed_after_a_while() {
        let (folder, dir) = queue_dir();
        let count = || std::fs::read_dir(folder.path()).unwrap().count();
        let mut killed = HostQueue::create(&dir, id(1)).unwrap();
        killed.write_offer(&offer(5)).unwrap();
        assert!(killed.publish().is_some());
        let held = HostQueue::create(&dir, id(2)).unwrap();
        let queue = killed.unlock().unwrap();
        drop(HostQueue::create(&dir, id(3)).unwrap());
        assert_eq!(count(), 2, "its lease may be wanted");
        for file in [&queue.holder, &held.queue().unwrap().holder] {
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        drop(HostQueue::create(&dir, id(3)).unwrap());
        assert_eq!(count(), 1, "the other one is held");
    }

    #[test]
    fn forked_child_leaves_the_locks_of_its_parent_alone() {
        let (_folder, dir) = queue_dir();
        let mut lock = HostQueue::create(&dir, id(1)).unwrap();
        lock.queue.as_mut().unwrap().pid = 0;
        assert!(lock.write_offer(&offer(1)).is_err());
        assert!(lock.take_offer().is_none() && lock.unlock().is_none());
        let other = HostQueue::find(&dir, id(1)).unwrap();
        other.try_lock().expect_busy();
    }
}

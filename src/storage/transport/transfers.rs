//! Gives the user's own objects the time that they need on a slow link.
//!
//! Records are small, so a request that takes seconds is probably lost, and is best repeated. A
//! large object may need minutes. To repeat its upload only makes it slower, because the HTTP client
//! goes on sending the first one. So an upload gets time by its size, and a download goes on for as
//! long as bytes arrive. Safety does not depend on these times, since each write has its condition.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::runtime::clock::BootTime;
use crate::runtime::mutex::Mutex;

/// A download of more bytes is not limited by the timeout of its request. Few records are larger.
pub(in crate::storage) const LARGE_DOWNLOAD: u64 = 64 << 10;
/// The slowest upload that we wait for, in bytes a second. We cannot see an upload's progress, and
/// uploads may have a third of the usual 256 requests in flight. At this rate, those 85 succeed on
/// a link of 1 MB/s.
const MIN_UPLOAD_RATE: u64 = 10_000;
/// Without this limit, a large write that the server never answers would block its caller for days.
const MAX_UPLOAD_TIME: Duration = Duration::from_secs(15 * 60);

/// In the extensions of a read, this tells our connector not to wait for a large body.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct StreamLargeBody;

/// The uploads and downloads of one call, such as a `claim`.
#[derive(Debug)]
pub(crate) struct Transfers {
    /// The end of a timeout that the user has set, which also limits transfers.
    users_deadline: Option<BootTime>,
    longest_upload: Mutex<Duration>,
    longest_download: Mutex<Duration>,
    has_write_begun: AtomicBool,
}

impl Transfers {
    pub(crate) fn new(users_deadline: Option<BootTime>) -> Self {
        Self {
            users_deadline,
            longest_upload: Mutex::default(),
            longest_download: Mutex::default(),
            has_write_begun: AtomicBool::new(false),
        }
    }

    /// Whether the call's current write has had a slot, and so may have been sent.
    pub(crate) fn has_write_begun(&self) -> bool {
        self.has_write_begun.load(Ordering::Relaxed)
    }

    /// A call makes one write at a time. A retry is no new write, because an earlier attempt may still
    /// be in flight.
    pub(crate) fn on_new_write(&self) {
        self.has_write_begun.store(false, Ordering::Relaxed);
    }

    pub(super) fn on_write_begun(&self) {
        self.has_write_begun.store(true, Ordering::Relaxed);
    }

    /// Until when the call may retry, if it could do so `until` then without transfers.
    ///
    /// A transfer that breaks off after minutes has to be repeated too, so its time does not count.
    /// We allow for one upload and two downloads: a read, and the read-back of the write. If we allowed
    /// for all, a call whose transfers keep failing would never end. The wait for a slot is part of
    /// a transfer's time.
    pub(crate) fn extended(&self, until: BootTime) -> BootTime {
        if self.users_deadline.is_some() {
            return until;
        }
        until.plus(*self.longest_upload.lock()).plus(self.longest_download.lock().saturating_mul(2))
    }

    /// The timeout of an upload that begins `now`, if a small write would get the `usual` one.
    pub(super) fn upload_timeout(&self, bytes: usize, usual: Duration, now: BootTime) -> Duration {
        let most = match self.users_deadline {
            Some(deadline) => deadline.since(now).saturating_sub(usual),
            None => MAX_UPLOAD_TIME,
        };
        usual.saturating_add(Duration::from_secs(bytes as u64 / MIN_UPLOAD_RATE).min(most))
    }

    pub(super) fn users_deadline(&self) -> Option<BootTime> {
        self.users_deadline
    }

    pub(super) fn allow_for_upload(&self, took: Duration) {
        let mut longest = self.longest_upload.lock();
        *longest = took.max(*longest);
    }

    pub(super) fn allow_for_download(&self, took: Duration) {
        let mut longest = self.longest_download.lock();
        *longest = took.max(*longest);
    }
}

/// Whether an upload of so many `bytes` gets more time than the write of a record.
pub(super) fn is_large_upload(bytes: usize) -> bool {
    bytes as u64 >= MIN_UPLOAD_RATE
}

//! Extends timeouts for uploading and downloading the user's objects over a slow link.
//!
//! Records are small, so a request that takes seconds was probably lost and should be retried. A
//! large object, however, can take minutes. Retrying its upload only slows it down, because the
//! HTTP client keeps sending the first attempt. So an upload's timeout scales with its size, and a
//! download continues as long as data keeps arriving. Safety doesn't depend on these timeouts,
//! since every write is conditional.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::runtime::clock::BootTime;
use crate::runtime::mutex::Mutex;

/// Downloads larger than this many bytes aren't limited by the request timeout. Few records are
/// this large.
pub(crate) const LARGE_DOWNLOAD: u64 = 64 << 10;
/// The slowest upload rate that we allow for, in bytes per second. We can't observe an upload's
/// progress.
///
/// Uploads can use a third of the usual 256 request slots. At this rate, 85 concurrent uploads
/// succeed on a 1 MB/s link.
const MIN_UPLOAD_RATE: u64 = 10_000;
/// Caps an upload's extra time. Otherwise a large write that gets no response would block its
/// caller for days.
const MAX_UPLOAD_TIME: Duration = Duration::from_mins(15);

/// A request extension that tells our connector not to wait for a large response body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamLargeBody;

/// Tracks the uploads and downloads of one call, such as a `claim`.
#[derive(Debug)]
pub struct Transfers {
    /// The deadline from the user's timeout, if one was set. It also limits transfers.
    users_deadline: Option<BootTime>,
    longest_upload: Mutex<Duration>,
    longest_download: Mutex<Duration>,
    has_write_begun: AtomicBool,
}

impl Transfers {
    /// Starts tracking a call that hasn't transferred anything yet.
    pub fn new(users_deadline: Option<BootTime>) -> Self {
        Self {
            users_deadline,
            longest_upload: Mutex::default(),
            longest_download: Mutex::default(),
            has_write_begun: AtomicBool::new(false),
        }
    }

    /// Whether the call's current write has obtained a request slot, and so may have been sent.
    pub fn has_write_begun(&self) -> bool {
        self.has_write_begun.load(Ordering::Relaxed)
    }

    /// Called before each new write. A call makes one write at a time. Don't call this for a retry,
    /// because an earlier attempt may still be in flight.
    pub fn on_new_write(&self) {
        self.has_write_begun.store(false, Ordering::Relaxed);
    }

    pub(super) fn on_write_begun(&self) {
        self.has_write_begun.store(true, Ordering::Relaxed);
    }

    /// Extends the retry deadline `until` by the time spent on transfers, unless the user set a
    /// deadline.
    ///
    /// A transfer that fails after minutes still has to be retried, so its duration, including the
    /// wait for a slot, doesn't count against the deadline. We allow for one upload and two
    /// downloads (a read and the write's read-back). Allowing for every transfer would let a call
    /// retry forever if they kept failing.
    pub fn extended(&self, until: BootTime) -> BootTime {
        if self.users_deadline.is_some() {
            return until;
        }
        until.plus(*self.longest_upload.lock()).plus(self.longest_download.lock().saturating_mul(2))
    }

    /// Returns the timeout for an upload of `bytes` that starts `now`. `usual` is the timeout for a
    /// small write.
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

/// Whether an upload of this size gets more time than a record write.
pub(super) fn is_large_upload(bytes: usize) -> bool {
    bytes as u64 >= MIN_UPLOAD_RATE
}

//! [`RwLock`]: one writer, or several readers.
//!
//! A writer is an exclusive entry in the lock's record, and a reader is a shared one. The rules for
//! who is admitted are in `protocol::admission`, so this file only chooses the mode.

use std::fmt;

use proto::protocol::admission::Access;
use proto::record::Mode;

use crate::driver::LockTarget;
use crate::lease::options::LockOptions;
use crate::lease::primitive::Primitive;
use crate::lease::setters::option_methods;
use crate::primitives::lock::Lock;

/// A distributed read-write lock, held by one writer or by up to 1,024 readers. Cheap to clone.
/// Nothing is sent before the first acquisition.
///
/// Each side is a [`Lock`]: see [`reader`](Self::reader) and [`writer`](Self::writer). Either of
/// them can [inspect](Lock::inspect) the whole lock, or [break](Lock::break_lease) any of its leases.
///
/// Waiters queue in order of arrival. A reader that arrives after a waiting writer waits behind it,
/// so neither starves. A writer's token exceeds all earlier tokens.
///
/// Up to four holders renew their own entries in the lock's record. In a larger crowd, each process
/// instead renews the small object that was its place in the queue, and releases by deleting it.
/// One write of the record admits all readers at the front of the queue. Waiting needs list and
/// delete permissions, as for a [fair lock](crate::Lock::fair).
///
/// A reader cannot upgrade to a writer: two that tried would deadlock. Release it, and acquire the
/// writer. A writer can become a reader: see [`downgrade`](crate::LockGuard::downgrade).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// let table = store.rwlock("tables/orders");
/// let (one, other) = (table.reader().acquire().await?, table.reader().acquire().await?);
/// assert!(one.is_held() && other.is_held()); // together
/// one.release().await?;
/// other.release().await?;
///
/// let guard = table.writer().acquire().await?; // alone
/// guard.downgrade().await?; // now a reader, and no other writer has come in between
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RwLock {
    target: LockTarget,
    options: LockOptions,
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RwLock")
            .field("name", &self.target.name)
            .field("store", &self.target.client.url)
            .finish_non_exhaustive()
    }
}

impl RwLock {
    pub(crate) fn new(mut target: LockTarget) -> Self {
        // Without the queue, readers that overlap would keep a writer out for ever.
        target.access.queue = true;
        Self { target, options: LockOptions::default() }
    }

    option_methods!(r#"let table = store.rwlock("tables/orders")"#);

    /// The shared (read) lock, with the options of this handle. It waits behind writers that came
    /// before.
    pub fn reader(&self) -> Lock {
        let access = Access { mode: Mode::Shared, ..self.target.access };
        let target = LockTarget { access, primitive: Primitive::Reader, ..self.target.clone() };
        Lock::new(target).options(self.options.clone())
    }

    /// The exclusive (write) lock, with the options of this handle. Readers and writers that come
    /// later wait behind it.
    pub fn writer(&self) -> Lock {
        Lock::new(self.target.clone()).options(self.options.clone())
    }
}

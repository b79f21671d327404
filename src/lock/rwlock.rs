//! [`RwLock`]: one writer, or several readers.
//!
//! A writer is an exclusive entry in the lock's record, and a reader is a shared entry.
//! `protocol::admission` decides who may hold the lock, so this module only selects the mode.

use std::fmt;
use std::time::Duration;

use proto::protocol::admission::Access;
use proto::record::Mode;

use crate::driver::LockTarget;
use crate::lease::options::LockOptions;
use crate::lease::primitive::Primitive;
use crate::lease::setters::option_methods;
use crate::lock::Lock;
use crate::lock::methods::timeout_method;

/// A distributed read-write lock, held by one writer or by up to 1,024 readers.
///
/// The handle is cheap to clone, and sends no requests until the first acquisition.
///
/// [`reader`](Self::reader) and [`writer`](Self::writer) each return a [`Lock`] to acquire. You can
/// use either to [inspect](Lock::inspect) the whole lock or to [break](Lock::break_lease) any of
/// its leases.
///
/// Waiters queue in order of arrival. A reader that arrives after a waiting writer waits behind it,
/// so neither side starves. A writer's fencing token is greater than all earlier tokens. As with a
/// [fair lock](crate::Lock::fair), waiting requires list and delete permissions.
///
/// With up to four holders, each renews its own entry in the lock's record. With more, each process
/// instead renews its *ticket*, the small object that held its place in the queue, and releases by
/// deleting it. A single write to the record admits all readers at the front of the queue.
///
/// A reader can't upgrade to a writer, because two readers that tried would deadlock. Release the
/// read lock and then acquire the write lock. A writer can
/// [`downgrade`](crate::LockGuard::downgrade) to a reader.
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
    timeout: Option<Duration>,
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
        // Without the queue, overlapping readers could starve a writer.
        target.access.queue = true;
        Self { target, options: LockOptions::default(), timeout: None }
    }

    option_methods!(r#"let table = store.rwlock("tables/orders")"#);
    timeout_method!(r#"let table = store.rwlock("tables/orders")"#);

    /// Returns the shared (read) lock, with this handle's options. A reader waits behind any
    /// writers that arrived before it.
    pub fn reader(&self) -> Lock {
        let access = Access { mode: Mode::Shared, ..self.target.access };
        let target = LockTarget { access, primitive: Primitive::Reader, ..self.target.clone() };
        Lock::new(target).options(self.options.clone()).timeout(self.timeout)
    }

    /// Returns the exclusive (write) lock, with this handle's options. Readers and writers that
    /// arrive later wait behind this writer.
    pub fn writer(&self) -> Lock {
        Lock::new(self.target.clone()).options(self.options.clone()).timeout(self.timeout)
    }
}

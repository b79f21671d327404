//! The setting of a test in virtual time: one bucket, one clock, and processes that share them.
//!
//! A *process* is a [`Store`] that shares nothing with the others but the bucket. All of them run on
//! the test's own thread, so the result does not depend on the load of the host.
//!
//! ```
//! # use std::time::Duration;
//! # use leaselock_test_support::{bucket::Line, world::World};
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> leaselock::Result<()> {
//! // In a test with #[tokio::test(start_paused = true)]:
//! let world = World::new();
//! let (holder, connection) = world.process_with_connection().await;
//! let guard = holder.lock("x").acquire().await?;
//!
//! connection.set_line(Line::Down);
//! let _successor = world.process().await.lock("x").acquire().await?;
//!
//! assert!(!guard.is_held());
//! assert!(world.clock.elapsed() > Duration::from_secs(30));
//! # Ok(())
//! # }
//! ```
//!
//! In [`World::new`], time jumps to the next timer whenever all tasks wait, so those 30 seconds pass
//! at once. In [`World::manual`], it stands still until the test moves it. Choose that to freeze a
//! process, to hold up a request without its timing out, or to show that a call needs no timer.
//!
//! The [`Bucket`] counts, delays and fails requests. What only one file needs is a plain function in
//! that file, which takes the world.

use std::sync::Arc;

use leaselock::clock::Clock;
use leaselock::{Store, StoreBuilder};
use object_store::memory::InMemory;

use crate::bucket::Bucket;
use crate::clock::{ManualClock, VirtualClock, process_builder};

/// A bucket in memory, and the clock by which it dates its objects. Clones share both.
#[derive(Clone, Debug)]
pub struct World<C = VirtualClock> {
    /// The clock of the bucket, and of each process that is not given another one.
    pub clock: C,
    /// The connection that processes share, unless they have one of their own.
    pub bucket: Bucket,
    /// The objects behind the bucket. Requests to them are not counted, delayed or failed.
    pub raw: Arc<InMemory>,
}

impl World {
    /// A world in which time passes whenever all tasks wait.
    ///
    /// # Panics
    /// Outside a test with `#[tokio::test(start_paused = true)]`.
    #[allow(clippy::new_without_default, reason = "it depends on the runtime")]
    pub fn new() -> Self {
        Self::with_clock(VirtualClock::new())
    }
}

impl World<ManualClock> {
    /// A world in which time stands still until the test moves its clock.
    pub fn manual() -> Self {
        Self::with_clock(ManualClock::new())
    }
}

impl<C: Clock + Clone> World<C> {
    /// A world with this clock, such as one that starts on a certain day.
    pub fn with_clock(clock: C) -> Self {
        let raw = Arc::new(InMemory::new());
        let bucket = Bucket::new(Arc::clone(&raw) as _);
        bucket.stamp_by(&clock);
        Self { clock, bucket, raw }
    }

    /// Leaves the keys that contain `text` out of the counts and faults of the shared connection.
    /// With `".leaselock"`, these apply only to the records of locks. See [`Bucket::ignoring`].
    #[must_use]
    pub fn ignoring(self, text: &str) -> Self {
        Self { bucket: self.bucket.ignoring(text), ..self }
    }

    /// A new process on the shared connection.
    pub async fn process(&self) -> Store {
        self.process_on(&self.bucket).await
    }

    /// A new process, and a connection that counts and fails only its requests. They do not pass
    /// through the shared connection.
    pub async fn process_with_connection(&self) -> (Store, Bucket) {
        let connection = self.bucket.connect();
        (self.process_on(&connection).await, connection)
    }

    /// A new process on a connection that the test has prepared.
    pub async fn process_on(&self, connection: &Bucket) -> Store {
        self.builder_on(connection).open().await.expect("opens")
    }

    /// A new process on the shared connection, with a clock of its own.
    pub async fn process_with_clock(&self, clock: &(impl Clock + Clone)) -> Store {
        self.builder().clock(Arc::new(clock.clone())).open().await.expect("opens")
    }

    /// The builder behind [`process`](Self::process), for a process with other options.
    pub fn builder(&self) -> StoreBuilder {
        self.builder_on(&self.bucket)
    }

    /// The builder behind [`process_on`](Self::process_on).
    pub fn builder_on(&self, connection: &Bucket) -> StoreBuilder {
        process_builder(&self.clock, connection.as_store())
    }
}

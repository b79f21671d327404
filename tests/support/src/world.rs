//! A fixture for tests in virtual time: one bucket, one clock, and simulated processes that share
//! them.
//!
//! A *process* is a [`Store`] that shares only the bucket with other processes. They all run on the
//! test's own thread, so results don't depend on the host's load. They skip the store check, which
//! would take hundreds of requests.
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
//! With [`World::new`], time jumps to the next timer whenever all tasks are waiting, so the default
//! TTL of 30 seconds passes instantly. Use `clock.pass` to wait, and `clock.within` to fail the
//! test if a call takes too long.
//!
//! With [`World::manual`], time stands still until the test advances it, either in one jump with
//! `clock.advance`, or until a call completes with `clock.passing`. Use this to freeze a process,
//! to hold up a request without it timing out, or to show that a call needs no timer.
//!
//! A [`Bucket`] value is one *connection* to the bucket, and can count, delay and fail the requests
//! that pass through it.
//!
//! If only one file needs a helper, make it a plain function in that file that takes the world.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leaselock::clock::Clock;
use leaselock::{Store, StoreBuilder};
use object_store::memory::InMemory;
use proto::record::{Record, Ticket};

use crate::bucket::{Bucket, Request, Verb};
use crate::clock::{ManualClock, VirtualClock, process_builder};
use crate::record::{record_in, tickets_in};

/// An in-memory bucket, and the clock that timestamps its objects. Clones share both.
#[derive(Clone, Debug)]
pub struct World<C = VirtualClock> {
    /// The bucket's clock, which is also the default clock for processes.
    pub clock: C,
    /// The connection that processes share, unless they have their own.
    pub bucket: Bucket,
    /// The objects behind the bucket. Direct requests aren't counted, delayed or failed, and direct
    /// writes aren't timestamped by `clock`.
    pub raw: Arc<InMemory>,
    /// Each process gets a different seed, because equal seeds would produce equal ids.
    next_seed: Arc<AtomicU64>,
}

impl World {
    /// Creates a world in which time advances whenever all tasks are waiting.
    ///
    /// # Panics
    /// Panics unless the test uses `#[tokio::test(start_paused = true)]`.
    #[allow(clippy::new_without_default, reason = "it depends on the runtime")]
    pub fn new() -> Self {
        Self::with_clock(VirtualClock::new())
    }
}

impl World<ManualClock> {
    /// Creates a world in which time stands still until the test advances its clock.
    pub fn manual() -> Self {
        Self::with_clock(ManualClock::new())
    }
}

impl<C: Clock + Clone> World<C> {
    /// Creates a world with the given clock, such as one that starts on a particular day.
    pub fn with_clock(clock: C) -> Self {
        let raw = Arc::new(InMemory::new());
        let bucket = Bucket::new(Arc::clone(&raw) as _);
        bucket.stamp_by(&clock);
        Self { clock, bucket, raw, next_seed: Arc::default() }
    }

    /// Creates a world with the same clock and an empty bucket with default settings, for example
    /// as the next member of a quorum.
    #[must_use]
    pub fn with_another_bucket(&self) -> Self {
        Self { next_seed: Arc::clone(&self.next_seed), ..Self::with_clock(self.clock.clone()) }
    }

    /// Gives all objects the same timestamp. Leases then never look old by the store's clock, so a
    /// waiter has to watch a lease for a whole TTL before taking over.
    #[must_use]
    pub fn with_stopped_store_clock(self) -> Self {
        self.bucket.stamp_by(&ManualClock::new());
        self
    }

    /// Changes the processes' random seeds, for a test that runs with several seeds.
    #[must_use]
    pub fn seeded(self, seed: u64) -> Self {
        // Each process takes the next number, so this leaves space for a thousand processes per
        // seed.
        self.next_seed.store(seed * 1000, Ordering::Relaxed);
        self
    }

    /// Makes each request on the shared connection take `time`.
    #[must_use]
    pub fn with_round_trip(self, time: Duration) -> Self {
        self.bucket.answer_after(&self.clock, time);
        self
    }

    /// Excludes keys that contain `text` from the shared connection's counts and faults.
    ///
    /// Tickets and probes are stored under `".leaselock"`, so ignoring that leaves only the lock
    /// records. See [`Bucket::ignoring`].
    #[must_use]
    pub fn ignoring(self, text: &str) -> Self {
        Self { bucket: self.bucket.ignoring(text), ..self }
    }

    /// Starts a new process on the shared connection.
    pub async fn process(&self) -> Store {
        self.process_on(&self.bucket).await
    }

    /// Starts a new process with its own connection, which counts and fails only that process's
    /// requests.
    ///
    /// These requests bypass the shared connection, so its round trip and ignored keys don't apply.
    pub async fn process_with_connection(&self) -> (Store, Bucket) {
        let connection = self.bucket.connect();
        (self.process_on(&connection).await, connection)
    }

    /// Starts a new process on a connection that the test has prepared.
    pub async fn process_on(&self, connection: &Bucket) -> Store {
        self.builder_on(connection).open().await.expect("opens")
    }

    /// Starts a new process on the shared connection, with its own clock.
    pub async fn process_with_clock(&self, clock: &(impl Clock + Clone)) -> Store {
        self.builder().clock(Arc::new(clock.clone())).open().await.expect("opens")
    }

    /// Returns the builder that [`process`](Self::process) uses, so that a test can change its
    /// options.
    pub fn builder(&self) -> StoreBuilder {
        self.builder_on(&self.bucket)
    }

    /// Returns the builder that [`process_on`](Self::process_on) uses.
    pub fn builder_on(&self, connection: &Bucket) -> StoreBuilder {
        let seed = self.next_seed.fetch_add(1, Ordering::Relaxed);
        process_builder(&self.clock, connection.as_store(), seed)
    }

    /// Returns the record of the lock `name`, without sending a request.
    ///
    /// # Panics
    /// Panics if the record doesn't exist.
    pub fn record(&self, name: &str) -> Record {
        record_in(&self.raw, &format!("{name}.lock")).expect("has a record")
    }

    /// Returns the tickets of all locks, sorted by their place in the queue, without sending a
    /// request.
    pub fn tickets(&self) -> Vec<Ticket> {
        tickets_in(&self.raw)
    }
}

/// Returns the one-way latency to a typical cloud, for [`Bucket::delay_each_way`]. The full round
/// trip is 25 ms for a read, and 60 ms for any other request.
pub fn one_way_to_a_cloud(request: &Request) -> Duration {
    match request.verb {
        Verb::Get => Duration::from_millis(25) / 2,
        Verb::Put | Verb::Delete | Verb::List => Duration::from_millis(60) / 2,
    }
}

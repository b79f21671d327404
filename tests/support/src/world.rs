//! The setting of a test in virtual time: one bucket, one clock, and processes that share them.
//!
//! A *process* is a [`Store`] that shares nothing with the others but the bucket. All of them run on
//! the test's own thread, so the result does not depend on the load of the host. They skip the check
//! of the store, which would take hundreds of requests.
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
//! In [`World::new`], time jumps to the next timer whenever all tasks wait, so the default TTL of 30
//! seconds passes at once. `clock.pass` waits, and `clock.within` fails a call that takes too long.
//!
//! In [`World::manual`], time stands still until the test moves it: at one jump with `clock.advance`,
//! or until a call ends with `clock.passing`. Choose that to freeze a process, to hold up a request
//! without its timing out, or to show that a call needs no timer.
//!
//! A [`Bucket`] value is one *connection* to the bucket, and counts, delays and fails the requests that
//! pass through it. What only one file needs is a plain function in that file, which takes the world.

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

/// A bucket in memory, and the clock by which it dates its objects. Clones share both.
#[derive(Clone, Debug)]
pub struct World<C = VirtualClock> {
    /// The clock of the bucket, and of each process that is not given another one.
    pub clock: C,
    /// The connection that processes share, unless they have one of their own.
    pub bucket: Bucket,
    /// The objects behind the bucket. Requests to them are not counted, delayed or failed, and
    /// a write to them is not dated by our clock.
    pub raw: Arc<InMemory>,
    /// Each process gets another seed, because equal seeds would give equal ids.
    next_seed: Arc<AtomicU64>,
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
        Self { clock, bucket, raw, next_seed: Arc::default() }
    }

    /// A new world with the same clock and an empty, plain bucket, such as the next member of a quorum.
    #[must_use]
    pub fn with_another_bucket(&self) -> Self {
        Self { next_seed: Arc::clone(&self.next_seed), ..Self::with_clock(self.clock.clone()) }
    }

    /// Gives all objects the same date. No lease then looks old by the store's clock, so a waiter
    /// has to watch it for a whole TTL before a takeover.
    #[must_use]
    pub fn with_stopped_store_clock(self) -> Self {
        self.bucket.stamp_by(&ManualClock::new());
        self
    }

    /// Gives the processes other random numbers, for a test that repeats itself with several seeds.
    #[must_use]
    pub fn seeded(self, seed: u64) -> Self {
        // Each process takes the next number, so this leaves room for a thousand of them.
        self.next_seed.store(seed * 1000, Ordering::Relaxed);
        self
    }

    /// Lets each request on the shared connection take this long.
    #[must_use]
    pub fn with_round_trip(self, time: Duration) -> Self {
        self.bucket.answer_after(&self.clock, time);
        self
    }

    /// Leaves the keys that contain `text` out of the counts and faults of the shared connection.
    /// Tickets and probes are below `".leaselock"`, so that leaves only the records of locks.
    /// See [`Bucket::ignoring`].
    #[must_use]
    pub fn ignoring(self, text: &str) -> Self {
        Self { bucket: self.bucket.ignoring(text), ..self }
    }

    /// A new process on the shared connection.
    pub async fn process(&self) -> Store {
        self.process_on(&self.bucket).await
    }

    /// A new process, and a connection that counts and fails only its requests. They do not pass
    /// through the shared connection, so its round trip and its ignored keys do not apply.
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
        let seed = self.next_seed.fetch_add(1, Ordering::Relaxed);
        process_builder(&self.clock, connection.as_store(), seed)
    }

    /// The record of the lock `name`, read without a request.
    ///
    /// # Panics
    /// When there is none.
    pub fn record(&self, name: &str) -> Record {
        record_in(&self.raw, &format!("{name}.lock")).expect("has a record")
    }

    /// The tickets of all locks in the order of their places, read without a request.
    pub fn tickets(&self) -> Vec<Ticket> {
        tickets_in(&self.raw)
    }
}

/// The time of a request to a typical cloud, or of its answer back, for [`Bucket::delay_each_way`].
/// A whole read takes 25 ms, and any other request 60 ms.
pub fn one_way_to_a_cloud(request: &Request) -> Duration {
    match request.verb {
        Verb::Get => Duration::from_millis(25) / 2,
        Verb::Put | Verb::Delete | Verb::List => Duration::from_millis(60) / 2,
    }
}

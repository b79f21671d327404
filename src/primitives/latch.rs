//! Waiting for other processes: a [`Latch`] opens when enough members have arrived, and a
//! [`Barrier`] names a latch for each round.

// A latch is a record without holders or leases, and it is written only twice. The first member
// creates it, closed. Each member creates an object of its own and *counts*, which means that it
// lists these objects. Whoever counts enough of them opens the record, and deletes the objects. So
// the writes of a crowd do not conflict, and every arrival is safe to retry.
//
// Waiters poll the record. Now and then they count too, because the last member may have died
// before it opened the latch, or its listing may have missed an object.
//
// The loops run in tasks of the library, because they sleep, and the caller may have no runtime.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::driver::update::Updated;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{Snapshot, Update, Wait, wrong_kind};
use crate::primitives::outage::{AfterFailure, StoreOutage};
use crate::protocol::latch::{Count, create, is_open, open};
use crate::record::{Arrival, Kind, MAX_MEMBERS, Record};
use crate::runtime::clock;
use crate::storage::USUAL_REQUEST;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::Nonce;

/// How many members write the record at once, on average, if all find at the same moment that it
/// must be written. Their number grows by the same factor in each round in which none has written.
const FIRST_WRITERS: u32 = 4;
/// The length of such a round in round trips of a read. A write should be visible after it.
const ROUND_TRIPS_PER_ROUND: u32 = 3;

/// The bounds of the pause between two polls, before jitter.
const MIN_POLL_PAUSE: Duration = Duration::from_millis(100);
const MAX_POLL_PAUSE: Duration = Duration::from_secs(3);
/// In a large latch, the shortest pause is this for each member. All members together then stay
/// below the 5,000 reads a second that a new bucket of Google Cloud Storage accepts.
const POLL_PAUSE_PER_MEMBER: Duration = Duration::from_micros(500);
/// The bounds of the pause between two counts of a waiter, before jitter. A listing costs much more
/// than a poll, and is only needed after a fault.
const MIN_COUNT_PAUSE: Duration = Duration::from_secs(10);
const MAX_COUNT_PAUSE: Duration = Duration::from_secs(60);

/// Opens when enough different members have arrived, and stays open: "run the merge when all 16
/// shards are there". Cheap to clone. Nothing is sent before the first call.
///
/// A member has a name of 1 to 128 bytes without control characters. It counts once, also if it
/// crashes and arrives again. Arrivals do not expire, and no process has to stay alive. Repeated
/// work needs a new name each time.
///
/// All waiters continue when the latch opens. To run the work behind it only once, add
/// [`Store::once`](crate::Store::once). A latch whose record is deleted is closed, and has no
/// arrivals.
///
/// Unlike a plain lock, a latch needs the permission to list objects below `.leaselock/`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// let latch = store.latch("merge/2026-11-21", 2);
/// latch.arrive("shard-0").await?;
/// latch.arrive("shard-0").await?; // after a crash: counts once
/// assert!(latch.arrive("shard-1").await?.is_open);
/// latch.wait().await?; // returns at once
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Latch {
    client: Arc<Client>,
    name: String,
    needed: u32,
}

impl fmt::Debug for Latch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latch")
            .field("name", &self.name)
            .field("store", &self.client.url)
            .field("needed", &self.needed)
            .finish_non_exhaustive()
    }
}

/// A latch at the time of a read.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct LatchInfo {
    /// The name.
    pub name: String,
    /// The number of different members that have arrived.
    pub arrived: u32,
    /// The number of members that it waits for. Without a record, that of this handle.
    pub needed: u32,
    /// Whether the latch is open. That is a moment after the last arrival, or up to a minute if the
    /// last member dies in that moment and a waiter has to open it.
    #[serde(rename = "open")]
    pub is_open: bool,
    /// The members, in the order of their times of arrival, and by name where those are equal.
    pub members: Vec<Arrival>,
}

impl Error {
    /// Who had arrived at a latch, if this error is the [`Busy`](ErrorKind::Busy) of
    /// [`Latch::wait_timeout`].
    pub fn latch_info(&self) -> Option<&LatchInfo> {
        self.detail()
    }
}

impl Latch {
    pub(crate) fn new(client: Arc<Client>, name: String, needed: u32) -> Self {
        Self { client, name, needed }
    }

    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Arrives, without waiting for others. That costs two reads, one write and one listing, also
    /// if many arrive at once. The first and the last member also write the record, after a few
    /// more reads. An arrival at an open latch costs one read.
    ///
    /// The member that opens the latch then deletes one object for each member, in the background.
    /// [`Store::shutdown`](crate::Store::shutdown) waits for that. Objects that stay do no harm.
    ///
    /// # Errors
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the member's name or the number of members
    ///   is out of bounds. Or all names together need more than 1 MiB.
    /// - [`LimitMismatch`](ErrorKind::LimitMismatch): the record has another number of members.
    /// - [`PermissionDenied`](ErrorKind::PermissionDenied), also if the user may not list objects.
    ///   The arrival may count then.
    /// - As [`Lock::acquire`](crate::Lock::acquire). The arrival may count then too. It is safe to
    ///   arrive again.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo an arrival. An attempt that has begun is completed in the
    /// background.
    pub async fn arrive(&self, member: impl Into<String>) -> Result<LatchInfo> {
        let member = member.into();
        if let Some(fault) = Arrival::fault(&member) {
            let message = format!(
                "a member's name has 1 to 128 bytes without control characters; found {fault}"
            );
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }

        let arrival = self.clone().arrive_with_retries(self.record()?, member);
        self.client.call_cancellable(Box::pin(arrival)).await
    }

    /// Waits until the latch is open. Polls with conditional reads, at first up to 100 ms apart
    /// (up to 512 ms in the largest latch), and later up to 3 s. Every 5 to 60 s it also lists the
    /// members, and opens the latch if the last of them has failed to.
    ///
    /// # Errors
    /// As [`arrive`](Self::arrive).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait(&self) -> Result<()> {
        self.wait_timeout(None).await.map(drop)
    }

    /// As [`wait`](Self::wait), for at most `limit`. Returns the open latch with its members.
    ///
    /// # Errors
    /// [`Busy`](ErrorKind::Busy) if members are missing at the limit; [`Error::latch_info`] says
    /// who has arrived. Otherwise as [`wait`](Self::wait), but a store that does not answer is
    /// retried until the limit.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<LatchInfo> {
        let wait = Wait::from_timeout(limit.into(), &*self.client.store.clock);
        let polling = self.clone().poll_until_open(self.record()?, wait);
        self.client.call_cancellable(Box::pin(polling)).await
    }

    /// Arrives, and waits until the latch is open.
    ///
    /// # Errors
    /// As [`arrive`](Self::arrive).
    ///
    /// # Cancel safety
    /// As [`arrive`](Self::arrive).
    pub async fn arrive_and_wait(&self, member: impl Into<String>) -> Result<()> {
        if self.arrive(member).await?.is_open { Ok(()) } else { self.wait().await }
    }

    /// Reads the record, and lists the members if the latch is closed. It writes nothing. The
    /// number of members in the record may differ from this handle's.
    ///
    /// # Errors
    /// The name is invalid or belongs to another primitive, the record is corrupt, the user may not
    /// list objects, or the store does not answer.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<LatchInfo> {
        let read = self.clone().read_and_count(self.record()?);
        self.client.call_cancellable(Box::pin(read)).await
    }

    /// The latch's record. The constructor cannot fail, so the name and the number of members are
    /// checked here.
    fn record(&self) -> Result<RecordHandle> {
        if !(1..=MAX_MEMBERS).contains(&self.needed) {
            let message =
                format!("a latch waits for 1 to {MAX_MEMBERS} members, not for {}", self.needed);
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        self.client.record(Kind::Latch, &self.name)
    }

    /// Repeats an arrival during a short outage.
    async fn arrive_with_retries(self, record: RecordHandle, member: String) -> Result<LatchInfo> {
        let clock = &self.client.store.clock;
        let mut backoff = self.client.store.backoff();
        let mut outage = StoreOutage::default();

        loop {
            // An attempt has a task of its own. If the last member were cancelled between its
            // arrival and its count, the latch would stay closed until a waiter counts.
            let attempt = self.clone().arrive_once(record.clone(), member.clone());
            let error = match self.client.call(attempt).await {
                Ok(info) => return Ok(info),
                Err(error) => error,
            };

            if outage.on_failure(&error, clock.now().boot, Wait::Forever) == AfterFailure::GiveUp {
                return Err(error);
            }
            clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
        }
    }

    /// Creates the record if there is none, creates the object of `member`, and counts.
    async fn arrive_once(self, record: RecordHandle, member: String) -> Result<LatchInfo> {
        // On a store that ignores conditions, the first members would overwrite each other's
        // records, and arrive in different folders.
        let store = &self.client.store;
        if !store.is_verified() {
            store.ensure_verified().await?;
        }

        let needed = self.needed;
        let created = self.write_if_needed(&record, move |current| create(current, needed)).await?;
        let Some(folder) = self.folder(&created.snapshot)? else {
            return self.info(&created.snapshot, None);
        };
        store.create_arrival(folder, &member, DEFAULT_REQUEST_TIMEOUT).await?;

        let mut count = self.count(folder).await?;
        let has_listed_all = count.members.len() >= needed as usize;
        // We know of our own object, even if the listing misses it.
        count.members.entry(member.clone()).or_insert(store.clock.now().wall);
        let info = self.open_if_complete(&record, count).await?;

        // The clean-up may have begun before our object was there.
        if info.is_open && !has_listed_all {
            self.delete_in_background(folder, vec![member]);
        }
        Ok(info)
    }

    /// Lists the arrival objects in `folder`.
    async fn count(&self, folder: Nonce) -> Result<Count> {
        Ok(Count { folder, members: self.client.store.list_arrivals(folder).await? })
    }

    /// Opens the latch if `count` has enough members, and returns the latch after that.
    ///
    /// It reads the record in any case. Another process may have opened the latch and deleted the
    /// objects while we listed them, and we would then report that members had left (hazard H58).
    async fn open_if_complete(&self, record: &RecordHandle, count: Count) -> Result<LatchInfo> {
        let count = Arc::new(count);
        let counted = Arc::clone(&count);
        let updated = self.write_if_needed(record, move |current| open(current, &counted)).await?;

        let has_opened = updated.sent.is_some();
        if has_opened {
            self.delete_in_background(count.folder, count.members.keys().cloned().collect());
        }
        self.info(&updated.snapshot, Some(&count))
    }

    /// Reads the record, and writes what `decide` makes of it, unless another process is faster.
    ///
    /// Members that start together all find the record absent, and later all count the same
    /// objects. If they all wrote, the store would throttle the record for seconds. So each writes
    /// only with a small probability, and otherwise pauses and reads again. The probability grows
    /// with each round, and a member that is alone writes after at most four pauses.
    async fn write_if_needed(
        &self,
        record: &RecordHandle,
        decide: impl Fn(Option<&Record>) -> Option<Record> + Clone + Send + 'static,
    ) -> Result<Updated> {
        let store = &self.client.store;
        let our_place = (store.rng.bits() % u128::from(self.needed)) as u32;
        let mut writers = FIRST_WRITERS;

        loop {
            let is_our_turn = our_place < writers;
            let latch = self.clone();
            let decide_in_turn = decide.clone();
            let updated = record.update(Update::DEFAULT, move |snapshot, _now| {
                let current = latch.matching_record(snapshot)?;
                Ok(if is_our_turn { decide_in_turn(current) } else { None })
            });
            let updated = updated.await?;
            if is_our_turn || decide(updated.snapshot.record()).is_none() {
                return Ok(updated);
            }

            let round = store.write_time().max(store.round_trip() * ROUND_TRIPS_PER_ROUND);
            store.clock.sleep_until(store.clock.now().boot.plus(round)).await;
            writers *= FIRST_WRITERS;
        }
    }

    /// Deletes the arrival objects of `members` at an open latch. The caller need not wait for that.
    fn delete_in_background(&self, folder: Nonce, members: Vec<String>) {
        let store = Arc::clone(&self.client.store);
        self.client.spawn(async move { store.delete_arrivals(folder, members).await });
    }

    /// Polls the record until the latch is open or `wait` is over.
    async fn poll_until_open(self, record: RecordHandle, wait: Wait) -> Result<LatchInfo> {
        let clock = &self.client.store.clock;
        let began = clock.now().boot;
        let mut next_count = began.plus(self.count_pause(Duration::ZERO));
        let mut outage = StoreOutage::default();
        let mut snapshot = Snapshot::default();

        loop {
            // A hanging read must not overrun the deadline by much. But the last read is sent *at*
            // the deadline, and still needs the usual time of a request to succeed.
            let sent = clock.now().boot;
            let read_deadline = wait.clamp_to_deadline(sent.plus(DEFAULT_REQUEST_TIMEOUT));
            let timeout = read_deadline.since(sent).max(USUAL_REQUEST);
            let polled = record.poll(&mut snapshot, timeout).await;

            // The last poll counts too, so that a timeout can say who has arrived.
            let now = clock.now().boot;
            let is_last = wait.is_over(now);
            let polled = match polled.and_then(|()| self.folder(&snapshot)) {
                Ok(Some(folder)) if is_last || now >= next_count => {
                    next_count = now.plus(self.count_pause(now.since(began)));
                    self.count_as_waiter(&record, folder, timeout).await
                }
                Ok(_) => self.info(&snapshot, None),
                Err(error) => Err(error),
            };

            let now = clock.now().boot;
            match polled {
                Ok(info) if info.is_open => return Ok(info),
                Ok(info) if is_last => {
                    let LatchInfo { name, arrived, needed, .. } = &info;
                    let message =
                        format!("{name:?} is not open yet: {arrived} of {needed} have arrived");
                    return Err(Error::new(ErrorKind::Busy, message).with_detail(info));
                }
                Ok(_) => outage.reset(),
                Err(error) => {
                    if outage.on_failure(&error, now, wait) == AfterFailure::GiveUp {
                        return Err(error);
                    }
                }
            }
            let next_poll = now.plus(self.poll_pause(now.since(began)));
            clock.sleep_until(wait.clamp_to_deadline(next_poll)).await;
        }
    }

    /// Counts the members, and opens the latch if all are there. Gives up after twice the `timeout`
    /// of a request, because a listing that hangs would keep us from polling.
    async fn count_as_waiter(
        &self,
        record: &RecordHandle,
        folder: Nonce,
        timeout: Duration,
    ) -> Result<LatchInfo> {
        let store = &self.client.store;
        let counting = async {
            let count = self.count(folder).await?;
            match self.open_if_complete(record, count.clone()).await {
                // A waiter may have no right to write, and must then leave the opening to others.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    self.info(&record.read_once().await?, Some(&count))
                }
                result => result,
            }
        };
        clock::timeout(&*store.clock, timeout * 2, counting).await.unwrap_or_else(|timed_out| {
            let message = format!("the members of {:?} could not be counted", self.name);
            Err(Error::new(ErrorKind::Unavailable, message).caused_by(timed_out))
        })
    }

    /// The pause after a poll. It is a quarter of the time `waited`, so that a short wait ends
    /// promptly and a long one is cheap.
    fn poll_pause(&self, waited: Duration) -> Duration {
        let shortest = MIN_POLL_PAUSE.max(POLL_PAUSE_PER_MEMBER * self.needed);
        self.with_jitter((waited / 4).clamp(shortest, MAX_POLL_PAUSE))
    }

    /// The pause until a waiter's next count, which grows with the time `waited`.
    fn count_pause(&self, waited: Duration) -> Duration {
        self.with_jitter(waited.clamp(MIN_COUNT_PAUSE, MAX_COUNT_PAUSE))
    }

    /// A random time from half of `pause` to all of it, which spreads a crowd out.
    fn with_jitter(&self, pause: Duration) -> Duration {
        pause / 2 + self.client.store.rng.up_to(pause / 2)
    }

    /// Reads the latch without writing, whatever its number of members.
    async fn read_and_count(self, record: RecordHandle) -> Result<LatchInfo> {
        let snapshot = record.read_once().await?;
        let Some(folder) = folder_of(self.latch_record(&snapshot)?) else {
            return self.info(&snapshot, None);
        };
        let count = self.count(folder).await?;
        // The latch may have been opened and cleaned up during the listing (hazard H58).
        self.info(&record.read_once().await?, Some(&count))
    }

    /// The latch as `snapshot` shows it. The members of a closed one are those of `count`.
    fn info(&self, snapshot: &Snapshot, count: Option<&Count>) -> Result<LatchInfo> {
        let current = self.latch_record(snapshot)?;
        let members = match (current, count) {
            (Some(record), _) if is_open(record) => record.arrived.clone(),
            (Some(record), Some(count)) => count.arrivals_at(record),
            _ => Vec::new(),
        };
        Ok(LatchInfo {
            name: self.name.clone(),
            arrived: members.len() as u32,
            needed: current.map_or(self.needed, |record| record.limit),
            is_open: current.is_some_and(is_open),
            members,
        })
    }

    /// The folder of the arrival objects, or `None` if the latch is open or has no record.
    fn folder(&self, snapshot: &Snapshot) -> Result<Option<Nonce>> {
        self.matching_record(snapshot).map(folder_of)
    }

    /// The record in `snapshot`. Latches and locks share their keys, so it refuses that of a lock.
    fn latch_record<'a>(&self, snapshot: &'a Snapshot) -> Result<Option<&'a Record>> {
        match snapshot.readable(&self.name)? {
            Some(record) if record.kind != Kind::Latch => {
                Err(wrong_kind(&self.name, Kind::Latch, record.kind))
            }
            current => Ok(current),
        }
    }

    /// As [`latch_record`](Self::latch_record), but also refuses a record that waits for another
    /// number of members. A caller that expects 16 must not continue because a latch for 8 has
    /// opened.
    fn matching_record<'a>(&self, snapshot: &'a Snapshot) -> Result<Option<&'a Record>> {
        let current = self.latch_record(snapshot)?;
        let stored = current.map_or(self.needed, |record| record.limit);
        if stored != self.needed {
            let message =
                format!("{:?} waits for {stored} members, not for {}", self.name, self.needed);
            let hint = "give every member the same number; another number needs a new name";
            return Err(Error::new(ErrorKind::LimitMismatch { stored }, message).with_hint(hint));
        }
        Ok(current)
    }
}

/// A fixed number of members wait for each other, round after round. Cheap to clone.
///
/// Round 7 of the barrier `steps` is the [`Latch`] `steps/7`. So each round leaves a small record,
/// and a round that has passed is safe to repeat after a crash.
#[derive(Clone, Debug)]
pub struct Barrier {
    /// A latch with the barrier's name. It is never used itself, only copied for each round.
    template: Latch,
}

impl Barrier {
    pub(crate) fn new(template: Latch) -> Self {
        Self { template }
    }

    /// The latch of a round: to arrive without waiting, to wait with a limit, or to inspect it.
    pub fn round(&self, round: u64) -> Latch {
        Latch { name: format!("{}/{round}", self.template.name), ..self.template.clone() }
    }

    /// Arrives in this round, and waits until all members have.
    ///
    /// # Errors
    /// As [`Latch::arrive`].
    ///
    /// # Cancel safety
    /// Dropping the future does not undo an arrival. Call again to continue.
    pub async fn wait(&self, round: u64, member: impl Into<String>) -> Result<()> {
        self.round(round).arrive_and_wait(member).await
    }
}

/// The folder of the arrival objects of `record`, if that is a closed latch.
fn folder_of(record: Option<&Record>) -> Option<Nonce> {
    match record {
        Some(record) if !is_open(record) => Some(record.nonce),
        _ => None,
    }
}

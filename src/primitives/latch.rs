//! [`Latch`] opens when enough members have arrived. [`Barrier`] names a latch for each round.
//!
//! A latch is a record without holders or leases. It has the number of members that are needed, and
//! the list of those that have arrived. Arriving adds a name to that list by compare-and-swap, and
//! waiting polls the record. A name is only added once, so every arrival is safe to retry.
//!
//! Both loops run in tasks of the library, because they sleep, and the caller may have no runtime.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{Snapshot, Update, Wait, wrong_kind};
use crate::primitives::outage::{AfterFailure, StoreOutage};
use crate::protocol::latch::{arrive, is_open};
use crate::record::{Arrival, Kind, MAX_MEMBERS, to_pretty_json};
use crate::runtime::backoff::{Backoff, POLLING};
use crate::storage::USUAL_REQUEST;
use crate::types::error::{Error, ErrorKind, Result};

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
    /// Whether all have arrived.
    #[serde(rename = "open")]
    pub is_open: bool,
    /// The members, in the order of their arrival.
    pub members: Vec<Arrival>,
}

impl Error {
    /// Who had arrived at a latch, if this error is the [`Busy`](ErrorKind::Busy) of
    /// [`Latch::wait_timeout`].
    pub fn latch_info(&self) -> Option<&LatchInfo> {
        self.detail()
    }
}

impl LatchInfo {
    /// The fields as indented JSON. Times are in RFC 3339.
    pub fn to_json(&self) -> String {
        to_pretty_json(self)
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

    /// Arrives, without waiting for others. The first arrival of a member costs one read and one
    /// write, and more if many arrive at once. Another arrival, or one at an open latch, writes
    /// nothing.
    ///
    /// # Errors
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the member's name or the number of members
    ///   is out of bounds. Or all names together need more than 256 KiB.
    /// - [`LimitMismatch`](ErrorKind::LimitMismatch): the record has another number of members.
    /// - As [`Lock::acquire`](crate::Lock::acquire). The arrival may count then. It is safe to
    ///   arrive again.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo an arrival. A write that has begun is completed in the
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

    /// Waits until the latch is open. Polls with conditional reads, at first up to 100 ms apart,
    /// and later up to 3 s.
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

    /// Reads the record once. The number of members in the record may differ from this handle's.
    ///
    /// # Errors
    /// The name is invalid or belongs to another primitive, the record is corrupt, or the store
    /// does not answer.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<LatchInfo> {
        let record = self.record()?;
        let latch = self.clone();
        let read = async move { latch.info(&record.read_once().await?) };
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

    /// Repeats an arrival during a short outage, and for as long as other members are faster.
    async fn arrive_with_retries(self, record: RecordHandle, member: String) -> Result<LatchInfo> {
        let clock = &self.client.store.clock;
        let mut backoff = self.client.store.backoff();
        let mut outage = StoreOutage::default();
        let mut last_count = 0;

        loop {
            let error = match self.write_arrival(&record, member.clone()).await {
                Ok(snapshot) => return self.info(&snapshot),
                Err(error) => error,
            };

            // Losing too many races gives the same kind of error as an outage. If the list has
            // grown, though, the store works and our turn will come. Without this, the last members
            // of a large latch could give up.
            let count = record.snapshot().record().map_or(0, |current| current.arrived.len());
            if count > last_count {
                outage.reset();
            }
            last_count = count;

            if outage.on_failure(&error, clock.now().boot, Wait::Forever) == AfterFailure::GiveUp {
                return Err(error);
            }
            clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
        }
    }

    /// Adds `member` to the record, unless it is there or the latch is open. Returns the record
    /// after that.
    async fn write_arrival(&self, record: &RecordHandle, member: String) -> Result<Snapshot> {
        // On a store that ignores conditions, concurrent arrivals would overwrite each other. The
        // check has a task of its own, so that cancelling the arrival does not interrupt it.
        let store = Arc::clone(&self.client.store);
        if !store.is_verified() {
            self.client.call(async move { store.ensure_verified().await }).await?;
        }

        let latch = self.clone();
        let updated = record.update(Update::DEFAULT, move |snapshot, now| {
            latch.checked_info(snapshot)?;
            Ok(arrive(snapshot.record(), latch.needed, &member, now))
        });
        Ok(updated.await?.snapshot)
    }

    /// Polls the record until the latch is open or `wait` is over.
    async fn poll_until_open(self, record: RecordHandle, wait: Wait) -> Result<LatchInfo> {
        let clock = &self.client.store.clock;
        let mut backoff = Backoff::new(POLLING, Arc::clone(&self.client.store.rng));
        let mut outage = StoreOutage::default();
        let mut snapshot = Snapshot::default();
        let mut last_count = 0;

        loop {
            // A hanging read must not overrun the deadline by much. But the last read is sent *at*
            // the deadline, and still needs the usual time of a request to succeed.
            let sent = clock.now().boot;
            let read_deadline = wait.clamp_to_deadline(sent.plus(DEFAULT_REQUEST_TIMEOUT));
            let timeout = read_deadline.since(sent).max(USUAL_REQUEST);
            let polled = record.poll(&mut snapshot, timeout).await;
            let polled = polled.and_then(|()| self.checked_info(&snapshot));

            let now = clock.now().boot;
            match polled {
                Ok(info) if info.is_open => return Ok(info),
                Ok(info) if wait.is_over(now) => {
                    let LatchInfo { name, arrived, needed, .. } = &info;
                    let message =
                        format!("{name:?} is not open yet: {arrived} of {needed} have arrived");
                    return Err(Error::new(ErrorKind::Busy, message).with_detail(info));
                }
                Ok(info) => {
                    outage.reset();
                    // Members tend to arrive together, so we poll quickly again after each arrival.
                    if info.arrived != last_count {
                        last_count = info.arrived;
                        backoff.reset();
                    }
                }
                Err(error) => {
                    if outage.on_failure(&error, now, wait) == AfterFailure::GiveUp {
                        return Err(error);
                    }
                }
            }
            clock.sleep_until(wait.clamp_to_deadline(now.plus(backoff.next()))).await;
        }
    }

    /// The latch as `snapshot` shows it. Without a record, nobody has arrived.
    fn info(&self, snapshot: &Snapshot) -> Result<LatchInfo> {
        // Latches and locks share their keys, so the name may be in use as a lock.
        let current = snapshot.readable(&self.name)?;
        if let Some(record) = current
            && record.kind != Kind::Latch
        {
            return Err(wrong_kind(&self.name, Kind::Latch, record.kind));
        }

        let members = current.map(|record| record.arrived.clone()).unwrap_or_default();
        Ok(LatchInfo {
            name: self.name.clone(),
            arrived: members.len() as u32,
            needed: current.map_or(self.needed, |record| record.limit),
            is_open: current.is_some_and(is_open),
            members,
        })
    }

    /// As [`info`](Self::info), but refuses a record that waits for another number of members. A
    /// caller that expects 16 must not continue because a latch for 8 has opened.
    fn checked_info(&self, snapshot: &Snapshot) -> Result<LatchInfo> {
        let info = self.info(snapshot)?;
        let stored = info.needed;
        if stored != self.needed {
            let message =
                format!("{:?} waits for {stored} members, not for {}", self.name, self.needed);
            return Err(Error::new(ErrorKind::LimitMismatch { stored }, message));
        }
        Ok(info)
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

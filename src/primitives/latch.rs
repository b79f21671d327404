//! [`Latch`] opens when enough members have arrived. [`Barrier`] names a latch for each round.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::driver::RecordHandle;
use crate::driver::client::Client;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::{Snapshot, Update, Wait, wrong_kind};
use crate::primitives::outage::StoreOutage;
use crate::protocol::latch::{arrive, is_open};
use crate::record::{Arrival, Kind, MAX_MEMBERS, to_pretty_json};
use crate::runtime::backoff::{Backoff, POLLING};
use crate::storage::USUAL_REQUEST;
use crate::types::error::{Error, ErrorKind, Result};

/// Opens when enough different members have arrived, and stays open: "run the merge when all 16 shards are
/// there". Cheap to clone. Nothing is sent before the first call.
///
/// A member has a name of 1 to 128 bytes without control characters. It counts once, also if it crashes and
/// arrives again. Arrivals do not expire, and no process has to stay alive. Repeated work needs a new name each time.
///
/// All waiters continue when the latch opens. To run the work behind it only once, add
/// [`Store::once`](crate::Store::once). A latch whose record is deleted is closed, and has no arrivals.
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
    /// Who had arrived at a latch, if this error is the [`Busy`](ErrorKind::Busy) of [`Latch::wait_timeout`].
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

    /// Arrives, without waiting for others. The first arrival of a member costs one read and one write, and more if
    /// many arrive at once. Another arrival, or one at an open latch, writes nothing.
    ///
    /// # Errors
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the member's name or the number of members is out of
    ///   bounds. Or all names together need more than 256 KiB.
    /// - [`LimitMismatch`](ErrorKind::LimitMismatch): the record has another number of members.
    /// - As [`Lock::acquire`](crate::Lock::acquire). The arrival may count then. It is safe to arrive again.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo an arrival. A write that has begun is completed in the background.
    pub async fn arrive(&self, member: impl Into<String>) -> Result<LatchInfo> {
        let member = member.into();
        if let Some(fault) = Arrival::fault(&member) {
            let message = format!(
                "a member's name has 1 to 128 bytes without control characters; found {fault}"
            );
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        self.client.call_cancellable(Box::pin(self.clone().enter(self.record()?, member))).await
    }

    /// Waits until the latch is open. Polls with conditional reads, at first up to 100 ms apart, and later up to 3 s.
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
    /// [`Busy`](ErrorKind::Busy) if members are missing at the limit; [`Error::latch_info`] says who has arrived.
    /// Otherwise as [`wait`](Self::wait), but a store that does not answer is retried until the limit.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_timeout(&self, limit: impl Into<Option<Duration>>) -> Result<LatchInfo> {
        let wait = Wait::from_timeout(limit.into(), &*self.client.store.clock);
        self.client.call_cancellable(Box::pin(self.clone().poll(self.record()?, wait))).await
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

    /// Reads the record once. The number of members on record may differ from this handle's.
    ///
    /// # Errors
    /// The name is invalid or belongs to another primitive, the record is damaged, or the store does not answer.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<LatchInfo> {
        let (latch, record) = (self.clone(), self.record()?);
        let read = async move { latch.info(&record.read_once().await?) };
        self.client.call_cancellable(Box::pin(read)).await
    }

    fn record(&self) -> Result<RecordHandle> {
        if !(1..=MAX_MEMBERS).contains(&self.needed) {
            let message =
                format!("a latch waits for 1 to {MAX_MEMBERS} members, not for {}", self.needed);
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        self.client.record(Kind::Latch, &self.name)
    }

    /// Repeats an arrival while the store fails for a short time, or other members are faster.
    async fn enter(self, record: RecordHandle, member: String) -> Result<LatchInfo> {
        let (clock, mut pauses) = (&self.client.store.clock, self.client.store.backoff());
        let (mut outage, mut arrived) = (StoreOutage::default(), 0);
        loop {
            let error = match self.write(&record, member.clone()).await {
                Ok(known) => return self.info(&known),
                Err(error) => error,
            };
            let before = arrived;
            arrived = record.snapshot().record.map_or(0, |found| found.arrived.len());
            if arrived > before {
                outage.end();
            }
            if !outage.allows_retry(&error, clock.now().boot, Wait::Forever) {
                return Err(error);
            }
            clock.sleep_until(clock.now().boot.plus(pauses.next())).await;
        }
    }

    /// Returns the record after the arrival.
    async fn write(&self, record: &RecordHandle, member: String) -> Result<Snapshot> {
        let (latch, store) = (self.clone(), Arc::clone(&self.client.store));
        if !store.is_verified() {
            // The check outlasts its caller.
            self.client.call(async move { store.ensure_verified().await }).await?;
        }
        let edited = record.update(Update::DEFAULT, move |known, now| {
            latch.matching(known)?;
            Ok(arrive(known.record.as_deref(), latch.needed, &member, now))
        });
        Ok(edited.await?.snapshot)
    }

    async fn poll(self, record: RecordHandle, wait: Wait) -> Result<LatchInfo> {
        let clock = &self.client.store.clock;
        let mut pauses = Backoff::new(POLLING, Arc::clone(&self.client.store.rng));
        let (mut outage, mut known, mut arrived) = (StoreOutage::default(), Snapshot::default(), 0);
        loop {
            let sent = clock.now().boot;
            let limit = wait
                .clamp_to_deadline(sent.plus(DEFAULT_REQUEST_TIMEOUT))
                .since(sent)
                .max(USUAL_REQUEST);
            let polled = record.poll(&mut known, limit).await.and_then(|()| self.matching(&known));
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
                    outage.end();
                    if std::mem::replace(&mut arrived, info.arrived) != info.arrived {
                        pauses.reset();
                    }
                }
                Err(error) if outage.allows_retry(&error, now, wait) => {}
                Err(error) => return Err(error),
            }
            clock.sleep_until(wait.clamp_to_deadline(now.plus(pauses.next()))).await;
        }
    }

    fn info(&self, known: &Snapshot) -> Result<LatchInfo> {
        let found = known.readable(&self.name)?;
        if let Some(other) = found.filter(|record| record.kind != Kind::Latch) {
            return Err(wrong_kind(&self.name, Kind::Latch, other.kind));
        }
        let members = found.map(|record| record.arrived.clone()).unwrap_or_default();
        Ok(LatchInfo {
            name: self.name.clone(),
            arrived: members.len() as u32,
            needed: found.map_or(self.needed, |record| record.limit),
            is_open: found.is_some_and(is_open),
            members,
        })
    }

    /// As [`info`](Self::info), but refuses another number of members.
    fn matching(&self, known: &Snapshot) -> Result<LatchInfo> {
        let info = self.info(known)?;
        let (name, stored) = (&self.name, info.needed);
        if stored != self.needed {
            let message = format!("{name:?} waits for {stored} members, not for {}", self.needed);
            return Err(Error::new(ErrorKind::LimitMismatch { stored }, message));
        }
        Ok(info)
    }
}

/// A fixed number of members wait for each other, round after round. Cheap to clone.
///
/// Round 7 of the barrier `steps` is the [`Latch`] `steps/7`. So each round leaves a small record, and a round that
/// has passed is safe to repeat after a crash.
#[derive(Clone, Debug)]
pub struct Barrier(pub(crate) Latch);

impl Barrier {
    /// The latch of a round: to arrive without waiting, to wait with a limit, or to inspect it.
    pub fn round(&self, round: u64) -> Latch {
        Latch { name: format!("{}/{round}", self.0.name), ..self.0.clone() }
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

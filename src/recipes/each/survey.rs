//! [`Survey`]: one worker reads the records of all items, and tells the others which are done.
//!
//! The surveyor holds the [record of the batch](super::record), and leaves its findings in the payload.
//!
//! Findings go out of date, for example when an operator forgets a key or its retention ends, and
//! nothing tells us so. A worker therefore only believes a survey that began after its own call. It
//! notes the record's fencing token at its start, and a larger token can only have been issued later.
//! Each item that it reports as done has then been read as done during its call, just as if it had
//! read it itself. That needs neither clocks nor listings. The price is that a worker which starts
//! after the last survey has to make another.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use leaselock::clock::WallTime;
use leaselock::inspect::{LockInfo, LockState};
use leaselock::{FencingToken, Payload, Result};

use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::record::{BatchRecord, Findings, Notes};
use crate::recipes::each::settings::{CONCURRENT_READS, Settings};

/// How many bits fit into a payload as base64, with room for the other fields.
const MAX_BITS: usize = (Payload::MAX_BYTES - 512) / 4 * 3 * 8;

pub(super) struct Survey {
    settings: Settings,
    items: Items,
    /// Surveys up to this token are too old, or have been used.
    outdated: Option<FencingToken>,
}

/// Which items were done, as a bit for each [rank](Items::rank). In a very long list, several ranks share a bit,
/// which is only set if all of them were done.
#[derive(Debug)]
pub(super) struct DoneItems {
    bits: Vec<u8>,
    ranks_per_bit: usize,
}

impl Survey {
    /// `at_start` is the token of the batch's record, from a read during this call.
    pub(super) fn new(settings: &Settings, items: &Items, at_start: Option<FencingToken>) -> Self {
        Self { settings: settings.clone(), items: items.clone(), outdated: at_start }
    }

    /// Takes the findings of a new survey, or else makes one. Returns `None` if another worker is
    /// making one. `waited` is for how long that has been so.
    pub(super) async fn poll(
        &mut self,
        record: &BatchRecord,
        waited: Duration,
    ) -> Result<Option<DoneItems>> {
        let info = record.read().await?;
        if let Some(done) = self.adopt(&info) {
            return Ok(Some(done));
        }
        // If the store does not tell its time, only attempts to acquire show that a holder is dead.
        if info.state == LockState::Held && info.holders.iter().any(|holder| waited < holder.ttl) {
            return Ok(None);
        }
        let Some(guard) = record.try_hold().await? else { return Ok(None) };

        // A survey may have ended between our read and our acquisition.
        let info = record.last_seen();
        if let Some(done) = self.adopt(&info) {
            // If the release fails, the lease expires, and the findings can be read meanwhile.
            let _ = guard.release().await;
            return Ok(Some(done));
        }

        let done = self.read_all().await?;
        self.outdated = Some(guard.token());
        let mut notes = Notes::of(&info);
        notes.survey = Some(Findings {
            token: guard.token().get(),
            list: self.items.id().to_owned(),
            done: STANDARD.encode(&done.bits),
        });
        // What we have read is true even if we cannot share it. Another worker then reads it again.
        if let Err(error) = guard.set_payload(Payload::from_serialize(&notes)?).await {
            tracing::debug!(%error, "the survey of a batch was not shared");
        }
        let _ = guard.release().await;
        Ok(Some(done))
    }

    /// The findings in `info`, if they are new and about our list.
    fn adopt(&mut self, info: &LockInfo) -> Option<DoneItems> {
        let findings = Notes::of(info).survey?;
        let token = FencingToken::new(findings.token)?;
        if Some(token) <= self.outdated || findings.list != self.items.id() {
            return None;
        }
        let bits = STANDARD.decode(findings.done).ok()?;
        self.outdated = Some(token);
        Some(DoneItems { bits, ..DoneItems::all(self.items.len()) })
    }

    async fn read_all(&self) -> Result<DoneItems> {
        let mut records = read_keys(&self.settings, &self.items);
        let mut done = DoneItems::all(self.items.len());
        while let Some((index, info)) = records.try_next().await? {
            if !is_certainly_done(&info, self.settings.store.clock().now().wall) {
                done.remove(self.items.rank(index));
            }
        }
        Ok(done)
    }
}

/// The records of all `items`, in any order.
pub(super) fn read_keys(
    settings: &Settings,
    items: &Items,
) -> impl Stream<Item = Result<(Index, LockInfo)>> + Send + Unpin + use<> {
    let indices = items.indices();
    let (store, prefix, items) = (settings.store.clone(), settings.prefix.clone(), items.clone());
    let read = move |index: Index| {
        let once = store.once(items.key(&prefix, index));
        async move { once.inspect().await.map(|info| (index, info)) }
    };
    stream::iter(indices).map(read).buffer_unordered(CONCURRENT_READS).boxed()
}

/// Whether `once` would find this result valid. A reader does not ask for the store's time, so on
/// some stores it cannot see that a retention has ended. But that takes our own clock's consent too.
pub(super) fn is_certainly_done(info: &LockInfo, now: WallTime) -> bool {
    let retention = info.done.as_ref().and_then(|done| done.retention);
    let may_have_expired = match (info.last_success(), retention) {
        (Some(success), Some(retention)) => now.since(success.ended_at().into()) >= retention,
        _ => false,
    };
    // The state is `Free` if the result has expired. A plain hold changes the state, but not the result.
    info.done.is_some() && info.state != LockState::Free && !may_have_expired
}

impl DoneItems {
    fn all(total: usize) -> Self {
        let ranks_per_bit = total.div_ceil(MAX_BITS).max(1);
        Self { bits: vec![u8::MAX; total.div_ceil(ranks_per_bit).div_ceil(8)], ranks_per_bit }
    }

    fn remove(&mut self, rank: usize) {
        let bit = rank / self.ranks_per_bit;
        self.bits[bit / 8] &= !(1 << (bit % 8));
    }

    pub(super) fn contains(&self, rank: usize) -> bool {
        let bit = rank / self.ranks_per_bit;
        self.bits.get(bit / 8).is_some_and(|byte| byte & (1 << (bit % 8)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_of_any_list_fit_into_a_payload_and_hide_no_open_item() {
        for total in [17, MAX_BITS, MAX_BITS + 1, 5_000_000] {
            let mut done = DoneItems::all(total);
            done.remove(total - 1);
            assert!(done.contains(0) && !done.contains(total - 1), "{total}");

            let list = "0".repeat(64);
            let done = STANDARD.encode(&done.bits);
            let survey = Some(Findings { token: u64::MAX, list: list.clone(), done });
            let notes = Notes { list_to_repair: Some(list), survey };
            assert!(Payload::from_serialize(&notes).is_ok(), "{total}");
        }
    }
}

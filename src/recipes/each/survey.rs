//! [`Survey`]: one worker reads the records of all items, and tells the others which are done.
//!
//! The surveyor holds the lock `PREFIX/=survey`, and leaves its findings there as the payload. No item
//! has that name, because `escape` puts two hexadecimal digits after each `=`.
//!
//! Findings go out of date, for example when an operator forgets a key or its retention ends, and
//! nothing tells us so. A worker therefore only believes a survey that began after its own call. It
//! notes the lock's fencing token at its start, and a larger token can only have been issued later.
//! Each item that it reports as done has then been read as done during its call, just as if it had
//! read it itself. That needs neither clocks nor listings. The price is that a worker which starts
//! after the last survey has to make another.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt, stream};
use leaselock::clock::WallTime;
use leaselock::inspect::{LockInfo, LockState};
use leaselock::{ErrorKind, FencingToken, Lock, LockOptions, Payload, Result, Store};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::recipes::each::items::Items;

/// How many records a surveyor reads at a time. The other workers are idle meanwhile.
const CONCURRENT_READS: usize = 32;

/// How many bits fit into a payload as base64, with room for the other fields.
const MAX_BITS: usize = (Payload::MAX_BYTES - 256) / 4 * 3 * 8;

#[derive(Debug)]
pub(super) struct Survey {
    store: Store,
    lock: Lock,
    items: Arc<Items>,
    /// For each item, its place in the sorted list. Workers may have their lists in different orders.
    ranks: Vec<usize>,
    /// The digest of the sorted keys.
    digest: String,
    /// Surveys up to this token are too old, or have been used. `None` if there has been none.
    outdated: Option<FencingToken>,
}

/// The payload of the lock.
#[derive(Serialize, Deserialize)]
struct Findings {
    /// The surveyor's token.
    token: u64,
    /// The digest of its list.
    items: String,
    /// The bits of a [`DoneItems`], in base64.
    done: String,
}

/// Which items were done, as a bit for each rank. In a very long list, several ranks share a bit,
/// which is only set if all of them were done.
#[derive(Debug)]
pub(super) struct DoneItems {
    bits: Vec<u8>,
    ranks_per_bit: usize,
}

impl Survey {
    /// Notes which surveys are from before this call.
    pub(super) async fn begin(
        store: &Store,
        options: &LockOptions,
        items: Arc<Items>,
    ) -> Result<Self> {
        // The other options are about the work of an item, such as its maximum hold.
        let mut of_survey =
            LockOptions::new().store_clock(options.store_clock).local_handoff(false);
        of_survey.ttl = options.ttl;
        of_survey.owner = options.owner.clone();
        let lock = store.lock(format!("{}=survey", items.folder)).options(of_survey);
        let outdated = lock.inspect().await?.token;

        let mut sorted: Vec<_> = (0..items.list.len()).collect();
        sorted.sort_unstable_by_key(|&index| &items.list[index].key);
        let mut ranks = vec![0; sorted.len()];
        let mut keys = String::new();
        for (rank, index) in sorted.into_iter().enumerate() {
            ranks[index] = rank;
            keys.push_str(&items.list[index].key);
            keys.push('\n');
        }

        let digest = sha256_hex(keys.as_bytes());
        Ok(Self { store: store.clone(), lock, items, ranks, digest, outdated })
    }

    /// Takes the findings of a new survey, or else makes one. Returns `None` if another worker is
    /// making one. `waited` is for how long that has been so.
    pub(super) async fn poll(&mut self, waited: Duration) -> Result<Option<DoneItems>> {
        let info = self.lock.inspect().await?;
        if let Some(done) = self.adopt(info.payload.as_ref()) {
            return Ok(Some(done));
        }
        // If the store does not tell its time, only attempts to acquire show that a holder is dead.
        if info.state == LockState::Held && info.holders.iter().any(|holder| waited < holder.ttl) {
            return Ok(None);
        }
        let guard = match self.lock.try_acquire().await {
            Ok(guard) => guard,
            Err(error) if error.kind() == ErrorKind::Busy => return Ok(None),
            Err(error) => return Err(error),
        };

        // A survey may have ended between our read and our acquisition.
        let record = self.store.last_seen(self.lock.name());
        if let Some(done) = self.adopt(record.as_ref().and_then(|it| it.payload.as_ref())) {
            // If the release fails, the lease expires, and the findings can be read meanwhile.
            let _ = guard.release().await;
            return Ok(Some(done));
        }

        let done = self.read_all().await?;
        self.outdated = Some(guard.token());
        let findings = Findings {
            token: guard.token().get(),
            items: self.digest.clone(),
            done: STANDARD.encode(&done.bits),
        };
        // What we have read is true even if we cannot share it. Another worker then reads it again.
        if let Err(error) = guard.set_payload(Payload::from_serialize(&findings)?).await {
            tracing::debug!(%error, "the survey of a batch was not shared");
        }
        let _ = guard.release().await;
        Ok(Some(done))
    }

    /// Whether the item with this index is among the `done`.
    pub(super) fn is_among(&self, done: &DoneItems, index: usize) -> bool {
        done.contains(self.ranks[index])
    }

    /// The findings in `payload`, if they are new and about our list.
    fn adopt(&mut self, payload: Option<&Payload>) -> Option<DoneItems> {
        let findings: Findings = payload?.deserialize().ok()?;
        let token = FencingToken::new(findings.token)?;
        if Some(token) <= self.outdated || findings.items != self.digest {
            return None;
        }
        let bits = STANDARD.decode(findings.done).ok()?;
        self.outdated = Some(token);
        Some(DoneItems { bits, ..DoneItems::all(self.ranks.len()) })
    }

    async fn read_all(&self) -> Result<DoneItems> {
        let (store, items) = (self.store.clone(), Arc::clone(&self.items));
        let read = move |index: usize| {
            let once = store.once(&items.list[index].key);
            async move { once.inspect().await.map(|info| (index, info)) }
        };
        let mut records =
            stream::iter(0..self.ranks.len()).map(read).buffer_unordered(CONCURRENT_READS).boxed();

        let mut done = DoneItems::all(self.ranks.len());
        while let Some((index, info)) = records.try_next().await? {
            if !is_certainly_done(&info, self.store.clock().now().wall) {
                done.remove(self.ranks[index]);
            }
        }
        Ok(done)
    }
}

/// Whether `once` would find this result valid. A reader does not ask for the store's time, so on
/// some stores it cannot see that a retention has ended. But that takes our own clock's consent too.
fn is_certainly_done(info: &LockInfo, now: WallTime) -> bool {
    let retention = info.done.as_ref().and_then(|done| done.retention);
    let may_have_expired = match (info.last_success(), retention) {
        (Some(success), Some(retention)) => now.since(success.ended_at().into()) >= retention,
        _ => false,
    };
    info.state == LockState::Done && !may_have_expired
}

fn sha256_hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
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

    fn contains(&self, rank: usize) -> bool {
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

            let findings = Findings {
                token: u64::MAX,
                items: sha256_hex(b""),
                done: STANDARD.encode(&done.bits),
            };
            assert!(Payload::from_serialize(&findings).is_ok(), "{total}");
        }
    }
}

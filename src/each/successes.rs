//! [`Successes`]: the versions in which a call has seen its items done, so that it can
//! [summarise](super::survey::Survey::summarise) them without reading them again.
//!
//! A segment's digest needs each record's time as a listing shows it, so the call lists once at its
//! end. By then, a `forget` or a plain hold may have rewritten any record.
//!
//! *Invariant* (hazard H80): a segment is summarised only if the listing shows, for each of its
//! records, the ETag of a version that we've read or written, and in which the item is done and
//! idle. ETags are compared by 64 bits of a hash.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::num::NonZeroU64;

use proto::types::time::WallTime;

use crate::each::items::Index;
use crate::each::segments::Segment;
use crate::each::summary::{Summary, done_until};
use crate::once::Seen;

#[derive(Default)]
pub(super) struct Successes {
    /// Indexed by item, at 16 bytes each. Empty until the first success, which a rerun may not have.
    by_item: Vec<Option<Success>>,
}

#[derive(Clone, Copy)]
struct Success {
    etag: NonZeroU64,
    done_until: WallTime,
}

impl Successes {
    /// Called when the store has just shown or acknowledged the success of the item at `index`, which
    /// is one of `total`. The record may have changed again, so only `seen` says whether it's done.
    pub(super) fn on_done(
        &mut self,
        index: Index,
        total: usize,
        seen: Option<&Seen>,
        now: WallTime,
    ) {
        if let Some((info, etag)) = seen.and_then(Seen::if_idle)
            && let Some(done_until) = done_until(&info, now)
        {
            self.by_item.resize(total, None);
            self.by_item[index as usize] = Some(Success { etag: hash(etag), done_until });
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_item.iter().flatten().count()
    }

    /// Drops the success of the item at `index`, unless `etag` is its version.
    pub(super) fn on_listed(&mut self, index: Index, etag: &str) {
        if let Some(success) = self.by_item.get_mut(index as usize) {
            success.take_if(|success| success.etag != hash(etag));
        }
    }

    /// Returns the summary of `segment`, if all its items are done. The caller must have passed the
    /// segment's whole listing to [`on_listed`](Self::on_listed).
    ///
    /// An item that we know nothing about is probably another call's success. Calling it not done
    /// would be safe, but every later call would then have to read it.
    pub(super) fn summary_of(&self, segment: &Segment<'_>) -> Option<Summary> {
        let mut summary = Summary::new(segment.digest);
        for (position, record) in segment.records.iter().enumerate() {
            let success = (*self.by_item.get(record.index as usize)?)?;
            summary.on_read(position, Some(success.done_until));
        }
        Some(summary)
    }
}

/// Ignores the quotes, because the listings of Azure and Google omit them.
fn hash(etag: &str) -> NonZeroU64 {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(etag.trim_matches('"'));
    NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN)
}

//! [`Bulletin`]: lets one worker of a [team](super::Team) fetch something for all the others.
//!
//! The workers may be processes, and any of them can be frozen or killed at any time, so nothing
//! here blocks:
//!
//! - The *turn* says that a worker is fetching, so that the others can wait for it. It's only a
//!   hint, and it expires.
//! - The contents are guarded by a seqlock. The *edition* is odd during a write, and a reader
//!   discards what it has copied if the edition has changed. A worker that dies during a write
//!   leaves the edition odd, and from then on every worker fetches for itself.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use proto::types::time::BootTime;

const WORD: usize = size_of::<usize>();

/// A message in memory that the workers of a team share.
#[derive(Clone, Copy)]
#[doc(hidden)]
#[allow(missing_debug_implementations, reason = "the contents may be credentials")]
pub struct Bulletin<'a> {
    edition: &'a AtomicUsize,
    /// When the current turn expires, in whole seconds of boot time. 0 if it's nobody's turn.
    turn_ends: &'a AtomicUsize,
    /// The length of the contents in bytes.
    length: &'a AtomicUsize,
    contents: &'a [AtomicUsize],
}

/// A worker's turn to fetch. Dropping it ends the turn.
#[derive(Debug)]
#[doc(hidden)]
pub struct Turn<'a> {
    turn_ends: &'a AtomicUsize,
    own_end: usize,
}

impl<'a> Bulletin<'a> {
    /// Returns how many words of memory a bulletin needs for up to `bytes` of contents.
    pub const fn words_for(bytes: usize) -> usize {
        3 + bytes.div_ceil(WORD)
    }

    /// Returns the bulletin in `words`, which must initially be zeros.
    ///
    /// # Panics
    /// Panics if there are fewer words than an empty bulletin [needs](Self::words_for).
    pub fn new(words: &'a [AtomicUsize]) -> Self {
        Self { edition: &words[0], turn_ends: &words[1], length: &words[2], contents: &words[3..] }
    }

    /// Returns the number of the latest complete edition, or 0 if there is none.
    pub fn edition(self) -> usize {
        self.edition.load(SeqCst) & !1
    }

    /// Replaces the contents, and returns the new edition. Does nothing and returns `None` if
    /// `bytes` don't fit, or if another worker is writing.
    pub fn publish(self, bytes: &[u8]) -> Option<usize> {
        let words = self.contents.get(..bytes.len().div_ceil(WORD))?;
        let before = self.edition();
        self.edition.compare_exchange(before, before + 1, SeqCst, SeqCst).ok()?;

        for (word, chunk) in words.iter().zip(bytes.chunks(WORD)) {
            let mut padded = [0; WORD];
            padded[..chunk.len()].copy_from_slice(chunk);
            word.store(usize::from_ne_bytes(padded), SeqCst);
        }
        self.length.store(bytes.len(), SeqCst);
        self.edition.store(before + 2, SeqCst);
        Some(before + 2)
    }

    /// Returns the latest edition and its contents, if it's newer than `known`.
    pub fn read_after(self, known: usize) -> Option<(usize, Vec<u8>)> {
        let edition = self.edition();
        if edition <= known {
            return None;
        }
        let length = self.length.load(SeqCst);
        let words = self.contents.iter().map(|word| word.load(SeqCst));
        let bytes = words.flat_map(usize::to_ne_bytes).take(length).collect();
        (self.edition.load(SeqCst) == edition).then_some((edition, bytes))
    }

    /// Whether it's some worker's turn.
    pub fn is_being_fetched(self, now: BootTime) -> bool {
        self.turn_ends.load(SeqCst) > seconds(now)
    }

    /// Takes the turn for about `ttl`, unless another worker has it.
    pub fn try_take_turn(self, now: BootTime, ttl: Duration) -> Option<Turn<'a>> {
        let own_end = seconds(now.plus(ttl));
        let take = |end| (end <= seconds(now)).then_some(own_end);
        self.turn_ends.try_update(SeqCst, SeqCst, take).ok()?;
        Some(Turn { turn_ends: self.turn_ends, own_end })
    }
}

impl Turn<'_> {
    /// Makes the turn last until `end`, unless another worker has taken it over.
    pub(super) fn extend(&mut self, end: BootTime) {
        if self.turn_ends.compare_exchange(self.own_end, seconds(end), SeqCst, SeqCst).is_ok() {
            self.own_end = seconds(end);
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let _ = self.turn_ends.compare_exchange(self.own_end, 0, SeqCst, SeqCst);
    }
}

fn seconds(time: BootTime) -> usize {
    usize::try_from(time.since_origin().as_secs()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(5);

    fn memory(bytes: usize) -> Vec<AtomicUsize> {
        (0..Bulletin::words_for(bytes)).map(|_| AtomicUsize::new(0)).collect()
    }

    #[test]
    fn reader_gets_only_a_newer_edition() {
        let memory = memory(16);
        let bulletin = Bulletin::new(&memory);
        assert_eq!(bulletin.read_after(0), None);

        let first = bulletin.publish(b"eleven byte").unwrap();
        assert_eq!(bulletin.read_after(0), Some((first, b"eleven byte".to_vec())));
        assert_eq!(bulletin.publish(&[0; 17]), None);
        assert_eq!(bulletin.read_after(first), None);

        let second = bulletin.publish(b"a").unwrap();
        assert_eq!(bulletin.read_after(first), Some((second, b"a".to_vec())));
    }

    #[test]
    fn unfinished_write_is_neither_read_nor_joined() {
        let memory = memory(8);
        let bulletin = Bulletin::new(&memory);
        bulletin.publish(b"old").unwrap();
        bulletin.edition.fetch_add(1, SeqCst);

        assert_eq!(bulletin.read_after(0), None);
        assert_eq!(bulletin.publish(b"new"), None);
    }

    #[test]
    fn turn_passes_on_when_it_ends_or_expires() {
        let memory = memory(0);
        let bulletin = Bulletin::new(&memory);
        let (now, later) = (BootTime::default(), BootTime::new(TTL));
        drop(bulletin.try_take_turn(now, TTL).unwrap());

        let frozen = bulletin.try_take_turn(now, TTL).unwrap();
        assert!(bulletin.try_take_turn(now, TTL).is_none());
        let _successor = bulletin.try_take_turn(later, TTL).unwrap();
        drop(frozen);
        assert!(bulletin.is_being_fetched(later));
    }
}

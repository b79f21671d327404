//! Operation ids, which double as a logical clock.

/// Identifies one operation on a record: an acquisition, a guard's operation, a release or an
/// update. A guard is identified by the id of the acquisition that created it.
///
/// A machine issues ids in increasing order, so they also order events. This matters because a
/// response may only answer operations that already existed when its request was sent. Timestamps
/// can't decide that, since two events can have the same timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(u64);

impl OpId {
    /// The first id that a machine issues. Every request is sent after it.
    pub(super) const FIRST: Self = Self(1);
    /// An id greater than any that a machine will issue.
    pub(super) const LAST: Self = Self(u64::MAX);

    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

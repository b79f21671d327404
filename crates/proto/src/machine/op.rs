//! Ids of operations, which double as a logical clock.

/// Identifies one operation on a record: an acquisition, an operation of a guard, a release or an
/// update. A guard keeps the id of the acquisition that created it.
///
/// A machine issues its ids in rising order, so they also say what happened before what. That
/// matters because a response may only answer operations that existed when its request was sent.
/// Timestamps could not decide this, since two events can have the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(u64);

impl OpId {
    /// The first id that a machine issues. Every request is sent after it.
    pub(super) const FIRST: Self = Self(1);
    /// An id after all that a machine will ever issue.
    pub(super) const LAST: Self = Self(u64::MAX);

    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

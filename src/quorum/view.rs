//! Combines the records on a quorum's stores (its *members*) into one view, for inspection and
//! error messages.
//!
//! The records are read at different times, and a minority may show a contender that is about to
//! lose its round. We therefore report a state only if a majority agrees on it.

use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;
use serde::ser::{Serialize, SerializeStruct, Serializer};

use crate::inspect::{HolderInfo, LockInfo, LockState};

/// The state of a quorum lock across its stores. Each store's record is read at a different moment.
#[derive(Debug, serde::Serialize)]
#[non_exhaustive]
pub struct QuorumInfo {
    /// The lock's name.
    pub name: String,
    /// The state that a majority of the stores agrees on.
    ///
    /// - [`Held`](LockState::Held) if one acquisition holds the lock on a majority.
    /// - [`Free`](LockState::Free) if the lock is free, never used or expired on a majority.
    /// - `None` otherwise, as can happen during an acquisition or release, or after a crash.
    pub state: Option<LockState>,
    /// The holder of a majority, as recorded on one of those stores. Its entry ids differ between
    /// stores, but share their first half.
    pub holder: Option<HolderInfo>,
    /// The highest token on any store that responded.
    pub token: Option<FencingToken>,
    /// The result for each store, in the order given to
    /// [`Quorum::new`](crate::quorum::Quorum::new).
    pub members: Vec<QuorumMember>,
}

/// The record of a quorum lock on one store.
#[derive(Debug)]
#[non_exhaustive]
pub struct QuorumMember {
    /// The store's URL without options and credentials.
    pub url: String,
    /// The record, or the error from reading it. In JSON, the record is `lock` and the error's
    /// message is `problem`.
    pub result: Result<LockInfo>,
}

impl Serialize for QuorumMember {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let problem = self.result.as_ref().err().map(|error| error.without_hint());

        let mut member = serializer.serialize_struct("QuorumMember", 3)?;
        member.serialize_field("url", &self.url)?;
        member.serialize_field("lock", &self.result.as_ref().ok())?;
        member.serialize_field("problem", &problem)?;
        member.end()
    }
}

impl QuorumInfo {
    /// # Errors
    /// Fails if fewer than `majority` members responded.
    pub(super) fn from_members(
        name: &str,
        members: Vec<QuorumMember>,
        majority: usize,
    ) -> Result<Self> {
        let infos: Vec<_> =
            members.iter().filter_map(|member| member.result.as_ref().ok()).collect();
        if infos.len() < majority {
            let answered = infos.len();
            let stores = members.len();
            let failures = members.into_iter().filter_map(|member| member.result.err());
            return Err(no_majority(answered, stores, failures.collect()));
        }

        let holder = match front_runner(infos.iter().copied()) {
            Some(FrontRunner { holder, votes }) if votes >= majority => Some(holder.clone()),
            _ => None,
        };
        let free = infos.iter().filter(|info| is_free(info.state)).count();
        let state = match holder {
            Some(_) => Some(LockState::Held),
            None if free >= majority => Some(LockState::Free),
            None => None,
        };
        let token = infos.iter().filter_map(|info| info.token).max();
        Ok(Self { name: name.to_owned(), state, holder, token, members })
    }
}

/// Returns a record that shows the most common holder, or the first record if none is held.
pub(super) fn most_common_holder(infos: &[LockInfo]) -> Option<&LockInfo> {
    let Some(FrontRunner { holder, .. }) = front_runner(infos) else { return infos.first() };
    infos.iter().find(|info| info.holders.first().is_some_and(|first| first.id == holder.id))
}

/// The acquisition that holds the most members.
struct FrontRunner<'a> {
    /// The acquisition's entry in one of the records.
    holder: &'a HolderInfo,
    votes: usize,
}

fn front_runner<'a>(infos: impl IntoIterator<Item = &'a LockInfo>) -> Option<FrontRunner<'a>> {
    let held = infos.into_iter().filter(|info| info.state == LockState::Held);
    let holders: Vec<_> = held.filter_map(|info| info.holders.first()).collect();

    // Compare ids rather than tokens, because two contenders may have proposed the same token.
    let candidates = holders.iter().map(|&holder| FrontRunner {
        holder,
        votes: holders.iter().filter(|other| other.id.is_of_same_acquisition(holder.id)).count(),
    });
    // Reverse the order so that the first candidate wins a tie: `max_by_key` picks the last.
    candidates.rev().max_by_key(|candidate| candidate.votes)
}

fn is_free(state: LockState) -> bool {
    matches!(state, LockState::Absent | LockState::Free | LockState::Expired)
}

/// Builds the error for a quorum in which only `answered` out of `stores` stores responded.
pub(super) fn no_majority(answered: usize, stores: usize, failures: Vec<Error>) -> Error {
    // If all failures have the same kind, keep it so that the caller can act on it. For example, a
    // waiter doesn't retry if every store denies access.
    let mut kinds = failures.iter().map(Error::kind);
    let first = kinds.next().unwrap_or(ErrorKind::Unavailable);
    let kind = if kinds.all(|kind| kind == first) { first } else { ErrorKind::Unavailable };

    let causes: Vec<_> = failures.iter().map(|failure| format!("{failure:?}")).collect();
    let message = format!(
        "no majority of the quorum: {answered} of {stores} stores responded, {} failed, and {} are \
         needed",
        failures.len(),
        stores / 2 + 1
    );
    Error::new(kind, message).caused_by(causes.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(result: Result<LockInfo>) -> QuorumMember {
        QuorumMember { url: "memory:///".to_owned(), result }
    }

    fn error(kind: ErrorKind) -> Error {
        Error::new(kind, "failed")
    }

    #[test]
    fn lock_is_free_if_a_majority_has_no_record() {
        let absent = || member(Ok(LockInfo::absent("x")));
        let members = vec![absent(), member(Err(error(ErrorKind::Unavailable))), absent()];
        assert_eq!(QuorumInfo::from_members("x", members, 2).unwrap().state, Some(LockState::Free));
    }

    #[test]
    fn failures_keep_their_kind_only_if_all_are_alike() {
        let denied = || error(ErrorKind::PermissionDenied);
        assert_eq!(no_majority(1, 3, vec![denied(), denied()]).kind(), ErrorKind::PermissionDenied);

        let mixed = vec![denied(), error(ErrorKind::UnfitStore)];
        assert_eq!(no_majority(1, 3, mixed).kind(), ErrorKind::Unavailable);
    }
}

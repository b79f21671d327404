//! The state of a quorum lock, for readers.

use crate::inspect::{HolderInfo, LockInfo, LockState};
use crate::quorum::no_majority;
use crate::types::error::Result;
use crate::types::token::FencingToken;

/// The records of a quorum lock, each at the time of its read.
#[derive(Debug)]
#[non_exhaustive]
pub struct QuorumInfo {
    /// The lock's name.
    pub name: String,
    /// [`Held`](LockState::Held) if one acquisition holds the lock at a majority. [`Free`](LockState::Free)
    /// if a majority is free, was never used, or has expired entries. `None` without such a majority: during
    /// an acquisition or a release, or after a crash.
    pub state: Option<LockState>,
    /// The holder at a majority, as one store shows it. Entries of one acquisition share the first half of
    /// their ids.
    pub holder: Option<HolderInfo>,
    /// The highest token that the answers show.
    pub token: Option<FencingToken>,
    /// Each store, in the order of [`Quorum::new`](crate::Quorum::new).
    pub members: Vec<QuorumMember>,
}

/// The record of a quorum lock on one store.
#[derive(Debug)]
#[non_exhaustive]
pub struct QuorumMember {
    /// The store's URL without options and credentials.
    pub url: String,
    /// The record, or the error of its read.
    pub answer: Result<LockInfo>,
}

impl QuorumInfo {
    /// # Errors
    /// No majority has answered.
    pub(super) fn of(name: &str, members: Vec<QuorumMember>, majority: usize) -> Result<Self> {
        let infos: Vec<_> =
            members.iter().filter_map(|member| member.answer.as_ref().ok()).collect();
        if infos.len() < majority {
            let (answered, stores) = (infos.len(), members.len());
            let failures = members.into_iter().filter_map(|member| member.answer.err());
            return Err(no_majority(answered, stores, failures.collect()));
        }
        let (votes, holder) = leading(infos.iter().copied());
        let holder = holder.filter(|_| votes >= majority).cloned();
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

/// A record with the most common holder, or else the first record.
pub(super) fn majority_view(infos: &[LockInfo]) -> Option<&LockInfo> {
    let leader = leading(infos).1.map(|holder| holder.id);
    let is_leaders =
        |info: &&LockInfo| info.holders.first().is_some_and(|holder| Some(holder.id) == leader);
    infos.iter().find(is_leaders).or(infos.first())
}

/// The acquisition in most records, and their number. Tokens do not identify acquisitions: two failed ones
/// may have proposed the same.
fn leading<'a>(infos: impl IntoIterator<Item = &'a LockInfo>) -> (usize, Option<&'a HolderInfo>) {
    let held = infos.into_iter().filter(|info| info.state == LockState::Held);
    let holders: Vec<_> = held.filter_map(|info| info.holders.first()).collect();
    let votes =
        |of: &HolderInfo| holders.iter().filter(|h| h.id.is_of_same_acquisition(of.id)).count();
    // Reversed, so that the first one wins a tie.
    let leader = holders.iter().copied().rev().max_by_key(|holder| votes(holder));
    (leader.map_or(0, votes), leader)
}

fn is_free(state: LockState) -> bool {
    matches!(state, LockState::Absent | LockState::Free | LockState::Expired)
}

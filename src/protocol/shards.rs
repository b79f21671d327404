//! Decisions about shards: who works on which, and who gives some up.
//!
//! The members of a group hold one record together, each under a session of its own. The record's payload
//! assigns every shard to a member. So a shard is held exactly as long as its member's session, like a lock
//! under a session.
//!
//! **Invariants.** A shard has at most one member. Only its member gives it up; after the end of that session,
//! any member may assign it again. Each assignment has a larger token than the one before.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::protocol::admission::grant_waiters;
use crate::record::{EndReason, Payload, Record};
use crate::types::error::Result;
use crate::types::holder::HolderId;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The largest number of shards of a group.
pub const MAX_SHARDS: u32 = 4096;
/// The largest number of grants before those of each member are merged. So the largest group fits into a record.
const MAX_GRANTS: usize = 256;

/// The shards of a group, and their members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The number of shards. They are numbered from 0.
    pub count: u32,
    /// Shards that were assigned together.
    pub grants: Vec<ShardGrant>,
    /// Members that finish their shards and get no more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<HolderId>,
    /// Members that have missed a renewal. Their shards may soon be free, so all others watch them and read more
    /// often. They get no more shards, which would then have to wait for the end of their sessions too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<HolderId>,
}

/// What the member that writes an assignment does with its own shards.
#[derive(Clone, Copy, Debug)]
pub struct MemberChanges<'a> {
    /// The member.
    pub member: HolderId,
    /// The shards that it gives up.
    pub finished: &'a BTreeSet<u32>,
    /// Whether it leaves the group.
    pub leaves: bool,
    /// The members that it has just found to have missed a renewal.
    pub silent: &'a [HolderId],
}

/// Shards that a member got by one write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardGrant {
    /// The member, by its entry among the holders.
    pub member: HolderId,
    /// The fencing token of these shards.
    pub token: FencingToken,
    /// The numbers of the shards.
    pub shards: Vec<u32>,
}

impl Assignment {
    /// `count` shards without members.
    pub fn new(count: u32) -> Self {
        Self { count, ..Self::default() }
    }

    /// The assignment in a group's record, if there is one.
    pub fn on_record(record: &Record) -> Option<Self> {
        record.payload.as_ref()?.deserialize().ok()
    }

    /// The shards of `member`, with their tokens.
    pub fn shards_of(&self, member: HolderId) -> BTreeMap<u32, FencingToken> {
        let own = self.grants.iter().filter(|grant| grant.member == member);
        own.flat_map(|grant| grant.shards.iter().map(|shard| (*shard, grant.token))).collect()
    }

    /// The number of shards that the member at `place` of `members` should have. The first ones have one more,
    /// if the shards cannot be divided equally.
    fn share(&self, place: usize, members: usize) -> usize {
        let (count, members) = (self.count as usize, members.max(1));
        count / members + usize::from(place < count % members)
    }

    /// The shards that `member` should give up, so that every one of `members` has its share. The ones that it
    /// got last come first.
    pub fn surplus(&self, member: HolderId, members: &[HolderId]) -> Vec<u32> {
        let staying = self.staying(members);
        let Some(place) = staying.iter().position(|other| *other == member) else {
            return Vec::new();
        };
        let mut own: Vec<_> =
            self.shards_of(member).into_iter().map(|(shard, token)| (token, shard)).collect();
        own.sort_unstable();
        own.drain(..own.len().min(self.share(place, staying.len())));
        own.into_iter().rev().map(|(_, shard)| shard).collect()
    }

    /// Whether `member` should get more shards, once others give them up.
    pub fn lacks_shards(&self, member: HolderId, members: &[HolderId]) -> bool {
        let staying = self.staying(members);
        let place = staying.iter().position(|other| *other == member);
        place.is_some_and(|place| self.shards_of(member).len() < self.share(place, staying.len()))
    }

    /// The next assignment, as one member writes it. The shards that it has `finished` become free, and so do those
    /// of others than `members`. Free shards go to members that have fewer than their share, under `token`. `None` if
    /// nothing changes.
    pub fn rebalanced(
        &self,
        members: &[HolderId],
        own: MemberChanges<'_>,
        token: FencingToken,
    ) -> Option<Self> {
        let mut next = self.clone();
        if own.leaves && !next.leaving.contains(&own.member) {
            next.leaving.push(own.member);
        }
        next.leaving.retain(|member| members.contains(member));
        for member in own.silent {
            if !next.silent.contains(member) {
                next.silent.push(*member);
            }
        }
        // Only a member itself withdraws the report. Watchers with older knowledge would otherwise undo each other.
        next.silent.retain(|member| members.contains(member) && *member != own.member);
        next.grants.retain(|grant| members.contains(&grant.member));
        for grant in next.grants.iter_mut().filter(|grant| grant.member == own.member) {
            grant.shards.retain(|shard| !own.finished.contains(shard));
        }
        let taken: BTreeSet<_> =
            next.grants.iter().flat_map(|grant| grant.shards.iter().copied()).collect();
        let mut free = (0..self.count).filter(|shard| !taken.contains(shard));
        let staying = next.staying(members);
        for (place, member) in staying.iter().enumerate() {
            let missing =
                self.share(place, staying.len()).saturating_sub(next.shards_of(*member).len());
            let shards: Vec<_> = free.by_ref().take(missing).collect();
            next.grants.push(ShardGrant { member: *member, token, shards });
        }
        next.grants.retain(|grant| !grant.shards.is_empty());
        if next.grants.len() > MAX_GRANTS {
            next.merge();
        }
        (next != *self).then_some(next)
    }

    /// The members that neither leave nor are silent, in the order in which they joined.
    fn staying(&self, members: &[HolderId]) -> Vec<HolderId> {
        let stays =
            |member: &HolderId| !self.leaving.contains(member) && !self.silent.contains(member);
        members.iter().copied().filter(stays).collect()
    }

    /// Leaves one grant for each member, under its highest token. A member works on with the token that it got, and
    /// the next one gets a larger one than either.
    fn merge(&mut self) {
        let mut merged = BTreeMap::<HolderId, ShardGrant>::new();
        for grant in std::mem::take(&mut self.grants) {
            let of = merged
                .entry(grant.member)
                .or_insert_with(|| ShardGrant { shards: Vec::new(), ..grant.clone() });
            of.token = of.token.max(grant.token);
            of.shards.extend(grant.shards);
        }
        self.grants = merged.into_values().collect();
    }
}

/// The group's record with another assignment, and without the members that `ended`. A member whose session has not
/// ended may only remove itself.
///
/// # Errors
/// The assignment is too large for a record.
pub fn assign(
    found: &Record,
    next: &Assignment,
    ended: &BTreeMap<HolderId, EndReason>,
    now: WallTime,
) -> Result<Record> {
    let mut record = found.clone();
    record.push_history(|lease| ended.get(&lease.id).cloned(), now);
    record.token = found.token.next();
    record.payload = Some(Payload::result_of(next)?);
    grant_waiters(&mut record, now);
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::token;

    fn members(numbers: impl IntoIterator<Item = u128>) -> Vec<HolderId> {
        numbers.into_iter().map(HolderId::from_random).collect()
    }

    const NOTHING: MemberChanges<'_> = MemberChanges {
        member: HolderId::from_random(0),
        finished: &BTreeSet::new(),
        leaves: false,
        silent: &[],
    };

    fn finished(member: HolderId, finished: &BTreeSet<u32>) -> MemberChanges<'_> {
        MemberChanges { member, finished, leaves: false, silent: &[] }
    }

    fn sizes(assignment: &Assignment, members: &[HolderId]) -> Vec<usize> {
        members.iter().map(|member| assignment.shards_of(*member).len()).collect()
    }

    /// Every member gives up its surplus, one after the other.
    fn settled(mut now: Assignment, members: &[HolderId], moves: &mut usize) -> Assignment {
        for (step, member) in (now.grants.len() as u64 + 100..).zip(members) {
            let surplus: BTreeSet<_> = now.surplus(*member, members).into_iter().collect();
            *moves += surplus.len();
            now = now.rebalanced(members, finished(*member, &surplus), token(step)).unwrap_or(now);
        }
        now
    }

    #[test]
    fn shards_spread_evenly_and_move_only_where_they_must() {
        let all = members(1..=7);
        let mut now = Assignment::new(64);
        now = now.rebalanced(&all[..1], NOTHING, token(1)).unwrap();
        assert_eq!(sizes(&now, &all[..1]), [64]);
        for joined in 2..=7 {
            let mut moves = 0;
            now = settled(now, &all[..joined], &mut moves);
            let sizes = sizes(&now, &all[..joined]);
            assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{sizes:?}");
            assert_eq!(sizes.iter().sum::<usize>(), 64);
            assert!(moves <= 64_usize.div_ceil(joined), "{moves} moves for member {joined}");
            assert_eq!(now.rebalanced(&all[..joined], NOTHING, token(999)), None);
        }
        // The first and the last one die. Only their shards move at once.
        let left = &all[1..6];
        let before: Vec<_> = left.iter().map(|member| now.shards_of(*member)).collect();
        now = now.rebalanced(left, NOTHING, token(500)).unwrap();
        assert_eq!(sizes(&now, left).iter().sum::<usize>(), 64);
        for (member, before) in left.iter().zip(before) {
            let after = now.shards_of(*member);
            assert!(before.iter().all(|(shard, token)| after.get(shard) == Some(token)));
        }
    }

    #[test]
    fn shard_that_moves_gets_a_larger_token() {
        let all = members([1, 2]);
        let first = Assignment::new(3).rebalanced(&all[..1], NOTHING, token(5)).unwrap();
        let surplus = first.surplus(all[0], &all);
        assert_eq!(surplus, [2]);
        let surplus = surplus.into_iter().collect();
        // Only its own member gives a shard up.
        assert_eq!(first.rebalanced(&all[..1], finished(all[1], &surplus), token(6)), None);
        let second = first.rebalanced(&all, finished(all[0], &surplus), token(6)).unwrap();
        assert_eq!(second.shards_of(all[0]), BTreeMap::from([(0, token(5)), (1, token(5))]));
        assert_eq!(second.shards_of(all[1]), BTreeMap::from([(2, token(6))]));
    }

    #[test]
    fn more_members_than_shards_leave_some_without() {
        let all = members(1..=5);
        let now = Assignment::new(3).rebalanced(&all, NOTHING, token(1)).unwrap();
        assert_eq!(sizes(&now, &all), [1, 1, 1, 0, 0]);
        let alone = now.rebalanced(&all[3..], NOTHING, token(2)).unwrap();
        assert_eq!(sizes(&alone, &all), [0, 0, 0, 2, 1]);
    }

    #[test]
    fn member_that_leaves_keeps_its_shards_and_gets_no_more() {
        let all = members([1, 2]);
        let both = Assignment::new(8).rebalanced(&all, NOTHING, token(1)).unwrap();
        let given = BTreeSet::from([0, 1, 2]);
        let leaves = MemberChanges { member: all[0], finished: &given, leaves: true, silent: &[] };
        let next = both.rebalanced(&all, leaves, token(2)).unwrap();
        assert_eq!(sizes(&next, &all), [1, 7]);
        assert!(next.surplus(all[1], &all).is_empty());
        let left = next.rebalanced(&all[1..], NOTHING, token(3)).unwrap();
        assert_eq!((sizes(&left, &all), left.leaving), (vec![0, 8], vec![]));
    }

    #[test]
    fn member_that_missed_a_renewal_is_named_until_it_writes_or_dies() {
        let all = members([1, 2, 3]);
        let calm = Assignment::new(6).rebalanced(&all, NOTHING, token(1)).unwrap();
        let reports = MemberChanges { silent: &all[1..2], ..NOTHING };
        let itself = MemberChanges { member: all[1], ..NOTHING };
        assert_eq!(calm.rebalanced(&all, itself, token(2)), None);
        let alarmed = calm.rebalanced(&all, reports, token(2)).unwrap();
        assert_eq!(alarmed, Assignment { silent: vec![all[1]], ..calm.clone() });
        assert_eq!(alarmed.rebalanced(&all, reports, token(3)), None);
        // Another member knows nothing about it.
        assert_eq!(alarmed.rebalanced(&all, NOTHING, token(3)), None);
        assert_eq!(alarmed.rebalanced(&all, itself, token(3)), Some(calm));
        let left = [all[0], all[2]];
        let settled = alarmed.rebalanced(&left, NOTHING, token(3)).unwrap();
        assert_eq!((settled.silent.len(), sizes(&settled, &left)), (0, vec![3, 3]));
    }

    #[test]
    fn shards_of_a_dead_member_do_not_go_to_a_silent_one() {
        let all = members([1, 2, 3]);
        let calm = Assignment::new(6).rebalanced(&all, NOTHING, token(1)).unwrap();
        let reports = MemberChanges { silent: &all[1..2], ..NOTHING };
        let next = calm.rebalanced(&all[..2], reports, token(2)).unwrap();
        assert_eq!(sizes(&next, &all), [4, 2, 0]);
    }

    #[test]
    fn new_member_lacks_shards_until_others_give_them_up() {
        let all = members([1, 2]);
        let alone = Assignment::new(5).rebalanced(&all[..1], NOTHING, token(1)).unwrap();
        assert!(alone.lacks_shards(all[1], &all) && !alone.lacks_shards(all[0], &all));
        let fair = settled(alone, &all, &mut 0);
        assert!(!all.iter().any(|member| fair.lacks_shards(*member, &all)));
    }

    #[test]
    fn largest_group_fits_into_a_record_however_its_shards_moved() {
        let all = members(1..=128);
        let mut now = Assignment::new(MAX_SHARDS).rebalanced(&all[..1], NOTHING, token(1)).unwrap();
        for (step, joined) in (2..).zip(2..=128) {
            for _ in 0..8 {
                let surplus = now.surplus(all[0], &all[..joined]).into_iter().take(1).collect();
                now = now
                    .rebalanced(&all[..joined], finished(all[0], &surplus), token(step))
                    .unwrap_or(now);
            }
        }
        assert!(now.grants.len() <= MAX_GRANTS + 128);
        assert!(Payload::result_of(&now).is_ok());
        assert_eq!(sizes(&now, &all).iter().sum::<usize>(), MAX_SHARDS as usize);
    }
}

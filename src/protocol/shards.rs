//! Which member of a group works on which shard.
//!
//! A *group* of workers divides numbered *shards* among its *members*. All members hold one record
//! together, like a semaphore, each under its ticket, which is a session. The record's payload is
//! the [`Assignment`]. So a shard is held exactly as long as its member's session, like a lock.
//!
//! There is no coordinator. Any member computes the next assignment and writes it with a
//! compare-and-swap. These rules keep two members from working on one shard:
//!
//! - A shard becomes free only when its own member gives it up, or when that member has left the
//!   record. A member with too many shards first stops working on its
//!   [surplus](Assignment::surplus), and gives it up afterwards.
//! - Only free shards are assigned, and each write assigns them under a new fencing token. So the
//!   tokens of a shard rise.
//!
//! A shard has no history of its own, and most of its holds leave no trace. But if one did not end
//! well, a line in the group's history names the shard, and so does the line of the next good hold.
//! The last line that names a shard therefore tells its next holder whether work may be half done.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::record::{EndReason, Explanation, Payload, Record, SharedHistoryEntry};
use crate::types::error::Result;
use crate::types::holder::HolderId;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The largest number of shards of a group.
pub const MAX_SHARDS: u32 = 4096;
/// The largest number of members of a group, and so the limit of its semaphore. The assignment of
/// many more would not fit into the record's payload.
pub const MAX_WORKERS: u32 = 256;
/// With more grants than this, those of each member are merged. Shards that move one at a time
/// would otherwise need a grant each, and a large group would no longer fit into its record.
const MAX_GRANTS: usize = 256;

/// The shards of a group, and the members that have them. This is the JSON of the group's payload.
///
/// Its methods take the `members` of the group in the order of the record's holders, which is the
/// order in which they joined. All members therefore compute the same shares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The number of shards. They are numbered from 0.
    pub count: u32,
    /// The shards that have a member. Each shard is in at most one grant.
    pub grants: Vec<ShardGrant>,
    /// Members that finish their shards and get no more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<HolderId>,
    /// Members that have missed a renewal, and may be dead.
    ///
    /// They keep their shards, since they may still be working. They get no more, because those too
    /// would be stuck until their sessions expire. All others watch them, and read more often.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<HolderId>,
}

/// Shards that a member got by one write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardGrant {
    /// The member, by the id of its entry among the holders.
    pub member: HolderId,
    /// The fencing token of these shards.
    pub token: FencingToken,
    /// The numbers of the shards.
    pub shards: Vec<u32>,
}

/// What the member that writes the next assignment has to report.
#[derive(Clone, Copy, Debug)]
pub struct MemberChanges<'a> {
    /// The member that writes.
    pub member: HolderId,
    /// The shards on which it has stopped working, and which it gives up.
    pub finished: &'a BTreeSet<u32>,
    /// Whether it is leaving the group.
    pub leaves: bool,
    /// Other members that it has just found to have missed a renewal.
    pub silent: &'a [HolderId],
}

/// A hold of one shard whose work is over.
#[derive(Clone, Debug)]
pub(crate) struct ShardHold {
    /// The id of its guard.
    pub(crate) id: HolderId,
    pub(crate) shard: u32,
    pub(crate) token: FencingToken,
    /// When it began.
    pub(crate) from: WallTime,
    /// `None` if the work has ended well.
    pub(crate) explanation: Option<Explanation>,
}

impl Assignment {
    /// `count` shards without members.
    pub fn new(count: u32) -> Self {
        Self { count, ..Self::default() }
    }

    /// The assignment in a group's record. Returns `None` if the payload is absent or is no
    /// assignment.
    pub fn from_record(record: &Record) -> Option<Self> {
        record.payload.as_ref()?.deserialize().ok()
    }

    /// The shards of `member`, with their tokens.
    pub fn shards_of(&self, member: HolderId) -> BTreeMap<u32, FencingToken> {
        self.grants
            .iter()
            .filter(|grant| grant.member == member)
            .flat_map(|grant| grant.shards.iter().map(|shard| (*shard, grant.token)))
            .collect()
    }

    /// The members among which the shards are divided: those that are neither leaving nor silent.
    fn staying(&self, members: &[HolderId]) -> Vec<HolderId> {
        members
            .iter()
            .copied()
            .filter(|member| !self.leaving.contains(member) && !self.silent.contains(member))
            .collect()
    }

    /// How many shards the member at `index` of the `staying` ones should have.
    ///
    /// If the shards cannot be divided equally, the members that joined first get one more.
    fn share_at(&self, index: usize, staying: &[HolderId]) -> usize {
        debug_assert!(index < staying.len(), "only staying members have a share");
        let count = self.count as usize;
        count / staying.len() + usize::from(index < count % staying.len())
    }

    /// How many shards `member` should have. Returns `None` unless it is one of the staying
    /// members.
    fn share_of(&self, member: HolderId, members: &[HolderId]) -> Option<usize> {
        let staying = self.staying(members);
        let index = staying.iter().position(|other| *other == member)?;
        Some(self.share_at(index, &staying))
    }

    /// The shards that `member` has beyond its share, and should give up. The newest come first, so
    /// that the shards on which it has worked longest do not move.
    ///
    /// A leaving or silent member has no share, and is not asked to give up anything.
    pub fn surplus(&self, member: HolderId, members: &[HolderId]) -> Vec<u32> {
        let Some(share) = self.share_of(member, members) else { return Vec::new() };

        // Tokens rise, so they order the shards by age.
        let mut oldest_first: Vec<_> =
            self.shards_of(member).into_iter().map(|(shard, token)| (token, shard)).collect();
        oldest_first.sort_unstable();
        oldest_first.into_iter().skip(share).rev().map(|(_, shard)| shard).collect()
    }

    /// Whether `member` has less than its share, and so will get shards when others give them up.
    pub fn lacks_shards(&self, member: HolderId, members: &[HolderId]) -> bool {
        self.share_of(member, members).is_some_and(|share| self.shards_of(member).len() < share)
    }

    /// The next assignment, as one member writes it. Returns `None` if nothing would change.
    ///
    /// `members` are those that remain in the record, and `token` is the record's next one.
    pub fn rebalanced(
        &self,
        members: &[HolderId],
        changes: MemberChanges<'_>,
        token: FencingToken,
    ) -> Option<Self> {
        let mut next = self.clone();
        next.update_leaving_and_silent(members, changes);
        next.free_shards(members, changes);
        next.grant_free_shards(members, token);

        // An empty grant would count as a change, and every poll would end in a write.
        next.grants.retain(|grant| !grant.shards.is_empty());
        if next.grants.len() > MAX_GRANTS {
            next.merge_grants();
        }

        (next != *self).then_some(next)
    }

    /// Adds the writer's reports to `leaving` and `silent`, and drops those who are no members.
    fn update_leaving_and_silent(&mut self, members: &[HolderId], changes: MemberChanges<'_>) {
        if changes.leaves && !self.leaving.contains(&changes.member) {
            self.leaving.push(changes.member);
        }
        self.leaving.retain(|member| members.contains(member));

        for member in changes.silent {
            if !self.silent.contains(member) {
                self.silent.push(*member);
            }
        }
        // The writer is evidently alive. Only a silent member itself withdraws the report, because
        // watchers that read its session at different times would keep undoing each other's writes.
        self.silent.retain(|member| members.contains(member) && *member != changes.member);
    }

    /// Frees the shards of those who are no longer members, and those that the writer gives up.
    ///
    /// The surplus of other members stays with them, because they may still be working on it.
    fn free_shards(&mut self, members: &[HolderId], changes: MemberChanges<'_>) {
        self.grants.retain(|grant| members.contains(&grant.member));
        for grant in self.grants.iter_mut().filter(|grant| grant.member == changes.member) {
            grant.shards.retain(|shard| !changes.finished.contains(shard));
        }
    }

    /// Gives free shards to the members that have less than their share, as far as they go round.
    fn grant_free_shards(&mut self, members: &[HolderId], token: FencingToken) {
        let taken: BTreeSet<_> =
            self.grants.iter().flat_map(|grant| grant.shards.iter().copied()).collect();
        let mut free = (0..self.count).filter(|shard| !taken.contains(shard));

        let staying = self.staying(members);
        for (index, &member) in staying.iter().enumerate() {
            let share = self.share_at(index, &staying);
            let missing = share.saturating_sub(self.shards_of(member).len());
            let shards = free.by_ref().take(missing).collect();
            self.grants.push(ShardGrant { member, token, shards });
        }
    }

    /// Leaves one grant for each member, under the highest of its tokens.
    ///
    /// This keeps fencing intact. A member goes on working with the token that it first got for a
    /// shard, and the shard's next member gets a larger token than either.
    fn merge_grants(&mut self) {
        let mut by_member = BTreeMap::<HolderId, ShardGrant>::new();
        for ShardGrant { member, token, shards } in std::mem::take(&mut self.grants) {
            let merged =
                by_member.entry(member).or_insert(ShardGrant { member, token, shards: Vec::new() });
            merged.token = merged.token.max(token);
            merged.shards.extend(shards);
        }
        self.grants = by_member.into_values().collect();
    }
}

/// The group's record with the assignment `next`, and without the members in `ended`.
///
/// The caller may only list itself in `ended`, and members whose sessions have ended. Any other
/// member might still work on the shards that `next` gives away.
///
/// # Errors
/// The assignment is too large for a record.
pub fn assign(
    current: &Record,
    next: &Assignment,
    ended: &BTreeMap<HolderId, EndReason>,
    now: WallTime,
) -> Result<Record> {
    let mut record = current.clone();
    record.move_holders_to_history(|entry| ended.get(&entry.id).cloned(), now);
    // This issues the token under which `next` grants its shards, so that no later write reuses it.
    record.token = current.token.next();
    // A large group needs more than a user's payload may have, so it gets the limit of a result.
    record.payload = Some(Payload::result_of(next)?);
    Ok(record)
}

/// The hold of `shard` that its next holder has to hear of, if the history has one.
pub(crate) fn previous_hold(record: &Record, shard: u32) -> Option<&SharedHistoryEntry> {
    record.history.iter().rfind(|hold| hold.shards.contains(&shard))
}

/// Names in the history the shards that `assignment` still gives to members that have crashed, or
/// were broken or shut down. Whoever removed those members may have known nothing of shards.
pub(crate) fn note_orphaned_shards(record: &mut Record, assignment: &Assignment) {
    for line in &mut record.history {
        if !line.ended.may_be_half_done() {
            continue;
        }
        let shards: Vec<_> = assignment.shards_of(line.id).into_keys().collect();
        if !shards.is_empty() {
            let mut hold = SharedHistoryEntry::deref(line).clone();
            hold.shards = shards;
            *line = hold.into();
        }
    }
}

/// Adds to the history those `holds` of `member` that the next holders have to hear of.
///
/// Holds that have ended in the same way share a line, because a worker with hundreds of shards
/// would otherwise push its own lines out of the history.
pub(crate) fn note_holds(
    record: &mut Record,
    member: HolderId,
    holds: &[ShardHold],
    now: WallTime,
) {
    let Some(entry) = record.entry(member).cloned() else { return };
    let follows_trouble =
        |shard| previous_hold(record, shard).is_some_and(|hold| hold.ended.may_be_half_done());
    let mut left: Vec<_> = holds
        .iter()
        .filter(|hold| hold.explanation.is_some() || follows_trouble(hold.shard))
        .collect();

    while let Some(&first) = left.first() {
        let alike = left.extract_if(.., |hold| hold.explanation == first.explanation);
        let mut line = entry.clone().into_history_entry(EndReason::Released, now);
        line.id = first.id;
        line.token = first.token;
        line.from = first.from;
        line.shards = alike.map(|hold| hold.shard).collect();
        if let Some(explanation) = &first.explanation {
            line.explain(explanation.clone());
        }

        // An earlier attempt of this write may have been applied without our knowing.
        if record.history_entry(line.id).is_none() {
            record.add_to_history(line);
        }
    }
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
    fn longest_assignment_fits_into_a_record() {
        let all = members(1..=MAX_WORKERS.into());
        let even =
            Assignment::new(MAX_SHARDS).rebalanced(&all, NOTHING, FencingToken::LAST).unwrap();
        assert!(even.grants.len() >= MAX_GRANTS, "no assignment has more grants");

        let longest = Assignment { leaving: all.clone(), silent: all, ..even };
        assert!(Payload::result_of(&longest).is_ok());
    }

    #[test]
    #[ignore = "slow"]
    fn large_group_fits_into_a_record_however_its_shards_moved() {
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

//! Mutants of shared locks, lock sets, fenced objects and quorums.

use super::Mutant;
use crate::check::Check::{Rust, Simulation};
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "several-locks-need-one",
        mistake: "a guard of several locks is held while one of them is held",
        caught_by: Simulation,
        edits: &[replace(
            "src/lock/lock_all.rs",
            "self.guards.iter().all(LockGuard::is_held)",
            "self.guards.iter().any(LockGuard::is_held)",
        )],
    },
    Mutant {
        name: "claim-skipped",
        mistake: "a holder reads an object for an update without writing its token first",
        caught_by: Simulation,
        edits: &[replace(
            "src/fencing/fence.rs",
            "Claim::Write(metadata) => «metadata»,",
            "match current {
                Some(object) => return Ok(self.claimed(path, object)),
                None => metadata,
            }",
        )],
    },
    Mutant {
        name: "no-padding",
        mistake: "a claim changes only metadata although ETags are digests of bodies",
        caught_by: Simulation,
        edits: &[replace(
            "src/storage/objects.rs",
            "let needs_padding = «self.padding != Padding::Unneeded»",
            "false",
        )],
    },
    Mutant {
        name: "write-ids-ignored",
        mistake: "a write that landed and was overwritten counts as refused",
        caught_by: Rust(
            "it",
            "primitives::fencing::put_before_a_later_claim_succeeds_only_if_it_was_applied",
        ),
        edits: &[replace(
            "crates/proto/src/protocol/fencing.rs",
            "listed.contains(&write_id)",
            "false",
        )],
    },
    Mutant {
        name: "gap-in-write-ids-ignored",
        mistake: "a write whose id has dropped out counts as refused",
        caught_by: Rust("it", "primitives::fencing::put_before_many_later_writes_is_unconfirmed"),
        edits: &[replace("crates/proto/src/protocol/fencing.rs", "take(«limit - 1»)", "limit")],
    },
    Mutant {
        name: "first-write-id-dropped",
        mistake: "the creator of an object is told that it already exists",
        caught_by: Rust(
            "it",
            "primitives::fencing::put_new_before_many_later_writes_succeeds_only_if_it_was_applied",
        ),
        edits: &[replace(
            "crates/proto/src/protocol/fencing.rs",
            "write_ids.remove(limit - 1)",
            "write_ids.remove(limit)",
        )],
    },
    Mutant {
        name: "permits-not-counted",
        mistake: "a semaphore does not count its permits",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/record/document.rs",
            "self.permits_held() + u64::from(permits) <= u64::from(self.limit)",
            "self.permits_held() + u64::from(permits) > 0",
        )],
    },
    Mutant {
        name: "writers-beside-readers",
        mistake: "a writer enters while readers hold the lock",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/record/document.rs",
            "Mode::Exclusive => «self.holders.is_empty()»,",
            "self.holders.iter().all(|entry| entry.mode == Mode::Shared)",
        )],
    },
    Mutant {
        name: "downgrade-not-recorded",
        mistake: "a downgraded writer stays a writer on record",
        caught_by: Simulation,
        edits: &[skip("crates/proto/src/protocol/lock.rs", "entry.mode = Mode::Shared")],
    },
    Mutant {
        name: "quorum-without-read-phase",
        mistake: "a contender proposes a token to the members without reading them",
        caught_by: Simulation,
        edits: &[replace(
            "src/quorum/round.rs",
            "reported.chain(remembered).max()",
            "remembered.max()",
        )],
    },
    Mutant {
        name: "quorum-votes-for-any-token",
        mistake: "a member votes for a token although it has issued that one or a larger one",
        caught_by: Simulation,
        edits: &[
            replace(
                "crates/proto/src/machine/acquire/decide/mod.rs",
                "_ => «lock::acquire(current, &evidence, &params)»",
                "match request.role {
                    Role::Vote(token) => join(current, &evidence, &params, token.next()),
                    _ => lock::acquire(current, &evidence, &params),
                }",
            ),
            replace(
                "crates/proto/src/machine/acquire/decide/mod.rs",
                "!is_vote(&record, proposed)",
                "false",
            ),
        ],
    },
    Mutant {
        name: "quorum-of-a-minority",
        mistake: "a quorum lock needs no majority of its members",
        caught_by: Simulation,
        edits: &[replace(
            "src/quorum/mod.rs",
            "«self.members.len() / 2 + 1»\n",
            "self.members.len() / 2",
        )],
    },
    Mutant {
        name: "quorum-lease-needs-one",
        mistake: "a quorum lease lasts while one member has it",
        caught_by: Rust(
            "it",
            "primitives::quorum::lease_without_a_majority_is_lost_before_the_takeover",
        ),
        edits: &[
            replace(
                "src/lease/state/members.rs",
                "self.live.len() < self.needed",
                "self.live.is_empty()",
            ),
            replace(
                "src/lease/state/members.rs",
                "[..«self.needed»]",
                "self.needed.min(self.validities.len())",
            ),
            replace("src/lease/state/lease_state.rs", "open.count() < «members.needed()»", "1"),
        ],
    },
    Mutant {
        name: "quorum-votes-kept",
        mistake: "a contender without a majority keeps its votes",
        caught_by: Simulation,
        edits: &[replace(
            "src/quorum/acquire.rs",
            "self.abandon(minority).await",
            "std::mem::forget(minority)",
        )],
    },
];

//! Mutants of the hand-off, which passes a lock to the next task in the same process.

use super::Mutant;
use crate::check::Check::{Rust, Simulation, Unit};
use crate::edit::{declare, insert, replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "token-not-advanced-by-handoff",
        mistake: "a hand-off inside a process keeps the token",
        caught_by: Simulation,
        edits: &[skip(
            "crates/proto/src/protocol/admission/handoff.rs",
            "self.last_token = self.last_token.next()",
        )],
    },
    Mutant {
        name: "tokens-not-reserved",
        mistake: "a hand-off uses a token that no write has reserved",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/protocol/admission/handoff.rs",
            "if «self.last_token >= self.reserved» {",
            "false",
        )],
    },
    Mutant {
        name: "failed-reservation-believed",
        mistake: "a hand-off uses tokens although the write that reserves them has failed",
        caught_by: Simulation,
        edits: &[
            insert(
                "crates/proto/src/machine/leases/mod.rs",
                "lease.on_write_failed(mutation, error, cx.now.boot, outbox);",
                "if let Mutation::ReserveTokens { .. } = mutation {
                    lease.on_tokens_reserved(&write.record);
                    continue;
                }",
            ),
            declare(
                "crates/proto/src/machine/leases/held.rs",
                "fn on_tokens_reserved(",
                "pub(super)",
            ),
            replace(
                "crates/proto/src/machine/leases/held.rs",
                "«!self.entry.has_ambiguous_renewal»;",
                "true",
            ),
        ],
    },
    Mutant {
        name: "endless-handoffs",
        mistake: "a process does not release a lock while it has waiters of its own",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/protocol/admission/handoff.rs",
            ">= «batch_time»;",
            "batch_time * 1000",
        )],
    },
    Mutant {
        name: "handoff-after-loss",
        mistake: "a process hands off a lost lease",
        caught_by: Unit("crates/proto/src/lib.rs", "machine::tests::lost_lease_is_not_handed_off"),
        edits: &[
            insert(
                "crates/proto/src/machine/leases/mod.rs",
                "return self.abandon(index, Err(reason.into()), outbox, cx);",
                "if lease.hands_off_to(lease.config()) && !lease.is_releasing() {
                    lease.begin_release(outbox.next_op(), ReleaseKind::Release);
                    return None;
                }",
            ),
            replace("crates/proto/src/machine/leases/held.rs", "&& «self.is_healthy(cx)»", "true"),
        ],
    },
    Mutant {
        name: "lease-restarted-by-handoff",
        mistake: "a hand-off restarts the lease",
        caught_by: Rust("it", "primitives::handoff::handoff_keeps_the_deadline"),
        edits: &[
            insert(
                "crates/proto/src/machine/mod.rs",
                "lease.hand_off(waiter.op,",
                "lease.valid_from = cx.now;",
            ),
            declare(
                "crates/proto/src/machine/leases/held.rs",
                "\n    «valid_from»: ClockReading,",
                "pub(crate)",
            ),
        ],
    },
    Mutant {
        name: "queue-misses-loss",
        mistake: "the waiters in a process do not learn that their shared lease is lost",
        caught_by: Simulation,
        edits: &[
            declare(
                "crates/proto/src/machine/leases/mod.rs",
                "leases: Vec<HeldLease>,",
                "pub(super) ignores_losses: bool,",
            ),
            insert(
                "crates/proto/src/machine/mod.rs",
                "let cleanup = self.leases.advance(",
                "self.leases.ignores_losses = !self.handoff.is_empty();",
            ),
            replace(
                "crates/proto/src/machine/leases/mod.rs",
                "cx.env.loss(lease.guard())",
                "cx.env.loss(lease.guard()).filter(|_| !self.ignores_losses)",
            ),
        ],
    },
    Mutant {
        name: "failure-handed-off",
        mistake: "a lease whose work has failed is handed off, so that nobody learns of the failure",
        caught_by: Rust("it", "primitives::outcomes::failure_is_not_lost_in_a_hand_off"),
        edits: &[replace(
            "crates/proto/src/machine/leases/held.rs",
            "ReleaseKind::Explained(_) => «false»",
            "true",
        )],
    },
];

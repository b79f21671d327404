//! Mutants of the code that reads and writes records, and faults in the store itself.

use super::Mutant;
use crate::check::Check::{FaultyStore, Rust, Simulation, Unit};
use crate::edit::{insert, replace};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "no-read-back",
        mistake: "a refused write counts as another process's write, without a read",
        caught_by: Simulation,
        edits: &[
            replace("src/storage/write/read_back.rs", "record.nonce == nonce", "false"),
            replace(
                "crates/proto/src/machine/leases/held.rs",
                "written.is_same_write(found)",
                "false",
            ),
        ],
    },
    Mutant {
        name: "poll-unchecked",
        mistake: "a store on which no waiter can poll passes the check at first use",
        caught_by: Rust(
            "it",
            "stores::store::store_that_refuses_the_read_of_waiters_is_refused_at_the_first_lock",
        ),
        edits: &[replace("crates/check/src/steps.rs", "depth != Depth::Short", "is_report")],
    },
    Mutant {
        name: "minio-drives-unchecked",
        mistake: "a MinIO that can lose a write passes the check at first use",
        caught_by: Rust(
            "it",
            "stores::minio::old_minio_with_several_drives_is_refused_until_repaired",
        ),
        edits: &[replace(
            "crates/check/src/steps.rs",
            "match «self.write_quorum().await» {",
            "Ok(None)",
        )],
    },
    Mutant {
        name: "minio-pass-believed",
        mistake: "a pass counts although its check didn't look for a faulty MinIO",
        caught_by: Rust("it", "stores::minio::only_a_pass_that_could_be_minios_is_rechecked"),
        edits: &[replace(
            "src/storage/check/cache.rs",
            "may_be_minio && «!is_marked»",
            "!is_marked && false",
        )],
    },
    Mutant {
        name: "nonce-reused",
        mistake: "all writes of an acquisition have the same nonce",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/machine/mod.rs",
            "Nonce::from_random(cx.env.rng().bits())",
            "match batch.mutations.first() {
                Some((id, _)) => id.to_string().replace('-', \"\").parse().unwrap(),
                None => Nonce::from_random(cx.env.rng().bits()),
            }",
        )],
    },
    Mutant {
        name: "release-by-delete",
        mistake: "a release deletes the record",
        caught_by: Simulation,
        edits: &[replace(
            "crates/proto/src/machine/mod.rs",
            "«record.kind == Kind::Ticket» && pending",
            "true",
        )],
    },
    Mutant {
        name: "renewal-recreates",
        mistake: "a renewal creates a deleted record again",
        caught_by: Simulation,
        edits: &[insert(
            "src/driver/execute.rs",
            "if write.closes_ticket &&",
            "if matches!(&outcome, WriteOutcome::Conflict(read) if read.version.is_none())
                && write.record.holders.iter().any(|lease| lease.renewals > 0)
            {
                return store.compare_and_swap(key, None, &write.record, write.policy).await;
            }",
        )],
    },
    Mutant {
        name: "token-reset",
        mistake: "a new record starts at token 1",
        caught_by: Simulation,
        edits: &[replace("src/driver/store_time.rs", "at_most.micros()", "0")],
    },
    Mutant {
        name: "reused-etag",
        mistake: "equal contents have equal ETags",
        caught_by: FaultyStore("reused-etag"),
        edits: &[],
    },
    Mutant {
        name: "ignored-if-match",
        mistake: "the store ignores If-Match",
        caught_by: FaultyStore("ignored-if-match"),
        edits: &[],
    },
    Mutant {
        name: "plain-delete",
        mistake: "a pruner deletes whatever version a record has by then",
        caught_by: FaultyStore("plain-delete"),
        edits: &[],
    },
    Mutant {
        name: "no-store-clock-margin",
        mistake: "a contender trusts the store's clock to the second",
        caught_by: Simulation,
        edits: &[replace(
            "crates/io/src/time/store_clock.rs",
            "=> «DATE_MARGIN»,",
            "Duration::ZERO",
        )],
    },
    Mutant {
        name: "proxy-date-believed",
        mistake: "a date that a proxy may have written ends a lease",
        caught_by: Rust("it", "faults::dates::wrong_clock_of_proxy_and_contender_ends_no_lease"),
        edits: &[replace(
            "crates/proto/src/machine/snapshot.rs",
            "|time| «time.is_confirmed»)",
            "time.is_confirmed || true",
        )],
    },
    Mutant {
        name: "proxy-date-prunes",
        mistake: "a date that a proxy may have written lets a pruner delete",
        caught_by: Rust(
            "it",
            "faults::dates_of_endpoints::only_a_providers_own_date_counts_without_a_probe",
        ),
        edits: &[replace("src/admin/prune/pruner.rs", "if «bounds.is_confirmed»", "true")],
    },
    Mutant {
        name: "hedge-refusal-believed",
        mistake: "a write counts as failed while its copy may still be applied",
        caught_by: Rust("it", "faults::hedging::write_has_only_failed_if_its_copy_has_too"),
        edits: &[replace(
            "crates/io/src/transport/hedge.rs",
            "copy.await.unwrap_or(result)",
            "drop(copy); result",
        )],
    },
    Mutant {
        name: "ticket-hedged",
        mistake: "a slow write of a ticket gets a copy, which can bring the deleted ticket back",
        caught_by: Rust("it", "faults::hedging::tickets_are_not_written_twice"),
        edits: &[replace(
            "src/storage/records/hedged_write.rs",
            "return Some(«Hedge::Read»);",
            "Hedge::Copy",
        )],
    },
    Mutant {
        name: "throttled-delete-has-lost",
        mistake: "the check before pruning counts a race in which the delete never got through",
        caught_by: Rust(
            "it",
            "faults::write_limit::\
             races_whose_deletes_never_get_through_pass_no_store_for_pruning",
        ),
        edits: &[replace(
            "src/storage/probes/delete.rs",
            "Err(_) => Ok(«Race::Unclear»)",
            "Race::Decided",
        )],
    },
    Mutant {
        name: "pass-overrules-proof",
        mistake: "a check that passes by luck replaces the proof that two writers have won",
        caught_by: Rust(
            "it",
            "stores::proofs::check_that_was_under_way_does_not_overwrite_a_proof",
        ),
        edits: &[replace("src/storage/check/cache.rs", "!update.may_replace(proof)", "false")],
    },
    Mutant {
        name: "proof-forgotten",
        mistake: "a store that has let two writers win is checked again, like any that has failed",
        caught_by: Rust("it", "stores::proofs::store_that_has_let_two_writers_win_stays_refused"),
        edits: &[replace("src/storage/check/verifier.rs", "finding.is_proof", "false")],
    },
    Mutant {
        name: "copied-pass-counts",
        mistake: "the user's own client believes a pass that was copied from another bucket",
        caught_by: Rust("it", "stores::own_client::pass_that_was_copied_does_not_count"),
        edits: &[replace("src/storage/check/own_client.rs", "skew < MAX_SKEW", "true")],
    },
    Mutant {
        name: "pass-outlives-versioning",
        mistake: "the user's own client believes a pass from before versioning was turned on",
        caught_by: Rust("it", "stores::own_client::pass_from_before_versioning_does_not_count"),
        edits: &[replace("src/storage/check/verifier.rs", "dialect == passed_with", "true")],
    },
    Mutant {
        name: "luck-replaces-proof",
        mistake: "the user's own client saves a lucky pass over the proof that two writers have won",
        caught_by: Rust(
            "it",
            "stores::own_client::luck_after_a_failure_saves_no_pass_until_the_proof_is_deleted",
        ),
        edits: &[replace(
            "src/storage/check/own_client.rs",
            "old.content == Content::Proof",
            "false",
        )],
    },
    Mutant {
        name: "link-is-no-other-place",
        mistake: "a record says under which name it was written, but not where that name leads",
        caught_by: Rust("it", "stores::spellings::links_never_give_one_record_two_holders"),
        edits: &[replace(
            "src/storage/records/codec.rs",
            "real.as_os_str() != key.as_ref()",
            "false",
        )],
    },
    Mutant {
        name: "leading-dot-not-encoded",
        mistake: "a name that begins with a dot gets a key that a store or its user has reserved",
        caught_by: Unit(
            "src/lib.rs",
            "storage::key::tests::keys_with_a_leading_dot_stay_free_for_other_uses",
        ),
        edits: &[replace("src/storage/key/mod.rs", r#""%2E""#, r#"".""#)],
    },
];

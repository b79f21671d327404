//! Mutants of the directory store, which keeps its objects in a file system.

use super::Mutant;
use crate::check::Check::{Rust, Unit};
use crate::edit::{replace, skip};

pub(super) const MUTANTS: &[Mutant] = &[
    // Reintroduces the bug fixed in 1348335e.
    Mutant {
        name: "torn-listing-is-deletion",
        mistake: "a record counts as deleted if a share repeats an incomplete listing",
        caught_by: Unit(
            "crates/directory/src/lib.rs",
            "interleaving_tests::share_that_repeats_an_incomplete_listing_hides_no_object",
        ),
        edits: &[replace(
            "crates/directory/src/object.rs",
            "self.file_system.is_local || versions.is_empty()",
            "true",
        )],
    },
    // Reintroduces the bug fixed in 230de7d6.
    Mutant {
        name: "cached-listing-kept",
        mistake: "sshfs answers from its cache if other readers get in the way of a refresh",
        caught_by: Unit(
            "crates/directory/src/lib.rs",
            "object::tests::reader_on_sshfs_changes_the_directory_even_if_mkdir_and_rmdir_fail",
        ),
        edits: &[replace(
            "crates/directory/src/object.rs",
            "self.touch_finds_directory()",
            "self.path.exists()",
        )],
    },
    // Reintroduces the bug fixed in 7990d1c1.
    Mutant {
        name: "frozen-creator-outlives-delete",
        mistake: "a frozen creator can publish its record after a deletion, so tokens fall",
        caught_by: Rust(
            "directory",
            "conditional_delete_takes_away_the_version_of_a_frozen_creator",
        ),
        edits: &[skip(
            "crates/directory/src/directory.rs",
            "self.sweep(parent, &now).map_err(failed)?",
        )],
    },
    // Reintroduces the bug fixed in 25686f57.
    Mutant {
        name: "failed-sweep-believed",
        mistake: "a deletion goes ahead although the files of a frozen creator have stayed",
        caught_by: Unit(
            "crates/directory/src/lib.rs",
            "object::tests::sweep_fails_if_a_leftover_stays",
        ),
        edits: &[skip("crates/directory/src/object.rs", "result => «result?»")],
    },
    Mutant {
        name: "inner-store-excuses-mount-point",
        mistake: "a share's mount point becomes a store because there is another store inside it",
        caught_by: Unit(
            "crates/directory/src/lib.rs",
            "shares::tests::only_its_own_objects_make_a_directory_a_store",
        ),
        edits: &[replace(
            "crates/directory/src/shares.rs",
            "!directory.join(OWN_FOLDER).exists()",
            "true",
        )],
    },
    Mutant {
        name: "other-case-shares-record",
        mistake: "if the file system ignores case, pay/aB gets the result of pay/Ab",
        caught_by: Rust(
            "directory",
            "spelling::second_spelling_cannot_read_replace_or_delete_the_object",
        ),
        edits: &[replace("crates/directory/src/spelling.rs", "key == recorded", "true")],
    },
];

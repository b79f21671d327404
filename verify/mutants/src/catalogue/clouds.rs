//! Mistakes in the clients of the clouds.

use super::Mutant;
use crate::check::Check::Rust;
use crate::edit::replace;

pub(super) const MUTANTS: &[Mutant] = &[
    // Undoes f619ba09.
    Mutant {
        name: "listed-key-encoded-twice",
        mistake: "a held lock with a sign in its name looks absent while MinIO lacks drives",
        caught_by: Rust(
            "it",
            "stores::store_answers::record_that_minio_lists_but_does_not_find_is_not_absent",
        ),
        edits: &[replace(
            "src/storage/transport/pages.rs",
            "«key.to_string()», Some(2)",
            "Path::from(key.as_ref()).to_string()",
        )],
    },
    // Undoes 4ad3e934.
    Mutant {
        name: "redirect-followed",
        mistake: "a request follows a redirect, and takes its secrets to another server",
        caught_by: Rust(
            "it",
            "stores::store_answers::\
             no_secret_follows_a_redirect_of_a_store_or_of_a_credential_service",
        ),
        edits: &[replace(
            "src/storage/cloud/http_clients.rs",
            "redirect::Policy::none()",
            "redirect::Policy::default()",
        )],
    },
    Mutant {
        name: "upload-is-timed-like-a-record",
        mistake: "a large upload is begun again after the few seconds that a record may take",
        caught_by: Rust("it", "faults::slow_links::transfers_may_take_minutes"),
        edits: &[replace("src/storage/transport/mod.rs", "is_large_upload(body.len())", "false")],
    },
    Mutant {
        name: "download-is-timed-like-a-record",
        mistake: "a large download is begun again although its bytes keep arriving",
        caught_by: Rust("it", "faults::slow_links::transfers_may_take_minutes"),
        edits: &[replace("src/storage/transport/mod.rs", "meta.size > LARGE_DOWNLOAD", "false")],
    },
    // Undoes 89ed5fc5.
    Mutant {
        name: "login-page-is-wrong-address",
        mistake: "a redirect ends the call although the same address has worked before",
        caught_by: Rust(
            "it",
            "stores::store_answers::redirect_from_an_address_that_has_worked_is_an_outage",
        ),
        edits: &[replace(
            "src/storage/cloud/connector.rs",
            "let is_passing = «responded_before»",
            "false",
        )],
    },
    // Undoes 1bd879b5.
    Mutant {
        name: "missing-versions-are-outage",
        mistake: "a store that never sends versions is retried as if it were down",
        caught_by: Rust(
            "it",
            "stores::store_answers::\
             missing_version_is_an_outage_only_if_the_store_has_sent_one_before",
        ),
        edits: &[replace(
            "src/storage/transport/mod.rs",
            "self.has_read_object.load(Ordering::Relaxed)",
            "true",
        )],
    },
];

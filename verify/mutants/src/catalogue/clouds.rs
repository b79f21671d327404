//! Mutants of the cloud storage clients.

use super::Mutant;
use crate::check::Check::{Python, Rust, Unit};
use crate::edit::replace;

pub(super) const MUTANTS: &[Mutant] = &[
    // Reintroduces the bug fixed in 4ad3e934.
    Mutant {
        name: "redirect-followed",
        mistake: "a request follows a redirect, and takes its secrets to another server",
        caught_by: Rust(
            "it",
            "stores::store_answers::\
             no_secret_follows_a_redirect_of_a_store_or_of_a_credential_service",
        ),
        edits: &[replace(
            "crates/io/src/cloud/http/clients.rs",
            "redirect::Policy::none()",
            "redirect::Policy::default()",
        )],
    },
    Mutant {
        name: "builder-error-passed-on",
        mistake: "an error about a malformed key keeps the parser's text, which quotes the key",
        caught_by: Rust("cli", "credentials::malformed::google_key_is_not_quoted"),
        edits: &[replace(
            "crates/io/src/cloud/build.rs",
            "diagnosis.explain(&error)",
            "diagnosis.explain(&error).caused_by(error)",
        )],
    },
    Mutant {
        name: "plugin-endpoint-ignored",
        mistake: "a profile names a server under `s3 =`, and the locks silently go to another",
        caught_by: Python(
            "test_credential_files.py",
            "test_endpoint_of_the_cli_plugin_is_refused_unless_the_url_names_a_server",
        ),
        edits: &[replace(
            "crates/io/src/cloud/aws/location.rs",
            "!agrees(theirs)",
            "!agrees(theirs) && false",
        )],
    },
    Mutant {
        name: "upload-is-timed-like-a-record",
        mistake: "a large upload is begun again after the few seconds that a record may take",
        caught_by: Rust("it", "faults::slow_links::transfers_may_take_minutes"),
        edits: &[replace("crates/io/src/transport/mod.rs", "is_large_upload(body.len())", "false")],
    },
    Mutant {
        name: "download-is-timed-like-a-record",
        mistake: "a large download is begun again although its bytes keep arriving",
        caught_by: Rust("it", "faults::slow_links::transfers_may_take_minutes"),
        edits: &[replace("crates/io/src/transport/mod.rs", "meta.size > LARGE_DOWNLOAD", "false")],
    },
    Mutant {
        name: "cancelled-upload-stays-queued",
        mistake: "a write is sent although its caller had gone before it got a slot",
        caught_by: Rust(
            "it",
            "faults::slow_links::cancelled_write_goes_on_only_if_it_has_its_slot",
        ),
        edits: &[replace("src/fencing/requests.rs", "!transfers.has_write_begun()", "false")],
    },
    Mutant {
        name: "cancelled-upload-is-abandoned",
        mistake: "a write that has begun ends with its caller",
        caught_by: Rust(
            "it",
            "faults::slow_links::cancelled_write_that_has_begun_is_still_repeated",
        ),
        edits: &[replace("crates/io/src/transport/mod.rs", "transfers.on_write_begun()", "()")],
    },
    Mutant {
        name: "attempts-to-connect-pile-up",
        mistake: "the attempt of a request that has taken another connection never counts as late",
        caught_by: Unit(
            "crates/io/src/lib.rs",
            "cloud::http::late_connections::tests::\
             attempt_is_late_once_its_request_has_ended_and_still_fills_the_pool",
        ),
        edits: &[replace(
            "crates/io/src/cloud/http/late_connections.rs",
            "REQUEST.try_with(watch::Sender::subscribe).ok()",
            "None",
        )],
    },
    // Reintroduces the bug fixed in 89ed5fc5.
    Mutant {
        name: "login-page-is-wrong-address",
        mistake: "a redirect ends the call although the same address has worked before",
        caught_by: Rust(
            "it",
            "stores::store_answers::redirect_from_an_address_that_has_worked_is_an_outage",
        ),
        edits: &[replace(
            "crates/io/src/cloud/http/connector.rs",
            "let is_passing = «responded_before»",
            "false",
        )],
    },
    // Reintroduces the bug fixed in 1bd879b5.
    Mutant {
        name: "missing-versions-are-outage",
        mistake: "a store that never sends versions is retried as if it were down",
        caught_by: Rust(
            "it",
            "stores::store_answers::\
             missing_version_is_an_outage_only_if_the_store_has_sent_one_before",
        ),
        edits: &[replace(
            "crates/io/src/transport/mod.rs",
            "self.has_read_object.load(Ordering::Relaxed)",
            "true",
        )],
    },
    Mutant {
        name: "own-client-believes-any-404",
        mistake: "with a program's own client, a gateway's 404 lets a writer in beside a reader",
        caught_by: Rust(
            "it",
            "stores::store_answers::own_client_needs_the_code_for_a_missing_object_too",
        ),
        edits: &[replace(
            "crates/io/src/transport/error_parsing.rs",
            "self.status == Some(404)",
            "false",
        )],
    },
    Mutant {
        name: "any-error-code-is-absence",
        mistake: "a gateway's 404 is believed because it has some error code",
        caught_by: Rust("it", "stores::store_answers::absence_needs_the_code_for_a_missing_object"),
        edits: &[replace(
            "crates/io/src/transport/error_parsing.rs",
            "ABSENCE_CODES.contains(&code)",
            "!code.is_empty()",
        )],
    },
    Mutant {
        name: "name-decides-absence",
        mistake: "a lock whose name quotes a 404 is never found absent in a store without HTTP",
        caught_by: Rust("it", "stores::store_answers::words_of_a_name_do_not_decide_an_absence"),
        edits: &[replace(
            "crates/io/src/transport/error_parsing.rs",
            "let is_trusted = «is_http || !is_ordinary»",
            "true",
        )],
    },
];

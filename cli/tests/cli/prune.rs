//! Tests for the options, report and exit codes of `prune`. The library's tests cover what may be
//! deleted, and the races.
//!
//! The minimum age for pruning is one hour. So these tests run `prune` with its clock 40 days
//! ahead, behind a proxy that moves the dates in the store's responses forward by the same amount.

use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use leaselock::{Payload, Store};
use leaselock_test_support::emulators::{Backend, TestUrl};
use leaselock_test_support::proxy::{Fault, FaultProxy, RequestView};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, finish, leaselock, stderr, stdout, wait_until,
};

const AHEAD: Duration = Duration::from_hours(40 * 24);

/// A store on an emulator, in which everything looks 40 days old to `prune`.
struct OldStore {
    url: TestUrl,
    proxy: FaultProxy,
    proxied_url: String,
    sandbox: Sandbox,
}

impl OldStore {
    /// Creates a store in which each of `locks` has been used.
    fn with_locks(backend: Backend, locks: &[&str]) -> Self {
        let url = backend.fresh_url();
        let (proxy, proxied_url) = url.proxied();
        let store = Self { url, proxy, proxied_url, sandbox: Sandbox::new() };
        store.inject(|_| None);
        for lock in locks {
            store.succeed(&["run", lock, "--", "true"]);
        }
        store
    }

    /// Injects the faults that `plan` returns into the requests of `prune`.
    #[allow(clippy::disallowed_methods, reason = "the proxy stands in for the store's clock")]
    fn inject(&self, plan: impl Fn(&RequestView) -> Option<Fault> + Send + Sync + 'static) {
        self.proxy.plan(move |request| {
            plan(request).unwrap_or(Fault::StoreTime(SystemTime::now() + AHEAD))
        });
    }

    #[allow(clippy::disallowed_methods, reason = "the proxy stands in for the store's clock")]
    fn lag_every_second_date(&self, lag: Duration) {
        self.inject(move |request| {
            let time = SystemTime::now() + AHEAD - lag;
            request.seq.is_multiple_of(2).then_some(Fault::StoreTime(time))
        });
    }

    /// Runs a command with the real clock, checks that it succeeds, and returns its stdout.
    #[track_caller]
    fn succeed(&self, arguments: &[&str]) -> String {
        let mut command = leaselock(self.url.as_str(), self.sandbox.files());
        let output = finish(command.arg("--no-check").args(arguments));
        assert_code(&output, 0);
        stdout(&output)
    }

    fn prune(&self, arguments: &[&str]) -> Command {
        let mut command = leaselock(&self.proxied_url, self.sandbox.files());
        command.env("LEASELOCK_TEST_CLOCK", format!("{} 0", AHEAD.as_millis()));
        command.arg("prune").args(arguments);
        command
    }

    /// Returns the names of the locks that have a record.
    fn locks(&self) -> Vec<String> {
        let name = |line| {
            let lock: Value = serde_json::from_str(line).unwrap();
            lock["name"].as_str().unwrap().to_owned()
        };
        let listed = self.succeed(&["ls", "--json"]);
        let mut names: Vec<_> = listed.lines().map(name).collect();
        names.sort();
        names
    }
}

/// Parses the output of `--json`, and checks it against the reference page.
#[track_caller]
fn report(output: &Output) -> Value {
    let report = serde_json::from_str(&stdout(output)).unwrap();
    Schema::read().check("pruning", &report);
    report
}

fn deletes_record(request: &RequestView) -> bool {
    request.method == "DELETE" && request.path.ends_with(".lock")
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn names_with_a_leading_dot_or_an_emoji_are_pruned() {
    let store = OldStore::with_locks(Backend::Ministack, &[".a/.1", ".a/⚙\u{fe0f}", ".b/1"]);

    assert_code(&finish(&mut store.prune(&[".a/"])), 0);

    assert_eq!(store.locks(), [".b/1"]);
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn report_says_what_was_deleted_and_why_the_rest_was_kept() {
    let store = OldStore::with_locks(Backend::Ministack, &["a/1", "a/2", "b/1"]);
    store.succeed(&["run", "--once", "--retention=1d", "a/expired", "--", "true"]);
    store.succeed(&["run", "--once", "--retention=50d", "a/retained", "--", "true"]);
    store.succeed(&["run", "--once", "a/forever", "--", "true"]);

    let dry_run = finish(&mut store.prune(&["a/", "--dry-run"]));
    assert_code(&dry_run, 0);
    assert!(stdout(&dry_run).starts_with("would delete 3 objects\n"), "{dry_run:?}");
    let young = finish(&mut store.prune(&["a/", "--older-than=41d"]));
    assert_eq!(
        stdout(&young),
        "deleted 0 objects\nkept 5 objects\n  5  used within the last 41days\n"
    );
    assert_eq!(store.locks(), ["a/1", "a/2", "b/1"]);

    let output = finish(&mut store.prune(&["a/"]));
    assert_code(&output, 0);
    let expected = [
        "deleted 3 objects",
        "  2  locks",
        "  1  --once keys",
        "kept 2 objects",
        "  1  succeeded, and the retention has not expired",
        "  1  succeeded, without a retention (see `leaselock forget`)",
    ];
    assert_eq!(stdout(&output).lines().collect::<Vec<_>>(), expected);
    assert_eq!(store.locks(), ["b/1"]);

    let quiet = finish(&mut store.prune(&["--quiet"]));
    assert_code(&quiet, 0);
    assert_eq!(stdout(&quiet) + &stderr(&quiet), "");
    assert_eq!(store.locks(), [""; 0]);
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn also_deletes_only_the_kinds_that_it_names() {
    let store = OldStore::with_locks(Backend::Ministack, &[]);
    // Use the library, because the CLI can't set a payload.
    leaselock::block_on(async {
        let opened = Store::builder(store.url.as_str()).check_preconditions(false).open().await;
        let lock = opened.unwrap().lock("a/payload").payload(Payload::from_json_str("1").unwrap());
        lock.acquire().await.unwrap().release().await.unwrap();
    });
    store.succeed(&["acquire", "--ttl=1m", "a/crashed"]);

    for (options, kept) in [
        (&["--dry-run"][..], json!({ "payload": 1, "crashed": 1 })),
        (&["--dry-run", "--also=payloads"], json!({ "crashed": 1 })),
        (&["--dry-run", "--also=crashes,payloads"], json!({})),
        (&["--also=crashes"], json!({ "payload": 1 })),
    ] {
        let output = finish(store.prune(&["a/", "--json"]).args(options));
        assert_code(&output, 0);
        assert_eq!(report(&output)["kept"], kept, "{options:?}");
    }
    assert_eq!(store.locks(), ["a/payload"]);
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn empty_prefix_is_refused_and_does_not_mean_the_whole_store() {
    let store = OldStore::with_locks(Backend::Ministack, &["a"]);

    let output = finish(&mut store.prune(&["", "--also=payloads,crashes"]));

    assert_code(&output, 64);
    assert!(stderr(&output).contains("it is empty"), "{}", stderr(&output));
    assert_eq!(store.locks(), ["a"]);
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn store_that_ignores_the_condition_is_78_and_keeps_its_records() {
    let store = OldStore::with_locks(Backend::Minio, &["a"]);

    let output = finish(&mut store.prune(&["--json", "--no-check"]));

    assert_code(&output, 78);
    assert!(stderr(&output).contains("lifecycle rule"), "{}", stderr(&output));
    let report = report(&output);
    assert!(report["unfit"].is_string(), "{report}");
    assert_eq!(report["deleted"].get("lock"), None);
    assert_eq!(store.locks(), ["a"]);
    assert!(
        !store.proxy.log().iter().any(|it| it.method == "DELETE" && it.path.ends_with(".lock"))
    );
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn doctor_only_warns_about_a_store_that_cannot_be_pruned() {
    let store = OldStore::with_locks(Backend::Minio, &[]);

    let diagnosis: Value = serde_json::from_str(&store.succeed(&["doctor", "--json"])).unwrap();

    let findings = diagnosis["findings"].as_array().unwrap();
    let about_prune = |finding: &&Value| finding["consequence"].to_string().contains("prune");
    assert_eq!(findings.iter().find(about_prune).unwrap()["verdict"], "warning", "{diagnosis}");
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn denied_delete_is_77_and_an_unclear_one_69() {
    let store = OldStore::with_locks(Backend::Ministack, &["a"]);
    for (status, code, unknown) in [(403, 77, 0), (500, 69, 1)] {
        store.inject(move |request| deletes_record(request).then_some(Fault::Status(status)));

        let output = finish(&mut store.prune(&["a", "--json"]));

        assert_code(&output, code);
        assert!(stderr(&output).contains("hint:"), "{}", stderr(&output));
        let report = report(&output);
        assert_eq!((&report["deleted"], &report["unknown"]), (&json!({}), &json!(unknown)));
    }
    assert_eq!(store.locks(), ["a"]);
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn log_shows_the_progress_and_an_interrupted_run_still_reports() {
    let store = OldStore::with_locks(Backend::Ministack, &["a/1", "a/2"]);
    store.inject(|request| request.path.ends_with("a/2.lock").then_some(Fault::CommitThenHold));
    let log = store.sandbox.file("log");
    let pruning = Running::logging_to(&mut store.prune(&["a/"]), &log);
    let logged = || fs::read_to_string(&log).unwrap();
    wait_until("the progress", || logged().contains("pruning: 1 deleted, 0 kept"));

    pruning.signal(Signal::SIGTERM);

    let output = pruning.output();
    assert_code(&output, 143);
    assert_eq!(stdout(&output), "deleted 1 object\n  1  locks\nkept 0 objects\n");
    assert!(logged().contains("stopped by SIGTERM"), "{}", logged());

    store.inject(|_| None);
    assert_code(&finish(&mut store.prune(&["a/"])), 0);
    assert_eq!(store.locks(), [""; 0]);
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn dates_that_lag_stop_no_pruning() {
    let store = OldStore::with_locks(Backend::Ministack, &["a", "b"]);
    store.lag_every_second_date(Duration::from_secs(2));

    let output = finish(&mut store.prune(&[]));

    assert_code(&output, 0);
    assert_eq!(stderr(&output).matches("dates").count(), 0, "{}", stderr(&output));
    assert_eq!(store.locks(), Vec::<String>::new());
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn run_that_cannot_tell_the_age_of_records_says_so_and_is_78() {
    let store = OldStore::with_locks(Backend::Ministack, &["a", "b"]);
    let expect_failure = || {
        let output = finish(&mut store.prune(&[]));
        assert_code(&output, 78);
        assert!(stdout(&output).contains("2  age unknown"), "{}", stdout(&output));
        assert!(
            stderr(&output).contains("could not determine the age of 2"),
            "{}",
            stderr(&output)
        );
        assert_eq!(store.locks(), ["a", "b"]);
    };

    store.inject(|_| Some(Fault::StripResponseHeader("Date")));
    expect_failure();
    store.lag_every_second_date(Duration::from_secs(60));
    expect_failure();
}

#[test]
#[ignore = "needs an emulator and the feature test-clock"]
fn failed_request_for_the_time_is_an_outage_and_not_a_wrong_date() {
    let store = OldStore::with_locks(Backend::Ministack, &["a", "b"]);
    store.inject(|request| request.path.contains("/time-").then_some(Fault::CloseBefore));

    assert_code(&finish(&mut store.prune(&[])), 69);
    assert_eq!(store.locks(), ["a", "b"]);
}

#[test]
fn short_age_and_unknown_options_are_64() {
    let sandbox = Sandbox::new();
    for option in ["--older-than=59m", "--also=results", "--force"] {
        assert_code(&sandbox.output(&["prune", option]), 64);
    }
    assert_code(&sandbox.output(&["prune", "--older-than=1h"]), 0);
}

//! Tests for `doctor` and the store check.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, SystemTime};

use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Entry, Fault, RequestView, http_date};
use leaselock_test_support::test_store::TestStore;
use serde_json::Value;

use crate::schema::Schema;
use crate::support::{
    Running, Sandbox, assert_code, finish, leaselock, stderr, stderr_without_progress, stdout,
    wait_until, without_configuration,
};

#[test]
fn fit_store_passes_all_checks() {
    let sandbox = Sandbox::new();
    let output = sandbox.output(&["doctor"]);
    assert_code(&output, 0);
    let text = stdout(&output);
    assert_eq!(text.lines().filter(|line| line.starts_with('✓')).count(), 14 + 4, "{text}");
    assert!(text.ends_with("\nVerdict: this store can hold locks.\n"), "{text}");
    // Skip the first line: it's the URL, which must not be wrapped.
    assert!(text.lines().skip(1).all(|line| line.chars().count() <= 80), "{text}");
    assert!(!text.contains('\u{1b}'), "no colours where nobody looks");
    assert_eq!(sandbox.stored(), [""; 0]);
    let output = sandbox.output(&["doctor", "--json"]);
    assert_code(&output, 0);
    let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
    assert_eq!(printed["fit"], true);
    assert_eq!(printed["findings"].as_array().unwrap().len(), 14);
    assert_eq!(printed["findings"][0]["verdict"], "passed");
}

/// Runs `doctor` behind a proxy that injects `fault`. Returns the exit code, stdout and stderr.
fn behind(fault: Fault) -> (i32, String, String) {
    let (proxy, url) = Backend::Ministack.fresh_url().proxied();
    proxy.plan(move |_| fault.clone());
    let sandbox = Sandbox::new();
    let output = finish(leaselock(&url, sandbox.files()).arg("doctor"));
    (output.status.code().unwrap(), stdout(&output), stderr(&output))
}

#[test]
#[ignore = "needs an emulator"]
fn proxy_that_removes_conditions_is_78() {
    let (code, text, message) = behind(Fault::StripPreconditions);
    assert_eq!(code, 78, "{text}{message}");
    assert!(text.contains("✗ refuse to create it again"), "{text}");
    assert!(text.contains("two concurrent holders of one lock"), "{text}");
    assert!(text.lines().last().unwrap().starts_with("Verdict: NOT SAFE."), "{text}");
    assert!(message.contains("hint:"), "{message}");
}

#[test]
#[ignore = "needs an emulator"]
fn store_that_has_let_two_writers_win_is_refused_until_a_forced_doctor_passes() {
    let (proxy, url) = Backend::Ministack.fresh_url().proxied();
    let sandbox = Sandbox::new();
    let command = |arguments: &[&str]| finish(leaselock(&url, sandbox.files()).args(arguments));
    proxy.on_all_puts(Fault::StripPreconditions);
    assert_code(&command(&["run", "x", "--", "true"]), 78);
    proxy.pass();

    let doctor = command(&["doctor"]);
    assert!(stdout(&doctor).contains("✗ never let two writers win"), "{}", stdout(&doctor));
    assert!(stdout(&doctor).contains("Verdict: NOT SAFE."), "{}", stdout(&doctor));
    for refused in [doctor, command(&["run", "x", "--", "true"])] {
        assert_code(&refused, 78);
        let message = stderr(&refused);
        assert!(
            message.contains("because at 20") && message.contains("doctor --force"),
            "{message}"
        );
    }
    assert_code(&command(&["--no-check", "run", "x", "--", "true"]), 0);
    assert_code(&command(&["--no-check", "doctor", "--force"]), 64);
    assert_code(&command(&["doctor", "--force", "--meet", "here"]), 64);

    let by_name = url.replace("127.0.0.1", "localhost");
    let elsewhere = command(&["--store", &by_name, "doctor", "--force"]);
    assert_code(&elsewhere, 0);
    let report = stdout(&elsewhere).replace("\n    ", " ");
    for words in
        ["two writers won at http://127.0.0.1:", "no proof was found for http://localhost:"]
    {
        assert!(report.contains(words), "{report}");
    }

    assert_code(&command(&["doctor", "--force"]), 0);
    assert_code(&command(&["run", "x", "--", "true"]), 0);
}

#[test]
#[ignore = "needs an emulator"]
fn denied_access_is_77_and_no_answer_69() {
    for (status, expected, verdict) in [(403, 77, "NOT USABLE"), (503, 69, "UNKNOWN")] {
        let (code, text, message) = behind(Fault::Status(status));
        assert_eq!(code, expected, "{text}{message}");
        assert!(text.contains("12 more steps were not tried"), "{text}");
        assert!(text.contains(&format!("\nVerdict: {verdict}")), "{text}");
    }
}

/// Runs `doctor --json` behind a proxy that follows `plan`, and checks the exit code and report.
///
/// `statuses` gives the expected status of plain locks, queues, retention and pruning, in that
/// order. The first problem reported must mention `cause`.
#[track_caller]
fn assert_features(
    plan: fn(&RequestView) -> Option<Fault>,
    code: i32,
    statuses: &str,
    cause: &str,
) {
    let (proxy, url) = Backend::Ministack.fresh_url().proxied();
    proxy.plan(move |request| plan(request).unwrap_or(Fault::Pass));
    let sandbox = Sandbox::new();

    let output = finish(leaselock(&url, sandbox.files()).args(["doctor", "--json"]));

    assert_code(&output, code);
    let printed: Value = serde_json::from_str(&stdout(&output)).unwrap();
    Schema::read().check("diagnosis", &printed);
    let features = printed["features"].as_array().unwrap();
    let found: Vec<_> = features.iter().map(|it| it["status"].as_str().unwrap()).collect();
    assert_eq!(found.join(" "), statuses, "{printed:#}");
    let problem = features.iter().find_map(|it| it["problems"].get(0)).unwrap();
    assert!(problem["remedy"].is_string() && problem.to_string().contains(cause), "{problem}");
}

fn lists(request: &RequestView) -> bool {
    request.query.contains("list-type")
}

/// Whether `request` is a delete, including a batch delete.
fn deletes(request: &RequestView) -> bool {
    matches!(&*request.method, "DELETE" | "POST")
}

#[allow(clippy::disallowed_methods, reason = "the proxy runs in real time")]
fn dated_earlier(seconds: u64) -> Fault {
    Fault::AddResponseHeader("date", http_date(SystemTime::now() - Duration::from_secs(seconds)))
}

const WITHOUT_QUEUES: &str = "works fails works fails";
const WITHOUT_CLOCK: &str = "works works fails fails";
const WITHOUT_PRUNING: &str = "works works works fails";

#[test]
#[ignore = "slow, and needs an emulator"]
fn queues_and_pruning_need_listings() {
    assert_features(
        |it| lists(it).then_some(Fault::Status(403)),
        77,
        WITHOUT_QUEUES,
        "allow listing",
    );
    assert_features(|it| lists(it).then_some(Fault::Status(400)), 78, WITHOUT_QUEUES, "refuses");
    let unclear = "works unclear works unclear";
    assert_features(|it| lists(it).then_some(Fault::Status(500)), 69, unclear, "try again");
}

#[test]
#[ignore = "slow, and needs an emulator"]
fn queues_and_pruning_need_deletions() {
    let denied = |it: &RequestView| deletes(it).then_some(Fault::Status(403));
    assert_features(denied, 77, WITHOUT_QUEUES, "allow deleting");
    assert_features(|it| deletes(it).then_some(Fault::Status(400)), 78, WITHOUT_QUEUES, "refuses");
    let unknown = |it: &RequestView| deletes(it).then_some(Fault::Code(400, "Unheard"));
    assert_features(unknown, 78, WITHOUT_QUEUES, "ordinary DELETE");
    assert_features(|it| deletes(it).then_some(Fault::Status(204)), 78, WITHOUT_QUEUES, "keeps");
}

#[test]
#[ignore = "needs an emulator"]
fn nothing_works_where_only_scratch_objects_can_be_written() {
    let refused = |it: &RequestView| {
        (it.is_put() && it.path.ends_with(".lock")).then_some(Fault::Status(501))
    };
    assert_features(refused, 78, "fails fails fails fails", "cannot be written");
}

#[test]
#[ignore = "needs an emulator"]
fn denial_of_only_the_queues_is_noticed() {
    let denied = |it: &RequestView| {
        (it.path.contains("/queue/") || it.query.contains("queue")).then_some(Fault::Status(403))
    };
    assert_features(denied, 77, WITHOUT_QUEUES, "cannot join a queue");
}

#[test]
#[ignore = "needs an emulator"]
fn only_pruning_needs_the_conditional_deletion_of_records() {
    fn is_conditional(request: &RequestView) -> bool {
        deletes(request) && request.header("if-match").is_some()
    }
    let ignored = |it: &RequestView| is_conditional(it).then_some(Fault::StripPreconditions);
    assert_features(ignored, 0, WITHOUT_PRUNING, "is ignored");
    let unknown = |it: &RequestView| is_conditional(it).then_some(Fault::Status(501));
    assert_features(unknown, 0, WITHOUT_PRUNING, "lifecycle rule");
    let denied = |it: &RequestView| {
        (deletes(it) && it.path.ends_with(".lock")).then_some(Fault::Status(403))
    };
    assert_features(denied, 0, WITHOUT_PRUNING, "run `prune` with credentials");
}

#[test]
#[ignore = "needs an emulator"]
fn retention_and_pruning_need_the_headers_with_the_time() {
    assert_features(
        |_| Some(Fault::StripResponseHeader("date")),
        78,
        WITHOUT_CLOCK,
        "no current Date",
    );
    let undated = |_: &RequestView| Some(Fault::StripResponseHeader("last-modified"));
    assert_features(undated, 78, WITHOUT_CLOCK, "when an object was written");
}

#[test]
#[ignore = "slow, and needs an emulator"]
fn retention_and_pruning_need_dates_that_agree() {
    let some = |it: &RequestView| it.seq.is_multiple_of(7).then(|| dated_earlier(60));
    assert_features(some, 78, WITHOUT_CLOCK, "contradict each other");
    assert_features(|_| Some(dated_earlier(600)), 78, WITHOUT_CLOCK, "Date and Last-Modified");
}

#[test]
#[ignore = "needs an emulator"]
fn read_only_credentials_are_named() {
    let denied = |it: &RequestView| (!it.is_get()).then_some(Fault::Status(403));
    assert_features(denied, 77, "fails fails fails fails", "Read-only credentials");
}

#[test]
#[ignore = "needs an emulator"]
fn text_names_what_does_not_work_and_mentions_versioning() {
    let (proxy, url) = Backend::Ministack.fresh_url().proxied();
    proxy.plan(|request| match lists(request) {
        true => Fault::Status(403),
        false => Fault::AddResponseHeader("x-amz-version-id", "3HL4kqtJ".into()),
    });
    let sandbox = Sandbox::new();

    let output = finish(leaselock(&url, sandbox.files()).arg("doctor"));

    assert_code(&output, 77);
    let text = stdout(&output);
    for expected in [
        "the bucket has versioning",
        "slower queues",
        "docs/operate/cleaning-up.md#bucket-versioning-and-noncurrent-versions",
        "\n✓ plain locks: yes\n✗ queues (",
        "what to do: allow listing",
        "\nVerdict: ONLY PARTLY USABLE.",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(!text.contains("this store can hold locks"), "{text}");
}

#[test]
#[ignore = "needs an emulator"]
fn absent_bucket_is_78_and_an_unreachable_host_69() {
    let url = Backend::Ministack.fresh_url();
    let sandbox = Sandbox::new();
    let absent = url.as_str().replacen("s3://", "s3://absent-", 1);
    let output = finish(leaselock(&absent, sandbox.files()).arg("doctor"));
    assert_code(&output, 78);
    assert!(stderr(&output).contains("hint: create it"), "{}", stderr(&output));
    let nowhere = "s3://b?aws_endpoint=http://127.0.0.1:9&aws_allow_http=true&aws_region=r\
                   &aws_access_key_id=a&aws_secret_access_key=secret";
    let output = finish(leaselock(nowhere, sandbox.files()).arg("doctor"));
    assert_code(&output, 69);
    assert!(!stderr(&output).contains("secret"), "{}", stderr(&output));
}

#[test]
fn read_only_directory_is_77() {
    let sandbox = Sandbox::new();
    let directory = sandbox.file("read-only");
    fs::create_dir(&directory).unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o555)).unwrap();
    let url = format!("file://{}", directory.display());
    let mut doctor = if nix::unistd::geteuid().is_root() {
        // Root can write anywhere, so run as another user, with a copy of the binary that this user
        // can execute.
        let program = sandbox.file("leaselock");
        fs::copy(env!("CARGO_BIN_EXE_leaselock"), &program).unwrap();
        fs::set_permissions(sandbox.files(), fs::Permissions::from_mode(0o755)).unwrap();
        let mut other = Command::new("setpriv");
        other.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(program);
        without_configuration(&mut other);
        other.env("LEASELOCK_STORE", &url);
        other
    } else {
        leaselock(&url, sandbox.files())
    };
    let output = finish(doctor.arg("doctor"));
    assert_code(&output, 77);
    assert!(stdout(&output).contains("✗ create an object"), "{}", stdout(&output));
}

#[test]
#[ignore = "needs an emulator"]
fn quorum_finishes_the_checks_of_a_majority_and_of_a_minority() {
    for buckets in [2, 1] {
        let (sandbox, mut proxies) = (Sandbox::new(), Vec::new());
        let mut stores = Vec::new();
        for name in &["a", "b", "c"][buckets..] {
            std::fs::create_dir(sandbox.file(name)).unwrap();
            stores.push(format!("--store=file://{}", sandbox.file(name).display()));
        }
        for _ in 0..buckets {
            let (proxy, url) = Backend::Ministack.fresh_url().proxied();
            // Make the store check outlast both the wait for a single request and the job.
            proxy.on_all_puts(Fault::DelayBefore(Duration::from_millis(300)));
            stores.push(format!("--store={url}"));
            proxies.push(proxy);
        }
        let mut arguments: Vec<_> = stores.iter().map(String::as_str).collect();
        let job = "until [ -e go ]; do sleep 0.1; done";
        arguments.extend(["run", "-w", "1s", "x", "--", "sh", "-c", job]);
        let run = Running::start(&mut sandbox.leaselock(&arguments));
        // A store's check starts after its first response. The CLI doesn't wait for a store that
        // hasn't responded by the end of the job, because that store may be down.
        wait_until("the checks begin", || proxies.iter().all(|proxy| proxy.requests("PUT") > 0));
        fs::write(sandbox.file("go"), "").unwrap();

        let output = run.output();
        assert_code(&output, 0);
        for proxy in proxies {
            let is_pass = |it: &Entry| it.method == "PUT" && it.path.ends_with("checked-1");
            assert!(proxy.log().iter().any(is_pass), "{buckets} buckets: {}", stderr(&output));
        }
    }
}

#[test]
#[ignore = "needs an emulator"]
fn only_the_first_run_says_that_it_checks_the_store() {
    let url = Backend::Ministack.fresh_url();
    let ((proxy, url), sandbox) = (url.proxied(), Sandbox::new());
    proxy.plan(|request| {
        if request.is_put() {
            // Slow the check down, because a fast one prints nothing.
            Fault::DelayBefore(Duration::from_millis(60))
        } else if request.path.ends_with("/x.lock") {
            // Delay the first read, so that the check starts after the CLI has begun printing wait
            // messages. On a real cloud, getting credentials and connecting can take this long.
            Fault::DelayBefore(Duration::from_secs(1))
        } else {
            Fault::Pass
        }
    });
    for is_first in [true, false] {
        let output = sandbox.output(&["--store", &url, "run", "x", "--", "true"]);
        assert_code(&output, 0);
        assert_eq!(stderr(&output).contains("checking that the store"), is_first, "{output:?}");
        assert_eq!(stderr_without_progress(&output), "", "a slow store causes no other message");
    }
}

/// The job keeps running in both cases, so without these messages the user would never find out.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn overdue_check_and_its_failure_are_printed_even_with_quiet() {
    const CACHE: &str = ".leaselock/checked-1";
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().unwrap().proxied();
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["--store", &url, "run", "x", "--", "true"]), 0);

    // Each line of the cache starts with the time when the check passed. Move that back to 1970.
    let cache = String::from_utf8(test_store.get(CACHE).await).unwrap();
    let (_, rest) = cache.split_once(' ').unwrap();
    test_store.put(CACHE, format!("1 {rest}").as_bytes()).await;
    proxy.plan(
        |it| if it.path.contains("/check-") { Fault::StripPreconditions } else { Fault::Pass },
    );

    let log = sandbox.file("log");
    let job = r#"until grep -q "no longer passes" "$0"; do sleep 0.1; done"#;
    let arguments =
        ["-q", "--store", &url, "run", "x", "--", "sh", "-c", job, log.to_str().unwrap()];
    let output = Running::logging_to(&mut sandbox.leaselock(&arguments), &log).output();

    assert_code(&output, 0);
    let printed = fs::read_to_string(&log).unwrap();
    assert_eq!(printed.matches("leaselock: the store was last checked").count(), 1, "{printed}");
    assert!(printed.contains("leaselock: the store no longer passes its check"), "{printed}");
}

#[test]
#[ignore = "needs an emulator"]
fn replica_gets_a_warning_and_no_refusal() {
    let url = Backend::Ministack.fresh_url();
    let (proxy, url) = url.proxied();
    let sandbox = Sandbox::new();
    let run = || finish(leaselock(&url, sandbox.files()).args(["-q", "run", "x", "--", "true"]));
    let answer_with = |header, value: &'static str| {
        proxy.plan(move |request| {
            if request.is_get() && request.path.ends_with("/x.lock") {
                Fault::AddResponseHeader(header, value.into())
            } else {
                Fault::Pass
            }
        });
    };

    // Objects in the source bucket have this status, so it must not cause a warning.
    answer_with("x-amz-replication-status", "COMPLETED");
    assert_code(&run(), 0);
    assert_eq!(stderr_without_progress(&run()), "");

    for (header, value) in [
        ("x-amz-replication-status", "REPLICA"),
        ("x-rgw-replicated-from", "zone"),
        ("x-ms-or-policy-id", "policy"),
    ] {
        answer_with(header, value);
        let output = run();
        assert_code(&output, 0);
        let message = stderr(&output);
        assert_eq!(message.matches("is a replica").count(), 1, "{header}: {message}");
        assert!(message.contains("quorum") && message.contains("failover"), "{message}");
    }

    let output = finish(leaselock(&url, sandbox.files()).arg("doctor"));
    assert_code(&output, 0);
    let text = stdout(&output);
    assert!(text.contains("! be the original") && text.contains("quorum"), "{text}");
}

//! Tests for `run` with several LOCKs, and with several `--store` options (a quorum).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use leaselock_test_support::emulators::{Backend, TestUrl};
use leaselock_test_support::timing::{BEYOND_STALL_ARG, SHORT_TTL_ARG};
use nix::sys::signal::{Signal, kill};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Running, Sandbox, assert_code, finish, leaselock, line_of, lives, pid_in, report, stderr,
    wait_until,
};

/// Options for an endpoint where nothing is listening.
const UNREACHABLE: &str = "?aws_endpoint=http://127.0.0.1:1&aws_allow_http=true&aws_region=x\
                           &aws_access_key_id=a&aws_secret_access_key=HUSH";

/// A CMD that records its pid, and runs until the file `stay` is removed.
const STAY: &str = "echo $$ > pid; touch stay
while [ -e stay ]; do sleep 0.1; done";

/// A store on any backend, and a working directory for CMD.
struct Site {
    url: TestUrl,
    files: TempDir,
}

impl Site {
    fn at(backend: Backend) -> Self {
        Self { url: backend.fresh_url(), files: TempDir::new().unwrap() }
    }

    fn start(&self, arguments: &[&str]) -> Running {
        let mut command = leaselock(self.url.as_str(), self.files.path());
        Running::start(command.args(arguments).arg("--no-check"))
    }

    fn run(&self, options: &[&str], script: &str) -> Running {
        let options = [&["run", "--no-check", "--json"], options, &["--", "sh", "-c", script]];
        let mut command = leaselock(self.url.as_str(), self.files.path());
        Running::start(command.args(options.concat()))
    }

    #[track_caller]
    fn show(&self, lock: &str) -> Value {
        let output = self.start(&["show", lock, "--json"]).output();
        assert_code(&output, 0);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    #[track_caller]
    fn is_held(&self, lock: &str) -> bool {
        self.show(lock)["state"] == "held"
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    #[track_caller]
    fn stays(&self) {
        wait_until("CMD", || self.file("stay").exists());
    }

    #[track_caller]
    fn ends(&self, running: Running) -> Output {
        fs::remove_file(self.file("stay")).unwrap();
        let output = running.output();
        assert_code(&output, 0);
        output
    }
}

fn several_locks_are_taken_together(backend: Backend) {
    let site = Site::at(backend);
    let other = site.run(&["--owner", "other", "b"], STAY);
    site.stays();
    let busy = site.run(&["-n", "c", "b", "a"], "touch ran").output();
    assert_code(&busy, 75);
    assert_eq!(report(&busy)["outcome"], "busy");
    assert!(stderr(&busy).contains("b is held by other ("), "{}", stderr(&busy));
    assert_eq!(site.show("a")["state"], "free", "`a` was taken and released");
    assert_eq!(site.show("a")["history"].as_array().unwrap().len(), 1);
    assert_eq!(site.show("c")["state"], "free", "`c` was tried together with the busy `b`");
    assert_eq!(site.show("c")["history"][0]["ended"], "abandoned");
    let late = site.run(&["--wait", "400ms", "a", "b"], "touch ran").output();
    assert_code(&late, 75);
    assert_eq!(report(&late)["outcome"], "timed_out");
    assert_eq!(site.show("a")["state"], "free");
    site.ends(other);

    let all = site.run(&["c", "b", "a"], STAY);
    site.stays();
    assert!(["a", "b", "c"].iter().all(|lock| site.is_held(lock)));
    for lock in ["a", "b", "c"] {
        let output = site.run(&["-n", lock], "touch ran").output();
        assert_code(&output, 75);
    }
    let output = site.ends(all);
    let tokens = &report(&output)["tokens"];
    for lock in ["a", "b", "c"] {
        let shown = site.show(lock);
        assert_eq!(shown["state"], "free");
        assert_eq!(shown["token"], tokens[lock]);
    }
    assert!(!site.file("ran").exists());
}

on_every_store!(several_locks_are_taken_together,);

#[test]
fn several_locks_have_their_own_tokens_sorted_by_name() {
    let site = Site::at(Backend::File);
    let script = "printf '%s\n' \"$LEASELOCK_NAME\" > names; printf '%s\n' \"$LEASELOCK_TOKENS\" > \
                  tokens; echo ${LEASELOCK_TOKEN-none} ${LEASELOCK_HOLDER-none} > one";
    let mut command = leaselock(site.url.as_str(), site.files.path());
    // Set these as an outer `run` would.
    command.env("LEASELOCK_TOKEN", "7").env("LEASELOCK_HOLDER", "outer");
    let arguments = ["run", "--json", "etl/b", "etl/a", "etl/b", "--", "sh", "-c", script];
    let output = finish(command.args(arguments));
    assert_code(&output, 0);
    let tokens = ["etl/a", "etl/b"].map(|lock| site.show(lock)["token"].as_u64().unwrap());
    let [first, second] = tokens;
    let read = |name: &str| fs::read_to_string(site.file(name)).unwrap();
    assert_eq!(read("names"), "etl/a\netl/b\n");
    assert_eq!(read("tokens"), format!("etl/a={first}\netl/b={second}\n"));
    assert_eq!(read("one"), "none none\n");
    let by_name = serde_json::json!({ "etl/a": first, "etl/b": second });
    let report = report(&output);
    assert_eq!((&report["tokens"], &report["token"]), (&by_name, &Value::Null));
    assert_eq!(report["outcome"], "completed");
}

#[test]
fn duplicate_lock_names_count_once() {
    let site = Site::at(Backend::File);
    let mut command = leaselock(site.url.as_str(), site.files.path());
    let script = "echo $LEASELOCK_NAME $LEASELOCK_TOKEN ${LEASELOCK_TOKENS-none} > out";
    let arguments = ["run", "a", "a", "--", "sh", "-c", script];
    assert_code(&finish(command.env("LEASELOCK_TOKENS", "x=1").args(arguments)), 0);
    assert_eq!(line_of(&site.file("out")), format!("a {} none", site.show("a")["token"]));
}

#[test]
fn wait_names_the_busy_lock_and_a_signal_releases_the_others() {
    let site = Site::at(Backend::File);
    let other = site.run(&["--owner", "other", "b"], STAY);
    site.stays();
    let interrupted = site.run(&["b", "a"], "touch ran");
    wait_until("the first to be taken", || site.is_held("a"));
    interrupted.signal(Signal::SIGTERM);
    let output = interrupted.output();
    assert_code(&output, 143);
    assert_eq!(report(&output)["outcome"], "interrupted");
    assert_eq!(site.show("a")["state"], "free");
    let mut command = leaselock(site.url.as_str(), site.files.path());
    command.args(["run", "--no-check", "b", "a", "--", "touch", "ran"]);
    let patient = Running::logging_to(&mut command, &site.file("log"));
    wait_until("a message that names the busy lock", || {
        let log = fs::read_to_string(site.file("log")).unwrap_or_default();
        log.contains("waiting: b is held by other (")
    });
    assert!(!site.file("ran").exists());
    site.ends(other);
    assert_code(&patient.output(), 0);
    assert!(site.file("ran").exists());
}

#[test]
fn loss_of_one_lock_is_the_loss_of_all() {
    let site = Site::at(Backend::File);
    let running = site.run(&["--ttl", SHORT_TTL_ARG, "a", "b", "c"], STAY);
    site.stays();
    let worker = pid_in(&site.file("pid"));
    assert_code(&site.start(&["break", "b", "--force", "--reason", "enough"]).output(), 0);
    let output = running.output();
    assert_code(&output, 120);
    assert_eq!(report(&output)["outcome"], "lost");
    assert!(stderr(&output).contains("a, b, c: the lease was lost"), "{}", stderr(&output));
    assert!(!lives(worker));
    for lock in ["a", "b", "c"] {
        assert_eq!(site.show(lock)["state"], "free");
    }
}

#[test]
fn different_orders_of_locks_cause_no_deadlock() {
    let site = Site::at(Backend::File);
    // This increment isn't atomic, so overlapping runs would lose counts.
    let script = "n=$(cat count 2>/dev/null || echo 0); sleep 0.05; echo $((n + 1)) > count";
    let orders = [["a", "b", "c"], ["c", "b", "a"], ["b", "c", "a"]];
    let all: Vec<_> = orders.iter().cycle().take(9).map(|locks| site.run(locks, script)).collect();
    for running in all {
        assert_code(&running.output(), 0);
    }
    assert_eq!(line_of(&site.file("count")), "9");
}

#[test]
fn failed_start_leaves_all_locks_free() {
    let site = Site::at(Backend::File);
    let arguments = ["run", "--json", "a", "b", "--", "no-such-command-anywhere"];
    let output = finish(leaselock(site.url.as_str(), site.files.path()).args(arguments));
    assert_code(&output, 127);
    assert_eq!(report(&output)["outcome"], "not_started");
    assert_code(&site.run(&["--limit", "2", "b-semaphore"], "true").output(), 0);
    let refused = site.run(&["b-semaphore", "a"], "touch ran").output();
    assert_code(&refused, 64);
    let text = stderr(&refused);
    assert!(text.contains("b-semaphore") && text.contains("not a lock"), "{text}");
    assert!(text.contains("hint: "), "{text}");
    let unnameable = site.run(&["a", "../b"], "touch ran").output();
    assert_code(&unnameable, 64);
    for lock in ["a", "b"] {
        assert_eq!(site.show(lock)["state"], "free");
    }
    assert!(!site.file("ran").exists());
}

/// Several directory stores, for use as a quorum.
struct Sites {
    directories: Vec<TempDir>,
    files: TempDir,
}

impl Sites {
    fn new(count: usize) -> Self {
        let directories = (0..count).map(|_| TempDir::new().unwrap()).collect();
        Self { directories, files: TempDir::new().unwrap() }
    }

    fn url(&self, number: usize) -> String {
        format!("file://{}", self.directories[number].path().display())
    }

    fn urls(&self) -> Vec<String> {
        (0..self.directories.len()).map(|number| self.url(number)).collect()
    }

    fn start(&self, stores: &[String], arguments: &[&str], command: &[&str]) -> Running {
        let mut leaselock = leaselock("", self.files.path());
        for url in stores {
            leaselock.args(["--store", url]);
        }
        leaselock.args(["run", "--json"]).args(arguments).args(["lock", "--"]).args(command);
        Running::start(&mut leaselock)
    }

    fn stay(&self, stores: &[String], arguments: &[&str]) -> Running {
        let running = self.start(stores, arguments, &["sh", "-c", STAY]);
        wait_until("CMD", || self.file("stay").exists());
        running
    }

    fn end(&self, running: Running) -> Output {
        fs::remove_file(self.file("stay")).unwrap();
        running.output()
    }

    fn show(&self, number: usize) -> Value {
        let mut command = leaselock(&self.url(number), self.files.path());
        let output = finish(command.args(["show", "lock", "--json"]));
        assert_code(&output, 0);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Makes every request to a store fail.
    fn destroy(&self, number: usize) {
        let directory = self.directories[number].path();
        fs::rename(directory, self.file(&format!("was-{number}"))).unwrap();
        fs::write(directory, "no directory").unwrap();
    }
}

#[test]
fn majority_of_stores_holds_the_lock() {
    let sites = Sites::new(3);
    let [a, b, c] = [0, 1, 2].map(|number| sites.url(number));
    let holder = sites.stay(&sites.urls(), &["--owner", "holder"]);
    let token = (0..3).filter_map(|number| sites.show(number)["holders"][0]["token"].as_u64());
    let token = token.max().unwrap();
    let others = [c.clone(), a.clone(), b.clone()];
    let busy = sites.start(&others, &["-n"], &["touch", "ran"]).output();
    assert_code(&busy, 75);
    assert_eq!(report(&busy)["outcome"], "busy");
    assert!(stderr(&busy).contains("lock is held by holder ("), "{}", stderr(&busy));
    let late = sites.start(&others, &["--wait", BEYOND_STALL_ARG], &["touch", "ran"]).output();
    assert_code(&late, 75);
    let text = stderr(&late);
    assert!(text.contains("waiting: lock is held by holder ("), "{text}");
    assert!(text.contains("; 3 of 3 stores respond"), "{text}");
    let output = sites.end(holder);
    assert_code(&output, 0);
    assert_eq!(report(&output)["token"], token);
    for number in 0..3 {
        assert_eq!(sites.show(number)["state"], "free", "nothing lingers");
    }

    let minority = sites.stay(std::slice::from_ref(&a), &[]);
    let script = "printf '%s\n' \"$LEASELOCK_STORE\" > stores; echo $LEASELOCK_TOKEN > token";
    let mut command = leaselock(&sites.urls().join("\n"), sites.files.path());
    let output = finish(command.args(["run", "--json", "lock", "--", "sh", "-c", script]));
    assert_code(&output, 0);
    let later: u64 = line_of(&sites.file("token")).parse().unwrap();
    assert!(later > token);
    assert_eq!(report(&output)["token"], later);
    assert_eq!(fs::read_to_string(sites.file("stores")).unwrap(), format!("{a}\n{b}\n{c}\n"));
    assert_code(&sites.end(minority), 0);
    assert!(!sites.file("ran").exists());
}

#[test]
fn one_unreachable_store_of_three_is_tolerated() {
    let sites = Sites::new(2);
    let [a, b] = [0, 1].map(|number| sites.url(number));
    let stores = [a, format!("s3://locks/x{UNREACHABLE}"), b];
    let script = "printf '%s\n' \"$LEASELOCK_STORE\" > stores";
    let output = sites.start(&stores, &[], &["sh", "-c", script]).output();
    assert_code(&output, 0);
    assert_eq!(report(&output)["outcome"], "completed");
    let printed = fs::read_to_string(sites.file("stores")).unwrap();
    let address = "s3://locks/x?aws_allow_http=true&aws_endpoint=http%3A%2F%2F127.0.0.1%3A1&aws_region=x\
         &withheld.aws_access_key_id=--store&withheld.aws_secret_access_key=--store";
    assert_eq!(printed.lines().collect::<Vec<_>>(), [&*stores[0], address, &*stores[2]]);
    let tokens = [0, 1].map(|number| sites.show(number)["token"].as_u64().unwrap());
    assert_eq!(tokens[0], tokens[1]);
    for number in 0..2 {
        assert_eq!(sites.show(number)["state"], "free");
    }
}

#[test]
fn two_unreachable_stores_of_three_are_69() {
    let sites = Sites::new(1);
    let unreachable = |bucket: &str| format!("s3://{bucket}/x{UNREACHABLE}");
    let stores = [unreachable("locks-1"), sites.url(0), unreachable("locks-2")];
    for patience in [&["-n"][..], &["--wait", "1s"]] {
        let output = sites.start(&stores, patience, &["touch", "ran"]).output();
        assert_code(&output, 69);
        let text = stderr(&output);
        assert!(text.contains("1 of 3 stores responded, 2 failed, and 2 are needed"), "{text}");
        assert!(text.contains("hint: ") && !text.contains("HUSH"), "{text}");
        assert_eq!(report(&output)["outcome"], "failed");
        assert!(sites.show(0)["holders"].as_array().unwrap().is_empty(), "the entry was removed");
    }
    assert!(!sites.file("ran").exists());
}

#[test]
fn lease_survives_the_failure_of_one_store_but_not_of_two() {
    let sites = Sites::new(3);
    let running = sites.stay(&sites.urls(), &["--ttl", SHORT_TTL_ARG, "--max-pause", "1s"]);
    let worker = pid_in(&sites.file("pid"));
    sites.destroy(0);
    let renewals = || sites.show(1)["holders"][0]["renewals"].as_u64().unwrap_or_default();
    // This many renewals take longer than one TTL.
    let enough = renewals() + 4;
    wait_until("renewals at the two that are left", || renewals() >= enough);
    assert!(lives(worker));
    sites.destroy(2);
    let output = running.output();
    assert_code(&output, 120);
    assert_eq!(report(&output)["outcome"], "lost");
    assert!(!lives(worker));
}

#[test]
fn lease_survives_a_break_at_one_store_but_not_at_two() {
    let sites = Sites::new(3);
    let put_out = |number: usize| {
        let mut command = leaselock(&sites.url(number), sites.files.path());
        finish(command.args(["break", "lock", "--force"]))
    };
    let running = sites.stay(&sites.urls(), &["--ttl", SHORT_TTL_ARG]);
    let worker = pid_in(&sites.file("pid"));
    let entered = |number: usize| sites.show(number)["state"] == "held";
    (0..3).for_each(|number| wait_until("every store", || entered(number)));
    assert_code(&put_out(1), 0);
    // Wait for further renewals, by which time the holder has noticed the break.
    let renewals = || sites.show(0)["holders"][0]["renewals"].as_u64();
    let before = renewals();
    wait_until("renewals", || renewals() >= before.map(|before| before + 2));
    assert!(lives(worker));
    assert_eq!(sites.show(1)["holders"][0]["broken"], true);
    assert_code(&put_out(0), 0);
    let output = running.output();
    assert_code(&output, 120);
    assert_eq!(report(&output)["outcome"], "lost");
    for number in 0..3 {
        assert_eq!(sites.show(number)["state"], "free");
    }
}

#[test]
#[ignore = "needs an emulator"]
fn stores_of_different_kinds_make_a_majority() {
    let kinds = [Backend::Ministack, Backend::Azurite, Backend::Gcs];
    let urls = kinds.map(|kind| kind.fresh_url());
    let sites = Sites::new(0);
    let urls: Vec<_> = urls.iter().map(|url| url.as_str().to_owned()).collect();
    let holder = sites.stay(&urls, &["--no-check"]);
    let busy = sites.start(&urls, &["--no-check", "-n"], &["touch", "ran"]).output();
    assert_code(&busy, 75);
    let output = sites.end(holder);
    assert_code(&output, 0);
    let token = report(&output)["token"].as_u64().unwrap();
    let next = sites.start(&urls, &["--no-check"], &["true"]).output();
    assert_code(&next, 0);
    assert!(report(&next)["token"].as_u64().unwrap() > token);
    assert!(!sites.file("ran").exists());
}

#[test]
fn nested_wait_for_a_member_is_64_once_the_outer_quorum_has_acquired_it() {
    let sites = Sites::new(3);
    let at_last_store = |arguments: &[&str]| {
        assert_code(&finish(leaselock(&sites.url(2), sites.files.path()).args(arguments)), 0);
    };
    at_last_store(&["acquire", "--ttl", "1h", "--handle", "rival.json", "lock"]);
    let script = format!(
        "'{}' --store '{}' run --fair --ttl {SHORT_TTL_ARG} lock -- touch ran &
        echo $! > inner; wait $!",
        env!("CARGO_BIN_EXE_leaselock"),
        sites.url(2),
    );
    let outer = sites.start(&sites.urls(), &["--ttl", SHORT_TTL_ARG], &["sh", "-c", &script]);
    let inner = pid_in(&sites.file("inner"));
    wait_until("the inner call to wait", || sites.show(2)["waiters"][0].is_object());

    // Freeze the inner call, so that the quorum wins the race for the member.
    kill(inner, Signal::SIGSTOP).unwrap();
    at_last_store(&["release", "--handle", "rival.json"]);
    let token = |number: usize| sites.show(number)["holders"][0]["token"].clone();
    wait_until("the quorum's repair", || token(2) == token(0));
    kill(inner, Signal::SIGCONT).unwrap();

    assert_code(&outer.output(), 64);
    assert!(!sites.file("ran").exists());
}

#[test]
#[ignore = "slow"]
fn nested_wait_outlasts_a_later_holder_with_the_token_of_an_outer_lock_elsewhere() {
    let site = Site::at(Backend::File);
    let first = site.run(&["lock"], STAY);
    site.stays();
    let next_token = site.show("lock")["token"].as_u64().unwrap() + 1;
    // The nested call looks for a deadlock every five seconds.
    let second = site.run(&["--fair", "lock"], "sleep 7");
    wait_until("the second holder to wait", || site.show("lock")["waiters"][0].is_object());
    let mut nested = leaselock(site.url.as_str(), site.files.path());
    nested.env("LEASELOCK_HELD", format!("lock={next_token}"));
    let nested = Running::start(nested.args(["run", "--fair", "lock", "--", "true"]));
    wait_until("the nested call to wait", || site.show("lock")["waiters"][1].is_object());

    site.ends(first);

    assert_eq!(report(&second.output())["token"], next_token);
    assert_code(&nested.output(), 0);
}

#[test]
fn directory_that_cannot_be_opened_is_78() {
    let sites = Sites::new(3);
    sites.destroy(1);
    let output = sites.start(&sites.urls(), &[], &["touch", "ran"]).output();
    assert_code(&output, 78);
    let text = stderr(&output);
    let directory = sites.directories[1].path().display().to_string();
    assert!(text.contains(&directory) && text.contains("hint: "), "{text}");
    assert!(!sites.file("ran").exists());
}

#[test]
fn option_that_the_library_refuses_is_64_with_its_reason() {
    let [a, b, c] = [(); 3].map(|()| Sandbox::new());
    let quorum = ["--store", &a.url, "--store", &b.url, "--store", &c.url];
    let cases: [(&[&str], &[&str], &str); 2] = [
        (&quorum, &["--fair"], "a quorum cannot have waiting options"),
        (&["--once"], &["--fair"], "work that runs once cannot have fairness"),
    ];
    for (kind, option, reason) in cases {
        let output = a.output(&[&["run"], kind, option, &["x", "--", "echo", "ran"]].concat());
        assert_code(&output, 64);
        assert!(stderr(&output).contains(reason), "{}", stderr(&output));
        assert!(output.stdout.is_empty());
    }
    assert_code(&a.output(&["run", "--fair", "x", "y", "--", "true"]), 0);
}

#[test]
fn conflicting_options_are_64_and_no_store_is_opened() {
    let root = TempDir::new().unwrap();
    let store = |name: &str| format!("file://{}", root.path().join(name).display());
    let [a, b, c, d] = ["a", "b", "c", "d"].map(store);
    let (one, two) = (vec![&*a], vec![&*a, &*b]);
    let (three, four) = (vec![&*a, &*b, &*c], vec![&*a, &*b, &*c, &*d]);
    let run = ["lock", "--", "true"];
    let with = |options: &[&'static str]| [&["run"], options, &run].concat();
    let mut cases = vec![
        (&two, with(&[]), "2 stores were given"),
        (&four, with(&["-n"]), "4 stores were given"),
        (&three, with(&["second"]), "several LOCKs"),
        (&three, vec!["elect", "lock", "--", "true"], "election"),
        (&three, vec!["ls"], "several --store"),
        (&three, vec!["show", "lock"], "several --store"),
        (&three, vec!["break", "lock", "--force"], "several --store"),
    ];
    let single: [&[&str]; 4] = [&["--shared"], &["--exclusive"], &["--limit", "2"], &["--once"]];
    for options in single {
        let named = options[0];
        cases.push((&three, with(options), named));
        cases.push((&one, with(&[options, &["second"]].concat()), named));
    }
    for (stores, arguments, what) in cases {
        let mut command = leaselock("", root.path());
        for url in stores {
            command.args(["--store", url]);
        }
        let output = finish(command.args(&arguments));
        assert_code(&output, 64);
        let text = stderr(&output);
        assert!(text.contains(what), "{arguments:?}: {text}");
    }
    assert!(is_empty(root.path()));
}

#[test]
fn duplicate_store_is_64() {
    let sandbox = Sandbox::new();
    let (url, other) = (sandbox.url.clone(), format!("file://{}", sandbox.file("other").display()));
    fs::create_dir(sandbox.file("other")).unwrap();
    let arguments = ["run", "--store", &url, "--store", &other, "--store", &url, "a", "--", "true"];
    let output = sandbox.output(&arguments);
    assert_code(&output, 64);
    assert!(stderr(&output).contains("listed twice"), "{}", stderr(&output));
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).unwrap().next().is_none()
}

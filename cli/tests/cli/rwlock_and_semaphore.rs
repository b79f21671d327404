//! Tests for `run --shared`, `--exclusive`, `--limit` and `--fair`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use leaselock_test_support::emulators::{Backend, TestUrl};
use leaselock_test_support::timing::SHORT_TTL_ARG;
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    Running, assert_code, finish, leaselock, line_of, lives, objects, pid_in, report, stderr,
    stdout, unfolded, wait_for, wait_until,
};

/// A CMD that records which contenders are already inside the lock, marks itself as inside, and
/// waits until it's told to leave.
const STAY: &str = "echo $$ > pid.$1; ls in.* > seen.$1 2>/dev/null
echo $LEASELOCK_TOKEN ${LEASELOCK_PERMITS-none} > new.$1; mv new.$1 in.$1
while ! [ -e go.$1 ]; do sleep 0.1; done; rm in.$1";

/// A store, and a working directory that all contenders share.
struct Hall {
    url: TestUrl,
    files: TempDir,
}

impl Hall {
    fn at(backend: Backend) -> Self {
        Self { url: backend.fresh_url(), files: TempDir::new().unwrap() }
    }

    fn new() -> Self {
        Self::at(Backend::File)
    }

    fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = leaselock(self.url.as_str(), self.files.path());
        command.args(arguments).arg("--no-check");
        command
    }

    fn output(&self, arguments: &[&str]) -> Output {
        finish(&mut self.command(arguments))
    }

    /// Starts a contender for the lock `a`.
    fn start(&self, name: &str, options: &[&str]) -> Running {
        let mut command = leaselock(self.url.as_str(), self.files.path());
        command.args(["run", "--no-check", "--json", "--owner", name]).args(options);
        command.args(["a", "--", "sh", "-c", STAY, "sh", name]);
        Running::start(&mut command)
    }

    /// Starts a contender, and waits until it's at position `place` in the queue, counting from 1.
    #[track_caller]
    fn line_up(&self, name: &str, options: &[&str], place: usize) -> Running {
        let waiting = self.start(name, options);
        wait_until(&format!("{name} in the queue"), || {
            let queue = self.queue();
            queue.len() == place && queue[place - 1] == name
        });
        assert!(!self.is_inside(name));
        waiting
    }

    fn show(&self) -> Value {
        let output = self.output(&["show", "a", "--json"]);
        assert_code(&output, 0);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn queue(&self) -> Vec<String> {
        labels(&self.show()["waiters"])
    }

    /// Starts a contender for each of `names`, all at once.
    fn start_all<'n>(&self, names: &[&'n str], options: &[&str]) -> Vec<(&'n str, Running)> {
        names.iter().map(|name| (*name, self.start(name, options))).collect()
    }

    /// Returns the holders' labels, sorted.
    fn holders(&self) -> Vec<String> {
        let mut holders = labels(&self.show()["holders"]);
        holders.sort();
        holders
    }

    /// Returns how the hold with `token` ended, or `None` if it isn't in the history.
    fn end_of(&self, token: u64) -> Option<String> {
        let shown = self.show();
        let past =
            shown["history"].as_array().unwrap().iter().find(|past| past["token"] == token)?;
        Some(past["ended"].as_str().unwrap().to_owned())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    fn is_inside(&self, name: &str) -> bool {
        self.file(&format!("in.{name}")).exists()
    }

    /// Waits until the contender's CMD is running, and returns its token and permits.
    #[track_caller]
    fn enters(&self, name: &str) -> (u64, String) {
        let line = line_of(&self.file(&format!("in.{name}")));
        let (token, permits) = line.split_once(' ').unwrap();
        (token.parse().unwrap(), permits.to_owned())
    }

    /// Returns the holders that were already inside when `name` entered.
    fn seen_by(&self, name: &str) -> String {
        fs::read_to_string(self.file(&format!("seen.{name}"))).unwrap()
    }

    #[track_caller]
    fn leaves(&self, name: &str, running: Running) {
        fs::write(self.file(&format!("go.{name}")), "").unwrap();
        let output = running.output();
        assert_code(&output, 0);
        assert_eq!(report(&output)["outcome"], "completed");
    }

    /// Returns the keys of all objects. Works only for a directory store.
    fn stored(&self) -> Vec<String> {
        objects(Path::new(self.url.as_str().strip_prefix("file://").unwrap()))
    }
}

fn labels(people: &Value) -> Vec<String> {
    let all = people.as_array().unwrap().iter();
    all.map(|one| one["owner"]["label"].as_str().unwrap().to_owned()).collect()
}

fn readers_share_the_lock_and_a_writer_is_alone(backend: Backend) {
    let hall = Hall::at(backend);
    let one = hall.start("one", &["--shared"]);
    let (first, permits) = hall.enters("one");
    assert_eq!(permits, "none");
    let other = hall.start("other", &["--shared"]);
    hall.enters("other");
    assert!(hall.is_inside("one"), "together");
    let writer = hall.line_up("writer", &["--exclusive"], 1);
    let late = hall.line_up("late", &["--shared"], 2);
    hall.leaves("one", one);
    assert_eq!(hall.queue(), ["writer", "late"], "one reader is left");
    hall.leaves("other", other);
    let (second, _) = hall.enters("writer");
    assert_eq!(hall.seen_by("writer"), "", "alone");
    assert_eq!(hall.queue(), ["late"]);
    hall.leaves("writer", writer);
    let (third, _) = hall.enters("late");
    assert_eq!(hall.seen_by("late"), "");
    assert!(first < second && second < third);
    hall.leaves("late", late);
}

fn semaphore_limits_its_holders(backend: Backend) {
    let hall = Hall::at(backend);
    let one = hall.start("one", &["--limit", "2"]);
    assert_eq!(hall.enters("one").1, "1");
    let two = hall.start("two", &["--limit", "2", "--permits", "1"]);
    hall.enters("two");
    assert!(hall.is_inside("one"), "together");
    let both = hall.line_up("both", &["--limit", "2", "--permits", "2"], 1);
    let three = hall.line_up("three", &["--limit", "2"], 2);
    hall.leaves("one", one);
    assert_eq!(hall.queue(), ["both", "three"], "a request for two permits is not overtaken");
    hall.leaves("two", two);
    assert_eq!(hall.enters("both").1, "2");
    assert_eq!(hall.seen_by("both"), "");
    assert_eq!(hall.queue(), ["three"]);
    hall.leaves("both", both);
    hall.enters("three");
    hall.leaves("three", three);
}

fn fair_lock_keeps_the_order(backend: Backend) {
    let hall = Hall::at(backend);
    let holder = hall.start("holder", &["--fair"]);
    let (mut before, _) = hall.enters("holder");
    let names = ["first", "second", "third"];
    let places = (1..).zip(names);
    let waiting: Vec<_> = places.map(|(n, name)| hall.line_up(name, &["--fair"], n)).collect();
    hall.leaves("holder", holder);
    for (name, running) in names.into_iter().zip(waiting) {
        let (token, _) = hall.enters(name);
        assert_eq!(hall.seen_by(name), "");
        assert!(before < token);
        before = token;
        hall.leaves(name, running);
    }
}

fn permit_of_a_killed_holder_becomes_free(backend: Backend) {
    let hall = Hall::at(backend);
    let limit = ["--ttl", SHORT_TTL_ARG, "--limit", "2"];
    let killed = hall.start("killed", &limit);
    let (token, _) = hall.enters("killed");
    let worker = pid_in(&hall.file("pid.killed"));
    let other = hall.start("other", &limit);
    hall.enters("other");
    let third = hall.line_up("third", &limit, 1);
    killed.signal(Signal::SIGKILL);
    hall.enters("third");
    assert!(!lives(worker), "the watchdog has ended the worker before");
    let shown = hall.show();
    let ended: Vec<_> =
        shown["history"].as_array().unwrap().iter().filter(|one| one["token"] == token).collect();
    assert_eq!((ended.len(), &ended[0]["ended"]), (1, &"expired".into()), "{shown}");
    assert_eq!(labels(&shown["holders"]), ["other", "third"]);
    hall.leaves("third", third);
    hall.leaves("other", other);
}

#[test]
fn watchdog_of_a_killed_waiter_removes_its_ticket() {
    let hall = Hall::new();
    let holder = hall.start("holder", &["--exclusive", "--ttl", "1h"]);
    hall.enters("holder");
    let killed = hall.line_up("killed", &["--shared", "--ttl", "1h"], 1);
    // Let time pass: the supervisor takes up to a second to tell its watchdog about a new ticket.
    assert_code(&hall.output(&["run", "--shared", "-w", "1500ms", "a", "--", "true"]), 75);

    killed.signal(Signal::SIGKILL);

    wait_until("an empty queue", || hall.queue().is_empty());
    hall.leaves("holder", holder);
    assert_code(&hall.output(&["run", "--exclusive", "-n", "a", "--", "true"]), 0);
}

/// Sets up a free lock whose queue holds a reader that was killed together with its watchdog.
fn hall_with_dead_waiter() -> Hall {
    let hall = Hall::new();
    let holder = hall.start("holder", &["--exclusive", "--ttl", "1h"]);
    hall.enters("holder");
    hall.line_up("killed", &["--shared", "--ttl", "1h"], 1).kill_with_watchdog();
    holder.signal(Signal::SIGKILL);
    wait_until("a free lock", || hall.holders().is_empty());
    assert_code(&hall.output(&["run", "--exclusive", "-n", "a", "--", "true"]), 75);
    hall
}

#[test]
fn forced_break_removes_a_dead_waiter() {
    let hall = hall_with_dead_waiter();
    let output = hall.output(&["break", "--force", "a"]);
    assert_code(&output, 0);
    assert!(stdout(&output).contains("the queue was emptied"), "{}", stdout(&output));
    assert_code(&hall.output(&["run", "--exclusive", "-n", "a", "--", "true"]), 0);
}

#[test]
fn dead_if_removes_a_dead_waiter() {
    let hall = hall_with_dead_waiter();
    let check = "grep -q killed && echo gone";
    let run = ["run", "--exclusive", "-w", "10s", "--dead-if", check, "a", "--", "true"];
    assert_code(&hall.output(&run), 0);
}

fn crowd_of_readers_enters_together_and_leaves_by_its_tickets(backend: Backend) {
    let hall = Hall::at(backend);
    let before = hall.start("before", &["--exclusive"]);
    hall.enters("before");
    let names = ["r1", "r2", "r3", "r4", "r5", "r6"];
    let mut readers = hall.start_all(&names, &["--shared"]);
    wait_until("all readers in the queue", || hall.queue().len() == names.len());

    hall.leaves("before", before);
    let tokens: BTreeSet<_> = names.iter().map(|name| hall.enters(name).0).collect();
    assert_eq!(tokens.len(), names.len(), "each has a token of its own");
    assert_eq!(hall.holders(), names);

    // The reader with the highest token is certain to have joined a crowd (more than four holders),
    // whose members release by deleting their tickets.
    readers.sort_by_key(|(name, _)| hall.enters(name).0);
    let (last, running) = readers.pop().unwrap();
    let (token, _) = hall.enters(last);
    hall.leaves(last, running);
    assert!(!hall.holders().contains(&last.to_owned()));
    assert_eq!(hall.end_of(token), None, "its release has not written the record");

    let after = hall.line_up("after", &["--exclusive"], 1);
    for (name, running) in readers {
        assert!(!hall.is_inside("after"));
        hall.leaves(name, running);
    }
    assert!(hall.enters("after").0 > token);
    assert_eq!(hall.seen_by("after"), "", "alone");
    assert_eq!(hall.end_of(token).as_deref(), Some("released"));
    hall.leaves("after", after);
}

on_every_store!(
    crowd_of_readers_enters_together_and_leaves_by_its_tickets,
    readers_share_the_lock_and_a_writer_is_alone,
    semaphore_limits_its_holders,
    fair_lock_keeps_the_order,
    permit_of_a_killed_holder_becomes_free,
);

#[test]
#[ignore = "slow"]
fn permits_of_killed_and_broken_holders_in_a_crowd_become_free() {
    let hall = Hall::new();
    let limit = ["--limit", "7"];
    let short_limit = ["--limit", "7", "--ttl", SHORT_TTL_ARG];
    let mut staying = hall.start_all(&["s1", "s2", "s3", "s4"], &limit);
    for (name, _) in &staying {
        hall.enters(name);
    }
    let killed = hall.start("killed", &limit);
    let vanished = hall.start("vanished", &short_limit);
    let broken = hall.start("broken", &short_limit);
    let tokens = ["killed", "vanished", "broken"].map(|name| hall.enters(name).0);
    for holder in &hall.show()["holders"].as_array().unwrap()[staying.len()..] {
        assert!(holder["ticket"].is_string(), "{holder} is not under a ticket");
    }
    for (place, name) in (1..).zip(["w1", "w2", "w3"]) {
        staying.push((name, hall.line_up(name, &limit, place)));
    }

    // The killed holder's watchdog frees its permit.
    let worker = pid_in(&hall.file("pid.killed"));
    killed.signal(Signal::SIGKILL);
    hall.enters("w1");
    assert!(!lives(worker), "the watchdog has ended the worker before");
    assert_eq!(hall.queue(), ["w2", "w3"]);

    // Nothing frees the permit of `vanished`, so its ticket has to expire. `broken` learns of the
    // break from its ticket.
    vanished.kill_with_watchdog();
    assert_code(&hall.output(&["break", "a", "--expect-token", &tokens[2].to_string()]), 0);
    assert_code(&broken.output(), 120);
    hall.enters("w2");
    hall.enters("w3");

    let ends = tokens.map(|token| hall.end_of(token).unwrap_or_default());
    assert_eq!(ends, ["expired", "expired", "broken"]);
    assert_eq!(hall.holders(), ["s1", "s2", "s3", "s4", "w1", "w2", "w3"]);
    for (name, running) in staying {
        hall.leaves(name, running);
    }
    assert_eq!(hall.show()["state"], "free");
}

#[test]
fn refusal_in_spite_of_room_points_to_the_queue() {
    let hall = Hall::new();
    let reader = hall.start("reader", &["--shared"]);
    hall.enters("reader");
    let _writer = hall.line_up("writer", &["--exclusive"], 1);

    let try_as = |mode| finish(hall.command(&["run", "-n", mode]).args(["a", "--", "true"]));
    let refused = try_as("--shared");
    assert_code(&refused, 75);
    assert!(stderr(&refused).contains("(shared); other waiters are ahead"), "{}", stderr(&refused));
    let refused = try_as("--exclusive");
    assert!(stderr(&refused).ends_with("(shared)\n"), "{}", stderr(&refused));
    hall.leaves("reader", reader);
}

/// Even for a plain lock, a waiter takes a ticket as soon as it sees that another waiter has one.
#[test]
fn waiter_for_a_plain_lock_deletes_its_ticket_before_it_exits() {
    let hall = Hall::new();
    let holder = hall.start("holder", &[]);
    hall.enters("holder");
    let first = hall.line_up("first", &["--fair"], 1);
    let wait_for_second = || wait_for("a second ticket", || hall.queue().get(1).cloned());

    for (command, rest) in [("run", &["a", "--", "true"][..]), ("acquire", &["--ttl", "1h", "a"])] {
        let start =
            |options: &[&str]| Running::start(hall.command(&[command]).args(options).args(rest));
        let interrupted = start(&[]);
        wait_for_second();
        interrupted.signal(Signal::SIGTERM);
        assert_code(&interrupted.output(), 143);
        assert_eq!(hall.queue(), ["first"], "{command} after a signal");

        // Retry if a host stall makes the wait time out before we have seen its ticket.
        wait_until("a wait that has timed out with a ticket", || {
            let impatient = start(&["--wait", "1s"]);
            let mut has_queued = false;
            while !has_queued && lives(impatient.pid()) {
                has_queued = hall.queue().len() == 2;
            }
            assert_code(&impatient.output(), 75);
            assert_eq!(hall.queue(), ["first"], "{command} after a timeout");
            has_queued
        });
    }

    let detaching = Running::start(&mut hall.command(&["acquire", "--ttl", "1h", "a"]));
    wait_for_second();
    hall.leaves("holder", holder);
    hall.leaves("first", first);
    let detached = detaching.output();
    assert_code(&detached, 0);
    assert_eq!(hall.stored(), ["a.lock"]);
    assert_code(&hall.output(&["renew", "a", "--holder", stdout(&detached).trim()]), 0);
}

#[test]
fn limit_changes_during_a_rolling_update() {
    let hall = Hall::new();
    assert_code(&hall.output(&["resize", "a", "3"]), 1);
    let holder = hall.start("holder", &["--limit", "1"]);
    hall.enters("holder");
    let waiter = hall.line_up("waiter", &["--limit", "1"], 1);
    let try_with = |limit| hall.start("attempt", &["-n", "-q", "--limit", limit]).output();
    let early = try_with("3");
    assert_code(&early, 64);
    assert!(stderr(&early).contains("`leaselock resize a 3`"), "{}", stderr(&early));

    let resized = hall.output(&["resize", "a", "3"]);

    assert_code(&resized, 0);
    assert!(stdout(&resized).contains("now 3, also for commands with --limit 1"));
    hall.enters("waiter");
    let new = hall.start("new", &["--limit", "3"]);
    hall.enters("new");
    for (limit, code) in [("1", 75), ("3", 75), ("2", 64)] {
        assert_code(&try_with(limit), code);
    }
    for (name, running) in [("holder", holder), ("waiter", waiter), ("new", new)] {
        hall.leaves(name, running);
    }

    fs::write(hall.file("go.attempt"), "").unwrap();
    for (limit, is_warned) in [("1", true), ("3", false)] {
        let output = try_with(limit);
        assert_code(&output, 0);
        assert_eq!(stderr(&output).contains("its limit is 3 and not"), is_warned, "{limit}");
    }
    assert!(stdout(&hall.output(&["resize", "a", "3"])).contains("3 already"));
}

#[test]
fn wrong_kind_or_limit_is_64() {
    for (first, then, what) in [
        (&[][..], &["--shared"][..], "is a lock, not"),
        (&["--exclusive"], &["--fair"], "not a lock"),
        (&["--shared"], &["--limit", "2"], "not a semaphore"),
        (&["--limit", "2"], &["--limit", "3"], "has 2 permits, not 3"),
    ] {
        let hall = Hall::new();
        let run = |options: &[&str]| {
            let all = [&["run", "--json"], options, &["a", "--", "true"]].concat();
            finish(leaselock(hall.url.as_str(), hall.files.path()).args(all))
        };
        assert_code(&run(first), 0);
        let refused = run(then);
        assert_code(&refused, 64);
        let text = stderr(&refused);
        assert!(text.contains(what) && text.contains("hint: "), "{text}");
        assert_eq!(report(&refused)["outcome"], "failed");
        assert_eq!(hall.show()["history"].as_array().unwrap().len(), 1);
    }
}

#[test]
fn only_the_record_remains() {
    let hall = Hall::new();
    let holder = hall.start("holder", &["--exclusive"]);
    hall.enters("holder");
    for (impatience, outcome) in [
        (&["-n"][..], "busy"),
        (&["--wait", "400ms"], "timed_out"),
        (&["--skip-if-busy"], "skipped"),
    ] {
        let arguments = [&["run", "--json", "--shared"], impatience, &["a"]].concat();
        let mut command = leaselock(hall.url.as_str(), hall.files.path());
        let output = finish(command.args(arguments).args(["--", "touch", "ran"]));
        assert_eq!(report(&output)["outcome"], outcome);
        assert!(stderr(&output).contains("a is held by holder ("), "{}", stderr(&output));
        assert!(hall.queue().is_empty(), "{outcome}");
    }
    let interrupted = hall.line_up("interrupted", &["--shared"], 1);
    interrupted.signal(Signal::SIGTERM);
    assert_code(&interrupted.output(), 143);
    assert!(hall.queue().is_empty());
    hall.leaves("holder", holder);
    assert_eq!(hall.show()["state"], "free");
    assert_eq!(hall.stored(), ["a.lock"], "no ticket is left");
    assert!(!hall.file("ran").exists());
}

#[test]
#[cfg_attr(not(feature = "test-clock"), ignore = "needs the feature test-clock")]
fn wait_shows_the_place_in_the_queue() {
    let hall = Hall::new();
    let one = hall.start("one", &["--limit", "3", "--permits", "2"]);
    hall.enters("one");
    // The first message is printed after half a second. Run the clock at a tenth of its speed, so
    // that the waiter has joined the queue by then even if the host stalls.
    let slow_clock = "0 -900000";
    let waiters = [("2", 1), ("1", 2)].map(|(permits, place)| {
        let log = hall.file(&format!("log.{place}"));
        let mut command = hall.command(&["run", "--limit", "3", "--permits", permits]);
        command.args(["a", "--", "true"]).env("LEASELOCK_TEST_CLOCK", slow_clock);
        let waiter = Running::logging_to(&mut command, &log);
        let message = line_of(&log);
        assert!(message.contains("waiting: a is held by one ("), "{message}");
        assert!(message.contains(&format!("(2 of 3 permits); number {place} of ")), "{message}");
        waiter
    });
    drop(waiters);
    hall.leaves("one", one);
}

#[test]
fn semaphore_is_listed_and_shown() {
    let hall = Hall::new();
    let one = hall.start("one", &["--limit", "4", "--permits", "2"]);
    hall.enters("one");
    let other = hall.start("other", &["--limit", "4"]);
    hall.enters("other");
    let waiting = hall.line_up("waiting", &["--limit", "4", "--permits", "3"], 1);
    let listed = unfolded(&hall.output(&["ls"]));
    let row = listed.lines().find(|line| line.starts_with("a ")).unwrap();
    assert!(row.contains(" held ") && row.contains("one ("), "{row}");
    assert!(
        row.ends_with("[semaphore, 3 of 4 permits, 2 hold it, 1 in the queue]"),
        "{row}: how many"
    );
    let shown = unfolded(&hall.output(&["show", "a"]));
    for part in [
        "semaphore   a\n",
        "state       held (3 of 4 permits)\n",
        "holder      one (",
        "  permits   2\n",
        "holder      other (",
        "  permits   1\n",
        "  left      ",
        "queue\n  1  waiting (",
        ", 3 permits, since ",
        ", ticket ",
    ] {
        assert!(shown.contains(part), "{part:?} is not in {shown}");
    }
    let json = hall.show();
    assert_eq!((&json["kind"], &json["limit"]), (&"semaphore".into(), &4.into()));
    assert_eq!(json["holders"][0]["permits"], 2);
    assert!(json["waiters"][0]["id"].is_string());
    hall.leaves("one", one);
    hall.leaves("other", other);
    hall.enters("waiting");
    hall.leaves("waiting", waiting);
    let listed = unfolded(&hall.output(&["ls", "--all"]));
    assert!(listed.contains(" [semaphore, 0 of 4 permits]"), "{listed}");
}

#[test]
fn readers_writers_and_queues_are_listed_and_shown() {
    let hall = Hall::new();
    let one = hall.start("one", &["--shared"]);
    hall.enters("one");
    let other = hall.start("other", &["--shared"]);
    hall.enters("other");
    let writer = hall.line_up("writer", &["--exclusive"], 1);
    let listed = unfolded(&hall.output(&["ls"]));
    assert!(listed.contains("[rwlock, shared, 2 hold it, 1 in the queue]"), "{listed}");
    let shown = unfolded(&hall.output(&["show", "a"]));
    for part in ["rwlock      a\n", "held (shared)", "  mode      shared\n", ", exclusive, since "]
    {
        assert!(shown.contains(part), "{part:?} is not in {shown}");
    }
    hall.leaves("one", one);
    hall.leaves("other", other);
    hall.enters("writer");
    assert!(unfolded(&hall.output(&["ls"])).contains("[rwlock, exclusive]"));
    hall.leaves("writer", writer);

    let hall = Hall::new();
    let holder = hall.start("holder", &["--fair"]);
    hall.enters("holder");
    assert!(!unfolded(&hall.output(&["ls"])).contains('['), "a plain lock as ever");
    let next = hall.line_up("next", &["--fair"], 1);
    assert!(unfolded(&hall.output(&["ls"])).contains("[lock, 1 in the queue]"));
    hall.leaves("holder", holder);
    hall.enters("next");
    hall.leaves("next", next);
}

#[test]
fn break_with_a_token_releases_one_of_several_holders() {
    let hall = Hall::new();
    let options = ["--ttl", SHORT_TTL_ARG, "--shared"];
    let one = hall.start("one", &options);
    let (token, _) = hall.enters("one");
    let other = hall.start("other", &options);
    let (its, _) = hall.enters("other");
    let wrong = (its + 1).to_string();
    let refused = hall.output(&["break", "a", "--expect-token", &wrong]);
    assert_code(&refused, 1);
    assert!(stderr(&refused).contains(&its.to_string()), "{}", stderr(&refused));
    let broken = hall.output(&["break", "--now", "a", "--expect-token", &token.to_string()]);
    assert_code(&broken, 0);
    let message = stdout(&broken);
    assert!(
        message.contains("a: one (") && message.contains("; a is held by other ("),
        "{message}"
    );
    let output = one.output();
    assert_code(&output, 120);
    assert_eq!(report(&output)["outcome"], "lost");
    assert!(hall.is_inside("other"));
    let more = hall.start("more", &options);
    hall.enters("more");
    let broken = hall.output(&["break", "a", "--force"]);
    assert_code(&broken, 0);
    let message = stdout(&broken);
    assert!(message.contains("(and 1 more) must stop"), "{message}");
    assert_code(&other.output(), 120);
    assert_code(&more.output(), 120);
}

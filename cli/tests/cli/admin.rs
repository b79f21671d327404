//! Tests for `ls`, `show` and `break`.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{
    Running, Sandbox, assert_code, finish, is_stopped, line_of, report, stderr, stdout, unfolded,
    wait_until,
};

/// Creates a store with one free, one held and one unreadable lock. Also returns the holder.
fn sample() -> (Sandbox, Running) {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "etl/free", "--", "true"]), 0);
    let script = "echo > ready; sleep 1000";
    let options = ["run", "--owner", "crew", "--note", "why\u{1b}[2J", "etl/held", "--"];
    let mut command = sandbox.leaselock(&options);
    let held = Running::start(command.args(["sh", "-c", script]));
    line_of(&sandbox.file("ready"));
    sandbox.record("odd").write("not a record");
    (sandbox, held)
}

#[test]
fn ls_shows_every_lock_and_its_holder() {
    let (sandbox, _held) = sample();
    let output = sandbox.output(&["ls", "--all"]);
    assert_code(&output, 0);
    let text = unfolded(&output);
    let rows: Vec<Vec<_>> =
        text.lines().map(|line| line.split_whitespace().take(2).collect()).collect();
    let expected =
        [["NAME", "STATE"], ["etl/free", "free"], ["etl/held", "held"], ["odd", "unreadable"]];
    assert_eq!(rows, expected, "{text}");
    assert!(text.contains("crew ("), "{text}");
    assert_eq!(stderr(&output), "");
    let below = unfolded(&sandbox.output(&["ls", "etl"]));
    assert!(below.contains("etl/held") && !below.contains("odd"), "{below}");
}

#[test]
fn ls_only_counts_what_is_not_in_use() {
    let (sandbox, _held) = sample();
    for key in ["pay/1", "pay/2"] {
        assert_code(&sandbox.output(&["run", "--once", key, "--", "true"]), 0);
    }
    let output = sandbox.output(&["ls"]);
    let text = unfolded(&output);
    let names: Vec<_> = text.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["NAME", "etl/held", "odd"]);
    let note = "leaselock: not shown: 1 free lock, 2 --once keys (add --all)\n";
    assert_eq!(stderr(&output), note);
    assert_eq!(unfolded(&sandbox.output(&["ls", "--all"])).lines().count(), 6);
    assert_eq!(stderr(&sandbox.output(&["ls", "--quiet"])), "");
}

#[test]
fn empty_ls_names_the_store() {
    let (sandbox, _held) = sample();
    for (arguments, expected) in [
        (&["ls", "elt"][..], "there are no locks with the prefix \"elt\" in file://"),
        (&["ls", "etl/free"], "no locks are held with the prefix \"etl/free\" in file://"),
        (&["ls", "--once", "etl"], "there are no --once keys with the prefix \"etl\" in file"),
    ] {
        let output = sandbox.output(arguments);
        assert_code(&output, 0);
        assert_eq!(stdout(&output), "");
        assert!(stderr(&output).contains(expected), "{}", stderr(&output));
    }
}

#[test]
fn ls_json_is_one_object_per_line() {
    let (sandbox, _held) = sample();
    let output = sandbox.output(&["ls", "--json"]);
    assert_code(&output, 0);
    let text = stdout(&output);
    let mut states: Vec<_> = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .map(|lock| format!("{} {}", lock["name"], lock["state"]).replace('"', ""))
        .collect();
    states.sort();
    assert_eq!(states, ["etl/free free", "etl/held held", "odd unreadable"]);
}

#[test]
fn show_has_all_about_one_lock() {
    let (sandbox, _held) = sample();
    let output = sandbox.output(&["show", "etl/held"]);
    assert_code(&output, 0);
    let text = stdout(&output);
    for part in ["etl/held", "held", "crew", "why", "ttl", "30s"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert!(!text.contains('\u{1b}'), "a note cannot drive the terminal: {text:?}");
    let held = sandbox.show("etl/held");
    assert_eq!(held["holders"][0]["owner"]["label"], "crew");
    assert_eq!(sandbox.state("no/such/lock"), "absent");
    assert_eq!(sandbox.state("odd"), "unreadable");
    let free = stdout(&sandbox.output(&["show", "etl/free"]));
    assert!(free.contains("succeeded"), "the history: {free}");
}

#[test]
fn break_needs_the_right_token_or_force() {
    let (sandbox, held) = sample();
    let token = sandbox.show("etl/held")["holders"][0]["token"].as_u64().unwrap();
    let wrong = sandbox.output(&["break", "etl/held", "--expect-token", &(token - 1).to_string()]);
    assert_code(&wrong, 1);
    assert_eq!(sandbox.state("etl/held"), "held");
    let right =
        ["break", "--now", "etl/held", "--expect-token", &token.to_string(), "--reason", "stuck"];
    let output = finish(sandbox.leaselock(&right).env("USER", "operator"));
    assert_code(&output, 0);
    assert!(stdout(&output).contains("crew"), "names the former holder: {}", stdout(&output));
    let shown = sandbox.show("etl/held");
    assert_eq!(shown["state"], "free");
    let text = shown["history"].to_string();
    assert!(text.contains("stuck") && text.contains("operator@"), "{text}");
    assert_code(&sandbox.output(&["break", "etl/held", "--force"]), 1);
    held.signal(Signal::SIGTERM);
    held.output();
}

#[test]
fn break_repairs_an_unreadable_record_only_by_force() {
    let (sandbox, _held) = sample();
    let output = sandbox.output(&["break", "odd", "--expect-token", "1"]);
    assert_code(&output, 78);
    assert_eq!(sandbox.record("odd").text(), "not a record");
    let output = sandbox.output(&["break", "odd", "--force"]);
    assert_code(&output, 0);
    assert!(stdout(&output).contains("replaced"), "{}", stdout(&output));
    assert_code(&sandbox.output(&["run", "-n", "odd", "--", "true"]), 0);
}

#[test]
fn hint_for_an_unreadable_record_never_advises_a_break_without_a_warning() {
    for (record, advice, advises_a_break) in [
        ("another tool's lock", "sure that no holder is still working", true),
        (r#"{"format": 2}"#, "hint: update leaselock", false),
    ] {
        let sandbox = Sandbox::new();
        sandbox.record("a").write(record);
        for arguments in [
            &["run", "-n", "a", "--", "true"][..],
            &["run", "--once-per", "1h", "a", "--", "true"],
            &["forget", "--force", "a"],
            &["break", "a", "--expect-token", "1"],
        ] {
            let output = sandbox.output(arguments);

            assert_code(&output, 78);
            let printed = stderr(&output);
            assert!(printed.contains(advice), "{printed}");
            assert_eq!(printed.contains("--force"), advises_a_break, "{printed}");
        }
    }
}

#[test]
fn break_replaces_the_unreadable_record_of_a_ticket_by_force() {
    let sandbox = Sandbox::new();
    let start = |script| {
        let words = ["run", "--json", "--fair", "--ttl", "1h", "a", "--", "sh", "-c", script];
        Running::start(&mut sandbox.leaselock(&words))
    };
    let first = start("echo > held; until [ -e go ]; do sleep 0.1; done");
    line_of(&sandbox.file("held"));
    let second = start("true");
    sandbox.wait_for_waiters("a", 1);

    // The release makes the waiter a holder, whose lease is its ticket. Freeze the waiter first, so
    // that it can't renew the ticket and find the corruption before the commands below do.
    second.signal(Signal::SIGSTOP);
    wait_until("the stop", || is_stopped(second.pid()));
    fs::write(sandbox.file("go"), "").unwrap();
    assert_code(&first.output(), 0);
    let ticket = sandbox.show("a")["holders"][0]["ticket"].as_str().unwrap().to_owned();
    let key = sandbox.stored().into_iter().find(|key| key.contains(&ticket)).unwrap();

    sandbox.object(&key).write("{\"format\": 99}");
    let output = sandbox.output(&["run", "-n", "a", "--", "true"]);
    assert_code(&output, 78);
    let printed = stderr(&output);
    assert!(printed.contains(&key) && printed.contains("hint: update leaselock"), "{printed}");
    let output = sandbox.output(&["break", "a", "--force"]);
    assert_code(&output, 0);
    assert!(stdout(&output).contains("record of a ticket was replaced"), "{}", stdout(&output));
    let next = sandbox.output(&["run", "--json", "-n", "a", "--", "true"]);
    assert_code(&next, 0);

    // The break cancelled the waiter's admission, so it has to acquire the lock again.
    second.signal(Signal::SIGCONT);
    let second = second.output();
    assert_code(&second, 0);
    assert!(report(&second)["token"].as_u64() > report(&next)["token"].as_u64());
}

#[test]
fn record_with_an_impossible_token_is_never_replaced() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "a", "--", "true"]), 0);
    let mut record: Value = serde_json::from_str(&sandbox.record("a").text()).unwrap();
    record["token"] = 9_007_199_254_740_990_u64.into();
    sandbox.record("a").write(record.to_string());
    let output = sandbox.output(&["run", "a", "--", "touch", "ran"]);
    assert_code(&output, 78);
    assert!(stderr(&output).contains("token: 9007199254740990"), "{}", stderr(&output));
    let output = sandbox.output(&["break", "a", "--force"]);
    assert_code(&output, 78);
    let printed = stderr(&output);
    assert!(printed.contains("delete a.lock") && !printed.contains("--force"), "{printed}");
    assert_eq!(sandbox.record("a").text(), record.to_string());
    assert!(!sandbox.file("ran").exists());
}

#[test]
fn huge_record_in_a_directory_is_unreadable_but_a_large_object_is_read() {
    let sandbox = Sandbox::new();
    let content = "0123456789".repeat(300_000);
    sandbox.object("large").write(&content);
    sandbox.record("a").write(&content);
    // Replace the record's version file with a sparse file of one terabyte.
    let files = fs::read_dir(sandbox.directory().join("a.lock#")).unwrap();
    let mut paths = files.map(|file| file.unwrap().path());
    let version = paths.find(|path| path.file_stem().is_some_and(|stem| stem == "v")).unwrap();
    fs::remove_file(&version).unwrap();
    let size: u64 = 1 << 40;
    let head = format!("{{\"size\":{size},\"attributes\":{{}}}}\n");
    fs::write(&version, &head).unwrap();
    let file = fs::File::options().write(true).open(&version).unwrap();
    file.set_len(head.len() as u64 + size).unwrap();

    let listing = sandbox.output(&["ls"]);

    assert!(stdout(&listing).contains("unreadable"), "{listing:?}");
    assert_code(&sandbox.output(&["run", "-n", "a", "--", "true"]), 78);
    assert!(sandbox.object("large").text() == content);
}

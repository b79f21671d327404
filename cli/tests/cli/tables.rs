//! Tests for what all tables have in common: their width and their wording.

use serde_json::{Value, json};

use crate::support::{Running, Sandbox, assert_code, stderr, stdout, unfolded};

/// A name that fits on a line by itself, but not beside another column.
const NAME: &str = "reports/monthly/europe/north/2026-11/customers-with-overdue-invoices/summary";
const HOST: &str = "ip-10-120-33-201.eu-central-1.compute.internal.example.com";
const OWNER: &str = "the nightly reconciliation of the billing team, started by the scheduler";
const REASON: &str = "the export stopped because no space was left on the device that has the \
                      temporary files, as on the three nights before";

/// Edits the record of `name` directly, to make changes that no subcommand can.
fn edit(sandbox: &Sandbox, name: &str, change: impl FnOnce(&mut Value)) {
    let record = sandbox.record(name);
    let mut json: Value = serde_json::from_str(&record.text()).unwrap();
    change(&mut json);
    record.write(json.to_string());
}

/// Runs the CLI, and checks that its output fits 80 columns and contains all of `parts`.
#[track_caller]
fn assert_fits(sandbox: &Sandbox, arguments: &[&str], parts: &[&str]) {
    let output = sandbox.output(arguments);
    assert_code(&output, 0);
    let text = stdout(&output);
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "{arguments:?}: {line:?} is too wide in\n{text}");
    }
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(part), "{arguments:?}: {part:?} is not in\n{text}");
    }
}

#[test]
fn every_table_fits_80_columns_and_loses_nothing() {
    let sandbox = Sandbox::new();
    let succeeds = |arguments: &[&str]| assert_code(&sandbox.output(arguments), 0);
    let acquire =
        ["acquire", "--ttl", "1h", "--owner", OWNER, "--note", REASON, "--handle", "lease", NAME];
    succeeds(&acquire);
    succeeds(&["release", "--handle", "lease", "--failed", REASON]);
    succeeds(&acquire);
    edit(&sandbox, NAME, |record| {
        record["history"][0]["owner"]["host"] = json!(HOST);
        record["holders"][0]["owner"]["host"] = json!(HOST);
    });
    succeeds(&[
        "run",
        "--once-per",
        "3650d",
        "--timezone",
        "UTC",
        "--owner",
        OWNER,
        "a",
        "--",
        "true",
    ]);
    assert_code(&sandbox.output(&["run", "--once", "--owner", OWNER, "b", "--", "false"]), 1);
    let wait = ["run", "--fair", "--owner", OWNER, NAME, "--", "true"];
    let waiter = Running::start(&mut sandbox.leaselock(&wait));
    sandbox.wait_for_waiters(NAME, 1);

    assert_fits(&sandbox, &["ls"], &[NAME, OWNER, HOST, "1 in the queue"]);
    assert_fits(&sandbox, &["ls", "--all"], &[NAME, OWNER, HOST, "exit 1"]);
    assert_fits(&sandbox, &["ls", "--failed"], &[OWNER, "exit 1"]);
    assert_fits(&sandbox, &["ls", "--waiters"], &[NAME, OWNER, HOST]);
    assert_fits(&sandbox, &["history", NAME], &[OWNER, HOST, REASON]);
    assert_fits(&sandbox, &["history", "--since", "1h"], &[NAME, OWNER, HOST, REASON]);
    assert_fits(&sandbox, &["show", NAME], &[NAME, OWNER, HOST, REASON, "queue"]);
    assert_fits(&sandbox, &["show", "a"], &[OWNER, "3650d"]);
    let url = "s3://locks-of-the-billing-team/production/eu-central-1/reconciliation";
    assert_fits(&sandbox, &["config", "--store", url], &[url, "--store"]);

    succeeds(&["release", "--handle", "lease"]);
    assert_code(&waiter.output(), 0);
    assert_fits(&sandbox, &["prune", "--dry-run"], &["would keep"]);
    assert_fits(&sandbox, &["doctor"], &["Verdict"]);
}

#[test]
fn name_that_is_wider_than_a_line_stays_whole() {
    let sandbox = Sandbox::new();
    let name = format!("{NAME}/{NAME}");
    assert_code(&sandbox.output(&["run", &name, "--", "true"]), 0);

    for arguments in [&["ls", "--all"][..], &["history", "--since", "1h"], &["show", &name]] {
        let text = stdout(&sandbox.output(arguments));
        let too_wide: Vec<_> = text.lines().filter(|line| line.len() > 80).map(str::trim).collect();
        assert_eq!(too_wide, [&name], "{text}");
    }
}

#[test]
fn success_has_one_word_for_people_and_keeps_its_names_in_json() {
    let sandbox = Sandbox::new();
    assert_code(&sandbox.output(&["run", "lock", "--", "true"]), 0);
    assert_code(&sandbox.output(&["run", "--once", "key", "--", "true"]), 0);
    std::fs::write(sandbox.file("items"), "a\n").unwrap();
    let items = std::fs::File::open(sandbox.file("items")).unwrap();
    let batch = sandbox.leaselock(&["each", "batch", "--", "true"]).stdin(items).output().unwrap();
    assert_code(&batch, 0);

    let lines = [
        "ls --all",
        "ls --once",
        "history lock",
        "history key",
        "history batch",
        "history --since 1h",
        "show lock",
        "show key",
        "show batch",
    ];
    let outputs = lines.map(|line| sandbox.output(&line.split(' ').collect::<Vec<_>>()));
    for output in outputs.iter().chain([&batch]) {
        let text = stdout(output) + &stderr(output);
        assert!(text.contains("succeeded"), "{text}");
        for word in ["done", "finished", "released", "complete"] {
            assert!(!text.contains(word), "{word} is in {text}");
        }
    }
    assert_eq!(sandbox.show("lock")["history"][0]["ended"], "released");
    assert_eq!(sandbox.show("key")["history"][0]["ended"], "finished");
    assert_eq!(sandbox.state("key"), "done");
}

#[test]
fn crash_shows_only_a_limit_of_its_length_and_an_unused_hold_is_left_out() {
    let sandbox = Sandbox::new();
    for _ in 0..3 {
        assert_code(&sandbox.output(&["run", "a", "--", "true"]), 0);
    }
    edit(&sandbox, "a", |record| {
        record["history"][0]["ended"] = json!("expired");
        record["history"][1]["ended"] = json!("abandoned");
    });

    for arguments in [&["history", "a"][..], &["history", "--since", "1h"], &["show", "a"]] {
        let text = unfolded(&sandbox.output(arguments));
        let row = |word| text.lines().find(|line| line.contains(word));
        assert!(row(" expired ").unwrap().contains("Z  <"), "{text}");
        assert!(!row(" succeeded ").unwrap().contains('<'), "{text}");
        assert_eq!(row("abandoned"), None);
    }
    assert_eq!(sandbox.show("a")["history"][1]["ended"], "abandoned");
}

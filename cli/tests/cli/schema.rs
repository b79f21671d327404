//! Checks the output of `--json` against the "Objects" section of `docs/reference/json.md`.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use crate::support::{Running, Sandbox, assert_code, report, stdout, wait_until};

/// The documented fields of each object, parsed from the page's tables.
pub(crate) struct Schema(BTreeMap<&'static str, BTreeMap<&'static str, Field>>);

#[derive(Clone, Copy)]
struct Field {
    kind: &'static str,
    optional: bool,
}

impl Schema {
    pub(crate) fn read() -> Self {
        let page = include_str!("../../../docs/reference/json.md");
        let (_, json) = page.split_once("\n## Objects\n").unwrap();
        let json = json.split("\n## ").next().unwrap();
        let mut objects = BTreeMap::new();
        for section in json.split("\n### ").skip(1) {
            let (object, table) = section.split_once('\n').unwrap();
            let rows = table.lines().filter(|line| line.starts_with("| `"));
            // A row describes one field, or several fields of the same type.
            let fields = rows.flat_map(|line| {
                let cells: Vec<_> = line.split(" | ").collect();
                let optional = cells.get(2).is_some_and(|text| text.starts_with("optional"));
                let field = Field { kind: cells[1].trim_end_matches(" |"), optional };
                cells[0].split('`').skip(1).step_by(2).map(move |name| (name, field))
            });
            objects.insert(object, fields.collect());
        }
        Self(objects)
    }

    /// Checks that every field of `value` is documented with the right type, and that no required
    /// field is missing.
    #[track_caller]
    pub(crate) fn check(&self, object: &str, value: &Value) {
        let fields = self.0.get(object).unwrap_or_else(|| panic!("{object} is not on the page"));
        let found = value.as_object().unwrap_or_else(|| panic!("{object} is not {value}"));
        for (name, value) in found {
            let field = fields.get(name.as_str());
            let field = field.unwrap_or_else(|| panic!("{object}.{name} is not on the page"));
            assert!(self.is(field.kind, value), "{object}.{name} is {}, not {value}", field.kind);
        }
        for (name, field) in fields {
            let missing = !field.optional && !found.contains_key(*name);
            assert!(!missing, "{object}.{name} is missing in {value}");
        }
    }

    fn is(&self, kind: &str, value: &Value) -> bool {
        if let Some(kind) = kind.strip_suffix(" or null") {
            return value.is_null() || self.is(kind, value);
        }
        if let Some(kind) = kind.strip_prefix("array of ") {
            return value.as_array().is_some_and(|list| list.iter().all(|it| self.is(kind, it)));
        }
        match kind {
            "string" => value.is_string(),
            "number" => value.is_number(),
            "boolean" => value.is_boolean(),
            "timestamp" => {
                value.as_str().is_some_and(|text| humantime::parse_rfc3339(text).is_ok())
            }
            "map of numbers" => {
                value.as_object().is_some_and(|all| all.values().all(Value::is_number))
            }
            "map of strings" => {
                value.as_object().is_some_and(|all| all.values().all(Value::is_string))
            }
            "any" => true,
            object => {
                self.check(object, value);
                true
            }
        }
    }

    /// Runs a command, checks that it prints a valid `object`, and returns the parsed output.
    #[track_caller]
    fn prints(&self, object: &str, sandbox: &Sandbox, arguments: &[&str]) -> Value {
        let output = sandbox.output(arguments);
        assert_code(&output, 0);
        let value = serde_json::from_str(&stdout(&output)).unwrap();
        self.check(object, &value);
        value
    }
}

#[test]
fn locks_match_the_document() {
    let (schema, sandbox) = (Schema::read(), Sandbox::new());
    assert_eq!(schema.prints("lock", &sandbox, &["show", "--json", "a"])["state"], "absent");
    for note in ["first", "second"] {
        let run = ["run", "--note", note, "a", "--", "true"];
        assert_code(&sandbox.output(&run), 0);
    }
    assert_eq!(schema.prints("lock", &sandbox, &["show", "--json", "a"])["state"], "free");
    assert_code(&sandbox.output(&["acquire", "--ttl", "1m", "--note", "held", "a"]), 0);
    let held = schema.prints("lock", &sandbox, &["show", "--json", "a"]);
    assert_eq!(held["history"].as_array().map(Vec::len), Some(2));
    assert_code(&sandbox.output(&["break", "--force", "--now", "--reason", "test", "a"]), 0);
    schema.prints("history", &sandbox, &["history", "--json", "a"]);
    let once = ["run", "--once", "--retention", "1h", "k", "--", "true"];
    assert_code(&sandbox.output(&once), 0);
    assert!(schema.prints("lock", &sandbox, &["show", "--json", "k"])["done"].is_object());
    sandbox.record("broken").write("{");
    let broken = schema.prints("lock", &sandbox, &["show", "--json", "broken"]);
    assert_eq!(broken["state"], "unreadable");
    let listed = sandbox.output(&["ls", "--json"]);
    assert_code(&listed, 0);
    for line in stdout(&listed).lines() {
        schema.check("lock", &serde_json::from_str(line).unwrap());
    }
    assert_eq!(stdout(&listed).lines().count(), 2);
    assert_eq!(schema.prints("name", &sandbox, &["ls", "--names", "--json", "k"])["name"], "k");
}

#[test]
fn holders_and_waiters_match_the_document() {
    let (schema, sandbox) = (Schema::read(), Sandbox::new());
    let limited = ["run", "--limit", "1", "s", "--", "sh", "-c"];
    let mut holding = sandbox.leaselock(&limited);
    let _holder = Running::start(holding.arg("touch held; sleep 1000"));
    wait_until("the holder", || sandbox.file("held").exists());
    let _waiter = Running::start(sandbox.leaselock(&limited).arg("true"));
    wait_until("the waiter", || {
        let shown = sandbox.show("s");
        shown["waiters"].as_array().map(Vec::len) == Some(1)
    });
    let shown = schema.prints("lock", &sandbox, &["show", "--json", "s"]);
    assert_eq!((&shown["limit"], &shown["kind"]), (&1.into(), &"semaphore".into()));
}

#[test]
fn reports_match_the_document() {
    let (schema, sandbox) = (Schema::read(), Sandbox::new());
    for locks in [&["a"][..], &["a", "b"]] {
        let mut command = sandbox.leaselock(&["run", "--json"]);
        command.args(locks).args(["--", "true"]);
        let output = Running::start(&mut command).output();
        assert_code(&output, 0);
        schema.check("report", &report(&output));
    }
    assert_code(&sandbox.output(&["acquire", "--ttl", "1m", "a"]), 0);
    let busy = sandbox.output(&["run", "-n", "--json", "a", "--", "true"]);
    schema.check("report", &report(&busy));
}

#[test]
fn handles_match_the_document() {
    let (schema, sandbox) = (Schema::read(), Sandbox::new());
    let handle = schema.prints("handle", &sandbox, &["acquire", "--json", "--ttl", "1m", "a"]);
    let holder = handle["holder"].as_str().unwrap();
    schema.prints("handle", &sandbox, &["renew", "--json", "a", "--holder", holder]);
    schema.prints("release", &sandbox, &["release", "--json", "a", "--holder", holder]);
    assert_code(&sandbox.output(&["acquire", "--ttl", "1m", "--handle", "lease.json", "a"]), 0);
    let file = fs::read_to_string(sandbox.file("lease.json")).unwrap();
    schema.check("handle", &serde_json::from_str(&file).unwrap());
}

#[test]
fn diagnosis_matches_the_document() {
    let (schema, sandbox) = (Schema::read(), Sandbox::new());
    schema.prints("diagnosis", &sandbox, &["doctor", "--json"]);
}

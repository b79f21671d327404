//! Checks that the alerts in `docs/alerts/` use metrics and labels that exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::architecture::{LIBRARY, sources};

fn text(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the leaselock metric names that appear in `text`.
fn metrics(text: &str) -> BTreeSet<&str> {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let words = text.split(|letter| !is_part(letter));
    words.filter(|word| word.starts_with("leaselock_")).collect()
}

#[test]
fn every_alert_uses_metrics_that_exist() {
    let library: String = LIBRARY.into_iter().flat_map(sources).map(|(_, code)| code).collect();
    let source = library + &text("cli/src/commands/status/prometheus.rs");
    let existing = metrics(&source);
    for file in ["docs/alerts/leaselock.rules.yml", "docs/alerts/leaselock.test.yml"] {
        let file = text(file);
        let used = metrics(&file);
        assert!(used.len() > 6, "{used:?}");
        for name in used {
            // Prometheus appends this suffix to a histogram's name.
            let histogram = name.trim_suffix("_bucket");
            assert!(existing.contains(histogram), "{name} does not exist");
        }
    }
}

#[test]
fn every_label_of_an_alert_is_documented() {
    let reference = text("src/lib.rs") + &text("docs/reference/errors.md");
    let documented = |word: &str| reference.contains(&format!("`{word}`"));
    let rules = text("docs/alerts/leaselock.rules.yml");
    let mut values = BTreeSet::new();
    for label in ["reason", "resolved", "kind", "outcome"] {
        for (at, _) in rules.match_indices(label) {
            let rest = &rules[at + label.len()..];
            let value = rest.trim_start_matches(['=', '!', '~']).strip_prefix('"');
            let value = value.and_then(|rest| rest.split('"').next());
            values.extend(value.into_iter().flat_map(|value| value.split('|')));
        }
    }
    assert!(values.len() > 8, "{values:?}");
    for value in values {
        assert!(documented(value), "{value} is in neither lib.rs nor errors.md");
    }
}

#[test]
fn every_alert_is_described_and_tested() {
    let rules = text("docs/alerts/leaselock.rules.yml");
    let tests = text("docs/alerts/leaselock.test.yml");
    let alerts: Vec<_> = rules.lines().filter_map(|line| line.split("- alert: ").nth(1)).collect();
    assert!(alerts.len() > 6, "{alerts:?}");
    assert_eq!(rules.matches(" description: ").count(), alerts.len(), "a description is missing");
    for alert in alerts {
        assert!(tests.contains(&format!("alertname: {alert}\n")), "{alert} has no test");
    }
}

//! The report's introduction and its table of failures.

use std::collections::BTreeMap;

use super::summary::label;
use super::table::{Table, number};
use crate::competitor::Competitor;
use crate::results::{About, Failure, Results};

/// The software whose versions the report lists.
const VERSIONS: [(&str, &str); 5] = [
    ("etcd", "etcd"),
    ("postgresql", "PostgreSQL"),
    ("redis", "Redis"),
    ("zookeeper", "ZooKeeper"),
    ("rust", "Rust"),
];

const UPDATES: &str = "Some of the script's scenarios were measured again later:";

pub fn introduction(about: &About) -> String {
    let versions: Vec<String> = VERSIONS
        .iter()
        .filter_map(|(key, name)| {
            // Strip the package revision.
            let version = about.versions.get(*key)?.split([' ', '-']).next()?;
            Some(format!("{name} {version}"))
        })
        .collect();
    let option = if about.quick { " --quick" } else { "" };
    let mut text = format!(
        "The script `benches/run.sh{option}` measured these figures on {} at commit {}, in a run of \
         {} s. The host had {} cores ({}) and ran {}. The versions of the other software were {}. \
         [results.json](benchmarks/results.json) has every round, and further scenarios.",
        about.date,
        about.commit,
        number(Some(about.seconds as f64)),
        about.cores,
        about.processor,
        about.system,
        versions.join(", ")
    );
    let mut updates: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (scenario, update) in &about.updates {
        updates.entry(update).or_default().push(format!("`{scenario}`"));
    }
    text = wrapped(&text);
    if !updates.is_empty() {
        text += "\n\n";
        text += &wrapped(UPDATES);
        text += "\n";
    }
    for (update, scenarios) in updates {
        text += &format!("\n- {}: measured on {update}.", scenarios.join(", "));
    }
    let warning = if about.quick { "**This was a trial run: it has few values.**\n\n" } else { "" };
    format!("## Measurements\n\n{warning}{text}\n")
}

pub fn failures(results: &Results) -> Option<String> {
    let mut table = Table::new(["failed", "where", "times", "first error"]);
    let same = |one: &Failure, other: &Failure| {
        (&one.scenario, &one.case, &one.competitor)
            == (&other.scenario, &other.case, &other.competitor)
    };
    for (at, failure) in results.failures.iter().enumerate() {
        if results.failures[..at].iter().any(|earlier| same(earlier, failure)) {
            continue;
        }
        let times = results.failures.iter().filter(|other| same(other, failure)).count();
        let competitor = failure.competitor.parse::<Competitor>();
        let competitor = competitor.map_or_else(|_| failure.competitor.clone(), |one| label(&one));
        let scenario = match &*failure.scenario {
            "all" => "everything".to_owned(),
            scenario => format!("{scenario}, {}", failure.case),
        };
        // Truncate the message, because some errors repeat the text of each of their causes.
        let error: String = failure.error.replace(['|', '\n'], " ").chars().take(140).collect();
        table.row([competitor, scenario, times.to_string(), error]);
    }
    table.markdown()
}

/// Word-wraps `text` to match the rest of the page.
pub fn wrapped(text: &str) -> String {
    const WIDTH: usize = 110;
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is a first line");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= WIDTH {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines.join("\n")
}

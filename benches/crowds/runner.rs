//! Runs each trial in a child process, using either the current build or the baseline build.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::de::DeserializeOwned;

use crate::Result;
use crate::simulation::measurement::Measurement;
use crate::simulation::traffic::Experiment;
use crate::simulation::{Outcome, Trial};

/// A build of this program against one version of the library.
pub(crate) struct Runner {
    program: PathBuf,
    cache: Option<Cache>,
}

impl Runner {
    pub(crate) fn of_this_build() -> Result<Self> {
        Ok(Self { program: std::env::current_exe()?, cache: None })
    }

    /// Creates a runner for a baseline. Baselines never change, so results are cached in a file
    /// next to `program`.
    pub(crate) fn of_baseline(program: PathBuf) -> Result<Self> {
        let cache = Cache::load(program.with_extension("results"))?;
        Ok(Self { program, cache: Some(cache) })
    }

    /// Runs the trial with seeds 1 to `seeds`, and returns the worst value of each figure.
    pub(crate) fn worst_of(&mut self, trial: Trial, seeds: u64) -> Result<Outcome> {
        let mut worst = self.run(Trial { seed: 1, ..trial })?;
        for seed in 2..=seeds {
            // Stop early: abandoned trials take the most real time, and no seed can do worse.
            if worst.is_given_up {
                break;
            }
            worst = worse_of(worst, self.run(Trial { seed, ..trial })?, &trial);
        }
        Ok(worst)
    }

    pub(crate) fn measure(&mut self, experiment: Experiment) -> Result<Measurement> {
        self.run_child("--experiment", &serde_json::to_string(&experiment)?)
    }

    fn run(&mut self, trial: Trial) -> Result<Outcome> {
        let trial = serde_json::to_string(&trial)?;
        let outcome: Outcome = self.run_child("--trial", &trial)?;
        if let Some(violation) = &outcome.violation {
            eprintln!("crowds: {violation}; to repeat it, run {}", self.command("--trial", &trial));
        }
        Ok(outcome)
    }

    /// Runs the program with `option` and the JSON `input`, and parses the JSON that it prints.
    /// Uses the cached output if there is one.
    fn run_child<T: DeserializeOwned>(&mut self, option: &str, input: &str) -> Result<T> {
        if let Some(outcome) = self.cache.as_ref().and_then(|cache| cache.outcomes.get(input)) {
            return Ok(serde_json::from_str(outcome)?);
        }

        let command = self.command(option, input);
        let output = Command::new(&self.program)
            .args([option, input])
            .stderr(Stdio::inherit())
            .output()
            .map_err(|error| format!("{command}: {error}"))?;
        if !output.status.success() {
            return Err(format!("{command}: {}", output.status).into());
        }

        let text = String::from_utf8(output.stdout)?;
        let outcome = serde_json::from_str(&text)?;
        if let Some(cache) = &mut self.cache {
            cache.insert(input.to_owned(), text.trim())?;
        }
        Ok(outcome)
    }

    fn command(&self, option: &str, input: &str) -> String {
        format!("{} {option} '{input}'", self.program.display())
    }
}

/// Combines two outcomes by taking the worse value of each figure, so the result may mix figures
/// from different seeds.
fn worse_of(one: Outcome, other: Outcome, trial: &Trial) -> Outcome {
    let failures = |outcome: &Outcome| outcome.failed_calls.values().sum::<usize>();
    let has_more_failures = failures(&other) > failures(&one);
    // For readers and permits, more concurrent holders is better. For an exclusive lock, a second
    // holder is the worst possible result.
    let most_holders = if trial.permits() == 1 {
        one.most_holders.max(other.most_holders)
    } else {
        one.most_holders.min(other.most_holders)
    };
    Outcome {
        time: one.time.max(other.time),
        is_given_up: one.is_given_up || other.is_given_up,
        writes: one.writes.max(other.writes),
        reads: one.reads.max(other.reads),
        deletions: one.deletions.max(other.deletions),
        failed_calls: if has_more_failures { other.failed_calls } else { one.failed_calls },
        unconfirmed_releases: one.unconfirmed_releases.max(other.unconfirmed_releases),
        most_holders,
        violation: one.violation.or(other.violation),
    }
}

/// A file of cached results. Each line holds a trial and its outcome, both as JSON, separated by a
/// tab.
struct Cache {
    path: PathBuf,
    outcomes: HashMap<String, String>,
}

impl Cache {
    fn load(path: PathBuf) -> Result<Self> {
        let text = if path.exists() { fs::read_to_string(&path)? } else { String::new() };
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        let outcomes = lines.map(|(trial, outcome)| (trial.into(), outcome.into())).collect();
        Ok(Self { path, outcomes })
    }

    fn insert(&mut self, trial: String, outcome: &str) -> Result<()> {
        // Append the whole line in a single write, so that concurrent runs can share the file.
        let line = format!("{trial}\t{outcome}\n");
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)?
            .write_all(line.as_bytes())?;
        self.outcomes.insert(trial, outcome.to_owned());
        Ok(())
    }
}

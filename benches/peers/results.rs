//! The format of the results file, which is the report's only input.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

/// Figures, keyed by name. Each name ends with the figure's unit, if it has one.
pub type Figures = BTreeMap<String, f64>;

/// The results of one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Results {
    pub about: About,
    pub measurements: Vec<Measurement>,
    pub failures: Vec<Failure>,
}

/// A run's date, host and software versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct About {
    pub date: String,
    pub commit: String,
    pub quick: bool,
    pub seconds: u64,
    pub processor: String,
    pub cores: usize,
    pub memory: String,
    pub kernel: String,
    pub system: String,
    /// The load averages before the run.
    #[serde(default)]
    pub load: String,
    /// The versions of the servers and their language runtimes.
    pub versions: BTreeMap<String, String>,
    /// The date and commit for each scenario that was re-measured later.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub updates: BTreeMap<String, String>,
}

/// One competitor's figures for one round of one case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measurement {
    pub scenario: String,
    pub case: String,
    pub competitor: String,
    pub round: usize,
    pub figures: Figures,
    /// Individual samples, in milliseconds. A single round has too few to compute a percentile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<f64>,
}

/// A competitor's failure in one case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub scenario: String,
    pub case: String,
    pub competitor: String,
    pub error: String,
}

impl Results {
    pub fn read(path: &Path) -> Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(path)?)?)
    }

    /// Removes all results for `scenarios`.
    pub fn remove(&mut self, scenarios: &[String]) {
        self.measurements.retain(|one| !scenarios.contains(&one.scenario));
        self.failures.retain(|one| !scenarios.contains(&one.scenario));
    }

    /// Writes one line per measurement, so that `diff` can compare two runs.
    pub fn write(&self, path: &Path) -> Result<()> {
        let lines = |items: Vec<String>| {
            if items.is_empty() { "[]".to_owned() } else { format!("[\n{}\n]", items.join(",\n")) }
        };
        let measurements =
            self.measurements.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
        let failures =
            self.failures.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
        let text = format!(
            "{{\"about\": {},\n\"measurements\": {},\n\"failures\": {}}}\n",
            serde_json::to_string(&self.about)?,
            lines(measurements),
            lines(failures)
        );
        Ok(std::fs::write(path, text)?)
    }
}

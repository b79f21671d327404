//! State shared by all scenarios in a run: the plan, the competitors and the results.

use std::time::Duration;

use anyhow::Result;

use crate::competitor::Competitor;
use crate::plan::Plan;
use crate::results::{Failure, Figures, Measurement, Results};

/// The TTL for scenarios in which no holder dies. It's long enough that no competitor has to renew,
/// except in `held`, which measures renewals.
pub const TTL: Duration = Duration::from_secs(30);

pub struct Run {
    pub plan: Plan,
    pub results: Results,
    /// The competitors to measure. Empty means all.
    chosen: Vec<Competitor>,
    names: u64,
}

/// One competitor's figures for one round.
#[derive(Default)]
pub struct Outcome {
    pub figures: Figures,
    pub samples: Vec<f64>,
}

impl Run {
    pub fn new(plan: Plan, chosen: Vec<Competitor>) -> Self {
        Self { plan, results: Results::default(), chosen, names: 0 }
    }

    /// Returns the competitors in the main table that are both selected and running.
    pub fn competitors(&self) -> Vec<Competitor> {
        Competitor::compared().into_iter().filter(|competitor| self.includes(competitor)).collect()
    }

    pub fn includes(&self, competitor: &Competitor) -> bool {
        competitor.is_available() && self.is_chosen(competitor)
    }

    fn is_chosen(&self, competitor: &Competitor) -> bool {
        self.chosen.is_empty() || self.chosen.contains(competitor)
    }

    /// Records a failure for each server that isn't running, so that it shows up in the report.
    pub fn record_missing_servers(&mut self) {
        for competitor in Competitor::compared() {
            if self.is_chosen(&competitor) && !competitor.is_available() {
                let error = anyhow::anyhow!("its server is not running");
                self.record("all", "all", &competitor, 0, Err(error));
            }
        }
    }

    /// Returns a lock name that no other round uses.
    pub fn name(&mut self, scenario: &str) -> String {
        self.names += 1;
        format!("{scenario}/{}-{}", std::process::id(), self.names)
    }

    /// Records one outcome per case. If `outcomes` is an error, records it against the first case.
    pub fn record_all(
        &mut self,
        scenario: &str,
        cases: &[String],
        competitor: &Competitor,
        round: usize,
        outcomes: Result<Vec<Outcome>>,
    ) {
        match outcomes {
            Ok(outcomes) => {
                for (case, outcome) in cases.iter().zip(outcomes) {
                    self.record(scenario, case, competitor, round, Ok(outcome));
                }
            }
            Err(error) => self.record(scenario, &cases[0], competitor, round, Err(error)),
        }
    }

    /// Adds an outcome to the results, and prints it.
    pub fn record(
        &mut self,
        scenario: &str,
        case: &str,
        competitor: &Competitor,
        round: usize,
        outcome: Result<Outcome>,
    ) {
        let (scenario, case) = (scenario.to_owned(), case.to_owned());
        let competitor = competitor.to_string();
        match outcome {
            Ok(Outcome { figures, samples }) => {
                eprintln!("  {scenario}, {case}: {competitor}: {}", brief(&figures, &samples));
                let measurement =
                    Measurement { scenario, case, competitor, round, figures, samples };
                self.results.measurements.push(measurement);
            }
            Err(error) => {
                let error = format!("{error:#}");
                eprintln!("  {scenario}, {case}: {competitor}: FAILED: {error}");
                self.results.failures.push(Failure { scenario, case, competitor, error });
            }
        }
    }
}

/// Rotates `items` so that each round starts with a different one, because going first may be an
/// advantage.
pub fn rotated<T: Clone>(items: &[T], round: usize) -> Vec<T> {
    let mut items = items.to_vec();
    if !items.is_empty() {
        let by = round * 7 % items.len();
        items.rotate_left(by);
    }
    items
}

fn brief(figures: &Figures, samples: &[f64]) -> String {
    let figures = figures.iter().map(|(name, value)| format!("{name}={value:.3}"));
    let samples = samples.iter().map(|value| format!("{value:.1}"));
    figures.chain(samples).collect::<Vec<_>>().join(" ")
}

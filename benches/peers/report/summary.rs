//! Summarises results across the rounds of a run.

use crate::competitor::{Competitor, Kind};
use crate::results::{Measurement, Results};
use crate::statistics::{median, percentile};
use crate::test_store::TestStore;

pub struct Summary<'a> {
    pub results: &'a Results,
}

impl Summary<'_> {
    fn of_case(&self, scenario: &str, case: &str) -> impl Iterator<Item = &Measurement> {
        let measurements = self.results.measurements.iter();
        measurements.filter(move |one| (&*one.scenario, &*one.case) == (scenario, case))
    }

    fn of_competitor(
        &self,
        scenario: &str,
        case: &str,
        competitor: &Competitor,
    ) -> impl Iterator<Item = &Measurement> {
        let competitor = competitor.to_string();
        self.of_case(scenario, case).filter(move |one| one.competitor == competitor)
    }

    /// Returns the competitors that have results for this case, with leaselock first.
    pub fn competitors(&self, scenario: &str, case: &str) -> Vec<Competitor> {
        let mut competitors: Vec<Competitor> = Vec::new();
        for competitor in self.of_case(scenario, case).filter_map(|one| one.competitor.parse().ok())
        {
            if !competitors.contains(&competitor) {
                competitors.push(competitor);
            }
        }
        competitors.sort_by_key(|one| (one.kind, position(one.store.as_ref())));
        competitors
    }

    pub fn cases(&self, scenario: &str) -> Vec<String> {
        let mut cases = Vec::new();
        for one in self.results.measurements.iter().filter(|one| one.scenario == scenario) {
            if !cases.contains(&one.case) {
                cases.push(one.case.clone());
            }
        }
        cases
    }

    /// Returns the median of a figure across all rounds.
    pub fn figure(
        &self,
        scenario: &str,
        case: &str,
        competitor: &Competitor,
        figure: &str,
    ) -> Option<f64> {
        let rounds = self.of_competitor(scenario, case, competitor);
        let values: Vec<f64> = rounds.filter_map(|one| one.figures.get(figure).copied()).collect();
        (!values.is_empty()).then(|| median(&values))
    }

    /// Returns a percentile of the individual samples, pooled across all rounds.
    pub fn percentile(
        &self,
        scenario: &str,
        case: &str,
        competitor: &Competitor,
        fraction: f64,
    ) -> Option<f64> {
        let measurements = self.of_competitor(scenario, case, competitor);
        let samples: Vec<f64> = measurements.flat_map(|one| one.samples.iter().copied()).collect();
        (!samples.is_empty()).then(|| percentile(&samples, fraction))
    }
}

fn position(store: Option<&TestStore>) -> (u64, usize) {
    match store {
        Some(TestStore::Delayed(delay)) => (delay.parse().unwrap_or(u64::MAX), 0),
        Some(store) => {
            (0, TestStore::shared().iter().position(|one| one == store).unwrap_or_default())
        }
        None => (0, 0),
    }
}

/// Returns a competitor's display name for the report.
pub fn label(competitor: &Competitor) -> String {
    let name = kind_name(competitor.kind);
    let store = competitor.store.as_ref();
    store.map_or_else(|| name.to_owned(), |store| format!("{name} on {}", store_name(store)))
}

pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Leaselock => "leaselock",
        Kind::Fair => "leaselock (fair)",
        Kind::Naive => "create/delete",
        Kind::Baton => "baton",
        Kind::Baseline => "raw requests",
        Kind::Redis => "Redis",
        Kind::Redlock => "Redlock, 5 Redis",
        Kind::Etcd => "etcd",
        Kind::ZooKeeper => "ZooKeeper",
        Kind::Postgres => "PostgreSQL",
    }
}

/// Returns a store's display name for the report.
fn store_name(store: &TestStore) -> String {
    match store {
        TestStore::Memory => "memory".to_owned(),
        TestStore::File => "a directory".to_owned(),
        TestStore::Delayed(delay) => format!("ministack, delayed ({delay})"),
        TestStore::Emulator(name) => match &**name {
            "ministack" => "ministack (S3)".to_owned(),
            "minio" => "MinIO (S3)".to_owned(),
            "azurite" => "Azurite (Azure)".to_owned(),
            "gcs" => "fake-gcs-server (GCS)".to_owned(),
            other => other.to_owned(),
        },
    }
}

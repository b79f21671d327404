//! The command line.

use std::path::PathBuf;
use std::str::FromStr;

use crate::Result;
use crate::scenes::{Case, SCENES, Scene};
use crate::simulation::StoreModel;

pub(crate) const USAGE: &str = "\
benches/run.sh crowds [OPTION…]

Measures processes that start together, in virtual time. A LIST is separated by
commas. Without options, it measures every case that has a target or is charted.

  --baseline COMMIT    also measure the library of that commit
  --baseline-program PATH
                       the same, with this program as built for a baseline
  --scenes LIST        only these scenes
  --stores LIST        these stores instead of each scene's own: s3, gcs, strict
  --dates exact        only round the store's dates down, unlike its cloud
  --stalls on          let one request in a hundred take 1 to 5 s longer
  --sizes LIST         these numbers of processes instead of each scene's own
  --max-size NUMBER    leave out larger crowds, which take most of the time
  --spreads LIST       seconds over which the starts are spread (default: 0,1)
  --seeds NUMBER       report the worst of this many seeds (default: 5)
  --limit SECONDS      give a trial up at this virtual time (default: three
                       times the floor, and at least 300)
  --chart PATH         draw the scenes that have several sizes into this SVG file

Exits with 1 if this build breaks exclusion or panics, but not for a missed
target. The scenes are:
";

pub(crate) struct Options {
    pub(crate) baseline_program: Option<PathBuf>,
    pub(crate) scenes: Vec<&'static Scene>,
    stores: Option<Vec<StoreModel>>,
    pub(crate) has_exact_dates: bool,
    pub(crate) has_stalls: bool,
    sizes: Option<Vec<usize>>,
    max_size: usize,
    pub(crate) spreads: Vec<f64>,
    pub(crate) seeds: u64,
    pub(crate) time_limit: Option<f64>,
    pub(crate) chart: Option<PathBuf>,
}

impl Options {
    pub(crate) fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options = Self {
            baseline_program: None,
            scenes: SCENES.iter().collect(),
            stores: None,
            has_exact_dates: false,
            has_stalls: false,
            sizes: None,
            max_size: usize::MAX,
            spreads: vec![0.0, 1.0],
            seeds: 5,
            time_limit: None,
            chart: None,
        };
        for pair in arguments.chunks(2) {
            let [option, value] = *pair else {
                return Err(format!("'{}' needs a value; see --help", pair[0]).into());
            };
            match option {
                "--baseline-program" => options.baseline_program = Some(value.into()),
                "--scenes" => options.scenes = list(value, scene)?,
                "--stores" => options.stores = Some(list(value, store)?),
                "--dates" if value == "exact" => options.has_exact_dates = true,
                "--dates" => return Err(format!("--dates takes 'exact', not '{value}'").into()),
                "--stalls" if value == "on" => options.has_stalls = true,
                "--stalls" => return Err(format!("--stalls takes 'on', not '{value}'").into()),
                "--sizes" => options.sizes = Some(list(value, |text| at_least(1, text))?),
                "--max-size" => options.max_size = at_least(1, value)?,
                "--spreads" => options.spreads = list(value, |text| at_least(0.0, text))?,
                "--seeds" => options.seeds = at_least(1, value)?,
                "--limit" => options.time_limit = Some(at_least(1.0, value)?),
                "--chart" => options.chart = Some(value.into()),
                _ => return Err(format!("unknown option '{option}'; see --help").into()),
            }
        }
        Ok(options)
    }

    /// The cases of a scene that we measure. One that the scene does not list has no targets.
    pub(crate) fn cases(&self, scene: &Scene) -> Vec<Case> {
        let mut own_stores: Vec<_> = scene.cases.iter().map(|case| case.store).collect();
        own_stores.dedup();

        let mut cases = Vec::new();
        for &store in self.stores.as_ref().unwrap_or(&own_stores) {
            let sizes_from = if own_stores.contains(&store) { store } else { own_stores[0] };
            let own_cases = scene.cases.iter().filter(|case| case.store == sizes_from);
            let own_sizes = own_cases.map(|case| case.size).collect();
            for &size in self.sizes.as_ref().unwrap_or(&own_sizes) {
                let listed =
                    scene.cases.iter().find(|case| case.store == store && case.size == size);
                cases.push(listed.copied().unwrap_or(Case { store, size, targets: &[] }));
            }
        }
        cases.retain(|case| case.size <= self.max_size);
        cases
    }
}

pub(crate) fn list<T>(text: &str, parse: impl Fn(&str) -> Result<T>) -> Result<Vec<T>> {
    text.split(',').map(parse).collect()
}

fn scene(name: &str) -> Result<&'static Scene> {
    let scene = SCENES.iter().find(|scene| scene.name == name);
    scene.ok_or_else(|| format!("unknown scene '{name}'; see --help").into())
}

fn store(name: &str) -> Result<StoreModel> {
    let store = StoreModel::ALL.into_iter().find(|store| store.name() == name);
    store.ok_or_else(|| format!("unknown store '{name}'; see --help").into())
}

pub(crate) fn at_least<T: FromStr + PartialOrd + std::fmt::Display>(
    least: T,
    text: &str,
) -> Result<T> {
    match text.parse() {
        Ok(number) if number >= least => Ok(number),
        _ => Err(format!("'{text}' is not a number of at least {least}").into()),
    }
}

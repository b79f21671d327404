//! Command-line parsing for `crowds`.

use std::path::PathBuf;
use std::str::FromStr;

use crate::Result;
use crate::scenes::{Case, SCENES, Scene};

pub(crate) const USAGE: &str = "\
benches/run.sh crowds [OPTION…]

Measures processes that start together, in virtual time. A LIST is separated by
commas. Without options, it measures every case of every scene.

  --baseline COMMIT    also measure the library of that commit
  --baseline-program PATH
                       the same, with this program as built for a baseline
  --scenes LIST        only these scenes
  --max-size NUMBER    leave out larger crowds, which take most of the time
  --spreads LIST       seconds over which the starts are spread (default: 0,1)
  --seeds NUMBER       report the worst of this many seeds (default: 5)

Exits with 1 if this build breaks exclusion or panics. The scenes are:
";

pub(crate) struct Options {
    pub(crate) baseline_program: Option<PathBuf>,
    pub(crate) scenes: Vec<&'static Scene>,
    max_size: usize,
    pub(crate) spreads: Vec<f64>,
    pub(crate) seeds: u64,
}

impl Options {
    pub(crate) fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options = Self {
            baseline_program: None,
            scenes: SCENES.iter().collect(),
            max_size: usize::MAX,
            spreads: vec![0.0, 1.0],
            seeds: 5,
        };
        for pair in arguments.chunks(2) {
            let [option, value] = *pair else {
                return Err(format!("'{}' needs a value; see --help", pair[0]).into());
            };
            match option {
                "--baseline-program" => options.baseline_program = Some(value.into()),
                "--scenes" => options.scenes = list(value, scene)?,
                "--max-size" => options.max_size = at_least(1, value)?,
                "--spreads" => options.spreads = list(value, |text| at_least(0.0, text))?,
                "--seeds" => options.seeds = at_least(1, value)?,
                _ => return Err(format!("unknown option '{option}'; see --help").into()),
            }
        }
        Ok(options)
    }

    /// Returns the cases of `scene` that don't exceed `--max-size`.
    pub(crate) fn cases(&self, scene: &Scene) -> impl Iterator<Item = Case> {
        scene.cases.iter().copied().filter(|case| case.size <= self.max_size)
    }
}

pub(crate) fn list<T>(text: &str, parse: impl Fn(&str) -> Result<T>) -> Result<Vec<T>> {
    text.split(',').map(parse).collect()
}

fn scene(name: &str) -> Result<&'static Scene> {
    let scene = SCENES.iter().find(|scene| scene.name == name);
    scene.ok_or_else(|| format!("unknown scene '{name}'; see --help").into())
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

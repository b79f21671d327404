//! Command-line options for the example.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::table::Error;

pub(crate) const USAGE: &str = "\
Several processes append to the partitions of one table on an object store.

usage: pipeline_writers [--writers N] [--partitions N] [--seconds S] [--store URL]
                        [--ttl S] [--chaos] [--unconfirmed] [--svg PATH]

  --writers N     number of processes, 1 to 64 (4)
  --partitions N  number of partitions, at least one for each writer (12)
  --seconds S     least duration of the run (5)
  --store URL     file:///directory, s3://bucket/prefix, az://… or gs://…; each run uses a
                  new prefix (a new temporary directory)
  --ttl S         TTL of leases, 1 to 60 (1)
  --chaos         freeze writers for longer than their leases, and kill and restart them
  --unconfirmed   check the lease only before each write: loses rows with --chaos
  --svg PATH      file for a picture of who had which partition (a temporary file)";

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) writers: usize,
    pub(crate) partitions: u32,
    pub(crate) time: Duration,
    pub(crate) store: Option<String>,
    pub(crate) ttl: Duration,
    pub(crate) chaos: bool,
    pub(crate) unconfirmed: bool,
    pub(crate) svg: Option<PathBuf>,
}

impl Options {
    /// Parses and validates the arguments. Returns `None` for `--help`.
    pub(crate) fn parse(
        mut arguments: impl Iterator<Item = String>,
    ) -> Result<Option<Self>, Error> {
        let mut options = Self {
            writers: 4,
            partitions: 12,
            time: Duration::from_secs(5),
            store: None,
            ttl: Duration::from_secs(1),
            chaos: false,
            unconfirmed: false,
            svg: None,
        };
        while let Some(name) = arguments.next() {
            let mut value = || arguments.next().ok_or_else(|| format!("{name} needs a value"));
            match name.as_str() {
                "--help" | "-h" => return Ok(None),
                "--writers" => options.writers = parsed(&name, &value()?)?,
                "--partitions" => options.partitions = parsed(&name, &value()?)?,
                "--seconds" => options.time = Duration::from_secs(parsed(&name, &value()?)?),
                "--store" => options.store = Some(value()?),
                "--ttl" => options.ttl = Duration::from_secs(parsed(&name, &value()?)?),
                "--chaos" => options.chaos = true,
                "--unconfirmed" => options.unconfirmed = true,
                "--svg" => options.svg = Some(value()?.into()),
                _ => return Err(format!("unknown option {name}; see --help").into()),
            }
        }
        let is_valid = (1..=64).contains(&options.writers)
            && options.partitions as usize >= options.writers
            && (1..=60).contains(&options.ttl.as_secs());
        if !is_valid {
            return Err("a number is out of range; see --help".into());
        }
        if options.chaos && options.writers < 2 {
            return Err("--chaos needs --writers 2 or more, so that one can take over".into());
        }
        Ok(Some(options))
    }
}

fn parsed<T: FromStr>(name: &str, value: &str) -> Result<T, Error> {
    value.parse().map_err(|_| format!("{name} {value}: not a whole number").into())
}

//! Options of `each`. The doc comments of fields are the text of `--help`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, value_parser};

use super::acquire::{OwnerArgs, StopArgs};
use super::values::{DEFAULT_TTL, duration};

#[derive(Args, Debug)]
pub(crate) struct EachArgs {
    /// Work on N items at a time on this host, 1 to 1000
    #[arg(short, long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = value_parser!(u16).range(1..=1000))]
    pub(crate) jobs: u16,

    /// Items end with a NUL byte instead of a newline, as those of `find -print0` do
    #[arg(short = '0', long)]
    pub(crate) null: bool,

    /// Try an item again until N attempts have failed, crashed or been interrupted, counting those
    /// of all hosts and of earlier calls [default: each call tries an item once]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(crate) max_attempts: Option<u32>,

    /// The least time between a failed attempt at an item and the next
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) retry_after: Option<Duration>,

    /// How long an item counts as done, as for `run --once`. Choose it longer than the batch and its
    /// repetitions, or items run again [default: forever]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) retention: Option<Duration>,

    /// Accept a PREFIX with a word such as null or None, which usually stands for a missing value
    #[arg(long)]
    pub(crate) trust_key: bool,

    /// The lease's time to live (TTL), 1s to 24h: about how long it takes until the item of a host
    /// that has crashed is taken over [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Stop CMD once it has worked on one item this long
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    #[command(flatten)]
    pub(crate) stop: StopArgs,

    /// At the end, print one JSON object to stderr, with the fields total, done, ran_here, failures
    /// and exit_code
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of this batch of work, such as import/2026-12-29
    #[arg(value_name = "PREFIX")]
    pub(crate) prefix: String,

    /// The command to run, and its arguments. Each {} is replaced by the item. If there is none, the
    /// item is added as the last argument
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

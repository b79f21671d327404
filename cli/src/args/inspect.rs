//! Options of `ls`, `show`, `history` and `status`, which only read.
//!
//! The doc comments of fields are the text of `--help`.

use std::time::Duration;

use clap::Args;

use super::values::duration;

#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// List only names with this prefix, such as etl/
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Also list free locks and idle keys
    #[arg(short, long)]
    pub(crate) all: bool,
    /// List only the keys of `run --once`, idle ones too
    #[arg(long)]
    pub(crate) once: bool,
    /// List only keys whose last attempt went wrong
    #[arg(long, conflicts_with = "names")]
    pub(crate) failed: bool,
    /// List everything used within DUR, such as 1d (fast)
    ///
    /// Free locks and idle keys are listed too, and no others are read. This can miss a lock that
    /// is held with a long TTL, or by more than four holders, because its record is then rarely
    /// written. `history --since` shows how the holds ended.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print only the names, in use or not (fastest)
    ///
    /// This reads no lock, and one request returns about 1,000 names.
    #[arg(long, conflicts_with = "once")]
    pub(crate) names: bool,
    /// List who waits in a queue, and for whom
    ///
    /// Without --fair, a waiter for a plain lock may take half of its TTL to join the queue.
    /// Waiters for a --once key or for a quorum lock, and `elect` standbys, do not
    /// appear.
    #[arg(long, conflicts_with_all = ["all", "once", "failed", "since", "names"])]
    pub(crate) waiters: bool,
    /// Print a line of JSON for each lock, free ones too
    ///
    /// Keys are included while their work is running. With --names, a line has only the fields
    /// name and last_modified. With --waiters, only the locks that have waiters are printed.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// The name of the lock or key
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// Print one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The lock or key, or with --since a prefix such as etl/
    #[arg(value_name = "LOCK", required_unless_present = "since")]
    pub(crate) lock: Option<String>,
    /// List what has run within DUR, such as 12h
    ///
    /// This covers all locks and keys that begin with LOCK, or all if you leave it out. A lock's
    /// history keeps 16 holds, including its last failure and its last success. A warning names
    /// each lock for which that does not reach back far enough.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print one JSON object
    ///
    /// Its fields are name, state, history and holders, or with --since they are since, ended,
    /// current, incomplete and batches.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Only these jobs, and those below them
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// How long after its time a job may start, or end
    ///
    /// The default is 1h, or half a period if that is less. It is ignored with --succeeded-within.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) grace: Option<Duration>,
    /// How old the last success of each NAME may be
    ///
    /// Only this age then counts, so a scheduled job may fail now and then. A job without a
    /// schedule needs it. Allow for how often the job runs and for how much its duration varies,
    /// such as 26h for a daily job. For a --once key, a plain `run` of its name does not count as a
    /// success.
    #[arg(long, value_name = "DUR", value_parser = duration, requires = "names")]
    pub(crate) succeeded_within: Option<Duration>,
    /// Print a line of JSON for each job
    #[arg(long)]
    pub(crate) json: bool,
    /// Print an HTML page with a timeline of the runs
    #[arg(long, conflicts_with = "json")]
    pub(crate) html: bool,
    /// Print Prometheus gauges
    ///
    /// The exit code is then 0 whenever the store could be read.
    #[arg(long, conflicts_with_all = ["json", "html"])]
    pub(crate) prometheus: bool,
}

//! Options of the read-only subcommands: `ls`, `show`, `history` and `status`.
//!
//! Doc comments on fields become the `--help` text.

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
    /// List only `run --once` keys, including idle ones
    #[arg(long)]
    pub(crate) once: bool,
    /// List only keys whose last attempt failed
    ///
    /// This includes attempts that crashed or were interrupted.
    #[arg(long)]
    pub(crate) failed: bool,
    /// List everything used within DUR, such as 1d (fast)
    ///
    /// This includes free locks and idle keys. Older records are not read, so it can miss a lock
    /// that is held with a long TTL or by more than four holders, because such a record is rarely
    /// written.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print only the names, in use or not (fastest)
    ///
    /// This reads no records unless you add --failed, and each request returns about 1,000 names.
    #[arg(long, conflicts_with = "once")]
    pub(crate) names: bool,
    /// List queued waiters and who blocks them
    ///
    /// Without --fair, a waiter for a plain lock may take half its TTL to join the queue. The list
    /// does not include waiters for a --once key or a quorum lock, or `elect` standbys.
    #[arg(long, conflicts_with_all = ["all", "once", "failed", "since", "names"])]
    pub(crate) waiters: bool,
    /// Print a JSON line per lock, including free locks
    ///
    /// With --names, each line has only the fields name and last_modified. With --waiters, only
    /// locks that have waiters are printed.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ShowArgs {
    /// The name of the lock, key, batch or folder
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
    /// Print one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The lock or key, or a prefix such as etl/ with --since
    #[arg(value_name = "LOCK", required_unless_present = "since")]
    pub(crate) lock: Option<String>,
    /// List what has run within DUR, such as 12h
    ///
    /// This covers every lock and key whose name starts with LOCK, or all of them if you omit LOCK.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) since: Option<Duration>,
    /// Print one JSON object
    ///
    /// Its fields are name, state, history and holders. With --since, they are since, ended,
    /// current, incomplete and batches.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Only these jobs and those under NAME/
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// How late a job may start or finish
    ///
    /// The default is 1h or half a period, whichever is shorter. It applies to every job checked,
    /// so check a job that needs longer separately.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) grace: Option<Duration>,
    /// Maximum age of each NAME's last success
    ///
    /// Only this age is then checked, and --grace is ignored, so a scheduled job may fail
    /// occasionally. Jobs without a schedule require this option.
    #[arg(long, value_name = "DUR", value_parser = duration, requires = "names")]
    pub(crate) succeeded_within: Option<Duration>,
    /// Check that LOCK is not held for longer than DUR
    ///
    /// Repeat this option for several locks. With this option or --has-leader, only the jobs that
    /// you name are checked, so pass '' as the NAME to check all jobs too.
    #[arg(long, value_name = "LOCK=DUR", value_parser = lock_and_limit)]
    pub(crate) held_at_most: Vec<(String, Duration)>,
    /// Check that ELECTION has a leader
    ///
    /// Repeat this option for several elections. An election briefly has no leader whenever the
    /// leader changes.
    #[arg(long, value_name = "ELECTION")]
    pub(crate) has_leader: Vec<String>,
    /// Print a line of JSON for each job and lock
    #[arg(long)]
    pub(crate) json: bool,
    /// Print an HTML page with a timeline of the runs
    ///
    /// The page is self-contained, so cron can copy it to a bucket, and it warns once it is 20
    /// minutes old. Keep that bucket private, because the page includes any output that your jobs
    /// have stored.
    #[arg(long, conflicts_with = "json")]
    pub(crate) html: bool,
    /// Print Prometheus gauges
    ///
    /// With this option, the exit code is 0 as long as the store could be read.
    #[arg(long, conflicts_with_all = ["json", "html"])]
    pub(crate) prometheus: bool,
}

impl StatusArgs {
    /// Returns false if the options name only locks.
    pub(crate) fn checks_jobs(&self) -> bool {
        !self.names.is_empty() || (self.held_at_most.is_empty() && self.has_leader.is_empty())
    }
}

fn lock_and_limit(text: &str) -> Result<(String, Duration), String> {
    // Split at the last `=`, because a name may contain one but a duration can't.
    let Some((lock, limit)) = text.rsplit_once('=') else {
        return Err("expected LOCK=DUR, such as tables/orders=2h".to_owned());
    };
    Ok((lock.to_owned(), duration(limit)?))
}

//! Options of `run` and `elect`.
//!
//! `elect`, `each` and `hold` convert their options into [`RunArgs`], so the rest of the code deals
//! with only that type. Doc comments on fields become the `--help` text.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args, ValueHint};

use super::help;
use super::shared::{BusyArgs, KeyArgs, OnLost, OwnerArgs, ScheduleArgs, StopArgs};
use super::values::{DEFAULT_TTL, FOREVER, TimeLimit, duration, time_limit};

#[derive(Args, Debug, Default)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// Skip CMD and exit with 0 immediately
    #[arg(long, conflicts_with_all = ["wait", "conflict_exit_code"])]
    #[arg(help_heading = help::BUSY)]
    pub(crate) skip_if_busy: bool,

    /// Wait in FIFO order
    ///
    /// Otherwise a plain lock's waiter queues only once it notices other waiters, or after half its
    /// --ttl. Pass it to every command, and allow listing and deleting in the store.
    #[arg(long, help_heading = help::BUSY)]
    pub(crate) fair: bool,

    /// About how long a crash blocks the lock
    ///
    /// This is the lease's time to live, from 1s to 24h. It does not limit how long the work may
    /// take, because leaselock keeps renewing the lease [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Stop CMD after this long, in case it hangs
    #[arg(long, value_name = "DUR", value_parser = time_limit)]
    #[arg(default_value = FOREVER, hide_default_value = true)]
    pub(crate) max_hold: TimeLimit,

    /// If CMD fails or is stopped, store its stderr tail
    ///
    /// `leaselock show` then prints the last 4 KiB on any host, including any secrets in it.
    /// Nothing is stored if stderr is a terminal [env: LEASELOCK_KEEP_STDERR]
    #[arg(long, hide_short_help = true)]
    pub(crate) keep_stderr: bool,

    /// Hold LOCK as a reader, alongside other readers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer, excluding readers and other writers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) exclusive: bool,

    /// Let up to M commands hold LOCK at a time (a semaphore)
    ///
    /// Every command must pass the same M, from 1 to 65536. To change it, use `leaselock resize`.
    #[arg(long, value_name = "M", help_heading = help::KINDS)]
    pub(crate) limit: Option<u32>,

    /// With --limit: how many of the M permits CMD needs [default: 1]
    #[arg(long, value_name = "N")]
    #[arg(help_heading = help::KINDS, hide_short_help = true)]
    pub(crate) permits: Option<u32>,

    /// Skip CMD if it has succeeded before, on any host
    ///
    /// LOCK is then a key: the name of one piece of work, such as payments/42. Without --once, a
    /// `run` or `acquire` of the same name waits for that work, and makes it wait in turn, but does
    /// not count as a success.
    // `--once-per` implies this flag, because every rule for a key also applies to each period.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    #[command(flatten)]
    pub(crate) key: KeyArgs,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    #[command(flatten)]
    pub(crate) stop: StopArgs,

    /// At the end, print a JSON report to stderr
    ///
    /// Its `outcome` tells CMD's exit codes from leaselock's: it is `completed` if CMD ran to
    /// completion under the lock.
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock, such as etl/nightly
    ///
    /// If you name several plain locks in one store, you get all of them or none. They are acquired
    /// in sorted order, so two commands cannot deadlock.
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,

    /// The command to run; for |, && or >, use bash -euo pipefail -c '…'
    #[arg(last = true, required = true, value_name = "CMD")]
    #[arg(value_hint = ValueHint::CommandWithArguments)]
    pub(crate) command: Vec<OsString>,

    // Not a command-line option. Set by `elect`, which waits for the lock again after losing its
    // lease.
    #[arg(skip)]
    pub(crate) is_election: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ElectArgs {
    /// About how long a crash leaves no leader
    ///
    /// This is the lease's time to live, from 1s to 24h [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// What to do with CMD if the lease is lost [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) on_lost: OnLost,

    /// CMD's grace period between SIGTERM and SIGKILL
    ///
    /// The default is a sixth of --ttl, up to 5s. The maximum is a third of --ttl, so 20s requires
    /// --ttl 60s [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) kill_grace: Option<Duration>,

    /// At the end, print a JSON report to stderr
    ///
    /// The fields are the same as for `run`. `token` is the number of the last term, and
    /// `waited_ms` and `held_ms` are totals over all terms.
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the election and its lock, such as etl/scheduler
    #[arg(value_name = "NAME")]
    pub(crate) name: String,

    /// The command to run; for |, && or >, use bash -euo pipefail -c '…'
    #[arg(last = true, required = true, value_name = "CMD")]
    #[arg(value_hint = ValueHint::CommandWithArguments)]
    pub(crate) command: Vec<OsString>,
}

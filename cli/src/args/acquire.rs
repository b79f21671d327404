//! Options of the commands that hold locks: `run`, `elect`, `hold`, `acquire`, `renew` and
//! `release`.
//!
//! `elect` and `hold` convert their options into [`RunArgs`], so that the code behind them knows
//! only that type. The doc comments of fields are the text of `--help`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args, ValueEnum};
use leaselock::HolderId;
use leaselock::schedule::Schedule;

use super::help;
use super::values::{DEFAULT_TTL, duration, holder, not_empty};
use crate::output::exit;
use crate::output::format;

/// What to do if the lock is busy.
#[derive(Args, Debug, Default)]
pub(crate) struct BusyArgs {
    /// Exit with 75 at once
    #[arg(short, long, conflicts_with = "wait", help_heading = help::BUSY)]
    pub(crate) no_wait: bool,

    /// Wait at most this long, such as 5m [default: forever]
    ///
    /// The exit code is then 75. The test of a new store, which takes some seconds, does not count
    /// as waiting, not even with --no-wait [env: LEASELOCK_WAIT]
    #[arg(short, long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::BUSY)]
    pub(crate) wait: Option<Duration>,

    /// Exit with N instead of 75
    #[arg(short = 'E', long, value_name = "N")]
    #[arg(help_heading = help::BUSY, hide_short_help = true)]
    conflict_exit_code: Option<u8>,
}

impl BusyArgs {
    /// How long to wait: zero does not wait, and `None` waits forever. `config::configure` has
    /// already merged `LEASELOCK_WAIT` and the configuration file into `wait`, so `None` means that
    /// no source sets a limit. `--no-wait` wins over all of them.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { self.wait }
    }

    /// The exit code for a busy lock or a wait that has timed out: that of `-E`, or else 75. With
    /// `-E`, a script can choose one that its own command never returns.
    pub(crate) fn exit_code(&self) -> u8 {
        self.conflict_exit_code.unwrap_or(exit::BUSY)
    }
}

/// How a holder describes itself, and how a waiter checks such a description.
#[derive(Args, Debug, Default)]
pub(crate) struct OwnerArgs {
    /// Your label in `ls` and `show` [default: user name]
    ///
    /// [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// Why you hold the lock, for `show` [default: the name of CMD, if any]
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(crate) note: Option<String>,

    /// Free a busy lock at once if this shell command says that its holder is dead
    ///
    /// CHECK gets the holder as JSON on stdin, with the fields owner.label, owner.host, owner.note
    /// and token, which is 0 for a waiter ahead of you. It frees the lock by printing `gone` and
    /// exiting with 0, so it must be sure: a living holder would work on beside the next one. It
    /// runs after 0.25s of waiting, then with pauses that double up to 30s, and is killed after
    /// 30s. With --no-wait it runs once. For example:
    ///
    /// --owner "$JOB" --dead-if './job-has-ended && echo gone'
    #[arg(long, value_name = "CHECK")]
    #[arg(help_heading = help::DEAD, hide_short_help = true)]
    #[cfg_attr(windows, arg(value_parser = super::values::unix_only))]
    pub(crate) dead_if: Option<String>,
}

impl OwnerArgs {
    /// The name under which others see this holder, for example in `leaselock ls`.
    /// `config::configure` has already merged `--owner`, `LEASELOCK_OWNER` and the configuration
    /// file into `owner`, in that order of precedence. If none of them sets it, it is the name of
    /// the current user. It is only a description: two holders with the same label still exclude
    /// each other.
    pub(crate) fn label(&self) -> String {
        self.owner.clone().unwrap_or_else(format::user)
    }
}

/// How the user's command is paused or stopped when its lease ends.
#[derive(Args, Debug, Default)]
pub(crate) struct StopArgs {
    /// What to do with CMD if the lease is lost [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) on_lost: OnLost,

    /// CMD's time to shut down, between SIGTERM and SIGKILL
    ///
    /// The default is a sixth of --ttl, up to 5s. The maximum is a third, so 20s need --ttl 60s. A
    /// shorter --max-hold takes the place of --ttl here [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) kill_grace: Option<Duration>,

    /// How long CMD may stay paused while the lease cannot be renewed; 0s ends it instead
    #[arg(long, value_name = "DUR", default_value = "1m", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) max_pause: Duration,
}

/// The schedule of work that runs once in each period.
#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleArgs {
    /// Like --once, in each period, such as @daily
    ///
    /// SCHEDULE can also be a cron expression such as '30 1 * * *', or a duration such as 10m. A
    /// success counts until the next firing time. A call up to 30s early, and within a tenth of the
    /// period, waits for that time, even with --no-wait. Runs never overlap. A call that is still
    /// waiting when its period ends exits with 75. Missed periods cause a warning, but are not made
    /// up for.
    #[arg(long, value_name = "SCHEDULE", group = "kind", conflicts_with = "retention")]
    #[arg(help_heading = help::ONCE)]
    once_per: Option<String>,

    /// Your scheduler's time zone, such as Europe/Berlin or UTC
    ///
    /// Every SCHEDULE needs one, unless it has even intervals of at most an hour, as 10m has.
    #[arg(long, value_name = "ZONE")]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    zone: Option<String>,
}

impl ScheduleArgs {
    /// The schedule of `--once-per`, if that is given.
    pub(crate) fn parse(&self) -> leaselock::Result<Option<Schedule>> {
        let parse = |text| Schedule::parse(text, self.zone.as_deref());
        self.once_per.as_deref().map(parse).transpose()
    }
}

#[derive(Args, Debug, Default)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// Exit with 0 at once, and do not run CMD
    #[arg(long, conflicts_with_all = ["wait", "conflict_exit_code"])]
    #[arg(help_heading = help::BUSY)]
    pub(crate) skip_if_busy: bool,

    /// Wait in order of arrival
    ///
    /// Otherwise a waiter joins the queue only when it notices others, or after half of its --ttl,
    /// so give --fair to all commands if the order matters. --shared, --exclusive and --limit
    /// always queue. The queue needs the permissions to list and to delete.
    #[arg(long, help_heading = help::BUSY)]
    pub(crate) fair: bool,

    /// About how long a crash blocks the lock
    ///
    /// This is the lease's time to live, 1s to 24h. It does not limit how long the work may take,
    /// because leaselock keeps renewing the lease [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Stop CMD after this long, in case it hangs
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,

    /// If CMD fails or is stopped, store the end of its output
    ///
    /// `leaselock show` then prints its last 4 KiB on any host, with any secrets in it. CMD writes to
    /// pipes. At a terminal, nothing is kept [env: LEASELOCK_KEEP_OUTPUT]
    #[arg(long, hide_short_help = true)]
    pub(crate) keep_output: bool,

    /// Hold LOCK as a reader, together with other readers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer, while readers and other writers wait
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) exclusive: bool,

    /// Let up to M commands hold LOCK at a time (a semaphore)
    ///
    /// All must give the same M, 1 to 65536, which `leaselock resize` changes.
    #[arg(long, value_name = "M", help_heading = help::KINDS)]
    pub(crate) limit: Option<u32>,

    /// With --limit: how many of the M permits CMD needs [default: 1]
    #[arg(long, value_name = "N")]
    #[arg(help_heading = help::KINDS, hide_short_help = true)]
    pub(crate) permits: Option<u32>,

    /// Skip CMD if it has succeeded before, on any host
    ///
    /// LOCK is then a key, which names one piece of work, such as payments/42. A plain `run` or
    /// `acquire` of the same name waits for that work and holds it back, but is no success.
    // `--once-per` sets it too, because all that holds for a key holds for each of its periods.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    /// How long a success of --once is remembered, 1s to 100 years [default: forever]
    ///
    /// After that, the same key runs the work again, and `leaselock prune` may delete it.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retention: Option<Duration>,

    /// Give up after N attempts [default: no limit]
    ///
    /// Attempts count if they fail, crash or are stopped. Later calls exit with 123 until you raise
    /// N or run `leaselock forget`. With --once-per, each period has N attempts.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) max_attempts: Option<u32>,

    /// After a failed attempt, treat the key as busy for this long
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retry_after: Option<Duration>,

    /// Exit with 65 if the key has succeeded with another TEXT, such as another amount
    ///
    /// Only a hash is stored. In a JSON object or array, spacing and the order of members do not
    /// matter.
    #[arg(long, value_name = "TEXT", value_parser = not_empty, allow_hyphen_values = true)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) fingerprint: Option<String>,

    /// Accept a key with a word such as null or None, which usually is a missing value
    #[arg(long, help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) trust_key: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    #[command(flatten)]
    pub(crate) stop: StopArgs,

    /// At the end, print a report in JSON to stderr
    ///
    /// Its field `outcome` tells CMD's exit codes from leaselock's: it is `completed` if CMD ran to
    /// its end under the lock. Other fields are token, exit_code, waited_ms and held_ms.
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock, such as etl/nightly
    ///
    /// If you name several, you get all or none. They must be plain locks in one store, and are
    /// taken in sorted order, so two commands cannot deadlock.
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,

    /// The command and its arguments; for pipes or &&, use sh -c '…'
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,

    // Not an option: `elect` sets it.
    #[arg(skip)]
    pub(crate) is_election: bool,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").args(["shared", "exclusive", "limit", "once"]))]
pub(crate) struct HoldArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// Wait in order of arrival
    ///
    /// Otherwise a waiter joins the queue only when it notices others, or after half of its --ttl,
    /// so give --fair to all commands if the order matters. --shared, --exclusive and --limit
    /// always queue. The queue needs the permissions to list and to delete.
    #[arg(long, help_heading = help::BUSY)]
    pub(crate) fair: bool,

    /// About how long a crash blocks the lock
    ///
    /// This is the lease's time to live, 1s to 24h. It does not limit how long the work may take,
    /// because leaselock keeps renewing the lease [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Hold LOCK as a reader, together with other readers
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) shared: bool,

    /// Hold LOCK as the writer, while readers and other writers wait
    #[arg(long, help_heading = help::KINDS)]
    pub(crate) exclusive: bool,

    /// Let up to M commands hold LOCK at a time (a semaphore)
    ///
    /// All must give the same M, 1 to 65536, which `leaselock resize` changes.
    #[arg(long, value_name = "M", help_heading = help::KINDS)]
    pub(crate) limit: Option<u32>,

    /// Do the work only if it has not succeeded before
    ///
    /// LOCK is then a key, which names one piece of work, such as payments/42.
    // `--once-per` sets it too, because all that holds for a key holds for each of its periods.
    #[arg(long, default_value_if("once_per", ArgPredicate::IsPresent, "true"))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) once: bool,

    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,

    /// How long a success of --once is remembered, 1s to 100 years [default: forever]
    ///
    /// After that, the same key runs the work again, and `leaselock prune` may delete it.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retention: Option<Duration>,

    /// Give up after N attempts [default: no limit]
    ///
    /// Attempts count if they fail, crash or are stopped. Later calls exit with 123 until you raise
    /// N or run `leaselock forget`. With --once-per, each period has N attempts.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) max_attempts: Option<u32>,

    /// After a failed attempt, treat the key as busy for this long
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retry_after: Option<Duration>,

    /// Exit with 65 if the key has succeeded with another TEXT, such as another amount
    ///
    /// Only a hash is stored. In a JSON object or array, spacing and the order of members do not
    /// matter.
    #[arg(long, value_name = "TEXT", value_parser = not_empty, allow_hyphen_values = true)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) fingerprint: Option<String>,

    /// Accept a key with a word such as null or None, which usually is a missing value
    #[arg(long, help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) trust_key: bool,

    /// After each renewal, print when the lease now ends
    ///
    /// Your program can then stop by its own clock, even if `hold` is frozen and cannot report that
    /// the lease is lost.
    #[arg(long)]
    pub(crate) deadlines: bool,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// The name of the lock, such as etl/nightly
    ///
    /// If you name several, you get all or none. They must be plain locks in one store, and are
    /// taken in sorted order, so two commands cannot deadlock.
    #[arg(value_name = "LOCK", required = true)]
    pub(crate) locks: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct AcquireArgs {
    #[command(flatten)]
    pub(crate) busy: BusyArgs,

    /// How long you keep the lock unless you renew it
    ///
    /// This is the lease's time to live, 1s to 24h. Choose more than your longest step takes.
    #[arg(long, value_name = "DUR", value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// Create this file, for `renew` and `release`
    ///
    /// It must not exist yet, and only your user can read it.
    #[arg(long, value_name = "FILE")]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object instead of the holder's id
    ///
    /// Its fields include name, store, holder, token, ttl_ms and expires_at.
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the lock, such as deploy/production
    #[arg(value_name = "LOCK")]
    pub(crate) lock: String,
}

/// A lock from `acquire`.
#[derive(Args, Debug)]
pub(crate) struct HandleArgs {
    /// The name of the lock, if you use --holder
    #[arg(value_name = "LOCK", requires = "holder", required_unless_present = "handle")]
    pub(crate) lock: Option<String>,

    /// The holder's id, as printed by `acquire`
    #[arg(long, value_name = "ID", requires = "lock", value_parser = holder)]
    pub(crate) holder: Option<HolderId>,

    /// The file that `acquire --handle` wrote
    ///
    /// It names the lock and its store. `renew` updates the file, and `release` deletes it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["lock", "holder"])]
    pub(crate) handle: Option<PathBuf>,

    /// Print one JSON object
    ///
    /// `renew` prints the same fields as `acquire`. `release` prints name, holder and outcome,
    /// which is `released`, or `lost` if you had already lost the lock.
    #[arg(long)]
    pub(crate) json: bool,
}

/// A lock from `acquire`, and how the work under it has ended.
#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// Tell the next holder that the work has failed
    #[arg(long, value_name = "REASON", conflicts_with = "interrupted")]
    pub(crate) failed: Option<String>,

    /// Tell the next holder that the work was stopped
    #[arg(long, value_name = "REASON")]
    pub(crate) interrupted: Option<String>,
}

/// A lock from `acquire`, and the job that has it now.
#[derive(Args, Debug)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    pub(crate) lease: HandleArgs,

    /// Your label from now on [default: user name]
    ///
    /// `renew` keeps neither the label nor the note of `acquire`, so pass them again. Another job
    /// may have the handle by now, and --dead-if would free the lock if it still named a job that
    /// has ended [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// Why you hold the lock, from now on [default: none]
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(crate) note: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ElectArgs {
    /// About how long a crash leaves no leader
    ///
    /// This is the lease's time to live, 1s to 24h [env: LEASELOCK_TTL]
    #[arg(long, value_name = "DUR", default_value = DEFAULT_TTL, value_parser = duration)]
    pub(crate) ttl: Duration,

    #[command(flatten)]
    pub(crate) owner: OwnerArgs,

    /// What to do with CMD if the lease is lost [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) on_lost: OnLost,

    /// CMD's time to shut down, between SIGTERM and SIGKILL
    ///
    /// The default is a sixth of --ttl, up to 5s. The maximum is a third, so 20s need --ttl 60s
    /// [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) kill_grace: Option<Duration>,

    /// At the end, print a report in JSON to stderr
    ///
    /// It has the fields of `run`: `token` is the last term, and `waited_ms` and `held_ms` are
    /// totals.
    #[arg(long)]
    pub(crate) json: bool,

    /// The name of the election and of its lock, such as etl/scheduler
    #[arg(value_name = "NAME")]
    pub(crate) name: String,

    /// The command and its arguments; for pipes or &&, use sh -c '…'
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// Send SIGTERM and then SIGKILL, both before the lease ends
    #[default]
    Term,
    /// Send only SIGKILL, before the lease ends
    Kill,
    /// Only print a warning. CMD then keeps running beside the next holder
    Warn,
}

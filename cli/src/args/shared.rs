//! Option groups shared by two or more of `run`, `elect`, `each`, `hold` and `acquire`.
//!
//! Doc comments on fields become the `--help` text.

use std::time::Duration;

use clap::{Args, ValueEnum};
use leaselock::schedule::Schedule;

use super::help;
use super::values::{FOREVER, TimeLimit, duration, not_empty, time_limit};
use crate::output::{exit, user};

/// What to do if the lock is busy.
#[derive(Args, Debug, Default)]
pub(crate) struct BusyArgs {
    /// Exit with 75 immediately
    #[arg(short, long, conflicts_with = "wait", help_heading = help::BUSY)]
    pub(crate) no_wait: bool,

    /// Wait at most this long, such as 5m [default: forever]
    ///
    /// On timeout, the exit code is 75. Checking a new store takes a few seconds, which do not
    /// count as waiting, even with --no-wait [env: LEASELOCK_WAIT]
    #[arg(short, long, value_name = "DUR", value_parser = time_limit)]
    #[arg(default_value = FOREVER, hide_default_value = true)]
    #[arg(help_heading = help::BUSY)]
    pub(crate) wait: TimeLimit,

    /// Exit with N instead of 75
    #[arg(short = 'E', long, value_name = "N")]
    #[arg(help_heading = help::BUSY, hide_short_help = true)]
    conflict_exit_code: Option<u8>,
}

impl BusyArgs {
    /// Returns the wait timeout. Zero means don't wait, and `None` means wait forever.
    ///
    /// `config::configure` has already merged `LEASELOCK_WAIT` and the configuration file into
    /// `wait`. `--no-wait` overrides all of these.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { self.wait }
    }

    /// Returns the exit code for a busy lock or a wait timeout: the value of `-E`, or 75 by
    /// default. `-E` lets a script pick a code that its own command never returns.
    pub(crate) fn exit_code(&self) -> u8 {
        self.conflict_exit_code.unwrap_or(exit::BUSY)
    }
}

/// How a holder identifies itself, and how a waiter checks whether the holder is dead.
#[derive(Args, Debug, Default)]
pub(crate) struct OwnerArgs {
    /// Your label in `ls` and `show` [default: user name]
    ///
    /// [env: LEASELOCK_OWNER]
    #[arg(long, value_name = "LABEL")]
    pub(crate) owner: Option<String>,

    /// Why you hold the lock, for `show`
    ///
    /// `run`, `elect` and `each` default to the name of their program.
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(crate) note: Option<String>,

    /// Free a busy lock immediately if this shell command reports its holder dead
    ///
    /// CHECK reads the holder on stdin, as `show --json` prints it, and frees the lock by printing
    /// `gone` and exiting with 0. It must be certain, or a live holder overlaps with the next one:
    ///
    /// --owner "$JOB" --dead-if './job-has-ended && echo gone'
    #[arg(long, value_name = "CHECK")]
    #[arg(help_heading = help::DEAD, hide_short_help = true)]
    #[cfg_attr(windows, arg(value_parser = super::values::unix_only))]
    pub(crate) dead_if: Option<String>,
}

impl OwnerArgs {
    /// Returns the label that identifies this holder, for example in `leaselock ls`. Defaults to
    /// the current user's name.
    ///
    /// `config::configure` has already merged `--owner`, `LEASELOCK_OWNER` and the configuration
    /// file into `owner`, in that order of precedence. The label is purely descriptive: two holders
    /// with the same label still exclude each other.
    pub(crate) fn label(&self) -> String {
        self.owner.clone().unwrap_or_else(user::user)
    }
}

/// How the child is paused or stopped when the lease ends.
#[derive(Args, Debug, Default)]
pub(crate) struct StopArgs {
    /// What to do with CMD if the lease is lost [env: LEASELOCK_ON_LOST]
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) on_lost: OnLost,

    /// CMD's grace period between SIGTERM and SIGKILL
    ///
    /// The default is a sixth of --ttl (or of a shorter --max-hold), up to 5s. The maximum is a
    /// third, so 20s requires --ttl 60s [env: LEASELOCK_KILL_GRACE]
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) kill_grace: Option<Duration>,

    /// How long CMD may stay paused while the lease cannot be renewed
    ///
    /// With 0s, CMD is terminated instead of paused.
    #[arg(long, value_name = "DUR", default_value = "1m", value_parser = duration)]
    #[arg(help_heading = help::STOP, hide_short_help = true)]
    pub(crate) max_pause: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// Send SIGTERM and then SIGKILL, both before the lease ends
    #[default]
    Term,
    /// Send only SIGKILL, before the lease ends
    Kill,
    /// Only print a warning. CMD keeps running and overlaps with the next holder
    Warn,
}

/// Options for a `--once` or `--once-per` key.
#[derive(Args, Debug, Default)]
pub(crate) struct KeyArgs {
    /// How long a --once success is kept, 1s to 100 years [default: forever]
    ///
    /// After this time, the same key runs the work again, and `leaselock prune` may delete the key.
    #[arg(long, value_name = "DUR", value_parser = time_limit)]
    #[arg(default_value = FOREVER, hide_default_value = true)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retention: TimeLimit,

    /// Give up after N attempts, one per call
    ///
    /// Every attempt that fails, crashes or is stopped counts. After N (per period, with
    /// --once-per), calls exit with 123 until you raise N or run `leaselock forget`
    /// [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = help::ONCE)]
    pub(crate) max_attempts: Option<u32>,

    /// After a failed attempt, treat the key as busy for this long
    #[arg(long, value_name = "DUR", value_parser = duration)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) retry_after: Option<Duration>,

    /// Exit with 65 if the key already succeeded with a different TEXT
    ///
    /// This catches a key that is reused for another request. JSON objects and arrays are compared
    /// by value, but anything else as text, so 10.00 differs from 10.
    #[arg(long, value_name = "TEXT", value_parser = not_empty, allow_hyphen_values = true)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) fingerprint: Option<String>,

    /// Accept a key that contains a word such as null, a $VARIABLE or a {placeholder}
    ///
    /// These usually mean that a value is missing or wasn't filled in, so they are refused by
    /// default.
    #[arg(long, help_heading = help::ONCE, hide_short_help = true)]
    pub(crate) trust_key: bool,
}

/// Options for work that runs once per period.
#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleArgs {
    /// Like --once, but per period, such as @daily
    ///
    /// SCHEDULE can also be a cron expression such as '30 1 * * *', or a duration such as 10m. A
    /// success counts until the next scheduled time, and missed periods cause a warning but are not
    /// backfilled.
    #[arg(long, value_name = "SCHEDULE", group = "kind", conflicts_with = "retention")]
    #[arg(help_heading = help::ONCE)]
    once_per: Option<String>,

    /// Your scheduler's time zone, such as Europe/Berlin or UTC
    ///
    /// Required, unless SCHEDULE names it, or repeats at even intervals of at most an hour, such as
    /// 10m.
    #[arg(long, value_name = "TIMEZONE", allow_hyphen_values = true)]
    #[arg(help_heading = help::ONCE, hide_short_help = true)]
    timezone: Option<String>,
}

impl ScheduleArgs {
    /// Parses the `--once-per` schedule. Returns `None` if the option wasn't given.
    pub(crate) fn parse(&self) -> leaselock::Result<Option<Schedule>> {
        let parse = |text| Schedule::parse(text, self.timezone.as_deref());
        self.once_per.as_deref().map(parse).transpose()
    }
}
